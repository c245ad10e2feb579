//! Reads the log that releases up to 0.6.0 have begun in a `RocksDB` database. Segments continue it.
//!
//! Invariants:
//! - No file of the database changes, until all of them are removed.
//! - Purged entries may still be in a table, but they are never read.
//!
//! Layout: the column family `default` has each entry under `e` and its index (big-endian, so key order is log order),
//! in the encoding of `codec.rs`. The family `notes` has `format`, `vote`, `committed` and `purged`.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use bytes::Bytes;
use quorate_base::net::open_files;
use rocksdb::{DB, DEFAULT_COLUMN_FAMILY_NAME, ErrorKind, ReadOptions};

use crate::log::codec;
use crate::log::disk::{LogLoad, damaged, purged_error};
use crate::store::merges;
use crate::types::{Entry, LogId};

const NOTES: &str = "notes";
const FORMAT: &[u8] = b"format";
const VOTE: &[u8] = b"vote";
const COMMITTED: &[u8] = b"committed";
const PURGED: &[u8] = b"purged";

/// Version of this layout.
const LAYOUT: u8 = 2;

pub(super) struct LogDatabase {
    db: DB,
}

impl LogDatabase {
    /// Call [`Self::check_layout`] before the first read.
    pub fn open(path: &Path) -> io::Result<Self> {
        let mut options = merges::default_options();
        options.set_max_open_files(open_files::share(256, 16));
        let db = DB::open_cf_for_read_only(&options, path, [DEFAULT_COLUMN_FAMILY_NAME, NOTES], false);
        Ok(Self { db: db.map_err(|error| explain(path, &error))? })
    }

    pub fn exists(path: &Path) -> bool {
        path.join("CURRENT").exists()
    }

    /// Removes the files of a closed database, and no others.
    pub fn remove(path: &Path) -> io::Result<()> {
        DB::destroy(&merges::default_options(), path).map_err(io::Error::other)
    }

    /// Counts all changes.
    pub fn position(&self) -> u64 {
        self.db.latest_sequence_number()
    }

    /// A killed process may have left the end of a write-ahead file without a sync.
    pub fn sync(&self) -> io::Result<()> {
        for item in fs::read_dir(self.db.path())? {
            let file = item?.path();
            if file.extension().is_some_and(|extension| extension == "log") {
                File::open(file)?.sync_all()?;
            }
        }
        Ok(())
    }

    pub fn check_layout(&self) -> io::Result<()> {
        match self.note(FORMAT)?.as_deref() {
            Some([LAYOUT]) => Ok(()),
            // Its program ended before the first write.
            None if self.position() == 0 => Ok(()),
            Some(_) | None => Err(damaged("its format note")),
        }
    }

    fn note(&self, name: &[u8]) -> io::Result<Option<Bytes>> {
        let notes = self.db.cf_handle(NOTES).ok_or_else(|| damaged(NOTES))?;
        Ok(self.db.get_cf(notes, name).map_err(io::Error::other)?.map(Bytes::from))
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
pub(super) mod tests;
