//! The client port: accepts connections, distributes them over the client runtimes, serves gRPC on them, and drains.
//!
//! Each client runtime has one thread. All streams that were woken queue their frames before the connection writes, so
//! many small messages leave in one write call.
//!
//! Invariants:
//! - A slow reader costs a bounded buffer: 32 KiB for each stream. While it is full, the stream's body is not polled.
//! - A client that is slow, or cancels a call, affects that call only. The limits of HTTP/2 for a whole connection are
//!   out of reach.
//! - Draining answers the requests that are in flight, sends GOAWAY, and ends within its timeout.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http::Request;
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout_at};
use tokio_util::task::TaskTracker;
use tonic::service::Routes;
use tower::ServiceExt as _;

use crate::api::CompatibleErrors;
use crate::authority::LenientSocket;
use crate::connection::{Connection, MonitoredSocket};
use crate::open_files::{Caller, has_room};
use crate::overflow::Overflow;
use crate::security::admission::{Counted, CountedBody, Identified};
use crate::security::call::Calls;
use crate::security::layer::Authenticated;
use crate::security::socket::Socket;
use crate::security::tls::Tls;
use crate::socket::{GatheringSocket, pause_after};
use crate::sync::latest;
use crate::tasks::{Task, Tasks};

/// hyper buffers at most this much for a stream whose client does not read.
const SEND_BUFFER_BYTES_MAX: usize = 32 << 10;
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// The largest window of HTTP/2. Each stream has its own window, so calls that are not read cannot fill this one. The
/// HTTP/2 library also closes a connection once small frames that wait unread cost more than half of this window.
const CONNECTION_WINDOW_BYTES: u32 = (1 << 31) - 1;
/// More than any client opens: jetcd opens a stream for each watcher. Beyond this limit clients wait without an error.
const STREAMS_MAX: u32 = 1 << 20;
/// Calls that a client cancels before this member has read them, and streams that are reset because of an error. The
/// HTTP/2 library closes the connection beyond this limit.
const RESETS_MAX: usize = 1 << 20;
const CONNECTIONS_MAX: usize = 10_000;
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(10);

/// All services, inside the layers that find out who sends a request.
pub type Services = Authenticated<Identified<Routes>>;

/// The open client port of a member.
pub struct ClientPort {
    address: SocketAddr,
    /// The time at which draining ends, once it has begun.
    drain: latest::Sender<Option<Instant>>,
    connections: TaskTracker,
}

impl ClientPort {
    /// Serves `routes` on every connection to `listener`, on `threads` runtimes. `accept_on` accepts the connections.
    pub fn open(
        listener: std::net::TcpListener,
        tls: &Tls,
        routes: &Services,
        calls: &Arc<Calls>,
        threads: usize,
        tasks: &Tasks,
        accept_on: &Handle,
    ) -> io::Result<Self> {
        listener.set_nonblocking(true)?;
        let address = listener.local_addr()?;
        let drain = latest::Sender::new(None);
        let connections = TaskTracker::new();
        let mut runtimes = Vec::new();
        for _ in 0..threads.max(1) {
            runtimes.push(tasks.own_runtime(Task::ClientRuntime, "q-read")?);
        }
        let accept = Accept {
            runtimes,
            tls: tls.clone(),
            routes: routes.clone(),
            calls: Arc::clone(calls),
            drain: drain.subscribe(),
            connections: connections.clone(),
            overflow: Overflow::default(),
            tasks: tasks.clone(),
        };
        let entered = accept_on.enter();
        let listener = TcpListener::from_std(listener)?;
        drop(entered);
        tasks.spawn(Task::Accept, accept_on, accept.run(listener));
        Ok(Self { address, drain, connections })
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Accepts no more connections, sends GOAWAY, and waits until the requests in flight are answered, at most for
    /// `patience`.
    pub async fn drain(&self, patience: Duration) {
        let until = Instant::now() + patience;
        self.drain.send_replace(Some(until));
        self.connections.close();
        // Connections that are still open are closed when the member stops.
        let _ = timeout_at(until, self.connections.wait()).await;
    }
}

struct Accept {
    runtimes: Vec<Handle>,
    tls: Tls,
    routes: Services,
    calls: Arc<Calls>,
    drain: latest::Receiver<Option<Instant>>,
    connections: TaskTracker,
    overflow: Overflow,
    tasks: Tasks,
}

impl Accept {
    async fn run(mut self, listener: TcpListener) -> io::Result<()> {
        let tasks = self.tasks.clone();
        let mut drain = self.drain.clone();
        for runtime in self.runtimes.clone().iter().cycle() {
            tokio::select! {
                biased;
                () = tasks.stopped() => break,
                _ = drain.wait_for(Option::is_some) => break,
                () = self.accept(&listener, runtime) => {}
            }
        }
        Ok(())
    }

    /// Accepts one connection. Errors that concern only this connection are logged.
    async fn accept(&mut self, listener: &TcpListener, runtime: &Handle) {
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => return pause_after(&error, "a connection of a client").await,
        };
        let connections = self.connections.len();
        if connections >= CONNECTIONS_MAX || !has_room(&stream, Caller::Client) {
            return self.overflow.refuse(stream, &self.tls, connections, &self.tasks);
        }
        self.overflow.accepted();
        if let Err(error) = self.serve(stream, runtime) {
            tracing::debug!(%error, "a connection broke at once");
        }
    }

    /// Moves a connection to a client runtime and serves it there.
    fn serve(&self, stream: TcpStream, runtime: &Handle) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let stream = stream.into_std()?;
        let entered = runtime.enter();
        let stream = TcpStream::from_std(stream)?;
        drop(entered);
        let (tls, routes, drain, tasks) =
            (self.tls.clone(), self.routes.clone(), self.drain.clone(), self.tasks.clone());
        let calls = Arc::clone(&self.calls);
        let connection = async move {
            match secure(stream, &tls, drain.clone(), &tasks).await {
                Some(socket) => serve_connection(socket, routes, &calls, drain, tasks).await,
                None => Ok(()),
            }
        };
        self.tasks.spawn(Task::Connection, runtime, self.connections.track_future(connection));
        Ok(())
    }
}

/// Completes the TLS handshake, unless the port closes before that.
async fn secure(
    stream: TcpStream,
    tls: &Tls,
    mut drain: latest::Receiver<Option<Instant>>,
    tasks: &Tasks,
) -> Option<Socket> {
    tokio::select! {
        biased;
        socket = tls.accept(stream) => socket,
        _ = drain.wait_for(Option::is_some) => None,
        () = tasks.stopped() => None,
    }
}

async fn serve_connection(
    socket: Socket,
    routes: Services,
    calls: &Arc<Calls>,
    mut drain: latest::Receiver<Option<Instant>>,
    tasks: Tasks,
) -> Result<(), hyper::Error> {
    let mut builder = http2::Builder::new(TokioExecutor::new());
    builder
        .timer(TokioTimer::new())
        .max_send_buf_size(SEND_BUFFER_BYTES_MAX)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_concurrent_streams(STREAMS_MAX)
        .max_pending_accept_reset_streams(RESETS_MAX)
        .max_local_error_reset_streams(RESETS_MAX)
        .keep_alive_interval(Some(KEEP_ALIVE_INTERVAL))
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT);
    let state = Connection::new(socket.certificate());
    let client = calls.client(&state, socket.peer_address());
    let socket = GatheringSocket::new(LenientSocket::new(MonitoredSocket::new(socket, state.clone())));
    let routes = routes.map_request(move |mut request: Request<CountedBody<Incoming>>| {
        request.extensions_mut().insert(state.clone());
        request
    });
    let service = TowerToHyperService::new(CompatibleErrors(Counted::new(routes, client)));
    let connection = builder.serve_connection(TokioIo::new(socket), service);
    let mut connection = std::pin::pin!(connection);
    let until = tokio::select! {
        biased;
        done = connection.as_mut() => return done,
        until = drain.wait_for(Option::is_some) => until.ok().and_then(|until| *until),
        () = tasks.stopped() => None,
    };
    // `None`: the member was dropped without draining, so its clients get no answers.
    let Some(until) = until else { return Ok(()) };
    connection.as_mut().graceful_shutdown();
    tokio::select! {
        biased;
        done = timeout_at(until, connection) => done.unwrap_or(Ok(())),
        () = tasks.stopped() => Ok(()),
    }
}
