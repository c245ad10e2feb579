//! The Raft log. `append` puts entries into a tail in memory and queues them for one writer thread, which syncs all
//! queued entries with one write. Readers take entries from the tail, and older ones from disk.
//!
//! Invariants:
//! - When `append` returns, every reader sees the entries. When its callback fires, they are synced.
//! - Votes, appends, truncations and purges go through one queue, so each is on disk before the next one.
//! - A truncation is synced before it returns. A snapshot may be installed next, and that does not wait for the queue.
//! - Nothing is written after a failed write. The callbacks get the error, and the member stops.

pub mod codec;
pub mod damage;
mod database;
pub mod disk;
mod segments;
mod size;
mod synced;
mod tail;

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::{Stream, StreamExt as _, TryStreamExt as _};
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{OptionalSend, RaftLogReader};
use parking_lot::{Mutex, MutexGuard};
use quorate_base::runtime::tasks::{Tasks, Work};
use quorate_state::flaw::Flaw;
use tokio::sync::{mpsc, oneshot};

use crate::errors::copy_result;
use crate::log::disk::{LogDisk, LogOp, purged_error};
use crate::log::tail::Tail;
use crate::types::{Entry, LogId, TypeConfig, Vote};

/// Bytes of entries that stay in memory for followers and apply.
pub const TAIL_BYTES_MAX: u64 = 4 << 20;
/// Bytes of entries that replication gets at a time; at least one entry.
const REPLICATE_BYTES_MAX: u64 = 1 << 20;
/// Bytes of entries that apply gets at a time, from disk and from memory each; at least one entry.
const APPLY_BYTES_MAX: u64 = 2 << 20;
/// The writer adds waiting jobs to a write until it has this many bytes.
const WRITE_BYTES_MAX: usize = 4 << 20;
/// Jobs that wait for the writer. openraft's core waits while the queue is full.
const QUEUE_JOBS_MAX: usize = 1024;

/// The log as openraft's core writes it.
pub struct LogStore {
    reader: LogReader,
    queue: mpsc::Sender<LogJob>,
}

/// Reads entries from memory or from disk. Cheap to clone.
#[derive(Clone)]
pub struct LogReader {
    shared: Arc<Shared>,
}

/// The writer thread.
pub struct LogWriter {
    shared: Arc<Shared>,
    queue: mpsc::Receiver<LogJob>,
    /// The index after the last entry on disk.
    written_next: u64,
}

struct Shared {
    disk: Arc<dyn LogDisk>,
    tail: Mutex<Tail>,
    tail_bytes_max: u64,
    tasks: Tasks,
    /// Counts the beginnings and the ends of writes. So it is odd during a write.
    write_steps: AtomicU64,
    /// Weak, because the writer ends when the store is dropped.
    queue: mpsc::WeakSender<LogJob>,
}

struct LogJob {
    ops: Vec<LogOp>,
    bytes: usize,
    waiting: WaitingAppend,
}

/// What waits for a job to be synced.
enum WaitingAppend {
    /// The append with this number, and openraft's callback.
    Append(u64, IOFlushed<TypeConfig>),
    /// openraft's core itself, for a vote or a truncation.
    Core(oneshot::Sender<io::Result<()>>),
    Nothing,
}

impl LogStore {
    /// Loads the log. The caller runs the writer on a thread of its own.
    pub fn open(disk: Arc<dyn LogDisk>, tail_bytes_max: u64, tasks: Tasks) -> io::Result<(Self, LogWriter)> {
        let load = disk.load()?;
        let tail = Tail::new(&load, disk.bytes());
        let written_next = tail.next;
        let (sender, receiver) = mpsc::channel(QUEUE_JOBS_MAX);
        let shared = Arc::new(Shared {
            disk,
            tail: Mutex::new(tail),
            tail_bytes_max,
            tasks,
            write_steps: AtomicU64::new(0),
            queue: sender.downgrade(),
        });
        let writer = LogWriter { shared: shared.clone(), queue: receiver, written_next };
        Ok((Self { reader: LogReader { shared }, queue: sender }, writer))
    }

    pub fn reader(&self) -> LogReader {
        self.reader.clone()
    }

    fn tail(&self) -> MutexGuard<'_, Tail> {
        self.reader.shared.tail.lock()
    }

    async fn enqueue(&self, job: LogJob) -> io::Result<()> {
        self.queue.send(job).await.map_err(|_| closed())
    }

    /// Returns when the changes are synced.
    async fn write_synced(&self, ops: Vec<LogOp>) -> io::Result<()> {
        let (sender, synced) = oneshot::channel();
        self.enqueue(LogJob { ops, bytes: 0, waiting: WaitingAppend::Core(sender) }).await?;
        synced.await.map_err(|_| closed())?
    }
}

impl LogReader {
    /// Whether this member has ever voted or appended an entry.
    pub fn is_initialised(&self) -> bool {
        let tail = self.shared.tail.lock();
        tail.last.is_some() || tail.vote.is_some()
    }

    /// The last entry, also if it is purged.
    pub fn last(&self) -> Option<LogId> {
        self.shared.tail.lock().last
    }

    /// The term of the stored vote.
    pub(crate) fn term(&self) -> u64 {
        self.shared.tail.lock().vote.map_or(0, |vote| vote.leader_id.term)
    }

    /// A number for the write that waits for the disk. Each write has another one.
    pub(crate) fn write_in_progress(&self) -> Option<u64> {
        Some(self.shared.write_steps.load(Ordering::Relaxed)).filter(|steps| steps % 2 == 1)
    }

    /// Lets the writer store the commit index, without a sync.
    pub(crate) fn note_committed(&self) {
        if let Some(queue) = self.shared.queue.upgrade().filter(|_| self.shared.tail.lock().committed_unwritten) {
            // The jobs of a full queue store it too.
            let _ = queue.try_send(LogJob { ops: Vec::new(), bytes: 0, waiting: WaitingAppend::Nothing });
        }
    }

    /// Bytes of the entries that are not purged.
    pub fn live_bytes(&self) -> u64 {
        self.shared.tail.lock().size.live_bytes()
    }

    pub fn disk(&self) -> &dyn LogDisk {
        &*self.shared.disk
    }

    /// Bytes of the entries after `index`.
    pub fn bytes_after(&self, index: Option<u64>) -> u64 {
        self.shared.tail.lock().size.bytes_after(index)
    }

    /// The highest index that can be purged so that at least `keep_bytes` and `keep_entries` stay. `None`: no entry
    /// can.
    pub fn purgeable(&self, keep_bytes: u64, keep_entries: u64) -> Option<u64> {
        let tail = self.shared.tail.lock();
        let by_bytes = tail.size.index_with_bytes_after(keep_bytes)?;
        let by_entries = tail.next.checked_sub(keep_entries + 1)?;
        Some(by_bytes.min(by_entries))
    }

    /// A range as start and end, without the purged entries.
    fn unpurged(&self, range: &impl RangeBounds<u64>) -> (u64, u64) {
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(before) => before + 1,
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(last) => last + 1,
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        (start.max(self.shared.tail.lock().start), end)
    }

    /// Entries of `[start, end)`, until `bytes_max` is passed. Reads the disk on a blocking thread, so that heartbeats
    /// do not wait for it.
    async fn read(&self, start: u64, end: u64, bytes_max: u64) -> io::Result<Vec<Entry>> {
        let (on_disk_end, tail) = {
            let tail = self.shared.tail.lock();
            if start < tail.start && start < end {
                return Err(purged_error(start));
            }
            let end = end.min(tail.next);
            let first = tail.first();
            (end.min(first), tail.copy(start.max(first), end, bytes_max))
        };
        if start >= on_disk_end {
            return Ok(tail);
        }
        let reader = self.clone();
        let on_disk = move || reader.read_disk(start, on_disk_end, bytes_max);
        let mut entries = self.shared.tasks.blocking(Work::LogRead, on_disk).await.map_err(io::Error::other)??;
        if entries.first().map(|entry| entry.log_id.index) != Some(start) {
            return Err(io::Error::new(io::ErrorKind::NotFound, format!("log entry {start} is not there")));
        }
        if entries.len() as u64 == on_disk_end - start {
            entries.extend(tail);
        } else if bytes_max == u64::MAX {
            return Err(io::Error::new(io::ErrorKind::NotFound, format!("log entries before {on_disk_end} are gone")));
        }
        Ok(entries)
    }
}

impl LogWriter {
    /// Writes until the store is dropped or a write fails. Blocks on disk.
    pub async fn run(mut self) -> io::Result<()> {
        while let Some(first) = self.queue.recv().await {
            let (mut ops, mut waiting, mut bytes) = (Vec::new(), Vec::new(), 0);
            let mut next = Some(first);
            while let Some(job) = next {
                bytes += job.bytes;
                ops.extend(job.ops);
                waiting.push(job.waiting);
                next = if bytes < WRITE_BYTES_MAX { self.queue.try_recv().ok() } else { None };
            }
            self.write(ops, waiting).await?;
        }
        self.write(Vec::new(), Vec::new()).await
    }

    async fn write(&mut self, mut ops: Vec<LogOp>, waiting: Vec<WaitingAppend>) -> io::Result<()> {
        for op in &ops {
            match op {
                LogOp::Append { index, .. } => self.written_next = index + 1,
                LogOp::TruncateFrom(index) => self.written_next = self.written_next.min(*index),
                LogOp::PurgeThrough(id) => self.written_next = self.written_next.max(id.index + 1),
                LogOp::Vote(_) | LogOp::Committed(_) => {}
            }
        }
        ops.extend(self.shared.tail.lock().take_committed(self.written_next).map(LogOp::Committed));
        let sync = waiting.iter().any(|waiting| !matches!(waiting, WaitingAppend::Nothing));
        let began = tokio::time::Instant::now();
        self.shared.write_steps.fetch_add(1, Ordering::Relaxed);
        self.shared.tasks.takes(Work::LogWrite).await;
        let result = if ops.is_empty() { Ok(()) } else { self.shared.disk.write(&ops, sync) };
        let result =
            result.map_err(|error| io::Error::new(error.kind(), format!("the log cannot be written: {error}")));
        if sync {
            self.shared.tasks.metrics.log_synced(began);
        }
        self.shared.tasks.takes(Work::LogWritten).await;
        self.shared.write_steps.fetch_add(1, Ordering::Relaxed);
        if result.is_ok() {
            let mut tail = self.shared.tail.lock();
            for waiting in &waiting {
                if let WaitingAppend::Append(append, _) = waiting {
                    tail.appends_written = *append;
                }
            }
            tail.shrink(self.shared.tail_bytes_max);
        }
        for waiting in waiting {
            match waiting {
                WaitingAppend::Append(_, flushed) => flushed.io_completed(copy_result(&result)),
                WaitingAppend::Core(core) => drop(core.send(copy_result(&result))),
                WaitingAppend::Nothing => {}
            }
        }
        result
    }
}

impl RaftLogReader<TypeConfig> for LogReader {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let (start, end) = self.unpurged(&range);
        self.read(start, end, u64::MAX).await
    }

    /// For apply: reads a piece at a time.
    async fn entries_stream<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = Result<Entry, io::Error>> + OptionalSend {
        let (start, end) = self.unpurged(&range);
        let piece = async |(reader, start, end): (Self, u64, u64)| {
            let entries = reader.read(start, end, APPLY_BYTES_MAX).await?;
            let next = start + entries.len() as u64;
            let piece = (!entries.is_empty()).then(|| futures::stream::iter(entries.into_iter().map(Ok)));
            Ok::<_, io::Error>(piece.map(|piece| (piece, (reader, next, end))))
        };
        futures::stream::try_unfold((self.clone(), start, end), piece).try_flatten().boxed()
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        let entries = match self.read(start, end, REPLICATE_BYTES_MAX).await {
            // An error would end Raft. Without entries, openraft sends a heartbeat, and asks again after 10 ms.
            Err(error) if self.awaits_snapshot(start, &error) => return Ok(Vec::new()),
            read => read?,
        };
        if entries.is_empty() && start < end {
            return Err(io::Error::new(io::ErrorKind::NotFound, format!("log entry {start} is not there")));
        }
        Ok(entries)
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.shared.tail.lock().vote)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogReader;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let tail = self.tail();
        Ok(LogState { last_purged_log_id: tail.purged, last_log_id: tail.last })
    }

    async fn get_log_reader(&mut self) -> LogReader {
        self.reader.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let ops = if Flaw::VoteNotSaved.is_planted() { Vec::new() } else { vec![LogOp::Vote(*vote)] };
        self.write_synced(ops).await?;
        self.tail().vote = Some(*vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        // The note is written with the next append. Alone it would cost one write for each commit.
        let mut tail = self.tail();
        tail.committed_unwritten |= committed.is_some() && tail.committed != committed;
        tail.committed = committed.or(tail.committed);
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.tail().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        let ops: Vec<LogOp> = entries
            .iter()
            .map(|entry| LogOp::Append { index: entry.log_id.index, entry: codec::encode_entry(entry) })
            .collect();
        let bytes = ops.iter().map(|op| if let LogOp::Append { entry, .. } = op { entry.len() } else { 0 }).sum();
        let append = {
            let mut tail = self.tail();
            tail.appends_queued += 1;
            entries.into_iter().try_for_each(|entry| tail.push(entry))?;
            tail.appends_queued
        };
        if Flaw::AcksBeforeWrite.is_planted() {
            callback.io_completed(Ok(()));
            return self.enqueue(LogJob { ops, bytes, waiting: WaitingAppend::Nothing }).await;
        }
        self.enqueue(LogJob { ops, bytes, waiting: WaitingAppend::Append(append, callback) }).await
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        let from = last_log_id.map_or(0, |id| id.index + 1);
        {
            let mut tail = self.tail();
            if from >= tail.next {
                return Ok(());
            }
            tail.truncate_from(from);
            tail.last = last_log_id;
        }
        self.write_synced(vec![LogOp::TruncateFrom(from)]).await
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        let replaced = self.tail().purge_through(log_id);
        if replaced {
            // In one write: otherwise, after a crash, the rest of the old log would seem to follow the purged entries.
            return self.write_synced(vec![LogOp::TruncateFrom(log_id.index + 1), LogOp::PurgeThrough(log_id)]).await;
        }
        self.enqueue(LogJob { ops: vec![LogOp::PurgeThrough(log_id)], bytes: 0, waiting: WaitingAppend::Nothing }).await
    }
}

fn closed() -> io::Error {
    io::Error::other("the log writer has ended")
}

#[cfg(test)]
mod tests;
