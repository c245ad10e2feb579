//! Coordination patterns that need only keys, transactions and watches.
//!
//! Invariants:
//! - Every decision is made by one transaction. A watch only says when to try again.

use bytes::Bytes;
use futures::StreamExt as _;
use quorate_proto::Revision;

use crate::client::Client;
use crate::error::{Error, Result};
use crate::types::IntoBytes;
use crate::watch::Watch;

mod barrier;
mod counter;
mod double_barrier;
mod multi_lock;
mod queue;

pub use barrier::Barrier;
pub use counter::Counter;
pub use double_barrier::DoubleBarrier;
pub use multi_lock::{MultiLock, MultiLockGuard};
pub use queue::{Queue, QueueFull};

impl Client {
    /// A barrier at this key. Clients wait while the barrier is raised.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// client.barrier("/migration/running").wait().await?;
    /// # Ok(()) }
    /// ```
    pub fn barrier(&self, key: impl IntoBytes) -> Barrier {
        Barrier { client: self.clone(), key: key.into_bytes() }
    }

    /// A double barrier below this key, for this many participants.
    ///
    /// ```no_run
    /// # fn example(client: quorate::Client) {
    /// let barrier = client.double_barrier("/training/round", 8);
    /// # }
    /// ```
    pub fn double_barrier(&self, key: impl IntoBytes, participants: u32) -> DoubleBarrier {
        DoubleBarrier::new(self.clone(), &key.into_bytes(), participants)
    }

    /// A counter at this key.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// let ticket = client.counter("/tickets/last").add(1).await?;
    /// # Ok(()) }
    /// ```
    pub fn counter(&self, key: impl IntoBytes) -> Counter {
        Counter { client: self.clone(), key: key.into_bytes() }
    }

    /// A queue below this path. Each item is delivered to one consumer.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// client.queue("/mail/outgoing").push("hello").await?;
    /// # Ok(()) }
    /// ```
    pub fn queue(&self, path: impl IntoBytes) -> Queue {
        Queue::new(self.clone(), &path.into_bytes())
    }

    /// Several locks that are acquired together: all or none.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// let guard = client.multi_lock(["accounts/7", "accounts/8"]).acquire().await?;
    /// # Ok(()) }
    /// ```
    pub fn multi_lock<T: IntoBytes>(&self, names: impl IntoIterator<Item = T>) -> MultiLock {
        MultiLock::new(self.clone(), names.into_iter().map(IntoBytes::into_bytes))
    }
}

/// Waits until `watch` delivers a change that was made after `revision`.
async fn changed(watch: Watch, revision: Revision) -> Result<()> {
    // If the changes since `revision` are already compacted, there was at least one.
    let mut stream = match watch.from(revision.next()).start().await {
        Err(Error::Compacted { .. }) => return Ok(()),
        stream => stream?,
    };
    loop {
        match stream.next().await {
            Some(Ok(changes)) if changes.is_progress() => {}
            Some(Ok(_) | Err(Error::Compacted { .. })) => return Ok(()),
            Some(Err(error)) => return Err(error),
            None => return Err(Error::Closed),
        }
    }
}

/// Appends `rest` to a key.
fn below(prefix: &[u8], rest: &str) -> Bytes {
    [prefix, rest.as_bytes()].concat().into()
}
