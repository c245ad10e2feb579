//! The errors of the library: what went wrong, whether the write was applied, and what to do next.
//!
//! Invariants:
//! - For a failed read, [`Error::happened`] is always [`Happened::No`].
//! - If the outcome of a write is unknown, its error carries the [`WriteId`] with which the write can be repeated.
//!   Calls without a write id, such as changes of members, are the exception.

use std::time::Duration;

use quorate_proto::{LeaseId, Revision};

use crate::tls::TlsFault;
use crate::write_id::WriteId;

mod from_wire;
mod lost;

pub(crate) use from_wire::unsent_status;

pub use lost::Lost;

/// The result of every call of this library.
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// client.put("/a", "1").await?;
/// # Ok(()) }
/// ```
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Whether a failed write was applied.
///
/// ```no_run
/// # async fn example(client: quorate::Client) {
/// if let Err(error) = client.put("/a", "1").await
///     && error.happened() == quorate::Happened::Unknown
/// {
///     println!("read /a, or repeat the write under its id");
/// }
/// # }
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Happened {
    /// The write was not applied and will not be.
    No,
    /// The write was applied.
    Yes,
    /// The write may have been applied, or may still be.
    Unknown,
}

/// What the caller should do about an [`Error`]; from [`Error::kind`].
///
/// | Kind | What happened | What to do |
/// |---|---|---|
/// | [`Retry`](Self::Retry) | Nothing was written. The cause is temporary. | Repeat the call later, after [`Error::retry_after`] if given. |
/// | [`RetrySameId`](Self::RetrySameId) | The write may have been applied. | Repeat the write with [`Error::write_id`]. Without an id, read first and decide. |
/// | [`FixRequest`](Self::FixRequest) | The request is wrong, or based on old data. | Change the request, or read the data again. |
/// | [`Reacquire`](Self::Reacquire) | The lease, lock or leadership is lost. | Stop the work that it protects, get a new one, and restore its keys. |
/// | [`GiveUp`](Self::GiveUp) | Neither waiting nor another request helps. | Report the error. [`Error::happened`] says whether a write was applied. |
///
/// The library retries temporary errors itself, until the deadline of the call.
///
/// ```no_run
/// # async fn example(client: quorate::Client) {
/// use quorate::ErrorKind;
/// if let Err(error) = client.get("/a").await {
///     match error.kind() {
///         ErrorKind::Retry | ErrorKind::RetrySameId => println!("try again later: {error}"),
///         ErrorKind::FixRequest | ErrorKind::Reacquire | ErrorKind::GiveUp => println!("do not repeat: {error}"),
///     }
/// }
/// # }
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorKind {
    /// Nothing was written. The same call may succeed later; [`Error::retry_after`] says when.
    Retry,
    /// The write may have been applied. Repeat it with [`Error::write_id`]. Some calls have no id, such as changes of
    /// members: read first and decide.
    RetrySameId,
    /// The request cannot succeed as it is. Change it, or read the data again that it was based on.
    FixRequest,
    /// The lease, lock or leadership is lost, and with it the keys that it owned. Get a new one and start the protected
    /// work again.
    Reacquire,
    /// Neither waiting nor another request helps.
    GiveUp,
}

/// The reason why the cluster refused a call. [`Error::kind`] says what to do about it.
///
/// ```no_run
/// # async fn example(client: quorate::Client) {
/// if let Err(error) = client.put("/a", "1").expect_absent().await
///     && error.reason() == Some(quorate::Reason::Precondition)
/// {
///     println!("another client has created the key");
/// }
/// # }
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Reason {
    /// The request is malformed.
    InvalidArgument,
    /// The requested revision does not exist yet.
    FutureRevision,
    /// The requested revision is compacted.
    Compacted,
    /// The lease does not exist, or no longer exists.
    LeaseNotFound,
    /// The id for the new lease is already in use.
    LeaseExists,
    /// The call needs a key that does not exist.
    KeyNotFound,
    /// An expectation of the request did not hold.
    Precondition,
    /// The member cannot reach a leader or a quorum.
    NoQuorum,
    /// The request id is older than the cluster remembers, so the outcome of earlier attempts is unknown.
    RequestExpired,
    /// The member has too many requests waiting.
    Overloaded,
    /// A member that the quorum needs has too little free disk space.
    DiskSpace,
    /// The deadline passed while the member worked on the request.
    Deadline,
    /// The member is shutting down.
    ShuttingDown,
    /// The member has failed and serves no requests.
    MemberFailed,
    /// The request exceeds a limit.
    TooLarge,
    /// The cluster refused to change its membership.
    Membership,
    /// Some members are too old for this request. Upgrade them first.
    StateVersion,
    /// The member has an internal fault.
    Internal,
    /// The member does not know this call.
    Unimplemented,
    /// Other clients hold the lock, and the caller did not want to wait, or not longer.
    LockBusy,
    /// The lock, the position in its queue, or the leadership is gone.
    LockLost,
    /// The request does not fit the state of the lock, for example another number of permits.
    LockConflict,
    /// The service instance is not registered, or no longer registered.
    InstanceNotFound,
    /// Another live registration uses the id of the instance.
    InstanceExists,
    /// Access control is enabled, and the credentials are missing, wrong or no longer valid. Log in with
    /// [`ClientBuilder::user`](crate::ClientBuilder::user) or [`ClientBuilder::token`](crate::ClientBuilder::token).
    Unauthenticated,
    /// The user or API token lacks a right. The message names it. An administrator can grant it.
    PermissionDenied,
    /// There is no such user, role or API token.
    AccountNotFound,
    /// Another user or role has this name.
    AccountExists,
    /// A rule of the subtree refuses the change.
    Rule,
}

/// The refusal of a call, as the member sent it.
///
/// ```no_run
/// # async fn example(client: quorate::Client) {
/// if let Err(quorate::Error::Refused(refusal)) = client.put("/a", "1").expect_absent().await {
///     println!("{:?} from {}: {}", refusal.reason, refusal.endpoint, refusal.message);
/// }
/// # }
/// ```
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Refusal {
    /// The reason for the refusal.
    pub reason: Reason,
    /// The message of the member.
    pub message: String,
    /// The endpoint that answered.
    pub endpoint: String,
    /// Whether the write was applied.
    pub happened: Happened,
    /// How long to wait before the next attempt, if the member said so.
    pub retry_after: Option<Duration>,
    /// After a failed expectation: the revision of the key's last change, or 0 when the key does not exist.
    pub current_mod_revision: Revision,
    /// The id of the write, if its outcome is unknown.
    pub write_id: Option<WriteId>,
    /// The refused credentials were old, and the client has newer ones or will get them.
    pub(crate) has_newer_credentials: bool,
}

/// An error of a call. [`Error::kind`] says what to do about it: see [`ErrorKind`].
///
/// ```no_run
/// # async fn example(client: quorate::Client) {
/// match client.get("/a").at(quorate::Revision(7)).await {
///     Ok(answer) => println!("{:?}", answer.kv),
///     Err(quorate::Error::Compacted { compact_revision, .. }) => println!("the oldest is {compact_revision}"),
///     Err(error) => println!("{:?}: {error}", error.kind()),
/// }
/// # }
/// ```
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A member refused the call. [`Refusal::reason`] says why.
    #[error("{}", .0.message)]
    Refused(Box<Refusal>),
    /// The requested revision is compacted. Read the current data instead; a watch continues from there.
    #[error("{message}")]
    Compacted {
        /// The oldest readable revision.
        compact_revision: Revision,
        /// The message of the member.
        message: String,
    },
    /// An endpoint did not answer.
    #[error("no answer from {endpoint}: {message}")]
    Unreachable {
        /// The address of the endpoint.
        endpoint: String,
        /// The cause.
        message: String,
        /// Whether the write was applied.
        happened: Happened,
        /// The id of the write, if its outcome is unknown.
        write_id: Option<WriteId>,
    },
    /// An endpoint answers, but client and server cannot agree on a connection, with or without TLS.
    #[error("no connection to {endpoint}: {message}")]
    Tls {
        /// The address of the endpoint.
        endpoint: String,
        /// The kind of fault.
        fault: TlsFault,
        /// The fault, and what to do about it.
        message: String,
        /// Whether the write was applied by an earlier attempt.
        happened: Happened,
        /// The id of the write, if its outcome is unknown.
        write_id: Option<WriteId>,
    },
    /// The deadline of the call passed.
    #[error("no outcome within {} ms{}", after.as_millis(), last.as_ref().map(|last| format!("; last: {last}")).unwrap_or_default())]
    Deadline {
        /// The time that the call was allowed to take.
        after: Duration,
        /// Whether the write was applied.
        happened: Happened,
        /// The id of the write, if its outcome is unknown.
        write_id: Option<WriteId>,
        /// The error of the last attempt.
        #[source]
        last: Option<Box<Error>>,
    },
    /// The lease is lost.
    #[error("lease {lease} is lost: {reason}; grant a new one")]
    LeaseLost {
        /// The lease.
        lease: LeaseId,
        /// The reason.
        reason: Lost,
    },
    /// The lock or the leadership is lost. Another client may hold it now.
    #[error("{name} is lost: {reason}; another client may hold it now")]
    HoldLost {
        /// The kind and name, such as "lock jobs/nightly".
        name: String,
        /// The reason.
        reason: Lost,
    },
    /// The client refused an argument and sent nothing.
    #[error("{what}")]
    Invalid {
        /// The fault, and the correct form.
        what: String,
    },
    /// An answer breaks the protocol. The versions of client and member may not match.
    #[error("the answer of {endpoint} breaks the protocol: {what}")]
    Protocol {
        /// The endpoint that answered.
        endpoint: String,
        /// The fault.
        what: String,
    },
    /// The client or its tokio runtime is shutting down.
    #[error("the client or its runtime is shutting down")]
    Closed,
}

impl Error {
    /// What the caller should do: see [`ErrorKind`].
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Refused(refusal) => refusal_kind(refusal),
            Self::Compacted { .. } | Self::Invalid { .. } => ErrorKind::FixRequest,
            Self::Unreachable { happened, .. } | Self::Deadline { happened, .. } => kind_of_unanswered(*happened),
            Self::LeaseLost { .. } | Self::HoldLost { .. } => ErrorKind::Reacquire,
            Self::Tls { happened: Happened::Unknown, .. } => ErrorKind::RetrySameId,
            Self::Tls { .. } | Self::Protocol { .. } | Self::Closed => ErrorKind::GiveUp,
        }
    }

    /// Whether the write was applied. For reads this is always [`Happened::No`].
    pub fn happened(&self) -> Happened {
        match self {
            Self::Refused(refusal) => refusal.happened,
            Self::Unreachable { happened, .. } | Self::Tls { happened, .. } | Self::Deadline { happened, .. } => {
                *happened
            }
            Self::Protocol { .. } => Happened::Unknown,
            Self::Compacted { .. }
            | Self::LeaseLost { .. }
            | Self::HoldLost { .. }
            | Self::Invalid { .. }
            | Self::Closed => Happened::No,
        }
    }

    /// The reason why the cluster refused; `None` when the cluster did not answer.
    ///
    /// ```no_run
    /// # fn example(error: quorate::Error) {
    /// if error.reason() == Some(quorate::Reason::DiskSpace) { eprintln!("free some disk"); }
    /// # }
    /// ```
    pub fn reason(&self) -> Option<Reason> {
        match self {
            Self::Refused(refusal) => Some(refusal.reason),
            Self::Compacted { .. } => Some(Reason::Compacted),
            Self::HoldLost { .. } => Some(Reason::LockLost),
            Self::Deadline { last: Some(last), .. } => last.reason(),
            _ => None,
        }
    }

    /// Whether an expectation of the request did not hold.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) {
    /// if let Err(error) = client.put("/a", "1").expect_absent().await && error.is_precondition() {
    ///     println!("/a already exists");
    /// }
    /// # }
    /// ```
    pub fn is_precondition(&self) -> bool {
        self.reason() == Some(Reason::Precondition)
    }

    /// How long to wait before the next attempt, if the cluster said so.
    pub fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::Refused(refusal) => refusal.retry_after,
            Self::Deadline { last: Some(last), .. } => last.retry_after(),
            _ => None,
        }
    }

    /// The id of a write whose outcome is unknown. Give it to the builder of the same write to repeat the write safely.
    /// Only the client that made the id, or a clone of it, accepts the id.
    ///
    /// The cluster remembers the outcome while the caller keeps the id or the error, but at most for its last 100 000
    /// log entries. After that, it refuses the id with [`Reason::RequestExpired`]. `None`: the outcome is known, or the
    /// call has no write id.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// if let Err(error) = client.put("/a", "1").await && let Some(id) = error.write_id() {
    ///     client.put("/a", "1").write_id(id).await?;
    /// }
    /// # Ok(()) }
    /// ```
    pub fn write_id(&self) -> Option<WriteId> {
        match self {
            Self::Refused(refusal) => refusal.write_id.clone(),
            Self::Unreachable { write_id, .. } | Self::Tls { write_id, .. } | Self::Deadline { write_id, .. } => {
                write_id.clone()
            }
            _ => None,
        }
    }

    pub(crate) fn invalid(what: impl Into<String>) -> Self {
        Self::Invalid { what: what.into() }
    }

    pub(crate) fn protocol(endpoint: &str, what: impl Into<String>) -> Self {
        Self::Protocol { endpoint: endpoint.to_owned(), what: what.into() }
    }

    /// Whether a later attempt, at this or another member, may succeed.
    pub(crate) fn is_temporary(&self) -> bool {
        match self {
            // Other members may have a valid certificate.
            Self::Unreachable { .. } | Self::Tls { .. } => true,
            Self::Refused(refusal) => match refusal.reason {
                Reason::NoQuorum
                | Reason::Overloaded
                | Reason::ShuttingDown
                | Reason::MemberFailed
                | Reason::Deadline => true,
                // This clears by itself, but soon enough for a retry only if the member names a time.
                Reason::DiskSpace => refusal.retry_after.is_some(),
                Reason::Unauthenticated => refusal.has_newer_credentials,
                _ => false,
            },
            _ => false,
        }
    }

    /// The refused credentials were old, so a later attempt may succeed.
    pub(crate) fn with_newer_credentials(mut self) -> Self {
        if let Self::Refused(refusal) = &mut self {
            refusal.has_newer_credentials = true;
        }
        self
    }

    /// Replaces the outcome of the last attempt by the outcome of the whole call.
    pub(crate) fn with_outcome(mut self, happened: Happened, id: Option<&WriteId>) -> Self {
        let id = (happened == Happened::Unknown).then(|| id.cloned()).flatten();
        match &mut self {
            Self::Refused(refusal) => {
                refusal.happened = happened;
                refusal.write_id = id;
            }
            Self::Unreachable { happened: attempt, write_id, .. }
            | Self::Tls { happened: attempt, write_id, .. }
            | Self::Deadline { happened: attempt, write_id, .. } => {
                *attempt = happened;
                *write_id = id;
            }
            _ => {}
        }
        self
    }
}

fn refusal_kind(refusal: &Refusal) -> ErrorKind {
    match refusal.reason {
        // An earlier attempt had other credentials, and may have been applied.
        Reason::Unauthenticated if refusal.happened == Happened::Unknown => ErrorKind::RetrySameId,
        Reason::InvalidArgument
        | Reason::FutureRevision
        | Reason::Compacted
        | Reason::LeaseExists
        | Reason::KeyNotFound
        | Reason::Precondition
        | Reason::TooLarge
        | Reason::Membership
        | Reason::StateVersion
        | Reason::LockConflict
        | Reason::InstanceExists
        | Reason::Unauthenticated
        | Reason::PermissionDenied
        | Reason::AccountNotFound
        | Reason::Rule
        | Reason::AccountExists => ErrorKind::FixRequest,
        Reason::LeaseNotFound | Reason::LockLost | Reason::InstanceNotFound => ErrorKind::Reacquire,
        Reason::LockBusy => ErrorKind::Retry,
        Reason::NoQuorum
        | Reason::Overloaded
        | Reason::DiskSpace
        | Reason::Deadline
        | Reason::ShuttingDown
        | Reason::MemberFailed => kind_of_unanswered(refusal.happened),
        Reason::RequestExpired | Reason::Internal | Reason::Unimplemented => ErrorKind::GiveUp,
    }
}

fn kind_of_unanswered(happened: Happened) -> ErrorKind {
    match happened {
        Happened::No => ErrorKind::Retry,
        Happened::Yes | Happened::Unknown => ErrorKind::RetrySameId,
    }
}
