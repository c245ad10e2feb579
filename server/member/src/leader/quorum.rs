//! The part of consensus that the leader's jobs use. Tests replace it.
//!
//! Invariants:
//! - Everything is bound to a term. A leader that was deposed proposes nothing more.

use futures::future::BoxFuture;
use quorate_base::error::ConsensusError;
use quorate_consensus::{Committed, Consensus};
use quorate_state::command::{Command, Envelope, Principal};
use tokio::time::Instant;

pub trait Quorum: Send + Sync + 'static {
    /// Completes when a quorum has confirmed the leader of `term` in a round that began after the call.
    fn confirm(&self, term: u64, deadline: Instant) -> BoxFuture<'_, Result<(), ConsensusError>>;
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

    fn submit(
        &self,
        term: u64,
        command: Command,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Committed, ConsensusError>> {
        let envelope = Envelope { request: None, principal: Principal::Cluster, command };
        Box::pin(self.submit_in_term(term, envelope, deadline))
    }
}
