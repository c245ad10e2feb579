//! Runs: writes of one client that must take effect in the order in which it sent them.
//!
//! The commands of a run go into one log entry. An attempt with an unknown outcome may still reach the log, also after a
//! later attempt. So all attempts that may reach the log have the same commands and the same ids. The first one in the
//! log decides all commands, and the others get the remembered answers.
//!
//! Invariants:
//! - No command takes effect after a later one of its run.
//! - A command leaves its run only while no attempt may have reached a log: for its size, a limit, a missing right, a
//!   schema, or disk space.
//! - All commands of an attempt have one sender. So apply refuses the credentials of all of them, or of none.
//! - A long run is sent in parts. A part is sent only when the outcome of all earlier parts is known.

use std::time::Duration;

use futures::future::join_all;
use quorate_base::error::{ConsensusError, Happened, RequestError};
use quorate_consensus::leader_call::EncodedCommand;
use quorate_consensus::{CommittedRun, RUN_COMMANDS_MAX};
use quorate_state::codec::decode_envelope;
use quorate_state::command::{Command, Envelope, Principal};
use quorate_state::flaw::Flaw;
use quorate_state::nodes::{PlacedRead, Placement};
use quorate_state::outcome::{AccessError, Rejection};
use tokio::time::Instant;

use super::withheld::{Loggable, may_be_withheld};
use super::write::{Attempt, Attempts, check_sizes};
use crate::access::meter::PendingWrite;
use crate::{Call, Position, Written};

/// A part takes commands until it has this many encoded bytes, like a batch.
const PART_BYTES_MAX: usize = 1 << 20;

/// What became of one write of a run.
#[derive(Debug)]
pub struct RunResult {
    /// A consensus error says whether the write may have happened. After all other errors, it has not.
    pub result: Result<Written, RequestError>,
    /// The state that the result reflects, also for a rejection. This member may still have to apply it. It never goes
    /// back within a run.
    pub at: Position,
}

/// Submits writes in order, and repeats them until their outcome is known, at most for `patience`. Returns one result for
/// each. A write that is rejected, or refused for disk space, does not stop the later ones. After any other consensus
/// error, all later writes fail too.
///
/// `reads` lie between the writes. This member notes their nodes when it applies the writes.
/// [`Call::read_nodes`] must still check the rights of each read.
pub async fn write_around_reads(
    writes: Vec<(Call, Command)>,
    reads: Vec<PlacedRead>,
    patience: Duration,
) -> (Vec<RunResult>, Option<Placement>) {
    if Flaw::RunUnordered.is_planted() {
        let alone = writes.into_iter().map(|write| run(vec![write], Vec::new(), patience));
        return (join_all(alone).await.into_iter().flat_map(|(results, _)| results).collect(), None);
    }
    run(writes, reads, patience).await
}

impl Call {
    /// A run of one write: see [`write_around_reads`].
    pub async fn write_alone(&self, command: Command, patience: Duration) -> RunResult {
        let result = run(vec![(self.clone(), command)], Vec::new(), patience).await.0.pop();
        result.unwrap_or_else(|| unreachable!("a run has one result for each write"))
    }
}

async fn run(
    writes: Vec<(Call, Command)>,
    reads: Vec<PlacedRead>,
    patience: Duration,
) -> (Vec<RunResult>, Option<Placement>) {
    let Some(member) = writes.first().map(|(call, _)| call.member.clone()) else { return (Vec::new(), None) };
    let end = Instant::now() + patience;
    let minted = member.request_ids.mint_run(writes.len(), member.seen_index());
    let placement =
        (!reads.is_empty()).then(|| member.hub.nodes().placed_reads().place(minted.id, writes.len(), reads));
    let mut run =
        Run { results: Vec::with_capacity(writes.len()), attempts: Attempts { end, unknown: None }, failure: None };
    let (mut part, mut bytes) = (Vec::<RunWrite>::with_capacity(writes.len().min(RUN_COMMANDS_MAX)), 0);
    for (offset, (call, command)) in writes.into_iter().enumerate() {
        let has_other_sender = part.last().is_some_and(|last| last.call.who != call.who);
        if part.len() >= RUN_COMMANDS_MAX || bytes >= PART_BYTES_MAX || has_other_sender {
            run.send(std::mem::take(&mut part)).await;
            bytes = 0;
        }
        let call = call.until(end);
        let mut envelope = call.envelope(Some(minted.nth(offset)), command);
        if !part.is_empty() && call.may_read_siblings(&envelope) {
            run.send(std::mem::take(&mut part)).await;
            bytes = 0;
        }
        let mut checked = run.check(&call, &mut envelope).await;
        if checked.is_ok() && may_be_withheld(&envelope) {
            // The write is decided on the store, which must have the earlier writes.
            run.send(std::mem::take(&mut part)).await;
            (checked, bytes) = (Box::pin(run.withhold(&call, &mut envelope, checked)).await, 0);
        }
        let checked = checked.map(|pending| {
            let encoded = call.encode(&envelope);
            bytes += encoded.envelope.len();
            part.push(RunWrite { offset, call, sender: envelope.principal, encoded, pending });
        });
        run.results.push(checked.err().map(|error| RunResult { result: Err(error), at: member.position() }));
    }
    run.send(part).await;
    let mut newest = Position::default();
    let mut in_order = |mut result: RunResult| {
        newest = newest.or_later(result.at);
        result.at = newest;
        result
    };
    // Unlike `flatten`, this reuses the list.
    (run.results.into_iter().filter_map(|result| result.map(&mut in_order)).collect(), placement)
}

struct Run {
    /// By the offset of the write. `None`: the write is in a part that has no outcome yet.
    results: Vec<Option<RunResult>>,
    /// Those of the part that is being sent.
    attempts: Attempts,
    /// Why no more parts are sent. It did not happen.
    failure: Option<ConsensusError>,
}

/// A write that has passed the checks of this member.
struct RunWrite {
    offset: usize,
    call: Call,
    /// The principal of its envelope.
    sender: Principal,
    encoded: EncodedCommand,
    pending: PendingWrite,
}

impl Run {
    /// Checks the size, the limits and the rights of a write.
    async fn check(&mut self, call: &Call, envelope: &mut Envelope) -> Result<PendingWrite, RequestError> {
        if let Some(failure) = &self.failure {
            return Err(failure.clone().into());
        }
        check_sizes(&envelope.command, &call.member.limits)?;
        let pending = call.begin_write(&envelope.command)?;
        // Boxed, so that the futures of writes without access control and schemas do not grow.
        if (call.member.has_access_control() || call.may_meet_schemas(envelope))
            && let Err(error) = Box::pin(check(call, envelope)).await
        {
            return Err(self.refuse(call, pending, error));
        }
        Ok(pending)
    }

    /// Replaces or refuses a write whose value must not reach the log.
    async fn withhold(
        &mut self,
        call: &Call,
        envelope: &mut Envelope,
        checked: Result<PendingWrite, RequestError>,
    ) -> Result<PendingWrite, RequestError> {
        let pending = checked?;
        let loggable = match &self.failure {
            Some(failure) => Err(failure.clone().into()),
            None => call.loggable(envelope).await,
        };
        let error = match loggable {
            Ok(Loggable::Whole) => return Ok(pending),
            Ok(Loggable::StandIn(stand_in)) => {
                *envelope = *stand_in;
                return Ok(pending);
            }
            Ok(Loggable::Nothing(rejection)) => rejection.into(),
            Err(error) => error,
        };
        Err(self.refuse(call, pending, error))
    }

    fn refuse(&mut self, call: &Call, pending: PendingWrite, error: RequestError) -> RequestError {
        if let RequestError::Consensus(failure) = &error {
            self.failure = Some(failure.clone());
        }
        call.end_write(pending, Err(&error));
        error
    }

    /// Submits a part until its outcome is known, and notes the results.
    async fn send(&mut self, mut part: Vec<RunWrite>) {
        self.attempts.unknown = None;
        // The writes were checked one by one, so the first one has the oldest principal.
        if let Some(who) = part.first().map(|first| first.sender.clone()) {
            set_sender(&mut part, &who);
        }
        while let Some(call) = part.first().map(|first| first.call.clone().until(self.attempts.deadline())) {
            let error = match self.attempt(&call, &mut part).await {
                Ok(()) => continue,
                Err(error) => error,
            };
            self.attempts.has_failed(&error);
            if self.attempts.unknown.is_none() && matches!(error, ConsensusError::DiskSpace { .. }) {
                let growing: Vec<_> = part.extract_if(.., |write| write.encoded.grows).collect();
                if !growing.is_empty() {
                    self.fail(growing, &error);
                    continue;
                }
            }
            if let Err(last) = self.attempts.pause(&call.member, &error).await {
                let reason = format!("an earlier write of the client has failed ({error})");
                self.failure = Some(ConsensusError::NoQuorum { reason, happened: Happened::No });
                return self.fail(part, &last);
            }
        }
    }

    /// Submits a part once. Afterwards the part is empty, or has the present principal of its user and must be repeated.
    async fn attempt(&mut self, call: &Call, part: &mut Vec<RunWrite>) -> Result<(), ConsensusError> {
        let CommittedRun { outcomes, log_index, term, .. } = submit(call, part).await?;
        let is = |wanted: Rejection| outcomes.iter().any(|outcome| outcome.result.as_ref().err() == Some(&wanted));
        if is(Rejection::RequestExpired) {
            let reason = "the cluster no longer remembers whether the writes were applied".to_owned();
            // No further attempt can find out.
            self.attempts.end = Instant::now();
            return Err(ConsensusError::NoQuorum { reason, happened: Happened::Unknown });
        }
        if is(AccessError::OldRevision.into()) {
            match Box::pin(call.with_changed_user()).await {
                Ok(renewed) if set_sender(part, &renewed.who) => return Ok(()),
                Err(RequestError::Consensus(error)) => return Err(error),
                // The writes stay rejected.
                _ => {}
            }
        }
        for (write, outcome) in part.drain(..).zip(outcomes) {
            let at = Position { log_index, revision: outcome.revision };
            self.finish(write, call.written(outcome, term, log_index), at);
        }
        Ok(())
    }

    fn fail(&mut self, writes: Vec<RunWrite>, error: &ConsensusError) {
        for write in writes {
            write.call.member.tasks.metrics.writes_failed.inc();
            let at = write.call.member.position();
            self.finish(write, Err(error.clone().into()), at);
        }
    }

    fn finish(&mut self, write: RunWrite, result: Result<Written, RequestError>, at: Position) {
        write.call.end_write(write.pending, result.as_ref());
        self.results[write.offset] = Some(RunResult { result, at });
    }
}

/// Refuses a write without the right before it takes room in the log. Gives it the present principal of its user, and
/// the verdict of the schemas.
async fn check(call: &Call, envelope: &mut Envelope) -> Result<(), RequestError> {
    call.authorise(envelope, Attempt::First).await?;
    envelope.principal = call.clone().with_current_rights().await?.who;
    if call.may_meet_schemas(envelope) { call.add_verdict(envelope).await } else { Ok(()) }
}

/// Returns whether any write had another sender.
fn set_sender(part: &mut [RunWrite], who: &Principal) -> bool {
    let mut has_changed = false;
    for write in part.iter_mut().filter(|write| write.sender != *who) {
        let Ok(envelope) = decode_envelope(&write.encoded.envelope) else { unreachable!("this member has encoded it") };
        write.encoded = write.call.encode(&Envelope { principal: who.clone(), ..envelope });
        (write.sender, has_changed) = (who.clone(), true);
    }
    has_changed
}

/// Sends a part to the leader, and measures that for each of its calls.
async fn submit(call: &Call, part: &[RunWrite]) -> Result<CommittedRun, ConsensusError> {
    let member = &call.member;
    let measured: Vec<_> = part.iter().map(|write| write.call.measure_write()).collect();
    let commands = part.iter().map(|write| write.encoded.clone()).collect();
    let run = std::pin::pin!(member.consensus.submit_run(commands, call.deadline));
    let run = member.answer_of(run).await?;
    for (step, _measured) in measured {
        step.written(run.stages);
    }
    Ok(run)
}
