//! The state that a [`crate::view::View`] reads. Most reads need no snapshot, because they get their answer from caches.
//!
//! Invariants:
//! - Without a snapshot, it shows the same state as the read cache. If the store has changed since, reads are refused.
//! - Without a snapshot, it has no cursors. So a read that was tried on the caches first cannot take long.

use std::sync::Arc;

use bytes::Bytes;

use super::{Cursor, KeyRange, Read, RecordCache, Store, StoreError};
use crate::range_counts::RangeCounts;
use crate::read_cache::ReadCache;

pub struct Pinned<'s, S: Store>(Source<'s, S>);

enum Source<'s, S: Store> {
    Now { snapshot: S::Snapshot<'s>, counts: &'s RangeCounts },
    Cached { store: &'s S, records: Arc<RecordCache>, state: u64 },
}

/// Refuses everything if it has no cursor.
pub struct PinnedCursor<C>(Option<C>);

impl<'s, S: Store> Pinned<'s, S> {
    /// Takes a snapshot now. `counts` must belong to this store.
    pub fn now(store: &'s S, counts: &'s RangeCounts) -> Self {
        Self(Source::Now { snapshot: store.snapshot(), counts })
    }

    /// Shows the state of a read cache, which must belong to this store.
    pub fn cached(store: &'s S, read_cache: &ReadCache) -> Self {
        Self(Source::Cached { store, records: Arc::clone(&read_cache.records), state: read_cache.records_state })
    }
}

impl<'s, S: Store> Read for Pinned<'s, S> {
    type Cursor<'a>
        = PinnedCursor<<<S as Store>::Snapshot<'s> as Read>::Cursor<'a>>
    where
        Self: 'a;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        match &self.0 {
            Source::Now { snapshot, .. } => snapshot.get(key),
            Source::Cached { store, records, state } => records.read(*state, *store, key),
        }
    }

    fn multi_get(&self, keys: &[Vec<u8>]) -> Result<Vec<Option<Bytes>>, StoreError> {
        match &self.0 {
            Source::Now { snapshot, .. } => snapshot.multi_get(keys),
            Source::Cached { store, records, state } => {
                let values = store.multi_get(keys);
                records.check(*state).and(values)
            }
        }
    }

    fn cursor(&self, range: KeyRange, fill_cache: bool) -> Self::Cursor<'_> {
        PinnedCursor(match &self.0 {
            Source::Now { snapshot, .. } => Some(snapshot.cursor(range, fill_cache)),
            Source::Cached { .. } => None,
        })
    }

    fn counts(&self) -> Option<&RangeCounts> {
        match &self.0 {
            Source::Now { counts, .. } => Some(counts),
            Source::Cached { .. } => None,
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
    use crate::apply::{Entry, LogPosition, Machine, Payload};
    use crate::store::MemoryStore;

    #[test]
    fn a_cached_state_is_refused_after_a_change_and_has_no_cursors() {
        let store = MemoryStore::new();
        let mut machine = Machine::open(&store).unwrap();
        let blank = |index| Entry { position: LogPosition { term: 1, index }, payload: Payload::Blank };
        machine.apply(&[blank(1)]).unwrap();
        let kept = Pinned::cached(&store, &ReadCache::new(&machine, 0));
        let head = kept.get(crate::codec::keys::HEAD).unwrap();
        assert!(head.is_some());
        let mut cursor = kept.cursor(KeyRange::prefix(b""), true);
        cursor.seek(b"");
        assert!(cursor.entry().is_none() && matches!(cursor.status(), Err(StoreError::NotCached)));
        machine.apply(&[blank(2)]).unwrap();
        assert!(matches!(kept.get(b"k"), Err(StoreError::NotCached)));
        assert!(matches!(kept.multi_get(&[]), Err(StoreError::NotCached)));
        let counts = RangeCounts::default();
        let now = Pinned::now(&store, &counts);
        let mut cursor = now.cursor(KeyRange::prefix(b""), true);
        cursor.seek(b"");
        assert!(cursor.entry().is_some());
    }
}
