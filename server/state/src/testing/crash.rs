//! A store for tests that can fail at a write, or lose the last writes in a crash.

use std::sync::{Mutex, PoisonError};

use bytes::Bytes;

use crate::store::{KeyRange, MemoryCursor, MemoryStore, Read, Store, StoreError, WriteBatch};

#[derive(Debug, Default)]
pub struct CrashStore {
    store: MemoryStore,
    state: Mutex<Writes>,
}

#[derive(Debug, Default)]
struct Writes {
    written: Vec<WriteBatch>,
    fail_at: Option<usize>,
    latched: bool,
}

impl CrashStore {
    pub fn new() -> Self {
        Self::default()
    }

    /// The write number `at` (from 0) and all later ones fail.
    pub fn failing_at(at: usize) -> Self {
        let store = Self::new();
        store.writes().fail_at = Some(at);
        store
    }

    fn writes(&self) -> std::sync::MutexGuard<'_, Writes> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The number of writes.
    pub fn count(&self) -> usize {
        self.writes().written.len()
    }

    pub fn last_write(&self) -> Option<WriteBatch> {
        self.writes().written.last().cloned()
    }

    /// The store after a crash that lost all but the first `kept` writes.
    pub fn after_crash(&self, kept: usize) -> MemoryStore {
        let survivor = MemoryStore::new();
        for batch in self.writes().written.iter().take(kept) {
            survivor.write(batch.clone()).expect("memory takes every write");
        }
        survivor
    }
}

impl Read for CrashStore {
    type Cursor<'a> = MemoryCursor;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.store.get(key)
    }

    fn cursor(&self, range: KeyRange, fill_cache: bool) -> MemoryCursor {
        self.store.cursor(range, fill_cache)
    }
}

impl Store for CrashStore {
    type Snapshot<'a> = MemoryStore;

    fn snapshot(&self) -> MemoryStore {
        self.store.snapshot()
    }

    fn write(&self, batch: WriteBatch) -> Result<(), StoreError> {
        let mut writes = self.writes();
        if writes.latched {
            return Err(StoreError::Latched);
        }
        if writes.fail_at == Some(writes.written.len()) {
            writes.latched = true;
            return Err(StoreError::Io("the test's disk failed".into()));
        }
        writes.written.push(batch.clone());
        self.store.write(batch)
    }
}
