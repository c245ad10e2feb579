//! The attempts of one call: at one instance, and at others while that is safe.
//!
//! Invariants:
//! - A request that an instance may have executed is repeated only if it is idempotent, within the retry budget, and
//!   before the caller got the first message.
//! - A request that was never sent may go to each other instance in turn, because nothing has happened yet.

use std::sync::Arc;
use std::time::Duration;

use http::{HeaderValue, Request, Response, request};
use tokio::time::Instant;
use tonic::Status;
use tonic::body::Body;
use tower::ServiceExt as _;

use super::Transport;
use super::answer::ResponseBody;
use super::backend::{Backend, Ticket};
use super::breaker::Failure;
use super::pool::Pool;
use super::replay::ReplayBody;
use super::verdict::{self, Verdict};

pub(super) struct Attempts<S> {
    pub(super) pool: Arc<Pool<S>>,
    parts: request::Parts,
    pub(super) replay: ReplayBody,
    /// Another attempt may replace a failure before the first message.
    pub(super) idempotent: bool,
    /// The caller's deadline.
    pub(super) deadline: Option<Instant>,
    /// The instances that failed during this call.
    pub(super) tried: Vec<Arc<Backend<S>>>,
    /// The number of attempts that an instance may have executed.
    pub(super) sent: u32,
}

impl<S> Attempts<S> {
    pub(super) fn new(pool: Arc<Pool<S>>, request: Request<Body>, idempotent: bool) -> Self {
        let (parts, body) = request.into_parts();
        let deadline = verdict::timeout_in(&parts.headers).map(|timeout| Instant::now() + timeout);
        let replay = ReplayBody::new(body, pool.policy.replay_bytes_max);
        Self { pool, parts, replay, idempotent, deadline, tried: Vec::new(), sent: 0 }
    }

    /// Makes attempts until one is answered or no other is allowed.
    pub(super) async fn run(mut self) -> Result<Response<Body>, Status>
    where
        S: Transport,
    {
        let mut last = None;
        loop {
            let Some(body) = self.replay.body() else {
                return Err(Status::unavailable("the request is too long to be sent a second time"));
            };
            let Some(ticket) = self.pool.pick(&self.tried, Instant::now()) else {
                return Err(last.unwrap_or_else(|| self.no_instance()));
            };
            let request = self.request(body);
            let answered = match ticket.backend.transport.clone().ready().await {
                Ok(transport) => transport.call(request).await,
                Err(error) => Err(error),
            };
            let (outcome, verdict) = match answered {
                Ok(response) => {
                    ticket.answered(Instant::now());
                    match (verdict::code_in(response.headers()), verdict::code_of_http(response.status())) {
                        // An answer without a body has its status in the headers.
                        (Some(code), _) => (Ok(response), verdict::of_code(code)),
                        (None, Some(code)) => {
                            let text = format!("the answer is not gRPC, its status is {}", response.status());
                            (Err(Status::new(code, text)), verdict::of_code(code))
                        }
                        (None, None) => {
                            return Ok(response.map(|body| Body::new(ResponseBody::new(body, ticket, self))));
                        }
                    }
                }
                Err(error) => {
                    let error: Box<dyn std::error::Error + Send + Sync> = error.into();
                    let verdict = verdict::of_error(&*error);
                    (Err(Status::from_error(error)), verdict)
                }
            };
            if !self.again(ticket, verdict).await {
                return outcome;
            }
            last = outcome.err().or(last);
        }
    }

    /// Records the outcome of an attempt. Returns whether to try again, after the necessary pause.
    pub(super) async fn again(&mut self, mut ticket: Ticket<S>, verdict: Verdict) -> bool {
        let now = Instant::now();
        let backend = ticket.backend.clone();
        match verdict {
            Verdict::Served => {
                ticket.succeeded(now);
                self.pool.budget.deposit();
                return false;
            }
            Verdict::NeverSent(how) => ticket.failed(how, now),
            Verdict::Failed | Verdict::FailedForGood => {
                ticket.failed(Failure::Failed, now);
                self.sent += 1;
            }
        }
        drop(ticket);
        self.tried.push(backend);
        let allowed = match verdict {
            Verdict::NeverSent(_) => self.tried.len() < 2 || self.pool.has_other_than(&self.tried),
            Verdict::Failed => {
                self.idempotent && self.sent < self.pool.policy.attempts && self.pool.budget.withdraw(now)
            }
            Verdict::Served | Verdict::FailedForGood => false,
        };
        if !allowed || !self.replay.is_whole() {
            return false;
        }
        let pause = self.pause();
        if self.deadline.is_some_and(|deadline| Instant::now() + pause >= deadline) {
            return false;
        }
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
        true
    }

    /// The second attempt goes to another instance, so it does not pause.
    fn pause(&self) -> Duration {
        let policy = &self.pool.policy;
        match self.sent {
            0 | 1 => Duration::ZERO,
            sent => policy
                .backoff_min
                .saturating_mul(1 << (sent - 1).min(16))
                .min(policy.backoff_max)
                .mul_f64(rand::random_range(0.0..1.0)),
        }
    }

    pub(super) fn request(&self, body: Body) -> Request<Body> {
        let mut parts = self.parts.clone();
        if let Some(deadline) = self.deadline {
            let left = deadline.saturating_duration_since(Instant::now());
            if let Ok(text) = HeaderValue::from_str(&verdict::timeout_text(left)) {
                parts.headers.insert("grpc-timeout", text);
            }
        }
        Request::from_parts(parts, body)
    }

    fn no_instance(&self) -> Status {
        let service = self.pool.service();
        if service.is_empty() {
            return Status::unavailable("the breaker is open after repeated failures; try again later");
        }
        Status::unavailable(format!("no instance of {service} is known; check that one is registered and healthy"))
    }
}
