//! The one table from internal errors to gRPC codes and error details.
//!
//! Invariants:
//! - Every refusal of a write says whether the write has happened. `No` is used only where this is proven.
//! - The code tells the client what to do. `INVALID_ARGUMENT`: correct the request. `UNAVAILABLE`: try another member.
//!   `RESOURCE_EXHAUSTED`: try later. `UNAUTHENTICATED`: log in again. Other codes: make a new decision.

use quorate_base::error::shorten::{REFUSAL_BYTES_MAX, shortened};
use quorate_base::error::{ConsensusError, Happened, LimitReached, RequestError};
use quorate_member::locks::LockError;
use quorate_member::port::http::BodyError;
use quorate_member::{SnapshotError, UNEXPECTED};
use quorate_proto::v1::error_detail::{Action, Kind};
use quorate_proto::v1::{BatchError, ErrorDetail};
use quorate_proto::{KeyError, PathError};
use quorate_services::DiscoveryError;
use quorate_state::outcome::{AccessError, Done, Rejection};
use quorate_state::view::ReadError;
use tonic::{Code, Status};

/// Corrects the gRPC library's error for a message over its limit. With its code, `OutOfRange`, etcd's clients believe
/// that the revision they asked for is compacted. Other gRPC libraries use `ResourceExhausted`.
pub fn relabel_too_large(status: Status) -> Status {
    if status.code() != Code::OutOfRange || !status.message().contains("message length too large") {
        return status;
    }
    let numbers = status.message().split(|character: char| !character.is_ascii_digit());
    let [bytes, bytes_max] = *numbers.filter(|number| !number.is_empty()).collect::<Vec<_>>() else { return status };
    let message = format!("grpc: received message larger than max ({bytes} vs. {bytes_max})");
    Refusal::new(Code::ResourceExhausted, Kind::TooLarge, Happened::No, message).into()
}

/// The result of a step that can refuse the request.
pub type Result<T, E = Refusal> = std::result::Result<T, E>;

/// Why a request was refused.
#[derive(Debug, Clone, PartialEq)]
pub struct Refusal {
    pub code: Code,
    /// What happened, to what, and what to do about it.
    pub message: String,
    /// Details for programs.
    pub detail: ErrorDetail,
}

impl Refusal {
    pub fn new(code: Code, kind: Kind, happened: Happened, message: impl Into<String>) -> Self {
        let detail = ErrorDetail { kind: kind.into(), happened: happened.into(), ..ErrorDetail::default() };
        Self { code, message: shortened(message.into(), REFUSAL_BYTES_MAX), detail }
    }

    /// The request itself is wrong.
    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(Code::InvalidArgument, Kind::InvalidArgument, Happened::No, message)
    }

    /// The request is larger than allowed.
    pub fn too_large(message: impl Into<String>) -> Self {
        Self::new(Code::InvalidArgument, Kind::TooLarge, Happened::No, message)
    }

    /// The cluster is not in the state that the request needs.
    pub fn precondition(message: impl Into<String>) -> Self {
        Self::new(Code::FailedPrecondition, Kind::Precondition, Happened::No, message)
    }

    /// The credentials are wrong.
    pub fn unauthenticated(message: impl Into<String>) -> Self {
        Self::new(Code::Unauthenticated, Kind::Unauthenticated, Happened::No, message)
    }

    /// An error that no request should be able to cause.
    pub fn internal(message: impl Into<String>) -> Self {
        Self::new(Code::Internal, Kind::Internal, Happened::Unknown, message)
    }

    /// This member cannot serve the request now. Nothing was changed.
    pub fn member_failed(message: impl Into<String>) -> Self {
        Self::new(Code::Unavailable, Kind::MemberFailed, Happened::No, message)
    }

    pub fn shutting_down() -> Self {
        ConsensusError::ShuttingDown { happened: Happened::No }.into()
    }

    /// The refusal as an answer in a batch stream.
    pub fn into_batch_error(self) -> BatchError {
        BatchError { code: self.code.into(), message: self.message, detail: Some(with_action(self.detail)) }
    }
}

/// Adds what the caller should do. This comes last, because it depends on whether the write has happened.
fn with_action(detail: ErrorDetail) -> ErrorDetail {
    let may_have_happened = detail.happened() != Happened::No;
    let action = match detail.kind() {
        // An earlier attempt had other credentials.
        Kind::Unauthenticated if may_have_happened => Action::RetrySameId,
        Kind::InvalidArgument
        | Kind::FutureRevision
        | Kind::Compacted
        | Kind::LeaseExists
        | Kind::KeyNotFound
        | Kind::Precondition
        | Kind::TooLarge
        | Kind::Membership
        | Kind::StateVersion
        | Kind::LockConflict
        | Kind::InstanceExists
        | Kind::Unauthenticated
        | Kind::PermissionDenied
        | Kind::AccountNotFound
        | Kind::Rule
        | Kind::AccountExists => Action::FixRequest,
        Kind::LeaseNotFound | Kind::LockLost | Kind::InstanceNotFound => Action::Reacquire,
        Kind::LockBusy
        | Kind::NoQuorum
        | Kind::Overloaded
        | Kind::DiskSpace
        | Kind::Deadline
        | Kind::ShuttingDown
        | Kind::MemberFailed => {
            if may_have_happened {
                Action::RetrySameId
            } else {
                Action::Retry
            }
        }
        Kind::RequestExpired | Kind::Internal | Kind::Unimplemented | Kind::Unspecified => Action::GiveUp,
    };
    ErrorDetail { action: action.into(), ..detail }
}

impl From<Refusal> for Status {
    fn from(refusal: Refusal) -> Self {
        let details = with_action(refusal.detail).to_status_details(refusal.code.into(), &refusal.message);
        Self::with_details(refusal.code, refusal.message, details.into())
    }
}

impl From<KeyError> for Refusal {
    fn from(error: KeyError) -> Self {
        Self::invalid(error.to_string())
    }
}

impl From<PathError> for Refusal {
    fn from(error: PathError) -> Self {
        Self::invalid(error.to_string())
    }
}

impl From<RequestError> for Refusal {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::Consensus(error) => error.into(),
            RequestError::Rejected(rejection) => rejection.into(),
            RequestError::Unreadable(error) => error.into(),
            RequestError::Invalid(reason) => Self::invalid(reason),
            RequestError::TooLarge(reason) => Self::too_large(reason),
            RequestError::Limited(reached) => reached.into(),
        }
    }
}

impl From<SnapshotError> for Refusal {
    fn from(error: SnapshotError) -> Self {
        match error {
            // A client would repeat the request after a failure of the member, but damage stays.
            SnapshotError::DamagedStore(_) => Self::precondition(error.to_string()),
            SnapshotError::Failed(_) => Self::member_failed(error.to_string()),
        }
    }
}

impl From<BodyError> for Refusal {
    fn from(error: BodyError) -> Self {
        match error {
            BodyError::Invalid(reason) => Self::invalid(reason),
            BodyError::TooLarge(reason) => Self::too_large(reason),
            BodyError::Limited(reached) => reached.into(),
        }
    }
}

impl From<LimitReached> for Refusal {
    fn from(reached: LimitReached) -> Self {
        let mut refusal = Self::new(Code::ResourceExhausted, Kind::Overloaded, Happened::No, reached.to_string());
        refusal.detail.retry_after_ms = reached.retry_after_ms;
        refusal
    }
}

impl From<ConsensusError> for Refusal {
    fn from(error: ConsensusError) -> Self {
        let (code, kind) = match &error {
            ConsensusError::NoQuorum { .. } => (Code::Unavailable, Kind::NoQuorum),
            ConsensusError::Overloaded { .. } => (Code::ResourceExhausted, Kind::Overloaded),
            ConsensusError::DiskSpace { .. } => (Code::ResourceExhausted, Kind::DiskSpace),
            ConsensusError::Deadline { .. } => (Code::DeadlineExceeded, Kind::Deadline),
            ConsensusError::ShuttingDown { .. } => (Code::Unavailable, Kind::ShuttingDown),
            ConsensusError::MemberFailed { .. } => (Code::Unavailable, Kind::MemberFailed),
            ConsensusError::TooLarge { .. } => (Code::InvalidArgument, Kind::TooLarge),
            ConsensusError::StateVersion { .. } => (Code::FailedPrecondition, Kind::StateVersion),
            ConsensusError::Membership { .. } => (Code::FailedPrecondition, Kind::Membership),
        };
        let mut refusal = Self::new(code, kind, error.happened(), error.to_string());
        if let ConsensusError::Overloaded { retry_after, .. } = error {
            refusal.detail.retry_after_ms = u64::try_from(retry_after.as_millis()).unwrap_or(u64::MAX);
        }
        refusal
    }
}

impl From<Rejection> for Refusal {
    fn from(rejection: Rejection) -> Self {
        let (code, kind) = match &rejection {
            Rejection::Precondition { .. } | Rejection::Step { .. } | Rejection::LeaseClaimed { .. } => {
                (Code::FailedPrecondition, Kind::Precondition)
            }
            Rejection::KeyNotFound { .. } => (Code::NotFound, Kind::KeyNotFound),
            Rejection::LeaseNotFound { .. } => (Code::NotFound, Kind::LeaseNotFound),
            Rejection::LeaseExists { .. } => (Code::AlreadyExists, Kind::LeaseExists),
            Rejection::TooManyChanges { .. } => (Code::InvalidArgument, Kind::TooLarge),
            Rejection::FutureRevision { .. } => (Code::OutOfRange, Kind::FutureRevision),
            Rejection::Compacted { .. } => (Code::OutOfRange, Kind::Compacted),
            Rejection::RequestExpired | Rejection::RequestOfOther => (Code::Aborted, Kind::RequestExpired),
            Rejection::NotAPath { .. }
            | Rejection::DuplicateKey { .. }
            | Rejection::Overlap { .. }
            | Rejection::RequestIdReused
            | Rejection::Invalid(_) => (Code::InvalidArgument, Kind::InvalidArgument),
            // After `FAILED_PRECONDITION`, a client that does not know this kind would read and write again, for ever.
            Rejection::Rule(_) => (Code::InvalidArgument, Kind::Rule),
            Rejection::Fenced { .. } => (Code::Aborted, Kind::LockLost),
            Rejection::Unchecked => (Code::Unavailable, Kind::MemberFailed),
            Rejection::Access(error) => for_access(error),
        };
        let happened = match rejection {
            Rejection::RequestExpired | Rejection::RequestOfOther => Happened::Unknown,
            _ => Happened::No,
        };
        let mut refusal = Self::new(code, kind, happened, rejection.to_string());
        match rejection {
            Rejection::Precondition { current, .. } => refusal.detail.current_mod_revision = current.get(),
            Rejection::Compacted { compacted, .. } => refusal.detail.compact_revision = compacted.get(),
            _ => {}
        }
        refusal
    }
}

fn for_access(error: &AccessError) -> (Code, Kind) {
    match error {
        AccessError::NoUser | AccessError::OldRevision | AccessError::TokenEnded => {
            (Code::Unauthenticated, Kind::Unauthenticated)
        }
        AccessError::Denied(_) => (Code::PermissionDenied, Kind::PermissionDenied),
        AccessError::UserExists(_) | AccessError::RoleExists(_) | AccessError::IssuerExists(_) => {
            (Code::AlreadyExists, Kind::AccountExists)
        }
        AccessError::UserNotFound(_)
        | AccessError::RoleNotFound(_)
        | AccessError::TokenNotFound
        | AccessError::IssuerNotFound(_)
        | AccessError::BindingNotFound(_) => (Code::NotFound, Kind::AccountNotFound),
        AccessError::InvalidChange(_)
        | AccessError::NoRootUser
        | AccessError::NoRootRole
        | AccessError::RoleNotGranted(_)
        | AccessError::RightNotGranted(_) => (Code::FailedPrecondition, Kind::Precondition),
    }
}

impl From<ReadError> for Refusal {
    fn from(error: ReadError) -> Self {
        let text = error.to_string();
        match error {
            ReadError::Compacted { compacted, .. } => {
                let mut refusal = Self::new(Code::OutOfRange, Kind::Compacted, Happened::No, text);
                refusal.detail.compact_revision = compacted.get();
                refusal
            }
            ReadError::Future { .. } => Self::new(Code::OutOfRange, Kind::FutureRevision, Happened::No, text),
            // A view also gets this error when a snapshot has replaced its store. Another attempt reads the new store.
            ReadError::Fault(_) => Self::new(Code::Unavailable, Kind::MemberFailed, Happened::No, text),
        }
    }
}

impl From<LockError> for Refusal {
    /// `FAILED_PRECONDITION`: the lock is busy, or does not fit the request, so an immediate retry would fail too.
    /// `ABORTED`: the lock was lost, so begin again.
    fn from(error: LockError) -> Self {
        let (code, kind) = match error {
            LockError::Request(error) => return error.into(),
            LockError::Busy { .. } => (Code::FailedPrecondition, Kind::LockBusy),
            LockError::Conflict(_) => (Code::FailedPrecondition, Kind::LockConflict),
            LockError::Lost { .. } => (Code::Aborted, Kind::LockLost),
        };
        Self::new(code, kind, Happened::No, error.to_string())
    }
}

impl From<DiscoveryError> for Refusal {
    fn from(error: DiscoveryError) -> Self {
        let text = error.to_string();
        let (code, kind) = match error {
            DiscoveryError::Request(error) => return error.into(),
            DiscoveryError::Invalid(_) => (Code::InvalidArgument, Kind::InvalidArgument),
            DiscoveryError::TooLarge(_) => (Code::InvalidArgument, Kind::TooLarge),
            DiscoveryError::NotFound { .. } => (Code::NotFound, Kind::InstanceNotFound),
            DiscoveryError::Exists { .. } => (Code::AlreadyExists, Kind::InstanceExists),
            DiscoveryError::Malformed { .. } | DiscoveryError::Ambiguous { .. } => {
                (Code::FailedPrecondition, Kind::Precondition)
            }
            DiscoveryError::Contended { .. } => (Code::Aborted, Kind::Precondition),
            DiscoveryError::Unavailable(_) => (Code::Unavailable, Kind::NoQuorum),
        };
        Self::new(code, kind, Happened::No, text)
    }
}

/// The error for an outcome of another command.
pub fn unexpected_outcome(done: &Done) -> Refusal {
    tracing::error!(?done, "{UNEXPECTED}");
    Refusal::internal(UNEXPECTED)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quorate_proto::{Key, MemberId, Revision};

    use super::*;

    #[test]
    fn details_are_part_of_the_status() {
        let key = Key::new("/a").unwrap();
        let rejection = Rejection::Precondition { key, reason: "it is there".into(), current: Revision(7) };
        let status = Status::from(Refusal::from(rejection));
        assert_eq!(status.code(), Code::FailedPrecondition);
        let detail = ErrorDetail::from_status_details(status.details()).unwrap();
        assert_eq!((detail.kind(), detail.happened()), (Kind::Precondition, Happened::No));
        assert_eq!((detail.current_mod_revision, detail.action()), (7, Action::FixRequest));
    }

    #[test]
    fn the_action_never_invites_a_second_write() {
        let action = |refusal: Refusal| refusal.into_batch_error().detail.unwrap().action();
        assert_eq!(action(ConsensusError::ShuttingDown { happened: Happened::No }.into()), Action::Retry);
        assert_eq!(action(ConsensusError::ShuttingDown { happened: Happened::Unknown }.into()), Action::RetrySameId);
        assert_eq!(action(Rejection::RequestExpired.into()), Action::GiveUp);
    }

    #[test]
    fn a_refusal_says_whether_the_write_happened() {
        let unknown = Happened::Unknown;
        let cases: Vec<(ConsensusError, Code, Happened)> = vec![
            (ConsensusError::NoQuorum { reason: "x".into(), happened: unknown }, Code::Unavailable, Happened::Unknown),
            (
                ConsensusError::Deadline { waiting_for: "x", happened: Happened::No },
                Code::DeadlineExceeded,
                Happened::No,
            ),
            (ConsensusError::ShuttingDown { happened: Happened::No }, Code::Unavailable, Happened::No),
            (ConsensusError::DiskSpace { member: MemberId::new(1).unwrap() }, Code::ResourceExhausted, Happened::No),
            (
                ConsensusError::Overloaded { queue: "x", retry_after: Duration::from_millis(30) },
                Code::ResourceExhausted,
                Happened::No,
            ),
        ];
        for (error, code, happened) in cases {
            let refusal = Refusal::from(error.clone());
            assert_eq!((refusal.code, refusal.detail.happened()), (code, happened), "{error}");
        }
    }

    #[test]
    fn a_refusal_of_access_control_says_whether_a_login_or_a_right_is_missing() {
        let cases = [
            (AccessError::NoUser, Code::Unauthenticated, Kind::Unauthenticated),
            (AccessError::OldRevision, Code::Unauthenticated, Kind::Unauthenticated),
            (AccessError::TokenEnded, Code::Unauthenticated, Kind::Unauthenticated),
            (AccessError::Denied("a may not write b".into()), Code::PermissionDenied, Kind::PermissionDenied),
            (AccessError::RoleExists("r".into()), Code::AlreadyExists, Kind::AccountExists),
            (AccessError::TokenNotFound, Code::NotFound, Kind::AccountNotFound),
            (AccessError::NoRootUser, Code::FailedPrecondition, Kind::Precondition),
        ];
        for (error, code, kind) in cases {
            let refusal = Refusal::from(Rejection::from(error.clone()));
            assert_eq!((refusal.code, refusal.detail.kind()), (code, kind), "{error}");
            assert_eq!((refusal.message, refusal.detail.happened()), (error.to_string(), Happened::No));
        }
    }

    #[test]
    fn an_expired_request_id_leaves_the_outcome_unknown() {
        let refusal = Refusal::from(Rejection::RequestExpired);
        assert_eq!((refusal.code, refusal.detail.happened()), (Code::Aborted, Happened::Unknown));
    }
}
