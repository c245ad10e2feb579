//! The one table from internal errors to the statuses of this door.
//!
//! Invariants:
//! - A failure of the cluster gives 503, also if the outcome is unknown. Clients then repeat the request at another
//!   member, which does no harm in this API.
//! - A 404 has no body. Spring's client would read it as an instance, fail, and never register again.

use http::header::{self, HeaderName, HeaderValue};
use http::{Response, StatusCode};
use quorate_base::error::shorten::{REFUSAL_BYTES_MAX, shortened};
use quorate_base::error::{ConsensusError, RequestError};
use quorate_member::Call;
use quorate_member::access::LoginError;
use quorate_member::port::http::{BodyError, HttpRefusal, WebRefusal};
use quorate_services::DiscoveryError;
use quorate_state::outcome::Rejection;
use tonic::Code;
use tonic::body::Body;

#[derive(Debug)]
pub(crate) struct EurekaError {
    status: StatusCode,
    /// The result in the metrics and the audit log.
    code: Code,
    text: String,
    header: Option<Box<(HeaderName, HeaderValue)>>,
}

impl EurekaError {
    fn new(status: StatusCode, code: Code, text: impl Into<String>) -> Self {
        Self { status, code, text: shortened(text.into(), REFUSAL_BYTES_MAX), header: None }
    }

    pub fn invalid(text: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, Code::InvalidArgument, text)
    }

    pub fn not_found(text: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, Code::NotFound, text)
    }

    pub fn unsupported(text: String) -> Self {
        Self::new(StatusCode::NOT_IMPLEMENTED, Code::Unimplemented, text)
    }

    pub fn unavailable(text: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, Code::Unavailable, text)
    }

    pub fn wrong_verb(allowed: &str) -> Self {
        let header = HeaderValue::from_str(allowed).ok().map(|allowed| Box::new((header::ALLOW, allowed)));
        Self {
            header,
            status: StatusCode::METHOD_NOT_ALLOWED,
            ..Self::invalid(format!("this path takes only {allowed}"))
        }
    }

    fn too_large(text: String) -> Self {
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, Code::InvalidArgument, text)
    }

    /// Some clients send the password of their URL only after this challenge.
    fn unauthenticated(text: String) -> Self {
        let header = Some(Box::new((header::WWW_AUTHENTICATE, HeaderValue::from_static("Basic realm=\"Quorate\""))));
        Self { header, ..Self::new(StatusCode::UNAUTHORIZED, Code::Unauthenticated, text) }
    }

    pub fn into_response(self) -> Response<Body> {
        let mut response = Response::new(Body::empty());
        *response.status_mut() = self.status;
        response.headers_mut().extend(self.header.map(|header| *header));
        if self.status != StatusCode::NOT_FOUND {
            *response.body_mut() = Body::new(self.text);
            response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
        }
        response
    }
}

impl HttpRefusal for EurekaError {
    fn of_login(error: LoginError) -> Self {
        match error {
            LoginError::Request(error) => error.into(),
            refused => Self::unauthenticated(refused.to_string()),
        }
    }

    fn end(&self, call: &Call) {
        call.end(self.code, &self.text);
    }
}

impl From<RequestError> for EurekaError {
    fn from(error: RequestError) -> Self {
        let text = error.to_string();
        match error {
            RequestError::Consensus(error) => error.into(),
            RequestError::Rejected(Rejection::Access(refused)) if refused.asks_for_login() => {
                Self::unauthenticated(text)
            }
            RequestError::Rejected(Rejection::Access(_)) => {
                Self::new(StatusCode::FORBIDDEN, Code::PermissionDenied, text)
            }
            RequestError::Rejected(Rejection::Rule(_)) | RequestError::Invalid(_) => Self::invalid(text),
            RequestError::Rejected(_) => Self { code: Code::FailedPrecondition, ..Self::unavailable(text) },
            RequestError::Unreadable(_) => Self::unavailable(text),
            RequestError::TooLarge(_) => Self::too_large(text),
            RequestError::Limited(reached) => {
                let header = Some(Box::new((header::RETRY_AFTER, reached.retry_after_ms.div_ceil(1_000).into())));
                Self { header, ..Self::new(StatusCode::TOO_MANY_REQUESTS, Code::ResourceExhausted, text) }
            }
        }
    }
}

impl From<ConsensusError> for EurekaError {
    fn from(error: ConsensusError) -> Self {
        let code = match error {
            ConsensusError::TooLarge { .. } => return Self::too_large(error.to_string()),
            ConsensusError::Deadline { .. } => Code::DeadlineExceeded,
            ConsensusError::Overloaded { .. } | ConsensusError::DiskSpace { .. } => Code::ResourceExhausted,
            _ => Code::Unavailable,
        };
        Self { code, ..Self::unavailable(error.to_string()) }
    }
}

impl From<DiscoveryError> for EurekaError {
    fn from(error: DiscoveryError) -> Self {
        let text = error.to_string();
        match error {
            DiscoveryError::Request(error) => error.into(),
            DiscoveryError::Invalid(_) => Self::invalid(text),
            DiscoveryError::TooLarge(_) => Self::too_large(text),
            DiscoveryError::NotFound { .. } => Self::not_found(text),
            DiscoveryError::Unavailable(_) | DiscoveryError::Contended { .. } => Self::unavailable(text),
            _ => Self::new(StatusCode::CONFLICT, Code::FailedPrecondition, text),
        }
    }
}

impl From<BodyError> for EurekaError {
    fn from(error: BodyError) -> Self {
        match error {
            BodyError::Invalid(reason) => Self::invalid(reason),
            BodyError::TooLarge(reason) => Self::too_large(reason),
            BodyError::Limited(reached) => RequestError::from(reached).into(),
        }
    }
}

impl From<WebRefusal> for EurekaError {
    fn from(WebRefusal { status, reason }: WebRefusal) -> Self {
        Self::new(status, Code::PermissionDenied, reason)
    }
}
