//! Puts the commands of all members in one order, and applies them at every member. Only this crate knows openraft,
//! `RocksDB` and the files of a member. It may use `quorate-base` and `quorate-state`, and knows no client.
//!
//! Begin with `handle.rs`. `docs/internals/architecture.md` follows one Put through the folders.
//!
//! Invariants:
//! - An outcome is answered only after its entry is committed (synced at a quorum) and applied at the member that
//!   proposed it.
//! - A read barrier serves only callers that asked before its round started. This holds at each hop.
#![deny(clippy::disallowed_macros)]

pub mod apply;
pub mod archive;
mod bounded_queue;
pub mod cluster;
pub mod data_dir;
mod errors;
mod flaws;
pub(crate) mod handle;
pub mod leader_call;
pub mod log;
pub mod peers;
pub mod propose;
pub mod shares;
pub mod start;
pub mod store;
pub mod types;

pub use handle::Consensus;
pub use start::{ConsensusStartError, Params};

use futures::future::BoxFuture;
use quorate_base::error::ConsensusError;
use quorate_base::telemetry::WriteStages;
use quorate_proto::{LeaseId, MemberId, Revision};
use quorate_state::accounts::AuthStatus;
use quorate_state::apply::Applied;
use quorate_state::outcome::{Changes, LeaseChange, Outcome};
use tokio::time::Instant;

/// The commands of one run.
pub const RUN_COMMANDS_MAX: usize = 512;

/// A command that was committed and applied. Its outcome may still be a refusal by the state machine.
#[derive(Debug, Clone)]
pub struct Committed {
    pub outcome: Outcome,
    /// Index of the log entry that carried the command.
    pub log_index: u64,
    /// Term of the leader that answered.
    pub term: u64,
    pub stages: WriteStages,
}

/// Commands that were committed in one log entry, and applied.
#[derive(Debug, Clone)]
pub struct CommittedRun {
    /// One for each command, in order.
    pub outcomes: Vec<Outcome>,
    pub log_index: u64,
    /// Term of the leader that answered.
    pub term: u64,
    pub stages: WriteStages,
}

/// Receives the changes of every applied entry, in order, once they are in the store. Runs on the apply thread, so it
/// must not block.
pub trait ApplySink: Send + Sync + 'static {
    /// Rights may have ended. This comes before the changes of the same entry, so that no change outruns it. The first
    /// call has the state at the start.
    fn accounts_changed(&self, _auth: AuthStatus) {}
    /// This comes before the store has these rules, so that no view outruns it. The first call has the rules at the start.
    fn rules_changing(&self, _rules: &quorate_state::rules::Rules) {}
    /// The whole result of an entry, before [`Self::applied`] gets its changes. It has node events only after
    /// [`Consensus::collect_node_events`].
    fn nodes_applied(&self, _applied: &Applied) {}
    /// The reads that apply answers between two commands.
    fn placed_reads(&self) -> Option<std::sync::Arc<quorate_state::nodes::PlacedReads>>;
    fn applied(&self, changes: Changes, leases: &[LeaseChange]);
    /// A snapshot has replaced the store: everything derived from earlier changes is void.
    fn installed(&self, revision: Revision, compact_revision: Revision);
}

/// The leader's lease clocks. All calls fail at a member that does not lead.
pub trait LeaseClock: Send + Sync + 'static {
    /// Renews after a quorum round that began after this call. Gives the TTL in ms, 0 when the lease does not exist.
    fn keep_alive(&self, lease: LeaseId, deadline: Instant) -> BoxFuture<'_, Result<u64, ConsensusError>>;
    fn time_to_live(&self, lease: LeaseId, deadline: Instant) -> BoxFuture<'_, Result<LeaseCountdown, ConsensusError>>;
}

/// A lease by the leader's clock. All times are 0 when it does not exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LeaseCountdown {
    pub granted_ms: u64,
    pub remaining_ms: u64,
    /// The part of the remaining time that an election or an outage has added. It does not show that the holder lives.
    pub grace_ms: u64,
}

/// Whether this member leads. The leader's jobs start on `Leading`, and are stopped and awaited on any other value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Leadership {
    Following {
        /// The leader, if one is known.
        leader: Option<MemberId>,
    },
    /// This member leads, and has applied the first entry of its own term.
    Leading { term: u64 },
}

/// One member of the cluster, as the membership lists it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberRecord {
    pub id: MemberId,
    /// Name that the operator gave.
    pub name: String,
    /// `host:port` for members.
    pub peer_address: String,
    /// `host:port` for clients.
    pub client_address: String,
    /// The member has no vote, or its vote is not in force yet.
    pub learner: bool,
    /// The member is a learner that does not ask for a vote.
    pub observer: bool,
}

/// What this member currently knows about consensus.
#[derive(Debug, Clone)]
pub struct ConsensusStatus {
    pub term: u64,
    /// The leader, if one is known.
    pub leader: Option<MemberId>,
    pub applied_index: u64,
    /// Last index known here to be committed.
    pub committed_index: u64,
    /// Last index in the local log.
    pub last_log_index: u64,
    pub members: Vec<MemberRecord>,
    /// Bytes of the log on disk.
    pub log_bytes: u64,
    /// At the leader: the committed entries that the slowest observer has not confirmed.
    pub observer_lag: u64,
}
