//! Serves the requests of one connection, in the order in which they arrive.
//!
//! Writes form a run, which goes into one log entry. The next run waits in the socket meanwhile. Reads are local, and a
//! plain read between two writes does not end their run.
//!
//! Invariants, which are the rules of order that clients rely on:
//! 1. Requests take effect, and are answered, in the order sent.
//! 2. An event comes before any reply that shows its change. No reply has a zxid above an event that is still to come.
//! 3. The reply that sets a watch comes before that watch's event.
//! 4. After a resume, no write of the older connection takes effect: see [`crate::session`].

mod local;
mod run;
mod waiting;

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use quorate_base::error::RequestError;
use quorate_base::runtime::due;
use quorate_member::{AnswerRoom, Call, NodeWatchEnd, Position, RunResult};
use quorate_state::command::Command;
use quorate_state::flaw::Flaw;
use quorate_state::nodes::LeaseClaim;
use quorate_state::outcome::Rejection;
use quorate_zookeeper_wire::{ConnectRequest, ErrorCode, Op, Reply, Request, Response, xid};
use tokio::time::{Instant, Sleep, sleep, sleep_until};

use crate::ZooKeeperDoor;
use crate::hangup::{Hangup, end, refuse};
use crate::login::{LoginFailed, Logins};
use crate::reads::NodeReader;
use crate::session::ClientSession;
use crate::socket::{FrameSocket, Stream};
use crate::watches::SessionWatches;
use crate::words::WordFacts;
use crate::writes::is_write;
use run::RunRequest;
use waiting::STALL_MAX;

/// With access control, a connection must log in within this time after its handshake.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Until then, its frames may have this size.
const STRANGER_BYTES_MAX: usize = 64 << 10;
/// While a client does not take its replies, this many bytes of its further requests are received.
const WAITING_BYTES_MAX: usize = 32 << 20;
/// A connection that waits for a limit shows in the audit log and the metrics this often.
const LIMIT_RECORD_INTERVAL: Duration = Duration::from_secs(1);

/// Completes with a reason when this member no longer serves the connection.
pub(crate) type Closing<'a> = Pin<&'a mut (dyn Future<Output = &'static str> + Send)>;

pub(crate) struct SessionConnection<'s, 'd, S> {
    door: &'d ZooKeeperDoor,
    socket: &'s mut FrameSocket<'d, S>,
    logins: Logins,
    reader: Arc<NodeReader>,
    session: ClientSession,
    watches: SessionWatches<'d>,
    /// The request or the bad frame that has ended a run.
    held: Option<Result<PendingRequest<'d>, Hangup>>,
    /// The room of a large reply that is not sent yet.
    reply_room: Option<AnswerRoom>,
    /// The newest revision in a reply.
    zxid: i64,
    /// When the present request began, or when its client last got a sign of life.
    waiting_since: Instant,
    /// It is never later than the next sign of life. It is set anew only when it fires, and not for each request.
    beat_timer: Pin<Box<Sleep>>,
    login_until: Instant,
    has_asked: bool,
    /// The last login had the fixed xid, as those of most clients have.
    has_auth_xid: bool,
    /// When a wait for a limit was last recorded.
    limited_at: Option<Instant>,
}

/// A request that has no reply yet.
struct PendingRequest<'d> {
    ticket: Ticket<'d>,
    bytes: usize,
    op: Option<Op>,
    /// `None`: its record is cut.
    request: Option<Request>,
}

/// Counts a request as outstanding until it is dropped.
struct Ticket<'d> {
    xid: i32,
    since: Instant,
    facts: &'d WordFacts,
}

impl<'s, 'd, S: Stream> SessionConnection<'s, 'd, S> {
    /// Answers the handshake. Without access control, the connection holds the session's lease before that.
    pub async fn open(
        door: &'d ZooKeeperDoor,
        socket: &'s mut FrameSocket<'d, S>,
        logins: Logins,
        session: ClientSession,
        request: &ConnectRequest,
    ) -> Result<Self, Hangup> {
        let now = Instant::now();
        let mut connection = Self {
            beat_timer: Box::pin(sleep_until(now + session.beat_interval())),
            reader: door.reader(&logins),
            watches: SessionWatches::new(door, logins.call()),
            door,
            socket,
            logins,
            session,
            held: None,
            reply_room: None,
            zxid: 0,
            waiting_since: now,
            login_until: now + LOGIN_TIMEOUT,
            has_asked: false,
            has_auth_xid: false,
            limited_at: None,
        };
        connection.take_session().await?;
        connection.session.answer(request).encode(connection.socket.frame());
        Ok(connection)
    }

    pub async fn serve(&mut self, mut closing: Closing<'_>) -> Result<Infallible, Hangup> {
        loop {
            match self.next()? {
                Some(asked) => self.handle(asked).await?,
                None => self.wait(closing.as_mut()).await?,
            }
            if self.socket.is_full() || self.reply_room.is_some() {
                self.flush().await?;
                self.reply_room = None;
            }
            // A long pipeline of reads never waits for anything, and must let other connections run.
            tokio::task::coop::consume_budget().await;
        }
    }

    fn next(&mut self) -> Result<Option<PendingRequest<'d>>, Hangup> {
        if let Some(held) = self.held.take() {
            return held.map(Some);
        }
        let bytes_max = if self.session.is_taken() { self.door.request_bytes_max } else { STRANGER_BYTES_MAX };
        let next = self.socket.next(bytes_max);
        // A stranger must not be able to fill the log.
        if let (Err(error), true) = (&next, self.session.is_taken()) {
            let from = self.logins.address().map(tracing::field::display);
            tracing::warn!(from, %error, "closing a connection whose request exceeds zookeeper-request-bytes-max");
        }
        let Some(frame) = next? else { return Ok(None) };
        let bytes = frame.len();
        let (xid, request) = match Request::decode(frame) {
            Ok((xid, request)) => (xid, Some(request)),
            Err(bad) => (bad.xid().ok_or(Hangup::Because("a frame has no header"))?, None),
        };
        let ticket = Ticket::new(xid, &self.door.facts);
        Ok(Some(PendingRequest { ticket, bytes, op: request.as_ref().and_then(Request::op), request }))
    }

    /// Sends all replies and events, and waits for more bytes or another event.
    async fn wait(&mut self, closing: Closing<'_>) -> Result<(), Hangup> {
        self.send_events(Position::END).await?;
        self.flush().await?;
        let login_until = (!self.session.is_taken()).then_some(self.login_until);
        tokio::select! {
            biased;
            reason = closing => Err(Hangup::Because(reason)),
            () = due::at(login_until) => Err(Hangup::Because("the client has not logged in")),
            filled = self.socket.fill() => filled,
            () = self.watches.ready() => Ok(()),
        }
    }

    /// Rare steps are boxed, so that the future of each request does not grow.
    async fn handle(&mut self, asked: PendingRequest<'d>) -> Result<(), Hangup> {
        if let Some(request @ (Request::Auth { .. } | Request::Sasl { .. })) = &asked.request {
            self.has_auth_xid = asked.ticket.xid == xid::AUTH;
            return Box::pin(self.log_in(asked.ticket.xid, request)).await;
        }
        if asked.op != Some(Op::Ping) && self.logins.have_all_failed() {
            // Only under the fixed xid do clients take the refusal as final.
            let xid = if self.has_auth_xid { xid::AUTH } else { asked.ticket.xid };
            Reply { xid, zxid: 0, result: Err(ErrorCode::AuthFailed) }.encode(self.socket.frame());
            return Err(Hangup::Because("no login was valid"));
        }
        if asked.op != Some(Op::Ping) && !std::mem::replace(&mut self.has_asked, true) {
            Box::pin(self.logins.first_request()).await;
        }
        self.take_session().await?;
        let call = self.admit(&asked).await?;
        if !self.session.is_taken() {
            return self.refuse_stranger(&call, &asked);
        }
        self.waiting_since = Instant::now();
        if self.session.needs_renewal(self.waiting_since) {
            self.flush().await?;
            Box::pin(self.session.renew(self.logins.call())).await?;
        }
        match asked.request {
            Some(request) if is_write(&request) => {
                self.serve_run(RunRequest { ticket: asked.ticket, call, request }, asked.bytes).await
            }
            Some(Request::CloseSession) => Box::pin(self.close_session(&asked.ticket, &call)).await,
            request => {
                if asked.op != Some(Op::Ping) {
                    self.until_published(self.session.fresh_state()).await?;
                }
                self.answer_locally(&asked.ticket, &call, request).await
            }
        }
    }

    /// Counts a request for the limits. Past one, the connection waits, because clients would not repeat a refused request.
    async fn admit(&mut self, asked: &PendingRequest<'d>) -> Result<Call, Hangup> {
        let method = self.door.method(asked.op);
        loop {
            let reached = match self.logins.call().admit(method, asked.bytes) {
                Ok(call) => return Ok(call),
                Err(reached) if asked.ticket.since.elapsed() > self.session.patience() => return Err(reached.into()),
                Err(reached) => reached,
            };
            if self.limited_at.is_none_or(|at| at.elapsed() >= LIMIT_RECORD_INTERVAL) {
                self.limited_at = Some(Instant::now());
                // Unlike `admit`, this records its refusal.
                drop(self.logins.call().request(Some(method), asked.bytes));
            }
            self.flush().await?;
            sleep(Duration::from_millis(reached.retry_after_ms)).await;
        }
    }

    async fn log_in(&mut self, xid: i32, request: &Request) -> Result<(), Hangup> {
        self.flush().await?;
        let logged_in = match request {
            Request::Sasl { token } => self.logins.sasl(token).await.map(|token| Response::Sasl { token }),
            Request::Auth { scheme, credentials } => {
                self.logins.auth(scheme, credentials).await.map(|()| Response::Empty)
            }
            _ => Err(LoginFailed::Refused),
        };
        let response = match (logged_in, request) {
            (Ok(response), _) => response,
            (Err(LoginFailed::Unavailable), _) => return Err(Hangup::Because("the login could not be checked")),
            (Err(LoginFailed::Refused), request) => {
                match request {
                    Request::Sasl { .. } => Reply::encode_sasl_failure(xid, self.socket.frame()),
                    _ => Reply { xid, zxid: 0, result: Err(ErrorCode::AuthFailed) }.encode(self.socket.frame()),
                }
                return Err(Hangup::Because("the login was refused"));
            }
        };
        self.reader = self.door.reader(&self.logins);
        self.watches.use_call(self.logins.call());
        self.take_session().await?;
        Reply { xid, zxid: 0, result: Ok(response) }.encode(self.socket.frame());
        Ok(())
    }

    /// Takes the session's lease as soon as the connection needs no further login.
    async fn take_session(&mut self) -> Result<(), Hangup> {
        if self.session.is_taken() || self.logins.is_needed() {
            return Ok(());
        }
        // Boxed, so that the future of each request does not grow.
        match Box::pin(self.session.take(self.logins.call(), &mut self.watches)).await {
            // The session belongs to a user whose login is still to come.
            Err(Hangup::Request(RequestError::Rejected(Rejection::Access(_))))
                if (self.logins.is_guest() || !self.session.is_new()) && !self.session.is_taken() =>
            {
                Ok(())
            }
            taken => taken,
        }
    }

    /// Answers a request before the login. Nothing renews the lease yet, so the client must not take an answer for a renewal.
    fn refuse_stranger(&mut self, call: &Call, asked: &PendingRequest<'d>) -> Result<(), Hangup> {
        if asked.op == Some(Op::Ping) {
            end(call, None);
        } else {
            call.end(tonic::Code::Unauthenticated, "access control is enabled, and the client has not logged in");
        }
        if !self.session.is_new() {
            return Err(Hangup::Because("the client has resumed its session without a login"));
        }
        let is_harmless = matches!(asked.op, Some(Op::Ping | Op::CloseSession));
        self.reply(&asked.ticket, if is_harmless { Ok(Response::Empty) } else { Err(ErrorCode::NoAuth) });
        if asked.op == Some(Op::CloseSession) { Err(Hangup::Because("the session is closed")) } else { Ok(()) }
    }

    async fn close_session(&mut self, ticket: &Ticket<'d>, call: &Call) -> Result<(), Hangup> {
        self.flush().await?;
        let revoke = Command::LeaseClaim(LeaseClaim::Revoke(self.session.claim()));
        let RunResult { result, at } = call.write_alone(revoke, self.session.patience()).await;
        if let Err(error) = result {
            return self.reply_refusal(ticket, call, error);
        }
        end(call, None);
        // The lease has ended, so nothing must try to renew it during this wait.
        self.watches.published(at).await?;
        match self.catch_up(at).await {
            Ok(()) | Err(Hangup::Watches(NodeWatchEnd::LeaseEnded)) => self.reply(ticket, Ok(Response::Empty)),
            Err(hangup) => return Err(hangup),
        }
        Err(Hangup::Because("the session is closed"))
    }

    /// Sends all events up to the state that the next reply shows. Later reads see at least this state.
    async fn catch_up(&mut self, at: Position) -> Result<(), Hangup> {
        self.until_published(at).await?;
        self.zxid = self.zxid.max(at.revision.get());
        if Flaw::ReplyBeforeEvent.is_planted() { Ok(()) } else { self.send_events(at).await }
    }

    /// Waits until this member has applied a state, and has queued its events.
    async fn until_published(&mut self, at: Position) -> Result<(), Hangup> {
        if self.logins.call().member().position().log_index >= at.log_index {
            return Ok(());
        }
        let member = Arc::clone(self.logins.call().member());
        Ok(self.alive_during(std::pin::pin!(member.until_applied(at.log_index))).await??)
    }

    async fn send_events(&mut self, last: Position) -> Result<(), Hangup> {
        while let Some(event) = self.watches.next_up_to(last, &self.reader.identities).await? {
            event.encode(self.socket.frame());
            if self.socket.is_full() {
                self.flush().await?;
            }
        }
        Ok(())
    }

    fn reply(&mut self, ticket: &Ticket<'d>, result: Result<Response, ErrorCode>) {
        Reply { xid: ticket.xid, zxid: self.zxid, result }.encode(self.socket.frame());
        self.door.facts.answered(1, ticket.since.elapsed());
    }

    /// Replies to a request that has failed without any effect, or closes the connection.
    fn reply_refusal(&mut self, ticket: &Ticket<'d>, call: &Call, error: RequestError) -> Result<(), Hangup> {
        let code = refuse(call, error)?;
        self.reply(ticket, Err(code));
        Ok(())
    }

    /// Sends all frames. Requests that arrive meanwhile must wait, but they keep the session alive.
    async fn flush(&mut self) -> Result<(), Hangup> {
        let input_bytes_max = if self.session.is_taken() { WAITING_BYTES_MAX } else { 0 };
        while !self.socket.send(input_bytes_max, self.session.timeout()).await? {
            // Boxed, so that the future of each request does not grow.
            Box::pin(self.session.renew(self.logins.call())).await?;
        }
        Ok(())
    }
}

impl<'d> Ticket<'d> {
    fn new(xid: i32, facts: &'d WordFacts) -> Self {
        facts.outstanding.fetch_add(1, Relaxed);
        Self { xid, since: Instant::now(), facts }
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        self.facts.outstanding.fetch_sub(1, Relaxed);
    }
}
