//! The events of one connection: rules 2 and 3, and that each is sent once.
//!
//! The checker keeps the table of watches as a client does, and walks through the log in step with the zxids that
//! arrive. Each change that matches a watch makes an event due.
//!
//! Invariants:
//! - A watch counts from the zxid of the reply that sets it.
//! - The events of one revision may come in any order.
//! - Events after the last reply may be missing, because the connection may have broken.

use std::collections::BTreeSet;

use super::tree::Tree;
use super::{
    Call, Connection, EVENT_FIRST, EVENTS, Event, EventKind, Message, NO_ZXID, REPLY_FIRST, Reply, Shown, Watch,
    WatchKind,
};
use crate::{Verdict, Violation};

pub(super) fn check(connection: &Connection, tree: &Tree) -> Verdict {
    let mut walk =
        Walk { connection, tree, watches: BTreeSet::new(), revision: 0, due: Vec::new(), caught_up: Vec::new() };
    let mut answered = 0;
    for (at, message) in connection.received.iter().enumerate() {
        match message {
            Message::Event(event) if event.zxid == NO_ZXID => walk.caught_up.push(event.clone()),
            Message::Event(event) => walk.event(event, answered)?,
            Message::Reply(reply) => {
                answered += 1;
                if connection.shows_state(reply) {
                    walk.reply(reply, &connection.received[at..])?;
                }
            }
        }
    }
    Ok(())
}

struct Walk<'a> {
    connection: &'a Connection,
    tree: &'a Tree<'a>,
    watches: BTreeSet<Watch>,
    /// The changes up to here have been matched with the watches.
    revision: i64,
    /// Events that must still arrive, oldest first.
    due: Vec<Event>,
    /// Events without a zxid since the last reply.
    caught_up: Vec<Event>,
}

impl Walk<'_> {
    fn advance(&mut self, revision: i64) {
        for event in self.tree.events(self.revision, revision) {
            if self.watches.iter().any(|watch| watch.matches(event)) {
                self.watches.retain(|watch| !watch.ends_with(event));
                self.due.push(event.clone());
            }
        }
        self.revision = self.revision.max(revision);
    }

    /// `answered` requests have had their replies before this event.
    fn event(&mut self, event: &Event, answered: usize) -> Verdict {
        let is_new = event.zxid > self.revision;
        self.advance(event.zxid);
        if let Some(at) = self.due.iter().position(|due| due == event) {
            self.due.remove(at);
            return match self.due.first().filter(|due| due.zxid < event.zxid) {
                Some(older) => Err(Violation::new(EVENTS, format!("{event:?} came, but not yet {older:?}"))),
                None => Ok(()),
            };
        }
        let sets_watch = |call: &Call| match call {
            Call::SetWatches { watches, .. } => watches.iter().any(|watch| watch.matches(event)),
            _ => call.watch(&Shown::Done).is_some_and(|watch| watch.matches(event)),
        };
        let next = self.connection.requests.get(answered);
        match next.filter(|next| sets_watch(&next.call)) {
            Some(next) if is_new => {
                Err(Violation::new(REPLY_FIRST, format!("{event:?} came before the reply to {next:?}")))
            }
            _ => Err(Violation::new(EVENTS, format!("{event:?} came, but no watch asked for it, or it came twice"))),
        }
    }

    /// `later` are the messages from this reply on.
    fn reply(&mut self, reply: &Reply, later: &[Message]) -> Verdict {
        self.advance(reply.zxid);
        if let Some(event) = self.due.first() {
            return Err(if later.contains(&Message::Event(event.clone())) {
                Violation::new(EVENT_FIRST, format!("{reply:?} came before {event:?}"))
            } else {
                Violation::new(EVENTS, format!("{reply:?} came, but never {event:?}"))
            });
        }
        let call = &self.connection.requests[reply.request].call;
        self.watches.extend(call.watch(&reply.shown));
        let mut missed = Vec::new();
        if let Call::SetWatches { since, watches } = call {
            for watch in watches {
                match self.missed(watch, *since, reply.zxid) {
                    Some(kind) => missed.push(Event { zxid: NO_ZXID, kind, path: watch.path.clone() }),
                    None => drop(self.watches.insert(watch.clone())),
                }
            }
        }
        let mut caught_up = std::mem::take(&mut self.caught_up);
        caught_up.sort();
        missed.sort();
        if caught_up == missed {
            return Ok(());
        }
        Err(Violation::new(EVENTS, format!("{call:?} got {caught_up:?} before {reply:?}, not {missed:?}")))
    }

    /// The event that `setWatches` owes for the changes after `since`.
    fn missed(&self, watch: &Watch, since: i64, now: i64) -> Option<EventKind> {
        match (watch.kind, self.tree.node(&watch.path, now)) {
            (WatchKind::Persistent | WatchKind::Recursive, _) | (WatchKind::Exist, None) => None,
            (WatchKind::Exist, Some(_)) => Some(EventKind::Created),
            (WatchKind::Data | WatchKind::Child, None) => Some(EventKind::Deleted),
            (WatchKind::Data, Some(kv)) => (kv.mod_revision > since).then_some(EventKind::Changed),
            (WatchKind::Child, Some(_)) => {
                self.tree.events(since, now).iter().any(|event| watch.matches(event)).then_some(EventKind::Children)
            }
        }
    }
}
