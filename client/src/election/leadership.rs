//! The guard of a leadership.
//!
//! Invariants:
//! - Dropping the guard resigns in the background, at the latest when the session ends.

use quorate_proto::{LeaseId, Token};

use crate::claim::Held;
use crate::error::{Lost, Result};
use crate::fenced_write::Fence;
use crate::kv::{Delete, Put};
use crate::txn::{Compare, Txn};
use crate::types::IntoBytes;

/// A leadership; made by [`Election::campaign`](crate::Election::campaign).
///
/// It has the guarantees and the limit of a [`LockGuard`](crate::LockGuard). Only the [`term`](Self::term) or a
/// fenced write, such as [`put`](Self::put), keeps out late writes of a leader that was paused.
///
/// After an error of the kind [`ErrorKind::Reacquire`](crate::ErrorKind::Reacquire) this process no longer leads: stop the
/// protected work and campaign again. For other errors, see [`ErrorKind`](crate::ErrorKind).
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// let leadership = client.election("services/billing").campaign("host-7:8080").await?;
/// leadership.proclaim("host-7:8080, warmed up").await?;
/// println!("no longer leading: {}", leadership.lost().await);
/// # Ok(()) }
/// ```
#[must_use = "dropping a leadership resigns"]
pub struct Leadership {
    pub(super) held: Held,
}

impl Leadership {
    /// The term: a fencing token that is larger than that of every earlier leader.
    pub fn term(&self) -> Token {
        self.held.token
    }

    /// The contender key, which exists while this candidate leads. Its `create_revision` is the term.
    pub fn key(&self) -> &[u8] {
        &self.held.key
    }

    /// The lease of the session.
    pub fn lease(&self) -> LeaseId {
        self.held.lease()
    }

    /// Changes the value that other clients read. An error of the kind
    /// [`ErrorKind::Reacquire`](crate::ErrorKind::Reacquire) means that this process no longer leads.
    pub async fn proclaim(&self, value: impl IntoBytes) -> Result<()> {
        self.check()?;
        // The write id prevents that a repeated proclamation overwrites a later one.
        let write = self.held.client.put(self.key(), value).keep_lease();
        if self.held.client.txn(Txn::when(self.held.fence(false)).then(write)).await?.succeeded {
            return Ok(());
        }
        self.held.gone()
    }

    /// Completes when the leadership is lost. The future may be dropped and called again at any time.
    pub async fn lost(&self) -> Lost {
        self.held.until_lost().await
    }

    /// Returns an error if the leadership is lost. This reads the clock, so it is also right after a pause of the
    /// process.
    pub fn check(&self) -> Result<()> {
        self.held.check()
    }

    /// Writes one key if this candidate still leads when the cluster applies the write. Otherwise nothing is written, and the
    /// error has [`Reason::LockLost`](crate::Reason::LockLost).
    ///
    /// ```no_run
    /// # async fn example(leadership: quorate::Leadership) -> quorate::Result<()> {
    /// leadership.put("/jobs/last", "today").await?;
    /// # Ok(()) }
    /// ```
    pub fn put(&self, key: impl IntoBytes, value: impl IntoBytes) -> Put {
        self.held.client.put(key, value).fence(self)
    }

    /// Deletes one key, with the same condition as [`put`](Self::put). For other writes, see [`Fence`].
    pub fn delete(&self, key: impl IntoBytes) -> Delete {
        self.held.client.delete(key).fence(self)
    }

    /// Starts a transaction that succeeds only if this candidate still leads when the cluster applies it.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client, leadership: quorate::Leadership) -> quorate::Result<()> {
    /// let txn = leadership.txn().then(quorate::Op::put("/billing/shards", "12"));
    /// let done = client.txn(txn).await?.succeeded;
    /// # Ok(()) }
    /// ```
    pub fn txn(&self) -> Txn {
        Txn::when(self.fence())
    }

    /// The conditions of [`txn`](Self::txn), for a transaction that depends on more than this leadership.
    ///
    /// ```no_run
    /// # fn example(leadership: quorate::Leadership, guard: quorate::LockGuard) {
    /// let both = quorate::Txn::when(leadership.fence()).and(guard.fence());
    /// # }
    /// ```
    pub fn fence(&self) -> Vec<Compare> {
        self.held.fence(true)
    }

    /// Resigns, so that the next candidate leads at once. Like [`LockGuard::release`](crate::LockGuard::release), this
    /// usually revokes the session's lease. An error of the kind [`ErrorKind::Reacquire`](crate::ErrorKind::Reacquire)
    /// means that the leadership was lost earlier. After any error, and if this future is dropped, the resignation
    /// continues in the background.
    pub async fn resign(self) -> Result<()> {
        self.held.release().await
    }
}

impl From<&Leadership> for Fence {
    fn from(leadership: &Leadership) -> Self {
        leadership.held.write_fence()
    }
}

impl std::fmt::Debug for Leadership {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Leadership").field(&self.held).finish()
    }
}
