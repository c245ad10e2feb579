//! While the leader is short of CPU, one follower that the quorum does not need gets its entries in groups.
//!
//! Members that share processors delay each other. With one caller, each entry costs each follower a message, a sync
//! and an apply. Groups save most of that at one follower: on two cores, a put then costs a sixth less CPU. Without
//! this, `put-1` of the bench falls below 1.4 times the rate of etcd. A leader with free processors sends everything
//! at once.
//!
//! Invariants:
//! - At most one follower rests, for [`REST`] at a time. It rests only after an entry was committed without its answer.
//!   So a commit waits for it only if another follower fails meanwhile.
//! - A follower that is catching up does not rest, nor does one that serves linearizable reads or waiting locks.
//! - Heartbeats and read barriers are never delayed, because they have their own stream.

use std::collections::HashMap;
use std::time::Duration;

use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::consensus::types::{LogId, TypeConfig};

/// The time of about four puts of one caller. Watches at the resting follower get their events this much later.
pub const REST: Duration = Duration::from_millis(4);
/// A follower counts as serving reads for this long after its last read barrier.
const READING: Duration = Duration::from_millis(300);
/// The time between two measurements of the CPU. The kernel counts too few waits in a shorter one.
const MEASURED: Duration = Duration::from_millis(100);
/// Raft's thread is short of CPU if it waits for a processor at least this long, in percent of the time that it runs.
/// With free processors, it waits a few percent.
const WAITS_PERCENT: u64 = 25;

/// Shared by the append streams to all followers.
#[derive(Default)]
pub struct Thrift {
    rests_until: Mutex<Option<Instant>>,
    /// The last read barrier of each follower.
    barriers: Mutex<HashMap<u64, Instant>>,
    cpu: Mutex<Option<CpuReading>>,
}

#[derive(Clone, Copy)]
struct CpuReading {
    at: Instant,
    ran_ns: u64,
    waited_ns: u64,
    is_short: bool,
}

impl Thrift {
    pub fn note_barrier(&self, follower: u64) {
        self.barriers.lock().insert(follower, Instant::now());
    }

    fn serves_reads(&self, follower: u64) -> bool {
        self.barriers.lock().get(&follower).is_some_and(|asked| asked.elapsed() < READING)
    }

    /// Until when the follower gets nothing after this append. `accepted` is the last entry that it has answered. Call
    /// this on Raft's thread.
    pub fn rest_after(
        &self,
        follower: u64,
        accepted: LogId,
        append: &AppendEntriesRequest<TypeConfig>,
    ) -> Option<Instant> {
        let (now, mut rests_until) = (Instant::now(), self.rests_until.lock());
        let last = append.entries.last().map(|entry| entry.log_id).or(append.prev_log_id);
        let is_spare = Some(accepted) < append.leader_commit && append.leader_commit <= last;
        let is_free = rests_until.is_none_or(|until| until <= now);
        let read = || std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
        (is_spare && is_free && !self.serves_reads(follower) && self.is_short_of_cpu(read))
            .then(|| *rests_until.insert(now + REST))
    }

    /// `schedstat` begins with the nanoseconds that the thread has run and waited: see proc(5). A kernel that does not
    /// count them is never short of CPU.
    fn is_short_of_cpu(&self, schedstat: impl FnOnce() -> String) -> bool {
        let mut cpu = self.cpu.lock();
        if let Some(last) = cpu.filter(|last| last.at.elapsed() < MEASURED) {
            return last.is_short;
        }
        let text = schedstat();
        let mut numbers = text.split(' ').map(|number| number.parse().unwrap_or(0));
        let (ran_ns, waited_ns): (u64, u64) = (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0));
        let is_short = cpu.is_some_and(|last| {
            waited_ns.saturating_sub(last.waited_ns) > ran_ns.saturating_sub(last.ran_ns) / 100 * WAITS_PERCENT
        });
        cpu.insert(CpuReading { at: Instant::now(), ran_ns, waited_ns, is_short }).is_short
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;
    use crate::consensus::types::{Entry, EntryPayload, Vote, log_id};

    impl Thrift {
        /// For the next minute, the CPU counts as short or not.
        pub fn assume(&self, is_short: bool) {
            let at = Instant::now() + Duration::from_mins(1);
            *self.cpu.lock() = Some(CpuReading { at, ran_ns: 0, waited_ns: 0, is_short });
        }

        /// Whether the follower rests after an append of the entries from `accepted` to `last`.
        fn rests(&self, follower: u64, accepted: u64, last: u64, committed: u64) -> bool {
            let blank = |index| Entry { log_id: log_id(1, index), payload: EntryPayload::Blank };
            let append = AppendEntriesRequest {
                vote: Vote::new(1, 1),
                prev_log_id: Some(log_id(1, accepted)),
                entries: (accepted + 1..=last).map(blank).collect(),
                leader_commit: Some(log_id(1, committed)),
            };
            self.rest_after(follower, log_id(1, accepted), &append).is_some()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn one_follower_rests_if_the_quorum_did_not_need_it() {
        let thrift = Thrift::default();
        thrift.assume(false);
        assert!(!thrift.rests(2, 5, 7, 6), "processors are free");
        thrift.assume(true);
        assert!(!thrift.rests(2, 6, 7, 6), "the commit may have needed its answer");
        assert!(!thrift.rests(2, 5, 7, 90), "it is catching up");
        assert!(thrift.rests(2, 5, 7, 6));
        assert!(!thrift.rests(3, 5, 7, 6), "another one rests");
        advance(REST).await;
        assert!(thrift.rests(3, 5, 7, 6));
    }

    #[tokio::test(start_paused = true)]
    async fn a_follower_that_serves_reads_does_not_rest() {
        let thrift = Thrift::default();
        thrift.assume(true);
        thrift.note_barrier(2);
        assert!(!thrift.rests(2, 5, 7, 6) && thrift.rests(3, 5, 7, 6));
        advance(READING).await;
        assert!(thrift.rests(2, 5, 7, 6));
    }

    #[tokio::test(start_paused = true)]
    async fn cpu_is_short_if_the_thread_has_lately_waited_a_quarter_of_its_running_time() {
        let thrift = Thrift::default();
        for (schedstat, is_short) in
            [("1000 9000 1\n", false), ("2000 9250 2\n", false), ("3000 9501 3\n", true), ("", false), ("x", false)]
        {
            assert_eq!(thrift.is_short_of_cpu(|| schedstat.to_owned()), is_short, "{schedstat}");
            assert_eq!(thrift.is_short_of_cpu(|| unreachable!("the reading is fresh")), is_short);
            advance(MEASURED).await;
        }
    }
}
