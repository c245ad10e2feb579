//! Configuration as a type of the caller, which follows a key or a subtree.
//!
//! Invariants:
//! - The value is that of the last valid tree, or of a valid candidate. The copy on disk never has a candidate.
//! - Only the value has the plain text of a sealed one.
//! - A tree with the same values as the one before it is not reported.
//! - A value keeps the id of the cluster that it came from, and is stale while another cluster answers.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_proto::Revision;
use serde::de::DeserializeOwned;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{broadcast, watch};
use tokio::time::MissedTickBehavior;

use super::follow::Subtree;
use super::mirror::Published;
use super::{Reflector, Tree};
use crate::client::Client;
use crate::copies::CopyFile;
use crate::error::{Error, Result};
use crate::reader::{Candidate, Reader, ReaderBuilder};
use crate::tasks::{self, Task, TaskGuard};
use crate::types::IntoBytes;

mod document;
mod fault;
mod fields;
mod numbers;
mod sealed;
mod visit;

pub use sealed::SealedText;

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
        self.start_config(path, self.reader("")).await
    }

    /// The same as [`Self::config`], with a name of 1 to 128 bytes for `quorate readers` and for rollouts. The default is
    /// the variable `QUORATE_READER`, or else host and process.
    pub async fn named_config<T>(&self, path: impl IntoBytes, reader: &str) -> Result<Configuration<T>>
    where
        T: DeserializeOwned + Send + Sync + 'static,
    {
        self.start_config(path, self.reader("").name(reader)).await
    }

    /// `path` replaces that of `reader`.
    async fn start_config<T>(&self, path: impl IntoBytes, mut reader: ReaderBuilder) -> Result<Configuration<T>>
    where
        T: DeserializeOwned + Send + Sync + 'static,
    {
        let subtree = Subtree { configuration_only: true, ..self.reflector(path).0 };
        let path = String::from_utf8_lossy(&subtree.path).into_owned();
        let copy = CopyFile::new(self, "config", &subtree.path);
        let parser = Parser { path: path.clone(), identity_file: self.state().config.identity_file.clone() };
        // A new version of the program may have another type.
        let stored = copy.read().await.map(Tree::of).and_then(|tree| Some((parser.parse::<T>(&tree).ok()?, tree)));
        let fallback = stored.as_ref().map(|(_, tree)| tree.clone());
        let reflector = Box::pin(subtree.open(fallback, CopyFile::default())).await?;
        let (first, changes) = reflector.mirror.subscribe();
        let is_stored = stored.as_ref().is_some_and(|(_, tree)| *tree == first);
        let (value, valid) = match parser.parse(&first) {
            Ok(value) => (value, first.clone()),
            Err(error) => stored.filter(|(_, tree)| self.state().admits_copy(tree.cluster_id, &path)).ok_or(error)?,
        };
        let (Tree { revision, cluster_id, .. }, value) = (valid.clone(), Arc::new(value));
        reader.first.path.clone_from(&path);
        let reader = Arc::new(reader.start()?);
        reader.report(revision, None);
        let first_value = Configured {
            value: value.clone(),
            revision,
            keys: Vec::new(),
            is_candidate: false,
            candidate_id: 0,
            cluster_id,
        };
        let (values, current) = watch::channel(first_value);
        let (faults, invalid) = watch::channel(None);
        let (latest, shown) = (valid.clone(), valid.clone());
        let mut task =
            ConfigurationTask { parser, latest, valid, value, shown, candidate: None, reader, values, faults, copy };
        if !is_stored && task.valid == first {
            task.store();
            task.copy.flush().await;
        }
        task.take(first);
        let reader = task.reader.clone();
        let task = tasks::spawn(&self.state().runtime, Task::Configuration, task.run(reflector.clone(), changes));
        Ok(Configuration { reflector, current, invalid, reader, task: Arc::new(task) })
    }
}

impl ReaderBuilder {
    /// The same as [`Client::config`], with the path and the settings of this reader.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// let size = client.reader("/config/pool/size").program("orders").config::<u32>().await?;
    /// # Ok(()) }
    /// ```
    pub async fn config<T>(self) -> Result<Configuration<T>>
    where
        T: DeserializeOwned + Send + Sync + 'static,
    {
        self.client.clone().start_config(self.first.path.clone(), self).await
    }
}

/// The last valid value of a key or a subtree; made by [`Client::config`]. Clones share the value, and dropping the last
/// one ends its updates.
#[derive(Debug)]
pub struct Configuration<T> {
    reflector: Reflector,
    current: watch::Receiver<Configured<T>>,
    invalid: watch::Receiver<Option<InvalidConfig>>,
    reader: Arc<Reader>,
    task: Arc<TaskGuard>,
}

impl<T> Configuration<T> {
    /// The last valid value, or the candidate of a rollout that has chosen this reader.
    pub fn get(&self) -> Arc<T> {
        self.current.borrow().value.clone()
    }

    /// Whether the value is a candidate. It may go back, so do not store it.
    pub fn is_candidate(&self) -> bool {
        self.current.borrow().is_candidate
    }

    /// Refuses the candidate, because the program could not apply it. Without a candidate, it does nothing.
    ///
    /// The last valid value arrives as the next change, and the rollout goes back. The reason must not quote values.
    pub fn refuse(&self, reason: &str) {
        let id = self.current.borrow().candidate_id;
        self.reader.refuse_id(id, reason);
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
        let Self { reflector, current, invalid, reader, task } = self;
        Self {
            reflector: reflector.clone(),
            current: current.clone(),
            invalid: invalid.clone(),
            reader: reader.clone(),
            task: task.clone(),
        }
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
    /// The value is the candidate of a rollout.
    pub is_candidate: bool,
    candidate_id: u64,
    cluster_id: u64,
}

impl<T> Clone for Configured<T> {
    fn clone(&self) -> Self {
        Self {
            value: self.value.clone(),
            revision: self.revision,
            keys: self.keys.clone(),
            is_candidate: self.is_candidate,
            candidate_id: self.candidate_id,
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

/// The pause between attempts to open a sealed value, whose key may reach the identity file later.
const REOPEN_EVERY: Duration = Duration::from_secs(2);

struct ConfigurationTask<T> {
    parser: Parser,
    latest: Tree,
    valid: Tree,
    /// The value of `valid`.
    value: Arc<T>,
    /// The tree of the value that the program has.
    shown: Tree,
    candidate: Option<Candidate>,
    reader: Arc<Reader>,
    values: watch::Sender<Configured<T>>,
    faults: watch::Sender<Option<InvalidConfig>>,
    copy: CopyFile,
}

impl<T: DeserializeOwned> ConfigurationTask<T> {
    /// Parses each revision, so that an invalid change does not hide a valid one just before it.
    async fn run(mut self, reflector: Reflector, mut changes: broadcast::Receiver<Published>) {
        let (mut offered, mut refusals) = (self.reader.candidate(), self.reader.refusals.subscribe());
        let mut reopen = tokio::time::interval(REOPEN_EVERY);
        reopen.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let may_open_later = self.faults.borrow().is_some() && self.latest.iter().any(sealed::is_within);
            let received = tokio::select! {
                biased;
                Ok(()) = refusals.changed() => {
                    self.publish();
                    continue;
                }
                received = changes.recv() => received,
                Ok(()) = offered.changed() => {
                    self.candidate.clone_from(&offered.borrow_and_update());
                    if let Some(error) = self.publish() {
                        tracing::warn!("refused candidate: {error}; the last valid value stays");
                    }
                    continue;
                }
                _ = reopen.tick(), if may_open_later => {
                    if let Ok(value) = self.parser.parse(&self.latest) {
                        self.accept(value);
                    }
                    continue;
                }
            };
            let tree = match received {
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
            let fault = self.faults.borrow().as_ref().map(|invalid| invalid.message.clone());
            return self.reader.report(self.latest.revision, fault.as_deref());
        }
        match self.parser.parse(&self.latest) {
            Ok(value) => self.accept(value),
            Err(error) => {
                let (revision, keys) = (self.latest.revision, different_keys(&self.valid, &self.latest));
                if is_new_cluster && is_foreign {
                    tracing::warn!("the configuration {} is stale: {OTHER_CLUSTER}", self.parser.path);
                }
                tracing::warn!("{error}; the last valid value stays; changed keys: {}", keys.join(", "));
                self.faults.send_replace(Some(InvalidConfig { revision, keys, message: error.to_string() }));
                self.publish();
                self.reader.report(revision, Some(&error.to_string()));
            }
        }
    }

    /// Makes the latest tree the valid one.
    fn accept(&mut self, value: T) {
        self.faults.send_if_modified(|fault| fault.take().is_some());
        if self.latest.cluster_id != self.valid.cluster_id || !different_keys(&self.valid, &self.latest).is_empty() {
            (self.valid, self.value) = (self.latest.clone(), Arc::new(value));
            self.store();
        }
        self.publish();
        self.reader.report(self.latest.revision, None);
    }

    /// Gives the program the candidate if that is valid, and else the last valid value. Returns the fault of the candidate.
    fn publish(&mut self) -> Option<Error> {
        let candidate = self.candidate.as_ref().filter(|it| self.reader.refusal_of(it.id).is_none());
        let tried = candidate.map(|candidate| {
            let tree = self.latest.with(candidate);
            self.parser.parse(&tree).map(|value| (Arc::new(value), tree))
        });
        let (is_candidate, (value, tree), fault) = match tried {
            Some(Ok(tried)) => (true, tried, None),
            other => (false, (self.value.clone(), self.valid.clone()), other.and_then(Result::err)),
        };
        let (revision, cluster_id, keys) = (self.latest.revision, tree.cluster_id, different_keys(&self.shown, &tree));
        let candidate_id = candidate.filter(|_| is_candidate).map_or(0, |it| it.id);
        self.shown = tree;
        self.values.send_if_modified(|current| {
            let has_changed = !keys.is_empty();
            if has_changed {
                *current = Configured { value, revision, keys, is_candidate, candidate_id, cluster_id };
            }
            (current.is_candidate, current.candidate_id, current.cluster_id) = (is_candidate, candidate_id, cluster_id);
            has_changed
        });
        self.reader.report_candidate(self.candidate.as_ref(), fault.as_ref().map(Error::to_string).as_deref());
        fault
    }

    fn store(&self) {
        let tree = self.valid.clone();
        self.copy.store(move || tree.wire());
    }
}

struct Parser {
    path: String,
    identity_file: Option<PathBuf>,
}

impl Parser {
    /// A panic in the caller's `Deserialize` must not end the updates.
    fn parse<T: DeserializeOwned>(&self, tree: &Tree) -> Result<T> {
        let Self { path, identity_file } = self;
        catch_unwind(AssertUnwindSafe(|| tree.parse_with(path, identity_file.clone())))
            .unwrap_or_else(|_| Err(Error::invalid(format!("invalid configuration at {path}: the type has panicked"))))
    }
}

fn different_keys(old: &Tree, new: &Tree) -> Vec<String> {
    let all = old.iter().chain(new.iter());
    let different = all.filter(|kv| old.get(&kv.key).map(|it| &it.value) != new.get(&kv.key).map(|it| &it.value));
    different.map(|kv| kv.key_text().into_owned()).collect::<BTreeSet<_>>().into_iter().collect()
}

#[cfg(test)]
mod tests;
