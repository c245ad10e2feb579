//! Sessions of ZooKeeper's protocol: the four rules of order, reads, watches and expiry.
//!
//! The log of all changes is the truth. Each value is written by one request only, so the log shows whether and when a
//! write took effect, also without a reply. A zxid is a revision.
//!
//! Invariants:
//! - Each rule is judged alone, so a fault is reported under its own rule, whatever else it breaks.
//! - The history has a complete log from an empty store. Each node that a session uses, and its parent, is a key.
//! - The steps of one write have different nodes.

use std::collections::BTreeSet;

use super::history::{History, Moment, Octets, Span};
use super::{Verdict, Violation};

mod order;
mod tree;
mod truth;
mod watches;

use tree::Tree;

pub const IN_ORDER: &str = "rule 1, requests take effect and are answered in the order sent";
pub const EVENT_FIRST: &str = "rule 2, an event comes before any reply that shows its change";
pub const REPLY_FIRST: &str = "rule 3, the reply that sets a watch comes before its event";
pub const FENCED: &str = "rule 4, after a resume no write of an older connection takes effect";
const FORWARD: &str = "a session never goes back";
const ONCE: &str = "a write of a session is applied at most once, and as answered";
const TRUE_READS: &str = "a read shows the state of its zxid";
const FRESH: &str = "syncs and writes are linearizable";
const EVENTS: &str = "no event is lost or doubled";
const EXPIRY: &str = "a session ends with its nodes, and never early";

/// The zxid of an event that `setWatches` causes.
pub const NO_ZXID: i64 = -1;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Session {
    /// Also the id of its lease.
    pub id: i64,
    pub timeout_ms: u64,
    /// The connections whose handshake succeeded. The client left each one before it opened the next.
    pub connections: Vec<Connection>,
    /// When a member told the client that the session had expired.
    pub expired: Option<Moment>,
    /// When the first member applied the end of the lease.
    pub ended: Option<Moment>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Connection {
    /// When the handshake was sent.
    pub opened: Moment,
    pub requests: Vec<Request>,
    /// In the order of arrival.
    pub received: Vec<Message>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    pub sent: Moment,
    pub call: Call,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Call {
    /// One step, or a multi.
    Write(Vec<Step>),
    Read {
        read: Read,
        path: Octets,
        watch: bool,
    },
    AddWatch(Watch),
    SetWatches {
        since: i64,
        watches: BTreeSet<Watch>,
    },
    Sync,
    Ping,
    Close,
}

/// A version is ZooKeeper's, which starts at 0. `None` matches any.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// An ephemeral node is also sequential, so its path is a prefix.
    Create {
        path: Octets,
        value: Octets,
        ephemeral: bool,
    },
    Set {
        path: Octets,
        value: Octets,
        version: Option<i64>,
    },
    Delete {
        path: Octets,
    },
    Check {
        path: Octets,
        version: Option<i64>,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Read {
    Data,
    Exists,
    Children,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Watch {
    pub kind: WatchKind,
    pub path: Octets,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum WatchKind {
    /// On a node that exists.
    Data,
    /// On a missing node.
    Exist,
    Child,
    Persistent,
    Recursive,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Message {
    Reply(Reply),
    Event(Event),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reply {
    /// An index into the requests of the connection, from the xid.
    pub request: usize,
    pub arrived: Moment,
    pub zxid: i64,
    pub shown: Shown,
}

/// The content of a reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Shown {
    /// A success without content that a rule needs.
    Done,
    /// A condition of a write did not hold, or the node of a read is missing.
    Failed,
    /// `exists` shows no value.
    Node {
        value: Option<Octets>,
        modified: i64,
    },
    Children(BTreeSet<Octets>),
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Event {
    pub zxid: i64,
    pub kind: EventKind,
    pub path: Octets,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum EventKind {
    Created,
    Deleted,
    Changed,
    Children,
}

/// Returns the first violation of each rule. `history` has the log, and the operations of all other clients.
pub fn check(sessions: &[Session], history: &History) -> Vec<Violation> {
    let tree = Tree::of(history);
    let mut verdicts = vec![truth::fresh(sessions, history, &tree)];
    for session in sessions {
        let mut own =
            vec![order::fenced(session, &tree), order::forward(session), truth::expiry(session, history, &tree)];
        for connection in &session.connections {
            own.push(order::in_order(connection, &tree));
            own.push(truth::writes(session.id, connection, &tree));
            own.push(truth::reads(connection, &tree));
            own.push(watches::check(connection, &tree));
        }
        let named = |found: Violation| Violation::new(found.rule, format!("session {}: {}", session.id, found.text));
        verdicts.extend(own.into_iter().map(|verdict| verdict.map_err(named)));
    }
    let mut rules = BTreeSet::new();
    verdicts.into_iter().filter_map(Verdict::err).filter(|violation| rules.insert(violation.rule)).collect()
}

impl Connection {
    /// The replies in the order of arrival, each with its request.
    pub fn replies(&self) -> impl Iterator<Item = (&Request, &Reply)> {
        self.received.iter().filter_map(|message| match message {
            Message::Reply(reply) => Some((self.requests.get(reply.request)?, reply)),
            Message::Event(_) => None,
        })
    }

    /// The replies whose zxid tells a state.
    fn states(&self) -> impl Iterator<Item = (&Request, &Reply)> {
        self.replies().filter(|(request, _)| request.call.shows_state())
    }

    fn shows_state(&self, reply: &Reply) -> bool {
        self.requests.get(reply.request).is_some_and(|request| request.call.shows_state())
    }
}

impl Call {
    /// Whether clients take the zxid of the reply as the newest state that they have seen.
    pub fn shows_state(&self) -> bool {
        !matches!(self, Self::Ping | Self::Close)
    }

    /// The watch that a read or `addWatch` sets with this reply.
    pub fn watch(&self, shown: &Shown) -> Option<Watch> {
        match self {
            Self::AddWatch(watch) => Some(watch.clone()),
            Self::Read { read, path, watch: true } => {
                let kind = match (read, shown) {
                    (Read::Exists, Shown::Failed) => WatchKind::Exist,
                    (_, Shown::Failed) => return None,
                    (Read::Children, _) => WatchKind::Child,
                    (Read::Data | Read::Exists, _) => WatchKind::Data,
                };
                Some(Watch { kind, path: path.clone() })
            }
            _ => None,
        }
    }

    /// Empty for all calls but writes.
    fn steps(&self) -> &[Step] {
        if let Self::Write(steps) = self { steps } else { &[] }
    }
}

impl Step {
    fn value(&self) -> Option<&Octets> {
        match self {
            Self::Create { value, .. } | Self::Set { value, .. } => Some(value),
            Self::Delete { .. } | Self::Check { .. } => None,
        }
    }
}

impl Watch {
    /// Whether this event uses the watch up.
    pub fn ends_with(&self, event: &Event) -> bool {
        self.matches(event) && !matches!(self.kind, WatchKind::Persistent | WatchKind::Recursive)
    }

    fn matches(&self, event: &Event) -> bool {
        let (is_own, of_children) = (self.path == event.path, event.kind == EventKind::Children);
        match self.kind {
            WatchKind::Data | WatchKind::Exist => is_own && !of_children,
            WatchKind::Child => is_own && (of_children || event.kind == EventKind::Deleted),
            WatchKind::Persistent => is_own,
            WatchKind::Recursive => !of_children && Span::Subtree(self.path.clone()).contains(&event.path),
        }
    }
}

#[cfg(test)]
mod tests;
