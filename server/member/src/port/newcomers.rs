//! The connections that have not sent a request yet. A full port closes the oldest of them to make room.
//!
//! Invariants:
//! - A connection that has sent a request is never closed for another one.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// A busy client runtime has this long to close a connection.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The queue forgets connections that are no newcomers any more, from this length on.
const KEPT: usize = 1_024;

/// A connection drops this once its socket is closed.
pub type SocketClosed = oneshot::Sender<()>;

#[derive(Default)]
pub struct Newcomers {
    /// Oldest first.
    queue: VecDeque<oneshot::Sender<SocketClosed>>,
    forget_at: usize,
}

/// The place of one connection in the queue. It is empty after the first request.
pub struct Newcomer(Mutex<Option<oneshot::Receiver<SocketClosed>>>);

impl Newcomers {
    pub fn add(&mut self) -> Newcomer {
        if self.queue.len() >= self.forget_at.max(KEPT) {
            self.queue.retain(|newcomer| !newcomer.is_closed());
            self.forget_at = 2 * self.queue.len();
        }
        let (close, asked) = oneshot::channel();
        self.queue.push_back(close);
        Newcomer(Mutex::new(Some(asked)))
    }

    /// Asks the oldest newcomer to close, and waits for that. False: there is none, or it has not closed in time.
    pub async fn close_oldest(&mut self) -> bool {
        while let Some(oldest) = self.queue.pop_front() {
            let (closed, wait) = oneshot::channel();
            if oldest.send(closed).is_ok() {
                return timeout(CLOSE_TIMEOUT, wait).await.is_ok();
            }
        }
        false
    }
}

impl Newcomer {
    /// The connection has sent a request.
    pub fn stays(&self) {
        self.0.lock().take();
    }

    /// Completes if the connection has to make room.
    pub async fn displaced(&self) -> SocketClosed {
        let asked = std::future::poll_fn(|cx| match &mut *self.0.lock() {
            Some(asked) => std::pin::Pin::new(asked).poll(cx),
            None => std::task::Poll::Pending,
        });
        match asked.await {
            Ok(closed) => closed,
            // The port accepts no more connections.
            Err(_) => std::future::pending().await,
        }
    }
}
