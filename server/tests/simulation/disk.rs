//! The disk of a member's log: it knows what was synced, and loses the rest in a crash.
//!
//! Invariants:
//! - Synced writes survive a crash. Of the others a crash keeps the first ones, at random how many.
//! - A crashed process writes nothing, although its tasks may still run for a moment.
//! - After an error every write fails, as on a real disk.
//! - Each read of a damaged entry fails, also after a restart, until the entry is purged or written again.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_consensus::log::codec;
use quorate_consensus::log::damage::LogDamage;
use quorate_consensus::log::disk::{LogDisk, LogLoad, LogOp};
use quorate_consensus::types::{Entry, LogId, Vote};
use quorate_tests::chaos::Rng;

/// The stored log, which survives its process. Clones share it.
#[derive(Clone)]
pub struct StoredLog(Arc<Mutex<LogState>>);

struct LogState {
    seen: Content,
    synced: Content,
    unsynced: Vec<LogOp>,
    /// The number of processes that have opened the log. Only the last one has access.
    process: u64,
    fails: bool,
    /// A planted bug: syncs do nothing.
    forgets: bool,
}

#[derive(Clone, Default)]
struct Content {
    vote: Option<Vote>,
    committed: Option<LogId>,
    purged: Option<LogId>,
    entries: BTreeMap<u64, Bytes>,
    damaged: BTreeSet<u64>,
}

/// The log as one process has opened it.
pub struct SimDisk {
    stored_log: StoredLog,
    process: u64,
}

impl StoredLog {
    pub fn new(forgets: bool) -> Self {
        let log = LogState {
            seen: Content::default(),
            synced: Content::default(),
            unsynced: Vec::new(),
            process: 0,
            fails: false,
            forgets,
        };
        Self(Arc::new(Mutex::new(log)))
    }

    /// Opens the log for a new process. The process before it loses access.
    pub fn open(&self) -> SimDisk {
        let mut log = self.0.lock();
        log.process += 1;
        log.fails = false;
        SimDisk { stored_log: self.clone(), process: log.process }
    }

    /// Loses unsynced writes, as a power failure does. Returns how many were kept, and how many there were.
    pub fn crash(&self, rng: &Rng) -> (usize, usize) {
        let mut log = self.0.lock();
        log.process += 1;
        let lost = std::mem::take(&mut log.unsynced);
        let kept = rng.below(lost.len() + 1);
        lost[..kept].iter().for_each(|op| log.synced.apply(op));
        log.seen = log.synced.clone();
        (kept, lost.len())
    }

    /// Closes the log in good order: the operating system writes everything.
    pub fn close(&self) {
        let mut log = self.0.lock();
        log.process += 1;
        log.sync();
    }

    /// The last synced entry.
    pub fn last(&self) -> Option<LogId> {
        let log = self.0.lock();
        let last = log.synced.entries.last_key_value();
        last.map(|(_, entry)| codec::decode_entry(entry.clone()).expect("it was written whole").log_id)
    }

    /// The last purged entry. The purge need not be synced.
    pub fn purged(&self) -> Option<LogId> {
        self.0.lock().seen.purged
    }

    /// Changes the stored bytes of an entry, so that its checksum is wrong.
    pub fn damage(&self, index: u64) {
        let mut log = self.0.lock();
        assert!(log.synced.entries.contains_key(&index), "entry {index} is not on disk");
        log.synced.damaged.insert(index);
        log.seen.damaged.insert(index);
    }

    /// Lets every write fail until the log is opened again.
    pub fn fail(&self) {
        self.0.lock().fails = true;
    }
}

impl LogState {
    fn sync(&mut self) {
        for op in std::mem::take(&mut self.unsynced) {
            self.synced.apply(&op);
        }
    }
}

impl Content {
    fn apply(&mut self, op: &LogOp) {
        match op {
            LogOp::Append { index, entry } => {
                self.damaged.remove(index);
                self.entries.insert(*index, entry.clone());
            }
            LogOp::TruncateFrom(index) => drop(self.entries.split_off(index)),
            LogOp::PurgeThrough(id) => {
                self.entries = self.entries.split_off(&(id.index + 1));
                self.purged = Some(*id);
            }
            LogOp::Vote(vote) => self.vote = Some(*vote),
            LogOp::Committed(id) => self.committed = Some(*id),
        }
    }
}

impl SimDisk {
    fn open<'a>(&self, log: &'a mut LogState) -> io::Result<&'a mut LogState> {
        if log.process == self.process { Ok(log) } else { Err(io::Error::other("the process has ended")) }
    }
}

impl LogDisk for SimDisk {
    fn load(&self) -> io::Result<LogLoad> {
        let mut log = self.stored_log.0.lock();
        let seen = &self.open(&mut log)?.seen;
        let last = seen.entries.last_key_value().map(|(_, entry)| codec::decode_entry(entry.clone())).transpose()?;
        let first = seen.purged.map_or(0, |id| id.index + 1);
        let missing = seen.entries.keys().zip(first..).find(|(found, wanted)| *found != wanted);
        assert_eq!(missing, None, "an entry is missing");
        let last = last.map(|entry| entry.log_id);
        Ok(LogLoad { vote: seen.vote, committed: seen.committed, purged: seen.purged, last })
    }

    fn write(&self, ops: &[LogOp], sync: bool) -> io::Result<()> {
        let mut log = self.stored_log.0.lock();
        let log = self.open(&mut log)?;
        if log.fails {
            return Err(io::Error::other("the disk is broken"));
        }
        for op in ops {
            log.seen.apply(op);
            log.unsynced.push(op.clone());
        }
        if sync && !log.forgets {
            log.sync();
        }
        Ok(())
    }

    fn read(&self, start: u64, end: u64, bytes_max: u64) -> io::Result<Vec<Entry>> {
        let mut log = self.stored_log.0.lock();
        let seen = &self.open(&mut log)?.seen;
        let (mut entries, mut bytes) = (Vec::new(), 0);
        for (found, wanted) in seen.entries.range(start..end).zip(start..) {
            if *found.0 != wanted {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "an entry is missing"));
            }
            if seen.damaged.contains(&wanted) {
                return Err(LogDamage { what: format!("entry {wanted} has a wrong checksum"), end: wanted + 1 }.into());
            }
            bytes += found.1.len() as u64;
            entries.push(codec::decode_entry(found.1.clone())?);
            if bytes >= bytes_max {
                break;
            }
        }
        Ok(entries)
    }

    fn bytes(&self) -> u64 {
        self.stored_log.0.lock().seen.entries.values().map(|entry| entry.len() as u64).sum()
    }
}
