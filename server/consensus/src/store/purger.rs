//! Deletes compacted history, on each member independently, in small steps.
//!
//! No caller waits for it, and on a small machine it competes with reads and writes. So it spreads a backlog over about
//! a minute. It is faster only for a very large backlog, and when disk space is short.
//!
//! Invariants:
//! - A step is bounded and followed by a pause, because the apply thread waits for the store behind it.
//! - Only the store in force is purged.

use std::sync::Arc;
use std::time::Duration;

use quorate_base::runtime::tasks::{Tasks, Work};
use quorate_state::compaction::{CHANGES_PER_STEP, Purge, backlog, purge_step};
use quorate_state::outcome::Fault;

use crate::store::disk_space::DiskSpace;
use crate::store::state_dir::CurrentStore;

/// A backlog of usual size is deleted within about this time.
const SPREAD: Duration = Duration::from_mins(1);
/// Limits of the pause between two steps. The shorter one still lets the apply thread write.
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// How often it looks for newly compacted history.
const INTERVAL: Duration = Duration::from_secs(1);

/// Works until the member stops. The steps run on blocking threads, because they read and write the store.
pub async fn purge(store: Arc<CurrentStore>, disk: Arc<DiskSpace>, tasks: Tasks) -> Result<(), String> {
    let mut pace = PurgePace::default();
    loop {
        let opened = store.cached();
        let step = tasks.blocking(Work::Purge, move || -> Result<Option<u64>, Fault> {
            let store = &*opened.store;
            // The counts must cover the records that the purge is about to delete.
            opened.counts.refresh(store)?;
            match purge_step(store)? {
                Purge::More => backlog(store).map(Some),
                Purge::Done => Ok(None),
            }
        });
        let left = match step.await.map_err(|error| error.to_string())? {
            // The member is unfit now, and stays while the quorum needs it.
            Err(_) if store.get().damage().is_some() => None,
            left => left.map_err(|fault| fault.to_string())?,
        };
        let pause = pace.pause(left, disk.is_nearly_short());
        if tokio::time::timeout(pause, tasks.stopped()).await.is_ok() {
            return Ok(());
        }
    }
}

/// The speed of deletion. It depends on the largest size of the backlog, so it does not drop towards the end.
#[derive(Default)]
struct PurgePace {
    revisions_max: u64,
}

impl PurgePace {
    /// The pause before the next step. `left`: revisions that are still to be deleted.
    fn pause(&mut self, left: Option<u64>, is_urgent: bool) -> Duration {
        let Some(revisions) = left else {
            *self = Self::default();
            return INTERVAL;
        };
        self.revisions_max = self.revisions_max.max(revisions);
        if is_urgent {
            return PAUSE_MIN;
        }
        let steps = u32::try_from(self.revisions_max / CHANGES_PER_STEP).unwrap_or(u32::MAX).max(1);
        (SPREAD / steps).clamp(PAUSE_MIN, PAUSE_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pause(revisions: u64, is_urgent: bool) -> Duration {
        PurgePace::default().pause(Some(revisions), is_urgent)
    }

    #[test]
    fn a_large_backlog_or_a_short_disk_shortens_the_pause() {
        assert_eq!(pause(1, false), PAUSE_MAX);
        assert_eq!(pause(1_000_000, false), Duration::from_millis(60));
        assert_eq!(pause(1_000_000_000, false), PAUSE_MIN);
        assert_eq!(pause(u64::MAX, false), PAUSE_MIN);
        assert_eq!(pause(1, true), PAUSE_MIN);
    }

    /// The pause used to depend on what was left, so a backlog of three million took two and a half minutes.
    #[test]
    fn a_backlog_takes_a_minute_whatever_its_size() {
        for revisions in [600_000, 3_000_000, 20_000_000] {
            let mut pace = PurgePace::default();
            let left = (1..=revisions / CHANGES_PER_STEP).rev().map(|steps| Some(steps * CHANGES_PER_STEP));
            let pauses: Duration = left.map(|left| pace.pause(left, false)).sum();
            assert!(pauses.abs_diff(SPREAD) < SPREAD / 100, "{revisions}: {pauses:?}");
            assert_eq!(pace.pause(None, false), INTERVAL);
            assert_eq!(pace.pause(Some(1), false), PAUSE_MAX, "the next one has a pace of its own");
        }
    }
}
