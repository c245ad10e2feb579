//! Single records of the store in memory. The state machine and the readers of a member share them.
//!
//! An overwrite of a key in use then reads nothing from the store, and a read looks up at most its value there.
//! Three parts have separate bounds, so that none pushes out another:
//! - Small records, such as the metadata of keys. They enter when they are written or read.
//! - The newest version of a key, with its value. It enters when it is read, and later writes replace it.
//! - The keys of small records that were deleted lately, or that a reader did not find.
//!
//! Invariants:
//! - The machine notes each batch before it writes the store. The state number changes before the first record does.
//! - So what a reader finds here or in the store belongs to its state, if the number is still the same afterwards.
//! - Results do not depend on the cache, only their cost does.
//! - Memory is taken as records come, up to the bound.

use std::hash::BuildHasher as _;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use hashbrown::HashTable;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Read, StoreError, WriteBatch};
use crate::codec::keys::{self, table};
use crate::codec::records::is_tombstone;

/// Each has a lock, and grows by itself. So no thread waits long.
const SHARDS: usize = 64;
/// Keys that come and go would fill any amount of memory.
const MISSING_BYTES_MAX: usize = 4 << 20;
/// The memory of a record besides its bytes: two slots of a hash table, and the rounding of the allocator.
const RECORD_BYTES: usize = 2 * size_of::<CachedRecord>() + 16;

pub(crate) struct RecordCache {
    shards: Vec<Mutex<Shard>>,
    /// Counts the noted batches.
    state: AtomicU64,
    /// Random, so that clients cannot choose keys that collide.
    seed: u64,
}

struct Shard {
    small: RecordTable,
    versions: RecordTable,
    missing: RecordTable,
}

struct RecordTable {
    records: HashTable<CachedRecord>,
    bytes: usize,
    bytes_max: usize,
    /// The bucket at which the next eviction continues.
    hand: usize,
}

struct CachedRecord {
    /// The key, and then the value.
    bytes: Box<[u8]>,
    hash: u32,
    key_bytes: u16,
    /// Since eviction last looked at it.
    was_used: bool,
}

fn is_small(key: &[u8]) -> bool {
    use table::{ATTACHED, CHILD, CURRENT, DIRECTORY, LEASE, NODE, USAGE};
    matches!(key.first(), Some(&(CURRENT | DIRECTORY | CHILD | LEASE | ATTACHED | NODE | USAGE)))
}

fn is_version(key: &[u8]) -> bool {
    key.first() == Some(&table::HISTORY)
}

/// All versions of a key have one name, so that they replace each other.
fn name_of(key: &[u8]) -> &[u8] {
    if is_version(key) { keys::history_prefix(key) } else { key }
}

impl RecordCache {
    pub(crate) fn new(bytes_max: usize) -> Self {
        let missing = (bytes_max / 8).min(MISSING_BYTES_MAX);
        let half = (bytes_max - missing) / 2;
        let shard = |_| {
            let [small, versions, missing] = [half, half, missing].map(|bytes| RecordTable::new(bytes / SHARDS));
            Mutex::new(Shard { small, versions, missing })
        };
        #[expect(clippy::disallowed_types, reason = "results do not depend on the cache")]
        let seed = std::hash::RandomState::new().hash_one(());
        Self { shards: (0..SHARDS).map(shard).collect(), state: AtomicU64::new(0), seed }
    }

    pub(crate) fn state(&self) -> u64 {
        self.state.load(Ordering::SeqCst)
    }

    pub(crate) fn check(&self, state: u64) -> Result<(), StoreError> {
        if self.state() == state { Ok(()) } else { Err(StoreError::NotCached) }
    }

    /// `None`: the cache has no records of this table.
    fn shard(&self, key: &[u8]) -> Option<(MutexGuard<'_, Shard>, u32)> {
        (is_small(key) || is_version(key)).then(|| {
            let [shard, _, _, _, hash @ ..] = xxh3_64_with_seed(name_of(key), self.seed).to_le_bytes();
            let shard = self.shards[usize::from(shard) % SHARDS].lock().unwrap_or_else(PoisonError::into_inner);
            (shard, u32::from_le_bytes(hash))
        })
    }

    /// Notes a batch that is about to be written.
    pub(crate) fn note(&self, batch: &WriteBatch) {
        self.state.fetch_add(1, Ordering::SeqCst);
        for (key, value) in batch.single_writes() {
            if let Some((mut shard, hash)) = self.shard(key)
                && (is_small(key) || shard.versions.find(hash, key).is_some())
            {
                shard.keep(hash, key, value);
            }
        }
    }

    /// The value in the newest state, or [`StoreError::NotCached`].
    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let (mut shard, hash) = self.shard(key).ok_or(StoreError::NotCached)?;
        let table = if is_version(key) { &mut shard.versions } else { &mut shard.small };
        if let Some(record) = table.find(hash, key).filter(|record| record.key() == key) {
            record.was_used = true;
            return Ok(Some(Bytes::copy_from_slice(&record.bytes[key.len()..])));
        }
        shard.missing.find(hash, key).ok_or(StoreError::NotCached)?.was_used = true;
        Ok(None)
    }

    /// Adds what the store had in this state, unless the state has changed.
    pub(crate) fn keep(&self, state: u64, key: &[u8], value: Option<&[u8]>) {
        // With the lock, a change that begins after this check reaches the record afterwards.
        if let Some((mut shard, hash)) = self.shard(key).filter(|_| self.state() == state) {
            shard.keep(hash, key, value);
        }
    }

    /// Reads a record of this state, without a snapshot.
    pub(crate) fn read(&self, state: u64, store: &impl Read, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let value = self.get(key).or_else(|_| store.get(key).inspect(|value| self.keep(state, key, value.as_deref())));
        self.check(state).and(value)
    }
}

/// Without the values, which must not get into logs.
impl std::fmt::Debug for RecordCache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "records of state {}", self.state())
    }
}

impl Shard {
    fn keep(&mut self, hash: u32, key: &[u8], value: Option<&[u8]>) {
        if is_version(key) {
            // The key of a newer version is lower.
            if self.versions.find(hash, key).is_none_or(|kept| key <= kept.key()) {
                self.versions.set(hash, key, value.filter(|value| !is_tombstone(value)));
            }
        } else {
            self.small.set(hash, key, value);
            self.missing.set(hash, key, value.is_none().then_some(&[]));
        }
    }
}

/// The table uses the lowest and the highest bits of a hash.
fn widened(hash: u32) -> u64 {
    u64::from(hash) << 32 | u64::from(hash)
}

impl RecordTable {
    fn new(bytes_max: usize) -> Self {
        Self { records: HashTable::new(), bytes: 0, bytes_max, hand: 0 }
    }

    fn find(&mut self, hash: u32, key: &[u8]) -> Option<&mut CachedRecord> {
        self.records.find_mut(widened(hash), |record| record.stands_for(hash, key))
    }

    fn set(&mut self, hash: u32, key: &[u8], value: Option<&[u8]>) {
        let mut was_used = false;
        if let Ok(mut entry) = self.records.find_entry(widened(hash), |record| record.stands_for(hash, key)) {
            let (kept_key, kept_value) = entry.get_mut().bytes.split_at_mut(key.len());
            if let Some(value) = value.filter(|value| value.len() == kept_value.len()) {
                kept_key.copy_from_slice(key);
                return kept_value.copy_from_slice(value);
            }
            let (old, _) = entry.remove();
            (self.bytes, was_used) = (self.bytes - old.memory(), old.was_used);
        }
        let (Some(value), Ok(key_bytes)) = (value, u16::try_from(key.len())) else { return };
        let Some(others) = self.bytes_max.checked_sub(RECORD_BYTES + key.len() + value.len()) else { return };
        self.shrink(others);
        let record = CachedRecord { bytes: [key, value].concat().into(), hash, key_bytes, was_used };
        self.bytes += record.memory();
        self.records.insert_unique(widened(hash), record, |record| widened(record.hash));
    }

    /// Evicts by the clock algorithm. The hand takes long steps: emptying one stretch of buckets would crowd all others.
    fn shrink(&mut self, bytes_max: usize) {
        while self.bytes > bytes_max {
            // Their number is a power of two, so an odd step reaches each.
            self.hand = self.hand.wrapping_add(0x9e37_79b9) % self.records.num_buckets();
            if let Ok(mut entry) = self.records.get_bucket_entry(self.hand)
                && !std::mem::take(&mut entry.get_mut().was_used)
            {
                self.bytes -= entry.remove().0.memory();
            }
        }
    }
}

impl CachedRecord {
    fn key(&self) -> &[u8] {
        &self.bytes[..usize::from(self.key_bytes)]
    }

    fn stands_for(&self, hash: u32, key: &[u8]) -> bool {
        self.hash == hash && usize::from(self.key_bytes) == key.len() && self.bytes.starts_with(name_of(key))
    }

    fn memory(&self) -> usize {
        RECORD_BYTES + self.bytes.len()
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::Revision;

    use super::*;
    use crate::codec::records::tombstone;
    use crate::store::{KeyRange, MemoryCursor, MemoryStore, Store};

    fn put(key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> WriteBatch {
        let mut batch = WriteBatch::default();
        batch.put(key, value);
        batch
    }

    fn memory(cache: &RecordCache) -> usize {
        let of = |table: &RecordTable| table.records.iter().map(CachedRecord::memory).sum::<usize>();
        let shards = cache.shards.iter().map(|shard| shard.lock().unwrap());
        shards.map(|shard| of(&shard.small) + of(&shard.versions) + of(&shard.missing)).sum()
    }

    #[test]
    fn memory_is_bounded_and_a_record_in_use_stays() {
        let cache = RecordCache::new(1 << 20);
        cache.note(&put("chot", "1"));
        for n in 0..30_000 {
            assert!(cache.get(b"chot").is_ok(), "{n}");
            cache.note(&put(format!("c{n}"), vec![0; n % 100]));
            cache.keep(cache.state(), format!("d{n}").as_bytes(), None);
            cache.keep(cache.state(), &keys::history(&n.to_be_bytes(), Revision(2)), Some(&[0; 300]));
        }
        assert!((900 << 10..=1 << 20).contains(&memory(&cache)), "{}", memory(&cache));
    }

    #[test]
    fn a_value_takes_memory_only_from_its_first_read_to_its_deletion() {
        let (cache, version) = (RecordCache::new(usize::MAX), |revision| keys::history(b"k", Revision(revision)));
        cache.note(&put(version(2), "two"));
        assert_eq!(memory(&cache), 0);
        cache.keep(cache.state(), &version(2), Some(b"two"));
        cache.note(&put(version(3), "three"));
        cache.keep(cache.state(), &version(2), Some(b"two"));
        assert_eq!([2, 3].map(|at| cache.get(&version(at)).ok()), [None, Some(Some("three".into()))]);
        cache.note(&put(version(4), tombstone()));
        assert_eq!(memory(&cache), 0);
    }

    /// The machine writes while a reader is in the store.
    struct Overtaken<'c>(&'c RecordCache, MemoryStore);

    impl Read for Overtaken<'_> {
        type Cursor<'a>
            = MemoryCursor
        where
            Self: 'a;

        fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
            let old = self.1.get(key);
            self.0.note(&put(key, "new"));
            self.1.write(put(key, "new")).and(old)
        }

        fn cursor(&self, range: KeyRange, fill_cache: bool) -> MemoryCursor {
            self.1.cursor(range, fill_cache)
        }
    }

    #[test]
    fn a_read_that_a_write_overtakes_is_refused_and_leaves_nothing() {
        let cache = RecordCache::new(1 << 20);
        let read = cache.read(cache.state(), &Overtaken(&cache, MemoryStore::new()), b"ck");
        assert!(matches!(read, Err(StoreError::NotCached)));
        assert_eq!(cache.get(b"ck").unwrap().unwrap(), "new");
    }
}
