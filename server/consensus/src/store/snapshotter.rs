//! Makes openraft build snapshots and purge the log, by the log's size. An entry is a whole batch, so the number of
//! entries says little.
//!
//! Invariants:
//! - Only entries that a snapshot contains are purged; openraft ensures that.
//! - Much of the log stays, so that a follower that was away for a while gets entries, not a snapshot.
//! - While disk space is short, little stays. A slow member then gets a snapshot.
//! - The entries after a snapshot stay until its receiver has caught up, if the disk has room for them.
//! - Damaged entries are purged as soon as a snapshot has them, whichever member still needs them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::runtime::tasks::Tasks;

use crate::apply::applier::Raft;
use crate::cluster::membership::matched;
use crate::log::LogReader;
use crate::peers::contact::Contacts;
use crate::store::disk_space::DiskSpace;
use crate::types::{LogId, RaftMetrics, Snapshot, TypeConfig};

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
/// Those entries may take this fraction of the reserve. Large ones would fill it, and leave no room to rewrite tables.
const RESERVE_SHARE: u64 = 8;
/// No entries stay for a receiver of a snapshot that is silent for this long. A full link delays its answers by seconds.
const RECEIVER_SILENCE_MAX: Duration = Duration::from_secs(10);

/// Entries before this index are being purged, and no member gets them any more. Stored in Raft's extensions.
#[derive(Debug, Clone, Default)]
pub struct PurgeMark(Arc<AtomicU64>);

impl PurgeMark {
    /// Whether a member whose log ends at `last` needs such an entry next.
    pub fn is_after(&self, last: Option<&LogId>) -> bool {
        last.map_or(0, |log_id| log_id.index + 1) < self.0.load(Ordering::Relaxed)
    }
}

/// The members that this leader has sent a snapshot, until they have caught up.
#[derive(Default)]
pub struct CatchUps(Mutex<BTreeMap<u64, CatchUp>>);

#[derive(Default)]
struct CatchUp {
    snapshot_index: u64,
    snapshot_bytes: u64,
    /// Entries after a snapshot were purged before the member had them.
    is_outrun: bool,
}

impl CatchUps {
    pub fn begin(&self, member: u64, snapshot: &Snapshot) {
        let mut all = self.0.lock();
        let catch_up = all.entry(member).or_default();
        catch_up.snapshot_index = snapshot.meta.last_log_id.map_or(0, |id| id.index);
        catch_up.snapshot_bytes = snapshot.snapshot.bytes();
    }

    pub(crate) fn outrun(&self) -> Vec<u64> {
        self.0.lock().iter().filter(|(_, catch_up)| catch_up.is_outrun).map(|(member, _)| *member).collect()
    }
}

pub struct Snapshotter {
    pub raft: Raft,
    pub log: LogReader,
    pub rules: SnapshotRules,
    /// Says how much space there is for the log.
    pub disk: Arc<DiskSpace>,
    pub contacts: Arc<Contacts>,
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
        let now = self.raft.metrics().borrow().clone();
        let [snapshot, applied, purged] = [now.snapshot, now.last_applied, now.purged].map(|id| id.map(|id| id.index));
        let Some(applied) = applied else { return Ok(()) };
        let rules = self.rules_now(now.last_log_index.unwrap_or(applied));
        let damaged = self.log.last_damaged().map(|last| last.min(applied));
        let is_urgent = damaged.is_some() || rules.keep_bytes < self.rules.keep_bytes;
        // openraft keeps entries that it is still sending to a slow member.
        let is_kept = purged.map_or(0, |index| index + 1) < *asked && is_urgent;
        self.raft.extension::<PurgeMark>().0.store(if is_kept { *asked } else { 0 }, Ordering::Relaxed);
        if let Some(upto) = damaged {
            if snapshot < damaged {
                return self.raft.trigger().snapshot().await;
            }
            *asked = (*asked).max(upto + 1);
            return self.raft.trigger().purge_log(upto).await;
        }
        let entries = (applied + 1).saturating_sub(snapshot.map_or(0, |index| index + 1));
        if entries > 0 && (entries >= rules.every_entries || self.log.bytes_after(snapshot) >= rules.every_bytes) {
            // openraft ignores this while it is building a snapshot.
            self.raft.trigger().snapshot().await?;
        }
        let purgeable = self.log.purgeable(rules.keep_bytes, rules.keep_entries).min(snapshot);
        // A few entries are not worth it: each purge is a synced write.
        let is_worth = |upto: &u64| *upto >= purged.map_or(0, |index| index + 1) + rules.keep_entries / 16;
        if let Some(upto) = self.spare_for_catch_ups(purgeable, &now, rules.keep_bytes).filter(is_worth) {
            self.raft.trigger().purge_log(upto).await?;
            *asked = upto + 1;
        }
        Ok(())
    }

    /// Lowers the last index to purge, so that no member needs a second snapshot after its first one.
    fn spare_for_catch_ups(&self, mut upto: Option<u64>, now: &RaftMetrics, keep_bytes: u64) -> Option<u64> {
        self.contacts.catch_ups.0.lock().retain(|member, catch_up| {
            let has = matched(now, *member);
            let is_near = has == now.last_log_index || self.log.bytes_after(has) <= keep_bytes;
            let has_caught_up = is_near && has >= Some(catch_up.snapshot_index);
            let is_silent = self.contacts.progress.report(*member, RECEIVER_SILENCE_MAX).is_none();
            if has_caught_up || is_silent || !now.state.is_leader() {
                return false;
            }
            // More entries than the snapshot has bytes show that the link is slower than the writers.
            let bytes_max = catch_up.snapshot_bytes.max(self.rules.every_bytes).max(self.rules.keep_bytes);
            let needs_after = has.max(Some(catch_up.snapshot_index));
            if !self.disk.is_nearly_short() && self.log.bytes_after(needs_after) <= bytes_max {
                upto = upto.min(needs_after);
            } else {
                catch_up.is_outrun |= upto > needs_after;
            }
            true
        });
        upto
    }

    /// The rules, made stricter while disk space is short.
    fn rules_now(&self, last_index: u64) -> SnapshotRules {
        let keep_bytes = self.disk.log_allowance(self.rules.keep_bytes).max(KEEP_BYTES_MIN).min(self.rules.keep_bytes);
        if keep_bytes == self.rules.keep_bytes {
            return self.rules;
        }
        let beyond_share = self.log.purgeable(self.disk.reserve_bytes() / RESERVE_SHARE, 0);
        let entries_in_share = beyond_share.map_or(u64::MAX, |upto| last_index.saturating_sub(upto));
        SnapshotRules {
            every_bytes: self.rules.every_bytes.min(keep_bytes),
            keep_bytes,
            keep_entries: self.rules.keep_entries.min(KEEP_ENTRIES_MIN).min(entries_in_share),
            ..self.rules
        }
    }
}
