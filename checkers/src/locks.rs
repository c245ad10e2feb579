//! Locks, permits and leaderships: exclusive, and granted in queue order.
//!
//! A client relies on a hold from the response until it begins to release, learns of the loss, is paused or dies.
//! Fencing tokens give the order of the holds. So every conflicting hold with a smaller token must be over when a lock
//! is granted. This one rule covers both mutual exclusion and fairness. It also rejects a guard that reports its loss
//! only after the next grant.
//!
//! Invariants:
//! - Only the time in which a client relies on its hold counts. What the cluster still stores after that does not
//!   matter.

use std::collections::{BTreeMap, BTreeSet};

use super::before::KnownBefore;
use super::history::{Change, History, Hold, HoldMode, Moment, Octets};
use super::{Verdict, Violation};

pub const EXCLUSIVE: &str = "locks are exclusive and granted in queue order";
pub const DELAY: &str = "a lock delay lasts its time after the end of the session";
pub(crate) const PERMITS: &str = "permits are never exceeded";
pub(crate) const UNIQUE_TOKEN: &str = "a fencing token has one hold";
pub(crate) const GROWING_TOKEN: &str = "fencing tokens increase";
pub(crate) const CONTENDER: &str = "a lock holder has a contender key";

pub(crate) fn check(history: &History) -> Verdict {
    let mut by_lock: BTreeMap<&Octets, Vec<&Hold>> = BTreeMap::new();
    for hold in history.holds.iter().filter(|hold| hold.token.is_some()) {
        by_lock.entry(&hold.lock).or_default().push(hold);
    }
    for mut holds in by_lock.into_values() {
        holds.sort_by_key(|hold| (hold.token, hold.completed));
        unique_tokens(&holds)?;
        growing_tokens(&holds)?;
        conflicts_are_over(&holds)?;
        delays_last(history, &holds)?;
    }
    contenders_exist(history)
}

/// At the revision in the response, the contender key exists, and the token is its create revision. Only the log can
/// tell.
fn contenders_exist(history: &History) -> Verdict {
    let Some(log) = &history.log else { return Ok(()) };
    let mut by_key: BTreeMap<&Octets, Vec<&Change>> = BTreeMap::new();
    log.changes.iter().for_each(|change| by_key.entry(change.key()).or_default().push(change));
    for hold in &history.holds {
        let (Some(token), Some(revision)) = (hold.token, hold.revision) else { continue };
        if token < log.from || revision > log.to {
            continue;
        }
        let changes = by_key.get(&hold.key).map_or(&[][..], Vec::as_slice);
        let last = changes[..changes.partition_point(|change| change.revision() <= revision)].last();
        if !matches!(last, Some(Change::Put(kv)) if kv.create_revision == token) {
            let text = format!("at revision {revision} the contender key is {last:?}: {hold:?}");
            return Err(Violation::new(CONTENDER, text));
        }
    }
    Ok(())
}

fn unique_tokens(holds: &[&Hold]) -> Verdict {
    let same = holds.windows(2).find(|pair| pair[0].token == pair[1].token && pair[0].key != pair[1].key);
    match same {
        None => Ok(()),
        Some(pair) => Err(Violation::new(UNIQUE_TOKEN, format!("{:?} and {:?}", pair[0], pair[1]))),
    }
}

/// A client that asks after a token was granted gets a larger one, unless it joins that hold.
fn growing_tokens(holds: &[&Hold]) -> Verdict {
    let mut granted = KnownBefore::of(holds.iter().map(|hold| (hold.completed, (hold.token, &hold.key))));
    let mut by_start: Vec<_> = holds.to_vec();
    by_start.sort_by_key(|hold| hold.invoked);
    for hold in by_start {
        let Some((token, key)) = granted.at(hold.invoked) else { continue };
        if hold.token < token || (hold.token == token && hold.key != *key) {
            let text = format!("token {token:?} was granted before this request: {hold:?}");
            return Err(Violation::new(GROWING_TOKEN, text));
        }
    }
    Ok(())
}

/// When a lock is granted, every conflicting hold with a smaller token is over.
fn conflicts_are_over(holds: &[&Hold]) -> Verdict {
    // The holds with smaller tokens that end last: of the exclusive ones, and of all.
    let mut last_exclusive: Option<(Moment, &Hold)> = None;
    let mut last: Option<(Moment, &Hold)> = None;
    let later = |one: Option<(Moment, _)>, end| one.is_none_or(|(latest, _)| end > latest);
    let mut permits: BTreeSet<(Moment, usize)> = BTreeSet::new();
    for group in holds.chunk_by(|a, b| a.token == b.token) {
        for &hold in group {
            let conflict = if hold.mode == HoldMode::Exclusive { last } else { last_exclusive };
            if let Some((_, other)) = conflict.filter(|(end, _)| *end > hold.completed) {
                let text = format!("{hold:?} was granted during an earlier hold: {other:?}");
                return Err(Violation::new(EXCLUSIVE, text));
            }
            if let HoldMode::Permit(limit) = hold.mode {
                let others = permits.range((hold.completed + 1, 0)..).take(limit as usize).count();
                if others >= limit as usize {
                    let text = format!("{others} earlier holds had a permit when this one was granted: {hold:?}");
                    return Err(Violation::new(PERMITS, text));
                }
            }
        }
        for &hold in group {
            let end = hold.ended.unwrap_or(Moment::MAX);
            if later(last, end) {
                last = Some((end, hold));
            }
            let exclusive_end = hold.downgraded.unwrap_or(end).min(end);
            if hold.mode == HoldMode::Exclusive && later(last_exclusive, exclusive_end) {
                last_exclusive = Some((exclusive_end, hold));
            }
            if matches!(hold.mode, HoldMode::Permit(_)) {
                permits.insert((end, permits.len()));
            }
        }
    }
    Ok(())
}

/// No conflicting lock is granted until the session of a lost hold and then its lock delay have run out.
fn delays_last(history: &History, holds: &[&Hold]) -> Verdict {
    for (at, lost) in holds.iter().enumerate() {
        let Some(delay) = lost.delay else { continue };
        let end = delay.renewed.saturating_add(history.shortest_us(delay.ttl_ms.saturating_add(delay.delay_ms)));
        let was_exclusive = lost.mode == HoldMode::Exclusive && lost.downgraded.is_none();
        let conflicts = |hold: &Hold| hold.token > lost.token && (was_exclusive || hold.mode == HoldMode::Exclusive);
        if let Some(early) = holds[at..].iter().find(|hold| hold.completed < end && conflicts(hold)) {
            let text = format!("{early:?} was granted before {end}, in the delay of {lost:?}");
            return Err(Violation::new(DELAY, text));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
