//! Distributed locks. Waiters are served in order, and every hold has a fencing token.
//!
//! Invariants:
//! - A lock whose session was lost during the wait is never reported as held.
//! - The tokens of holds that exclude each other only grow.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use quorate_proto::v1;

use crate::claim::{self, AtLoss, Claim, ClaimRequest, Kind, Session, WaitLimit};
use crate::client::Client;
use crate::endpoints::Endpoint;
use crate::error::{Error, Reason, Result};
use crate::lease::LeaseGuard;
use crate::types::{IntoBytes, milliseconds};

mod describe;
mod guard;
mod list;
mod owner;

pub use describe::{Contender, ForceRelease, LockInfo, LockInfoCall};
pub use guard::LockGuard;
pub use list::{ListLocks, ListedLock, LockKind, LocksPage};
pub(crate) use owner::default_owner;

/// The mode in which a lock is held.
///
/// ```no_run
/// # fn example(guard: quorate::LockGuard) {
/// if guard.mode() == quorate::LockMode::Exclusive { println!("no other client holds it"); }
/// # }
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum LockMode {
    /// One client holds the lock alone.
    #[default]
    Exclusive,
    /// Several shared clients may hold the lock together.
    Shared,
    /// One of this many permits.
    Permit(u32),
}

impl LockMode {
    fn admits_one(self) -> bool {
        matches!(self, Self::Exclusive | Self::Permit(1))
    }
}

/// A lock that is ready to be acquired; made by [`Client::lock`].
///
/// Waiting has no deadline unless [`wait`](Self::wait) sets one. It continues while members fail, and ends only when
/// the session is lost. Dropping the future of [`acquire`](Self::acquire) or [`try_acquire`](Self::try_acquire) leaves
/// the queue in the background.
///
/// An error with [`Reason::LockBusy`] means that the wait limit has passed: try again later. For other errors, see
/// [`ErrorKind`](crate::ErrorKind).
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// use std::time::Duration;
/// let guard = client.lock("jobs/nightly").ttl(Duration::from_secs(10)).owner("host-7").acquire().await?;
/// println!("held with token {}", guard.token());
/// guard.release().await?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
#[must_use = "a builder does nothing until acquired"]
pub struct Lock {
    client: Client,
    request: v1::AcquireRequest,
    session: Session,
    wait: Option<Duration>,
    pub(crate) at_loss: AtLoss,
}

impl Client {
    /// Prepares the lock with this name. A name is any bytes. A lock and an election with the same name exclude each
    /// other. Names do not nest: while a lock `a/b` is held, requests for the lock `a` are refused.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// let guard = client.lock("jobs/nightly").acquire().await?;
    /// # Ok(()) }
    /// ```
    pub fn lock(&self, name: impl IntoBytes) -> Lock {
        let request = v1::AcquireRequest { name: name.into_bytes(), ..v1::AcquireRequest::default() };
        Lock { client: self.clone(), request, session: Session::default(), wait: None, at_loss: AtLoss::Drop }
    }

    /// Waits for the lock, runs `work`, and releases the lock: [`Lock::with`] with default options.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// let report = client
    ///     .with_lock("jobs/nightly", async |guard| {
    ///         println!("token {}", guard.token());
    ///         "done"
    ///     })
    ///     .await?;
    /// # Ok(()) }
    /// ```
    pub async fn with_lock<T>(&self, name: impl IntoBytes, work: impl AsyncFnOnce(&LockGuard) -> T) -> Result<T> {
        self.lock(name).with(work).await
    }
}

impl Lock {
    /// Creates a session for this lock alone, with this time to live (500 ms to 10 years; default 10 s). The session
    /// ends with the hold. If this process dies or loses its connection, others get the lock after this time.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.session = Session::Own(ttl);
        self
    }

    /// Uses an existing session, which may also own other locks and keys.
    pub fn session(mut self, session: &LeaseGuard) -> Self {
        self.session = Session::shared(session);
        self
    }

    /// Shares the lock with other shared holders. A shared request behind a waiting exclusive one waits as well.
    pub fn shared(self) -> Self {
        self.mode(LockMode::Shared)
    }

    /// Takes one of this many permits (1 to 1 000 000), as with a semaphore. All clients must give the same number.
    pub fn permits(self, permits: u32) -> Self {
        self.mode(LockMode::Permit(permits))
    }

    /// Sets the mode. The last call counts.
    pub fn mode(mut self, mode: LockMode) -> Self {
        let (mode, permits) = match mode {
            LockMode::Exclusive => (v1::LockMode::Exclusive, 0),
            LockMode::Shared => (v1::LockMode::Shared, 0),
            LockMode::Permit(permits) => (v1::LockMode::Permit, permits),
        };
        (self.request.mode, self.request.permits) = (mode.into(), permits);
        self
    }

    pub(crate) fn shown_owner(&self) -> String {
        if self.request.owner.is_empty() { default_owner() } else { self.request.owner.clone() }
    }

    /// Names the owner, for operators and for [`reentrant`](Self::reentrant). At most 256 bytes. The default is
    /// `HOST:PID`. A reentrant lock needs a name of its own.
    pub fn owner(mut self, owner: impl Into<String>) -> Self {
        self.request.owner = owner.into();
        self
    }

    /// Adds information that others can read with [`Client::lock_info`]. At most 4 096 bytes in all.
    pub fn metadata(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.request.metadata.insert(name.into(), value.into());
        self
    }

    /// Joins an existing hold of the same [`session`](Self::session), [`owner`](Self::owner) and mode, with the same
    /// key, token and lock delay. The hold ends when every guard that joined it has released.
    pub fn reentrant(mut self) -> Self {
        self.request.reentrant = true;
        self
    }

    /// Keeps the lock taken for this time after its holder's session was lost. This protects resources that cannot
    /// check tokens from late writes. Default: no delay.
    pub fn lock_delay(mut self, delay: Duration) -> Self {
        self.request.lock_delay_ms = milliseconds(delay);
        self
    }

    /// Waits at most this long. After that, [`acquire`](Self::acquire) fails with [`Reason::LockBusy`].
    pub fn wait(mut self, limit: Duration) -> Self {
        self.wait = Some(limit);
        self
    }

    /// Never drops the work of [`with`](Self::with). The work must watch [`LockGuard::lost`] or [`LockGuard::check`], and end
    /// by itself. Use this for work that must clean up, or that waits for a thread or a process, which a drop does not stop.
    pub fn cooperative(mut self) -> Self {
        self.at_loss = AtLoss::Await;
        self
    }

    /// Waits until the lock is held.
    ///
    /// Dropping this future leaves the queue.
    pub async fn acquire(self) -> Result<LockGuard> {
        let Self { client, mut request, session, wait, .. } = self;
        if request.reentrant && (matches!(session, Session::Own(_)) || request.owner.is_empty()) {
            return Err(Error::invalid("a reentrant lock needs a session and an owner; call session() and owner()"));
        }
        let limit = match wait {
            Some(limit) if limit < Duration::from_millis(1) => WaitLimit::Zero,
            Some(limit) => WaitLimit::For(limit),
            None => WaitLimit::Unlimited,
        };
        let mode = mode_of(request.mode(), request.permits);
        (request.lease_id, request.ttl_ms) = session.wire();
        let mut claim = Claim::new(Kind::Lock, request.name.clone(), request.lease_id);
        claim.delayed = request.lock_delay_ms > 0;
        request.acquire_id = claim.id;
        if request.owner.is_empty() {
            request.owner = default_owner();
        } else {
            claim.owner = Some(request.owner.as_str().into());
        }
        if limit != WaitLimit::Zero {
            claim::refuse_nested(&client, &claim, mode, request.reentrant)?;
        }
        if request.reentrant {
            session.note_reentrant_claim();
        }
        let held = claim::wait(&client, session, claim, request, limit).await?;
        Ok(LockGuard { held, mode })
    }

    /// Takes the lock if it is free, else returns `None`. With [`wait`](Self::wait), it waits up to that limit.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// match client.lock("jobs/nightly").try_acquire().await? {
    ///     Some(guard) => guard.release().await?,
    ///     None => println!("another client holds the lock"),
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn try_acquire(mut self) -> Result<Option<LockGuard>> {
        self.wait.get_or_insert(Duration::ZERO);
        match self.acquire().await {
            Ok(guard) => Ok(Some(guard)),
            Err(error) if error.reason() == Some(Reason::LockBusy) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Waits for the lock, runs `work`, and releases the lock. If the lock is lost meanwhile, `work` is dropped at its
    /// current await, and the error has the kind [`ErrorKind::Reacquire`](crate::ErrorKind::Reacquire). The error is the
    /// same if the loss is only noticed at the release, or if [`Client::close`] drops the work.
    ///
    /// Inside `work`, a wait that this hold would block fails at once. See [`reentrant`](Self::reentrant).
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// let written = client
    ///     .lock("jobs/nightly")
    ///     .wait(std::time::Duration::from_secs(5))
    ///     .with(async |guard| guard.put("/jobs/nightly/last", "today").await)
    ///     .await??;
    /// # Ok(()) }
    /// ```
    pub async fn with<T>(self, work: impl AsyncFnOnce(&LockGuard) -> T) -> Result<T> {
        let at_loss = self.at_loss;
        let guard = self.acquire().await?;
        let done = guard.held.run(guard.mode.admits_one(), at_loss, Box::pin(work(&guard))).await?;
        guard.held.finish().await?;
        Ok(done)
    }
}

impl std::fmt::Debug for Lock {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Lock").field("request", &self.request).field("wait", &self.wait).finish_non_exhaustive()
    }
}

impl ClaimRequest for v1::AcquireRequest {
    fn send(mut self, limit: WaitLimit, endpoint: Arc<Endpoint>) -> BoxFuture<'static, Result<v1::AcquireResponse>> {
        Box::pin(async move {
            match limit {
                WaitLimit::Zero => self.try_only = true,
                WaitLimit::For(left) => self.wait_ms = milliseconds(left),
                WaitLimit::Unlimited => {}
            }
            let answer = endpoint.lock().acquire(self).await;
            answer.map(tonic::Response::into_inner).map_err(|status| endpoint.error(&status))
        })
    }
}

fn mode_of(mode: v1::LockMode, permits: u32) -> LockMode {
    match mode {
        v1::LockMode::Exclusive => LockMode::Exclusive,
        v1::LockMode::Shared => LockMode::Shared,
        v1::LockMode::Permit => LockMode::Permit(permits),
    }
}

#[cfg(test)]
mod tests;
