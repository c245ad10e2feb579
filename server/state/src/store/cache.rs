//! What the state machine knows about its store without reading it.
//!
//! For one key, `RocksDB` searches all its tables in memory. Its cursors pass each deleted key until a compaction
//! removes it. Most reads of the machine have one of three reasons, and the cache answers each:
//! - An overwrite needs the stored record of the key. `records` has it, and readers share that part.
//! - A lock needs to know whether its queue is empty, where many contender keys were deleted. `empty_ranges` has ranges
//!   of the store without any key. A new lease begins with such a range, so its end finds its keys without a cursor.
//! - A grant of a lease checks that its id does not exist. `lease_ids` has all ids.
//!
//! The cache changes in three places: [`StoreCache::note`] sees every write, [`StoreCache::learn`] sees what cursors
//! find, and [`CachedStore`] keeps the records that it has read.
//!
//! Invariants:
//! - The cache agrees with the store: only the machine writes to the cached tables, and it notes each batch.
//! - Results do not depend on the cache, only their cost does.
//! - The cache is bounded. With too many leases, it forgets their ids until the store is opened again.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use quorate_proto::{Key, LeaseId};

use super::{Cursor, KeyRange, Read, RecordCache, StoreError, WriteBatch, visit_prefix};
use crate::codec::keys::{self, table};
use crate::outcome::Fault;

/// This many ids take 3 MiB.
const LEASE_IDS_MAX: usize = 256 * 1024;
/// All ranges are forgotten when there are more, because each write searches them.
const RANGES_MAX: usize = 1024;

/// The value of a key, or `None` if there is no such key.
type Value = Option<Bytes>;

#[derive(Debug)]
pub(crate) struct StoreCache {
    pub(crate) records: Arc<RecordCache>,
    /// The end of each range (exclusive), by its start. Ranges do not touch each other.
    empty_ranges: BTreeMap<Vec<u8>, Vec<u8>>,
    /// `None`: there are, or were, too many.
    lease_ids: Option<BTreeSet<LeaseId>>,
}

/// Tables that the machine scans while keys come and go.
fn has_ranges(key: &[u8]) -> bool {
    matches!(key.first(), Some(&(table::CURRENT | table::ATTACHED)))
}

fn lease_id(key: &[u8]) -> Option<LeaseId> {
    key.starts_with(&[table::LEASE]).then(|| keys::split_lease(key).ok()).flatten()
}

impl StoreCache {
    /// Reads the lease ids. The rest is learnt later.
    pub(crate) fn open<R: Read>(store: &R, record_bytes: usize) -> Result<Self, Fault> {
        let mut lease_ids = BTreeSet::new();
        visit_prefix(store, &[table::LEASE], &[table::LEASE], |key, _| {
            lease_ids.insert(keys::split_lease(key)?);
            Ok(lease_ids.len() <= LEASE_IDS_MAX)
        })?;
        let lease_ids = (lease_ids.len() <= LEASE_IDS_MAX).then_some(lease_ids);
        Ok(Self { records: Arc::new(RecordCache::new(record_bytes)), empty_ranges: BTreeMap::new(), lease_ids })
    }

    /// Notes a batch that is about to be written.
    pub(crate) fn note(&mut self, batch: &WriteBatch) {
        self.records.note(batch);
        // A lease that the store lacks has no keys there. This batch may attach the first ones.
        for lease in batch.single_writes().filter_map(|(key, value)| value.and(lease_id(key))) {
            if self.lease_ids.as_ref().is_some_and(|ids| !ids.contains(&lease)) {
                let attached = KeyRange::prefix(&keys::attached(lease, b""));
                self.add_range(&attached.start, &attached.end);
            }
        }
        for (key, value) in batch.single_writes() {
            if has_ranges(key) {
                if value.is_some() { self.split_range(key) } else { self.add_range(key, &Key::after(key)) }
            }
            if let Some(lease) = lease_id(key) {
                if value.is_some() { self.add_lease(lease) } else { self.forget_lease(lease) }
            }
        }
        self.lease_ids.take_if(|ids| ids.len() > LEASE_IDS_MAX);
    }

    fn add_lease(&mut self, lease: LeaseId) {
        if let Some(ids) = &mut self.lease_ids {
            ids.insert(lease);
        }
    }

    /// The ranges of ended leases would push out those of the locks.
    fn forget_lease(&mut self, lease: LeaseId) {
        if let Some(ids) = &mut self.lease_ids {
            ids.remove(&lease);
        }
        if let Some(start) = self.range_around(&keys::attached(lease, b"")).map(|(start, _)| start.clone()) {
            self.empty_ranges.remove(&start);
        }
    }

    /// Notes that a cursor searched from `start` up to `end`, and found this entry first, or none.
    fn learn(&mut self, start: &[u8], end: &[u8], found: Option<(&[u8], &[u8])>) {
        let end = found.map_or(end, |(key, _)| key);
        let last = self.empty_ranges.range::<[u8], _>((Bound::Unbounded, Bound::Excluded(end))).next_back();
        // Where no key was deleted lately, a cursor is fast and the range is not worth keeping.
        if last.is_none_or(|(_, last_end)| &last_end[..] < start) {
            return;
        }
        self.add_range(start, end);
        if let Some((key, value)) = found {
            self.keep(key, Some(value));
        }
    }

    /// `None` if the cache does not know.
    fn get(&self, key: &[u8]) -> Option<Value> {
        if let (Some(lease), Some(ids)) = (lease_id(key), &self.lease_ids)
            && !ids.contains(&lease)
        {
            return Some(None);
        }
        self.records.get(key).ok().or_else(|| self.range_around(key).map(|_| None))
    }

    fn keep(&self, key: &[u8], value: Option<&[u8]>) {
        self.records.keep(self.records.state(), key, value);
    }

    /// The empty range that `key` lies in.
    fn range_around(&self, key: &[u8]) -> Option<(&Vec<u8>, &Vec<u8>)> {
        let last = self.empty_ranges.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back();
        last.filter(|(_, end)| &end[..] > key)
    }

    /// Takes `key` out of the empty range that it lies in.
    fn split_range(&mut self, key: &[u8]) {
        if let Some((start, end)) = self.range_around(key).map(|(start, end)| (start.clone(), end.clone())) {
            self.empty_ranges.remove(&start);
            self.insert_range(start, key.to_vec());
            self.insert_range(Key::after(key), end);
        }
    }

    /// Adds an empty range, and merges it with those that it touches.
    fn add_range(&mut self, start: &[u8], end: &[u8]) {
        let (mut start, mut end) = (start.to_vec(), end.to_vec());
        while let Some((other, other_end)) =
            self.empty_ranges.range::<[u8], _>((Bound::Unbounded, Bound::Included(&end[..]))).next_back()
            && *other_end >= start
        {
            let other = other.clone();
            end = end.max(self.empty_ranges.remove(&other).unwrap_or_default());
            start = start.min(other);
        }
        self.insert_range(start, end);
    }

    fn insert_range(&mut self, start: Vec<u8>, end: Vec<u8>) {
        if self.empty_ranges.len() >= RANGES_MAX {
            self.empty_ranges.clear();
        }
        if start < end {
            self.empty_ranges.insert(start, end);
        }
    }
}

/// A store that is read through its cache.
#[derive(Debug)]
pub(crate) struct CachedStore<'s, S> {
    pub(crate) store: &'s S,
    pub(crate) cache: &'s RefCell<StoreCache>,
}

impl<S: Read> Read for CachedStore<'_, S> {
    type Cursor<'a>
        = CachedCursor<'a, S>
    where
        Self: 'a;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        if let Some(known) = self.cache.borrow().get(key) {
            return Ok(known);
        }
        let value = self.store.get(key)?;
        // A missing record is mostly about to be written. But most keys never get the record of a node.
        if value.is_some() || key.first() == Some(&table::NODE) {
            self.cache.borrow().keep(key, value.as_deref());
        }
        Ok(value)
    }

    fn multi_get(&self, keys: &[Vec<u8>]) -> Result<Vec<Option<Bytes>>, StoreError> {
        self.store.multi_get(keys)
    }

    fn cursor(&self, range: KeyRange, fill_cache: bool) -> CachedCursor<'_, S> {
        let Self { store, cache } = self;
        CachedCursor { store, cache, range, fill_cache, cursor: None, position: CursorPosition::Store }
    }
}

/// A cursor that asks the store only for what the cache does not know. Where the cache has ranges, a search forward
/// ends at the end of the table.
pub(crate) struct CachedCursor<'a, S: Read + 'a> {
    store: &'a S,
    cache: &'a RefCell<StoreCache>,
    range: KeyRange,
    fill_cache: bool,
    /// Opened when it is first needed, which is the most expensive part of a short scan.
    cursor: Option<S::Cursor<'a>>,
    position: CursorPosition,
}

enum CursorPosition {
    /// Where the store's cursor is.
    Store,
    /// At a key with its value, both from the cache.
    Known(Vec<u8>, Bytes),
    End,
}

impl<'a, S: Read> CachedCursor<'a, S> {
    /// The cursor of the store, which has the position from now on.
    fn of_store(&mut self) -> &mut S::Cursor<'a> {
        self.position = CursorPosition::Store;
        self.cursor.get_or_insert_with(|| self.store.cursor(self.range.clone(), self.fill_cache))
    }

    /// Moves to the first key from `start` on. `step` moves the store's cursor there.
    fn advance(&mut self, start: &[u8], step: impl FnOnce(&mut S::Cursor<'a>)) {
        let cache = self.cache;
        let first = cache.borrow().range_around(start).map_or_else(|| start.to_vec(), |(_, end)| end.clone());
        let end = self.range.end.as_slice().min(&[start[0] + 1]).to_vec();
        if first >= end {
            self.position = CursorPosition::End;
            return;
        }
        if let Some(Some(value)) = cache.borrow().get(&first) {
            cov_mark::hit!(scanned_without_a_cursor);
            self.position = CursorPosition::Known(first, value);
            return;
        }
        let cursor = self.of_store();
        if first == start {
            step(cursor);
        } else {
            cursor.seek(&first);
        }
        if cursor.status().is_ok() {
            cache.borrow_mut().learn(&first, &end, cursor.entry().filter(|(key, _)| key[0] == start[0]));
        }
    }
}

impl<S: Read> Cursor for CachedCursor<'_, S> {
    fn seek(&mut self, key: &[u8]) {
        if has_ranges(key) && key >= &self.range.start[..] {
            self.advance(key, |cursor| cursor.seek(key));
        } else {
            self.of_store().seek(key);
        }
    }

    fn seek_for_prev(&mut self, key: &[u8]) {
        self.of_store().seek_for_prev(key);
    }

    fn next(&mut self) {
        let Some((key, _)) = self.entry() else { return };
        if !has_ranges(key) {
            return self.of_store().next();
        }
        let after = Key::after(key);
        match self.position {
            CursorPosition::Store => self.advance(&after, S::Cursor::next),
            _ => self.seek(&after),
        }
    }

    fn prev(&mut self) {
        if let CursorPosition::Known(key, _) = std::mem::replace(&mut self.position, CursorPosition::Store) {
            self.of_store().seek_for_prev(&key);
        }
        self.of_store().prev();
    }

    fn entry(&self) -> Option<(&[u8], &[u8])> {
        match &self.position {
            CursorPosition::Store => self.cursor.as_ref()?.entry(),
            CursorPosition::Known(key, value) => Some((key, value)),
            CursorPosition::End => None,
        }
    }

    fn status(&self) -> Result<(), StoreError> {
        self.cursor.as_ref().map_or(Ok(()), S::Cursor::status)
    }
}

#[cfg(test)]
mod tests;
