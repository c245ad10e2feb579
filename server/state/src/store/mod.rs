//! The store of the state machine: ordered keys and values, snapshots, and atomic writes.
//!
//! Invariants:
//! - A [`WriteBatch`] is written completely or not at all. After a crash, the store has all batches up to some point.
//! - A snapshot never changes.
//! - A cursor knows its range. So a read never pays for the keys that others have deleted beside that range.
//! - After a failed write, the store refuses everything until it is opened again.

mod cache;
mod memory;
mod overlay;
mod pinned;
mod range;
mod records;

pub(crate) use cache::{CachedStore, StoreCache};
pub use memory::{MemoryCursor, MemoryStore};
pub(crate) use overlay::Overlay;
pub use pinned::{Pinned, PinnedCursor};
pub use range::KeyRange;
pub(crate) use records::RecordCache;

use std::ops::Deref;

use bytes::Bytes;

use crate::outcome::Fault;
use crate::range_counts::RangeCounts;

/// Reads from the store itself or from a snapshot.
pub trait Read {
    type Cursor<'a>: Cursor
    where
        Self: 'a;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError>;

    /// The values of many keys, in the same order.
    fn multi_get(&self, keys: &[Vec<u8>]) -> Result<Vec<Option<Bytes>>, StoreError> {
        keys.iter().map(|key| self.get(key)).collect()
    }

    /// A cursor without a position, which sees only the keys of `range`. Long background scans set `fill_cache` to false.
    fn cursor(&self, range: KeyRange, fill_cache: bool) -> Self::Cursor<'_>;

    /// Remembered counts of keys. Without them, keys are counted each time.
    fn counts(&self) -> Option<&RangeCounts> {
        None
    }
}

/// A position among the ordered keys. After a move, `entry()` is `None` at the end, or after an error: see `status`.
pub trait Cursor {
    /// Moves to the first key ≥ `key`.
    fn seek(&mut self, key: &[u8]);
    /// Moves to the last key ≤ `key`.
    fn seek_for_prev(&mut self, key: &[u8]);
    /// Moves to the next key. Only allowed while `entry()` is `Some`.
    fn next(&mut self);
    /// Moves to the previous key. Only allowed while `entry()` is `Some`.
    fn prev(&mut self);
    fn entry(&self) -> Option<(&[u8], &[u8])>;
    /// The error, if the last move failed.
    fn status(&self) -> Result<(), StoreError>;
}

pub trait Store: Read {
    type Snapshot<'a>: Read
    where
        Self: 'a;

    fn snapshot(&self) -> Self::Snapshot<'_>;

    /// Writes the whole batch, or nothing.
    fn write(&self, batch: WriteBatch) -> Result<(), StoreError>;
}

/// Visits the entries from `start` on whose keys begin with `prefix`, until `visit` returns false.
pub(crate) fn visit_prefix<R: Read>(
    read: &R,
    start: &[u8],
    prefix: &[u8],
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<bool, Fault>,
) -> Result<(), Fault> {
    let mut cursor = read.cursor(KeyRange::prefix(prefix), true);
    cursor.seek(start);
    while let Some((key, value)) = cursor.entry() {
        if !visit(key, value)? {
            return Ok(());
        }
        cursor.next();
    }
    Ok(cursor.status()?)
}

impl<P: Deref<Target: Read>> Read for P {
    type Cursor<'a>
        = <P::Target as Read>::Cursor<'a>
    where
        Self: 'a;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        (**self).get(key)
    }

    fn multi_get(&self, keys: &[Vec<u8>]) -> Result<Vec<Option<Bytes>>, StoreError> {
        (**self).multi_get(keys)
    }

    fn cursor(&self, range: KeyRange, fill_cache: bool) -> Self::Cursor<'_> {
        (**self).cursor(range, fill_cache)
    }

    fn counts(&self) -> Option<&RangeCounts> {
        (**self).counts()
    }
}

impl<P: Deref<Target: Store>> Store for P {
    type Snapshot<'a>
        = <P::Target as Store>::Snapshot<'a>
    where
        Self: 'a;

    fn snapshot(&self) -> Self::Snapshot<'_> {
        (**self).snapshot()
    }

    fn write(&self, batch: WriteBatch) -> Result<(), StoreError> {
        (**self).write(batch)
    }
}

/// Writes in order. Of two writes of one key, the later one counts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WriteBatch {
    pub writes: Vec<Write>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Write {
    Put {
        key: Vec<u8>,
        value: Vec<u8>,
    },
    Delete {
        key: Vec<u8>,
    },
    /// Deletes all keys from `start` up to `end` (exclusive). The machine never does this, only a purge.
    DeleteRange {
        start: Vec<u8>,
        end: Vec<u8>,
    },
}

impl Write {
    /// The size of keys and value.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Put { key, value } => key.len() + value.len(),
            Self::Delete { key } => key.len(),
            Self::DeleteRange { start, end } => start.len() + end.len(),
        }
    }
}

impl WriteBatch {
    /// Each key with its new value. Ranges are left out, because no cache has the change records that they delete.
    fn single_writes(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        self.writes.iter().filter_map(|write| match write {
            Write::Put { key, value } => Some((&key[..], Some(&value[..]))),
            Write::Delete { key } => Some((&key[..], None)),
            Write::DeleteRange { .. } => None,
        })
    }

    pub fn put(&mut self, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) {
        self.writes.push(Write::Put { key: key.into(), value: value.into() });
    }

    pub fn delete(&mut self, key: impl Into<Vec<u8>>) {
        self.writes.push(Write::Delete { key: key.into() });
    }

    pub fn delete_range(&mut self, start: impl Into<Vec<u8>>, end: impl Into<Vec<u8>>) {
        self.writes.push(Write::DeleteRange { start: start.into(), end: end.into() });
    }
}

#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error("{0}")]
    Io(String),
    /// A write failed before. The store refuses everything until it is opened again.
    #[error("the store failed before and is closed")]
    Latched,
    /// The read cache cannot answer, and the store has changed since. The read must be repeated on a new snapshot.
    #[error("the read cache does not have the answer")]
    NotCached,
}
