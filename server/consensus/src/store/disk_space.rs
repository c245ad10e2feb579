//! Watches free disk space on all members, so that the proposer can refuse growing writes before a disk is full.
//!
//! Invariants:
//! - Data that is still in memory, and will be written, counts as written.
//! - Only the proposer checks disk space. Committed entries are always applied.
//! - Databases merge tables only if that leaves the reserve free.
//! - Growing writes are refused while too few voters for a quorum are above the reserve. The leader counts like any voter.
//!   They are also refused while the leader's store is larger than its quota. The refusal ends by itself.
//! - Vital writes ignore the quota, and may use half of the reserve. Deletes and compaction keep the other half.

use std::collections::HashMap;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::runtime::tasks::{Tasks, Work};
use quorate_proto::MemberId;
use tokio::time::Instant;

use crate::leader_call::Peers;
use crate::log::LogReader;
use crate::store::state_dir::{CurrentStore, free_bytes_at};
use crate::types::Membership;

/// How often free space is measured, which costs little. Less than the reserve must be written in this time.
const INTERVAL: Duration = Duration::from_millis(100);

/// A member reports its free space to the leader ten times a second, and to all others once. A report counts for this time.
const SAID: Duration = Duration::from_secs(5);

/// Store and log, which share the disk.
pub struct Databases {
    pub state: Arc<CurrentStore>,
    pub log: LogReader,
}

impl Databases {
    /// Bytes in memory that are still to be written.
    fn owed_bytes(&self) -> u64 {
        self.state.get().unflushed_bytes()
    }

    /// Lets the store merge tables as long as a merge needs at most `room` bytes. The log keeps spare files within them.
    fn merge_within(&self, room: u64) -> io::Result<()> {
        let removed = self.log.disk().remove_purged(room);
        self.state.get().merge_within(room).map_err(io::Error::other)?;
        removed
    }
}

/// Free space of the disk that holds the data directory.
pub struct DiskSpace {
    /// `None` in tests, which set the free space themselves.
    path: Option<PathBuf>,
    reserve_bytes: u64,
    free_bytes: AtomicU64,
    /// `u64::MAX` without a quota.
    quota_bytes: AtomicU64,
    /// Measured only while there is a quota.
    store_bytes: AtomicU64,
    databases: OnceLock<Databases>,
    /// Set by tests, instead of the real free space. `u64::MAX` when not set.
    pretended_bytes: AtomicU64,
}

impl DiskSpace {
    pub fn new(path: PathBuf, reserve_bytes: u64) -> Self {
        let space = Self::of(Some(path), reserve_bytes);
        space.look();
        space
    }

    /// For tests: the disk has endless space until [`DiskSpace::pretend`]. Its databases merge no tables, because a
    /// simulation cannot order the threads that do so.
    pub fn pretended(reserve_bytes: u64) -> Self {
        Self::of(None, reserve_bytes)
    }

    fn of(path: Option<PathBuf>, reserve_bytes: u64) -> Self {
        Self {
            path,
            reserve_bytes,
            free_bytes: AtomicU64::new(u64::MAX),
            quota_bytes: AtomicU64::new(u64::MAX),
            store_bytes: AtomicU64::new(0),
            databases: OnceLock::new(),
            pretended_bytes: AtomicU64::new(u64::MAX),
        }
    }

    /// Connects the databases.
    pub fn share_among(&self, databases: Databases) {
        // Only a second start of this member could call this again, and the lock of the data directory excludes that.
        let _ = self.databases.set(databases);
    }

    /// Free bytes at the last measurement.
    pub fn free_bytes(&self) -> u64 {
        self.free_bytes.load(Ordering::Relaxed).min(self.pretended_bytes.load(Ordering::Relaxed))
    }

    /// This many bytes should stay free.
    pub fn reserve_bytes(&self) -> u64 {
        self.reserve_bytes
    }

    pub fn quota_bytes(&self) -> Option<u64> {
        Some(self.quota_bytes.load(Ordering::Relaxed)).filter(|bytes| *bytes != u64::MAX)
    }

    pub fn set_quota(&self, bytes: Option<u64>) {
        self.quota_bytes.store(bytes.unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    pub fn is_over_quota(&self) -> bool {
        self.store_bytes.load(Ordering::Relaxed) > self.quota_bytes.load(Ordering::Relaxed)
    }

    /// Whether free space is below the reserve, or the store is above its quota.
    pub fn is_short(&self) -> bool {
        self.is_below_reserve() || self.is_over_quota()
    }

    pub(crate) fn is_below_reserve(&self) -> bool {
        self.free_bytes() < self.reserve_bytes
    }

    /// Whether this is at least 1.25 × the reserve.
    pub(crate) fn is_ample(&self, free_bytes: u64) -> bool {
        free_bytes >= self.reserve_bytes.saturating_add(self.reserve_bytes / 4)
    }

    /// Whether space is short, or not ample. The member then starts to free disk space.
    pub fn is_nearly_short(&self) -> bool {
        !self.is_ample(self.free_bytes()) || self.is_over_quota()
    }

    /// How much of the log to keep: `wished`, or less and less towards the reserve.
    pub fn log_allowance(&self, wished: u64) -> u64 {
        wished.min(self.free_bytes().saturating_sub(self.reserve_bytes) / 4)
    }

    /// For tests: pretends that this much is free. `None` ends that.
    pub fn pretend(&self, free_bytes: Option<u64>) {
        self.pretended_bytes.store(free_bytes.unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// Measures the free space and gives it.
    pub fn look(&self) -> u64 {
        if let (Some(databases), Some(_)) = (self.databases.get(), self.quota_bytes()) {
            self.store_bytes.store(databases.state.get().bytes(), Ordering::Relaxed);
        }
        let Some(path) = &self.path else { return self.free_bytes() };
        match free_bytes_at(path) {
            Ok(free) => {
                let owed = self.databases.get().map_or(0, Databases::owed_bytes);
                self.free_bytes.store(free.saturating_sub(owed), Ordering::Relaxed);
            }
            Err(error) => tracing::warn!(path = %path.display(), %error, "free disk space is unknown"),
        }
        self.free_bytes()
    }

    /// The member whose lack of space forbids growth, if any. This is the own member above its quota, or a voter without
    /// which no majority has space.
    ///
    /// A voter without a report counts as short too, but only if another one is known to be short.
    pub fn short_member(&self, own: MemberId, membership: &Membership, peers: &dyn Peers) -> Option<MemberId> {
        if self.is_over_quota() {
            return Some(own);
        }
        self.voter_below(self.reserve_bytes, own, membership, peers)
    }

    /// Whether a quorum has space for a write that reports health or releases a lock.
    pub fn takes_vital(&self, own: MemberId, membership: &Membership, peers: &dyn Peers) -> bool {
        self.voter_below(self.reserve_bytes / 2, own, membership, peers).is_none()
    }

    fn voter_below(
        &self,
        bytes_min: u64,
        own: MemberId,
        membership: &Membership,
        peers: &dyn Peers,
    ) -> Option<MemberId> {
        membership.get_joint_config().iter().find_map(|voters| {
            let (mut fit, mut short) = (0, None);
            for id in voters {
                let free = if *id == own.get() {
                    Some(self.free_bytes())
                } else {
                    MemberId::new(*id).and_then(|id| peers.free_bytes(id))
                };
                match free {
                    Some(free) if free < bytes_min => short = short.or(MemberId::new(*id)),
                    Some(_) => fit += 1,
                    None => {}
                }
            }
            short.filter(|_| fit <= voters.len() / 2)
        })
    }

    /// Measures the free space regularly, until the member stops.
    pub async fn watch(self: Arc<Self>, tasks: Tasks) -> Result<(), std::convert::Infallible> {
        let mut tick = tokio::time::interval(INTERVAL);
        let mut failed = false;
        loop {
            tokio::select! {
                biased;
                () = tasks.stopped() => return Ok(()),
                _ = tick.tick() => {}
            }
            let this = self.clone();
            // On a blocking thread, because a disk that hangs must not delay other tasks. It fails only when the
            // runtime ends.
            let Ok(allotted) = tasks.blocking(Work::Look, move || this.allot(this.look())).await else { continue };
            // This is tried again each time, but only the first failure is logged.
            if let (Err(error), false) = (&allotted, failed) {
                tracing::warn!(%error, "databases could not be told how much disk they may take");
            }
            failed = allotted.is_err();
        }
    }

    fn allot(&self, free: u64) -> io::Result<()> {
        let room = free.saturating_sub(self.reserve_bytes);
        self.databases.get().filter(|_| self.path.is_some()).map_or(Ok(()), |databases| databases.merge_within(room))
    }
}

/// The other members' reports of their free disk space.
#[derive(Default)]
pub struct DiskReports(Mutex<HashMap<MemberId, (u64, Instant)>>);

impl DiskReports {
    pub fn record(&self, member: MemberId, free_bytes: u64) {
        self.0.lock().insert(member, (free_bytes, Instant::now()));
    }

    /// `None` without a recent report. A silent member may be gone, and its disk then serves no quorum.
    pub fn free_bytes(&self, member: MemberId) -> Option<u64> {
        let said = self.0.lock().get(&member).copied();
        said.filter(|(_, at)| at.elapsed() < SAID).map(|(free_bytes, _)| free_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The last report of a dead member used to count for ever. So growth was allowed, and the disk of the member that
    /// the quorum needed instead was filled completely.
    #[tokio::test(start_paused = true)]
    async fn who_is_silent_has_no_space() {
        let (reports, member) = (DiskReports::default(), MemberId::new(3).unwrap());
        assert_eq!(reports.free_bytes(member), None);
        reports.record(member, 7);
        tokio::time::advance(SAID / 2).await;
        assert_eq!(reports.free_bytes(member), Some(7));
        tokio::time::advance(SAID).await;
        assert_eq!(reports.free_bytes(member), None);
    }
}
