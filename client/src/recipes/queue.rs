//! A queue: items are popped in the order of their pushes, each by one consumer.
//!
//! Items are keys below `<path>/items`, named by numbers that only grow. So the first key is the oldest item, and no
//! item can appear before an existing one. Whether something was pushed is a compare on the range after the last key.
//!
//! Invariants:
//! - An item is popped only by the transaction that deletes it.
//! - With a capacity, a push succeeds only if the queue had room when it was counted and nothing was pushed since.

use std::time::Duration;

use bytes::Bytes;
use quorate_proto::{Key, Revision};

use super::{below, changed};
use crate::call::backoff;
use crate::client::Client;
use crate::error::{Reason, Result};
use crate::txn::{Compare, Op, Relation, Txn};
use crate::types::IntoBytes;

/// The longest pause before the next attempt, after another client was faster.
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// A queue; made by [`Client::queue`]. Producers and consumers may be on any machine.
///
/// If a consumer dies after a pop, its item is lost. Where that matters, keep the state of each job at a key of its
/// own. If a [`pop`](Self::pop) fails and [`Error::happened`](crate::Error::happened) is `Unknown`, an item may have
/// been removed. For other errors, see [`ErrorKind`](crate::ErrorKind).
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// let queue = client.queue("/mail/outgoing").capacity(1000);
/// queue.push("hello").await?;
/// let first = queue.pop().await?;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
pub struct Queue {
    client: Client,
    items: Bytes,
    capacity: Option<u32>,
}

/// The item was not pushed, because the queue is full. Try again later, or wait for room with [`Queue::push`].
///
/// ```no_run
/// # async fn example(queue: quorate::Queue) -> quorate::Result<()> {
/// if let Err(full) = queue.try_push("x").await? { println!("{full}"); }
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the queue is full: it holds {items} items")]
pub struct QueueFull {
    /// The number of items in the queue.
    pub items: u64,
}

impl Queue {
    pub(super) fn new(client: Client, path: &[u8]) -> Self {
        Self { items: below(path, "/items"), client, capacity: None }
    }

    /// Limits the number of items. All producers must set the same limit. Without a limit, a push is a single write.
    #[must_use]
    pub fn capacity(mut self, items: u32) -> Self {
        self.capacity = Some(items.max(1));
        self
    }

    /// Appends an item, and waits for room if the queue is full. Dropping this future while it waits pushes nothing.
    pub async fn push(&self, item: impl IntoBytes) -> Result<()> {
        let item = item.into_bytes();
        loop {
            match self.put(&item).await? {
                Ok(()) => return Ok(()),
                Err((_, revision)) => {
                    changed(self.client.watch(self.prefix()).prefix().no_puts(), revision).await?;
                }
            }
        }
    }

    /// Appends an item if the queue has room.
    pub async fn try_push(&self, item: impl IntoBytes) -> Result<Result<(), QueueFull>> {
        Ok(self.put(&item.into_bytes()).await?.map_err(|(full, _)| full))
    }

    /// Removes the first item, and waits for one if the queue is empty. Dropping this future while it waits removes
    /// nothing.
    ///
    /// ```no_run
    /// # async fn example(queue: quorate::Queue) -> quorate::Result<()> {
    /// loop {
    ///     let item = queue.pop().await?;
    ///     println!("{}", String::from_utf8_lossy(&item));
    /// }
    /// # }
    /// ```
    pub async fn pop(&self) -> Result<Bytes> {
        loop {
            match self.take().await? {
                Ok(item) => return Ok(item),
                Err(revision) => changed(self.client.watch(self.prefix()).prefix().no_deletes(), revision).await?,
            }
        }
    }

    /// Removes the first item, or returns `None` if the queue is empty.
    pub async fn try_pop(&self) -> Result<Option<Bytes>> {
        Ok(self.take().await?.ok())
    }

    /// The number of items in the queue.
    pub async fn len(&self) -> Result<u64> {
        Ok(self.count().await?.0)
    }

    fn prefix(&self) -> Bytes {
        below(&self.items, "/")
    }

    async fn put(&self, item: &Bytes) -> Result<Result<(), (QueueFull, Revision)>> {
        let write = || self.client.put(&self.items, item).sequential();
        let Some(capacity) = self.capacity else {
            write().await?;
            return Ok(Ok(()));
        };
        let mut attempts = 0;
        loop {
            // The last key is read before the count. So if nothing was pushed since, the count is not too low.
            let last = self.client.prefix(self.prefix()).keys_only().descending().limit(1).page().await?;
            let (items, revision) = self.count().await?;
            if items >= u64::from(capacity) {
                return Ok(Err((QueueFull { items }, revision)));
            }
            let behind = last.kvs.first().map_or_else(|| self.prefix(), |kv| below(&kv.key, "\0"));
            let end = Key::prefix_end(&self.prefix()).unwrap_or_default();
            let unchanged = Compare::absent(behind).for_range_to(end);
            if self.client.txn(Txn::when(unchanged).then(write())).await?.succeeded {
                return Ok(Ok(()));
            }
            tokio::time::sleep(backoff(attempts, PAUSE_MAX)).await;
            attempts += 1;
        }
    }

    async fn count(&self) -> Result<(u64, Revision)> {
        let path = String::from_utf8_lossy(&self.items).into_owned();
        match self.client.stat(path).await {
            Ok(stat) => Ok((stat.directory.map_or(0, |directory| directory.children), stat.header.revision)),
            Err(error) if error.reason() == Some(Reason::KeyNotFound) => {
                let empty = self.client.prefix(self.prefix()).limit(1).page().await?;
                Ok((empty.kvs.len() as u64, empty.header.revision))
            }
            Err(error) => Err(error),
        }
    }

    /// Removes the first item, or returns the revision at which the queue was empty.
    async fn take(&self) -> Result<Result<Bytes, Revision>> {
        let mut attempts = 0;
        loop {
            let page = self.client.prefix(self.prefix()).limit(1).page().await?;
            let Some(first) = page.kvs.into_iter().next() else { return Ok(Err(page.header.revision)) };
            let there = Compare::mod_revision(&first.key, Relation::Equal, first.mod_revision);
            if self.client.txn(Txn::when(there).then(Op::delete(&first.key))).await?.succeeded {
                return Ok(Ok(first.value));
            }
            // Another client was faster. The first retry does not pause.
            if attempts > 0 {
                tokio::time::sleep(backoff(attempts, PAUSE_MAX)).await;
            }
            attempts += 1;
        }
    }
}
