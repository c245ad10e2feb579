//! Why a request to discovery failed.
//!
//! Invariants:
//! - Each text names the instance, the problem and the remedy.

use quorate_base::error::{ConsensusError, RequestError};
use quorate_state::outcome::Rejection;
use quorate_state::rules::Cause;

#[derive(Debug, thiserror::Error)]
pub enum DiscoveryError {
    /// The request itself is wrong.
    #[error("{0}")]
    Invalid(String),
    /// The document or the answer is over its bound.
    #[error("{0}")]
    TooLarge(String),
    #[error("there is no {name}: it has expired, was deregistered, or was never registered")]
    NotFound { name: String },
    #[error("{name} is registered by another: {by}; choose another id, or deregister that one first")]
    Exists { name: String, by: String },
    #[error("the document of {name} cannot be read ({reason}); mend it, or deregister it")]
    Malformed { name: String, reason: String },
    #[error("{name} was changed by others again and again meanwhile; try again")]
    Contended { name: String },
    #[error("several hosts have the {name}; name one in the header Quorate-Host, or give each instance its own id")]
    Ambiguous { name: String },
    /// This member cannot answer now. Others can.
    #[error("{0}")]
    Unavailable(String),
    #[error(transparent)]
    Request(#[from] RequestError),
}

impl From<ConsensusError> for DiscoveryError {
    fn from(error: ConsensusError) -> Self {
        Self::Request(error.into())
    }
}

impl DiscoveryError {
    pub fn invalid(reason: impl Into<String>) -> Self {
        Self::Invalid(reason.into())
    }

    /// Whether the service has moved to another cluster.
    pub fn has_moved(&self) -> bool {
        matches!(self, Self::Request(RequestError::Rejected(Rejection::Rule(refusal))) if refusal.cause == Cause::Moved)
    }

    /// Whether a right is missing.
    pub fn is_refusal(&self) -> bool {
        matches!(self, Self::Request(RequestError::Rejected(Rejection::Access(_))))
    }
}
