//! Why a request failed inside the member, and whether its write has taken effect.
//!
//! Invariants:
//! - `Happened::No` is proven: by our own checks, or by a refusal before the log was written. Everything that may have
//!   reached a log is `Unknown`.

pub mod shorten;

use std::time::Duration;

use quorate_proto::MemberId;
use quorate_state::outcome::Rejection;
use quorate_state::view::ReadError;

/// Whether a write has taken effect. `No`: it will not do so later either. `Unknown`: it may do so later, and a retry
/// must carry the same request id.
pub use quorate_proto::v1::error_detail::Happened;

/// Why consensus returned no outcome.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ConsensusError {
    /// No leader is known, or it cannot reach a quorum.
    #[error("no quorum: {reason}; try again, or another member")]
    NoQuorum { reason: String, happened: Happened },
    /// A bounded queue is full.
    #[error("overloaded: {queue} is full; try again in {} ms", retry_after.as_millis())]
    Overloaded { queue: &'static str, retry_after: Duration },
    /// A member that the quorum needs is short of disk space.
    #[error(
        "disk space is short on member {member}: nothing that grows is taken, because its disk is nearly full or its store \
         has reached quota-bytes; delete keys and compact (quorate compact --keep 0), or give it more disk or quota-bytes, and it \
         clears by itself"
    )]
    DiskSpace { member: MemberId },
    #[error("the deadline passed while waiting for {waiting_for}")]
    Deadline { waiting_for: &'static str, happened: Happened },
    #[error("this member is shutting down; use another")]
    ShuttingDown { happened: Happened },
    /// The member has taken itself out of service.
    #[error("this member cannot serve: {reason}; use another")]
    MemberFailed { reason: String, happened: Happened },
    /// An encoded command is larger than the limit.
    #[error("the command has {bytes} bytes encoded, at most {bytes_max} are allowed; split it")]
    TooLarge { bytes: usize, bytes_max: usize },
    /// Not all members may know this command.
    #[error(
        "the command needs state version {needed}, the cluster is at {in_force}: upgrade all members first, then run \
         `quorate upgrade finish`"
    )]
    StateVersion { needed: u32, in_force: u32 },
    /// A change of the membership was refused. The reason says what to do.
    #[error("{reason}")]
    Membership { reason: String },
}

impl ConsensusError {
    /// The same error of a larger operation. An earlier part of it may have taken effect.
    #[must_use]
    pub fn with_unknown_outcome(mut self) -> Self {
        match &mut self {
            Self::NoQuorum { happened, .. }
            | Self::Deadline { happened, .. }
            | Self::ShuttingDown { happened }
            | Self::MemberFailed { happened, .. } => *happened = Happened::Unknown,
            _ => self = Self::NoQuorum { reason: self.to_string(), happened: Happened::Unknown },
        }
        self
    }

    /// Whether the failed write has taken effect.
    pub fn happened(&self) -> Happened {
        match self {
            Self::NoQuorum { happened, .. }
            | Self::Deadline { happened, .. }
            | Self::ShuttingDown { happened }
            | Self::MemberFailed { happened, .. } => *happened,
            Self::Overloaded { .. }
            | Self::DiskSpace { .. }
            | Self::TooLarge { .. }
            | Self::StateVersion { .. }
            | Self::Membership { .. } => Happened::No,
        }
    }
}

/// Why a read or a write failed. Each API translates it to its own codes.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    #[error(transparent)]
    Consensus(#[from] ConsensusError),
    /// The state machine refused the command.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// The store could not be read at the requested revision.
    #[error(transparent)]
    Unreadable(#[from] ReadError),
    /// The request itself is wrong.
    #[error("{0}")]
    Invalid(&'static str),
    /// The request is larger than a setting allows.
    #[error("{0}")]
    TooLarge(String),
    /// The client may not send or open more now.
    #[error(transparent)]
    Limited(#[from] LimitReached),
}

/// A limit is reached. Nothing has happened.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{reason}; try again in {retry_after_ms} ms")]
pub struct LimitReached {
    /// Names the limit and its setting.
    pub reason: String,
    pub retry_after_ms: u64,
}
