//! Lets a request ask whether its client's connection is broken, and which certificate the client has presented. The
//! socket also finds out which version of HTTP the client speaks, and counts the bytes.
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
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tokio_rustls::rustls::pki_types::CertificateDer;

use crate::security::certificates::user_name;
use crate::telemetry::metrics::Metrics;

/// A client's connection. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Connection(Arc<State>);

#[derive(Debug, Default)]
struct State {
    is_broken: AtomicBool,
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
}

/// Whether a connection with these first bytes speaks HTTP/1. It begins with a method. HTTP/2 begins with `PRI`.
pub(crate) fn is_http1(first: [u8; 3]) -> bool {
    first != *b"PRI" && first.iter().all(u8::is_ascii_uppercase)
}

/// A socket that reports the end of its connection.
pub(crate) struct MonitoredSocket<S> {
    socket: S,
    connection: Connection,
    metrics: Arc<Metrics>,
    /// Bytes that were read to find the version of HTTP. The reader gets them first.
    unread: Bytes,
}

impl<S: AsyncRead + Unpin> MonitoredSocket<S> {
    pub fn new(socket: S, connection: Connection, metrics: Arc<Metrics>) -> Self {
        metrics.connections.inc();
        Self { socket, connection, metrics, unread: Bytes::new() }
    }

    /// Waits for the first bytes of the client. Call it before any read.
    pub async fn speaks_http1(&mut self) -> io::Result<bool> {
        let mut first = [0; 3];
        self.read_exact(&mut first).await?;
        self.unread = Bytes::copy_from_slice(&first);
        Ok(is_http1(first))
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
        let read = ready!(Pin::new(&mut self.socket).poll_read(cx, buffer));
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
}
