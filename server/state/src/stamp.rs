//! The time of the store: the stamp that changed keys get, and by which API tokens end.
//!
//! Invariants:
//! - The time does not fall because the clocks of two leaders differ a little.
//! - From state version 7 on, it follows a clock that is far behind it. Otherwise one write under a wrong date would end
//!   all API tokens until that date.

/// The time of the store waits for a clock that is at most this far behind. Members keep their times closer than this.
const AHEAD_MS_MAX: i64 = 15_000;

/// Whether a stamp is so far ahead of a clock that one of the two is wrong.
pub const fn is_in_future(stamp_ms: i64, now_ms: i64) -> bool {
    stamp_ms.saturating_sub(now_ms) > AHEAD_MS_MAX
}

/// The time of a store after it has seen a clock.
pub(crate) fn next(stamp_ms: i64, now_ms: i64) -> i64 {
    if is_in_future(stamp_ms, now_ms) { now_ms } else { stamp_ms.max(now_ms) }
}
