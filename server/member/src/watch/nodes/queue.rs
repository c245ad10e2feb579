//! The notices that wait for one connection. The apply thread adds them, and the connection's task takes them.
//!
//! Invariants:
//! - Notices leave in the order of the log.
//! - The queue is bounded by bytes. When it overflows, it drops all notices and ends.
//! - No notice is added after the end, and the end is reported for ever.

use std::collections::VecDeque;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_state::nodes::AccessList;
use tokio::sync::Notify;

use crate::Position;

/// The end of one session may delete 100 000 watched nodes. Their 200 000 notices count about 35 MiB.
pub(super) const QUEUE_BYTES_MAX: usize = 64 << 20;
/// An empty queue keeps room for this many notices.
const KEPT_NOTICES: usize = 64;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodeNotice {
    Event {
        at: Position,
        /// The whole key of the node, or `/`.
        path: Bytes,
        change: NodeChange,
        /// The list that the node had at the change.
        access: AccessList,
    },
    /// Rights may have ended, or a subtree has moved. Check the watches before the next event is sent.
    AccountsChanged,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeChange {
    Created,
    Deleted,
    Changed,
    /// A direct child was created or deleted. This follows the event of the child.
    ChildrenChanged,
}

/// Why a connection gets no more notices. It must close, so that its client catches up by reading.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NodeWatchEnd {
    #[error("the client reads its events too slowly")]
    Overflow,
    #[error("this member has installed a snapshot, so it has missed changes")]
    SnapshotInstalled,
    #[error("the lease of the session has ended")]
    LeaseEnded,
    #[error("another connection has claimed the session")]
    OtherHolder,
    #[error("the API token has expired")]
    CredentialsEnded,
}

pub(crate) struct NoticeQueue {
    waiting: Mutex<WaitingNotices>,
    bytes_max: usize,
    wake: Notify,
}

#[derive(Default)]
struct WaitingNotices {
    notices: VecDeque<(Position, NodeNotice)>,
    bytes: usize,
    /// It comes after all notices.
    end: Option<(Position, NodeWatchEnd)>,
}

impl NoticeQueue {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { waiting: Mutex::default(), bytes_max, wake: Notify::new() }
    }

    pub(super) fn push(&self, at: Position, notice: NodeNotice) {
        let mut waiting = self.waiting.lock();
        let is_repeated = notice == NodeNotice::AccountsChanged
            && waiting.notices.back().is_some_and(|(_, last)| *last == NodeNotice::AccountsChanged);
        if waiting.end.is_some() || is_repeated {
            return;
        }
        waiting.bytes += bytes_of(&notice);
        if waiting.bytes > self.bytes_max {
            drop(waiting);
            return self.end_now(NodeWatchEnd::Overflow);
        }
        waiting.notices.push_back((at, notice));
        if waiting.notices.len() == 1 {
            drop(waiting);
            self.wake.notify_one();
        }
    }

    /// Ends the queue behind its notices.
    pub(super) fn end_at(&self, at: Position, end: NodeWatchEnd) {
        self.waiting.lock().end.get_or_insert((at, end));
        self.wake.notify_one();
    }

    /// Ends the queue before any position, and drops its notices.
    pub(crate) fn end_now(&self, end: NodeWatchEnd) {
        *self.waiting.lock() = WaitingNotices { end: Some((Position::default(), end)), ..WaitingNotices::default() };
        self.wake.notify_one();
    }

    pub(crate) fn next_up_to(&self, last: Position) -> Result<Option<NodeNotice>, NodeWatchEnd> {
        let mut waiting = self.waiting.lock();
        match (waiting.notices.front(), waiting.end) {
            (Some((at, _)), _) if last.includes(*at) => {}
            (None, Some((at, end))) if last.includes(at) => return Err(end),
            _ => return Ok(None),
        }
        let notice = waiting.notices.pop_front().map(|(_, notice)| notice);
        waiting.bytes -= notice.as_ref().map_or(0, bytes_of);
        if waiting.notices.is_empty() {
            waiting.notices.shrink_to(KEPT_NOTICES);
        }
        Ok(notice)
    }

    /// Completes when the queue has a notice, or has ended. Safe to cancel.
    pub(crate) async fn ready(&self) {
        while self.is_idle() {
            self.wake.notified().await;
        }
    }

    fn is_idle(&self) -> bool {
        let waiting = self.waiting.lock();
        waiting.notices.is_empty() && waiting.end.is_none()
    }
}

fn bytes_of(notice: &NodeNotice) -> usize {
    let mut bytes = size_of::<(Position, NodeNotice)>();
    if let NodeNotice::Event { path, access, .. } = notice {
        let entries = access.entries().iter().filter(|_| !access.is_open());
        bytes += path.len() + entries.map(|entry| size_of_val(entry) + entry.id.len()).sum::<usize>();
    }
    bytes
}
