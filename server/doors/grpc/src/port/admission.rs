//! The layers around all services of the client port that count each request, refuse those above a limit, and tell the
//! audit log and the metrics how each one ended.
//!
//! [`Counted`] is around authentication, so that it also limits and notes requests with wrong credentials. [`Identified`]
//! is inside, where the user is known.
//!
//! Invariants:
//! - A request above a limit reaches no service.
//! - A message counts with its announced length, so one above the limit of bytes is refused before it arrives.
//! - With access control, a client without credentials is refused before more than a small message of it arrives.

use std::future::{Ready, ready};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::{BoxFuture, Either};
use http::{HeaderValue, Request, Response};
use http_body_util::BodyExt as _;
use quorate_base::error::{ConsensusError, Happened, LimitReached, RequestError};
use quorate_base::inbound::{Admission, Defect, GuardedBody, Rules, SMALL_BYTES};
use quorate_base::runtime::due;
use quorate_member::access::call::{Call, Client, within};
use quorate_member::member::Member;
use quorate_state::command::Principal;
use tokio::time::{Instant, sleep};
use tonic::body::Body;
use tonic::{Code, Status};
use tower::Service;

/// A message of a stream waits this long for room below the limit of bytes. Its refusal would end the whole stream.
const ROOM_TIMEOUT: Duration = Duration::from_secs(2);
/// No service takes a message that is this much longer than `request-bytes-max`.
const DECODER_EXTRA_BYTES: usize = 4 << 20;

/// Counts the requests of one connection.
#[derive(Clone)]
pub struct Counted<S> {
    service: S,
    client: Arc<Client>,
}

/// Counts each request for its user, and guards its body. The [`Principal`] is in the extensions of the request.
#[derive(Clone)]
pub struct Identified<S> {
    pub service: S,
    pub member: Arc<Member>,
}

/// Decides about the messages of one call.
pub struct ClientRules {
    call: Arc<Call>,
    member: Arc<Member>,
    has_credentials: bool,
    /// Set by the first large message.
    buffer: OnceLock<Arc<Call>>,
}

impl<S> Counted<S> {
    pub fn new(service: S, client: Arc<Client>) -> Self {
        Self { service, client }
    }
}

fn refusal(call: &Call, reached: LimitReached) -> Status {
    call.refused(&reached.to_string());
    call.ended(Code::ResourceExhausted);
    crate::refusal(call.path(), reached.into())
}

impl<S, B> Service<Request<B>> for Counted<S>
where
    S: Service<Request<B>, Response = Response<Body>>,
    S::Future: Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Either<Ready<Result<S::Response, S::Error>>, BoxFuture<'static, Result<S::Response, S::Error>>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.service.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<B>) -> Self::Future {
        let call = self.client.call(request.uri().path_and_query().cloned());
        call.measure(request.uri().path(), request.headers().get("traceparent").map(HeaderValue::as_bytes));
        if let Err(reached) = call.begin() {
            return Either::Left(ready(Ok(refusal(&call, reached).into_http())));
        }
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
    let code = if crate::asks_for_login(status) { Code::Unauthenticated } else { status.code() };
    call.failed(code, status.message());
    call.ended(status.code());
}

impl<S, B> Service<Request<B>> for Identified<S>
where
    S: Service<Request<GuardedBody<B, ClientRules>>, Response = Response<Body>>,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Either<Ready<Result<S::Response, S::Error>>, S::Future>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.service.poll_ready(cx)
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let refuse = |status: Status| Either::Left(ready(Ok(status.into_http())));
        let Some(call) = request.extensions().get::<Arc<Call>>().cloned() else {
            return refuse(Status::internal("the request was not counted"));
        };
        let who = request.extensions().get::<Principal>();
        if let Some(Err(reached)) = who.map(|who| call.identify(who)) {
            return refuse(refusal(&call, reached));
        }
        let has_credentials = who.is_some_and(|who| *who != Principal::Nobody);
        let rules = ClientRules { call, member: Arc::clone(&self.member), has_credentials, buffer: OnceLock::new() };
        Either::Right(self.service.call(GuardedBody::around(request, rules)))
    }
}

impl Rules for ClientRules {
    fn begin(&self, bytes: usize, is_stream: bool) -> Result<Option<Admission>, Status> {
        // The decoder refuses such a message. A refusal for the limit of bytes would invite the client to repeat it.
        let is_too_large = bytes > self.member.limits.request_bytes_max + DECODER_EXTRA_BYTES;
        if !is_stream && !is_too_large {
            self.call.received(bytes).map_err(|reached| refusal(&self.call, reached))?;
        }
        if bytes <= SMALL_BYTES {
            return Ok(None);
        }
        let (call, member, has_credentials) = (Arc::clone(&self.call), Arc::clone(&self.member), self.has_credentials);
        let buffer = Arc::clone(self.buffer.get_or_init(|| call.buffer()));
        Ok(Some(Box::pin(async move {
            if !has_credentials {
                refuse_stranger(&member).await.map_err(|error| crate::refusal(call.path(), error))?;
            }
            let message = call.request();
            if is_stream && !is_too_large {
                let counted = wait_for_room(&message, bytes).await.and_then(|()| buffer.grow_to(bytes));
                counted.map_err(|reached| refusal(&call, reached))?;
            }
            Ok(Box::new(message) as Box<dyn Send>)
        })))
    }

    fn refusal(&self, defect: Defect) -> Status {
        let (path, reason) = (self.call.path(), defect.to_string());
        self.call.refused(&reason);
        match defect {
            Defect::TooManyItems(_) => crate::too_many_items(path, reason),
            // The decoder uses this code too.
            Defect::Malformed => Status::internal(reason),
            Defect::Stalled => {
                let late = ConsensusError::Deadline { waiting_for: "the rest of the request", happened: Happened::No };
                crate::refusal(path, late.into())
            }
        }
    }
}

/// Refuses a client without credentials, if access control is enabled.
pub async fn refuse_stranger(member: &Member) -> Result<(), RequestError> {
    if member.authenticator.is_enabled() {
        // Access control may have been disabled, and this member does not know it yet.
        member.barrier(due::default()).await?;
        member.check(&Principal::Nobody, Vec::new()).await?;
    }
    Ok(())
}

/// Counts the bytes of a message, as soon as the limits allow it.
async fn wait_for_room(message: &Call, bytes: usize) -> Result<(), LimitReached> {
    let until = Instant::now() + ROOM_TIMEOUT;
    loop {
        match message.received(bytes) {
            Err(reached) if Instant::now() < until => sleep(Duration::from_millis(reached.retry_after_ms)).await,
            counted => return counted,
        }
    }
}
