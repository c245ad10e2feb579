//! A watch as the hub knows it: the keys that it watches, and the positions of its pending changes in the window.
//!
//! Invariants:
//! - The session has taken every matching change before `next`. All pending changes are at or after it.
//! - At most [`PENDING_MAX`] changes are pending. After more, the watch reads history again.
//! - The watch is in its mailbox at most once.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::Arc;
use std::task::Waker;

use futures::task::AtomicWaker;
use parking_lot::Mutex;
use quorate_proto::Revision;

use super::interest::Interest;
use super::window::Published;
use crate::watch::wake_batcher::WakeBatcher;

/// The pending changes of one watch: 64 KiB of positions.
pub const PENDING_MAX: usize = 4096;

/// The position of a change in the window.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WindowPosition {
    pub revision: Revision,
    pub change: u32,
}

/// The changes that the session has not taken yet.
#[derive(Debug)]
pub struct PendingChanges {
    pub pending: VecDeque<WindowPosition>,
    /// The first revision that the session has not taken.
    pub next: Revision,
    /// The watch is in the hub's index. Otherwise it reads history.
    pub live: bool,
    pub in_mailbox: bool,
}

#[derive(Debug)]
pub struct Watcher {
    id: u64,
    tag: u64,
    interest: Interest,
    /// The member itself watches, not a client.
    pub is_internal: bool,
    mailbox: Arc<Mailbox>,
    queue: Mutex<PendingChanges>,
}

impl Watcher {
    /// The `id` is unique in the hub, the `tag` in the session.
    pub fn new(id: u64, tag: u64, interest: Interest, mailbox: Arc<Mailbox>) -> Self {
        let queue = PendingChanges { pending: VecDeque::new(), next: Revision::ZERO, live: false, in_mailbox: false };
        Self { id, tag, interest, is_internal: false, mailbox, queue: Mutex::new(queue) }
    }

    pub fn id(&self) -> u64 {
        self.id
    }

    pub fn interest(&self) -> &Interest {
        &self.interest
    }

    pub fn client(&self) -> Option<(IpAddr, &'static str)> {
        self.mailbox.client
    }

    /// Locks the queue. Only the hub calls this, and never takes its own lock afterwards.
    pub fn queue(&self) -> parking_lot::MutexGuard<'_, PendingChanges> {
        self.queue.lock()
    }

    /// Asks the session to take the changes of this watch.
    pub fn wake(&self, queue: &mut PendingChanges) {
        if !queue.in_mailbox {
            queue.in_mailbox = true;
            self.mailbox.put(self.tag);
        }
    }

    /// Adds the matching changes of a revision. False: the watch must read history.
    pub fn offer_revision(&self, item: &Published) -> bool {
        let offer = |change: u32| {
            !self.interest.wants(&item.changes[change as usize])
                || self.offer(WindowPosition { revision: item.revision, change })
        };
        if !item.is_indexed() {
            return (0..).take(item.changes.len()).all(offer);
        }
        if let Some(near) = item.near(&self.interest.scope, PENDING_MAX) {
            return near.into_iter().all(offer);
        }
        let mut queue = self.queue();
        if item.revision >= queue.next {
            queue.fall_behind(item.revision);
            self.wake(&mut queue);
        }
        queue.live
    }

    /// Adds a matching change. False: too many are pending, and the watch must read history.
    pub fn offer(&self, position: WindowPosition) -> bool {
        let mut queue = self.queue();
        if !queue.live || position.revision < queue.next {
            return true;
        }
        if let Some(last) = queue.pending.back() {
            assert!(
                (last.revision, last.change) < (position.revision, position.change),
                "changes are offered in order, once"
            );
        }
        let fits = queue.pending.len() < PENDING_MAX;
        if fits {
            queue.pending.push_back(position);
        } else {
            queue.fall_behind(position.revision);
        }
        self.wake(&mut queue);
        fits
    }
}

impl PendingChanges {
    /// Sends the watch back to history, from its first pending change. If none is pending, from `unseen`.
    pub fn fall_behind(&mut self, unseen: Revision) {
        let first = self.pending.front().map_or(unseen, |position| position.revision);
        self.next = self.next.max(first);
        self.pending.clear();
        self.live = false;
    }
}

/// The tags of the watches of one session that have something for it.
///
/// The session registers its waker when it has found the mailbox empty. The next tag wakes it, through the wake batcher of
/// its runtime if it has one.
#[derive(Debug, Default)]
pub struct Mailbox {
    tags: Mutex<VecDeque<u64>>,
    wake_batcher: Option<Arc<WakeBatcher>>,
    session: AtomicWaker,
    /// The address of the session's client, and the name of its API.
    client: Option<(IpAddr, &'static str)>,
}

impl Mailbox {
    pub fn woken_by(wake_batcher: Option<Arc<WakeBatcher>>, client: Option<(IpAddr, &'static str)>) -> Self {
        Self { wake_batcher, client, ..Self::default() }
    }

    /// Adds a watch at the end.
    pub fn put(&self, tag: u64) {
        self.tags.lock().push_back(tag);
        // After the first tag there is no waker until the session has found the mailbox empty again.
        match (self.session.take(), &self.wake_batcher) {
            (Some(waker), Some(wake_batcher)) => wake_batcher.add(waker),
            (Some(waker), None) => waker.wake(),
            (None, _) => {}
        }
    }

    /// The first watch, if any.
    pub fn pop(&self) -> Option<u64> {
        self.tags.lock().pop_front()
    }

    /// From now on, the mailbox wakes this task. Call [`Self::pop`] once more before waiting.
    pub fn wakes(&self, task: &Waker) {
        self.session.register(task);
    }
}
