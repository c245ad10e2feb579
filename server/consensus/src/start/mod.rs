//! Starts and stops consensus. The parts are created in the order in which they depend on each other.
//!
//! Invariants:
//! - Leadership is handed over before Raft stops. The threads that own the databases close them after that.

pub mod assemble;
pub(crate) mod observer;
pub(crate) mod raft_runtime;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use openraft::network::NetSnapshot;
use openraft::{Config, RaftNetworkFactory, SnapshotPolicy};
use parking_lot::Mutex;
use quorate_base::config::Timing;
use quorate_base::error::ConsensusError;
use quorate_base::opaque::Opaque;
use quorate_base::runtime::latest;
use quorate_base::runtime::tasks::{Task, Tasks};
use quorate_proto::MemberId;
use tokio::runtime::Handle;

use crate::apply::applier::Raft;
use crate::apply::scrub::Scrubber;
use crate::data_dir::DataDirError;
use crate::errors::{cause_of, no_quorum};
use crate::handle::{Consensus, Parts};
use crate::leader_call::Peers;
use crate::log::disk::LogDisk;
use crate::log::{LogStore, TAIL_BYTES_MAX};
use crate::peers::contact::Contacts;
use crate::peers::network::ENTRIES_MAX;
use crate::propose::barrier::BarrierHandle;
use crate::propose::proposer::{ProposerContext, ProposerHandle};
use crate::start::observer::RaftObserver;
use crate::store::disk_space::{Databases, DiskSpace};
use crate::store::purger::purge;
use crate::store::read_cache::Caches;
use crate::store::reclaim::Reclaimer;
use crate::store::snapshot::Snapshots;
use crate::store::snapshotter::{SnapshotRules, Snapshotter};
use crate::store::state_dir::{StateDir, with_advice};
use crate::types::{LogId, Node, RaftMetrics, SnapshotDir, TypeConfig};
use crate::{ApplySink, Leadership, apply};

/// The commit index gets a separate write after this time without an append. Under load, that write would delay one.
const COMMIT_NOTE_PAUSE: Duration = Duration::from_millis(10);

/// The parts that consensus needs. The simulation has its own network, log and peers.
pub struct Params<N> {
    pub id: MemberId,
    /// Directory of the store.
    pub state: PathBuf,
    /// Directory of snapshots, on the same file system as the store.
    pub snapshots: PathBuf,
    pub log: Arc<dyn LogDisk>,
    pub caches: Caches,
    pub tasks: Tasks,
    pub runtime: Handle,
    pub sink: Arc<dyn ApplySink>,
    /// Carries openraft's messages to the other members.
    pub network: N,
    /// `network` records here which followers answer.
    pub contacts: Arc<Contacts>,
    /// Carries calls to the leader.
    pub peers: Arc<dyn Peers>,
    pub disk: Arc<DiskSpace>,
    pub timing: Timing,
    pub snapshot_rules: SnapshotRules,
}

#[derive(Debug, thiserror::Error)]
pub enum ConsensusStartError {
    #[error("{}", with_advice(&.0.to_string()))]
    Io(#[from] io::Error),
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error("the timing of heartbeats and elections cannot work: {0}")]
    Timing(#[from] openraft::ConfigError),
    #[error("the member cannot start: {0}")]
    Raft(String),
}

impl Consensus {
    /// Opens the log and the store, and starts all tasks. The member takes part in the cluster after
    /// [`Consensus::run`].
    pub async fn start<N>(params: Params<N>) -> Result<Self, ConsensusStartError>
    where
        N: RaftNetworkFactory<TypeConfig>,
        N::Network: NetSnapshot<TypeConfig, SnapshotData = SnapshotDir>,
    {
        let (id, tasks, runtime) = (params.id, params.tasks.clone(), params.runtime.clone());
        let config = Arc::new(config(&params.timing).validate()?);
        let snapshots = Arc::new(Snapshots::open(params.snapshots, params.caches.blocks.clone())?);
        let (dir, disk, scrubs) = (StateDir::open(params.state)?, params.disk.clone(), Arc::default());
        let (log_store, writer) = LogStore::open(params.log, TAIL_BYTES_MAX, tasks.clone())?;
        let log = log_store.reader();
        let scrubber = Scrubber { scrubs, disk, log: log.clone(), tasks: tasks.clone(), runtime: runtime.clone() };
        let (applied, state_machine) = apply::start(dir, snapshots.clone(), params.caches, params.sink, scrubber)?;
        log_store.drop_damaged(applied.last_log_id()).await?;
        tasks.spawn_thread(Task::LogWriter, &runtime, writer.run())?;

        let build = runtime.spawn(Raft::build(id.get(), config, params.network, log_store, state_machine));
        let raft = build.await.map_err(raft_error)?.map_err(raft_error)?;

        let (leadership, leadership_seen) = latest::channel(Leadership::Following { leader: None });
        let (removed, removed_seen) = latest::channel(false);
        let observer = RaftObserver { id, raft: raft.clone(), applied: applied.mark.subscribe(), leadership, removed };
        let (proposer, proposer_task) = ProposerHandle::new(ProposerContext {
            id,
            raft: raft.clone(),
            leadership: leadership_seen.clone(),
            applied: applied.mark.subscribe(),
            log: log.clone(),
            disk: params.disk.clone(),
            peers: params.peers.clone(),
            contacts: params.contacts.clone(),
        });
        let barrier = || BarrierHandle::new(raft.clone(), params.contacts.clone(), params.peers.clone());
        let ((barrier_here, barrier_here_task), (barrier_at_leader, barrier_at_leader_task)) = (barrier(), barrier());

        tasks.spawn(Task::RaftObserver, &runtime, observer.run(tasks.clone()));
        tasks.spawn(Task::Proposer, &runtime, proposer_task.run(tasks.clone()));
        tasks.spawn(Task::Barrier, &runtime, barrier_here_task.run(tasks.clone()));
        tasks.spawn(Task::Barrier, &runtime, barrier_at_leader_task.run(tasks.clone()));
        let parts = Parts {
            id,
            raft,
            log,
            applied,
            snapshots,
            leadership: leadership_seen,
            removed: removed_seen,
            proposer,
            barrier_here,
            barrier_at_leader,
            peers: params.peers,
            disk: params.disk,
            lease_clock: OnceLock::new(),
            guard_threads: crate::leader_call::GuardThreads::default(),
            reporter: OnceLock::new(),
            witness: OnceLock::new(),
            contacts: params.contacts,
            diverged: Mutex::new(None),
            ages: Mutex::default(),
            shared_settings: Arc::default(),
            clock_alarm: Mutex::default(),
            tasks,
            runtime,
        };
        Ok(Self { parts: Arc::new(Opaque::new(parts)) }.with_upkeep(params.snapshot_rules))
    }

    /// Starts the tasks that take snapshots, purge old history, watch and free the disk, finish changes of the
    /// membership, and judge this member's fitness.
    fn with_upkeep(self, rules: SnapshotRules) -> Self {
        let Parts { raft, log, applied, snapshots, disk, contacts, tasks, runtime, .. } = &**self.parts;
        let store = &applied.store;
        disk.share_among(Databases { state: store.clone(), log: log.clone() });
        let snapshotter =
            Snapshotter { raft: raft.clone(), log: log.clone(), rules, disk: disk.clone(), contacts: contacts.clone() };
        let reclaimer =
            Reclaimer { disk: disk.clone(), store: store.clone(), snapshots: snapshots.clone(), log: log.clone() };
        tasks.spawn(Task::Snapshotter, runtime, snapshotter.run(tasks.clone()));
        tasks.spawn(Task::Reclaimer, runtime, reclaimer.run(tasks.clone()));
        tasks.spawn(Task::DiskWatch, runtime, disk.clone().watch(tasks.clone()));
        tasks.spawn(Task::Purger, runtime, purge(store.clone(), disk.clone(), tasks.clone()));
        tasks.spawn_until_stopped(Task::MembershipWatch, runtime, self.clone().watch_membership());
        tasks.spawn_until_stopped(Task::FitnessWatch, runtime, self.clone().watch_fitness());
        tasks.spawn_until_stopped(Task::SnapshotRepair, runtime, self.clone().replace_refused_snapshots());
        tasks.spawn_until_stopped(Task::RevisionAges, runtime, self.clone().note_ages());
        tasks.spawn_until_stopped(Task::StoreTime, runtime, self.clone().correct_store_time());
        self
    }

    /// Takes part in the cluster from now on. Call this once the peer service can pass messages to [`Consensus::raft`].
    pub fn run(&self) {
        let _runtime = self.parts.runtime.enter();
        self.parts.raft.run();
    }

    /// Creates the cluster, with these members as voters. Call this once, on one of them, while all are empty.
    pub async fn initialise(&self, members: BTreeMap<MemberId, Node>) -> Result<(), ConsensusError> {
        let members: BTreeMap<u64, Node> = members.into_iter().map(|(id, node)| (id.get(), node)).collect();
        let done = self.parts.raft.initialize(members).await;
        done.map_err(|error| ConsensusError::Membership { reason: error.to_string() })
    }

    /// Waits until the entries that were committed before a restart are applied again. Before that, local reads may go
    /// back in time. Entries that arrive meanwhile do not prolong the wait.
    pub async fn caught_up(&self) -> Result<(), ConsensusError> {
        let end = self.last_log_id().map(|id| id.index);
        let committed = |now: &RaftMetrics| now.cluster_committed.as_ref().map(|id| id.index);
        // A leader may replace the end of the log by fewer entries.
        let covers_log = |now: &RaftMetrics| committed(now).is_some() && committed(now) >= end.min(now.last_log_index);
        let wait = self.parts.raft.wait(None);
        let now = wait.metrics(covers_log, "a commit index").await.map_err(|error| no_quorum(error.to_string()))?;
        let applied = wait.applied_index_at_least(committed(&now), "the committed entries").await;
        applied.map(drop).map_err(|error| no_quorum(error.to_string()))
    }

    /// The last entry of the log, committed or not. After the loss of a majority, it decides which member goes on.
    pub fn last_log_id(&self) -> Option<LogId> {
        self.parts.log.last()
    }

    /// A restarted member applies its log up to the noted commit index, and needs a quorum for the rest. Only appends
    /// carry that note. So without this task, a killed member would lack the last write before a pause.
    pub(crate) async fn note_commits(self) -> Result<(), Infallible> {
        let mut applied = self.applied();
        while applied.changed().await.is_ok() {
            let mut last = None;
            while std::mem::replace(&mut last, self.last_log_id()) != last {
                tokio::time::sleep(COMMIT_NOTE_PAUSE).await;
            }
            self.parts.log.note_committed();
        }
        Ok(())
    }

    /// Hands over leadership (within 2 s) and ends openraft. The caller then stops and awaits all tasks.
    pub async fn stop(&self) {
        self.hand_over_before_stop().await;
        self.parts.tasks.stop();
        if let Err(error) = self.parts.raft.shutdown().await {
            tracing::warn!(%error, "openraft did not end cleanly");
        }
    }
}

fn raft_error(error: impl std::fmt::Display) -> ConsensusStartError {
    ConsensusStartError::Raft(with_advice(cause_of(&error.to_string())))
}

fn config(timing: &Timing) -> Config {
    let ms = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    Config {
        cluster_name: "quorate".to_owned(),
        heartbeat_interval: ms(timing.heartbeat),
        election_timeout_min: ms(timing.election_min),
        election_timeout_max: ms(timing.election_max),
        enable_pre_vote: Some(true),
        // A restarted leader would campaign without a pre-vote, and so could depose its successor.
        enable_leader_restore: Some(false),
        // A leader without a quorum is silent this long. The others need two timeouts to elect; one is for late messages.
        quorum_loss_probe_interval: Some(ms(timing.election_max * 3)),
        // An entry is a whole batch, so the snapshotter counts bytes instead of entries.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX >> 1,
        replication_lag_threshold: u64::MAX >> 1,
        purge_batch_size: 1,
        max_payload_entries: ENTRIES_MAX as u64,
        // While this queue is full, the member answers no heartbeat. Each commit during a long command takes a place.
        state_machine_channel_size: Some(1 << 16),
        install_snapshot_timeout: 600_000,
        backoff: Some("50ms 100ms 200ms ..500ms".to_owned()),
        ..Config::default()
    }
}
