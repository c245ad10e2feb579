//! A socket that gathers writes: many small frames leave in one write call, at the end of the scheduler's tick.
//!
//! Otherwise each event of each watcher, and each answer, would cost a write call, the most expensive part of its way.
//! So the first flush writes nothing. It starts a `yield_now`, which completes when the runtime has polled the tasks
//! that were ready. By then they have queued their frames, and the next flush writes all of them. Nothing waits for a
//! timer: if no other task is ready, the tick ends at once.
//!
//! Tokio promises that `yield_now` completes, but not exactly when. If a version of tokio completed it earlier, fewer
//! frames would share a write call, and nothing else would change.
//!
//! Invariants:
//! - Gathered bytes leave in order: at the end of the tick, when the buffer is full, or at shutdown.
//! - The buffer is bounded. A writer that would exceed it waits for the socket.
//! - Not vectored: with a vectored socket, the HTTP/2 library would write a payload and its frame header in a call of
//!   their own.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker, ready};
use std::time::Duration;

use bytes::{Buf as _, BytesMut};
use futures::future::BoxFuture;
use futures::task::AtomicWaker;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::sleep;

const BUFFER_BYTES_MAX: usize = 64 << 10;
const PAUSE: Duration = Duration::from_millis(50);

/// Logs that a socket failed to give a connection or packet, and pauses. The usual cause is a lack of file descriptors,
/// which would make the next attempt fail at once.
pub async fn pause_after(error: &io::Error, wanted: &'static str) {
    tracing::warn!(%error, wanted, "a socket failed");
    sleep(PAUSE).await;
}

/// Flushing this socket returns before the bytes have left.
pub struct GatheringSocket<S> {
    socket: S,
    buffer: BytesMut,
    /// Runs while gathered bytes wait for the end of the tick.
    tick: Option<BoxFuture<'static, ()>>,
    tick_end: Arc<TickEnd>,
    /// A write has begun, and the socket has not taken or flushed everything.
    writing: bool,
}

/// Wakes the connection at the end of the tick. The flag tells this wake from all others.
#[derive(Default)]
struct TickEnd {
    reached: AtomicBool,
    connection: AtomicWaker,
}

impl Wake for TickEnd {
    fn wake(self: Arc<Self>) {
        self.reached.store(true, Ordering::Release);
        self.connection.wake();
    }
}

impl<S: AsyncWrite + Unpin> GatheringSocket<S> {
    /// Use it on tokio's runtimes only.
    pub fn new(socket: S) -> Self {
        Self { socket, buffer: BytesMut::new(), tick: None, tick_end: Arc::default(), writing: false }
    }

    /// Writes all gathered bytes.
    fn drain(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writing = true;
        while !self.buffer.is_empty() {
            let written = ready!(Pin::new(&mut self.socket).poll_write(cx, &self.buffer))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.buffer.advance(written);
        }
        // With TLS, the socket has a buffer of its own.
        ready!(Pin::new(&mut self.socket).poll_flush(cx))?;
        self.writing = false;
        Poll::Ready(Ok(()))
    }

    /// Has the connection woken at the end of the tick.
    fn wake_at_tick_end(&mut self, cx: &Context<'_>) {
        self.tick_end.connection.register(cx.waker());
        if self.tick.is_none() {
            let waker = Waker::from(Arc::clone(&self.tick_end));
            let tick = self.tick.insert(Box::pin(tokio::task::yield_now()));
            if tick.as_mut().poll(&mut Context::from_waker(&waker)).is_ready() {
                waker.wake();
            }
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for GatheringSocket<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for GatheringSocket<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if self.buffer.len() + bytes.len() > BUFFER_BYTES_MAX {
            ready!(self.drain(cx))?;
        }
        let taken = bytes.len().min(BUFFER_BYTES_MAX);
        self.buffer.extend_from_slice(&bytes[..taken]);
        Poll::Ready(Ok(taken))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.tick_end.reached.swap(false, Ordering::AcqRel) {
            self.tick = None;
            return self.drain(cx);
        }
        if self.writing {
            return self.drain(cx);
        }
        if !self.buffer.is_empty() {
            self.wake_at_tick_end(cx);
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.drain(cx))?;
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    /// Counts calls, and takes at most `at_most` bytes in each.
    struct Counting {
        taken: Vec<u8>,
        calls: usize,
        flushes: usize,
        at_most: usize,
        blocked: bool,
        /// The next flush has to wait.
        is_slow: bool,
    }

    impl AsyncWrite for Counting {
        fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
            if std::mem::take(&mut self.blocked) {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            let taken = bytes.len().min(self.at_most);
            self.taken.extend_from_slice(&bytes[..taken]);
            self.calls += 1;
            Poll::Ready(Ok(taken))
        }

        fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
            if std::mem::take(&mut self.is_slow) {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            self.flushes += 1;
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    fn socket(at_most: usize) -> GatheringSocket<Counting> {
        GatheringSocket::new(Counting {
            taken: Vec::new(),
            calls: 0,
            flushes: 0,
            at_most,
            blocked: false,
            is_slow: false,
        })
    }

    /// Flushes at each wake, as a connection does.
    async fn until_empty(socket: &mut GatheringSocket<Counting>) {
        poll_fn(|cx| {
            ready!(Pin::new(&mut *socket).poll_flush(cx)).unwrap();
            if socket.buffer.is_empty() { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    #[tokio::test]
    async fn writes_of_one_tick_leave_in_one_call_after_it() {
        let mut socket = socket(usize::MAX);
        for i in 0..10u8 {
            socket.write_all(&[i; 100]).await.unwrap();
            socket.flush().await.unwrap();
        }
        assert_eq!(socket.socket.calls, 0);
        until_empty(&mut socket).await;
        assert_eq!((socket.socket.calls, socket.socket.taken.len()), (1, 1000));
        socket.write_all(b"more").await.unwrap();
        until_empty(&mut socket).await;
        assert_eq!(socket.socket.calls, 2);
        assert_eq!(&socket.socket.taken[1000..], b"more");
    }

    #[tokio::test]
    async fn a_full_buffer_and_a_shutdown_write_at_once_and_in_order() {
        let mut socket = socket(1000);
        let all: Vec<u8> = (0..200_000u32).map(|i| i.to_le_bytes()[0]).collect();
        socket.write_all(&all).await.unwrap();
        assert!(socket.buffer.len() <= BUFFER_BYTES_MAX && socket.socket.taken.len() >= all.len() - BUFFER_BYTES_MAX);
        socket.socket.blocked = true;
        socket.shutdown().await.unwrap();
        assert!(socket.socket.taken == all, "in order, whole");
    }

    #[tokio::test]
    async fn writing_goes_on_when_a_full_socket_has_room() {
        let mut socket = socket(10);
        socket.write_all(&[7; 95]).await.unwrap();
        socket.socket.blocked = true;
        until_empty(&mut socket).await;
        assert_eq!(socket.socket.taken, [7; 95]);
    }

    /// A socket with TLS takes bytes into a buffer of its own. They stayed there if its first flush had to wait.
    #[tokio::test]
    async fn a_flush_that_has_to_wait_is_completed() {
        let mut socket = socket(usize::MAX);
        socket.write_all(b"more").await.unwrap();
        socket.socket.is_slow = true;
        until_empty(&mut socket).await;
        assert_eq!((socket.socket.calls, socket.socket.flushes), (1, 1));
    }

    #[tokio::test]
    async fn a_tcp_connection_carries_bytes_both_ways() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = tokio::net::TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (server, _) = listener.accept().await.unwrap();
        let mut server = GatheringSocket::new(server);
        client.write_all(b"ping").await.unwrap();
        let mut read = [0; 4];
        server.read_exact(&mut read).await.unwrap();
        server.write_all(&read).await.unwrap();
        server.shutdown().await.unwrap();
        let mut answer = Vec::new();
        client.read_to_end(&mut answer).await.unwrap();
        assert_eq!(answer, b"ping");
    }
}
