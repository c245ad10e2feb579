//! The HTTP status and the JSON body of a refusal.
//!
//! Invariants:
//! - In `/v1`, a write with an unknown outcome has the status 424. HTTP clients and proxies repeat requests after 408,
//!   429 and 5xx, and would write twice.

use http::header::{self, HeaderValue};
use http::{Response, StatusCode};
use quorate_proto::v1::ErrorDetail;
use quorate_proto::v1::error_detail::{Happened, Kind};
use serde_json::{Value as Json, json};
use tonic::body::Body;
use tonic::{Code, Status};

use super::json::Style;

/// The whole answer to a refused request.
pub fn failure(status: &Status, style: Style) -> Response<Body> {
    failure_with(status, style, &error_body(status, style))
}

/// The same with another body.
pub fn failure_with(status: &Status, style: Style, body: &Json) -> Response<Body> {
    let detail = ErrorDetail::from_status_details(status.details()).filter(|_| style == Style::Native);
    let code = detail.as_ref().and_then(of_detail).unwrap_or_else(|| of_code(status.code()));
    let mut response = super::json(code, body);
    if let Some(detail) = detail.filter(|detail| detail.retry_after_ms > 0) {
        response.headers_mut().insert(header::RETRY_AFTER, detail.retry_after_ms.div_ceil(1_000).into());
    }
    if code == StatusCode::UNAUTHORIZED {
        response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    }
    response
}

pub fn error_body(status: &Status, style: Style) -> Json {
    let (code, message) = (status.code() as i32, status.message());
    if style == Style::Etcd {
        // Clients of etcd up to 3.5 read `error`.
        return json!({"code": code, "message": message, "error": message, "details": []});
    }
    let mut body = json!({"error": message, "code": code});
    if let Some(detail) = ErrorDetail::from_status_details(status.details()) {
        body["kind"] = detail.kind().as_str_name().to_ascii_lowercase().into();
        body["happened"] = detail.happened().as_str_name().to_ascii_lowercase().into();
        body["action"] = detail.action().as_str_name().to_ascii_lowercase().into();
        match detail.kind() {
            Kind::Overloaded => body["retry_after_ms"] = detail.retry_after_ms.into(),
            Kind::Compacted => body["compact_revision"] = detail.compact_revision.into(),
            Kind::Precondition => body["current_mod_revision"] = detail.current_mod_revision.into(),
            _ => {}
        }
    }
    body
}

/// The statuses that say more than the gRPC code.
fn of_detail(detail: &ErrorDetail) -> Option<StatusCode> {
    Some(match detail.kind() {
        _ if detail.happened() != Happened::No => StatusCode::FAILED_DEPENDENCY,
        Kind::Precondition => StatusCode::PRECONDITION_FAILED,
        Kind::LockBusy | Kind::LockLost | Kind::LockConflict | Kind::Membership => StatusCode::CONFLICT,
        Kind::Compacted => StatusCode::GONE,
        Kind::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
        Kind::DiskSpace => StatusCode::INSUFFICIENT_STORAGE,
        _ => return None,
    })
}

/// The mapping of `google.rpc.Code`.
fn of_code(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Cancelled | Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::answers::errors::Refusal;
    use quorate_base::error::ConsensusError;

    #[test]
    fn only_a_write_that_has_not_happened_gets_a_status_that_clients_repeat() {
        let status = |happened| {
            let errors = [
                ConsensusError::Deadline { waiting_for: "the leader", happened },
                ConsensusError::NoQuorum { reason: String::new(), happened },
                ConsensusError::ShuttingDown { happened },
                ConsensusError::MemberFailed { reason: String::new(), happened },
            ];
            errors.map(|error| failure(&Refusal::from(error).into(), Style::Native).status().as_u16())
        };
        assert_eq!(status(Happened::No), [504, 503, 503, 503]);
        assert_eq!(status(Happened::Unknown), [424; 4]);
        assert_eq!(status(Happened::Yes), [424; 4]);
    }
}
