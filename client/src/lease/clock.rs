//! A clock that also runs while the machine sleeps, and the time until which a lease is certainly alive.
//!
//! Invariants:
//! - Time to live counts from when a request was sent, never from when its answer arrived.
//! - A deadline only moves forward.

use std::time::Duration;

use super::margin::sure_for;

#[cfg(any(target_os = "linux", target_os = "android", target_vendor = "apple"))]
fn read_clock() -> Duration {
    // Apple's `CLOCK_MONOTONIC` counts suspension. `Instant` uses another clock there, which does not.
    #[cfg(target_vendor = "apple")]
    let clock = rustix::time::ClockId::Monotonic;
    #[cfg(not(target_vendor = "apple"))]
    let clock = rustix::time::ClockId::Boottime;
    let now = rustix::time::clock_gettime(clock);
    Duration::new(u64::try_from(now.tv_sec).unwrap_or_default(), u32::try_from(now.tv_nsec).unwrap_or_default())
}

/// Elsewhere, Rust does not promise that `Instant` counts suspension. The wall clock does.
#[cfg(not(any(target_os = "linux", target_os = "android", target_vendor = "apple")))]
fn read_clock() -> Duration {
    use std::time::{Instant, SystemTime};
    static LAST: parking_lot::Mutex<Option<(Instant, SystemTime, Duration)>> = parking_lot::Mutex::new(None);
    let mut last = LAST.lock();
    let (monotonic, wall) = (Instant::now(), SystemTime::now());
    let total = last.map_or(Duration::ZERO, |(last_monotonic, last_wall, total)| {
        total + passed(monotonic - last_monotonic, wall.duration_since(last_wall).unwrap_or_default())
    });
    *last = Some((monotonic, wall, total));
    total
}

/// The time between two readings. A step of the wall clock can only end a lease early.
#[cfg(any(test, not(any(target_os = "linux", target_os = "android", target_vendor = "apple"))))]
fn passed(monotonic: Duration, wall: Duration) -> Duration {
    // A wall clock may tick only every 16 ms, and such differences must not add up.
    if wall > monotonic + Duration::from_millis(20) { wall } else { monotonic }
}

#[cfg(test)]
thread_local! {
    /// The present moment of a test in simulated time.
    pub(super) static SIMULATED: std::cell::Cell<Option<BootInstant>> = const { std::cell::Cell::new(None) };
}

/// A moment on a clock that counts suspension.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BootInstant(Duration);

impl BootInstant {
    pub(crate) fn now() -> Self {
        #[cfg(test)]
        if let Some(now) = SIMULATED.get() {
            return now;
        }
        Self(read_clock())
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

/// The moment until which a lease is certainly alive, if the request that granted or renewed it was sent at `sent`.
pub(crate) fn alive_until(sent: BootInstant, ttl: Duration) -> BootInstant {
    sent.after(sure_for(ttl))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wall_clock_adds_a_suspension_but_no_jitter() {
        let ms = Duration::from_millis;
        assert_eq!([60_000, 16, 0].map(|wall| passed(ms(1), ms(wall))), [ms(60_000), ms(1), ms(1)]);
    }

    #[test]
    fn a_lease_is_sure_for_less_than_its_time() {
        let sent = BootInstant::now();
        assert_eq!(alive_until(sent, Duration::from_millis(500)), sent.after(Duration::from_millis(450)));
        assert_eq!(alive_until(sent, Duration::from_mins(1)), sent.after(Duration::from_secs(59)));
        assert_eq!(alive_until(sent, Duration::from_hours(1)), sent.after(Duration::from_secs(3_564)));
    }

    #[test]
    fn the_clock_moves() {
        let then = BootInstant::now();
        while then.elapsed() == Duration::ZERO {}
        assert!(BootInstant::now() > then);
        assert_eq!(then.left(), Duration::ZERO);
    }
}
