//! Reads a subtree, follows it with a watch, and reads it again whenever the watch ends.
//!
//! Invariants:
//! - The watch starts at the revision after the one that was read. It never continues a copy from the disk.
//! - Only the end of the client ends a reflector that has a tree.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::StreamExt as _;
use quorate_proto::{Key, Path, v1};

use super::mirror::Mirror;
use super::{Reflector, Tree};
use crate::call::{CallOptions, Loading, backoff};
use crate::client::Client;
use crate::copies::CopyFile;
use crate::error::{Error, Result};
use crate::staleness::Staleness;
use crate::tasks::{self, Task};
use crate::watch::WatchStream;

/// How often an idle watch receives a progress mark. The mark lets it resume after a compaction of changes that do not
/// match.
const PROGRESS_EVERY: Duration = Duration::from_secs(5);
/// The longest pause before the subtree is read again after a failure.
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// The number of keys in a page.
const PAGE_KEYS: u32 = 1000;

/// The subtree to read.
#[derive(Debug, Clone)]
pub(super) struct Subtree {
    pub(super) client: Client,
    pub(super) path: Bytes,
    pub(super) deadline: Option<Duration>,
    /// Leaves out the keys of locks and jobs.
    pub(super) configuration_only: bool,
}

impl Subtree {
    /// Starts a reflector that stores its trees in `copy`. During an outage it begins with `fallback`.
    pub(super) async fn open(self, fallback: Option<Tree>, copy: CopyFile) -> Result<Reflector> {
        if self.path.as_ref() != b"/" {
            Path::new(self.path.clone()).map_err(|error| Error::invalid(error.to_string()))?;
        }
        let shared = self.client.state().clone();
        shared.check_usable()?;
        let staleness = Arc::new(Staleness::new(format!("the cache of {}", String::from_utf8_lossy(&self.path))));
        let began = shared.endpoints.outage.load(fallback.is_some(), Box::pin(self.begin(&staleness))).await;
        let (tree, watch) = match (began, fallback) {
            (Ok((tree, watch)), _) => (tree, Some(watch)),
            (Err(error), Some(tree)) if error.is_outage() && shared.admits_copy(tree.cluster_id, &staleness.name) => {
                staleness.set(error);
                (tree, None)
            }
            (Err(error), _) => return Err(error),
        };
        let requester = watch.as_ref().map(WatchStream::requester).unwrap_or_default();
        let mirror = Arc::new(Mirror::new(tree, requester, staleness));
        if watch.is_some() {
            store(&mirror, &copy);
            copy.flush().await;
        }
        let following = shared.shutdown.until_closed(self.follow(watch, mirror.clone(), copy));
        let followed = FollowedMirror(mirror.clone());
        let task = tasks::spawn(&shared.runtime, Task::Reflector, async move {
            let _ = following.await;
            drop(followed);
        });
        Ok(Reflector { mirror, _task: Arc::new(task) })
    }

    /// Keeps the mirror up to date.
    async fn follow(self, mut watch: Option<WatchStream>, mirror: Arc<Mirror>, copy: CopyFile) {
        let mut failures = 0;
        loop {
            let has_changed = match &mut watch {
                Some(watch) => watch.next().await.unwrap_or(Err(Error::Closed)).map(|changes| {
                    failures = 0;
                    let has_events = !changes.is_progress();
                    mirror.take(changes);
                    has_events
                }),
                None => self.begin(&mirror.staleness).await.map(|(tree, new_watch)| {
                    mirror.replace(tree, new_watch.requester());
                    watch = Some(new_watch);
                    true
                }),
            };
            match has_changed {
                Ok(true) => store(&mirror, &copy),
                Ok(false) => {}
                Err(error) => {
                    watch = None;
                    self.client.state().config.login.read_again_after(&error);
                    mirror.staleness.set(error);
                    tokio::time::sleep(backoff(failures, PAUSE_MAX)).await;
                    failures = failures.saturating_add(1);
                }
            }
        }
    }

    /// Reads the subtree, and starts a watch from the next revision.
    async fn begin(&self, staleness: &Arc<Staleness>) -> Result<(Tree, WatchStream)> {
        let deadline = self.deadline.unwrap_or(self.client.state().config.deadline);
        loop {
            let began = async {
                let tree = self.read().await?;
                self.client.state().endpoints.outage.end();
                let watch = self.client.watch(&self.path).subtree().from(tree.revision.next());
                let watch = if self.configuration_only { watch.configuration_only() } else { watch };
                let watch = watch.progress(PROGRESS_EVERY).deadline(deadline).report_to(staleness.clone());
                Ok((tree, watch.start().await?))
            };
            match began.await {
                // The revision was compacted between two pages or before the watch. A new read gets a newer one.
                Err(Error::Compacted { .. }) => tokio::task::yield_now().await,
                other => return other,
            }
        }
    }

    async fn read(&self) -> Result<Tree> {
        let options = || CallOptions { deadline: self.deadline, write_id: None };
        let is_root = self.path.as_ref() == b"/";
        let start = if is_root { self.path.clone() } else { Bytes::from([&self.path[..], b"/"].concat()) };
        let end = Key::prefix_end(&start).unwrap_or_default();
        let configuration_only = self.configuration_only;
        let mut range = v1::RangeRequest { start, end, limit: PAGE_KEYS, configuration_only, ..Default::default() };
        let mut all = self.client.run(Loading(range.clone()), options()).await?;
        range.revision = all.header.as_ref().map_or(0, |header| header.revision);
        while let Some(last) = all.kvs.last().filter(|_| all.more) {
            range.start = Key::after(&last.key).into();
            let page = self.client.run(Loading(range.clone()), options()).await?;
            all.more = page.more && !page.kvs.is_empty();
            all.kvs.extend(page.kvs);
        }
        if !is_root {
            let get = v1::GetRequest { key: self.path.clone(), revision: range.revision, ..Default::default() };
            all.kvs.extend(self.client.run(Loading(get), options()).await?.kv);
        }
        Ok(Tree::of(all))
    }
}

/// Tells the readers of a mirror that its task has ended, with the client or with its runtime.
struct FollowedMirror(Arc<Mirror>);

impl Drop for FollowedMirror {
    fn drop(&mut self) {
        self.0.fail(Error::Closed);
    }
}

/// The writer takes the tree later, because each change would copy a tree that waits for it.
fn store(mirror: &Arc<Mirror>, copy: &CopyFile) {
    let mirror = mirror.clone();
    copy.store(move || mirror.tree().wire());
}
