//! A guard that keeps its lease alive.
//!
//! Invariants:
//! - A guard that has reported the loss of its lease never takes it back.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_proto::LeaseId;
use tokio::sync::SetOnce;

use super::clock::{BootInstant, alive_until};
use crate::client::Client;
use crate::error::{Error, Lost, Result};
use crate::shutdown::{Hook, Step};

/// The longest sleep between looks at the clock. Timers stop while the machine sleeps, but the lease runs on.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// The state of one lease, shared by its guard and the keeper.
pub(crate) struct LeaseState {
    pub(crate) id: LeaseId,
    until: Mutex<(Duration, BootInstant)>,
    /// The cluster keeps the lease for this much longer than the guard counts on.
    grace: Duration,
    /// The leases of the lock delays that count from the end of this session.
    delays: Mutex<Vec<DelayLease>>,
    /// A reentrant lock was requested with this session, so a hold may outlast the release of one guard.
    pub(crate) has_reentrant_claims: AtomicBool,
    /// The reason of a loss by the clock: why no keep-alive was confirmed.
    pub(super) unconfirmed: Mutex<Lost>,
    /// The first reason counts.
    pub(super) lost: SetOnce<Lost>,
    /// The lease is still to be revoked, when its guard is dropped or its client closes.
    revokes: AtomicBool,
}

/// The lease of a lock delay. It is renewed with its session until the hold has ended.
struct DelayLease {
    id: LeaseId,
    /// The flag of the hold, which is set when its key is deleted.
    hold_lost: Weak<SetOnce<Lost>>,
}

impl DelayLease {
    fn is_needed(&self) -> bool {
        self.hold_lost.upgrade().is_some_and(|lost| !lost.initialized())
    }
}

impl LeaseState {
    /// `ttl` is the time to live without the grace, and counts from `sent`.
    pub(super) fn new(id: LeaseId, ttl: Duration, grace: Duration, sent: BootInstant) -> Self {
        Self {
            id,
            until: Mutex::new((ttl, alive_until(sent, ttl))),
            grace,
            delays: Mutex::default(),
            has_reentrant_claims: false.into(),
            unconfirmed: Mutex::new(Lost::NotConfirmed),
            lost: SetOnce::new(),
            revokes: true.into(),
        }
    }

    /// Renews the lease of a lock delay with each renewal of this one, until `hold_lost` is set or dropped.
    pub(crate) fn add_delay(&self, id: LeaseId, hold_lost: &Arc<SetOnce<Lost>>) {
        let mut delays = self.delays.lock();
        // The next renewal also forgets ended holds, but may be days away.
        if delays.len() == delays.capacity() {
            delays.retain(DelayLease::is_needed);
        }
        delays.push(DelayLease { id, hold_lost: Arc::downgrade(hold_lost) });
    }

    pub(super) fn delays(&self) -> Vec<LeaseId> {
        let mut delays = self.delays.lock();
        delays.retain(DelayLease::is_needed);
        delays.iter().map(|delay| delay.id).collect()
    }

    /// Sets whether the end of the guard revokes the lease. Otherwise it only stops the renewal, so that the lease expires.
    pub(crate) fn revoke_at_end(&self, revokes: bool) {
        self.revokes.store(revokes, Ordering::Release);
    }

    fn end(&self, client: &Client, reason: Lost) {
        let is_gone = self.lost() == Some(Lost::Gone);
        let _ = self.lost.set(reason);
        if self.revokes.swap(false, Ordering::AcqRel) && !is_gone {
            super::keeper::revoke_later(client.clone(), self.id);
        }
    }

    pub(super) fn ttl(&self) -> Duration {
        self.until.lock().0
    }

    pub(crate) fn until(&self) -> BootInstant {
        self.until.lock().1
    }

    /// A keep-alive that was sent at `sent` is confirmed.
    pub(super) fn confirm(&self, sent: BootInstant, granted: Duration) {
        let ttl = granted.saturating_sub(self.grace);
        *self.unconfirmed.lock() = Lost::NotConfirmed;
        let mut until = self.until.lock();
        *until = (ttl, until.1.max(alive_until(sent, ttl)));
    }

    /// The reason if the lease is lost, according to the cluster or to the clock.
    pub(crate) fn lost(&self) -> Option<Lost> {
        if self.until().left() == Duration::ZERO {
            let _ = self.lost.set(*self.unconfirmed.lock());
        }
        self.lost.get().copied()
    }

    /// Returns an error if the lease is lost.
    pub(crate) fn check(&self) -> Result<()> {
        self.lost().map_or(Ok(()), |reason| Err(Error::LeaseLost { lease: self.id, reason }))
    }

    /// Completes when the lease is lost.
    pub(crate) async fn until_lost(&self) -> Lost {
        loop {
            if let Some(reason) = self.lost() {
                return reason;
            }
            let look = self.until().left().min(LOOK_EVERY);
            // After a timeout or a change, the loop checks both conditions again.
            let _ = tokio::time::timeout(look, self.lost.wait()).await;
        }
    }
}

/// A lease that is kept alive; made by [`GrantLease::grant`](crate::GrantLease::grant).
///
/// Dropping the guard revokes the lease in the background: its keys are deleted soon, and at the latest after its time
/// to live. [`LeaseGuard::revoke`] waits for that.
///
/// The guard reports a loss before the cluster can give the protected resource to another client, even when no member
/// can be reached. After a pause of the process or the machine, [`LeaseGuard::check`] reports the loss at once. Code
/// that was already running cannot notice the pause: let important writes depend on a key of the lease.
///
/// When the lease is lost, stop the work that depends on it and grant a new one. For other errors, see
/// [`ErrorKind`](crate::ErrorKind).
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// let session = client.lease(std::time::Duration::from_secs(10)).grant().await?;
/// client.put("/workers/7", "here").lease(&session).await?;
/// tokio::select! {
///     lost = session.lost() => println!("stop working: {lost}"),
///     () = async { /* work */ } => session.revoke().await.map(drop)?,
/// }
/// # Ok(()) }
/// ```
pub struct LeaseGuard {
    state: Arc<LeaseState>,
    client: Client,
    _at_close: Hook,
}

impl LeaseGuard {
    /// Creates the guard of a lease that was granted or renewed by a request sent at `sent`.
    pub(crate) fn new(client: &Client, id: LeaseId, ttl: Duration, sent: BootInstant) -> Self {
        Self::with_grace(client, id, ttl, Duration::ZERO, sent)
    }

    /// Like [`new`](Self::new), but the guard does not count on the last `grace` of the `granted` time.
    pub(super) fn with_grace(
        client: &Client,
        id: LeaseId,
        granted: Duration,
        grace: Duration,
        sent: BootInstant,
    ) -> Self {
        let state = Arc::new(LeaseState::new(id, granted.saturating_sub(grace), grace, sent));
        client.state().keeper.keep(client.state(), &state, sent);
        let (lease, owner) = (state.clone(), client.clone());
        let at_close = client.state().shutdown.on(Step::Revoke, move || async move { lease.end(&owner, Lost::Closed) });
        Self { state, client: client.clone(), _at_close: at_close }
    }

    /// The id of the lease.
    pub fn id(&self) -> LeaseId {
        self.state.id
    }

    /// The time to live.
    pub fn ttl(&self) -> Duration {
        self.state.ttl()
    }

    /// The time for which the lease is certainly alive; zero when it is lost.
    pub fn remaining(&self) -> Duration {
        if self.state.lost().is_some() { Duration::ZERO } else { self.state.until().left() }
    }

    /// Returns an error if the lease is lost. This reads the clock, so it is also right after a pause of the process.
    pub fn check(&self) -> Result<()> {
        self.state.check()
    }

    /// Completes when the lease is lost. The future may be dropped and called again at any time.
    pub async fn lost(&self) -> Lost {
        self.state.until_lost().await
    }

    /// Ends the lease and deletes its keys, in one revision. Returns the number of deleted keys. If this future is
    /// dropped, the lease is ended in the background.
    pub async fn revoke(self) -> Result<u64> {
        let deleted = self.client.lease_revoke(self.state.id).await?;
        self.release();
        Ok(deleted)
    }

    /// Stops renewing the lease without ending it. Returns the id, so that another client can renew the lease.
    pub fn leave(self) -> LeaseId {
        self.release();
        self.state.id
    }

    /// The state that guards of locks and leaderships share with this one.
    pub(crate) fn state(&self) -> &Arc<LeaseState> {
        &self.state
    }

    fn release(&self) {
        self.state.revoke_at_end(false);
        let _ = self.state.lost.set(Lost::Released);
    }
}

impl From<&LeaseGuard> for LeaseId {
    fn from(guard: &LeaseGuard) -> Self {
        guard.state.id
    }
}

impl Drop for LeaseGuard {
    fn drop(&mut self) {
        self.state.end(&self.client, Lost::Released);
    }
}

impl std::fmt::Debug for LeaseGuard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut shown = f.debug_struct("LeaseGuard");
        shown.field("id", &self.state.id).field("remaining", &self.remaining()).finish_non_exhaustive()
    }
}
