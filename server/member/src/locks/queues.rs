//! The queues in which calls wait at this member. Each has one follower, which all waiting calls share.
//!
//! Invariants:
//! - A queue has a follower as long as a [`FollowedQueue`] of it exists.
//! - The number of requests on their way to a follower is bounded.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use quorate_base::error::RequestError;
use quorate_base::runtime::tasks::Task;
use quorate_proto::{Key, Revision};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};

use super::contender::{LockMode, Name, QueueKind};
use super::error::LockError;
use super::follower::Follower;
use super::handle::LockHandle;
use super::leaders::Leaders;
use super::recent_holds::RecentHolds;

/// Waiters on their way to one follower.
const WAITERS_MAX: usize = 64;

#[derive(Default)]
pub struct FollowedQueues {
    followed: Mutex<HashMap<(QueueKind, Name), Weak<FollowedQueue>>>,
    pub(super) cost: Mutex<Cost>,
    pub(super) recent_holds: RecentHolds,
}

/// What locks and elections have cost this member since its start.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Cost {
    /// Changes that followers received from their watches.
    pub events: u64,
    /// Messages to waiting calls.
    pub wakes: u64,
    /// Read barriers before a hold was reported.
    pub barriers: u64,
    pub reads: u64,
}

/// A queue that is followed as long as this exists.
pub struct FollowedQueue {
    waiters: mpsc::Sender<Waiter>,
    /// The leaders, if the queue is an election's.
    pub leaders: Arc<Leaders>,
    handle: LockHandle,
}

/// A call that waits until its contender holds.
#[derive(Debug)]
pub struct Waiter {
    pub key: Key,
    /// The revision at which the call wrote its contender. Older changes of the key do not concern it.
    pub written: Revision,
    pub mode: LockMode,
    /// It is known whether the contender fits into the queue.
    pub is_checked: bool,
    pub answer: oneshot::Sender<Result<Revision, WaitError>>,
}

/// Why a wait ended without a hold, and what to do with the contender.
#[derive(Debug)]
pub enum WaitError {
    Withdraw(LockError),
    Keep(LockError),
}

impl From<WaitError> for LockError {
    fn from(error: WaitError) -> Self {
        match error {
            WaitError::Withdraw(error) => error,
            WaitError::Keep(error) => error.with_contender_left(),
        }
    }
}

impl From<RequestError> for WaitError {
    fn from(error: RequestError) -> Self {
        match error {
            // The client has lost its right, so it cannot ask again.
            RequestError::Rejected(_) => Self::Withdraw(error.into()),
            error => Self::Keep(error.into()),
        }
    }
}

impl FollowedQueues {
    /// Follows the queue of a lock or election, or joins those who follow it already.
    pub fn follow(&self, handle: &LockHandle) -> Arc<FollowedQueue> {
        let mut followed = self.followed.lock();
        let name = (handle.kind, handle.name.clone());
        if let Some(queue) = followed.get(&name).and_then(Weak::upgrade) {
            return queue;
        }
        let (waiters, received) = mpsc::channel(WAITERS_MAX);
        let leaders = Arc::new(Leaders::default());
        // All clients that wait share it, whatever their rights are.
        let task = Follower::new(handle.for_member(), received, Arc::clone(&leaders)).run();
        handle.call.member.tasks.spawn_until_stopped(Task::LockQueue, &Handle::current(), task);
        let queue = Arc::new(FollowedQueue { waiters, leaders, handle: handle.for_member() });
        followed.insert(name, Arc::downgrade(&queue));
        queue
    }

    /// Whether a call waits for this lock at this member. False for elections, because their observers follow too.
    pub(super) fn has_waiters(&self, handle: &LockHandle) -> bool {
        handle.kind == QueueKind::Lock && self.followed.lock().contains_key(&(handle.kind, handle.name.clone()))
    }

    pub fn len(&self) -> usize {
        self.followed.lock().len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn cost(&self) -> Cost {
        *self.cost.lock()
    }
}

impl FollowedQueue {
    /// Waits until the contender that was written at this revision holds. Returns the revision of its creation.
    pub(super) async fn wait(&self, key: &Key, written: Revision, mode: LockMode) -> Result<Revision, WaitError> {
        let (answer, answered) = oneshot::channel();
        let waiter = Waiter { key: key.clone(), written, mode, is_checked: false, answer };
        // The follower ends only with its member.
        let stopping = || WaitError::Keep(LockError::stopping());
        self.waiters.send(waiter).await.map_err(|_| stopping())?;
        answered.await.map_err(|_| stopping())?
    }
}

impl Drop for FollowedQueue {
    fn drop(&mut self) {
        let mut followed = self.handle.queues.followed.lock();
        let name = (self.handle.kind, self.handle.name.clone());
        // Another call may have started a new follower since the last reference to this queue went away.
        if followed.get(&name).is_some_and(|queue| queue.strong_count() == 0) {
            followed.remove(&name);
        }
    }
}
