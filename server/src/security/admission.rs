//! The layers around all services of the client port that count each request, refuse those above a limit, and tell the
//! audit log and the metrics how each one ended.
//!
//! [`Counted`] is around authentication, so that it also limits and notes requests with wrong credentials. [`Identified`]
//! is inside, where the user is known.
//!
//! Invariants:
//! - A request above a limit reaches no service.
//! - A request above the limit of bytes is refused while it arrives, before the member has all of it in memory.

use std::error::Error;
use std::future::{Ready, ready};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::future::{BoxFuture, Either};
use http::{HeaderValue, Request, Response};
use http_body::{Frame, SizeHint};
use http_body_util::BodyExt as _;
use quorate_state::command::Principal;
use tonic::body::Body;
use tonic::{Code, Status};
use tower::Service;

use super::call::{Call, Client, within};
use super::limits::LimitReached;
use crate::api;

/// Counts the requests of one connection.
#[derive(Clone)]
pub struct Counted<S> {
    service: S,
    client: Arc<Client>,
}

/// Counts each request for its user. The [`Principal`] is in the extensions of the request.
#[derive(Clone)]
pub struct Identified<S>(pub S);

/// The body of a request, whose bytes are counted.
pub struct CountedBody<B> {
    body: B,
    call: Arc<Call>,
}

impl<S> Counted<S> {
    pub fn new(service: S, client: Arc<Client>) -> Self {
        Self { service, client }
    }
}

fn refusal(call: &Call, reached: LimitReached) -> Status {
    call.refused(&reached.to_string());
    call.ended(Code::ResourceExhausted);
    api::refusal(call.path(), reached.into())
}

impl<S, B> Service<Request<B>> for Counted<S>
where
    S: Service<Request<CountedBody<B>>, Response = Response<Body>>,
    S::Future: Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Either<Ready<Result<S::Response, S::Error>>, BoxFuture<'static, Result<S::Response, S::Error>>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.service.poll_ready(cx)
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let call = self.client.call(request.uri().path_and_query().cloned());
        call.measure(request.uri().path(), request.headers().get("traceparent").map(HeaderValue::as_bytes));
        if let Err(reached) = call.begin() {
            return Either::Left(ready(Ok(refusal(&call, reached).into_http())));
        }
        let mut request = request.map(|body| CountedBody { body, call: Arc::clone(&call) });
        request.extensions_mut().insert(Arc::clone(&call));
        let answer = within(Some(Arc::clone(&call)), self.service.call(request));
        Either::Right(Box::pin(async move {
            let response = answer.await?;
            call.answered();
            Ok(noted(call, response))
        }))
    }
}

/// Notes how the call ended. The result of a stream is at its end.
fn noted(call: Arc<Call>, response: Response<Body>) -> Response<Body> {
    if let Some(status) = response.extensions().get::<Status>() {
        note_result(&call, status);
        return response;
    }
    call.succeeded();
    if !call.is_stream() {
        call.ended(Code::Ok);
        return response;
    }
    response.map(|body| {
        Body::new(body.map_frame(move |frame| {
            if let Some(status) = frame.trailers_ref().and_then(Status::from_header_map) {
                note_result(&call, &status);
            }
            frame
        }))
    })
}

fn note_result(call: &Call, status: &Status) {
    let code = if api::asks_for_login(status) { Code::Unauthenticated } else { status.code() };
    call.failed(code, status.message());
    call.ended(status.code());
}

impl<S, B> Service<Request<B>> for Identified<S>
where
    S: Service<Request<B>, Response = Response<Body>>,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Either<Ready<Result<S::Response, S::Error>>, S::Future>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let extensions = request.extensions();
        if let (Some(call), Some(who)) = (extensions.get::<Arc<Call>>(), extensions.get::<Principal>())
            && let Err(reached) = call.identify(who)
        {
            return Either::Left(ready(Ok(refusal(call, reached).into_http())));
        }
        Either::Right(self.0.call(request))
    }
}

impl<B> http_body::Body for CountedBody<B>
where
    B: http_body::Body<Data = Bytes> + Unpin,
    B::Error: Into<Box<dyn Error + Send + Sync>>,
{
    type Data = Bytes;
    type Error = Box<dyn Error + Send + Sync>;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let Some(frame) = std::task::ready!(Pin::new(&mut self.body).poll_frame(cx)) else { return Poll::Ready(None) };
        let frame = frame.map_err(Into::<Self::Error>::into)?;
        let bytes = frame.data_ref().map_or(0, Bytes::len);
        if let Err(reached) = self.call.received(bytes) {
            // The service answers with this status.
            return Poll::Ready(Some(Err(refusal(&self.call, reached).into())));
        }
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
