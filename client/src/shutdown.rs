//! Closes a client in one order: deregister, drain, signal the holders, wait for their work, release.
//!
//! Invariants:
//! - Leases are renewed until the wait for the holders has ended.
//! - A lock whose work still runs is never released. It ends by its time to live.
//! - Each step has a time limit, so closing ends during an outage too.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use tokio::sync::SetOnce;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::claim;
use crate::client::Client;
use crate::error::{Error, Result};
use crate::tasks::{self, Task};

/// The limit of a step. By default, a call leaves a silent member after 2 s, and then needs time at another.
const STEP_WITHIN: Duration = Duration::from_secs(3);
/// The limit of a step after the cluster has not answered an earlier one.
const LATE_STEP_WITHIN: Duration = Duration::from_millis(500);

/// The steps of closing at which handles act.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Step {
    Deregister,
    /// Callers learn that the instances are gone.
    Drain,
    /// Locks and leaderships end.
    Release,
    /// Leases end.
    Revoke,
    /// Copies are written to disk.
    Flush,
}

type Action = Box<dyn FnOnce() -> BoxFuture<'static, ()> + Send>;

/// Closing waits until this is dropped.
pub(crate) type Ticket = watch::Receiver<()>;

/// The progress of closing, and the handles that take part.
#[derive(Default)]
pub(crate) struct Shutdown {
    /// No further instance is registered. All else still works, because the program serves until the drain has passed.
    pub(crate) leaving: SetOnce<()>,
    /// The holders must stop their work, and no further wait or work begins.
    pub(crate) signalled: SetOnce<()>,
    closed: SetOnce<()>,
    is_late: AtomicBool,
    actions: Mutex<BTreeMap<(Step, u64), Action>>,
    next_hook: AtomicU64,
    works: watch::Sender<()>,
    cleanups: watch::Sender<()>,
}

/// An action that runs when the client closes. Dropping the hook cancels it.
pub(crate) struct Hook {
    shutdown: Arc<Shutdown>,
    key: (Step, u64),
}

impl Drop for Hook {
    fn drop(&mut self) {
        // The action may own other hooks, so it is dropped after the mutex is free.
        let action = self.shutdown.actions.lock().remove(&self.key);
        drop(action);
    }
}

impl std::fmt::Debug for Hook {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Hook").field(&self.key).finish()
    }
}

impl Shutdown {
    /// Calls `action` at a step of closing. Its future is dropped at the limit of the step.
    #[must_use]
    pub(crate) fn on<F>(self: &Arc<Self>, step: Step, action: impl FnOnce() -> F + Send + 'static) -> Hook
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let key = (step, self.next_hook.fetch_add(1, Ordering::Relaxed));
        self.actions.lock().insert(key, Box::new(|| Box::pin(action())));
        Hook { shutdown: self.clone(), key }
    }

    pub(crate) fn is_closing(&self) -> bool {
        self.signalled.initialized()
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.initialized()
    }

    /// Runs `future` until the holders are signalled.
    pub(crate) async fn while_open<T>(&self, future: impl Future<Output = T>) -> Result<T> {
        unless(&self.signalled, future).await
    }

    /// Runs `future` until closing has ended.
    pub(crate) fn until_closed<F: Future>(
        self: &Arc<Self>,
        future: F,
    ) -> impl Future<Output = Result<F::Output>> + use<F> {
        // Without the box, each layer would store the future again.
        let (shutdown, future) = (self.clone(), Box::pin(future));
        async move { unless(&shutdown.closed, future).await }
    }

    /// Announces work under a lock. The ticket comes first, so that closing either sees the work or prevents it.
    pub(crate) fn begin_work(&self) -> Result<Ticket> {
        let ticket = self.works.subscribe();
        if self.is_closing() { Err(Error::Closed) } else { Ok(ticket) }
    }

    /// Announces a release or a removal that needs the cluster.
    pub(crate) fn begin_cleanup(&self) -> Ticket {
        self.cleanups.subscribe()
    }

    fn start(&self, step: Step) -> impl Future + use<> {
        let actions: Vec<_> = self.actions.lock().extract_if((step, 0)..=(step, u64::MAX), |_, _| true).collect();
        join_all(actions.into_iter().map(|(_, action)| action()))
    }

    async fn in_time(&self, calls: impl Future) {
        let limit = if self.is_late.load(Ordering::Relaxed) { LATE_STEP_WITHIN } else { STEP_WITHIN };
        self.is_late.store(timeout(limit, calls).await.is_err(), Ordering::Relaxed);
    }

    /// Waits for calls to the cluster, and for those that dropped guards and ended waits have started.
    async fn finish(&self, calls: impl Future) {
        let all = async {
            calls.await;
            self.cleanups.closed().await;
        };
        self.in_time(all).await;
    }
}

async fn unless<T>(event: &SetOnce<()>, future: impl Future<Output = T>) -> Result<T> {
    tokio::select! {
        biased;
        () = event.wait() => Err(Error::Closed),
        done = future => Ok(done),
    }
}

impl Client {
    /// Closes this client and all its clones. Call it before `main` returns: an ending runtime cancels the releases of
    /// dropped guards, and other programs must then wait for each time to live.
    ///
    /// 1. Instances are deregistered, and the longest [`drain`](crate::Register::drain) passes. Locks still work meanwhile.
    /// 2. Waits for locks end, and no further job starts. Guards report [`Lost::Closed`](crate::Lost::Closed). Their locks are
    ///    still held, so fenced writes still work.
    /// 3. The work of [`Lock::with`](crate::Lock::with), of jobs and of leaders is dropped, unless it is cooperative. The
    ///    client waits for its end, at most for [`shutdown_wait`](crate::ClientBuilder::shutdown_wait).
    /// 4. Locks are released and leases revoked. A lock whose work still runs ends by its time to live instead.
    ///
    /// Later calls fail with [`Error::Closed`]. An outage adds about 4 s. Closing goes on if this future is dropped.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) {
    /// client.close().await;
    /// # }
    /// ```
    pub async fn close(&self) {
        let state = self.state();
        claim::stop_awaiting_caller(self);
        if state.shutdown.leaving.set(()).is_ok() {
            tasks::spawn_detached(&state.runtime, Task::Close, self.clone().close_in_order());
        }
        // After the end of the runtime, no task is left to finish the steps.
        let _ = unless(&state.shutdown.closed, state.lifeline.runtime_ended()).await;
    }

    async fn close_in_order(self) {
        let shutdown = &self.state().shutdown;
        shutdown.in_time(shutdown.start(Step::Deregister)).await;
        shutdown.start(Step::Drain).await;
        let _ = shutdown.signalled.set(());
        // The next step finds each work that still runs.
        let _ = timeout(self.state().config.shutdown_wait, shutdown.works.closed()).await;
        shutdown.finish(shutdown.start(Step::Release)).await;
        shutdown.finish(shutdown.start(Step::Revoke)).await;
        let _ = timeout(STEP_WITHIN, shutdown.start(Step::Flush)).await;
        let _ = shutdown.closed.set(());
    }
}

#[cfg(test)]
mod tests;
