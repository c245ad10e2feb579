//! Lets a write wait for another write, so that both share one log entry.
//!
//! After a client has released a lock, it often writes a new contender key. A separate log entry for that key would
//! delay the next release by a whole round of the log. The new contender cannot hold before that release, because
//! others are ahead of it. So its write waits in the proposer for the release, and a hand-over costs one sync, not two.
//!
//! The flag `MAY_WAIT` belongs to the task and not to the command, so the functions between a lock and the proposer
//! need not pass it on. The stream to the leader carries the flag.
//!
//! Invariants:
//! - A write waits for `WAIT_MAX` at most, and commands keep the order in which they reached the leader.
//! - A write without the flag never waits.

use std::time::Duration;

use tokio::time::Instant;

/// Enough for a contender in the same data centre to hear that it holds, and to release.
const WAIT_MAX: Duration = Duration::from_millis(5);

tokio::task_local! {
    static MAY_WAIT: bool;
}

/// Runs `writes`. If `may_wait`, each of them may wait for another write.
pub fn scope<F: Future>(may_wait: bool, writes: F) -> impl Future<Output = F::Output> {
    MAY_WAIT.scope(may_wait, writes)
}

/// Whether the writes of the current task may wait.
pub fn may_wait() -> bool {
    MAY_WAIT.try_get().unwrap_or(false)
}

/// Until when a write of the current task may wait. `None`: not at all.
pub fn until() -> Option<Instant> {
    may_wait().then(|| Instant::now() + WAIT_MAX)
}
