//! A barrier: clients wait while its key exists.
//!
//! Invariants:
//! - A waiting client continues only after the key was absent, according to a linearizable read or a watch that follows
//!   one.

use bytes::Bytes;

use super::changed;
use crate::client::Client;
use crate::error::{Error, Result};
use crate::lease::LeaseGuard;

/// A barrier; made by [`Client::barrier`]. While it is raised, clients wait. For errors, see
/// [`ErrorKind`](crate::ErrorKind).
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// let barrier = client.barrier("/migration/running");
/// barrier.raise().await?;
/// // Elsewhere: barrier.wait().await?
/// barrier.lift().await?;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
pub struct Barrier {
    pub(super) client: Client,
    pub(super) key: Bytes,
}

impl Barrier {
    /// Raises the barrier. Returns `false` if it was already raised.
    pub async fn raise(&self) -> Result<bool> {
        done(self.client.put(&self.key, "").expect_absent().await)
    }

    /// Raises the barrier until it is lifted or the session ends. Returns `false` if it was already raised.
    pub async fn raise_with(&self, session: &LeaseGuard) -> Result<bool> {
        done(self.client.put(&self.key, "").lease(session).expect_absent().await)
    }

    /// Lifts the barrier. Returns `false` if it was not raised.
    pub async fn lift(&self) -> Result<bool> {
        Ok(self.client.delete(&self.key).await?.deleted > 0)
    }

    /// Waits until the barrier is not raised. The future may be dropped at any time.
    pub async fn wait(&self) -> Result<()> {
        let now = self.client.get(&self.key).await?;
        if now.kv.is_none() {
            return Ok(());
        }
        changed(self.client.watch(&self.key).no_puts(), now.header.revision).await
    }
}

fn done<T>(result: Result<T>) -> Result<bool> {
    match result {
        Ok(_) => Ok(true),
        Err(error @ Error::Refused(_)) if error.is_precondition() => Ok(false),
        Err(error) => Err(error),
    }
}
