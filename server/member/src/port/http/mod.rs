//! Serves HTTP/1 and HTTP/2 on the connections of a port, for all doors that speak HTTP.
//!
//! | file | job |
//! |---|---|
//! | `heads` | the version of HTTP, and the deadline for the head of a request |
//! | `body` | bounded bodies and JSON |
//! | `mount` | a door below a path of another one |
//! | `web` | the rules for requests from web pages |
//! | `caller` | the sender of a request, for doors with plain routes |
//! | `credentials` | the header `Authorization` |
//!
//! Each client runtime has one thread. All streams that were woken queue their frames before the connection writes, so
//! many small messages leave in one write call.
//!
//! Invariants:
//! - A slow reader costs a bounded buffer: 32 KiB for each stream. While it is full, the stream's body is not polled.
//! - A client that is slow, or cancels a call, affects that call only. The limits of HTTP/2 for a whole connection are
//!   out of reach.
//! - Draining answers the requests that are in flight, sends GOAWAY, and ends within its timeout.
//! - When the member loses its leader, each open connection of HTTP/2 gets one GOAWAY. Its calls go on, and its client
//!   opens another connection for new ones, which a load balancer may lead to another member.

mod body;
mod caller;
mod credentials;
mod heads;
mod mount;
mod web;

use std::convert::Infallible;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use quorate_base::net::socket::GatheringSocket;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{timeout, timeout_at};
use tonic::body::Body;

use crate::{Accepted, Member, MeteredSocket, PortHandle};
pub use body::BodyReader;
pub use caller::{HttpCaller, HttpRefusal, read_body, serve_requests};
pub use credentials::basic_credentials;
pub use heads::{Exchange, HeadSocket};
use heads::{ExchangeCount, HEAD_TIMEOUT};
pub use mount::{MountedAnswers, MountedDoor};
pub use quorate_base::inbound::json::{BodyError, parse_json};
pub use quorate_base::net::web::{WebRefusal, bearer_token, guard_response, host_of, is_fixed};
pub use web::WebRules;

/// hyper buffers at most this much for a stream whose client does not read.
const SEND_BUFFER_BYTES_MAX: usize = 32 << 10;
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// The largest window of HTTP/2. Each stream has its own window, so calls that are not read cannot fill this one. The
/// HTTP/2 library also closes a connection once small frames that wait unread cost more than half of this window.
const CONNECTION_WINDOW_BYTES: u32 = (1 << 31) - 1;
/// The window follows the connection's limit of bytes, because unread bytes take memory too. But a few streams that are
/// not read must not fill it.
const CONNECTION_WINDOW_BYTES_MIN: u32 = 32 << 20;
/// More than any client opens: jetcd opens a stream for each watcher. Beyond this limit clients wait without an error.
const STREAMS_MAX: u32 = 1 << 20;
/// Calls that a client cancels before this member has read them, and streams that are reset because of an error. The
/// HTTP/2 library closes the connection beyond this limit.
const RESETS_MAX: usize = 1 << 20;
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// The head of a request in HTTP/1 must fit into this.
const HTTP1_BUFFER_BYTES_MAX: usize = 64 << 10;

/// The answer to one request.
pub type PendingResponse = BoxFuture<'static, Result<Response<Body>, Infallible>>;

/// Serves a connection until it ends, or until its port is drained. `wrap` may adapt the bytes of HTTP/2.
///
/// In HTTP/1, `answer` also gets an [`Exchange`]. It must keep that until its response is complete.
pub async fn serve_http<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    Accepted { connection, socket, port }: Accepted,
    wrap: fn(HeadSocket<MeteredSocket>) -> S,
    answer: impl Fn(Request<Incoming>, Option<Exchange>) -> PendingResponse + Send + 'static,
) -> io::Result<()> {
    let (member, turn) = (Arc::clone(connection.member()), ExchangeCount::default());
    let mut socket = HeadSocket::new(socket, turn.clone());
    let greeted = tokio::select! {
        biased;
        greeted = timeout(HEAD_TIMEOUT, socket.speaks_http1()) => greeted.ok().and_then(Result::ok),
        _ = port.closing() => None,
    };
    let Some(is_http1) = greeted else { return Ok(()) };
    let service = service_fn(move |request: Request<Incoming>| answer(request, is_http1.then(|| turn.exchange())));
    let done = if is_http1 {
        let mut builder = http1::Builder::new();
        // An idle connection stays open. If the member closed it, a client might just be sending a write.
        builder.header_read_timeout(None).max_buf_size(HTTP1_BUFFER_BYTES_MAX);
        let connection = builder.serve_connection(TokioIo::new(socket), service);
        run(&member, &port, connection, http1::Connection::graceful_shutdown, std::future::pending()).await
    } else {
        let socket = GatheringSocket::new(wrap(socket));
        let connection = http2_builder(member.connection_bytes_max()).serve_connection(TokioIo::new(socket), service);
        run(&member, &port, connection, http2::Connection::graceful_shutdown, leader_lost(&member)).await
    };
    done.map_err(io::Error::other)
}

/// Completes when this member loses its leader. A loss before now does not count, so that a client which has no other
/// member does not connect again and again.
async fn leader_lost(member: &Member) {
    let mut lost = member.contact_lost();
    while lost.changed().await.is_ok() {
        if *lost.borrow() {
            return;
        }
    }
    std::future::pending::<()>().await;
}

/// Runs a connection until it ends. After `retire`, and when the port closes, `finish` lets it end after the requests in
/// flight.
async fn run<C: Future<Output = Result<(), hyper::Error>>>(
    member: &Member,
    port: &PortHandle,
    connection: C,
    finish: fn(Pin<&mut C>),
    retire: impl Future<Output = ()>,
) -> C::Output {
    let (mut connection, mut retire) = (pin!(connection), pin!(retire.fuse()));
    let until = loop {
        tokio::select! {
            biased;
            () = retire.as_mut() => finish(connection.as_mut()),
            done = connection.as_mut() => return done,
            until = port.closing() => break until,
        }
    };
    let Some(until) = until else { return Ok(()) };
    finish(connection.as_mut());
    tokio::select! {
        biased;
        done = timeout_at(until, connection) => done.unwrap_or(Ok(())),
        () = member.tasks().stopped() => Ok(()),
    }
}

/// `bytes_max` is the connection's limit for requests in progress.
fn http2_builder(bytes_max: Option<u64>) -> http2::Builder<TokioExecutor> {
    let window = bytes_max.and_then(|bytes| u32::try_from(bytes).ok()).unwrap_or(CONNECTION_WINDOW_BYTES);
    let mut builder = http2::Builder::new(TokioExecutor::new());
    builder
        .timer(TokioTimer::new())
        .max_send_buf_size(SEND_BUFFER_BYTES_MAX)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(window.clamp(CONNECTION_WINDOW_BYTES_MIN, CONNECTION_WINDOW_BYTES))
        .max_concurrent_streams(STREAMS_MAX)
        .max_pending_accept_reset_streams(RESETS_MAX)
        .max_local_error_reset_streams(RESETS_MAX)
        .keep_alive_interval(Some(KEEP_ALIVE_INTERVAL))
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT);
    builder
}
