//! Read barriers: all readers that wait at the same time share one quorum round.
//!
//! Invariants:
//! - A round serves only callers that asked before it *started*. Later callers wait for the next round. This holds at
//!   each hop: all readers of a follower are one caller at the leader.
//! - `rounds.rs` says when a round may start. A round without an answer fails after `ROUND_MAX`.
//! - A round at the leader succeeds only when a quorum has accepted requests that were sent after the round began.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use openraft::LinearizerOption;
use openraft::errors::{LinearizableReadError, RaftError};
use quorate_base::error::{ConsensusError, Happened};
use quorate_base::runtime::tasks::Tasks;
use quorate_proto::MemberId;
use quorate_state::flaw::Flaw;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::apply::applier::Raft;
use crate::bounded_queue::{QueueReceiver, QueueSender, bounded_queue};
use crate::errors::no_quorum;
use crate::leader_call::{LeaderAnswer, LeaderCall, Peers, wrong_answer};
use crate::peers::contact::Contacts;
use crate::propose::rounds::Rounds;

/// Readers that wait for a round.
const QUEUE_MAX: usize = 65_536;
const ROUND_MAX: Duration = Duration::from_secs(1);

/// What a successful round gives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Round {
    /// Term in which leadership was confirmed. 0 when another member leads.
    pub term: u64,
    /// This log index must be applied before reading.
    pub read_index: u64,
}

type RoundAnswer = oneshot::Sender<Result<Round, ConsensusError>>;

/// Asks for rounds. Cheap to clone.
#[derive(Clone)]
pub struct BarrierHandle {
    queue: QueueSender<(Target, RoundAnswer)>,
}

/// The member that runs the round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    /// This member, which must lead.
    Here,
    /// The leader.
    At(MemberId),
}

/// The task that runs the rounds.
pub struct Barrier {
    queue: QueueReceiver<(Target, RoundAnswer)>,
    confirm: Box<dyn Confirm>,
}

/// Runs a round. The tests have their own.
trait Confirm: Send + Sync {
    fn round(&self, target: Target) -> BoxFuture<'_, Result<Round, ConsensusError>>;
}

struct RaftRounds {
    raft: Raft,
    contacts: Arc<Contacts>,
    peers: Arc<dyn Peers>,
}

impl BarrierHandle {
    pub fn new(raft: Raft, contacts: Arc<Contacts>, peers: Arc<dyn Peers>) -> (Self, Barrier) {
        Self::over(Box::new(RaftRounds { raft, contacts, peers }))
    }

    fn over(confirm: Box<dyn Confirm>) -> (Self, Barrier) {
        let (sender, queue) = bounded_queue("the queue of read barriers", QUEUE_MAX);
        (Self { queue: sender }, Barrier { queue, confirm })
    }

    /// Waits for a round that starts after this call.
    pub async fn round(&self, target: Target, deadline: Instant) -> Result<Round, ConsensusError> {
        let (answer, answered) = oneshot::channel();
        self.queue.try_send((target, answer), 0)?;
        match tokio::time::timeout_at(deadline, answered).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => Err(ConsensusError::ShuttingDown { happened: Happened::No }),
            Err(_) => Err(ConsensusError::Deadline { waiting_for: "a read barrier", happened: Happened::No }),
        }
    }
}

impl Barrier {
    /// Works until the member stops.
    pub async fn run(self, tasks: Tasks) -> Result<(), std::convert::Infallible> {
        let Self { mut queue, confirm } = self;
        let (mut rounds, mut waiting) = (Rounds::default(), Vec::new());
        loop {
            let Some(&(target, _)) = waiting.first() else {
                let Some(first) = rounds.during(queue.recv_unless_stopped(&tasks)).await else { break };
                waiting.push(first);
                continue;
            };
            rounds.wait_for_turn().await;
            // The round serves the callers that are in the queue before it starts. If leadership has moved meanwhile,
            // those with another target stay for the next round.
            waiting.extend(std::iter::from_fn(|| queue.try_recv()));
            let group: Vec<_> = waiting.extract_if(.., |(wanted, _)| *wanted == target).collect();
            let round = run_round(confirm.as_ref(), target);
            if Flaw::JoinsRound.is_planted() {
                let done = round.await;
                answer_all(group.into_iter().chain(std::iter::from_fn(|| queue.try_recv())), &done);
            } else {
                rounds.start(1, async move { answer_all(group, &round.await) });
            }
        }
        rounds.finish().await;
        Ok(())
    }
}

async fn run_round(confirm: &dyn Confirm, target: Target) -> Result<Round, ConsensusError> {
    match tokio::time::timeout(ROUND_MAX, confirm.round(target)).await {
        // The deadline of the round has passed, not that of the callers: they may ask for another round.
        Err(_) | Ok(Err(ConsensusError::Deadline { .. })) => Err(no_quorum("the leader got no answer from a quorum")),
        Ok(result) => result,
    }
}

fn answer_all(group: impl IntoIterator<Item = (Target, RoundAnswer)>, done: &Result<Round, ConsensusError>) {
    for (_, answer) in group {
        // The caller may be gone.
        let _ = answer.send(done.clone());
    }
}

impl Confirm for RaftRounds {
    fn round(&self, target: Target) -> BoxFuture<'_, Result<Round, ConsensusError>> {
        match target {
            Target::Here => Box::pin(self.round_here()),
            Target::At(leader) => Box::pin(self.round_at(leader)),
        }
    }
}

impl RaftRounds {
    async fn round_at(&self, leader: MemberId) -> Result<Round, ConsensusError> {
        match self.peers.ask(leader, LeaderCall::ReadBarrier, Instant::now() + ROUND_MAX).await? {
            LeaderAnswer::ReadIndex(read_index) => Ok(Round { term: 0, read_index }),
            other => Err(wrong_answer(&other)),
        }
    }

    async fn round_here(&self) -> Result<Round, ConsensusError> {
        if Flaw::TrustsStaleLeader.is_planted() && self.raft.is_leader() {
            let metrics = self.raft.metrics().borrow().clone();
            let read_index = metrics.last_applied.map_or(0, |id| id.index);
            return Ok(Round { term: metrics.current_term, read_index });
        }
        let began = Instant::now();
        // While its lease holds, openraft gives the committed index at once. That is no proof: see `Contacts`.
        let index = self.raft.get_read_linearizer(LinearizerOption::new(None, true));
        // If the heartbeat fails, Raft has ended, and the other call says so.
        let (_, index) = futures::future::join(self.raft.trigger().heartbeat(), index).await;
        match index {
            Ok(linearizer) => {
                let id = linearizer.read_log_id();
                let term = id.committed_leader_id().term;
                self.confirm_leadership_since(began, term).await?;
                Ok(Round { term, read_index: id.index() })
            }
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(_))) => {
                Err(no_quorum("this member does not lead"))
            }
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(error))) => {
                Err(no_quorum(error.to_string()))
            }
            Err(RaftError::Fatal(fatal)) => {
                Err(ConsensusError::MemberFailed { reason: fatal.to_string(), happened: Happened::No })
            }
        }
    }

    /// Waits until a quorum has accepted requests that this member sent at `began` or later, while it leads in `term`.
    async fn confirm_leadership_since(&self, began: Instant, term: u64) -> Result<(), ConsensusError> {
        if Flaw::CreditsOldAnswers.is_planted() {
            return Ok(());
        }
        let (own, membership) = {
            let metrics = self.raft.metrics();
            let now = metrics.borrow();
            (now.id, now.membership_config.clone())
        };
        let deposed = async {
            let mut metrics = self.raft.server_metrics();
            // An error means that Raft has ended.
            let _ = metrics.wait_for(|now| !now.state.is_leader() || now.vote.leader_id.term != term).await;
        };
        tokio::select! {
            biased;
            () = deposed => Err(no_quorum("this member does not lead any more")),
            () = self.contacts.quorum_answers(own, membership.membership(), began) => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use parking_lot::Mutex;
    use tokio::task::yield_now;

    use super::*;

    /// Rounds that end when the test says so. Each gives the index that was committed when it began.
    #[derive(Clone, Default)]
    struct Held {
        committed: Arc<Mutex<u64>>,
        begun: Arc<Mutex<VecDeque<Begun>>>,
    }

    /// The target of a round, and the sender that ends it.
    type Begun = (Target, oneshot::Sender<()>);

    impl Confirm for Held {
        fn round(&self, target: Target) -> BoxFuture<'_, Result<Round, ConsensusError>> {
            let (end, ended) = oneshot::channel();
            let read_index = *self.committed.lock();
            self.begun.lock().push_back((target, end));
            Box::pin(async move {
                ended.await.expect("the test ends it");
                Ok(Round { term: 1, read_index })
            })
        }
    }

    impl Held {
        /// Waits for the next round to begin.
        async fn next(&self) -> Begun {
            loop {
                if let Some(begun) = self.begun.lock().pop_front() {
                    return begun;
                }
                yield_now().await;
            }
        }
    }

    fn ask(handle: &BarrierHandle, target: Target) -> tokio::task::JoinHandle<Result<Round, ConsensusError>> {
        let handle = handle.clone();
        tokio::spawn(async move { handle.round(target, Instant::now() + Duration::from_mins(1)).await })
    }

    async fn index(asked: tokio::task::JoinHandle<Result<Round, ConsensusError>>) -> u64 {
        asked.await.expect("it ends").expect("it is confirmed").read_index
    }

    fn running(held: &Held) -> BarrierHandle {
        let (handle, barrier) = BarrierHandle::over(Box::new(held.clone()));
        tokio::spawn(barrier.run(Tasks::default()));
        handle
    }

    /// A caller that asks during a round may have seen a write that the round does not cover.
    #[tokio::test(start_paused = true)]
    async fn a_caller_that_asks_during_a_round_waits_for_the_next() {
        let held = Held::default();
        let handle = running(&held);
        let before = ask(&handle, Target::Here);
        let (_, end) = held.next().await;

        *held.committed.lock() = 7;
        let late: Vec<_> = (0..3).map(|_| ask(&handle, Target::Here)).collect();
        yield_now().await;
        end.send(()).expect("the round waits");
        assert_eq!(index(before).await, 0);

        let (_, end) = held.next().await;
        assert!(late.iter().all(|asked| !asked.is_finished()), "the round before does not serve them");
        *held.committed.lock() = 9;
        end.send(()).expect("the round waits");
        for asked in late {
            assert_eq!(index(asked).await, 7, "one round, begun after they asked, serves all three");
        }
        assert!(held.begun.lock().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_caller_does_not_wait_for_the_end_of_a_slow_round() {
        let held = Held::default();
        let handle = running(&held);
        let slow = ask(&handle, Target::Here);
        let (_, _never) = held.next().await;
        *held.committed.lock() = 7;
        tokio::time::advance(Duration::from_millis(2)).await;
        let late = ask(&handle, Target::Here);
        held.next().await.1.send(()).expect("the round waits");
        assert_eq!(index(late).await, 7);
        assert!(!slow.is_finished());
    }

    /// Leadership moves while callers queue: those that wait for one leader are not served by another leader's round.
    #[tokio::test(start_paused = true)]
    async fn each_target_has_its_round() {
        let held = Held::default();
        let handle = running(&held);
        let first = ask(&handle, Target::Here);
        let (_, end) = held.next().await;
        let leader = Target::At(MemberId::new(2).expect("not zero"));
        let (here, there) = (ask(&handle, Target::Here), ask(&handle, leader));
        yield_now().await;
        end.send(()).expect("the round waits");
        index(first).await;

        let (target, end) = held.next().await;
        assert_eq!(target, Target::Here);
        end.send(()).expect("the round waits");
        index(here).await;
        assert!(!there.is_finished());
        let (target, end) = held.next().await;
        assert_eq!(target, leader);
        end.send(()).expect("the round waits");
        index(there).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_round_without_an_answer_fails_as_not_done_and_the_next_begins() {
        let held = Held::default();
        let handle = running(&held);
        let lost = ask(&handle, Target::Here);
        let (_, _never) = held.next().await;
        let error = lost.await.expect("it ends").unwrap_err();
        let next = ask(&handle, Target::Here);
        assert!(matches!(error, ConsensusError::NoQuorum { happened: Happened::No, .. }), "{error}");
        let (_, end) = held.next().await;
        end.send(()).expect("the round waits");
        assert_eq!(index(next).await, 0);
    }
}
