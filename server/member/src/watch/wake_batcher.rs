//! Wakes the watch streams and the waiting calls of a client runtime from within that runtime.
//!
//! A change is published on the apply thread. To wake a task of another runtime from there costs a system call. So the
//! apply thread puts the wakers into a list and wakes one task of that runtime, the wake batcher, which wakes the
//! others. All of them then have their messages ready before their connections write.
//!
//! Invariants:
//! - The wake batcher is woken when the first waker comes into the empty list.
//! - No wake is lost when the member stops: from then on, wakers are not put into the list but woken at once.

use std::collections::HashMap;
use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};

use futures::task::AtomicWaker;
use parking_lot::Mutex;
use quorate_base::runtime::tasks::{Task, Tasks};
use tokio::runtime::Handle;
use tokio::sync::Notify;

/// The wake batchers of a member, one for each client runtime.
#[derive(Default)]
pub struct WakeBatchers(Mutex<HashMap<tokio::runtime::Id, Arc<WakeBatcher>>>);

impl WakeBatchers {
    /// The wake batcher of the caller's runtime. The first call starts it.
    pub fn here(&self, tasks: &Tasks) -> Arc<WakeBatcher> {
        let runtime = Handle::current();
        let mut wake_batchers = self.0.lock();
        let wake_batcher = wake_batchers.entry(runtime.id()).or_insert_with(|| {
            let wake_batcher = Arc::new(WakeBatcher::default());
            tasks.spawn(Task::WakeBatcher, &runtime, Arc::clone(&wake_batcher).run(tasks.clone()));
            wake_batcher
        });
        Arc::clone(wake_batcher)
    }

    /// Waits for an answer that another thread gives to many callers at once.
    pub fn wait<'a, F: Future>(
        &self,
        tasks: &Tasks,
        mut answer: Pin<&'a mut F>,
    ) -> impl Future<Output = F::Output> + use<'a, F> {
        let relay = Arc::new(WakeRelay { caller: AtomicWaker::new(), wake_batcher: self.here(tasks) });
        let waker = Waker::from(Arc::clone(&relay));
        poll_fn(move |context| {
            relay.caller.register(context.waker());
            answer.as_mut().poll(&mut Context::from_waker(&waker))
        })
    }
}

struct WakeRelay {
    caller: AtomicWaker,
    wake_batcher: Arc<WakeBatcher>,
}

impl Wake for WakeRelay {
    fn wake(self: Arc<Self>) {
        if let Some(caller) = self.caller.take() {
            self.wake_batcher.add(caller);
        }
    }
}

/// The wake batcher of one runtime.
#[derive(Debug, Default)]
pub struct WakeBatcher {
    list: Mutex<List>,
    notify: Notify,
}

#[derive(Debug, Default)]
struct List {
    wakers: Vec<Waker>,
    /// The member stops, and the wake batcher has ended.
    ended: bool,
}

impl WakeBatcher {
    /// Has a task of this runtime woken.
    pub fn add(&self, waker: Waker) {
        let mut list = self.list.lock();
        if list.ended {
            drop(list);
            return waker.wake();
        }
        list.wakers.push(waker);
        let is_first = list.wakers.len() == 1;
        drop(list);
        if is_first {
            self.notify.notify_one();
        }
    }

    async fn run(self: Arc<Self>, tasks: Tasks) -> Result<(), Infallible> {
        let mut stopped = std::pin::pin!(tasks.stopped());
        loop {
            let ended = tokio::select! {
                biased;
                () = &mut stopped => true,
                () = self.notify.notified() => false,
            };
            let wakers = {
                let mut list = self.list.lock();
                list.ended = ended;
                std::mem::take(&mut list.wakers)
            };
            wakers.into_iter().for_each(Waker::wake);
            if ended {
                return Ok(());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::Poll;
    use std::time::Duration;

    use super::*;
    use crate::watch::Mailbox;

    #[tokio::test]
    async fn a_session_is_woken_each_time_its_empty_mailbox_fills() {
        let (tasks, wake_batchers) = (Tasks::default(), WakeBatchers::default());
        let mailbox = Arc::new(Mailbox::woken_by(Some(wake_batchers.here(&tasks)), None));
        assert!(Arc::ptr_eq(&wake_batchers.here(&tasks), &wake_batchers.here(&tasks)), "one for each runtime");
        for round in 0..3 {
            let other = Arc::clone(&mailbox);
            std::thread::spawn(move || [1, 2, 3].map(|tag| other.put(tag))).join().unwrap();
            let mut tags = Vec::new();
            let filled = poll_fn(|cx| {
                mailbox.wakes(cx.waker());
                while let Some(tag) = mailbox.pop() {
                    tags.push(tag);
                }
                if tags.len() < 3 { Poll::Pending } else { Poll::Ready(()) }
            });
            assert!(tokio::time::timeout(Duration::from_secs(10), filled).await.is_ok(), "round {round}");
            assert_eq!(tags, [1, 2, 3]);
        }
        tasks.stop();
        tasks.ended().await;
    }
}
