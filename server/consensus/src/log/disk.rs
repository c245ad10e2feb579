//! The Raft log on disk. It is behind a trait, so that tests can use a disk that fails or loses data.
//!
//! The log is written into segments. Releases up to 0.6.0 began it in a database, which keeps the entries before the first
//! segment, and is removed when they are purged.
//!
//! Invariants:
//! - One `write` is atomic. With `sync`, it is on disk when it returns. After a failed write, the log accepts no other.
//! - The log has no holes: the first entry follows the purged ones, and each entry follows the one before it.
//! - If synced data is missing at start, the log is damaged: see `synced.rs`.
//! - A segment continues a database only after the directory has noted state version 8. So releases that know no segments
//!   refuse it.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use quorate_state::versions;

use crate::data_dir::{DataDir, VersionNote};
use crate::log::damage::LogDamage;
use crate::log::database::LogDatabase;
use crate::log::segments::{self, LogSegments};
use crate::log::synced::SyncedNote;
use crate::types::{Entry, EntryPayload, LogId, Vote};

/// Outside of segments, the scrub reads this many bytes of entries between two pauses.
const VERIFY_BYTES: u64 = 1 << 20;

/// One change of the log. The changes of a write take effect in order.
#[derive(Debug, Clone)]
pub enum LogOp {
    Append {
        index: u64,
        /// In the encoding of `codec::encode_entry`.
        entry: Bytes,
    },
    /// Removes this entry and all after it.
    TruncateFrom(u64),
    /// Removes all entries up to this one, inclusive.
    PurgeThrough(LogId),
    Vote(Vote),
    /// Notes the newest entry that is known to be committed.
    Committed(LogId),
}

impl LogOp {
    fn is_purge(&self) -> bool {
        matches!(self, Self::PurgeThrough(_))
    }
}

/// What the disk has at start.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogLoad {
    /// `None` if this member has never voted.
    pub vote: Option<Vote>,
    /// The newest entry that was known to be committed.
    pub committed: Option<LogId>,
    /// All entries up to this one are gone.
    pub purged: Option<LogId>,
    /// The last entry. `None` for an empty log.
    pub last: Option<LogId>,
}

/// The disk of the log. One thread writes, many read. `remove_purged` may run beside the writer.
pub trait LogDisk: Send + Sync + 'static {
    /// Reads the notes, and checks that no entry is missing at the start of the log.
    fn load(&self) -> io::Result<LogLoad>;
    /// Applies all changes atomically.
    fn write(&self, ops: &[LogOp], sync: bool) -> io::Result<()>;
    /// Entries of `[start, end)` in order, until `bytes_max` is passed; at least the first.
    fn read(&self, start: u64, end: u64, bytes_max: u64) -> io::Result<Vec<Entry>>;
    /// Checks the part of the log that has this entry. Gives the index after that part, or `start` at the end of the log.
    fn verify(&self, start: u64) -> io::Result<u64> {
        Ok(start + self.read(start, u64::MAX, VERIFY_BYTES)?.len() as u64)
    }
    /// Approximate disk space of the log.
    fn bytes(&self) -> u64;
    /// Removes the files that have only purged entries. Some stay for reuse, if the disk has this many bytes of `room`.
    fn remove_purged(&self, _room: u64) -> io::Result<()> {
        Ok(())
    }
}

/// The log in the directory of a member.
pub struct MemberLog {
    path: PathBuf,
    database: Mutex<Option<Arc<LogDatabase>>>,
    pub(super) segments: LogSegments,
    /// A read takes its entries from several files, and all must be from before a truncation or from after it.
    truncating: RwLock<()>,
    failed: AtomicBool,
    /// `None`: the log is read-only.
    synced: Option<SyncedNote>,
    data_dir: Option<Arc<DataDir>>,
}

impl MemberLog {
    /// Opens the log of a running member. Its directory notes each new state version before the log has it.
    pub fn of_member(data_dir: Arc<DataDir>) -> io::Result<Self> {
        let log = Self::open(&data_dir.log())?;
        Ok(Self { data_dir: Some(data_dir), ..log })
    }

    /// Refuses a disk on which segments do not work, while an older release can still use the directory. Call this before the
    /// log is opened.
    pub(crate) fn check_format(data_dir: &DataDir) -> io::Result<()> {
        if data_dir.state_version() >= versions::LOG_SEGMENTS {
            return Ok(());
        }
        match segments::try_format(&data_dir.log()) {
            // A full disk says nothing about the format, and has its own alarm.
            Err(error) if !matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) => Err(
                io::Error::other(format!("the disk refuses the format of the log: {error}; repair or change the disk")),
            ),
            _ => Ok(()),
        }
    }

    /// Opens or creates the log in `path`.
    pub fn open(path: &Path) -> io::Result<Self> {
        Self::open_as(path, true)
    }

    /// Opens a log without changing its files.
    pub fn open_read_only(path: &Path) -> io::Result<Self> {
        Self::open_as(path, false)
    }

    fn open_as(path: &Path, writes: bool) -> io::Result<Self> {
        let noted = SyncedNote::read(path).map_err(|error| match error.kind() {
            io::ErrorKind::InvalidData => damaged(&error.to_string()),
            _ => error,
        })?;

        let segments = LogSegments::open(path)?;
        let continued = segments.needs_database().filter(|_| !segments.has_gap());
        let database = continued.map(|position| open_database(path, position)).transpose()?.flatten();
        let found = segments.position().or(database.as_ref().map(LogDatabase::position)).unwrap_or(0);
        match noted {
            Some(noted) if noted > found => {
                return Err(damaged("its end is gone, with writes that were safely on disk"));
            }
            None if found > 0 => return Err(damaged("SYNCED: its note of what was synced is gone")),
            Some(_) | None => {}
        }
        let synced = writes.then(|| SyncedNote::open(path)).transpose()?;
        database.as_ref().map_or(Ok(()), LogDatabase::check_layout)?;
        if writes {
            segments.resume()?;
            // Only now is the purge of its entries certain to be on disk.
            if segments.needs_database().is_none() {
                LogDatabase::remove(path)?;
            }
        }
        let (path, database) = (path.to_owned(), Mutex::new(database.map(Arc::new)));
        let (truncating, failed) = Default::default();
        let log = Self { path, database, segments, truncating, failed, synced, data_dir: None };
        // A new log must exist before its member joins a cluster. A database stays as it is until the first write.
        if writes && log.database().is_none() {
            log.use_segments()?;
        }
        Ok(log)
    }

    /// Whether [`Self::open`] would find a log, and not create one.
    pub(crate) fn exists(path: &Path) -> bool {
        LogDatabase::exists(path) || segments::numbers(path).is_ok_and(|numbers| !numbers.is_empty())
    }

    fn database(&self) -> Option<Arc<LogDatabase>> {
        self.database.lock().clone()
    }

    fn note(&self) -> io::Result<&SyncedNote> {
        self.synced.as_ref().ok_or_else(|| io::Error::other("the log is read-only"))
    }

    /// Begins the first segment, unless there is one.
    fn use_segments(&self) -> io::Result<()> {
        if self.segments.position().is_some() {
            return Ok(());
        }
        let mut previous_end = 0;
        if let Some(database) = self.database() {
            database.sync()?;
            previous_end = database.position();
        }
        if let Some(data_dir) = &self.data_dir {
            data_dir.note_version(&VersionNote::of(versions::LOG_SEGMENTS)).map_err(io::Error::other)?;
        }
        self.note()?.set(self.segments.begin(self.load()?, previous_end)?)?;
        // From now on, the database alone must never pass for the whole log.
        self.note()?.sync()
    }

    /// Runs a write, unless an earlier one failed.
    pub(super) fn unless_failed(&self, write: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        if self.failed.load(Ordering::Acquire) {
            return Err(io::Error::other("the log failed before and takes nothing until this member is restarted"));
        }
        let done = write();
        if done.is_err() {
            // After a failed sync, the state of the page cache is unknown. Writing again could lose data silently.
            self.failed.store(true, Ordering::Release);
        }
        done
    }
}

/// The segments continue the database from this position on. It is 0 without segments. `None`: the log is new.
fn open_database(path: &Path, position: u64) -> io::Result<Option<LogDatabase>> {
    if !LogDatabase::exists(path) {
        let missing = || damaged("CURRENT: it is missing, but this member belongs to a cluster");
        return if position == 0 { Ok(None) } else { Err(missing()) };
    }
    let database = LogDatabase::open(path)?;
    if database.position() < position { Err(damaged("the end of its database is gone")) } else { Ok(Some(database)) }
}

impl LogDisk for MemberLog {
    fn load(&self) -> io::Result<LogLoad> {
        let Some((notes, last)) = self.segments.load() else {
            return self.database().map_or_else(|| Ok(LogLoad::default()), |database| database.load());
        };
        let id_of = |index| Ok(self.read(index, index + 1, 1)?.first().ok_or_else(|| damaged("a hole"))?.log_id);
        Ok(LogLoad { last: last.map::<io::Result<_>, _>(id_of).transpose()?, ..notes })
    }

    fn write(&self, ops: &[LogOp], sync: bool) -> io::Result<()> {
        // After a purge, files are deleted or overwritten. So the note of the purge has to be on disk before.
        let sync = sync || ops.iter().any(LogOp::is_purge);
        let note = self.note()?;
        let _no_read = ops.iter().any(|op| matches!(op, LogOp::TruncateFrom(_))).then(|| self.truncating.write());
        self.unless_failed(|| {
            if let Some(data_dir) = &self.data_dir {
                data_dir.note_rise_in(ops)?;
            }
            self.use_segments()?;
            let position = self.segments.write(ops, sync)?;
            if sync { note.set(position) } else { Ok(()) }
        })
    }

    fn read(&self, mut start: u64, end: u64, bytes_max: u64) -> io::Result<Vec<Entry>> {
        let _no_truncation = self.truncating.read();
        let (mut entries, mut bytes) = (Vec::new(), 0);
        loop {
            let of_database =
                |end| self.database().ok_or_else(|| purged_error(start))?.read(start, end, bytes_max - bytes);
            let part = self.segments.read(start..end, bytes_max - bytes, of_database)?;
            if part.is_empty() {
                return Ok(entries);
            }
            for entry in part {
                bytes += if let EntryPayload::Normal(batch) = &entry.payload { batch.0.len() as u64 } else { 1 };
                start += 1;
                entries.push(entry);
                if bytes >= bytes_max || start == end {
                    return Ok(entries);
                }
            }
        }
    }

    fn verify(&self, start: u64) -> io::Result<u64> {
        self.segments.verify(start, |end| self.read(start, end, VERIFY_BYTES))
    }

    fn bytes(&self) -> u64 {
        self.segments.bytes() + self.database().map_or(0, |database| database.bytes())
    }

    fn remove_purged(&self, room: u64) -> io::Result<()> {
        if self.segments.needs_database().is_none() {
            // While another thread uses the database, it stays until the next call.
            let unused = self.database.lock().take_if(|database| Arc::strong_count(database) == 1);
            if unused.map(drop).is_some() {
                LogDatabase::remove(&self.path)?;
            }
        }
        self.segments.remove_spares(room)
    }
}

pub(super) fn damaged(what: &str) -> io::Error {
    LogDamage { what: what.to_owned(), end: u64::MAX }.into()
}

pub(super) fn purged_error(index: u64) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("log entry {index} is purged"))
}
