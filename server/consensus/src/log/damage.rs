//! Entries that the disk no longer gives back. If the store has applied them, a snapshot takes their place.
//!
//! A read, the scrub or the start finds the damage, and notes it here. `store/snapshotter.rs` then purges the entries, and
//! `cluster/fitness.rs` decides whether the member stays.
//!
//! Invariants:
//! - Only entries that the store has on disk are dropped. The vote and the id of the last entry never change by that.
//! - A member that needs a damaged entry for its own store ends, or does not start.
//! - The note lasts as long as the process, because the disk stays suspect.

use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;

use openraft::{OptionalSend, RaftLogReader};

use super::disk::LogOp;
use super::{APPLY_BYTES_MAX, LogReader, LogStore};
use crate::store::state_dir::REJOIN_ADVICE;
use crate::types::{Entry, LogId, TypeConfig, Vote};

#[derive(Debug, Clone, thiserror::Error)]
#[error("the log is damaged ({what}); {REJOIN_ADVICE}")]
pub struct LogDamage {
    pub what: String,
    /// Entries from this index on are not affected. `u64::MAX` if the disk cannot tell.
    pub end: u64,
}

impl LogDamage {
    pub(super) fn of(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }
}

impl From<LogDamage> for io::Error {
    fn from(damage: LogDamage) -> Self {
        Self::new(io::ErrorKind::InvalidData, damage)
    }
}

impl LogStore {
    /// Purges the applied entries if Raft's start would meet damage among them. Call this before the writer runs, and
    /// before the store applies anything. Blocks on disk.
    pub(crate) async fn drop_damaged(&self, applied: Option<LogId>) -> io::Result<()> {
        let (log, start) = (&self.reader, self.tail().start);
        let Some((applied, last)) = applied.zip(log.last()) else { return Ok(()) };
        if applied.index < start || applied > last {
            return Ok(());
        }
        let searched = StartReader(log.clone()).search_terms(start, last).await;
        if log.damage().is_none() {
            return searched;
        }
        // A start that fails anyway must leave the log as it is.
        let mut next = applied.index + 1;
        while next <= last.index {
            next += log.read_disk(next, last.index + 1, APPLY_BYTES_MAX)?.len().max(1) as u64;
        }
        log.disk().write(&[LogOp::PurgeThrough(applied)], true)?;
        self.tail().purge_through(applied);
        Ok(())
    }
}

impl LogReader {
    /// The first damage that this process has found.
    pub(crate) fn damage(&self) -> Option<LogDamage> {
        self.shared.tail.lock().damage.clone()
    }

    /// The last index that may be damaged, until it is purged.
    pub(crate) fn last_damaged(&self) -> Option<u64> {
        let tail = self.shared.tail.lock();
        tail.damage.as_ref()?.end.checked_sub(1).filter(|last| *last >= tail.start)
    }

    /// Reads the whole log from disk, and notes its damage. Asks `goes_on` before each part. Blocks on disk.
    pub(crate) fn scrub(&self, mut goes_on: impl FnMut() -> bool) {
        let (mut next, end) = (0, self.shared.tail.lock().next);
        while next < end && goes_on() {
            let start = next.max(self.shared.tail.lock().start);
            next = match self.disk().verify(start) {
                Ok(after) if after > start => after,
                Ok(_) => return,
                // A purge has overtaken the scrub.
                Err(_) if start < self.shared.tail.lock().start => start,
                Err(error) => {
                    tracing::warn!(%error, "the scrub cannot read a part of the log");
                    self.note_damage(start, &error);
                    LogDamage::of(&error).map_or(end, |damage| damage.end.max(start + 1))
                }
            };
        }
    }

    /// Blocks on disk.
    pub(super) fn read_disk(&self, start: u64, end: u64, bytes_max: u64) -> io::Result<Vec<Entry>> {
        self.disk().read(start, end, bytes_max).inspect_err(|error| self.note_damage(start, error))
    }

    /// Whether a snapshot will replace the entry at which this read has begun.
    pub(super) fn awaits_snapshot(&self, start: u64, error: &io::Error) -> bool {
        LogDamage::of(error).is_some() && self.shared.tail.lock().committed.is_some_and(|id| start <= id.index)
    }

    fn note_damage(&self, start: u64, error: &io::Error) {
        let mut tail = self.shared.tail.lock();
        // The files of purged entries may vanish during a read.
        if let Some(found) = LogDamage::of(error).filter(|_| start >= tail.start) {
            let end = found.end.min(tail.next);
            let noted = tail.damage.get_or_insert_with(|| LogDamage { end, ..found.clone() });
            noted.end = noted.end.max(end);
        }
    }
}

/// Reads on the thread of its caller, before the member's tasks run.
struct StartReader(LogReader);

impl StartReader {
    /// Makes the reads with which Raft finds the terms of the log. Its start reads no other applied entry.
    async fn search_terms(mut self, start: u64, last: LogId) -> io::Result<()> {
        let Some(first) = self.0.read_disk(start, start + 1, 1)?.pop() else { return Ok(()) };
        self.get_key_log_ids(first.log_id..=last).await.map(drop)
    }
}

impl RaftLogReader<TypeConfig> for StartReader {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let (start, end) = self.0.unpurged(&range);
        self.0.read_disk(start, end, u64::MAX)
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        self.0.read_vote().await
    }
}
