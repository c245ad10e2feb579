//! Replies agree with what really happened: the log, the answers to other clients, and the end of the lease.
//!
//! Invariants:
//! - The zxid of a successful write is its revision. The zxid of any other reply is the state that it saw.

use super::tree::Tree;
use super::{Call, Connection, EXPIRY, FRESH, ONCE, Read, Session, Shown, Step, TRUE_READS};
use crate::before::KnownBefore;
use crate::history::History;
use crate::{Verdict, Violation};

/// A write is applied whole and once, or not at all, and its reply says which.
pub(super) fn writes(session: i64, connection: &Connection, tree: &Tree) -> Verdict {
    for request in &connection.requests {
        let steps = request.call.steps();
        let Some(revision) = tree.effect(steps) else { continue };
        let is_applied = |step: &Step| match step {
            Step::Create { value, ephemeral, .. } => {
                let lease = if *ephemeral { session } else { 0 };
                matches!(tree.puts(value), [kv] if (kv.create_revision, kv.lease) == (revision, lease))
            }
            Step::Set { path, value, .. } => {
                matches!(tree.puts(value), [kv] if (kv.mod_revision, &kv.key) == (revision, path))
            }
            Step::Delete { path } => tree.node(path, revision).is_none(),
            Step::Check { .. } => true,
        };
        if !steps.iter().all(is_applied) || !tree.allows(steps, revision - 1) {
            let puts: Vec<_> = steps.iter().filter_map(Step::value).flat_map(|value| tree.puts(value)).collect();
            return Err(Violation::new(ONCE, format!("{request:?} made {puts:?}")));
        }
    }
    for (request, reply) in connection.replies() {
        let Call::Write(steps) = &request.call else { continue };
        let effect = tree.effect(steps);
        let is_true = match (&reply.shown, steps.as_slice()) {
            (Shown::Done, [Step::Delete { path }]) => {
                tree.allows(steps, reply.zxid - 1) && tree.node(path, reply.zxid).is_none()
            }
            (Shown::Done, _) => effect == Some(reply.zxid),
            _ => effect.is_none() && !tree.allows(steps, reply.zxid),
        };
        if !is_true {
            return Err(Violation::new(ONCE, format!("{request:?} got {reply:?}, and its effect is at {effect:?}")));
        }
    }
    Ok(())
}

pub(super) fn reads(connection: &Connection, tree: &Tree) -> Verdict {
    for (request, reply) in connection.replies() {
        let Call::Read { read, path, .. } = &request.call else { continue };
        let expected = match (tree.node(path, reply.zxid), read) {
            (None, _) => Shown::Failed,
            (Some(kv), Read::Data) => Shown::Node { value: Some(kv.value.clone()), modified: kv.mod_revision },
            (Some(kv), Read::Exists) => Shown::Node { value: None, modified: kv.mod_revision },
            (Some(_), Read::Children) => Shown::Children(tree.children(path, reply.zxid)),
        };
        if reply.shown != expected {
            return Err(Violation::new(TRUE_READS, format!("{request:?} got {reply:?}, not {expected:?}")));
        }
    }
    Ok(())
}

/// A sync or a write sees every revision that any client had seen before it was sent. Later reads of the session see it
/// too, because a session never goes back.
pub(super) fn fresh(sessions: &[Session], history: &History, tree: &Tree) -> Verdict {
    let replies = || sessions.iter().flat_map(|session| &session.connections).flat_map(Connection::states);
    let others = history.operations.iter().filter_map(|other| Some((other.completed, other.outcome.done()?.0)));
    let mut known = KnownBefore::of(replies().map(|(_, reply)| (reply.arrived, reply.zxid)).chain(others));
    let mut strict: Vec<_> =
        replies().filter(|(request, _)| matches!(request.call, Call::Sync | Call::Write(_))).collect();
    strict.sort_by_key(|(request, _)| request.sent);
    for (request, reply) in strict {
        let saw = tree.effect(request.call.steps()).map_or(reply.zxid, |revision| revision - 1);
        if let Some(newest) = known.at(request.sent).filter(|newest| saw < *newest) {
            return Err(Violation::new(FRESH, format!("{request:?} got {reply:?}, but a client had seen {newest}")));
        }
    }
    Ok(())
}

/// The history goes on until every session must have ended.
pub(super) fn expiry(session: &Session, history: &History, tree: &Tree) -> Verdict {
    let broken = |text: String| Err(Violation::new(EXPIRY, text));
    let Some(ended) = session.ended else { return broken("its lease has not ended".to_owned()) };
    if let Some(expired) = session.expired.filter(|expired| *expired < ended) {
        return broken(format!("a member said \"expired\" at {expired}, but the lease lived until {ended}"));
    }
    if let Some(kv) = tree.nodes(i64::MAX).find(|kv| kv.lease == session.id) {
        return broken(format!("{kv:?} is left"));
    }
    let mut requests = session.connections.iter().flat_map(|connection| &connection.requests);
    if requests.any(|request| request.call == Call::Close && request.sent < ended) {
        return Ok(());
    }
    let answered = session.connections.iter().flat_map(|connection| {
        let renewals = connection.replies().filter(|(request, _)| request.call != Call::Close);
        renewals.map(|(request, _)| request.sent).chain([connection.opened])
    });
    match answered.max() {
        Some(sent) if ended < sent + history.shortest_us(session.timeout_ms) => {
            broken(format!("it ended at {ended}, less than {} ms after a request of {sent}", session.timeout_ms))
        }
        _ => Ok(()),
    }
}
