//! The direct network. Members call each other directly unless the connection is cut.
//!
//! Invariants:
//! - Each direction is cut separately. A request needs an open connection when it starts, and its answer needs one when
//!   the call ends.

use std::collections::{HashMap, HashSet};
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use futures::FutureExt;
use futures::future::BoxFuture;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use openraft::{OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use parking_lot::Mutex;
use quorate_base::error::{ConsensusError, Happened};
use quorate_consensus::data_dir::DataDir;
use quorate_consensus::leader_call::{LeaderAnswer, LeaderCall, Peers};
use quorate_consensus::log::disk::{LogDisk, LogLoad, LogOp, MemberLog};
use quorate_consensus::peers::contact::Contacts;
use quorate_consensus::store::disk_space::DiskSpace;
use quorate_consensus::store::read_cache::Caches;
use quorate_consensus::store::snapshotter::SnapshotRules;
use quorate_consensus::types::{Entry, Node, Snapshot, SnapshotDir, TypeConfig, Vote};
use quorate_consensus::{Consensus, Params};
use quorate_proto::MemberId;
use tokio::runtime::Handle;
use tokio::time::Instant;

use super::server::Parts;

pub fn member_id(id: u64) -> MemberId {
    MemberId::new(id).unwrap()
}

pub fn node(id: u64) -> Node {
    Node { client_address: format!("m{id}:2"), ..Node::awaited(format!("m{id}"), format!("m{id}:1")) }
}

#[derive(Default)]
pub struct Net {
    members: Mutex<HashMap<u64, Consensus>>,
    cut: Mutex<HashSet<(u64, u64)>>,
    without_entries: Mutex<HashSet<u64>>,
    pub free_bytes: Mutex<HashMap<u64, u64>>,
    received: AtomicU64,
    pub snapshots_sent: AtomicU64,
}

impl Net {
    /// Starts the consensus of a member on this network.
    pub(super) async fn start(
        self: Arc<Self>,
        id: u64,
        dir: &DataDir,
        parts: &Parts,
        snapshot_rules: SnapshotRules,
        log_fails: Arc<AtomicBool>,
    ) -> Consensus {
        let link = Link { net: self.clone(), contacts: Arc::default(), from: id, to: id };
        let params = Params {
            id: member_id(id),
            state: dir.state(),
            snapshots: dir.snapshots(),
            log: Arc::new(FaultyDisk { disk: MemberLog::open(&dir.log()).unwrap(), fails: log_fails }),
            caches: Caches::new(parts.config.cache_bytes),
            tasks: parts.tasks.clone(),
            runtime: Handle::current(),
            sink: parts.recorder.clone(),
            contacts: link.contacts.clone(),
            peers: Arc::new(link.clone()),
            network: link,
            disk: Arc::new(DiskSpace::new(dir.path().to_owned(), parts.config.disk_reserve_bytes)),
            timing: parts.config.timing,
            snapshot_rules,
        };
        let consensus = Consensus::start(params).await.unwrap();
        self.members.lock().insert(id, consensus.clone());
        consensus
    }

    pub(super) fn remove(&self, id: u64) {
        self.members.lock().remove(&id);
    }

    /// Cuts both directions between the two groups.
    pub fn partition(&self, some: &[u64], others: &[u64]) {
        let mut cut = self.cut.lock();
        for a in some {
            for b in others {
                cut.insert((*a, *b));
                cut.insert((*b, *a));
            }
        }
    }

    /// Cuts the direction from `from` to `to`.
    pub fn cut(&self, from: u64, to: u64) {
        self.cut.lock().insert((from, to));
    }

    /// This member receives only heartbeats from the leader, as on a network that loses large packets.
    pub fn drop_entries_to(&self, id: u64) {
        self.without_entries.lock().insert(id);
    }

    pub fn carry_entries(&self) {
        self.without_entries.lock().clear();
    }

    pub fn heal(&self) {
        self.cut.lock().clear();
        self.carry_entries();
    }

    fn open(&self, from: u64, to: u64) -> Option<Consensus> {
        let members = self.members.lock();
        let passes = members.contains_key(&from) && !self.cut.lock().contains(&(from, to));
        if passes { members.get(&to).cloned() } else { None }
    }

    /// Calls `to`. The error says whether the request or the answer was lost.
    async fn call<T, F: Future<Output = T>>(
        &self,
        from: u64,
        to: u64,
        call: impl FnOnce(Consensus) -> F,
    ) -> Result<T, Lost> {
        let target = self.open(from, to).ok_or(Lost::Request)?;
        let answer = call(target).await;
        if self.open(to, from).is_some() { Ok(answer) } else { Err(Lost::Answer) }
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Lost {
    Request,
    Answer,
}

/// A member's end of the network. openraft gets a copy for each member that it calls.
#[derive(Clone)]
struct Link {
    net: Arc<Net>,
    contacts: Arc<Contacts>,
    from: u64,
    to: u64,
}

impl RaftNetworkFactory<TypeConfig> for Link {
    type Network = Self;
    async fn new_client(&mut self, to: u64, _node: &Node) -> Self {
        Self { to, ..self.clone() }
    }
}

fn unreachable<E: std::fmt::Debug>(error: E) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::from_string(format!("{error:?}")))
}

impl RaftNetworkV2<TypeConfig> for Link {
    type SnapshotData = SnapshotDir;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        let from = MemberId::new(self.from).unwrap();
        if !rpc.entries.is_empty() && self.net.without_entries.lock().contains(&self.to) {
            return Err(unreachable("the append is lost"));
        }
        let call = |target: Consensus| async move {
            target.contacts().open(from).arrived();
            target.raft().append_entries(rpc).await
        };
        let sent = Instant::now();
        let answer = self.net.call(self.from, self.to, call).await.map_err(unreachable)?.map_err(unreachable)?;
        if answer.is_ok() {
            self.contacts.answered(self.to, sent);
        }
        Ok(answer)
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let call = |target: Consensus| async move { target.raft().vote(rpc).await };
        self.net.call(self.from, self.to, call).await.map_err(unreachable)?.map_err(unreachable)
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let call = |target: Consensus| async move { target.raft().pre_vote(rpc).await };
        self.net.call(self.from, self.to, call).await.map_err(unreachable)?.map_err(unreachable)
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let call = |target: Consensus| async move { target.raft().handle_transfer_leader(req).await };
        self.net.call(self.from, self.to, call).await.map_err(unreachable)?.map_err(unreachable)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        _cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let lost = |error: String| StreamingError::Unreachable(Unreachable::from_string(error));
        if self.net.without_entries.lock().contains(&self.to) {
            return Err(lost("the snapshot is lost".into()));
        }
        let number = self.net.received.fetch_add(1, Ordering::Relaxed);
        let call = |target: Consensus| async move {
            let path = target.snapshots().root().join(format!("received-{number}"));
            std::fs::create_dir_all(&path).unwrap();
            for file in snapshot.snapshot.files() {
                std::fs::copy(snapshot.snapshot.path().join(&file.name), path.join(&file.name)).unwrap();
            }
            let received = Snapshot { meta: snapshot.meta, snapshot: SnapshotDir::open(path).unwrap() };
            target.raft().install_full_snapshot(vote, received).await
        };
        let done = self.net.call(self.from, self.to, call).await;
        let done = done.map_err(|error| lost(format!("{error:?}")))?.map_err(|error| lost(error.to_string()))?;
        self.net.snapshots_sent.fetch_add(1, Ordering::Relaxed);
        Ok(done)
    }
}

impl Peers for Link {
    fn ask(
        &self,
        leader: MemberId,
        call: LeaderCall,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<LeaderAnswer, ConsensusError>> {
        let no_quorum = |happened| ConsensusError::NoQuorum { reason: "the leader was not reached".into(), happened };
        let call = move |target: Consensus| async move { target.answer(&call, deadline).await };
        let asked = tokio::time::timeout_at(deadline, self.net.call(self.from, leader.get(), call));
        Box::pin(asked.map(move |answer| match answer {
            Ok(Ok(result)) => result,
            Ok(Err(Lost::Request)) => Err(no_quorum(Happened::No)),
            Ok(Err(Lost::Answer)) => Err(no_quorum(Happened::Unknown)),
            Err(_) => Err(ConsensusError::Deadline { waiting_for: "the leader", happened: Happened::Unknown }),
        }))
    }

    fn probe<'a>(
        &'a self,
        member: MemberId,
        _: &'a str,
        check: bytes::Bytes,
    ) -> BoxFuture<'a, Result<bytes::Bytes, String>> {
        let call = move |target: Consensus| async move { target.probe_here(check).await };
        let asked = self.net.call(self.from, member.get(), call);
        Box::pin(asked.map(|answer| answer.ok().flatten().ok_or_else(|| "no answer".to_owned())))
    }

    fn free_bytes(&self, member: MemberId) -> Option<u64> {
        self.net.free_bytes.lock().get(&member.get()).copied()
    }
}

/// A log's disk whose writes fail on demand.
struct FaultyDisk {
    disk: MemberLog,
    fails: Arc<AtomicBool>,
}

impl LogDisk for FaultyDisk {
    fn load(&self) -> std::io::Result<LogLoad> {
        self.disk.load()
    }
    fn write(&self, ops: &[LogOp], sync: bool) -> std::io::Result<()> {
        if self.fails.load(Ordering::SeqCst) {
            return Err(std::io::Error::other("the disk is broken"));
        }
        self.disk.write(ops, sync)
    }
    fn read(&self, start: u64, end: u64, bytes_max: u64) -> std::io::Result<Vec<Entry>> {
        self.disk.read(start, end, bytes_max)
    }
    fn bytes(&self) -> u64 {
        self.disk.bytes()
    }
}
