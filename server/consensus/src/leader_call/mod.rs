//! Calls that only the leader can answer. A follower sends them to the leader over two streams.
//!
//! To add a call, add a variant to [`LeaderCall`] and to [`LeaderAnswer`], their messages in `codec.rs`, and an arm in
//! `Consensus::answer`.

pub(crate) mod codec;
mod command;
mod join;
mod lane;
mod renewal;
pub(crate) mod server;
pub(crate) mod stream;

use bytes::Bytes;
use futures::future::BoxFuture;
use quorate_base::error::{ConsensusError, Happened};
use quorate_proto::peer::MembershipChange;
use quorate_proto::peer::membership_change::Kind as ChangeKind;
use quorate_proto::{LeaseId, MemberId};
use tokio::time::Instant;

use crate::cluster::state_version::AllowedVersions;
use crate::errors::unconfirmed;
use crate::shares::Party;
use crate::{Committed, CommittedRun, LeaseCountdown};
pub use command::EncodedCommand;
pub(crate) use renewal::GuardThreads;
pub use renewal::{GuardedRenewal, KeepAliveGuard};

#[derive(Debug, Clone)]
pub enum LeaderCall {
    Write(EncodedCommand),
    /// A run: commands for one log entry, adjacent and in order. The leader refuses all of them or none.
    WriteAll(Vec<EncodedCommand>),
    /// Asks for the log index that must be applied before a linearizable read.
    ReadBarrier,
    KeepAlive(LeaseId),
    /// A renewal for a client whose rights were not checked. Older members send no guard.
    UncheckedKeepAlive(LeaseId, Option<KeepAliveGuard>),
    /// Asks for the remaining time of a lease.
    TimeToLive(LeaseId),
    /// Changes the members or the leader. The message has a known kind, and an id unless it is a transfer.
    ChangeMembers(MembershipChange),
    /// Raises the state version to this one, if all members allow it.
    RaiseStateVersion(u32),
}

#[derive(Debug)]
pub enum LeaderAnswer {
    Written(Committed),
    WrittenAll(CommittedRun),
    /// The log index that must be applied before a linearizable read.
    ReadIndex(u64),
    /// Granted time of the lease in ms; 0 when the lease does not exist.
    Renewed(u64),
    RenewedGuarded(GuardedRenewal),
    /// Access control is enabled, and no guard has shown the right. So the lease was not renewed.
    NeedsRights,
    TimeToLive(LeaseCountdown),
    /// Index of the log entry with the new membership. For a transfer, the id of the new leader.
    MembersChanged(u64),
    /// The state version in force.
    StateVersion(u32),
}

/// The connection to other members for everything except openraft's own messages. The simulation has its own.
pub trait Peers: Send + Sync + 'static {
    /// Sends a call to the leader, whose `Consensus::answer` answers it. An error with `Happened::No` is certain: the
    /// leader did not receive the call, or refused it.
    fn ask(
        &self,
        leader: MemberId,
        call: LeaderCall,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<LeaderAnswer, ConsensusError>>;

    /// Free bytes on the disk of a member. `None` without a recent report.
    fn free_bytes(&self, member: MemberId) -> Option<u64>;

    /// Why this member's calls do not reach its leader, if that has lasted for seconds. It is the end of an alarm.
    fn lasting_failure(&self) -> Option<String> {
        None
    }

    /// Asks a member to describe itself. Members in one process have no peer port, and so no answer.
    fn report<'a>(
        &'a self,
        _member: MemberId,
        _address: &'a str,
        _question: Bytes,
    ) -> BoxFuture<'a, Result<Bytes, String>> {
        Box::pin(async { Err("the member has no peer port".to_owned()) })
    }

    /// Asks a member to make a health check.
    fn probe<'a>(&'a self, _: MemberId, _address: &'a str, _check: Bytes) -> BoxFuture<'a, Result<Bytes, String>> {
        Box::pin(async { Err("the member has no peer port".to_owned()) })
    }

    /// Asks which member is at an address. `None`: none answers.
    fn hello<'a>(&'a self, _address: &'a str) -> BoxFuture<'a, Option<quorate_proto::peer::HelloResponse>> {
        Box::pin(async { None })
    }

    /// Asks a member, which may be this one, for the state versions that it allows.
    fn allowed_versions<'a>(
        &'a self,
        _: MemberId,
        _address: &'a str,
    ) -> BoxFuture<'a, Result<AllowedVersions, String>> {
        Box::pin(async { Err("the member has no peer port".to_owned()) })
    }
}

impl LeaderCall {
    fn commands(&self) -> &[EncodedCommand] {
        match self {
            Self::Write(command) => std::slice::from_ref(command),
            Self::WriteAll(run) => run,
            _ => &[],
        }
    }

    /// The size of its commands.
    fn bytes(&self) -> usize {
        self.commands().iter().map(|command| command.envelope.len()).sum()
    }

    /// Whose share of each queue the call takes.
    pub(crate) fn party(&self) -> Party {
        self.commands().first().map_or(Party::CLUSTER, |first| first.party)
    }

    pub(crate) fn set_party(&mut self, party: Party) {
        match self {
            Self::Write(command) => command.party = party,
            Self::WriteAll(commands) => commands.iter_mut().for_each(|command| command.party = party),
            _ => {}
        }
    }

    /// Whether the call does no harm when the leader executes it twice.
    pub fn is_repeatable(&self) -> bool {
        match self {
            Self::Write(command) => command.has_request_id,
            Self::WriteAll(commands) => commands.iter().all(|command| command.has_request_id),
            Self::ReadBarrier
            | Self::KeepAlive(_)
            | Self::UncheckedKeepAlive(..)
            | Self::TimeToLive(_)
            | Self::RaiseStateVersion(_) => true,
            // A second removal would be refused as unknown, a second transfer would move leadership on.
            Self::ChangeMembers(change) => {
                matches!(change.kind(), ChangeKind::AddLearner | ChangeKind::Promote)
            }
        }
    }

    /// Whether the call may have taken effect when it was sent but not answered.
    pub fn happened_if_unanswered(&self) -> Happened {
        match self {
            Self::Write(_) | Self::WriteAll(_) | Self::ChangeMembers(_) | Self::RaiseStateVersion(_) => {
                Happened::Unknown
            }
            Self::ReadBarrier | Self::KeepAlive(_) | Self::UncheckedKeepAlive(..) | Self::TimeToLive(_) => Happened::No,
        }
    }

    /// For the error text of a deadline that passed.
    pub fn waiting_for(&self) -> &'static str {
        match self {
            Self::Write(_) | Self::WriteAll(_) => "the write to reach a leader",
            Self::ReadBarrier => "a read barrier",
            Self::KeepAlive(_) | Self::UncheckedKeepAlive(..) => "the leader to renew the lease",
            Self::TimeToLive(_) => "the leader's clock of the lease",
            Self::ChangeMembers(_) => "the membership to change",
            Self::RaiseStateVersion(_) => "the state version to rise",
        }
    }
}

/// The error for an answer that does not belong to the call: the program of the leader has a fault.
pub(crate) fn wrong_answer(answer: &LeaderAnswer) -> ConsensusError {
    unconfirmed(format!("the leader answered another question than was asked: {answer:?}"))
}
