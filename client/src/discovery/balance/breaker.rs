//! The circuit breaker of one instance: closed, open or half-open. It is pure: the caller passes time and random
//! numbers.
//!
//! Invariants:
//! - An open breaker admits no calls, a half-open one admits one at a time. If that test call gives no result within
//!   [`BalancePolicy::open_max`], another call may test.
//! - Each time that it opens again without having closed, it stays open for longer, up to a limit.

use std::time::Duration;

use tokio::time::Instant;

use super::policy::BalancePolicy;

/// The highest number of doublings of the open time.
const DOUBLINGS_MAX: u32 = 16;

/// The state of a circuit breaker; part of [`InstanceStatus`](crate::InstanceStatus).
///
/// ```no_run
/// # fn example(channel: quorate::ServiceChannel) {
/// let open = channel.snapshot().instances.iter().filter(|each| each.breaker == quorate::BreakerState::Open).count();
/// println!("{open} instances get no calls");
/// # }
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BreakerState {
    /// The instance gets calls.
    Closed,
    /// The instance gets no calls for a time.
    Open,
    /// The instance gets one call, as a test.
    HalfOpen,
}

/// The kind of failure, as far as it matters to the breaker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Failure {
    /// The connection was refused. This opens the breaker at once.
    Refused,
    /// Any other failure of the instance.
    Failed,
}

/// The role of a call for the breaker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// An ordinary call.
    Ordinary,
    /// The test call of a half-open breaker.
    Probe,
    /// A call that was sent because no instance was healthy. Its success closes the breaker. Its failure or end says
    /// nothing about a test call in flight.
    Anyway,
}

#[derive(Debug)]
pub(super) struct Breaker {
    state: Phase,
    failures_in_a_row: u32,
    window: CallWindow,
    /// How often the breaker has opened since it was last closed.
    opened: u32,
}

#[derive(Debug, Clone, Copy)]
enum Phase {
    Closed,
    Open {
        until: Instant,
    },
    /// A test call is in flight. After `until`, another call may test.
    Probing {
        until: Instant,
    },
}

/// The calls of the current time window.
#[derive(Debug)]
struct CallWindow {
    began: Instant,
    calls: u32,
    failures: u32,
}

impl Breaker {
    pub(super) fn new(now: Instant) -> Self {
        Self { state: Phase::Closed, failures_in_a_row: 0, window: CallWindow::new(now), opened: 0 }
    }

    pub(super) fn state(&self, now: Instant) -> BreakerState {
        match self.state {
            Phase::Closed => BreakerState::Closed,
            Phase::Open { until } if now < until => BreakerState::Open,
            Phase::Open { .. } | Phase::Probing { .. } => BreakerState::HalfOpen,
        }
    }

    pub(super) fn is_closed(&self) -> bool {
        matches!(self.state, Phase::Closed)
    }

    /// Whether a call is admitted now.
    pub(super) fn allows(&self, now: Instant) -> bool {
        match self.state {
            Phase::Closed => true,
            Phase::Open { until } | Phase::Probing { until } => now >= until,
        }
    }

    /// Starts a call, which must have been admitted.
    pub(super) fn begin(&mut self, now: Instant, policy: &BalancePolicy) -> Role {
        if self.is_closed() {
            return Role::Ordinary;
        }
        self.state = Phase::Probing { until: now + policy.open_max };
        Role::Probe
    }

    pub(super) fn succeeded(&mut self, now: Instant, role: Role, policy: &BalancePolicy) {
        self.failures_in_a_row = 0;
        if role != Role::Ordinary {
            *self = Self::new(now);
        }
        self.window.count(now, false, policy.breaker_window);
    }

    /// `chance` is a random number from 0 to 1.
    pub(super) fn failed(&mut self, how: Failure, now: Instant, role: Role, policy: &BalancePolicy, chance: f64) {
        self.failures_in_a_row = self.failures_in_a_row.saturating_add(1);
        self.window.count(now, true, policy.breaker_window);
        let open = match self.state {
            Phase::Closed => {
                how == Failure::Refused
                    || self.failures_in_a_row >= policy.failures_in_a_row
                    || self.window.is_bad(policy)
            }
            // Older calls, and calls that were sent while no instance was healthy, give no new information.
            Phase::Probing { .. } => role == Role::Probe,
            Phase::Open { .. } => false,
        };
        if open {
            let doubled = policy.open_min.saturating_mul(1 << self.opened.min(DOUBLINGS_MAX)).min(policy.open_max);
            self.state = Phase::Open { until: now + doubled.mul_f64(0.75 + chance / 2.0) };
            self.opened = self.opened.saturating_add(1);
            self.window = CallWindow::new(now);
        }
    }

    /// The caller dropped the call, so its outcome is unknown.
    pub(super) fn dropped(&mut self, now: Instant, role: Role) {
        if role == Role::Probe && matches!(self.state, Phase::Probing { .. }) {
            // The next call becomes the test.
            self.state = Phase::Open { until: now };
        }
    }
}

impl CallWindow {
    fn new(now: Instant) -> Self {
        Self { began: now, calls: 0, failures: 0 }
    }

    fn count(&mut self, now: Instant, failed: bool, length: Duration) {
        if now.saturating_duration_since(self.began) >= length {
            *self = Self::new(now);
        }
        self.calls = self.calls.saturating_add(1);
        self.failures = self.failures.saturating_add(u32::from(failed));
    }

    fn is_bad(&self, policy: &BalancePolicy) -> bool {
        self.calls >= policy.failure_rate_calls
            && f64::from(self.failures) >= policy.failure_rate * f64::from(self.calls)
    }
}

#[cfg(test)]
mod tests;
