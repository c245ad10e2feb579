//! Nodes: the keys seen as a strict tree, in which a child needs its parent and each node has an access list.
//!
//! A node exists if its path is a key or a directory. A directory that is no key is an *implied* node. It has empty data,
//! an open access list, and 0 in the fields of a key. The node `/` always exists, and its data is the key `/`. All of this
//! needs state version 5.
//!
//! | what | where |
//! |---|---|
//! | write | [`Command::Nodes`](crate::command::Command::Nodes), answered by `Done::Nodes` or `Rejection::Step` |
//! | sessions | [`Command::LeaseClaim`](crate::command::Command::LeaseClaim), `LeaseRecord::claim`, `LeaseChange::Claimed` |
//! | read | [`View::node`](crate::view::View::node) and its neighbours |
//! | read between two commands | [`PlacedReads`] |
//! | events | [`Applied::node_events`](crate::apply::Applied::node_events) |
//!
//! Invariants:
//! - The steps of a command run in order, and each sees the earlier ones. If one fails, the command changes nothing.
//! - A command writes the net change of each key, in one revision. So a watcher of keys sees each key once.
//! - A command that changes no key makes no revision, though it may change an access list or a counter.
//! - Other commands ignore access lists and the rules of the tree.
//!
//! Example: Create and Set of `/a` give one put with version 2. Delete and Create give one put with a new create revision.
//! Create and Delete change no key, but count as a child of `/`.

mod access;
mod claim;
pub(crate) mod events;
mod net_change;
mod placed;
pub(crate) mod records;
mod steps;
mod view;

use bytes::Bytes;
use quorate_proto::{Key, LeaseId, Path, Revision};

use crate::command::Span;

pub use access::{AccessEntry, AccessList, CallerIdentities, Identity, is_network, permission};
pub use claim::{Claim, ClaimRecord, LeaseClaim, LeaseSecret};
pub use events::EventAccess;
pub use placed::{PlacedNode, PlacedRead, PlacedReads, Placement};
pub use view::DueNodes;

/// Before state version 7, a command has at most this many steps. More are rejected as `TooManyChanges`.
pub const STEPS_MAX: usize = 10_000;

/// The same from state version 7 on. A `multi` of 1 MiB has at most 59 000 items.
pub const LONG_STEPS_MAX: usize = 100_000;

/// An access list has at most this many entries, because each command on its node decodes and compares them all.
pub const ACCESS_ENTRIES_MAX: usize = 1_000;

/// The path of the topmost node.
pub(crate) const TOP: &[u8] = b"/";

/// Changes nodes: all steps, or none. Apply checks in this order:
/// 1. The roles of the sender allow all steps, else `Rejection::Access`.
/// 2. The session's lease exists, else `LeaseNotFound`. It has this holder, else `LeaseClaimed`.
/// 3. Each step passes, else `Rejection::Step`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Nodes {
    /// `/` or a path. This node always exists, and cannot be deleted. Nodes outside it do not exist for the steps.
    pub root: Key,
    /// An ephemeral node needs a session.
    pub session: Option<Claim>,
    /// Access lists are compared with these. While access control is enabled, the role `root` passes all lists.
    pub identities: CallerIdentities,
    pub steps: Vec<Step>,
}

/// One operation. Paths are whole keys, with the root in front. A key that is no path names a missing node.
///
/// A `version` of `None` matches any. `data` of `None` is null, which other APIs see as an empty value. The checks of each
/// step are listed in their order. `Debug` does not show data.
#[derive(Clone, PartialEq, Eq)]
pub enum Step {
    Create(Create),
    /// Replaces the data, and keeps the lease. Checks: `NoNode`, `NotAllowed` (WRITE), `BadVersion`.
    Set {
        path: Key,
        data: Option<Bytes>,
        version: Option<i32>,
    },
    /// Checks: `BadArgument` (the root), `NoNode` (the parent), `NotAllowed` (DELETE on the parent), `NoNode`,
    /// `BadVersion`, `NotEmpty`.
    Delete {
        path: Key,
        version: Option<i32>,
    },
    /// Changes nothing. Checks: `NoNode`, `NotAllowed` (READ), `BadVersion`.
    Check {
        path: Key,
        version: Option<i32>,
    },
    /// Replaces the access list. `version` is compared with the version of the list. Checks: `InvalidAccessList`,
    /// `NoNode`, `NotAllowed` (ADMIN), `BadVersion`.
    SetAccess {
        path: Key,
        access: AccessList,
        version: Option<i32>,
    },
    Import(Import),
    /// Fails with this reason, unless an earlier step fails first. It stands in for an operation with bad syntax.
    Fail(StepFailure),
}

/// Creates a node. Checks: `InvalidAccessList`, `NoNode` (the parent), `NotAllowed` (CREATE on the parent),
/// `BadArgument` (the name), `NodeExists`, `EphemeralParent`.
///
/// Create and Delete turn an implied parent into an empty key, if the sender may write it. Otherwise the parent would
/// vanish with its last child.
#[derive(Clone, PartialEq, Eq)]
pub struct Create {
    /// The parent is the part before the last `/`. The root itself is its own parent, and gets `NodeExists`.
    pub path: Key,
    /// The API forbids this name. The step then fails with `BadArgument` after the checks of the parent. Apply itself
    /// refuses only a key that is too long or no path.
    pub has_bad_name: bool,
    /// Appends the number of all children that the parent has ever had, with at least 10 digits. `path` may end in `/`,
    /// and must do so for a bare number directly below the root.
    pub sequential: bool,
    pub kind: NodeKind,
    pub data: Option<Bytes>,
    pub access: AccessList,
}

/// When a node ends by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum NodeKind {
    #[default]
    Persistent,
    /// The key has the lease of the session.
    Ephemeral,
    /// The node is due for removal once it has had a child and has none.
    Container,
    /// The node is due for removal when it has no child, and its data is older than this.
    Ttl { ttl_ms: u64 },
}

/// Creates or overwrites a persistent node with the counters and times that it had elsewhere. The root can be imported
/// too. While access control is enabled, only the role `root` may send it. It ignores access lists.
///
/// An existing node keeps its children and its create revision. The step does not raise the parent's count of created
/// children, except to the number of its children. Checks: `InvalidAccessList`, `NoNode` (the parent),
/// `BadArgument` (no path), `EphemeralParent`.
#[derive(Clone, PartialEq, Eq)]
pub struct Import {
    pub path: Key,
    pub data: Option<Bytes>,
    pub access: AccessList,
    pub version: i32,
    pub access_version: i32,
    pub created_ms: i64,
    pub modified_ms: i64,
    /// The number of all children that the node has ever had, which is its next sequence number.
    pub children_created: u64,
}

/// Why a step has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum StepFailure {
    #[error("the path or another argument is not valid")]
    BadArgument,
    /// The list is empty, or has more than [`ACCESS_ENTRIES_MAX`] entries.
    #[error("the access list is not valid; it needs 1 to {ACCESS_ENTRIES_MAX} entries")]
    InvalidAccessList,
    #[error("the node or its parent does not exist")]
    NoNode,
    #[error("the access list does not allow it")]
    NotAllowed,
    #[error("the node has another version")]
    BadVersion,
    #[error("the node exists already")]
    NodeExists,
    #[error("the node has children")]
    NotEmpty,
    #[error("the parent has a lease, so it cannot get children")]
    EphemeralParent,
}

/// The result of a step, as the node was directly after it. A replayed outcome has all of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StepDone {
    /// Answers Create. The path has the root and the sequence number.
    Created { path: Key, stat: NodeStat },
    /// Answers Set and `SetAccess`.
    Changed(NodeStat),
    /// Answers Delete, Check and Import.
    Passed,
}

/// The metadata of a node. The default is that of a root that is neither key nor directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct NodeStat {
    pub create_revision: Revision,
    pub mod_revision: Revision,
    /// In ms since the Unix epoch.
    pub created_ms: i64,
    pub modified_ms: i64,
    /// The key's version − 1, cut to 32 bits.
    pub version: i32,
    /// The creations and deletions of children, cut to 32 bits.
    pub children_version: i32,
    /// The changes of the access list, cut to 32 bits.
    pub access_version: i32,
    pub lease: Option<LeaseId>,
    pub data_bytes: u64,
    pub children: u64,
    /// The last creation or deletion of a child, and at least `create_revision`.
    pub children_revision: Revision,
}

/// A node as a read returns it. The default is an empty node with an open access list. `Debug` does not show the data.
#[derive(Clone, PartialEq, Eq)]
pub struct Node {
    pub stat: NodeStat,
    /// `None` is null.
    pub data: Option<Bytes>,
    pub access: AccessList,
}

impl Default for Node {
    fn default() -> Self {
        Self { stat: NodeStat::default(), data: Some(Bytes::new()), access: AccessList::open() }
    }
}

/// A change of a node, by any command.
///
/// `Nodes` reports one event for each Create, Set, Delete and Import. Other commands report the nodes that appear from the
/// top down, and those that vanish from the bottom up, with implied ones. They report any other change of a key as
/// `Changed`, unless its node vanishes in the same revision. `/` is only ever `Changed`. A root below `/` is an ordinary node
/// for these commands, so it may be `Created` and `Deleted`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeEvent {
    /// The revision of the store after the command. A command that changes no key reports the revision before it.
    pub revision: Revision,
    /// It may keep the whole log entry in memory.
    pub path: Key,
    pub kind: NodeEventKind,
    pub access: EventAccess,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeEventKind {
    Created,
    Deleted,
    Changed,
}

impl Step {
    /// The path that the step names. A sequential create appends to it.
    pub fn path(&self) -> Option<&Key> {
        match self {
            Self::Create(Create { path, .. })
            | Self::Import(Import { path, .. })
            | Self::Set { path, .. }
            | Self::Delete { path, .. }
            | Self::Check { path, .. }
            | Self::SetAccess { path, .. } => Some(path),
            Self::Fail(_) => None,
        }
    }

    /// The data that the step writes, unless it is null.
    pub fn data(&self) -> Option<&Bytes> {
        match self {
            Self::Create(Create { data, .. }) | Self::Import(Import { data, .. }) | Self::Set { data, .. } => {
                data.as_ref()
            }
            Self::Delete { .. } | Self::Check { .. } | Self::SetAccess { .. } | Self::Fail(_) => None,
        }
    }
}

impl Create {
    /// A persistent node with an open access list.
    pub fn new(path: Key, data: Option<Bytes>) -> Self {
        let (kind, access) = (NodeKind::Persistent, AccessList::open());
        Self { path, has_bad_name: false, sequential: false, kind, data, access }
    }
}

/// The keys that a read or a watch of a node tells of: the path and all below it, because the metadata counts children.
pub fn read_span(path: &Key) -> Span {
    match Path::of(path) {
        Some(path) => Span::Subtree(path),
        None if path.as_bytes() == TOP => Span::below(TOP),
        None => Span::Key(path.clone()),
    }
}

/// The part of a key before its last `/`. The root is its own parent.
pub(crate) fn parent_of(root: &Key, key: &Key) -> Key {
    let slash = key.as_bytes().iter().rposition(|byte| *byte == b'/').filter(|_| key != root);
    slash.and_then(|slash| Key::new(key.to_bytes().slice(..slash.max(1))).ok()).unwrap_or_else(|| key.clone())
}
