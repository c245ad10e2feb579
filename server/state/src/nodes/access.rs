//! Access lists of nodes, and the identities that they are compared with.
//!
//! Invariants:
//! - Apply and reads decide with the same function, [`AccessList::allows`].
//! - `Debug` does not show the id of a `digest`, which has the hash of a password.

use std::fmt;
use std::net::IpAddr;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;

/// The bits of [`AccessEntry::permissions`].
pub mod permission {
    pub const READ: i32 = 1;
    pub const WRITE: i32 = 2;
    pub const CREATE: i32 = 4;
    pub const DELETE: i32 = 8;
    pub const ADMIN: i32 = 16;
    pub const ALL: i32 = 31;
}

/// Who a caller has proved to be, such as `digest` and `user:hash`, or `ip` and `10.0.0.7`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Identity {
    pub scheme: String,
    pub id: String,
}

/// The identities in a command, as the log has them. Most commands meet only open lists, and never decode them.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct CallerIdentities {
    pub(crate) count: usize,
    pub(crate) encoded: Bytes,
}

/// Permissions for some callers. `world` with `anyone` matches all callers. `ip` matches the addresses of a network. Any
/// other scheme matches an equal identity.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct AccessEntry {
    pub permissions: i32,
    pub scheme: String,
    pub id: String,
}

/// The entries of one node, in order. Children do not inherit them. A clone is cheap. The default is the open list.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AccessList(Option<Arc<[AccessEntry]>>);

static OPEN: LazyLock<[AccessEntry; 1]> =
    LazyLock::new(|| [AccessEntry { permissions: permission::ALL, scheme: "world".into(), id: "anyone".into() }]);

impl AccessList {
    /// The one entry that allows everything to all callers.
    pub const fn open() -> Self {
        Self(None)
    }

    /// Keeps the entries as they are. The API has checked them, and has removed duplicates.
    pub fn new(entries: Vec<AccessEntry>) -> Self {
        Self((entries != *OPEN).then(|| entries.into()))
    }

    pub fn is_open(&self) -> bool {
        self.0.is_none()
    }

    pub fn entries(&self) -> &[AccessEntry] {
        self.0.as_deref().unwrap_or_else(|| &*OPEN)
    }

    /// Whether an entry gives at least one of the `wanted` permissions to a caller with these identities.
    pub fn allows(&self, wanted: i32, identities: &[Identity]) -> bool {
        self.entries().iter().any(|entry| entry.permissions & wanted != 0 && entry.matches(identities))
    }
}

impl Identity {
    /// An identity of this scheme matches each entry of the scheme `sasl`. No command has one before state version 7.
    pub const ANY_SASL: &str = "any-sasl";
}

impl AccessEntry {
    fn matches(&self, identities: &[Identity]) -> bool {
        let mut ids = identities.iter().filter(|identity| identity.scheme == self.scheme).map(|identity| &identity.id);
        match self.scheme.as_str() {
            "world" => self.id == "anyone",
            "ip" => Network::parse(&self.id).is_some_and(|network| ids.any(|id| network.holds(id))),
            "sasl" if identities.iter().any(|identity| identity.scheme == Identity::ANY_SASL) => true,
            _ => ids.any(|id| *id == self.id),
        }
    }
}

/// Whether a text is a valid id of the scheme `ip`: an IPv4 or IPv6 address, which may have a prefix length (`/24`).
pub fn is_network(id: &str) -> bool {
    Network::parse(id).is_some()
}

struct Network {
    address: IpAddr,
    /// The lowest bits, in which the addresses of the network differ.
    host_bits: u32,
}

impl Network {
    fn parse(id: &str) -> Option<Self> {
        let (address, prefix) = id.split_once('/').map_or((id, None), |(address, prefix)| (address, Some(prefix)));
        let address: IpAddr = address.parse().ok()?;
        let bits: u32 = if address.is_ipv4() { 32 } else { 128 };
        let prefix_bits = prefix.map_or(Some(bits), |prefix| prefix.parse().ok())?;
        Some(Self { address, host_bits: bits.checked_sub(prefix_bits)? })
    }

    fn holds(&self, address: &str) -> bool {
        let differing = match (self.address, address.parse().map(|address: IpAddr| address.to_canonical())) {
            (IpAddr::V4(own), Ok(IpAddr::V4(other))) => u128::from(own.to_bits() ^ other.to_bits()),
            (IpAddr::V6(own), Ok(IpAddr::V6(other))) => own.to_bits() ^ other.to_bits(),
            _ => return false,
        };
        differing.checked_shr(self.host_bits).unwrap_or(0) == 0
    }
}

fn shown<'i>(scheme: &str, id: &'i str) -> &'i str {
    if scheme == "digest" { "(hidden)" } else { id }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}:{:?}", self.scheme, shown(&self.scheme, &self.id))
    }
}

impl fmt::Debug for CallerIdentities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.decoded().fmt(f)
    }
}

impl fmt::Debug for AccessEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}:{:?}:{}", self.scheme, shown(&self.scheme, &self.id), self.permissions)
    }
}

#[cfg(test)]
mod tests {
    use super::permission::{ADMIN, ALL, READ, WRITE};
    use super::*;

    fn list(permissions: i32, scheme: &str, id: &str) -> AccessList {
        AccessList::new(vec![AccessEntry { permissions, scheme: scheme.into(), id: id.into() }])
    }

    fn caller(scheme: &str, id: &str) -> [Identity; 1] {
        [Identity { scheme: scheme.into(), id: id.into() }]
    }

    #[test]
    fn an_entry_needs_a_wanted_permission_and_an_identity_of_its_scheme() {
        assert!(list(ALL, "world", "anyone").is_open() && AccessList::open().allows(ADMIN, &[]));
        assert!(list(READ, "world", "anyone").allows(READ | ADMIN, &[]));
        assert!(!list(READ, "world", "anyone").allows(WRITE, &[]));
        assert!(!list(ALL, "world", "a").allows(READ, &caller("world", "a")));
        for scheme in ["digest", "sasl", "x509"] {
            assert!(list(READ, scheme, "a").allows(READ, &caller(scheme, "a")));
            assert!(!list(READ, scheme, "a").allows(READ, &caller(scheme, "b")));
            assert!(!list(READ, scheme, "a").allows(READ, &caller("other", "a")));
        }
        assert!(!AccessList::new(Vec::new()).allows(ALL, &caller("sasl", "a")));
    }

    #[test]
    fn a_network_holds_the_addresses_of_its_family_with_its_prefix() {
        let holds = |network, address| list(READ, "ip", network).allows(READ, &caller("ip", address));
        assert!(holds("10.1.2.3", "10.1.2.3") && !holds("10.1.2.3", "10.1.2.2"));
        assert!(holds("10.1.2.9/23", "10.1.3.255") && !holds("10.1.2.9/23", "10.1.4.0"));
        assert!(holds("0.0.0.0/0", "::ffff:10.0.0.1") && !holds("0.0.0.0/0", "::1"));
        assert!(holds("::/0", "fd00::1") && holds("fd00::/8", "fd01::1") && !holds("fd00::/16", "fd01::1"));
        assert!(!holds("0.0.0.0/0", "host"));
        assert!(["10.0.0.0/33", "10.0.0/8", "10.0.0.0/", "::/129", "host", ""].iter().all(|id| !is_network(id)));
    }

    #[test]
    fn debug_output_has_no_digest() {
        let shown = format!(
            "{:?} {:?}",
            list(ALL, "digest", "a:hash"),
            CallerIdentities::from_iter(caller("digest", "a:hash"))
        );
        assert!(shown.contains("digest") && !shown.contains("hash"), "{shown}");
    }
}
