//! The service on the peer port: receives the calls of other members, for Raft and for the leader.
//!
//! Invariants:
//! - Every call except the first contacts (`hello`, `found`, `claim`, `vouch`) is checked for cluster, sender and receiver.
//! - With TLS, every call but `hello` needs a member's certificate. Members greet before their own port is open, and after
//!   their removal. So `hello` answers each server of the CA, but believes only members.
//! - Calls that arrive before Raft is built, or while the member stops, are refused as unavailable. None is dropped
//!   silently.
//! - A member that has data never answers `hello` like an empty one.

use std::convert::Infallible;
use std::io;
use std::sync::{Arc, OnceLock};

use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use openraft::raft::SnapshotResponse;
use quorate_base::inbound::{GuardedPeers, has_greeted};
use quorate_base::net::open_files::{Caller, has_room};
use quorate_base::net::socket::pause_after;
use quorate_base::runtime::tasks::{Task, Tasks};
use quorate_base::tls::Tls;
use quorate_base::tls::socket::{Remote, Socket};
use quorate_proto::peer::peer_server::{Peer, PeerServer};
use quorate_proto::peer::{
    ClaimRequest, ClaimResponse, DigestsRequest, DigestsResponse, ForwardRequest, ForwardResponse, FoundRequest,
    FoundResponse, Frame, HelloRequest, HelloResponse, LogEnd,
};
use quorate_proto::{ClusterId, MemberId};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status, Streaming};

use crate::Consensus;
use crate::cluster::founding::{Acceptor, Starting};
use crate::data_dir::{DataDir, Mark};
use crate::leader_call::server;
use crate::leader_call::stream::LeaderStream;
use crate::log::codec::encode_vote;
use crate::peers::contact::Contacts;
use crate::peers::links::{
    BULK_PING_TIMEOUTS, CONNECTION_WINDOW_BYTES, Links, LocalMember, MESSAGE_BYTES_MAX, WINDOW_BYTES,
};
use crate::peers::recognition::{Lists, Recognition};
use crate::peers::snapshot_send::{DAMAGED, Received, SnapshotReceiver, invalid};
use crate::peers::{appends, rpc_codec as codec};
use crate::types::TypeConfig;

/// This many connections complete their TLS handshake at the same time. Others wait.
const HANDSHAKES_MAX: usize = 1_024;

/// Serves the peer port.
pub struct PeerService {
    local: Arc<LocalMember>,
    links: Arc<Links>,
    recognition: Recognition,
    leader_stream: Arc<LeaderStream>,
    receiver: Arc<SnapshotReceiver>,
    acceptor: Arc<Acceptor>,
    data_dir: Arc<DataDir>,
    tasks: Tasks,
    consensus: OnceLock<Consensus>,
}

impl PeerService {
    /// Answers only `found` until [`PeerService::open`].
    pub fn new(
        recognition: Recognition,
        leader_stream: Arc<LeaderStream>,
        receiver: Arc<SnapshotReceiver>,
        acceptor: Arc<Acceptor>,
        data_dir: Arc<DataDir>,
        tasks: Tasks,
    ) -> Self {
        let (local, links) = (recognition.links.local.clone(), recognition.links.clone());
        Self {
            local,
            links,
            recognition,
            leader_stream,
            receiver,
            acceptor,
            data_dir,
            tasks,
            consensus: OnceLock::new(),
        }
    }

    /// Accepts messages for Raft from now on.
    pub fn open(&self, consensus: Consensus) {
        self.links.proofs.open(&consensus);
        self.local.set_raft(consensus.raft().clone());
        // Only a second start of this member could call this again, and the lock of the data directory excludes that.
        let _ = self.consensus.set(consensus);
    }

    /// Serves until the member stops.
    pub async fn serve(self: Arc<Self>, listener: TcpListener, contacts: Arc<Contacts>) -> io::Result<()> {
        let (timing, tls) = (self.links.timing, self.links.tls.peers.clone());
        let tasks = self.tasks.clone();
        let service = PeerServer::from_arc(self)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        let serving = tonic::transport::Server::builder()
            .http2_keepalive_interval(Some(timing.election_max))
            .http2_keepalive_timeout(Some(timing.election_max * BULK_PING_TIMEOUTS))
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .add_service(GuardedPeers { service, arrived_bytes: contacts.progress.arrived_bytes.clone() })
            .serve_with_incoming_shutdown(incoming(listener, tls), tasks.stopped());
        serving.await.map_err(io::Error::other)
    }

    fn consensus(&self) -> Result<&Consensus, Status> {
        let consensus = self.consensus.get().filter(|_| !self.tasks.is_stopping());
        consensus.ok_or_else(|| {
            Status::unavailable(format!("member {} is not running (starting or stopping)", self.local.id))
        })
    }

    /// Why this member cannot say yet whether it has a cluster.
    fn starting(&self) -> Option<Starting> {
        if self.data_dir.has(Mark::Restored) && self.consensus.get().is_some() {
            return Some(Starting::Restored(self.restored_from()));
        }
        // Raft reports the members of its log only once it runs.
        let is_known =
            |consensus: &Consensus| consensus.last_log_id().is_none() || !consensus.status().members.is_empty();
        (!self.consensus.get().is_some_and(is_known)).then_some(Starting::Opening)
    }

    fn restored_from(&self) -> Option<i64> {
        Some(self.consensus.get()?.restore_note()?.from.get())
    }

    /// Checks a call for Raft, and takes it apart.
    async fn take<T: Send>(&self, request: Request<T>) -> Result<(MemberId, &Consensus, T), Status> {
        let remote = remote_of(&request);
        self.recognition.note_proof(&remote, request.metadata());
        self.recognition.check(&remote, Lists::OfAllMembers).await?;
        let from = self.local.check(request.metadata())?;
        Ok((from, self.consensus()?, request.into_inner()))
    }

    /// Verifies and installs a received snapshot. A separate task keeps the permit to the end, even if the caller
    /// disappears.
    async fn install(&self, consensus: Consensus, received: Received) -> Result<SnapshotResponse<TypeConfig>, Status> {
        let (answer, answered) = oneshot::channel();
        let install = async move {
            let Received { vote, snapshot, permit } = received;
            let response = match consensus.verify_received(&snapshot).await {
                Ok(()) => consensus.raft().install_full_snapshot(vote, snapshot).await.map_err(failed),
                Err(damage) => Err(Status::new(DAMAGED, damage)),
            };
            drop(permit);
            // If the sender is gone, it offers the snapshot again.
            let _ = answer.send(response);
            Ok::<(), Infallible>(())
        };
        self.tasks.spawn(Task::SnapshotInstall, &Handle::current(), install);
        answered.await.map_err(|_| failed("the member stops"))?
    }

    fn until_stopped<S>(&self, stream: S) -> impl Stream<Item = S::Item> + Send + 'static
    where
        S: Stream + Send + 'static,
    {
        let tasks = self.tasks.clone();
        stream.take_until(async move { tasks.stopped().await })
    }
}

#[tonic::async_trait]
impl Peer for PeerService {
    type AppendStream = BoxStream<'static, Result<Frame, Status>>;
    type ForwardStream = BoxStream<'static, Result<ForwardResponse, Status>>;

    async fn hello(&self, request: Request<HelloRequest>) -> Result<Response<HelloResponse>, Status> {
        if let Some(starting) = self.starting() {
            // A greeting needs no metadata. The check only notes a cluster that lists this address.
            let _ = self.local.check(request.metadata());
            return Err(starting.refusal());
        }
        let (remote, asker) = (remote_of(&request), request.into_inner());
        let is_believed = asker.lineage.is_some() && self.recognition.check(&remote, Lists::OfAllMembers).await.is_ok();
        let local = &self.local;
        let is_open = self.acceptor.is_open();
        let known = local.metrics().map(|metrics| metrics.membership_config);
        // A founder counts as empty until its cluster lists the names of the others, which they then claim.
        let known = known.filter(|known| !is_open || known.log_id().as_ref().is_some_and(|log_id| log_id.index > 0));
        let nodes = || known.iter().flat_map(|known| known.membership().nodes());
        let members: Vec<u64> = nodes().map(|(id, _)| *id).collect();
        let cluster = local.cluster().map_or(0, ClusterId::get);
        let consensus = self.consensus.get();
        let for_stranger = consensus.filter(|_| asker.cluster_id != cluster);
        if let Some(consensus) = for_stranger.filter(|_| is_believed) {
            consensus.note_caller(&asker);
        }
        let ages = consensus.filter(|_| asker.wants_revision_ages && asker.cluster_id == cluster);
        Ok(Response::new(HelloResponse {
            member_id: local.id.get(),
            cluster_id: cluster,
            name: local.name.clone(),
            client_address: local.client_address.clone(),
            initialised: !members.is_empty(),
            asker_removed: asker.cluster_id == cluster && local.was_removed(asker.member_id, asker.membership_index),
            members,
            asker_peer_address: nodes()
                .find(|(id, _)| **id == asker.member_id)
                .map(|(_, node)| node.peer_address.clone())
                .unwrap_or_default(),
            state_version_max: local.versions.max,
            state_version_unasked_max: Some(local.versions.unasked_max),
            founds_by_majority: is_open || cluster == 0,
            awaited: nodes().filter(|(_, node)| node.is_awaited()).map(|(_, node)| node.name.clone()).collect(),
            settings: consensus.map(|consensus| consensus.shared_settings().told()).unwrap_or_default(),
            restored_from: if asker.cluster_id == cluster { None } else { self.restored_from() },
            lineage: for_stranger.and_then(|consensus| consensus.lineage(cluster)?.told_to(asker.cluster_id)),
            log_end: consensus.map(|consensus| {
                consensus
                    .last_log_id()
                    .map_or_else(LogEnd::default, |last| LogEnd { term: last.leader_id.term, index: last.index })
            }),
            stands_aside: consensus.is_some_and(|consensus| consensus.condition().stands_aside),
            free_bytes: consensus.map(|consensus| consensus.disk().free_bytes()),
            now_unix_ms: Some(self.tasks.clock.machine_ms()),
            founds_secured: self.acceptor.founds_secured,
            bypasses_access_control: self.links.tls.bypasses_access_control(),
            revision_ages: ages.map(|consensus| consensus.ages().list()).unwrap_or_default(),
        }))
    }

    async fn found(&self, request: Request<FoundRequest>) -> Result<Response<FoundResponse>, Status> {
        self.recognition.check(&remote_of(&request), Lists::Own).await?;
        self.acceptor.found(request.get_ref()).map(Response::new)
    }

    async fn claim(&self, request: Request<ClaimRequest>) -> Result<Response<ClaimResponse>, Status> {
        let (remote, consensus, asked) = (remote_of(&request), self.consensus()?, request.into_inner());
        let cluster = self.local.cluster().filter(|_| !self.data_dir.has(Mark::Unsecured));
        let cluster = cluster.ok_or_else(|| Status::unavailable("it belongs to no cluster yet"))?;
        consensus.admit(&self.recognition, asked, &remote).await?;
        Ok(Response::new(ClaimResponse { cluster_id: cluster.get() }))
    }

    async fn vouch(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        self.recognition.check(&remote_of(&request), Lists::Own).await?;
        self.recognition.find(&request.into_inner().body, Lists::Own).await?;
        Ok(Response::new(Frame::default()))
    }

    async fn append(&self, request: Request<Streaming<Frame>>) -> Result<Response<Self::AppendStream>, Status> {
        let (from, consensus, frames) = self.take(request).await?;
        let answers = appends::serve(consensus, self.data_dir.clone(), from, self.until_stopped(frames));
        Ok(Response::new(self.until_stopped(answers).boxed()))
    }

    async fn vote(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let (_, consensus, frame) = self.take(request).await?;
        let own = consensus.raft().server_metrics().borrow().vote;
        let request = codec::decode_vote_request(frame.body, own).map_err(invalid)?;
        let response = consensus.raft().vote(request).await.map_err(failed)?;
        Ok(Response::new(Frame { body: codec::encode_vote_response(&response), vitals: None }))
    }

    async fn pre_vote(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let (_, consensus, frame) = self.take(request).await?;
        let own = consensus.raft().server_metrics().borrow().vote;
        let request = codec::decode_vote_request(frame.body, own).map_err(invalid)?;
        let mut response = consensus.raft().pre_vote(request).await.map_err(failed)?;
        // A full link loses heartbeats. The bytes that fill it show as well that the leader lives.
        let contacts = consensus.contacts();
        let is_receiving =
            contacts.progress.arrival_here().is_some_and(|at| at.elapsed() < self.links.timing.election_max);
        let is_connected = MemberId::new(own.leader_id.voted_for).is_some_and(|leader| contacts.is_open(leader));
        response.vote_granted &= !(is_receiving && is_connected);
        Ok(Response::new(Frame { body: codec::encode_vote_response(&response), vitals: None }))
    }

    async fn transfer_leader(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let (_, consensus, frame) = self.take(request).await?;
        let request = codec::decode_transfer(frame.body).map_err(invalid)?;
        let response = consensus.raft().handle_transfer_leader(request).await.map_err(failed)?;
        Ok(Response::new(Frame { body: codec::encode_transferred(&response), vitals: None }))
    }

    async fn snapshot_offer(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let (from, _, frame) = self.take(request).await?;
        let body = self.receiver.offer(from, frame.body).await?;
        Ok(Response::new(Frame { body, vitals: None }))
    }

    async fn snapshot_send(&self, request: Request<Streaming<Frame>>) -> Result<Response<Frame>, Status> {
        let (from, consensus, frames) = self.take(request).await?;
        let received = self.receiver.receive(from, frames).await?;
        tracing::info!(%from, meta = %received.snapshot.meta, "a snapshot has arrived");
        let response = self.install(consensus.clone(), received).await?;
        Ok(Response::new(Frame { body: encode_vote(&response.vote), vitals: None }))
    }

    async fn digests(&self, request: Request<DigestsRequest>) -> Result<Response<DigestsResponse>, Status> {
        let (_, consensus, DigestsRequest {}) = self.take(request).await?;
        consensus.store_digests().map(Response::new).map_err(|fault| Status::internal(fault.to_string()))
    }

    async fn report(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let (_, consensus, question) = self.take(request).await?;
        let body = match consensus.parts.reporter.get() {
            Some(report) => report(question.body).await,
            None => None,
        };
        body.map(|body| Response::new(Frame { body, vitals: None }))
            .ok_or_else(|| Status::unavailable("the member is starting, or busy"))
    }

    async fn probe(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let (_, consensus, check) = self.take(request).await?;
        let body = consensus.probe_here(check.body).await;
        body.map(|body| Response::new(Frame { body, vitals: None }))
            .ok_or_else(|| Status::unavailable("the check was not made"))
    }

    async fn forward(
        &self,
        request: Request<Streaming<ForwardRequest>>,
    ) -> Result<Response<Self::ForwardStream>, Status> {
        let (from, consensus, requests) = self.take(request).await?;
        let answers = server::serve(consensus.clone(), self.leader_stream.clone(), from, requests);
        Ok(Response::new(answers.boxed()))
    }
}

fn remote_of<T>(request: &Request<T>) -> Remote {
    request.extensions().get::<Remote>().cloned().unwrap_or_default()
}

/// Incoming connections. Errors are only logged, because tonic would stop serving, and that would end the member.
fn incoming(listener: TcpListener, tls: Tls) -> impl Stream<Item = io::Result<Socket>> {
    let take = async |accepted: io::Result<TcpStream>| match accepted {
        Ok(stream) if has_room(&stream, Caller::Member) => Some(stream),
        Ok(_) => {
            tracing::warn!("too many open files: a connection to the peer port is refused");
            None
        }
        Err(error) => {
            pause_after(&error, "a connection of a member").await;
            None
        }
    };
    let secure = move |stream: TcpStream| {
        let tls = tls.clone();
        async move { if has_greeted(&stream).await { tls.accept(stream).await } else { None } }
    };
    let accepted = TcpIncoming::from(listener).with_nodelay(Some(true)).filter_map(take);
    accepted.map(secure).buffer_unordered(HANDSHAKES_MAX).filter_map(std::future::ready).map(Ok)
}

fn failed(error: impl std::fmt::Display) -> Status {
    Status::unavailable(error.to_string())
}
