//! Acquires several locks together.
//!
//! Invariants:
//! - Locks are acquired in the order of their names, so that two clients that want the same locks cannot deadlock.
//! - The client holds either all the locks or none.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use crate::claim::TTL_DEFAULT;
use crate::client::Client;
use crate::error::{Error, Lost, Reason, Result};
use crate::lease::LeaseGuard;
use crate::lock::LockGuard;
use crate::txn::Txn;

/// Several locks that are ready to be acquired; made by [`Client::multi_lock`].
///
/// An error with [`Reason::LockBusy`] means that the wait limit has passed: try again later. For other errors, see
/// [`ErrorKind`](crate::ErrorKind).
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// use quorate::Op;
/// let both = client.multi_lock(["accounts/8", "accounts/7"]).acquire().await?;
/// let transfer = both.txn().then(Op::put("/accounts/7", "90")).then(Op::put("/accounts/8", "110"));
/// if !client.txn(transfer).await?.succeeded { println!("nothing was written: a lock was lost"); }
/// both.release().await?;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
#[must_use = "a builder does nothing until acquired"]
pub struct MultiLock {
    client: Client,
    names: BTreeSet<Bytes>,
    ttl: Duration,
    owner: String,
    wait: Option<Duration>,
}

impl MultiLock {
    pub(super) fn new(client: Client, names: impl Iterator<Item = Bytes>) -> Self {
        Self { client, names: names.collect(), ttl: TTL_DEFAULT, owner: String::new(), wait: None }
    }

    /// Sets the time to live of the session that all the locks share; by default 10 s.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        self
    }

    /// Names the owner, for operators.
    pub fn owner(mut self, owner: impl Into<String>) -> Self {
        self.owner = owner.into();
        self
    }

    /// Waits at most this long for all the locks together. After that, [`acquire`](Self::acquire) fails with
    /// [`Reason::LockBusy`], and no lock is held.
    pub fn wait(mut self, limit: Duration) -> Self {
        self.wait = Some(limit);
        self
    }

    /// Waits until all the locks are held. Dropping this future releases those it already has.
    pub async fn acquire(self) -> Result<MultiLockGuard> {
        if self.names.is_empty() {
            return Err(Error::invalid("no lock is named; name at least one"));
        }
        let deadline = self.wait.and_then(|limit| Instant::now().checked_add(limit));
        let session = self.client.lease(self.ttl).grant().await?;
        let mut guards = Vec::new();
        for name in &self.names {
            let mut lock = self.client.lock(name).session(&session).owner(&self.owner);
            if let Some(deadline) = deadline {
                lock = lock.wait(deadline.saturating_duration_since(Instant::now()));
            }
            match lock.acquire().await {
                Ok(guard) => guards.push(guard),
                Err(error) => {
                    // Ending the session releases all. If that fails, it continues in the background, and the caller
                    // gets the first error.
                    let _ = end(session, guards).await;
                    return Err(error);
                }
            }
        }
        let held = MultiLockGuard { guards, session };
        // A lock may have been lost while the client waited for another.
        held.check()?;
        Ok(held)
    }

    /// Takes the locks if all are free, else returns `None`.
    pub async fn try_acquire(mut self) -> Result<Option<MultiLockGuard>> {
        self.wait.get_or_insert(Duration::ZERO);
        match self.acquire().await {
            Ok(guard) => Ok(Some(guard)),
            Err(error) if error.reason() == Some(Reason::LockBusy) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// Several locks that are held together; made by [`MultiLock::acquire`]. Dropping the guard releases all of them.
///
/// After an error of the kind [`ErrorKind::Reacquire`](crate::ErrorKind::Reacquire) at least one lock is lost: stop the
/// protected work and acquire all again. For other errors, see [`ErrorKind`](crate::ErrorKind).
///
/// ```no_run
/// # fn example(guard: quorate::MultiLockGuard) {
/// for lock in guard.locks() { println!("{} with token {}", String::from_utf8_lossy(lock.name()), lock.token()); }
/// # }
/// ```
#[derive(Debug)]
#[must_use = "the locks are given back when their guard is dropped"]
pub struct MultiLockGuard {
    guards: Vec<LockGuard>,
    session: LeaseGuard,
}

impl MultiLockGuard {
    /// The guard of each lock, in the order of their names.
    pub fn locks(&self) -> &[LockGuard] {
        &self.guards
    }

    /// Completes when one of the locks is lost.
    pub async fn lost(&self) -> Lost {
        let each = self.guards.iter().map(|guard| Box::pin(guard.lost()));
        futures::future::select_all(each).await.0
    }

    /// Returns an error if one of the locks is lost.
    pub fn check(&self) -> Result<()> {
        self.guards.iter().try_for_each(LockGuard::check)
    }

    /// Starts a transaction that succeeds only if all the locks are still held when the cluster applies it.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client, guard: quorate::MultiLockGuard) -> quorate::Result<()> {
    /// let done = client.txn(guard.txn().then(quorate::Op::put("/a", "1"))).await?.succeeded;
    /// # Ok(()) }
    /// ```
    pub fn txn(&self) -> Txn {
        self.guards.iter().fold(Txn::new(), |txn, guard| txn.and(guard.fence()))
    }

    /// Releases all the locks in one revision, by revoking their common lease. An error of the kind
    /// [`ErrorKind::Reacquire`](crate::ErrorKind::Reacquire) means that a lock was lost earlier.
    pub async fn release(self) -> Result<()> {
        let checked = self.check();
        let Self { guards, session } = self;
        let (held, ended) = (guards.len() as u64, end(session, guards));
        match (checked, ended.await) {
            (Err(lost), _) => Err(lost),
            (Ok(()), Ok(deleted)) if deleted < held => {
                Err(Error::HoldLost { name: "one of several locks".to_owned(), reason: Lost::Taken })
            }
            (Ok(()), ended) => ended.map(drop),
        }
    }
}

/// Ends the session and with it all the locks. Returns the number of deleted keys.
async fn end(session: LeaseGuard, guards: Vec<LockGuard>) -> Result<u64> {
    let ended = session.revoke().await;
    if ended.is_ok() {
        guards.into_iter().for_each(LockGuard::ended);
    }
    ended
}
