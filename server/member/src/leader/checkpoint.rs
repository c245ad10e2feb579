//! Stores in the log how much time leases have left. Without these checkpoints, each election or restart would give
//! every lease its full time again.
//!
//! Invariants:
//! - A new leader checkpoints every lease that it took over, until the lease is renewed or ends.
//! - After that, a leader checkpoints only leases of a minute or more that nobody has renewed for half their time to
//!   live. So sessions that renew in time cost nothing while the leader stays.
//! - A lease is not renewed while its checkpoint is being proposed. So no checkpoint hides a renewal that was answered.
//! - This job also clears checkpoints, and has one entry in flight. So it knows their order without waiting for apply.

use std::time::Duration;

use quorate_base::error::Happened;
use tokio::time::{Instant, sleep, timeout_at};

use super::lessor::Lessor;
use super::quorum::Quorum;

/// How often the job looks for leases to checkpoint.
const INTERVAL: Duration = Duration::from_millis(250);
/// The number of checkpoints in a command, and of commands in an interval. After an election with 100 000 sessions,
/// this leaves most of the processor to their renewals.
const BATCH_MAX: usize = 1_000;
const BATCHES_MAX: usize = 4;
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Runs until the future is dropped, at the end of the term.
pub async fn run(lessor: &Lessor, quorum: &dyn Quorum, term: u64) {
    loop {
        let due = Instant::now() + INTERVAL;
        while Instant::now() < due && timeout_at(due, lessor.clearing.notified()).await.is_ok() {
            clear(lessor, quorum, term).await;
        }
        for _ in 0..BATCHES_MAX {
            clear(lessor, quorum, term).await;
            if propose_batch(lessor, quorum, term).await < BATCH_MAX {
                break;
            }
        }
    }
}

/// Clears the checkpoints of all leases whose renewals wait for that. After a failure, the renewals ask again.
async fn clear(lessor: &Lessor, quorum: &dyn Quorum, term: u64) {
    let leases = lessor.clocks().take_to_clear();
    if leases.is_empty() {
        return;
    }
    let cleared = leases.iter().map(|lease| (*lease, None)).collect();
    if let Err(error) = quorum.checkpoint(term, cleared, Instant::now() + PROPOSE_TIMEOUT).await {
        tracing::debug!(%error, leases = leases.len(), "remaining times of leases were not cleared");
        sleep(RETRY_PAUSE).await;
    } else {
        let mut clocks = lessor.clocks();
        for lease in leases {
            clocks.checkpointed(lease, false);
        }
    }
    lessor.wake_renewals();
}

/// Proposes one batch and returns its size.
async fn propose_batch(lessor: &Lessor, quorum: &dyn Quorum, term: u64) -> usize {
    let checkpoints = lessor.clocks().take_checkpoints(Instant::now(), BATCH_MAX);
    if checkpoints.is_empty() {
        return 0;
    }
    let times = checkpoints.iter().map(|(lease, left_ms)| (*lease, Some(*left_ms))).collect();
    let proposed = quorum.checkpoint(term, times, Instant::now() + PROPOSE_TIMEOUT).await;
    let may_be_stored = match &proposed {
        Ok(()) => true,
        Err(error) => error.happened() != Happened::No,
    };
    if let Err(error) = proposed {
        tracing::warn!(%error, leases = checkpoints.len(), "remaining times of leases were not stored; they will be again");
    }
    lessor.checkpoint_settled(checkpoints.iter().map(|(lease, _)| *lease), may_be_stored);
    checkpoints.len()
}
