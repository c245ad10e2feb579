//! All tasks of the client. Only this file spawns tasks.
//!
//! Invariants:
//! - Every task ends by itself or when its [`TaskGuard`] is dropped. A task does not keep its client alive.
//! - If a task ends early, its owner notices, and starts it again or reports an error.

use std::future::Future;

use tokio::runtime::Handle;
use tokio::task::JoinHandle;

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
    /// Watches the contender keys of held locks and leaderships. Owner: the client, while it holds some.
    HoldWatch,
    /// Releases a lock, or leaves its queue, after a guard or future was dropped. Ends by itself.
    Release,
    /// Follows the instances of a service. Owner: the live set.
    ServiceWatch,
    /// Keeps an instance registered. Owner: the registration.
    Registration,
    /// Removes the instance of a dropped registration. Ends by itself.
    Deregister,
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

fn start(runtime: &Handle, task: Task, future: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    runtime.spawn(async move {
        future.await;
        tracing::trace!(?task, "ended");
    })
}
