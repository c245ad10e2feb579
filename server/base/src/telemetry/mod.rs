//! What a member measures about itself.
//!
//! | file | job |
//! |---|---|
//! | `metrics` | counters and histograms that the parts of a member update; `/metrics` shows them |
//! | `requests` | measures each request of a client, and logs the slow ones |
//! | `log_queue` | writes the lines of a log on a thread of its own |
//! | `traces` | sends a sample of the requests to an OpenTelemetry collector |
//!
//! Invariants:
//! - No request waits for a measurement, or fails because of one.
//! - Measurements contain no keys and no values.

pub mod log_queue;
pub mod metrics;
pub mod requests;
pub mod traces;

use std::time::Duration;

use tokio::time::Instant;

/// How long the leader needed for each stage of a write, in microseconds. A leader of an older version reports zeros.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct WriteStages {
    /// From the proposal until the entry was on the leader's disk.
    pub log_us: u32,
    /// From then until a quorum had the entry, and the apply thread took it.
    pub quorum_us: u32,
    pub apply_us: u32,
}

impl WriteStages {
    fn new(stages: [Duration; 3]) -> Self {
        let [log_us, quorum_us, apply_us] = stages.map(|took| u32::try_from(took.as_micros()).unwrap_or(u32::MAX));
        Self { log_us, quorum_us, apply_us }
    }
}

/// A part of the time of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Step {
    pub name: &'static str,
    pub began: Instant,
    pub took: Duration,
}
