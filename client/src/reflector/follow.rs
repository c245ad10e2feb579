//! Reads a subtree, follows it with a watch, and reads it again if the history of the watch is compacted.
//!
//! Invariants:
//! - The watch starts at the revision after the one that was read.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{StreamExt as _, TryStreamExt as _};
use quorate_proto::Revision;

use super::mirror::Mirror;
use super::{Tree, is_path};
use crate::call::backoff;
use crate::client::Client;
use crate::error::{Error, Result};
use crate::watch::WatchStream;

/// How often an idle watch receives a progress mark. The mark lets it resume after a compaction of changes that do not
/// match.
const PROGRESS_EVERY: Duration = Duration::from_secs(5);
/// The longest pause before the subtree is read again after a failure.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The subtree to read.
#[derive(Debug, Clone)]
pub(super) struct Subtree {
    pub(super) client: Client,
    pub(super) path: Bytes,
    pub(super) deadline: Option<Duration>,
}

impl Subtree {
    fn deadline(&self) -> Duration {
        self.deadline.unwrap_or(self.client.state().config.deadline)
    }

    /// Keeps the mirror up to date until that fails for good.
    pub(super) async fn follow(self, mut watch: WatchStream, mirror: Arc<Mirror>) {
        loop {
            let error = match watch.next().await {
                Some(Ok(changes)) => {
                    mirror.take(changes);
                    continue;
                }
                Some(Err(error)) => error,
                None => Error::Closed,
            };
            let restarted = match error {
                Error::Compacted { .. } => self.begin_again().await,
                error => Err(error),
            };
            match restarted {
                Ok((tree, new_watch)) => {
                    mirror.replace(tree, new_watch.requester());
                    watch = new_watch;
                }
                Err(error) => {
                    tracing::warn!(%error, "the reflector has failed");
                    return mirror.fail(error);
                }
            }
        }
    }

    /// Like `begin`, but continues after a temporary error.
    async fn begin_again(&self) -> Result<(Tree, WatchStream)> {
        let mut failures = 0;
        loop {
            match self.begin().await {
                Err(error) if error.is_temporary() || matches!(error, Error::Deadline { .. }) => {
                    tokio::time::sleep(backoff(failures, PAUSE_MAX)).await;
                    failures += 1;
                }
                began => return began,
            }
        }
    }

    /// Reads the subtree, and starts a watch from the next revision.
    pub(super) async fn begin(&self) -> Result<(Tree, WatchStream)> {
        loop {
            let began = async {
                let tree = self.read().await?;
                let from = tree.revision.next();
                let watch = self.client.watch(&self.path).subtree().from(from).progress(PROGRESS_EVERY);
                Ok((tree, watch.deadline(self.deadline()).start().await?))
            };
            match began.await {
                // The revision was compacted between two pages or before the watch. A new read gets a newer one.
                Err(Error::Compacted { .. }) => tokio::task::yield_now().await,
                other => return other,
            }
        }
    }

    async fn read(&self) -> Result<Tree> {
        let mut below = self.path.to_vec();
        if below != b"/" {
            below.push(b'/');
        }
        let mut pages = self.client.prefix(below).deadline(self.deadline()).pages();
        let mut revision = Revision::ZERO;
        let mut kvs = BTreeMap::new();
        while let Some(page) = pages.try_next().await? {
            revision = page.header.revision;
            kvs.extend(page.kvs.into_iter().filter(|kv| is_path(&kv.key)).map(|kv| (kv.key.clone(), kv)));
        }
        if self.path.as_ref() != b"/" {
            let get = self.client.get(&self.path).at(revision).deadline(self.deadline());
            kvs.extend(get.await?.kv.map(|kv| (kv.key.clone(), kv)));
        }
        Ok(Tree { revision, kvs: Arc::new(kvs) })
    }
}
