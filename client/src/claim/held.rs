//! A granted claim, which exists as long as its guard.
//!
//! Invariants:
//! - A lost claim stays lost.
//! - A claim counts as lost before its lease can have ended, and as soon as its key is seen to be deleted.
//! - After a lock was lost, the lease of its lock delay is never revoked: the delay must take effect.
//! - The lease of a lock delay is renewed with the session, so the delay counts from the end of the session.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_proto::{LeaseId, Revision, Token, v1};
use tokio::sync::SetOnce;

use super::{Claim, Released};
use crate::call::backoff;
use crate::client::Client;
use crate::error::{Error, ErrorKind, Lost, Result};
use crate::fenced_write::Fence;
use crate::lease::{LeaseGuard, LeaseState, revoke_later};
use crate::shutdown::{Hook, Shutdown, Step, Ticket};
use crate::tasks::{self, Task};
use crate::trace::Span;
use crate::txn::{Compare, Relation};
use crate::types::Header;

/// The longest pause between attempts to release a claim.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// How the program uses a hold.
pub(super) enum Usage {
    /// The program has the guard, so the client cannot know whether work runs.
    Bare,
    /// Work runs in a known scope.
    Work { _awaited: Option<Ticket> },
    /// The guard was released or dropped.
    Ended,
}

/// Says whether a claim is lost. A guard shares it with its fenced writes.
#[derive(Clone)]
pub(crate) struct HoldStatus {
    label: Arc<str>,
    lease: Arc<LeaseState>,
    /// Set when the key of the claim is deleted. The first reason counts.
    lost: Arc<SetOnce<Lost>>,
    pub(super) usage: Arc<Mutex<Usage>>,
    pub(super) shutdown: Arc<Shutdown>,
}

impl HoldStatus {
    /// Returns an error if the holder must stop its work.
    pub(crate) fn check(&self) -> Result<()> {
        self.check_held()?;
        if self.shutdown.signalled.initialized() { Err(self.lost_by(Lost::Closed)) } else { Ok(()) }
    }

    /// Returns an error if the claim is lost or its guard has ended. A client that closes still holds it for a while.
    pub(crate) fn check_held(&self) -> Result<()> {
        let ended = || matches!(*self.usage.lock(), Usage::Ended).then_some(Lost::Released);
        self.loss().or_else(ended).map_or(Ok(()), |reason| Err(self.lost_by(reason)))
    }

    /// The reason if the claim is lost, according to the cluster or to the clock.
    fn loss(&self) -> Option<Lost> {
        self.lost.get().copied().or_else(|| self.lease.lost())
    }

    /// Ends the hold of a client that closes. Returns whether the claim may be released.
    fn close(&self) -> bool {
        match *self.usage.lock() {
            Usage::Bare => self.loss().is_none() && self.lost.set(Lost::Closed).is_ok(),
            Usage::Work { .. } => {
                tracing::warn!(
                    hold = &*self.label,
                    "the client closes while work runs; the hold ends by its time to live"
                );
                self.lease.revoke_at_end(false);
                false
            }
            Usage::Ended => false,
        }
    }

    /// Records that a member no longer knows the claim.
    pub(crate) fn set_gone(&self) {
        let _ = self.lost.set(Lost::Gone);
    }

    pub(super) fn lost_by(&self, reason: Lost) -> Error {
        Error::HoldLost { name: self.label.to_string(), reason }
    }
}

/// A held lock or leadership. Dropping it releases the claim in the background.
pub(crate) struct Held {
    pub(crate) client: Client,
    pub(crate) claim: Claim,
    pub(crate) key: Bytes,
    pub(crate) token: Token,
    pub(crate) status: HoldStatus,
    /// The guard of the lease, if the lease belongs to this claim alone.
    own_session: Option<LeaseGuard>,
    delay: Option<LockDelay>,
    released: bool,
    pub(super) span: Span,
    _at_close: Hook,
}

/// The lease that keeps a lock taken after the end of its session.
#[derive(Clone)]
pub(super) struct LockDelay {
    lease: LeaseId,
    session: Arc<LeaseState>,
}

impl LockDelay {
    /// The lease, if a release has left it without a purpose. Guards that have joined one hold share its delay, and a
    /// release does not say whether it was the last. The lease then expires after the last guard.
    fn unused_lease(&self) -> Option<LeaseId> {
        (!self.session.has_reentrant_claims.load(Ordering::Acquire)).then_some(self.lease)
    }
}

impl Held {
    pub(super) fn new(
        client: &Client,
        mut claim: Claim,
        granted: v1::AcquireResponse,
        (lease, own_session): (Arc<LeaseState>, Option<LeaseGuard>),
    ) -> Self {
        let delay = LeaseId::new(granted.delay_lease_id).map(|id| LockDelay { lease: id, session: lease.clone() });
        // A reentrant claim has the delay of the hold that it joins.
        claim.delayed |= delay.is_some();
        let (key, token, header) = (granted.key, Token(granted.token), Header::from(granted.header));
        let lost = client.state().hold_watch.watch(client.state(), key.clone(), token, &header);
        if let Some(delay) = &delay {
            lease.add_delay(delay.lease, &lost);
        }
        let (usage, shutdown) = (Arc::new(Mutex::new(Usage::Bare)), client.state().shutdown.clone());
        let status = HoldStatus { label: claim.label().into(), lease, lost, usage, shutdown };
        let at_close = release_at_close(client.clone(), claim.clone(), status.clone(), delay.clone());
        Self {
            span: Span::begin("quorate.lock.hold", &claim.name, Some(token)),
            client: client.clone(),
            claim,
            key,
            token,
            status,
            own_session,
            delay,
            released: false,
            _at_close: at_close,
        }
    }

    /// Renews the lease of a lock delay once. During the wait, it may have been renewed less often than the session.
    pub(super) async fn renew_delay(&self) -> Result<()> {
        if let Some(delay) = &self.delay {
            self.client.lease_keep_alive(delay.lease).await?;
        }
        Ok(())
    }

    pub(crate) fn lease(&self) -> LeaseId {
        self.status.lease.id
    }

    pub(crate) fn check(&self) -> Result<()> {
        self.status.check()
    }

    pub(crate) fn write_fence(&self) -> Fence {
        Fence::of_guard(self.key.clone(), self.token, self.status.clone())
    }

    /// Completes when the claim is lost.
    pub(crate) async fn until_lost(&self) -> Lost {
        tokio::select! {
            biased;
            reason = self.status.lost.wait() => *reason,
            reason = self.status.lease.until_lost() => reason,
            () = self.status.shutdown.signalled.wait() => Lost::Closed,
        }
    }

    /// Records that a member no longer knows the claim, and returns the resulting error.
    pub(crate) fn gone(&self) -> Result<()> {
        self.status.set_gone();
        self.check()
    }

    /// The conditions that make a transaction depend on this claim.
    pub(crate) fn fence(&self, exclusive: bool) -> Vec<Compare> {
        let mut compares = vec![Compare::create_revision(self.key.clone(), Relation::Equal, Revision(self.token.0))];
        if exclusive {
            let queue = [&self.claim.name[..], b"/"].concat();
            let before = Revision(self.token.0 - 1);
            compares.push(Compare::create_revision(queue, Relation::Greater, before).for_prefix());
        }
        compares
    }

    /// Releases the claim. An error of kind [`ErrorKind::Reacquire`] means that it was lost earlier.
    pub(crate) async fn release(mut self) -> Result<()> {
        // After an error, `drop` releases the claim in the background.
        self.status.check_held()?;
        let _ticket = self.status.shutdown.begin_cleanup();
        *self.status.usage.lock() = Usage::Ended;
        let released = match &self.own_session {
            // Revoking the claim's own session also deletes its key. This is one write, and it has a write id.
            Some(own) if !self.claim.delayed => match self.span.around(self.client.lease_revoke(own.id())).await {
                Ok(0) => Released::Earlier,
                Ok(_) => Released::Now,
                Err(error) if error.kind() == ErrorKind::Reacquire => Released::Earlier,
                Err(error) => return Err(error),
            },
            _ => self.span.around(self.claim.release(&self.client, Some(self.token))).await?,
        };
        let lost = match released {
            Released::Now => None,
            Released::Earlier => Some(self.status.lost.get().copied().unwrap_or(Lost::Gone)),
            Released::NowOrEarlier => self.status.lease.lost(),
        };
        if released == Released::Now {
            end_delay(&self.client, self.delay.as_ref());
        }
        self.released = true;
        if let Some(revoked) = self.own_session.take().filter(|_| !self.claim.delayed) {
            revoked.leave();
        }
        lost.inspect(|_| self.span.fail()).map_or(Ok(()), |reason| Err(self.status.lost_by(reason)))
    }

    /// The session was already revoked, and the claim with it: nothing is left to release.
    pub(crate) fn ended(mut self) {
        self.released = true;
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        // Closing must not overtake the clean-up that starts here.
        let _ticket = self.status.shutdown.begin_cleanup();
        *self.status.usage.lock() = Usage::Ended;
        if !self.released && self.status.loss().is_some_and(|reason| reason != Lost::Closed) {
            self.span.fail();
        }
        // After a loss, a release would also end the lock delay.
        let stays_delayed = self.claim.delayed && self.status.loss().is_some();
        if !self.released && !stays_delayed {
            let lease = self.status.lease.clone();
            let over = async move {
                lease.until_lost().await;
            };
            release_later(&self.client, &self.claim, self.own_session.take(), self.delay.take(), over);
        }
    }
}

impl std::fmt::Debug for Held {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} with token {}", self.claim.label(), self.token)
    }
}

fn release_at_close(client: Client, claim: Claim, status: HoldStatus, delay: Option<LockDelay>) -> Hook {
    status.shutdown.clone().on(Step::Release, move || {
        // The next step revokes the claim's own session, which releases a claim without a delay.
        let needs_release = status.close() && (claim.lease_id != 0 || claim.delayed);
        async move {
            if needs_release
                && matches!(claim.release(&client, None).await, Ok(Released::Now))
                && let Some(delay) = delay.as_ref().and_then(LockDelay::unused_lease)
            {
                // Otherwise the lease expires.
                let _ = client.lease_revoke(delay).await;
            }
        }
    })
}

/// The lock was released normally, so no delay is needed.
fn end_delay(client: &Client, delay: Option<&LockDelay>) {
    if let Some(lease) = delay.and_then(LockDelay::unused_lease) {
        revoke_later(client.clone(), lease);
    }
}

/// Releases a claim in the background. If the cluster is unreachable, it tries again until the release succeeds or until
/// `over` completes. Then the session has ended, and the claim with it.
pub(super) fn release_later(
    client: &Client,
    claim: &Claim,
    own_session: Option<LeaseGuard>,
    delay: Option<LockDelay>,
    over: impl Future<Output = ()> + Send + 'static,
) {
    if own_session.is_some() && !claim.delayed {
        // Dropping the session revokes it, which releases the claim.
        return;
    }
    let (client, claim, state) = (client.clone(), claim.clone(), client.state());
    tasks::spawn_cleanup(state, Task::Release, async move {
        match release_until(&client, &claim, over).await {
            Ok(Released::Now) => end_delay(&client, delay.as_ref()),
            Ok(Released::Earlier | Released::NowOrEarlier) => {}
            Err(error) => {
                tracing::debug!(claim = %claim.label(), %error, "the claim was not released; it ends with its session");
            }
        }
        drop(own_session);
    });
}

/// Tries to release the claim at least once, and then until `over` completes.
async fn release_until(client: &Client, claim: &Claim, over: impl Future<Output = ()>) -> Result<Released> {
    let (mut over, mut failures) = (std::pin::pin!(over), 0);
    loop {
        let error = match claim.release(client, None).await {
            Err(error) if matches!(error.kind(), ErrorKind::Retry | ErrorKind::RetrySameId) => error,
            done => return done,
        };
        failures += 1;
        let pause = error.retry_after().unwrap_or_else(|| backoff(failures, PAUSE_MAX));
        tokio::select! {
            biased;
            () = &mut over => return Err(error),
            () = tokio::time::sleep(pause) => {}
        }
    }
}
