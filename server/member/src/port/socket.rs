//! The socket of a client. It counts the bytes, and tells the calls when their connection has ended.
//!
//! When a call is dropped, either its client cancelled it or the connection broke. Only the protocol knows which. So the
//! socket marks the connection as broken before the calls on it are dropped.
//!
//! Invariants:
//! - The mark is set before the door learns of the end. So a call that is dropped because of it finds the mark.
//! - A client that cancels a call and closes the connection at once may count as one whose connection broke.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use quorate_base::telemetry::metrics::Metrics;
use quorate_base::tls::socket::Socket;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::access::meter::ClientLink;

pub struct MeteredSocket<S = Socket> {
    socket: S,
    link: Arc<ClientLink>,
    metrics: Arc<Metrics>,
}

impl<S> MeteredSocket<S> {
    pub(super) fn new(socket: S, link: Arc<ClientLink>, metrics: Arc<Metrics>) -> Self {
        metrics.connections.inc();
        Self { socket, link, metrics }
    }

    fn check<T>(&self, done: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if matches!(done, Poll::Ready(Err(_))) {
            self.link.set_broken();
        }
        done
    }
}

impl MeteredSocket {
    /// The address of this member that the client has connected to.
    pub fn local_address(&self) -> io::Result<SocketAddr> {
        self.socket.tcp().local_addr()
    }

    /// See [`Socket::gather_records`].
    pub fn gather_records(&mut self) {
        self.socket.gather_records();
    }

    pub fn has_tls(&self) -> bool {
        matches!(self.socket, Socket::Tls(_))
    }
}

impl<S> Drop for MeteredSocket<S> {
    fn drop(&mut self) {
        self.metrics.connections.dec();
        self.link.set_broken();
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for MeteredSocket<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let (before, room) = (buffer.filled().len(), buffer.remaining());
        let read = ready!(Pin::new(&mut self.socket).poll_read(cx, buffer));
        self.metrics.client_received_bytes.inc_by((buffer.filled().len() - before) as u64);
        self.link.count_received(buffer.filled().len() - before);
        if read.is_err() || (room > 0 && buffer.filled().len() == before) {
            self.link.set_broken();
        }
        Poll::Ready(read)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for MeteredSocket<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let done = Pin::new(&mut self.socket).poll_write(cx, bytes);
        if let Poll::Ready(Ok(written)) = done {
            self.metrics.client_sent_bytes.inc_by(written as u64);
            self.link.count_sent(written);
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
    use tokio::io::AsyncReadExt as _;

    use super::*;

    #[tokio::test]
    async fn a_closed_connection_and_a_dropped_socket_are_broken() {
        let [link, other] = [(); 2].map(|()| Arc::new(crate::access::Meters::default()).link(None, None));
        let (client, server) = tokio::io::duplex(64);
        let mut socket = MeteredSocket::new(server, Arc::clone(&link), Arc::default());
        assert!(!link.is_broken());
        drop(client);
        assert_eq!(socket.read(&mut [0; 4]).await.unwrap(), 0);
        assert!(link.is_broken());
        drop(MeteredSocket::new(tokio::io::empty(), Arc::clone(&other), Arc::default()));
        assert!(other.is_broken());
    }
}
