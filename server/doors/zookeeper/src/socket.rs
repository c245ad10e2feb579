//! The frames of one connection, with a buffer in each direction.
//!
//! Invariants:
//! - The input grows only with bytes that have arrived. It is filled only while it has no whole frame, or while the output
//!   is blocked.
//! - A client that does not read its replies blocks only its own connection.
//! - With TLS, each frame ends a record. kazoo waits for its socket after a frame, even if it has decrypted more bytes.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use quorate_base::net::goodbye::GOODBYE_TIMEOUT;
use quorate_zookeeper_wire::{Opening, split_frame, split_opening};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;

use crate::hangup::Hangup;
use crate::words::WordFacts;

/// A handshake has 45 bytes, and a few more with another password.
const OPENING_BYTES_MAX: usize = 1 << 10;
/// An idle connection keeps little memory. The size of a read grows while the client fills it.
const READ_BYTES_MIN: usize = 2 << 10;
const READ_BYTES_MAX: usize = 1 << 20;
/// Replies are sent once they have this size, even if more requests wait.
const OUTPUT_BYTES_MAX: usize = 64 << 10;

pub(crate) trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

#[expect(clippy::struct_excessive_bools, reason = "independent facts about each direction")]
pub(crate) struct FrameSocket<'d, S> {
    stream: S,
    input: BytesMut,
    output: BytesMut,
    read_bytes: usize,
    /// With TLS: the bytes at the start of `output` that belong to a frame whose writing has begun.
    frame_rest: Option<usize>,
    /// A large buffer is given back once it is empty.
    has_large_input: bool,
    has_large_output: bool,
    /// The last read has filled the buffer, so more bytes may have arrived.
    has_rest: bool,
    /// The client sends no more bytes.
    has_ended: bool,
    /// No frame waits in `output`, or in a buffer of the stream.
    is_sent: bool,
    facts: &'d WordFacts,
}

impl<'d, S: Stream> FrameSocket<'d, S> {
    pub fn new(stream: S, has_tls: bool, facts: &'d WordFacts) -> Self {
        facts.connections.fetch_add(1, Relaxed);
        let (input, output, has_large_input, has_large_output, has_ended) = Default::default();
        let (read_bytes, frame_rest, is_sent) = (READ_BYTES_MIN, has_tls.then_some(0), true);
        Self {
            stream,
            input,
            output,
            read_bytes,
            frame_rest,
            has_large_input,
            has_large_output,
            has_rest: false,
            has_ended,
            is_sent,
            facts,
        }
    }

    pub async fn opening(&mut self) -> Result<Opening, Hangup> {
        loop {
            match split_opening(&mut self.input, OPENING_BYTES_MAX)? {
                Some(opening) => return Ok(opening),
                None => self.fill().await?,
            }
        }
    }

    /// The next frame, if all of it has arrived.
    pub fn next(&mut self, bytes_max: usize) -> Result<Option<Bytes>, Hangup> {
        Ok(split_frame(&mut self.input, bytes_max)?.inspect(|_| _ = self.facts.received.fetch_add(1, Relaxed)))
    }

    /// Waits for more bytes. Safe to cancel.
    pub async fn fill(&mut self) -> Result<(), Hangup> {
        poll_fn(|cx| self.poll_fill(cx)).await?;
        if self.has_ended { Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()) } else { Ok(()) }
    }

    /// Takes bytes for which the last read had no room, without waiting. Returns whether there were any.
    pub fn fill_rest(&mut self) -> Result<bool, Hangup> {
        let mut cx = Context::from_waker(Waker::noop());
        Ok(std::mem::take(&mut self.has_rest) && self.poll_fill(&mut cx)?.is_ready() && !self.has_ended)
    }

    fn poll_fill(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.input.is_empty() && std::mem::take(&mut self.has_large_input) {
            self.input = BytesMut::new();
        }
        // Small requests fill the rest of the buffer before it is replaced.
        if self.input.capacity() - self.input.len() < self.read_bytes / 4 {
            self.input.reserve(self.read_bytes);
        }
        let room = self.input.capacity() - self.input.len();
        let read = ready!(pin!(self.stream.read_buf(&mut self.input)).poll(cx))?;
        self.read_bytes = if read == room { 4 * read } else { read }.clamp(READ_BYTES_MIN, READ_BYTES_MAX);
        self.has_large_input |= self.input.len() > READ_BYTES_MIN;
        self.has_rest = read == room;
        self.has_ended = read == 0;
        Poll::Ready(Ok(()))
    }

    /// The buffer to which the caller appends one frame.
    pub fn frame(&mut self) -> &mut BytesMut {
        self.facts.sent.fetch_add(1, Relaxed);
        self.is_sent = false;
        &mut self.output
    }

    pub fn is_full(&self) -> bool {
        self.output.len() >= OUTPUT_BYTES_MAX
    }

    /// Sends frames until all are sent, which gives true, or until the client has sent more bytes. Some clients read no
    /// reply while their write blocks. So the input grows meanwhile, up to `input_bytes_max`.
    pub async fn send(&mut self, input_bytes_max: usize, patience: Duration) -> Result<bool, Hangup> {
        // Most replies leave at once, and need no timer.
        if self.is_sent || poll_fn(|cx| Poll::Ready(self.poll_send(cx))).await?.is_ready() {
            return Ok(true);
        }
        let sent = poll_fn(|cx| match self.poll_send(cx) {
            Poll::Pending if self.input.len() < input_bytes_max && !self.has_ended => {
                self.poll_fill(cx).map_ok(|()| false)
            }
            sent => sent.map_ok(|()| true),
        });
        Ok(timeout(patience, sent).await.map_err(|_| Hangup::Because("the client does not read its replies"))??)
    }

    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.has_large_output |= self.output.len() > READ_BYTES_MIN;
        ready!(self.poll_write(cx))?;
        if std::mem::take(&mut self.has_large_output) {
            self.output = BytesMut::new();
        }
        ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
        self.is_sent = true;
        Poll::Ready(Ok(()))
    }

    /// Hands all of the output to the stream.
    fn poll_write(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Some(rest) = &mut self.frame_rest else {
            return pin!(self.stream.write_all_buf(&mut self.output)).poll(cx);
        };
        while !self.output.is_empty() {
            if *rest == 0 {
                // The answer to a four-letter word has no length. Its text reads as one that is beyond its end.
                let length = self.output.first_chunk::<4>().map_or(0, |length| u32::from_be_bytes(*length) as usize);
                *rest = length.saturating_add(4).min(self.output.len());
            }
            let written = ready!(Pin::new(&mut self.stream).poll_write(cx, &self.output[..*rest]))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.output.advance(written);
            *rest -= written;
        }
        Poll::Ready(Ok(()))
    }

    /// Sends the last frames. A socket that closed with unread bytes would be reset, and the client might miss them.
    pub async fn close(&mut self) {
        let closed = async {
            poll_fn(|cx| self.poll_write(cx)).await?;
            self.stream.shutdown().await?;
            tokio::io::copy(&mut self.stream, &mut tokio::io::sink()).await
        };
        // The connection is closed, whether the client was in time or not.
        let _ = timeout(GOODBYE_TIMEOUT, closed).await;
    }
}

impl<S> Drop for FrameSocket<'_, S> {
    fn drop(&mut self) {
        self.facts.connections.fetch_sub(1, Relaxed);
    }
}
