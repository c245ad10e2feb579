//! Reads of many keys, in byte order.
//!
//! Invariants:
//! - All pages of a range are read at the revision of the first page, so that together they are one snapshot.
//! - A page is fetched only when the caller needs it.

use futures::stream::{BoxStream, StreamExt as _, TryStreamExt as _};
use quorate_proto::{Key, Revision, v1};

use super::{awaited, boxed_stream, fresh};
use crate::call::CallOptions;
use crate::client::Client;
use crate::error::Result;
use crate::types::{Header, KeyValue};

/// The number of keys in a page, unless the caller sets another.
const PAGE_KEYS: u32 = 1000;

/// A read of many keys; made by [`Client::range`] or [`Client::prefix`]. Awaiting it collects all keys.
///
/// For errors, see [`ErrorKind`](crate::ErrorKind).
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// use futures::TryStreamExt as _;
/// let few = client.prefix("/config/").limit(10).await?.kvs;
/// let count = client.prefix("/config/").count().await?;
/// let mut all = client.range("/a", "/b").descending().keys_only().stream();
/// while let Some(kv) = all.try_next().await? {
///     println!("{}", kv.key_text());
/// }
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
#[must_use = "a builder does nothing until awaited"]
pub struct Range {
    pub(super) client: Client,
    pub(super) request: v1::RangeRequest,
    pub(super) options: CallOptions,
    pub(super) limit: Option<u64>,
}

awaited!(Range => RangeResponse);
fresh!(Range);

impl Range {
    /// Returns at most this many keys in all.
    pub fn limit(mut self, keys: u64) -> Self {
        self.limit = Some(keys);
        self
    }

    /// Fetches at most this many keys in a page: up to 10 000, by default 1 000.
    pub fn page_size(mut self, keys: u32) -> Self {
        self.request.limit = keys;
        self
    }

    /// Returns the keys from the last to the first.
    pub fn descending(mut self) -> Self {
        self.request.order = v1::range_request::Order::Descending.into();
        self
    }

    /// Leaves out the values.
    pub fn keys_only(mut self) -> Self {
        self.request.keys_only = true;
        self
    }

    /// Leaves out the keys of locks, elections and jobs, as a typed configuration does.
    pub fn configuration_only(mut self) -> Self {
        self.request.configuration_only = true;
        self
    }

    /// Reads the keys as they were at this revision.
    pub fn at(mut self, revision: Revision) -> Self {
        self.request.revision = revision.get();
        self
    }

    /// Counts the keys without reading them.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// println!("{} keys", client.prefix("/config/").count().await?);
    /// # Ok(()) }
    /// ```
    pub async fn count(self) -> Result<u64> {
        let request = v1::RangeRequest { count_only: true, ..self.request };
        let answer = self.client.run(request, self.options).await?;
        Ok(u64::try_from(answer.count).unwrap_or_default())
    }

    /// Reads one page, of at most [`limit`](Self::limit) keys. [`RangeResponse::more`] says whether more keys follow.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// let page = client.prefix("/config/").limit(100).page().await?;
    /// println!("{} keys{}", page.kvs.len(), if page.more { ", and more" } else { "" });
    /// # Ok(()) }
    /// ```
    pub async fn page(mut self) -> Result<RangeResponse> {
        self.request.limit = page_limit(self.request.limit, self.limit);
        let answer = self.client.run(self.request, self.options).await?;
        Ok(answer.into())
    }

    /// Returns the keys one by one. They are fetched page by page, all at the revision of the first page. The deadline
    /// applies to each page. An error ends the stream. If the revision is compacted meanwhile, the error is
    /// [`Error::Compacted`](crate::Error::Compacted).
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// use futures::TryStreamExt as _;
    /// let mut kvs = client.prefix("/config/").stream();
    /// while let Some(kv) = kvs.try_next().await? { println!("{}", kv.key_text()); }
    /// # Ok(()) }
    /// ```
    pub fn stream(self) -> KeyValues {
        let kvs = self.pages().map_ok(|page| futures::stream::iter(page.kvs.into_iter().map(Ok))).try_flatten();
        KeyValues(kvs.boxed())
    }

    pub(crate) fn into_op(mut self) -> v1::RangeRequest {
        self.request.limit = page_limit(self.request.limit, self.limit);
        v1::RangeRequest { read: None, ..self.request }
    }

    fn pages(self) -> BoxStream<'static, Result<RangeResponse>> {
        futures::stream::try_unfold(Some(self), |range| async move {
            let Some(mut range) = range else { return Ok(None) };
            if range.limit == Some(0) {
                return Ok(None);
            }
            let page = range.clone().page().await?;
            range.limit = range.limit.map(|left| left.saturating_sub(page.kvs.len() as u64));
            let next = range.after(&page);
            Ok(Some((page, next)))
        })
        .boxed()
    }

    /// The range that follows this page, if there is more.
    fn after(mut self, page: &RangeResponse) -> Option<Self> {
        let last = page.kvs.last()?;
        if !page.more {
            return None;
        }
        self.request.revision = page.header.revision.get();
        if self.request.order() == v1::range_request::Order::Descending {
            self.request.end = last.key.clone();
        } else {
            self.request.start = Key::after(&last.key).into();
        }
        Some(self)
    }

    async fn run(self) -> Result<RangeResponse> {
        let mut pages = self.pages();
        let mut all = RangeResponse { header: Header::default(), kvs: Vec::new(), more: false };
        while let Some(page) = pages.try_next().await? {
            all.header = page.header;
            all.more = page.more;
            all.kvs.extend(page.kvs);
        }
        Ok(all)
    }
}

pub(super) fn page_limit(page: u32, left: Option<u64>) -> u32 {
    let page = if page == 0 { PAGE_KEYS } else { page };
    left.map_or(page, |left| page.min(u32::try_from(left).unwrap_or(u32::MAX)).max(1))
}

/// The answer to a [`Range`].
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// let all = client.prefix("/config/").await?;
/// println!("{} keys at revision {}", all.kvs.len(), all.header.revision);
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RangeResponse {
    /// The answering member, and the revision that the answer reflects.
    pub header: Header,
    /// The keys, in the requested order.
    pub kvs: Vec<KeyValue>,
    /// More keys of the range follow.
    pub more: bool,
}

impl From<v1::RangeResponse> for RangeResponse {
    fn from(answer: v1::RangeResponse) -> Self {
        Self { header: answer.header.into(), kvs: answer.kvs.into_iter().map(Into::into).collect(), more: answer.more }
    }
}

/// The keys of a [`Range`], one by one; made by [`Range::stream`]. For errors, see [`ErrorKind`](crate::ErrorKind).
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// use futures::StreamExt as _;
/// let mut kvs: quorate::KeyValues = client.prefix("/config/").stream();
/// while let Some(kv) = kvs.next().await { println!("{}", kv?.key_text()); }
/// # Ok(()) }
/// ```
#[must_use = "a stream does nothing until polled"]
pub struct KeyValues(BoxStream<'static, Result<KeyValue>>);

boxed_stream!(KeyValues => KeyValue);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_never_asks_for_more_than_is_left() {
        assert_eq!(page_limit(0, None), 1000);
        assert_eq!(page_limit(0, Some(3)), 3);
        assert_eq!(page_limit(10, Some(u64::MAX)), 10);
    }
}
