//! What uses a key. A tool must not change such a key unasked.
//!
//! Invariants:
//! - The owner follows from the key, its lease and its records. Nothing is stored for it.
//! - Apply decides by these rules, and remembers their texts. So a change of either needs a new state version.

use std::fmt;

use quorate_proto::{Key, LeaseId, Revision};

use super::flags;
use crate::outcome::{Fault, KeyValue, Meta};
use crate::scan::{self, Wanted};
use crate::store::Read;
use crate::view::{ReadError, View};
use crate::{history, holds, leases};

/// The beginnings of the keys that members write for themselves.
const OF_CLUSTER: [&str; 9] = [
    holds::FLAGS_PREFIX,
    holds::HELD_PREFIX,
    holds::SESSIONS_PREFIX,
    "quorate.checkers/",
    "quorate.claims/",
    "quorate.maintenance/",
    "quorate.protected/",
    "quorate.protections",
    "quorate.ttl/",
];

/// Consul's clients list the holders of a semaphore in this key, next to the keys of their sessions.
const SEMAPHORE_NAME: &[u8] = b"/.lock";
const SEMAPHORE_FLAGS: u64 = 0xe0f6_9a2b_aa41_4de0;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeyOwner {
    /// A lease of none of the other kinds.
    Lease(LeaseId),
    /// The key is an ephemeral node.
    Session(LeaseId),
    /// This Consul session holds the key, or contends for its semaphore.
    ConsulLock(String),
    /// This Consul session holds the key, and takes it along when it ends.
    ConsulEphemeral(String),
    /// The key holds or awaits a lock or an election.
    Contender,
    /// The key is a host's record, or an instance which has a lease or whose health the cluster writes.
    Registration,
    /// The key is a record of the members.
    Cluster,
}

impl KeyOwner {
    /// False if a copy would block a lock, because nobody would release it.
    pub fn is_copied(&self) -> bool {
        match self {
            Self::Lease(_) | Self::ConsulLock(_) | Self::Registration => true,
            Self::Session(_) | Self::ConsulEphemeral(_) | Self::Contender | Self::Cluster => false,
        }
    }

    /// False if the owner needs the key at its place.
    pub fn is_moved(&self) -> bool {
        matches!(self, Self::Lease(_))
    }
}

impl fmt::Display for KeyOwner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lease(lease) => write!(f, "the lease {lease}"),
            Self::Session(lease) => write!(f, "the ZooKeeper session {:#x}", lease.get()),
            Self::ConsulLock(session) | Self::ConsulEphemeral(session) => write!(f, "the Consul session {session}"),
            Self::Contender => f.write_str("a lock or an election"),
            Self::Registration => f.write_str("a registered instance"),
            Self::Cluster => f.write_str("the cluster"),
        }
    }
}

impl<R: Read> View<R> {
    /// The owner of a key that was read at the revision `at`. Leases have no history, so an ended session is a plain lease.
    pub fn owner(&self, kv: &KeyValue, at: Option<Revision>) -> Result<Option<KeyOwner>, ReadError> {
        Ok(of(&self.read, &kv.key, &kv.meta, self.readable(at)?)?)
    }
}

/// Whether a key is a record of the members, and no data of a user.
pub fn is_of_cluster(key: &[u8]) -> bool {
    OF_CLUSTER.iter().any(|prefix| key.starts_with(prefix.as_bytes()))
}

/// Whether a key with this lease is named after it: `<name>/<lease>` or `<name>/<lease>-<acquire>`.
pub fn is_contender(key: &Key, lease: LeaseId) -> bool {
    let Some(slash) = key.as_bytes().iter().rposition(|byte| *byte == b'/') else { return false };
    let (name, id) = (&key.as_bytes()[slash + 1..], lease.get());
    match name.strip_prefix(format!("{id:x}").as_bytes()) {
        Some([]) => true,
        Some([b'-', acquire @ ..]) => (1..=16).contains(&acquire.len()) && acquire.iter().all(u8::is_ascii_hexdigit),
        // etcd's clients write the sign.
        _ => id < 0 && name == format!("-{:x}", id.unsigned_abs()).as_bytes(),
    }
}

pub(crate) fn of<R: Read>(read: &R, key: &Key, meta: &Meta, at: Revision) -> Result<Option<KeyOwner>, Fault> {
    if is_of_cluster(key.as_bytes()) {
        return Ok(Some(KeyOwner::Cluster));
    }
    if let Some(lease) = meta.lease {
        if leases::lease(read, lease)?.is_some_and(|record| record.claim.is_some()) {
            return Ok(Some(KeyOwner::Session(lease)));
        }
        if is_contender(key, lease) {
            return Ok(Some(KeyOwner::Contender));
        }
    }
    if let Some(session) = consul_session(read, key, meta, at)? {
        return Ok(Some(session));
    }
    Ok(if is_registration(read, key, meta)? { Some(KeyOwner::Registration) } else { meta.lease.map(KeyOwner::Lease) })
}

fn consul_session<R: Read>(read: &R, key: &Key, meta: &Meta, at: Revision) -> Result<Option<KeyOwner>, Fault> {
    let Some(record) = flags::in_force(read, key, meta, at)? else { return Ok(None) };
    let mut session = record.holder();
    if session.is_none()
        && record.flags == SEMAPHORE_FLAGS
        && let Some(directory) = key.as_bytes().strip_suffix(SEMAPHORE_NAME)
        && let Some(contenders) = holds::records_of(holds::HELD_PREFIX, &history::below(directory))
    {
        // The key of a contender is named after its session.
        scan::scan(read, &contenders, at, Wanted::VALUES, |held| {
            let is_named = held.key.as_bytes().strip_prefix(&contenders.0[..]) == Some(&held.value[..]);
            session = flags::session_id(&held.value).filter(|_| is_named);
            Ok(session.is_none())
        })?;
    }
    Ok(session.map(if record.ends_with_holder() { KeyOwner::ConsulEphemeral } else { KeyOwner::ConsulLock }))
}

/// The cluster writes a document without spaces, with the address first and the health in it.
fn is_registration<R: Read>(read: &R, key: &Key, meta: &Meta) -> Result<bool, Fault> {
    let names = key.as_bytes().strip_prefix(b"/services/");
    if names.is_none_or(|names| names.split(|byte| *byte == b'/').count() != 2) {
        return Ok(false);
    }
    if names.is_some_and(|names| names.starts_with(b"@hosts/")) {
        return Ok(true);
    }
    let is_written = |text: &str| text.starts_with(r#"{"address":""#) && text.contains(r#","health":""#);
    Ok(meta.lease.is_some() || std::str::from_utf8(&history::value_of(read, key, meta)?.value).is_ok_and(is_written))
}
