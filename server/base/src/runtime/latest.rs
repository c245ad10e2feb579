//! A value that tasks can wait on, like tokio's `watch` channel. The difference is the order of the wakes: tokio wakes
//! its receivers in random order, this channel wakes them in the order in which they began to wait.
//! A simulated cluster needs this, because each run of a seed must wake the same tasks in the same order.
//!
//! A receiver keeps its place among the waiting ones until the next change, also if its wait is cancelled. So a busy task
//! that waits for a rare change beside its work pays almost nothing for that.
//!
//! Invariants:
//! - No receiver misses a change. A sender counts the change before it wakes the receivers, and a receiver begins to
//!   listen before it checks the count.
//! - The value and its version belong together: both change under the value's lock.
//! - A borrowed value blocks senders. Never hold it across an await, and never borrow twice.
//! - A task that polls a closed channel in a loop lets other tasks run in between, as with tokio's channels.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker, ready};

use futures::Stream;
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use tokio::task::coop::poll_proceed;

/// A borrowed value.
#[derive(Debug)]
pub struct Ref<'a, T>(RwLockReadGuard<'a, T>);

/// No sender is left, so the value cannot change any more.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("no sender is left, so the value cannot change")]
pub struct Closed;

#[derive(Debug)]
pub struct Sender<T>(Arc<Channel<T>>);

/// Reads the value, and waits for versions that it has not seen.
#[derive(Debug)]
pub struct Receiver<T> {
    channel: Arc<Channel<T>>,
    seen: u64,
    /// Its last place among the waiting receivers, and the waker that it has left there.
    place: Option<(u64, Waker)>,
}

#[derive(Debug)]
struct Channel<T> {
    value: RwLock<T>,
    /// The number of changes.
    version: AtomicU64,
    senders: AtomicUsize,
    waiting: WaitingReceivers,
}

#[derive(Debug, Default)]
struct WaitingReceivers {
    /// The next free place, and the wakers by their places.
    wakers: Mutex<(u64, BTreeMap<u64, Waker>)>,
    /// The wakers of all lower places were taken. It changes only under the lock.
    woken_below: AtomicU64,
}

/// A channel that holds `value`. The receiver counts it as seen.
pub fn channel<T>(value: T) -> (Sender<T>, Receiver<T>) {
    let sender = Sender::new(value);
    let receiver = sender.subscribe();
    (sender, receiver)
}

impl<T> Deref for Ref<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T> Sender<T> {
    /// A channel without receivers.
    pub fn new(value: T) -> Self {
        Self(Arc::new(Channel {
            value: RwLock::new(value),
            version: AtomicU64::new(0),
            senders: AtomicUsize::new(1),
            waiting: WaitingReceivers::default(),
        }))
    }

    /// A receiver that counts the current value as seen.
    pub fn subscribe(&self) -> Receiver<T> {
        // Without the lock, a change that is in progress could count as seen.
        let _value = self.0.value.read();
        Receiver { channel: Arc::clone(&self.0), seen: self.0.version(), place: None }
    }

    /// Replaces the value. Returns the old one.
    pub fn send_replace(&self, mut value: T) -> T {
        self.send_modify(|held| std::mem::swap(held, &mut value));
        value
    }

    /// Changes the value in place.
    pub fn send_modify(&self, modify: impl FnOnce(&mut T)) {
        self.send_if_modified(|value| {
            modify(value);
            true
        });
    }

    /// Changes the value in place. Receivers are woken only if `modify` returns true.
    pub fn send_if_modified(&self, modify: impl FnOnce(&mut T) -> bool) -> bool {
        let modified = {
            let mut value = self.0.value.write();
            let modified = modify(&mut value);
            if modified {
                self.0.version.fetch_add(1, Ordering::Release);
            }
            modified
        };
        if modified {
            self.0.waiting.wake_all();
        }
        modified
    }

    pub fn borrow(&self) -> Ref<'_, T> {
        Ref(self.0.value.read())
    }
}

impl<T: Default> Default for Sender<T> {
    fn default() -> Self {
        Self::new(T::default())
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.senders.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(&self.0))
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        if self.0.senders.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.0.waiting.wake_all();
        }
    }
}

impl<T> Receiver<T> {
    /// The current value. It does not count as seen.
    pub fn borrow(&self) -> Ref<'_, T> {
        Ref(self.channel.value.read())
    }

    /// The current value. It counts as seen.
    pub fn borrow_and_update(&mut self) -> Ref<'_, T> {
        let value = self.channel.value.read();
        self.seen = self.channel.version();
        Ref(value)
    }

    /// Waits until there is a value that was not seen, and counts it as seen. Safe to cancel.
    pub async fn changed(&mut self) -> Result<(), Closed> {
        poll_fn(|context| self.channel.poll_changed(&mut self.seen, &mut self.place, context)).await
    }

    /// Waits until `wanted` accepts the value. All values until then count as seen. Safe to cancel.
    pub async fn wait_for(&mut self, mut wanted: impl FnMut(&T) -> bool) -> Result<Ref<'_, T>, Closed> {
        loop {
            {
                let value = self.channel.value.read();
                self.seen = self.channel.version();
                if wanted(&value) {
                    return Ok(Ref(value));
                }
            }
            poll_fn(|context| self.channel.poll_changed(&mut self.seen, &mut self.place, context)).await?;
        }
    }

    /// The values that were not seen yet. A value that is replaced before the stream is polled is skipped.
    pub fn into_changes(self) -> impl Stream<Item = T> + Send + Sync + use<T>
    where
        T: Clone + Send + Sync + 'static,
    {
        futures::stream::unfold(self, async |mut receiver| {
            receiver.changed().await.ok()?;
            let value = receiver.borrow_and_update().clone();
            Some((value, receiver))
        })
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        Self { channel: Arc::clone(&self.channel), seen: self.seen, place: None }
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.place.take().inspect(|(place, _)| self.channel.waiting.leave(*place));
    }
}

impl<T> Channel<T> {
    fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    fn poll_changed(
        &self,
        seen: &mut u64,
        place: &mut Option<(u64, Waker)>,
        context: &mut Context<'_>,
    ) -> Poll<Result<(), Closed>> {
        let listens =
            place.as_ref().is_some_and(|(place, waker)| self.waiting.has(*place) && waker.will_wake(context.waker()));
        let has_news = || self.senders.load(Ordering::Acquire) == 0 || self.version() != *seen;
        if !listens && !has_news() {
            place.take().inspect(|(place, _)| self.waiting.leave(*place));
            *place = Some((self.waiting.enter(context.waker().clone()), context.waker().clone()));
        }
        if !has_news() {
            return Poll::Pending;
        }
        ready!(poll_proceed(context)).made_progress();
        let version = self.version();
        Poll::Ready(if std::mem::replace(seen, version) == version { Err(Closed) } else { Ok(()) })
    }
}

/// Wakers are woken and dropped outside the lock, because that may drop a receiver.
impl WaitingReceivers {
    fn has(&self, place: u64) -> bool {
        place >= self.woken_below.load(Ordering::Acquire)
    }

    fn enter(&self, waker: Waker) -> u64 {
        let (next, wakers) = &mut *self.wakers.lock();
        wakers.insert(*next, waker);
        std::mem::replace(next, *next + 1)
    }

    fn leave(&self, place: u64) {
        let waker = self.has(place).then(|| self.wakers.lock().1.remove(&place));
        drop(waker);
    }

    fn wake_all(&self) {
        let mut waiting = self.wakers.lock();
        if !waiting.1.is_empty() {
            self.woken_below.store(waiting.0, Ordering::Release);
            let wakers = std::mem::take(&mut waiting.1);
            drop(waiting);
            wakers.into_values().for_each(Waker::wake);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::{FutureExt as _, StreamExt as _};
    use parking_lot::Mutex;

    use super::*;

    #[tokio::test]
    async fn who_is_answered_at_once_again_and_again_lets_others_run() {
        let (sender, mut receiver) = channel(0);
        drop(sender);
        let asked = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&asked);
        let asking = tokio::spawn(async move {
            while counter.fetch_add(1, Ordering::Relaxed) < 1_000_000 {
                assert_eq!(receiver.changed().await, Err(Closed));
            }
        });
        tokio::task::yield_now().await;
        assert!((1..1_000_000).contains(&asked.load(Ordering::Relaxed)), "it ran, but not to its end");
        asking.abort();
    }

    #[tokio::test]
    async fn receivers_are_woken_in_the_order_in_which_they_began_to_wait() {
        let (sender, receiver) = channel(0);
        let order = Arc::new(Mutex::new(Vec::new()));
        for waiter in 0..50 {
            let (mut receiver, order) = (receiver.clone(), Arc::clone(&order));
            tokio::spawn(async move {
                receiver.changed().await.unwrap();
                order.lock().push(waiter);
            });
        }
        tokio::task::yield_now().await;
        sender.send_replace(1);
        while order.lock().len() < 50 {
            tokio::task::yield_now().await;
        }
        assert_eq!(*order.lock(), (0..50).collect::<Vec<_>>());
    }

    #[tokio::test]
    async fn a_change_is_seen_once_and_replaced_values_are_skipped() {
        let (sender, mut receiver) = channel(0);
        assert_eq!(receiver.changed().now_or_never(), None, "the first value is seen");
        sender.send_replace(1);
        assert_eq!(sender.send_replace(2), 1);
        receiver.changed().await.unwrap();
        assert_eq!(*receiver.borrow_and_update(), 2);
        assert_eq!(receiver.changed().now_or_never(), None);
        assert!(!sender.send_if_modified(|_| false));
        assert_eq!(receiver.changed().now_or_never(), None);
        assert_eq!(
            *receiver.wait_for(|value| *value == 2).await.unwrap(),
            2,
            "a value that was already seen may be the wanted one"
        );
        assert!(receiver.wait_for(|value| *value == 3).now_or_never().is_none());
        assert_eq!(sender.subscribe().changed().now_or_never(), None);
    }

    #[tokio::test]
    async fn receivers_see_the_last_value_before_the_end_of_the_senders() {
        let (sender, mut receiver) = channel(0);
        let other = sender.clone();
        drop(sender);
        let waiting = tokio::spawn({
            let mut receiver = receiver.clone();
            async move { receiver.wait_for(|value| *value == 9).await.map(|value| *value) }
        });
        tokio::task::yield_now().await;
        other.send_replace(1);
        drop(other);
        assert_eq!(waiting.await.unwrap(), Err(Closed));
        assert_eq!(receiver.changed().await, Ok(()));
        assert_eq!(receiver.changed().await, Err(Closed));
    }

    #[tokio::test]
    async fn a_receiver_leaves_one_waker_behind_and_only_while_it_lives() {
        let (sender, mut receiver) = channel(0);
        let wakers = || sender.0.waiting.wakers.lock().1.len();
        assert_eq!(receiver.changed().now_or_never(), None);
        assert!(futures::poll!(std::pin::pin!(receiver.changed())).is_pending());
        assert_eq!(sender.subscribe().changed().now_or_never(), None);
        assert_eq!(wakers(), 1);
        let moved = tokio::spawn(async move { receiver.changed().await });
        tokio::task::yield_now().await;
        sender.send_replace(1);
        assert_eq!((moved.await.unwrap(), wakers()), (Ok(()), 0));
    }

    #[tokio::test]
    async fn a_stream_of_changes_ends_with_its_senders() {
        let (sender, receiver) = channel(0);
        let mut changes = std::pin::pin!(receiver.into_changes());
        sender.send_replace(1);
        sender.send_replace(2);
        assert_eq!(changes.next().await, Some(2));
        drop(sender);
        assert_eq!(changes.next().await, None);
    }

    /// Receivers on several threads wait while another thread changes the value.
    #[tokio::test(flavor = "multi_thread")]
    async fn no_change_is_missed_between_threads() {
        let (sender, receiver) = channel(0_u64);
        let waiters: Vec<_> = (0..4)
            .map(|_| {
                let mut receiver = receiver.clone();
                tokio::spawn(async move { receiver.wait_for(|value| *value == 20_000).await.map(drop) })
            })
            .collect();
        let other = sender.clone();
        let writer = std::thread::spawn(move || (1..=20_000).for_each(|value| _ = other.send_replace(value)));
        let all = futures::future::join_all(waiters);
        assert!(tokio::time::timeout(Duration::from_mins(1), all).await.is_ok(), "a receiver missed the last change");
        writer.join().unwrap();
    }
}
