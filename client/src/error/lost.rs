//! Why a lease, a lock or a leadership is lost.
//!
//! Invariants:
//! - Each reason continues a sentence such as "the lease is lost: …".

use std::fmt;

/// The reason why a lease, a lock or a leadership counts as lost.
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// let lease = client.lease(std::time::Duration::from_secs(10)).grant().await?;
/// println!("lost: {}", lease.lost().await);
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Lost {
    /// The lease does not exist: it has expired or was revoked.
    Gone,
    /// No keep-alive was confirmed in time, so the lease may have expired.
    NotConfirmed,
    /// The guard was released or dropped.
    Released,
    /// The key of the lock was deleted, but apparently not by the end of its lease. An operator released the lock by
    /// force, another client deleted the key, or the key was gone before the client first looked.
    Taken,
    /// The cluster refused the credentials of the keep-alives, so the lease may have expired.
    Unauthenticated,
    /// The cluster refused the keep-alives for a missing right, so the lease may have expired.
    PermissionDenied,
    /// The program has called [`Client::close`](crate::Client::close).
    Closed,
}

impl fmt::Display for Lost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Gone => "it has expired or was revoked",
            Self::NotConfirmed => "no keep-alive was confirmed in time",
            Self::Released => "it was released",
            Self::Closed => "its client was closed",
            Self::Taken => "its key was deleted, for example by a forced release",
            Self::Unauthenticated => {
                "keep-alives were refused, because the password or token is missing or no longer valid"
            }
            Self::PermissionDenied => {
                "keep-alives were refused, because the right to write the keys of a lease is missing"
            }
        })
    }
}
