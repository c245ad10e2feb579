//! Lets a request ask whether its client's connection is broken, and which certificate the client has presented. The
//! socket also finds out which version of HTTP the client speaks, counts the bytes, and ends a request of HTTP/1 whose
//! head does not arrive in time.
//!
//! When a call is dropped, either its client cancelled it or the connection broke. Only HTTP/2 itself knows which. So
//! the socket sets a flag when the connection ends, before the calls on it are dropped, and each request carries the
//! flag.
//!
//! Invariants:
//! - The flag is set before the HTTP/2 library learns of the end. So a call that is dropped because of it finds the
//!   flag set.
//! - A client that cancels a call and closes the connection at once may count as one whose connection broke.

use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use quorate_base::net::goodbye::is_http1;
use quorate_base::telemetry::metrics::Metrics;
use quorate_base::tls::certificates::user_name;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};
use tokio_rustls::rustls::pki_types::CertificateDer;

/// A client has this long for its first bytes, and for the rest of a head in HTTP/1. In HTTP/2, pings find a client that
/// stops within a head.
pub const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// The length of the text that every HTTP/2 client sends first.
const PREFACE_BYTES: usize = 24;

/// A client's connection. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Connection(Arc<State>);

#[derive(Debug, Default)]
struct State {
    is_broken: AtomicBool,
    /// Counts the beginnings and the ends of requests in HTTP/1. So it is even between two requests.
    turn: AtomicU64,
    certificate: Option<CertificateDer<'static>>,
    /// Read from the certificate when it is first needed.
    user_name: OnceLock<Option<String>>,
}

impl Connection {
    /// `certificate` must have been checked.
    pub fn new(certificate: Option<CertificateDer<'static>>) -> Self {
        Self(Arc::new(State { certificate, ..State::default() }))
    }

    /// The certificate of the client. `None`: it has presented none, or uses no TLS.
    pub fn certificate(&self) -> Option<&CertificateDer<'static>> {
        self.0.certificate.as_ref()
    }

    /// The user that the certificate names. There may be no such user.
    pub fn user_name(&self) -> Option<&str> {
        self.0.user_name.get_or_init(|| user_name(self.certificate()?)).as_deref()
    }

    /// The connection by which a request came.
    pub fn of<T>(request: &tonic::Request<T>) -> Self {
        request.extensions().get::<Self>().cloned().unwrap_or_default()
    }

    pub fn is_broken(&self) -> bool {
        self.0.is_broken.load(Ordering::Acquire)
    }

    /// Call it before the calls on the connection are dropped.
    pub fn set_broken(&self) {
        self.0.is_broken.store(true, Ordering::Release);
    }

    /// The head of a request in HTTP/1 is complete. Keep the result until its answer has ended.
    pub fn exchange(&self) -> Exchange {
        self.0.turn.fetch_add(1, Ordering::Relaxed);
        Exchange(self.clone())
    }
}

/// A request in HTTP/1 and its answer. Bytes that arrive afterwards begin another head.
pub struct Exchange(Connection);

impl Drop for Exchange {
    fn drop(&mut self) {
        self.0.0.turn.fetch_add(1, Ordering::Relaxed);
    }
}

/// A socket that reports the end of its connection.
pub struct MonitoredSocket<S> {
    socket: S,
    connection: Connection,
    metrics: Arc<Metrics>,
    /// Bytes that were read to find the version of HTTP. The reader gets them first.
    unread: Bytes,
    is_http1: bool,
    /// The turn in which the last head began.
    head_turn: Option<u64>,
    /// Starts when that head makes the reader wait.
    head_deadline: Option<Pin<Box<Sleep>>>,
}

impl<S: AsyncRead + Unpin> MonitoredSocket<S> {
    pub fn new(socket: S, connection: Connection, metrics: Arc<Metrics>) -> Self {
        metrics.connections.inc();
        Self {
            socket,
            connection,
            metrics,
            unread: Bytes::new(),
            is_http1: false,
            head_turn: None,
            head_deadline: None,
        }
    }

    /// Waits for the first bytes of the client. Call it before any read.
    pub async fn speaks_http1(&mut self) -> io::Result<bool> {
        let mut bytes = [0; PREFACE_BYTES];
        self.read_exact(&mut bytes[..3]).await?;
        let first = [bytes[0], bytes[1], bytes[2]];
        // The library would wait for the rest of the preface without a limit.
        let length = if first == *b"PRI" { 3 + self.read_exact(&mut bytes[3..]).await? } else { 3 };
        (self.unread, self.is_http1) = (Bytes::copy_from_slice(&bytes[..length]), is_http1(first));
        self.note_bytes();
        Ok(self.is_http1)
    }

    fn note_bytes(&mut self) {
        let turn = self.connection.0.turn.load(Ordering::Relaxed);
        if self.is_http1 && turn.is_multiple_of(2) && self.head_turn != Some(turn) {
            (self.head_turn, self.head_deadline) = (Some(turn), None);
        }
    }

    /// Call it when the reader has to wait. An idle connection has no deadline.
    fn poll_late_head(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.head_turn != Some(self.connection.0.turn.load(Ordering::Relaxed)) {
            return Poll::Pending;
        }
        let late = self.head_deadline.get_or_insert_with(|| Box::pin(sleep(HEAD_TIMEOUT))).as_mut().poll(cx);
        late.map(|()| Err(io::ErrorKind::TimedOut.into()))
    }
}

impl<S> Drop for MonitoredSocket<S> {
    fn drop(&mut self) {
        self.metrics.connections.dec();
        self.connection.set_broken();
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for MonitoredSocket<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let (before, room) = (buffer.filled().len(), buffer.remaining());
        if !self.unread.is_empty() {
            let length = self.unread.len().min(room);
            buffer.put_slice(&self.unread.split_to(length));
            return Poll::Ready(Ok(()));
        }
        let Poll::Ready(read) = Pin::new(&mut self.socket).poll_read(cx, buffer) else {
            return self.poll_late_head(cx);
        };
        self.note_bytes();
        self.metrics.client_received_bytes.inc_by((buffer.filled().len() - before) as u64);
        if read.is_err() || (room > 0 && buffer.filled().len() == before) {
            self.connection.set_broken();
        }
        Poll::Ready(read)
    }
}

impl<S: AsyncWrite + Unpin> MonitoredSocket<S> {
    fn check<T>(&self, done: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if matches!(done, Poll::Ready(Err(_))) {
            self.connection.set_broken();
        }
        done
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for MonitoredSocket<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let done = Pin::new(&mut self.socket).poll_write(cx, bytes);
        if let Poll::Ready(Ok(written)) = done {
            self.metrics.client_sent_bytes.inc_by(written as u64);
        }
        self.check(done)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let done = Pin::new(&mut self.socket).poll_flush(cx);
        self.check(done)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    #[tokio::test]
    async fn a_closed_connection_and_a_dropped_socket_are_broken() {
        let (client, server) = tokio::io::duplex(64);
        let connection = Connection::default();
        let mut socket = MonitoredSocket::new(server, connection.clone(), Arc::default());
        let mut client = Some(client);
        client.as_mut().unwrap().write_all(b"ping").await.unwrap();
        let mut read = [0; 4];
        assert!(!socket.speaks_http1().await.unwrap());
        socket.read_exact(&mut read).await.unwrap();
        assert_eq!(&read, b"ping", "the reader gets the first bytes too");
        assert!(!connection.is_broken());
        client = None;
        assert_eq!((client.is_none(), socket.read(&mut read).await.unwrap()), (true, 0));
        assert!(connection.is_broken());
        let other = Connection::default();
        drop(MonitoredSocket::new(tokio::io::empty(), other.clone(), Arc::default()));
        assert!(other.is_broken());
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_head_of_a_request_has_a_deadline() {
        let (mut client, server) = tokio::io::duplex(64);
        let connection = Connection::default();
        let mut socket = MonitoredSocket::new(server, connection.clone(), Arc::default());
        client.write_all(b"GET").await.unwrap();
        assert!(socket.speaks_http1().await.unwrap());
        let mut is_ended = async || {
            let ended = tokio::time::timeout(HEAD_TIMEOUT * 9, socket.read_to_end(&mut Vec::new())).await;
            ended.is_ok_and(|ended| ended.unwrap_err().kind() == io::ErrorKind::TimedOut)
        };
        let exchange = connection.exchange();
        client.write_all(b"a body").await.unwrap();
        assert!(!is_ended().await);
        drop(exchange);
        assert!(!is_ended().await, "the connection is idle");
        client.write_all(b"G").await.unwrap();
        assert!(is_ended().await);
    }
}
