//! The order of a session's requests: within a connection (rule 1), across a resume (rule 4), and of its states.
//!
//! Invariants:
//! - A write without a reply counts if the log has its value.

use super::tree::Tree;
use super::{Call, Connection, FENCED, FORWARD, IN_ORDER, Message, NO_ZXID, Reply, Request, Session, Shown};
use crate::{Verdict, Violation};

/// Rule 1.
pub(super) fn in_order(connection: &Connection, tree: &Tree) -> Verdict {
    let replies: Vec<&Reply> = connection.replies().map(|(_, reply)| reply).collect();
    if let Some((due, reply)) = replies.iter().enumerate().find(|(due, reply)| reply.request != *due) {
        return Err(Violation::new(IN_ORDER, format!("{reply:?} came in place of the reply to request {due}")));
    }
    // The newest state that a request has read, and the newest that one has written.
    let (mut read, mut written) = (0, 0);
    // Writes without a reply or an effect, each with the oldest state in which it may have been tried.
    let mut skipped: Vec<(&Request, i64)> = Vec::new();
    for (at, request) in connection.requests.iter().enumerate() {
        let (reply, steps) = (replies.get(at).filter(|_| request.call.shows_state()), request.call.steps());
        let acknowledged = reply.filter(|reply| !steps.is_empty() && reply.shown == Shown::Done);
        let before = read.max(written);
        if let Some(revision) = tree.effect(steps).or(acknowledged.map(|reply| reply.zxid)) {
            if revision <= before {
                let text = format!("{request:?} took effect at {revision}, but an earlier request at {before}");
                return Err(Violation::new(IN_ORDER, text));
            }
            for (earlier, since) in skipped.drain(..) {
                if (since..revision).all(|state| tree.allows(earlier.call.steps(), state)) {
                    let text = format!("{request:?} took effect, but not {earlier:?}, which could not fail");
                    return Err(Violation::new(IN_ORDER, text));
                }
            }
            written = revision;
        } else if let Some(reply) = reply {
            if reply.zxid < written {
                let text = format!("{request:?} saw {}, but an earlier write has {written}", reply.zxid);
                return Err(Violation::new(IN_ORDER, text));
            }
            read = read.max(reply.zxid);
        } else if steps.iter().any(|step| step.value().is_some()) {
            skipped.push((request, before));
        }
    }
    Ok(())
}

/// Rule 4. The first reply after a resume shows all that older connections will ever write.
pub(super) fn fenced(session: &Session, tree: &Tree) -> Verdict {
    let mut newest: Option<(i64, &Call)> = None;
    for connection in &session.connections {
        if let (Some((revision, call)), Some((_, first))) = (newest, connection.states().next())
            && revision > first.zxid
        {
            let text = format!("{call:?} took effect at {revision}, but a newer connection had seen {}", first.zxid);
            return Err(Violation::new(FENCED, text));
        }
        let calls = connection.requests.iter().map(|request| &request.call);
        let effects = calls.filter_map(|call| Some((tree.effect(call.steps())?, call)));
        newest = effects.chain(newest).max_by_key(|(revision, _)| *revision);
    }
    Ok(())
}

/// No reply is older than an earlier reply or event, also of an earlier connection.
pub(super) fn forward(session: &Session) -> Verdict {
    let mut seen = NO_ZXID;
    for connection in &session.connections {
        for message in &connection.received {
            match message {
                Message::Event(event) => seen = seen.max(event.zxid),
                Message::Reply(reply) if connection.shows_state(reply) => {
                    if reply.zxid < seen {
                        return Err(Violation::new(FORWARD, format!("{reply:?} came after zxid {seen}")));
                    }
                    seen = reply.zxid;
                }
                Message::Reply(_) => {}
            }
        }
    }
    Ok(())
}
