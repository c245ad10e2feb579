//! Operations on keys: what a client asked for, and what it got.
//!
//! Invariants:
//! - Every operation on keys is a transaction, so one rule says what it does. A put has no condition and one action.

use serde::{Deserialize, Deserializer, Serialize};

use super::{Kv, Moment, Octets, is_zero};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    /// The client. Its operations may overlap: only the moments order them.
    pub client: u64,
    /// All attempts of one write share a request id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<RequestId>,
    /// Before anything left the client.
    pub invoked: Moment,
    /// When the client had the outcome, or gave up.
    pub completed: Moment,
    pub input: Input,
    pub outcome: Outcome,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RequestId {
    pub client: u64,
    pub sequence: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Input {
    Txn(Txn),
    /// Ends a lease and deletes its keys.
    Revoke {
        lease: i64,
    },
}

/// Conditions, and two lists of actions, of which one runs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Txn {
    /// If all hold, `then` runs, else `otherwise`. A conditional put has an empty `otherwise`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub compares: Vec<Compare>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub then: Vec<Action>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub otherwise: Vec<Action>,
    /// A read that one member may answer from its own store. The response may be old, but not wrong.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub serializable: bool,
    /// The revision to read at; 0: the newest.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub at: i64,
    /// The member must have reached this revision before it answers; 0: any.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub min_revision: i64,
}

/// A set of keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Span {
    Key(Octets),
    /// `start <= key < end`. Without an end: all keys from `start`.
    Range(Octets, Option<Octets>),
    /// Direct children of a path, or of `/`.
    Children(Octets),
    /// A path and everything below it. `/`: all paths.
    Subtree(Octets),
}

/// A condition on one key. The numbers of a missing key are 0. A missing key matches no value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compare {
    pub key: Octets,
    /// What the property of the key must be, seen from the target: `Greater` is greater than the target.
    pub relation: Relation,
    pub target: Target,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Relation {
    Equal,
    NotEqual,
    Greater,
    Less,
}

/// A property of a key, and the value to compare it with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Target {
    Exists(bool),
    Value(Octets),
    Version(i64),
    CreateRevision(i64),
    ModRevision(i64),
    Lease(i64),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    Read {
        span: Span,
        /// The most keys to return.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        limit: Option<usize>,
    },
    Put {
        key: Octets,
        value: Octets,
        /// The new lease of the key; 0: none.
        #[serde(default, skip_serializing_if = "is_zero")]
        lease: i64,
    },
    /// Creates a child whose name is the next sequence number of the directory.
    PutSequential {
        directory: Octets,
        value: Octets,
        /// 0: none.
        #[serde(default, skip_serializing_if = "is_zero")]
        lease: i64,
    },
    Delete {
        span: Span,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    Done {
        /// The revision in the response: the one that the write made, or the one that was read.
        revision: i64,
        #[serde(rename = "answer")]
        response: Response,
    },
    /// The operation did not happen and will not happen.
    Refused(String),
    /// The operation may have happened, may happen later, or never.
    Unknown(String),
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Response {
    /// All conditions held.
    pub succeeded: bool,
    /// One result for each action of the list that ran. A revoke has one, `Deleted`.
    pub results: Vec<ActionResult>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ActionResult {
    Read(Vec<Kv>),
    Put {
        key: Octets,
        /// The key before the put. `None`: the client did not ask for it. `Some(None)`: the key did not exist.
        #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "present")]
        previous: Option<Option<Kv>>,
    },
    /// The number of deleted keys.
    Deleted(u64),
}

impl Span {
    pub fn contains(&self, key: &Octets) -> bool {
        match self {
            Self::Key(wanted) => wanted == key,
            Self::Range(start, end) => key >= start && end.as_ref().is_none_or(|end| key < end),
            Self::Children(directory) => key.parent().is_some_and(|parent| parent == directory.as_slice()),
            Self::Subtree(top) => {
                let below = key.as_slice().strip_prefix(top.as_slice());
                let below = below.is_some_and(|rest| rest.is_empty() || rest[0] == b'/');
                key.parent().is_some() && (top.as_slice() == b"/" || below)
            }
        }
    }
}

impl Txn {
    /// One action without a condition.
    pub fn of(action: Action) -> Self {
        Self { then: vec![action], ..Self::default() }
    }

    /// The actions of both lists.
    pub(crate) fn actions(&self) -> impl Iterator<Item = &Action> {
        self.then.iter().chain(&self.otherwise)
    }

    /// The actions that run when the conditions held, or did not.
    pub(crate) fn branch(&self, succeeded: bool) -> &[Action] {
        if succeeded { &self.then } else { &self.otherwise }
    }
}

impl Input {
    pub fn get(key: impl Into<Octets>) -> Self {
        Self::Txn(Txn::of(Action::Read { span: Span::Key(key.into()), limit: None }))
    }

    pub fn range(start: impl Into<Octets>, end: Option<Octets>) -> Self {
        Self::Txn(Txn::of(Action::Read { span: Span::Range(start.into(), end), limit: None }))
    }

    pub fn put(key: impl Into<Octets>, value: impl Into<Octets>) -> Self {
        Self::Txn(Txn::of(Action::Put { key: key.into(), value: value.into(), lease: 0 }))
    }

    pub fn delete(key: impl Into<Octets>) -> Self {
        Self::Txn(Txn::of(Action::Delete { span: Span::Key(key.into()) }))
    }

    /// No action can change a key, whatever the conditions say.
    pub(crate) fn only_reads(&self) -> bool {
        matches!(self, Self::Txn(txn) if txn.actions().all(|action| matches!(action, Action::Read { .. })))
    }
}

impl Outcome {
    /// The revision and the response, if there is one.
    pub(crate) fn done(&self) -> Option<(i64, &Response)> {
        match self {
            Self::Done { revision, response } => Some((*revision, response)),
            Self::Refused(_) | Self::Unknown(_) => None,
        }
    }
}

impl Response {
    /// The response to a transaction whose conditions held.
    pub fn of(results: Vec<ActionResult>) -> Self {
        Self { succeeded: true, results }
    }

    /// Whether the operation wrote or deleted a key.
    pub fn changed(&self) -> bool {
        self.results.iter().any(|result| match result {
            ActionResult::Read(_) => false,
            ActionResult::Put { .. } => true,
            ActionResult::Deleted(keys) => *keys > 0,
        })
    }

    /// All keys that the response shows.
    pub(crate) fn kvs(&self) -> impl Iterator<Item = &Kv> {
        self.results.iter().flat_map(|result| match result {
            ActionResult::Read(kvs) => kvs.as_slice(),
            ActionResult::Put { previous: Some(Some(kv)), .. } => std::slice::from_ref(kv),
            ActionResult::Put { .. } | ActionResult::Deleted(_) => &[],
        })
    }

    /// The keys that the operation wrote.
    pub(crate) fn written(&self) -> Vec<Octets> {
        let puts = self.results.iter().filter_map(|result| match result {
            ActionResult::Put { key, .. } => Some(key.clone()),
            ActionResult::Read(_) | ActionResult::Deleted(_) => None,
        });
        puts.collect()
    }
}

/// Keeps "the key did not exist" (`null`) apart from "not asked for" (no field).
#[expect(clippy::option_option, reason = "the type of the field")]
fn present<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Option<Kv>>, D::Error> {
    Option::deserialize(from).map(Some)
}
