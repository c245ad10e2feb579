//! Leases never end early, and never live forever. All keys of a lease go together.
//!
//! A lease lives at least its time to live from the moment at which the last successful renewal was *sent*, because the
//! cluster counts from its receipt. It ends at the latest its time to live after the last renewal that may have
//! arrived, or after the last change of leader: a new leader may restart its time. An election and a tick add to that.
//!
//! Invariants:
//! - Between these two moments the lease may exist or not.

use std::collections::{BTreeMap, BTreeSet};

use super::history::{History, LeaseEvent, LeaseFact, Moment};
use super::model::Keys;
use super::order::Order;
use super::{Verdict, Violation};

pub(crate) const EARLY: &str = "leases never end early";
pub(crate) const IMMORTAL: &str = "leases end, with all their keys";

/// A lease may end `late_ms` later than its time to live says.
pub(crate) fn check(history: &History, late_ms: u64) -> Verdict {
    let mut by_lease: BTreeMap<i64, Vec<&LeaseFact>> = BTreeMap::new();
    let mut leaders = history.leaders.clone();
    leaders.sort_unstable();
    history.leases.iter().for_each(|fact| by_lease.entry(fact.lease).or_default().push(fact));
    for (lease, mut facts) in by_lease {
        facts.sort_by_key(|fact| fact.completed);
        never_early(history, lease, &facts)?;
        never_immortal(lease, &facts, &leaders, late_ms)?;
    }
    keys_go_with_lease(history)
}

fn micros(ms: u64) -> u64 {
    ms.saturating_mul(1_000)
}

fn never_early(history: &History, lease: i64, facts: &[&LeaseFact]) -> Verdict {
    let revoked = facts.iter().filter(|fact| fact.what == LeaseEvent::Revoked).map(|fact| fact.invoked).min();
    let gone = facts.iter().filter(|fact| fact.what == LeaseEvent::Gone);
    let Some(gone) = gone.min_by_key(|fact| fact.completed) else { return Ok(()) };
    for fact in facts {
        let alive_until = match fact.what {
            LeaseEvent::Alive { ttl_ms } => fact.invoked + history.shortest_us(ttl_ms),
            LeaseEvent::Seen => fact.invoked,
            LeaseEvent::MaybeRenewed { .. } | LeaseEvent::Gone | LeaseEvent::Revoked => continue,
        };
        let came_back = fact.invoked > gone.completed;
        let was_revoked = revoked.is_some_and(|revoked| revoked <= gone.completed);
        if came_back || (gone.completed < alive_until && !was_revoked) {
            let text = format!("lease {lease} was gone by {}, but {fact:?}", gone.completed);
            return Err(Violation::new(EARLY, text));
        }
    }
    Ok(())
}

fn never_immortal(lease: i64, facts: &[&LeaseFact], leaders: &[Moment], late_ms: u64) -> Verdict {
    for (at, fact) in facts.iter().enumerate() {
        if !matches!(fact.what, LeaseEvent::Seen | LeaseEvent::Alive { .. }) {
            continue;
        }
        let renewals = facts.iter().enumerate().filter_map(|(other, renewal)| match renewal.what {
            LeaseEvent::Alive { ttl_ms } | LeaseEvent::MaybeRenewed { ttl_ms } => Some((other, renewal, ttl_ms)),
            LeaseEvent::Seen | LeaseEvent::Gone | LeaseEvent::Revoked => None,
        });
        // A renewal cannot justify itself. It needs an earlier one, or the grant.
        let before = renewals.filter(|(other, renewal, _)| *other != at && renewal.invoked <= fact.invoked);
        let ends = before.map(|(_, renewal, ttl_ms)| {
            let mut end = renewal.completed + micros(ttl_ms);
            for leader in leaders {
                // A leader that started while the lease may have lived may have restarted its time.
                if *leader <= end + micros(late_ms) {
                    end = end.max(leader + micros(ttl_ms));
                }
            }
            end + micros(late_ms)
        });
        if let Some(end) = ends.max()
            && fact.invoked > end
        {
            let text = format!("lease {lease} had to end by {end}, but {fact:?}");
            return Err(Violation::new(IMMORTAL, text));
        }
    }
    Ok(())
}

/// A lease that ended has no key left after its last deletion.
fn keys_go_with_lease(history: &History) -> Verdict {
    let ended = history.leases.iter().filter(|fact| fact.what == LeaseEvent::Gone).map(|fact| fact.lease);
    let ended: BTreeSet<_> = ended.collect();
    if ended.is_empty() {
        return Ok(());
    }
    let order = Order::of(history)?;
    if !order.is_complete() {
        return Ok(());
    }
    let mut keys = Keys::of(&order.start.keys);
    order.entries.values().flat_map(|entry| &entry.changes).for_each(|change| keys.apply(change));
    for lease in ended {
        if let Some(key) = keys.of_lease(lease).next() {
            let last = order.entries.values().flat_map(|entry| &entry.changes).rfind(|change| change.key() == key);
            let text = format!("lease {lease} is gone, but its key is left: {last:?}");
            return Err(Violation::new(IMMORTAL, text));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
