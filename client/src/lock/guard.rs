//! The guard of a held lock.
//!
//! Invariants:
//! - Dropping a guard releases the lock in the background, at the latest when its session ends.

use quorate_proto::{LeaseId, Token, v1};

use super::LockMode;
use crate::call::CallOptions;
use crate::claim::{Claim, Held};
use crate::error::{Lost, Reason, Result};
use crate::fenced_write::Fence;
use crate::kv::{Delete, Put};
use crate::txn::{Compare, Txn};
use crate::types::IntoBytes;

/// A held lock; made by [`Lock::acquire`](crate::Lock::acquire).
///
/// Dropping the guard releases the lock in the background. [`LockGuard::release`] waits for the release.
///
/// **What it guarantees.** While this process runs, [`lost`](Self::lost) completes before the cluster grants the lock
/// to another client because the session ended. After a forced release, it completes soon.
///
/// **What no lock can guarantee.** After a pause of the process, the machine or the network, running code cannot know
/// that it has lost the lock. So let the resource decide. Write to the cluster with [`put`](Self::put). For other
/// resources, send the [`token`](Self::token) along and let a [`FenceGate`](crate::FenceGate) refuse older tokens.
///
/// **Errors.** After an error of the kind [`ErrorKind::Reacquire`](crate::ErrorKind::Reacquire) the lock is lost: stop
/// the protected work and acquire the lock again. For other errors, see [`ErrorKind`](crate::ErrorKind).
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// let guard = client.lock("jobs/nightly").acquire().await?;
/// tokio::select! {
///     _ = guard.lost() => return guard.check(),
///     () = async { /* work */ } => {}
/// }
/// guard.put("/jobs/nightly/last", "today").await?; // fails if the lock was lost
/// guard.release().await?;
/// # Ok(()) }
/// ```
#[must_use = "the lock is given back when its guard is dropped"]
pub struct LockGuard {
    pub(crate) held: Held,
    pub(super) mode: LockMode,
}

impl LockGuard {
    /// The fencing token. It is larger than that of every earlier conflicting hold.
    pub fn token(&self) -> Token {
        self.held.token
    }

    /// The contender key, which exists while the lock is held. Its `create_revision` is the token.
    pub fn key(&self) -> &[u8] {
        &self.held.key
    }

    /// The name of the lock.
    pub fn name(&self) -> &[u8] {
        &self.held.claim.name
    }

    /// The lease of the session. If the session belongs to this lock alone, attach no other keys to it: use
    /// [`Lock::session`](crate::Lock::session) for that.
    pub fn lease(&self) -> LeaseId {
        self.held.lease()
    }

    /// The mode in which the lock is held.
    pub fn mode(&self) -> LockMode {
        self.mode
    }

    /// Completes when the lock is lost. The future may be dropped and called again at any time.
    pub async fn lost(&self) -> Lost {
        self.held.until_lost().await
    }

    /// Returns an error if the lock is lost. This reads the clock, so it is also right after a pause of the process.
    pub fn check(&self) -> Result<()> {
        self.held.check()
    }

    /// Writes one key if the lock is still held when the cluster applies the write. Otherwise nothing is written, and the
    /// error has [`Reason::LockLost`].
    ///
    /// ```no_run
    /// # async fn example(guard: quorate::LockGuard) -> quorate::Result<()> {
    /// guard.put("/jobs/last", "today").await?;
    /// # Ok(()) }
    /// ```
    pub fn put(&self, key: impl IntoBytes, value: impl IntoBytes) -> Put {
        self.held.client.put(key, value).fence(self)
    }

    /// Deletes one key, with the same condition as [`put`](Self::put). For other writes, see [`Fence`].
    pub fn delete(&self, key: impl IntoBytes) -> Delete {
        self.held.client.delete(key).fence(self)
    }

    /// Starts a transaction that succeeds only if the lock is still held when the cluster applies it. Otherwise it
    /// writes nothing, and `succeeded` in its answer is false. Add operations with [`Txn::then`] and conditions with
    /// [`Txn::and`].
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client, guard: quorate::LockGuard) -> quorate::Result<()> {
    /// let done = client.txn(guard.txn().then(quorate::Op::put("/stock/7", "11"))).await?.succeeded;
    /// # Ok(()) }
    /// ```
    pub fn txn(&self) -> Txn {
        Txn::when(self.fence())
    }

    /// The conditions of [`txn`](Self::txn), for a transaction that depends on several locks.
    ///
    /// ```no_run
    /// # fn example(a: quorate::LockGuard, b: quorate::LockGuard) {
    /// let both = quorate::Txn::when(a.fence()).and(b.fence());
    /// # }
    /// ```
    pub fn fence(&self) -> Vec<Compare> {
        self.held.fence(self.mode == LockMode::Exclusive)
    }

    /// Changes an exclusive hold into a shared one without releasing it. Shared waiters at the head of the queue get
    /// the lock too. The token stays the same.
    pub async fn downgrade(&mut self) -> Result<()> {
        self.check()?;
        let Claim { name, lease_id, id: acquire_id, .. } = self.held.claim.clone();
        let request = v1::DowngradeRequest { name, lease_id, acquire_id, token: self.token().0 };
        match self.held.client.run(request, CallOptions::default()).await {
            Ok(_) => {
                self.mode = LockMode::Shared;
                Ok(())
            }
            Err(error) if error.reason() == Some(Reason::LockLost) => self.held.gone(),
            Err(error) => Err(error),
        }
    }

    /// Usually revokes the lease of the hold, and does not call `Lock.Release`. The lock's own session owns the
    /// contender key, so that ending the session releases the lock in one write. `Lock.Release` is only called for a
    /// shared session or a [`lock_delay`](crate::Lock::lock_delay).
    ///
    /// An error of the kind [`ErrorKind::Reacquire`](crate::ErrorKind::Reacquire) means that the lock was lost earlier: the
    /// protected work may have overlapped with that of another holder. After any error, and if this future is dropped, the
    /// lock is released in the background.
    ///
    /// With a shared session or a lock delay, `Ok` is no proof that the lock was held until now. If the answer to the
    /// first attempt was lost, the client cannot tell its own release from a forced one.
    pub async fn release(self) -> Result<()> {
        self.held.release().await
    }

    /// The session was already revoked, and the lock with it: nothing is left to release.
    pub(crate) fn ended(self) {
        self.held.ended();
    }
}

impl From<&LockGuard> for Fence {
    fn from(guard: &LockGuard) -> Self {
        guard.held.write_fence()
    }
}

impl std::fmt::Debug for LockGuard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("LockGuard").field(&self.held).finish()
    }
}
