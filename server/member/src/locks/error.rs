//! Why a lock or an election was not acquired, or was lost.
//!
//! Invariants:
//! - After [`LockError::Busy`], [`LockError::Lost`] and [`LockError::Conflict`] the call has neither a hold nor a
//!   contender.

use std::time::Duration;

use quorate_base::error::{ConsensusError, Happened, RequestError};

use super::contender::{LockMode, Name};

#[derive(Debug, thiserror::Error)]
pub enum LockError {
    /// Other callers hold it, and the call does not wait, or not any longer.
    #[error("{name} is held by {holders}; try again later, or wait for it")]
    Busy { name: String, holders: String },
    #[error(
        "{what} of {name} is gone: its lease ended, or its key was deleted; begin again with a lease that is kept alive"
    )]
    Lost {
        /// The hold, the position in the queue, or the leadership.
        what: &'static str,
        name: String,
    },
    /// The call does not fit to the contenders that exist.
    #[error("{0}")]
    Conflict(String),
    #[error(transparent)]
    Request(#[from] RequestError),
}

impl From<ConsensusError> for LockError {
    fn from(error: ConsensusError) -> Self {
        Self::Request(error.into())
    }
}

impl LockError {
    pub(super) fn deadline(happened: Happened) -> Self {
        ConsensusError::Deadline { waiting_for: "the lock to become free", happened }.into()
    }

    pub(super) fn lost_position(name: &Name) -> Self {
        Self::Lost { what: "the position in the queue", name: name.to_string() }
    }

    /// The acquire exists already, in another mode.
    pub(super) fn other_mode(name: &Name, mode: LockMode) -> Self {
        Self::Conflict(format!(
            "this acquire of {name} exists already, as {mode:?}; each acquire needs its own acquire_id"
        ))
    }

    /// This member cannot know when the contender holds.
    pub(super) fn no_leader() -> Self {
        let reason = "this member has lost contact with the leader; the position in the queue is kept for another call";
        ConsensusError::NoQuorum { reason: reason.into(), happened: Happened::Unknown }.into()
    }

    /// This member stops. A contender may stay in the queue for another call.
    pub fn stopping() -> Self {
        ConsensusError::ShuttingDown { happened: Happened::Unknown }.into()
    }

    /// The same error of a call whose contender stays. The caller must ask again or release it.
    pub(super) fn with_contender_left(self) -> Self {
        match self {
            Self::Request(RequestError::Consensus(error)) => error.with_unknown_outcome().into(),
            other => other,
        }
    }

    /// Other callers changed the queue again and again.
    pub(super) fn contended() -> Self {
        let retry_after = Duration::from_millis(50);
        ConsensusError::Overloaded { queue: "the queue of changes to this lock", retry_after }.into()
    }
}
