//! The task that keeps an instance registered, with one stream to a member.
//!
//! Invariants:
//! - A heartbeat is sent after a third of the time to live. If its answer is late, the stream moves to another member.
//! - Each stream starts with the whole instance, and with the lease of the stream before.
//! - The task chooses the lease id. So if the answer to the first message is lost, the repeated message finds its own
//!   lease.
//! - The end of a stream never removes the instance.
//! - A standby keeps its lease id and repeats its attempt at least each second, because the members hand over to that id.
//! - A refusal is returned to the caller of the refused update. The registration continues with the previous instance.
//! - The results of a health function travel in the stream. So they are repeated, and never reach another's instance.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::OptionFuture;
use quorate_proto::{LeaseId, v1};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;

use super::health::{HealthFunction, Report};
use super::{Register, RegistrationState, RegistrationStatus, address};
use crate::client::Client;
use crate::discovery::instance::{Health, Instance};
use crate::discovery::watch::is_temporary;
use crate::endpoints::Endpoint;
use crate::error::{Error, Happened, Reason, Result};
use crate::member_stream::{MemberStream, OPEN_WITHIN};
use crate::types::milliseconds;

/// The longest pause between attempts.
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// The pause after a permanent refusal that no caller waits for.
const PAUSE_AFTER_REFUSAL: Duration = Duration::from_secs(1);
/// The number of messages that may wait to be written to the stream.
const QUEUE: usize = 8;

pub(super) enum Command {
    Update(Box<Instance>, oneshot::Sender<Result<()>>),
    /// A report that the stream must carry.
    Report(Health, String, oneshot::Sender<Result<()>>),
    /// A report that a member has stored already.
    Reported(Health, String),
    Stop(oneshot::Sender<Leftover>),
}

/// The traces that a stopped task may have left in the cluster.
#[derive(Debug, Clone, Copy)]
pub(super) enum Leftover {
    Nothing,
    /// Another registration had the id at the last attempt. The members may pass the instance on to this one.
    PlaceInLine,
    Instance,
}

pub(super) struct RegistrationTask {
    client: Client,
    instance: Instance,
    /// The last accepted instance, which is restored if the current one is refused.
    before: Option<Instance>,
    /// It replaces a missing address of `instance`.
    own_address: Option<IpAddr>,
    health: HealthFunction,
    /// The last result of the health function. It replaces the health of `instance`, unless that is as bad.
    report: Option<Report>,
    ttl: Duration,
    permanent: bool,
    lease_id: i64,
    queue: mpsc::Receiver<Command>,
    status: watch::Sender<RegistrationStatus>,
    /// The caller who waits for the outcome of the current instance.
    waiting: Option<oneshot::Sender<Result<()>>>,
    /// The sender of the open stream.
    requests: Option<mpsc::Sender<v1::RegisterRequest>>,
    stream: MemberStream<v1::RegisterResponse>,
    /// The send times of the unanswered messages.
    unanswered: VecDeque<Instant>,
    /// The send time of the last message.
    sent: Instant,
    /// When to open the stream; `None` while none is needed.
    open_at: Option<Instant>,
    /// The send time of the last confirmed message.
    confirmed: Option<Instant>,
    /// False before the first message, and after a member has said that another registration has the id.
    may_own_id: bool,
    /// The refusal that was logged last, unless a confirmation has followed.
    logged: Option<Reason>,
}

impl RegistrationTask {
    pub(super) fn new(register: Register, queue: mpsc::Receiver<Command>, first: oneshot::Sender<Result<()>>) -> Self {
        let Register { client, instance, ttl, permanent, status, health, .. } = register;
        Self {
            client,
            instance,
            before: None,
            own_address: None,
            health,
            report: None,
            ttl,
            permanent,
            lease_id: if permanent { 0 } else { rand::random_range(1..=i64::MAX) },
            queue,
            status,
            waiting: Some(first),
            stream: MemberStream::new("the registration's stream", PAUSE_MAX),
            requests: None,
            unanswered: VecDeque::new(),
            sent: Instant::now(),
            open_at: Some(Instant::now()),
            confirmed: None,
            may_own_id: false,
            logged: None,
        }
    }

    pub(super) async fn run(mut self) {
        let mut reports = self.health.clone().reports(self.client.state().runtime.clone()).fuse().boxed();
        loop {
            let due = OptionFuture::from(self.next_due().map(tokio::time::sleep_until));
            tokio::select! {
                command = self.queue.recv() => match command {
                    Some(Command::Stop(done)) => {
                        self.close().await;
                        // An unconfirmed message may have registered the instance with a newer lease.
                        let ended = (RegistrationState::Ended, LeaseId::new(self.lease_id));
                        self.status.send_modify(|status| (status.state, status.lease) = ended);
                        // The caller may have stopped waiting.
                        let _ = done.send(self.leftover());
                        return;
                    }
                    Some(Command::Update(instance, done)) => self.update(*instance, done),
                    Some(Command::Report(health, health_note, done)) => {
                        self.update(Instance { health, health_note, ..self.instance.clone() }, done);
                    }
                    Some(Command::Reported(health, note)) => {
                        (self.instance.health, self.instance.health_note) = (health, note);
                    }
                    None => return,
                },
                answer = self.stream.next() => match answer {
                    Ok(answer) => self.received(answer),
                    Err(error) => self.failed(error),
                },
                Some(report) = reports.next() => {
                    self.report = Some(report);
                    self.send_instance();
                }
                Some(()) = due => self.due().await,
            }
        }
    }

    fn leftover(&self) -> Leftover {
        match (self.may_own_id, self.permanent) {
            (true, _) => Leftover::Instance,
            (false, false) => Leftover::PlaceInLine,
            (false, true) => Leftover::Nothing,
        }
    }

    fn next_due(&self) -> Option<Instant> {
        if !self.stream.is_open() {
            // The first message needs the first result of the health function.
            return self.open_at.filter(|_| self.report.is_some() || self.health.function.is_none());
        }
        Some(match self.unanswered.front() {
            Some(sent) => *sent + self.patience(),
            None => self.sent + self.ttl / 3,
        })
    }

    /// The longest wait for an answer or a new stream before another member is asked.
    fn patience(&self) -> Duration {
        (self.ttl / 4).min(OPEN_WITHIN)
    }

    /// Opens the stream, sends a heartbeat, or gives up a stream whose answer is late.
    async fn due(&mut self) {
        if self.stream.is_open() && !self.unanswered.is_empty() {
            return self.failed(self.stream.unserved());
        }
        let known = self.own_address;
        if (self.lacks_address() || known.is_some_and(address::is_gone))
            && let Err(error) = self.find_address().await
        {
            return self.failed(error);
        }
        if !self.stream.is_open() {
            self.open().await;
        } else if self.own_address == known {
            self.send(v1::register_request::Message::Heartbeat(v1::Heartbeat {}));
        } else {
            self.send(self.register_message());
        }
    }

    fn lacks_address(&self) -> bool {
        !self.permanent && self.own_address.is_none() && address::is_missing(&self.instance.address)
    }

    async fn find_address(&mut self) -> Result<()> {
        let found = address::find(&self.client, self.patience()).await?;
        // A host never loses loopback. In place of a lost address, it would end the search for good.
        if self.own_address.is_none() || !found.is_loopback() {
            self.status.send_modify(|status| status.instance.address = found.to_string());
            self.own_address = Some(found);
        }
        Ok(())
    }

    async fn open(&mut self) {
        self.open_at = None;
        let (requests, queue) = mpsc::channel(QUEUE);
        self.requests = Some(requests);
        self.unanswered.clear();
        let message = self.register_message();
        self.send(message);
        let register =
            |endpoint: Arc<Endpoint>| async move { endpoint.discovery().register(ReceiverStream::new(queue)).await };
        let within = self.patience();
        if let Err(error) = self.stream.open(&self.client.state().endpoints, within, register).await {
            // A member that did not answer in time may have registered the instance.
            let late = error.reason() == Some(Reason::Deadline);
            self.failed(if late { error.with_outcome(Happened::Unknown, None) } else { error });
        }
    }

    fn register_message(&self) -> v1::register_request::Message {
        let mut instance = self.instance.wire();
        if let Some(own) = self.own_address.filter(|_| address::is_missing(&instance.address)) {
            instance.address = own.to_string();
        }
        let stated = self.report.as_ref().filter(|it| it.health > self.instance.health);
        if let Some(Report { health, note }) = stated {
            (instance.health, instance.health_note) = (health.wire(), note.clone());
        }
        v1::register_request::Message::Register(v1::RegisterInstance {
            instance: Some(instance),
            ttl_ms: if self.permanent { 0 } else { milliseconds(self.ttl) },
            lease_id: self.lease_id,
            permanent: self.permanent,
            explicit_leave: true,
            adopt: false,
            // Also a caller that waits for the id is next in line.
            standby: !self.permanent,
            await_checks: self.health.function.is_some(),
        })
    }

    fn send(&mut self, message: v1::register_request::Message) {
        let Some(requests) = &self.requests else { return };
        self.sent = Instant::now();
        self.may_own_id = true;
        // If the channel is full or closed, no answer comes, and the timeout notices that.
        let _ = requests.try_send(v1::RegisterRequest { message: Some(message) });
        self.unanswered.push_back(self.sent);
    }

    fn update(&mut self, mut instance: Instance, done: oneshot::Sender<Result<()>>) {
        if instance.health == Health::Unspecified {
            (instance.health, instance.health_note) = (self.instance.health, self.instance.health_note.clone());
        }
        let before = std::mem::replace(&mut self.instance, instance);
        // If an update overtakes another, the last accepted instance stays in `before`.
        self.before.get_or_insert(before);
        if let Some(overtaken) = self.waiting.replace(done) {
            let _ = overtaken.send(Err(Error::invalid("another update came before this one was confirmed")));
        }
        self.send_instance();
    }

    fn send_instance(&mut self) {
        if self.lacks_address() {
            self.disconnect();
        }
        if self.stream.is_open() {
            self.send(self.register_message());
        } else {
            self.open_at.get_or_insert_with(Instant::now);
        }
    }

    fn received(&mut self, answer: v1::RegisterResponse) {
        self.stream.succeeded(&self.client.state().endpoints);
        // Only a quorum confirms a lease.
        self.client.state().endpoints.outage.end();
        self.logged = None;
        self.confirmed = self.unanswered.pop_front().or(self.confirmed);
        self.lease_id = answer.lease_id;
        if answer.ttl_ms > 0 {
            self.ttl = Duration::from_millis(answer.ttl_ms);
        }
        self.status.send_modify(|status| {
            // The first registration always creates the lease, so it does not count.
            status.renewals += u64::from(answer.renewed && status.state != RegistrationState::Registering);
            status.state = RegistrationState::Registered;
            status.lease = LeaseId::new(answer.lease_id);
            status.last_error = None;
            if let Some(instance) = answer.instance {
                status.instance = instance.into();
            }
            // The answer to a heartbeat has no warnings.
            if !answer.warnings.is_empty() || self.waiting.is_some() {
                for warning in answer.warnings.iter().filter(|warning| !status.warnings.contains(warning)) {
                    tracing::warn!(id = %self.instance.id, "{warning}");
                }
                status.warnings = answer.warnings;
            }
        });
        // While other messages are unanswered, this answer is about an older instance.
        if self.unanswered.is_empty() {
            self.before = None;
            if let Some(waiting) = self.waiting.take() {
                // The caller may have stopped waiting.
                let _ = waiting.send(Ok(()));
            }
            if self.permanent {
                self.disconnect();
            }
        }
    }

    fn disconnect(&mut self) {
        self.requests = None;
        self.stream.close();
    }

    /// Gives up the stream after an error.
    fn failed(&mut self, error: Error) {
        self.requests = None;
        let mut pause = self.stream.failed(&self.client.state().endpoints, &error);
        let is_taken = error.reason() == Some(Reason::InstanceExists);
        self.may_own_id &= !is_taken;
        if is_taken && self.confirmed.is_none() {
            self.wait_for_id(&error);
        } else if error.reason() == Some(Reason::LeaseNotFound) {
            self.lease_id = rand::random_range(1..=i64::MAX);
        } else if !is_temporary(&error) {
            self.refused(&error);
            pause = pause.max(if self.before.is_none() { PAUSE_AFTER_REFUSAL } else { Duration::ZERO });
            if let Some(before) = self.before.take() {
                self.instance = before;
                pause = Duration::ZERO;
            }
        }
        if is_taken && !self.permanent {
            pause = pause.min(PAUSE_MAX);
        }
        let lost = self.confirmed.is_some_and(|confirmed| confirmed.elapsed() >= self.ttl) && !self.permanent;
        // The lease outlasts the token, and the next stream has the new one.
        let has_new_token = error.reason() == Some(Reason::Unauthenticated) && is_temporary(&error);
        self.status.send_modify(|status| {
            status.last_error = Some(error);
            status.state = match status.state {
                RegistrationState::Registering => RegistrationState::Registering,
                _ if lost => RegistrationState::Lost,
                state if has_new_token => state,
                _ => RegistrationState::Interrupted,
            };
        });
        self.open_at = Some(Instant::now() + pause);
    }

    /// The id usually belongs to another worker, or to the previous run of the same program, whose lease will end.
    fn wait_for_id(&mut self, error: &Error) {
        if self.is_news(error) {
            tracing::warn!(%error, "waiting for the end of an earlier registration with the same id");
        }
        // An update takes effect when this registration takes over.
        if self.before.take().is_some()
            && let Some(updating) = self.waiting.take()
        {
            let _ = updating.send(Ok(()));
        }
    }

    /// Returns the refusal to the waiting caller, or logs it.
    fn refused(&mut self, error: &Error) {
        let is_returned = self.waiting.take().is_some_and(|waiting| waiting.send(Err(error.clone())).is_ok());
        if !is_returned && self.is_news(error) {
            tracing::warn!(%error, id = %self.instance.id, "the instance cannot be registered; trying again");
        }
    }

    fn is_news(&mut self, error: &Error) -> bool {
        let reason = error.reason().unwrap_or(Reason::Internal);
        self.logged.replace(reason) != Some(reason)
    }

    /// Waits for the missing answers, then closes the stream. Afterwards no message of the stream has any effect.
    async fn close(&mut self) {
        let patience = self.patience();
        let answered = async {
            while self.stream.is_open() && self.unanswered.pop_front().is_some() {
                match self.stream.next().await {
                    Ok(answer) => self.lease_id = answer.lease_id,
                    Err(error) => {
                        self.may_own_id &= error.reason() != Some(Reason::InstanceExists);
                        break;
                    }
                }
            }
        };
        // After a timeout, the stream is closed anyway.
        let _ = tokio::time::timeout(patience, answered).await;
        self.disconnect();
    }
}
