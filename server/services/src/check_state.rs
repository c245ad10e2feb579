//! What a member or an agent remembers of a check that it makes.
//!
//! Invariants:
//! - A status changes only after as many equal results in a row as the check requires.

use std::time::Duration;

use tokio::time::Instant;

use crate::{Check, Health};

/// A check that keeps failing gets a new reason at most this often. A reason may differ at each probe.
const REASON_PAUSE: Duration = Duration::from_mins(1);

#[derive(Debug, Clone, Default)]
pub struct CheckState {
    passes: u32,
    failures: u32,
    critical_since: Option<Instant>,
    /// The time of the last new reason without a new status.
    reason_at: Option<Instant>,
}

impl CheckState {
    /// The status after a result. `None`: it stays. As in Consul, a warning counts as a success.
    pub fn count(&mut self, check: &Check, result: Health) -> Option<Health> {
        if result == Health::Critical {
            (self.passes, self.failures) = (0, self.failures.saturating_add(1));
            return (self.failures >= check.failures).then_some(result);
        }
        (self.passes, self.failures) = (self.passes.saturating_add(1), 0);
        (self.passes >= check.passes).then_some(result)
    }

    /// Whether a new reason may be written now. That begins the next pause.
    pub fn admits_reason(&mut self, now: Instant) -> bool {
        self.reason_at.take_if(|at| now >= *at + REASON_PAUSE);
        self.reason_at.is_none() && self.reason_at.replace(now).is_none()
    }

    pub fn failures_in_a_row(&self) -> u32 {
        self.failures
    }

    pub fn forget_results(&mut self) {
        (self.passes, self.failures) = (0, 0);
    }

    pub fn set_status(&mut self, status: Health, now: Instant) {
        self.critical_since = (status == Health::Critical).then(|| self.critical_since.unwrap_or(now));
    }

    /// This much of the time as a critical check does not count for the removal.
    pub fn excuse(&mut self, time: Duration, now: Instant) {
        self.critical_since = self.critical_since.map(|since| since + time.min(now - since));
    }

    /// The time at which the instance is removed.
    pub fn removal(&self, check: &Check) -> Option<Instant> {
        self.critical_since
            .filter(|_| check.remove_after_ms > 0)?
            .checked_add(Duration::from_millis(check.remove_after_ms))
    }
}
