//! Waits for a state, with a deadline.
//!
//! Invariants:
//! - No result depends on the pause between two looks.

use std::fmt::Debug;
use std::future::Future;
use std::time::Duration;

use tokio::time::Instant;

/// How long a test waits for a state. It is long because machines are shared, and a slow run is not a failure.
pub const PATIENCE: Duration = Duration::from_mins(1);
/// The same for the start of another program, which only computes. Spring needs more than a minute on a busy machine.
pub const START_PATIENCE: Duration = Duration::from_mins(5);

/// Calls `look` until it returns `Ok`. After [`PATIENCE`] it panics with the last error.
pub async fn until<T, E: Debug, F: Future<Output = Result<T, E>>>(what: &str, look: impl FnMut() -> F) -> T {
    until_within(PATIENCE, what, look).await
}

pub async fn until_within<T, E: Debug, F: Future<Output = Result<T, E>>>(
    patience: Duration,
    what: &str,
    mut look: impl FnMut() -> F,
) -> T {
    let deadline = Instant::now() + patience;
    loop {
        match look().await {
            Ok(found) => return found,
            Err(seen) => {
                assert!(Instant::now() < deadline, "{what}: not after {patience:?}; last state {seen:?}");
            }
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
