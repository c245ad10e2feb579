//! The scrub: a slow scan of the whole content, at the same log index on all members. Members compare its hash like the
//! running digest (`digests.rs`). It finds what that cannot: a store that changed without a command.
//!
//! A `Scrub` command in the log (`leader/scrub.rs`) starts it. After the entry, the apply thread waits until the scan
//! has its snapshot, which takes microseconds. The scan itself delays no other work. After the store, it reads the log.
//!
//! Invariants:
//! - The snapshot shows the store exactly after the entry, so that all members hash the same content.
//! - The scan takes at most a tenth of a core. It gives its snapshot back after [`HOLD_MAX`], or earlier when the store
//!   is replaced, disk space is short, or the member stops. A scan that ends early stores no hash.
//! - During a scan, further scrubs are skipped, so the apply thread never waits for a scan.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorate_base::runtime::tasks::{Task, Tasks};
use quorate_state::digest::DigestMark;
use quorate_state::outcome::Fault;
use quorate_state::scrub::keep;
use quorate_state::store::Store as _;
use quorate_state::view::View;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::log::LogReader;
use crate::store::disk_space::DiskSpace;
use crate::store::rocks::RocksStore;
use crate::store::state_dir::{CurrentStore, REJOIN_ADVICE};

/// A snapshot keeps deleted data on disk, so it is not held longer than this.
pub const HOLD_MAX: Duration = Duration::from_mins(30);
/// Bytes that are read between two pauses. Each entry counts as [`ENTRY_BYTES`] more.
const PAUSE_EVERY_BYTES: usize = 256 << 10;
/// Approximate cost of an entry besides its bytes.
const ENTRY_BYTES: usize = 64;
/// A pause is this many times as long as the work before it.
const PAUSE_FACTOR: u32 = 9;
/// Longest sleep before the scan checks whether it must stop.
const SLEEP_MAX: Duration = Duration::from_millis(50);

/// Scans the store, each time on a thread of its own.
#[derive(Clone)]
pub struct Scrubber {
    pub scrubs: Arc<ScrubStatus>,
    pub disk: Arc<DiskSpace>,
    pub log: LogReader,
    pub tasks: Tasks,
    pub runtime: Handle,
}

/// The state of the scrubs, for the rest of the member.
#[derive(Debug, Default)]
pub struct ScrubStatus {
    /// Log index of the running scan.
    running: Mutex<Option<u64>>,
    /// When the last `Scrub` command was applied here.
    asked: Mutex<Option<tokio::time::Instant>>,
}

impl Scrubber {
    /// Starts a scan of the store in force, which must not change before this returns.
    pub async fn start(&self, current: &Arc<CurrentStore>, log_index: u64) {
        *self.scrubs.asked.lock() = Some(tokio::time::Instant::now());
        {
            let mut running = self.scrubs.running.lock();
            if running.is_some() {
                tracing::info!(log_index, "a scrub was skipped: the previous one is still running");
                return;
            }
            *running = Some(log_index);
        }
        let (pinned, waiting) = oneshot::channel();
        let (scrubber, current) = (self.clone(), current.clone());
        let scan = async move { scrubber.scan(&current, log_index, pinned) };
        if let Err(error) = self.tasks.spawn_thread(Task::Scrubber, &self.runtime, scan) {
            tracing::warn!(log_index, %error, "a scrub was skipped: it has no thread");
            *self.scrubs.running.lock() = None;
        }
        // This is always an error: the sender is dropped when the scan has its snapshot, or has ended.
        let _ = waiting.await;
    }

    /// An error reports content that makes no sense. A wrong checksum makes the member unfit instead.
    fn scan(&self, current: &CurrentStore, log_index: u64, pinned: oneshot::Sender<()>) -> Result<(), String> {
        // In the simulation, a scan delays no other work, and a pause would never end.
        let pause_factor = if self.tasks.is_simulated() { 0 } else { PAUSE_FACTOR };
        let store = current.get();
        let may_go_on =
            || !self.tasks.is_stopping() && !self.disk.is_nearly_short() && Arc::ptr_eq(&current.get(), &store);
        let scanned = scan(&store, pinned, pause_factor, may_go_on);
        let kept = scanned.and_then(|mark| mark.map_or(Ok(()), |mark| keep(store.as_ref(), mark)));
        *self.scrubs.running.lock() = None;
        match kept {
            Err(fault @ Fault::Corrupt(_)) => {
                return Err(format!("the scrub at log index {log_index} found damage: {fault}; {REJOIN_ADVICE}"));
            }
            Err(fault) if store.damage().is_none() => {
                return Err(format!("the scrub at log index {log_index} failed: {fault}"));
            }
            _ => drop(store),
        }
        let mut pace = ScrubPace::new(pause_factor);
        self.log.scrub(|| pace.pause(|| !self.tasks.is_stopping()));
        Ok(())
    }
}

impl ScrubStatus {
    /// Log index of the running scan.
    pub fn running(&self) -> Option<u64> {
        *self.running.lock()
    }

    /// When the last `Scrub` command was applied here.
    pub fn asked(&self) -> Option<tokio::time::Instant> {
        *self.asked.lock()
    }
}

fn scan(
    store: &RocksStore,
    pinned: oneshot::Sender<()>,
    pause_factor: u32,
    may_go_on: impl Fn() -> bool,
) -> Result<Option<DigestMark>, Fault> {
    let view = View::new(store.snapshot())?;
    drop(pinned);
    let began = Instant::now();
    let mut pace = ScrubPace::new(pause_factor);
    let mut go_on = |bytes| {
        if !pace.is_due(bytes) {
            return true;
        }
        let may = || may_go_on() && began.elapsed() < HOLD_MAX;
        pace.pause(may)
    };
    let mark = view.scrub(&mut go_on)?;
    let seconds = began.elapsed().as_secs();
    if let Some(mark) = &mark {
        let hash = format!("{:016x}", mark.digest);
        tracing::info!(log_index = mark.index, hash, pace.entries, pace.bytes, seconds, "content scrubbed");
    } else {
        tracing::warn!(pace.entries, pace.bytes, seconds, "a scrub was given up; the next one starts again");
    }
    Ok(mark)
}

/// Alternates between work and pauses.
struct ScrubPace {
    pause_factor: u32,
    since: Instant,
    unpaused_bytes: usize,
    entries: u64,
    bytes: u64,
}

impl ScrubPace {
    fn new(pause_factor: u32) -> Self {
        Self { pause_factor, since: Instant::now(), unpaused_bytes: 0, entries: 0, bytes: 0 }
    }

    /// Counts an entry. True when a pause is due.
    fn is_due(&mut self, bytes: usize) -> bool {
        self.entries += 1;
        self.bytes = self.bytes.saturating_add(u64::try_from(bytes).unwrap_or(u64::MAX));
        self.unpaused_bytes = self.unpaused_bytes.saturating_add(bytes).saturating_add(ENTRY_BYTES);
        self.unpaused_bytes >= PAUSE_EVERY_BYTES
    }

    /// Pauses in proportion to the work since the last pause. False when the scan must stop.
    fn pause(&mut self, may_go_on: impl Fn() -> bool) -> bool {
        let until = Instant::now() + self.since.elapsed() * self.pause_factor;
        loop {
            if !may_go_on() {
                return false;
            }
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                break;
            }
            thread::sleep(left.min(SLEEP_MAX));
        }
        (self.since, self.unpaused_bytes) = (Instant::now(), 0);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_is_followed_by_a_pause_until_the_scan_must_stop() {
        let mut pace = ScrubPace::new(PAUSE_FACTOR);
        assert!(!pace.is_due(1000));
        assert!(pace.is_due(PAUSE_EVERY_BYTES));
        let began = pace.since;
        while pace.since.elapsed() < Duration::from_millis(4) {
            std::hint::spin_loop();
        }
        assert!(pace.pause(|| true));
        assert!(began.elapsed() >= Duration::from_millis(40), "{:?}", began.elapsed());
        assert!(!pace.is_due(1000), "the count starts again");
        assert!(!pace.pause(|| false));
        assert_eq!((pace.entries, pace.bytes), (3, 2000 + PAUSE_EVERY_BYTES as u64));
    }
}
