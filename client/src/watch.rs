//! Watches: they deliver changes as they happen, one whole transaction at a time, and resume after failures.
//!
//! Invariants:
//! - Every matching change is delivered once, in revision order, and a transaction is never split. If that is
//!   impossible, the stream ends with an error.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::stream::{BoxStream, Stream, StreamExt as _};
use quorate_proto::{Key, Revision, v1};

use crate::client::Client;
use crate::error::Result;
use crate::staleness::Staleness;
use crate::types::{IntoBytes, KeyValue, milliseconds};

mod assembler;
mod follower;

pub(crate) use follower::ProgressRequester;
use follower::WatchFollower;

/// A watch that is ready to start; made by [`Client::watch`]. For errors, see [`WatchStream`].
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// use futures::TryStreamExt as _;
/// let now = client.get("/config/db").await?.header.revision;
/// let mut watch = client.watch("/config").subtree().from(now.next()).previous().start().await?;
/// while let Some(changes) = watch.try_next().await? {
///     for event in &changes.events {
///         println!("{:?} {} at {}", event.kind, event.kv.key_text(), changes.revision);
///     }
/// }
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
#[must_use = "a watch does nothing until started"]
pub struct Watch {
    client: Client,
    create: v1::WatchCreate,
    deadline: Option<Duration>,
    give_up_after: Option<Duration>,
    staleness: Option<Arc<Staleness>>,
}

impl Client {
    /// Watches one key. [`Watch::prefix`], [`Watch::subtree`], [`Watch::children`] and [`Watch::range_to`] watch more
    /// keys.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// let mut watch = client.watch("/config/db/url").start().await?;
    /// # Ok(()) }
    /// ```
    pub fn watch(&self, key: impl IntoBytes) -> Watch {
        let create = v1::WatchCreate { watch_id: 1, key: key.into_bytes(), ..Default::default() };
        Watch { client: self.clone(), create, deadline: None, give_up_after: None, staleness: None }
    }
}

impl Watch {
    /// Watches all keys that start with the given key.
    pub fn prefix(self) -> Self {
        let end = Key::prefix_end(&self.create.key).unwrap_or_default();
        self.range_to(end)
    }

    /// Watches all keys from the given key to `end` (exclusive). An empty `end` means no end.
    pub fn range_to(mut self, end: impl IntoBytes) -> Self {
        self.create.end = end.into_bytes();
        self.scope(v1::watch_create::Scope::Range)
    }

    /// Watches the given path and everything below it. The path `/` means all paths.
    pub fn subtree(self) -> Self {
        self.scope(v1::watch_create::Scope::Subtree)
    }

    /// Watches the direct children of the given path.
    pub fn children(self) -> Self {
        self.scope(v1::watch_create::Scope::Children)
    }

    /// Starts with the changes of this revision. Without this, the watch delivers the changes after its start.
    pub fn from(mut self, revision: Revision) -> Self {
        self.create.start_revision = revision.get();
        self
    }

    /// Adds to each event the key as it was before the change, unless that state is compacted.
    pub fn previous(mut self) -> Self {
        self.create.previous_values = true;
        self
    }

    /// Leaves out the keys of locks, elections and jobs, as a typed configuration does. The delete of such a key may still come.
    pub fn configuration_only(mut self) -> Self {
        self.create.configuration_only = true;
        self
    }

    /// Leaves out puts.
    pub fn no_puts(mut self) -> Self {
        self.create.no_puts = true;
        self
    }

    /// Leaves out deletes.
    pub fn no_deletes(mut self) -> Self {
        self.create.no_deletes = true;
        self
    }

    /// Sends a progress mark this often (at least 100 ms) while nothing matches. It says up to which revision all
    /// changes were delivered.
    pub fn progress(mut self, interval: Duration) -> Self {
        self.create.progress_interval_ms = milliseconds(interval).max(100);
        self
    }

    /// Limits the time for the start. The default is the client's deadline.
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.deadline = Some(deadline);
        self
    }

    /// Ends the stream with an error when no member has served the watch for this time. By default, the watch never
    /// gives up.
    pub fn give_up_after(mut self, duration: Duration) -> Self {
        self.give_up_after = Some(duration);
        self
    }

    /// Starts the watch. When this returns, a member serves the watch, and no later change will be missed.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// let watch = client.watch("/config").subtree().start().await?;
    /// println!("from revision {}", watch.next_revision());
    /// # Ok(()) }
    /// ```
    pub async fn start(self) -> Result<WatchStream> {
        let deadline = self.deadline.unwrap_or(self.client.state().config.deadline);
        let mut follower = WatchFollower::new(self.client.clone(), self.create, self.give_up_after);
        follower.start(deadline).await?;
        follower.staleness = self.staleness;
        Ok(WatchStream {
            next_revision: follower.next_revision(),
            requester: follower.requester(),
            events: futures::stream::try_unfold(follower, |mut follower| async move {
                let events = follower.next().await?;
                Ok(Some((events, follower)))
            })
            .boxed(),
        })
    }

    /// Records each break of the stream there. After a break, the watch asks for a progress mark.
    pub(crate) fn report_to(mut self, staleness: Arc<Staleness>) -> Self {
        self.staleness = Some(staleness);
        self
    }

    fn scope(mut self, scope: v1::watch_create::Scope) -> Self {
        self.create.scope = scope.into();
        self
    }
}

/// The changes that a watch delivers, one item for each revision. When a member fails, the watch continues at another
/// one. It skips and repeats nothing.
///
/// An error ends the stream. After [`Error::Compacted`](crate::Error::Compacted), read the data again and start a new
/// watch from the revision that was read. For other errors, see [`ErrorKind`](crate::ErrorKind).
///
/// The stream may be dropped, or polled again after a pause, at any time; it loses no item. It only works while it is
/// polled. A watch that is polled too slowly is served from history.
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// use futures::StreamExt as _;
/// let mut watch: quorate::WatchStream = client.watch("/jobs").children().start().await?;
/// match watch.next().await {
///     Some(Ok(changes)) => println!("{} events", changes.events.len()),
///     Some(Err(quorate::Error::Compacted { compact_revision, .. })) => println!("the oldest is {compact_revision}"),
///     Some(Err(error)) => return Err(error),
///     None => {}
/// }
/// # Ok(()) }
/// ```
#[must_use = "a stream does nothing until polled"]
pub struct WatchStream {
    next_revision: Revision,
    requester: ProgressRequester,
    events: BoxStream<'static, Result<WatchEvents>>,
}

impl WatchStream {
    /// The first revision that was not delivered. A later watch that starts here misses nothing and repeats nothing.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client, watch: quorate::WatchStream) -> quorate::Result<()> {
    /// let next = watch.next_revision();
    /// drop(watch);
    /// let again = client.watch("/jobs").children().from(next).start().await?;
    /// # Ok(()) }
    /// ```
    pub fn next_revision(&self) -> Revision {
        self.next_revision
    }

    /// Requests a progress mark. It arrives as an item without events.
    pub fn request_progress(&self) {
        self.requester.request();
    }

    pub(crate) fn requester(&self) -> ProgressRequester {
        self.requester.clone()
    }
}

impl Stream for WatchStream {
    type Item = Result<WatchEvents>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let item = self.events.poll_next_unpin(context);
        if let Poll::Ready(Some(Ok(events))) = &item {
            self.next_revision = self.next_revision.max(events.revision.next());
        }
        item
    }
}

impl std::fmt::Debug for WatchStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WatchStream").field("next_revision", &self.next_revision).finish_non_exhaustive()
    }
}

/// The matching changes of one revision, or a progress mark.
///
/// ```no_run
/// # fn example(changes: quorate::WatchEvents) {
/// if changes.is_progress() { println!("all seen up to {}", changes.revision); }
/// # }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WatchEvents {
    /// The revision. All changes up to it have now been delivered.
    pub revision: Revision,
    /// The changes in their order. A progress mark has none.
    pub events: Vec<Event>,
}

impl WatchEvents {
    /// Whether this is a progress mark: all changes up to `revision` have been delivered.
    ///
    /// ```no_run
    /// # fn example(changes: quorate::WatchEvents) { assert_eq!(changes.is_progress(), changes.events.is_empty()); }
    /// ```
    pub fn is_progress(&self) -> bool {
        self.events.is_empty()
    }
}

/// The change of one key.
///
/// ```no_run
/// # fn example(event: quorate::Event) {
/// if event.kind == quorate::EventKind::Delete && event.lease_ended { println!("{} expired", event.kv.key_text()); }
/// # }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// The kind of the change.
    pub kind: EventKind,
    /// The key after the change. After a delete, only its name and `mod_revision` are set.
    pub kv: KeyValue,
    /// The key before the change, if [`Watch::previous`] was called and the state is not compacted.
    pub previous: Option<KeyValue>,
    /// The key was deleted because its lease ended.
    pub lease_ended: bool,
}

/// The kind of a change.
///
/// ```no_run
/// # fn example(event: quorate::Event) {
/// match event.kind {
///     quorate::EventKind::Put => println!("+ {}", event.kv.key_text()),
///     quorate::EventKind::Delete => println!("- {}", event.kv.key_text()),
/// }
/// # }
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventKind {
    /// The key was written.
    Put,
    /// The key was deleted.
    Delete,
}

impl From<v1::Event> for Event {
    fn from(event: v1::Event) -> Self {
        Self {
            kind: match event.kind() {
                v1::event::Kind::Put => EventKind::Put,
                v1::event::Kind::Delete => EventKind::Delete,
            },
            kv: event.kv.unwrap_or_default().into(),
            previous: event.previous.map(Into::into),
            lease_ended: event.lease_ended,
        }
    }
}

#[cfg(test)]
mod tests;
