//! Follows one queue: it watches the keys below the name, and answers each waiting call when its contender holds.
//!
//! Invariants:
//! - The watch begins before the queue is read. Changes up to the revision of that read are skipped, so each change
//!   counts once.
//! - Each waiting call gets one answer.
//! - A change wakes only the calls whose contender it touches, and those whose contender comes to hold. Only a
//!   contender that turns into data wakes all calls.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::error::RequestError;
use quorate_proto::{Key, Revision};
use quorate_state::outcome::ChangeKind;
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::contender::QueueKind;
use super::error::LockError;
use super::handle::LockHandle;
use super::leaders::Leaders;
use super::queue::ContenderQueue;
use super::queues::{WaitError, Waiter};
use crate::Weight;
use crate::watch::{MatchedRevision, OnContactLoss, WatchNotice, WatchSpec};

/// The tag of the only watch of the session.
const TAG: u64 = 1;
/// The pause before a queue that could not be read is read again.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

pub struct Follower {
    handle: LockHandle,
    received: mpsc::Receiver<Waiter>,
    leaders: Arc<Leaders>,
    queue: ContenderQueue,
    /// The queue has all changes up to this revision.
    seen: Revision,
    waiters: HashMap<Key, Vec<Waiter>>,
}

/// The watch ended, or the store could not be read: the follower starts again with a new watch.
struct Restart;

impl From<RequestError> for Restart {
    fn from(error: RequestError) -> Self {
        tracing::info!(%error, "the queue of a lock could not be read; its follower starts again");
        Self
    }
}

impl Follower {
    pub fn new(handle: LockHandle, received: mpsc::Receiver<Waiter>, leaders: Arc<Leaders>) -> Self {
        let (queue, waiters) = (ContenderQueue::default(), HashMap::new());
        Self { handle, received, leaders, queue, seen: Revision::ZERO, waiters }
    }

    /// Runs until the last [`FollowedQueue`](super::queues::FollowedQueue) is dropped.
    pub async fn run(mut self) -> Result<(), std::convert::Infallible> {
        while let Err(Restart) = self.follow().await {
            if self.received.is_closed() {
                break;
            }
            self.leaders.forget();
            sleep(RETRY_PAUSE).await;
        }
        Ok(())
    }

    /// Follows the queue as long as one watch lasts.
    async fn follow(&mut self) -> Result<(), Restart> {
        let mut session = self.handle.call.session(OnContactLoss::Wait);
        if self.handle.kind == QueueKind::Lock {
            // The member's status does not count this watch as a user's. Elections are observed through theirs, so it
            // does.
            session = session.internal();
        }
        session.create(TAG, WatchSpec::new(self.handle.name.scope(), None));
        while !matches!(session.next().await, WatchNotice::Created { .. }) {}
        let view = self.handle.read_queue().await?;
        (self.queue, self.seen) = (view.queue, view.revision);
        self.note_leader().await?;
        let keys: Vec<Key> = self.waiters.keys().cloned().collect();
        for key in &keys {
            self.answer(key);
        }
        loop {
            tokio::select! {
                biased;
                notice = session.next() => match notice {
                    WatchNotice::Events { items, .. } => self.apply(&items).await?,
                    WatchNotice::Ended { .. } => return Err(Restart),
                    _ => {}
                },
                waiter = self.received.recv() => match waiter {
                    Some(waiter) => self.add(waiter),
                    None => return Ok(()),
                },
            }
        }
    }

    async fn apply(&mut self, items: &[MatchedRevision]) -> Result<(), Restart> {
        let seen = self.seen;
        for matched in items.iter().filter(|matched| matched.item.revision > seen) {
            self.handle.queues.cost.lock().events += matched.changes.len() as u64;
            let mut touched = Vec::with_capacity(matched.changes.len());
            for change in matched.matching() {
                let was_contender = self.queue.get(&change.key).is_some();
                match &change.kind {
                    ChangeKind::Put { meta, value } => self.handle.enter(&mut self.queue, &change.key, meta, value),
                    ChangeKind::Delete { .. } => self.queue.remove(&change.key),
                }
                if was_contender && self.queue.is_foreign(&change.key) {
                    touched.extend(self.waiters.keys().cloned());
                }
                touched.push(change.key.clone());
            }
            self.seen = matched.item.revision;
            touched.extend(self.queue.update_holders());
            for key in &touched {
                self.answer(key);
            }
            self.note_leader().await?;
        }
        Ok(())
    }

    fn add(&mut self, waiter: Waiter) {
        let key = waiter.key.clone();
        let waiters = self.waiters.entry(key.clone()).or_default();
        waiters.retain(|waiter| !waiter.answer.is_closed());
        waiters.push(waiter);
        self.answer(&key);
    }

    /// Answers the calls that wait with this contender, if their wait is over.
    fn answer(&mut self, key: &Key) {
        let Some(waiters) = self.waiters.remove(key) else { return };
        let mut waiting = Vec::new();
        for mut waiter in waiters {
            match self.result(&mut waiter) {
                None => waiting.push(waiter),
                Some(result) => {
                    self.handle.queues.cost.lock().wakes += 1;
                    // The call may have ended.
                    let _ = waiter.answer.send(result);
                }
            }
        }
        if !waiting.is_empty() {
            self.waiters.insert(key.clone(), waiting);
        }
    }

    /// The result of a wait, if it is over.
    fn result(&self, waiter: &mut Waiter) -> Option<Result<Revision, WaitError>> {
        let name = &self.handle.name;
        let foreign = || self.handle.foreign_conflict(&self.queue, &waiter.key).map(WaitError::Withdraw).map(Err);
        if self.queue.is_foreign(&waiter.key) {
            return foreign();
        }
        let Some(contender) = self.queue.get(&waiter.key) else {
            // The companion may still exist, so the call has something to withdraw.
            return (self.seen >= waiter.written).then(|| Err(WaitError::Withdraw(LockError::lost_position(name))));
        };
        if contender.modified < waiter.written {
            return None;
        }
        if contender.mode != waiter.mode {
            return Some(Err(WaitError::Keep(LockError::other_mode(name, contender.mode))));
        }
        if let Some(refusal) = foreign() {
            return Some(refusal);
        }
        // The permits of an earlier attempt were checked for that attempt.
        let is_new = contender.created == waiter.written;
        if !std::mem::replace(&mut waiter.is_checked, true)
            && is_new
            && let Some(error) = self.handle.conflict(&self.queue, &waiter.key, waiter.mode)
        {
            return Some(Err(WaitError::Withdraw(error)));
        }
        self.queue.holds(&waiter.key).then_some(Ok(contender.created))
    }

    /// Reports the leader to those who observe the election, if the leader or its value has changed.
    async fn note_leader(&self) -> Result<(), Restart> {
        if self.handle.kind != QueueKind::Election {
            return Ok(());
        }
        let first = self.queue.first();
        if !self.leaders.is_news(first.map(|first| (&first.key, first.modified))) {
            return Ok(());
        }
        let leader = match first {
            None => None,
            Some(first) => {
                let (key, at) = (first.key.clone(), self.seen);
                // If this revision is compacted, later values may be, too. The error then makes the follower start
                // again.
                self.handle.call.member.read_unchecked(Weight::Light, move |view| view.get(&key, Some(at))).await?
            }
        };
        self.leaders.note(self.seen, leader);
        Ok(())
    }
}
