//! A pipelined client for one connection.
//!
//! It spawns no task and has no clock, so its owner sends the pings and sets the deadlines.
//! Whenever it waits, it both writes and reads. So it cannot deadlock with a server that stops reading while its
//! replies pile up. All state is in the struct, so each future may be dropped without losing a frame.

use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::codes::{Op, xid};
use crate::fields::{Malformed, Writer};
use crate::frame::{BadLength, split_frame};
use crate::handshake::{ConnectAnswer, ConnectRequest};
use crate::reply::{Event, Reply};
use crate::request::Request;

/// The largest reply. The protocol has no limit, and the names of ten million children fit into this one.
pub const REPLY_BYTES_MAX: usize = 512 << 20;
/// The largest answer to the handshake. A real one has 37 bytes, so a server of another protocol is noticed at once.
const ANSWER_BYTES_MAX: usize = 256;
/// The input buffer grows by at least this much when it is nearly full.
const READ_BYTES: usize = 16 << 10;

#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    #[error("the server closed the connection")]
    Closed,
    #[error("the session has expired")]
    Expired,
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    BadLength(#[from] BadLength),
    #[error("the server sent a malformed frame: {0}")]
    Malformed(#[from] Malformed),
    /// `expected` is `None` if no request was waiting for its reply.
    #[error("the server sent a reply out of order, with the xid {received}")]
    OutOfOrder { expected: Option<i32>, received: i32 },
}

impl ClientError {
    /// Whether only the connection is lost. The session may live on, and unanswered writes have an unknown outcome.
    pub const fn is_connection_loss(&self) -> bool {
        matches!(self, Self::Closed | Self::Io(_))
    }
}

/// A frame from the server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Incoming {
    Reply(Reply),
    Event(Event),
}

/// A stream with a buffer in each direction.
struct Buffered<S> {
    stream: S,
    input: BytesMut,
    output: BytesMut,
    /// The stream may hold written bytes in a buffer of its own, as TLS does.
    needs_flush: bool,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Buffered<S> {
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.output.is_empty() {
            if ready!(pin!(self.stream.write_buf(&mut self.output)).poll(cx))? == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.needs_flush = true;
        }
        if self.needs_flush {
            ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
            self.needs_flush = false;
        }
        Poll::Ready(Ok(()))
    }

    fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ClientError>> {
        if self.input.capacity() - self.input.len() < READ_BYTES / 4 {
            self.input.reserve(READ_BYTES);
        }
        let received = ready!(pin!(self.stream.read_buf(&mut self.input)).poll(cx))?;
        Poll::Ready(if received == 0 { Err(ClientError::Closed) } else { Ok(()) })
    }

    /// Sends only when no whole frame is buffered. So the requests that follow a burst of replies leave together.
    fn poll_frame(&mut self, cx: &mut Context<'_>, bytes_max: usize) -> Poll<Result<Bytes, ClientError>> {
        loop {
            if let Some(frame) = split_frame(&mut self.input, bytes_max)? {
                return Poll::Ready(Ok(frame));
            }
            // A server may answer and then close. So a failed write counts only when nothing is left to read.
            let sent = self.poll_send(cx);
            match (self.poll_receive(cx)?, sent) {
                (Poll::Ready(()), _) => {}
                (Poll::Pending, Poll::Ready(Err(error))) => return Poll::Ready(Err(error.into())),
                (Poll::Pending, _) => return Poll::Pending,
            }
        }
    }
}

/// A session on one connection. After an error, drop the client and resume the session on a new connection.
pub struct Client<S> {
    connection: Buffered<S>,
    session: ConnectAnswer,
    last_xid: i32,
    last_zxid: i64,
    /// The xid and the operation of each request without a reply, oldest first.
    unanswered: VecDeque<(i32, Option<Op>)>,
    /// The frames that came before the reply of a `call`, in their order.
    kept: VecDeque<Incoming>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Client<S> {
    /// Opens a session with [`ConnectRequest::new_session`], or resumes one with [`Client::resume_request`].
    pub async fn connect(stream: S, request: &ConnectRequest) -> Result<Self, ClientError> {
        let mut connection = Buffered { stream, input: BytesMut::new(), output: BytesMut::new(), needs_flush: false };
        request.encode(&mut connection.output);
        let session = ConnectAnswer::decode(poll_fn(|cx| connection.poll_frame(cx, ANSWER_BYTES_MAX)).await?)?;
        if session.is_expired() {
            return Err(ClientError::Expired);
        }
        let (unanswered, kept) = (VecDeque::new(), VecDeque::new());
        Ok(Self { connection, session, last_xid: 0, last_zxid: request.last_zxid_seen, unanswered, kept })
    }

    /// The id, the password and the timeout of the session.
    pub const fn session(&self) -> &ConnectAnswer {
        &self.session
    }

    /// The last positive zxid in a reply, other than a ping's. `setWatches` needs it after a resume.
    pub const fn last_zxid(&self) -> i64 {
        self.last_zxid
    }

    /// The handshake that moves this session to another connection.
    pub fn resume_request(&self) -> ConnectRequest {
        let ConnectAnswer { timeout_ms, session_id, password, read_only } = self.session.clone();
        ConnectRequest { last_zxid_seen: self.last_zxid, timeout_ms, session_id, password, read_only }
    }

    /// The number of requests whose reply has not been read.
    pub fn unanswered(&self) -> usize {
        self.unanswered.len()
    }

    /// Buffers a request, and returns its xid. `flush`, `next` and `call` send the buffer.
    ///
    /// `ping`, `auth` and `setWatches` get the fixed xids that Java's client gives them.
    pub fn send(&mut self, request: &Request) -> i32 {
        let xid = self.expect_reply(request.op());
        request.encode(xid, &mut self.connection.output);
        xid
    }

    /// Like [`Client::send`], with any bytes as the record.
    pub fn send_record(&mut self, op: i32, record: &[u8]) -> i32 {
        let xid = self.expect_reply(Op::from_number(op));
        Writer::frame(&mut self.connection.output, |out| {
            out.i32(xid).i32(op).raw(record);
        });
        xid
    }

    fn expect_reply(&mut self, op: Option<Op>) -> i32 {
        let xid = match op {
            Some(Op::Ping) => xid::PING,
            Some(Op::Auth) => xid::AUTH,
            Some(Op::SetWatches | Op::SetWatches2) => xid::SET_WATCHES,
            _ => {
                self.last_xid = self.last_xid.checked_add(1).unwrap_or(1);
                self.last_xid
            }
        };
        self.unanswered.push_back((xid, op));
        xid
    }

    /// Sends all buffered requests. Frames that arrive meanwhile are buffered for `next`, also if this fails.
    pub async fn flush(&mut self) -> Result<(), ClientError> {
        poll_fn(|cx| {
            while self.connection.poll_send(cx)?.is_pending() {
                ready!(self.connection.poll_receive(cx))?;
            }
            Poll::Ready(Ok(()))
        })
        .await
    }

    /// Returns the next reply or event, in the order of the wire. It sends buffered requests while it waits.
    pub async fn next(&mut self) -> Result<Incoming, ClientError> {
        match self.kept.pop_front() {
            Some(incoming) => Ok(incoming),
            None => self.receive().await,
        }
    }

    /// Sends a request and returns its reply. Earlier events and replies are kept for `next` and `take_events`.
    pub async fn call(&mut self, request: &Request) -> Result<Reply, ClientError> {
        let xid = self.send(request);
        loop {
            match self.receive().await? {
                // An earlier request may have the same fixed xid.
                Incoming::Reply(reply)
                    if reply.xid == xid && self.unanswered.iter().all(|(other, _)| *other != xid) =>
                {
                    return Ok(reply);
                }
                earlier => self.kept.push_back(earlier),
            }
        }
    }

    /// Takes the events that `call` has kept, in their order.
    pub fn take_events(&mut self) -> Vec<Event> {
        let mut events = Vec::new();
        for incoming in std::mem::take(&mut self.kept) {
            match incoming {
                Incoming::Event(event) => events.push(event),
                reply @ Incoming::Reply(_) => self.kept.push_back(reply),
            }
        }
        events
    }

    async fn receive(&mut self) -> Result<Incoming, ClientError> {
        let expected = self.unanswered.front().map(|(xid, _)| *xid);
        let (frame, received) = loop {
            let frame = poll_fn(|cx| self.connection.poll_frame(cx, REPLY_BYTES_MAX)).await?;
            let received = Reply::peek_xid(&frame)?;
            // While a request waits, Quorate sends the reply to a ping unasked, as a sign of life.
            if received != xid::PING || expected.is_none_or(|expected| expected == xid::PING) {
                break (frame, received);
            }
        };
        if received == xid::EVENT {
            return Ok(Incoming::Event(Event::decode(frame)?));
        }
        let position = match received {
            // ZooKeeper answers `auth` at once, ahead of the requests in its queue.
            xid::AUTH => self.unanswered.iter().position(|(xid, _)| *xid == received),
            _ => (expected == Some(received)).then_some(0),
        };
        // Quorate reports wrong logins in the place of the reply to the first request after them.
        if let (xid::AUTH, None, Some(xid)) = (received, position, expected)
            && let Ok(reply @ Reply { result: Err(_), .. }) = Reply::decode(frame.clone(), Some(Op::Auth))
        {
            self.unanswered.pop_front();
            return Ok(Incoming::Reply(Reply { xid, ..reply }));
        }
        let Some((_, op)) = position.and_then(|position| self.unanswered.remove(position)) else {
            return Err(ClientError::OutOfOrder { expected, received });
        };
        let reply = Reply::decode(frame, op)?;
        if reply.zxid > 0 && op != Some(Op::Ping) {
            self.last_zxid = reply.zxid;
        }
        Ok(Incoming::Reply(reply))
    }
}

#[cfg(test)]
mod tests;
