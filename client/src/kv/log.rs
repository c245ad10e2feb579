//! Reads who has changed a subtree, when and why.

use std::fmt;
use std::net::IpAddr;

use bytes::Bytes;
use quorate_proto::v1::log_response::change::Kind;
use quorate_proto::{ApiTokenId, Revision, v1};

use super::{fresh, single_request};
use crate::call::CallOptions;
use crate::client::Client;
use crate::rules::LogEvent;
use crate::types::{Header, IntoBytes};

impl Client {
    /// Lists the revisions that have changed a path or the keys below it, the newest first. With a `/` at its end, the path
    /// itself is left out. The caller needs the right to read all these keys.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// client.put("/config/pool", "40").note("ticket 812").await?;
    /// for entry in client.log("/config").limit(10).await?.entries {
    ///     let Some(author) = entry.author else { continue };
    ///     println!("{}: {author}: {}", entry.revision, author.note);
    /// }
    /// # Ok(()) }
    /// ```
    pub fn log(&self, path: impl IntoBytes) -> Log {
        let request = v1::LogRequest { key: path.into_bytes(), ..Default::default() };
        Log { client: self.clone(), request, options: CallOptions::default() }
    }
}

/// A query for one page of the changes of a subtree; made by [`Client::log`].
#[derive(Debug, Clone)]
#[must_use = "a builder does nothing until awaited"]
pub struct Log {
    client: Client,
    request: v1::LogRequest,
    options: CallOptions,
}

single_request!(Log => LogPage);
fresh!(Log);

impl Log {
    /// Covers all keys that begin with the given bytes, which need not be a path.
    pub fn prefix(mut self) -> Self {
        self.request.prefix = true;
        self
    }

    /// Also fills [`LogPage::events`].
    pub fn events(mut self) -> Self {
        self.request.events = true;
        self
    }

    /// Returns only revisions before this one. For the next page, pass [`LogPage::next`].
    pub fn before(mut self, revision: Revision) -> Self {
        self.request.before_revision = revision.get();
        self
    }

    /// Returns at most this many revisions: up to 10 000, by default 1 000. A page also ends at 3 MiB.
    pub fn limit(mut self, revisions: u32) -> Self {
        self.request.limit = revisions;
        self
    }
}

/// The answer to a [`Log`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogPage {
    /// The answering member, and the revision that the answer reflects.
    pub header: Header,
    /// The newest first. A page may be empty although more follow.
    pub entries: Vec<LogEntry>,
    /// For [`Log::before`]. `None` on the last page.
    pub next: Option<Revision>,
    /// The revisions up to this one are listed only if a rule keeps them.
    pub compact_revision: Revision,
    /// With [`Log::events`]: the ends of rollouts and the changes of rules in the time of this page, the newest first.
    pub events: Vec<LogEvent>,
    /// Older events of this page are missing, because they have ended at [`Log::limit`], or at 512 KiB.
    pub events_omitted: bool,
}

/// One revision that has changed the subtree.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogEntry {
    /// The revision.
    pub revision: Revision,
    /// `None` if the revision is older than state version 8.
    pub author: Option<Author>,
    /// The first 100 keys that it has changed in the subtree.
    pub changes: Vec<(Bytes, ChangeKind)>,
    /// The number of all such keys.
    pub change_count: u64,
}

/// What a revision has done to a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ChangeKind {
    /// The key did not exist before.
    Created,
    /// The key got a new version.
    Changed,
    /// The key was deleted.
    Deleted,
    /// The key was deleted because its lease has expired, or was revoked.
    LeaseEnded,
}

/// Who has made a revision, when and why. It displays the name and the address, as in `alice at 10.0.0.7`.
/// The note of an API token follows its id, and the subject of a JWT follows its user.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Author {
    /// The name of the user.
    pub user: Option<String>,
    /// The subject of the JWT with which the user logged in.
    pub subject: Option<String>,
    /// The API token.
    pub token: Option<ApiTokenId>,
    /// The note of the API token. Empty if it has none, or if it was revoked.
    pub token_note: String,
    /// The cluster has made the change by itself, as when a lease expires.
    pub is_cluster: bool,
    /// Where the request came from. It may be the address of a proxy or an agent.
    pub address: Option<IpAddr>,
    /// Empty without a note.
    pub note: String,
    /// The wall clock of the leader, in milliseconds since the Unix epoch.
    pub made_unix_ms: i64,
    /// The change has passed the rules of its subtree by the right `cluster`.
    pub overrode_rules: bool,
}

impl fmt::Display for Author {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let purpose = if self.token_note.is_empty() { String::new() } else { format!(" ({})", self.token_note) };
        let subject = self.subject.as_ref().map(|subject| format!(" ({subject})")).unwrap_or_default();
        let user = self.user.as_ref().map(|user| format!("{user}{subject}"));
        let name = user.or_else(|| self.token.map(|token| format!("token {token}{purpose}")));
        match (name, self.address) {
            (Some(name), Some(address)) => write!(f, "{name} at {address}"),
            (Some(name), None) => f.write_str(&name),
            (None, Some(address)) => address.fmt(f),
            (None, None) => f.write_str(if self.is_cluster { "the cluster" } else { "a client" }),
        }
    }
}

impl From<v1::Author> for Author {
    fn from(author: v1::Author) -> Self {
        Self {
            user: Some(author.user).filter(|user| !user.is_empty()),
            subject: Some(author.subject).filter(|subject| !subject.is_empty()),
            token: ApiTokenId::new(author.token_id),
            token_note: author.token_note,
            is_cluster: author.cluster,
            address: author.address.parse().ok(),
            note: author.note,
            made_unix_ms: author.made_unix_ms,
            overrode_rules: author.overrode_rules,
        }
    }
}

impl From<v1::LogResponse> for LogPage {
    fn from(answer: v1::LogResponse) -> Self {
        let change = |change: v1::log_response::Change| {
            let kind = match change.kind() {
                Kind::Created => ChangeKind::Created,
                Kind::Changed | Kind::Unspecified => ChangeKind::Changed,
                Kind::Deleted => ChangeKind::Deleted,
                Kind::LeaseEnded => ChangeKind::LeaseEnded,
            };
            (change.key, kind)
        };
        let entries = answer.entries.into_iter().map(|entry| LogEntry {
            revision: Revision(entry.revision),
            author: entry.author.map(Author::from),
            changes: entry.changes.into_iter().map(change).collect(),
            change_count: u64::try_from(entry.change_count).unwrap_or_default(),
        });
        Self {
            header: answer.header.into(),
            entries: entries.collect(),
            next: Some(Revision(answer.next_before_revision)).filter(|next| *next > Revision::ZERO),
            compact_revision: Revision(answer.compact_revision),
            events: answer.events,
            events_omitted: answer.events_omitted,
        }
    }
}
