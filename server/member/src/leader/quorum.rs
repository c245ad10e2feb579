//! The part of consensus that the leader's jobs use. Tests replace it.
//!
//! Invariants:
//! - Everything is bound to a term. A leader that was deposed proposes nothing more.

use std::time::Duration;

use futures::future::BoxFuture;
use quorate_base::error::ConsensusError;
use quorate_consensus::{Committed, Consensus};
use quorate_proto::LeaseId;
use quorate_state::command::{Command, Envelope, Principal};
use tokio::time::Instant;

pub trait Quorum: Send + Sync + 'static {
    /// Completes when a quorum has confirmed the leader of `term` in a round that began after the call.
    fn confirm(&self, term: u64, deadline: Instant) -> BoxFuture<'_, Result<(), ConsensusError>>;
    /// The sending time of the newest request that a quorum has accepted.
    fn contact(&self) -> Option<Instant>;
    /// A quorum that accepts no request for this long counts as lost.
    fn silence_max(&self) -> Duration;
    /// Stores or clears the remaining times of leases. Completes when that is committed, which may be before apply.
    fn checkpoint(
        &self,
        term: u64,
        checkpoints: Vec<(LeaseId, Option<u64>)>,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<(), ConsensusError>>;
    /// Proposes a command if this member still leads in `term`.
    fn submit(
        &self,
        term: u64,
        command: Command,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Committed, ConsensusError>>;
}

impl Quorum for Consensus {
    fn confirm(&self, term: u64, deadline: Instant) -> BoxFuture<'_, Result<(), ConsensusError>> {
        Box::pin(self.confirm_leadership(term, deadline))
    }

    fn contact(&self) -> Option<Instant> {
        self.leader_contact()
    }

    fn silence_max(&self) -> Duration {
        self.election_timeout()
    }

    fn checkpoint(
        &self,
        term: u64,
        checkpoints: Vec<(LeaseId, Option<u64>)>,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<(), ConsensusError>> {
        Box::pin(self.commit_checkpoints(term, checkpoints, deadline))
    }

    fn submit(
        &self,
        term: u64,
        command: Command,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Committed, ConsensusError>> {
        let envelope = Envelope::new(None, Principal::Cluster, command);
        Box::pin(self.submit_in_term(term, envelope, deadline))
    }
}
