//! Lets a service tell a request stream that broke from one that its client ended.
//!
//! When a client drops a call, it resets the stream. Tonic treats this reset as the normal end of the stream. So this
//! layer replaces each error of the body by one that tonic reports as an error.
//!
//! Invariants:
//! - Nothing else in a request changes.

use std::task::{Context, Poll};

use http_body_util::BodyExt as _;
use tonic::Status;
use tonic::body::Body;
use tonic::server::NamedService;
use tower::Service;

/// A service that gets an error when a request stream breaks.
#[derive(Debug, Clone)]
pub struct ReportsBrokenStreams<S>(pub S);

impl<S: NamedService> NamedService for ReportsBrokenStreams<S> {
    const NAME: &'static str = S::NAME;
}

impl<S: Service<http::Request<Body>>> Service<http::Request<Body>> for ReportsBrokenStreams<S> {
    type Response = S::Response;
    type Error = S::Error;
    type Future = S::Future;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<Body>) -> S::Future {
        let broke = |error: Status| match error.details() {
            [] => Status::unavailable(format!("the stream of requests broke: {}", error.message())),
            // The client port has refused a message.
            _ => error,
        };
        self.0.call(request.map(|body| Body::new(body.map_err(broke))))
    }
}
