//! The margin by which a holder gives up its lease early, because its clock may be slower than the leader's.
//!
//! Invariants:
//! - A holder's clock may be slower by the margin's share of the time to live: `docs/reference/locks.md` has the table.
//! - The simulation compiles this file too, so it uses nothing else of this crate.

use std::time::Duration;

/// How long a lease is certainly alive after a request was sent that granted or renewed it.
///
/// The margin is a tenth of the time to live up to 1 s, and at least a hundredth. NTP can set the rates of two clocks
/// a thousandth apart, which would use up 1 s in 17 minutes.
pub(crate) fn sure_for(ttl: Duration) -> Duration {
    ttl.saturating_sub(Duration::from_secs(1).clamp(ttl / 100, ttl / 10))
}
