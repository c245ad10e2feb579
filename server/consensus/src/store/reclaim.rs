//! Frees disk space while it is short. Deleted, purged and replaced data takes space until its tables are rewritten.
//! The databases do that in their own time, which may be too late.
//!
//! Invariants:
//! - It works only while space is short or nearly so, one round at a time. After a round that freed little, the pause
//!   gets longer, unless more history was compacted.
//! - It rewrites one slice of tables at a time, and only where data was deleted. A slice takes space before it frees
//!   any. One that would take more than there is, less a part for other writers, is skipped.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::runtime::tasks::{Tasks, Work};
use quorate_proto::Revision;
use quorate_state::store::Store as _;
use quorate_state::view::View;

use crate::log::LogReader;
use crate::store::disk_space::DiskSpace;
use crate::store::snapshot::Snapshots;
use crate::store::state_dir::CurrentStore;

/// Pause after a round that freed space.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// Longest pause after rounds that freed little.
const PAUSE_MAX: Duration = Duration::from_mins(1);
/// A round that frees less than this freed little.
const WORTH_BYTES: u64 = 4 << 20;
/// Rewriting never touches the last free bytes.
const FLOOR_BYTES: u64 = 16 << 20;
/// This fraction of the free space, up to the reserve, is left for other writers: the log and deletes. Merges may take
/// what is above the reserve.
const OTHERS_SHARE: u64 = 4;

pub struct Reclaimer {
    pub disk: Arc<DiskSpace>,
    pub store: Arc<CurrentStore>,
    /// The current snapshot links to tables that the store has long replaced.
    pub snapshots: Arc<Snapshots>,
    pub log: LogReader,
}

impl Reclaimer {
    /// Works until the member stops.
    pub async fn run(self, tasks: Tasks) -> Result<(), String> {
        let this = Arc::new(self);
        let mut compacted = Revision::ZERO;
        let (mut pause, mut waited) = (PAUSE_MIN, Duration::ZERO);
        while tokio::time::timeout(PAUSE_MIN, tasks.stopped()).await.is_err() {
            waited += PAUSE_MIN;
            if !this.disk.is_nearly_short() {
                pause = PAUSE_MIN;
                continue;
            }
            let mark = this.compaction_mark().map_err(|error| error.to_string())?;
            if mark != compacted {
                compacted = mark;
                pause = PAUSE_MIN;
            }
            if waited < pause {
                continue;
            }
            let (worker, stopping) = (this.clone(), tasks.clone());
            let round = tasks.blocking(Work::Purge, move || worker.round(&stopping));
            match round.await.map_err(|error| error.to_string())? {
                Ok(freed) if freed >= WORTH_BYTES => pause = PAUSE_MIN,
                Ok(_) => pause = (pause * 2).min(PAUSE_MAX),
                // Nothing is lost. If the disk is completely full, the next write reports it.
                Err(error) => {
                    tracing::warn!(%error, "disk space could not be reclaimed");
                    pause = (pause * 2).min(PAUSE_MAX);
                }
            }
            waited = Duration::ZERO;
        }
        Ok(())
    }

    fn compaction_mark(&self) -> io::Result<Revision> {
        let store = self.store.get();
        let view = View::new(store.snapshot()).map_err(io::Error::other)?;
        Ok(view.compact_revision())
    }

    /// Gives the bytes that it freed, approximately, because others write at the same time.
    fn round(&self, tasks: &Tasks) -> io::Result<u64> {
        let before = self.disk.look();
        if before < FLOOR_BYTES {
            // The next write could fill the disk and end the member.
            return Ok(0);
        }
        self.log.disk().remove_purged(0)?;
        self.rewrite(tasks)?;
        // Replaced tables stay on disk as long as a snapshot links to them.
        self.snapshots.build(&self.store)?;
        let after = self.disk.look();
        let freed = after.saturating_sub(before);
        let cause =
            if self.disk.is_over_quota() { "the store is larger than quota-bytes" } else { "disk space is short" };
        tracing::info!(freed, free = after, "{cause}: rewrote tables and made a new snapshot");
        Ok(freed)
    }

    /// Rewrites the slices that have deletions and fit into the free space.
    fn rewrite(&self, tasks: &Tasks) -> io::Result<()> {
        let store = self.store.get();
        store.flush(true).map_err(io::Error::other)?;
        let (mut linked, mut passed_over) = (false, None);
        for slice in store.slices_with_deletions().map_err(io::Error::other)? {
            if tasks.is_stopping() {
                break;
            }
            if !store.still_has(&slice).map_err(io::Error::other)? {
                continue;
            }
            let fits = || store.fits(&slice, self.room()).map_err(io::Error::other);
            let mut may = fits()?;
            if !may && std::mem::take(&mut linked) {
                // The tables that were replaced before this slice still take space, because the snapshot links to them.
                self.snapshots.build(&self.store)?;
                may = fits()?;
            }
            if !may {
                passed_over = passed_over.max(Some(slice.bytes));
                continue;
            }
            store.rewrite(&slice);
            linked = true;
        }
        if let Some(bytes) = passed_over {
            let free = self.disk.free_bytes();
            tracing::warn!(bytes, free, "too little space to rewrite tables in; give the member more disk");
        }
        Ok(())
    }

    /// Bytes that a rewrite may take.
    fn room(&self) -> u64 {
        let free = self.disk.look();
        let for_others = free.min(self.disk.reserve_bytes()) / OTHERS_SHARE;
        free.saturating_sub(for_others.max(FLOOR_BYTES))
    }
}
