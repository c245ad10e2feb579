//! Interprets the outcome of an attempt: whether the instance failed, and whether another one may be tried.
//!
//! These outcomes are failures of the instance: a broken or impossible connection, and the codes UNAVAILABLE, INTERNAL,
//! UNKNOWN and `DEADLINE_EXCEEDED`. All other codes are answers of the application.
//!
//! Invariants:
//! - A request counts as never sent only if the transport sent no byte of it, or if the peer said by the rules of
//!   HTTP/2 that it has not processed it.

use std::error::Error as StdError;
use std::time::Duration;

use http::{HeaderMap, StatusCode};
use tonic::Code;

use super::breaker::Failure;

/// The interpretation of one attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The instance worked, whatever the application answered.
    Served,
    /// The instance did not get the request, so any request may go to another instance.
    NeverSent(Failure),
    /// The instance failed and may have executed the request. An idempotent request may go to another instance.
    Failed,
    /// The instance failed, and another one would not help.
    FailedForGood,
}

/// Interprets an error of the transport.
pub(super) fn of_error(error: &(dyn StdError + 'static)) -> Verdict {
    let mut next = Some(error);
    while let Some(error) = next {
        if error.is::<tonic::ConnectError>() {
            return Verdict::NeverSent(Failure::Refused);
        }
        if error.is::<tonic::TimeoutExpired>() {
            return Verdict::FailedForGood;
        }
        if error.downcast_ref::<hyper::Error>().is_some_and(hyper::Error::is_canceled) {
            return Verdict::NeverSent(Failure::Failed);
        }
        if error.downcast_ref::<h2::Error>().is_some_and(is_unprocessed) {
            return Verdict::NeverSent(Failure::Failed);
        }
        next = error.source();
    }
    Verdict::Failed
}

/// The peer refused the stream, or was closing the connection when the request arrived.
fn is_unprocessed(error: &h2::Error) -> bool {
    let refused = error.is_reset() && error.reason() == Some(h2::Reason::REFUSED_STREAM);
    let closing = error.is_go_away() && error.reason() == Some(h2::Reason::NO_ERROR);
    error.is_remote() && (refused || closing)
}

/// Interprets a gRPC code.
pub(super) fn of_code(code: Code) -> Verdict {
    match code {
        Code::Unavailable => Verdict::Failed,
        // These errors come from the application, where a retry rarely helps.
        Code::Internal | Code::Unknown | Code::DeadlineExceeded => Verdict::FailedForGood,
        _ => Verdict::Served,
    }
}

/// The gRPC code for an answer that is not gRPC, for example from a proxy. The mapping is that of gRPC. `None` means
/// that the answer may be gRPC.
pub(super) fn code_of_http(status: StatusCode) -> Option<Code> {
    match status.as_u16() {
        200 => None,
        400 => Some(Code::Internal),
        401 => Some(Code::Unauthenticated),
        403 => Some(Code::PermissionDenied),
        404 => Some(Code::Unimplemented),
        429 | 502..=504 => Some(Code::Unavailable),
        _ => Some(Code::Unknown),
    }
}

/// The gRPC code in headers or trailers.
pub(super) fn code_in(headers: &HeaderMap) -> Option<Code> {
    headers.get("grpc-status").map(|code| Code::from_bytes(code.as_bytes()))
}

/// Parses the caller's timeout in the format of gRPC: up to eight digits and a unit.
pub(super) fn timeout_in(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get("grpc-timeout")?.to_str().ok()?;
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let value: u64 = digits.parse().ok().filter(|_| digits.len() <= 8)?;
    match unit {
        "H" => Some(Duration::from_secs(value * 3600)),
        "M" => Some(Duration::from_secs(value * 60)),
        "S" => Some(Duration::from_secs(value)),
        "m" => Some(Duration::from_millis(value)),
        "u" => Some(Duration::from_micros(value)),
        "n" => Some(Duration::from_nanos(value)),
        _ => None,
    }
}

/// Formats the remaining time for gRPC.
pub(super) fn timeout_text(left: Duration) -> String {
    match left.as_micros() {
        micros if micros < 100_000_000 => format!("{micros}u"),
        micros if micros / 1000 < 100_000_000 => format!("{}m", micros / 1000),
        micros => format!("{}S", (micros / 1_000_000).min(99_999_999)),
    }
}

#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_of_the_application_are_not_the_instances_fault() {
        for code in [Code::Ok, Code::NotFound, Code::InvalidArgument, Code::ResourceExhausted, Code::Aborted] {
            assert_eq!(of_code(code), Verdict::Served, "{code:?}");
        }
        assert_eq!(of_code(Code::Unavailable), Verdict::Failed);
        assert_eq!(of_code(Code::Internal), Verdict::FailedForGood);
    }

    #[test]
    fn times_are_read_and_written_as_grpc_does() {
        let read = |text: &str| {
            let mut headers = HeaderMap::new();
            headers.insert("grpc-timeout", text.parse().unwrap());
            timeout_in(&headers)
        };
        assert_eq!(read("5S"), Some(Duration::from_secs(5)));
        assert_eq!(read("250m"), Some(Duration::from_millis(250)));
        for wrong in ["", "S", "5", "123456789S", "5x", "-1S"] {
            assert_eq!(read(wrong), None, "{wrong}");
        }
        for left in [Duration::from_micros(7), Duration::from_secs(100), Duration::from_hours(100)] {
            assert_eq!(read(&timeout_text(left)), Some(left));
        }
    }

    #[test]
    fn a_connection_that_could_not_be_made_is_found_in_the_chain() {
        let error = tonic::Status::from_error(Box::new(tonic::ConnectError("refused".into())));
        assert_eq!(of_error(&error), Verdict::NeverSent(Failure::Refused));
        assert_eq!(of_error(&std::io::Error::other("broken")), Verdict::Failed);
    }
}
