//! Reads a path and all keys below it.
//!
//! Invariants:
//! - All keys are read at one revision.
//! - Keys that are not paths, such as `/a//b`, belong to the subtree too.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::TryStreamExt as _;
use quorate::{Client, Error, KeyValue, Reason, Revision};

use crate::commands::export::formats::Values;
use crate::input::prefix_below;
use crate::output::{note, printable};
use crate::progress::Progress;

/// The largest page that a member sends.
const PAGE_KEYS: u32 = 10_000;

pub struct Subtree {
    /// The path, or empty for the root.
    base: Bytes,
    pub revision: Revision,
    /// The keys, by their part after the path.
    pub keys: BTreeMap<Bytes, KeyValue>,
}

impl Subtree {
    /// Reads the subtree at a revision, or as it is now.
    pub async fn read(path: &str, at: Option<i64>, client: &Client) -> Result<Self, Error> {
        let below = client.prefix(prefix_below(path));
        let revision = match at {
            Some(revision) => Revision(revision),
            None => below.clone().keys_only().limit(1).page().await?.header.revision,
        };
        let mut subtree = Self::of_key(if path == "/" { b"" } else { path.as_bytes() }, revision, None);
        if path != "/" {
            match client.get(path).at(revision).await {
                Ok(answer) => subtree.keys.extend(answer.kv.map(|kv| (Bytes::new(), kv))),
                // A grant for `/app/` does not cover the key `/app`.
                Err(error) if error.reason() == Some(Reason::PermissionDenied) => {}
                Err(error) => return Err(error),
            }
        }
        let mut progress = Progress::new();
        let mut kvs = below.at(revision).page_size(PAGE_KEYS).stream();
        while let Some(kv) = kvs.try_next().await? {
            subtree.keys.insert(kv.key.slice(subtree.base.len().min(kv.key.len())..), kv);
            progress.show(|| format!("{} keys read", subtree.keys.len()));
        }
        Ok(subtree)
    }

    /// A single key, without the keys below it.
    pub fn of_key(key: &[u8], revision: Revision, kv: Option<KeyValue>) -> Self {
        let keys = kv.map(|kv| (Bytes::new(), kv)).into_iter().collect();
        Self { base: Bytes::copy_from_slice(key), revision, keys }
    }

    /// The whole key for the part after the path.
    pub fn key(&self, part: &[u8]) -> Bytes {
        [&self.base, part].concat().into()
    }

    pub fn values(&self) -> Values {
        self.keys.iter().map(|(part, kv)| (part.clone(), kv.value.clone())).collect()
    }
}

/// Says that a command has left out these keys because they have a lease.
pub fn note_leased(keys: &[Bytes], what_happens: &str) {
    if let Some(first) = keys.first() {
        let (count, first) = (counted(keys.len(), "key"), printable(first));
        note(&format!("left out {count} with a lease, such as {first}; {what_happens}"));
    }
}

/// Formats a count, as in `1 key` and `2 keys`.
pub fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
