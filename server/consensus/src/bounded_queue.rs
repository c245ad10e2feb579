//! The queue between callers and the one task that works for them, bounded by count and by bytes.
//!
//! Invariants:
//! - A full queue refuses at once. No caller waits for room, and a slow task costs only a bounded amount of memory.
//! - The bytes of an item count from when it is queued until the task takes it.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::Stream;
use quorate_base::error::{ConsensusError, Happened};
use quorate_base::runtime::tasks::Tasks;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

/// A queue with more bytes than this takes nothing. The item that crosses the limit is still taken.
const BYTES_MAX: usize = 64 << 20;
/// When a refused caller should try again.
const RETRY_AFTER: Duration = Duration::from_millis(50);

/// The callers' end. Cheap to clone.
pub(crate) struct QueueSender<T> {
    /// Names the queue in the error of a refused caller.
    name: &'static str,
    items: mpsc::Sender<(usize, T)>,
    queued_bytes: Arc<AtomicUsize>,
}

/// The task's end.
pub(crate) struct QueueReceiver<T> {
    items: mpsc::Receiver<(usize, T)>,
    queued_bytes: Arc<AtomicUsize>,
}

pub(crate) fn bounded_queue<T>(name: &'static str, items_max: usize) -> (QueueSender<T>, QueueReceiver<T>) {
    let (sender, receiver) = mpsc::channel(items_max);
    let queued_bytes = Arc::new(AtomicUsize::new(0));
    let sender = QueueSender { name, items: sender, queued_bytes: queued_bytes.clone() };
    (sender, QueueReceiver { items: receiver, queued_bytes })
}

impl<T> Clone for QueueSender<T> {
    fn clone(&self) -> Self {
        Self { name: self.name, items: self.items.clone(), queued_bytes: self.queued_bytes.clone() }
    }
}

impl<T> QueueSender<T> {
    /// Fails with `Overloaded` when the queue is full, and with `ShuttingDown` when the task has ended.
    pub(crate) fn try_send(&self, item: T, bytes: usize) -> Result<(), ConsensusError> {
        let before = self.queued_bytes.fetch_add(bytes, Ordering::Relaxed);
        let sent = if before > BYTES_MAX {
            Err(self.overloaded())
        } else {
            self.items.try_send((bytes, item)).map_err(|error| match error {
                mpsc::error::TrySendError::Full(_) => self.overloaded(),
                mpsc::error::TrySendError::Closed(_) => ConsensusError::ShuttingDown { happened: Happened::No },
            })
        };
        if sent.is_err() {
            self.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
        }
        sent
    }

    /// The items that wait.
    pub(crate) fn len(&self) -> usize {
        self.items.max_capacity() - self.items.capacity()
    }

    /// The error of a caller that a full queue refuses.
    pub(crate) fn overloaded(&self) -> ConsensusError {
        ConsensusError::Overloaded { queue: self.name, retry_after: RETRY_AFTER }
    }
}

impl<T: Send + 'static> QueueReceiver<T> {
    /// The next item. `None` when all senders are gone.
    pub(crate) async fn recv(&mut self) -> Option<T> {
        let (bytes, item) = self.items.recv().await?;
        self.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
        Some(item)
    }

    /// The next item. `None` also when the member stops, and no item is left.
    pub(crate) async fn recv_unless_stopped(&mut self, tasks: &Tasks) -> Option<T> {
        tokio::select! {
            biased;
            item = self.recv() => item,
            () = tasks.stopped() => None,
        }
    }

    /// An item that is already queued.
    pub(crate) fn try_recv(&mut self) -> Option<T> {
        let (bytes, item) = self.items.try_recv().ok()?;
        self.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
        Some(item)
    }

    /// An item that is already queued, or that comes until this time.
    pub(crate) async fn recv_until(&mut self, until: Option<Instant>) -> Option<T> {
        match (self.try_recv(), until) {
            (None, Some(until)) => timeout_at(until, self.recv()).await.ok()?,
            (queued, _) => queued,
        }
    }

    pub(crate) fn into_stream(self) -> impl Stream<Item = T> + Send + 'static {
        futures::stream::unfold(self, async |mut queue| Some((queue.recv().await?, queue)))
    }
}

#[cfg(test)]
mod tests {
    use futures::StreamExt as _;

    use super::*;

    fn is_full(sent: &Result<(), ConsensusError>) -> bool {
        matches!(sent, Err(ConsensusError::Overloaded { queue: "the queue", .. }))
    }

    #[tokio::test]
    async fn a_task_that_takes_nothing_fills_the_queue_by_bytes() {
        let (sender, mut receiver) = bounded_queue("the queue", 1000);
        let accepted = (0..1000).take_while(|n| sender.try_send(*n, 1 << 20).is_ok()).count();
        assert_eq!(accepted, 65, "64 MiB, and the one that goes over");
        assert!(is_full(&sender.try_send(0, 0)));
        assert_eq!(receiver.recv().await, Some(0));
        assert_eq!(receiver.try_recv(), Some(1));
        assert!(sender.try_send(0, 1 << 20).is_ok(), "what the task took counts no more");
        let mut stream = std::pin::pin!(receiver.into_stream());
        assert_eq!(stream.next().await, Some(2));
        assert!(sender.try_send(0, 1 << 20).is_ok());
        assert!(sender.try_send(0, 1 << 20).is_ok());
        assert!(is_full(&sender.try_send(0, 1 << 20)));
    }

    #[tokio::test]
    async fn a_task_that_has_ended_takes_nothing() {
        let (sender, receiver) = bounded_queue("the queue", 2);
        assert!(sender.try_send(1, 1).is_ok());
        assert!(sender.try_send(2, 1).is_ok());
        assert!(is_full(&sender.try_send(3, 1)), "by count");
        drop(receiver);
        assert!(matches!(sender.try_send(4, 1), Err(ConsensusError::ShuttingDown { happened: Happened::No })));
    }
}
