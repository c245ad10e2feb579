//! Measures a step of the current call, for the log of slow requests and for traces.
//!
//! Invariants:
//! - A step also counts if its call is cancelled or fails, because slow calls often end like that.

use std::sync::Arc;

use quorate_base::telemetry::WriteStages;
use tokio::time::Instant;

use super::{Call, current};

/// A step in progress. It ends when it is dropped.
pub struct OpenStep {
    name: &'static str,
    began: Instant,
    call: Option<Arc<Call>>,
}

pub fn step(name: &'static str) -> OpenStep {
    OpenStep { name, began: Instant::now(), call: current() }
}

impl OpenStep {
    /// The step was a write. The stages at the leader replace it.
    pub fn written(mut self, stages: WriteStages) {
        if let Some(measurement) = self.call.take().as_ref().and_then(|call| call.measurement.get()) {
            measurement.write(self.began, stages);
        }
    }
}

impl Drop for OpenStep {
    fn drop(&mut self) {
        if let Some(measurement) = self.call.as_ref().and_then(|call| call.measurement.get()) {
            measurement.step(self.name, self.began);
        }
    }
}
