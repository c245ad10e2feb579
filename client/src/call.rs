//! Runs one call: chooses an endpoint, sends the request, and decides whether and when to retry.
//!
//! Invariants:
//! - After an unknown outcome, a write is repeated only under its own request id. A write without an id is repeated
//!   only if it is idempotent, or after a refusal that says that nothing happened.
//! - A call ends by its deadline, whatever the endpoints do. Only a [`Loading`] read goes on while bytes arrive.
//! - Dropping the future of a call stops its retries. A request that was already sent may still be applied.

use std::sync::Arc;
use std::time::Duration;

use http::HeaderMap;
use quorate_proto::v1;
use tokio::time::Instant;

use crate::client::{Client, ClientState};
use crate::config::bounded;
use crate::endpoints::Endpoint;
use crate::error::{Error, Happened, Reason, Result};
use crate::trace;
use crate::write_id::WriteId;

mod requests;

pub(crate) use requests::{Call, Loading, Safety, timed};

/// Retries wait a random time below this, which doubles with each attempt (full jitter), …
const BACKOFF_MIN: Duration = Duration::from_millis(10);
/// … up to this. It is short because a cluster that has lost its leader elects another within half a second.
const BACKOFF_MAX: Duration = Duration::from_millis(250);
/// One attempt may take this part of the call's time.
pub(crate) const ATTEMPT_PART: f64 = 0.4;
/// No attempt starts with less time than this, or than a tenth of the call's time. Members refuse that long before a
/// deadline. A later attempt would be cut off, and leave the outcome unknown.
const LAST_ATTEMPT_MIN: Duration = Duration::from_millis(50);
/// A transfer that breaks gets a new deadline this often. A link that always breaks must end the call.
const TRANSFERS_MAX: u32 = 4;

/// The message of an attempt without an answer.
pub(crate) const TIMED_OUT: &str = "the attempt timed out";

/// The options that the builders of all calls can set.
#[derive(Debug, Clone, Default)]
pub(crate) struct CallOptions {
    pub(crate) deadline: Option<Duration>,
    pub(crate) write_id: Option<WriteId>,
}

impl Client {
    /// Runs a call with all its retries.
    pub(crate) async fn run<C: Call>(&self, call: C, options: CallOptions) -> Result<C::Answer> {
        match &self.state().config.fences {
            // Boxed, so that the futures of other calls do not grow.
            Some(source) if call.writes_keys() => Box::pin(self.run_while_held(call, options, source)).await,
            _ => self.run_with(call, options, self.state().config.metadata.clone()).await,
        }
    }

    /// The same, with further metadata in each attempt.
    pub(crate) async fn run_with<C: Call>(
        &self,
        call: C,
        options: CallOptions,
        metadata: Option<Arc<HeaderMap>>,
    ) -> Result<C::Answer> {
        let shared = self.state();
        shared.check_usable()?;
        let safety = call.safety();
        if let Some(id) = &options.write_id {
            if safety != Safety::Id {
                return Err(Error::invalid("this call writes nothing and takes no write id; leave it out"));
            }
            if !id.is_of(&shared.ids) {
                return Err(Error::invalid("the write id belongs to another client; use the client that it came from"));
            }
        }
        let after = options.deadline.map_or(shared.config.deadline, bounded);
        let mut run = Run {
            shared,
            safety,
            metadata: trace::with_parent(metadata),
            after,
            deadline: Instant::now() + after,
            // A given id was already sent in an earlier call.
            ambiguous: options.write_id.is_some(),
            id: options.write_id,
            attempts: 0,
            last: None,
        };
        loop {
            let endpoint = shared.endpoints.pick();
            match run.attempt(&endpoint, call.clone()).await {
                Ok(answer) => {
                    shared.endpoints.succeeded(&endpoint);
                    if let Some(id) = &run.id {
                        // A write needs a quorum.
                        shared.endpoints.outage.end();
                        shared.ids.saw_answer_to(id, C::log_index(&answer));
                    }
                    shared.ids.saw_log_index(C::log_index(&answer));
                    shared.saw_cluster(C::cluster_id(&answer));
                    if call.needs_leader() {
                        shared.count_call();
                    }
                    return Ok(answer);
                }
                Err(error) => {
                    shared.endpoints.failed(&endpoint, &error);
                    run.failed(error).await?;
                }
            }
        }
    }
}

/// A call and its attempts so far.
struct Run<'a> {
    shared: &'a Arc<ClientState>,
    safety: Safety,
    metadata: Option<Arc<HeaderMap>>,
    after: Duration,
    deadline: Instant,
    id: Option<WriteId>,
    /// An attempt was sent whose outcome is unknown.
    ambiguous: bool,
    attempts: u32,
    last: Option<Error>,
}

impl Run<'_> {
    async fn attempt<C: Call>(&mut self, endpoint: &Arc<Endpoint>, mut call: C) -> Result<C::Answer> {
        let (mut until, mut told) = self.attempt_deadlines();
        if self.safety == Safety::Id {
            let id = match &self.id {
                Some(id) => id.clone(),
                None => self.new_write_id(endpoint, until).await?,
            };
            if let Some(slot) = call.id_slot() {
                *slot = Some(id.wire());
            }
            self.id = Some(id);
        }
        if call.is_loading() {
            return self.load(endpoint, call, until, told).await;
        }
        if call.is_large() {
            // On a thin link, a repetition would only compete with the first attempt. So a linearizable read shows that
            // this member has a quorum, and the write gets all the time. Pings still find a member that falls silent.
            match self.send(endpoint, v1::MemberListRequest::default(), until, told).await {
                Err(error) if error.is_temporary() => return Err(error.with_outcome(Happened::No, None)),
                _ => (until, told) = (self.deadline, self.deadline),
            }
        }
        self.send(endpoint, call, until, told).await
    }

    async fn send<C: Call>(&self, to: &Arc<Endpoint>, call: C, until: Instant, told: Instant) -> Result<C::Answer> {
        let sent = match &self.metadata {
            // A request in a batch has no metadata of its own.
            Some(metadata) => call.send(Arc::new(to.with_metadata(metadata)), told, false),
            None => call.send(to.clone(), told, self.shared.config.batching),
        };
        let answered = tokio::time::timeout_at(until, sent).await;
        answered.unwrap_or_else(|_| Err(Error::unreachable(&to.address, TIMED_OUT, Happened::Unknown)))
    }

    /// Sends a read whose answer may take longer than the deadline. A batch would make other calls wait for it.
    async fn load<C: Call>(&mut self, to: &Arc<Endpoint>, call: C, until: Instant, told: Instant) -> Result<C::Answer> {
        let received = &self.shared.config.received;
        let (before, period) = (received.bytes(), until.saturating_duration_since(Instant::now()));
        let answered = received.timeout(period, call.send(to.clone(), told, false)).await;
        if received.has_grown(before) && self.attempts < TRANSFERS_MAX {
            self.deadline = Instant::now() + self.after;
        }
        answered.unwrap_or_else(|| Err(Error::unreachable(&to.address, TIMED_OUT, Happened::No)))
    }

    /// Creates a write id, after refreshing the log index if it is stale.
    async fn new_write_id(&self, endpoint: &Endpoint, until: Instant) -> Result<WriteId> {
        let ids = &self.shared.ids;
        if ids.is_stale() {
            match tokio::time::timeout_at(until, ids.refresh(endpoint)).await {
                Ok(refreshed) => refreshed?,
                Err(_) => return Err(Error::unreachable(&endpoint.address, TIMED_OUT, Happened::No)),
            }
        }
        Ok(ids.next())
    }

    /// When the client gives up the attempt, and the deadline that it tells the member.
    fn attempt_deadlines(&self) -> (Instant, Instant) {
        let within = self.after.mul_f64(ATTEMPT_PART).max(self.shared.endpoints.patience());
        let part = self.deadline.min(Instant::now() + within);
        match self.safety {
            // Without an id, a call is not repeated after silence, so the first attempt gets all the time.
            Safety::Once => (self.deadline, self.deadline),
            // The address may lead to other members too. The member's own refusal leaves the outcome certain.
            _ if self.shared.endpoints.is_single() => (self.deadline, part),
            _ => (part, self.deadline),
        }
    }

    /// Waits for the next attempt, or returns the final error.
    async fn failed(&mut self, error: Error) -> Result<()> {
        self.ambiguous |= error.happened() == Happened::Unknown;
        let error = self.with_outcome(error);
        let sent_twice_is_safe = match self.safety {
            Safety::Read | Safety::Id | Safety::Same => true,
            Safety::Once => error.happened() == Happened::No,
        };
        if !error.is_temporary() || !sent_twice_is_safe || self.shared.endpoints.is_final(&error) {
            return Err(error);
        }
        tracing::debug!(attempt = self.attempts, %error, "the call is retried");
        let left = self.deadline.saturating_duration_since(Instant::now());
        let pause = match error.retry_after() {
            Some(asked) if asked >= left => return Err(error),
            Some(asked) => asked.mul_f64(rand::random_range(1.0..1.25)),
            None => backoff(self.attempts, BACKOFF_MAX),
        };
        self.attempts = self.attempts.saturating_add(1);
        // An attempt that the deadline has cut off says less than the refusal before it.
        if !left.is_zero() || error.reason().is_some() || self.last.is_none() {
            self.last = Some(error);
        }
        let has_time = pause + (self.after / 10).min(LAST_ATTEMPT_MIN) < left;
        tokio::time::sleep(if has_time { pause } else { left }).await;
        if Instant::now() < self.deadline {
            return Ok(());
        }
        let last = self.last.take().map(Box::new);
        Err(self.with_outcome(Error::Deadline { after: self.after, happened: Happened::No, write_id: None, last }))
    }

    /// Converts the error of one attempt into the error of the whole call.
    fn with_outcome(&self, error: Error) -> Error {
        // Whether the refusal leaves open what an earlier attempt did.
        let says_nothing = match error.reason() {
            Some(Reason::RequestExpired | Reason::Unauthenticated) => true,
            Some(Reason::InvalidArgument) => false,
            // Without a write id, the member decides anew, and the state may have changed since.
            _ => self.safety == Safety::Same,
        };
        let decided = !error.is_temporary() && !matches!(error, Error::Deadline { .. }) && !says_nothing;
        let happened = match self.safety {
            Safety::Read => Happened::No,
            Safety::Id | Safety::Same | Safety::Once if self.ambiguous && !decided => Happened::Unknown,
            Safety::Id | Safety::Same | Safety::Once => error.happened(),
        };
        error.with_outcome(happened, self.id.as_ref())
    }
}

/// A random time below an exponentially growing limit.
pub(crate) fn backoff(attempts: u32, max: Duration) -> Duration {
    BACKOFF_MIN.saturating_mul(1 << attempts.min(16)).min(max).mul_f64(rand::random_range(0.0..1.0))
}

#[cfg(test)]
mod tests;
