//! The answer of a handler, and its headers.

use std::convert::Infallible;

use bytes::Bytes;
use http::header::{self, HeaderName, HeaderValue};
use http::{Response, StatusCode};
use http_body_util::{Full, StreamBody};
use hyper::body::Frame;
use quorate_proto::Revision;
use serde::Serialize;
use tonic::body::Body;

use crate::ConsulRequest;

const JSON: &str = "application/json";
const TEXT: &str = "text/plain; charset=utf-8";
/// The time since the last contact of a member that has heard of no leader. Clients then ask for a fresher answer.
const NO_CONTACT_MS: u64 = 24 * 3_600 * 1_000;

pub struct ConsulReply {
    status: StatusCode,
    content_type: Option<&'static str>,
    body: Bytes,
    /// The further parts of a large body.
    rest: Vec<Bytes>,
    index: Option<Revision>,
}

impl ConsulReply {
    pub fn json(value: &(impl Serialize + ?Sized)) -> Self {
        match serde_json::to_vec(value) {
            Ok(bytes) => Self::json_bytes(bytes),
            Err(error) => Self::raw(format!("the answer cannot be written as JSON: {error}").into())
                .with_status(StatusCode::INTERNAL_SERVER_ERROR),
        }
    }

    pub fn json_bytes(json: impl Into<Bytes>) -> Self {
        Self { content_type: Some(JSON), body: json.into(), ..Self::empty() }
    }

    pub(crate) fn json_parts(parts: Vec<Bytes>) -> Self {
        let mut parts = parts.into_iter();
        let first = Self::json_bytes(parts.next().unwrap_or_default());
        Self { rest: parts.collect(), ..first }
    }

    pub fn boolean(value: bool) -> Self {
        Self::json_bytes(if value { "true" } else { "false" })
    }

    /// Plain text, so that no browser runs a value as a page.
    pub fn raw(body: Bytes) -> Self {
        Self { content_type: Some(TEXT), body, ..Self::empty() }
    }

    pub fn empty() -> Self {
        Self { status: StatusCode::OK, content_type: None, body: Bytes::new(), rest: Vec::new(), index: None }
    }

    pub fn not_found() -> Self {
        Self::empty().with_status(StatusCode::NOT_FOUND)
    }

    pub fn body_bytes(&self) -> usize {
        self.body.len() + self.rest.iter().map(Bytes::len).sum::<usize>()
    }

    pub(crate) fn with_index(self, index: Revision) -> Self {
        Self { index: Some(index), ..self }
    }

    #[must_use]
    pub fn with_status(self, status: StatusCode) -> Self {
        Self { status, ..self }
    }

    /// The response with the headers of a read, if it has an index.
    pub(crate) fn into_response(self, request: &ConsulRequest) -> Response<Body> {
        let Some(index) = self.index else { return self.into_plain_response() };
        let (has_leader, silence_ms) = if request.fresh.is_linearizable {
            (true, 0)
        } else {
            let member = request.call.member();
            let silence_ms = member.leader_silence().and_then(|silence| u64::try_from(silence.as_millis()).ok());
            (member.has_leader(), silence_ms.unwrap_or(NO_CONTACT_MS))
        };
        let mut response = self.into_plain_response();
        let headers = response.headers_mut();
        headers.insert(
            const { HeaderName::from_static("x-consul-index") },
            index.max(request.door().index_min).get().into(),
        );
        let has_leader = HeaderValue::from_static(if has_leader { "true" } else { "false" });
        headers.insert(const { HeaderName::from_static("x-consul-knownleader") }, has_leader);
        headers.insert(const { HeaderName::from_static("x-consul-lastcontact") }, silence_ms.into());
        response
    }

    pub fn into_plain_response(self) -> Response<Body> {
        let (mut response, bytes) = (Response::new(Body::empty()), self.body_bytes());
        if self.rest.is_empty() {
            *response.body_mut() = Body::new(Full::new(self.body));
        } else {
            let parts = std::iter::once(self.body).chain(self.rest).map(|part| Ok::<_, Infallible>(Frame::data(part)));
            *response.body_mut() = Body::new(StreamBody::new(futures::stream::iter(parts)));
            response.headers_mut().insert(header::CONTENT_LENGTH, bytes.into());
        }
        *response.status_mut() = self.status;
        if let Some(content_type) = self.content_type {
            response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
        }
        response
    }
}
