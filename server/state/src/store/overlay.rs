//! A store with pending writes on top. Commands see the effects of earlier ones through it, before all are written at
//! once.
//!
//! Invariants:
//! - A read of the overlay has the same result as a read of the store after the write of [`Overlay::into_batch`].
//! - [`Overlay::rollback`] restores the state at the last [`Overlay::begin`].

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::{Cursor, KeyRange, Read, StoreError, WriteBatch};

/// The new value, or `None` for a delete.
type Pending = Option<Vec<u8>>;

type Writes = BTreeMap<Vec<u8>, Pending>;

/// The word and the bit of a key in the filter of an overlay.
fn filter_bit(key: &[u8]) -> (usize, u64) {
    let [word, bit, ..] = xxh3_64(key).to_le_bytes();
    (usize::from(word), 1 << (bit % 64))
}

#[derive(Debug)]
pub(crate) struct Overlay<'b, R> {
    base: &'b R,
    writes: Writes,
    /// Has the bit of each written key. Most reads are of other keys, and skip the search.
    filter: Box<[u64; 256]>,
    /// The keys written since `begin`, with their pending writes before. `None` outside of transactions.
    journal: Option<Vec<(Vec<u8>, Option<Pending>)>>,
}

impl<'b, R: Read> Overlay<'b, R> {
    pub(crate) fn new(base: &'b R) -> Self {
        Self { base, writes: Writes::new(), filter: Box::new([0; 256]), journal: None }
    }

    pub(crate) fn put(&mut self, key: Vec<u8>, value: impl Into<Vec<u8>>) {
        self.set(key, Some(value.into()));
    }

    pub(crate) fn delete(&mut self, key: Vec<u8>) {
        self.set(key, None);
    }

    fn set(&mut self, key: Vec<u8>, value: Pending) {
        let (word, bit) = filter_bit(&key);
        self.filter[word] |= bit;
        if let Some(journal) = &mut self.journal {
            let before = self.writes.insert(key.clone(), value);
            journal.push((key, before));
        } else {
            self.writes.insert(key, value);
        }
    }

    /// Starts a transaction, which ends with [`Self::commit`] or [`Self::rollback`].
    pub(crate) fn begin(&mut self) {
        self.journal = Some(Vec::new());
    }

    pub(crate) fn has_begun(&self) -> bool {
        self.journal.is_some()
    }

    pub(crate) fn commit(&mut self) {
        self.journal = None;
    }

    pub(crate) fn rollback(&mut self) {
        for (key, before) in self.journal.take().unwrap_or_default().into_iter().rev() {
            match before {
                Some(value) => self.writes.insert(key, value),
                None => self.writes.remove(&key),
            };
        }
    }

    /// The pending writes, in order of their keys.
    pub(crate) fn into_batch(self) -> WriteBatch {
        let mut batch = WriteBatch { writes: Vec::with_capacity(self.writes.len()) };
        for (key, value) in self.writes {
            match value {
                Some(value) => batch.put(key, value),
                None => batch.delete(key),
            }
        }
        batch
    }
}

impl<R: Read> Read for Overlay<'_, R> {
    type Cursor<'a>
        = OverlayCursor<'a, R>
    where
        Self: 'a;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let (word, bit) = filter_bit(key);
        match (self.filter[word] & bit != 0).then(|| self.writes.get(key)).flatten() {
            Some(value) => Ok(value.as_deref().map(Bytes::copy_from_slice)),
            None => self.base.get(key),
        }
    }

    fn cursor(&self, range: KeyRange, fill_cache: bool) -> OverlayCursor<'_, R> {
        OverlayCursor {
            base: self.base.cursor(range.clone(), fill_cache),
            range,
            writes: &self.writes,
            pending: None,
            here: Here::Nowhere,
            backward: false,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Here {
    Nowhere,
    Base,
    Pending,
    /// Base and pending writes both have this key. The pending write counts.
    Both,
}

/// Merges the entries of the base with the pending writes.
pub(crate) struct OverlayCursor<'a, R: Read + 'a> {
    base: R::Cursor<'a>,
    range: KeyRange,
    writes: &'a Writes,
    pending: Option<(&'a [u8], &'a Pending)>,
    here: Here,
    backward: bool,
}

impl<'a, R: Read> OverlayCursor<'a, R> {
    fn pending_from(&self, key: Bound<&[u8]>) -> Option<(&'a [u8], &'a Pending)> {
        self.range.first_in(self.writes, key).map(|(key, value)| (&key[..], value))
    }

    fn pending_until(&self, key: Bound<&[u8]>) -> Option<(&'a [u8], &'a Pending)> {
        self.range.last_in(self.writes, key).map(|(key, value)| (&key[..], value))
    }

    /// Chooses the nearer one of the two sides. Skips deleted keys.
    fn settle(&mut self) {
        loop {
            self.here = match (self.base.entry(), self.pending) {
                (None, None) => Here::Nowhere,
                (Some(_), None) => Here::Base,
                (Some((base, _)), Some((pending, _))) if base == pending => Here::Both,
                (Some((base, _)), Some((pending, _))) if (base < pending) != self.backward => Here::Base,
                _ => Here::Pending,
            };
            // After an error, the pending writes must not look like the rest of the store.
            if self.base.status().is_err() {
                self.here = Here::Nowhere;
                return;
            }
            match (self.here, self.pending) {
                (Here::Pending | Here::Both, Some((_, None))) => self.step(),
                _ => return,
            }
        }
    }

    /// Moves the sides that are at the current entry.
    fn step(&mut self) {
        if matches!(self.here, Here::Base | Here::Both) {
            if self.backward { self.base.prev() } else { self.base.next() }
        }
        if let (Here::Pending | Here::Both, Some((key, _))) = (self.here, self.pending) {
            self.pending = if self.backward {
                self.pending_until(Bound::Excluded(key))
            } else {
                self.pending_from(Bound::Excluded(key))
            };
        }
    }
}

impl<R: Read> Cursor for OverlayCursor<'_, R> {
    fn seek(&mut self, key: &[u8]) {
        self.backward = false;
        self.base.seek(key);
        self.pending = self.pending_from(Bound::Included(key));
        self.settle();
    }

    fn seek_for_prev(&mut self, key: &[u8]) {
        self.backward = true;
        self.base.seek_for_prev(key);
        self.pending = self.pending_until(Bound::Included(key));
        self.settle();
    }

    fn next(&mut self) {
        if self.backward {
            let Some(mut key) = self.entry().map(|(key, _)| key.to_vec()) else { return };
            key.push(0);
            self.seek(&key);
        } else {
            self.step();
            self.settle();
        }
    }

    fn prev(&mut self) {
        if !self.backward {
            let Some(key) = self.entry().map(|(key, _)| key.to_vec()) else { return };
            self.seek_for_prev(&key);
        }
        self.step();
        self.settle();
    }

    fn entry(&self) -> Option<(&[u8], &[u8])> {
        match self.here {
            Here::Nowhere => None,
            Here::Base => self.base.entry(),
            Here::Pending | Here::Both => match self.pending {
                Some((key, Some(value))) => Some((key, &value[..])),
                _ => None,
            },
        }
    }

    fn status(&self) -> Result<(), StoreError> {
        self.base.status()
    }
}

#[cfg(test)]
mod tests;
