//! The tree of a reflector, and the subscribers to its changes.
//!
//! Invariants:
//! - The tree changes and the change is published under one lock, so a subscriber misses and repeats nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_proto::{Revision, v1};
use tokio::sync::{broadcast, watch};

use super::{Tree, is_path};
use crate::error::Error;
use crate::staleness::Staleness;
use crate::types::KeyValue;
use crate::watch::{Event, EventKind, ProgressRequester, WatchEvents};

/// A slow subscriber may be this many transactions behind. After that it gets the whole tree instead.
const BEHIND_MAX: usize = 1024;

/// The id of a cluster, and the changes of one of its revisions. Only the first of a new cluster may have no events.
pub(super) type Published = (u64, Arc<WatchEvents>);

pub(super) struct Mirror {
    state: watch::Sender<MirrorState>,
    /// Cleared under the lock of `state`, so that an old tree never counts as fresh.
    pub(super) staleness: Arc<Staleness>,
}

pub(super) struct MirrorState {
    pub(super) tree: Tree,
    /// Set when the reflector has failed and will not continue.
    pub(super) failure: Option<Error>,
    /// How often the revisions started again, because the cluster was emptied or restored.
    pub(super) restarts: u32,
    /// How often the whole subtree was read again.
    pub(super) reloads: u64,
    /// `None` once the reflector has failed.
    listeners: Option<broadcast::Sender<Published>>,
    requester: ProgressRequester,
}

impl Mirror {
    pub(super) fn new(tree: Tree, requester: ProgressRequester, staleness: Arc<Staleness>) -> Self {
        let listeners = Some(broadcast::Sender::new(BEHIND_MAX));
        let state = MirrorState { tree, failure: None, restarts: 0, reloads: 0, listeners, requester };
        Self { state: watch::Sender::new(state), staleness }
    }

    pub(super) fn tree(&self) -> Tree {
        self.read(Tree::clone)
    }

    /// Reads under the lock. A change beside a snapshot would copy the whole tree.
    pub(super) fn read<T>(&self, read: impl FnOnce(&Tree) -> T) -> T {
        read(&self.state.borrow().tree)
    }

    pub(super) fn state(&self) -> watch::Receiver<MirrorState> {
        self.state.subscribe()
    }

    pub(super) fn request_progress(&self) {
        self.state.borrow().requester.request();
    }

    pub(super) fn failure(&self) -> Error {
        self.state.borrow().failure.clone().unwrap_or(Error::Closed)
    }

    /// The current tree, and a receiver of all later changes.
    pub(super) fn subscribe(&self) -> (Tree, broadcast::Receiver<Published>) {
        let state = self.state.borrow();
        let receiver = match &state.listeners {
            Some(listeners) => listeners.subscribe(),
            // The sender is dropped, so the receiver is closed at once.
            None => broadcast::Sender::new(1).subscribe(),
        };
        (state.tree.clone(), receiver)
    }

    /// Applies the changes of one revision, or a progress mark.
    pub(super) fn take(&self, mut changes: WatchEvents) {
        changes.events.retain(|event| is_path(&event.kv.key));
        self.state.send_modify(|state| {
            self.staleness.clear();
            state.tree.apply(&mut changes.events);
            state.tree.revision = state.tree.revision.max(changes.revision);
            state.publish(state.tree.cluster_id, changes);
        });
    }

    /// Replaces the tree after a new read, and publishes the difference. Progress is now requested from a new watch.
    pub(super) fn replace(&self, tree: Tree, requester: ProgressRequester) {
        self.state.send_modify(|state| {
            let events = difference(&state.tree.kvs, &tree.kvs, tree.revision);
            // After the cluster was emptied, the new revision may be lower.
            state.restarts += u32::from(tree.revision < state.tree.revision);
            state.reloads += 1;
            self.staleness.clear();
            state.requester = requester;
            state.publish(tree.cluster_id, WatchEvents { revision: tree.revision, events });
            state.tree = tree;
        });
    }

    /// The client is closed.
    pub(super) fn fail(&self, error: Error) {
        self.staleness.set(error.clone());
        self.state.send_modify(|state| (state.failure, state.listeners) = (Some(error), None));
    }
}

impl MirrorState {
    fn publish(&self, cluster_id: u64, changes: WatchEvents) {
        let is_news = !changes.events.is_empty() || cluster_id != self.tree.cluster_id;
        if let (true, Some(listeners)) = (is_news, &self.listeners) {
            // An error means that there are no subscribers.
            let _ = listeners.send((cluster_id, Arc::new(changes)));
        }
    }
}

/// The events that turn the old tree into the new one, in byte order.
fn difference(old: &BTreeMap<Bytes, KeyValue>, new: &BTreeMap<Bytes, KeyValue>, revision: Revision) -> Vec<Event> {
    let gone = old.values().filter(|kv| !new.contains_key(&kv.key)).map(|kv| Event {
        kind: EventKind::Delete,
        kv: v1::KeyValue { key: kv.key.clone(), mod_revision: revision.get(), ..Default::default() }.into(),
        previous: Some(kv.clone()),
        lease_ended: false,
    });
    let put = new.values().filter(|kv| old.get(&kv.key) != Some(*kv)).map(|kv| Event {
        kind: EventKind::Put,
        kv: kv.clone(),
        previous: old.get(&kv.key).cloned(),
        lease_ended: false,
    });
    let mut events: Vec<Event> = gone.chain(put).collect();
    events.sort_by(|a, b| a.kv.key.cmp(&b.kv.key));
    events
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kv(key: &'static str, mod_revision: i64) -> KeyValue {
        let wire = v1::KeyValue { key: key.into(), mod_revision, ..Default::default() };
        wire.into()
    }

    fn tree(kvs: &[KeyValue]) -> BTreeMap<Bytes, KeyValue> {
        kvs.iter().map(|kv| (kv.key.clone(), kv.clone())).collect()
    }

    #[test]
    fn the_difference_is_what_changed_with_what_was_there() {
        let old = tree(&[kv("/a", 2), kv("/b", 3), kv("/c", 4)]);
        let new = tree(&[kv("/a", 2), kv("/c", 9), kv("/d", 8)]);
        let events = difference(&old, &new, Revision(10));
        let shape: Vec<_> = events
            .iter()
            .map(|event| (event.kind, event.kv.key_text(), event.kv.mod_revision.get(), event.previous.is_some()))
            .collect();
        assert_eq!(
            shape,
            [
                (EventKind::Delete, "/b".into(), 10, true),
                (EventKind::Put, "/c".into(), 9, true),
                (EventKind::Put, "/d".into(), 8, false),
            ]
        );
    }

    #[tokio::test]
    async fn a_subscriber_gets_what_comes_after_its_tree() {
        let first = Tree { revision: Revision(5), cluster_id: 0, kvs: Arc::new(tree(&[kv("/a", 2)])) };
        let mirror = Mirror::new(first, ProgressRequester::default(), Arc::new(Staleness::new(String::new())));
        let (begin, mut changes) = mirror.subscribe();
        let second = Tree { revision: Revision(7), cluster_id: 0, kvs: Arc::new(tree(&[kv("/a", 6)])) };
        mirror.replace(second, ProgressRequester::default());
        assert_eq!((begin.revision(), begin.get("/a").unwrap().mod_revision), (Revision(5), Revision(2)));
        let (_, change) = changes.recv().await.unwrap();
        assert_eq!((change.revision, change.events.len()), (Revision(7), 1));
        assert_eq!(mirror.tree().revision(), Revision(7));
    }
}
