//! The apply thread owns the state machine. It applies entries, publishes their changes, answers the callers, and
//! replaces the store when a snapshot is installed.
//!
//! Invariants:
//! - Order for each entry: written to the store, published to the sink, visible as applied, answered.
//! - Applied data that is not flushed is bounded in bytes, entries, commands and changed keys. That bounds the work of a
//!   restart after a crash.
//! - A scrub sees the store exactly after the entry that asks for it. Nothing is applied until the scrub has its
//!   snapshot.
//! - The thread ends at the first error, and that ends the member.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use openraft::storage::ApplyResponder;
use parking_lot::Mutex;
use quorate_base::runtime::latest;
use quorate_base::runtime::tasks::{Tasks, Work};
use quorate_proto::Revision;
use quorate_state::apply::{Applied, Entry as StateEntry, LogPosition, Machine, Payload};
use quorate_state::codec::decode_batch;
use quorate_state::command::Command;
use quorate_state::flaw::{self, Flaw};
use quorate_state::outcome::{Done, Fault};
use quorate_state::store::{Store, StoreError};
use quorate_state::view::View;
use tokio::sync::mpsc;

use crate::ApplySink;
use crate::apply::applier::{AppliedMark, AppliedState, ApplyJob};
use crate::apply::scrub::Scrubber;
use crate::errors::copy_result;
use crate::log::codec;
use crate::store::read_cache::Caches;
use crate::store::rocks::RocksStore;
use crate::store::snapshot::{Snapshots, meta_of};
use crate::store::state_dir::{CachedStore, CurrentStore, StateDir, open_error};
use crate::types::{Entry, EntryPayload, EntryResult, SnapshotDir, SnapshotMeta, StoredMembership, TypeConfig};

/// The store is flushed when one of these limits is reached since the last flush.
const UNFLUSHED_BYTES_MAX: usize = 24 << 20;
const UNFLUSHED_ENTRIES_MAX: usize = 10_000;
const UNFLUSHED_COMMANDS_MAX: usize = 40_000;
/// One command may change thousands of keys, and each costs about as much as a put.
const UNFLUSHED_KEYS_MAX: usize = UNFLUSHED_COMMANDS_MAX;

type Responder = ApplyResponder<TypeConfig>;

pub struct ApplyThread {
    machine: Machine<Arc<RocksStore>>,
    dir: StateDir,
    caches: Caches,
    pub shared: Arc<AppliedState>,
    snapshots: Arc<Snapshots>,
    sink: Arc<dyn ApplySink>,
    scrubber: Scrubber,
    unflushed: Unflushed,
}

#[derive(Default)]
struct Unflushed {
    bytes: usize,
    entries: usize,
    commands: usize,
    keys: usize,
}

impl Unflushed {
    fn count(&mut self, applied: &[Applied]) {
        self.entries += applied.len();
        for entry in applied {
            self.commands += entry.outcomes.len();
            self.keys += entry.changes.revisions.iter().map(|revision| revision.changes.len()).sum::<usize>();
        }
    }

    fn is_due(&self) -> bool {
        self.bytes >= UNFLUSHED_BYTES_MAX
            || self.entries >= UNFLUSHED_ENTRIES_MAX
            || self.commands >= UNFLUSHED_COMMANDS_MAX
            || self.keys >= UNFLUSHED_KEYS_MAX
    }
}

impl ApplyThread {
    pub fn open(
        dir: StateDir,
        snapshots: Arc<Snapshots>,
        caches: Caches,
        sink: Arc<dyn ApplySink>,
        scrubber: Scrubber,
    ) -> io::Result<Self> {
        let path = dir.path();
        let store = Arc::new(RocksStore::open(&path, &caches.blocks).map_err(|error| open_error(&path, &error))?);
        let machine = Machine::with_cache(store.clone(), caches.record_bytes)
            .map_err(|fault| open_error(&path, &StoreError::Io(fault.to_string())))?;
        let meta = meta_of(&store)?;
        let shared = Arc::new(AppliedState {
            store: Arc::new(CurrentStore::new(CachedStore::of(&machine, caches.read_cache_bytes))),
            mark: latest::Sender::new(mark_of(&machine)),
            applying_next: AtomicU64::new(0),
            positions: Mutex::new((meta.last_log_id, meta.last_membership)),
            scrubs: scrubber.scrubs.clone(),
            collects_node_events: AtomicBool::new(false),
        });
        sink.accounts_changed(machine.auth());
        sink.rules_changing(machine.rules());
        Ok(Self { machine, dir, caches, shared, snapshots, sink, scrubber, unflushed: Unflushed::default() })
    }

    /// Works until the last sender is gone. Then flushes, so that the next start replays nothing. Blocks on disk.
    pub async fn run(mut self, mut jobs: mpsc::Receiver<ApplyJob>, tasks: Tasks) -> io::Result<()> {
        while let Some(job) = jobs.recv().await {
            let last = match &job {
                ApplyJob::Apply { entries, .. } => entries.last().map(|(entry, _)| entry.log_id),
                ApplyJob::Install { meta, .. } => meta.last_log_id,
            };
            self.shared.applying_next.store(last.map_or(0, |id| id.index + 1), Ordering::Relaxed);
            tasks.takes(Work::Apply).await;
            let (done, result) = match job {
                ApplyJob::Apply { entries, done } => (done, self.apply(entries, &tasks).await),
                ApplyJob::Install { meta, snapshot, done } => (done, self.install(&meta, &snapshot)),
            };
            // openraft may have ended.
            let _ = done.send(copy_result(&result));
            result?;
        }
        self.machine.store().flush(true).map_err(io::Error::other)
    }

    async fn apply(&mut self, entries: Vec<(Entry, Option<Responder>)>, tasks: &Tasks) -> io::Result<()> {
        let began = tokio::time::Instant::now();
        let mut decoded = Vec::with_capacity(entries.len());
        let mut membership = None;
        let mut responders = Vec::with_capacity(entries.len());
        let mut last = None;
        for (entry, responder) in entries {
            last = Some(entry.log_id);
            match &entry.payload {
                EntryPayload::Membership(changed) => {
                    membership = Some(StoredMembership::new(Some(entry.log_id), changed.clone()));
                }
                EntryPayload::Normal(batch) => self.unflushed.bytes += batch.0.len(),
                EntryPayload::Blank => {}
            }
            decoded.push(state_entry(entry)?);
            responders.push(responder);
        }
        let applied = self.write(&decoded).await?;
        self.unflushed.count(&applied);
        let outcomes = self.publish(applied);
        tasks.metrics.applied(began);
        {
            let mut positions = self.shared.positions.lock();
            positions.0 = last.or(positions.0);
            if let Some(membership) = membership {
                positions.1 = membership;
            }
        }
        self.shared.mark.send_replace(mark_of(&self.machine));
        for (responder, outcomes) in responders.into_iter().zip(outcomes) {
            if let Some(responder) = responder {
                responder.send(outcomes);
            }
        }
        self.flush_when_due()
    }

    /// Executes entries and writes them to the store, in one write. An entry that asks for a scrub ends a write, and
    /// the next one waits until the scrub has its snapshot.
    async fn write(&mut self, entries: &[StateEntry]) -> io::Result<Vec<Applied>> {
        self.machine.answer_reads(self.sink.placed_reads());
        self.machine.report_node_events(self.shared.collects_node_events.load(Ordering::SeqCst));
        let mut applied = Vec::with_capacity(entries.len());
        for part in entries.split_inclusive(asks_for_scrub) {
            let decided = self.machine.decide(part).map_err(io::Error::other)?;
            if decided.rules().revision != self.machine.rules_revision() {
                self.sink.rules_changing(decided.rules());
            }
            let opened = self.shared.store.cached();
            let update = opened.read_cache.begin_update();
            let written = self.machine.write(decided).map_err(io::Error::other)?;
            update.finish(&self.machine, &written);
            applied.extend(written);
            let scrub = |last: &Applied| last.outcomes.iter().any(|outcome| outcome.result == Ok(Done::Scrub));
            if let Some(last) = part.last().filter(|_| applied.last().is_some_and(scrub)) {
                self.scrubber.start(&self.shared.store, last.position.index).await;
            }
        }
        Ok(applied)
    }

    fn publish(&self, applied: Vec<Applied>) -> Vec<EntryResult> {
        let publish = |applied: Applied| {
            if let Some(auth) = applied.auth {
                self.sink.accounts_changed(auth);
            }
            self.sink.nodes_applied(&applied);
            self.sink.applied(applied.changes, &applied.leases);
            applied.outcomes
        };
        applied.into_iter().map(publish).collect()
    }

    fn flush_when_due(&mut self) -> io::Result<()> {
        if self.unflushed.is_due() {
            self.unflushed = Unflushed::default();
            self.machine.store().flush(false).map_err(io::Error::other)?;
        }
        Ok(())
    }

    fn install(&mut self, meta: &SnapshotMeta, snapshot: &SnapshotDir) -> io::Result<()> {
        let path = self.dir.stage(snapshot)?;
        let store = Arc::new(RocksStore::open(&path, &self.caches.blocks).map_err(io::Error::other)?);
        let found = meta_of(&store)?;
        if found.last_log_id != meta.last_log_id {
            store.retire();
            let text = format!("the snapshot has {:?}, its sender said {:?}", found.last_log_id, meta.last_log_id);
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        if Flaw::HalfSnapshot.is_planted() {
            store.write(flaw::half_of_a_store()).map_err(io::Error::other)?;
        }
        let machine = Machine::with_cache(store.clone(), self.caches.record_bytes).map_err(io::Error::other)?;
        let compacted = View::new(store.snapshot()).map_err(io::Error::other)?.compact_revision();
        self.dir.advance()?;
        self.machine = machine;
        self.unflushed = Unflushed::default();
        self.snapshots.adopt(meta, snapshot)?;
        self.sink.rules_changing(self.machine.rules());
        self.shared.store.replace(CachedStore::of(&self.machine, self.caches.read_cache_bytes));
        *self.shared.positions.lock() = (found.last_log_id, found.last_membership);
        self.sink.accounts_changed(self.machine.auth());
        self.sink.installed(self.machine.revision(), compacted);
        self.shared.mark.send_replace(mark_of(&self.machine));
        tracing::info!(revision = %self.machine.revision(), "snapshot installed");
        Ok(())
    }
}

fn asks_for_scrub(entry: &StateEntry) -> bool {
    match &entry.payload {
        Payload::Batch(batch) => batch.commands.iter().any(|envelope| matches!(envelope.command, Command::Scrub)),
        Payload::Blank | Payload::Membership(_) => false,
    }
}

fn mark_of<S: Store>(machine: &Machine<S>) -> AppliedMark {
    let (applied, _) = machine.applied();
    let Revision(revision) = machine.revision();
    AppliedMark {
        next_index: applied.as_ref().map_or(0, |at| at.index + 1),
        term: applied.as_ref().map_or(0, |at| at.term),
        revision,
        stamp_ms: machine.stamp_ms(),
        state_version: machine.state_version(),
        auth: machine.auth(),
        rules_revision: machine.rules_revision(),
    }
}

/// Converts a log entry for the state machine.
pub fn state_entry(entry: Entry) -> io::Result<StateEntry> {
    let position = LogPosition { term: entry.log_id.leader_id.term, index: entry.log_id.index };
    let payload = match entry.payload {
        EntryPayload::Blank => Payload::Blank,
        EntryPayload::Membership(membership) => Payload::Membership(codec::encode_membership(&membership)),
        EntryPayload::Normal(batch) => Payload::Batch(decode_batch(&batch.0).map_err(|error| {
            let text = format!("log entry {} cannot be read: {error}", entry.log_id.index);
            io::Error::other(Fault::Corrupt(text))
        })?),
    };
    Ok(StateEntry { position, payload })
}

#[cfg(test)]
mod tests {
    use quorate_proto::Key;
    use quorate_state::outcome::{Change, ChangeKind, Changes, RevisionChanges};

    use super::*;

    #[test]
    fn few_entries_that_change_many_keys_cause_a_flush() {
        let kind = ChangeKind::Delete { lease_ended: true };
        let change = Change { kind, key: Key::new("/a").unwrap(), previous: Revision(1) };
        let revision = RevisionChanges { revision: Revision(2), changes: vec![change; UNFLUSHED_KEYS_MAX / 2] };
        let half = [Applied { changes: Changes { log_index: 1, revisions: vec![revision] }, ..Applied::default() }];
        let mut unflushed = Unflushed::default();
        unflushed.count(&half);
        assert!(!unflushed.is_due());
        unflushed.count(&half);
        assert!(unflushed.is_due());
    }
}
