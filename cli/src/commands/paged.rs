//! Deletes, copies and moves more keys than one transaction may change, in several transactions.
//!
//! Invariants:
//! - During a move, each key exists at exactly one of its two paths: one transaction puts the new key and deletes the old.
//! - A copy or a move never overwrites a key at the destination.
//! - An interrupted run can be repeated: `delete` unchanged, `cp` and `mv` with `--resume`.

use bytes::Bytes;
use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use quorate::{Client, Delete, Error, Fence, Key, KeyValue, Range, Reason, Revision, Txn};

use crate::failure::Failure;
use crate::input::prefix_below;
use crate::output::{note, printable};
use crate::progress::Progress;

/// Keys in one page of deletes: half of what a transaction may change, because other clients may add keys in between.
const DELETE_PAGE: u32 = 5_000;
/// Operations in one transaction of a copy or a move. A cluster may allow fewer.
const OPS: usize = 128;
/// Transactions in flight during a copy or a move.
const IN_FLIGHT: usize = 8;

/// The result of a command that changed many keys.
#[derive(Debug, Clone, Copy, Default)]
pub struct Changed {
    pub keys: u64,
    /// Revision of the last change.
    pub revision: Revision,
}

pub fn is_too_large(error: &Error) -> bool {
    error.reason() == Some(Reason::TooLarge)
}

/// Runs `delete`. While that is too much for one transaction, deletes the keys of `range` page by page. Each
/// write has the fences.
pub async fn delete(delete: Delete, range: Range, fences: &[Fence], client: &Client) -> Result<Changed, Failure> {
    let guarded = |delete: Delete| fences.iter().cloned().fold(delete, Delete::fence);
    let failure = |error: Error, keys: u64| match error.into() {
        Failure::Lost(text) if keys > 0 => Failure::Lost(format!("{keys} keys were deleted, and then {text}")),
        failure => failure,
    };
    let mut progress = Progress::new();
    let mut keys = 0;
    loop {
        match guarded(delete.clone()).await {
            Err(error) if is_too_large(&error) => {}
            answer => {
                let answer = answer.map_err(|error| failure(error, keys))?;
                return Ok(Changed { keys: keys + answer.deleted, revision: answer.header.revision });
            }
        }
        if keys == 0 {
            note("there are too many keys for one transaction: deleting them in pages, not all at once");
        }
        let mut page_size = DELETE_PAGE;
        loop {
            let page = range.clone().keys_only().page_size(page_size).page().await?;
            let (Some(first), Some(last), true) = (page.kvs.first(), page.kvs.last(), page.more) else { break };
            match guarded(client.delete_range(&first.key, Key::after(&last.key))).await {
                Ok(answer) => keys += answer.deleted,
                Err(error) if is_too_large(&error) && page_size > 1 => page_size /= 2,
                Err(error) => return Err(failure(error, keys)),
            }
            progress.show(|| format!("{keys} keys deleted"));
        }
    }
}

/// A copy or a move of a path and everything below it.
#[derive(Debug, Clone, Copy)]
pub struct Transfer<'a> {
    pub client: &'a Client,
    pub from: &'a str,
    pub to: &'a str,
    pub keep_leases: bool,
    /// True for a move.
    pub remove_source: bool,
}

impl Transfer<'_> {
    pub async fn run(self) -> Result<Changed, Failure> {
        let below = |path: &str, other: &str| format!("{path}/").starts_with(&format!("{other}/"));
        if below(self.from, self.to) || below(self.to, self.from) {
            return Err(Failure::Usage(format!("{} and {} overlap", self.from, self.to)));
        }
        let mut progress = Progress::new();
        let mut changed = Changed::default();
        loop {
            let before = changed.keys;
            self.transfer_all(&mut changed, &mut progress).await?;
            // A copy shows the source at one revision. A move repeats until no client has put more keys at the source.
            if !self.remove_source || changed.keys == before {
                return Ok(changed);
            }
        }
    }

    /// Transfers all keys that exist at the source now.
    async fn transfer_all(&self, changed: &mut Changed, progress: &mut Progress) -> Result<(), Failure> {
        let top = self.client.get(self.from).await?;
        changed.revision = changed.revision.max(top.header.revision);
        let below = self.client.prefix(prefix_below(self.from)).at(top.header.revision).stream();
        let batches = stream::iter(top.kv.map(Ok))
            .chain(below)
            .try_chunks(if self.remove_source { OPS / 2 } else { OPS })
            .map_err(|error| Failure::from(error.1));
        let mut transfers = batches.map_ok(|kvs| self.transfer(kvs)).try_buffer_unordered(IN_FLIGHT);
        while let Some(part) = transfers.try_next().await? {
            changed.keys += part.keys;
            changed.revision = changed.revision.max(part.revision);
            progress.show(|| format!("{} keys at {}", changed.keys, self.to));
        }
        Ok(())
    }

    /// Transfers these keys in one transaction. If the cluster refuses it because of some keys, smaller ones follow.
    async fn transfer(&self, kvs: Vec<KeyValue>) -> Result<Changed, Failure> {
        let mut changed = Changed::default();
        let mut left = vec![kvs];
        while let Some(mut kvs) = left.pop() {
            match self.send(&kvs).await {
                Ok(revision) => {
                    changed.keys += kvs.len() as u64;
                    changed.revision = changed.revision.max(revision);
                }
                Err(error) if !may_accept_fewer_keys(&error) => return Err(error.into()),
                Err(error) if kvs.len() == 1 => left.extend(self.after_refusal(&kvs[0], error).await?),
                Err(_) => {
                    let second = kvs.split_off(kvs.len() / 2);
                    left.extend([second, kvs]);
                }
            }
        }
        Ok(changed)
    }

    async fn send(&self, kvs: &[KeyValue]) -> Result<Revision, Error> {
        let mut txn = Txn::new();
        for kv in kvs {
            let mut put = self.client.put(self.destination(&kv.key), &kv.value).expect_absent();
            if let Some(lease) = kv.lease.filter(|_| self.keep_leases) {
                put = put.lease(lease);
            }
            txn = txn.then(put);
            if self.remove_source {
                txn = txn.then(self.client.delete(&kv.key).expect_revision(kv.mod_revision));
            }
        }
        Ok(self.client.txn(txn).await?.header.revision)
    }

    fn destination(&self, key: &[u8]) -> Bytes {
        [self.to.as_bytes(), &key[self.from.len()..]].concat().into()
    }

    /// Finds out why the cluster refused a single key. Returns the key's new value if it must be sent again.
    async fn after_refusal(&self, kv: &KeyValue, refused: Error) -> Result<Option<Vec<KeyValue>>, Failure> {
        let destination = self.destination(&kv.key);
        if let Some(existing) = self.client.get(&destination).await?.kv {
            if existing.value == kv.value && !self.remove_source {
                // An earlier run has copied it.
                return Ok(None);
            }
            return Err(Failure::Precondition(format!("{} exists, and is not overwritten", printable(&destination))));
        }
        match self.client.get(&kv.key).await?.kv {
            // Another client or the end of its lease has deleted it.
            None => Ok(None),
            Some(now) if now.mod_revision != kv.mod_revision => Ok(Some(vec![now])),
            Some(_) => Err(refused.into()),
        }
    }
}

fn may_accept_fewer_keys(error: &Error) -> bool {
    matches!(
        error.reason(),
        Some(Reason::Precondition | Reason::LeaseNotFound | Reason::KeyNotFound | Reason::TooLarge)
    )
}
