//! The progress of this member, and what the others have reported of theirs. Heartbeats and the answers to appends carry
//! these vitals. `cluster/fitness.rs` judges them.
//!
//! Invariants:
//! - Vitals decide only who leads or votes, and how long a member waits. No promise about data depends on them.
//! - A member without recent vitals, such as one of an older release, is neither fit to take over nor waited for.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::runtime::latest;
use quorate_proto::peer::Vitals;
use tokio::time::Instant;

use crate::cluster::fitness::Condition;
use crate::propose::rounds;
use crate::types::Membership;

/// The leader waits while most voters have applied this many entries fewer than it has. The reports of distant members
/// are older by the rounds in flight, so it is twice their number.
const BACKLOG_ENTRIES_MAX: u64 = 2 * rounds::WEIGHT_MAX as u64;
/// It also waits while they lack what it had applied this many looks ago, which is 2 s. One entry can take seconds.
const BACKLOG_LOOKS_MAX: usize = 16;
/// It also waits while they lack this many bytes, which a restart must apply. It is three times the bytes in flight.
const BACKLOG_BYTES_MAX: u64 = 24 << 20;

#[derive(Default)]
pub struct Progress {
    /// The peer port counts here.
    pub(crate) arrived_bytes: Arc<AtomicU64>,
    pub(crate) condition: latest::Sender<Condition>,
    own: Mutex<Option<DatedVitals>>,
    /// This member's `applied_next` at the last looks, the oldest first.
    applied_earlier: Mutex<[u64; BACKLOG_LOOKS_MAX]>,
    pub(crate) others: latest::Sender<BTreeMap<u64, DatedVitals>>,
}

#[derive(Clone, Copy)]
pub(crate) struct DatedVitals {
    vitals: Vitals,
    at: Instant,
    /// When `arrived_bytes` last changed.
    arrival: Option<Instant>,
}

impl DatedVitals {
    fn after(before: Option<Self>, vitals: Vitals) -> Self {
        let at = Instant::now();
        let has_changed = before.is_some_and(|before| before.vitals.arrived_bytes != vitals.arrived_bytes);
        Self { vitals, at, arrival: if has_changed { Some(at) } else { before.and_then(|before| before.arrival) } }
    }
}

impl Progress {
    /// The vitals of this member at the last look of its watch.
    pub fn own(&self) -> Vitals {
        self.own.lock().map(|own| own.vitals).unwrap_or_default()
    }

    pub(crate) fn note_own(&self, vitals: Vitals) {
        let vitals = Vitals { arrived_bytes: self.arrived_bytes.load(Ordering::Relaxed), ..vitals };
        let mut earlier = self.applied_earlier.lock();
        earlier[0] = vitals.applied_next;
        earlier.rotate_left(1);
        let mut own = self.own.lock();
        *own = Some(DatedVitals::after(*own, vitals));
    }

    pub fn note(&self, member: u64, vitals: Vitals) {
        self.others.send_modify(|others| {
            others.insert(member, DatedVitals::after(others.get(&member).copied(), vitals));
        });
    }

    /// When a part of a large message last arrived at this member.
    pub(crate) fn arrival_here(&self) -> Option<Instant> {
        self.own.lock().and_then(|own| own.arrival)
    }

    /// The same for another member.
    pub(crate) fn arrival_at(&self, member: u64) -> Option<Instant> {
        self.others.borrow().get(&member)?.arrival
    }

    /// The vitals of another member, if it has sent them within this time.
    pub(crate) fn report(&self, member: u64, recent: Duration) -> Option<Vitals> {
        self.others.borrow().get(&member).filter(|last| last.at.elapsed() < recent).map(|last| last.vitals)
    }

    /// The same, unless the member waits for its disk or has stalled.
    pub(crate) fn of_working(&self, member: u64, recent: Duration) -> Option<Vitals> {
        self.report(member, recent).filter(|vitals| !vitals.is_unfit)
    }

    /// Whether most voters work, but their calls do not reach the leader.
    pub(crate) fn most_miss_leader(&self, membership: &Membership, recent: Duration) -> bool {
        is_majority(membership, |voter| self.of_working(voter, recent).is_some_and(|vitals| vitals.misses_leader))
    }

    /// The highest `applied_next` that was reported within this time.
    pub(crate) fn applied_elsewhere(&self, recent: Duration) -> u64 {
        let others = self.others.borrow();
        let recent = others.values().filter(|reported| reported.at.elapsed() < recent);
        recent.map(|reported| reported.vitals.applied_next).max().unwrap_or_default()
    }

    /// Whether the working members are a quorum without this one.
    pub(crate) fn others_can_lead(&self, membership: &Membership, recent: Duration) -> bool {
        is_majority(membership, |voter| self.of_working(voter, recent).is_some())
    }

    /// Whether the members that report, working or not, are a quorum without this one.
    pub(crate) fn most_answer(&self, membership: &Membership, recent: Duration) -> bool {
        is_majority(membership, |voter| self.report(voter, recent).is_some())
    }

    /// Whether most voters work, but apply more slowly than this leader. A minority never holds the leader back.
    /// `bytes_from` gives the bytes of the log from an index on.
    pub(crate) fn has_backlog(
        &self,
        membership: &Membership,
        applied_next: u64,
        bytes_from: impl Fn(u64) -> u64,
        recent: Duration,
    ) -> bool {
        let due = applied_next.saturating_sub(BACKLOG_ENTRIES_MAX).max(self.applied_earlier.lock()[0]);
        let bytes_max = bytes_from(applied_next) + BACKLOG_BYTES_MAX;
        let lags = |vitals: Vitals| vitals.applied_next < due || bytes_from(vitals.applied_next) > bytes_max;
        is_majority(membership, |voter| self.of_working(voter, recent).is_some_and(lags))
    }

    /// Completes when the others have gone on without this member.
    pub(crate) async fn left_behind(&self) {
        // This never fails: the sender lives as long as `self`.
        let _ = self.condition.subscribe().wait_for(|now| now.is_left_behind).await;
    }
}

pub(crate) fn is_majority(membership: &Membership, counts: impl Fn(u64) -> bool) -> bool {
    let is_most = |voters: &BTreeSet<u64>| voters.iter().filter(|voter| counts(**voter)).count() > voters.len() / 2;
    let sets = membership.get_joint_config();
    !sets.is_empty() && sets.iter().all(is_most)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_few_entries_are_a_backlog_once_most_members_have_lacked_them_for_seconds() {
        let (progress, membership) = (Progress::default(), Membership::new_with_defaults(vec![[1, 2, 3].into()], []));
        let report = |member, applied_next| progress.note(member, Vitals { applied_next, ..Vitals::default() });
        let has_backlog = || progress.has_backlog(&membership, 12, |_| 0, Duration::MAX);
        report(2, 10);
        report(3, 10);
        for _ in 0..BACKLOG_LOOKS_MAX {
            assert!(!has_backlog());
            progress.note_own(Vitals { applied_next: 12, ..Vitals::default() });
        }
        assert!(has_backlog());
        report(3, 12);
        assert!(!has_backlog());
    }

    #[test]
    fn a_few_large_entries_are_a_backlog_at_once() {
        let (progress, membership) = (Progress::default(), Membership::new_with_defaults(vec![[1, 2, 3].into()], []));
        for member in [2, 3] {
            progress.note(member, Vitals { applied_next: 10, ..Vitals::default() });
        }
        let has_backlog = |entry_mib: u64| {
            progress.has_backlog(&membership, 12, |from| ((20 - from) * entry_mib) << 20, Duration::MAX)
        };
        assert_eq!([12, 13].map(has_backlog), [false, true]);
    }
}
