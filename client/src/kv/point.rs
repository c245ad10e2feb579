//! Calls on one key: get, put and delete. A delete can also remove a subtree or a range.
//!
//! Invariants:
//! - The last call of `lease`, `ttl` and `keep_lease` counts, and so does the last expectation.

use std::time::Duration;

use bytes::Bytes;
use quorate_proto::{LeaseId, Revision, v1};

use super::{awaited, conditional, fresh, noted, repeatable, single_request};
use crate::call::CallOptions;
use crate::client::Client;
use crate::error::Result;
use crate::fenced_write::{Fence, fenceable, unexpected_result};
use crate::txn::OpResult;
use crate::types::{Header, KeyValue, milliseconds};

/// A read of one key; made by [`Client::get`]. For errors, see [`ErrorKind`](crate::ErrorKind).
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// let now = client.get("/a").await?;
/// let then = client.get("/a").at(quorate::Revision(7)).await?;
/// let quick = client.get("/a").serializable().min_revision(now.header.revision).await?;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
#[must_use = "a builder does nothing until awaited"]
pub struct Get {
    pub(super) client: Client,
    pub(crate) request: v1::GetRequest,
    pub(super) options: CallOptions,
}

single_request!(Get => GetResponse);
fresh!(Get);

impl Get {
    /// Reads the key as it was at this revision.
    pub fn at(mut self, revision: Revision) -> Self {
        self.request.revision = revision.get();
        self
    }
}

/// The answer to a [`Get`].
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// let answer = client.get("/a").await?;
/// match answer.kv {
///     Some(kv) => println!("{} since revision {}", kv.value_text(), kv.mod_revision),
///     None => println!("absent at revision {}", answer.header.revision),
/// }
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GetResponse {
    /// The answering member, and the revision that the answer reflects.
    pub header: Header,
    /// The key with its value; `None` when the key does not exist.
    pub kv: Option<KeyValue>,
}

impl GetResponse {
    /// The value; `None` when the key does not exist.
    pub fn into_value(self) -> Option<Bytes> {
        self.kv.map(|kv| kv.value)
    }
}

impl From<v1::GetResponse> for GetResponse {
    fn from(answer: v1::GetResponse) -> Self {
        Self { header: answer.header.into(), kv: answer.kv.map(Into::into) }
    }
}

/// A write of one key; made by [`Client::put`].
///
/// A failed expectation is an error with [`Reason::Precondition`](crate::Reason::Precondition), and nothing is written.
/// For all other errors, see [`ErrorKind`](crate::ErrorKind).
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// use std::time::Duration;
/// client.put("/once", "1").expect_absent().await?;
/// client.put("/session/7", "here").ttl(Duration::from_secs(30)).await?;
/// let job = client.put("/queue", "work").sequential().await?;
/// println!("written as {}", job.key_text());
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
#[must_use = "a builder does nothing until awaited"]
pub struct Put {
    pub(super) client: Client,
    pub(crate) request: v1::PutRequest,
    pub(crate) fences: Vec<Fence>,
    pub(super) options: CallOptions,
}

awaited!(Put => PutResponse);
conditional!(Put);
repeatable!(Put);
noted!(Put);
fenceable!(Put);

impl Put {
    async fn run(self) -> Result<PutResponse> {
        if self.fences.is_empty() {
            return Ok(self.client.run(self.request, self.options).await?.into());
        }
        // Boxed, so that the future of a write without a fence stays small.
        match Box::pin(self.client.run_fenced(v1::txn_op::Op::Put(self.request), &self.fences, self.options)).await? {
            OpResult::Put(put) => Ok(put),
            _ => Err(unexpected_result()),
        }
    }

    /// Attaches the key to this lease: the key is deleted when the lease ends.
    pub fn lease(mut self, lease: impl Into<LeaseId>) -> Self {
        self.request.owner = Some(v1::put_request::Owner::LeaseId(lease.into().get()));
        self
    }

    /// Deletes the key after this time (500 ms to 10 years) unless it is written again.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.request.owner = Some(v1::put_request::Owner::TtlMs(milliseconds(ttl)));
        self
    }

    /// Keeps the lease that the key has now.
    pub fn keep_lease(mut self) -> Self {
        self.request.owner = Some(v1::put_request::Owner::KeepLease(true));
        self
    }

    /// Writes only if the key does not exist.
    pub fn expect_absent(self) -> Self {
        self.expect(v1::expect::What::Absent(true))
    }

    /// Writes only if the parent path exists, as a key or as a directory.
    pub fn must_have_parent(mut self) -> Self {
        self.request.must_have_parent = true;
        self
    }

    /// Treats the key as a directory and writes a new child, `<key>/<number>`. The cluster chooses the number, which
    /// has 20 digits and only grows.
    pub fn sequential(mut self) -> Self {
        self.request.sequential = true;
        self
    }
}

/// The answer to a [`Put`].
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// let written = client.put("/a", "2").previous().await?;
/// if let Some(before) = written.previous { println!("was {}", before.value_text()); }
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PutResponse {
    /// The answering member, and the revision of the write.
    pub header: Header,
    /// The key that was written. A sequential write chooses its own key.
    pub key: Bytes,
    /// The key before the write, if [`Put::previous`] was called and the key existed.
    pub previous: Option<KeyValue>,
    /// The lease that the key has now.
    pub lease: Option<LeaseId>,
    /// The cluster had already applied this write in an earlier attempt, whose answer was lost. `previous` is then
    /// always `None`.
    pub replayed: bool,
}

impl PutResponse {
    /// The key that was written, as text. Bytes that are not UTF-8 are replaced.
    pub fn key_text(&self) -> std::borrow::Cow<'_, str> {
        String::from_utf8_lossy(&self.key)
    }
}

impl From<v1::PutResponse> for PutResponse {
    fn from(answer: v1::PutResponse) -> Self {
        Self {
            header: answer.header.into(),
            key: answer.key,
            previous: answer.previous.map(Into::into),
            lease: LeaseId::new(answer.lease_id),
            replayed: answer.replayed,
        }
    }
}

/// A delete; made by [`Client::delete`], [`Client::delete_subtree`] or [`Client::delete_range`].
///
/// Deleting a missing key succeeds, unless [`expect_present`](Self::expect_present) is called. A failed expectation is an
/// error with [`Reason::Precondition`](crate::Reason::Precondition), and nothing is deleted.
/// For all other errors, see [`ErrorKind`](crate::ErrorKind).
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// client.delete("/a").expect_revision(quorate::Revision(7)).await?;
/// let gone = client.delete_subtree("/old").previous().await?;
/// println!("{} keys", gone.deleted);
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
#[must_use = "a builder does nothing until awaited"]
pub struct Delete {
    pub(super) client: Client,
    pub(crate) request: v1::DeleteRequest,
    pub(crate) fences: Vec<Fence>,
    pub(super) options: CallOptions,
}

awaited!(Delete => DeleteResponse);
conditional!(Delete);
repeatable!(Delete);
noted!(Delete);
fenceable!(Delete);

impl Delete {
    async fn run(self) -> Result<DeleteResponse> {
        if self.fences.is_empty() {
            return Ok(self.client.run(self.request, self.options).await?.into());
        }
        // Boxed, so that the future of a write without a fence stays small.
        match Box::pin(self.client.run_fenced(v1::txn_op::Op::Delete(self.request), &self.fences, self.options)).await?
        {
            OpResult::Delete(delete) => Ok(delete),
            _ => Err(unexpected_result()),
        }
    }

    /// Deletes only if the path has no children.
    pub fn must_be_empty(mut self) -> Self {
        self.request.must_be_empty = true;
        self
    }
}

/// The answer to a [`Delete`].
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// if client.delete("/a").await?.deleted == 0 { println!("the key did not exist"); }
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeleteResponse {
    /// The answering member, and the revision of the delete.
    pub header: Header,
    /// The number of deleted keys.
    pub deleted: u64,
    /// The deleted keys, if [`Delete::previous`] was called.
    pub previous: Vec<KeyValue>,
    /// The cluster had already applied this delete in an earlier attempt, whose answer was lost. `previous` is then
    /// empty.
    pub replayed: bool,
}

impl From<v1::DeleteResponse> for DeleteResponse {
    fn from(answer: v1::DeleteResponse) -> Self {
        Self {
            header: answer.header.into(),
            deleted: u64::try_from(answer.deleted).unwrap_or_default(),
            previous: answer.previous.into_iter().map(Into::into).collect(),
            replayed: answer.replayed,
        }
    }
}
