//! Calls on directories (list, stat, copy, rename) and the compaction of history.
//!
//! Invariants:
//! - All pages of a listing are read at the revision of the first page. The cursor carries this revision.

use bytes::Bytes;
use futures::stream::{BoxStream, StreamExt as _, TryStreamExt as _};
use quorate_proto::{Revision, v1};

use super::{awaited, boxed_stream, fresh, noted, paged, repeatable, single_request};
use crate::call::CallOptions;
use crate::client::Client;
use crate::error::Result;
use crate::types::{Header, KeyValue};

/// A listing of a directory's direct children; made by [`Client::list`]. Awaiting it collects all children.
///
/// For errors, see [`ErrorKind`](crate::ErrorKind).
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// for child in client.list("/config").await?.children {
///     println!("{}{}", child.name, if child.is_directory { "/" } else { "" });
/// }
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
#[must_use = "a builder does nothing until awaited"]
pub struct List {
    pub(super) client: Client,
    pub(super) request: v1::ListRequest,
    pub(super) options: CallOptions,
}

awaited!(List => ListResponse);
fresh!(List);
paged!(List);

impl List {
    /// Returns the values of the children that are keys.
    pub fn with_values(mut self) -> Self {
        self.request.with_values = true;
        self
    }

    /// Lists the directory as it was at this revision. The cost grows with all keys below the directory, not only with
    /// its children.
    pub fn at(mut self, revision: Revision) -> Self {
        self.request.revision = revision.get();
        self
    }

    /// Reads one page.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// let first = client.list("/big").page_size(100).page().await?;
    /// if let Some(cursor) = first.next {
    ///     let second = client.list("/big").page_size(100).after(cursor).page().await?;
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn page(self) -> Result<ListResponse> {
        let answer = self.client.run(self.request, self.options).await?;
        Ok(answer.into())
    }

    /// Returns the children one by one. They are fetched page by page, all at the revision of the first page. The
    /// deadline applies to each page. An error ends the stream.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// use futures::TryStreamExt as _;
    /// let mut children = client.list("/big").stream();
    /// while let Some(child) = children.try_next().await? { println!("{}", child.name); }
    /// # Ok(()) }
    /// ```
    pub fn stream(self) -> ListChildren {
        let each = self.pages().map_ok(|page| futures::stream::iter(page.children.into_iter().map(Ok))).try_flatten();
        ListChildren(each.boxed())
    }

    fn pages(self) -> BoxStream<'static, Result<ListResponse>> {
        futures::stream::try_unfold(Some(self), |list| async move {
            let Some(list) = list else { return Ok(None) };
            let page = list.clone().page().await?;
            let next = page.next.clone().map(|cursor| list.after(cursor));
            Ok(Some((page, next)))
        })
        .boxed()
    }

    async fn run(self) -> Result<ListResponse> {
        let mut pages = self.pages();
        let mut all = ListResponse { header: Header::default(), children: Vec::new(), next: None };
        while let Some(page) = pages.try_next().await? {
            all.header = page.header;
            all.children.extend(page.children);
        }
        Ok(all)
    }
}

/// The end of a page, from which the next page continues: of a [`List`](crate::List), of [`Leases`](crate::Leases), of
/// [`Services`](crate::Services), or of the keys of a lease.
///
/// ```no_run
/// # fn example(page: quorate::ListResponse) {
/// let cursor: Option<quorate::Cursor> = page.next;
/// # }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cursor(pub(crate) Bytes);

impl Cursor {
    /// Converts a cursor of the protocol, which is empty after the last page.
    pub(crate) fn of(next_cursor: Bytes) -> Option<Self> {
        (!next_cursor.is_empty()).then_some(Self(next_cursor))
    }
}

/// A direct child of a directory.
///
/// ```no_run
/// # fn example(child: quorate::Child) {
/// println!("{} (key: {}, directory: {})", child.name, child.is_key, child.is_directory);
/// # }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Child {
    /// The last segment of the child's path.
    pub name: String,
    /// The path is a key.
    pub is_key: bool,
    /// The path is a directory: other paths lie below it.
    pub is_directory: bool,
    /// The key with its value, if [`List::with_values`] was called.
    pub kv: Option<KeyValue>,
}

/// The answer to a [`List`].
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// println!("{} children", client.list("/").await?.children.len());
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListResponse {
    /// The answering member, and the revision that the answer reflects.
    pub header: Header,
    /// The children, in byte order of their names.
    pub children: Vec<Child>,
    /// The start of the next page; `None` on the last page.
    pub next: Option<Cursor>,
}

impl From<v1::ListResponse> for ListResponse {
    fn from(answer: v1::ListResponse) -> Self {
        let child = |child: v1::list_response::Child| Child {
            name: child.name,
            is_key: child.is_key,
            is_directory: child.is_directory,
            kv: child.kv.map(Into::into),
        };
        Self {
            header: answer.header.into(),
            children: answer.children.into_iter().map(child).collect(),
            next: Cursor::of(answer.next_cursor),
        }
    }
}

/// The children of a directory, one by one; made by [`List::stream`]. For errors, see [`ErrorKind`](crate::ErrorKind).
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// use futures::StreamExt as _;
/// let mut children: quorate::ListChildren = client.list("/").stream();
/// while let Some(child) = children.next().await { println!("{}", child?.name); }
/// # Ok(()) }
/// ```
#[must_use = "a stream does nothing until polled"]
pub struct ListChildren(BoxStream<'static, Result<Child>>);

boxed_stream!(ListChildren => Child);

/// A query for the metadata of a path, without its value; made by [`Client::stat`]. For errors, see
/// [`ErrorKind`](crate::ErrorKind).
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// let stat = client.stat("/config").await?;
/// println!("{} children", stat.directory.map_or(0, |directory| directory.children));
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
#[must_use = "a builder does nothing until awaited"]
pub struct Stat {
    pub(super) client: Client,
    pub(super) request: v1::StatRequest,
    pub(super) options: CallOptions,
}

single_request!(Stat => StatResponse);
fresh!(Stat);

impl From<v1::StatResponse> for StatResponse {
    fn from(answer: v1::StatResponse) -> Self {
        Self {
            header: answer.header.into(),
            kv: answer.kv.map(Into::into),
            directory: answer.directory.map(|directory| Directory {
                children: u64::try_from(directory.children).unwrap_or_default(),
                children_revision: Revision(directory.children_revision),
                next_sequence: directory.next_sequence,
            }),
            value_bytes: u64::try_from(answer.value_bytes).unwrap_or_default(),
        }
    }
}

/// The answer to a [`Stat`].
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// let stat = client.stat("/a").await?;
/// if stat.kv.is_none() && stat.directory.is_none() { println!("nothing there"); }
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StatResponse {
    /// The answering member, and the revision that the answer reflects.
    pub header: Header,
    /// The key at the path, without its value; `None` when the path is not a key.
    pub kv: Option<KeyValue>,
    /// The directory at the path; `None` when the path has no children.
    pub directory: Option<Directory>,
    /// The length of the value in bytes.
    pub value_bytes: u64,
}

/// The metadata of a directory.
///
/// ```no_run
/// # fn example(directory: quorate::Directory) {
/// println!("{} children since revision {}", directory.children, directory.children_revision);
/// # }
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Directory {
    /// The number of direct children.
    pub children: u64,
    /// The revision at which a child was last added or removed. It never decreases.
    pub children_revision: Revision,
    /// The number that the next sequential key gets.
    pub next_sequence: i64,
}

/// A copy or move of a subtree in one revision; made by [`Client::copy`] or [`Client::rename`]. For errors, see
/// [`ErrorKind`](crate::ErrorKind).
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// client.copy("/config", "/config-backup").await?;
/// client.rename("/jobs/new", "/jobs/taken").keep_leases().await?;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
#[must_use = "a builder does nothing until awaited"]
pub struct CopyTree {
    pub(super) client: Client,
    pub(super) request: v1::CopyRequest,
    pub(super) remove_source: bool,
    pub(super) options: CallOptions,
}

awaited!(CopyTree => CopyTreeResponse);
repeatable!(CopyTree);
noted!(CopyTree);

impl CopyTree {
    /// Keeps the lease of each key. Without this, the written keys have no lease.
    pub fn keep_leases(mut self) -> Self {
        self.request.keep_leases = true;
        self
    }

    async fn run(self) -> Result<CopyTreeResponse> {
        let Self { client, request, remove_source, options } = self;
        let (header, keys) = if remove_source {
            let v1::CopyRequest { id, from, to, keep_leases, note, override_rules } = request;
            let answer =
                client.run(v1::MoveRequest { id, from, to, keep_leases, note, override_rules }, options).await?;
            (answer.header, answer.moved)
        } else {
            let answer = client.run(request, options).await?;
            (answer.header, answer.copied)
        };
        Ok(CopyTreeResponse { header: header.into(), keys: u64::try_from(keys).unwrap_or_default() })
    }
}

/// The answer to a [`CopyTree`].
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// println!("{} keys copied", client.copy("/a", "/b").await?.keys);
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CopyTreeResponse {
    /// The answering member, and the revision of the copy.
    pub header: Header,
    /// The number of keys that were copied or moved.
    pub keys: u64,
}

/// A compaction of history; made by [`Client::compact`]. For errors, see [`ErrorKind`](crate::ErrorKind).
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// let now = client.get("/a").await?.header.revision;
/// client.compact(now).await?;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
#[must_use = "a builder does nothing until awaited"]
pub struct Compact {
    pub(super) client: Client,
    pub(super) request: v1::CompactRequest,
    pub(super) options: CallOptions,
}

single_request!(Compact => CompactResponse);
repeatable!(Compact);

impl From<v1::CompactResponse> for CompactResponse {
    fn from(answer: v1::CompactResponse) -> Self {
        Self { header: answer.header.into() }
    }
}

/// The answer to a [`Compact`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CompactResponse {
    /// The answering member, and the current revision.
    pub header: Header,
}
