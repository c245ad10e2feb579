//! Deadlines of requests, and waits that may never end.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

/// The deadline of a request whose caller names none.
pub const DEADLINE_DEFAULT: Duration = Duration::from_secs(10);
/// The longest that a caller may wait.
pub const DEADLINE_MAX: Duration = Duration::from_mins(5);
/// At most this much is kept back, so that the answer arrives before the caller stops waiting.
pub const MARGIN_MAX: Duration = Duration::from_millis(50);

/// The deadline of a request that may take [`DEADLINE_DEFAULT`].
pub fn default() -> Instant {
    after(DEADLINE_DEFAULT)
}

/// The deadline of a request that may take `timeout` from now.
pub fn after(timeout: Duration) -> Instant {
    let timeout = timeout.min(DEADLINE_MAX);
    Instant::now() + timeout.saturating_sub(kept_back(timeout))
}

/// The part of a timeout that the way back to the caller may take.
pub fn kept_back(timeout: Duration) -> Duration {
    (timeout / 10).min(MARGIN_MAX)
}

/// Completes at that moment; never, if there is none.
pub async fn at(moment: Option<Instant>) {
    match moment {
        Some(moment) => sleep_until(moment).await,
        None => std::future::pending().await,
    }
}
