//! [`Consensus`]: the handle through which the APIs, the watches and the leader's jobs write and read.
//!
//! Invariants:
//! - A call goes to the leader, which may be this member. A failed call is repeated only if it cannot have happened, or
//!   if a request id makes the repetition harmless.
//! - Once one attempt may have happened, no later failure is answered as "did not happen".
//! - [`Consensus::answer`] never passes a call on.

use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use quorate_base::error::{ConsensusError, Happened};
use quorate_base::opaque::Opaque;
use quorate_base::runtime::latest;
use quorate_base::runtime::tasks::Tasks;
use quorate_proto::{LeaseId, MemberId, Revision};
use quorate_state::command::Envelope;
use quorate_state::flaw::Flaw;
use quorate_state::versions;
use tokio::time::Instant;

use crate::apply::applier::{AppliedMark, AppliedState, Raft};
use crate::apply::scrub::ScrubStatus;
use crate::cluster::ages::RevisionAges;
use crate::cluster::shared_settings::SharedSettings;
use crate::errors::{LEFT_BEHIND, as_unknown, is_passing, no_quorum};
use crate::leader_call::{EncodedCommand, GuardThreads, LeaderAnswer, LeaderCall, Peers, wrong_answer};
use crate::log::LogReader;
use crate::peers::contact::Contacts;
use crate::propose::barrier::{BarrierHandle, Target};
use crate::propose::proposer::ProposerHandle;
use crate::store::disk_space::DiskSpace;
use crate::store::rocks::RocksStore;
use crate::store::snapshot::Snapshots;
use crate::store::state_dir::CachedStore;
use crate::{Committed, CommittedRun, Leadership, LeaseClock, LeaseCountdown};

/// A refused call waits this long for a change of leadership, then it is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Describes this member to another one, which has sent a question. `None`: it has no answer.
type Reporter = Box<dyn Fn(bytes::Bytes) -> futures::future::BoxFuture<'static, Option<bytes::Bytes>> + Send + Sync>;

/// Makes a health check for another member. `None`: it was not made.
type CheckWitness = Box<dyn Fn(bytes::Bytes) -> BoxFuture<'static, Option<bytes::Bytes>> + Send + Sync>;

/// The consensus of one member. Cheap to clone.
#[derive(Clone)]
pub struct Consensus {
    pub(super) parts: Arc<Opaque<Parts>>,
}

pub(super) struct Parts {
    pub id: MemberId,
    pub raft: Raft,
    pub log: LogReader,
    pub applied: Arc<AppliedState>,
    pub snapshots: Arc<Snapshots>,
    pub leadership: latest::Receiver<Leadership>,
    pub removed: latest::Receiver<bool>,
    pub proposer: ProposerHandle,
    pub barrier_here: BarrierHandle,
    pub barrier_at_leader: BarrierHandle,
    pub peers: Arc<dyn Peers>,
    pub disk: Arc<DiskSpace>,
    pub lease_clock: OnceLock<Arc<dyn LeaseClock>>,
    pub guard_threads: GuardThreads,
    pub reporter: OnceLock<Reporter>,
    pub witness: OnceLock<CheckWitness>,
    pub contacts: Arc<Contacts>,
    /// Log index at which no digest has a majority. Writes are refused while it is set.
    pub diverged: Mutex<Option<u64>>,
    pub ages: Mutex<RevisionAges>,
    pub shared_settings: Arc<SharedSettings>,
    /// The result of the last comparison of clocks.
    pub clock_alarm: Mutex<Option<String>>,
    pub tasks: Tasks,
    pub runtime: tokio::runtime::Handle,
}

impl Consensus {
    /// Sends a command to the leader, and returns once it is committed and applied there. When the caller drops this
    /// future, a command that still waits in the queue of this member is not proposed. One that was sent to another
    /// member may be.
    pub async fn submit(&self, envelope: Envelope, deadline: Instant) -> Result<Committed, ConsensusError> {
        let command = EncodedCommand::new(&envelope);
        drop(envelope);
        self.submit_encoded(command, deadline).await
    }

    /// Like [`Self::submit`], for a caller that has encoded the command.
    pub async fn submit_encoded(
        &self,
        command: EncodedCommand,
        deadline: Instant,
    ) -> Result<Committed, ConsensusError> {
        self.check_state_version(command.state_version, deadline).await?;
        match self.ask_leader(&LeaderCall::Write(command), deadline).await? {
            LeaderAnswer::Written(committed) => Ok(committed),
            other => Err(wrong_answer(&other)),
        }
    }

    /// Sends a run of commands to the leader, which puts them into one log entry, adjacent and in order. An error holds
    /// for all of them. A run has 1 to [`crate::RUN_COMMANDS_MAX`] commands.
    pub async fn submit_run(
        &self,
        commands: Vec<EncodedCommand>,
        deadline: Instant,
    ) -> Result<CommittedRun, ConsensusError> {
        let needed = commands.iter().map(|command| command.state_version).fold(versions::FIRST, u32::max);
        self.check_state_version(needed, deadline).await?;
        let count = commands.len();
        match self.ask_leader(&LeaderCall::WriteAll(commands), deadline).await? {
            LeaderAnswer::WrittenAll(run) if run.outcomes.len() == count => Ok(run),
            other => Err(wrong_answer(&other)),
        }
    }

    /// For the leader's own jobs: submits only if this member leads in `term`.
    pub async fn submit_in_term(
        &self,
        term: u64,
        envelope: Envelope,
        deadline: Instant,
    ) -> Result<Committed, ConsensusError> {
        self.parts.proposer.enqueue(EncodedCommand::new(&envelope), Some(term), deadline).await
    }

    /// A command as the leader queues it.
    fn admitted(&self, command: &EncodedCommand) -> Result<EncodedCommand, ConsensusError> {
        self.refuse_if_diverged()?;
        let mut command = command.clone();
        if command.is_vital {
            let members = self.parts.raft.server_metrics().borrow().membership_config.clone();
            command.grows &=
                !self.parts.disk.takes_vital(self.parts.id, members.membership(), self.parts.peers.as_ref());
        }
        Ok(command)
    }

    fn refuse_if_diverged(&self) -> Result<(), ConsensusError> {
        if let Some(log_index) = self.diverged() {
            let reason = format!("members differ at log index {log_index} and no digest has a majority; compare them");
            return Err(ConsensusError::MemberFailed { reason, happened: Happened::No });
        }
        Ok(())
    }

    /// Answers a call at this member, which must lead. Rare calls are boxed, so that the future of each write stays small.
    pub async fn answer(&self, call: &LeaderCall, deadline: Instant) -> Result<LeaderAnswer, ConsensusError> {
        Ok(match call {
            LeaderCall::Write(command) => {
                LeaderAnswer::Written(self.parts.proposer.enqueue(self.admitted(command)?, None, deadline).await?)
            }
            LeaderCall::WriteAll(commands) => {
                self.refuse_if_diverged()?;
                LeaderAnswer::WrittenAll(self.parts.proposer.enqueue_run(commands, None, deadline).await?)
            }
            LeaderCall::ReadBarrier => {
                LeaderAnswer::ReadIndex(self.parts.barrier_here.round(Target::Here, deadline).await?.read_index)
            }
            LeaderCall::UncheckedKeepAlive(lease, Some(guard)) => {
                Box::pin(self.renew_as_leader(*lease, guard.clone(), deadline)).await?
            }
            LeaderCall::UncheckedKeepAlive(_, None) if self.applied_now().auth.enabled => LeaderAnswer::NeedsRights,
            LeaderCall::KeepAlive(lease) | LeaderCall::UncheckedKeepAlive(lease, None) => {
                LeaderAnswer::Renewed(self.lease_clock()?.keep_alive(*lease, deadline).await?)
            }
            LeaderCall::TimeToLive(lease) => {
                LeaderAnswer::TimeToLive(self.lease_clock()?.time_to_live(*lease, deadline).await?)
            }
            LeaderCall::ChangeMembers(change) => {
                LeaderAnswer::MembersChanged(Box::pin(self.change_as_leader(change.clone(), deadline)).await?)
            }
            LeaderCall::RaiseStateVersion(wanted) => {
                LeaderAnswer::StateVersion(Box::pin(self.raise_as_leader(*wanted, deadline)).await?)
            }
        })
    }

    /// Asks the leader, wherever it is. Repeats the call until the deadline, as long as that does no harm.
    pub(super) async fn ask_leader(
        &self,
        call: &LeaderCall,
        deadline: Instant,
    ) -> Result<LeaderAnswer, ConsensusError> {
        let mut leadership = self.parts.leadership.clone();
        let mut may_have_happened = false;
        loop {
            let now = *leadership.borrow_and_update();
            let error = match self.ask_once(now, call, deadline).await {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };
            may_have_happened |= error.happened() == Happened::Unknown && !Flaw::UnknownIsNo.is_planted();
            let is_harmless = call.is_repeatable() || !may_have_happened;
            let is_leaving = self.parts.tasks.is_stopping() || self.condition().is_left_behind;
            if !is_passing(&error) || !is_harmless || is_leaving {
                return Err(if may_have_happened { as_unknown(error) } else { error });
            }
            let pause = Instant::now() + RETRY_PAUSE;
            let changed = tokio::time::timeout_at(pause.min(deadline), leadership.changed()).await;
            // The observer, which sends leadership, ends only with this member.
            let ended = matches!(changed, Ok(Err(_)));
            if ended || Instant::now() >= deadline {
                let waiting_for = call.waiting_for();
                return Err(match (may_have_happened, ended) {
                    (true, false) => ConsensusError::Deadline { waiting_for, happened: Happened::Unknown },
                    (true, true) => as_unknown(error),
                    (false, _) => error,
                });
            }
        }
    }

    async fn ask_once(
        &self,
        leadership: Leadership,
        call: &LeaderCall,
        deadline: Instant,
    ) -> Result<LeaderAnswer, ConsensusError> {
        match (leadership, call) {
            // A stalled leader may be unable to store the vote that deposes it. A stalled follower can still forward.
            (Leadership::Leading { .. }, _) | (_, LeaderCall::ReadBarrier) if self.condition().is_left_behind => {
                Err(no_quorum(LEFT_BEHIND))
            }
            (Leadership::Leading { .. }, call) => self.answer(call, deadline).await,
            (Leadership::Following { leader: None }, _) => Err(no_quorum("no leader is known")),
            // All readers of this member share one call to the leader.
            (Leadership::Following { leader: Some(leader) }, LeaderCall::ReadBarrier) => {
                let round = self.parts.barrier_at_leader.round(Target::At(leader), deadline).await?;
                Ok(LeaderAnswer::ReadIndex(round.read_index))
            }
            (Leadership::Following { leader: Some(leader) }, call) => {
                self.parts.peers.ask(leader, call.clone(), deadline).await
            }
        }
    }

    /// When this returns, the local store has every write that any member acknowledged before the call.
    pub async fn read_barrier(&self, deadline: Instant) -> Result<(), ConsensusError> {
        if Flaw::NoBarrier.is_planted() {
            return Ok(());
        }
        let read_index = match self.ask_leader(&LeaderCall::ReadBarrier, deadline).await? {
            LeaderAnswer::ReadIndex(read_index) => read_index,
            other => return Err(wrong_answer(&other)),
        };
        self.wait_applied(deadline, "the barrier's index to be applied", |mark| mark.next_index > read_index).await
    }

    /// At the leader: succeeds when a quorum round that began after this call has confirmed leadership in `term`.
    pub async fn confirm_leadership(&self, term: u64, deadline: Instant) -> Result<(), ConsensusError> {
        let round = self.parts.barrier_here.round(Target::Here, deadline).await?;
        if round.term == term { Ok(()) } else { Err(no_quorum("another term has begun")) }
    }

    /// Waits until the local store has this revision. Gives up when the member stops.
    pub async fn wait_revision(&self, revision: Revision, deadline: Instant) -> Result<(), ConsensusError> {
        tokio::select! {
            biased;
            reached = self.wait_applied(deadline, "a revision to arrive here", |mark| mark.revision >= revision.get()) => reached,
            () = self.parts.tasks.stopped() => Err(ConsensusError::ShuttingDown { happened: Happened::No }),
        }
    }

    /// Waits until the entry at this index is in the local store, and the [`ApplySink`](crate::ApplySink) has received it.
    pub async fn wait_index(&self, log_index: u64, deadline: Instant) -> Result<(), ConsensusError> {
        if self.applied_now().next_index > log_index {
            return Ok(());
        }
        tokio::select! {
            biased;
            reached = self.wait_applied(deadline, "a log entry to arrive here", |mark| mark.next_index > log_index) => reached,
            () = self.parts.tasks.stopped() => Err(ConsensusError::ShuttingDown { happened: Happened::No }),
        }
    }

    /// Makes apply report node events. That holds for all entries behind the next read barrier.
    pub fn collect_node_events(&self) {
        self.parts.applied.collects_node_events.store(true, Ordering::SeqCst);
    }

    pub(super) async fn wait_applied(
        &self,
        deadline: Instant,
        waiting_for: &'static str,
        reached: impl FnMut(&AppliedMark) -> bool,
    ) -> Result<(), ConsensusError> {
        let mut mark = self.parts.applied.mark.subscribe();
        match tokio::time::timeout_at(deadline, mark.wait_for(reached)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(ConsensusError::ShuttingDown { happened: Happened::No }),
            Err(_) => Err(ConsensusError::Deadline { waiting_for, happened: Happened::No }),
        }
    }

    /// Renews a lease. Gives its TTL in ms, 0 when the lease does not exist.
    pub async fn keep_alive(&self, lease: LeaseId, deadline: Instant) -> Result<u64, ConsensusError> {
        match self.ask_leader(&LeaderCall::KeepAlive(lease), deadline).await? {
            LeaderAnswer::Renewed(ttl_ms) => Ok(ttl_ms),
            other => Err(wrong_answer(&other)),
        }
    }

    pub async fn time_to_live(&self, lease: LeaseId, deadline: Instant) -> Result<LeaseCountdown, ConsensusError> {
        match self.ask_leader(&LeaderCall::TimeToLive(lease), deadline).await? {
            LeaderAnswer::TimeToLive(times) => Ok(times),
            other => Err(wrong_answer(&other)),
        }
    }

    pub(super) fn lease_clock(&self) -> Result<&Arc<dyn LeaseClock>, ConsensusError> {
        self.parts.lease_clock.get().ok_or_else(|| no_quorum("the leader's clocks are not running yet"))
    }

    /// Connects the leader's lease clocks. Only the first call counts.
    pub fn set_lease_clock(&self, clock: Arc<dyn LeaseClock>) {
        let _ = self.parts.lease_clock.set(clock);
    }

    /// Says how this member describes itself to others. Only the first call counts.
    pub fn set_reporter(&self, reporter: Reporter) {
        let _ = self.parts.reporter.set(reporter);
    }

    /// What the reporter of another member says.
    pub async fn report_of(
        &self,
        member: MemberId,
        peer_address: &str,
        question: bytes::Bytes,
    ) -> Result<bytes::Bytes, String> {
        self.parts.peers.report(member, peer_address, question).await
    }

    /// Says how this member makes health checks for others. Only the first call counts.
    pub fn set_witness(&self, witness: CheckWitness) {
        let _ = self.parts.witness.set(witness);
    }

    /// Makes a health check for another member.
    pub async fn probe_here(&self, check: bytes::Bytes) -> Option<bytes::Bytes> {
        self.parts.witness.get()?(check).await
    }

    /// Asks another member to make a health check.
    pub async fn probe_at(
        &self,
        member: MemberId,
        peer_address: &str,
        check: bytes::Bytes,
    ) -> Result<bytes::Bytes, String> {
        self.parts.peers.probe(member, peer_address, check).await
    }

    /// The store in force. Do not keep it: an installed snapshot replaces it.
    pub fn store(&self) -> Arc<RocksStore> {
        self.parts.applied.store.get()
    }

    /// The store in force, with its caches.
    pub fn cached_store(&self) -> Arc<CachedStore> {
        self.parts.applied.store.cached()
    }

    /// How far the store is at this moment.
    pub fn applied_now(&self) -> AppliedMark {
        *self.parts.applied.mark.borrow()
    }

    /// Follows how far the store is.
    pub fn applied(&self) -> latest::Receiver<AppliedMark> {
        self.parts.applied.mark.subscribe()
    }

    pub fn scrubs(&self) -> &ScrubStatus {
        &self.parts.applied.scrubs
    }

    /// Log index at which the members' digests differ and none has a majority.
    pub fn diverged(&self) -> Option<u64> {
        *self.parts.diverged.lock()
    }

    pub fn set_diverged(&self, log_index: Option<u64>) {
        *self.parts.diverged.lock() = log_index;
    }

    pub fn leadership(&self) -> latest::Receiver<Leadership> {
        self.parts.leadership.clone()
    }

    /// Becomes true when this member was removed from the cluster.
    pub fn removed(&self) -> latest::Receiver<bool> {
        self.parts.removed.clone()
    }

    pub fn id(&self) -> MemberId {
        self.parts.id
    }

    pub fn raft(&self) -> &Raft {
        &self.parts.raft
    }

    pub fn snapshots(&self) -> &Arc<Snapshots> {
        &self.parts.snapshots
    }

    pub fn disk(&self) -> &Arc<DiskSpace> {
        &self.parts.disk
    }
}
