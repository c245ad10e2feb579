//! Converts a gRPC status and its `ErrorDetail` into an error.
//!
//! Invariants:
//! - The outcome is `Happened::No` only if the member said so, or if no connection could be opened or used.

use std::time::Duration;

use quorate_proto::{Revision, v1};
use tonic::{Code, Status};

use super::{Error, Happened, Reason, Refusal};
use crate::tls::TlsFault;

impl Error {
    /// Converts the status of a member.
    pub(crate) fn from_status(status: &Status, endpoint: &str) -> Self {
        if let Some(detail) = detail_of(status) {
            return Self::from_detail(&detail, status.message(), endpoint);
        }
        let (reason, happened) = match status.code() {
            Code::InvalidArgument | Code::OutOfRange => (Reason::InvalidArgument, Happened::No),
            Code::Unauthenticated => (Reason::Unauthenticated, Happened::No),
            Code::PermissionDenied => (Reason::PermissionDenied, Happened::No),
            Code::Unimplemented => (Reason::Unimplemented, Happened::No),
            Code::NotFound => (Reason::KeyNotFound, Happened::No),
            Code::FailedPrecondition | Code::AlreadyExists => (Reason::Precondition, Happened::No),
            Code::ResourceExhausted => (Reason::Overloaded, Happened::No),
            Code::DeadlineExceeded => (Reason::Deadline, Happened::Unknown),
            Code::DataLoss => (Reason::Internal, Happened::Unknown),
            _ => {
                if let Some((fault, message)) = tls_fault(status) {
                    let endpoint = endpoint.to_owned();
                    return Self::Tls { endpoint, fault, message, happened: Happened::No, write_id: None };
                }
                let happened = if never_sent(status) { Happened::No } else { Happened::Unknown };
                return Self::unreachable(endpoint, describe(status), happened);
            }
        };
        Self::refused(reason, happened, &describe(status), endpoint)
    }

    /// Converts the details of an answer.
    pub(crate) fn from_detail(detail: &v1::ErrorDetail, message: &str, endpoint: &str) -> Self {
        if detail.kind() == v1::error_detail::Kind::Compacted {
            return Self::Compacted {
                compact_revision: Revision(detail.compact_revision),
                message: message.to_owned(),
            };
        }
        Self::Refused(Box::new(Refusal {
            reason: reason_of(detail.kind()),
            message: message.to_owned(),
            endpoint: endpoint.to_owned(),
            happened: match detail.happened() {
                v1::error_detail::Happened::No => Happened::No,
                v1::error_detail::Happened::Yes => Happened::Yes,
                v1::error_detail::Happened::Unknown => Happened::Unknown,
            },
            retry_after: (detail.retry_after_ms > 0).then(|| Duration::from_millis(detail.retry_after_ms)),
            current_mod_revision: Revision(detail.current_mod_revision),
            write_id: None,
            has_newer_credentials: false,
        }))
    }

    /// No answer came from an endpoint.
    pub(crate) fn unreachable(endpoint: &str, message: impl Into<String>, happened: Happened) -> Self {
        Self::Unreachable { endpoint: endpoint.to_owned(), message: message.into(), happened, write_id: None }
    }

    /// The member has ended a stream, usually because it is shutting down.
    pub(crate) fn ended(stream: &str, endpoint: &str) -> Self {
        Self::refused(Reason::ShuttingDown, Happened::No, &format!("{stream} ended"), endpoint)
    }

    pub(crate) fn refused(reason: Reason, happened: Happened, message: &str, endpoint: &str) -> Self {
        Self::Refused(Box::new(Refusal {
            reason,
            message: message.to_owned(),
            endpoint: endpoint.to_owned(),
            happened,
            retry_after: None,
            current_mod_revision: Revision::ZERO,
            write_id: None,
            has_newer_credentials: false,
        }))
    }
}

/// The status for a request that was never sent, because a step before it has failed at this member.
pub(crate) fn unsent_status(message: String) -> Status {
    let detail = v1::ErrorDetail {
        kind: v1::error_detail::Kind::MemberFailed.into(),
        happened: v1::error_detail::Happened::No.into(),
        ..v1::ErrorDetail::default()
    };
    let details = detail.to_status_details(Code::Unavailable.into(), &message);
    Status::with_details(Code::Unavailable, message, details.into())
}

fn detail_of(status: &Status) -> Option<v1::ErrorDetail> {
    let detail = v1::ErrorDetail::from_status_details(status.details())?;
    (detail.kind() != v1::error_detail::Kind::Unspecified).then_some(detail)
}

fn reason_of(kind: v1::error_detail::Kind) -> Reason {
    use v1::error_detail::Kind;
    match kind {
        Kind::InvalidArgument => Reason::InvalidArgument,
        Kind::FutureRevision => Reason::FutureRevision,
        Kind::Compacted => Reason::Compacted,
        Kind::LeaseNotFound => Reason::LeaseNotFound,
        Kind::LeaseExists => Reason::LeaseExists,
        Kind::KeyNotFound => Reason::KeyNotFound,
        Kind::Precondition => Reason::Precondition,
        Kind::NoQuorum => Reason::NoQuorum,
        Kind::RequestExpired => Reason::RequestExpired,
        Kind::Overloaded => Reason::Overloaded,
        Kind::DiskSpace => Reason::DiskSpace,
        Kind::Deadline => Reason::Deadline,
        Kind::ShuttingDown => Reason::ShuttingDown,
        Kind::MemberFailed => Reason::MemberFailed,
        Kind::TooLarge => Reason::TooLarge,
        Kind::Membership => Reason::Membership,
        Kind::StateVersion => Reason::StateVersion,
        Kind::Unimplemented => Reason::Unimplemented,
        Kind::LockBusy => Reason::LockBusy,
        Kind::LockLost => Reason::LockLost,
        Kind::LockConflict => Reason::LockConflict,
        Kind::InstanceNotFound => Reason::InstanceNotFound,
        Kind::InstanceExists => Reason::InstanceExists,
        Kind::Unauthenticated => Reason::Unauthenticated,
        Kind::PermissionDenied => Reason::PermissionDenied,
        Kind::AccountNotFound => Reason::AccountNotFound,
        Kind::AccountExists => Reason::AccountExists,
        Kind::Rule => Reason::Rule,
        Kind::Internal | Kind::Unspecified => Reason::Internal,
    }
}

/// Whether the request cannot have reached a member, because no connection could be opened.
fn never_sent(status: &Status) -> bool {
    sources(status).any(<dyn std::error::Error>::is::<tonic::ConnectError>)
}

/// Why client and server cannot agree on a connection, with the text for users. The server has then executed nothing.
fn tls_fault(status: &Status) -> Option<(TlsFault, String)> {
    sources(status).find_map(|error| TlsFault::find(&error.to_string()))
}

/// The causes of a status, from the nearest to the first.
fn sources(status: &Status) -> impl Iterator<Item = &(dyn std::error::Error + 'static)> {
    std::iter::successors(std::error::Error::source(status), |&error| error.source())
}

/// The message of a status and of its causes. Transport errors keep the useful part in their causes.
fn describe(status: &Status) -> String {
    let mut text = status.message().to_owned();
    for error in sources(status) {
        let part = error.to_string();
        if !text.contains(&part) {
            if !text.is_empty() {
                text.push_str(": ");
            }
            text.push_str(&part);
        }
    }
    if text.is_empty() { status.code().to_string() } else { text }
}

#[cfg(test)]
mod fuzz;
