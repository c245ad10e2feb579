//! The layer around all gRPC services. It begins the [`Call`] of each request, guards its body, and reports its result.
//!
//! Invariants:
//! - A request above a limit or with a wrong token reaches no service.
//! - A message counts with its announced length, so one above the limit of bytes is refused before it arrives.
//! - With access control, a client without credentials is refused before more than a small message of it arrives.

use std::convert::Infallible;
use std::error::Error;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{HeaderValue, Request, Response};
use http_body_util::BodyExt as _;
use quorate_base::error::{ConsensusError, Happened, LimitReached};
use quorate_base::inbound::{Admission, Defect, GuardedBody, Rules, SMALL_BYTES};
use quorate_base::runtime::due;
use quorate_member::access::Meter;
use quorate_member::{Call, Connection, RefusedCall};
use tokio::time::{Instant, sleep};
use tonic::body::Body;
use tonic::service::Routes;
use tonic::{Code, Status};
use tower::Service;

use super::idle::{self, NeverSilent};
use super::methods::Methods;
use super::token::token;

/// A message of a stream waits this long for room below the limit of bytes. Its refusal would end the whole stream.
const ROOM_TIMEOUT: Duration = Duration::from_secs(2);
/// No service takes a message that is this much longer than `request-bytes-max`.
const DECODER_EXTRA_BYTES: usize = 4 << 20;

/// The gRPC services, for the requests of one connection.
#[derive(Clone)]
pub struct Admitted {
    pub services: Arc<(Routes, Methods)>,
    pub connection: Connection,
}

/// Decides about the messages of one call.
struct ClientRules {
    call: Call,
    meter: Arc<Meter>,
    /// Set by the first large message.
    buffer: OnceLock<Arc<Meter>>,
}

impl<B> Service<Request<B>> for Admitted
where
    B: http_body::Body<Data = Bytes> + Send + Unpin + 'static,
    B::Error: Into<Box<dyn Error + Send + Sync>>,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let method = self.services.1.at(self.connection.member(), request.uri().path());
        let (mut routes, connection) = (self.services.0.clone(), self.connection.clone());
        Box::pin(async move {
            let (mut head, body) = request.into_parts();
            let traceparent = head.headers.get("traceparent").map(HeaderValue::as_bytes);
            let call = match connection.call(&method, token(&head.headers), traceparent).await {
                Ok(call) => call,
                Err(RefusedCall { error, meter }) => {
                    let status = crate::refusal(meter.path(), error);
                    note_result(&meter, &status);
                    return Ok(status.into_http());
                }
            };
            let Some(meter) = call.meter().cloned() else {
                return Ok(Status::internal("the request was not counted").into_http());
            };
            let idle_max = if meter.is_stream() { idle::asked(&head.headers) } else { Ok(None) };
            let idle_max = match idle_max {
                Ok(idle_max) => idle_max.filter(|_| meter.path().starts_with("/quorate.v1.")),
                Err(refusal) => return Ok(noted(meter, Status::from(refusal).into_http())),
            };
            head.extensions.insert(call.clone());
            let rules = ClientRules { call, meter: Arc::clone(&meter), buffer: OnceLock::new() };
            // The routes are always ready.
            let mut response = routes.call(GuardedBody::around(Request::from_parts(head, body), rules)).await?;
            meter.answered();
            if let Some(room) = meter.take_answer_room() {
                // The JSON gateway makes another body of this one.
                response.extensions_mut().insert(room.clone());
                response = response.map(|body| room.until_sent(body));
            }
            Ok(noted(meter, response).map(|body| match idle_max {
                Some(idle_max) => NeverSilent::around(body, idle_max),
                None => body,
            }))
        })
    }
}

fn refusal(call: &Meter, reached: LimitReached) -> Status {
    call.limited(&reached);
    crate::refusal(call.path(), reached.into())
}

/// Notes how the call ended. The result of a stream is at its end.
fn noted(call: Arc<Meter>, response: Response<Body>) -> Response<Body> {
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

fn note_result(call: &Meter, status: &Status) {
    let code = if crate::asks_for_login(status) { Code::Unauthenticated } else { status.code() };
    call.failed(code, status.message());
    call.ended(status.code());
}

impl Rules for ClientRules {
    fn begin(&self, bytes: usize, is_stream: bool) -> Result<Option<Admission>, Status> {
        // The decoder refuses such a message. A refusal for the limit of bytes would invite the client to repeat it.
        let is_too_large = bytes > self.call.member().limits().request_bytes_max + DECODER_EXTRA_BYTES;
        if !is_stream && !is_too_large {
            self.meter.received(bytes).map_err(|reached| refusal(&self.meter, reached))?;
        }
        if bytes <= SMALL_BYTES {
            return Ok(None);
        }
        let (call, sender) = (Arc::clone(&self.meter), self.call.clone().until(due::default()));
        let buffer = Arc::clone(self.buffer.get_or_init(|| call.buffer()));
        Ok(Some(Box::pin(async move {
            sender.refuse_stranger().await.map_err(|error| crate::refusal(call.path(), error))?;
            let message = call.request(None);
            if is_stream && !is_too_large {
                let counted = wait_for_room(&message, bytes).await.and_then(|()| buffer.grow_to(bytes));
                counted.map_err(|reached| refusal(&call, reached))?;
            }
            Ok(Box::new(message) as Box<dyn Send>)
        })))
    }

    fn refusal(&self, defect: Defect) -> Status {
        let (path, reason) = (self.meter.path(), defect.to_string());
        self.meter.refused(&reason);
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

/// Counts the bytes of a message, as soon as the limits allow it.
async fn wait_for_room(message: &Meter, bytes: usize) -> Result<(), LimitReached> {
    let until = Instant::now() + ROOM_TIMEOUT;
    loop {
        match message.received(bytes) {
            Err(reached) if Instant::now() < until => sleep(Duration::from_millis(reached.retry_after_ms)).await,
            counted => return counted,
        }
    }
}
