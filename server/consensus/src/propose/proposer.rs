//! The proposer packs the commands that wait at the leader into batches. A batch is one log entry, so hundreds of
//! callers share one disk sync, one quorum round and one write to the store.
//!
//! Invariants:
//! - `rounds.rs` says when a batch may start. It holds the commands that were queued until then. It waits for further
//!   commands only while all of its commands allow that: see [`EncodedCommand::may_wait`].
//! - No batch starts while most voters are far behind in applying. A commit needs only their logs, so nothing else
//!   would slow the writers down.
//! - Commands reach the log in the order of the queue, in which parties take turns.
//! - A run is one item of the queue, and a single command is a run of one. The commands of a run are adjacent in one
//!   batch, or all are refused. If only some were refused, a late copy of the run could apply them after the others.
//! - Either the proposer or the caller claims a waiting command. The proposer then proposes it, and the caller gets the
//!   outcome of the entry. A caller whose deadline has passed claims it to say for certain that it is not proposed.
//! - A command above the state version in force is refused before it is queued, because a member might not know it.
//! - A batch belongs to one term: it gets its time stamp while this member leads in that term. openraft refuses it
//!   before the append if another term has begun.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use openraft::errors::{ClientWriteError, ForwardReason};
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResult;
use quorate_base::error::{ConsensusError, Happened};
use quorate_base::runtime::latest;
use quorate_base::runtime::tasks::Tasks;
use quorate_base::telemetry::WriteStages;
use quorate_proto::MemberId;
use quorate_state::codec::encode_batch;
use quorate_state::flaw::Flaw;
use quorate_state::versions::FIRST;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::apply::applier::{AppliedMark, Raft};
use crate::bounded_queue::{QueueReceiver, QueueSender, bounded_queue};
use crate::errors::{LEFT_BEHIND, failed, no_quorum, unconfirmed};
use crate::leader_call::{EncodedCommand, Peers};
use crate::log::LogReader;
use crate::peers::contact::Contacts;
use crate::propose::rounds::Rounds;
use crate::store::disk_space::DiskSpace;
use crate::types::{EncodedBatch, TypeConfig};
use crate::{Committed, CommittedRun, Leadership, RUN_COMMANDS_MAX, flaws};

/// A batch takes runs until it has this many commands.
const BATCH_COMMANDS_MAX: usize = 512;
/// A command waits at most this long for another one. It is enough for a contender in the same data centre to hear that it
/// holds, and to release.
const UNHURRIED_MAX: Duration = Duration::from_millis(5);
/// A batch takes commands until it has this many bytes.
const BATCH_BYTES_MAX: usize = 1 << 20;
/// A batch weighs one more round for each this many bytes. So 8 MiB and one batch are in flight at most.
const BYTES_PER_WEIGHT: usize = 256 << 10;
/// Encoded bytes of one command, or of one run.
const COMMAND_BYTES_MAX: usize = 17 << 20;
/// Commands or runs of one party that wait for the proposer.
const QUEUE_COMMANDS_MAX: usize = 8192;

/// Hands commands to the proposer. Cheap to clone.
#[derive(Clone)]
pub struct ProposerHandle {
    pub(crate) queue: QueueSender<Waiting>,
    applied: latest::Receiver<AppliedMark>,
}

pub struct Proposer {
    queue: QueueReceiver<Waiting>,
    context: ProposerContext,
}

/// Where the outcomes of a run go.
pub(crate) struct WriteAnswer {
    pub commands: usize,
    pub caller: oneshot::Sender<RunOutcome>,
}

type RunOutcome = Result<CommittedRun, ConsensusError>;
type WriteResult = ClientWriteResult<TypeConfig>;

/// A run in the queue.
pub(crate) struct Waiting {
    envelopes: Vec<Bytes>,
    bytes: usize,
    /// Whether any command may make the store larger.
    grows: bool,
    /// The only term in which the command may be proposed. `None`: any.
    term: Option<u64>,
    /// Until when the command may wait for others: see [`EncodedCommand::may_wait`].
    until: Option<Instant>,
    /// Set by whichever side claims the command first: the proposer, or the caller after its deadline.
    claimed: Arc<AtomicBool>,
    answer: WriteAnswer,
}

/// What the proposer works with.
pub struct ProposerContext {
    pub id: MemberId,
    pub raft: Raft,
    pub leadership: latest::Receiver<Leadership>,
    /// Says which state version is in force.
    pub applied: latest::Receiver<AppliedMark>,
    pub log: LogReader,
    pub disk: Arc<DiskSpace>,
    pub peers: Arc<dyn Peers>,
    pub contacts: Arc<Contacts>,
}

impl ProposerContext {
    async fn wait_for_backlog(&self) {
        let progress = &self.contacts.progress;
        let recent = Duration::from_millis(self.raft.config().election_timeout_max);
        let (mut reports, metrics) = (progress.others.subscribe(), self.raft.server_metrics());
        let has_backlog = || {
            let applied_next = self.applied.borrow().next_index;
            let bytes_from = |index: u64| self.log.bytes_after(index.checked_sub(1));
            progress.has_backlog(metrics.borrow().membership_config.membership(), applied_next, bytes_from, recent)
        };
        while has_backlog() {
            // Without new reports, the old ones stop counting.
            let _ = tokio::time::timeout(recent, reports.changed()).await;
        }
    }
}

impl ProposerHandle {
    pub fn new(context: ProposerContext) -> (Self, Proposer) {
        let (sender, queue) = bounded_queue("the queue of writes", QUEUE_COMMANDS_MAX);
        let applied = context.applied.clone();
        (Self { queue: sender, applied }, Proposer { queue, context })
    }

    /// Queues a command at this member, which must lead (in `term`, if given), and waits for its outcome. When the
    /// caller drops this future, a command that is not in a batch yet is not proposed.
    pub async fn enqueue(
        &self,
        command: EncodedCommand,
        term: Option<u64>,
        deadline: Instant,
    ) -> Result<Committed, ConsensusError> {
        let CommittedRun { mut outcomes, log_index, term, stages } =
            self.enqueue_run(std::slice::from_ref(&command), term, deadline).await?;
        let outcome = outcomes.pop().ok_or_else(|| failed("apply gave no outcome for a command"))?;
        Ok(Committed { outcome, log_index, term, stages })
    }

    /// The same for a run of commands.
    pub async fn enqueue_run(
        &self,
        commands: &[EncodedCommand],
        term: Option<u64>,
        deadline: Instant,
    ) -> Result<CommittedRun, ConsensusError> {
        let (claimed, answered) = self.queue_run(commands, term)?;
        let result = tokio::time::timeout_at(deadline, answered).await;
        if let Ok(Ok(result)) = result {
            return result;
        }
        let claimed_by_proposer = claimed.swap(true, Ordering::AcqRel);
        let happened = if claimed_by_proposer { Happened::Unknown } else { Happened::No };
        Err(match result {
            Err(_) => ConsensusError::Deadline { waiting_for: "the write to be committed", happened },
            Ok(_) => ConsensusError::ShuttingDown { happened },
        })
    }

    /// Returns [`Waiting::claimed`], and the receiver of the outcomes.
    fn queue_run(
        &self,
        commands: &[EncodedCommand],
        term: Option<u64>,
    ) -> Result<(Arc<AtomicBool>, oneshot::Receiver<RunOutcome>), ConsensusError> {
        let count = commands.len();
        if !(1..=RUN_COMMANDS_MAX).contains(&count) {
            let reason =
                format!("a run has {count} commands, but needs 1 to {RUN_COMMANDS_MAX}; this is a bug in Quorate");
            return Err(ConsensusError::MemberFailed { reason, happened: Happened::No });
        }
        let needed = commands.iter().map(|command| command.state_version).fold(FIRST, u32::max);
        if needed > FIRST {
            // The version never falls, so it still allows the command when that is applied.
            let in_force = self.applied.borrow().state_version;
            if needed > in_force {
                return Err(ConsensusError::StateVersion { needed, in_force });
            }
        }
        let bytes = commands.iter().map(|command| command.envelope.len()).sum();
        if bytes > COMMAND_BYTES_MAX {
            return Err(ConsensusError::TooLarge { bytes, bytes_max: COMMAND_BYTES_MAX });
        }
        let claimed = Arc::new(AtomicBool::new(false));
        let (caller, answered) = oneshot::channel();
        let answer = WriteAnswer { commands: count, caller };
        let grows = commands.iter().any(|command| command.grows);
        let until = commands.iter().all(|command| command.may_wait).then(|| Instant::now() + UNHURRIED_MAX);
        let party = commands[0].party;
        let envelopes = commands.iter().map(|command| command.envelope.clone()).collect();
        let waiting = Waiting { envelopes, bytes, grows, term, until, claimed: claimed.clone(), answer };
        self.queue.try_send_run(party, waiting, bytes, count)?;
        Ok((claimed, answered))
    }
}

impl Proposer {
    /// Works until the member stops.
    pub async fn run(mut self, tasks: Tasks) -> Result<(), std::convert::Infallible> {
        let mut rounds = Rounds::default();
        while let Some(first) = rounds.during(self.queue.recv_unless_stopped(&tasks)).await {
            rounds.wait_for_turn().await;
            rounds.during(self.context.wait_for_backlog()).await;
            let batch = rounds.during(fill_batch(first, &mut self.queue)).await;
            self.run_batch(batch, &mut rounds, &tasks).await;
        }
        rounds.finish().await;
        Ok(())
    }

    /// Proposes a batch as one log entry. Its round answers the callers when the entry is applied.
    async fn run_batch<'a>(&self, batch: Vec<Waiting>, rounds: &mut Rounds<'a>, tasks: &'a Tasks) {
        let (term, envelopes, answers) = self.claim(batch);
        if envelopes.is_empty() {
            return;
        }
        let data = EncodedBatch(encode_batch(tasks.wall_ms(), &envelopes));
        let answers = if Flaw::AnswersBeforeCommit.is_planted() {
            flaws::answer_before_commit(&envelopes, answers, term, self.context.applied.borrow().revision)
        } else {
            answers
        };
        drop(envelopes);
        let weight = 1 + data.0.len() / BYTES_PER_WEIGHT;
        let ((responder, answered), proposed) = (ProgressResponder::complete_only(), Instant::now());
        let write = self.context.raft.write(data).responder(responder).with_leader(term);
        let sent = rounds.during(write.into_future()).await;
        let contacts = Arc::clone(&self.context.contacts);
        rounds.start(weight, async move {
            let result = match sent {
                Ok(()) => tokio::select! {
                    biased;
                    result = answered => result.map_err(|_| failed("it lost track of the write")),
                    () = contacts.progress.left_behind() => Err(unconfirmed(LEFT_BEHIND)),
                },
                Err(fatal) => Err(failed(fatal.to_string())),
            };
            answer_callers(term, tasks.metrics.stages_since(proposed), result, answers);
        });
    }

    /// Claims the commands that may be proposed now, and refuses the others. Also gives the term in which this member
    /// leads.
    fn claim(&self, batch: Vec<Waiting>) -> (u64, Vec<Bytes>, Vec<WriteAnswer>) {
        let leadership = *self.context.leadership.borrow();
        let short_of_disk = self.member_short_of_disk();
        let mut envelopes = Vec::with_capacity(batch.len());
        let mut answers = Vec::with_capacity(batch.len());
        let mut leading = 0;
        for waiting in batch {
            let is_given_up = waiting.answer.caller.is_closed();
            if is_given_up || waiting.claimed.swap(true, Ordering::AcqRel) {
                continue;
            }
            let refusal = match leadership {
                Leadership::Leading { term } if waiting.term.is_none_or(|wanted| wanted == term) => {
                    leading = term;
                    short_of_disk.filter(|_| waiting.grows).map(|member| ConsensusError::DiskSpace { member })
                }
                Leadership::Leading { .. } | Leadership::Following { .. } => {
                    Some(no_quorum("this member does not lead"))
                }
            };
            if let Some(refusal) = refusal {
                let _ = waiting.answer.caller.send(Err(refusal));
            } else {
                envelopes.extend(waiting.envelopes);
                answers.push(waiting.answer);
            }
        }
        (leading, envelopes, answers)
    }

    fn member_short_of_disk(&self) -> Option<MemberId> {
        let metrics = self.context.raft.server_metrics();
        // openraft's core waits while this is borrowed. That is short, and a clone for each batch costs more.
        let now = metrics.borrow();
        let membership = now.membership_config.membership();
        self.context.disk.short_member(self.context.id, membership, self.context.peers.as_ref())
    }
}

/// Adds waiting commands until the batch is full.
async fn fill_batch(first: Waiting, queue: &mut QueueReceiver<Waiting>) -> Vec<Waiting> {
    let (mut until, mut bytes, mut commands) = (first.until, first.bytes, first.envelopes.len());
    let mut batch = vec![first];
    while commands < BATCH_COMMANDS_MAX
        && bytes < BATCH_BYTES_MAX
        && let Some(next) = queue.recv_until(until).await
    {
        // `None` is less than any time.
        until = until.min(next.until);
        bytes += next.bytes;
        commands += next.envelopes.len();
        batch.push(next);
    }
    batch
}

/// Sends the outcome of a log entry to the callers of its commands.
fn answer_callers(
    term: u64,
    stages: WriteStages,
    result: Result<WriteResult, ConsensusError>,
    answers: Vec<WriteAnswer>,
) {
    let error = match result {
        Ok(Ok(_)) if answers.is_empty() => return,
        Ok(Ok(done)) if done.data.len() == answers.iter().map(|answer| answer.commands).sum::<usize>() => {
            let (log_index, mut all) = (done.log_id.index, done.data.into_iter());
            for answer in answers {
                let outcomes = all.by_ref().take(answer.commands).collect();
                // The caller may be gone.
                let _ = answer.caller.send(Ok(CommittedRun { outcomes, log_index, term, stages }));
            }
            return;
        }
        Ok(Ok(_)) => failed("apply gave another number of outcomes than there were commands"),
        Ok(Err(ClientWriteError::ForwardToLeader(refused))) => no_quorum(match refused.reason {
            ForwardReason::NotLeader => "this member does not lead",
            ForwardReason::LeadershipTransfer => "leadership is being handed over",
            ForwardReason::LeaseExpired => "the leader has lost contact with the quorum",
        }),
        Ok(Err(ClientWriteError::LogEntryDiscarded(_))) if Flaw::DiscardedIsNo.is_planted() => {
            ConsensusError::Deadline { waiting_for: "an entry that was discarded", happened: Happened::No }
        }
        // The caller may repeat the command under the same request id, and then learns what became of it.
        Ok(Err(ClientWriteError::LogEntryDiscarded(_))) => {
            unconfirmed("leadership changed while the write was under way")
        }
        Ok(Err(other)) => failed(other.to_string()),
        Err(error) => error,
    };
    for answer in answers {
        let _ = answer.caller.send(Err(error.clone()));
    }
}

#[cfg(test)]
mod tests;
