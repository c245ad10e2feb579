//! Leader elections. An election is a lock: its holder is the leader, and each contender has a value of its own.
//!
//! Invariants:
//! - The terms of the leaders of one election only grow.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use quorate_proto::{LeaseId, Token, v1};
use tokio::time::Instant;

use crate::call::{CallOptions, backoff};
use crate::claim::{self, AtLoss, Claim, ClaimRequest, Kind, Session, WaitLimit};
use crate::client::Client;
use crate::endpoints::Endpoint;
use crate::error::{Error, ErrorKind, Reason, Result};
use crate::job::{EndWarning, Retries};
use crate::lease::LeaseGuard;
use crate::lock::LockMode;
use crate::secrecy;
use crate::types::{IntoBytes, milliseconds};

mod leadership;
mod observe;

pub use leadership::Leadership;
pub use observe::Leaders;

/// The range of the pause after a failure has ended a leader's work.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// A term of this length ends a series of failures, so the next one is logged again.
const STABLE_TERM: Duration = Duration::from_secs(30);

/// An election; made by [`Client::election`].
///
/// [`campaign`](Self::campaign) fails with [`Reason::LockBusy`] when the limit set by
/// [`wait`](Self::wait) has passed: try again later. For other errors, see [`ErrorKind`].
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// use std::time::Duration;
/// let election = client.election("services/billing").ttl(Duration::from_secs(5));
/// let leadership = election.campaign("host-7:8080").await?;
/// println!("leading in term {}", leadership.term());
/// leadership.resign().await?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Election {
    client: Client,
    name: Bytes,
    session: Session,
    wait: Option<Duration>,
    at_loss: AtLoss,
}

impl Client {
    /// Prepares the election with this name. A name is any bytes. Names do not nest, like those of locks.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// let leader = client.election("services/billing").leader().await?;
    /// # Ok(()) }
    /// ```
    pub fn election(&self, name: impl IntoBytes) -> Election {
        let (client, name) = (self.clone(), name.into_bytes());
        Election { client, name, session: Session::default(), wait: None, at_loss: AtLoss::Drop }
    }
}

impl Election {
    /// Campaigns with a session for this candidacy alone, with this time to live (500 ms to 10 years; default 10 s).
    /// The session ends with the leadership. If the leader dies or loses its connection, the next candidate leads after
    /// this time.
    #[must_use]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.session = Session::Own(ttl);
        self
    }

    /// Campaigns with an existing session, which may also own other keys.
    #[must_use]
    pub fn session(mut self, session: &LeaseGuard) -> Self {
        self.session = Session::shared(session);
        self
    }

    /// Campaigns for at most this long. After that, [`campaign`](Self::campaign) fails with
    /// [`Reason::LockBusy`].
    #[must_use]
    pub fn wait(mut self, limit: Duration) -> Self {
        self.wait = Some(limit);
        self
    }

    /// Lets the work of [`lead`](Self::lead) end by itself after a loss: see [`Lock::cooperative`](crate::Lock::cooperative).
    #[must_use]
    pub fn cooperative(mut self) -> Self {
        self.at_loss = AtLoss::Await;
        self
    }

    /// Runs `work` whenever this candidate leads, until the work returns `Ok`. Then it resigns, logs a warning and returns
    /// the value. After an error of the work, it resigns, logs the error, and campaigns again after a short pause. At a loss
    /// it drops the work, and campaigns again. A result that comes after the loss does not count.
    ///
    /// It outlasts outages and refused credentials. It fails after a wrong request, the limit of [`wait`](Self::wait) or the
    /// loss of a shared session, and with [`Error::Closed`] when the client closes. To end it with an error of your own,
    /// return that error inside `Ok`.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// let migrate = async |leadership: &quorate::Leadership| leadership.put("/schema", "7").await;
    /// client.election("migration").lead("host-7", migrate).await?;
    /// # Ok(()) }
    /// ```
    pub async fn lead<T, E: Display>(
        &self,
        value: impl IntoBytes,
        mut work: impl AsyncFnMut(&Leadership) -> Result<T, E>,
    ) -> Result<T> {
        let value = value.into_bytes();
        let name = String::from_utf8_lossy(&self.name);
        let end = EndWarning { client: &self.client, subject: format!("the candidacy for {name}") };
        let (mut retries, mut failures) = (Retries::default(), 0_u32);
        loop {
            let pause = match self.campaign(value.clone()).await {
                Ok(leadership) => {
                    retries = Retries::default();
                    let began = Instant::now();
                    let done = self.run_term(leadership, &mut work).await;
                    if began.elapsed() >= STABLE_TERM {
                        failures = 0;
                    }
                    match done {
                        Err(_) if self.client.state().shutdown.is_closing() => Duration::ZERO,
                        Err(lost) => retries.failed(&name, &lost),
                        Ok(Ok(done)) => {
                            end.log(&"its work has ended");
                            return Ok(done);
                        }
                        Ok(Err(cause)) => {
                            if failures == 0 {
                                tracing::warn!(%name, cause, "an error has ended the work; campaigning again");
                            }
                            failures = failures.saturating_add(1);
                            PAUSE_MIN + backoff(failures, PAUSE_MAX)
                        }
                    }
                }
                Err(error) if self.is_final(&error) => {
                    end.log(&error);
                    return Err(error);
                }
                Err(_) if self.client.state().shutdown.is_closing() => Duration::ZERO,
                Err(error) => retries.failed(&name, &error),
            };
            self.client.state().shutdown.while_open(tokio::time::sleep(pause)).await?;
        }
    }

    /// Runs the work once, and resigns. The outer error is a loss. The inner one is the text of the work's error.
    async fn run_term<T, E: Display>(
        &self,
        leadership: Leadership,
        work: &mut impl AsyncFnMut(&Leadership) -> Result<T, E>,
    ) -> Result<Result<T, String>> {
        let running = Box::pin(work(&leadership));
        let done = leadership.held.run(true, self.at_loss, running).await?.map_err(|error| secrecy::describe(&error));
        // A work that was signalled may have returned early.
        leadership.check()?;
        // The work was not signalled, so its result counts even if the resignation finds a loss.
        let _ = leadership.held.finish().await;
        Ok(done)
    }

    /// Whether a further campaign is of no use. Operators can correct credentials, rights and certificates meanwhile.
    fn is_final(&self, error: &Error) -> bool {
        match error.kind() {
            ErrorKind::FixRequest => {
                !matches!(error.reason(), Some(Reason::Unauthenticated | Reason::PermissionDenied))
            }
            ErrorKind::Reacquire => self.session.check().is_err(),
            ErrorKind::Retry | ErrorKind::RetrySameId => self.wait.is_some(),
            ErrorKind::GiveUp => matches!(error, Error::Closed),
        }
    }

    /// Waits until this candidate leads. Other clients can read the `value`, which usually names the candidate.
    ///
    /// Waiting has no deadline unless [`wait`](Self::wait) sets one. Dropping this future withdraws the candidacy.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// let leadership = client.election("services/billing").campaign("host-7:8080").await?;
    /// # Ok(()) }
    /// ```
    pub async fn campaign(&self, value: impl IntoBytes) -> Result<Leadership> {
        let limit = self.wait.map_or(WaitLimit::Unlimited, |limit| WaitLimit::For(limit.max(Duration::from_millis(1))));
        let (lease_id, ttl_ms) = self.session.wire();
        let claim = Claim::new(Kind::Election, self.name.clone(), lease_id);
        claim::refuse_nested(&self.client, &claim, LockMode::Exclusive, false)?;
        let request = v1::CampaignRequest {
            name: claim.name.clone(),
            lease_id,
            ttl_ms,
            campaign_id: claim.id,
            value: value.into_bytes(),
            wait_ms: 0,
        };
        let held = claim::wait(&self.client, self.session.clone(), claim, request, limit).await?;
        Ok(Leadership { held })
    }

    /// Reads who leads now; `None` when there is no leader.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// if let Some(leader) = client.election("services/billing").leader().await? {
    ///     println!("{} leads in term {}", leader.value_text(), leader.term);
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn leader(&self) -> Result<Option<Leader>> {
        let request = v1::LeaderRequest { name: self.name.clone(), read: None };
        let answer = self.client.run(request, CallOptions::default()).await?;
        Ok(answer.leader.map(Into::into))
    }

    /// Follows the leadership: the stream starts with the current leader and then delivers each change of the leader or
    /// its value. It continues at another member when one fails.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// use futures::TryStreamExt as _;
    /// let mut leaders = client.election("services/billing").observe();
    /// while let Some(now) = leaders.try_next().await? {
    ///     match now {
    ///         Some(leader) => println!("{} leads", leader.value_text()),
    ///         None => println!("there is no leader"),
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    pub fn observe(&self) -> Leaders {
        Leaders::new(self.client.clone(), self.name.clone())
    }
}

impl std::fmt::Debug for Election {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Election").field("name", &self.name).field("wait", &self.wait).finish_non_exhaustive()
    }
}

/// The leader of an election.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leader {
    /// The contender key, which exists while this candidate leads.
    pub key: Bytes,
    /// The lease of the leader's session.
    pub lease: Option<LeaseId>,
    /// The term: a fencing token that is larger than that of every earlier leader.
    pub term: Token,
    /// The value that the leader gave with [`Election::campaign`] or [`Leadership::proclaim`].
    pub value: Bytes,
}

impl Leader {
    /// The value as text. Bytes that are not UTF-8 are replaced.
    pub fn value_text(&self) -> std::borrow::Cow<'_, str> {
        String::from_utf8_lossy(&self.value)
    }
}

impl From<v1::Leader> for Leader {
    fn from(leader: v1::Leader) -> Self {
        let v1::Leader { key, lease_id, term, value } = leader;
        Self { key, lease: LeaseId::new(lease_id), term: Token(term), value }
    }
}

impl ClaimRequest for v1::CampaignRequest {
    fn send(mut self, limit: WaitLimit, endpoint: Arc<Endpoint>) -> BoxFuture<'static, Result<v1::AcquireResponse>> {
        Box::pin(async move {
            self.wait_ms = match limit {
                WaitLimit::Zero => 1,
                WaitLimit::For(left) => milliseconds(left),
                WaitLimit::Unlimited => 0,
            };
            let answer =
                endpoint.election().campaign(self).await.map_err(|status| endpoint.error(&status))?.into_inner();
            let v1::CampaignResponse { header, key, term, lease_id } = answer;
            Ok(v1::AcquireResponse { header, key, token: term, lease_id, delay_lease_id: 0 })
        })
    }
}

#[cfg(test)]
mod tests;
