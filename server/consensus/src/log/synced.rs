//! The file `SYNCED` in the log's directory: it notes how much of the log was synced. If the log has less at the next
//! start, it is damaged.
//!
//! A start silently drops the unfinished end of the log. That is right if the end was never synced,
//! because then no member was told of it. But synced data can disappear too: by a disk that lies, a file that was cut,
//! or a restored older copy. Then votes and entries are missing on which other members rely. A member that went on
//! could undo acknowledged writes.
//!
//! The number is the position of the database or of the segments. Votes, entries and truncations all raise it.
//! The note is overwritten in place after each sync, and is not synced itself. After a power failure it may be older
//! than the log, but never newer, so a sound log is never refused. After the end of the process it is exact.
//!
//! Invariants:
//! - The note never counts more writes than were synced before it was written.
//! - The note exists before the first write of the log. So a missing note was removed.
//!
//! Layout: 16 bytes, big-endian: the number, then xxh3-64 of its 8 bytes.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use quorate_base::files::{read_if_exists, write_atomically};
use xxhash_rust::xxh3::xxh3_64;

const FILE: &str = "SYNCED";

pub struct SyncedNote(File);

impl SyncedNote {
    /// Reads the note in the log's directory. `None` when there is none.
    pub fn read(log: &Path) -> io::Result<Option<u64>> {
        let Some(bytes) = read_if_exists(&log.join(FILE))? else { return Ok(None) };
        let damaged = || io::Error::new(io::ErrorKind::InvalidData, "SYNCED, its note of what was synced, is invalid");
        decode(&bytes).map(Some).ok_or_else(damaged)
    }

    /// Opens the note. Creates it durably if there is none.
    pub fn open(log: &Path) -> io::Result<Self> {
        let path = log.join(FILE);
        if !path.exists() {
            write_atomically(&path, &encode(0))?;
        }
        Ok(Self(File::options().write(true).open(path)?))
    }

    pub fn set(&self, number: u64) -> io::Result<()> {
        self.0.write_all_at(&encode(number), 0)
    }

    pub fn sync(&self) -> io::Result<()> {
        self.0.sync_data()
    }
}

fn encode(number: u64) -> [u8; 16] {
    let number = number.to_be_bytes();
    let mut bytes = [0; 16];
    bytes[..8].copy_from_slice(&number);
    bytes[8..].copy_from_slice(&xxh3_64(&number).to_be_bytes());
    bytes
}

fn decode(bytes: &[u8]) -> Option<u64> {
    let number = bytes.first_chunk::<8>().map(|number| u64::from_be_bytes(*number));
    number.filter(|number| bytes == encode(*number))
}

#[cfg(test)]
mod fuzz;

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_note_is_read_as_it_was_written_and_any_other_byte_is_damage() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(SyncedNote::read(dir.path()).unwrap(), None);
        let note = SyncedNote::open(dir.path()).unwrap();
        assert_eq!(SyncedNote::read(dir.path()).unwrap(), Some(0));
        note.set(0x0102).unwrap();
        drop(SyncedNote::open(dir.path()).unwrap());
        assert_eq!(SyncedNote::read(dir.path()).unwrap(), Some(0x0102));
        let good = fs::read(dir.path().join(FILE)).unwrap();
        // Golden: docs/internals/formats.md has this layout.
        assert_eq!(good[..8], [0, 0, 0, 0, 0, 0, 1, 2]);
        assert_eq!(good[8..], xxh3_64(&good[..8]).to_be_bytes());
        for at in 0..good.len() {
            let mut bad = good.clone();
            bad[at] ^= 1;
            fs::write(dir.path().join(FILE), &bad).unwrap();
            assert!(SyncedNote::read(dir.path()).is_err());
            fs::write(dir.path().join(FILE), &good[..at]).unwrap();
            assert!(SyncedNote::read(dir.path()).is_err());
        }
    }
}
