//! Reads the holders and waiters of a lock, and releases a lock by force.
//!
//! Invariants:
//! - A description shows the queue at one revision.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_proto::{LeaseId, Token, v1};

use super::{LockMode, mode_of};
use crate::call::CallOptions;
use crate::client::Client;
use crate::error::Result;
use crate::kv::{awaited, fresh, single_request};
use crate::types::{Header, IntoBytes};

/// A query for the state of a lock; made by [`Client::lock_info`]. For errors, see [`ErrorKind`](crate::ErrorKind).
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// let info = client.lock_info("jobs/nightly").waiters_max(10).await?;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
#[must_use = "a builder does nothing until awaited"]
pub struct LockInfoCall {
    client: Client,
    request: v1::DescribeLockRequest,
    options: CallOptions,
}

single_request!(LockInfoCall => LockInfo);
fresh!(LockInfoCall);

impl LockInfoCall {
    /// Returns at most this many waiters: up to 10 000, by default 100.
    pub fn waiters_max(mut self, waiters: u32) -> Self {
        self.request.waiters_max = waiters;
        self
    }
}

impl From<v1::DescribeLockResponse> for LockInfo {
    fn from(answer: v1::DescribeLockResponse) -> Self {
        Self {
            header: answer.header.into(),
            holders: answer.holders.into_iter().map(Into::into).collect(),
            waiters: answer.waiters.into_iter().map(Into::into).collect(),
            waiting: answer.waiting,
        }
    }
}

impl Client {
    /// Reads who holds a lock and who waits for it.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// for holder in client.lock_info("jobs/nightly").await?.holders {
    ///     println!("{} with token {:?}", holder.owner, holder.token);
    /// }
    /// # Ok(()) }
    /// ```
    pub fn lock_info(&self, name: impl IntoBytes) -> LockInfoCall {
        let request = v1::DescribeLockRequest { name: name.into_bytes(), read: None, waiters_max: 0 };
        LockInfoCall { client: self.clone(), request, options: CallOptions::default() }
    }

    /// Takes a lock away from its holder, or removes a waiter from the queue. This is for operators. The holder is
    /// notified by [`LockGuard::lost`](crate::LockGuard::lost), but may still be working: only its token keeps late
    /// writes out.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client, token: quorate::Token) -> quorate::Result<()> {
    /// match client.lock_force_release("jobs/nightly").token(token).await? {
    ///     Some(taken) => println!("taken from {}", taken.owner),
    ///     None => println!("no client holds it with that token"),
    /// }
    /// # Ok(()) }
    /// ```
    pub fn lock_force_release(&self, name: impl IntoBytes) -> ForceRelease {
        let request = v1::ForceReleaseRequest { name: name.into_bytes(), which: None };
        ForceRelease { client: self.clone(), request, options: CallOptions::default() }
    }
}

/// A forced release; made by [`Client::lock_force_release`]. Set a [`token`](Self::token) or a [`key`](Self::key).
///
/// The answer is the removed contender, or `None` if there was none. For errors, see [`ErrorKind`](crate::ErrorKind).
///
/// ```no_run
/// # async fn example(client: quorate::Client, stuck: quorate::Contender) -> quorate::Result<()> {
/// client.lock_force_release("jobs/nightly").key(stuck.key).await?;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
#[must_use = "a builder does nothing until awaited"]
pub struct ForceRelease {
    client: Client,
    request: v1::ForceReleaseRequest,
    options: CallOptions,
}

awaited!(ForceRelease => Option<Contender>);

impl ForceRelease {
    /// Releases the hold with this token.
    pub fn token(mut self, token: Token) -> Self {
        self.request.which = Some(v1::force_release_request::Which::Token(token.0));
        self
    }

    /// Removes the contender with this key, whether it holds the lock or waits.
    pub fn key(mut self, key: impl IntoBytes) -> Self {
        self.request.which = Some(v1::force_release_request::Which::Key(key.into_bytes()));
        self
    }

    async fn run(self) -> Result<Option<Contender>> {
        let answer = self.client.run(self.request, self.options).await?;
        Ok(answer.released.map(Into::into))
    }
}

/// The holders and waiters of a lock; the answer to [`Client::lock_info`].
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// let info: quorate::LockInfo = client.lock_info("jobs/nightly").await?;
/// println!("{} hold it, {} wait", info.holders.len(), info.waiting);
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LockInfo {
    /// The answering member, and the revision that the answer reflects.
    pub header: Header,
    /// All holders.
    pub holders: Vec<Contender>,
    /// The first waiters, in the order in which they will get the lock.
    pub waiters: Vec<Contender>,
    /// The number of all waiters.
    pub waiting: u64,
}

/// A client that holds a lock or waits for it.
///
/// ```no_run
/// # fn example(contender: quorate::Contender) {
/// println!("{} since {:?}", contender.owner, contender.since());
/// # }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Contender {
    /// The contender key.
    pub key: Bytes,
    /// The lease of its session.
    pub lease: Option<LeaseId>,
    /// The mode in which it holds the lock or wants to.
    pub mode: LockMode,
    /// The name that it gave with [`Lock::owner`](crate::Lock::owner).
    pub owner: String,
    /// The information that it gave with [`Lock::metadata`](crate::Lock::metadata).
    pub metadata: BTreeMap<String, String>,
    /// The fencing token; `None` for a waiter.
    pub token: Option<Token>,
    /// The time when it joined the queue, in ms since the Unix epoch, on the leader's clock.
    pub since_unix_ms: i64,
    /// The holder has lost its session, and the lock delay is still running.
    pub delaying: bool,
    /// The key was not written by a lock call. It counts as exclusive.
    pub foreign: bool,
}

impl Contender {
    /// The time when it joined the queue, on the leader's clock.
    pub fn since(&self) -> std::time::SystemTime {
        let ms = u64::try_from(self.since_unix_ms).unwrap_or_default();
        std::time::SystemTime::UNIX_EPOCH + Duration::from_millis(ms)
    }
}

impl From<v1::Contender> for Contender {
    fn from(contender: v1::Contender) -> Self {
        Self {
            mode: mode_of(contender.mode(), contender.permits),
            key: contender.key,
            lease: LeaseId::new(contender.lease_id),
            owner: contender.owner,
            metadata: contender.metadata.into_iter().collect(),
            token: (contender.token > 0).then_some(Token(contender.token)),
            since_unix_ms: contender.since_unix_ms,
            delaying: contender.delaying,
            foreign: contender.foreign,
        }
    }
}
