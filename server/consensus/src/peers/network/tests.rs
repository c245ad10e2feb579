//! The stream of appends against a peer that answers, is slow or silent, refuses, or disappears.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};

use openraft::raft::AppendError;
use parking_lot::Mutex;
use quorate_base::config::Timing;
use quorate_base::tls::MemberTls;
use quorate_proto::peer::peer_server::{Peer, PeerServer};
use quorate_proto::peer::{
    ClaimRequest, ClaimResponse, DigestsRequest, DigestsResponse, ForwardRequest, ForwardResponse, FoundRequest,
    FoundResponse, HelloRequest, HelloResponse,
};
use quorate_proto::{ClusterId, MemberId};
use tokio::net::TcpListener;
use tonic::transport::server::TcpIncoming;

use super::*;
use crate::peers::links::{LocalMember, removal};
use crate::types::{Entry, EntryPayload, Membership, log_id};

/// How the peer treats appends.
#[derive(Debug, Clone, Copy)]
enum Manner {
    Answers,
    /// Answers once this many have arrived.
    Collects(usize),
    /// Never answers.
    Silent,
    Conflicts,
    /// Ends the stream after one answer.
    Leaves,
    Removed,
}

struct FakePeer {
    manner: Arc<Mutex<Manner>>,
    streams: Arc<AtomicUsize>,
    callers: Callers,
}

/// The address from which each stream was opened.
type Callers = Arc<Mutex<Vec<Option<std::net::SocketAddr>>>>;

struct Test {
    network: PeerNetwork,
    manner: Arc<Mutex<Manner>>,
    streams: Arc<AtomicUsize>,
    callers: Callers,
    contacts: Arc<Contacts>,
}

async fn test(manner: Manner) -> Test {
    let (manner, streams) = (Arc::new(Mutex::new(manner)), Arc::new(AtomicUsize::new(0)));
    let callers = Callers::default();
    let fake = FakePeer { manner: manner.clone(), streams: streams.clone(), callers: callers.clone() };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let server = tonic::transport::Server::builder().add_service(PeerServer::new(fake));
    tokio::spawn(server.serve_with_incoming(TcpIncoming::from(listener)));
    let local = LocalMember::new(MemberId::new(1).unwrap(), "one".into(), String::new(), ClusterId::new(7));
    let links = Arc::new(Links::new(Arc::new(local), Timing::default(), MemberTls::default()));
    let contacts = Arc::<Contacts>::default();
    let factory = NetworkFactory { links, contacts: contacts.clone(), tasks: Tasks::default() };
    let node = Node { name: "two".into(), peer_address: address, ..Node::default() };
    let network = factory.network(2, &node, Purpose::Append);
    Test { network, manner, streams, callers, contacts }
}

fn append(index: u64) -> AppendEntriesRequest<TypeConfig> {
    let vote = Vote::new(1, 1);
    AppendEntriesRequest { vote, prev_log_id: Some(log_id(1, index)), entries: vec![], leader_commit: None }
}

fn option() -> RPCOption {
    RPCOption::new(Duration::from_millis(75))
}

impl Test {
    async fn call(&mut self, indexes: std::ops::Range<u64>) -> Vec<AppendAnswer> {
        let input = futures::stream::iter(indexes.map(append));
        match self.network.stream_append(input, option()).await {
            Ok(answers) => answers.collect().await,
            Err(error) => vec![Err(error)],
        }
    }

    fn streams(&self) -> usize {
        self.streams.load(Ordering::SeqCst)
    }
}

fn indexes(answers: Vec<AppendAnswer>) -> Vec<u64> {
    answers.into_iter().map(|answer| answer.unwrap().unwrap().unwrap().index).collect()
}

#[tokio::test]
async fn calls_share_a_stream_and_answers_are_in_order() {
    let mut test = test(Manner::Answers).await;
    for round in 0..5 {
        assert_eq!(indexes(test.call(round..round + 3).await), (round..round + 3).collect::<Vec<_>>());
    }
    assert_eq!(test.streams(), 1);
    // One request, one answer, then the end.
    let answer = test.network.append_entries(append(9), option()).await.unwrap();
    assert!(answer.is_ok());
    test.call(0..1).await;
    assert_eq!(test.streams(), 1);
}

/// openraft lets an answer count for every request that was sent before it arrived. So a leader that had been paused
/// took old answers as proof that it still led, and its reads missed acknowledged writes.
#[tokio::test]
async fn an_answer_counts_from_when_its_own_request_was_sent() {
    let mut test = test(Manner::Collects(2)).await;
    let between = Arc::new(Mutex::new(None));
    let noted = between.clone();
    let input = futures::stream::iter(0..2).map(move |index| {
        if index == 1 {
            *noted.lock() = Some(Instant::now());
        }
        append(index)
    });
    let nodes: BTreeMap<u64, Node> = [1, 2].map(|id| (id, Node::default())).into();
    let membership = Membership::new(vec![[1, 2].into()], nodes).unwrap();
    let contacts = test.contacts.clone();
    let answered = || contacts.quorum_answered(1, &membership);
    let mut answers = test.network.stream_append(input, option()).await.unwrap();
    answers.next().await.unwrap().unwrap().unwrap();
    assert!(answered().is_some() && answered() <= *between.lock());
    answers.next().await.unwrap().unwrap().unwrap();
    assert!(answered() >= *between.lock());
    drop(answers);

    let before = answered();
    *test.manner.lock() = Manner::Conflicts;
    test.network.kept = None;
    test.call(0..1).await;
    assert_eq!(answered(), before, "a refusal proves nothing");
}

/// openraft waits after a failure where the network asks for the first request. The stream used to open before that. So
/// an address that refused was tried thousands of times a second, until its member was back or removed.
#[tokio::test]
async fn nothing_is_opened_before_there_is_a_request() {
    let mut test = test(Manner::Answers).await;
    let (streams, opened) = (test.streams.clone(), Arc::new(AtomicUsize::new(usize::MAX)));
    let seen = opened.clone();
    let asked = async move {
        seen.store(streams.load(Ordering::SeqCst), Ordering::SeqCst);
        append(4)
    };
    let input = futures::stream::once(asked).boxed();
    let answers = test.network.stream_append(input, option()).await.unwrap();
    assert_eq!(indexes(answers.collect().await), [4]);
    assert_eq!((opened.load(Ordering::SeqCst), test.streams()), (0, 1));
    test.network.kept = None;
    assert!(test.call(0..0).await.is_empty());
    assert_eq!(test.streams(), 1);
}

#[tokio::test]
async fn requests_go_out_while_earlier_ones_are_unanswered() {
    let mut test = test(Manner::Collects(IN_FLIGHT_MAX)).await;
    let all = 3 * IN_FLIGHT_MAX as u64;
    assert_eq!(indexes(test.call(0..all).await), (0..all).collect::<Vec<_>>());
}

/// Otherwise a lock waiter at that follower would hear late that it holds, which would delay its release.
#[tokio::test]
async fn a_follower_with_readers_gets_every_notice_at_once() {
    let mut test = test(Manner::Answers).await;
    test.call(0..1).await;
    let stream = test.network.kept.take().unwrap();
    let (network, sent, notices) = (&mut test.network, VecDeque::new(), CommitNotices::default());
    let mut call =
        AppendCall { network, stream, input: Some(()), notices, sent, progressed: None, answer_ttl: ANSWER_TTL_MIN };
    let notice = || AppendEntriesRequest { leader_commit: Some(log_id(1, 2)), entries: Vec::new(), ..append(2) };
    let entries = vec![Entry { log_id: log_id(1, 3), payload: EntryPayload::Blank }];
    let mut holds_a_notice = || {
        (0..20).any(|_| {
            call.pace(AppendEntriesRequest { entries: entries.clone(), ..notice() });
            call.pace(notice()).is_none()
        })
    };
    tokio::time::pause();
    test.contacts.asked_for_barrier(2);
    assert!(!holds_a_notice());
    tokio::time::advance(Duration::from_millis(300)).await;
    assert!(holds_a_notice(), "its readers are gone");
}

/// Pods came back with each other's addresses. The connection to the wrong one was kept, and the name never resolved again.
#[tokio::test]
async fn a_refusal_ends_the_use_of_its_connection() {
    let mut test = test(Manner::Answers).await;
    for manner in [Manner::Answers, Manner::Answers, Manner::Removed, Manner::Answers] {
        *test.manner.lock() = manner;
        test.network.kept = None;
        test.call(0..1).await;
    }
    let callers = test.callers.lock();
    assert_eq!(callers.windows(2).map(|two| two[0] == two[1]).collect::<Vec<_>>(), [true, true, false]);
}

#[tokio::test]
async fn a_call_that_is_given_up_leaves_no_answers_to_the_next() {
    let mut test = test(Manner::Silent).await;
    let gave_up = tokio::time::timeout(Duration::from_millis(50), test.call(0..1)).await;
    assert!(gave_up.is_err());
    *test.manner.lock() = Manner::Answers;
    assert_eq!(indexes(test.call(5..6).await), [5]);
    assert_eq!(test.streams(), 2);
}

#[tokio::test]
async fn a_lost_answer_does_not_wedge_the_follower() {
    let mut test = test(Manner::Silent).await;
    let began = Instant::now();
    let answers = tokio::time::timeout(Duration::from_mins(1), test.call(0..2)).await.expect("the call ends");
    assert!(matches!(answers[..], [Err(RPCError::Network(_))]), "{answers:?}");
    assert!(began.elapsed() >= ANSWER_TTL_MIN, "{:?}", began.elapsed());
    *test.manner.lock() = Manner::Answers;
    assert_eq!(indexes(test.call(0..2).await), [0, 1]);
}

#[tokio::test]
async fn a_conflict_ends_the_call_and_the_stream() {
    let mut test = test(Manner::Conflicts).await;
    let answers = test.call(4..9).await;
    assert!(
        matches!(&answers[..], [Ok(Err(AppendError::Conflict { log_id: at, .. }))] if at.index == 4),
        "{answers:?}"
    );
    *test.manner.lock() = Manner::Answers;
    assert_eq!(indexes(test.call(2..4).await), [2, 3]);
    assert_eq!(test.streams(), 2);
}

#[tokio::test]
async fn a_stream_that_ends_is_an_error_that_is_tried_again_at_once() {
    let mut test = test(Manner::Leaves).await;
    let answers = test.call(0..3).await;
    assert!(matches!(answers[..], [Ok(Ok(_)), Err(RPCError::Network(_))]), "{answers:?}");
}

#[tokio::test]
async fn a_kept_stream_that_has_ended_since_is_replaced_before_a_request_is_lost_to_it() {
    let mut test = test(Manner::Leaves).await;
    assert_eq!(indexes(test.call(0..1).await), [0]);
    let kept = test.network.kept.as_mut().unwrap();
    assert!(kept.answers.message().await.unwrap().is_none(), "the other side has left");
    *test.manner.lock() = Manner::Answers;
    assert_eq!(indexes(test.call(1..2).await), [1]);
    assert_eq!(test.streams(), 2);
}

#[tokio::test]
async fn an_absent_peer_is_an_error_with_a_pause_and_never_a_vote() {
    let mut test = test(Manner::Answers).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    test.network.address = listener.local_addr().unwrap().to_string();
    drop(listener);
    assert!(matches!(test.call(0..1).await[..], [Err(RPCError::Unreachable(_))]));
    let vote = VoteRequest::new(Vote::new(2, 1), None);
    assert!(matches!(test.network.pre_vote(vote.clone(), option()).await, Err(RPCError::Unreachable(_))));
    assert!(matches!(test.network.vote(vote, option()).await, Err(RPCError::Unreachable(_))));
}

#[tokio::test]
async fn any_refusal_informs_a_removed_member() {
    let mut test = test(Manner::Removed).await;
    let removed = test.network.links.local.removed();
    assert!(matches!(test.call(0..1).await[..], [Err(RPCError::Unreachable(_))]));
    assert!(*removed.borrow());
}

#[tonic::async_trait]
impl Peer for FakePeer {
    type AppendStream = BoxStream<'static, Result<Frame, Status>>;
    type ForwardStream = BoxStream<'static, Result<ForwardResponse, Status>>;

    async fn append(&self, request: Request<Streaming<Frame>>) -> Result<Response<Self::AppendStream>, Status> {
        self.streams.fetch_add(1, Ordering::SeqCst);
        self.callers.lock().push(request.remote_addr());
        let manner = *self.manner.lock();
        if let Manner::Removed = manner {
            return Err(removal(MemberId::new(1).unwrap()));
        }
        let frames = request.into_inner();
        let answers =
            futures::stream::unfold((frames, VecDeque::new(), false), move |(mut frames, mut due, ended)| async move {
                let wanted = if let Manner::Collects(wanted) = manner { wanted } else { 1 };
                if ended {
                    return None;
                }
                if due.is_empty() {
                    while due.len() < wanted {
                        let request = codec::decode_append(frames.message().await.ok()??.body).unwrap();
                        due.push_back(request.prev_log_id);
                    }
                }
                let at: Option<crate::types::LogId> = due.pop_front()?;
                let answer = match manner {
                    Manner::Silent => std::future::pending().await,
                    Manner::Conflicts => Err(AppendError::Conflict { log_id: at.unwrap(), hint: None }),
                    _ => Ok(at),
                };
                let ended = matches!(manner, Manner::Conflicts | Manner::Leaves);
                Some((Ok(Frame { body: codec::encode_appended(&answer), vitals: None }), (frames, due, ended)))
            });
        Ok(Response::new(answers.boxed()))
    }

    async fn hello(&self, _: Request<HelloRequest>) -> Result<Response<HelloResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn found(&self, _: Request<FoundRequest>) -> Result<Response<FoundResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn claim(&self, _: Request<ClaimRequest>) -> Result<Response<ClaimResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn vouch(&self, _: Request<Frame>) -> Result<Response<Frame>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn vote(&self, _: Request<Frame>) -> Result<Response<Frame>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn pre_vote(&self, _: Request<Frame>) -> Result<Response<Frame>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn transfer_leader(&self, _: Request<Frame>) -> Result<Response<Frame>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn snapshot_offer(&self, _: Request<Frame>) -> Result<Response<Frame>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn snapshot_send(&self, _: Request<Streaming<Frame>>) -> Result<Response<Frame>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn digests(&self, _: Request<DigestsRequest>) -> Result<Response<DigestsResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn probe(&self, _: Request<Frame>) -> Result<Response<Frame>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn report(&self, _: Request<Frame>) -> Result<Response<Frame>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn forward(&self, _: Request<Streaming<ForwardRequest>>) -> Result<Response<Self::ForwardStream>, Status> {
        Err(Status::unimplemented(""))
    }
}
