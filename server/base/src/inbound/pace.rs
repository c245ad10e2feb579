//! The deadline for the body of a request. It grows with the body, so a large request may use a slow link.
//!
//! Invariants:
//! - A body that never makes its reader wait starts no timer.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::time::{Sleep, sleep};

/// The next [`STEP_BYTES`] of a message must arrive in this time. HTTP/2 gives up a silent connection after as long.
const STEP_TIMEOUT: Duration = Duration::from_secs(20);
const STEP_BYTES: usize = 16 << 10;

#[derive(Default)]
pub struct Pace {
    /// The bytes of the present step.
    bytes: usize,
    deadline: Option<Pin<Box<Sleep>>>,
}

impl Pace {
    pub fn arrived(&mut self, bytes: usize) {
        self.bytes += bytes;
        if self.bytes >= STEP_BYTES {
            *self = Self::default();
        }
    }

    /// Call it when the reader has to wait. Ready: the sender is too slow.
    pub fn poll_stalled(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.deadline.get_or_insert_with(|| Box::pin(sleep(STEP_TIMEOUT))).as_mut().poll(cx)
    }
}
