//! Leases: the keys of a lease are deleted together when it expires or is revoked.
//!
//! Invariants:
//! - Listings come in pages, and each page has its own revision. Awaiting a listing collects all pages.
//! - A [`LeaseGuard`] reports the loss before the cluster can end the lease. It counts from when the last confirmed
//!   keep-alive was *sent*, less a margin, on a clock that also runs while the machine sleeps.

use std::time::Duration;

use bytes::Bytes;
use quorate_proto::{LeaseId, v1};

use crate::call::CallOptions;
use crate::client::Client;
use crate::error::Result;
use crate::kv::{Cursor, awaited, paged};
use crate::types::{Header, milliseconds};

mod clock;
mod guard;
mod keeper;
mod margin;

pub(crate) use clock::BootInstant;
pub use guard::LeaseGuard;
pub(crate) use guard::LeaseState;
pub(crate) use keeper::{Keeper, revoke_later};

/// Members refuse a shorter time to live.
const TTL_MIN_MS: u64 = 500;

/// A lease that is ready to be granted; made by [`Client::lease`]. For errors, see [`ErrorKind`](crate::ErrorKind).
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// use std::time::Duration;
/// let session = client.lease(Duration::from_secs(10)).grant().await?;
/// client.put("/workers/7", "here").lease(&session).await?;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
#[must_use = "a builder does nothing until granted"]
pub struct GrantLease {
    client: Client,
    request: v1::GrantRequest,
    grace: Duration,
    options: CallOptions,
}

impl GrantLease {
    /// Uses this id instead of one that the cluster chooses. An id that is in use is an error.
    pub fn id(mut self, id: LeaseId) -> Self {
        self.request.lease_id = id.get();
        self
    }

    /// Limits the time of the whole call. The default is that of the client.
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.options.deadline = Some(deadline);
        self
    }

    /// Makes the cluster keep the lease this much longer than its time to live. The guard still renews the lease and reports
    /// its loss by the time to live alone. So a holder that is cut off has this time to stop its work.
    #[doc(hidden)]
    pub fn grace(mut self, grace: Duration) -> Self {
        // The grace must not hide from the member that the time to live is too short.
        if self.request.ttl_ms >= TTL_MIN_MS {
            self.grace = Duration::from_millis(milliseconds(grace));
        }
        self
    }

    /// Grants the lease. The returned guard keeps it alive, and revokes it when dropped.
    ///
    /// If this future is dropped, a lease may remain. It expires after its time to live.
    pub async fn grant(self) -> Result<LeaseGuard> {
        let client = self.client.clone();
        let grace = self.grace;
        let sent = BootInstant::now();
        let granted = self.grant_unattended().await?;
        Ok(LeaseGuard::with_grace(&client, granted.id, granted.ttl, grace, sent))
    }

    /// Grants the lease without keeping it alive. It ends after its time to live unless another client renews it.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// let lease = client.lease(std::time::Duration::from_secs(3600)).grant_unattended().await?;
    /// println!("{} for {:?}", lease.id, lease.ttl);
    /// # Ok(()) }
    /// ```
    pub async fn grant_unattended(mut self) -> Result<GrantedLease> {
        self.request.ttl_ms = self.request.ttl_ms.saturating_add(milliseconds(self.grace));
        let answer = self.client.run(self.request, self.options).await?;
        let id = LeaseId::new(answer.lease_id)
            .ok_or_else(|| crate::Error::protocol("the cluster", "a lease was granted without an id"))?;
        Ok(GrantedLease { header: answer.header.into(), id, ttl: Duration::from_millis(answer.ttl_ms) })
    }
}

/// A lease that this client does not keep alive; made by [`GrantLease::grant_unattended`].
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// let lease = client.lease(std::time::Duration::from_secs(60)).grant_unattended().await?;
/// client.put("/a", "1").lease(lease.id).await?;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GrantedLease {
    /// The answering member, and the current revision.
    pub header: Header,
    /// The id of the lease.
    pub id: LeaseId,
    /// The time to live.
    pub ttl: Duration,
}

/// A query for the remaining time of a lease; made by [`Client::lease_time_to_live`]. For errors, see
/// [`ErrorKind`](crate::ErrorKind).
///
/// ```no_run
/// # async fn example(client: quorate::Client, id: quorate::LeaseId) -> quorate::Result<()> {
/// let left = client.lease_time_to_live(id).with_keys().await?;
/// println!("{:?} for {} keys", left.remaining, left.keys.len());
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
#[must_use = "a builder does nothing until awaited"]
pub struct TimeToLive {
    client: Client,
    request: v1::TimeToLiveRequest,
    options: CallOptions,
}

awaited!(TimeToLive => TimeToLiveResponse);
paged!(TimeToLive);

impl TimeToLive {
    /// Also returns the keys that the lease owns.
    pub fn with_keys(mut self) -> Self {
        self.request.with_keys = true;
        self
    }

    /// Reads the remaining time and one page of the keys.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client, id: quorate::LeaseId) -> quorate::Result<()> {
    /// let first = client.lease_time_to_live(id).with_keys().page_size(100).page().await?;
    /// if let Some(cursor) = first.next {
    ///     let second = client.lease_time_to_live(id).with_keys().page_size(100).after(cursor).page().await?;
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn page(self) -> Result<TimeToLiveResponse> {
        let answer = self.client.run(self.request, self.options).await?;
        Ok(TimeToLiveResponse {
            header: answer.header.into(),
            granted: Duration::from_millis(answer.granted_ttl_ms),
            remaining: (answer.remaining_ms > 0).then(|| Duration::from_millis(answer.remaining_ms)),
            keys: answer.keys,
            next: Cursor::of(answer.next_cursor),
        })
    }

    async fn run(self) -> Result<TimeToLiveResponse> {
        let mut all = self.clone().page().await?;
        while let Some(cursor) = all.next.take() {
            let page = self.clone().after(cursor).page().await?;
            let mut keys = std::mem::take(&mut all.keys);
            keys.extend(page.keys);
            all = TimeToLiveResponse { keys, ..page };
        }
        Ok(all)
    }
}

/// The remaining time and the keys of a lease.
///
/// ```no_run
/// # async fn example(client: quorate::Client, id: quorate::LeaseId) -> quorate::Result<()> {
/// match client.lease_time_to_live(id).await?.remaining {
///     Some(left) => println!("{left:?}"),
///     None => println!("the lease does not exist"),
/// }
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TimeToLiveResponse {
    /// The answering member, and the current revision.
    pub header: Header,
    /// The full time to live.
    pub granted: Duration,
    /// The remaining time on the leader's clock; `None` when the lease does not exist.
    pub remaining: Option<Duration>,
    /// The keys that the lease owns, in byte order, if [`TimeToLive::with_keys`] was called.
    pub keys: Vec<Bytes>,
    /// The start of the next page of keys; `None` on the last page.
    pub next: Option<Cursor>,
}

/// A listing of all leases; made by [`Client::leases`]. Awaiting it collects all ids. For errors, see
/// [`ErrorKind`](crate::ErrorKind).
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// for id in client.leases().await? { println!("{id}"); }
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
#[must_use = "a builder does nothing until awaited"]
pub struct Leases {
    client: Client,
    request: v1::ListLeasesRequest,
    options: CallOptions,
}

awaited!(Leases => Vec<LeaseId>);
paged!(Leases);

impl Leases {
    /// Reads one page.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// let first = client.leases().page_size(100).page().await?;
    /// if let Some(cursor) = first.next {
    ///     let second = client.leases().page_size(100).after(cursor).page().await?;
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn page(self) -> Result<LeasesPage> {
        let answer = self.client.run(self.request, self.options).await?;
        Ok(LeasesPage {
            header: answer.header.into(),
            leases: answer.lease_ids.into_iter().filter_map(LeaseId::new).collect(),
            next: Cursor::of(answer.next_cursor),
        })
    }

    async fn run(self) -> Result<Vec<LeaseId>> {
        let (mut all, mut list) = (Vec::new(), self);
        loop {
            let page = list.clone().page().await?;
            all.extend(page.leases);
            let Some(cursor) = page.next else { return Ok(all) };
            list = list.after(cursor);
        }
    }
}

/// A page of leases, in the order of their ids; from [`Leases::page`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeasesPage {
    /// The answering member, and the current revision.
    pub header: Header,
    /// The leases.
    pub leases: Vec<LeaseId>,
    /// The start of the next page; `None` on the last page.
    pub next: Option<Cursor>,
}

impl Client {
    /// Prepares a lease with this time to live (500 ms to 10 years).
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// let session = client.lease(std::time::Duration::from_secs(10)).grant().await?;
    /// # Ok(()) }
    /// ```
    pub fn lease(&self, ttl: Duration) -> GrantLease {
        let request = v1::GrantRequest { id: None, ttl_ms: milliseconds(ttl), lease_id: 0 };
        GrantLease { client: self.clone(), request, grace: Duration::ZERO, options: CallOptions::default() }
    }

    /// Keeps an existing lease alive until the guard is dropped. Dropping the guard revokes the lease; to leave it
    /// running, call [`LeaseGuard::leave`].
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client, id: quorate::LeaseId) -> quorate::Result<()> {
    /// let guard = client.lease_attend(id).await?;
    /// println!("lost: {}", guard.lost().await);
    /// # Ok(()) }
    /// ```
    pub async fn lease_attend(&self, id: LeaseId) -> Result<LeaseGuard> {
        let sent = BootInstant::now();
        let ttl = self.lease_keep_alive(id).await?;
        Ok(LeaseGuard::new(self, id, ttl, sent))
    }

    /// Renews a lease once. Returns its time to live, counted from this call.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client, id: quorate::LeaseId) -> quorate::Result<()> {
    /// let ttl = client.lease_keep_alive(id).await?;
    /// # Ok(()) }
    /// ```
    pub async fn lease_keep_alive(&self, id: LeaseId) -> Result<Duration> {
        self.run(keeper::KeepAliveOnce(id), CallOptions::default()).await
    }

    /// Ends a lease and deletes its keys, in one revision. Returns the number of deleted keys.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client, id: quorate::LeaseId) -> quorate::Result<()> {
    /// let deleted = client.lease_revoke(id).await?;
    /// # Ok(()) }
    /// ```
    pub async fn lease_revoke(&self, id: LeaseId) -> Result<u64> {
        let request = v1::RevokeRequest { id: None, lease_id: id.get() };
        let answer = self.run(request, CallOptions::default()).await?;
        Ok(u64::try_from(answer.deleted).unwrap_or_default())
    }

    /// Reads the remaining time of a lease, and its keys on request.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client, id: quorate::LeaseId) -> quorate::Result<()> {
    /// let left = client.lease_time_to_live(id).await?.remaining;
    /// # Ok(()) }
    /// ```
    pub fn lease_time_to_live(&self, id: LeaseId) -> TimeToLive {
        let request = v1::TimeToLiveRequest { lease_id: id.get(), ..v1::TimeToLiveRequest::default() };
        TimeToLive { client: self.clone(), request, options: CallOptions::default() }
    }

    /// Lists all leases.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// for id in client.leases().await? { println!("{id}"); }
    /// # Ok(()) }
    /// ```
    pub fn leases(&self) -> Leases {
        let request = v1::ListLeasesRequest::default();
        Leases { client: self.clone(), request, options: CallOptions::default() }
    }
}

#[cfg(test)]
mod tests;
