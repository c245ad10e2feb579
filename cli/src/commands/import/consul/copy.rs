//! Makes the keys below the root equal to those of the source. It writes only the differences, and reads all back.
//!
//! Invariants:
//! - A key and its flags record change in one transaction, as at the Consul port.
//! - Keys that the Consul port does not list stay as they are: instances, and keys that are not UTF-8.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt as _;
use quorate::{Client, Compare, Key, KeyValue, Op, Txn};
use quorate_member::holds::FlagsRecord;
use quorate_state::holds::{FLAGS_PREFIX, flags_key};
use quorate_state::versions;
use tokio::time::{Instant, sleep};

use super::super::digest::Content;
use super::entries::FlaggedValue;
use crate::commands::diff::apply::before_writing;
use crate::commands::paged::is_too_large;
use crate::failure::Failure;
use crate::input::prefix_below;
use crate::progress::Progress;

pub const INSTANCES: &[u8] = b"/services/";
/// The size of one transaction. With a record for each key, it stays below the default limits of a member.
const TXN_KEYS_MAX: usize = 64;
const TXN_BYTES_MAX: usize = 1 << 20;
const STATUS_PAUSE: Duration = Duration::from_millis(100);

pub type ExistingKeys = BTreeMap<Key, ExistingKey>;

pub struct ExistingKey {
    value: Bytes,
    pub record: FlagsRecord,
    has_lease: bool,
}

/// The keys to write, and with `None` those to delete.
pub struct Differences(Vec<(Key, Option<FlaggedValue>)>);

/// Members ignore flags that were written before this version. A new cluster needs a moment to reach it.
pub async fn wait_for_state_version(client: &Client, patience: Duration) -> Result<(), Failure> {
    let start = Instant::now();
    loop {
        let in_force = client.status().await?.state_version;
        if in_force >= versions::HOLDS {
            return Ok(());
        }
        if start.elapsed() >= patience {
            return Err(Failure::Unavailable(format!(
                "the import needs state version {}, but the cluster is at {in_force}; upgrade all members, and then \
                 run `quorate upgrade finish`",
                versions::HOLDS
            )));
        }
        sleep(STATUS_PAUSE).await;
    }
}

/// The keys below the root with their flags, at one revision.
pub async fn read_keys(client: &Client, root: &str) -> Result<ExistingKeys, Failure> {
    let below = prefix_below(root);
    let revision = client.prefix(&below).keys_only().limit(1).page().await?.header.revision;
    let records = client.prefix([FLAGS_PREFIX.trim_end_matches('/').as_bytes(), &below].concat()).at(revision).stream();
    let records: BTreeMap<Bytes, KeyValue> = records.map_ok(|kv| (kv.key.clone(), kv)).try_collect().await?;
    let (mut kvs, mut progress) = (client.prefix(&below).at(revision).stream(), Progress::new());
    let mut keys = ExistingKeys::new();
    while let Some(kv) = kvs.try_next().await? {
        let is_listed = kv.key != below && !kv.key.starts_with(INSTANCES) && std::str::from_utf8(&kv.key).is_ok();
        let Some(key) = Key::new(kv.key).ok().filter(|_| is_listed) else { continue };
        // A record that is older than its key is void.
        let record = flags_key(&key).and_then(|record| records.get(record.as_bytes()));
        let record = record.filter(|record| record.mod_revision >= kv.create_revision);
        let record = record.and_then(|record| FlagsRecord::decode(&record.value)).unwrap_or_default();
        keys.insert(key, ExistingKey { value: kv.value, record, has_lease: kv.lease.is_some() });
        progress.show(|| format!("{} keys read", keys.len()));
    }
    Ok(keys)
}

/// Fails unless the keys below the root have this content.
pub async fn check(client: &Client, root: &str, wanted: &Content) -> Result<(), Failure> {
    let mut found = Content::default();
    read_keys(client, root).await?.iter().for_each(|(key, it)| found.add(key.as_bytes(), &it.value, it.record.flags));
    if (found.keys, found.digest()) == (wanted.keys, wanted.digest()) {
        return Ok(());
    }
    Err(Failure::Failed(format!(
        "the copy differs: Consul has {} keys with the digest {:016x}, and this cluster {} with {:016x}; stop all \
         writers of this cluster",
        wanted.keys,
        wanted.digest(),
        found.keys,
        found.digest()
    )))
}

impl Differences {
    pub fn between(here: &ExistingKeys, source: &BTreeMap<Key, FlaggedValue>) -> Self {
        let is_same = |key, wanted: &FlaggedValue| {
            let is_free = |existing: &&ExistingKey| !existing.has_lease && existing.record.holder.is_none();
            here.get(key).filter(is_free).is_some_and(|it| it.value == wanted.value && it.record.flags == wanted.flags)
        };
        let deleted = here.keys().filter(|key| !source.contains_key(key)).map(|key| (key.clone(), None));
        let written = source.iter().filter(|(key, wanted)| !is_same(*key, wanted));
        Self(deleted.chain(written.map(|(key, wanted)| (key.clone(), Some(wanted.clone())))).collect())
    }

    pub fn add_instances(&mut self, documents: Vec<(Key, Bytes)>) {
        self.0.extend(documents.into_iter().map(|(key, value)| (key, Some(FlaggedValue { value, flags: 0 }))));
    }

    /// The numbers of keys to write and to delete.
    pub fn counts(&self) -> (usize, usize) {
        let written = self.0.iter().filter(|(_, wanted)| wanted.is_some()).count();
        (written, self.0.len() - written)
    }

    /// Fails if the cluster would refuse the largest change. The conditions contradict each other, so nothing changes.
    pub async fn check_size(&self, client: &Client) -> Result<(), Failure> {
        let Some(largest @ (key, _)) = self.0.iter().max_by_key(|(_, wanted)| value_bytes(wanted.as_ref())) else {
            return Ok(());
        };
        let never = Txn::when(vec![Compare::exists(key), Compare::absent(key)]);
        match client.txn(with_change(never, largest)).await {
            Ok(_) => Ok(()),
            Err(error) if is_too_large(&error) => {
                Err(Failure::Failed(format!("{key} is too large: {error}. Nothing was changed")))
            }
            Err(error) => Err(before_writing(error)),
        }
    }

    /// A transaction that the cluster refuses for its size is split.
    pub async fn write(&self, client: &Client) -> Result<(), Failure> {
        let (mut rest, mut keys_max, mut progress) = (&self.0[..], TXN_KEYS_MAX, Progress::new());
        while !rest.is_empty() {
            let mut bytes = 0;
            let fitting = rest.iter().take(keys_max).take_while(|(key, wanted)| {
                bytes += key.as_bytes().len() + value_bytes(wanted.as_ref());
                bytes <= TXN_BYTES_MAX
            });
            let (part, later) = rest.split_at(fitting.count().max(1));
            match client.txn(part.iter().fold(Txn::new(), with_change)).await {
                Ok(_) => rest = later,
                Err(error) if is_too_large(&error) && part.len() > 1 => keys_max = part.len() / 2,
                Err(error) => return Err(error.into()),
            }
            progress.show(|| format!("{} of {} changes written", self.0.len() - rest.len(), self.0.len()));
        }
        Ok(())
    }
}

fn value_bytes(wanted: Option<&FlaggedValue>) -> usize {
    wanted.map_or(0, |wanted| wanted.value.len())
}

/// A new flags record has no holder. So the lock of a program that was tried against the copy ends.
fn with_change(txn: Txn, (key, wanted): &(Key, Option<FlaggedValue>)) -> Txn {
    let txn = txn.then(wanted.as_ref().map_or_else(|| Op::delete(key), |wanted| Op::put(key, &wanted.value)));
    match (flags_key(key), wanted.as_ref().map_or(0, |wanted| wanted.flags)) {
        (None, _) => txn,
        (Some(record), 0) => txn.then(Op::delete(record)),
        (Some(record), flags) => txn.then(Op::put(record, FlagsRecord { flags, ..FlagsRecord::default() }.encode())),
    }
}
