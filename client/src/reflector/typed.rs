//! Configuration as a type of the caller, which follows a key or a subtree.
//!
//! Invariants:
//! - The value and its copy on disk are those of the last valid tree.
//! - A tree with the same values as the one before it is not reported.
//! - A value keeps the id of the cluster that it came from, and is stale while another cluster answers.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use quorate_proto::Revision;
use serde::de::DeserializeOwned;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{broadcast, watch};

use super::mirror::Published;
use super::{Reflector, Tree};
use crate::client::Client;
use crate::copies::CopyFile;
use crate::error::{Error, Result};
use crate::tasks::{self, Task, TaskGuard};
use crate::types::IntoBytes;

mod document;
mod fault;
mod fields;
mod numbers;
mod visit;

const OTHER_CLUSTER: &str = "the value comes from another cluster than the one that answers now";

impl Client {
    /// Follows a key or a subtree as a value of the type `T`. [`Tree::parse`] says how keys become fields.
    ///
    /// An invalid change keeps the last valid value. An invalid start is an error, unless
    /// [`cache_dir`](crate::ClientBuilder::cache_dir) has a valid copy from the same cluster.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// #[derive(serde::Deserialize)]
    /// struct Pool { size: u32 }
    /// let pool = client.config::<Pool>("/config/pool").await?;
    /// println!("{} connections", pool.get().size);
    /// # Ok(()) }
    /// ```
    pub async fn config<T>(&self, path: impl IntoBytes) -> Result<Configuration<T>>
    where
        T: DeserializeOwned + Send + Sync + 'static,
    {
        let subtree = self.reflector(path).0;
        let path = String::from_utf8_lossy(&subtree.path).into_owned();
        let copy = CopyFile::new(self, "config", &subtree.path);
        // A new version of the program may have another type.
        let stored = copy.read().await.map(Tree::of).and_then(|tree| Some((parse::<T>(&tree, &path).ok()?, tree)));
        let fallback = stored.as_ref().map(|(_, tree)| tree.clone());
        let reflector = Box::pin(subtree.open(fallback, CopyFile::default())).await?;
        let (first, changes) = reflector.mirror.subscribe();
        let is_stored = stored.as_ref().is_some_and(|(_, tree)| *tree == first);
        let (value, valid) = match parse(&first, &path) {
            Ok(value) => (value, first.clone()),
            Err(error) => stored.filter(|(_, tree)| self.state().admits_copy(tree.cluster_id, &path)).ok_or(error)?,
        };
        let Tree { revision, cluster_id, .. } = valid;
        let first_value = Configured { value: Arc::new(value), revision, keys: Vec::new(), cluster_id };
        let (values, current) = watch::channel(first_value);
        let (faults, invalid) = watch::channel(None);
        let mut task = ConfigurationTask { path, latest: valid.clone(), valid, values, faults, copy };
        if !is_stored && task.valid == first {
            task.store();
            task.copy.flush().await;
        }
        task.take(first);
        let task = tasks::spawn(&self.state().runtime, Task::Configuration, task.run(reflector.clone(), changes));
        Ok(Configuration { reflector, current, invalid, task: Arc::new(task) })
    }
}

/// The last valid value of a key or a subtree; made by [`Client::config`]. Clones share the value, and dropping the last
/// one ends its updates.
#[derive(Debug)]
pub struct Configuration<T> {
    reflector: Reflector,
    current: watch::Receiver<Configured<T>>,
    invalid: watch::Receiver<Option<InvalidConfig>>,
    task: Arc<TaskGuard>,
}

impl<T> Configuration<T> {
    /// The last valid value.
    pub fn get(&self) -> Arc<T> {
        self.current.borrow().value.clone()
    }

    /// Follows the valid changes from now on. A slow reader only sees the latest one, and only its keys.
    pub fn subscribe(&self) -> watch::Receiver<Configured<T>> {
        let mut current = self.current.clone();
        current.mark_unchanged();
        current
    }

    /// Follows the fault of the keys in the cluster; `None` while they are valid. A present fault counts as a change.
    pub fn invalid(&self) -> watch::Receiver<Option<InvalidConfig>> {
        let mut invalid = self.invalid.clone();
        if invalid.borrow_and_update().is_some() {
            invalid.mark_changed();
        }
        invalid
    }

    /// Why the value may be old; `None` while it follows the cluster. If another cluster answers at the same endpoints, the
    /// value is stale until that cluster has a valid one.
    pub fn stale(&self) -> Option<Error> {
        self.reflector.stale().or_else(|| {
            let answering = self.reflector.snapshot().cluster_id;
            (self.current.borrow().cluster_id != answering).then(|| Error::invalid(OTHER_CLUSTER))
        })
    }
}

impl<T> Clone for Configuration<T> {
    fn clone(&self) -> Self {
        let Self { reflector, current, invalid, task } = self;
        Self { reflector: reflector.clone(), current: current.clone(), invalid: invalid.clone(), task: task.clone() }
    }
}

/// A valid value of a [`Configuration`].
#[derive(Debug)]
#[non_exhaustive]
pub struct Configured<T> {
    /// The value.
    pub value: Arc<T>,
    /// The revision at which the value was read.
    pub revision: Revision,
    /// The sorted keys that differ from the valid value before. The first value has none.
    pub keys: Vec<String>,
    cluster_id: u64,
}

impl<T> Clone for Configured<T> {
    fn clone(&self) -> Self {
        Self {
            value: self.value.clone(),
            revision: self.revision,
            keys: self.keys.clone(),
            cluster_id: self.cluster_id,
        }
    }
}

/// A change that a [`Configuration`] has not taken.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct InvalidConfig {
    /// The revision of the change.
    pub revision: Revision,
    /// The sorted keys that differ from the last valid value.
    pub keys: Vec<String>,
    /// The fault. It contains no values, because they may be secret.
    pub message: String,
}

struct ConfigurationTask<T> {
    path: String,
    latest: Tree,
    valid: Tree,
    values: watch::Sender<Configured<T>>,
    faults: watch::Sender<Option<InvalidConfig>>,
    copy: CopyFile,
}

impl<T: DeserializeOwned> ConfigurationTask<T> {
    /// Parses each revision, so that an invalid change does not hide a valid one just before it.
    async fn run(mut self, reflector: Reflector, mut changes: broadcast::Receiver<Published>) {
        loop {
            let tree = match changes.recv().await {
                Ok((cluster_id, change)) => {
                    let mut tree = Tree { revision: change.revision, cluster_id, kvs: self.latest.kvs.clone() };
                    tree.apply(&mut change.events.clone());
                    tree
                }
                Err(RecvError::Lagged(_)) => {
                    let (tree, later) = reflector.mirror.subscribe();
                    changes = later;
                    tree
                }
                Err(RecvError::Closed) => return,
            };
            self.take(tree);
        }
    }

    fn take(&mut self, tree: Tree) {
        let before = std::mem::replace(&mut self.latest, tree);
        let cluster_id = self.latest.cluster_id;
        let (is_new_cluster, is_foreign) = (cluster_id != before.cluster_id, cluster_id != self.valid.cluster_id);
        if !is_new_cluster && different_keys(&before, &self.latest).is_empty() {
            return;
        }
        let (revision, keys) = (self.latest.revision, different_keys(&self.valid, &self.latest));
        match parse(&self.latest, &self.path) {
            Ok(value) => {
                self.faults.send_if_modified(|fault| fault.take().is_some());
                if !keys.is_empty() || is_foreign {
                    self.valid = self.latest.clone();
                    self.store();
                    self.values.send_if_modified(|current| {
                        let has_changed = !keys.is_empty();
                        if has_changed {
                            *current = Configured { value: Arc::new(value), revision, keys, cluster_id };
                        }
                        current.cluster_id = cluster_id;
                        has_changed
                    });
                }
            }
            Err(error) => {
                if is_new_cluster && is_foreign {
                    tracing::warn!("the configuration {} is stale: {OTHER_CLUSTER}", self.path);
                }
                tracing::warn!("{error}; the last valid value stays; changed keys: {}", keys.join(", "));
                self.faults.send_replace(Some(InvalidConfig { revision, keys, message: error.to_string() }));
            }
        }
    }

    fn store(&self) {
        let tree = self.valid.clone();
        self.copy.store(move || tree.wire());
    }
}

/// A panic in the caller's `Deserialize` must not end the updates.
fn parse<T: DeserializeOwned>(tree: &Tree, path: &str) -> Result<T> {
    catch_unwind(AssertUnwindSafe(|| tree.parse(path)))
        .unwrap_or_else(|_| Err(Error::invalid(format!("invalid configuration at {path}: the type has panicked"))))
}

fn different_keys(old: &Tree, new: &Tree) -> Vec<String> {
    let all = old.iter().chain(new.iter());
    let different = all.filter(|kv| old.get(&kv.key).map(|it| &it.value) != new.get(&kv.key).map(|it| &it.value));
    different.map(|kv| kv.key_text().into_owned()).collect::<BTreeSet<_>>().into_iter().collect()
}

#[cfg(test)]
mod tests;
