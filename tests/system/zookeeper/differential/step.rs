//! The steps of a sequence, and the frames that a server sends in return.
//!
//! Invariants:
//! - A step is the same for both servers. It has no zxid and no session id of either.

use std::fmt;

use quorate_zookeeper_wire::{Acl, Event, ItemResult, Op, Reply, Request, Response};

/// The sessions of a sequence.
pub const SESSIONS: usize = 3;

/// The node below which a sequence works. Each run replaces it by a new name of the same length.
pub const BASE: &str = "/base~~~~~~";

/// In `setWatches`, this stands for the last zxid that the session saw on its previous connection.
pub const LAST_SEEN: i64 = 1;

/// A session without a connection first resumes at the next member. If it has ended, a new one takes its place.
#[derive(Clone, Debug)]
pub struct Step {
    pub session: usize,
    pub action: Action,
}

#[derive(Clone, Debug)]
pub enum Action {
    /// Sends all requests before it reads the first reply.
    Send(Vec<Request>),
    /// Sends the record of a request without its last bytes.
    Cut(Request, usize),
    /// Sends the record of a request with more bytes after it.
    Padded(Request),
    /// Sends the record of a request under another operation.
    SentAs(Request, Op),
    /// Closes the socket, and leaves the session alive.
    Disconnect,
    /// Resumes the session while its connection is still open.
    Move,
}

/// One thing that a session has seen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Seen {
    Connected {
        timeout_ms: i32,
        is_resumed: bool,
    },
    Reply(Reply),
    Event(Event),
    /// The reply to the `sync` that follows a write.
    Synced,
    Closed,
    /// The server has broken a rule of the protocol. Two faults never count as equal.
    Fault(String),
}

/// The frames of each session during one step, in the order of the wire.
pub type Outcome = [Vec<Seen>; SESSIONS];

impl Step {
    pub fn send(session: usize, request: Request) -> Self {
        Self { session, action: Action::Send(vec![request]) }
    }

    /// The requests that reach the server whole.
    pub fn requests(&self) -> &[Request] {
        match &self.action {
            Action::Send(requests) => requests,
            Action::Padded(request) => std::slice::from_ref(request),
            Action::Cut(..) | Action::SentAs(..) | Action::Disconnect | Action::Move => &[],
        }
    }

    pub fn may_write(&self) -> bool {
        use Request::{CloseSession, Create, Delete, Multi, SetAcl, SetData};
        let is_write = |request: &Request| {
            matches!(request, Create(_) | Delete { .. } | SetData { .. } | SetAcl { .. } | Multi(_) | CloseSession)
        };
        !matches!(&self.action, Action::Send(requests) if !requests.iter().any(is_write))
    }

    /// Each whole request with its result in an outcome of this step.
    pub fn answered<'a>(&'a self, outcome: &'a Outcome) -> impl Iterator<Item = (&'a Request, &'a Reply)> {
        let replies = outcome[self.session].iter().filter_map(|seen| match seen {
            Seen::Reply(reply) => Some(reply),
            _ => None,
        });
        self.requests().iter().zip(replies)
    }

    /// Variants of this step with one request or one item less.
    pub fn simpler(&self) -> Vec<Self> {
        let bursts = match self.requests() {
            [Request::Multi(items)] => without_one(items).map(|items| vec![Request::Multi(items)]).collect(),
            [] | [_] => Vec::new(),
            requests => without_one(requests).collect(),
        };
        bursts.into_iter().map(|requests| Self { session: self.session, action: Action::Send(requests) }).collect()
    }
}

fn without_one<T: Clone>(all: &[T]) -> impl Iterator<Item = Vec<T>> {
    (0..all.len()).map(|i| [&all[..i], &all[i + 1..]].concat())
}

/// The `Debug` text of a value, with short forms of the parts that most steps share.
pub fn shown(value: &impl fmt::Debug) -> String {
    let open = format!("{:?}", Acl::open());
    format!("{value:?}").replace(BASE, "~").replace(&open, "open").replace("Create(Create ", "Create(")
}

/// Sorts the names in a reply. Their order has no meaning, and ZooKeeper takes it from a hash table.
pub fn sort_names(response: &mut Response) {
    match response {
        Response::Children(names) | Response::Children2 { names, .. } | Response::Ephemerals(names) => names.sort(),
        Response::Identities(identities) => identities.sort(),
        Response::Multi(results) => {
            for result in results {
                if let ItemResult::Children(names) = result {
                    names.sort();
                }
            }
        }
        _ => {}
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let action = match &self.action {
            Action::Send(requests) => requests.iter().map(shown).collect::<Vec<_>>().join("\n          and "),
            other => shown(other),
        };
        write!(f, "session {}: {action}", self.session)
    }
}
