//! A counter: a number at a key, which each call changes exactly once.
//!
//! Invariants:
//! - A change is one transaction with one write id, so a repeated request counts once.
//! - An overflow of i64 is an error; the number never wraps.

use std::time::Duration;

use bytes::Bytes;

use crate::call::backoff;
use crate::client::Client;
use crate::error::{Error, Result};
use crate::txn::{Compare, Relation, Txn};
use crate::types::KeyValue;

/// The longest pause before the next attempt, after another client was faster.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// A counter; made by [`Client::counter`]. Its key holds the number as decimal text. A missing key counts as 0.
///
/// If [`Error::happened`](crate::Error::happened) is `Unknown`, the change was made once or not at all: read the
/// counter. For other errors, see [`ErrorKind`](crate::ErrorKind).
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// let counter = client.counter("/tickets/last");
/// let ticket = counter.add(1).await?;
/// println!("ticket {ticket} of {}", counter.get().await?);
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
pub struct Counter {
    pub(super) client: Client,
    pub(super) key: Bytes,
}

impl Counter {
    /// Reads the number.
    pub async fn get(&self) -> Result<i64> {
        self.number(self.client.get(&self.key).await?.kv.as_ref())
    }

    /// Adds `amount`, which may be negative. Returns the new number.
    pub async fn add(&self, amount: i64) -> Result<i64> {
        let mut attempts = 0;
        loop {
            let now = self.client.get(&self.key).await?.kv;
            let before = self.number(now.as_ref())?;
            let after = before.checked_add(amount).ok_or_else(|| {
                Error::invalid(format!(
                    "the counter {} is {before}; adding {amount} would exceed the range of i64",
                    self.name()
                ))
            })?;
            if self.replace(now.as_ref(), after).await? {
                return Ok(after);
            }
            tokio::time::sleep(backoff(attempts, PAUSE_MAX)).await;
            attempts += 1;
        }
    }

    /// Sets the number to `new` if it is `expected`. The inner `Err` holds the actual number.
    ///
    /// ```no_run
    /// # async fn example(counter: quorate::Counter) -> quorate::Result<()> {
    /// match counter.compare_and_set(7, 0).await? {
    ///     Ok(()) => println!("reset"),
    ///     Err(now) => println!("the counter is {now}"),
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn compare_and_set(&self, expected: i64, new: i64) -> Result<Result<(), i64>> {
        loop {
            let now = self.client.get(&self.key).await?.kv;
            let says = self.number(now.as_ref())?;
            if says != expected {
                return Ok(Err(says));
            }
            if self.replace(now.as_ref(), new).await? {
                return Ok(Ok(()));
            }
        }
    }

    /// Writes the number if the key is unchanged. Returns whether it was written.
    async fn replace(&self, seen: Option<&KeyValue>, value: i64) -> Result<bool> {
        let unchanged = match seen {
            Some(kv) => Compare::mod_revision(&self.key, Relation::Equal, kv.mod_revision),
            None => Compare::absent(&self.key),
        };
        let write = self.client.put(&self.key, value.to_string()).keep_lease();
        Ok(self.client.txn(Txn::when(unchanged).then(write)).await?.succeeded)
    }

    fn number(&self, kv: Option<&KeyValue>) -> Result<i64> {
        let Some(kv) = kv else { return Ok(0) };
        kv.value_text().parse().map_err(|_| {
            let (name, found) = (self.name(), kv.value_text());
            Error::invalid(format!(
                "{name} is no counter: its value is {found:?}; use another key, or write a number there"
            ))
        })
    }

    fn name(&self) -> std::borrow::Cow<'_, str> {
        String::from_utf8_lossy(&self.key)
    }
}
