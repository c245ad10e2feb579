//! A follower's end of one stream of calls to the leader. The stream opens as soon as a leader is known.
//!
//! Invariants:
//! - A call is sent at once, without waiting for earlier ones. Answers come in any order, with the tag of their call.
//! - At most [`UNANSWERED_MAX`] calls of a party wait for answers, and a bounded number of its bytes waits to be sent.
//!   Its further calls are refused as overload.
//! - When the stream ends, each unanswered call fails with `LeaderCall::happened_if_unanswered`. A call that was never
//!   sent did not happen. The caller decides whether to ask the next leader.
//! - When another member leads, no more calls go to the old stream. It is read a little longer, because the old leader
//!   may still answer.
//! - The leader answers each call by its deadline. A stream that stays silent beyond that is given up: after a changed
//!   byte, one side may wait for the end of a message that was never sent.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use openraft::metrics::RaftServerMetrics;
use parking_lot::Mutex;
use quorate_base::error::ConsensusError;
use quorate_base::runtime::latest;
use quorate_base::runtime::tasks::{Task, Tasks};
use quorate_proto::MemberId;
use quorate_proto::peer::forward_request::Request;
use quorate_proto::peer::{ForwardRequest, ForwardResponse};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tonic::Streaming;

use super::codec::{decode_answer, encode_call};
use super::join::{JoinedWrites, QueuedCall, WriteKind};
use super::{LeaderAnswer, LeaderCall};
use crate::apply::applier::Raft;
use crate::bounded_queue::{QueueSender, bounded_queue};
use crate::errors::no_quorum;
use crate::peers::leader_end::StreamEnd;
use crate::peers::links::{Links, Purpose};
use crate::shares::{Party, Shares};
use crate::store::disk_space::DiskSpace;
use crate::types::TypeConfig;

/// Calls of one party that wait for the leader's answer.
pub const UNANSWERED_MAX: usize = 16 * 1024;
/// Pause between two attempts to reach the leader. It doubles from the first value to the second.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(200);
/// How often the leader gets a report of this member's free disk space.
const REPORT_INTERVAL: Duration = Duration::from_millis(100);
/// The stream may be silent for this long after an answer was due.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// On a thin link, a call of this size may delay all later ones until its own deadline.
const LARGE_BYTES: usize = 16 << 10;
/// Attempts to connect that fail for this long are an alarm. A dead leader is replaced earlier.
const FAILING_MAX: Duration = Duration::from_secs(5);

pub(super) struct CallLane {
    calls: Mutex<Calls>,
    /// Counts the calls whose callers wait for an answer.
    waiting: Mutex<Shares>,
    /// Changes whenever a stream opens, ends or cannot be opened.
    changed: latest::Sender<()>,
    /// The last stream that ended although no other leader was known.
    pub ends: latest::Sender<Option<StreamEnd>>,
    links: Arc<Links>,
    purpose: Purpose,
}

#[derive(Default)]
struct Calls {
    /// The leader's id and the way to it, while a stream is open.
    open: Option<(u64, QueueSender<QueuedCall>)>,
    open_since: Option<Instant>,
    last_loss: Option<Instant>,
    /// Number of the newest stream.
    stream: u64,
    /// Why no stream is open.
    reason: String,
    /// The leader to which no stream opens, and the time of the first attempt.
    failing: Option<(u64, Instant)>,
    /// The earliest deadline of the calls since the last answer.
    answer_due: Option<Instant>,
    /// The latest deadline of a large call.
    large_due: Option<Instant>,
    next_tag: u64,
    unanswered: HashMap<u64, Unanswered>,
}

struct Unanswered {
    stream: u64,
    answer: oneshot::Sender<Result<LeaderAnswer, ConsensusError>>,
}

struct LaneAnswers {
    stream: Streaming<ForwardResponse>,
    joined: Arc<JoinedWrites>,
}

/// A call that was sent. Dropping it gives up on the answer.
struct SentCall<'a> {
    calls: &'a Mutex<Calls>,
    waiting: &'a Mutex<Shares>,
    party: Party,
    tag: u64,
    answer: oneshot::Receiver<Result<LeaderAnswer, ConsensusError>>,
}

impl Drop for SentCall<'_> {
    fn drop(&mut self) {
        self.calls.lock().unanswered.remove(&self.tag);
        self.waiting.lock().give_back(self.party, 1);
    }
}

impl CallLane {
    /// No stream is open until [`CallLane::run`] has found a leader.
    pub fn new(links: Arc<Links>, purpose: Purpose) -> Self {
        let calls = Mutex::new(Calls { reason: "no leader is known".to_owned(), ..Calls::default() });
        let (changed, ends) = (latest::Sender::new(()), latest::Sender::new(None));
        Self { calls, waiting: Mutex::new(Shares::new(UNANSWERED_MAX)), changed, ends, links, purpose }
    }

    pub async fn ask(
        &self,
        leader: MemberId,
        call: LeaderCall,
        deadline: Instant,
    ) -> Result<LeaderAnswer, ConsensusError> {
        let happened = call.happened_if_unanswered();
        let mut sent = self.send(leader, &call, deadline).await?;
        match tokio::time::timeout_at(deadline, &mut sent.answer).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(_)) => {
                let reason = "the connection to the leader broke before it answered".to_owned();
                Err(ConsensusError::NoQuorum { reason, happened })
            }
            Err(_) => Err(ConsensusError::Deadline { waiting_for: "the leader to answer", happened }),
        }
    }

    /// Why no stream opens, if that has lasted for seconds.
    pub fn lasting_failure(&self) -> Option<String> {
        let calls = self.calls.lock();
        calls.failing.filter(|(_, since)| since.elapsed() > FAILING_MAX).map(|_| calls.reason.clone())
    }

    pub fn open_since(&self) -> Option<Instant> {
        self.calls.lock().open_since
    }

    /// When a stream broke that owed an answer, unless one has come since.
    pub fn last_loss(&self) -> Option<Instant> {
        self.calls.lock().last_loss
    }

    /// Sends a call. Without a stream to `leader`, waits once for a change. Nothing was sent when this fails.
    async fn send(
        &self,
        leader: MemberId,
        call: &LeaderCall,
        deadline: Instant,
    ) -> Result<SentCall<'_>, ConsensusError> {
        let mut changed = self.changed.subscribe();
        if let Some(sent) = self.try_send(leader, call, deadline)? {
            return Ok(sent);
        }
        let patience = deadline.min(Instant::now() + self.links.timing.election_max);
        // The second attempt decides, whether anything has changed or not.
        let _ = tokio::time::timeout_at(patience, changed.changed()).await;
        if let Some(sent) = self.try_send(leader, call, deadline)? {
            return Ok(sent);
        }
        Err(no_quorum(format!("the leader cannot be reached: {}", self.calls.lock().reason)))
    }

    /// `None` while no stream to `leader` is open.
    fn try_send(
        &self,
        leader: MemberId,
        call: &LeaderCall,
        deadline: Instant,
    ) -> Result<Option<SentCall<'_>>, ConsensusError> {
        let request = encode_call(call);
        let with_others = matches!(call, LeaderCall::Write(command) if command.may_wait);
        let vital = matches!(call, LeaderCall::Write(command) if command.is_vital);
        let mut calls = self.calls.lock();
        let requests = match &calls.open {
            Some((target, requests)) if *target == leader.get() => requests,
            _ => return Ok(None),
        };
        let party = call.party();
        if !self.waiting.lock().has_room(party) {
            return Err(requests.overloaded());
        }
        let bytes = call.bytes();
        let left = deadline.saturating_duration_since(Instant::now());
        let timeout_ms = u64::try_from(left.as_millis()).unwrap_or(u64::MAX).max(1);
        let tag = calls.next_tag;
        let request = ForwardRequest { tag, timeout_ms, with_others, vital, party: party.0, request: Some(request) };
        let queued = QueuedCall { request, kind: WriteKind::of(call) };
        match requests.try_send_run(party, queued, bytes, call.commands().len().max(1)) {
            Ok(()) => {}
            Err(ConsensusError::ShuttingDown { .. }) => return Ok(None),
            Err(overloaded) => return Err(overloaded),
        }
        let (sender, answer) = oneshot::channel();
        calls.next_tag += 1;
        calls.answer_due = Some(calls.answer_due.map_or(deadline, |due| due.min(deadline)));
        calls.large_due = calls.large_due.max((bytes >= LARGE_BYTES).then_some(deadline));
        let unanswered = Unanswered { stream: calls.stream, answer: sender };
        calls.unanswered.insert(tag, unanswered);
        self.waiting.lock().take(party, 1);
        Ok(Some(SentCall { calls: &self.calls, waiting: &self.waiting, party, tag, answer }))
    }

    /// Keeps a stream to the leader until the member stops. Reports to the leader how much of `disk` is free.
    pub async fn run(self: &Arc<Self>, raft: &Raft, disk: &DiskSpace, tasks: &Tasks) {
        tokio::select! {
            biased;
            () = tasks.stopped() => {}
            () = self.follow_leader(raft, disk, tasks) => {}
        }
        self.close("this member is stopping");
        // Dropping the senders fails the calls.
        let unanswered = std::mem::take(&mut self.calls.lock().unanswered);
        drop(unanswered);
    }

    /// Returns when Raft has ended.
    async fn follow_leader(self: &Arc<Self>, raft: &Raft, disk: &DiskSpace, tasks: &Tasks) {
        let mut pause = PAUSE_MIN;
        let mut leaders = LeaderWatch { own: self.links.local.id.get(), metrics: raft.server_metrics() };
        while let Some((leader, address)) = leaders.other_member().await {
            let connected = tokio::select! {
                biased;
                () = leaders.replaced(leader) => continue,
                connected = self.connect(leader, &address) => connected,
            };
            match connected {
                Ok((requests, mut answers)) => {
                    pause = PAUSE_MIN;
                    let stream = self.open(leader, requests.clone());
                    let ended = tokio::select! {
                        biased;
                        () = leaders.replaced(leader) => None,
                        reason = self.read(&mut answers) => Some(reason),
                        reason = report_free_bytes(disk, requests), if self.purpose == Purpose::Forward => Some(reason),
                        () = self.falls_silent() => Some("the leader answers no call".to_owned()),
                    };
                    let Some(reason) = ended else {
                        self.close("another member leads");
                        let rest = self.clone().read_rest(stream, answers);
                        tasks.spawn(Task::LeaderStream, &Handle::current(), rest);
                        continue;
                    };
                    self.close(&reason);
                    self.fail_unanswered(stream);
                    {
                        let mut calls = self.calls.lock();
                        calls.last_loss = calls.answer_due.map(|_| Instant::now());
                    }
                    let end = MemberId::new(leader).map(|leader| StreamEnd { leader, address, at: Instant::now() });
                    self.ends.send_replace(end);
                }
                Err(reason) => {
                    self.close(&reason);
                    let mut calls = self.calls.lock();
                    calls.failing = calls.failing.filter(|(to, _)| *to == leader).or(Some((leader, Instant::now())));
                }
            }
            tokio::select! {
                () = leaders.replaced(leader) => {}
                () = tokio::time::sleep(pause) => {}
            }
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    async fn falls_silent(&self) {
        loop {
            tokio::time::sleep(SILENCE_MAX / 2).await;
            let calls = self.calls.lock();
            let is_overdue = |due: Instant| due.elapsed() > SILENCE_MAX;
            if calls.answer_due.is_some_and(is_overdue) && calls.large_due.is_none_or(is_overdue) {
                return;
            }
        }
    }

    /// Reads the stream to an earlier leader, for the shortest election timeout at most.
    async fn read_rest(self: Arc<Self>, stream: u64, mut answers: LaneAnswers) -> Result<(), Infallible> {
        // The stream is over, whether it has ended or the time has.
        let _ = tokio::time::timeout(self.links.timing.election_min, self.read(&mut answers)).await;
        self.fail_unanswered(stream);
        Ok(())
    }

    async fn connect(&self, leader: u64, address: &str) -> Result<(QueueSender<QueuedCall>, LaneAnswers), String> {
        let (requests, queued) = bounded_queue("the queue to the leader", UNANSWERED_MAX);
        let joined = Arc::<JoinedWrites>::default();
        let messages = joined.clone().requests(queued, LARGE_BYTES);
        let answers = self
            .links
            .call((leader, address), self.purpose, messages, async |mut peer, request| peer.forward(request).await);
        match tokio::time::timeout(self.links.timing.election_max, answers).await {
            Ok(answers) => Ok((requests, LaneAnswers { stream: answers?, joined })),
            Err(_) => Err("it does not answer".to_owned()),
        }
    }

    /// Sends new calls to this stream from now on. Gives its number.
    fn open(&self, leader: u64, requests: QueueSender<QueuedCall>) -> u64 {
        let stream = {
            let mut calls = self.calls.lock();
            (calls.open, calls.open_since) = (Some((leader, requests)), Some(Instant::now()));
            (calls.failing, calls.answer_due, calls.large_due) = (None, None, None);
            calls.stream += 1;
            calls.stream
        };
        self.changed.send_replace(());
        stream
    }

    /// Sends no more calls until another stream opens.
    fn close(&self, reason: &str) {
        {
            let mut calls = self.calls.lock();
            (calls.open, calls.open_since) = (None, None);
            reason.clone_into(&mut calls.reason);
        }
        tracing::debug!(reason, "no stream to the leader");
        self.changed.send_replace(());
    }

    /// Fails the calls of a stream that has ended, by dropping their senders.
    fn fail_unanswered(&self, stream: u64) {
        let failed: Vec<_> =
            self.calls.lock().unanswered.extract_if(|_, unanswered| unanswered.stream == stream).collect();
        drop(failed);
    }

    /// Hands answers to their callers. Gives the reason when the stream has ended.
    async fn read(&self, answers: &mut LaneAnswers) -> String {
        loop {
            match answers.stream.message().await {
                Ok(Some(response)) => answers.joined.split(response, |response| {
                    let unanswered = {
                        let mut calls = self.calls.lock();
                        (calls.answer_due, calls.last_loss) = (None, None);
                        calls.unanswered.remove(&response.tag)
                    };
                    if let Some(unanswered) = unanswered {
                        // The caller may be gone.
                        let _ = unanswered.answer.send(decode_answer(response));
                    }
                }),
                Ok(None) => return "the leader ended the stream".to_owned(),
                Err(status) => {
                    self.links.local.note_refusal(&status);
                    return status.message().to_owned();
                }
            }
        }
    }
}

/// Reports this member's free disk space to the leader, until the stream has ended.
async fn report_free_bytes(disk: &DiskSpace, requests: QueueSender<QueuedCall>) -> String {
    let mut tick = tokio::time::interval(REPORT_INTERVAL);
    loop {
        tick.tick().await;
        let request = Some(Request::FreeBytes(disk.free_bytes()));
        let request = ForwardRequest { tag: u64::MAX, request, ..ForwardRequest::default() };
        // When the queue is full, the leader waits for the next report.
        let sent = requests.try_send(QueuedCall { request, kind: None }, 0);
        if matches!(sent, Err(ConsensusError::ShuttingDown { .. })) {
            return "the stream to the leader has ended".to_owned();
        }
    }
}

/// Follows the leader by Raft's metrics.
struct LeaderWatch {
    own: u64,
    metrics: latest::Receiver<RaftServerMetrics<TypeConfig>>,
}

impl LeaderWatch {
    /// Waits until another member than this one leads. Gives its id and address, or `None` when Raft has ended.
    async fn other_member(&mut self) -> Option<(u64, String)> {
        let own = self.own;
        let other = |now: &RaftServerMetrics<TypeConfig>| {
            let id = now.current_leader.filter(|leader| *leader != own)?;
            Some((id, now.membership_config.membership().get_node(&id)?.peer_address.clone()))
        };
        let now = self.metrics.wait_for(|now| other(now).is_some()).await.ok()?;
        other(&now)
    }

    /// Waits until another leader than `leader` is known. Before that, the stream stays: `leader` may still answer.
    async fn replaced(&mut self, leader: u64) {
        let replaced = self.metrics.wait_for(|now| now.current_leader.is_some_and(|now| now != leader));
        if replaced.await.map(drop).is_err() {
            // Raft has ended, and this member is about to stop.
            std::future::pending::<()>().await;
        }
    }
}
