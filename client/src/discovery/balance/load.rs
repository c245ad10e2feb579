//! The load of one instance: its calls in flight, and a latency that rises at once and falls slowly. It is pure.
//!
//! The idea comes from `tower::load::PeakEwma` and Finagle. The cost of that type is opaque, so it cannot be combined
//! with a weight.
//!
//! Invariants:
//! - A slow answer counts at once. A fast answer counts only as much as time has passed.

use std::time::Duration;

use tokio::time::Instant;

/// After this time, older measurements count for a third.
const DECAY: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct Load {
    pub(super) in_flight: u32,
    latency: Option<(Duration, Instant)>,
}

impl Load {
    pub(super) fn begin(&mut self) {
        self.in_flight = self.in_flight.saturating_add(1);
    }

    pub(super) fn end(&mut self) {
        self.in_flight = self.in_flight.saturating_sub(1);
    }

    /// Records the time of an answer, or the waiting time of a caller that gave up.
    pub(super) fn measured(&mut self, took: Duration, now: Instant) {
        let next = match self.latency {
            Some((known, at)) if took < known => toward(known, took, now.saturating_duration_since(at)),
            _ => took,
        };
        self.latency = Some((next, now));
    }

    /// The latency estimate. It fades without new measurements, so that a slow instance is tried again.
    pub(super) fn latency(&self, now: Instant) -> Option<Duration> {
        self.latency.map(|(known, at)| toward(known, Duration::ZERO, now.saturating_duration_since(at)))
    }
}

fn toward(from: Duration, to: Duration, elapsed: Duration) -> Duration {
    let kept = (-elapsed.as_secs_f64() / DECAY.as_secs_f64()).exp();
    from.mul_f64(kept) + to.mul_f64(1.0 - kept)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_rises_at_once_and_falls_with_time() {
        let now = Instant::now();
        let mut load = Load::default();
        let (fast, slow) = (Duration::from_millis(1), Duration::from_millis(100));
        load.measured(fast, now);
        load.measured(slow, now);
        assert_eq!(load.latency(now), Some(slow));
        load.measured(fast, now);
        assert_eq!(load.latency(now), Some(slow), "one fast answer at the same moment proves nothing");
        let later = now + DECAY;
        load.measured(fast, later);
        let left = load.latency(later).unwrap();
        assert!(left > Duration::from_millis(30) && left < Duration::from_millis(40), "{left:?}");
    }

    #[test]
    fn it_fades_while_nothing_is_measured() {
        let now = Instant::now();
        let mut load = Load::default();
        load.measured(Duration::from_secs(1), now);
        assert!(load.latency(now + DECAY * 10).unwrap() < Duration::from_millis(1));
    }
}
