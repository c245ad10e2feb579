//! Proposes a scrub at regular intervals. It is a command, so that all members hash their content at the same log
//! index.
//!
//! Invariants:
//! - The time between two scrubs is [`EVERY`], whichever member proposed the last one. A leader that knows of no scrub
//!   waits for [`FIRST`].
//! - After a failure, the next attempt is not earlier than planned.

use std::time::Duration;

use quorate_state::command::Command;
use tokio::time::{Instant, sleep, sleep_until};

use super::quorum::Quorum;

/// The time between two scrubs.
pub const EVERY: Duration = Duration::from_hours(6);
/// The time from the beginning of a term to its first scrub, if this member has seen none since it started.
pub const FIRST: Duration = Duration::from_mins(10);
/// The shortest time between two attempts.
const PAUSE: Duration = Duration::from_mins(1);
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs until the future is dropped, at the end of the term. `asked` returns when this member last saw a scrub begin.
pub async fn run(quorum: &dyn Quorum, term: u64, asked: impl Fn() -> Option<Instant>) {
    let began = Instant::now();
    let due = || asked().map_or(began + FIRST, |asked| asked + EVERY);
    loop {
        sleep_until(due()).await;
        // Another leader may have proposed a scrub while this task slept.
        if due() <= Instant::now() {
            match quorum.submit(term, Command::Scrub, Instant::now() + PROPOSE_TIMEOUT).await {
                Ok(done) => tracing::info!(log_index = done.log_index, "a scrub begins at all members"),
                Err(error) => {
                    tracing::warn!(%error, "no scrub was begun; it will be tried again");
                    sleep(FIRST).await;
                }
            }
        }
        sleep(PAUSE).await;
    }
}
