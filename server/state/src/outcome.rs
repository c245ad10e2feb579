//! Outcomes: the output of the state machine. They say what a command did, and what changed.
//!
//! Invariants:
//! - A [`Rejection`] is an outcome like others: all members reach it, and request ids remember it. The command changed
//!   nothing.
//! - A [`Fault`] is local, such as a damaged disk, and stops the member. A command that was applied is never answered
//!   as failed.

use std::sync::Arc;

use bytes::Bytes;
use quorate_proto::{Key, LeaseId, Revision};

use crate::nodes::{StepDone, StepFailure};
use crate::rules::{Breach, advice};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    /// The revision of the store after the command.
    pub revision: Revision,
    /// The answer is the remembered one of an earlier attempt with the same request id. It has the original decisions,
    /// revision and counts, but no values.
    pub replayed: bool,
    pub result: Result<Done, Rejection>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Done {
    Put(PutDone),
    Delete(DeleteDone),
    Txn(TxnDone),
    /// The number of copied keys.
    CopyTree(u64),
    LeaseGrant {
        lease: LeaseId,
        ttl_ms: u64,
    },
    LeaseRevoke {
        /// The number of deleted keys.
        deleted: u64,
    },
    LeaseCheckpoint,
    Compact,
    StateVersion(u32),
    /// The member must hash the content after this entry.
    Scrub,
    Accounts,
    /// Answers [`Command::Refused`](crate::command::Command::Refused): an earlier attempt of the command took effect. The
    /// whole command gets its remembered answer.
    Earlier,
    /// One result for each step.
    Nodes(Vec<StepDone>),
    /// A resume has taken a claimed lease.
    LeaseClaim {
        holder: u64,
    },
    Edit,
    /// The revision of the rules. An offer gets the id of its rollout.
    Rules(u64),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PutDone {
    pub key: Key,
    pub lease: Option<LeaseId>,
    /// The replaced version, if the put asked for it.
    pub previous: Option<KeyValue>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DeleteDone {
    pub deleted: u64,
    /// The deleted keys, if the delete asked for them.
    pub previous: Vec<KeyValue>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TxnDone {
    pub succeeded: bool,
    /// One result for each operation of the branch that ran.
    pub results: Vec<TxnResult>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TxnResult {
    Range(RangeDone),
    Put(PutDone),
    Delete(DeleteDone),
    Txn(TxnDone),
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RangeDone {
    pub kvs: Vec<KeyValue>,
    /// There are more keys, but `limit` or `bytes_max` cut the answer.
    pub more: bool,
    /// The number of keys in the span with `count_only` or `count_all`, else in `kvs`.
    pub count: u64,
}

/// A key with its metadata and value. `Debug` does not show the value.
#[derive(Clone, PartialEq, Eq)]
pub struct KeyValue {
    pub key: Key,
    /// Empty if the query asked only for keys.
    pub value: Bytes,
    pub meta: Meta,
}

/// The metadata of a version of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Meta {
    /// The revision at which the key was created.
    pub create_revision: Revision,
    /// The revision of the last change.
    pub mod_revision: Revision,
    /// The number of writes since the creation, which is the first one. A command on nodes may make several at once.
    pub version: i64,
    pub lease: Option<LeaseId>,
    /// The time of the creation, in ms since the Unix epoch.
    pub created_ms: i64,
    /// The time of the last change, in ms since the Unix epoch.
    pub modified_ms: i64,
}

/// Why a command was rejected. It changed nothing.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    #[error("{key} is not as expected: {reason}; {}", advice(.reason).unwrap_or("read it again and decide anew"))]
    Precondition {
        key: Key,
        /// The expected and the actual state.
        reason: String,
        /// The mod revision of the key, or 0 if it does not exist.
        current: Revision,
    },
    /// A put that keeps the value, or a copy, needs an existing key.
    #[error("{key} does not exist")]
    KeyNotFound { key: Key },
    #[error("lease {lease} does not exist: it has expired, was revoked or was never granted; grant a new one")]
    LeaseNotFound { lease: LeaseId },
    #[error("lease {lease} exists already; choose another id, or let the cluster choose")]
    LeaseExists { lease: LeaseId },
    #[error("{key} is not a path; this operation needs one (\"/a/b\")")]
    NotAPath { key: Key },
    #[error("{key} is changed twice in one transaction; change each key once")]
    DuplicateKey { key: Key },
    #[error("the command would change more than {limit} keys; do it in pages (list, then delete or copy the parts)")]
    TooManyChanges { limit: u64 },
    /// Source and destination of a copy overlap.
    #[error("{from} and {to} overlap; choose a destination outside the source")]
    Overlap { from: Key, to: Key },
    #[error("revision {asked} is in the future; the store is at {current}")]
    FutureRevision { asked: Revision, current: Revision },
    #[error("revision {asked} is compacted; the oldest readable revision is {compacted}")]
    Compacted { asked: Revision, compacted: Revision },
    #[error(
        "the request id is older than the cluster remembers, so whether it was applied is unknown; read, then decide"
    )]
    RequestExpired,
    #[error("the request id was used before for another request; each write needs its own sequence")]
    RequestIdReused,
    /// The sender may be the same program with new credentials. It must not learn what the other one has sent.
    #[error(
        "the request id was used by another user or API token, so whether this write was applied is unknown; read, then decide"
    )]
    RequestOfOther,
    /// A step of [`Command::Nodes`](crate::command::Command::Nodes) has failed. The first step has the index 0.
    #[error("step {} has failed, so no step has taken effect: {reason}", index.saturating_add(1))]
    Step { index: usize, reason: StepFailure },
    #[error("another connection has taken over the lease {lease}; continue there, or connect again")]
    LeaseClaimed { lease: LeaseId },
    #[error("{0}")]
    Rule(Box<Breach>),
    /// The member checks the command again, and repeats it with the same request id.
    #[error("a schema has changed while the request was checked, and nothing was written; try again")]
    Unchecked,
    #[error("nothing was written: the hold {key} with token {token} is lost, and another client may hold the lock now")]
    Fenced { key: Key, token: Revision },
    /// Invalid input, which the API should have refused before.
    #[error("{0}")]
    Invalid(String),
    #[error(transparent)]
    Access(#[from] AccessError),
}

/// Why access control refused a command, or a change of accounts. etcd's API has a text for each.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AccessError {
    #[error("access control is enabled; log in, or present a certificate or an API token")]
    NoUser,
    #[error("the user has changed since the request was checked; try again, or log in again")]
    OldRevision,
    #[error("the token has expired or was revoked, or its user has changed; log in again, or use another token")]
    TokenEnded,
    /// A right is missing. The text names it.
    #[error("{0}")]
    Denied(String),
    /// The change would lock out the administrators, or has no meaning.
    #[error("{0}")]
    InvalidChange(String),
    #[error("there is no user root; add it before you enable access control")]
    NoRootUser,
    #[error("the user root does not have the role root; grant it before you enable access control")]
    NoRootRole,
    #[error("the user {0} exists already")]
    UserExists(String),
    #[error("the user {0} does not exist")]
    UserNotFound(String),
    #[error("the role {0} exists already")]
    RoleExists(String),
    #[error("the role {0} does not exist")]
    RoleNotFound(String),
    #[error("the user does not have the role {0}")]
    RoleNotGranted(String),
    #[error("the role {0} has no right on exactly these keys")]
    RightNotGranted(String),
    #[error("the API token does not exist")]
    TokenNotFound,
    #[error("the issuer {0} exists already; --replace changes it, and keeps its bindings")]
    IssuerExists(String),
    #[error("the issuer {0} does not exist")]
    IssuerNotFound(String),
    #[error("the issuer {0} has no binding with this id")]
    BindingNotFound(String),
}

impl AccessError {
    /// The credentials were refused, not the command itself. After a new login, the same request may succeed.
    pub fn asks_for_login(&self) -> bool {
        matches!(self, Self::NoUser | Self::OldRevision | Self::TokenEnded)
    }
}

/// A local error that stops the member. It says nothing about the command of a client.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Fault {
    #[error("the store failed: {0}")]
    Store(Arc<crate::store::StoreError>),
    #[error("the store is damaged: {0}; keep its directory, and replace this member")]
    Corrupt(String),
    #[error("the store has format {found}, this program knows {known}; start it with a newer program")]
    NewerFormat { found: u32, known: u32 },
    #[error("the store failed before and refuses everything until this member is restarted")]
    Latched,
}

impl From<crate::store::StoreError> for Fault {
    fn from(error: crate::store::StoreError) -> Self {
        Self::Store(Arc::new(error))
    }
}

/// All changes of one log entry. Watchers get them after the write to the store.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Changes {
    pub log_index: u64,
    /// One for each command that changed something, without gaps between the revisions.
    pub revisions: Vec<RevisionChanges>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RevisionChanges {
    pub revision: Revision,
    /// In order. Each key occurs once.
    pub changes: Vec<Change>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    pub kind: ChangeKind,
    pub key: Key,
    /// The mod revision of the replaced version, or zero if the key did not exist. A command on nodes may delete a key and
    /// create it again. That is one put with a replaced version and a new create revision.
    pub previous: Revision,
}

#[derive(Clone, PartialEq, Eq)]
pub enum ChangeKind {
    Put { meta: Meta, value: Bytes },
    Delete { lease_ended: bool },
}

/// A change of a lease, for the lease clocks of the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseChange {
    Granted {
        lease: LeaseId,
        ttl_ms: u64,
    },
    Ended {
        lease: LeaseId,
    },
    /// The stored remaining time has changed.
    Checkpointed {
        lease: LeaseId,
        remaining_ms: Option<u64>,
    },
    /// A claimed lease has a new holder. The first holder follows `Granted`.
    Claimed {
        lease: LeaseId,
        holder: u64,
    },
}
