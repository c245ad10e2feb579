//! The decisions of a move, as pure functions of what both clusters have recorded. `search.rs` runs them in each order.
//!
//! Invariants:
//! - The revision of the destination is compared after the source has its close, and before it promises the subtree.

use quorate::Revision;
use quorate_state::rules::{Arrival, Close, MoveRecord, MoveRecords};

/// The steps of the command, in their order. A repeated command takes all of them again.
pub const STAGES: [Stage; 7] =
    [Stage::Expect, Stage::Wait, Stage::Recheck, Stage::Promise, Stage::Copy, Stage::Complete, Stage::Confirm];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    Expect,
    /// Until no key of the source is in use.
    Wait,
    /// The holders may have changed the source meanwhile.
    Recheck,
    Promise,
    /// Keys, rules and maintenance.
    Copy,
    Complete,
    Confirm,
}

/// How the command begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Start {
    /// The destination has the subtree. The source may still have to learn that.
    AlreadyMoved {
        is_confirmed: bool,
    },
    /// A move goes the other way.
    Swapped,
    /// The source has handed the subtree to this cluster, which lacks it.
    Forgotten,
    NotClosed,
    /// The source's revision rises for ever. So it is no longer compared once the import has its promise.
    Move {
        close_id: u64,
        compares_revisions: bool,
    },
}

pub fn start(path: &[u8], source: &MoveRecords, here: &MoveRecords) -> Start {
    let none = MoveRecord::default();
    let (theirs, ours) = (source.paths.get(path).unwrap_or(&none), here.paths.get(path).unwrap_or(&none));
    let from_here = theirs.arrival.as_ref().filter(|arrival| arrival.source.id == here.cluster.id);
    if ours.destination().is_some_and(|destination| destination.id == source.cluster.id)
        || from_here.is_some_and(|arrival| !arrival.is_complete || theirs.close.is_none())
    {
        return Start::Swapped;
    }
    let Some(Close { id, is_confirmed, destination, .. }) = &theirs.close else { return Start::NotClosed };
    let arrival = ours.arrival.as_ref().filter(|it| it.source.id == source.cluster.id && it.close_id == *id);
    let is_promised = destination.as_ref().is_some_and(|destination| destination.id == here.cluster.id);
    match arrival {
        Some(Arrival { is_complete: true, .. }) => Start::AlreadyMoved { is_confirmed: *is_confirmed },
        _ if is_promised && *is_confirmed => Start::Forgotten,
        _ => Start::Move { close_id: *id, compares_revisions: !is_promised || arrival.is_none() },
    }
}

/// Each token, zxid and index of the source is at most its revision.
pub fn keeps_tokens_rising(source: Revision, here: Revision) -> bool {
    here > source
}
