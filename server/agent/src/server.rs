//! The HTTP port of the agent.
//!
//! Invariants:
//! - The rules for web pages apply before anything else, because members see neither `Origin` nor `Host`.
//! - Connections, and the bodies of all requests together, are bounded.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::header::{self, HeaderValue};
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use quorate_base::net::web::{check_web, guard_response};
use quorate_consul_wire::{ALLOWED_HEADERS, Answered, ConsulError, EXPOSED_HEADERS};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::body::Body;

use crate::AgentCore;

/// Each blocking query takes a connection. Further connections wait in the kernel's queue.
const CONNECTIONS_MAX: usize = 4_096;
const HEAD_BYTES_MAX: usize = 64 << 10;
/// The largest request of a cluster has 16 MiB, and Base64 needs four bytes for three.
const BODY_BYTES_MAX: usize = 22 << 20;
const ALL_BODIES_BYTES_MAX: usize = 2 * BODY_BYTES_MAX;
const BODY_PATIENCE: Duration = Duration::from_secs(30);
/// Longer than clients keep an idle connection, so that none writes into a closing one.
const IDLE_MAX: Duration = Duration::from_mins(10);
/// Accepting fails while the process has no free file.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

pub(crate) async fn serve(core: Arc<AgentCore>, listener: TcpListener) {
    let (mut connections, room) = (JoinSet::new(), Arc::new(Semaphore::new(ALL_BODIES_BYTES_MAX)));
    loop {
        tokio::select! {
            Some(_) = connections.join_next() => {}
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => match accepted {
                Ok((stream, _)) => drop(connections.spawn(connection(Arc::clone(&core), Arc::clone(&room), stream))),
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    sleep(ACCEPT_PAUSE).await;
                }
            },
        }
    }
}

async fn connection(core: Arc<AgentCore>, room: Arc<Semaphore>, stream: TcpStream) {
    // A failure only delays answers.
    let _ = stream.set_nodelay(true);
    let service = service_fn(move |request| {
        let (core, room) = (Arc::clone(&core), Arc::clone(&room));
        Box::pin(async move { Ok::<_, Infallible>(respond(&core, &room, request).await) })
    });
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(IDLE_MAX).max_buf_size(HEAD_BYTES_MAX).title_case_headers(true);
    if let Err(error) = http.serve_connection(TokioIo::new(stream), service).await {
        tracing::debug!(%error, "a connection has ended");
    }
}

async fn respond(core: &Arc<AgentCore>, room: &Semaphore, request: Request<Incoming>) -> Response<Body> {
    let (head, body) = request.into_parts();
    if let Err(refusal) = check_web(&core.settings.access, &head) {
        return ConsulError::from(refusal).into_response();
    }
    let late = |_| Err(ConsulError::invalid("Request decode failed: the body did not arrive in time"));
    let mut response = match timeout(BODY_PATIENCE, read_body(body, room)).await.unwrap_or_else(late) {
        Ok((body, _room)) => core.answer(&head, body).await.map(|body| Body::new(Full::new(body))),
        Err(error) => error.into_response(),
    };
    let origin = head.headers.get(header::ORIGIN);
    guard_response(&mut response, &head, origin, ALLOWED_HEADERS);
    if origin.is_some() {
        response.headers_mut().insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static(EXPOSED_HEADERS));
    }
    response
}

async fn read_body(mut body: Incoming, room: &Semaphore) -> Answered<(Bytes, SemaphorePermit<'_>)> {
    let take = |bytes: usize| {
        let taken = room.try_acquire_many(u32::try_from(bytes).unwrap_or(u32::MAX));
        taken.map_err(|_| ConsulError::failed("the agent has too many large requests at once; try again"))
    };
    let (mut bytes, mut taken) = (BytesMut::new(), take(0)?);
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| ConsulError::invalid(format!("Request decode failed: {error}")))?;
        let data = frame.into_data().unwrap_or_default();
        if bytes.len() + data.len() > BODY_BYTES_MAX {
            return Err(ConsulError::too_large(format!("Request body too large: the limit is {BODY_BYTES_MAX} bytes")));
        }
        taken.merge(take(data.len())?);
        bytes.extend_from_slice(&data);
    }
    Ok((bytes.freeze(), taken))
}
