//! What clients and recorders learned about leases, locks, rights, members and directories.
//!
//! Invariants:
//! - Each fact stands alone: its moments bound the time at which it was true.

use serde::{Deserialize, Serialize};

use super::{Moment, Octets};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseFact {
    pub lease: i64,
    pub invoked: Moment,
    /// When the response arrived, or the client gave up.
    pub completed: Moment,
    pub what: LeaseEvent,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LeaseEvent {
    /// A grant or renewal succeeded.
    Alive { ttl_ms: u64 },
    /// A grant or renewal had no response.
    MaybeRenewed { ttl_ms: u64 },
    /// The lease, or a key of it, existed.
    Seen,
    /// The lease was missing, or a key of it that nothing else deletes.
    Gone,
    /// A client asked to end the lease. The outcome does not matter.
    Revoked,
}

/// An acknowledged compaction. Reads below its revision must fail from then on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compaction {
    /// The oldest revision that can still be read.
    pub revision: i64,
    /// When the response arrived.
    pub completed: Moment,
}

/// A hold of a lock, a permit or a leadership, or an attempt to get one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hold {
    pub lock: Octets,
    pub client: u64,
    pub mode: HoldMode,
    /// The contender key. A client that joins its own hold has the same key and token again.
    pub key: Octets,
    pub invoked: Moment,
    /// When the response arrived, or the client gave up.
    pub completed: Moment,
    /// The fencing token; `None`: the client did not get the lock.
    pub token: Option<i64>,
    /// The revision in the response, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<i64>,
    /// From here on the hold is shared, no longer exclusive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub downgraded: Option<Moment>,
    /// From here on the client did not rely on the hold: it began to release, learned of the loss, was paused, or died.
    /// `None`: it relied on the hold until the history ended.
    pub ended: Option<Moment>,
    /// The hold had a lock delay, and ended with its session instead of a release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delay: Option<LockDelay>,
}

/// A lock delay that took effect. It follows the end of the session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockDelay {
    /// When the client sent the last confirmed renewal of its session, or the grant.
    pub renewed: Moment,
    /// The time to live of the session.
    pub ttl_ms: u64,
    pub delay_ms: u64,
}

impl Hold {
    /// An attempt that has not got the lock.
    pub fn attempt(lock: impl Into<Octets>, client: u64, mode: HoldMode, invoked: Moment, completed: Moment) -> Self {
        Self {
            lock: lock.into(),
            client,
            mode,
            key: Octets::EMPTY,
            invoked,
            completed,
            token: None,
            revision: None,
            downgraded: None,
            ended: Some(completed),
            delay: None,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HoldMode {
    Exclusive,
    Shared,
    /// One of this many permits.
    Permit(u32),
}

/// A change of the right that a role has on a directory, or a call that needed this right. A history has the changes of
/// a directory in order, because one administrator makes them, one after the other.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RightFact {
    pub directory: Octets,
    pub client: u64,
    /// For an event of a watch: before its write was sent.
    pub invoked: Moment,
    pub completed: Moment,
    pub what: RightEvent,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RightEvent {
    /// An administrator granted or revoked the right.
    Changed { granted: bool },
    /// The same without a response. The change may come into force at any later time.
    MaybeChanged { granted: bool },
    /// A client with the role read or wrote a key, or received an event of a watch.
    Allowed,
    /// The client was refused for lack of the right.
    Denied,
}

/// A member's digest of its store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digest {
    pub member: String,
    /// The log index or the revision, but the same one in the whole history.
    pub index: u64,
    pub digest: u64,
    /// Reported after all faults were healed. All these digests must be at one index.
    pub healed: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Directory {
    /// A path, or `/`.
    pub path: Octets,
    pub revision: i64,
    /// All children in the order of the response, if the client listed them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub children: Option<Vec<Child>>,
    /// The record of the directory, if the client asked for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stat: Option<DirectoryStat>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Child {
    /// The last segment of the path.
    pub name: Octets,
    /// A key has this path.
    pub is_key: bool,
    /// There are keys below this path.
    pub is_directory: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectoryStat {
    pub children: u64,
    /// The revision that created or deleted a child last.
    pub children_revision: i64,
    /// The number of the next sequential child.
    pub next_sequence: u64,
}
