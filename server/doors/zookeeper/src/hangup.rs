//! The two ways in which a request fails: its reply has an error code, or its connection closes.
//!
//! Invariants:
//! - An error code says that the request had no effect. The wire has no code for an unknown outcome, so that closes the
//!   connection. The client then resumes its session, at this member or another.
//! - A refusal has a code of ZooKeeper 3.4. A later one, such as `QuotaExceeded`, ends the connection thread of kazoo 2.8 and
//!   with it the session. Java's clients before 3.7 throw an unchecked exception.

use std::io;

use quorate_base::error::{ConsensusError, LimitReached, RequestError};
use quorate_member::{Call, NodeWatchEnd};
use quorate_state::outcome::Rejection;
use quorate_state::rules::Cause;
use quorate_zookeeper_wire::{BadLength, ErrorCode};
use tonic::Code;

/// The code for each limit of size, number or rate. Clients repeat no request after it. Some take `NoAuth` to mean that the
/// node exists.
const OVER_LIMIT: ErrorCode = ErrorCode::BadArguments;

/// Why a connection closes. Its session lives on.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Hangup {
    #[error(transparent)]
    Socket(#[from] io::Error),
    #[error(transparent)]
    Frame(#[from] BadLength),
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error("the watches have ended: {0:?}")]
    Watches(NodeWatchEnd),
    #[error("{0}")]
    Because(&'static str),
}

impl From<ConsensusError> for Hangup {
    fn from(error: ConsensusError) -> Self {
        Self::Request(error.into())
    }
}

impl From<LimitReached> for Hangup {
    fn from(reached: LimitReached) -> Self {
        Self::Request(reached.into())
    }
}

/// Ends a call that has failed. Returns the code of its reply, or the reason to close.
pub(crate) fn refuse(call: &Call, error: RequestError) -> Result<ErrorCode, Hangup> {
    let (status, code) = match &error {
        RequestError::Rejected(Rejection::Access(refused)) if refused.asks_for_login() => (Code::Unauthenticated, None),
        RequestError::Rejected(Rejection::Access(_)) => (Code::PermissionDenied, Some(ErrorCode::NoAuth)),
        RequestError::Consensus(ConsensusError::DiskSpace { .. }) | RequestError::Limited(_) => {
            (Code::ResourceExhausted, Some(OVER_LIMIT))
        }
        RequestError::Rejected(Rejection::TooManyChanges { .. } | Rejection::Invalid(_))
        | RequestError::Consensus(ConsensusError::TooLarge { .. })
        | RequestError::Invalid(_)
        | RequestError::TooLarge(_) => (Code::InvalidArgument, Some(ErrorCode::BadArguments)),
        RequestError::Rejected(Rejection::Rule(breach)) => match breach.cause {
            Cause::Freeze | Cause::Close | Cause::Moved => (Code::InvalidArgument, Some(ErrorCode::NoAuth)),
            _ => (Code::InvalidArgument, Some(OVER_LIMIT)),
        },
        // The later writes of the session have their outcome, so this one cannot be repeated in its place.
        RequestError::Rejected(Rejection::Unchecked) => (Code::Aborted, Some(ErrorCode::RuntimeInconsistency)),
        // The session has ended, or another connection has it.
        RequestError::Rejected(_) => (Code::Aborted, None),
        RequestError::Consensus(_) | RequestError::Unreadable(_) => (Code::Unavailable, None),
    };
    call.end(status, &error.to_string());
    code.ok_or(Hangup::Request(error))
}

/// Ends a call with the error code of its reply, if it has one. The metrics of all doors have gRPC's codes.
pub(crate) fn end(call: &Call, code: Option<ErrorCode>) {
    let status = match code {
        None => Code::Ok,
        Some(ErrorCode::NoNode | ErrorCode::NoWatcher) => Code::NotFound,
        Some(ErrorCode::NodeExists) => Code::AlreadyExists,
        Some(ErrorCode::NoAuth) => Code::PermissionDenied,
        Some(ErrorCode::BadVersion | ErrorCode::NotEmpty | ErrorCode::NoChildrenForEphemerals) => {
            Code::FailedPrecondition
        }
        Some(ErrorCode::Unimplemented) => Code::Unimplemented,
        Some(_) => Code::InvalidArgument,
    };
    call.end(status, if status == Code::PermissionDenied { "the ACL of the node does not allow it" } else { "" });
}
