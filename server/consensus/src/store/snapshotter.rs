//! Makes openraft build snapshots and purge the log, by the log's size. An entry is a whole batch, so the number of
//! entries says little.
//!
//! Invariants:
//! - Only entries that a snapshot contains are purged; openraft ensures that.
//! - Much of the log stays, so that a follower that was away for a while gets entries, not a snapshot.
//! - While disk space is short, little stays. A slow member then gets a snapshot.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_base::runtime::tasks::Tasks;

use crate::apply::applier::Raft;
use crate::cluster::disk_space::DiskSpace;
use crate::log::LogReader;
use crate::types::{LogId, TypeConfig};

#[derive(Debug, Clone, Copy)]
pub struct SnapshotRules {
    /// A snapshot is due after this many bytes of log.
    pub every_bytes: u64,
    /// A snapshot is due after this many entries.
    pub every_entries: u64,
    /// Bytes of log that stay after a snapshot.
    pub keep_bytes: u64,
    /// Entries that stay after a snapshot.
    pub keep_entries: u64,
    pub interval: Duration,
}

impl Default for SnapshotRules {
    fn default() -> Self {
        Self {
            every_bytes: 256 << 20,
            every_entries: 100_000,
            keep_bytes: 64 << 20,
            keep_entries: 20_000,
            interval: Duration::from_secs(1),
        }
    }
}

/// This much of the log stays even while disk space is short. Otherwise each lost message could cost a snapshot.
const KEEP_BYTES_MIN: u64 = 4 << 20;
const KEEP_ENTRIES_MIN: u64 = 256;

/// Entries before this index are being purged, and no member gets them any more. Stored in Raft's extensions.
#[derive(Debug, Clone, Default)]
pub struct PurgeMark(Arc<AtomicU64>);

impl PurgeMark {
    /// Whether a member whose log ends at `last` needs such an entry next.
    pub fn is_after(&self, last: Option<&LogId>) -> bool {
        last.map_or(0, |log_id| log_id.index + 1) < self.0.load(Ordering::Relaxed)
    }
}

pub struct Snapshotter {
    pub raft: Raft,
    pub log: LogReader,
    pub rules: SnapshotRules,
    /// Says how much space there is for the log.
    pub disk: Arc<DiskSpace>,
}

impl Snapshotter {
    /// Works until the member stops.
    pub async fn run(self, tasks: Tasks) -> Result<(), std::convert::Infallible> {
        let mut tick = tokio::time::interval(self.rules.interval);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut asked = 0;
        loop {
            tokio::select! {
                biased;
                () = tasks.stopped() => return Ok(()),
                _ = tick.tick() => {}
            }
            // An error means that openraft has ended, which the observer reports.
            let _ = self.look(&mut asked).await;
        }
    }

    /// `asked`: openraft was already told to purge the entries before this index.
    async fn look(&self, asked: &mut u64) -> Result<(), openraft::errors::Fatal<TypeConfig>> {
        let (snapshot, applied, purged) = {
            let metrics = self.raft.metrics();
            let now = metrics.borrow();
            let index = |id: &Option<LogId>| id.as_ref().map(|id| id.index);
            (index(&now.snapshot), index(&now.last_applied), index(&now.purged))
        };
        let Some(applied) = applied else { return Ok(()) };
        let rules = self.rules_now();
        // openraft keeps entries that it is still sending to a slow member.
        let is_kept = purged.map_or(0, |index| index + 1) < *asked && rules.keep_bytes < self.rules.keep_bytes;
        self.raft.extension::<PurgeMark>().0.store(if is_kept { *asked } else { 0 }, Ordering::Relaxed);
        let entries = (applied + 1).saturating_sub(snapshot.map_or(0, |index| index + 1));
        if entries > 0 && (entries >= rules.every_entries || self.log.bytes_after(snapshot) >= rules.every_bytes) {
            // openraft ignores this while it is building a snapshot.
            self.raft.trigger().snapshot().await?;
        }
        let purgeable = self.log.purgeable(rules.keep_bytes, rules.keep_entries);
        if let (Some(snapshot), Some(purgeable)) = (snapshot, purgeable) {
            let upto = purgeable.min(snapshot);
            // A few entries are not worth it: each purge is a synced write.
            if upto >= purged.map_or(0, |index| index + 1) + rules.keep_entries / 16 {
                self.raft.trigger().purge_log(upto).await?;
                *asked = upto + 1;
            }
        }
        Ok(())
    }

    /// The rules, made stricter while disk space is short.
    fn rules_now(&self) -> SnapshotRules {
        let keep_bytes = self.disk.log_allowance(self.rules.keep_bytes).max(KEEP_BYTES_MIN).min(self.rules.keep_bytes);
        if keep_bytes == self.rules.keep_bytes {
            return self.rules;
        }
        SnapshotRules {
            every_bytes: self.rules.every_bytes.min(keep_bytes),
            keep_bytes,
            keep_entries: self.rules.keep_entries.min(KEEP_ENTRIES_MIN),
            ..self.rules
        }
    }
}
