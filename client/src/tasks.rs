//! All tasks of the client. Only this file spawns tasks.
//!
//! Invariants:
//! - Every task ends by itself or when its [`TaskGuard`] is dropped. A task does not keep its client alive.
//! - If a task ends early, its owner notices, and starts it again or reports an error.

use std::future::Future;

use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::client::ClientState;
use crate::error::{Error, Result};

/// A task of the client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Task {
    /// Sends and receives on the batch stream of an endpoint. Owner: the endpoint.
    BatchStream,
    /// Keeps leases alive. Owner: the client, while it has lease guards.
    LeaseKeeper,
    /// Revokes the lease of a dropped guard. Ends by itself.
    LeaseRevoke,
    /// Follows a subtree. Owner: the reflector.
    Reflector,
    /// Parses the changes of a subtree. Owner: the configuration.
    #[cfg(feature = "serde")]
    Configuration,
    /// Reports verdicts, and takes candidates. Owner: the reader.
    Reader,
    /// Writes changed copies to the disk. Ends by itself.
    CopyWriter,
    /// Asks for a quorum after a failure. Owner: the client, until a quorum answers.
    OutageProbe,
    /// Looks for the endpoint of the leader. Owner: the client.
    LeaderSearch,
    /// Watches the contender keys of held locks and leaderships. Owner: the client, while it holds some.
    HoldWatch,
    /// Releases a lock, or leaves its queue, after a guard or future was dropped. Ends by itself.
    Release,
    /// Follows the instances of a service. Owner: the live set.
    ServiceWatch,
    /// Keeps an instance registered. Owner: the registration.
    Registration,
    /// Makes one call of a health function. Owner: the task of the registration.
    Health,
    /// Removes the instance of a dropped registration. Ends by itself.
    Deregister,
    /// Closes the client. Ends by itself.
    Close,
    /// Shows that the runtime still runs. Owner: the client.
    Lifeline,
}

/// Ends its task when dropped.
#[derive(Debug)]
pub(crate) struct TaskGuard(JoinHandle<()>);

impl Drop for TaskGuard {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Runs `future` until it ends or the guard is dropped.
#[must_use]
pub(crate) fn spawn(runtime: &Handle, task: Task, future: impl Future<Output = ()> + Send + 'static) -> TaskGuard {
    TaskGuard(start(runtime, task, future))
}

/// Runs `future` until it ends.
pub(crate) fn spawn_detached(runtime: &Handle, task: Task, future: impl Future<Output = ()> + Send + 'static) {
    drop(start(runtime, task, future));
}

/// Runs `future` until it ends. [`Client::close`](crate::Client::close) waits for it.
pub(crate) fn spawn_cleanup(client: &ClientState, task: Task, future: impl Future<Output = ()> + Send + 'static) {
    let ticket = client.shutdown.begin_cleanup();
    spawn_detached(&client.runtime, task, async move {
        future.await;
        drop(ticket);
    });
}

/// Runs `future` until it ends, the guard is dropped or the client is closed.
#[must_use]
pub(crate) fn spawn_until_closed(
    client: &ClientState,
    task: Task,
    future: impl Future<Output = ()> + Send + 'static,
) -> TaskGuard {
    spawn(&client.runtime, task, futures::FutureExt::map(client.shutdown.until_closed(future), drop))
}

/// Ties a client to its runtime. It notices the end of that runtime, and dropping it ends the client's own thread.
pub(crate) struct Lifeline {
    /// The runtime owns the only receiver.
    alive: watch::Sender<()>,
}

impl Lifeline {
    /// Uses the runtime of the caller.
    pub(crate) fn of_caller() -> Result<(Self, Handle)> {
        let runtime = Handle::try_current().map_err(|_| {
            Error::invalid("a client needs a tokio runtime; call this from async code, or use connect_blocking()")
        })?;
        let (lifeline, until_dropped) = Self::new();
        spawn_detached(&runtime, Task::Lifeline, until_dropped);
        Ok((lifeline, runtime))
    }

    /// Starts a runtime on a new thread.
    pub(crate) fn of_new_thread() -> Result<(Self, Handle)> {
        let failed = |error| Error::invalid(format!("the thread of the client cannot start: {error}"));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(failed)?;
        let ((lifeline, until_dropped), handle) = (Self::new(), runtime.handle().clone());
        let thread = std::thread::Builder::new().name("quorate".to_owned());
        thread.spawn(move || runtime.block_on(until_dropped)).map_err(failed)?;
        Ok((lifeline, handle))
    }

    fn new() -> (Self, impl Future<Output = ()>) {
        let (alive, mut receiver) = watch::channel(());
        (Self { alive }, async move { while receiver.changed().await.is_ok() {} })
    }

    pub(crate) fn has_runtime_ended(&self) -> bool {
        self.alive.is_closed()
    }

    pub(crate) async fn runtime_ended(&self) {
        self.alive.closed().await;
    }
}

fn start(runtime: &Handle, task: Task, future: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    runtime.spawn(async move {
        future.await;
        tracing::trace!(?task, "ended");
    })
}
