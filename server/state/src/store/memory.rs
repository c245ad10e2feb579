//! A store in memory, for tests. A write copies the map if a snapshot or cursor still uses it.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, PoisonError, RwLock};

use bytes::Bytes;

use super::{Cursor, KeyRange, Read, Store, StoreError, Write, WriteBatch};

type Map = BTreeMap<Vec<u8>, Bytes>;

/// Clones are independent.
#[derive(Debug, Default)]
pub struct MemoryStore {
    map: RwLock<Arc<Map>>,
}

impl MemoryStore {
    pub fn new() -> Self {
        Self::default()
    }

    /// Every key and value, in order.
    pub fn entries(&self) -> Vec<(Vec<u8>, Bytes)> {
        self.map().iter().map(|(key, value)| (key.clone(), value.clone())).collect()
    }

    fn map(&self) -> Arc<Map> {
        self.map.read().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Clone for MemoryStore {
    fn clone(&self) -> Self {
        Self { map: RwLock::new(self.map()) }
    }
}

impl Read for MemoryStore {
    type Cursor<'a> = MemoryCursor;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        Ok(self.map.read().unwrap_or_else(PoisonError::into_inner).get(key).cloned())
    }

    fn cursor(&self, range: KeyRange, _fill_cache: bool) -> MemoryCursor {
        MemoryCursor { map: self.map(), range, here: None }
    }
}

impl Store for MemoryStore {
    type Snapshot<'a> = Self;

    fn snapshot(&self) -> Self {
        self.clone()
    }

    fn write(&self, batch: WriteBatch) -> Result<(), StoreError> {
        let mut guard = self.map.write().unwrap_or_else(PoisonError::into_inner);
        let map = Arc::make_mut(&mut guard);
        for write in batch.writes {
            match write {
                Write::Put { key, value } => {
                    map.insert(key, value.into());
                }
                Write::Delete { key } => {
                    map.remove(&key);
                }
                Write::DeleteRange { start, end } => {
                    let gone: Vec<_> = map.range(start..end).map(|(key, _)| key.clone()).collect();
                    for key in gone {
                        map.remove(&key);
                    }
                }
            }
        }
        Ok(())
    }
}

#[derive(Debug)]
pub struct MemoryCursor {
    map: Arc<Map>,
    range: KeyRange,
    here: Option<(Vec<u8>, Bytes)>,
}

impl MemoryCursor {
    fn owned(entry: Option<(&Vec<u8>, &Bytes)>) -> Option<(Vec<u8>, Bytes)> {
        entry.map(|(key, value)| (key.clone(), value.clone()))
    }
}

impl Cursor for MemoryCursor {
    fn seek(&mut self, key: &[u8]) {
        self.here = Self::owned(self.range.first_in(&self.map, Bound::Included(key)));
    }

    fn seek_for_prev(&mut self, key: &[u8]) {
        self.here = Self::owned(self.range.last_in(&self.map, Bound::Included(key)));
    }

    fn next(&mut self) {
        if let Some((key, _)) = self.here.take() {
            self.here = Self::owned(self.range.first_in(&self.map, Bound::Excluded(&key[..])));
        }
    }

    fn prev(&mut self) {
        if let Some((key, _)) = self.here.take() {
            self.here = Self::owned(self.range.last_in(&self.map, Bound::Excluded(&key[..])));
        }
    }

    fn entry(&self) -> Option<(&[u8], &[u8])> {
        self.here.as_ref().map(|(key, value)| (&key[..], &value[..]))
    }

    fn status(&self) -> Result<(), StoreError> {
        Ok(())
    }
}
