//! The retry budget of one service: a token bucket that time and successes fill.
//!
//! Invariants:
//! - The bucket has a limit, so a busy caller saves no storm of retries for the next failure.

use parking_lot::Mutex;
use tokio::time::Instant;

use super::policy::BalancePolicy;

/// Time alone saves the retries of this many seconds.
const SAVED_SECONDS: f64 = 10.0;
/// Successes may save this many retries, even if time earns few or none.
const SAVED_BY_SUCCESSES: f64 = 100.0;

pub(super) struct RetryBudget {
    per_second: f64,
    per_success: f64,
    /// The retries that were left at this moment.
    saved: Mutex<(f64, Instant)>,
}

impl RetryBudget {
    pub(super) fn new(policy: &BalancePolicy, now: Instant) -> Self {
        let per_second = f64::from(policy.retries_per_second);
        let per_success = if policy.retry_share.is_finite() { f64::from(policy.retry_share.max(0.0)) } else { 0.0 };
        Self { per_second, per_success, saved: Mutex::new((per_second * SAVED_SECONDS, now)) }
    }

    pub(super) fn deposit(&self) {
        let mut saved = self.saved.lock();
        saved.0 = (saved.0 + self.per_success).min(SAVED_BY_SUCCESSES.max(self.per_second * SAVED_SECONDS));
    }

    pub(super) fn withdraw(&self, now: Instant) -> bool {
        let mut saved = self.saved.lock();
        let (before, since) = *saved;
        let earned = now.saturating_duration_since(since).as_secs_f64() * self.per_second;
        let left = (before + earned).min(self.per_second * SAVED_SECONDS).max(before);
        let is_granted = left >= 1.0;
        *saved = (left - f64::from(is_granted), now.max(since));
        is_granted
    }
}
