//! The newest entries of the log, kept in memory for followers and apply, and what else is known about the log.
//!
//! Invariants:
//! - An entry leaves the tail only after it was written. So an entry that is not in the tail is on disk.
//! - The tail is bounded by bytes, except for entries that are not written yet.

use std::collections::VecDeque;
use std::io;

use crate::log::damage::LogDamage;
use crate::log::disk::LogLoad;
use crate::log::size::LogSize;
use crate::types::{Entry, EntryPayload, LogId, Vote};

/// What an entry costs in memory besides its batch.
const ENTRY_OVERHEAD_BYTES: u64 = 128;

pub(super) struct Tail {
    /// The newest entries, without holes. The last one is `next - 1`.
    entries: VecDeque<TailEntry>,
    pub bytes: u64,
    /// The first index that is not purged.
    pub start: u64,
    /// The index of the next entry.
    pub next: u64,
    pub last: Option<LogId>,
    pub purged: Option<LogId>,
    pub vote: Option<Vote>,
    pub committed: Option<LogId>,
    /// `committed` is newer than the note of it on disk.
    pub committed_unwritten: bool,
    /// Appends are numbered, so that the writer can say up to which one all entries are written.
    pub appends_queued: u64,
    pub appends_written: u64,
    pub size: LogSize,
    pub damage: Option<LogDamage>,
}

struct TailEntry {
    entry: Entry,
    bytes: u64,
    /// Number of the append that brought the entry.
    append: u64,
}

impl Tail {
    /// An empty tail over the log on disk, which has about `bytes`.
    pub fn new(load: &LogLoad, bytes: u64) -> Self {
        let last = load.last.max(load.purged);
        let next = last.map_or(0, |id| id.index + 1);
        let start = load.purged.map_or(0, |id| id.index + 1);
        Self {
            entries: VecDeque::new(),
            bytes: 0,
            start,
            next,
            last,
            purged: load.purged,
            vote: load.vote,
            committed: load.committed,
            committed_unwritten: false,
            appends_queued: 0,
            appends_written: 0,
            size: LogSize::estimated(start, next, bytes),
            damage: None,
        }
    }

    /// The first index in memory.
    pub fn first(&self) -> u64 {
        self.next - self.entries.len() as u64
    }

    /// Entries of `[start, end)` that are in memory, until `bytes_max` is passed.
    pub fn copy(&self, start: u64, end: u64, bytes_max: u64) -> Vec<Entry> {
        let first = self.first();
        let (mut bytes, mut copied) = (0, Vec::new());
        for index in start..end {
            let Some(found) = usize::try_from(index - first).ok().and_then(|at| self.entries.get(at)) else { break };
            copied.push(found.entry.clone());
            bytes += found.bytes;
            if bytes >= bytes_max {
                break;
            }
        }
        copied
    }

    pub fn push(&mut self, entry: Entry) -> io::Result<()> {
        if self.last.is_none() {
            self.start = entry.log_id.index;
            self.next = self.start;
        }
        if entry.log_id.index != self.next {
            let (index, next) = (entry.log_id.index, self.next);
            return Err(io::Error::new(io::ErrorKind::InvalidInput, format!("entry {index} would follow {next}")));
        }
        let bytes = ENTRY_OVERHEAD_BYTES
            + match &entry.payload {
                EntryPayload::Normal(batch) => batch.0.len() as u64,
                EntryPayload::Blank | EntryPayload::Membership(_) => 0,
            };
        self.next += 1;
        self.last = Some(entry.log_id);
        self.bytes += bytes;
        self.size.appended(entry.log_id.index, bytes);
        self.entries.push_back(TailEntry { entry, bytes, append: self.appends_queued });
        Ok(())
    }

    pub fn truncate_from(&mut self, index: u64) {
        while self.next > index && !self.entries.is_empty() {
            self.bytes -= self.entries.pop_back().map_or(0, |gone| gone.bytes);
            self.next -= 1;
        }
        self.next = self.next.min(index);
        self.size.truncated(self.next);
    }

    /// Removes all entries up to `id`. True when later entries had to go too: a snapshot of a newer term may end at a
    /// smaller index than the log that it replaces.
    pub fn purge_through(&mut self, id: LogId) -> bool {
        let replaced = self.last.is_some_and(|last| last < id && last.index > id.index);
        if replaced {
            self.entries.clear();
            self.bytes = 0;
            self.next = id.index + 1;
            self.size.truncated(self.next);
        }
        while self.first() <= id.index && !self.entries.is_empty() {
            self.bytes -= self.entries.pop_front().map_or(0, |gone| gone.bytes);
        }
        self.next = self.next.max(id.index + 1);
        self.last = self.last.max(Some(id));
        self.purged = self.purged.max(Some(id));
        self.start = self.start.max(id.index + 1);
        self.size.purged(id.index);
        replaced
    }

    /// Drops the oldest written entries, until the tail has at most `bytes_max`.
    pub fn shrink(&mut self, bytes_max: u64) {
        while self.bytes > bytes_max && self.entries.front().is_some_and(|entry| entry.append <= self.appends_written) {
            self.bytes -= self.entries.pop_front().map_or(0, |gone| gone.bytes);
        }
    }

    /// The newest committed id, if its note on disk is older and the entry itself is written.
    pub fn take_committed(&mut self, written_next: u64) -> Option<LogId> {
        let committed = self.committed.filter(|id| self.committed_unwritten && id.index < written_next)?;
        self.committed_unwritten = false;
        Some(committed)
    }
}
