//! Compares the keys below the root with those of the source, before the import and after it.
//!
//! Invariants:
//! - Keys that the Consul port does not list stay as they are: instances, and keys that are not UTF-8.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::TryStreamExt as _;
use quorate::{Client, Key, KeyValue};
use quorate_services::holds::FlagsRecord;
use quorate_state::holds::{FLAGS_PREFIX, flags_key};

use super::super::batches::KeyWrite;
use super::super::digest::Content;
use super::entries::SourceKeys;
use crate::failure::Failure;
use crate::input::prefix_below;
use crate::progress::Progress;

pub const INSTANCES: &[u8] = b"/services/";

pub type ExistingKeys = BTreeMap<Key, ExistingKey>;

pub struct ExistingKey {
    value: Bytes,
    pub record: FlagsRecord,
    has_lease: bool,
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

/// Fails unless this cluster has the keys of the source.
pub async fn check(client: &Client, root: &str, source: &SourceKeys) -> Result<(), Failure> {
    let mut found = Content::default();
    for (key, it) in read_keys(client, root).await?.iter().filter(|(key, _)| source.keys.contains_key(*key)) {
        found.add(key.as_bytes(), &it.value, it.record.flags);
    }
    source.content().check_copy(&found, "Consul")
}

/// The keys to write, in order. With `frees_keys`, an equal key that is held is among them, so that it becomes free.
pub fn differences(here: &ExistingKeys, source: &SourceKeys, frees_keys: bool) -> Vec<KeyWrite> {
    let may_stay = |it: &&ExistingKey| !frees_keys || (!it.has_lease && it.record.holder.is_none());
    let differing = source.keys.iter().filter(|(key, wanted)| {
        here.get(*key).filter(may_stay).is_none_or(|it| it.value != wanted.value || it.record.flags != wanted.flags)
    });
    differing.map(|(key, wanted)| (key.clone(), Some(wanted.clone()))).collect()
}
