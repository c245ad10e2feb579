//! How Raft calls another member: appends on a stream that stays open, votes, leadership transfers and snapshots.
//!
//! Invariants:
//! - Each append gets one answer, in the order of the requests. A call ends when its input has ended and all answers
//!   are in.
//! - The stream is kept for the next call only if nothing is in flight and no error occurred. It is reused only if it
//!   is still open.
//! - An answer is recorded with the time when its own request was sent. Read barriers rely on that.
//! - Every answer has a deadline. Otherwise one lost answer would stop replication to the follower for good.
//!   It counts time without progress: an earlier answer, or bytes that arrive at the follower, start it again.
//! - A stream opens only when there is a request to send, because openraft applies its back-off before the first
//!   request.
//! - A pre-vote without an answer is an error, never a grant.
//! - Heartbeats and read barriers have their own stream, so no large append delays them: see
//!   `heartbeats.rs`.

use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::{BoxFuture, OptionFuture};
use futures::stream::BoxStream;
use futures::{FutureExt as _, Stream, StreamExt};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use openraft::{OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use quorate_base::runtime::due;
use quorate_base::runtime::tasks::Tasks;
use quorate_base::telemetry::metrics::PeerMetrics;
use quorate_proto::peer::Frame;
use quorate_proto::peer::peer_client::PeerClient;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status, Streaming};

use crate::peers::commit_notice::CommitNotices;
use crate::peers::contact::Contacts;
use crate::peers::heartbeats::Heartbeats;
use crate::peers::links::{Links, Purpose, note_damage};
use crate::peers::{rpc_codec as codec, snapshot_send};
use crate::propose::rounds;
use crate::store::snapshotter::PurgeMark;
use crate::types::{Node, Snapshot, SnapshotDir, TypeConfig, Vote, is_observer};

type RpcError = RPCError<TypeConfig>;
type AppendAnswer = Result<AppendResult<TypeConfig>, RpcError>;

/// Appends in flight to one follower: an entry and a commit notice for each round. The queue before the socket has the
/// same length.
const IN_FLIGHT_MAX: usize = 2 * rounds::WEIGHT_MAX;
/// No further append is sent while this many bytes have no answer. The proposer has the same bound.
const IN_FLIGHT_BYTES_MAX: usize = 8 << 20;
/// Shortest deadline of the answer to an append or a heartbeat: under load, the follower's disk sync takes long.
const ANSWER_TTL_MIN: Duration = Duration::from_secs(2);

/// Entries of an append. Large entries are fewer: see `REPLICATE_BYTES_MAX`.
pub const ENTRIES_MAX: usize = 64;

/// Shortest deadline of a leadership transfer: the receiver first flushes its log.
const TRANSFER_TTL_MIN: Duration = Duration::from_secs(1);

/// Gives Raft a [`PeerNetwork`] for each member and purpose.
pub struct NetworkFactory {
    pub links: Arc<Links>,
    /// Records which followers answer.
    pub contacts: Arc<Contacts>,
    pub tasks: Tasks,
}

/// Raft's connection to one other member, for one purpose.
pub struct PeerNetwork {
    links: Arc<Links>,
    target: u64,
    address: String,
    purpose: Purpose,
    contacts: Arc<Contacts>,
    metrics: PeerMetrics,
    kept: Option<AppendStream>,
    /// Set if Raft sends heartbeats here. They have a task with another `PeerNetwork`.
    heartbeats: Option<Heartbeats>,
}

struct AppendStream {
    requests: mpsc::Sender<Frame>,
    answers: Streaming<Frame>,
}

impl AppendStream {
    /// The stream, unless it has ended since the last call. Otherwise the next request would be lost.
    fn standing(mut self) -> Option<Self> {
        // Nothing is in flight, so anything that can be read now is the end.
        self.answers.message().now_or_never().is_none().then_some(self)
    }
}

impl NetworkFactory {
    fn network(&self, target: u64, node: &Node, purpose: Purpose) -> PeerNetwork {
        let (links, contacts, address) = (self.links.clone(), self.contacts.clone(), node.peer_address.clone());
        let metrics = self.tasks.metrics.peer(target);
        PeerNetwork { links, target, address, purpose, contacts, metrics, kept: None, heartbeats: None }
    }
}

impl RaftNetworkFactory<TypeConfig> for NetworkFactory {
    type Network = PeerNetwork;

    async fn new_client(&mut self, target: u64, node: &Node) -> PeerNetwork {
        self.network(target, node, Purpose::Append)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &Node) -> PeerNetwork {
        let network = || self.network(target, node, Purpose::Heartbeat);
        let local = self.links.local.clone();
        let is_observer = move || {
            let metrics = local.raft().map(openraft::Raft::server_metrics);
            metrics.is_some_and(|metrics| is_observer(metrics.borrow().membership_config.membership(), target))
        };
        let heartbeats = Heartbeats::start(network(), self.links.timing.heartbeat, is_observer, &self.tasks);
        PeerNetwork { heartbeats: Some(heartbeats), ..network() }
    }

    async fn new_snapshot_client(&mut self, target: u64, node: &Node) -> PeerNetwork {
        self.network(target, node, Purpose::Snapshot)
    }
}

impl RaftNetworkV2<TypeConfig> for PeerNetwork {
    type SnapshotData = SnapshotDir;

    async fn append_entries(&mut self, rpc: AppendEntriesRequest<TypeConfig>, option: RPCOption) -> AppendAnswer {
        let input = futures::stream::iter([rpc]);
        let mut answers = self.stream_append(input, option).await?;
        let answer = answers.next().await.ok_or_else(|| network("the stream of appends ended without an answer"))?;
        // Reading the end of the answers keeps the stream for the next call.
        answers.next().await;
        answer
    }

    fn stream_append<S>(
        &mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'_, Result<BoxStream<'_, AppendAnswer>, RpcError>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            if let Some(heartbeats) = &self.heartbeats {
                return Ok(heartbeats.send(input).await);
            }
            let answer_ttl = option.soft_ttl().max(ANSWER_TTL_MIN);
            // Ask for the first request before opening a stream: openraft applies its back-off there. Otherwise an
            // address that refuses connections would be tried again without a pause.
            let mark = match self.links.local.raft() {
                Some(raft) if self.purpose == Purpose::Append => raft.extension::<PurgeMark>(),
                _ => PurgeMark::default(),
            };
            let needs_snapshot = Arc::new(AtomicBool::new(false));
            let noted = needs_snapshot.clone();
            let input = input.take_while(move |request| {
                noted.store(mark.is_after(request.prev_log_id.as_ref()), Ordering::Relaxed);
                std::future::ready(!noted.load(Ordering::Relaxed))
            });
            let mut input = input.peekable();
            if Pin::new(&mut input).peek().await.is_none() {
                // After an error, openraft checks again what this follower needs.
                if needs_snapshot.load(Ordering::Relaxed) {
                    return Err(unreachable("its next entries are being purged; it gets a snapshot"));
                }
                return Ok(futures::stream::empty().boxed());
            }
            let stream = match self.kept.take().and_then(AppendStream::standing) {
                Some(stream) => stream,
                None => self.open().await?,
            };
            let (input, sent, notices) = (Some(input), VecDeque::new(), CommitNotices::default());
            let call = AppendCall { network: self, stream, input, notices, sent, progressed: None, answer_ttl };
            Ok(futures::stream::unfold(Some(Box::new(call)), next_answer).boxed())
        })
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let request = Frame { body: codec::encode_vote_request(&rpc), vitals: None };
        let answer = self
            .call(Purpose::Heartbeat, request, option.hard_ttl(), async |mut peer, request| peer.vote(request).await);
        codec::decode_vote_response(answer.await?.body).map_err(unreachable)
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let request = Frame { body: codec::encode_vote_request(&rpc), vitals: None };
        let answer = self.call(Purpose::Heartbeat, request, option.hard_ttl(), async |mut peer, request| {
            peer.pre_vote(request).await
        });
        let answer = answer.await.inspect_err(|failure| {
            // This may be why there is no quorum. The log drops repeated lines.
            tracing::warn!(member = format!("{:016x}", self.target), %failure, "a member does not answer");
        });
        codec::decode_vote_response(answer?.body).map_err(unreachable)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        self.contacts.catch_ups.begin(self.target, &snapshot);
        let target = (self.target, self.address.as_str());
        let sent = snapshot_send::send(&self.links, target, vote, snapshot, option.hard_ttl());
        tokio::select! {
            sent = sent => match sent {
                Ok(vote) => Ok(SnapshotResponse::new(vote)),
                // Any failure is reported as unreachable, so that Raft backs off. A storage error would end the leader.
                Err(error) => Err(StreamingError::Unreachable(Unreachable::from_string(error))),
            },
            closed = cancel => Err(StreamingError::Closed(closed)),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        // The receiver first flushes its log. If this call gave up earlier, the receiver would drop the request.
        let ttl = option.hard_ttl().max(TRANSFER_TTL_MIN);
        let request = Frame { body: codec::encode_transfer(&request), vitals: None };
        let answer =
            self.call(Purpose::Heartbeat, request, ttl, async |mut peer, request| peer.transfer_leader(request).await);
        codec::decode_transferred(answer.await?.body).map_err(unreachable)
    }

    fn backoff(&self) -> Option<Backoff> {
        // A refused connection costs little, and a member that is back should soon hear from its leader.
        Some(Backoff::new([50, 100].into_iter().chain(std::iter::repeat(200)).map(Duration::from_millis)))
    }
}

impl PeerNetwork {
    async fn call<Q, A>(
        &self,
        purpose: Purpose,
        message: Q,
        ttl: Duration,
        call: impl AsyncFnOnce(PeerClient<Channel>, Request<Q>) -> Result<Response<A>, Status>,
    ) -> Result<A, RpcError> {
        let answer = self.links.call((self.target, &self.address), purpose, message, call);
        match tokio::time::timeout(ttl, answer).await {
            Ok(answer) => answer.map_err(unreachable),
            Err(_) => Err(unreachable(format!("no answer within {} ms", ttl.as_millis()))),
        }
    }

    async fn open(&self) -> Result<AppendStream, RpcError> {
        let (requests, queue) = mpsc::channel(IN_FLIGHT_MAX);
        let ttl = self.links.timing.election_max;
        let answers = self
            .call(self.purpose, ReceiverStream::new(queue), ttl, async |mut peer, request| peer.append(request).await)
            .await;
        if self.purpose == Purpose::Heartbeat {
            self.links.note_heartbeats(self.target, answers.as_ref().err().map(|error| error as _));
        }
        Ok(AppendStream { requests, answers: answers.inspect_err(|_| self.metrics.failures.inc())? })
    }
}

/// One call of `stream_append`, in progress.
struct AppendCall<'s, S> {
    network: &'s mut PeerNetwork,
    stream: AppendStream,
    /// `None` once the input has ended.
    input: Option<S>,
    notices: CommitNotices,
    /// The sending time and the bytes of each request that has no answer yet.
    sent: VecDeque<(Instant, usize)>,
    /// When the last answer came.
    progressed: Option<Instant>,
    answer_ttl: Duration,
}

/// The next answer. Also gives the call back, unless it is over. The box saves copies of it.
async fn next_answer<S>(call: Option<Box<AppendCall<'_, S>>>) -> Option<(AppendAnswer, Option<Box<AppendCall<'_, S>>>)>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin,
{
    let mut call = call?;
    while call.input.is_some() || !call.sent.is_empty() {
        let (late, bytes) = (call.deadline(), call.sent.iter().map(|(_, bytes)| bytes).sum::<usize>());
        let notice = call.notices.due();
        let request = OptionFuture::from(call.input.as_mut().map(StreamExt::next));
        let request = tokio::select! {
            biased;
            answer = call.stream.answers.message() => {
                let answer = call.answer(answer);
                let goes_on = matches!(answer, Ok(Ok(_)));
                return Some((answer, goes_on.then_some(call)));
            }
            Some(request) = request, if call.sent.len() < IN_FLIGHT_MAX && bytes < IN_FLIGHT_BYTES_MAX => {
                if let Some(request) = request {
                    call.pace(request)
                } else {
                    call.input = None;
                    call.notices.release()
                }
            }
            () = due::at(notice) => call.notices.release(),
            () = due::at(late) => {
                if call.deadline() > late {
                    continue;
                }
                // TCP may wait long before it repeats the lost packets of this connection.
                call.network.links.forget(call.network.target, call.network.purpose);
                let error = network(format!("no answer to an append within {} ms", call.answer_ttl.as_millis()));
                return Some((Err(error), None));
            }
        };
        if let Some(request) = request
            && let Err(error) = call.send(&request)
        {
            return Some((Err(error), None));
        }
    }
    call.network.kept = Some(call.stream);
    None
}

impl<S> AppendCall<'_, S> {
    fn deadline(&self) -> Option<Instant> {
        let PeerNetwork { contacts, target, purpose, .. } = &*self.network;
        let arrival = contacts.progress.arrival_at(*target).filter(|_| *purpose == Purpose::Append);
        Some(self.progressed.max(arrival).max(Some(self.sent.front()?.0))? + self.answer_ttl)
    }

    /// Returns what to send now. A follower with readers gets everything at once.
    fn pace(&mut self, request: AppendEntriesRequest<TypeConfig>) -> Option<AppendEntriesRequest<TypeConfig>> {
        self.notices.next(request, !self.network.contacts.has_readers(self.network.target))
    }

    fn send(&mut self, request: &AppendEntriesRequest<TypeConfig>) -> Result<(), RpcError> {
        let vitals = (self.network.purpose == Purpose::Heartbeat).then(|| self.network.contacts.progress.own());
        let frame = Frame { body: codec::encode_append(request), vitals };
        let (now, bytes) = (Instant::now(), frame.body.len());
        self.network.metrics.sent_bytes.inc_by(bytes as u64);
        // The queue is as long as the number of appends in flight, so it is full only when the stream is dead.
        self.stream.requests.try_send(frame).map_err(|_| network("the stream of appends has ended"))?;
        self.sent.push_back((now, bytes));
        Ok(())
    }

    fn answer(&mut self, answer: Result<Option<Frame>, Status>) -> AppendAnswer {
        match answer {
            Ok(Some(frame)) => {
                let Some((sent, _)) = self.sent.pop_front() else { return Err(network("an answer to no append")) };
                self.progressed = Some(Instant::now());
                if let Some(vitals) = frame.vitals {
                    self.network.contacts.progress.note(self.network.target, vitals);
                }
                // When the two programs do not understand each other, an immediate retry cannot help.
                let answer = codec::decode_appended(frame.body).map_err(unreachable)?;
                if self.network.purpose == Purpose::Heartbeat {
                    self.network.metrics.round_trip_seconds.observe(sent.elapsed().as_secs_f64());
                }
                if answer.is_ok() {
                    self.network.contacts.answered(self.network.target, sent);
                }
                Ok(answer)
            }
            Ok(None) => Err(network("the other side ended the stream of appends")),
            Err(status) => {
                self.network.links.local.note_refusal(&status);
                note_damage(self.network.target, &status);
                match status.code() {
                    Code::InvalidArgument => Err(unreachable(status.message())),
                    _ => Err(network(status.message())),
                }
            }
        }
    }
}

/// openraft tries again at once after this error.
fn network(what: impl ToString) -> RpcError {
    RPCError::Network(NetworkError::from_string(what))
}

/// openraft backs off after this error.
fn unreachable(what: impl ToString) -> RpcError {
    RPCError::Unreachable(Unreachable::from_string(what))
}

#[cfg(test)]
mod tests;
