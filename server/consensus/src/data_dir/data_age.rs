//! How old the data of an observer is, and the file that lets this knowledge outlast a restart.
//!
//! The time of the last write would make an idle cluster look stale, and a heartbeat may come from a leader without a
//! quorum. So an observer passes a read barrier each second. It then has all writes from before that barrier.
//!
//! Invariants:
//! - With right clocks, the age is never too low. A proof counts only while the store has the entries that it had then.
//! - A member works without the file. One that is damaged, or of another cluster, is ignored.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::runtime::tasks::Work;
use quorate_state::stamp::is_in_future;
use tokio::time::{Instant, timeout};

use super::{DataDir, DataDirError, checked, replace, with_check};
use crate::Consensus;
use crate::types::is_observer;

const FILE: &str = "complete-until";
const PAUSE: Duration = Duration::from_secs(1);
/// An observer that lags by more than this goes by the time of its last write.
const BARRIER_PATIENCE: Duration = Duration::from_secs(5);
/// After a kill, the age is too high by about this much at most.
const SAVE_PAUSE: Duration = Duration::from_secs(10);

/// The entries before `next_index` have all writes that were acknowledged before `unix_ms`.
#[derive(Clone, Copy, PartialEq, Eq)]
struct CompleteUntil {
    next_index: u64,
    unix_ms: i64,
}

#[derive(Clone, Default)]
struct NewestProof(Arc<Mutex<Option<CompleteUntil>>>);

impl Consensus {
    /// This member has all writes that were acknowledged more than this long ago.
    pub fn data_age_ms(&self) -> Option<u64> {
        let proof = *self.raft().extension::<NewestProof>().0.lock();
        let (applied, now_ms) = (self.applied_now(), self.parts.tasks.wall_ms());
        let proven_ms = proof.filter(|proof| proof.next_index <= applied.next_index).map(|proof| proof.unix_ms);
        let times = proven_ms.into_iter().chain([applied.stamp_ms]);
        let until_ms = times.filter(|at_ms| *at_ms > 0 && !is_in_future(*at_ms, now_ms)).max()?;
        Some(u64::try_from(now_ms - until_ms).unwrap_or(0))
    }

    async fn prove_complete(&self) -> Option<CompleteUntil> {
        if !is_observer(self.raft().server_metrics().borrow().membership_config.membership(), self.id().get()) {
            return None;
        }
        let unix_ms = self.parts.tasks.wall_ms();
        self.read_barrier(Instant::now() + BARRIER_PATIENCE).await.ok()?;
        Some(CompleteUntil { next_index: self.applied_now().next_index, unix_ms })
    }
}

impl DataDir {
    /// Works until the member stops. It saves at once when the proofs end, because a failover may follow.
    pub(crate) async fn keep_data_age(self: Arc<Self>, consensus: Consensus) -> Result<(), Infallible> {
        let (tasks, newest) = (&consensus.parts.tasks, consensus.raft().extension::<NewestProof>());
        let dir = Arc::clone(&self);
        let saved = tasks.blocking(Work::Look, move || dir.read_proof()).await.ok().flatten();
        *newest.0.lock() = saved;
        let (mut unsaved, mut save_at) = (None, Instant::now());
        while !tasks.is_stopping() || unsaved.is_some() {
            let proof = tokio::select! {
                biased;
                () = tasks.stopped() => None,
                proof = consensus.prove_complete() => proof,
            };
            if proof.is_some() {
                *newest.0.lock() = proof;
                unsaved = proof;
            }
            if let Some(due) = unsaved.take_if(|_| proof.is_none() || Instant::now() >= save_at) {
                let dir = Arc::clone(&self);
                if let Ok(Err(error)) = tasks.blocking(Work::Look, move || dir.write_proof(due)).await {
                    tracing::debug!(%error, "the age of the data was not saved");
                }
                save_at = Instant::now() + SAVE_PAUSE;
            }
            // A stop ends the pause early.
            let _ = timeout(PAUSE, tasks.stopped()).await;
        }
        Ok(())
    }

    fn read_proof(&self) -> Option<CompleteUntil> {
        let text = std::fs::read_to_string(self.path.join(FILE)).ok()?;
        let line = checked(&text)?.strip_prefix(&format!("cluster {}\n", self.identity().cluster?))?;
        let (next_index, unix_ms) = line.trim_end().split_once(' ')?;
        Some(CompleteUntil { next_index: next_index.parse().ok()?, unix_ms: unix_ms.parse().ok()? })
    }

    fn write_proof(&self, CompleteUntil { next_index, unix_ms }: CompleteUntil) -> Result<(), DataDirError> {
        let Some(cluster) = self.identity().cluster else { return Ok(()) };
        replace(&self.path, FILE, with_check(format!("cluster {cluster}\n{next_index} {unix_ms}\n")).as_bytes())
    }
}
