//! Makes refusals readable for all gRPC libraries and for older versions of our client.
//!
//! Invariants:
//! - Other responses pass unchanged.
//! - Programs with an older version of the crate `quorate` read the details of a refusal as a bare `ErrorDetail`. They
//!   are recognised by tonic's `user-agent`: newer versions put their own name before it. Other users of tonic get the
//!   bare form as well, but tonic does not read the details.

use std::task::{Context, Poll};

use futures::TryFutureExt as _;
use futures::future::BoxFuture;
use http::header::USER_AGENT;
use http::{HeaderMap, Request, Response};
use http_body_util::BodyExt as _;
use prost::Message as _;
use quorate_proto::v1::ErrorDetail;
use tonic::Status;
use tonic::body::Body;
use tower::Service;

use crate::answers::errors::relabel_too_large;

/// A service whose refusals suit the client.
#[derive(Clone)]
pub struct CompatibleErrors<S>(pub S);

impl<S, B> Service<Request<B>> for CompatibleErrors<S>
where
    S: Service<Request<B>, Response = Response<Body>>,
    S::Future: Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<S::Response, S::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let is_tonic = |agent: &http::HeaderValue| agent.as_bytes().starts_with(b"tonic/");
        let reads_bare_details =
            request.uri().path().starts_with("/quorate.v1.") && request.headers().get(USER_AGENT).is_some_and(is_tonic);
        let response = self.0.call(request);
        Box::pin(response.map_ok(move |mut response| {
            if let Some(status) = response.extensions_mut().remove::<Status>() {
                write(relabel_too_large(status), reads_bare_details, response.headers_mut());
                response
            } else if reads_bare_details {
                response.map(|body| Body::new(body.map_frame(with_bare_details)))
            } else {
                response
            }
        }))
    }
}

/// Replaces the status in `headers`.
fn write(status: Status, bare: bool, headers: &mut HeaderMap) {
    let detail = if bare { ErrorDetail::from_status_details(status.details()) } else { None };
    let status = match detail {
        Some(detail) => Status::with_details(status.code(), status.message(), detail.encode_to_vec().into()),
        None => status,
    };
    // An error means that metadata cannot be written. Then the headers stay as they were.
    let _ = status.add_header(headers);
}

/// Rewrites the refusal at the end of a stream, if this frame contains one.
fn with_bare_details<D>(mut frame: http_body::Frame<D>) -> http_body::Frame<D> {
    if let Some(trailers) = frame.trailers_mut()
        && let Some(status) = Status::from_header_map(trailers)
    {
        write(status, true, trailers);
    }
    frame
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use quorate_proto::v1::error_detail::Kind;
    use tonic::Code;
    use tower::ServiceExt as _;

    use super::*;
    use crate::answers::errors::Refusal;

    /// The details of a refusal for a client with this name. The refusal is the whole response, or the end of a stream.
    async fn details(agent: &'static str, path: &'static str, at_once: bool) -> Vec<u8> {
        let service = tower::service_fn(move |_: Request<Body>| {
            let refused = Status::from(Refusal::too_large("it is too large"));
            let mut response = if at_once { refused.into_http() } else { Response::new(Body::empty()) };
            if !at_once {
                let mut trailers = HeaderMap::new();
                Status::from(Refusal::too_large("it is too large")).add_header(&mut trailers).unwrap();
                let body =
                    http_body_util::Empty::<bytes::Bytes>::new().with_trailers(std::future::ready(Some(Ok(trailers))));
                response = Response::new(Body::new(body));
            }
            std::future::ready(Ok::<_, Infallible>(response))
        });
        let request = Request::builder().uri(path).header(USER_AGENT, agent).body(Body::empty()).unwrap();
        let response = CompatibleErrors(service).oneshot(request).await.unwrap();
        let headers = response.headers().clone();
        let trailers = response.into_body().collect().await.unwrap().trailers().cloned();
        let status = Status::from_header_map(if at_once { &headers } else { trailers.as_ref().unwrap() }).unwrap();
        assert_eq!((status.code(), status.message()), (Code::InvalidArgument, "it is too large"));
        status.details().to_vec()
    }

    #[tokio::test]
    async fn only_older_programs_get_bare_details() {
        let detail = Refusal::too_large("it is too large").into_batch_error().detail.unwrap();
        assert_eq!(detail.kind(), Kind::TooLarge);
        let (bare, whole) = (detail.encode_to_vec(), detail.to_status_details(3, "it is too large"));
        for at_once in [true, false] {
            for (agent, path, expected) in [
                ("tonic/0.14.9", "/quorate.v1.Lock/Acquire", &bare),
                ("quorate/0.1.0 tonic/0.14.9", "/quorate.v1.Lock/Acquire", &whole),
                ("grpc-go/1.76.0", "/quorate.v1.Lock/Acquire", &whole),
            ] {
                assert_eq!(&details(agent, path, at_once).await, expected, "{agent}");
            }
        }
    }

    #[tokio::test]
    async fn a_message_that_is_too_large_does_not_look_like_a_compacted_revision() {
        let text = "Error, decoded message length too large: found 5 bytes, the limit is: 4 bytes";
        let service = tower::service_fn(|_: Request<Body>| {
            std::future::ready(Ok::<_, Infallible>(Status::out_of_range(text).into_http()))
        });
        let response = CompatibleErrors(service).oneshot(Request::new(Body::empty())).await.unwrap();
        let status = Status::from_header_map(response.headers()).unwrap();
        let expected = (Code::ResourceExhausted, "grpc: received message larger than max (5 vs. 4)");
        assert_eq!((status.code(), status.message()), expected);
    }
}
