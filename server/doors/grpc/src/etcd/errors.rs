//! The one table from internal errors to etcd's codes and texts. Clients compare the whole text.
//!
//! Invariants:
//! - Each text of etcd is written once, here.
//! - A write with an unknown outcome is [`TIMED_OUT`], whatever the cause. Only clients that repeat every failed call
//!   repeat it. Each other text means that the write has not happened, except [`ANSWER_LOST`].
//! - No refusal is `DeadlineExceeded` or `Canceled`. After these codes, etcd's Go client repeats any call, even a
//!   write, until its own deadline has passed.

use std::borrow::Cow;

use quorate_base::error::shorten::{REFUSAL_BYTES_MAX, shortened};
use quorate_base::error::{ConsensusError, Happened, LimitReached, RequestError};
use quorate_member::access::LoginError;
use quorate_proto::KeyError;
use quorate_state::flaw::Flaw;
use quorate_state::outcome::{AccessError, Rejection};
use quorate_state::view::ReadError;
use tonic::{Code, Status};

use crate::answers::errors::Refusal;

/// The result of a step that can refuse the request.
pub type Result<T, E = EtcdError> = std::result::Result<T, E>;

/// Why a request was refused, in etcd's words.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EtcdError {
    pub code: Code,
    pub text: Cow<'static, str>,
}

macro_rules! texts {
    ($($(#[$doc:meta])* $name:ident = $code:ident $text:literal;)*) => {
        $($(#[$doc])* pub const $name: EtcdError =
            EtcdError { code: Code::$code, text: Cow::Borrowed(concat!("etcdserver: ", $text)) };)*
    };
}

texts! {
    /// The request has no key.
    EMPTY_KEY = InvalidArgument "key is not provided";
    /// A put keeps the value or lease of a missing key, or an operation of a transaction is empty.
    KEY_NOT_FOUND = InvalidArgument "key not found";
    /// The request has a value and `ignore_value`.
    VALUE_PROVIDED = InvalidArgument "value is provided";
    /// The request has a lease and `ignore_lease`.
    LEASE_PROVIDED = InvalidArgument "lease is provided";
    /// A transaction has too many operations or levels.
    TOO_MANY_OPS = InvalidArgument "too many operations in txn request";
    /// A transaction would change a key twice.
    DUPLICATE_KEY = InvalidArgument "duplicate key given in txn request";
    /// The request has an unknown enum value.
    INVALID_SORT_OPTION = InvalidArgument "invalid sort option";
    /// A key, a value or a request is too large.
    TOO_LARGE = InvalidArgument "request is too large";
    COMPACTED = OutOfRange "mvcc: required revision has been compacted";
    FUTURE_REVISION = OutOfRange "mvcc: required revision is a future revision";
    /// The time to live of a lease is too long.
    TTL_TOO_LARGE = OutOfRange "too large lease TTL";
    /// A member that the quorum needs is short of disk space.
    NO_SPACE = ResourceExhausted "mvcc: database space exceeded";
    /// A bounded queue is full.
    TOO_MANY_REQUESTS = ResourceExhausted "too many requests";
    LEASE_NOT_FOUND = NotFound "requested lease not found";
    /// The id of a new lease is in use.
    LEASE_EXISTS = FailedPrecondition "lease already exists";
    /// A client has sent a name and a password. It then continues without them.
    AUTH_NOT_ENABLED = FailedPrecondition "authentication is not enabled";
    /// Access control is enabled, and the request has no token or certificate. Or a new user has no name.
    USER_EMPTY = InvalidArgument "user name is empty";
    ROLE_EMPTY = InvalidArgument "role name is empty";
    AUTH_FAILED = InvalidArgument "authentication failed, invalid user ID or password";
    PERMISSION_NOT_GIVEN = InvalidArgument "permission not given";
    PERMISSION_DENIED = PermissionDenied "permission denied";
    /// The token is void, or its user has changed since this member checked it. Clients log in again and repeat the call.
    /// In the second case, etcd says `revision of auth store is old`, but many clients know only this text.
    INVALID_AUTH_TOKEN = Unauthenticated "invalid auth token";
    /// The change would take the root user away, or grants a range without keys.
    INVALID_AUTH_MANAGEMENT = InvalidArgument "invalid auth management";
    NO_ROOT_USER = FailedPrecondition "root user does not exist";
    NO_ROOT_ROLE = FailedPrecondition "root user does not have root role";
    USER_EXISTS = FailedPrecondition "user name already exists";
    USER_NOT_FOUND = FailedPrecondition "user name not found";
    ROLE_EXISTS = FailedPrecondition "role name already exists";
    ROLE_NOT_FOUND = FailedPrecondition "role name not found";
    ROLE_NOT_GRANTED = FailedPrecondition "role is not granted to the user";
    PERMISSION_NOT_GRANTED = FailedPrecondition "permission is not granted to the role";
    MEMBER_NOT_FOUND = NotFound "member not found";
    INVALID_MEMBER_URLS = InvalidArgument "given member URLs are invalid";
    PEER_URL_EXISTS = FailedPrecondition "Peer URLs already exists";
    LEARNER_NOT_READY = FailedPrecondition "can only promote a learner member which is in sync with leader";
    NOT_ENOUGH_MEMBERS = FailedPrecondition "re-configuration failed due to not enough started members";
    BAD_TRANSFEREE = FailedPrecondition "bad leader transferee";
    DOWNGRADE_VERSION_FORMAT = InvalidArgument "wrong downgrade target version format";
    INVALID_DOWNGRADE_VERSION = InvalidArgument "invalid downgrade target version";
    NO_DOWNGRADE = FailedPrecondition "no inflight downgrade job";
    NO_LEADER = Unavailable "no leader";
    STOPPED = Unavailable "server stopped";
    /// The request took too long, or its answer was lost. It may have happened.
    TIMED_OUT = Unavailable "request timed out";
    /// The answer was lost, and with it the values that were read. The write has happened.
    ANSWER_LOST = Unavailable "request timed out, possibly due to connection lost";
    /// A snapshot replaced the store during the read.
    BEHIND = Unavailable "request timed out, waiting for the applied index took too long";
    /// Members have different digests, and no digest has a majority.
    CORRUPT = DataLoss "corrupt cluster";
    /// This member has stopped serving.
    UNHEALTHY = Unavailable "unhealthy cluster";
}

/// A login with a password of a user that can only present a certificate. etcd has no code for this error, and sends its
/// internal text.
pub const NO_PASSWORD_USER: EtcdError = EtcdError {
    code: Code::Unknown,
    text: Cow::Borrowed("auth: authentication failed, password was given for no password user"),
};

impl EtcdError {
    /// The request is invalid in a way for which etcd has no text.
    pub fn invalid(reason: impl std::fmt::Display) -> Self {
        Self { code: Code::InvalidArgument, text: format!("etcdserver: {reason}").into() }
    }

    /// `RangeStream` does not support this.
    pub fn not_streamed(what: &str) -> Self {
        Self { code: Code::Unimplemented, text: format!("RangeStream does not support {what}").into() }
    }

    /// The error of a change of the members. `refused` is etcd's text for a change that is not possible now.
    pub fn of_change(error: ConsensusError, refused: Self) -> Self {
        let ConsensusError::Membership { reason } = error else { return error.into() };
        // Clients compare etcd's text, so the reason can only be logged.
        tracing::info!(reason, "a change of the members was refused");
        refused
    }

    /// Not available in this API. `instead` says what to use.
    pub fn unimplemented(what: &str, instead: &str) -> Self {
        Self { code: Code::Unimplemented, text: format!("quorate: {what} is not served here; {instead}").into() }
    }
}

impl From<EtcdError> for Status {
    fn from(refused: EtcdError) -> Self {
        Self::new(refused.code, shortened(refused.text.into_owned(), REFUSAL_BYTES_MAX))
    }
}

impl From<KeyError> for EtcdError {
    fn from(error: KeyError) -> Self {
        match error {
            KeyError::Empty => EMPTY_KEY,
            KeyError::TooLong { .. } => TOO_LARGE,
        }
    }
}

impl From<RequestError> for EtcdError {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::Consensus(error) => error.into(),
            RequestError::Rejected(rejection) => rejection.into(),
            RequestError::Unreadable(error) => error.into(),
            RequestError::Invalid(reason) => Refusal::invalid(reason).into(),
            RequestError::TooLarge(_) => TOO_LARGE,
            RequestError::Limited(reached) => reached.into(),
        }
    }
}

impl From<LimitReached> for EtcdError {
    /// etcd has only one limit for requests. The text begins like that of etcd, and continues with the reason.
    fn from(reached: LimitReached) -> Self {
        Self { text: format!("{}: {reached}", TOO_MANY_REQUESTS.text).into(), ..TOO_MANY_REQUESTS }
    }
}

impl From<ConsensusError> for EtcdError {
    fn from(error: ConsensusError) -> Self {
        match error {
            ConsensusError::Deadline { .. } if Flaw::InvitesRepeats.is_planted() => {
                Self { code: Code::DeadlineExceeded, text: "context deadline exceeded".into() }
            }
            _ if error.happened() != Happened::No => TIMED_OUT,
            ConsensusError::Deadline { .. } => TIMED_OUT,
            ConsensusError::NoQuorum { .. } => NO_LEADER,
            ConsensusError::Overloaded { .. } => TOO_MANY_REQUESTS,
            ConsensusError::DiskSpace { .. } => NO_SPACE,
            ConsensusError::ShuttingDown { .. } => STOPPED,
            ConsensusError::MemberFailed { .. } => UNHEALTHY,
            ConsensusError::TooLarge { .. } => TOO_LARGE,
            ConsensusError::StateVersion { .. } => {
                Self { code: Code::FailedPrecondition, text: error.to_string().into() }
            }
            ConsensusError::Membership { reason } => Self::invalid(reason),
        }
    }
}

impl From<Rejection> for EtcdError {
    fn from(rejection: Rejection) -> Self {
        match rejection {
            // Puts of this API have only one precondition: the key exists.
            Rejection::Precondition { .. } | Rejection::KeyNotFound { .. } => KEY_NOT_FOUND,
            Rejection::LeaseNotFound { .. } => LEASE_NOT_FOUND,
            Rejection::LeaseExists { .. } => LEASE_EXISTS,
            Rejection::DuplicateKey { .. } => DUPLICATE_KEY,
            Rejection::TooManyChanges { .. } => TOO_LARGE,
            Rejection::FutureRevision { .. } => FUTURE_REVISION,
            Rejection::Compacted { .. } => COMPACTED,
            // These ids were created by this member. It is unknown whether an earlier attempt was applied.
            Rejection::RequestExpired | Rejection::RequestIdReused | Rejection::RequestOfOther => TIMED_OUT,
            Rejection::NotAPath { .. }
            | Rejection::Overlap { .. }
            | Rejection::Step { .. }
            | Rejection::LeaseClaimed { .. }
            | Rejection::Fenced { .. }
            | Rejection::Rule(_)
            | Rejection::Invalid(_) => Self::invalid(rejection),
            Rejection::Unchecked => TOO_MANY_REQUESTS,
            Rejection::Access(error) => error.into(),
        }
    }
}

impl From<AccessError> for EtcdError {
    fn from(error: AccessError) -> Self {
        match error {
            AccessError::NoUser => USER_EMPTY,
            AccessError::OldRevision | AccessError::TokenEnded | AccessError::TokenNotFound => INVALID_AUTH_TOKEN,
            AccessError::Denied(_) => PERMISSION_DENIED,
            // No call of this API changes an issuer.
            AccessError::InvalidChange(_)
            | AccessError::IssuerExists(_)
            | AccessError::IssuerNotFound(_)
            | AccessError::BindingNotFound(_) => INVALID_AUTH_MANAGEMENT,
            AccessError::NoRootUser => NO_ROOT_USER,
            AccessError::NoRootRole => NO_ROOT_ROLE,
            AccessError::UserExists(_) => USER_EXISTS,
            AccessError::UserNotFound(_) => USER_NOT_FOUND,
            AccessError::RoleExists(_) => ROLE_EXISTS,
            AccessError::RoleNotFound(_) => ROLE_NOT_FOUND,
            AccessError::RoleNotGranted(_) => ROLE_NOT_GRANTED,
            AccessError::RightNotGranted(_) => PERMISSION_NOT_GRANTED,
        }
    }
}

impl From<LoginError> for EtcdError {
    fn from(error: LoginError) -> Self {
        match error {
            LoginError::Disabled => AUTH_NOT_ENABLED,
            LoginError::Refused => AUTH_FAILED,
            LoginError::Request(error) => error.into(),
        }
    }
}

impl From<ReadError> for EtcdError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Compacted { .. } => COMPACTED,
            ReadError::Future { .. } => FUTURE_REVISION,
            ReadError::Fault(_) => BEHIND,
        }
    }
}

impl From<Refusal> for EtcdError {
    /// A refusal of a check that both APIs share. Its text is that of the native API.
    fn from(refusal: Refusal) -> Self {
        match refusal.detail.happened() {
            Happened::No => Self { code: refusal.code, text: refusal.message.into() },
            Happened::Yes | Happened::Unknown => TIMED_OUT,
        }
    }
}

#[cfg(test)]
mod tests;
