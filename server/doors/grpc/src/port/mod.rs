//! The client port: accepts connections, distributes them over the client runtimes, serves gRPC and HTTP on them,
//! and drains.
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

pub(crate) mod admission;
mod authority;
pub(crate) mod compatible_errors;
pub mod layer;

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::Either;
use http::Request;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use quorate_base::config::HttpAccess;
use quorate_base::net::open_files::{Caller, has_room};
use quorate_base::net::socket::{GatheringSocket, pause_after};
use quorate_base::runtime::latest;
use quorate_base::runtime::tasks::Task;
use quorate_base::tls::Tls;
use quorate_base::tls::socket::Socket;
use quorate_member::access::call::Calls;
use quorate_member::discovery::Discovery;
use quorate_member::locks::Locks;
use quorate_member::member::Member;
use quorate_member::port::connection::{Connection, HEAD_TIMEOUT, MonitoredSocket};
use quorate_member::port::overflow::Overflow;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::task::TaskTracker;
use tonic::body::Body;
use tonic::service::Routes;
use tower::Service as _;

use crate::http::{Gateway, is_grpc};
use crate::port::admission::{Counted, Identified};
use crate::port::authority::LenientSocket;
use crate::port::layer::Authenticated;
use crate::{CompatibleErrors, native};
use quorate_member::port::newcomers::{Newcomer, Newcomers};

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
const CONNECTIONS_MAX: usize = 10_000;
/// At the address of `metrics-listen`. These use files that are kept from clients, so probes work at a full member.
const METRICS_CONNECTIONS_MAX: usize = 32;
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// The head of a request in HTTP/1 must fit into this.
const HTTP1_BUFFER_BYTES_MAX: usize = 64 << 10;

/// Everything that the client port serves.
pub struct Services {
    /// Inside the layers that find out who sends a request.
    routes: Authenticated<Identified<Routes>>,
    member: Arc<Member>,
    calls: Arc<Calls>,
    access: Arc<HttpAccess>,
    metrics_port: Option<std::net::TcpListener>,
}

impl Services {
    pub fn new(
        locks: &Locks,
        discovery: &Arc<Discovery>,
        calls: &Arc<Calls>,
        access: &HttpAccess,
    ) -> Result<Self, tonic_reflection::server::Error> {
        let member = Arc::clone(&locks.member);
        let routes = Identified {
            service: native::with_reflection(native::routes(locks, discovery))?,
            member: Arc::clone(&member),
        };
        let routes = Authenticated::new(routes, &member.authenticator);
        Ok(Self { routes, member, calls: Arc::clone(calls), access: Arc::new(access.clone()), metrics_port: None })
    }

    /// Serves probes and metrics at a second address too, in plain HTTP.
    #[must_use]
    pub fn with_metrics_port(self, metrics_port: Option<std::net::TcpListener>) -> Self {
        Self { metrics_port, ..self }
    }

    /// The services for one connection.
    fn gateway(&self, socket: &Socket, has_apis: bool) -> Arc<Gateway> {
        let connection = Connection::new(socket.certificate());
        let client = self.calls.client(&connection, socket.peer_address());
        let grpc = CompatibleErrors(Counted::new(self.routes.clone(), Arc::clone(&client)));
        let (member, access) = (Arc::clone(&self.member), Arc::clone(&self.access));
        Arc::new(Gateway {
            grpc,
            member,
            access,
            connection,
            client,
            has_tls: matches!(socket, Socket::Tls(_)),
            has_apis,
        })
    }
}

/// The open client port of a member.
pub struct ClientPort {
    address: SocketAddr,
    /// The time at which draining ends, once it has begun.
    drain: latest::Sender<Option<Instant>>,
    connections: TaskTracker,
}

impl ClientPort {
    /// Serves every connection to `listener`, on `threads` runtimes. `accept_on` accepts the connections.
    pub fn open(
        listener: std::net::TcpListener,
        mut services: Services,
        threads: usize,
        accept_on: &Handle,
    ) -> io::Result<Self> {
        let tasks = services.member.tasks.clone();
        let address = listener.local_addr()?;
        let drain = latest::Sender::new(None);
        let connections = TaskTracker::new();
        let mut runtimes = Vec::new();
        for _ in 0..threads.max(1) {
            runtimes.push(tasks.own_runtime(Task::ClientRuntime, "q-read")?);
        }
        let metrics_port = services.metrics_port.take();
        let port = Port { services: Arc::new(services), drain: drain.subscribe(), has_apis: true };
        if let Some(listener) = metrics_port {
            tracing::info!(address = %listener.local_addr()?, "serving probes and metrics");
            let port = Port { has_apis: false, ..port.clone() };
            Accept::start(listener, port, runtimes.clone(), TaskTracker::new(), accept_on)?;
        }
        Accept::start(listener, port, runtimes, connections.clone(), accept_on)?;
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
    port: Port,
    connections: TaskTracker,
    newcomers: Newcomers,
    overflow: Overflow,
}

/// What each connection knows of its port.
#[derive(Clone)]
struct Port {
    services: Arc<Services>,
    drain: latest::Receiver<Option<Instant>>,
    /// False at the address of `metrics-listen`.
    has_apis: bool,
}

impl Accept {
    fn start(
        listener: std::net::TcpListener,
        port: Port,
        runtimes: Vec<Handle>,
        connections: TaskTracker,
        on: &Handle,
    ) -> io::Result<()> {
        listener.set_nonblocking(true)?;
        let entered = on.enter();
        let listener = TcpListener::from_std(listener)?;
        drop(entered);
        let tasks = port.services.member.tasks.clone();
        let accept =
            Self { runtimes, port, connections, newcomers: Newcomers::default(), overflow: Overflow::default() };
        tasks.spawn(Task::Accept, on, accept.run(listener));
        Ok(())
    }

    async fn run(mut self, listener: TcpListener) -> io::Result<()> {
        let port = self.port.clone();
        for runtime in self.runtimes.clone().iter().cycle() {
            tokio::select! {
                biased;
                _ = port.closing() => break,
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
        if let Err(error) = self.admit(stream, runtime).await {
            tracing::debug!(%error, "a connection broke at once");
        }
    }

    /// Serves a connection if the port has room for it, or can make room.
    async fn admit(&mut self, mut stream: TcpStream, runtime: &Handle) -> io::Result<()> {
        let (most, caller) = if self.port.has_apis {
            (CONNECTIONS_MAX, Caller::Client)
        } else {
            (METRICS_CONNECTIONS_MAX, Caller::Member)
        };
        let connections = self.connections.len();
        let mut fits = connections < most && has_room(&stream, caller);
        while !fits && self.newcomers.close_oldest().await {
            // The copy gets the lowest free number, which the closed connection has left.
            stream = TcpStream::from_std(stream.into_std()?.try_clone()?)?;
            fits = has_room(&stream, caller);
        }
        if !fits {
            self.overflow.refuse(stream, &self.port.tls(), connections, &self.port.services.member.tasks);
            return Ok(());
        }
        self.overflow.accepted();
        self.serve(stream, runtime)
    }

    /// Moves a connection to a client runtime and serves it there.
    fn serve(&mut self, stream: TcpStream, runtime: &Handle) -> io::Result<()> {
        stream.set_nodelay(true)?;
        // HTTP/1 has no pings that would find a client whose machine is gone.
        let keep_alive = TcpKeepalive::new().with_time(KEEP_ALIVE_INTERVAL * 3).with_interval(KEEP_ALIVE_INTERVAL);
        SockRef::from(&stream).set_tcp_keepalive(&keep_alive)?;
        let stream = stream.into_std()?;
        let entered = runtime.enter();
        let stream = TcpStream::from_std(stream)?;
        drop(entered);
        let (port, newcomer) = (self.port.clone(), Arc::new(self.newcomers.add()));
        let connection = self.connections.track_future(async move {
            let closed = tokio::select! {
                biased;
                done = port.serve(stream, &newcomer) => return done,
                closed = newcomer.displaced() => closed,
            };
            drop(closed);
            Ok(())
        });
        self.port.services.member.tasks.spawn(Task::Connection, runtime, connection);
        Ok(())
    }
}

impl Port {
    /// Completes when the port closes, with the end of draining. `None`: the member was dropped without draining, so its
    /// clients get no answers.
    async fn closing(&self) -> Option<Instant> {
        let mut drain = self.drain.clone();
        tokio::select! {
            biased;
            until = drain.wait_for(Option::is_some) => until.ok().and_then(|until| *until),
            () = self.services.member.tasks.stopped() => None,
        }
    }

    fn tls(&self) -> Tls {
        if self.has_apis { self.services.member.tls.clients.clone() } else { Tls::default() }
    }

    async fn serve(&self, stream: TcpStream, newcomer: &Arc<Newcomer>) -> Result<(), hyper::Error> {
        let member = &self.services.member;
        let greeting = async {
            let socket = self.tls().accept(stream).await?;
            let gateway = self.services.gateway(&socket, self.has_apis);
            let mut socket =
                MonitoredSocket::new(socket, gateway.connection.clone(), Arc::clone(&member.tasks.metrics));
            Some((timeout(HEAD_TIMEOUT, socket.speaks_http1()).await.ok()?.ok()?, socket, gateway))
        };
        let greeted = tokio::select! {
            biased;
            greeted = greeting => greeted,
            _ = self.closing() => None,
        };
        let Some((is_http1, socket, gateway)) = greeted else { return Ok(()) };
        let newcomer = Arc::clone(newcomer);
        let service = service_fn(move |mut request: Request<Incoming>| {
            // A client of probes and metrics may always be displaced, because it only reads.
            if gateway.has_apis {
                newcomer.stays();
            }
            if gateway.has_apis && is_grpc(&request) {
                request.extensions_mut().insert(gateway.connection.clone());
                // The routes are always ready.
                Either::Left(gateway.grpc.clone().call(request))
            } else {
                Either::Right(serve_http(Arc::clone(&gateway), request, is_http1).map(Ok::<_, Infallible>).boxed())
            }
        });
        if is_http1 {
            let mut builder = http1::Builder::new();
            // An idle connection stays open. If the member closed it, a client might just be sending a write.
            builder.header_read_timeout(None).max_buf_size(HTTP1_BUFFER_BYTES_MAX);
            let connection = builder.serve_connection(TokioIo::new(socket), service);
            self.run(connection, http1::Connection::graceful_shutdown, std::future::pending()).await
        } else {
            let socket = GatheringSocket::new(LenientSocket::new(socket));
            let builder = http2_builder(self.services.calls.connection_bytes_max());
            let connection = builder.serve_connection(TokioIo::new(socket), service);
            self.run(connection, http2::Connection::graceful_shutdown, self.leader_lost()).await
        }
    }

    /// Completes when this member loses its leader. A loss before now does not count, so that a client which has no other
    /// member does not connect again and again.
    async fn leader_lost(&self) {
        let mut lost = self.services.member.hub.contact_lost();
        while lost.changed().await.is_ok() {
            if *lost.borrow() {
                return;
            }
        }
        std::future::pending::<()>().await;
    }

    /// Runs a connection until it ends. After `retire`, and when the port closes, `finish` lets it end after the requests
    /// in flight.
    async fn run<C: Future<Output = Result<(), hyper::Error>>>(
        &self,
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
                until = self.closing() => break until,
            }
        };
        let Some(until) = until else { return Ok(()) };
        finish(connection.as_mut());
        tokio::select! {
            biased;
            done = timeout_at(until, connection) => done.unwrap_or(Ok(())),
            () = self.services.member.tasks.stopped() => Ok(()),
        }
    }
}

/// Serves a request that is not gRPC. The socket learns when a request in HTTP/1 begins and ends.
fn serve_http(
    gateway: Arc<Gateway>,
    request: Request<Incoming>,
    is_http1: bool,
) -> impl Future<Output = http::Response<Body>> {
    let exchange = is_http1.then(|| gateway.connection.exchange());
    gateway.serve(request.map(Body::new)).map(|response| {
        response.map(|body| {
            // The closure lives as long as the body.
            Body::new(body.map_err(move |error| {
                let _ = &exchange;
                error
            }))
        })
    })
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
