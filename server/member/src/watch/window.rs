//! The window: the newest revisions, in memory.
//!
//! Invariants:
//! - The revisions have no gaps and end at `revision`.
//! - The window exceeds its bound at most by its newest revision, which it always keeps. Encoded events come on top:
//!   about the same size again for each API that has watches of them.
//! - It grows to that bound only while it has a revision that a watch wants.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;
use quorate_proto::{Key, Revision};
use quorate_state::command::Span;
use quorate_state::outcome::{Change, ChangeKind, RevisionChanges};

use super::encoded::{Encoded, WIRES, Wire};
use super::interest::Scope;
use crate::access::budget::Portion;

/// The memory of a revision without its changes: the struct, the counters of its [`Arc`], and its entry in the window.
const REVISION_BYTES: usize = size_of::<Published>() + 4 * size_of::<usize>();
/// The memory of a change without its key and value: the struct, and the reference counters of both.
const CHANGE_BYTES: usize = size_of::<Change>() + 2 * 4 * size_of::<usize>();
/// This many bytes stay although no watch wants them, for the watches that are about to join.
const UNWANTED_BYTES_MAX: usize = 1 << 20;
/// Only a range delete or the end of a lease has more changes. Watches then find theirs by key.
const SCANNED_CHANGES_MAX: usize = 10_000;

/// The changes of one revision, shared by all watches.
#[derive(Debug)]
pub struct Published {
    pub revision: Revision,
    /// In the order of the transaction.
    pub changes: Vec<Change>,
    /// Its approximate size in memory.
    pub bytes: usize,
    /// The positions of the changes, in the order of their keys. Empty unless the revision is large and indexed.
    by_key: Vec<u32>,
    /// By [`Wire`]. Boxed, because most revisions are never encoded.
    encoded: [OnceLock<Box<Encoded>>; WIRES],
    /// The room of its message, while streams share that.
    pub(super) room: Mutex<Weak<Portion>>,
}

impl Published {
    pub fn new(revision: RevisionChanges) -> Self {
        let bytes = REVISION_BYTES + revision.changes.iter().map(change_bytes).sum::<usize>();
        Self {
            revision: revision.revision,
            changes: revision.changes,
            bytes,
            by_key: Vec::new(),
            encoded: Default::default(),
            room: Mutex::default(),
        }
    }

    /// Sorts the keys of a large revision.
    pub(super) fn indexed(revision: RevisionChanges) -> Self {
        let mut item = Self::new(revision);
        if item.changes.len() > SCANNED_CHANGES_MAX {
            item.by_key = (0..).take(item.changes.len()).collect();
            item.by_key.sort_by_key(|at| item.changes[*at as usize].key.as_bytes());
        }
        item
    }

    pub(super) fn is_indexed(&self) -> bool {
        !self.by_key.is_empty()
    }

    /// The positions of the changes that may be in a scope, in order. `None`: they are more than `count_max`.
    pub(super) fn near(&self, scope: &Scope, count_max: usize) -> Option<Vec<u32>> {
        let first_from = |key: &[u8]| self.by_key.partition_point(|at| self.changes[*at as usize].key.as_bytes() < key);
        let mut found = Vec::new();
        for span in scope.spans() {
            let (start, end) = match &span {
                Span::Key(key) => (first_from(key.as_bytes()), first_from(&Key::after(key.as_bytes()))),
                Span::Range { start, end } => (first_from(start), end.as_deref().map_or(self.by_key.len(), first_from)),
                Span::Subtree(_) => return None,
            };
            let part = self.by_key.get(start..end).unwrap_or_default();
            if found.len() + part.len() > count_max {
                return None;
            }
            found.extend_from_slice(part);
        }
        found.sort_unstable();
        found.dedup();
        Some(found)
    }

    /// Its events as an API encodes them. Only the first call runs `encode`.
    pub fn encoded(&self, wire: Wire, encode: impl FnOnce() -> Encoded) -> &Encoded {
        self.encoded[wire as usize].get_or_init(|| Box::new(encode()))
    }
}

pub(super) fn change_bytes(change: &Change) -> usize {
    let value = match &change.kind {
        ChangeKind::Put { value, .. } => value.len(),
        ChangeKind::Delete { .. } => 0,
    };
    CHANGE_BYTES + change.key.as_bytes().len() + value
}

#[derive(Debug)]
pub struct Window {
    items: VecDeque<Arc<Published>>,
    bytes: usize,
    bytes_max: usize,
    revision: Revision,
    /// The newest revision that a watch may have to take.
    wanted: Revision,
}

impl Window {
    /// An empty window after `revision`.
    pub fn new(bytes_max: usize, revision: Revision) -> Self {
        Self { items: VecDeque::new(), bytes: 0, bytes_max, revision, wanted: Revision::ZERO }
    }

    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// The oldest revision in the window. If it is empty, the next one.
    pub fn first(&self) -> Revision {
        self.items.front().map_or(self.revision.next(), |oldest| oldest.revision)
    }

    /// Adds the next revision and drops the oldest ones.
    pub fn push(&mut self, item: Arc<Published>) {
        assert_eq!(item.revision, self.revision.next(), "revisions are published without a gap");
        self.revision = item.revision;
        // It shrinks as fast as it would grow. Freeing all at once would hold up apply.
        let unwanted_max = self.bytes.saturating_sub(item.bytes).max(UNWANTED_BYTES_MAX);
        self.bytes += item.bytes;
        self.items.push_back(item);
        while self.bytes > self.bound(unwanted_max) && self.items.len() > 1 {
            if let Some(oldest) = self.items.pop_front() {
                self.bytes -= oldest.bytes;
            }
        }
    }

    /// Notes that a watch has revisions pending, up to the newest one. In an empty window, it wants the next one.
    pub(super) fn note_wanted(&mut self) {
        self.wanted = self.revision.max(self.first());
    }

    fn bound(&self, unwanted_max: usize) -> usize {
        if self.first() <= self.wanted { self.bytes_max } else { self.bytes_max.min(unwanted_max) }
    }

    /// Empties the window. The store is at `revision` now.
    pub fn reset(&mut self, revision: Revision) {
        *self = Self::new(self.bytes_max, revision);
    }

    pub fn get(&self, revision: Revision) -> Option<&Arc<Published>> {
        let at = usize::try_from(revision.get().checked_sub(self.first().get())?).ok()?;
        self.items.get(at)
    }

    /// All revisions from `revision` on, which must not be older than [`Window::first`].
    pub fn since(&self, revision: Revision) -> impl Iterator<Item = &Arc<Published>> {
        let skip = usize::try_from(revision.get().saturating_sub(self.first().get())).unwrap_or(0);
        self.items.iter().skip(skip)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::watch::tests::{put, puts, watcher_of};

    #[test]
    fn old_revisions_are_dropped_when_the_window_is_over_its_bound() {
        let mut window = Window::new(3 * (REVISION_BYTES + CHANGE_BYTES + 3), Revision(10));
        assert_eq!(window.first(), Revision(11));
        for revision in 11..=15 {
            window.push(Arc::new(Published::new(put(revision, "/a", "x", 0))));
        }
        assert_eq!((window.first(), window.revision()), (Revision(13), Revision(15)));
        assert!(window.get(Revision(12)).is_none());
        assert_eq!(window.get(Revision(14)).unwrap().revision, Revision(14));
        assert!(window.get(Revision(16)).is_none());
        assert_eq!(window.since(Revision(14)).count(), 2);
        assert_eq!(window.since(Revision(16)).count(), 0);
    }

    #[test]
    fn only_changes_that_a_watch_wants_fill_the_window() {
        for (watched, is_kept) in [("/a", true), ("/other", false)] {
            let (hub, value) = (crate::watch::Hub::default(), "x".repeat(UNWANTED_BYTES_MAX / 2));
            let watcher = |id| watcher_of(id, Scope::Key(Key::new(watched).unwrap()));
            hub.begin(Revision(1));
            hub.join(&watcher(1), None).unwrap();
            let revisions = (2..8).map(|revision| put(revision, "/a", &value, 0)).collect();
            hub.publish(quorate_state::outcome::Changes { log_index: 1, revisions });
            assert_eq!(hub.join(&watcher(2), Some(Revision(2))).is_some(), is_kept);
        }
    }

    #[test]
    fn an_empty_window_grows_for_a_watch_that_reads_history() {
        let (mut window, value) = (Window::new(4 * UNWANTED_BYTES_MAX, Revision(1)), "x".repeat(UNWANTED_BYTES_MAX));
        window.note_wanted();
        for revision in 2..5 {
            window.push(Arc::new(Published::new(put(revision, "/a", &value, 0))));
        }
        assert_eq!(window.first(), Revision(2));
    }

    #[test]
    fn an_unwanted_window_shrinks_in_small_steps() {
        let (mut window, value) = (Window::new(4 * UNWANTED_BYTES_MAX, Revision(1)), "x".repeat(64 << 10));
        for revision in 2..200 {
            let first = window.first().get();
            window.push(Arc::new(Published::new(put(revision, "/a", &value, 0))));
            assert!(window.first().get() - first <= 2);
            if revision == 2 {
                window.note_wanted();
            }
        }
        assert!(window.bytes <= UNWANTED_BYTES_MAX);
    }

    #[test]
    fn a_watch_finds_its_changes_in_a_large_revision_by_key() {
        let item = Published::indexed(puts(2, 12_000, ""));
        let range = |start: &'static str, end: Option<&'static str>| Scope::Range {
            start: start.into(),
            end: end.map(Into::into),
        };
        let key = || Scope::Key(Key::new("/k/7").unwrap());
        for scope in [
            key(),
            Scope::Subtree("/k/70".into()),
            Scope::Children("/other".into()),
            range("/k/5", Some("/k/4")),
            Scope::AnyOf(vec![range("/k/9", None), key(), range("/k/11", Some("/k/12"))]),
        ] {
            let wanted = (0..).zip(&item.changes).filter(|(_, change)| scope.holds(&change.key)).map(|(at, _)| at);
            assert_eq!(item.near(&scope, 4_000), Some(wanted.collect()), "{scope:?}");
        }
        assert_eq!(item.near(&Scope::Subtree("/".into()), 4_000), None);
    }

    #[test]
    fn a_large_revision_sends_only_the_watches_with_many_changes_to_history() {
        let hub = crate::watch::Hub::default();
        hub.begin(Revision(1));
        let few = |id| watcher_of(id, Scope::Key(Key::new("/k/7").unwrap()));
        let many = |id| watcher_of(id, Scope::Subtree("/k".into()));
        let (live, late) = ([few(1), many(2), many(3)], [few(4), many(5), many(6)]);
        let join = |all: &[Arc<_>; 3]| {
            [(0, 2), (1, 2), (2, 3)].map(|(at, from)| hub.join(&all[at], Some(Revision(from))).is_some())
        };
        assert_eq!(join(&live), [true; 3]);
        hub.publish(quorate_state::outcome::Changes { log_index: 1, revisions: vec![puts(2, 12_000, "")] });
        assert_eq!(join(&late), [true, false, true]);
        for watchers in [live, late] {
            let states = watchers.map(|watcher| {
                let queue = watcher.queue();
                (queue.live, queue.next.get(), queue.pending.iter().map(|at| at.change).collect::<Vec<_>>())
            });
            assert_eq!(states, [(true, 2, vec![7]), (false, 2, vec![]), (true, 3, vec![])]);
        }
    }

    #[test]
    #[should_panic(expected = "without a gap")]
    fn a_gap_is_not_published() {
        let mut window = Window::new(1000, Revision(10));
        window.push(Arc::new(Published::new(put(12, "/a", "x", 0))));
    }
}
