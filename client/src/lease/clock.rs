//! A clock that also runs while the machine sleeps, and the time until which a lease is certainly alive.
//!
//! Invariants:
//! - Time to live counts from when a request was sent, never from when its answer arrived.
//! - A deadline only moves forward.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// The longest margin for clocks that run at different speeds.
const MARGIN_MAX: Duration = Duration::from_secs(1);

/// A moment on `CLOCK_BOOTTIME`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BootInstant(Duration);

impl BootInstant {
    pub(crate) fn now() -> Self {
        let now = clock_gettime(ClockId::Boottime);
        let seconds = u64::try_from(now.tv_sec).unwrap_or_default();
        Self(Duration::new(seconds, u32::try_from(now.tv_nsec).unwrap_or_default()))
    }

    /// The time until this moment; zero when it has passed.
    pub(crate) fn left(self) -> Duration {
        self.0.saturating_sub(Self::now().0)
    }

    pub(crate) fn elapsed(self) -> Duration {
        Self::now().0.saturating_sub(self.0)
    }

    pub(crate) fn after(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(duration))
    }

    #[cfg(test)]
    pub(crate) fn before(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(duration))
    }
}

/// The moment until which a lease is certainly alive, if the request that granted or renewed it was sent at `sent`. A
/// tenth of the time to live, at most a second, allows for differences between clocks.
pub(crate) fn alive_until(sent: BootInstant, ttl: Duration) -> BootInstant {
    sent.after(ttl.saturating_sub((ttl / 10).min(MARGIN_MAX)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_is_sure_for_less_than_its_time() {
        let sent = BootInstant::now();
        assert_eq!(alive_until(sent, Duration::from_millis(500)), sent.after(Duration::from_millis(450)));
        assert_eq!(alive_until(sent, Duration::from_mins(1)), sent.after(Duration::from_secs(59)));
    }

    #[test]
    fn the_clock_moves() {
        let then = BootInstant::now();
        while then.elapsed() == Duration::ZERO {}
        assert!(BootInstant::now() > then);
        assert_eq!(then.left(), Duration::ZERO);
    }
}
