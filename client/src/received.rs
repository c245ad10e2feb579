//! Counts the bytes that members send, so that the deadline of a large read counts only time without progress.
//!
//! Invariants:
//! - Pings and refusals are no progress.
//! - Other traffic cannot prolong a wait for ever: it ends after the bytes of the largest answer.

use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::endpoints::ANSWER_BYTES_MAX;

/// A large answer arrives in full TCP segments, so shorter reads do not count.
const READ_BYTES_MIN: usize = 1 << 10;
/// One frame of HTTP/2. A link of 64 kbit/s carries it during one attempt.
const PROGRESS_BYTES_MIN: usize = 16 << 10;

/// The bytes of all connections of a client. An answer may wait behind those of other streams.
#[derive(Debug, Default)]
pub(crate) struct Received(AtomicUsize);

impl Received {
    pub(crate) fn add(&self, bytes: usize) {
        if bytes >= READ_BYTES_MIN {
            self.0.fetch_add(bytes, Ordering::Relaxed);
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    pub(crate) fn has_grown(&self, before: usize) -> bool {
        self.bytes().wrapping_sub(before) >= PROGRESS_BYTES_MIN
    }

    /// Returns `None` after a whole `period` without progress.
    pub(crate) async fn timeout<F: Future>(&self, period: Duration, future: F) -> Option<F::Output> {
        let (first, mut future) = (self.bytes(), pin!(future));
        loop {
            let before = self.bytes();
            if let Ok(output) = tokio::time::timeout(period, &mut future).await {
                return Some(output);
            }
            if !self.has_grown(before) || self.bytes().wrapping_sub(first) > ANSWER_BYTES_MAX {
                return None;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_the_bytes_of_a_possible_answer_prolong_a_wait() {
        for (bytes, is_awaited) in [(1_400, true), (17, false), (1 << 20, false)] {
            let received = Received::default();
            let transfer = async {
                for _ in 0..1_000 {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                    received.add(bytes);
                }
            };
            assert_eq!(received.timeout(Duration::from_secs(1), transfer).await.is_some(), is_awaited, "{bytes}");
        }
    }
}
