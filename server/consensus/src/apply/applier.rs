//! openraft's handle on the state machine: passes committed entries to the apply thread, and waits for them.
//!
//! Invariants:
//! - Apply never runs on the Raft runtime, because a long command must not delay a heartbeat.
//! - The entries of one store write are bounded by count and bytes, so that the first of many does not wait for all.
//! - After an error, the thread applies nothing more. It ends, and with it the member.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use futures::{Stream, StreamExt};
use openraft::OptionalSend;
use openraft::storage::{ApplyResponder, EntryResponder, RaftStateMachine};
use parking_lot::Mutex;
use quorate_base::runtime::latest;
use quorate_base::runtime::tasks::Tasks;
use quorate_state::accounts::AuthStatus;
use tokio::sync::{mpsc, oneshot};

use crate::apply::scrub::ScrubStatus;
use crate::store::snapshot::{Builder, Snapshots};
use crate::store::state_dir::CurrentStore;
use crate::types::{Entry, EntryPayload, LogId, Snapshot, SnapshotDir, SnapshotMeta, StoredMembership, TypeConfig};

pub type Raft = openraft::Raft<TypeConfig, Applier>;

/// Entries of one store write.
const CHUNK_ENTRIES_MAX: usize = 64;
/// Bytes of one store write; at least one entry. Progress shows only between two writes, and a megabyte of small keys
/// takes a second.
const CHUNK_BYTES_MAX: usize = 256 << 10;

/// openraft's handle on the state machine.
pub struct Applier {
    pub(super) jobs: mpsc::Sender<ApplyJob>,
    pub(super) shared: Arc<AppliedState>,
    pub(super) snapshots: Arc<Snapshots>,
    pub(super) tasks: Tasks,
}

/// What the apply thread shares with the rest of the member.
pub struct AppliedState {
    pub store: Arc<CurrentStore>,
    pub mark: latest::Sender<AppliedMark>,
    /// The index after the entries that the apply thread has taken.
    pub applying_next: AtomicU64,
    /// Last applied log id and membership, as openraft needs them.
    pub positions: Mutex<(Option<LogId>, StoredMembership)>,
    pub scrubs: Arc<ScrubStatus>,
    /// Off at first, so that a member without node watches does no work for them.
    pub collects_node_events: AtomicBool,
}

/// How far the store is. It grows with every applied entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct AppliedMark {
    /// Index after the last applied entry; 0 before the first one.
    pub next_index: u64,
    /// Term of the last applied entry.
    pub term: u64,
    pub revision: i64,
    /// The time of the store, in ms since 1970.
    pub stamp_ms: i64,
    /// The state version in force.
    pub state_version: u32,
    /// The state of access control.
    pub auth: AuthStatus,
    /// The number of changes of rules and rollouts.
    pub rules_revision: u64,
}

pub enum ApplyJob {
    Apply {
        /// Committed entries, with openraft's responders for the callers.
        entries: Vec<(Entry, Option<ApplyResponder<TypeConfig>>)>,
        /// Answers when the entries are in the store.
        done: oneshot::Sender<io::Result<()>>,
    },
    Install {
        /// What the snapshot must contain.
        meta: SnapshotMeta,
        snapshot: SnapshotDir,
        /// Answers when the snapshot is in force.
        done: oneshot::Sender<io::Result<()>>,
    },
}

impl AppliedState {
    pub(crate) fn last_log_id(&self) -> Option<LogId> {
        self.positions.lock().0
    }
}

impl Applier {
    async fn run(&self, job: impl FnOnce(oneshot::Sender<io::Result<()>>) -> ApplyJob) -> io::Result<()> {
        let (done, answer) = oneshot::channel();
        self.jobs.send(job(done)).await.map_err(|_| ended())?;
        answer.await.map_err(|_| ended())?
    }
}

impl RaftStateMachine<TypeConfig> for Applier {
    type SnapshotData = SnapshotDir;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok(self.shared.positions.lock().clone())
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let (mut chunk, mut bytes) = (Vec::new(), 0);
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            if let EntryPayload::Normal(batch) = &entry.payload {
                bytes += batch.0.len();
            }
            chunk.push((entry, responder));
            if chunk.len() >= CHUNK_ENTRIES_MAX || bytes >= CHUNK_BYTES_MAX {
                let entries = std::mem::take(&mut chunk);
                bytes = 0;
                self.run(|done| ApplyJob::Apply { entries, done }).await?;
            }
        }
        if chunk.is_empty() { Ok(()) } else { self.run(|done| ApplyJob::Apply { entries: chunk, done }).await }
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder { store: self.shared.store.clone(), snapshots: self.snapshots.clone(), tasks: self.tasks.clone() }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotDir) -> Result<(), io::Error> {
        let meta = meta.clone();
        self.run(|done| ApplyJob::Install { meta, snapshot, done }).await
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        Ok(self.snapshots.current())
    }
}

fn ended() -> io::Error {
    io::Error::other("the apply thread has ended")
}
