//! The answer of a handler, and its headers.

use std::convert::Infallible;

use bytes::Bytes;
use http::header::{self, HeaderValue};
use http::{Response, StatusCode};
use http_body_util::{Full, StreamBody};
use hyper::body::Frame;
use quorate_proto::Revision;
use serde::Serialize;
use tonic::body::Body;

const JSON: &str = "application/json";
const TEXT: &str = "text/plain; charset=utf-8";

pub struct ConsulReply {
    status: StatusCode,
    content_type: Option<&'static str>,
    body: Bytes,
    /// The further parts of a large body.
    rest: Vec<Bytes>,
    pub index: Option<Revision>,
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

    pub fn json_parts(parts: Vec<Bytes>) -> Self {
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

    #[must_use]
    pub fn with_index(self, index: Revision) -> Self {
        Self { index: Some(index), ..self }
    }

    #[must_use]
    pub fn with_status(self, status: StatusCode) -> Self {
        Self { status, ..self }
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
