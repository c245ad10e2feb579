//! A copy of a subtree in memory, always consistent as of one revision.
//!
//! Invariants:
//! - The copy moves from one revision of the cluster to the next, and never shows a part of a transaction.
//! - Applying the changes of [`Changes`] to its first tree gives the tree of the reflector.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{BoxStream, Stream, StreamExt as _};
use quorate_proto::{Key, Path, Revision, v1};
use tokio::sync::broadcast::error::RecvError;

use crate::client::Client;
use crate::copies::CopyFile;
use crate::error::{Error, Result};
use crate::kv::into_future;
use crate::tasks::TaskGuard;
use crate::types::{Header, IntoBytes, KeyValue};
use crate::watch::{Event, EventKind, WatchEvents};

mod follow;
mod mirror;
#[cfg(feature = "serde")]
mod typed;

use follow::Subtree;
use mirror::Mirror;
#[cfg(feature = "serde")]
pub use typed::{Configuration, Configured, InvalidConfig, SealedText};

/// The first and the longest pause between requests for progress while a caller waits for a revision.
const ASK_FIRST: Duration = Duration::from_millis(20);
const ASK_MAX: Duration = Duration::from_millis(500);

/// A reflector that is ready to start; made by [`Client::reflector`]. For errors, see [`ErrorKind`](crate::ErrorKind).
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// use std::time::Duration;
/// let config = client.reflector("/config").deadline(Duration::from_secs(30)).await?;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
#[must_use = "a builder does nothing until awaited"]
pub struct ReflectorBuilder(Subtree);

impl ReflectorBuilder {
    /// Limits the time without progress for each page of a read. The default is the client's deadline.
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.0.deadline = Some(deadline);
        self
    }

    async fn run(self) -> Result<Reflector> {
        let copy = CopyFile::new(&self.0.client, "cache", &self.0.path);
        let stored = copy.read().await.map(Tree::of);
        self.0.open(stored, copy).await
    }
}

into_future!(ReflectorBuilder => Reflector);

impl Client {
    /// Keeps a path and everything below it in memory. The path `/` means all paths. Awaiting it reads the subtree
    /// once, or opens its [copy](crate::ClientBuilder::cache_dir) during an outage.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// let config = client.reflector("/config").await?;
    /// println!("{:?}", config.get("/config/db/url"));
    /// # Ok(()) }
    /// ```
    pub fn reflector(&self, path: impl IntoBytes) -> ReflectorBuilder {
        ReflectorBuilder(Subtree {
            client: self.clone(),
            path: path.into_bytes(),
            deadline: None,
            configuration_only: false,
        })
    }
}

/// A copy of a subtree in memory; made by [`Client::reflector`]. Clones share the copy, and dropping the last one ends
/// it.
///
/// The reflector survives outages and refusals. If the history it needs is compacted, it reads the subtree again and
/// reports the difference. Meanwhile the copy stays as it was, and [`Reflector::stale`] says why.
///
/// [`Changes`] and [`wait_until`](Self::wait_until) return an error when the client is closed. [`Error::Compacted`] from
/// `wait_until` only means that the cluster was emptied or restored, and that its revisions started again; the copy is
/// still updated.
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// let config = client.reflector("/config").await?;
/// let written = client.put("/config/a", "1").await?;
/// config.wait_until(written.header.revision).await?;
/// assert!(config.get("/config/a").is_some());
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Reflector {
    mirror: Arc<Mirror>,
    _task: Arc<TaskGuard>,
}

impl Reflector {
    /// The current state of a key; `None` if the subtree does not contain it.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Option<KeyValue> {
        self.mirror.read(|tree| tree.get(key).cloned())
    }

    /// The whole subtree as of one revision. This is cheap, but the first change while a snapshot exists copies the
    /// tree.
    ///
    /// ```no_run
    /// # fn example(config: quorate::Reflector) {
    /// let tree = config.snapshot();
    /// for kv in tree.iter() { println!("{} at {}", kv.key_text(), tree.revision()); }
    /// # }
    /// ```
    pub fn snapshot(&self) -> Tree {
        self.mirror.tree()
    }

    /// The revision of the copy.
    pub fn revision(&self) -> Revision {
        self.mirror.read(Tree::revision)
    }

    /// Why the copy may be old; `None` while it follows the cluster. The reflector keeps trying.
    pub fn stale(&self) -> Option<Error> {
        self.mirror.staleness.cause()
    }

    /// How often the whole subtree was read again, such as after a compaction or a refusal. Each time, [`Changes`] has one
    /// difference instead of the single changes.
    pub fn reloads(&self) -> u64 {
        self.mirror.state().borrow().reloads
    }

    /// The changes from now on, with the tree to which they apply.
    ///
    /// ```no_run
    /// # async fn example(config: quorate::Reflector) -> quorate::Result<()> {
    /// use futures::TryStreamExt as _;
    /// let mut changes = config.changes();
    /// println!("starts with {} keys", changes.begins_with().len());
    /// while let Some(change) = changes.try_next().await? {
    ///     match change {
    ///         quorate::Change::Events(changes) => println!("{} events", changes.events.len()),
    ///         quorate::Change::Reset(tree) => println!("a new tree with {} keys", tree.len()),
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    pub fn changes(&self) -> Changes {
        let (tree, receiver) = self.mirror.subscribe();
        let stream = futures::stream::try_unfold((self.clone(), receiver), |(reflector, mut receiver)| async move {
            let mut next = receiver.recv().await;
            while next.as_ref().is_ok_and(|(_, changes)| changes.events.is_empty()) {
                next = receiver.recv().await;
            }
            match next {
                Ok((_, events)) => Ok(Some((Change::Events(WatchEvents::clone(&events)), (reflector, receiver)))),
                Err(RecvError::Lagged(_)) => {
                    let (tree, receiver) = reflector.mirror.subscribe();
                    Ok(Some((Change::Reset(tree), (reflector, receiver))))
                }
                Err(RecvError::Closed) => Err(reflector.mirror.failure()),
            }
        });
        Changes { begins_with: tree, stream: stream.boxed() }
    }

    /// Waits until the copy reflects this revision of the store. After a write, wait for its revision to read the
    /// result here. It also waits while the copy is stale. The future may be dropped at any time.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client, config: quorate::Reflector) -> quorate::Result<()> {
    /// let written = client.put("/config/a", "1").await?;
    /// config.wait_until(written.header.revision).await?;
    /// # Ok(()) }
    /// ```
    pub async fn wait_until(&self, revision: Revision) -> Result<()> {
        let mut state = self.mirror.state();
        let restarts = state.borrow().restarts;
        let mut pause = ASK_FIRST;
        loop {
            if state.borrow().tree.revision < revision {
                self.mirror.request_progress();
            }
            let reached = state
                .wait_for(|now| now.tree.revision >= revision || now.failure.is_some() || now.restarts != restarts);
            match tokio::time::timeout(pause, reached).await {
                Ok(Ok(now)) if now.tree.revision >= revision => return Ok(()),
                Ok(Ok(now)) if now.restarts != restarts => return Err(Error::replaced(now.tree.revision)),
                Ok(Ok(now)) => return Err(now.failure.clone().unwrap_or(Error::Closed)),
                Ok(Err(_)) => return Err(Error::Closed),
                // The mark shows the progress when it was requested, and the member may have been behind.
                Err(_) => pause = (pause * 2).min(ASK_MAX),
            }
        }
    }
}

impl std::fmt::Debug for Reflector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Reflector").field("revision", &self.revision()).finish_non_exhaustive()
    }
}

/// A subtree as of one revision.
///
/// ```no_run
/// # fn example(config: quorate::Reflector) {
/// let tree: quorate::Tree = config.snapshot();
/// println!("{} keys at revision {}", tree.len(), tree.revision());
/// # }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tree {
    revision: Revision,
    cluster_id: u64,
    kvs: Arc<BTreeMap<Bytes, KeyValue>>,
}

impl Tree {
    /// Builds a tree for a test. All keys count as created at `revision`.
    ///
    /// ```
    /// let tree = quorate::Tree::new(quorate::Revision(7), [("/config/pool", "20")]);
    /// assert_eq!(tree.get("/config/pool").unwrap().value, "20");
    /// ```
    pub fn new<K: IntoBytes, V: IntoBytes>(revision: Revision, kvs: impl IntoIterator<Item = (K, V)>) -> Self {
        let at = revision.get();
        let created = v1::KeyValue { create_revision: at, mod_revision: at, version: 1, ..Default::default() };
        let kvs = kvs.into_iter().map(|(key, value)| {
            let kv = v1::KeyValue { key: key.into_bytes(), value: value.into_bytes(), ..created };
            (kv.key.clone(), kv.into())
        });
        Self { revision, cluster_id: 0, kvs: Arc::new(kvs.collect()) }
    }

    /// The revision of the tree.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Reads one key.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Option<&KeyValue> {
        self.kvs.get(key.as_ref())
    }

    /// All keys in byte order.
    pub fn iter(&self) -> impl Iterator<Item = &KeyValue> {
        self.kvs.values()
    }

    /// The number of keys.
    pub fn len(&self) -> usize {
        self.kvs.len()
    }

    /// Whether the tree has no keys.
    pub fn is_empty(&self) -> bool {
        self.kvs.is_empty()
    }

    /// The tree as it would be with the changes of a candidate.
    #[must_use]
    pub fn with(&self, candidate: &crate::Candidate) -> Self {
        let mut kvs = BTreeMap::clone(&self.kvs);
        for (key, value) in candidate.changes.iter().filter(|(key, _)| is_path(key)) {
            let before = kvs.remove(key).as_ref().map(KeyValue::wire).unwrap_or_default();
            kvs.extend(
                value.clone().map(|value| (key.clone(), v1::KeyValue { key: key.clone(), value, ..before }.into())),
            );
        }
        Self { kvs: Arc::new(kvs), ..*self }
    }

    fn of(wire: v1::RangeResponse) -> Self {
        let Header { revision, cluster_id, .. } = wire.header.into();
        let kvs = wire.kvs.into_iter().filter(|kv| is_path(&kv.key)).map(|kv| (kv.key.clone(), kv.into()));
        Self { revision, cluster_id, kvs: Arc::new(kvs.collect()) }
    }

    fn wire(&self) -> v1::RangeResponse {
        let header = v1::Header { cluster_id: self.cluster_id, revision: self.revision.get(), ..Default::default() };
        v1::RangeResponse { header: Some(header), kvs: self.iter().map(KeyValue::wire).collect(), ..Default::default() }
    }

    /// Changes the keys, and gives each event the key as it was before.
    fn apply(&mut self, events: &mut [Event]) {
        for event in events {
            let kvs = Arc::make_mut(&mut self.kvs);
            event.previous = match event.kind {
                EventKind::Put => kvs.insert(event.kv.key.clone(), event.kv.clone()),
                EventKind::Delete => kvs.remove(&event.kv.key),
            };
        }
    }
}

/// An item of [`Changes`].
///
/// ```no_run
/// # fn example(change: quorate::Change) {
/// if let quorate::Change::Events(changes) = change { println!("revision {}", changes.revision); }
/// # }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// The changes of one revision. Each event has the key as it was before. After a compaction, this is the difference
    /// between the old and the new tree.
    Events(WatchEvents),
    /// The stream was polled too slowly. This is the current tree, and later changes apply to it.
    Reset(Tree),
}

/// The changes of a [`Reflector`] as a stream; made by [`Reflector::changes`]. It ends with an error when the
/// client is closed. It may be dropped, or polled again after a pause, at any time.
#[must_use = "a stream does nothing until polled"]
pub struct Changes {
    begins_with: Tree,
    stream: BoxStream<'static, Result<Change>>,
}

impl Changes {
    /// The tree to which the first change applies.
    pub fn begins_with(&self) -> &Tree {
        &self.begins_with
    }
}

impl Stream for Changes {
    type Item = Result<Change>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.stream.poll_next_unpin(context)
    }
}

impl std::fmt::Debug for Changes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Changes").field("begins_with", &self.begins_with.revision).finish_non_exhaustive()
    }
}

/// Whether a key is a path. The reflector ignores other keys.
fn is_path(key: &Bytes) -> bool {
    Key::new(key.clone()).is_ok_and(|key| Path::of(&key).is_some())
}

#[cfg(test)]
mod tests;
