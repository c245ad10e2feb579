//! Measures a step of a call, for the log of slow requests and for traces.
//!
//! Invariants:
//! - A step also counts if its call is cancelled or fails, because slow calls often end like that.

use quorate_base::telemetry::WriteStages;
use tokio::time::Instant;

use super::Meter;

/// A step in progress. It ends when it is dropped.
pub struct OpenStep<'a> {
    name: &'static str,
    began: Instant,
    call: Option<&'a Meter>,
}

impl<'a> OpenStep<'a> {
    pub fn begin(name: &'static str, call: Option<&'a Meter>) -> Self {
        Self { name, began: Instant::now(), call }
    }

    /// The step was a write. The stages at the leader replace it.
    pub fn written(mut self, stages: WriteStages) {
        if let Some(measurement) = self.call.take().and_then(|call| call.measurement.get()) {
            measurement.write(self.began, stages);
        }
    }
}

impl Drop for OpenStep<'_> {
    fn drop(&mut self) {
        if let Some(measurement) = self.call.and_then(|call| call.measurement.get()) {
            measurement.step(self.name, self.began);
        }
    }
}
