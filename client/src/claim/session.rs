//! The session of a claim: a lease of its own, or one that it shares.
//!
//! Invariants:
//! - A claim's own session is created in the same write as the claim, and ends with it.
//! - While a claim waits, the member that serves it renews its own session. After the grant, the client does.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_proto::LeaseId;

use crate::client::Client;
use crate::error::{Error, Lost, Reason, Result};
use crate::lease::{BootInstant, LeaseGuard, LeaseState};
use crate::types::milliseconds;

/// The default time to live of a session.
pub(crate) const TTL_DEFAULT: Duration = Duration::from_secs(10);
/// A session is renewed before use if more than this part of its time to live has passed.
const FRESH_PART: u32 = 4;

/// The session that a caller wants for its claim.
#[derive(Clone)]
pub(crate) enum Session {
    /// An existing one.
    Shared(Arc<LeaseState>),
    /// A new one with this time to live, for this claim alone.
    Own(Duration),
}

impl Default for Session {
    fn default() -> Self {
        Self::Own(TTL_DEFAULT)
    }
}

impl Session {
    pub(crate) fn shared(session: &LeaseGuard) -> Self {
        Self::Shared(session.state().clone())
    }

    /// The `lease_id` and `ttl_ms` for a request.
    pub(crate) fn wire(&self) -> (i64, u64) {
        match self {
            Self::Shared(lease) => (lease.id.get(), 0),
            // A member takes 0 as a request for its default.
            Self::Own(ttl) => (0, milliseconds(*ttl).max(1)),
        }
    }

    /// Call this before a reentrant request is sent.
    pub(crate) fn note_reentrant_claim(&self) {
        if let Self::Shared(lease) = self {
            lease.has_reentrant_claims.store(true, Ordering::Release);
        }
    }

    /// Returns an error if an existing session is lost.
    pub(crate) fn check(&self) -> Result<()> {
        match self {
            Self::Shared(lease) => lease.check(),
            Self::Own(_) => Ok(()),
        }
    }

    /// Completes when an existing session is lost.
    pub(super) async fn until_lost(&self) -> Error {
        match self {
            Self::Shared(lease) => Error::LeaseLost { reason: lease.until_lost().await, lease: lease.id },
            Self::Own(_) => std::future::pending().await,
        }
    }

    /// Completes when an existing session is lost, or when a new session that was never granted has expired.
    pub(super) fn over(&self) -> impl Future<Output = ()> + Send + 'static {
        let session = self.clone();
        async move {
            match session {
                Self::Shared(lease) => {
                    lease.until_lost().await;
                }
                Self::Own(ttl) => tokio::time::sleep(ttl).await,
            }
        }
    }

    /// The lease of a claim that was granted with `lease`, and its guard if the claim owns it. The first request was sent
    /// at `asked`.
    pub(super) async fn begin(
        &self,
        client: &Client,
        lease: LeaseId,
        asked: BootInstant,
    ) -> Result<(Arc<LeaseState>, Option<LeaseGuard>)> {
        self.check()?;
        let ttl = match self {
            Self::Shared(lease) => return Ok((lease.clone(), None)),
            Self::Own(ttl) => *ttl,
        };
        // The lease is younger than the first request. After a long wait, only a renewal shows how long it will last.
        let own = if asked.elapsed() < ttl / FRESH_PART {
            LeaseGuard::new(client, lease, ttl, asked)
        } else {
            client.lease_attend(lease).await.map_err(|error| match error.reason() {
                Some(Reason::LeaseNotFound) => Error::LeaseLost { lease, reason: Lost::Gone },
                _ => error,
            })?
        };
        Ok((own.state().clone(), Some(own)))
    }
}
