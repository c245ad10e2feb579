//! Stores in the log how much time leases have left. Without these checkpoints, each election or restart would give
//! every lease its full time again.
//!
//! Invariants:
//! - A new leader checkpoints every lease that it took over, until the lease is renewed or ends.
//! - After that, a leader checkpoints only leases of a minute or more that nobody has renewed for half their time to
//!   live. So sessions that renew in time cost nothing while the leader stays.
//! - A lease is not renewed while its checkpoint is being proposed. So no checkpoint hides a renewal that was answered.

use std::time::Duration;

use quorate_base::error::Happened;
use quorate_state::command::Command;
use tokio::time::{Instant, sleep};

use super::lessor::Lessor;
use super::quorum::Quorum;

/// How often the job looks for leases to checkpoint.
const INTERVAL: Duration = Duration::from_millis(250);
/// The number of checkpoints in a command, and of commands in an interval. After an election with 100 000 sessions,
/// this leaves most of the processor to their renewals.
const BATCH_MAX: usize = 1_000;
const BATCHES_MAX: usize = 4;
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs until the future is dropped, at the end of the term.
pub async fn run(lessor: &Lessor, quorum: &dyn Quorum, term: u64) {
    loop {
        sleep(INTERVAL).await;
        for _ in 0..BATCHES_MAX {
            if propose_batch(lessor, quorum, term).await < BATCH_MAX {
                break;
            }
        }
    }
}

/// Proposes one batch and returns its size.
pub(super) async fn propose_batch(lessor: &Lessor, quorum: &dyn Quorum, term: u64) -> usize {
    let checkpoints = lessor.clocks().take_checkpoints(Instant::now(), BATCH_MAX);
    if checkpoints.is_empty() {
        return 0;
    }
    let command =
        Command::LeaseCheckpoint(checkpoints.iter().map(|(lease, left_ms)| (*lease, Some(*left_ms))).collect());
    let proposed = quorum.submit(term, command, Instant::now() + PROPOSE_TIMEOUT).await;
    let may_be_stored = match &proposed {
        Ok(_) => true,
        Err(error) => error.happened() != Happened::No,
    };
    if let Err(error) = proposed {
        tracing::warn!(%error, leases = checkpoints.len(), "remaining times of leases were not stored; they will be again");
    }
    lessor.checkpoint_settled(checkpoints.iter().map(|(lease, _)| *lease), may_be_stored);
    checkpoints.len()
}
