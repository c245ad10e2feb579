//! Writes: commands that go through the log. The rules here hold for the runs of `run.rs` too.
//!
//! Invariants:
//! - Each write has a request id, so that this member can repeat it at the next leader.
//! - Once an attempt may have happened, no failure is answered as "did not happen".

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_base::config::Limits;
use quorate_base::error::{ConsensusError, Happened, RequestError};
use quorate_base::runtime::{chance, due};
use quorate_consensus::leader_call::EncodedCommand;
use quorate_proto::v1::Header;
use quorate_proto::{Key, LeaseId};
use quorate_state::codec::{decode_envelope, encode_envelope};
use quorate_state::command::{Command, Envelope, Principal, Put, RequestId, Txn, TxnOp};
use quorate_state::key::KeyEdit;
use quorate_state::nodes::{LONG_STEPS_MAX, Step};
use quorate_state::outcome::{AccessError, Done, Outcome, Rejection};
use quorate_state::rules::{MoveStep, MovedRecord, RuleChange};
use tokio::time::Instant;

use super::withheld::{Loggable, may_be_withheld};
use crate::access::meter::{OpenStep, PendingWrite, first_keys};
use crate::{Call, Member, Needs, Weight};

/// A write with an unknown outcome is retried after this pause.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// [`Call::write_decided`] looks this long for the outcome. That is enough for several elections.
const OUTCOME_PATIENCE: Duration = Duration::from_secs(15);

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
pub(super) enum Attempt {
    First,
    MayBeRepeated,
}

/// The attempts of a write or of a run, until its outcome is known.
pub(super) struct Attempts {
    pub end: Instant,
    /// The error of the last attempt that may have happened.
    pub unknown: Option<ConsensusError>,
}

impl Attempts {
    /// The deadline of the next attempt.
    pub fn deadline(&self) -> Instant {
        self.end.min(due::default())
    }

    pub fn has_failed(&mut self, error: &ConsensusError) {
        if error.happened() != Happened::No {
            self.unknown = Some(error.clone());
        }
    }

    /// Waits for the next attempt. If none follows, returns the error for the client.
    pub async fn pause(&self, member: &Member, error: &ConsensusError) -> Result<(), ConsensusError> {
        let is_lasting = matches!(error, ConsensusError::TooLarge { .. } | ConsensusError::StateVersion { .. });
        if is_lasting || Instant::now() >= self.end || member.is_closing() {
            return Err(self.unknown.as_ref().unwrap_or(error).clone());
        }
        tokio::time::sleep_until(self.end.min(Instant::now() + RETRY_PAUSE)).await;
        Ok(())
    }

    /// The result after the last attempt. [`Call::refuse_stranger`] and a failed read of the rights concern only this
    /// attempt, so they do not say that nothing has happened.
    fn result(self, last: Result<Written, RequestError>) -> Result<Written, RequestError> {
        match (last, self.unknown) {
            (
                Err(RequestError::Rejected(Rejection::Access(AccessError::NoUser)) | RequestError::Unreadable(_)),
                Some(unknown),
            ) => Err(unknown.into()),
            (last, _) => last,
        }
    }
}

impl Call {
    /// Submits a command and waits for its result. A write without an id gets one here.
    pub fn write(
        &self,
        id: Option<RequestId>,
        command: Command,
    ) -> impl Future<Output = Result<Written, RequestError>> {
        self.write_within(Some(&self.member.limits), id, command)
    }

    /// Refuses a command that is too large for [`Self::write`]. A dry run needs this.
    pub fn check_sizes(&self, command: &Command) -> Result<(), RequestError> {
        check_sizes(command, &self.member.limits)
    }

    /// A write of documents of locks and services, which have limits of their own.
    pub(crate) fn write_unbounded(
        &self,
        id: Option<RequestId>,
        command: Command,
    ) -> impl Future<Output = Result<Written, RequestError>> {
        self.write_within(None, id, command)
    }

    /// Each level of async functions copies the futures below it. So this has few levels, and boxes its rare steps.
    async fn write_within(
        &self,
        limits: Option<&Limits>,
        id: Option<RequestId>,
        command: Command,
    ) -> Result<Written, RequestError> {
        limits.map_or(Ok(()), |limits| check_sizes(&command, limits))?;
        let minted = id.is_none().then(|| self.member.request_ids.mint(self.member.seen_index()));
        let request = id.or_else(|| minted.as_ref().map(|minted| minted.id));
        let pending = self.begin_write(&command)?;
        let attempt = if id.is_some() { Attempt::MayBeRepeated } else { Attempt::First };
        let (mut written, sent) = self.submit(request, command, attempt).await;
        if self.must_repeat(&written) {
            written = Box::pin(self.write_again(sent, written, attempt)).await;
        }
        self.end_write(pending, written.as_ref());
        written
    }

    /// Submits `sent` with the rights of the member. It is the command `asked` of the client, and changes of keys on
    /// which clients have no right. All guards apply to `asked`. Call it behind a read barrier.
    pub(crate) async fn write_extended(&self, asked: Command, sent: Command) -> Result<Written, RequestError> {
        let pending = self.begin_write(&asked)?;
        let write = async {
            self.read_checked(Needs::Command(Box::new(asked)), Weight::Light, |_| Ok(())).await?;
            let _timed = self.timed(|metrics| &metrics.write_seconds);
            let own = Self { author: Some(Arc::new(self.author())), ..self.member.own_call() };
            own.until(self.deadline).write_decided(sent).await
        };
        let written = write.await;
        self.end_write(pending, written.as_ref());
        written
    }

    /// The guards before each write: the limit of leases, the line for the audit log, and the dry run.
    pub(super) fn begin_write(&self, command: &Command) -> Result<PendingWrite, RequestError> {
        self.meter().inspect(|meter| meter.concerns(|| first_keys(command)));
        let pending = PendingWrite::begin(self.meter(), &self.who, command)?;
        self.rehearse_check(|view, sender| view.may_run(&sender.who, command));
        Ok(pending)
    }

    /// Records the result of a write.
    pub(super) fn end_write(&self, pending: PendingWrite, written: Result<&Written, &RequestError>) {
        let pending = pending.replayed(written.is_ok_and(|written| written.replayed));
        pending
            .end(written.inspect_err(|error| self.met(error)).map(|written| (written.header.revision, &written.done)));
    }

    /// Checks the right, adds the verdict of the schemas, and sends the write. Also returns its encoded envelope.
    async fn submit(
        &self,
        request: Option<RequestId>,
        command: Command,
        attempt: Attempt,
    ) -> (Result<Written, RequestError>, Bytes) {
        let command = {
            let mut envelope = self.envelope(request, command);
            let mut checked = self.authorise(&envelope, attempt).await;
            if checked.is_ok() && self.member.hub.old_copies().exist() {
                checked = Box::pin(self.refuse_old_copies(&envelope, attempt)).await;
            }
            if checked.is_ok() && self.fences.is_some() {
                checked = Box::pin(self.add_fences(&mut envelope, attempt)).await;
            }
            if checked.is_ok() && self.may_meet_schemas(&envelope) {
                checked = Box::pin(self.check_schemas(&mut envelope, attempt)).await;
            }
            if let Err(error) = checked {
                return (Err(error), encode_envelope(&envelope));
            }
            self.encode(&envelope)
        };
        let sent = command.envelope.clone();
        (self.send_to_leader(command).await, sent)
    }

    /// Adds the verdict of the schemas. Refuses a write that they refuse, unless an earlier attempt has taken effect.
    async fn check_schemas(&self, envelope: &mut Envelope, attempt: Attempt) -> Result<(), RequestError> {
        self.add_verdict(envelope).await?;
        if !may_be_withheld(envelope) {
            return Ok(());
        }
        match self.loggable(envelope).await? {
            Loggable::Whole => Ok(()),
            Loggable::StandIn(stand_in) => self.send_to_leader(self.encode(&stand_in)).await.map(drop),
            Loggable::Nothing(rejection) => self.refuse_unless_done(envelope, attempt, rejection).await,
        }
    }

    /// Whether a schema or the roles of the user have changed since this member has checked the write. It then had no
    /// effect, and its id is still free.
    fn must_repeat(&self, written: &Result<Written, RequestError>) -> bool {
        match written {
            Err(RequestError::Rejected(Rejection::Unchecked)) => true,
            Err(RequestError::Rejected(Rejection::Access(AccessError::OldRevision))) => {
                matches!(self.who, Principal::User { .. })
            }
            _ => false,
        }
    }

    async fn write_again(
        &self,
        sent: Bytes,
        mut written: Result<Written, RequestError>,
        attempt: Attempt,
    ) -> Result<Written, RequestError> {
        while self.must_repeat(&written)
            && let Ok(Envelope { request, command, .. }) = decode_envelope(&sent)
        {
            (written, _) = self.with_changed_user().await?.submit(request, command, attempt).await;
        }
        written
    }

    pub(super) fn envelope(&self, request: Option<RequestId>, command: Command) -> Envelope {
        let author = self.author();
        let is_sent = !author.note.is_empty() || author.who != Principal::Cluster;
        Envelope { author: is_sent.then_some(author), ..Envelope::new(request, self.who.clone(), command) }
    }

    pub(super) async fn send_to_leader(&self, command: EncodedCommand) -> Result<Written, RequestError> {
        let member = &self.member;
        let (step, _measured) = self.measure_write();
        let command = EncodedCommand { may_wait: self.may_wait, is_vital: self.is_vital, ..command };
        let submitted = std::pin::pin!(member.consensus.submit_encoded(command, self.deadline));
        let submitted = member.answer_of(submitted).await;
        let submitted = submitted.inspect_err(|_| member.tasks.metrics.writes_failed.inc())?;
        step.written(submitted.stages);
        self.written(submitted.outcome, submitted.term, submitted.log_index)
    }

    /// Encodes a command for the queues of this call's client. A clean-up with the member's rights keeps its place behind
    /// the client's own writes.
    pub(super) fn encode(&self, envelope: &Envelope) -> EncodedCommand {
        let mut command = EncodedCommand::new(envelope);
        if let Some(meter) = self.meter() {
            command.party = meter.party();
            meter.count_written(command.envelope.len());
        }
        command
    }

    /// Measures the wait for the leader, until both results are dropped.
    pub(super) fn measure_write(&self) -> (OpenStep<'_>, impl Sized) {
        let (step, pending) = (self.step("waiting for the leader"), self.member.tasks.metrics.pending_write());
        (step, (pending, self.timed(|metrics| &metrics.write_seconds)))
    }

    pub(super) fn written(&self, outcome: Outcome, term: u64, log_index: u64) -> Result<Written, RequestError> {
        let header = self.member.header_in_term(outcome.revision, term);
        Ok(Written { header, done: outcome.result?, replayed: outcome.replayed, log_index })
    }

    /// Submits a transaction. `None` means that its compares did not hold.
    pub(crate) async fn write_if(&self, txn: Txn) -> Result<Option<Written>, RequestError> {
        let written = self.write_unbounded(None, Command::Txn(txn)).await?;
        match &written.done {
            Done::Txn(done) => Ok(done.succeeded.then_some(written)),
            done => Err(unexpected(done)),
        }
    }

    /// A write for an API without request ids. It waits for a leader until the deadline of the call, and longer for an
    /// unknown outcome. It checks `value-bytes-max`. The door checks `txn-ops-max`, as its clients count operations.
    pub async fn write_decided(&self, command: Command) -> Result<Written, RequestError> {
        check_sizes(&command, &Limits { txn_ops_max: usize::MAX, ..self.member.limits })?;
        self.repeat_write(command, self.deadline, self.deadline.max(Instant::now() + OUTCOME_PATIENCE)).await
    }

    /// Submits a command until its outcome is known, at most for `patience`. All attempts have the same request id, so
    /// the command takes effect at most once.
    pub(crate) async fn write_until_known(
        &self,
        command: Command,
        patience: Duration,
    ) -> Result<Written, RequestError> {
        let end = Instant::now() + patience;
        self.repeat_write(command, end.min(due::default()), end).await
    }

    /// The first attempt lasts until `first_end`, and all of them until `end`.
    async fn repeat_write(&self, command: Command, first_end: Instant, end: Instant) -> Result<Written, RequestError> {
        let minted = self.member.request_ids.mint(self.member.seen_index());
        let mut attempts = Attempts { end, unknown: None };
        loop {
            let attempt = self.clone().until(if attempts.unknown.is_none() { first_end } else { attempts.deadline() });
            let error = match attempt.write_unbounded(Some(minted.id), command.clone()).await {
                Err(RequestError::Consensus(error)) => error,
                done => return attempts.result(done),
            };
            attempts.has_failed(&error);
            if attempts.unknown.is_none() {
                return Err(error.into());
            }
            attempts.pause(&self.member, &error).await?;
        }
    }
}

/// Applies the settings `value-bytes-max` and `txn-ops-max`. An API may count more strictly, in its own words.
pub(super) fn check_sizes(command: &Command, limits: &Limits) -> Result<(), RequestError> {
    match command {
        Command::Put(put) => check_value(put, limits),
        Command::Txn(txn) => check_txn(txn, limits),
        Command::Edit(edits) => check_edits(edits, limits),
        Command::Rules { change: RuleChange::Offer(offer), .. } => check_edits(&offer.edits, limits),
        Command::Rules { change: RuleChange::Move(step), .. } => check_move(step, limits),
        Command::Nodes(nodes) => check_steps(&nodes.steps, limits),
        _ => Ok(()),
    }
}

fn check_edits(edits: &[KeyEdit], limits: &Limits) -> Result<(), RequestError> {
    edits.iter().try_for_each(|edit| check_bytes(&edit.key, edit.value.as_ref(), limits))
}

fn check_move(step: &MoveStep, limits: &Limits) -> Result<(), RequestError> {
    let MoveStep::Fill { records, .. } = step else { return Ok(()) };
    records.iter().try_for_each(|record| match record {
        MovedRecord::Key(moved) => check_bytes(&moved.key, Some(&moved.value), limits),
        MovedRecord::Counters { .. } => Ok(()),
    })
}

fn check_txn(txn: &Txn, limits: &Limits) -> Result<(), RequestError> {
    let ops_max = limits.txn_ops_max;
    if txn.compares.len().max(txn.then.len()).max(txn.otherwise.len()) > ops_max {
        return Err(RequestError::TooLarge(format!(
            "the transaction has more than {ops_max} operations or compares; split it"
        )));
    }
    txn.then.iter().chain(&txn.otherwise).try_for_each(|op| match op {
        TxnOp::Put(put) => check_value(put, limits),
        TxnOp::Txn(txn) => check_txn(txn, limits),
        TxnOp::Range(_) | TxnOp::Delete(_) => Ok(()),
    })
}

/// The state machine bounds the number of steps, because recursive deletes send far more than `txn-ops-max`.
fn check_steps(steps: &[Step], limits: &Limits) -> Result<(), RequestError> {
    if steps.len() > LONG_STEPS_MAX {
        return Err(RequestError::TooLarge(format!("the command has more than {LONG_STEPS_MAX} steps; split it")));
    }
    steps.iter().try_for_each(|step| step.path().map_or(Ok(()), |path| check_bytes(path, step.data(), limits)))
}

fn check_value(put: &Put, limits: &Limits) -> Result<(), RequestError> {
    check_bytes(&put.key, put.value.as_ref(), limits)
}

fn check_bytes(key: &Key, value: Option<&Bytes>, limits: &Limits) -> Result<(), RequestError> {
    let (bytes, bytes_max) = (value.map_or(0, Bytes::len), limits.value_bytes_max);
    if bytes > bytes_max {
        return Err(RequestError::TooLarge(format!(
            "the value of {key} has {bytes} bytes, at most {bytes_max} are allowed; split it, or raise value-bytes-max"
        )));
    }
    Ok(())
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

#[cfg(test)]
mod tests {
    use quorate_state::command::Owner;
    use quorate_state::nodes::{CallerIdentities, Nodes};
    use quorate_state::outcome::Fault;

    use super::*;

    #[test]
    fn a_failure_before_the_last_attempt_leaves_the_outcome_unknown() {
        let unknown = ConsensusError::ShuttingDown { happened: Happened::Unknown };
        for error in [RequestError::Unreadable(Fault::Latched.into()), Rejection::Access(AccessError::NoUser).into()] {
            let done = Attempts { end: Instant::now(), unknown: Some(unknown.clone()) }.result(Err(error));
            assert!(
                matches!(&done, Err(RequestError::Consensus(it)) if it.happened() == Happened::Unknown),
                "{done:?}"
            );
        }
    }

    #[test]
    fn values_and_operations_are_bounded_at_each_level() {
        let limits = Limits::default();
        let put = |bytes| Put::new(Key::new("/a").unwrap(), vec![0; bytes].into(), Owner::None);
        let nested = |otherwise| {
            Command::Txn(Txn { then: vec![TxnOp::Txn(Txn { otherwise, ..Txn::default() })], ..Txn::default() })
        };
        let refusal = |command| match check_sizes(&command, &limits) {
            Err(RequestError::TooLarge(reason)) => reason,
            other => panic!("{other:?}"),
        };
        check_sizes(&Command::Put(put(limits.value_bytes_max)), &limits).unwrap();
        check_sizes(&nested(vec![TxnOp::Put(put(1)); limits.txn_ops_max]), &limits).unwrap();
        assert!(refusal(Command::Put(put(limits.value_bytes_max + 1))).contains("1572865 bytes"));
        assert!(refusal(nested(vec![TxnOp::Put(put(limits.value_bytes_max + 1))])).contains("value-bytes-max"));
        assert!(refusal(nested(vec![TxnOp::Put(put(1)); limits.txn_ops_max + 1])).contains("operations"));

        let set = |bytes| Step::Set { path: Key::new("/a").unwrap(), data: Some(vec![0; bytes].into()), version: None };
        let root = Key::new("/").unwrap();
        let nodes = |steps| {
            Command::Nodes(Nodes { root: root.clone(), session: None, identities: CallerIdentities::default(), steps })
        };
        check_sizes(&nodes(vec![set(1); LONG_STEPS_MAX]), &limits).unwrap();
        assert!(refusal(nodes(vec![set(1), set(limits.value_bytes_max + 1)])).contains("value-bytes-max"));
        assert!(refusal(nodes(vec![set(1); LONG_STEPS_MAX + 1])).contains("steps"));
    }
}
