//! Finds out which version of HTTP a client speaks, and ends a request of HTTP/1 whose head does not arrive in time.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use quorate_base::net::goodbye::is_http1;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

/// A client has this long for its first bytes, and for the rest of a head in HTTP/1. In HTTP/2, pings find a client that
/// stops within a head.
pub const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// The length of the text that every HTTP/2 client sends first.
const PREFACE_BYTES: usize = 24;

/// Counts the beginnings and the ends of requests in HTTP/1. So it is even between two requests.
#[derive(Clone, Default)]
pub struct ExchangeCount(Arc<AtomicU64>);

/// A request in HTTP/1 and its answer. Bytes that arrive afterwards begin another head.
pub struct Exchange(ExchangeCount);

impl ExchangeCount {
    /// The head of a request in HTTP/1 is complete. Keep the result until its answer has ended.
    pub fn exchange(&self) -> Exchange {
        self.0.fetch_add(1, Ordering::Relaxed);
        Exchange(self.clone())
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        self.0.0.fetch_add(1, Ordering::Relaxed);
    }
}

pub struct HeadSocket<S> {
    socket: S,
    turn: ExchangeCount,
    /// Bytes that were read to find the version of HTTP. The reader gets them first.
    unread: Bytes,
    is_http1: bool,
    /// The turn in which the last head began.
    head_turn: Option<u64>,
    /// Starts when that head makes the reader wait.
    head_deadline: Option<Pin<Box<Sleep>>>,
}

impl<S: AsyncRead + Unpin> HeadSocket<S> {
    pub fn new(socket: S, turn: ExchangeCount) -> Self {
        Self { socket, turn, unread: Bytes::new(), is_http1: false, head_turn: None, head_deadline: None }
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
        let turn = self.turn.0.load(Ordering::Relaxed);
        if self.is_http1 && turn.is_multiple_of(2) && self.head_turn != Some(turn) {
            (self.head_turn, self.head_deadline) = (Some(turn), None);
        }
    }

    /// Call it when the reader has to wait. An idle connection has no deadline.
    fn poll_late_head(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.head_turn != Some(self.turn.0.load(Ordering::Relaxed)) {
            return Poll::Pending;
        }
        let late = self.head_deadline.get_or_insert_with(|| Box::pin(sleep(HEAD_TIMEOUT))).as_mut().poll(cx);
        late.map(|()| Err(io::ErrorKind::TimedOut.into()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for HeadSocket<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if !self.unread.is_empty() {
            let length = self.unread.len().min(buffer.remaining());
            buffer.put_slice(&self.unread.split_to(length));
            return Poll::Ready(Ok(()));
        }
        let Poll::Ready(read) = Pin::new(&mut self.socket).poll_read(cx, buffer) else {
            return self.poll_late_head(cx);
        };
        self.note_bytes();
        Poll::Ready(read)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for HeadSocket<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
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
    async fn the_reader_gets_the_first_bytes_too() {
        let (mut socket, mut read) = (HeadSocket::new(&b"ping"[..], ExchangeCount::default()), [0; 4]);
        assert!(!socket.speaks_http1().await.unwrap());
        socket.read_exact(&mut read).await.unwrap();
        assert_eq!(&read, b"ping");
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_head_of_a_request_has_a_deadline() {
        let (mut client, server) = tokio::io::duplex(64);
        let turn = ExchangeCount::default();
        let mut socket = HeadSocket::new(server, turn.clone());
        client.write_all(b"GET").await.unwrap();
        assert!(socket.speaks_http1().await.unwrap());
        let mut is_ended = async || {
            let ended = tokio::time::timeout(HEAD_TIMEOUT * 9, socket.read_to_end(&mut Vec::new())).await;
            ended.is_ok_and(|ended| ended.unwrap_err().kind() == io::ErrorKind::TimedOut)
        };
        let exchange = turn.exchange();
        client.write_all(b"a body").await.unwrap();
        assert!(!is_ended().await);
        drop(exchange);
        assert!(!is_ended().await, "the connection is idle");
        client.write_all(b"G").await.unwrap();
        assert!(is_ended().await);
    }
}
