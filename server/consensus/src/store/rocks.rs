//! The store of the state machine in `RocksDB`. All of its options are in this file.
//!
//! Invariants:
//! - There is one column family and no write-ahead log. So each flush is a prefix of history, and the Raft log has the
//!   rest.
//! - After a failed write, the store accepts no other until it is opened again.
//! - It merges no tables until it is told how much disk space that may take.
//! - A replaced store keeps its files until its last user is gone, then deletes them.
//!
//! The options were measured. Other options brought nothing.

use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use quorate_base::config::memory::WRITE_BUFFER_BYTES;
use quorate_base::net::open_files;
use quorate_state::flaw::Flaw;
use quorate_state::store::{Cursor, Read, Store, StoreError, Write, WriteBatch};
use rocksdb::checkpoint::Checkpoint;
use rocksdb::{
    BlockBasedOptions, Cache, CompactOptions, DB, DBCompressionType, DBRawIterator, FlushOptions, Options, ReadOptions,
    WriteOptions,
};

use crate::log::disk::LOG_BUFFER_BYTES;
use crate::store::merges::MergeControl;
use crate::store::rewrites::{self, Slice};

/// The format of the tables of store and log. It is pinned, so that a newer `RocksDB` writes nothing that the previous
/// release cannot read.
pub(crate) const TABLE_FORMAT: i32 = 5;

/// The tables in memory. With those of the log, they are the write buffers in the budget of memory.
const BUFFER_BYTES: usize = 2 << 20;
const BUFFERS_MAX: u8 = 24;
const _: () = assert!(BUFFER_BYTES * BUFFERS_MAX as usize + LOG_BUFFER_BYTES == WRITE_BUFFER_BYTES);

/// What an entry of a write batch takes besides its bytes, at most.
const WRITE_OVERHEAD_BYTES: usize = 16;

pub struct RocksStore {
    db: DB,
    merges: MergeControl,
    failed: AtomicBool,
    // After `db`, so that the database is closed before its files are deleted.
    dir: StoreDir,
}

struct StoreDir {
    path: PathBuf,
    retired: AtomicBool,
}

pub struct RocksSnapshot<'a>(rocksdb::Snapshot<'a>);

pub struct RocksCursor<'a>(DBRawIterator<'a>);

impl RocksStore {
    /// Opens or creates the store in `path`. Stores may share a cache.
    pub fn open(path: &Path, cache: &Cache) -> Result<Self, StoreError> {
        let (mut options, merges) = options(cache).map_err(io)?;
        // Tables without the file that lists them are a damaged store, not a new one.
        options.create_if_missing(!has_tables(path));
        DB::open(&options, path).map(|db| Self::of(db, merges, path)).map_err(io)
    }

    /// Opens a checkpoint without changing its files.
    pub fn open_read_only(path: &Path, cache: &Cache) -> Result<Self, StoreError> {
        let (options, merges) = options(cache).map_err(io)?;
        DB::open_for_read_only(&options, path, false).map(|db| Self::of(db, merges, path)).map_err(io)
    }

    fn of(db: DB, merges: MergeControl, path: &Path) -> Self {
        let dir = StoreDir { path: path.to_owned(), retired: AtomicBool::new(false) };
        Self { db, merges, failed: AtomicBool::new(false), dir }
    }

    /// Lets the database merge its tables as long as a merge needs at most `room` bytes. Gives the bytes that one may
    /// need now.
    pub fn merge_within(&self, room: u64) -> Result<u64, StoreError> {
        self.merges.merge_within(&self.db, room).map_err(io)
    }

    /// Writes the tables in memory to files. With `wait`, all data is durable when this returns.
    pub fn flush(&self, wait: bool) -> Result<(), StoreError> {
        let mut options = FlushOptions::default();
        options.set_wait(wait);
        self.db.flush_opt(&options).map_err(|error| {
            self.failed.store(true, Ordering::Release);
            io(error)
        })
    }

    /// Makes a copy of hard links at `path`, which must be on the same file system and not exist. Flushes first. Writes
    /// go on meanwhile.
    pub fn checkpoint(&self, path: &Path) -> Result<(), StoreError> {
        let flush_from = if Flaw::PurgesBeforeFlush.is_planted() { u64::MAX } else { 0 };
        let made = |checkpoint: Checkpoint<'_>| checkpoint.create_checkpoint_with_log_size(path, flush_from);
        Checkpoint::new(&self.db).and_then(made).map_err(io)
    }

    /// Approximate disk space of the store.
    pub fn bytes(&self) -> u64 {
        let property = |name: &str| self.db.property_int_value(name).ok().flatten().unwrap_or(0);
        property("rocksdb.live-sst-files-size") + property("rocksdb.cur-size-all-mem-tables")
    }

    /// Bytes in memory that are still to be written.
    pub fn unflushed_bytes(&self) -> u64 {
        self.db.property_int_value("rocksdb.cur-size-all-mem-tables").ok().flatten().unwrap_or(0)
    }

    /// The slices of the store that have deletions, in the order of keys.
    pub fn slices_with_deletions(&self) -> Result<Vec<Slice>, StoreError> {
        Ok(rewrites::plan(&self.db.live_files().map_err(io)?))
    }

    /// Whether a slice still has its deletions. Rewriting another one may have carried them out.
    pub fn still_has(&self, slice: &Slice) -> Result<bool, StoreError> {
        Ok(slice.is_in(&self.db.live_files().map_err(io)?))
    }

    /// Whether rewriting a slice takes at most `room` bytes before it frees any. If its tables are larger, but many
    /// deletions promise a smaller result, this reads the live data and adds up its size.
    pub fn fits(&self, slice: &Slice, room: u64) -> Result<bool, StoreError> {
        if slice.bytes <= room {
            return Ok(true);
        }
        if slice.hoped_bytes > room {
            return Ok(false);
        }
        let mut options = read_options(false);
        options.set_auto_readahead_size(true);
        if let Some(end) = &slice.affected.end {
            options.set_iterate_upper_bound(end.as_slice());
        }
        let mut cursor = self.db.raw_iterator_opt(options);
        cursor.seek(slice.affected.start.as_deref().unwrap_or_default());
        let mut bytes = slice.carried;
        while let Some((key, value)) = cursor.item() {
            bytes += (key.len() + value.len()) as u64;
            if bytes > room {
                return Ok(false);
            }
            cursor.next();
        }
        cursor.status().map(|()| true).map_err(io)
    }

    /// Rewrites a slice without its deleted data. Takes a while, during which reads and writes go on.
    pub fn rewrite(&self, slice: &Slice) {
        let mut options = CompactOptions::default();
        options.set_exclusive_manual_compaction(false);
        self.db.compact_range_opt(slice.keys.start.as_ref(), slice.keys.end.as_ref(), &options);
    }

    pub fn path(&self) -> &Path {
        &self.dir.path
    }

    /// Deletes the files once the last user is gone.
    pub fn retire(&self) {
        self.dir.retired.store(true, Ordering::Release);
    }
}

impl Drop for StoreDir {
    fn drop(&mut self) {
        if *self.retired.get_mut()
            && let Err(error) = std::fs::remove_dir_all(&self.path)
        {
            tracing::warn!(path = %self.path.display(), %error, "a replaced store's files stay");
        }
    }
}

fn has_tables(path: &Path) -> bool {
    let is_table = |item: std::io::Result<std::fs::DirEntry>| {
        item.is_ok_and(|item| item.path().extension().is_some_and(|extension| extension == "sst"))
    };
    std::fs::read_dir(path).is_ok_and(|mut items| items.any(is_table))
}

fn options(cache: &Cache) -> Result<(Options, MergeControl), rocksdb::Error> {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(cache);
    table.set_block_size(4 << 10);
    table.set_bloom_filter(10.0, false);
    // In the cache, indexes and filters would be evicted together with the blocks. Outside, they cost about 1.3 B an
    // entry.
    table.set_cache_index_and_filter_blocks(false);
    table.set_format_version(TABLE_FORMAT);

    // Each new table would reserve the size of the largest, 140 MB, even if it stays small. A nearly full disk has no
    // such room.
    let mut options = Options::default().get_options_from_string("allow_fallocate=false")?;
    options.set_block_based_table_factory(&table);
    let merges = MergeControl::set_up(&mut options);
    // A write searches its position in the table in memory, and most steps miss the processor's cache if the table is
    // larger. So tables are small, and eight are flushed together. A filter tells which of them has a key.
    options.set_write_buffer_size(BUFFER_BYTES);
    options.set_min_write_buffer_number_to_merge(8);
    options.set_max_write_buffer_number(BUFFERS_MAX.into());
    options.set_memtable_prefix_bloom_ratio(0.05);
    options.set_memtable_whole_key_filtering(true);
    // A merge rewrites the whole level below, which is mostly many times larger. So it waits until many tables have
    // come.
    options.set_level_zero_file_num_compaction_trigger(16);
    options.set_level_compaction_dynamic_level_bytes(true);
    options.set_max_bytes_for_level_base(256 << 20);
    options.set_target_file_size_base(128 << 20);
    options.set_max_background_jobs(2);
    // A scan passes every unmerged version of a key. After this many it searches for the next key instead, which costs
    // as much as 100 steps. With the default, 8, scans of overwritten keys took five times as long.
    options.set_max_sequential_skip_in_iterations(100);
    options.set_max_open_files(open_files::share(1024, 4));
    options.set_keep_log_file_num(4);
    // The manifest has a few kilobytes, but would reserve four megabytes at each start.
    options.set_manifest_preallocation_size(64 << 10);
    options.set_compression_per_level(&[
        DBCompressionType::None,
        DBCompressionType::None,
        DBCompressionType::Lz4,
        DBCompressionType::Lz4,
        DBCompressionType::Lz4,
        DBCompressionType::Lz4,
        DBCompressionType::Lz4,
    ]);
    Ok((options, merges))
}

fn read_options(fill_cache: bool) -> ReadOptions {
    let mut options = ReadOptions::default();
    options.fill_cache(fill_cache);
    options.set_auto_readahead_size(false);
    options
}

fn io(error: rocksdb::Error) -> StoreError {
    StoreError::Io(error.into_string())
}

fn gathered(values: Vec<Result<Option<Vec<u8>>, rocksdb::Error>>) -> Result<Vec<Option<Bytes>>, StoreError> {
    values.into_iter().map(|value| value.map(|value| value.map(Bytes::from)).map_err(io)).collect()
}

impl Read for RocksStore {
    type Cursor<'a> = RocksCursor<'a>;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        // The cache of records keeps the result. Keeping its block too would evict another block at each miss.
        static OPTIONS: LazyLock<ReadOptions> = LazyLock::new(|| read_options(false));
        let value = self.db.get_pinned_opt(key, &OPTIONS).map_err(io)?;
        Ok(value.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn multi_get(&self, keys: &[Vec<u8>]) -> Result<Vec<Option<Bytes>>, StoreError> {
        gathered(self.db.multi_get(keys))
    }

    fn cursor(&self, fill_cache: bool) -> RocksCursor<'_> {
        RocksCursor(self.db.raw_iterator_opt(read_options(fill_cache)))
    }
}

impl Store for RocksStore {
    type Snapshot<'a> = RocksSnapshot<'a>;

    fn snapshot(&self) -> RocksSnapshot<'_> {
        RocksSnapshot(self.db.snapshot())
    }

    fn write(&self, batch: WriteBatch) -> Result<(), StoreError> {
        if self.failed.load(Ordering::Acquire) {
            return Err(StoreError::Latched);
        }
        let bytes = batch.writes.iter().map(|write| WRITE_OVERHEAD_BYTES + write.bytes()).sum();
        let mut writes = rocksdb::WriteBatch::with_capacity_bytes(bytes);
        for write in batch.writes {
            match write {
                Write::Put { key, value } => writes.put(key, value),
                Write::Delete { key } => writes.delete(key),
                Write::DeleteRange { start, end } => writes.delete_range(start, end),
            }
        }
        let mut options = WriteOptions::default();
        options.disable_wal(true);
        self.db.write_opt(writes, &options).map_err(|error| {
            self.failed.store(true, Ordering::Release);
            io(error)
        })
    }
}

impl Read for RocksSnapshot<'_> {
    type Cursor<'b>
        = RocksCursor<'b>
    where
        Self: 'b;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let value = self.0.get_pinned(key).map_err(io)?;
        Ok(value.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn multi_get(&self, keys: &[Vec<u8>]) -> Result<Vec<Option<Bytes>>, StoreError> {
        gathered(self.0.multi_get(keys))
    }

    fn cursor(&self, fill_cache: bool) -> RocksCursor<'_> {
        RocksCursor(self.0.raw_iterator_opt(read_options(fill_cache)))
    }
}

impl Cursor for RocksCursor<'_> {
    fn seek(&mut self, key: &[u8]) {
        self.0.seek(key);
    }

    fn seek_for_prev(&mut self, key: &[u8]) {
        self.0.seek_for_prev(key);
    }

    fn next(&mut self) {
        self.0.next();
    }

    fn prev(&mut self) {
        self.0.prev();
    }

    fn entry(&self) -> Option<(&[u8], &[u8])> {
        self.0.item()
    }

    fn status(&self) -> Result<(), StoreError> {
        self.0.status().map_err(io)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cache() -> Cache {
        Cache::new_lru_cache(8 << 20)
    }

    fn put(store: &RocksStore, key: &str, value: &str) {
        let mut batch = WriteBatch::default();
        batch.put(key.as_bytes(), value.as_bytes().to_vec());
        store.write(batch).unwrap();
    }

    fn get(read: &impl Read, key: &str) -> Option<String> {
        read.get(key.as_bytes()).unwrap().map(|value| String::from_utf8(value.into()).unwrap())
    }

    #[test]
    fn reads_writes_cursors_and_snapshots() {
        let dir = tempfile::tempdir().unwrap();
        let store = RocksStore::open(&dir.path().join("s"), &cache()).unwrap();
        for key in ["a", "b", "c", "d"] {
            put(&store, key, "1");
        }
        let snapshot = store.snapshot();
        let mut batch = WriteBatch::default();
        batch.put(*b"a", &b"2"[..]);
        batch.delete(*b"b");
        batch.delete_range(*b"c", *b"d");
        batch.put(*b"a", &b"3"[..]);
        store.write(batch).unwrap();

        assert_eq!(get(&store, "a").as_deref(), Some("3"));
        assert_eq!((get(&store, "b"), get(&store, "c")), (None, None));
        assert_eq!(get(&snapshot, "c").as_deref(), Some("1"));
        let many = snapshot.multi_get(&[b"b".to_vec(), b"x".to_vec()]).unwrap();
        assert_eq!(many, [Some(Bytes::from_static(b"1")), None]);

        let mut cursor = store.cursor(true);
        assert!(cursor.entry().is_none());
        cursor.seek(b"b");
        assert_eq!(cursor.entry(), Some((&b"d"[..], &b"1"[..])));
        cursor.next();
        assert!(cursor.entry().is_none());
        cursor.status().unwrap();
        let mut cursor = snapshot.cursor(false);
        cursor.seek_for_prev(b"bb");
        assert_eq!(cursor.entry(), Some((&b"b"[..], &b"1"[..])));
        cursor.prev();
        assert_eq!(cursor.entry(), Some((&b"a"[..], &b"1"[..])));
    }

    #[test]
    fn a_single_record_takes_no_room_in_the_cache_of_blocks() {
        let (dir, cache) = (tempfile::tempdir().unwrap(), cache());
        let store = RocksStore::open(&dir.path().join("s"), &cache).unwrap();
        put(&store, "a", &"x".repeat(100_000));
        store.flush(true).unwrap();
        assert!(get(&store, "a").is_some());
        assert!(cache.get_usage() < 100_000);
        store.cursor(true).seek(b"a");
        assert!(cache.get_usage() >= 100_000);
    }

    #[test]
    fn a_checkpoint_has_all_earlier_writes_and_can_be_read() {
        let dir = tempfile::tempdir().unwrap();
        let copy = dir.path().join("copy");
        let store = RocksStore::open(&dir.path().join("s"), &cache()).unwrap();
        put(&store, "a", "1");
        store.checkpoint(&copy).unwrap();
        put(&store, "a", "2");
        let seen = RocksStore::open_read_only(&copy, &cache()).unwrap();
        assert_eq!(get(&seen, "a").as_deref(), Some("1"));
        let files = || std::fs::read_dir(&copy).unwrap().count();
        let before = files();
        drop(seen);
        assert_eq!(files(), before, "looking leaves no trace");
    }

    #[test]
    fn rewriting_frees_the_disk_of_deleted_data() {
        let dir = tempfile::tempdir().unwrap();
        let store = RocksStore::open(&dir.path().join("s"), &cache()).unwrap();
        let noise = |n: u64| -> Vec<u8> {
            (0..128).flat_map(|i| xxhash_rust::xxh3::xxh3_64(&(n << 8 | i).to_be_bytes()).to_be_bytes()).collect()
        };
        for n in 0..8_000_u64 {
            let mut batch = WriteBatch::default();
            batch.put(n.to_be_bytes(), noise(n));
            store.write(batch).unwrap();
        }
        store.flush(true).unwrap();
        assert_eq!(store.slices_with_deletions().unwrap(), [], "nothing was deleted");
        let before = store.bytes();
        assert!(before > 8 << 20, "{before}");
        for n in (0..8_000_u64).filter(|n| n % 10 > 0) {
            let mut batch = WriteBatch::default();
            batch.delete(n.to_be_bytes());
            store.write(batch).unwrap();
        }
        assert!(store.unflushed_bytes() > 0);
        store.flush(true).unwrap();
        for slice in store.slices_with_deletions().unwrap() {
            assert!(slice.bytes > before / 2, "{} of {before}", slice.bytes);
            assert!(store.fits(&slice, before / 5).unwrap(), "little of it is alive");
            assert!(!store.fits(&slice, before / 20).unwrap());
            assert!(store.still_has(&slice).unwrap());
            store.rewrite(&slice);
            assert!(!store.still_has(&slice).unwrap());
        }
        assert!(store.bytes() < before / 4, "{} of {before}", store.bytes());
        assert_eq!(store.slices_with_deletions().unwrap(), [], "none is left");
        assert_eq!(store.get(&7_990_u64.to_be_bytes()).unwrap().unwrap(), noise(7_990));
        assert_eq!(store.get(&7_991_u64.to_be_bytes()).unwrap(), None);
    }

    /// By the number of deletions alone, it seemed that half of the store would go.
    #[test]
    fn deletions_of_small_entries_beside_large_ones_promise_little() {
        let dir = tempfile::tempdir().unwrap();
        let store = RocksStore::open(&dir.path().join("s"), &cache()).unwrap();
        for n in 0..500_u64 {
            let mut batch = WriteBatch::default();
            batch.put([b"large".as_slice(), &n.to_be_bytes()].concat(), vec![7; 8 << 10]);
            batch.put([b"small".as_slice(), &n.to_be_bytes()].concat(), vec![7; 8]);
            store.write(batch).unwrap();
        }
        store.flush(true).unwrap();
        let mut batch = WriteBatch::default();
        (0..500_u64).for_each(|n| batch.delete([b"small".as_slice(), &n.to_be_bytes()].concat()));
        store.write(batch).unwrap();
        store.flush(true).unwrap();
        let slices = store.slices_with_deletions().unwrap();
        assert_eq!(slices.len(), 1);
        assert!(!store.fits(&slices[0], 500 * (8 << 10)).unwrap());
        assert!(store.fits(&slices[0], 500 * (8 << 10) + (64 << 10)).unwrap());
    }

    #[test]
    fn flushed_writes_survive_and_a_retired_store_removes_its_files() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("s");
        {
            let store = RocksStore::open(&path, &cache()).unwrap();
            put(&store, "a", "1");
            store.flush(true).unwrap();
        }
        let store = RocksStore::open(&path, &cache()).unwrap();
        assert_eq!(get(&store, "a").as_deref(), Some("1"));
        store.retire();
        assert!(path.exists());
        drop(store);
        assert!(!path.exists());
    }
}
