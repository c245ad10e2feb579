//! Commands: the input of the state machine. All APIs translate their requests into them.
//!
//! Invariants:
//! - A command is plain data. The proposer has chosen times, ids and random numbers, and put them into the command or
//!   its [`Batch`].
//! - One [`Batch`] is exactly one log entry. A command sees the effects of the commands before it.
//! - The API has checked lengths, paths and limits. Apply checks again whatever its own invariants need, and rejects
//!   the command if necessary.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use quorate_proto::{ApiTokenId, ClientId, Key, LeaseId, Path, Revision};

use crate::accounts::{AccountChange, JwtLogin};
use crate::history;
use crate::key::KeyEdit;
use crate::nodes::{LeaseClaim, Nodes};
use crate::rules::{Breach, RuleChange, RuleOwner, SchemaVerdict};

/// The commands of one log entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Batch {
    /// The leader's wall clock when it closed the batch, in ms since the Unix epoch. Apply never goes back: it uses the
    /// larger one of this and the previous stamp.
    pub stamp_ms: i64,
    pub commands: Vec<Envelope>,
}

/// A command with its sender.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Envelope {
    /// Makes a retry safe. `None` for commands of the leader itself.
    pub request: Option<RequestId>,
    pub principal: Principal,
    /// Without one, the author is the principal, with neither address nor note.
    pub author: Option<Author>,
    /// `None`: the member knew no schema.
    pub verdict: Option<Box<SchemaVerdict>>,
    /// The command is rejected unless all of them hold. They are no part of a request's identity.
    pub fences: Vec<Fence>,
    pub command: Command,
}

impl Envelope {
    pub fn new(request: Option<RequestId>, principal: Principal, command: Command) -> Self {
        Self { request, principal, author: None, verdict: None, fences: Vec::new(), command }
    }
}

/// The key of a holder, and its fencing token. The fence holds while the key exists with this create revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fence {
    pub key: Key,
    pub token: Revision,
}

/// Who has asked for a change, and why. It gives no right, and is no part of a request's identity.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Author {
    /// It differs from the envelope's principal if a member writes for its client.
    pub who: Principal,
    pub address: Option<IpAddr>,
    pub note: String,
    /// The change passes all rules. The principal then needs the right to change the cluster.
    pub overrides: bool,
}

impl Author {
    /// The APIs refuse a longer note.
    pub const NOTE_BYTES_MAX: usize = 256;

    pub fn of(who: Principal) -> Self {
        Self { who, ..Self::default() }
    }
}

/// Who sent a command. The edge has checked the credentials. Apply checks the rights.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Principal {
    /// A client without credentials.
    #[default]
    Nobody,
    User {
        name: String,
        /// The auth revision of the view in which the edge has checked the user. If the user has changed since, the
        /// command is refused.
        auth_revision: u64,
        /// `None`: the user has other credentials.
        jwt: Option<Arc<JwtLogin>>,
    },
    ApiToken(ApiTokenId),
    /// The members themselves, for the jobs of the leader. It may do everything. No credentials of a client lead to it.
    Cluster,
}

impl Principal {
    /// A user with a password or a certificate.
    pub fn user(name: String, auth_revision: u64) -> Self {
        Self::User { name, auth_revision, jwt: None }
    }

    pub fn jwt(&self) -> Option<&JwtLogin> {
        if let Self::User { jwt, .. } = self { jwt.as_deref() } else { None }
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nobody => f.write_str("a client without a user"),
            Self::User { name, .. } => f.write_str(name),
            Self::ApiToken(id) => write!(f, "the API token {id}"),
            Self::Cluster => f.write_str("the cluster"),
        }
    }
}

/// Identifies one write of one client, so that it is applied once, however often it is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequestId {
    pub client: ClientId,
    /// 1, 2, 3, … for the writes of the client.
    pub sequence: u64,
    /// The lowest sequence without an answer at the client. The cluster may forget lower ones.
    pub lowest_unacknowledged: u64,
    /// The highest log index that the client had seen before the first attempt. If it is older than the window, the
    /// request is refused as expired.
    pub seen_index: u64,
}

/// Everything that can change the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    Put(Put),
    Delete(Delete),
    /// Compare, then one of two lists of operations.
    Txn(Txn),
    /// Copy or move a subtree.
    CopyTree(CopyTree),
    /// Create a lease. The proposer has chosen the id.
    LeaseGrant {
        /// Rejected if it is in use.
        lease: LeaseId,
        /// 500 ms to 10 years.
        ttl_ms: u64,
    },
    /// End leases, and delete their keys in one revision.
    LeaseRevoke {
        /// Leases that do not exist are ignored. But if a client asked for a single lease, the command is rejected.
        leases: Vec<LeaseId>,
        cause: LeaseEnd,
    },
    /// Store the remaining time of leases, so that a new leader does not start with the full TTL. `None` clears it. The
    /// revision does not change.
    LeaseCheckpoint(Vec<(LeaseId, Option<u64>)>),
    /// Raise the compaction mark. A lower revision than the mark is rejected as compacted, and one above the store's
    /// revision as in the future.
    Compact {
        revision: Revision,
        /// Reject a revision that equals the mark, as etcd does.
        only_forward: bool,
    },
    /// Raise the state version. A lower one is ignored.
    SetStateVersion(u32),
    /// Make all members hash their whole content after this entry, for comparison. Changes nothing.
    Scrub,
    /// Change users, roles, API tokens or session keys. The revision of the store does not change.
    Accounts(AccountChange),
    /// Stands in for a command that a member has refused for a missing right, and is always rejected. The command may be
    /// a repetition, and only apply knows whether an earlier attempt took effect, or can stop one that is in flight.
    /// With a breach, a rule has refused the command, and its values must not reach the log.
    Refused(Fingerprint, Option<Box<Breach>>),
    /// Change keys by the rules of a strict tree.
    Nodes(Nodes),
    /// Begin, move or end a lease that belongs to one connection at a time.
    LeaseClaim(LeaseClaim),
    /// Write and delete keys with their attributes: all, or none.
    Edit(Vec<KeyEdit>),
    /// Change the rule or the rollout of a path, or of `/`.
    Rules {
        path: Key,
        /// A rollout ignores it.
        owner: RuleOwner,
        change: RuleChange,
    },
}

/// Identifies a command. All attempts of a request have the same one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fingerprint {
    pub(crate) kind: u8,
    pub(crate) hash: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseEnd {
    Asked,
    Expired,
}

/// The lease that a written key gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Owner {
    #[default]
    None,
    /// Rejected if the lease does not exist.
    Lease(LeaseId),
    /// The key keeps its lease, if it has one.
    Keep,
    /// A new lease for this key alone. It ends when the key gets another owner. The proposer has chosen the id.
    Ttl {
        lease: LeaseId,
        /// 500 ms to 10 years.
        ttl_ms: u64,
    },
}

/// A precondition of an operation on a single key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Expect {
    #[default]
    Anything,
    Absent,
    Present,
    /// The key must have this mod revision.
    ModRevision(Revision),
}

/// `Debug` does not show the value.
#[derive(Clone, PartialEq, Eq)]
pub struct Put {
    /// With `sequential`, this is the directory.
    pub key: Key,
    /// `None` keeps the old value. Then the key must exist.
    pub value: Option<Bytes>,
    pub owner: Owner,
    pub expect: Expect,
    /// Return the replaced version.
    pub return_previous: bool,
    /// The parent of the path must exist, as a key or directory.
    pub must_have_parent: bool,
    /// Write the key `<key>/<next sequence number, 20 digits>`.
    pub sequential: bool,
}

impl Put {
    /// A put without preconditions.
    pub fn new(key: Key, value: Bytes, owner: Owner) -> Self {
        Self {
            key,
            value: Some(value),
            owner,
            expect: Expect::Anything,
            return_previous: false,
            must_have_parent: false,
            sequential: false,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Span {
    Key(Key),
    /// `start <= key < end`. Without an end, all keys from `start` on.
    Range {
        start: Bytes,
        end: Option<Bytes>,
    },
    /// The path itself and all paths below it.
    Subtree(Path),
}

impl Span {
    /// All keys that begin with a directory and a `/`. The directory is a path, or `/`.
    pub fn below(directory: &[u8]) -> Self {
        let (start, end) = history::below(directory);
        Self::Range { start, end }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delete {
    pub span: Span,
    /// Only for `Span::Key`.
    pub expect: Expect,
    /// Only for paths, which must not have children.
    pub must_be_empty: bool,
    /// Return the deleted keys.
    pub return_previous: bool,
    /// The command is rejected if it would delete more keys. The native API sets 10 000, and the etcd API has no limit.
    pub limit: Option<u64>,
}

impl Delete {
    /// A delete without preconditions.
    pub fn new(span: Span) -> Self {
        Self { span, expect: Expect::Anything, must_be_empty: false, return_previous: false, limit: None }
    }
}

/// A transaction changes everything in one revision, or nothing. A rejection of one operation rejects the transaction.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Txn {
    /// If all hold, `then` runs, else `otherwise`.
    pub compares: Vec<Compare>,
    pub then: Vec<TxnOp>,
    pub otherwise: Vec<TxnOp>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TxnOp {
    Range(RangeQuery),
    Put(Put),
    Delete(Delete),
    Txn(Txn),
}

/// A condition on a key, or on every key of a range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Compare {
    /// Never a `Subtree`.
    pub span: Span,
    /// An empty range is compared like one missing key, as in etcd. Otherwise the condition holds for it.
    pub empty_as_missing: bool,
    /// The condition is `key.property <relation> target`.
    pub relation: Relation,
    pub target: Target,
}

impl Compare {
    pub fn equal(key: Key, target: Target) -> Self {
        Self { span: Span::Key(key), empty_as_missing: false, relation: Relation::Equal, target }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Relation {
    Equal,
    NotEqual,
    Greater,
    Less,
}

/// The property of a key, and the value to compare it with. A missing key has 0 for all numbers, and matches no
/// [`Target::Value`].
#[derive(Clone, PartialEq, Eq)]
pub enum Target {
    Version(i64),
    CreateRevision(Revision),
    ModRevision(Revision),
    Lease(Option<LeaseId>),
    Value(Bytes),
    /// Only with `Equal` or `NotEqual`.
    Exists(bool),
}

/// A read of keys in order, inside or outside a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent options of a read, as in the APIs")]
pub struct RangeQuery {
    pub span: Span,
    /// `None` is the newest.
    pub revision: Option<Revision>,
    /// The largest number of keys.
    pub limit: Option<usize>,
    /// The largest size of keys and values. The first key is always returned.
    pub bytes_max: Option<usize>,
    /// From the last key to the first.
    pub descending: bool,
    pub keys_only: bool,
    pub count_only: bool,
    /// Count all keys of the span, even if `limit` cuts the answer. etcd does so.
    pub count_all: bool,
    pub refine: Refine,
}

impl RangeQuery {
    /// The newest versions of all keys of a span, with their values.
    pub fn all(span: Span) -> Self {
        Self {
            span,
            revision: None,
            limit: None,
            bytes_max: None,
            descending: false,
            keys_only: false,
            count_only: false,
            count_all: false,
            refine: Refine::default(),
        }
    }
}

/// Options that only the etcd API has: other orders, and bounds on the revisions of keys. Such a read scans and counts
/// its whole span, and ignores `bytes_max`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Refine {
    /// `None` sorts by key. Equal entries stay in order of their keys.
    pub sort: Option<SortBy>,
    /// Sort only the first `limit + 1` keys of the span, then cut to `limit`.
    pub window_first: bool,
    /// The bounds are inclusive.
    pub mod_min: Option<Revision>,
    pub mod_max: Option<Revision>,
    pub create_min: Option<Revision>,
    pub create_max: Option<Revision>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SortBy {
    Version,
    CreateRevision,
    ModRevision,
    Value,
}

/// Copies or moves a path and all paths below it, in one revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopyTree {
    pub from: Path,
    /// The destination must not exist, neither as a key nor as a directory. Source and destination must not contain
    /// each other.
    pub to: Path,
    /// Copies get the lease of their source. Otherwise they have none.
    pub keep_leases: bool,
    /// Delete the source in the same revision.
    pub remove_source: bool,
    /// The command is rejected if the source has more keys.
    pub limit: u64,
}
