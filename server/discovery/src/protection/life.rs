//! The time in which a lost instance was alive, and which lost instances were alive together.
//!
//! A registration outlasts its program by a TTL, so the registrations of a crash loop overlap. Their lives do not.
//!
//! Example: with a TTL of 15 s, an instance registers at 0 s and expires at 20 s. Its last renewal came at 5 s.
//! So it was never alive together with its successor, which registered at 6 s.
//!
//! Invariants:
//! - All times are the store's, in ms since the Unix epoch. So members agree, however late they see a change.
//! - Without evidence of its last renewal, an instance was alive for its whole registration. So doubt favours a protection.

use std::time::Duration;

/// An instance is alive this long after its registration, also without a renewal. Replicas that start together never
/// register in the same ms, and the clocks of sound members may differ by this much.
const LIFE_MIN_MS: i64 = 1_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Life {
    pub registered: i64,
    /// The last sign of life for which there is evidence.
    pub heard: i64,
    /// The instance counts as alive from its registration until this time.
    pub end: i64,
    /// The cluster noticed the loss at this time.
    pub lost: i64,
}

impl Life {
    /// The cluster needed `delay_ms` to notice the loss.
    pub fn new(registered: i64, lost: i64, delay_ms: u64) -> Self {
        // A registration in the future had a wrong clock, which must not cost the protection.
        let registered = if registered > lost { i64::MIN } else { registered };
        let heard = lost.saturating_sub_unsigned(delay_ms).max(registered);
        Self { registered, heard, end: heard.max(registered.saturating_add(LIFE_MIN_MS)).min(lost), lost }
    }

    /// The lease of the instance, or of its host's agent, has ended.
    pub fn of_lease(registered: i64, lost: i64, ttl_ms: Option<u64>) -> Self {
        // A lease that ends before its first TTL was revoked. Its end says nothing about the last renewal.
        let has_run_out =
            |ttl_ms: &u64| lost.saturating_sub_unsigned(*ttl_ms) >= registered.saturating_sub(LIFE_MIN_MS);
        match ttl_ms.filter(has_run_out) {
            Some(ttl_ms) => Self::new(registered, lost, ttl_ms),
            None => Self { end: lost, ..Self::new(registered, lost, u64::MAX) },
        }
    }

    /// The time that the cluster needed to notice the loss.
    pub fn unnoticed(self) -> Duration {
        Duration::from_millis(self.lost.abs_diff(self.heard))
    }

    pub fn includes(self, moment: i64) -> bool {
        (self.registered..=self.end).contains(&moment)
    }
}

/// The latest registration, from `earliest` on, at which the most of these instances were alive.
pub(super) fn fullest_moment(lives: impl Iterator<Item = Life>, earliest: i64) -> Option<i64> {
    let (mut starts, mut ends): (Vec<_>, Vec<_>) = lives.map(|life| (life.registered, life.end)).unzip();
    starts.sort_unstable();
    ends.sort_unstable();
    let alive_at =
        |moment: &i64| starts.partition_point(|start| start <= moment) - ends.partition_point(|end| end < moment);
    starts.iter().copied().filter(|start| *start >= earliest).max_by_key(alive_at)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_life_ends_with_the_last_renewal_if_that_is_known() {
        for (case, registered, lost, ttl_ms, expected) in [
            ("renewed", 0, 20_000, Some(15_000), (0, 5_000)),
            ("never renewed", 0, 15_020, Some(15_000), (0, 1_000)),
            ("revoked", 0, 3_000, Some(15_000), (0, 3_000)),
            ("an unknown TTL", 0, 20_000, None, (0, 20_000)),
            ("a wrong clock", 90_000, 20_000, Some(15_000), (i64::MIN, 20_000)),
        ] {
            let life = Life::of_lease(registered, lost, ttl_ms);
            assert_eq!((life.registered, life.end), expected, "{case}");
        }
    }
}
