//! The simulated network: members call each other in process. Messages are delayed, and may be lost, doubled or
//! overtaken.
//!
//! Invariants:
//! - Each direction between two members is a link that can be cut alone. A cut loses the messages in flight.
//! - Appends to one member arrive in the order in which they were sent, as on a connection. Several may be in flight.
//! - A crashed process sends nothing. Messages that it had sent may still arrive.
//! - A member finishes a request that has arrived, even if its sender has given up.
//! - Delays count in true time. Requests to a paused member wait until it goes on.
//! - A call fails with "not sent" only if no process listens at the other end.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt as _, Stream, StreamExt as _};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use openraft::{OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use parking_lot::Mutex;
use quorate_base::error::{ConsensusError, Happened};
use quorate_base::runtime::tasks::Tasks;
use quorate_consensus::Consensus;
use quorate_consensus::leader_call::{LeaderAnswer, LeaderCall, Peers};
use quorate_consensus::peers::contact::Contacts;
use quorate_consensus::peers::heartbeats::Heartbeats;
use quorate_consensus::store::snapshotter::PurgeMark;
use quorate_consensus::types::{Entry, EntryPayload, Node, Snapshot, SnapshotDir, TypeConfig, Vote};
use quorate_door_zookeeper::ZooKeeperDoor;
use quorate_proto::MemberId;
use quorate_server::config::Timing;
use quorate_tests::chaos::Rng;
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tonic::service::Routes;

use crate::hosts::Host;
use crate::trace::Trace;

/// The deadline of an append or a vote: a little longer than TCP needs to repeat a lost packet.
const ANSWER_PATIENCE: Duration = Duration::from_millis(300);
/// The most appends in flight to one member.
const IN_FLIGHT_MAX: usize = 64;
/// A stream of requests counts as broken after this time without a response.
const STREAM_PATIENCE: Duration = Duration::from_secs(1);
/// After a pause, a member reads the requests of its clients within this time, in any order.
const BACKLOG_MS: u64 = 50;
pub const PACKET_BYTES: usize = 1_400;
const SNAPSHOT_PATIENCE: Duration = Duration::from_secs(5);

type AppendAnswer = Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>;

/// How long messages take, and how many are lost or doubled.
#[derive(Debug, Clone, Copy)]
pub struct NetworkQuality {
    pub delay_ms: (u64, u64),
    /// Some messages take `late_ms` instead.
    pub late_per_mille: u32,
    pub late_ms: (u64, u64),
    pub lost_per_mille: u32,
    pub twice_per_mille: u32,
}

impl NetworkQuality {
    pub const GOOD: Self =
        Self { delay_ms: (0, 2), late_per_mille: 10, late_ms: (5, 30), lost_per_mille: 0, twice_per_mille: 2 };
    pub const BAD: Self =
        Self { delay_ms: (1, 10), late_per_mille: 60, late_ms: (50, 400), lost_per_mille: 30, twice_per_mille: 30 };
    /// Round trips of up to 100 ms.
    pub const DISTANT: Self = Self { delay_ms: (10, 50), late_per_mille: 0, twice_per_mille: 0, ..Self::GOOD };
}

/// A process of a member. Each start of the member has another number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProcessId {
    pub member: u64,
    pub number: u64,
}

/// A process that listens.
#[derive(Clone)]
pub struct Endpoint {
    pub process: u64,
    pub host: Host,
    pub consensus: Consensus,
    /// The API, once it is open.
    pub routes: Option<(Routes, quorate_member::MemberOwner)>,
    pub zookeeper: Option<Arc<ZooKeeperDoor>>,
}

impl Endpoint {
    /// Lets the process work on a request of another member.
    async fn handle<F: Future>(self, ask: impl FnOnce(Consensus) -> F) -> F::Output {
        let consensus = self.consensus;
        self.host.run(async move { ask(consensus).await }).await
    }
}

/// A message, as the trace shows it.
pub struct Message {
    text: String,
    repeatable: bool,
    fifo: Fifo,
}

/// The arrival of the last message on a connection. The next one arrives no earlier.
#[derive(Clone, Default)]
struct Fifo(Arc<Mutex<Option<Instant>>>);

/// A message that the network may double.
fn message(text: impl Into<String>) -> Message {
    Message { text: text.into(), repeatable: true, fifo: Fifo::default() }
}

/// A message that the network does not double, because its sender would not repeat it either.
fn once(text: impl Into<String>) -> Message {
    Message { repeatable: false, ..message(text) }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallError {
    Refused,
    /// The request or its response was lost, or took too long.
    Lost,
}

pub struct Net {
    /// The runtime of messages that have left their sender.
    pub world: Handle,
    rng: Rng,
    trace: Trace,
    /// Notified when a command arrives at a leader.
    pub commands: Notify,
    /// Notified when held messages continue.
    released: Notify,
    state: Mutex<State>,
}

struct State {
    endpoints: BTreeMap<u64, Endpoint>,
    cut: BTreeSet<(u64, u64)>,
    /// Links that lose appends, but no other messages.
    loses_appends: BTreeSet<(u64, u64)>,
    /// Links that lose appends with more than [`PACKET_BYTES`].
    loses_large: BTreeSet<(u64, u64)>,
    /// Links whose requests and responses wait until they are released.
    held: BTreeSet<(u64, u64)>,
    /// How long a leader waits for the response to an append.
    append_patience: Duration,
    quality: NetworkQuality,
    received: u64,
}

impl Net {
    pub fn new(rng: Rng, trace: Trace) -> Arc<Self> {
        let state = State {
            endpoints: BTreeMap::new(),
            cut: BTreeSet::new(),
            loses_appends: BTreeSet::new(),
            loses_large: BTreeSet::new(),
            held: BTreeSet::new(),
            append_patience: ANSWER_PATIENCE,
            quality: NetworkQuality::GOOD,
            received: 0,
        };
        let state = Mutex::new(state);
        Arc::new(Self { world: Handle::current(), rng, trace, commands: Notify::new(), released: Notify::new(), state })
    }

    pub fn listen(&self, id: u64, endpoint: Endpoint) {
        self.state.lock().endpoints.insert(id, endpoint);
    }

    pub fn close(&self, id: u64) {
        self.state.lock().endpoints.remove(&id);
    }

    pub fn endpoint(&self, id: u64) -> Option<Endpoint> {
        self.state.lock().endpoints.get(&id).cloned()
    }

    /// Whether this process still runs.
    pub fn runs(&self, process_id: ProcessId) -> bool {
        self.state
            .lock()
            .endpoints
            .get(&process_id.member)
            .is_some_and(|endpoint| endpoint.process == process_id.number)
    }

    pub fn cut(&self, links: impl IntoIterator<Item = (u64, u64)>) {
        self.state.lock().cut.extend(links);
    }

    pub fn open(&self, links: impl IntoIterator<Item = (u64, u64)>) {
        let mut state = self.state.lock();
        for link in links {
            state.cut.remove(&link);
        }
    }

    /// Loses all appends on these links from now on.
    pub fn lose_appends(&self, links: impl IntoIterator<Item = (u64, u64)>) {
        self.state.lock().loses_appends.extend(links);
    }

    /// Loses large appends on these links from now on, as a wrong MTU does.
    pub fn lose_large(&self, links: impl IntoIterator<Item = (u64, u64)>) {
        self.state.lock().loses_large.extend(links);
    }

    pub fn carry_appends(&self) {
        self.state.lock().loses_appends.clear();
    }

    /// Holds all messages between members on these links from now on. Leaders wait this long for responses to appends.
    pub fn hold(&self, links: impl IntoIterator<Item = (u64, u64)>, append_patience: Duration) {
        let mut state = self.state.lock();
        state.held.extend(links);
        state.append_patience = append_patience;
    }

    /// Lets the held messages of a link continue. Responses arrive even if the link has been cut since.
    pub fn release(&self, link: (u64, u64)) {
        self.state.lock().held.remove(&link);
        self.released.notify_waiters();
    }

    pub fn heal(&self) {
        let mut state = self.state.lock();
        state.cut.clear();
        state.loses_appends.clear();
        state.loses_large.clear();
        state.held.clear();
        state.append_patience = ANSWER_PATIENCE;
        drop(state);
        self.released.notify_waiters();
    }

    pub fn set_quality(&self, quality: NetworkQuality) {
        self.state.lock().quality = quality;
    }

    /// True with this probability.
    pub fn happens(&self, per_mille: u32) -> bool {
        self.rng.happens(per_mille)
    }

    fn is_cut(&self, from: u64, to: u64) -> bool {
        self.state.lock().cut.contains(&(from, to))
    }

    /// Carries a message. False: it is lost.
    pub async fn carry(&self, from: u64, to: u64) -> bool {
        self.carry_in(&Fifo::default(), from, to).await
    }

    async fn carry_in(&self, fifo: &Fifo, from: u64, to: u64) -> bool {
        let quality = self.state.lock().quality;
        let (low, high) = if self.rng.happens(quality.late_per_mille) { quality.late_ms } else { quality.delay_ms };
        let lost = self.rng.happens(quality.lost_per_mille) || self.is_cut(from, to);
        let arrival = {
            let _true_time = self.world.enter();
            let earliest = Instant::now() + self.rng.between_ms(low, high);
            let mut before = fifo.0.lock();
            let arrives = before.map_or(earliest, |before| before.max(earliest));
            *before = Some(arrives);
            sleep_until(arrives)
        };
        arrival.await;
        !lost && !self.is_cut(from, to)
    }

    /// Waits while a member is paused, and until it has then got round to one of its many sockets.
    pub async fn until_read(&self, host: &Host) {
        if host.is_paused() {
            host.run(async { sleep(self.rng.between_ms(0, BACKLOG_MS)).await }).await;
        }
    }

    /// Carries a response. False: it is lost.
    async fn carry_back(&self, from: u64, to: u64) -> bool {
        self.wait_while_held(from, to).await || self.carry(from, to).await
    }

    /// Waits while the link holds messages. False: it held none.
    async fn wait_while_held(&self, from: u64, to: u64) -> bool {
        let mut was_held = false;
        loop {
            let released = self.released.notified();
            if !self.state.lock().held.contains(&(from, to)) {
                return was_held;
            }
            was_held = true;
            released.await;
        }
    }

    /// Sends a request and waits for the response.
    pub async fn call<T, F>(
        self: &Arc<Self>,
        from: ProcessId,
        to: u64,
        patience: Duration,
        what: Message,
        ask: impl Fn(Consensus) -> F + Clone + Send + 'static,
    ) -> Result<T, CallError>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let until = Instant::now() + patience;
        let lost = async {
            sleep_until(until).await;
            Err(CallError::Lost)
        };
        if self.state.lock().held.contains(&(from.member, to)) {
            // The request was sent, so it arrives even if its sender gives up.
            let net = Arc::clone(self);
            self.world.spawn(async move {
                net.wait_while_held(from.member, to).await;
                if let Some(endpoint) = net.endpoint(to).filter(|_| !net.is_cut(from.member, to)) {
                    drop(endpoint.handle(ask).await);
                }
            });
            return lost.await;
        }
        if !self.runs(from) || !self.carry_in(&what.fifo, from.member, to).await {
            return lost.await;
        }
        let Some(endpoint) = self.endpoint(to) else { return Err(CallError::Refused) };
        self.trace.note(format!("{}→{to} {}", from.member, what.text));
        let twice_per_mille = self.state.lock().quality.twice_per_mille;
        if what.repeatable && self.rng.happens(twice_per_mille) {
            self.again(from.member, to, what.text, ask.clone());
        }
        let (sender, answer) = oneshot::channel();
        let net = Arc::clone(self);
        self.world.spawn(async move {
            let process_id = ProcessId { member: to, number: endpoint.process };
            let answer = endpoint.handle(ask).await;
            if net.runs(process_id) && net.carry_back(to, from.member).await {
                let _ = sender.send(answer);
            }
        });
        match timeout_at(until, answer).await {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(_)) | Err(_) => lost.await,
        }
    }

    /// Delivers the request again a while later. No process waits for its response.
    fn again<T, F>(self: &Arc<Self>, from: u64, to: u64, what: String, ask: impl Fn(Consensus) -> F + Send + 'static)
    where
        F: Future<Output = T> + Send + 'static,
    {
        let net = Arc::clone(self);
        self.world.spawn(async move {
            if !net.carry(from, to).await {
                return;
            }
            if let Some(endpoint) = net.endpoint(to) {
                net.trace.note(format!("{from}→{to} {what}, again"));
                drop(endpoint.handle(ask).await);
            }
        });
    }
}

#[derive(Clone)]
pub struct Link {
    net: Arc<Net>,
    contacts: Arc<Contacts>,
    from: ProcessId,
    to: u64,
    heartbeats: Option<Heartbeats>,
    carries_entries: bool,
}

#[derive(Clone)]
pub struct Links {
    pub tasks: Tasks,
    pub net: Arc<Net>,
    pub contacts: Arc<Contacts>,
    pub from: ProcessId,
}

impl RaftNetworkFactory<TypeConfig> for Links {
    type Network = Link;
    async fn new_client(&mut self, target: u64, _node: &Node) -> Link {
        let (net, contacts) = (Arc::clone(&self.net), Arc::clone(&self.contacts));
        Link { net, contacts, from: self.from, to: target, heartbeats: None, carries_entries: true }
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &Node) -> Link {
        let link = Link { carries_entries: false, ..self.new_client(target, node).await };
        // No scenario promotes an observer.
        let (interval, is_observer) = (Timing::default().heartbeat, node.observer);
        Link { heartbeats: Some(Heartbeats::start(link.clone(), interval, move || is_observer, &self.tasks)), ..link }
    }
}

fn failed(lost: CallError) -> RPCError<TypeConfig> {
    match lost {
        CallError::Refused => RPCError::Unreachable(Unreachable::from_string("no process listens")),
        CallError::Lost => RPCError::Network(NetworkError::from_string("no response")),
    }
}

/// The other process has ended.
fn ended(error: impl ToString) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::from_string(error))
}

impl Link {
    async fn append(self, fifo: Fifo, rpc: AppendEntriesRequest<TypeConfig>) -> AppendAnswer {
        let from = MemberId::new(self.from.member).unwrap();
        let mark = self.net.endpoint(from.get()).map(|own| own.consensus.raft().extension::<PurgeMark>());
        if self.carries_entries && mark.is_some_and(|mark| mark.is_after(rpc.prev_log_id.as_ref())) {
            return Err(ended("its next entries are being purged"));
        }
        let index = |id: Option<quorate_consensus::types::LogId>| id.map_or(-1, |id| id.index as i64);
        let (after, committed) = (index(rpc.prev_log_id), index(rpc.leader_commit));
        let what =
            Message { fifo, ..message(format!("append {} after {after}, committed {committed}", rpc.entries.len())) };
        let patience = self.net.state.lock().append_patience;
        let bytes = |entry: &Entry| if let EntryPayload::Normal(batch) = &entry.payload { batch.0.len() } else { 0 };
        let (link, is_large) =
            ((self.from.member, self.to), rpc.entries.iter().map(bytes).sum::<usize>() > PACKET_BYTES);
        let is_lost =
            |state: &State| state.loses_appends.contains(&link) || is_large && state.loses_large.contains(&link);
        if is_lost(&self.net.state.lock()) {
            sleep(patience).await;
            return Err(failed(CallError::Lost));
        }
        let vitals = self.contacts.progress.own();
        let ask = move |target: Consensus| {
            let rpc = rpc.clone();
            async move {
                target.contacts().open(from).arrived();
                target.contacts().progress.note(from.get(), vitals);
                target.raft().append_entries(rpc).await.map(|answer| (answer, target.vitals()))
            }
        };
        let sent = Instant::now();
        let (answer, vitals) =
            self.net.call(self.from, self.to, patience, what, ask).await.map_err(failed)?.map_err(ended)?;
        self.contacts.progress.note(self.to, vitals);
        if answer.is_ok() {
            self.contacts.answered(self.to, sent);
        }
        Ok(answer)
    }
}

impl RaftNetworkV2<TypeConfig> for Link {
    type SnapshotData = SnapshotDir;

    async fn append_entries(&mut self, rpc: AppendEntriesRequest<TypeConfig>, _option: RPCOption) -> AppendAnswer {
        self.clone().append(Fifo::default(), rpc).await
    }

    fn stream_append<S>(
        &mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<'_, Result<BoxStream<'_, AppendAnswer>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        if let Some(heartbeats) = self.heartbeats.clone() {
            return async move { Ok(heartbeats.send(input).await) }.boxed();
        }
        let fifo = Fifo::default();
        let append = move |rpc| self.clone().append(fifo.clone(), rpc);
        // The stream ends after the first response that is not a success.
        let until_refused = |goes_on: &mut bool, answer: AppendAnswer| {
            let yields = std::mem::replace(goes_on, matches!(answer, Ok(Ok(_))));
            std::future::ready(yields.then_some(answer))
        };
        let answers = input.map(append).buffered(IN_FLIGHT_MAX).scan(true, until_refused);
        std::future::ready(Ok(answers.boxed())).boxed()
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let what = message(format!("vote {}", rpc.vote));
        let ask = move |target: Consensus| {
            let rpc = rpc.clone();
            async move { target.raft().vote(rpc).await }
        };
        self.net.call(self.from, self.to, ANSWER_PATIENCE, what, ask).await.map_err(failed)?.map_err(ended)
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let what = message(format!("pre-vote {}", rpc.vote));
        let ask = move |target: Consensus| {
            let rpc = rpc.clone();
            async move { target.raft().pre_vote(rpc).await }
        };
        self.net.call(self.from, self.to, ANSWER_PATIENCE, what, ask).await.map_err(ended_early)?.map_err(ended)
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let ask = move |target: Consensus| {
            let rpc = rpc.clone();
            async move { target.raft().handle_transfer_leader(rpc).await }
        };
        let what = once("transfer");
        self.net.call(self.from, self.to, ANSWER_PATIENCE, what, ask).await.map_err(failed)?.map_err(ended)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        _cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let lost = |error: String| StreamingError::Unreachable(Unreachable::from_string(error));
        let number = {
            let mut state = self.net.state.lock();
            state.received += 1;
            state.received
        };
        self.contacts.catch_ups.begin(self.to, &snapshot);
        if snapshot.snapshot.is_refused() {
            return Err(lost("the snapshot is being replaced".to_owned()));
        }
        let ask = move |target: Consensus| {
            let snapshot = snapshot.clone();
            async move {
                // A doubled message does not transfer the snapshot again.
                let path = target.snapshots().root().join(format!("received-{number}"));
                if std::fs::create_dir(&path).is_err() {
                    return None;
                }
                for file in snapshot.snapshot.files() {
                    std::fs::copy(snapshot.snapshot.path().join(&file.name), path.join(&file.name)).unwrap();
                }
                let received = Snapshot { meta: snapshot.meta, snapshot: SnapshotDir::open(path).unwrap() };
                if target.verify_received(&received).await.is_err() {
                    snapshot.snapshot.refuse();
                    return None;
                }
                Some(target.raft().install_full_snapshot(vote, received).await)
            }
        };
        let what = message("snapshot");
        let done = self.net.call(self.from, self.to, SNAPSHOT_PATIENCE, what, ask).await;
        let done = done.map_err(|error| lost(format!("{error:?}")))?;
        done.ok_or_else(|| lost("the message was doubled, or the snapshot is damaged".to_owned()))?
            .map_err(|error| lost(error.to_string()))
    }
}

/// A failed pre-vote means nothing, and openraft expects this error for it.
fn ended_early(_: CallError) -> RPCError<TypeConfig> {
    ended("no response")
}

/// Requests of a member to its leader.
pub struct SimPeers {
    pub net: Arc<Net>,
    pub from: ProcessId,
}

impl SimPeers {
    async fn forward<T, F>(
        &self,
        leader: MemberId,
        deadline: Instant,
        what: Message,
        ask: impl Fn(Consensus) -> F + Clone + Send + 'static,
    ) -> Result<T, ConsensusError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, ConsensusError>> + Send + 'static,
    {
        let no_quorum = |happened| ConsensusError::NoQuorum { reason: "the leader was not reached".into(), happened };
        // As on a real stream: a broken one is noticed long before the deadline. A membership change may take long.
        let patience = if what.repeatable { STREAM_PATIENCE } else { Duration::MAX };
        let patience = deadline.saturating_duration_since(Instant::now()).min(patience);
        match self.net.call(self.from, leader.get(), patience, what, ask).await {
            Ok(result) => result,
            Err(CallError::Refused) => Err(no_quorum(Happened::No)),
            Err(CallError::Lost) => Err(no_quorum(Happened::Unknown)),
        }
    }
}

impl Peers for SimPeers {
    fn ask(
        &self,
        leader: MemberId,
        call: LeaderCall,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<LeaderAnswer, ConsensusError>> {
        let what = match &call {
            LeaderCall::Write(proposal) => message(format!("command of {} bytes", proposal.envelope.len())),
            LeaderCall::WriteAll(run) => message(format!("run of {} commands", run.len())),
            LeaderCall::ReadBarrier => message("barrier"),
            LeaderCall::KeepAlive(lease) | LeaderCall::UncheckedKeepAlive(lease, _) => {
                message(format!("keep-alive {lease}"))
            }
            LeaderCall::TimeToLive(lease) => message(format!("time to live {lease}")),
            LeaderCall::ChangeMembers(change) => once(format!("{change:?}")),
            LeaderCall::RaiseStateVersion(version) => message(format!("state version {version}")),
        };
        // The deadline starts again when the request arrives, as on a real stream.
        let left = deadline.saturating_duration_since(Instant::now());
        let net = Arc::clone(&self.net);
        let ask = move |target: Consensus| {
            if matches!(call, LeaderCall::Write(_) | LeaderCall::WriteAll(_)) {
                net.commands.notify_waiters();
            }
            let call = call.clone();
            async move { target.answer(&call, Instant::now() + left).await }
        };
        self.forward(leader, deadline, what, ask).boxed()
    }

    fn probe<'a>(&'a self, member: MemberId, _: &'a str, check: Bytes) -> BoxFuture<'a, Result<Bytes, String>> {
        let ask = move |target: Consensus| {
            let check = check.clone();
            async move { target.probe_here(check).await }
        };
        let answer = self.net.call(self.from, member.get(), SNAPSHOT_PATIENCE, once("probe"), ask);
        answer.map(|answer| answer.ok().flatten().ok_or_else(|| "no answer".to_owned())).boxed()
    }

    fn free_bytes(&self, member: MemberId) -> Option<u64> {
        self.net.endpoint(member.get()).map(|endpoint| endpoint.consensus.disk().free_bytes())
    }
}
