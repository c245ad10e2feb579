//! The window: the newest revisions, in memory.
//!
//! Invariants:
//! - The revisions have no gaps and end at `revision`.
//! - The window exceeds its bound at most by its newest revision, which it always keeps. Encoded events come on top:
//!   about the same size again for each API that has watches of them.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};

use quorate_proto::Revision;
use quorate_state::outcome::{Change, ChangeKind, RevisionChanges};

use super::encoded::{Encoded, WIRES, Wire};

/// The memory of a revision without its changes: the struct, the counters of its [`Arc`], and its entry in the window.
const REVISION_BYTES: usize = size_of::<Published>() + 4 * size_of::<usize>();
/// The memory of a change without its key and value: the struct, and the reference counters of both.
const CHANGE_BYTES: usize = size_of::<Change>() + 2 * 4 * size_of::<usize>();

/// The changes of one revision, shared by all watches.
#[derive(Debug)]
pub struct Published {
    pub revision: Revision,
    /// In the order of the transaction.
    pub changes: Vec<Change>,
    /// Its approximate size in memory.
    pub bytes: usize,
    /// By [`Wire`]. Boxed, because most revisions are never encoded.
    encoded: [OnceLock<Box<Encoded>>; WIRES],
}

impl Published {
    pub fn new(revision: RevisionChanges) -> Self {
        let bytes = REVISION_BYTES + revision.changes.iter().map(change_bytes).sum::<usize>();
        Self { revision: revision.revision, changes: revision.changes, bytes, encoded: Default::default() }
    }

    /// Its events as an API encodes them. Only the first call runs `encode`.
    pub fn encoded(&self, wire: Wire, encode: impl FnOnce() -> Encoded) -> &Encoded {
        self.encoded[wire as usize].get_or_init(|| Box::new(encode()))
    }
}

fn change_bytes(change: &Change) -> usize {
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
}

impl Window {
    /// An empty window after `revision`.
    pub fn new(bytes_max: usize, revision: Revision) -> Self {
        Self { items: VecDeque::new(), bytes: 0, bytes_max, revision }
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
        self.bytes += item.bytes;
        self.items.push_back(item);
        while self.bytes > self.bytes_max && self.items.len() > 1 {
            if let Some(oldest) = self.items.pop_front() {
                self.bytes -= oldest.bytes;
            }
        }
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
    use crate::watch::tests::put;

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
    #[should_panic(expected = "without a gap")]
    fn a_gap_is_not_published() {
        let mut window = Window::new(1000, Revision(10));
        window.push(Arc::new(Published::new(put(12, "/a", "x", 0))));
    }
}
