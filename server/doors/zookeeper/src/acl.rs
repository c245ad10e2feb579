//! Checks the ACLs that clients send, and shows the stored ones.
//!
//! Invariants:
//! - A stored list is not empty, and has no entry of the scheme `auth`.
//! - The entries of the scheme `auth` add a bounded size to a list, however many there are.
//! - Only a caller with the permission ADMIN sees the hash in a `digest` entry.

use std::collections::BTreeSet;

use quorate_state::nodes::{AccessEntry, Identity, is_network};
use quorate_zookeeper_wire::Acl;

pub(crate) const DIGEST: &str = "digest";
pub(crate) const IP: &str = "ip";
pub(crate) const SASL: &str = "sasl";
pub(crate) const X509: &str = "x509";
/// An entry of this scheme stands for all logins of its sender.
const AUTH: &str = "auth";
/// The entries that `auth` may add to one list, counted as on the wire. All logins of a connection fit into it.
const EXPANSION_BYTES_MAX: usize = 4 << 10;
/// The permissions and two lengths.
const ENTRY_BYTES: usize = 12;

/// The entries to store for an ACL. `None`: the ACL is not valid.
pub(crate) fn stored(acl: &[Acl], identities: &[Identity]) -> Option<Vec<AccessEntry>> {
    let (mut seen, mut entries, mut room) = (BTreeSet::new(), Vec::new(), EXPANSION_BYTES_MAX);
    // As in ZooKeeper, an entry that only the expansion repeats stays in the list.
    for Acl { permissions, scheme, id } in acl.iter().filter(|entry| seen.insert(*entry)) {
        let entry = |scheme: &str, id: &str| AccessEntry {
            permissions: *permissions,
            scheme: scheme.to_owned(),
            id: id.to_owned(),
        };
        if scheme != AUTH {
            entries.push(is_valid(scheme, id).then(|| entry(scheme, id))?);
            continue;
        }
        // An address is no login, and neither is the mark of the SASL user `super`.
        let mut logins = identities
            .iter()
            .filter(|identity| ![IP, Identity::ANY_SASL].contains(&identity.scheme.as_str()))
            .peekable();
        logins.peek()?;
        for Identity { scheme, id } in logins {
            room = room.checked_sub(ENTRY_BYTES + scheme.len() + id.len())?;
            entries.push(entry(scheme, id));
        }
    }
    (!entries.is_empty()).then_some(entries)
}

/// The ACL as a caller may see it.
pub(crate) fn shown(entries: &[AccessEntry], may_administer: bool) -> Vec<Acl> {
    let shown = |AccessEntry { permissions, scheme, id }: &AccessEntry| match id.split_once(':') {
        Some((user, _)) if scheme == DIGEST && !may_administer => Acl::new(*permissions, scheme, format!("{user}:x")),
        _ => Acl::new(*permissions, scheme, id),
    };
    entries.iter().map(shown).collect()
}

fn is_valid(scheme: &str, id: &str) -> bool {
    match scheme {
        "world" => id == "anyone",
        IP => is_network(id),
        DIGEST => id.trim_end_matches(':').split(':').count() == 2,
        // A name with a realm has the form of Kerberos: `service/host@REALM`.
        SASL => {
            id.split_once('@').is_none_or(|(name, realm)| name.matches('/').count() <= 1 && !realm.contains(['/', '@']))
        }
        X509 => id.is_empty() || id.split_once('=').is_some_and(|(attribute, _)| !attribute.trim().is_empty()),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identities(pairs: &[(&str, &str)]) -> Vec<Identity> {
        pairs.iter().map(|(scheme, id)| Identity { scheme: (*scheme).to_owned(), id: (*id).to_owned() }).collect()
    }

    #[test]
    fn each_scheme_has_its_form_of_ids() {
        for (scheme, valid, invalid) in [
            ("world", &["anyone"][..], &["", "Anyone"][..]),
            (IP, &["10.0.0.1", "10.0.0.0/8", "::1"], &["", "host", "10.0.0.0/33"]),
            (DIGEST, &["u:h", ":h", "u:h:"], &["", "u", "u:", "a:b:c", "a::c"]),
            (SASL, &["bob", "a/b/c", "kafka/host@EXAMPLE.COM"], &["a@b@c", "a/b/c@d", "a@b/c"]),
            (X509, &["CN=a,O=b"], &["alice", "=a"]),
            ("other", &[], &["anyone"]),
        ] {
            let is_stored = |id: &&str| stored(&[Acl::new(1, scheme, *id)], &[]).is_some();
            assert!(valid.iter().all(is_stored) && !invalid.iter().any(is_stored), "{scheme}");
        }
        assert_eq!(stored(&[], &[]), None);
    }

    #[test]
    fn auth_stands_for_each_login_and_only_an_administrator_sees_hashes() {
        let logins = identities(&[(IP, "10.0.0.1"), (DIGEST, "u:hash"), (SASL, "a:b")]);
        let acl = [Acl::anyone(1), Acl::new(3, AUTH, ""), Acl::anyone(1), Acl::new(3, AUTH, "")];
        let entries = stored(&acl, &logins).unwrap();
        assert_eq!(shown(&entries, true), [Acl::anyone(1), Acl::new(3, DIGEST, "u:hash"), Acl::new(3, SASL, "a:b")]);
        assert_eq!(shown(&entries, false), [Acl::anyone(1), Acl::new(3, DIGEST, "u:x"), Acl::new(3, SASL, "a:b")]);
        assert_eq!(stored(&acl, &logins[..1]), None);
    }

    #[test]
    fn the_expansion_is_bounded() {
        let acl: Vec<Acl> = (0..1_000).map(|permissions| Acl::new(permissions, AUTH, "")).collect();
        let logins = identities(&[(DIGEST, "u:hash")]);
        assert!(stored(&acl[..32], &logins).is_some() && stored(&acl, &logins).is_none());
    }
}
