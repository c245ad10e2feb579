//! The wall clock of a member: that of its machine, unless a majority of the voters contradicts it.
//!
//! Each clock is kept as an *offset*: its time less this member's monotonic time. An offset changes only when its clock is
//! set. So a jump of this machine's clock is overruled at once, and not only after the next comparison.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant, UNIX_EPOCH};

/// Clocks that differ by more than this contradict each other. NTP keeps them within milliseconds.
pub const TOLERANCE_MS: i64 = 5_000;

/// The clock of this machine, which no majority corrects. A time before 1970 counts as zero.
pub fn since_1970() -> Duration {
    UNIX_EPOCH.elapsed().unwrap_or_default()
}

/// [`since_1970`] in ms.
pub fn unix_ms() -> i64 {
    i64::try_from(since_1970().as_millis()).unwrap_or(i64::MAX)
}

#[derive(Debug)]
pub struct WallClock {
    began: Instant,
    /// A majority has at least this offset.
    floor_ms: AtomicI64,
    /// A majority has at most this offset.
    ceiling_ms: AtomicI64,
    error_ms: AtomicI64,
}

/// The bounds of another clock's offset. They are one round trip apart, so a slow answer looks like no wrong clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Offset {
    pub min_ms: i64,
    pub max_ms: i64,
}

impl Default for WallClock {
    fn default() -> Self {
        Self { began: Instant::now(), floor_ms: i64::MIN.into(), ceiling_ms: i64::MAX.into(), error_ms: 0.into() }
    }
}

impl WallClock {
    /// The time that this member goes by, in ms since 1970.
    pub fn now_ms(&self) -> i64 {
        let machine_ms = self.machine_ms();
        machine_ms.saturating_sub(self.majority().excess_ms(machine_ms - self.monotonic_ms()).unwrap_or(0))
    }

    /// The clock of this machine, in ms since 1970.
    pub fn machine_ms(&self) -> i64 {
        unix_ms().saturating_add(self.error_ms.load(Ordering::Relaxed))
    }

    pub fn monotonic_ms(&self) -> i64 {
        i64::try_from(self.began.elapsed().as_millis()).unwrap_or(i64::MAX)
    }

    /// The offset of a clock that has shown `shown_ms` between the monotonic time `asked_ms` and now.
    pub fn offset_of(&self, shown_ms: i64, asked_ms: i64) -> Offset {
        Offset { min_ms: shown_ms.saturating_sub(self.monotonic_ms()), max_ms: shown_ms.saturating_sub(asked_ms) }
    }

    /// How far this machine's clock is ahead of another one, if they contradict each other. Negative: it is behind.
    pub fn ahead_ms(&self, of: Offset) -> Option<i64> {
        of.excess_ms(self.machine_ms() - self.monotonic_ms())
    }

    /// The offsets that no majority contradicts.
    pub fn majority(&self) -> Offset {
        Offset { min_ms: self.floor_ms.load(Ordering::Relaxed), max_ms: self.ceiling_ms.load(Ordering::Relaxed) }
    }

    /// Takes the known clocks of the other voters. `voters` counts all voters, also this member if it is one.
    pub fn compare(&self, others: &[Offset], voters: usize) {
        let (mut mins, mut maxes): (Vec<_>, Vec<_>) = others.iter().map(|other| (other.min_ms, other.max_ms)).unzip();
        mins.sort_unstable_by(|a, b| b.cmp(a));
        maxes.sort_unstable();
        self.floor_ms.store(mins.get(voters / 2).copied().unwrap_or(i64::MIN), Ordering::Relaxed);
        self.ceiling_ms.store(maxes.get(voters / 2).copied().unwrap_or(i64::MAX), Ordering::Relaxed);
    }

    /// Makes the machine's clock look wrong by this much, for this member only. Tests use it.
    pub fn set_error_ms(&self, error_ms: i64) {
        self.error_ms.store(error_ms, Ordering::Relaxed);
    }
}

impl Offset {
    /// How far an offset is outside these bounds, if that is more than the tolerance.
    fn excess_ms(self, offset_ms: i64) -> Option<i64> {
        let excess_ms = offset_ms.saturating_sub(offset_ms.max(self.min_ms).min(self.max_ms));
        (excess_ms.saturating_abs() > TOLERANCE_MS).then_some(excess_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_majority_overrules_a_clock() {
        let excess_s = |others: &[(i64, i64)], voters| {
            let offset = |(min, max): &(i64, i64)| Offset { min_ms: min * 1_000, max_ms: max * 1_000 };
            let clock = WallClock::default();
            clock.compare(&others.iter().map(offset).collect::<Vec<_>>(), voters);
            clock.majority().excess_ms(0).map(|ms| ms / 1_000)
        };
        assert_eq!(excess_s(&[(60, 61), (900, 901)], 3), Some(-60));
        assert_eq!(excess_s(&[(-61, -60), (-61, -60)], 3), Some(60));
        assert_eq!(excess_s(&[(60, 61), (60, 61), (60, 61), (0, 0)], 5), Some(-60));
        assert_eq!(excess_s(&[(60, 61), (60, 61)], 5), None);
        assert_eq!(excess_s(&[(60, 61), (-61, -60)], 3), None);
        assert_eq!(excess_s(&[(60, 61)], 2), None);
        assert_eq!(excess_s(&[], 1), None);
        assert_eq!(excess_s(&[(4, 4), (4, 4)], 3), None, "within the tolerance");
        assert_eq!(excess_s(&[(-1, 60), (-1, 60)], 3), None, "slow answers");
    }
}
