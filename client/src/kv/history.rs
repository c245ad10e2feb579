//! Reads the earlier versions of a key.

use quorate_proto::{Revision, v1};

use super::{Author, fresh, single_request};
use crate::call::CallOptions;
use crate::client::Client;
use crate::types::{Header, IntoBytes, KeyValue};

impl Client {
    /// Lists the versions of a key that are not compacted, the newest first.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// for version in client.history("/config/limit").limit(10).await?.versions {
    ///     println!("{}: {:?}", version.revision, version.kv.map(|kv| kv.value));
    /// }
    /// # Ok(()) }
    /// ```
    pub fn history(&self, key: impl IntoBytes) -> History {
        let request = v1::HistoryRequest { key: key.into_bytes(), ..Default::default() };
        History { client: self.clone(), request, options: CallOptions::default() }
    }
}

/// A query for one page of a key's versions; made by [`Client::history`].
#[derive(Debug, Clone)]
#[must_use = "a builder does nothing until awaited"]
pub struct History {
    client: Client,
    request: v1::HistoryRequest,
    options: CallOptions,
}

single_request!(History => HistoryPage);
fresh!(History);

impl History {
    /// Returns only versions before this revision. For the next page, pass the revision of the last version.
    pub fn before(mut self, revision: Revision) -> Self {
        self.request.before_revision = revision.get();
        self
    }

    /// Returns at most this many versions: up to 10 000, by default 1 000. A page also ends at 3 MiB.
    pub fn limit(mut self, versions: u32) -> Self {
        self.request.limit = versions;
        self
    }
}

/// The answer to a [`History`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct HistoryPage {
    /// The answering member, and the revision that the answer reflects.
    pub header: Header,
    /// The newest first.
    pub versions: Vec<KeyVersion>,
    /// Older versions follow.
    pub more: bool,
    /// Versions that had been replaced or deleted by this revision are gone.
    pub compact_revision: Revision,
}

/// One change of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyVersion {
    /// The revision of the change.
    pub revision: Revision,
    /// The key after the change; `None` for a deletion.
    pub kv: Option<KeyValue>,
    /// `None` if the revision is compacted, or older than state version 8.
    pub author: Option<Author>,
}

impl From<v1::HistoryResponse> for HistoryPage {
    fn from(answer: v1::HistoryResponse) -> Self {
        let versions = answer.versions.into_iter().map(|version| {
            let kv = version.kv.unwrap_or_default();
            let (revision, author) = (Revision(kv.mod_revision), version.author.map(Author::from));
            KeyVersion { revision, kv: (!version.deleted).then(|| kv.into()), author }
        });
        let (header, compact_revision) = (answer.header.into(), Revision(answer.compact_revision));
        Self { header, versions: versions.collect(), more: answer.more, compact_revision }
    }
}
