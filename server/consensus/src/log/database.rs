//! The log before state version 8, in a `RocksDB` database with a write-ahead log.
//!
//! Invariants:
//! - Purged entries may still be in a table, but they are never read.
//!
//! Entries are written once and in order, so their tables do not overlap, and `RocksDB` moves a table to a lower level
//! without writing it again. A real merge would make all members write at about the same time, while every sync waits.
//! Two rules keep it so. The notes, which are overwritten all the time, have a column family of their own. And a purge
//! deletes only whole files. Tables are merged only after a truncation, or to give space back.
//!
//! Layout: the column family `default` has each entry under `e` and its index (big-endian, so key order is log order),
//! in the encoding of `codec.rs`. The family `notes` has `format`, `vote`, `committed` and `purged`.

use std::io;
use std::path::Path;

use bytes::Bytes;
use quorate_base::net::open_files;
use rocksdb::{
    BlockBasedOptions, ColumnFamily, ColumnFamilyDescriptor, DB, DBCompressionType, DEFAULT_COLUMN_FAMILY_NAME,
    ErrorKind, FlushOptions, Options, ReadOptions, WriteBatch, WriteOptions,
};

use crate::log::codec;
use crate::log::disk::{LogLoad, LogOp, damaged, purged_error};
use crate::log::segments::takes_direct_io;
use crate::store::merges::MergeControl;
use crate::store::rocks::TABLE_FORMAT;
use crate::types::{Entry, LogId};

/// Bytes of a table in memory. A write-ahead file has about as many.
const TABLE_BYTES: usize = 8 << 20;
const TABLES_MAX: u8 = 3;
pub(crate) const LOG_BUFFER_BYTES: usize = TABLE_BYTES * TABLES_MAX as usize;
/// Tables are written to disk in pieces of this size. A sync waits for one piece at most.
const PIECE_BYTES: u64 = 64 << 10;
/// Old write-ahead files that are kept to be overwritten. Tables may fill faster than they are written to disk.
const WRITE_AHEAD_FILES_KEPT: usize = 3;
const NOTES: &str = "notes";
const FORMAT: &[u8] = b"format";
const VOTE: &[u8] = b"vote";
const COMMITTED: &[u8] = b"committed";
const PURGED: &[u8] = b"purged";

/// Version of this layout.
const LAYOUT: u8 = 2;

pub(super) struct LogDatabase {
    db: DB,
    merges: MergeControl,
}

impl LogDatabase {
    /// Opens or creates the database. Call [`Self::check_layout`] before the first read or write.
    pub fn open(path: &Path, writes: bool) -> io::Result<Self> {
        let mut options = Options::default();
        options.create_if_missing(writes);
        let mut table = BlockBasedOptions::default();
        table.set_format_version(TABLE_FORMAT);
        options.set_block_based_table_factory(&table);
        // Entries are written once, read from the tail in memory, and purged in order. So the database gets little
        // memory, no compression and few files. A restart reads the write buffers again from the write-ahead files.
        options.set_write_buffer_size(TABLE_BYTES);
        options.set_max_write_buffer_number(TABLES_MAX.into());
        options.set_compression_type(DBCompressionType::None);
        options.set_target_file_size_base(TABLE_BYTES as u64);
        options.create_missing_column_families(true);
        // Notes are flushed together with entries. Otherwise they would keep old write-ahead files alive.
        options.set_atomic_flush(true);
        options.set_max_background_jobs(2);
        // An overwritten file neither grows nor gets new blocks, so a sync has no metadata to wait for.
        options.set_recycle_log_file_num(WRITE_AHEAD_FILES_KEPT);
        options.set_keep_log_file_num(4);
        options.set_manifest_preallocation_size(64 << 10);
        options.set_max_open_files(open_files::share(256, 16));
        // Tables are hardly ever read again, so writing them bypasses the page cache.
        options.set_use_direct_io_for_flush_and_compaction(writes && takes_direct_io(path));
        options.set_writable_file_max_buffer_size(PIECE_BYTES);
        let merges = MergeControl::set_up(&mut options);
        // Merges of notes write a few hundred bytes, for which there is always room.
        let mut for_notes = options.clone();
        for_notes.set_disable_auto_compactions(false);
        let families = [
            ColumnFamilyDescriptor::new(DEFAULT_COLUMN_FAMILY_NAME, options.clone()),
            ColumnFamilyDescriptor::new(NOTES, for_notes),
        ];
        let db = if writes {
            DB::open_cf_descriptors(&options, path, families)
        } else {
            DB::open_cf_descriptors_read_only(&options, path, families, false)
        };
        Ok(Self { db: db.map_err(|error| explain(path, &error))?, merges })
    }

    /// `RocksDB` would silently create a new database if this file were missing.
    pub fn exists(path: &Path) -> bool {
        path.join("CURRENT").exists()
    }

    /// Removes the files of a closed database, and no others.
    pub fn remove(path: &Path) -> io::Result<()> {
        DB::destroy(&Options::default(), path).map_err(io::Error::other)
    }

    /// Counts all changes.
    pub fn position(&self) -> u64 {
        self.db.latest_sequence_number()
    }

    pub fn sync(&self) -> io::Result<()> {
        self.db.flush_wal(true).map_err(io::Error::other)
    }

    pub fn check_layout(&self) -> io::Result<()> {
        match self.note(FORMAT)?.as_deref() {
            Some([LAYOUT]) => Ok(()),
            Some([newer]) if *newer > LAYOUT => Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!("the log has layout {newer}, this program knows {LAYOUT}; start it with a newer program"),
            )),
            // A new log.
            None if self.db.latest_sequence_number() == 0 => {
                let mut batch = WriteBatch::default();
                batch.put_cf(self.notes()?, FORMAT, [LAYOUT]);
                self.commit(batch, true)
            }
            Some(_) | None => Err(damaged("its format note")),
        }
    }

    fn family(&self, name: &str) -> io::Result<&ColumnFamily> {
        self.db.cf_handle(name).ok_or_else(|| damaged(name))
    }

    fn notes(&self) -> io::Result<&ColumnFamily> {
        self.family(NOTES)
    }

    fn note(&self, name: &[u8]) -> io::Result<Option<Bytes>> {
        Ok(self.db.get_cf(self.notes()?, name).map_err(io::Error::other)?.map(Bytes::from))
    }

    fn purged(&self) -> io::Result<Option<LogId>> {
        Ok(self.note(PURGED)?.map(codec::decode_log_id).transpose()?)
    }

    fn last(&self) -> io::Result<Option<LogId>> {
        let mut cursor = self.db.raw_iterator();
        cursor.seek_for_prev(entry_key(u64::MAX));
        let entry = cursor.value().map(|value| codec::decode_entry(Bytes::copy_from_slice(value))).transpose()?;
        cursor.status().map_err(io::Error::other)?;
        Ok(entry.map(|entry| entry.log_id))
    }

    fn commit(&self, batch: WriteBatch, sync: bool) -> io::Result<()> {
        let mut options = WriteOptions::default();
        options.set_sync(sync);
        self.db.write_opt(batch, &options).map_err(io::Error::other)
    }

    fn batch(&self, ops: &[LogOp]) -> io::Result<WriteBatch> {
        let notes = self.notes()?;
        let mut batch = WriteBatch::default();
        for op in ops {
            match op {
                LogOp::Append { index, entry } => batch.put(entry_key(*index), entry),
                LogOp::TruncateFrom(index) => batch.delete_range(entry_key(*index), entry_key(u64::MAX)),
                LogOp::PurgeThrough(id) => batch.put_cf(notes, PURGED, codec::encode_log_id(id)),
                LogOp::Vote(vote) => batch.put_cf(notes, VOTE, codec::encode_vote(vote)),
                LogOp::Committed(id) => batch.put_cf(notes, COMMITTED, codec::encode_log_id(id)),
            }
        }
        Ok(batch)
    }

    /// Removes the tables that have only purged entries, except the newest few, which are still on the first level.
    fn remove_tables(&self, purged: &LogId) -> io::Result<()> {
        self.db.delete_file_in_range(entry_key(0), entry_key(purged.index)).map_err(io::Error::other)
    }

    pub fn load(&self) -> io::Result<LogLoad> {
        let purged = self.purged()?;
        let load = LogLoad {
            vote: self.note(VOTE)?.map(codec::decode_vote).transpose()?,
            committed: self.note(COMMITTED)?.map(codec::decode_log_id).transpose()?,
            purged,
            last: self.last()?.filter(|last| purged.is_none_or(|purged| last.index > purged.index)),
        };
        if let Some(last) = load.last {
            let first = load.purged.map_or(0, |id| id.index + 1);
            let entries = self.read(first, last.index + 1, 1)?;
            if entries.first().map(|entry| entry.log_id.index) != Some(first) {
                return Err(damaged("its beginning"));
            }
        }
        Ok(load)
    }

    pub fn write(&self, ops: &[LogOp], sync: bool) -> io::Result<()> {
        self.commit(self.batch(ops)?, sync)?;
        for op in ops {
            if let LogOp::PurgeThrough(id) = op {
                // A failure costs only space.
                let _ = self.remove_tables(id);
            }
        }
        Ok(())
    }

    pub fn read(&self, start: u64, end: u64, bytes_max: u64) -> io::Result<Vec<Entry>> {
        if self.purged()?.is_some_and(|purged| start <= purged.index) {
            return Err(purged_error(start));
        }
        let mut options = ReadOptions::default();
        options.set_iterate_upper_bound(entry_key(end));
        options.fill_cache(false);
        let mut cursor = self.db.raw_iterator_opt(options);
        cursor.seek(entry_key(start));
        let (mut entries, mut bytes) = (Vec::new(), 0);
        let mut expected = start;
        while let Some((key, value)) = cursor.item() {
            if key != entry_key(expected) {
                return Err(damaged("a hole"));
            }
            bytes += value.len() as u64;
            entries.push(codec::decode_entry(Bytes::copy_from_slice(value))?);
            expected += 1;
            if bytes >= bytes_max {
                break;
            }
            cursor.next();
        }
        cursor.status().map_err(|error| explain(self.db.path(), &error))?;
        Ok(entries)
    }

    pub fn bytes(&self) -> u64 {
        let property = |name: &str| self.db.property_int_value(name).ok().flatten().unwrap_or(0);
        property("rocksdb.live-sst-files-size") + property("rocksdb.cur-size-all-mem-tables")
    }

    pub fn unflushed_bytes(&self) -> u64 {
        self.db.property_int_value("rocksdb.cur-size-all-mem-tables").ok().flatten().unwrap_or(0)
    }

    pub fn merge_within(&self, room: u64) -> io::Result<u64> {
        self.merges.merge_within(&self.db, room).map_err(io::Error::other)
    }

    /// One table may have both purged and live entries. Synced, because the next note in `SYNCED` counts this write.
    pub fn delete_purged(&self) -> io::Result<()> {
        let Some(purged) = self.purged()? else { return Ok(()) };
        let mut batch = WriteBatch::default();
        batch.delete_range(entry_key(0), entry_key(purged.index + 1));
        self.commit(batch, true)
    }

    /// Frees the disk space of deleted entries.
    pub fn rewrite(&self) -> io::Result<()> {
        let families = [self.family(DEFAULT_COLUMN_FAMILY_NAME)?, self.notes()?];
        // Data in memory also takes space in write-ahead files.
        self.db.flush_cfs_opt(&families.each_ref(), &FlushOptions::default()).map_err(io::Error::other)?;
        if let Some(purged) = self.purged()? {
            self.db.compact_range(Some(entry_key(0)), Some(entry_key(purged.index + 1)));
        }
        Ok(())
    }
}

fn entry_key(index: u64) -> [u8; 9] {
    let mut key = [b'e'; 9];
    key[1..].copy_from_slice(&index.to_be_bytes());
    key
}

/// Explains why the log was not opened or read. For a damaged log, also says what to do.
fn explain(path: &Path, error: &rocksdb::Error) -> io::Error {
    if error.kind() == ErrorKind::Corruption {
        return damaged(error.as_ref());
    }
    io::Error::other(format!("{}: {error}", path.display()))
}

#[cfg(test)]
mod tests;
