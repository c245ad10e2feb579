//! Gives tonic's refusal of a large message the form that other gRPC libraries expect. Other responses pass unchanged.

use std::task::{Context, Poll};

use futures::TryFutureExt as _;
use futures::future::BoxFuture;
use http::{Request, Response};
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
        Box::pin(self.0.call(request).map_ok(|mut response| {
            if let Some(status) = response.extensions_mut().remove::<Status>() {
                // An error means that metadata cannot be written. Then the headers stay as they were.
                let _ = relabel_too_large(status).add_header(response.headers_mut());
            }
            response
        }))
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use tonic::Code;
    use tower::ServiceExt as _;

    use super::*;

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
