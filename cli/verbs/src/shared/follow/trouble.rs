//! Reports the failures of a verb that goes on, and chooses the pause before its next attempt.
//!
//! Invariants:
//! - A failure that repeats is reported once. So is an outage, although its text varies.

use std::time::Duration;

use serde_json::{Value as Json, json};

use crate::failure::Failure;
use crate::output::{Output, note};
use crate::stderr;

/// The pause doubles from the first value to the second. During an outage it stays at the first.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(30);

pub struct Trouble {
    output: Output,
    /// What identifies the last reported failure.
    reported: Option<String>,
    pause: Option<Duration>,
}

impl Trouble {
    pub fn new(output: Output) -> Self {
        Self { output, reported: None, pause: None }
    }

    /// `consequence` says what the failure means for the user.
    pub fn failed(&mut self, failure: &Failure, consequence: &str) {
        let is_outage = matches!(failure, Failure::Unavailable(_));
        let longer = self.pause.filter(|_| !is_outage).map(|pause| PAUSE_MAX.min(pause * 2));
        self.pause = longer.or(Some(PAUSE_MIN));
        let identity = Some(if is_outage { failure.kind().to_owned() } else { failure.to_string() });
        if self.reported != identity {
            self.reported = identity;
            let event = json!({"event": "failed", "error": failure.to_string(), "kind": failure.kind()});
            tell(self.output, &format!("{failure}; {consequence}"), &event);
        }
    }

    pub fn succeeded(&mut self) {
        self.pause = None;
        if self.reported.take().is_some() {
            tell(self.output, "the failure is over", &json!({"event": "recovered"}));
        }
    }

    /// Waits for `change`. After a failure it waits at most for the pause.
    pub async fn next_attempt(&self, change: impl Future<Output = ()>) {
        let _ = tokio::time::timeout(self.pause.unwrap_or(Duration::MAX), change).await;
    }
}

/// Prints an event on stderr, as text or as a line of JSON.
pub fn tell(output: Output, text: &str, event: &Json) {
    if output.is_json() { stderr::print(format_args!("{event}\n")) } else { note(text) }
}
