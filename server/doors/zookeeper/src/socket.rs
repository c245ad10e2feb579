//! The frames of one connection, with a buffer in each direction.
//!
//! Invariants:
//! - The input grows only with bytes that have arrived. It is filled only while it has no whole frame.
//! - A client that does not read its replies blocks only its own connection, and only for a stated time.

use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate_base::net::goodbye::GOODBYE_TIMEOUT;
use quorate_zookeeper_wire::{Opening, split_frame, split_opening};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;

use crate::hangup::Hangup;
use crate::words::WordFacts;

/// A handshake has 45 bytes, and a few more with another password.
const OPENING_BYTES_MAX: usize = 1 << 10;
/// An idle connection keeps little memory. The size of a read doubles while the client fills it.
const READ_BYTES_MIN: usize = 2 << 10;
const READ_BYTES_MAX: usize = 1 << 20;
/// Replies are sent once they have this size, even if more requests wait.
const OUTPUT_BYTES_MAX: usize = 64 << 10;

pub(crate) trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

pub(crate) struct FrameSocket<'d, S> {
    stream: S,
    input: BytesMut,
    output: BytesMut,
    read_bytes: usize,
    facts: &'d WordFacts,
}

impl<'d, S: Stream> FrameSocket<'d, S> {
    pub fn new(stream: S, facts: &'d WordFacts) -> Self {
        facts.connections.fetch_add(1, Relaxed);
        Self { stream, input: BytesMut::new(), output: BytesMut::new(), read_bytes: READ_BYTES_MIN, facts }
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
        // Small requests fill the rest of the buffer before it is replaced.
        let wanted = if self.read_bytes == READ_BYTES_MIN { READ_BYTES_MIN / 4 } else { self.read_bytes };
        if self.input.capacity() - self.input.len() < wanted {
            self.input.reserve(self.read_bytes);
        }
        let room = self.input.capacity() - self.input.len();
        let read = self.stream.read_buf(&mut self.input).await?;
        self.read_bytes =
            if read == room { (2 * self.read_bytes).min(READ_BYTES_MAX) } else { read.max(READ_BYTES_MIN) };
        if read == 0 { Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()) } else { Ok(()) }
    }

    /// The buffer to which the caller appends one frame.
    pub fn frame(&mut self) -> &mut BytesMut {
        self.facts.sent.fetch_add(1, Relaxed);
        &mut self.output
    }

    pub fn is_full(&self) -> bool {
        self.output.len() >= OUTPUT_BYTES_MAX
    }

    /// Sends all frames. If the client has not taken them within `patience`, the connection must end.
    pub async fn flush(&mut self, patience: Duration) -> Result<(), Hangup> {
        if self.output.is_empty() {
            return Ok(());
        }
        let is_large = self.output.len() > READ_BYTES_MIN;
        let sent = async {
            self.stream.write_all_buf(&mut self.output).await?;
            self.stream.flush().await
        };
        timeout(patience, sent).await.map_err(|_| Hangup::Because("the client does not read its replies"))??;
        if is_large {
            self.output = BytesMut::new();
        }
        Ok(())
    }

    /// Sends the last frames. A socket that closed with unread bytes would be reset, and the client might miss them.
    pub async fn close(&mut self) {
        let closed = async {
            self.stream.write_all_buf(&mut self.output).await?;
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
