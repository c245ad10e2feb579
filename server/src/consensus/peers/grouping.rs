//! While the leader is short of CPU, a follower that the quorum does not need gets its entries in groups: its stream of
//! appends pauses after each append.
//!
//! With one caller, each entry costs each follower a message, a sync and an apply. Members that share processors delay
//! each other by this work, and groups save most of it at one follower. On two cores, one caller then writes a tenth
//! more. Single runs of the benchmark vary by more than that. A leader with free processors sends everything at once.
//!
//! Invariants:
//! - One stream pauses at a time, and only after an entry was committed without the answer of its follower.
//! - Each period begins without a pause. So the followers compete again, and commits do not stay with a slow one.
//! - Pauses stop for [`BACK_OFF`] if they gather few entries. The caller may be waiting for a watch at that follower.
//! - The stream of a follower does not pause while it catches up, or while it has readers.

use std::time::Duration;

use openraft::raft::AppendEntriesRequest;
use tokio::time::Instant;

use crate::consensus::types::{LogId, TypeConfig};

/// One caller writes about ten keys in this time. Watches at the follower get their events this much later.
const PAUSE: Duration = Duration::from_millis(10);
/// The decision to group holds for this time. In a shorter one, the kernel counts too few waits for a processor.
const PERIOD: Duration = Duration::from_millis(100);
/// Ten periods, so that useless pauses cost a caller a tenth at most.
const BACK_OFF: Duration = Duration::from_secs(1);
/// Raft's thread is short of CPU if it waits for a processor for more than this percentage of its running time.
const WAITS_PERCENT: u64 = 25;

/// Shared by the streams of appends to all followers.
#[derive(Default)]
pub struct Grouping {
    period: Option<Period>,
}

struct Period {
    end: Instant,
    /// The earliest start of the next pause. `None`: this period has no pauses.
    next_pause: Option<Instant>,
    pauses: usize,
    entries: usize,
    /// The kernel's counts for Raft's thread at the start.
    ran_ns: u64,
    waited_ns: u64,
}

impl Grouping {
    /// The end of the pause that follows this append, if there is one. `accepted` is the last entry that the follower
    /// has answered. Call this on Raft's thread.
    pub fn pause_after(&mut self, accepted: LogId, append: &AppendEntriesRequest<TypeConfig>) -> Option<Instant> {
        let last = append.entries.last().map(|entry| entry.log_id).or(append.prev_log_id);
        let is_needed = append.leader_commit <= Some(accepted);
        let is_catching_up = last < append.leader_commit;
        if is_needed || is_catching_up {
            return None;
        }
        let now = Instant::now();
        if self.period.as_ref().is_none_or(|period| period.end <= now) {
            self.begin_period(&std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default());
        }
        let period = self.period.as_mut().filter(|period| period.next_pause.is_some_and(|next| next <= now))?;
        period.pauses += 1;
        period.entries += append.entries.len();
        Some(*period.next_pause.insert(now + PAUSE))
    }

    /// `schedstat` begins with the nanoseconds that the thread has run and waited: see proc(5). Without these counts,
    /// the CPU is never short.
    fn begin_period(&mut self, schedstat: &str) {
        let mut numbers = schedstat.split(' ').map(|number| number.parse().unwrap_or(0));
        let (ran_ns, waited_ns): (u64, u64) = (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0));
        let (now, last) = (Instant::now(), self.period.take());
        let is_useless = last.as_ref().is_some_and(|last| last.entries < 2 * last.pauses);
        let is_short_of_cpu = last.is_some_and(|last| {
            waited_ns.saturating_sub(last.waited_ns) > ran_ns.saturating_sub(last.ran_ns) / 100 * WAITS_PERCENT
        });
        let end = now + if is_useless { BACK_OFF } else { PERIOD };
        let next_pause = (is_short_of_cpu && !is_useless).then(|| now + PAUSE);
        self.period = Some(Period { end, next_pause, pauses: 0, entries: 0, ran_ns, waited_ns });
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;
    use crate::consensus::types::{Entry, EntryPayload, Vote, log_id};

    impl Grouping {
        /// Allows pauses for the next minute.
        pub fn short_of_cpu() -> Self {
            let (end, next_pause) = (Instant::now() + Duration::from_mins(1), Some(Instant::now()));
            let period = Period { end, next_pause, pauses: 0, entries: 0, ran_ns: 0, waited_ns: 0 };
            Self { period: Some(period) }
        }

        /// The end of the last pause of this period.
        pub fn paused_until(&self) -> Option<Instant> {
            self.period.as_ref().filter(|period| period.pauses > 0)?.next_pause
        }

        /// Whether a pause follows an append of the entries after `accepted`, up to `last`.
        fn pauses(&mut self, accepted: u64, last: u64, committed: u64) -> bool {
            let blank = |index| Entry { log_id: log_id(1, index), payload: EntryPayload::Blank };
            let append = AppendEntriesRequest {
                vote: Vote::new(1, 1),
                prev_log_id: Some(log_id(1, accepted)),
                entries: (accepted + 1..=last).map(blank).collect(),
                leader_commit: Some(log_id(1, committed)),
            };
            self.pause_after(log_id(1, accepted), &append).is_some()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn one_stream_pauses_if_the_quorum_did_not_need_its_follower() {
        let mut grouping = Grouping::short_of_cpu();
        assert!(!grouping.pauses(6, 7, 6), "the commit may have needed its answer");
        assert!(!grouping.pauses(5, 7, 90), "it is catching up");
        assert!(grouping.pauses(5, 7, 6));
        assert!(!grouping.pauses(5, 7, 6), "another one pauses");
        advance(PAUSE).await;
        assert!(grouping.pauses(5, 7, 6));
    }

    #[tokio::test(start_paused = true)]
    async fn a_period_has_pauses_if_the_thread_has_waited_more_than_a_quarter_of_its_running_time() {
        let mut grouping = Grouping::default();
        for (schedstat, is_short) in
            [("1000 9000 1\n", false), ("2000 9250 2\n", false), ("3000 9501 3\n", true), ("", false), ("x", false)]
        {
            grouping.begin_period(schedstat);
            assert!(!grouping.pauses(5, 7, 6), "the followers compete first");
            advance(PAUSE).await;
            assert_eq!(grouping.pauses(5, 7, 6), is_short, "{schedstat}");
        }
    }

    /// A caller that waits for its event at the follower writes one key in each pause.
    #[tokio::test(start_paused = true)]
    async fn pauses_that_gather_single_entries_stop_for_a_while() {
        for (last, goes_on) in [(6, false), (7, true)] {
            let mut grouping = Grouping::short_of_cpu();
            assert!(grouping.pauses(5, last, 6));
            grouping.begin_period("1000 1000 1");
            advance(if goes_on { PAUSE } else { BACK_OFF / 2 }).await;
            assert_eq!(grouping.pauses(5, last, 6), goes_on);
        }
    }
}
