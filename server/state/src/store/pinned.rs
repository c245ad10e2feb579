//! The snapshot that a [`crate::view::View`] reads. It may be taken only when it is needed, because most reads get
//! their answer from the read cache.
//!
//! Invariants:
//! - A late snapshot shows the same state as the read cache. If the store has changed since, reads are refused.
//! - A late snapshot has no cursors, so that a read that was tried on the read cache first cannot take long.

use std::cell::OnceCell;

use bytes::Bytes;

use super::{Cursor, Read, Store, StoreError};
use crate::apply::LogPosition;
use crate::range_counts::RangeCounts;
use crate::view;

pub struct Pinned<'s, S: Store>(Source<'s, S>);

enum Source<'s, S: Store> {
    Now {
        snapshot: S::Snapshot<'s>,
        counts: &'s RangeCounts,
    },
    Late {
        store: &'s S,
        /// The last entry of the state that the snapshot must show.
        applied: Option<LogPosition>,
        snapshot: OnceCell<S::Snapshot<'s>>,
    },
}

/// Refuses everything if it has no cursor.
pub struct PinnedCursor<C>(Option<C>);

impl<'s, S: Store> Pinned<'s, S> {
    /// Takes a snapshot now. `counts` must belong to this store.
    pub fn now(store: &'s S, counts: &'s RangeCounts) -> Self {
        Self(Source::Now { snapshot: store.snapshot(), counts })
    }

    /// Takes a snapshot when it is first read. It must show the state after the entry `applied`.
    pub fn late(store: &'s S, applied: Option<LogPosition>) -> Self {
        Self(Source::Late { store, applied, snapshot: OnceCell::new() })
    }

    fn snapshot(&self) -> Result<&S::Snapshot<'s>, StoreError> {
        let (store, applied, kept) = match &self.0 {
            Source::Now { snapshot, .. } => return Ok(snapshot),
            Source::Late { store, applied, snapshot } => (*store, applied, snapshot),
        };
        if let Some(snapshot) = kept.get() {
            return Ok(snapshot);
        }
        let snapshot = store.snapshot();
        let head = view::head(&snapshot).map_err(|fault| StoreError::Io(fault.to_string()))?;
        if head.applied == *applied { Ok(kept.get_or_init(|| snapshot)) } else { Err(StoreError::NotCached) }
    }
}

impl<'s, S: Store> Read for Pinned<'s, S> {
    type Cursor<'a>
        = PinnedCursor<<<S as Store>::Snapshot<'s> as Read>::Cursor<'a>>
    where
        Self: 'a;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.snapshot()?.get(key)
    }

    fn multi_get(&self, keys: &[Vec<u8>]) -> Result<Vec<Option<Bytes>>, StoreError> {
        self.snapshot()?.multi_get(keys)
    }

    fn cursor(&self, fill_cache: bool) -> Self::Cursor<'_> {
        PinnedCursor(match &self.0 {
            Source::Now { snapshot, .. } => Some(snapshot.cursor(fill_cache)),
            Source::Late { .. } => None,
        })
    }

    fn counts(&self) -> Option<&RangeCounts> {
        match &self.0 {
            Source::Now { counts, .. } => Some(counts),
            Source::Late { .. } => None,
        }
    }
}

impl<C: Cursor> Cursor for PinnedCursor<C> {
    fn seek(&mut self, key: &[u8]) {
        if let Some(cursor) = &mut self.0 {
            cursor.seek(key);
        }
    }

    fn seek_for_prev(&mut self, key: &[u8]) {
        if let Some(cursor) = &mut self.0 {
            cursor.seek_for_prev(key);
        }
    }

    fn next(&mut self) {
        if let Some(cursor) = &mut self.0 {
            cursor.next();
        }
    }

    fn prev(&mut self) {
        if let Some(cursor) = &mut self.0 {
            cursor.prev();
        }
    }

    fn entry(&self) -> Option<(&[u8], &[u8])> {
        self.0.as_ref()?.entry()
    }

    fn status(&self) -> Result<(), StoreError> {
        self.0.as_ref().map_or(Err(StoreError::NotCached), C::status)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::apply::{Entry, Machine, Payload};
    use crate::store::MemoryStore;

    #[test]
    fn a_late_snapshot_is_refused_after_a_change_and_has_no_cursors() {
        let store = MemoryStore::new();
        let mut machine = Machine::open(&store).unwrap();
        let blank = |index| Entry { position: LogPosition { term: 1, index }, payload: Payload::Blank };
        machine.apply(&[blank(1)]).unwrap();
        let at = Some(LogPosition { term: 1, index: 1 });
        let (kept, late) = (Pinned::late(&store, at), Pinned::late(&store, at));
        let head = kept.get(crate::codec::keys::HEAD).unwrap();
        assert!(head.is_some());
        let mut cursor = kept.cursor(true);
        cursor.seek(b"");
        assert!(cursor.entry().is_none() && matches!(cursor.status(), Err(StoreError::NotCached)));
        machine.apply(&[blank(2)]).unwrap();
        assert_eq!(kept.get(crate::codec::keys::HEAD).unwrap(), head);
        assert!(matches!(late.get(b"k"), Err(StoreError::NotCached)));
        let counts = RangeCounts::default();
        let now = Pinned::now(&store, &counts);
        let mut cursor = now.cursor(true);
        cursor.seek(b"");
        assert!(cursor.entry().is_some());
    }
}
