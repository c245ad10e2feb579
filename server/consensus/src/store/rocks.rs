//! The store of the state machine in `RocksDB`. All of its options are in this file.
//!
//! Invariants:
//! - There is one column family and no write-ahead log. So each flush is a prefix of history, and the Raft log has the
//!   rest.
//! - After a failed write, the store accepts no other until it is opened again.
//! - The store remembers the first block with a wrong checksum, whichever read has met it.
//! - It merges no tables until it is told how much disk space that may take.
//! - A replaced store keeps its files until its last user is gone, then deletes them.
//!
//! The options were measured. Other options brought nothing.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{LazyLock, OnceLock};

use bytes::Bytes;
use quorate_base::config::memory::WRITE_BUFFER_BYTES;
use quorate_base::net::open_files;
use quorate_state::flaw::Flaw;
use quorate_state::store::{Cursor, KeyRange, Read, Store, StoreError, Write, WriteBatch};
use rocksdb::checkpoint::Checkpoint;
use rocksdb::{
    BlockBasedOptions, Cache, CompactOptions, DB, DBCompressionType, DBRawIterator, FlushOptions, Options, ReadOptions,
    WriteOptions,
};

use crate::store::merges::{self, MergeControl};
use crate::store::rewrites::{self, Slice};

/// The format of the tables. It is pinned, so that a newer `RocksDB` writes nothing that the previous
/// release cannot read.
const TABLE_FORMAT: i32 = 5;

/// The tables in memory. The budget of memory counts them as write buffers.
const BUFFER_BYTES: usize = 2 << 20;
const BUFFERS_MAX: u8 = 24;
const _: () = assert!(BUFFER_BYTES * BUFFERS_MAX as usize <= WRITE_BUFFER_BYTES);

/// What an entry of a write batch takes besides its bytes, at most.
const WRITE_OVERHEAD_BYTES: usize = 16;

pub struct RocksStore {
    db: DB,
    merges: MergeControl,
    failed: AtomicBool,
    damage: Damage,
    // After `db`, so that the database is closed before its files are deleted.
    dir: StoreDir,
}

struct StoreDir {
    path: PathBuf,
    retired: AtomicBool,
}

/// The first damage that was found.
#[derive(Default)]
struct Damage(OnceLock<String>);

pub struct RocksSnapshot<'a>(rocksdb::Snapshot<'a>, &'a Damage);

pub struct RocksCursor<'a>(DBRawIterator<'a>, &'a Damage);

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
        Self { db, merges, failed: AtomicBool::new(false), damage: Damage::default(), dir }
    }

    pub fn damage(&self) -> Option<&str> {
        self.damage.0.get().map(String::as_str)
    }

    /// For damage that was found in a checkpoint, which shares the tables of this store.
    pub(crate) fn note_damage(&self, what: String) {
        self.damage.0.get_or_init(|| what);
    }

    /// Lets the database merge its tables as long as a merge needs at most `room` bytes.
    pub fn merge_within(&self, room: u64) -> Result<(), StoreError> {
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
        cursor.status().map(|()| true).map_err(|error| self.damage.of_read(error))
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
    // such room. A batch is sorted, so the place of a key is searched from the last key with the same first byte.
    let mut options = merges::default_options()
        .get_options_from_string("allow_fallocate=false;memtable_insert_with_hint_prefix_extractor=fixed:1")?;
    options.set_block_based_table_factory(&table);
    let control = MergeControl::set_up(&mut options);
    // A write searches its position in the table in memory, and most steps miss the processor's cache if the table is
    // larger. So tables are small, and are flushed together. A filter tells which of them has a key.
    options.set_write_buffer_size(BUFFER_BYTES);
    // Apply asks for a flush before this many are full. A second flush in each of its periods would double the merges.
    options.set_min_write_buffer_number_to_merge(16);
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
    // Tables go to disk while they are written. Otherwise a sync of the log waits behind that of a whole table.
    options.set_bytes_per_sync(1 << 20);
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
    Ok((options, control))
}

fn read_options(fill_cache: bool) -> ReadOptions {
    let mut options = ReadOptions::default();
    options.fill_cache(fill_cache);
    options.set_auto_readahead_size(false);
    options
}

fn cursor_options(range: KeyRange, fill_cache: bool) -> ReadOptions {
    let mut options = read_options(fill_cache);
    if !Flaw::CursorWithoutBounds.is_planted() {
        options.set_iterate_lower_bound(range.start);
        options.set_iterate_upper_bound(range.end);
    }
    options
}

fn io(error: rocksdb::Error) -> StoreError {
    StoreError::Io(error.into_string())
}

impl Damage {
    /// Only a wrong checksum counts. A record that cannot be decoded may be alike at all members, and would end them all.
    fn of_read(&self, error: rocksdb::Error) -> StoreError {
        if error.kind() == rocksdb::ErrorKind::Corruption {
            self.0.get_or_init(|| error.to_string());
        }
        io(error)
    }

    fn gathered(&self, values: Vec<Result<Option<Vec<u8>>, rocksdb::Error>>) -> Result<Vec<Option<Bytes>>, StoreError> {
        values.into_iter().map(|value| Ok(value.map_err(|error| self.of_read(error))?.map(Bytes::from))).collect()
    }
}

impl Read for RocksStore {
    type Cursor<'a> = RocksCursor<'a>;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        // The cache of records keeps the result. Keeping its block too would evict another block at each miss.
        static OPTIONS: LazyLock<ReadOptions> = LazyLock::new(|| read_options(false));
        let value = self.db.get_pinned_opt(key, &OPTIONS).map_err(|error| self.damage.of_read(error))?;
        Ok(value.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn multi_get(&self, keys: &[Vec<u8>]) -> Result<Vec<Option<Bytes>>, StoreError> {
        self.damage.gathered(self.db.multi_get(keys))
    }

    fn cursor(&self, range: KeyRange, fill_cache: bool) -> RocksCursor<'_> {
        RocksCursor(self.db.raw_iterator_opt(cursor_options(range, fill_cache)), &self.damage)
    }
}

impl Store for RocksStore {
    type Snapshot<'a> = RocksSnapshot<'a>;

    fn snapshot(&self) -> RocksSnapshot<'_> {
        RocksSnapshot(self.db.snapshot(), &self.damage)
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
        let value = self.0.get_pinned(key).map_err(|error| self.1.of_read(error))?;
        Ok(value.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn multi_get(&self, keys: &[Vec<u8>]) -> Result<Vec<Option<Bytes>>, StoreError> {
        self.1.gathered(self.0.multi_get(keys))
    }

    fn cursor(&self, range: KeyRange, fill_cache: bool) -> RocksCursor<'_> {
        RocksCursor(self.0.raw_iterator_opt(cursor_options(range, fill_cache)), self.1)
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
        self.0.status().map_err(|error| self.1.of_read(error))
    }
}

#[cfg(test)]
mod tests;
