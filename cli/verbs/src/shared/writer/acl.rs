//! Keeps a tool from opening a node of ZooKeeper's API to more clients, unless its user asks with `--widen-access`.
//!
//! Invariants:
//! - An ACL that the user may not read, or that this program cannot decode, counts as wider than any other.
//! - An ACL that allows less needs no flag.
//! - A file deletes no key with an ACL, because a later file could bring the key back without it.
//! - A value whose ACL hides it is not written under a kept ACL that lets everybody read.

use bytes::Bytes;
use quorate::{Client, InspectedKey};
use quorate_state::key::Attributes;
use quorate_state::nodes::{AccessEntry, AccessList, permission};

use super::changes::{Change, Changes};
use super::owners::LeftOut;
use super::subtree::inspect_parent;
use super::wanted::{Wanted, WantedAttributes};
use crate::failure::Failure;
use crate::output::printable;

/// Continues a sentence that begins with a key.
pub const WOULD_RETURN_OPEN: &str = "has an ACL that a later import would not bring back";

/// Whether `wanted` gives any client a permission that `present` denies.
pub fn widens(present: &AccessList, wanted: &AccessList) -> bool {
    wanted.entries().iter().any(|entry| {
        let covers = |it: &&AccessEntry| {
            (it.scheme == "world" && it.id == "anyone") || (it.scheme == entry.scheme && it.id == entry.id)
        };
        let allowed = present.entries().iter().filter(covers).fold(0, |all, it| all | it.permissions);
        entry.permissions & !allowed != 0
    })
}

/// Lets each key keep its ACL if the wanted one is wider. Its value and its other attributes still change.
/// Returns these keys.
pub fn keep_narrower(changes: &mut Changes, left_out: &mut LeftOut) -> Vec<Bytes> {
    let mut kept = Vec::new();
    changes.0.retain_mut(|Change { key, before, after }| {
        let (Some(before), Some(after)) = (before, after) else { return true };
        if !before.restricted || !after.changes_attributes_of(Some(before)) {
            return true;
        }
        match decoded(before, after) {
            Some((present, wanted)) if !widens(&present.access, &wanted.access) => return true,
            _ if would_publish(before, after) => {
                let reason = "can be read by everybody, unlike its other value".to_owned();
                left_out.add(key, reason, "--widen-access writes such a value with its own ACL");
                return false;
            }
            Some((present, wanted)) => {
                after.import_attributes(Attributes { access: present.access, ..wanted }.to_text().as_bytes());
            }
            None => after.attributes = WantedAttributes::Unstated,
        }
        kept.push(key.clone());
        after.differs_from(before)
    });
    kept
}

/// Keeps the keys with an ACL that a file would delete.
pub fn keep_unpruned(changes: &mut Changes, left_out: &mut LeftOut) {
    let is_pruned = |change: &mut Change| {
        change.after.is_none() && change.in_use().is_none() && change.before.as_ref().is_some_and(|key| key.restricted)
    };
    for Change { key, .. } in changes.0.extract_if(.., is_pruned) {
        left_out.add(&key, WOULD_RETURN_OPEN.to_owned(), "--widen-access deletes such a key");
    }
}

/// The ACL of the parent decides who lists and deletes a node. A directory without a key has none.
pub async fn refuse_wider_parent(from: &str, to: &str, client: &Client) -> Result<(), Failure> {
    let old = inspect_parent(from.as_bytes(), client).await?;
    let Some(old) = old.filter(|parent| parent.restricted) else { return Ok(()) };
    let new = inspect_parent(to.as_bytes(), client).await?.filter(|parent| parent.restricted);
    let access = |key: &InspectedKey| Some(decode(key.attributes.as_ref()?)?.access);
    let is_as_narrow = |new: InspectedKey| {
        new.kv.key == old.kv.key || access(&old).zip(access(&new)).is_some_and(|(old, new)| !widens(&old, &new))
    };
    if new.is_some_and(is_as_narrow) {
        return Ok(());
    }
    Err(Failure::Precondition(format!(
        "the ACL of {} protects {from}, and more of ZooKeeper's clients could list or delete {to}; give its parent an ACL \
         first, or add --widen-access",
        printable(&old.kv.key)
    )))
}

/// Whether the present ACL would show the wanted value to everybody, although the wanted ACL does not.
fn would_publish(before: &InspectedKey, after: &Wanted) -> bool {
    let is_public = |attributes| decode(attributes).is_some_and(|it| it.access.allows(permission::READ, &[]));
    after.value != before.kv.value
        && before.attributes.as_ref().is_some_and(is_public)
        && !matches!(&after.attributes, WantedAttributes::Known(wanted) if is_public(wanted))
}

/// Whether the change may replace an ACL that its key has, or has had since the wanted version.
pub fn is_replaced(change: &Change) -> bool {
    match (&change.before, &change.after) {
        (Some(before), Some(after)) if before.restricted && change.changes_attributes() => {
            decoded(before, after).is_none_or(|(present, wanted)| present.access != wanted.access)
        }
        (None, Some(after)) => after.is_protected_later,
        _ => false,
    }
}

/// The present and the wanted attributes.
fn decoded(before: &InspectedKey, after: &Wanted) -> Option<(Attributes, Attributes)> {
    let WantedAttributes::Known(wanted) = &after.attributes else { return None };
    decode(before.attributes.as_ref()?).zip(decode(wanted))
}

fn decode(attributes: &quorate::Attributes) -> Option<Attributes> {
    Attributes::from_text(attributes.as_str()).ok()
}

#[cfg(test)]
mod tests {
    use quorate_state::nodes::Identity;
    use quorate_state::nodes::permission::{READ, WRITE};

    use super::*;

    #[test]
    fn an_acl_is_wider_exactly_if_a_client_gains_a_permission() {
        let ids = [("world", "anyone"), ("sasl", "ann"), ("sasl", "bob")];
        // Each entry has two bits of the number as its permissions.
        let list = |number: i32| {
            let entries = ids.iter().zip([0, 2, 4]).map(|((scheme, id), shift)| AccessEntry {
                permissions: (number >> shift) & (READ | WRITE),
                scheme: (*scheme).to_owned(),
                id: (*id).to_owned(),
            });
            AccessList::new(entries.collect())
        };
        let clients = ["ann", "bob", "eve"].map(|id| [Identity { scheme: "sasl".to_owned(), id: id.to_owned() }]);
        for (present, wanted) in (0..64 * 64).map(|pair| (list(pair / 64), list(pair % 64))) {
            let gains = |client: &[Identity; 1]| {
                [READ, WRITE].into_iter().any(|bit| wanted.allows(bit, client) && !present.allows(bit, client))
            };
            assert_eq!(widens(&present, &wanted), clients.iter().any(gains), "{present:?} {wanted:?}");
        }
    }
}
