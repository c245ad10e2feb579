//! The clocks of leases: only data and arithmetic, no waiting.
//!
//! Times here are in *lease time*: the monotonic clock less the total lateness so far. The task that expires leases
//! runs late when the process was paused or the machine was busy. Keep-alives that arrived meanwhile may not have been
//! read yet, so all deadlines move by that lateness. The time without a quorum counts as lateness too. In lease time,
//! this is one addition.
//!
//! Invariants:
//! - A lease is never due before its time to live has passed since it was granted, last renewed (as received), or taken
//!   over from another leader.
//! - A keep-alive moves the deadline when it is received, and holds nothing afterwards. So a lease also ends if its
//!   client does not read the answer.
//! - A lease that is due is not renewed any more.
//! - A lease that nobody renews ends, even if each leader leads only for a short time. A leader checkpoints the
//!   remaining time of leases that it took over, and the next leader starts from there.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use quorate_consensus::LeaseCountdown;
use quorate_proto::LeaseId;
use quorate_state::flaw::Flaw;
use tokio::time::Instant;

/// A lease that this leader has granted or renewed is checkpointed only if its time to live is at least this long.
pub const CHECKPOINT_TTL_MIN: Duration = Duration::from_mins(1);
/// A lease that was taken over gets its first checkpoint after this time. It is short because a process that is
/// restarted every three seconds leads for about two.
const CHECKPOINT_PAUSE_MIN: Duration = Duration::from_millis(500);
/// The longest time between two checkpoints of a lease.
const CHECKPOINT_PAUSE_MAX: Duration = Duration::from_mins(5);

/// The clocks of all leases.
pub struct Clocks {
    leases: HashMap<LeaseId, Clock>,
    /// The leases that can come due: those whose end is not proposed.
    deadlines: BTreeSet<(Instant, LeaseId)>,
    /// When to look whether a lease needs a checkpoint.
    checkpoints: BTreeSet<(Instant, LeaseId)>,
    /// The leases whose renewals wait until their checkpoints are cleared.
    to_clear: BTreeSet<LeaseId>,
    checkpoint_ttl_min: Duration,
    late: Duration,
    generations: u64,
}

impl Default for Clocks {
    fn default() -> Self {
        Self::checkpointing_from(CHECKPOINT_TTL_MIN)
    }
}

#[expect(clippy::struct_excessive_bools, reason = "each is a fact of its own, and all combinations occur")]
struct Clock {
    /// Changes when a lease is granted again under its old id.
    generation: u64,
    ttl: Duration,
    deadline: Instant,
    /// When this leader has granted the lease or received its last keep-alive, in real time.
    heard_at: Option<Instant>,
    expiring: bool,
    /// The lease keeps its deadline, but is not renewed.
    runs_out: bool,
    /// The log contains, or may contain, a checkpoint that the next leader would use.
    checkpointed: bool,
    /// A checkpoint is being proposed.
    checkpointing: bool,
    /// The time of the last renewal or checkpoint, in lease time.
    checkpointed_at: Instant,
    /// Its entry in [`Clocks::checkpoints`].
    next_checkpoint: Option<Instant>,
    /// When this leader took the lease over from an earlier one, in lease time. `None` once it was renewed here.
    taken_over: Option<Instant>,
    /// The lease is checkpointed even after this leader has granted or renewed it.
    is_long: bool,
}

/// A renewal that is in progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Renewal {
    lease: LeaseId,
    generation: u64,
}

/// The result of a renewal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Renewed {
    /// The time to live counts from the receipt of the keep-alive.
    Done { ttl_ms: u64 },
    /// The lease has ended, or is about to end.
    Gone,
    /// A checkpoint is being proposed. Wait until its outcome is known, then try again.
    CheckpointPending,
    /// A checkpoint must be cleared first. [`Clocks::take_to_clear`] gives the lease.
    Checkpointed,
}

impl Clocks {
    /// Leases with a shorter time to live are not checkpointed after this leader has granted or renewed them.
    pub fn checkpointing_from(checkpoint_ttl_min: Duration) -> Self {
        Self {
            leases: HashMap::new(),
            deadlines: BTreeSet::new(),
            checkpoints: BTreeSet::new(),
            to_clear: BTreeSet::new(),
            checkpoint_ttl_min,
            late: Duration::ZERO,
            generations: 0,
        }
    }

    /// Starts the clock of a lease that was just granted.
    pub fn start(&mut self, lease: LeaseId, ttl_ms: u64, now: Instant) {
        self.insert(lease, ttl_ms, None, None, self.lease_time(now));
    }

    /// Starts the clock of a lease of an earlier leader: with the remaining time in the log, or else with the full time
    /// to live, because the earlier leader may have just renewed it.
    pub fn take_over(&mut self, lease: LeaseId, ttl_ms: u64, remaining_ms: Option<u64>, now: Instant) {
        let at = self.lease_time(now);
        self.insert(lease, ttl_ms, remaining_ms, Some(at), at);
    }

    fn insert(
        &mut self,
        lease: LeaseId,
        ttl_ms: u64,
        remaining_ms: Option<u64>,
        taken_over: Option<Instant>,
        at: Instant,
    ) {
        self.end(lease);
        self.generations += 1;
        let ttl = Duration::from_millis(ttl_ms);
        let left = remaining_ms.map_or(ttl, |left| Duration::from_millis(left).min(ttl));
        let mut clock = Clock {
            generation: self.generations,
            ttl,
            deadline: at + left,
            heard_at: taken_over.is_none().then_some(at + self.late),
            expiring: false,
            runs_out: false,
            checkpointed: remaining_ms.is_some(),
            checkpointing: false,
            checkpointed_at: at,
            next_checkpoint: None,
            taken_over,
            is_long: ttl >= self.checkpoint_ttl_min,
        };
        clock.next_checkpoint = clock.checkpoint_due();
        self.checkpoints.extend(clock.next_checkpoint.map(|next| (next, lease)));
        self.deadlines.insert((clock.deadline, lease));
        self.leases.insert(lease, clock);
    }

    pub fn end(&mut self, lease: LeaseId) {
        let Some(clock) = self.leases.remove(&lease) else { return };
        self.deadlines.remove(&(clock.deadline, lease));
        if let Some(next) = clock.next_checkpoint {
            self.checkpoints.remove(&(next, lease));
        }
    }

    /// Refuses the renewals of a lease from now on.
    pub fn let_run_out(&mut self, lease: LeaseId) {
        if let Some(clock) = self.leases.get_mut(&lease) {
            clock.runs_out = true;
        }
    }

    /// Whether the lease runs out, or its end was proposed.
    pub fn is_ending(&self, lease: LeaseId) -> bool {
        self.leases.get(&lease).is_some_and(|clock| clock.expiring || clock.runs_out)
    }

    /// A checkpoint was applied, or the entry that clears it was committed.
    pub fn checkpointed(&mut self, lease: LeaseId, checkpointed: bool) {
        if let Some(clock) = self.leases.get_mut(&lease) {
            clock.checkpointed = checkpointed;
        }
    }

    pub fn remaining(&self, lease: LeaseId, now: Instant) -> Option<LeaseCountdown> {
        let clock = self.leases.get(&lease)?;
        let left = clock.deadline.saturating_duration_since(self.lease_time(now));
        let renewed = clock.heard_at.map_or(Duration::ZERO, |at| (at + clock.ttl).saturating_duration_since(now));
        Some(LeaseCountdown {
            granted_ms: millis(clock.ttl),
            remaining_ms: millis(left),
            grace_ms: millis(left.saturating_sub(renewed)),
        })
    }

    /// Call it when a keep-alive is received. The holder has done its part, even if no answer follows.
    pub fn begin_renewal(&mut self, lease: LeaseId, received: Instant) -> Option<Renewal> {
        let (heard_at, received) = (Some(received), self.lease_time(received));
        let may_be_renewed = |clock: &&mut Clock| !(clock.expiring || clock.runs_out) || Flaw::RenewsEnded.is_planted();
        let clock = self.leases.get_mut(&lease).filter(may_be_renewed)?;
        self.deadlines.remove(&(clock.deadline, lease));
        clock.deadline = clock.deadline.max(received + clock.ttl);
        clock.checkpointed_at = clock.checkpointed_at.max(received);
        clock.taken_over = None;
        clock.heard_at = clock.heard_at.max(heard_at);
        if !clock.expiring && !Flaw::Immortal.is_planted() {
            self.deadlines.insert((clock.deadline, lease));
        }
        Some(Renewal { lease, generation: clock.generation })
    }

    /// Whether the renewal may be answered. Call it after a quorum has confirmed the leader since the receipt.
    pub fn renew(&mut self, renewal: Renewal) -> Renewed {
        let clock = self.leases.get(&renewal.lease).filter(|clock| clock.generation == renewal.generation);
        let Some(clock) = clock.filter(|clock| !clock.expiring || Flaw::RenewsEnded.is_planted()) else {
            return Renewed::Gone;
        };
        if clock.checkpointing {
            return Renewed::CheckpointPending;
        }
        if clock.checkpointed && !Flaw::KeepsNote.is_planted() {
            self.to_clear.insert(renewal.lease);
            return Renewed::Checkpointed;
        }
        Renewed::Done { ttl_ms: millis(clock.ttl) }
    }

    pub fn take_to_clear(&mut self) -> BTreeSet<LeaseId> {
        std::mem::take(&mut self.to_clear)
    }

    /// No renewal could succeed for this long. All leases get that much longer.
    pub fn ran_late(&mut self, late: Duration) {
        self.late += late;
    }

    /// When the next lease may be due.
    pub fn next_due(&self) -> Option<Instant> {
        self.deadlines.first().map(|(deadline, _)| *deadline + self.late)
    }

    /// Takes up to `count_max` leases whose time is over. They cannot be renewed any more.
    pub fn take_due(&mut self, now: Instant, count_max: usize) -> Vec<LeaseId> {
        let at = self.lease_time(now);
        let mut due = Vec::new();
        while due.len() < count_max
            && let Some(lease) = take_first(&mut self.deadlines, at)
        {
            if let Some(clock) = self.leases.get_mut(&lease) {
                clock.expiring = true;
                due.push(lease);
            }
        }
        due
    }

    /// The proposal to end these leases has certainly failed. They may be renewed again, or come due again.
    pub fn not_expired(&mut self, leases: &[LeaseId]) {
        for lease in leases {
            // The lease may have ended, and may have been granted again under its old id.
            if let Some(clock) = self.leases.get_mut(lease).filter(|clock| clock.expiring) {
                clock.expiring = false;
                self.deadlines.insert((clock.deadline, *lease));
            }
        }
    }

    /// Takes up to `count_max` leases that need a checkpoint, with their remaining time in ms. They are not renewed
    /// until [`Clocks::checkpoint_settled`].
    pub fn take_checkpoints(&mut self, now: Instant, count_max: usize) -> Vec<(LeaseId, u64)> {
        let at = self.lease_time(now);
        let mut checkpoints = Vec::new();
        while checkpoints.len() < count_max
            && let Some(lease) = take_first(&mut self.checkpoints, at)
        {
            let Some(clock) = self.leases.get_mut(&lease) else { continue };
            let is_due = clock.checkpoint_due().is_some_and(|due| due <= at);
            // The lease may be about to end.
            let is_unsettled = clock.expiring || clock.deadline <= at;
            if is_due && !is_unsettled {
                clock.checkpointing = true;
                clock.checkpointed_at = at;
                checkpoints.push((lease, millis(clock.deadline - at)));
            }
            let pause = Some(at + CHECKPOINT_PAUSE_MIN).filter(|_| is_due && is_unsettled);
            clock.next_checkpoint = pause.or_else(|| clock.checkpoint_due());
            self.checkpoints.extend(clock.next_checkpoint.map(|next| (next, lease)));
        }
        checkpoints
    }

    /// The outcome of the proposed checkpoints is known. `may_be_stored`: the log contains them, or may contain them.
    pub fn checkpoint_settled(&mut self, leases: impl IntoIterator<Item = LeaseId>, may_be_stored: bool) {
        for lease in leases {
            if let Some(clock) = self.leases.get_mut(&lease) {
                clock.checkpointing = false;
                clock.checkpointed |= may_be_stored;
            }
        }
    }

    fn lease_time(&self, now: Instant) -> Instant {
        now.checked_sub(self.late).unwrap_or(now)
    }
}

impl Clock {
    /// When the next checkpoint is due, in lease time.
    fn checkpoint_due(&self) -> Option<Instant> {
        let pause = match self.taken_over {
            // The pauses grow with the time that the lease has run here. So the log always has at least two thirds of
            // that time.
            Some(at) => (self.checkpointed_at.duration_since(at) / 2).max(CHECKPOINT_PAUSE_MIN),
            // A session that renews in time needs few checkpoints, or none.
            None if self.is_long => self.ttl / 2,
            None => return None,
        };
        Some(self.checkpointed_at + pause.min(CHECKPOINT_PAUSE_MAX))
    }
}

/// Takes the first lease out whose time has come.
fn take_first(leases: &mut BTreeSet<(Instant, LeaseId)>, now: Instant) -> Option<LeaseId> {
    leases.first().filter(|(time, _)| *time <= now)?;
    leases.pop_first().map(|(_, lease)| lease)
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: Duration = Duration::from_secs(1);

    fn lease(id: i64) -> LeaseId {
        LeaseId::new(id).unwrap()
    }

    #[test]
    fn a_lease_is_due_when_its_time_is_over_and_not_before() {
        let zero = Instant::now();
        let mut clocks = Clocks::default();
        clocks.start(lease(1), 10_000, zero);
        clocks.start(lease(2), 5_000, zero);
        assert_eq!(clocks.next_due(), Some(zero + 5 * S));
        assert!(clocks.take_due(zero + 5 * S - Duration::from_nanos(1), 10).is_empty());
        assert_eq!(clocks.take_due(zero + 5 * S, 10), [lease(2)]);
        assert!(clocks.begin_renewal(lease(2), zero + 5 * S).is_none(), "its end is proposed");
        assert_eq!(clocks.take_due(zero + 60 * S, 10), [lease(1)]);
    }

    #[test]
    fn a_lease_that_runs_out_keeps_its_time_and_gets_no_more() {
        let zero = Instant::now();
        let mut clocks = Clocks::default();
        clocks.take_over(lease(1), 10_000, None, zero);
        clocks.let_run_out(lease(1));
        assert!(clocks.begin_renewal(lease(1), zero + S).is_none());
        assert_eq!(clocks.next_due(), Some(zero + 10 * S));
        clocks.start(lease(1), 10_000, zero + 11 * S);
        assert!(clocks.begin_renewal(lease(1), zero + 12 * S).is_some(), "its id was granted again");
    }

    #[test]
    fn a_renewal_counts_from_receipt() {
        let zero = Instant::now();
        let mut clocks = Clocks::default();
        clocks.start(lease(1), 10_000, zero);
        let renewal = clocks.begin_renewal(lease(1), zero + 9 * S).unwrap();
        assert!(clocks.take_due(zero + 12 * S, 10).is_empty(), "received in time, so not due while the quorum answers");
        assert_eq!(clocks.renew(renewal), Renewed::Done { ttl_ms: 10_000 });
        assert_eq!(clocks.next_due(), Some(zero + 19 * S));
        assert_eq!(clocks.take_due(zero + 19 * S, 10), [lease(1)]);
    }

    /// A stream whose client reads nothing is not polled. Its renewals never ended, and neither did their leases.
    #[test]
    fn a_renewal_that_is_never_answered_lets_the_lease_end() {
        let zero = Instant::now();
        let mut clocks = Clocks::default();
        clocks.start(lease(1), 10_000, zero);
        let renewal = clocks.begin_renewal(lease(1), zero + 9 * S).unwrap();
        assert_eq!(clocks.take_due(zero + 19 * S, 10), [lease(1)]);
        assert_eq!(clocks.renew(renewal), Renewed::Gone);
    }

    #[test]
    fn lateness_of_the_tick_is_added_to_all_deadlines() {
        let zero = Instant::now();
        let mut clocks = Clocks::default();
        clocks.start(lease(1), 10_000, zero);
        clocks.ran_late(3 * S);
        assert!(clocks.take_due(zero + 12 * S, 10).is_empty());
        assert_eq!(clocks.next_due(), Some(zero + 13 * S));
        let times = LeaseCountdown { granted_ms: 10_000, remaining_ms: 1_000, grace_ms: 1_000 };
        assert_eq!(clocks.remaining(lease(1), zero + 12 * S), Some(times));
        assert_eq!(clocks.take_due(zero + 13 * S, 10), [lease(1)]);
    }

    #[test]
    fn the_time_that_an_election_or_an_outage_adds_is_grace_until_a_renewal() {
        let zero = Instant::now();
        let mut clocks = Clocks::default();
        let grace_ms = |clocks: &Clocks, now| [1, 2].map(|id| clocks.remaining(lease(id), now).unwrap().grace_ms);
        clocks.take_over(lease(1), 10_000, None, zero);
        clocks.start(lease(2), 10_000, zero);
        assert_eq!(grace_ms(&clocks, zero + S), [9_000, 0]);
        clocks.ran_late(3 * S);
        clocks.begin_renewal(lease(1), zero + 5 * S).unwrap();
        assert_eq!(grace_ms(&clocks, zero + 6 * S), [0, 3_000]);
    }

    #[test]
    fn a_checkpoint_must_be_cleared_before_a_renewal() {
        let zero = Instant::now();
        let mut clocks = Clocks::default();
        clocks.take_over(lease(1), 100_000, Some(20_000), zero);
        let renewal = clocks.begin_renewal(lease(1), zero + S).unwrap();
        assert_eq!(clocks.renew(renewal), Renewed::Checkpointed);
        assert_eq!(clocks.take_to_clear(), [lease(1)].into());
        clocks.checkpointed(lease(1), false);
        assert_eq!(clocks.renew(renewal), Renewed::Done { ttl_ms: 100_000 });
        assert!(clocks.take_due(zero + 20 * S, 10).is_empty());
        assert_eq!(clocks.take_due(zero + 101 * S, 10), [lease(1)]);
    }

    #[test]
    fn long_leases_that_nobody_renews_are_checkpointed() {
        let zero = Instant::now();
        let mut clocks = Clocks::default();
        clocks.start(lease(1), 100_000, zero);
        clocks.start(lease(2), 10_000, zero);
        assert!(clocks.take_checkpoints(zero + 49 * S, 10).is_empty());
        let renewal = clocks.begin_renewal(lease(1), zero + 33 * S).unwrap();
        assert_eq!(clocks.renew(renewal), Renewed::Done { ttl_ms: 100_000 });
        assert!(clocks.take_checkpoints(zero + 60 * S, 10).is_empty(), "it was renewed");
        assert_eq!(clocks.take_checkpoints(zero + 83 * S, 10), [(lease(1), 50_000)]);
        let renewal = clocks.begin_renewal(lease(1), zero + 84 * S).unwrap();
        assert_eq!(clocks.renew(renewal), Renewed::CheckpointPending);
        clocks.checkpoint_settled([lease(1)], true);
        assert_eq!(clocks.renew(renewal), Renewed::Checkpointed);
    }

    #[test]
    fn a_lease_that_was_taken_over_is_checkpointed_until_it_is_renewed() {
        let zero = Instant::now();
        let mut clocks = Clocks::default();
        clocks.take_over(lease(1), 10_000, None, zero);
        clocks.take_over(lease(2), 10_000, None, zero);
        let renewal = clocks.begin_renewal(lease(2), zero).unwrap();
        assert_eq!(clocks.renew(renewal), Renewed::Done { ttl_ms: 10_000 });
        let mut checkpointed = Vec::new();
        for at in (0..10_000).step_by(250) {
            let due = clocks.take_checkpoints(zero + Duration::from_millis(at), 10);
            clocks.checkpoint_settled(due.iter().map(|(lease, _)| *lease), true);
            checkpointed.extend(due);
        }
        assert_eq!(checkpointed, [9_500, 9_000, 8_500, 7_750, 6_500, 4_750, 2_000].map(|left_ms| (lease(1), left_ms)));
    }

    #[test]
    fn ended_leases_leave_nothing_behind() {
        let zero = Instant::now();
        let mut clocks = Clocks::default();
        for id in 1..10_000 {
            clocks.start(lease(id), 315_360_000_000, zero);
            clocks.end(lease(id));
        }
        assert!(clocks.deadlines.is_empty() && clocks.checkpoints.is_empty());
    }

    #[test]
    fn a_lease_granted_anew_under_its_old_id_has_its_own_clock() {
        let zero = Instant::now();
        let mut clocks = Clocks::default();
        clocks.start(lease(1), 1_000, zero);
        let renewal = clocks.begin_renewal(lease(1), zero).unwrap();
        clocks.end(lease(1));
        clocks.start(lease(1), 50_000, zero);
        assert!(clocks.take_due(zero + 10 * S, 10).is_empty());
        assert_eq!(clocks.renew(renewal), Renewed::Gone);
    }
}
