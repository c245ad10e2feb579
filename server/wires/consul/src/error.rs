//! The one table from internal errors to the statuses and texts of this door.
//!
//! Invariants:
//! - A missing quorum and a stopping member give 500, never 503. Lock holders repeat a request only after 500, and give
//!   up their lock after any other status.
//! - A write with an unknown outcome gives 424, which no client repeats.
//! - A text begins with the words of Consul, because clients look for them. The advice follows.

use http::header::{self, HeaderValue};
use http::{Response, StatusCode};
use quorate_base::error::shorten::{REFUSAL_BYTES_MAX, shortened};
use quorate_base::error::{ConsensusError, Happened, LimitReached, RequestError};
use quorate_base::inbound::json::BodyError;
use quorate_base::net::web::WebRefusal;
use quorate_proto::KeyError;
use quorate_services::DiscoveryError;
use quorate_state::outcome::{AccessError, Rejection};
use quorate_state::view::ReadError;
use tonic::Code;
use tonic::body::Body;

use crate::ConsulReply;

pub type Answered<T = ConsulReply> = Result<T, ConsulError>;

/// Why a request is refused. The client gets the text as the body.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{text}")]
pub struct ConsulError {
    status: StatusCode,
    /// The result in the metrics and the audit log.
    pub code: Code,
    pub text: String,
    header: Option<Box<(header::HeaderName, HeaderValue)>>,
}

impl ConsulError {
    fn new(status: StatusCode, code: Code, text: impl Into<String>) -> Self {
        Self { status, code, text: shortened(text.into(), REFUSAL_BYTES_MAX), header: None }
    }

    pub fn invalid(text: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, Code::InvalidArgument, text)
    }

    pub fn denied(text: impl Into<String>) -> Self {
        Self::new(StatusCode::FORBIDDEN, Code::PermissionDenied, text)
    }

    pub fn not_found(text: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, Code::NotFound, text)
    }

    pub fn too_large(text: impl Into<String>) -> Self {
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, Code::InvalidArgument, text)
    }

    /// Programs that can split a value do so after the words `too large`.
    fn request_too_large(reason: &str) -> Self {
        Self::too_large(format!("Request body too large: {reason}"))
    }

    /// The state of the cluster does not allow the request. Nothing has happened.
    pub fn failed(text: impl Into<String>) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, Code::FailedPrecondition, text)
    }

    pub fn unsupported(text: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_IMPLEMENTED, Code::Unimplemented, text)
    }

    /// The path is known, but takes only the methods in `allowed`.
    pub fn wrong_method(method: &http::Method, allowed: &str) -> Self {
        let header = HeaderValue::from_str(allowed).ok().map(|allowed| Box::new((header::ALLOW, allowed)));
        let text = format!("method {method} not allowed");
        Self { header, ..Self::new(StatusCode::METHOD_NOT_ALLOWED, Code::InvalidArgument, text) }
    }

    pub fn is_unavailable(&self) -> bool {
        self.status == StatusCode::INTERNAL_SERVER_ERROR
            && matches!(self.code, Code::Unavailable | Code::DeadlineExceeded)
    }

    pub fn unavailable(text: impl Into<String>) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, Code::Unavailable, text)
    }

    pub fn unknown_outcome(reason: impl std::fmt::Display) -> Self {
        let text = format!("The write may have happened, so read before you repeat it: {reason}");
        Self::new(StatusCode::FAILED_DEPENDENCY, Code::Unavailable, text)
    }

    fn limited(text: String, retry_after_ms: u64) -> Self {
        let header = Some(Box::new((header::RETRY_AFTER, retry_after_ms.div_ceil(1_000).into())));
        Self { header, ..Self::new(StatusCode::TOO_MANY_REQUESTS, Code::ResourceExhausted, text) }
    }

    /// The same error of a request that may be repeated without harm.
    #[must_use]
    pub fn repeatable(self) -> Self {
        if self.status != StatusCode::FAILED_DEPENDENCY {
            return self;
        }
        Self::unavailable(self.text.split_once(": ").map_or(&*self.text, |(_, reason)| reason))
    }

    /// The same error, behind the words that Consul has for it on one route.
    #[must_use]
    pub fn behind(self, words: &str) -> Self {
        Self { text: shortened(format!("{words}: {}", self.text), REFUSAL_BYTES_MAX), ..self }
    }

    pub fn into_response(self) -> Response<Body> {
        let mut response = ConsulReply::raw(self.text.into()).with_status(self.status).into_plain_response();
        response.headers_mut().extend(self.header.map(|header| *header));
        response
    }
}

/// Clients look for the first words, which are those of newer versions of Consul.
pub fn unknown_service(id: &str) -> ConsulError {
    ConsulError::not_found(format!(
        "Unknown service ID {id:?}. agent/services lists the IDs of your host. For another host, use \
         catalog/deregister or `quorate service deregister`."
    ))
}

pub fn unknown_check(id: &str) -> ConsulError {
    ConsulError::not_found(format!("Unknown check ID {id:?}. Register it again, or look for its ID in agent/checks."))
}

impl From<RequestError> for ConsulError {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::Consensus(error) => error.into(),
            RequestError::Rejected(rejection) => rejection.into(),
            RequestError::Unreadable(error) => error.into(),
            RequestError::Invalid(reason) => Self::invalid(reason),
            RequestError::TooLarge(reason) => Self::request_too_large(&reason),
            RequestError::Limited(reached) => reached.into(),
        }
    }
}

impl From<ConsensusError> for ConsulError {
    fn from(error: ConsensusError) -> Self {
        let text = error.to_string();
        match error {
            _ if error.happened() != Happened::No => Self::unknown_outcome(text),
            ConsensusError::NoQuorum { .. } => Self::unavailable(format!("No cluster leader: {text}")),
            ConsensusError::Deadline { .. } => Self { code: Code::DeadlineExceeded, ..Self::unavailable(text) },
            ConsensusError::ShuttingDown { .. } | ConsensusError::MemberFailed { .. } => Self::unavailable(text),
            ConsensusError::Overloaded { retry_after, .. } => {
                Self::limited(text, u64::try_from(retry_after.as_millis()).unwrap_or(u64::MAX))
            }
            ConsensusError::DiskSpace { .. } => Self { code: Code::ResourceExhausted, ..Self::failed(text) },
            ConsensusError::TooLarge { .. } => Self::request_too_large(&text),
            ConsensusError::StateVersion { .. } | ConsensusError::Membership { .. } => Self::failed(text),
        }
    }
}

impl From<Rejection> for ConsulError {
    fn from(rejection: Rejection) -> Self {
        let text = rejection.to_string();
        match rejection {
            Rejection::Access(refused) => {
                // Clients look for these words.
                let words = if refused == AccessError::TokenEnded { "ACL not found" } else { "Permission denied" };
                let code = if refused.asks_for_login() { Code::Unauthenticated } else { Code::PermissionDenied };
                Self { code, ..Self::denied(format!("{words}: {text}")) }
            }
            Rejection::RequestExpired | Rejection::RequestOfOther => Self::unknown_outcome(text),
            Rejection::TooManyChanges { .. } => Self::request_too_large(&text),
            Rejection::NotAPath { .. }
            | Rejection::DuplicateKey { .. }
            | Rejection::Overlap { .. }
            | Rejection::Rule(_)
            | Rejection::Invalid(_) => Self::invalid(text),
            _ => Self::failed(text),
        }
    }
}

impl From<ReadError> for ConsulError {
    fn from(error: ReadError) -> Self {
        Self::unavailable(error.to_string())
    }
}

impl From<LimitReached> for ConsulError {
    fn from(reached: LimitReached) -> Self {
        Self::limited(reached.to_string(), reached.retry_after_ms)
    }
}

impl From<KeyError> for ConsulError {
    fn from(error: KeyError) -> Self {
        Self::invalid(format!("Invalid key name: {error}"))
    }
}

impl From<DiscoveryError> for ConsulError {
    fn from(error: DiscoveryError) -> Self {
        match error {
            DiscoveryError::Request(error) => error.into(),
            DiscoveryError::Invalid(reason) => Self::invalid(reason),
            DiscoveryError::TooLarge(reason) => Self::request_too_large(&reason),
            DiscoveryError::NotFound { .. } => Self::not_found(error.to_string()),
            DiscoveryError::Unavailable(reason) => Self::unavailable(reason),
            _ => Self::failed(error.to_string()),
        }
    }
}

impl From<BodyError> for ConsulError {
    fn from(error: BodyError) -> Self {
        match error {
            BodyError::Invalid(reason) => Self::invalid(format!("Request decode failed: {reason}")),
            BodyError::TooLarge(reason) => Self::request_too_large(&reason),
            BodyError::Limited(reached) => reached.into(),
        }
    }
}

impl From<WebRefusal> for ConsulError {
    fn from(WebRefusal { status, reason }: WebRefusal) -> Self {
        Self::new(status, Code::PermissionDenied, reason)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_request_that_may_be_repeated_gets_500() {
        for (happened, status) in [(Happened::No, 500), (Happened::Unknown, 424)] {
            for error in [
                ConsensusError::Deadline { waiting_for: "the leader", happened },
                ConsensusError::NoQuorum { reason: String::new(), happened },
                ConsensusError::ShuttingDown { happened },
                ConsensusError::MemberFailed { reason: String::new(), happened },
            ] {
                let error = ConsulError::from(error);
                assert_eq!(error.status, status, "{error}");
                let repeatable = error.repeatable();
                assert!(repeatable.status == 500 && !repeatable.text.contains("may have happened"), "{repeatable}");
            }
        }
        assert_eq!(ConsulError::from(Rejection::RequestExpired).status, 424);
    }
}
