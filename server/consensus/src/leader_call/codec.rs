//! Encodes calls to the leader and its answers as messages of the peer service.
//!
//! Invariants:
//! - An answer that cannot be decoded is an error with `Happened::Unknown`.
//! - An error keeps its kind, and whether the write happened. A kind that this program does not know becomes
//!   `NoQuorum`.

use std::time::Duration;

use quorate_base::error::{ConsensusError, Happened};
use quorate_base::telemetry::WriteStages;
use quorate_proto::peer::forward_request::Request;
use quorate_proto::peer::forward_response::Response;
use quorate_proto::peer::membership_change::Kind as ChangeKind;
use quorate_proto::peer::{self, CommandDone, Failure, ForwardResponse, MembershipChange, RunDone, TimeToLiveDone};
use quorate_proto::v1::error_detail::Kind;
use quorate_proto::{LeaseId, MemberId};
use quorate_state::codec::{decode_outcome, encode_outcome};

use super::{EncodedCommand, GuardedRenewal, KeepAliveGuard, LeaderAnswer, LeaderCall};
use crate::errors::{no_quorum, unconfirmed};
use crate::{Committed, CommittedRun, LeaseCountdown};

pub fn encode_call(call: &LeaderCall) -> Request {
    match call {
        LeaderCall::Write(command) => Request::Command(command.envelope.clone()),
        LeaderCall::WriteAll(commands) => {
            let commands = commands.iter().map(|command| command.envelope.clone()).collect();
            Request::Run(peer::Run { commands, of_single_writes: false })
        }
        LeaderCall::ReadBarrier => Request::Barrier(peer::Barrier {}),
        LeaderCall::KeepAlive(lease) => {
            Request::KeepAlive(peer::KeepAlive { lease_id: lease.get(), ..peer::KeepAlive::default() })
        }
        LeaderCall::UncheckedKeepAlive(lease, guard) => {
            let guard = guard.as_ref().map(KeepAliveGuard::encode).unwrap_or_default();
            Request::KeepAlive(peer::KeepAlive { lease_id: lease.get(), unchecked: true, guard })
        }
        LeaderCall::TimeToLive(lease) => Request::TimeToLive(peer::TimeToLive { lease_id: lease.get() }),
        LeaderCall::ChangeMembers(change) => Request::Membership(change.clone()),
        LeaderCall::RaiseStateVersion(version) => Request::RaiseStateVersion(*version),
    }
}

/// Fails for a call that this program does not know.
pub fn decode_call(request: Option<Request>) -> Result<LeaderCall, ConsensusError> {
    let lease = |id| LeaseId::new(id).ok_or_else(unknown);
    Ok(match request {
        Some(Request::Command(envelope)) => LeaderCall::Write(EncodedCommand::received(envelope)?),
        Some(Request::Run(run)) => {
            LeaderCall::WriteAll(run.commands.into_iter().map(EncodedCommand::received).collect::<Result<_, _>>()?)
        }
        Some(Request::Barrier(_)) => LeaderCall::ReadBarrier,
        Some(Request::KeepAlive(asked)) if asked.unchecked => {
            LeaderCall::UncheckedKeepAlive(lease(asked.lease_id)?, KeepAliveGuard::decode(&asked.guard))
        }
        Some(Request::KeepAlive(asked)) => LeaderCall::KeepAlive(lease(asked.lease_id)?),
        Some(Request::TimeToLive(asked)) => LeaderCall::TimeToLive(lease(asked.lease_id)?),
        Some(Request::Membership(change)) if is_known(&change) => LeaderCall::ChangeMembers(change),
        Some(Request::RaiseStateVersion(version)) => LeaderCall::RaiseStateVersion(version),
        Some(Request::Membership(_) | Request::FreeBytes(_)) | None => return Err(unknown()),
    })
}

fn unknown() -> ConsensusError {
    no_quorum("the leader does not know this kind of request; it runs another version of the program")
}

pub fn encode_answer(tag: u64, answer: Result<LeaderAnswer, ConsensusError>) -> ForwardResponse {
    let response = match answer {
        Ok(LeaderAnswer::Written(Committed { outcome, log_index, term, stages })) => {
            let (outcome, WriteStages { log_us, quorum_us, apply_us }) = (encode_outcome(&outcome), stages);
            Response::Command(CommandDone { outcome, log_index, term, log_us, quorum_us, apply_us })
        }
        Ok(LeaderAnswer::WrittenAll(CommittedRun { outcomes, log_index, term, stages })) => {
            let WriteStages { log_us, quorum_us, apply_us } = stages;
            let outcomes = outcomes.iter().map(encode_outcome).collect();
            Response::Run(RunDone { outcomes, log_index, term, log_us, quorum_us, apply_us })
        }
        Ok(LeaderAnswer::ReadIndex(index)) => Response::Barrier(index),
        Ok(LeaderAnswer::Renewed(ttl_ms)) => Response::KeepAliveTtlMs(ttl_ms),
        Ok(LeaderAnswer::RenewedGuarded(GuardedRenewal { ttl_ms, compares_hold, applied_index })) => {
            let applied_index = applied_index.unwrap_or(0);
            Response::GuardedKeepAlive(peer::GuardedKeepAliveDone { ttl_ms, compares_hold, applied_index })
        }
        Ok(LeaderAnswer::NeedsRights) => Response::NeedsRights(true),
        Ok(LeaderAnswer::TimeToLive(LeaseCountdown { granted_ms, remaining_ms, grace_ms })) => {
            Response::TimeToLive(TimeToLiveDone { granted_ms, remaining_ms, grace_ms })
        }
        Ok(LeaderAnswer::MembersChanged(index)) => Response::MembershipDone(index),
        Ok(LeaderAnswer::StateVersion(version)) => Response::StateVersion(version),
        Err(error) => Response::Failure(encode_failure(&error)),
    };
    ForwardResponse { tag, response: Some(response) }
}

pub fn decode_answer(response: ForwardResponse) -> Result<LeaderAnswer, ConsensusError> {
    Ok(match response.response {
        Some(Response::Command(done)) => {
            let outcome = decode_outcome(&done.outcome).map_err(|error| unreadable(&error.to_string()))?;
            let stages = WriteStages { log_us: done.log_us, quorum_us: done.quorum_us, apply_us: done.apply_us };
            LeaderAnswer::Written(Committed { outcome, log_index: done.log_index, term: done.term, stages })
        }
        Some(Response::Run(done)) => {
            let outcomes: Result<_, _> = done.outcomes.iter().map(decode_outcome).collect();
            let outcomes = outcomes.map_err(|error| unreadable(&error.to_string()))?;
            let stages = WriteStages { log_us: done.log_us, quorum_us: done.quorum_us, apply_us: done.apply_us };
            LeaderAnswer::WrittenAll(CommittedRun { outcomes, log_index: done.log_index, term: done.term, stages })
        }
        Some(Response::Barrier(index)) => LeaderAnswer::ReadIndex(index),
        Some(Response::KeepAliveTtlMs(ttl_ms)) => LeaderAnswer::Renewed(ttl_ms),
        Some(Response::GuardedKeepAlive(peer::GuardedKeepAliveDone { ttl_ms, compares_hold, applied_index })) => {
            LeaderAnswer::RenewedGuarded(GuardedRenewal { ttl_ms, compares_hold, applied_index: Some(applied_index) })
        }
        Some(Response::NeedsRights(_)) => LeaderAnswer::NeedsRights,
        Some(Response::TimeToLive(TimeToLiveDone { granted_ms, remaining_ms, grace_ms })) => {
            LeaderAnswer::TimeToLive(LeaseCountdown { granted_ms, remaining_ms, grace_ms })
        }
        Some(Response::MembershipDone(index)) => LeaderAnswer::MembersChanged(index),
        Some(Response::StateVersion(version)) => LeaderAnswer::StateVersion(version),
        Some(Response::Failure(failure)) => return Err(decode_failure(failure)),
        None => return Err(unreadable("it is of an unknown kind")),
    })
}

fn unreadable(why: &str) -> ConsensusError {
    unconfirmed(format!("the leader's answer cannot be read: {why}"))
}

fn encode_failure(error: &ConsensusError) -> Failure {
    let (kind, message) = match error {
        ConsensusError::NoQuorum { reason, .. } => (Kind::NoQuorum, reason.clone()),
        ConsensusError::Overloaded { .. } => (Kind::Overloaded, error.to_string()),
        ConsensusError::DiskSpace { .. } => (Kind::DiskSpace, error.to_string()),
        ConsensusError::Deadline { .. } => (Kind::Deadline, error.to_string()),
        ConsensusError::ShuttingDown { .. } => (Kind::ShuttingDown, error.to_string()),
        ConsensusError::MemberFailed { reason, .. } => (Kind::MemberFailed, reason.clone()),
        ConsensusError::TooLarge { .. } => (Kind::TooLarge, error.to_string()),
        ConsensusError::StateVersion { .. } => (Kind::StateVersion, error.to_string()),
        ConsensusError::Membership { reason } => (Kind::Membership, reason.clone()),
    };
    let happened = error.happened().into();
    let mut failure = Failure { kind: kind.into(), happened, message, ..Failure::default() };
    match error {
        ConsensusError::Overloaded { retry_after, .. } => {
            failure.retry_after_ms = u64::try_from(retry_after.as_millis()).unwrap_or(u64::MAX);
        }
        ConsensusError::DiskSpace { member } => failure.member = member.get(),
        ConsensusError::TooLarge { bytes, bytes_max } => {
            (failure.bytes, failure.bytes_max) = (*bytes as u64, *bytes_max as u64);
        }
        ConsensusError::StateVersion { needed, in_force } => {
            (failure.version_needed, failure.version_in_force) = (*needed, *in_force);
        }
        _ => {}
    }
    failure
}

fn decode_failure(failure: Failure) -> ConsensusError {
    let happened = Happened::try_from(failure.happened).unwrap_or(Happened::Unknown);
    let kind = Kind::try_from(failure.kind).unwrap_or_default();
    let size = |bytes| usize::try_from(bytes).unwrap_or(usize::MAX);
    match (kind, MemberId::new(failure.member)) {
        (Kind::Overloaded, _) => ConsensusError::Overloaded {
            queue: "a queue of the leader",
            retry_after: Duration::from_millis(failure.retry_after_ms),
        },
        (Kind::DiskSpace, Some(member)) => ConsensusError::DiskSpace { member },
        (Kind::Deadline, _) => ConsensusError::Deadline { waiting_for: "the leader", happened },
        // The leader shuts down, not this member: another member will lead.
        (Kind::ShuttingDown, _) => ConsensusError::NoQuorum { reason: "the leader is shutting down".into(), happened },
        (Kind::MemberFailed, _) => ConsensusError::MemberFailed { reason: failure.message, happened },
        (Kind::TooLarge, _) => {
            ConsensusError::TooLarge { bytes: size(failure.bytes), bytes_max: size(failure.bytes_max) }
        }
        (Kind::StateVersion, _) => {
            ConsensusError::StateVersion { needed: failure.version_needed, in_force: failure.version_in_force }
        }
        (Kind::Membership, _) => ConsensusError::Membership { reason: failure.message },
        _ => ConsensusError::NoQuorum { reason: failure.message, happened },
    }
}

/// Whether this program can make the change.
fn is_known(change: &MembershipChange) -> bool {
    ChangeKind::try_from(change.kind).is_ok_and(|kind| change.id != 0 || kind == ChangeKind::Transfer)
}

#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod tests;
