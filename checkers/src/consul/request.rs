//! What a client of Consul's API asked for, and what it got. Keys have Consul's names: `a/b` is the key `/a/b`.

use serde::Serialize;

use crate::history::Moment;

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Request {
    pub client: u64,
    pub invoked: Moment,
    pub completed: Moment,
    pub ask: Ask,
    pub reply: Reply,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub enum Ask {
    /// The route `kv/`.
    Kv(Step),
    Txn(Vec<Step>),
    CreateSession(SessionTerms),
    DestroySession(String),
    /// The answer says whether the session exists.
    ReadSession(String),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Step {
    /// For a tree, the prefix of its keys.
    pub key: String,
    pub verb: Verb,
}

/// The verbs of a transaction. A number is a `ModifyIndex`, and a text is the id of a session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub enum Verb {
    Set(Content),
    Cas(Content, i64),
    Lock(Content, String),
    Unlock(Content, String),
    Delete,
    DeleteCas(i64),
    DeleteTree,
    Get,
    GetTree,
    CheckIndex(i64),
    CheckSession(String),
    CheckNotExists,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Content {
    pub value: String,
    pub flags: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct SessionTerms {
    /// The behaviour `delete`. Otherwise the end of the session releases its keys.
    pub deletes: bool,
    /// 0: no lock delay.
    pub delay_ms: u64,
    /// `None`: the session never expires.
    pub ttl_ms: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub enum Reply {
    Answered(Answer),
    /// The request did not happen and will not happen.
    Refused(String),
    /// The request may have happened, may happen later, or never.
    Unknown(String),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub enum Answer {
    /// Of a write at `kv/`, and of a session. A read of a missing key is `false` too.
    Bool(bool),
    /// Of an acquisition at `kv/`.
    InvalidSession,
    /// Of a read at `kv/`, and of a transaction that has succeeded.
    Entries(Vec<Entry>),
    /// The positions of the steps that made a transaction fail.
    Errors(Vec<usize>),
    Created(String),
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Entry {
    pub key: String,
    pub content: Content,
    pub lock_index: u64,
    pub session: Option<String>,
    pub create_index: i64,
    pub modify_index: i64,
}

impl Request {
    pub fn answer(&self) -> Option<&Answer> {
        if let Reply::Answered(answer) = &self.reply { Some(answer) } else { None }
    }
}

impl Ask {
    pub(super) fn steps(&self) -> &[Step] {
        match self {
            Self::Kv(step) => std::slice::from_ref(step),
            Self::Txn(steps) => steps,
            Self::CreateSession(_) | Self::DestroySession(_) | Self::ReadSession(_) => &[],
        }
    }

    /// The route and the verb of each step.
    pub(super) fn names(&self) -> Vec<String> {
        match self {
            Self::Kv(step) => vec![format!("kv {}", step.verb.name())],
            Self::Txn(steps) => steps.iter().map(|step| format!("txn {}", step.verb.name())).collect(),
            Self::CreateSession(_) => vec!["session create".to_owned()],
            Self::DestroySession(_) => vec!["session destroy".to_owned()],
            Self::ReadSession(_) => vec!["session info".to_owned()],
        }
    }
}

impl Verb {
    /// As in the body of a transaction.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Set(_) => "set",
            Self::Cas(..) => "cas",
            Self::Lock(..) => "lock",
            Self::Unlock(..) => "unlock",
            Self::Delete => "delete",
            Self::DeleteCas(_) => "delete-cas",
            Self::DeleteTree => "delete-tree",
            Self::Get => "get",
            Self::GetTree => "get-tree",
            Self::CheckIndex(_) => "check-index",
            Self::CheckSession(_) => "check-session",
            Self::CheckNotExists => "check-not-exists",
        }
    }
}
