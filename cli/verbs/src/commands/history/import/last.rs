//! The record of the last import, from which a repetition learns what this cluster has written or deleted since.
//!
//! Example: an import from etcd ends at revision 90 with 5 keys. One of them is `/team/a`, which a team wrote at revision 7.
//! The key `quorate.imports/etcd/` then has `{"revision":90,"lasting_keys":5,"foreign":[[7,7]],"accounts":{}}`.
//!
//! Invariants:
//! - Without a readable record, each key counts as written here. So a lost record allows no further overwrite.
//! - A key that the source lacks stays foreign, however many imports pass it by.
//! - Compaction hides no delete of a key without a lease, because the record counts these keys.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use quorate::{Client, Key, Revision};
use serde::{Deserialize, Serialize};

use super::present::{PresentKey, PresentKeys};
use super::target::{SourceKind, Target};
use crate::failure::Failure;
use crate::output::{note, printable};
use crate::shared::writer::subtree::{RECORDS_PREFIX, ancestors, inspect_if_readable};

/// This many spans take about 2 KiB. An `--overwrite` that would delete the keys of further spans stops at these.
const FOREIGN_SPANS_MAX: usize = 50;
/// Reads in flight, so that many share one round to the leader.
const READS_AT_ONCE: usize = 64;

/// The digest of the rights that the source gave to each account.
pub type AccountDigests = BTreeMap<String, u64>;

pub struct LastImport<'a> {
    target: &'a Target<'a>,
    record: Option<Record>,
    /// The record is that of a directory above the target.
    is_wider: bool,
    /// For the next record: the zxid at which this import has begun to read ZooKeeper.
    pub next_zxid: Option<i64>,
}

#[derive(Serialize, Deserialize)]
struct Record {
    /// The revision of this cluster at the end of the import.
    revision: i64,
    /// The number of keys without a lease in the target at that revision.
    lasting_keys: usize,
    /// The first and the last revision of each span in which others wrote keys of the target.
    foreign: Vec<(i64, i64)>,
    accounts: AccountDigests,
    #[serde(skip_serializing_if = "Option::is_none")]
    zxid: Option<i64>,
}

impl<'a> LastImport<'a> {
    pub async fn read(target: &'a Target<'a>, client: &Client) -> Result<Self, Failure> {
        let own = target.directory.as_bytes();
        // An import with a chroot may follow one of the whole tree.
        let wider = ancestors(own).filter(|_| target.kind == SourceKind::ZooKeeper);
        let mut last = Self { target, record: None, is_wider: false, next_zxid: None };
        for directory in wider.chain([own]) {
            let Ok(key) = Key::new(record_key(target.kind, directory)) else { continue };
            let found = inspect_if_readable(key.as_bytes(), None, client).await?;
            let record = found.and_then(|found| serde_json::from_slice::<Record>(&found.kv.value).ok());
            if record.as_ref().map(|it| it.revision) > last.record.as_ref().map(|it| it.revision) {
                (last.record, last.is_wider) = (record, directory != own);
            }
        }
        Ok(last)
    }

    pub fn exists(&self) -> bool {
        self.record.is_some()
    }

    /// This cluster has all changes of ZooKeeper up to this zxid.
    pub fn zxid(&self) -> Option<i64> {
        self.record.as_ref()?.zxid
    }

    pub fn account(&self, name: &str) -> Option<u64> {
        self.record.as_ref()?.accounts.get(name).copied()
    }

    /// One line for each write or delete of this cluster that the import would undo. It writes or deletes `changed`.
    pub async fn undone(
        &self,
        present: &PresentKeys,
        changed: impl Iterator<Item = Bytes>,
        client: &Client,
    ) -> Result<Vec<String>, Failure> {
        let args = self.target.args;
        if !args.may_replace() || args.accept_loss {
            return Ok(Vec::new());
        }
        let (mut added, mut lines) = (changed.collect::<BTreeSet<_>>(), Vec::new());
        let mut staying = Vec::new();
        for key in &present.keys {
            let has_consent = args.include_leased && key.lease.is_some();
            if !added.remove(&key.key) {
                staying.extend(key.owner.is_none().then_some(key.create_revision));
            } else if !self.has_written(key) && !has_consent {
                lines.push(format!("{} was written here", printable(&key.key)));
            }
        }
        // With --merge, the keys that stay may be those of others, and so no sign of an earlier import.
        let (since, may_miss_keys) = match &self.record {
            Some(record) => (Some(Revision(record.revision)), self.may_miss_keys(record, present)),
            None => (staying.into_iter().min(), args.overwrite),
        };
        if let Some(since) = since {
            lines.extend(deleted_since(since, may_miss_keys, &added, client).await?);
        }
        Ok(lines)
    }

    /// Writes the record of this import, whose keys are those of `is_copied`. The copy is good without it.
    pub async fn replace(&self, is_copied: impl Fn(&[u8]) -> bool, accounts: AccountDigests, client: &Client) {
        if self.target.args.dry_run {
            return;
        }
        let write = async {
            let PresentKeys { revision, keys } = PresentKeys::read(self.target, client).await?;
            let is_foreign = |key: &PresentKey| !is_copied(&key.key) && !self.has_written(key);
            let foreign = foreign_spans(keys.iter().map(|key| (key.mod_revision.get(), is_foreign(key))).collect());
            let lasting_keys = keys.iter().filter(|key| key.lease.is_none()).count();
            let record = Record { revision: revision.get(), lasting_keys, foreign, accounts, zxid: self.next_zxid };
            let value = serde_json::to_vec(&record).map_err(|error| Failure::Failed(error.to_string()))?;
            client.put(record_key(self.target.kind, self.target.directory.as_bytes()), value).await?;
            Ok::<(), Failure>(())
        };
        if let Err(failure) = Box::pin(write).await {
            note(&format!(
                "the import cannot write its record below {RECORDS_PREFIX}: {failure}. A repetition needs --accept-loss \
                 to change these keys"
            ));
        }
    }

    /// Whether the key is as an import has left it.
    fn has_written(&self, key: &PresentKey) -> bool {
        let at = key.mod_revision.get();
        self.record.as_ref().is_some_and(|record| {
            at <= record.revision && !record.foreign.iter().any(|(first, last)| (*first..=*last).contains(&at))
        })
    }

    fn may_miss_keys(&self, record: &Record, present: &PresentKeys) -> bool {
        let old = present.keys.iter().filter(|it| it.lease.is_none() && it.create_revision.get() <= record.revision);
        if self.is_wider { old.count() > 0 } else { old.count() < record.lasting_keys }
    }
}

/// A line for each key to add that a client has deleted here. The expiry of a copied lease does not count.
async fn deleted_since(
    since: Revision,
    may_miss_keys: bool,
    added: &BTreeSet<Bytes>,
    client: &Client,
) -> Result<Vec<String>, Failure> {
    let line = async |key: &Bytes| {
        let page = client.history(key.clone()).limit(1).await?;
        let words = match page.versions.first().filter(|last| last.revision > since) {
            Some(last) => last.author.as_ref().is_none_or(|author| !author.is_cluster).then_some("was deleted here"),
            None => (may_miss_keys && page.compact_revision > since)
                .then_some("may have been deleted here, and the history is compacted"),
        };
        Ok(words.map(|words| format!("{} {words}", printable(key))))
    };
    stream::iter(added).map(line).buffered(READS_AT_ONCE).try_filter_map(async |line| Ok(line)).try_collect().await
}

fn record_key(kind: SourceKind, directory: &[u8]) -> Bytes {
    [RECORDS_PREFIX.as_bytes(), kind.to_string().to_lowercase().as_bytes(), directory].concat().into()
}

/// Joins the revisions of foreign keys that no imported key separates. The spans with the most revisions stay.
fn foreign_spans(writes: BTreeSet<(i64, bool)>) -> Vec<(i64, i64)> {
    let writes: Vec<_> = writes.into_iter().collect();
    let runs = writes.chunk_by(|(_, one), (_, next)| one == next);
    let mut runs: Vec<_> = runs.filter(|run| run.iter().all(|(_, is_foreign)| *is_foreign)).collect();
    runs.sort_by_key(|run| std::cmp::Reverse(run.len()));
    runs.iter().take(FOREIGN_SPANS_MAX).filter_map(|run| Some((run.first()?.0, run.last()?.0))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn foreign_revisions_are_joined_and_bounded() {
        let writes = [(2, true), (4, true), (5, false), (6, false), (6, true), (8, false)];
        assert_eq!(foreign_spans(writes.into()), [(2, 4), (6, 6)]);
        let spans = foreign_spans((0..1_000).map(|at| (at, at % 2 == 0 || at > 900)).collect());
        assert_eq!((spans.len(), spans[0]), (FOREIGN_SPANS_MAX, (900, 999)));
    }
}
