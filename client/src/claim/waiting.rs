//! Waits until a claim is granted, at any member.
//!
//! Invariants:
//! - A wait ends by the grant, the loss of the session, a refusal, a TLS fault at all endpoints, the caller's limit, or
//!   the closing of the client. No timeout of an attempt ends it.
//! - A grant that arrives after the session was lost is an error.
//! - If an attempt may have left a claim, dropping the wait releases that claim in the background.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, OptionFuture};
use quorate_proto::{LeaseId, v1};
use tokio::time::Instant;

use super::held::{Held, release_later};
use super::{Claim, Session};
use crate::call::{ATTEMPT_PART, TIMED_OUT, backoff};
use crate::client::Client;
use crate::endpoints::Endpoint;
use crate::error::{Error, Happened, Reason, Result};
use crate::lease::BootInstant;
use crate::trace::{self, Span};

/// The longest pause between attempts.
const PAUSE_MAX: Duration = Duration::from_millis(250);
/// A member's answer to a limited wait may arrive this much later than the limit.
const ANSWER_SLACK: Duration = Duration::from_secs(1);

/// How long a caller wants to wait for a claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WaitLimit {
    /// The caller does not wait in the queue.
    Zero,
    /// The caller waits for at most this time.
    For(Duration),
    /// The caller waits until the claim is granted.
    Unlimited,
}

/// A request for a claim.
pub(crate) trait ClaimRequest: Clone + Send + Sync + 'static {
    /// Sends one attempt to a member, with the rest of the waiting time.
    fn send(self, limit: WaitLimit, endpoint: Arc<Endpoint>) -> BoxFuture<'static, Result<v1::AcquireResponse>>;
}

/// Waits until the claim is granted.
pub(crate) async fn wait(
    client: &Client,
    session: Session,
    claim: Claim,
    request: impl ClaimRequest,
    limit: WaitLimit,
) -> Result<Held> {
    client.state().check_usable()?;
    // Closing waits until the claim has left the queue.
    let _ticket = client.state().shutdown.begin_cleanup();
    let (since, asked) = (Instant::now(), BootInstant::now());
    let span = Span::begin("quorate.lock.wait", &claim.name, None);
    let mut waiting =
        Waiting { client, claim, session, limit, since, asked, may_exist: false, failures: 0, refused_at: None };
    let span = &span;
    let attempts = async move {
        loop {
            let endpoint = client.state().endpoints.pick();
            let sent = Instant::now();
            match span.around(waiting.attempt(&endpoint, request.clone())).await {
                Ok(answer) => {
                    client.state().endpoints.succeeded(&endpoint);
                    return waiting.granted(answer, &endpoint).await;
                }
                Err(error) => {
                    client.state().endpoints.failed(&endpoint, &error);
                    waiting.failed(error, endpoint.login.has_changed_since(sent)).await?;
                }
            }
        }
    };
    client.state().shutdown.while_open(Box::pin(attempts)).await.flatten().inspect_err(|_| span.fail())
}

struct Waiting<'a> {
    client: &'a Client,
    claim: Claim,
    session: Session,
    limit: WaitLimit,
    since: Instant,
    /// The same moment as `since`, on the clock of leases.
    asked: BootInstant,
    /// An attempt may have created the claim at the cluster.
    may_exist: bool,
    failures: u32,
    /// When a member last refused the credentials.
    refused_at: Option<Instant>,
}

impl Waiting<'_> {
    fn deadline(&self) -> Option<Instant> {
        match self.limit {
            WaitLimit::Zero => Some(self.since + self.client.state().config.deadline),
            WaitLimit::For(limit) => self.since.checked_add(limit.saturating_add(ANSWER_SLACK)),
            WaitLimit::Unlimited => None,
        }
    }

    fn limit_left(&self) -> WaitLimit {
        match self.limit {
            // A member takes 0 as no limit.
            WaitLimit::For(limit) => {
                WaitLimit::For(limit.saturating_sub(self.since.elapsed()).max(Duration::from_millis(1)))
            }
            other => other,
        }
    }

    async fn attempt(&mut self, endpoint: &Arc<Endpoint>, request: impl ClaimRequest) -> Result<v1::AcquireResponse> {
        self.session.check()?;
        let traced = trace::with_parent(None).map(|header| Arc::new(endpoint.with_metadata(&header)));
        let answer = request.send(self.limit_left(), traced.unwrap_or_else(|| endpoint.clone()));
        let ambiguous = std::mem::replace(&mut self.may_exist, true);
        let until = OptionFuture::from(self.attempt_deadline().map(tokio::time::sleep_until));
        let answer = tokio::select! {
            biased;
            lost = self.session.until_lost() => return Err(lost),
            answer = answer => answer,
            Some(()) = until => Err(Error::unreachable(&endpoint.address, TIMED_OUT, Happened::Unknown)),
        };
        self.may_exist = match &answer {
            Ok(_) => true,
            Err(error) => ambiguous || error.happened() != Happened::No,
        };
        answer
    }

    fn attempt_deadline(&self) -> Option<Instant> {
        let shared = self.client.state();
        if self.limit == WaitLimit::Zero && !shared.endpoints.is_single() {
            let part = Instant::now() + shared.config.deadline.mul_f64(ATTEMPT_PART);
            return Some(self.deadline().map_or(part, |deadline| deadline.min(part)));
        }
        self.deadline()
    }

    /// Pauses before the next attempt, or returns the final error.
    async fn failed(&mut self, error: Error, has_new_token: bool) -> Result<()> {
        // The member has checked the credentials when the wait began. They may count only now, or have been replaced.
        let deadline = self.client.state().config.deadline;
        let may_be_accepted = error.reason() == Some(Reason::Unauthenticated)
            && (has_new_token || self.refused_at.replace(Instant::now()).is_none_or(|at| at.elapsed() > deadline));
        if !error.is_temporary() && !may_be_accepted || self.client.state().endpoints.is_final(&error) {
            return Err(error);
        }
        tracing::debug!(claim = %self.claim.label(), %error, "the wait continues at another member");
        // A member keeps the place in the queue only for a moment, so the first retry does not pause.
        let pause = match (error.retry_after(), self.failures) {
            (Some(asked), _) => asked,
            (None, 0) => Duration::ZERO,
            (None, failures) => backoff(failures, PAUSE_MAX),
        };
        self.failures = self.failures.saturating_add(1);
        let now = Instant::now();
        if self.deadline().is_some_and(|deadline| deadline.saturating_duration_since(now) <= pause) {
            let after = self.since.elapsed();
            // Dropping the wait releases a claim that an attempt may have left.
            return Err(Error::Deadline { after, happened: Happened::No, write_id: None, last: Some(Box::new(error)) });
        }
        tokio::time::sleep(pause).await;
        Ok(())
    }

    async fn granted(&mut self, answer: v1::AcquireResponse, endpoint: &Endpoint) -> Result<Held> {
        let lease = LeaseId::new(answer.lease_id).filter(|_| !answer.key.is_empty() && answer.token > 0);
        let incomplete = || Error::protocol(&endpoint.address, "a grant without a key, a token or a lease");
        let lease = lease.ok_or_else(incomplete)?;
        let session = self.session.begin(self.client, lease, self.asked).await?;
        self.may_exist = false;
        let held = Held::new(self.client, self.claim.clone(), answer, session);
        // This comes after the renewal of the session, so that the whole delay follows its end.
        held.renew_delay().await?;
        held.check()?;
        Ok(held)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        if self.may_exist {
            release_later(self.client, &self.claim, None, None, self.session.over());
        }
    }
}
