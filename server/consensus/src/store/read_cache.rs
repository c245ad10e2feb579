//! The read cache that all readers of a member share. The apply thread updates it with each write of the store.
//!
//! Invariants:
//! - Readers get no cache while the store is written. So a reader that has seen a state never gets an older one
//!   afterwards.
//! - A reader never waits for the cache. Without it, the reader uses the store.
//! - After a failed write there is no cache any more.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::{RwLock, RwLockWriteGuard};
use quorate_state::apply::{Applied, Machine};
use quorate_state::read_cache::{ReadCache, StoreAnswer};
use rocksdb::Cache;

use crate::store::rocks::RocksStore;

/// The memory that the store may use for caches.
#[derive(Clone)]
pub struct Caches {
    pub blocks: Cache,
    /// For single keys and their records.
    pub record_bytes: usize,
    /// For ranges that are read often.
    pub read_cache_bytes: usize,
}

/// The page cache of the operating system has the blocks too. A larger cache would fill with blocks of merged files.
const BLOCK_BYTES_MAX: usize = 16 << 20;

/// On a miss, only every fourth result is cached, so that ranges read once rarely get in.
const LEARNS_ONE_OF: usize = 4;

/// The cache, or nothing while the store is written.
pub struct SharedReadCache {
    read_cache: RwLock<Option<ReadCache>>,
    not_known: AtomicUsize,
}

impl Caches {
    /// Ranges get a third of what the blocks leave.
    pub fn new(bytes: usize) -> Self {
        let blocks = (bytes / 4).min(BLOCK_BYTES_MAX);
        let third = (bytes - blocks) / 3;
        Self { blocks: Cache::new_lru_cache(blocks), record_bytes: 2 * third, read_cache_bytes: third }
    }
}

/// The cache during a write of the store. Dropped without [`Update::finish`], it leaves no cache behind.
pub struct Update<'a> {
    shown: RwLockWriteGuard<'a, Option<ReadCache>>,
    stale: Option<ReadCache>,
}

impl Update<'_> {
    /// Brings the cache to the state after the write, and gives it back to readers.
    pub fn finish(mut self, machine: &Machine<Arc<RocksStore>>, applied: &[Applied]) {
        *self.shown = self.stale.take().map(|mut read_cache| {
            read_cache.follow(machine, applied);
            read_cache
        });
    }
}

impl SharedReadCache {
    pub fn new(read_cache: ReadCache) -> Self {
        Self { read_cache: RwLock::new(Some(read_cache)), not_known: AtomicUsize::new(0) }
    }

    /// The cache, if the store is not being written.
    pub fn current(&self) -> Option<ReadCache> {
        self.read_cache.try_read()?.clone()
    }

    /// Takes the cache away from readers while the store is written. They read the store meanwhile.
    pub fn begin_update(&self) -> Update<'_> {
        let mut shown = self.read_cache.write();
        let stale = shown.take();
        Update { shown, stale }
    }

    /// Adds what a reader found in the store, on every fourth call, unless the store has changed since.
    pub fn learn(&self, found: Vec<StoreAnswer>) {
        if !found.is_empty()
            && self.not_known.fetch_add(1, Ordering::Relaxed).is_multiple_of(LEARNS_ONE_OF)
            && let Some(mut shown) = self.read_cache.try_write()
            && let Some(read_cache) = &mut *shown
        {
            read_cache.learn(found);
        }
    }
}
