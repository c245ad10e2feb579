//! Reads keys, services and leaders, and notices when they change: the common part of `exec`, `render` and `wait`.
//!
//! A verb works in rounds. Each round reads a new [`Reading`], acts on it, and waits until it is outdated. Watches only end
//! a round, so a compaction, a restore or a long outage needs no special handling.
//!
//! Invariants:
//! - All keys of one reading are from one revision, so it never shows a part of a transaction.
//! - A followed reading notices each later change of all that it has read, also of keys that did not exist.

use std::collections::BTreeSet;
use std::convert::identity;
use std::future::ready;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use futures::stream::{BoxStream, FuturesUnordered, SelectAll};
use futures::{Stream, StreamExt as _, TryStreamExt as _};
use quorate::{Candidate, Client, Health, Instance, KeyValue, Leader, Reason, Revision, Tree, Watch};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::failure::Failure;
use crate::input::{self, prefix_below};
use crate::output::printable;

mod trouble;

pub use trouble::{Trouble, tell};

/// A directory that is read as a whole has at most these numbers of keys and bytes, because all of them are kept in memory.
const KEYS_MAX: usize = 100_000;
const BYTES_MAX: usize = 64 << 20;
/// A watch without a member ends the round after this time. The next round then tells the user of the outage.
const OUTAGE_AFTER: Duration = Duration::from_secs(5);
/// Changes that never pause delay a round by at most this multiple of `--settle`.
const SETTLES_MAX: u32 = 10;
/// The directory that holds the instances of all services.
const SERVICES: &str = "/services";

#[derive(Debug, Clone, Args)]
pub struct FilterArgs {
    /// Only instances with this tag; may be given more than once
    #[arg(long, value_name = "TAG")]
    pub tag: Vec<String>,
    /// Only instances in this zone
    #[arg(long)]
    pub zone: Option<String>,
    /// Also instances that should not get calls: critical, in maintenance, unreadable
    #[arg(long)]
    pub all: bool,
}

/// When a verb acts on a change.
#[derive(Debug, Clone, Copy, Args)]
pub struct Pace {
    /// After a change, wait until there was no other one for this time, but at most ten times as long
    #[arg(long, value_name = "DURATION", value_parser = input::duration, default_value = "200ms")]
    pub settle: Duration,
    /// Then wait a random time up to this, so that many machines do not act at the same moment
    #[arg(long, value_name = "DURATION", value_parser = input::duration, default_value = "0s")]
    pub splay: Duration,
}

/// Waits until a candidate comes or goes.
pub async fn candidate_changed(offers: &mut [watch::Receiver<Option<Candidate>>]) {
    let mut changes: FuturesUnordered<_> = offers.iter_mut().map(watch::Receiver::changed).collect();
    if !matches!(changes.next().await, Some(Ok(()))) {
        std::future::pending::<()>().await;
    }
}

/// The reads of one round.
pub struct Reading {
    client: Client,
    /// The time limit for the first item of a stream.
    within: Duration,
    is_followed: bool,
    /// The first read of keys sets it.
    revision: Option<Revision>,
    /// Each item is a change, or the failure of a watch.
    changes: SelectAll<BoxStream<'static, ()>>,
    /// The keys and directories that were read.
    pub paths: BTreeSet<String>,
    /// They change the results of `key`, `tree` and `names`.
    pub candidates: Vec<Candidate>,
}

impl Reading {
    pub fn new(client: &Client, within: Duration, is_followed: bool) -> Self {
        Self {
            client: client.clone(),
            within,
            is_followed,
            revision: None,
            changes: SelectAll::new(),
            paths: BTreeSet::new(),
            candidates: Vec::new(),
        }
    }

    /// Reads the keys of an earlier revision, and follows nothing.
    pub fn at(client: &Client, revision: Revision) -> Self {
        Self { revision: Some(revision), ..Self::new(client, Duration::ZERO, false) }
    }

    /// The revision of the keys, if any were read.
    pub fn revision(&self) -> Option<i64> {
        self.revision.map(Revision::get)
    }

    /// Whether a change in the cluster can outdate this reading.
    pub fn follows_anything(&self) -> bool {
        !self.changes.is_empty()
    }

    pub async fn key(&mut self, key: &[u8]) -> Result<Option<KeyValue>, Failure> {
        self.paths.extend(str::from_utf8(key).ok().and_then(|key| input::path(key).ok()));
        let key = Bytes::copy_from_slice(key);
        let answer = match self.revision {
            Some(revision) => self.client.get(&key).at(revision).await,
            None => self.client.get(&key).await,
        };
        let answer = answer.map_err(failure_of)?;
        let revision = *self.revision.get_or_insert(answer.header.revision);
        self.follow_keys(self.client.watch(&key), revision).await?;
        Ok(self.with_candidates(answer.kv.into_iter().collect(), |it| it == key).pop())
    }

    /// The configuration below a directory, in byte order: all keys but those of locks and jobs.
    pub async fn tree(&mut self, directory: &str) -> Result<Vec<KeyValue>, Failure> {
        self.paths.extend(input::directory(directory));
        let revision = self.follow_below(directory, Watch::configuration_only).await?;
        let mut stream = self.client.prefix(prefix_below(directory)).at(revision).configuration_only().stream();
        let (mut kvs, mut bytes) = (Vec::new(), 0);
        while let Some(kv) = stream.try_next().await.map_err(failure_of)? {
            bytes += kv.key.len() + kv.value.len();
            kvs.push(kv);
            check_size(directory, kvs.len(), bytes)?;
        }
        let prefix = prefix_below(directory);
        Ok(self.with_candidates(kvs, |it| it.starts_with(&prefix)))
    }

    fn with_candidates(&self, kvs: Vec<KeyValue>, is_read: impl Fn(&[u8]) -> bool) -> Vec<KeyValue> {
        if self.candidates.is_empty() {
            return kvs;
        }
        let stored = Tree::new(Revision::ZERO, kvs.into_iter().map(|kv| (kv.key, kv.value)));
        let tree = self.candidates.iter().fold(stored, |tree, candidate| tree.with(candidate));
        tree.iter().filter(|kv| is_read(&kv.key)).cloned().collect()
    }

    pub async fn trees(&mut self, directories: &[String]) -> Result<Vec<Vec<KeyValue>>, Failure> {
        let mut trees = Vec::new();
        for directory in directories {
            trees.push(self.tree(directory).await?);
        }
        Ok(trees)
    }

    /// The names of the keys and directories in a directory.
    pub async fn names(&mut self, directory: &str) -> Result<Vec<String>, Failure> {
        self.paths.extend(input::directory(directory));
        let revision = self.follow_below(directory, identity).await?;
        let mut stream = self.client.list(directory).at(revision).stream();
        let (mut names, mut bytes) = (Vec::new(), 0);
        while let Some(child) = stream.next().await {
            let name = match child {
                Err(error) if error.reason() == Some(Reason::KeyNotFound) => break,
                child => child.map_err(failure_of)?.name,
            };
            bytes += name.len();
            names.push(name);
            check_size(directory, names.len(), bytes)?;
        }
        self.names_with_candidates(&prefix_below(directory), names, revision).await
    }

    async fn names_with_candidates(
        &self,
        prefix: &[u8],
        mut names: Vec<String>,
        revision: Revision,
    ) -> Result<Vec<String>, Failure> {
        let name_of = |key: &[u8]| Some(str::from_utf8(key.strip_prefix(prefix)?).ok()?.split('/').next()?.to_owned());
        let changes = self.candidates.iter().flat_map(|candidate| candidate.changes.iter());
        let (puts, removals): (Vec<_>, Vec<_>) = changes.partition(|(_, value)| value.is_some());
        let deleted: BTreeSet<_> = removals.into_iter().map(|(key, _)| key).collect();
        // A name stays if one of its keys does.
        for name in deleted.iter().filter_map(|key| name_of(key)).collect::<BTreeSet<_>>() {
            let stored = self.client.prefix([prefix, name.as_bytes()].concat()).at(revision).keys_only().stream();
            let stays =
                stored.try_any(|kv| ready(name_of(&kv.key).as_ref() == Some(&name) && !deleted.contains(&kv.key)));
            if !stays.await.map_err(failure_of)? {
                names.retain(|listed| *listed != name);
            }
        }
        if !puts.is_empty() {
            names.extend(puts.into_iter().filter_map(|(key, _)| name_of(key)));
            names.sort();
            names.dedup();
        }
        Ok(names)
    }

    /// The instances of a service as they are now, in the order of their ids.
    pub async fn instances(&mut self, name: &str, filter: &FilterArgs) -> Result<Vec<Instance>, Failure> {
        let mut service = filter.tag.iter().fold(self.client.service(name), quorate::Service::tag);
        if let Some(zone) = &filter.zone {
            service = service.only_zone(zone);
        }
        if filter.all {
            service = service.worst(Health::Maintenance);
        }
        self.follow_state(service.watch()).await?;
        let mut instances = service.resolve().await?.instances;
        instances.retain(|instance| filter.all || !instance.spare);
        Ok(instances)
    }

    /// The names of all services as they are now.
    pub async fn services(&mut self) -> Result<Vec<String>, Failure> {
        self.follow_below(SERVICES, identity).await?;
        Ok(self.client.services().await?.into_iter().map(|service| service.name).collect())
    }

    /// The leader of an election as it is now.
    pub async fn leader(&mut self, name: &[u8]) -> Result<Option<Leader>, Failure> {
        let election = self.client.election(Bytes::copy_from_slice(name));
        self.follow_state(election.observe()).await?;
        Ok(election.leader().await?)
    }

    /// Waits until this reading may be outdated. Safe to cancel.
    pub async fn outdated(&mut self) {
        if self.changes.next().await.is_none() {
            std::future::pending::<()>().await;
        }
    }

    /// Waits for a change or for the pause after a failure, and then for the end of the burst of changes.
    pub async fn settled(&mut self, pace: Pace, trouble: &Trouble) {
        // The pause must not shorten the rest, or all machines would act at the same moment when the failure ends.
        trouble.next_attempt(self.outdated()).await;
        let first = Instant::now();
        while let Some(left) = pace.settle.saturating_mul(SETTLES_MAX).checked_sub(first.elapsed()) {
            if timeout(pace.settle.min(left), self.outdated()).await.is_err() {
                break;
            }
        }
        sleep(rand::random_range(Duration::ZERO..=pace.splay)).await;
    }

    /// Follows the keys below a directory that `filter` leaves. Returns the revision at which to read them.
    async fn follow_below(&mut self, directory: &str, filter: fn(Watch) -> Watch) -> Result<Revision, Failure> {
        let prefix = prefix_below(directory);
        let revision = match self.revision {
            Some(revision) => revision,
            // The read stays within the directory, because the user may have no other right.
            None => self.client.prefix(&prefix).keys_only().limit(1).page().await?.header.revision,
        };
        self.revision = Some(revision);
        self.follow_keys(filter(self.client.watch(prefix).prefix()), revision).await?;
        Ok(revision)
    }

    async fn follow_keys(&mut self, watch: Watch, read_at: Revision) -> Result<(), Failure> {
        if self.is_followed {
            let stream = watch.from(read_at.next()).give_up_after(OUTAGE_AFTER).start().await.map_err(failure_of)?;
            let changes = stream.try_filter(|changes| ready(!changes.is_progress()));
            self.changes.push(changes.map(drop).boxed());
        }
        Ok(())
    }

    /// Follows a stream whose first item is the present state. The caller reads afterwards, so it misses no change.
    async fn follow_state<T: 'static>(
        &mut self,
        mut stream: impl Stream<Item = quorate::Result<T>> + Send + Unpin + 'static,
    ) -> Result<(), Failure> {
        if self.is_followed {
            let silent = format!("no member with a quorum answered within {} ms", self.within.as_millis());
            timeout(self.within, stream.try_next()).await.map_err(|_| Failure::Unavailable(silent))??;
            self.changes.push(stream.map(drop).boxed());
        }
        Ok(())
    }
}

/// A compaction or a restore during a round is temporary, because the next round reads at another revision.
fn failure_of(error: quorate::Error) -> Failure {
    match error.reason() {
        Some(Reason::Compacted | Reason::FutureRevision) => {
            Failure::Unavailable(format!("the history changed during the read: {error}"))
        }
        _ => error.into(),
    }
}

fn check_size(directory: &str, keys: usize, bytes: usize) -> Result<(), Failure> {
    if keys <= KEYS_MAX && bytes <= BYTES_MAX {
        return Ok(());
    }
    let (directory, mebibytes) = (printable(directory.as_bytes()), BYTES_MAX >> 20);
    Err(Failure::Failed(format!(
        "{directory} has more than {KEYS_MAX} keys or {mebibytes} MiB; read a smaller directory"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::{Format, Output};

    #[tokio::test(start_paused = true)]
    async fn the_pause_after_a_failure_does_not_shorten_the_pace() {
        // The client never connects.
        let client = Client::builder().endpoints(["127.0.0.1:1"]).build().unwrap();
        let mut reading = Reading::new(&client, Duration::ZERO, true);
        reading.changes.push(futures::stream::iter([()]).boxed());
        let mut trouble = Trouble::new(Output::new(Format::Table));
        trouble.failed(&Failure::Failed("a failure".to_owned()), "the test goes on");
        let (start, pace) = (Instant::now(), Pace { settle: Duration::from_mins(1), splay: Duration::ZERO });
        reading.settled(pace, &trouble).await;
        assert!(start.elapsed() >= pace.settle, "{:?}", start.elapsed());
    }
}
