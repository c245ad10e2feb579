//! Clients of ZooKeeper's protocol. They pipeline writes, multis and reads with watches on the shared keys, own
//! ephemeral nodes, and resume their sessions at other members.
//!
//! Invariants:
//! - Each value is written by one request only. A write without a reply is never repeated.
//! - A client keeps its watches as Java's client does, and sets them again with the first request after a resume.
//! - A client leaves a member that is silent for two thirds of the timeout.

mod calls;
mod stream;
mod translate;

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_tests::checkers::history::Span;
use quorate_tests::checkers::zookeeper::{Call, Connection, IN_ORDER, Message, Reply, Request, Session, Watch};
use quorate_zookeeper_wire as wire;
use quorate_zookeeper_wire::{ClientError, ConnectRequest, ErrorCode, Incoming};
use tokio::io::DuplexStream;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::clients::{Client, DIRECTORY};
use crate::faults::leader;
use crate::world::World;
use calls::Calls;

/// Each client asks for one of these timeouts, in ms. Short ones end during faults, and long ones survive most.
const TIMEOUTS_MS: [i32; 4] = [1_000, 3_000, 6_000, 6_000];
/// The most requests that a client sends at once.
const BURST_MAX: usize = 8;
/// With more unanswered requests than this, a client only waits.
const UNANSWERED_MAX: usize = 16;

/// Holds one session after the other.
pub struct SessionClient {
    client: Client,
    timeout_ms: i32,
    /// Its connections break and stall at random.
    has_mishaps: bool,
    calls: Calls,
    /// The record of the present session. Its last connection is the open one.
    session: Session,
    watches: BTreeSet<Watch>,
    /// `None` until there is a session to resume.
    resume: Option<ConnectRequest>,
    open: Option<wire::Client<DuplexStream>>,
    /// Since then, a reply is due and nothing has arrived.
    silent_since: Instant,
}

/// Gives all members the newest state version, and a key for the parent of the shared keys. No fault has happened yet.
pub async fn prepare(world: &World) {
    let leader = leader(world).expect("the cluster has settled");
    leader.host.run(crate::guests::raise_state_version(&leader.consensus)).await;
    world.client(1080).at(leader.id.member, Duration::from_secs(6)).put(DIRECTORY).await;
    world.client_context.recorder.with(|history| history.unrecorded.push(Span::Subtree(DIRECTORY.into())));
    let revision = leader.consensus.applied().borrow().revision;
    for process in world.running.values() {
        process.consensus.applied().wait_for(|applied| applied.revision >= revision).await.unwrap();
    }
}

impl SessionClient {
    /// A client for a scenario, with a long timeout and connections that only the scenario disturbs.
    pub fn new(client: Client) -> Self {
        Self {
            timeout_ms: 6_000,
            has_mishaps: false,
            calls: Calls::new(client.id, client.rng.named("calls")),
            session: Session::default(),
            watches: BTreeSet::new(),
            resume: None,
            open: None,
            silent_since: Instant::now(),
            client,
        }
    }

    /// Sends random requests until the run is over.
    pub async fn run(mut self) {
        self.has_mishaps = true;
        self.timeout_ms = *self.client.rng.choose(&TIMEOUTS_MS);
        while !self.client.context.is_over() {
            if self.open.is_some() {
                self.act().await;
            } else {
                sleep(self.client.rng.between_ms(0, 100)).await;
                let member = *self.client.rng.choose(&self.client.context.known.lock());
                self.connect(member).await;
            }
        }
        // The reply to the sync shows that no event is missing at the end.
        self.send(Call::Sync);
        self.await_replies().await;
        self.finish();
    }

    async fn act(&mut self) {
        let (rng, timeout_ms) = (self.client.rng.clone(), self.session.timeout_ms);
        match rng.below(100) {
            0..8 => {
                self.send_burst();
                self.listen(rng.between_ms(0, 5)).await;
                self.leave();
            }
            8 => {
                self.send(Call::Close);
                self.await_replies().await;
                self.finish();
            }
            // The session ends, or just survives.
            9 => self.listen(rng.between_ms(timeout_ms - 100, timeout_ms + 2_000)).await,
            10..13 => {
                self.send(Call::Ping);
                self.listen(Duration::from_millis(timeout_ms / 3)).await;
            }
            _ => {
                self.send_burst();
                self.listen(rng.between_ms(0, self.client.context.think_ms)).await;
            }
        }
    }

    fn send_burst(&mut self) {
        if self.unanswered() <= UNANSWERED_MAX {
            for _ in 0..=self.client.rng.below(BURST_MAX) {
                let call = self.calls.any();
                self.send(call);
            }
        }
    }

    /// Opens a session at this member, or resumes the present one there. False: it did not work.
    pub async fn connect(&mut self, member: u64) -> bool {
        self.leave();
        let Some(stream) = stream::connect(&self.client, member, self.has_mishaps) else { return false };
        let request = self.resume.clone().unwrap_or_else(|| ConnectRequest::new_session(self.timeout_ms));
        let opened = self.moment();
        let open = match timeout(self.patience(), wire::Client::connect(stream, &request)).await {
            Ok(Ok(open)) => open,
            Ok(Err(error)) => {
                self.failed(&error);
                return false;
            }
            Err(_) => return false,
        };
        let (id, timeout_ms) = (open.session().session_id, open.session().timeout_ms);
        self.note(format!("session {id} is at member {member}"));
        if timeout_ms != self.timeout_ms || ![0, id].contains(&request.session_id) {
            self.client.context.recorder.faulty(format!("{request:?} got {:?}", open.session()));
        }
        (self.session.id, self.session.timeout_ms) = (id, timeout_ms as u64);
        self.session.connections.push(Connection { opened, ..Connection::default() });
        self.open = Some(open);
        if !self.watches.is_empty() {
            self.send(Call::SetWatches { since: request.last_zxid_seen, watches: self.watches.clone() });
        }
        true
    }

    /// Buffers a request, if there is a connection. It leaves when the client listens.
    pub fn send(&mut self, call: Call) {
        let Some(open) = &mut self.open else { return };
        if open.unanswered() == 0 {
            self.silent_since = Instant::now();
        }
        open.send(&translate::request(&call));
        self.note(format!("sends {call:?}"));
        let sent = self.moment();
        self.connection().requests.push(Request { sent, call });
    }

    /// Receives for this time, or until the connection ends.
    pub async fn listen(&mut self, time: Duration) {
        let until = Instant::now() + time;
        while self.receive(until).await {}
    }

    /// Receives until all requests are answered, or the connection ends.
    pub async fn await_replies(&mut self) {
        while self.unanswered() > 0 {
            self.receive(Instant::now() + self.patience()).await;
        }
    }

    /// Records the session, without closing it. The next connection opens a new one.
    pub fn finish(&mut self) {
        self.leave();
        self.watches.clear();
        self.calls.forget_nodes();
        if self.resume.take().is_some() {
            self.client.context.recorder.session(std::mem::take(&mut self.session));
        }
    }

    /// Closes the connection. The bytes that were sent still travel.
    fn leave(&mut self) {
        if let Some(open) = self.open.take() {
            self.note("leaves its connection");
            self.resume = Some(open.resume_request());
            self.client.context.recorder.session(self.session.clone());
        }
    }

    /// Handles one frame. False: none has come until then, or the connection has ended.
    async fn receive(&mut self, until: Instant) -> bool {
        let gives_up = Some(self.silent_since + self.patience()).filter(|at| *at <= until && self.unanswered() > 0);
        let Some(open) = &mut self.open else { return false };
        match timeout_at(gives_up.unwrap_or(until), open.next()).await {
            Ok(Ok(incoming)) => {
                self.silent_since = Instant::now();
                self.record(incoming);
                return true;
            }
            Ok(Err(error)) => self.failed(&error),
            Err(_) if gives_up.is_some() => self.leave(),
            Err(_) => {}
        }
        false
    }

    fn record(&mut self, incoming: Incoming) {
        let message = match incoming {
            Incoming::Event(event) => {
                let event = translate::event(event);
                self.watches.retain(|watch| !watch.ends_with(&event));
                Message::Event(event)
            }
            Incoming::Reply(wire::Reply { result: Err(ErrorCode::SessionExpired), .. }) => {
                return self.failed(&ClientError::Expired);
            }
            Incoming::Reply(reply) => {
                let request = self.connection().requests.len() - self.unanswered() - 1;
                let call = self.connection().requests[request].call.clone();
                let Some(shown) = translate::shown(&call, &reply.result) else {
                    self.client.context.recorder.faulty(format!("{call:?} got {reply:?}"));
                    return self.leave();
                };
                self.watches.extend(call.watch(&shown));
                self.calls.learn(&call, &reply);
                Message::Reply(Reply { request, arrived: self.moment(), zxid: reply.zxid, shown })
            }
        };
        self.note(format!("receives {message:?}"));
        self.connection().received.push(message);
    }

    fn failed(&mut self, error: &ClientError) {
        self.note(error.to_string());
        self.leave();
        let recorder = self.client.context.recorder.clone();
        match error {
            ClientError::Expired if self.resume.is_some() => {
                self.session.expired = Some(self.moment());
                self.finish();
            }
            ClientError::OutOfOrder { .. } => recorder.faulty(format!("{IN_ORDER}: {error}")),
            _ if error.is_connection_loss() => {}
            _ => recorder.faulty(format!("client {}: {error}", self.client.id)),
        }
    }

    fn connection(&mut self) -> &mut Connection {
        self.session.connections.last_mut().expect("a connection is open")
    }

    fn unanswered(&self) -> usize {
        self.open.as_ref().map_or(0, wire::Client::unanswered)
    }

    fn patience(&self) -> Duration {
        Duration::from_millis(self.timeout_ms as u64 * 2 / 3)
    }

    fn moment(&self) -> u64 {
        self.client.context.recorder.trace.moment()
    }

    fn note(&self, what: impl AsRef<str>) {
        self.client.context.recorder.trace.note(format!("client {}: {}", self.client.id, what.as_ref()));
    }
}
