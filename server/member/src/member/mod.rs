//! One member, as every API uses it: writes through the log, linearizable reads, watches, and response headers. Nothing
//! here depends on the API of the request.

mod access;
mod alarms;
pub mod backups;
mod closing;
mod contact;
mod operations;
mod read;
mod request_ids;
mod scan;

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use quorate_base::config::Limits;
use quorate_base::error::{ConsensusError, Happened, RequestError};
use quorate_base::runtime::tasks::Tasks;
use quorate_base::runtime::{chance, due, latest};
use quorate_base::tls::MemberTls;
use quorate_consensus::Consensus;
use quorate_proto::v1::Header;
use quorate_proto::{LeaseId, MemberId, Revision};
use quorate_state::command::{Command, Envelope, Principal, RequestId, Txn};
use quorate_state::outcome::{AccessError, Done, Rejection};
use tokio::time::Instant;

use crate::access::Authenticator;
use crate::access::call::{self, PendingWrite};
use crate::watch::wake_batcher::WakeBatchers;
use crate::watch::{ConsensusHistory, Hub, OnContactLoss, Session};
pub use access::reading;
pub use contact::watch_contact;
pub use operations::{Operations, Reloaded};
pub use read::{StoreView, Weight};
use request_ids::RequestIds;
pub use scan::scan;

/// A write with an unknown outcome is retried after this pause.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Identity {
    pub cluster_id: u64,
    pub member_id: MemberId,
}

/// What all APIs of a member share.
pub struct Member {
    pub consensus: Arc<Consensus>,
    pub hub: Arc<Hub>,
    pub identity: Identity,
    pub limits: Limits,
    /// After three election timeouts without a leader, watches end so that clients go to another member.
    pub election_timeout: Duration,
    pub tls: MemberTls,
    pub authenticator: Arc<Authenticator>,
    pub tasks: Tasks,
    pub operations: Operations,
    request_ids: RequestIds,
    /// The newest revision in any response of this member. A follower may still have to apply it.
    newest_answered: AtomicI64,
    wake_batchers: WakeBatchers,
    closing: latest::Sender<bool>,
}

/// The result of a write that the state machine accepted.
#[derive(Debug)]
pub struct Written {
    pub header: Header,
    pub done: Done,
    /// The result is remembered from an earlier attempt.
    pub replayed: bool,
    pub log_index: u64,
}

/// Whether an earlier attempt of a write may have reached a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Attempt {
    First,
    MayBeRepeated,
}

impl Member {
    pub fn new(
        consensus: Arc<Consensus>,
        hub: Arc<Hub>,
        identity: Identity,
        limits: Limits,
        election_timeout: Duration,
        tls: MemberTls,
        tasks: Tasks,
    ) -> Arc<Self> {
        let authenticator = Authenticator::new(Arc::clone(&consensus), tasks.clone());
        Arc::new(Self {
            consensus,
            hub,
            identity,
            limits,
            election_timeout,
            tls,
            authenticator: Arc::new(authenticator),
            tasks,
            operations: Operations::default(),
            request_ids: RequestIds::default(),
            newest_answered: AtomicI64::new(Revision::ZERO.get()),
            wake_batchers: WakeBatchers::default(),
            closing: latest::Sender::new(false),
        })
    }

    /// The watches of a new stream of this client. Call this on the runtime that serves the stream.
    pub fn watches(&self, who: &Principal, on_contact_loss: OnContactLoss) -> Session {
        let history = Arc::new(ConsensusHistory { consensus: Arc::clone(&self.consensus), who: who.clone() });
        let session = Session::new(Arc::clone(&self.hub), history, on_contact_loss, self.tasks.clone());
        session.until(self.end_of(who)).woken_by(self.wake_batchers.here(&self.tasks))
    }

    /// Turns a deadline error into "no quorum" if that was the reason for the delay.
    pub fn explain(&self, error: ConsensusError) -> ConsensusError {
        let lost = || self.consensus.leader_contact().is_none_or(|at| at.elapsed() > self.election_timeout);
        match error {
            ConsensusError::Deadline { waiting_for, happened } if lost() => {
                let reason = format!("no leader with a quorum was heard of while waiting for {waiting_for}");
                ConsensusError::NoQuorum { reason, happened }
            }
            error => error,
        }
    }

    /// The header of a response that reflects `revision`.
    pub fn header(&self, revision: Revision) -> Header {
        self.header_in_term(revision, self.consensus.term())
    }

    fn header_in_term(&self, revision: Revision, raft_term: u64) -> Header {
        // Most responses have no newer revision. A plain read is then cheaper, because all threads share this value.
        if revision.get() > self.newest_answered.load(Ordering::Acquire) {
            self.newest_answered.fetch_max(revision.get(), Ordering::AcqRel);
        }
        Header {
            cluster_id: self.identity.cluster_id,
            member_id: self.identity.member_id.get(),
            revision: revision.get(),
            raft_term,
        }
    }

    /// A committed log index. Writes that are submitted from now on get a higher one.
    pub fn seen_index(&self) -> u64 {
        self.consensus.applied_now().next_index.saturating_sub(1)
    }

    /// Submits a command of a principal and waits for its result. A write without an id gets one here.
    pub async fn write(
        &self,
        who: &Principal,
        id: Option<RequestId>,
        command: Command,
        deadline: Instant,
    ) -> Result<Written, RequestError> {
        let minted = id.is_none().then(|| self.request_ids.mint(self.seen_index()));
        let request = id.or_else(|| minted.as_ref().map(|minted| minted.id));
        let pending = PendingWrite::begin(who, &command)?;
        let again = matches!(who, Principal::User { .. }).then(|| command.clone());
        let attempt = if id.is_some() { Attempt::MayBeRepeated } else { Attempt::First };
        let mut written = self.submit(Envelope { request, principal: who.clone(), command }, attempt, deadline).await;
        if let Some(command) = again.filter(|_| is_of_old_user(&written)) {
            // Boxed, so that the futures of released programs do not grow.
            written = Box::pin(self.write_renewed(who, request, command, attempt, deadline)).await;
        }
        let pending = pending.replayed(written.as_ref().is_ok_and(|written| written.replayed));
        pending.end(written.as_ref().map(|written| (written.header.revision, &written.done)));
        written
    }

    /// Repeats a write that was rejected because the roles of its user have changed since this member recognised it. It
    /// stays rejected if the user has got another password.
    async fn write_renewed(
        &self,
        who: &Principal,
        request: Option<RequestId>,
        command: Command,
        attempt: Attempt,
        deadline: Instant,
    ) -> Result<Written, RequestError> {
        loop {
            self.barrier(deadline).await?;
            let principal = self.current(who).await?;
            let written =
                self.submit(Envelope { request, principal, command: command.clone() }, attempt, deadline).await;
            if !is_of_old_user(&written) {
                return written;
            }
        }
    }

    async fn submit(&self, envelope: Envelope, attempt: Attempt, deadline: Instant) -> Result<Written, RequestError> {
        self.refuse_stranger(&envelope.principal, deadline).await?;
        self.authenticator.rehearse(&envelope.principal, &[], Some(&envelope.command));
        if matches!(envelope.principal, Principal::User { .. } | Principal::ApiToken(_)) {
            // Boxed, so that the futures of all other writes do not grow.
            Box::pin(self.refuse_without_right(&envelope, attempt, deadline)).await?;
        }
        self.send_to_leader(envelope, deadline).await
    }

    async fn send_to_leader(&self, envelope: Envelope, deadline: Instant) -> Result<Written, RequestError> {
        let (step, _pending) = (call::step("waiting for the leader"), self.tasks.metrics.pending_write());
        let submitted = self.consensus.submit(envelope, deadline).await.map_err(|error| self.explain(error));
        let submitted = submitted.inspect_err(|_| self.tasks.metrics.writes_failed.inc())?;
        step.written(submitted.stages);
        let header = self.header_in_term(submitted.outcome.revision, submitted.term);
        let done = submitted.outcome.result?;
        Ok(Written { header, done, replayed: submitted.outcome.replayed, log_index: submitted.log_index })
    }

    /// Submits a transaction. `None` means that its compares did not hold.
    pub async fn write_if(
        &self,
        who: &Principal,
        txn: Txn,
        deadline: Instant,
    ) -> Result<Option<Written>, RequestError> {
        let written = self.write(who, None, Command::Txn(txn), deadline).await?;
        match &written.done {
            Done::Txn(done) => Ok(done.succeeded.then_some(written)),
            done => Err(unexpected(done)),
        }
    }

    /// Submits a command until its outcome is known, at most for `patience`. All attempts have the same request id, so
    /// the command takes effect at most once.
    pub async fn write_until_known(
        &self,
        who: &Principal,
        command: Command,
        patience: Duration,
    ) -> Result<Written, RequestError> {
        let minted = self.request_ids.mint(self.seen_index());
        let end = Instant::now() + patience;
        let mut unknown = None;
        loop {
            let deadline = end.min(due::default());
            let error = match self.write(who, Some(minted.id), command.clone(), deadline).await {
                Err(RequestError::Consensus(error)) => error,
                done => return access::last_attempt(done, unknown),
            };
            if error.happened() == Happened::Unknown {
                unknown = Some(error.clone());
            }
            let over = Instant::now() >= end || self.is_closing();
            match &unknown {
                None => return Err(error.into()),
                Some(unknown) if over => return Err(unknown.clone().into()),
                Some(_) => tokio::time::sleep_until(end.min(Instant::now() + RETRY_PAUSE)).await,
            }
        }
    }
}

/// Whether a write was rejected because its user has changed. It had no effect, and its id is still free.
fn is_of_old_user(written: &Result<Written, RequestError>) -> bool {
    matches!(written, Err(RequestError::Rejected(Rejection::Access(AccessError::OldRevision))))
}

/// The error for an outcome of another command. What the command did is then unknown.
pub fn unexpected(done: &Done) -> RequestError {
    tracing::error!(?done, "{UNEXPECTED}");
    ConsensusError::MemberFailed { reason: UNEXPECTED.to_owned(), happened: Happened::Unknown }.into()
}

/// Says that an outcome does not belong to its command.
pub const UNEXPECTED: &str = "the outcome does not belong to the command; this is a bug in Quorate";

/// The id of a new lease. It is positive, as in the etcd API.
pub fn new_lease_id() -> LeaseId {
    chance::id(|number| LeaseId::new(number.cast_signed() & i64::MAX))
}
