//! The counts of `quorate top`. Meters add to them, and `call/load.rs` reads them.

pub(crate) mod recording;
pub(crate) mod tally;
