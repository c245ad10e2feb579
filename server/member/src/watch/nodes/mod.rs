//! The index from the paths of nodes to the connections that watch them.
//!
//! Watches of keys have no order among each other. Here, all notices of a connection share one queue, so its door can
//! order them with its replies.
//!
//! Invariants:
//! - A connection gets one event for each change and path, however many of its entries match.
//! - The event of a node comes before the `ChildrenChanged` of its parent. Recursive entries never get the latter.
//! - A change of accounts comes before all events of its log entry. The end of a lease comes after them.
//! - A change costs one lookup for each level of its path, and one step for each connection that matches.
//! - Lock order: the index, then a queue.
//!
//! Example: a connection has the entry `/a`, and the recursive entry `/`. When `/a/b` is created, it gets `Created` for
//! `/a/b`, then `ChildrenChanged` for `/a`. When `/a` is changed, it gets `Changed` once.

mod queue;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use quorate_proto::{ApiTokenId, LeaseId, Revision};
use quorate_state::apply::Applied;
use quorate_state::nodes::{AccessList, NodeEvent, NodeEventKind, PlacedReads};
use quorate_state::outcome::LeaseChange;
use tokio::sync::OnceCell;

use crate::Position;
pub use queue::{NodeChange, NodeNotice, NodeWatchEnd};
use queue::{NoticeQueue, QUEUE_BYTES_MAX};

/// Other threads get the lock after this many events, which take about a millisecond.
const EVENTS_PER_TURN: usize = 1_024;

/// Each member has one.
#[derive(Default)]
pub(crate) struct NodeIndex {
    tables: Mutex<Tables>,
    placed_reads: Arc<PlacedReads>,
    /// By log index.
    entry_waits: Mutex<BTreeMap<u64, Arc<OnceCell<()>>>>,
}

/// A connection is named by a number. Ordered maps keep a simulation repeatable.
#[derive(Default)]
struct Tables {
    last_id: u64,
    queues: BTreeMap<u64, Arc<NoticeQueue>>,
    exact: PathEntries,
    recursive: PathEntries,
    /// The holder that each connection is of its lease.
    holders: BTreeMap<(LeaseId, u64), u64>,
    /// When the API token of a connection expires, in ms since 1970.
    token_ends: BTreeMap<u64, (i64, ApiTokenId)>,
}

type PathEntries = BTreeSet<(Bytes, u64)>;

/// One connection in the index. Dropping it removes all its entries.
pub(crate) struct NodeWatcher {
    index: Arc<NodeIndex>,
    id: u64,
    queue: Arc<NoticeQueue>,
    /// The paths of its exact entries, and of its recursive ones.
    paths: [BTreeSet<Bytes>; 2],
    lease: Option<LeaseId>,
}

impl NodeIndex {
    /// The reads of the connections that wait for their place in the log.
    pub(crate) fn placed_reads(&self) -> Arc<PlacedReads> {
        Arc::clone(&self.placed_reads)
    }

    /// The wait that all connections share for a log entry. Forgets the waits for the entries before `next_index`.
    pub(crate) fn entry_wait(&self, log_index: u64, next_index: u64) -> Arc<OnceCell<()>> {
        let mut waits = self.entry_waits.lock();
        while let Some(applied) = waits.first_entry().filter(|first| *first.key() < next_index) {
            applied.remove();
        }
        Arc::clone(waits.entry(log_index).or_default())
    }

    pub(crate) fn watcher(self: Arc<Self>) -> NodeWatcher {
        self.bounded_watcher(QUEUE_BYTES_MAX)
    }

    fn bounded_watcher(self: Arc<Self>, bytes_max: usize) -> NodeWatcher {
        let queue = Arc::new(NoticeQueue::new(bytes_max));
        let id = {
            let mut tables = self.tables.lock();
            tables.last_id += 1;
            let id = tables.last_id;
            tables.queues.insert(id, Arc::clone(&queue));
            id
        };
        NodeWatcher { index: self, id, queue, paths: Default::default(), lease: None }
    }

    /// Makes each connection check its watches before it sends an event that is published later.
    pub(super) fn ask_for_checks(&self) {
        self.tables
            .lock()
            .queues
            .values()
            .for_each(|queue| queue.push(Position::default(), NodeNotice::AccountsChanged));
    }

    /// Queues the notices of one log entry.
    pub(crate) fn publish(&self, applied: &Applied) {
        if applied.node_events.is_empty() && applied.leases.is_empty() && applied.auth.is_none() {
            return;
        }
        let (mut tables, log_index) = (self.tables.lock(), applied.changes.log_index);
        if applied.auth.is_some() {
            let first = Position { log_index, revision: Revision::ZERO };
            tables.queues.values().for_each(|queue| queue.push(first, NodeNotice::AccountsChanged));
        }
        if !tables.exact.is_empty() || !tables.recursive.is_empty() {
            for events in applied.node_events.chunks(EVENTS_PER_TURN) {
                for event in events {
                    tables.publish_event(log_index, event);
                }
                // An entry that comes now gets only the later events. Its read sees all, because the store has them.
                MutexGuard::bump(&mut tables);
            }
        }
        let revision = applied.outcomes.iter().map(|outcome| outcome.revision).max().unwrap_or_default();
        for change in &applied.leases {
            tables.publish_lease(Position { log_index, revision }, *change);
        }
    }

    /// A snapshot has replaced the store, and its changes have no events.
    pub(crate) fn installed(&self) {
        self.tables.lock().queues.values().for_each(|queue| queue.end_now(NodeWatchEnd::SnapshotInstalled));
    }

    /// The path of each entry.
    pub(crate) fn watched(&self) -> Vec<Bytes> {
        let tables = self.tables.lock();
        tables.exact.iter().chain(&tables.recursive).map(|(path, _)| path.clone()).collect()
    }

    /// The first API token of a connection to expire, with that time in ms since 1970.
    pub(crate) fn first_token_end(&self) -> Option<(i64, ApiTokenId)> {
        self.tables.lock().token_ends.values().min_by_key(|(ends_ms, _)| *ends_ms).copied()
    }

    /// The entries of all connections.
    pub(crate) fn len(&self) -> usize {
        let tables = self.tables.lock();
        tables.exact.len() + tables.recursive.len()
    }
}

impl Tables {
    fn publish_event(&self, log_index: u64, event: &NodeEvent) {
        let (at, path) = (Position { log_index, revision: event.revision }, event.path.to_bytes());
        let mut matching: Vec<u64> = watchers_of(&self.exact, &path).collect();
        if !self.recursive.is_empty() {
            for above in std::iter::successors(Some(path.clone()), parent_of) {
                matching.extend(watchers_of(&self.recursive, &above));
            }
            matching.sort_unstable();
            matching.dedup();
        }
        let change = match event.kind {
            NodeEventKind::Created => NodeChange::Created,
            NodeEventKind::Deleted => NodeChange::Deleted,
            NodeEventKind::Changed => NodeChange::Changed,
        };
        self.push(matching, at, &path, change, &event.access.node);
        if let Some(parent) = parent_of(&path).filter(|_| change != NodeChange::Changed) {
            let watchers = watchers_of(&self.exact, &parent);
            self.push(watchers, at, &parent, NodeChange::ChildrenChanged, &event.access.parent);
        }
    }

    fn push(
        &self,
        ids: impl IntoIterator<Item = u64>,
        at: Position,
        path: &[u8],
        change: NodeChange,
        access: &AccessList,
    ) {
        // A copy, because the path of an event may keep its whole log entry in memory.
        let mut copy = None;
        for queue in ids.into_iter().filter_map(|id| self.queues.get(&id)) {
            let path = copy.get_or_insert_with(|| Bytes::copy_from_slice(path)).clone();
            queue.push(at, NodeNotice::Event { at, path, change, access: access.clone() });
        }
    }

    fn publish_lease(&self, at: Position, change: LeaseChange) {
        let (lease, newest, end) = match change {
            LeaseChange::Ended { lease } => (lease, u64::MAX, NodeWatchEnd::LeaseEnded),
            LeaseChange::Claimed { lease, holder } => (lease, holder, NodeWatchEnd::OtherHolder),
            LeaseChange::Granted { .. } | LeaseChange::Checkpointed { .. } => return,
        };
        let older = self.holders.range((lease, 0)..=(lease, u64::MAX)).filter(|(_, holder)| **holder < newest);
        for queue in older.filter_map(|((_, id), _)| self.queues.get(id)) {
            queue.end_at(at, end);
        }
    }

    fn entries(&mut self, recursive: bool) -> &mut PathEntries {
        if recursive { &mut self.recursive } else { &mut self.exact }
    }
}

fn watchers_of<'a>(entries: &'a PathEntries, path: &Bytes) -> impl Iterator<Item = u64> + use<'a> {
    entries.range((path.clone(), 0)..=(path.clone(), u64::MAX)).map(|(_, id)| *id)
}

/// `None` for `/`.
fn parent_of(path: &Bytes) -> Option<Bytes> {
    let slash = path.iter().rposition(|byte| *byte == b'/').filter(|_| path.len() > 1)?;
    Some(path.slice(..slash.max(1)))
}

impl NodeWatcher {
    pub(crate) fn contains(&self, path: &[u8], recursive: bool) -> bool {
        self.paths[usize::from(recursive)].contains(path)
    }

    pub(crate) fn add(&mut self, path: &[u8], recursive: bool) {
        let path = Bytes::copy_from_slice(path);
        self.paths[usize::from(recursive)].insert(path.clone());
        self.index.tables.lock().entries(recursive).insert((path, self.id));
    }

    /// False: there is no such entry.
    pub(crate) fn remove(&mut self, path: &[u8], recursive: bool) -> bool {
        let Some(path) = self.paths[usize::from(recursive)].take(path) else { return false };
        self.index.tables.lock().entries(recursive).remove(&(path, self.id))
    }

    pub(crate) fn follow(&mut self, lease: LeaseId, holder: u64) {
        let mut tables = self.index.tables.lock();
        if let Some(earlier) = self.lease.replace(lease) {
            tables.holders.remove(&(earlier, self.id));
        }
        tables.holders.insert((lease, self.id), holder);
    }

    pub(crate) fn set_token_end(&self, end: Option<(i64, ApiTokenId)>) {
        let mut tables = self.index.tables.lock();
        tables.token_ends.remove(&self.id);
        tables.token_ends.extend(end.map(|end| (self.id, end)));
    }

    pub(crate) fn paths(&self) -> impl Iterator<Item = &Bytes> {
        self.paths.iter().flatten()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.paths.iter().all(BTreeSet::is_empty)
    }

    pub(crate) fn queue(&self) -> &NoticeQueue {
        &self.queue
    }
}

impl Drop for NodeWatcher {
    fn drop(&mut self) {
        // One lock for each entry, so that a connection with a million entries does not hold up apply.
        for (paths, recursive) in std::mem::take(&mut self.paths).into_iter().zip([false, true]) {
            for path in paths {
                self.index.tables.lock().entries(recursive).remove(&(path, self.id));
            }
        }
        let mut tables = self.index.tables.lock();
        tables.queues.remove(&self.id);
        tables.token_ends.remove(&self.id);
        if let Some(lease) = self.lease {
            tables.holders.remove(&(lease, self.id));
        }
    }
}

#[cfg(test)]
mod tests;
