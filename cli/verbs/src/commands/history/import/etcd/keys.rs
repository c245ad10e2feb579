//! Copies the keys of etcd. A first pass notes a digest of each, and a second one writes those that differ here.
//!
//! Invariants:
//! - Keys with a lease are created one by one, in etcd's order. That order says who holds a lock or leads an election.
//! - A key that a client has written since the plan stays as it is, because it may be in use by now.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use quorate::{Key, LeaseId, Revision};
use quorate_proto::etcd::etcdserverpb as pb;
use quorate_proto::etcd::etcdserverpb::request_op::Request;
use quorate_proto::etcd::mvccpb::KeyValue;
use quorate_state::key::is_contender;
use xxhash_rust::xxh3::xxh3_64;

use super::leases::Leases;
use super::prefix::KeyPrefix;
use super::side::{Side, Summary};
use crate::commands::history::import::batches::written_meanwhile;
use crate::commands::history::import::digest::Content;
use crate::commands::history::import::plan::Plan;
use crate::failure::Failure;
use crate::output::printable;
use crate::progress::Progress;
use crate::shared::writer::subtree::RECORDS_PREFIX;

/// etcd counts the whole rest of the range for each page, so small pages are slow there.
const PAGE_KEYS: i64 = 1_000;
/// The size of one transaction. Both stay below the default limits of a member.
const TXN_OPS_MAX: usize = 100;
const TXN_BYTES_MAX: usize = 1 << 20;
/// An error shows this much of a key.
const KEY_SHOWN_BYTES_MAX: usize = 200;

/// The keys that etcd had at one revision, under the names that they get here.
pub struct EtcdKeys<'s> {
    etcd: &'s Side,
    ours: &'s Side,
    prefix: KeyPrefix<'s>,
    revision: i64,
    keys: BTreeMap<Bytes, EtcdKey>,
    pub content: Content,
    /// The number of keys whose lease has ended in etcd since that revision.
    pub expired: u64,
}

struct EtcdKey {
    value_digest: u64,
    lease: i64,
    create_revision: i64,
    /// The revision that has created an equal key here. `None`: the key must be written.
    created_here: Option<i64>,
}

impl<'s> EtcdKeys<'s> {
    /// Reads all keys of etcd, and fails if this cluster would refuse one for its size. It changes nothing.
    pub async fn read(
        etcd: &'s Side,
        ours: &'s Side,
        theirs: Summary,
        prefix: KeyPrefix<'s>,
        leases: &Leases<'_>,
    ) -> Result<Self, Failure> {
        let (revision, content) = (theirs.revision, Content::default());
        let mut all = Self { etcd, ours, prefix, revision, keys: BTreeMap::new(), content, expired: 0 };
        let (mut pages, mut progress) = (Pages::new(etcd, KeyPrefix::NONE, revision), Progress::new());
        let (mut largest, mut records) = (None::<KeyValue>, 0);
        while let Some(kv) = pages.next().await? {
            let (lease, create_revision) = (kv.lease, kv.create_revision);
            // A mirror of a cluster of Quorate has the records of its imports, which mean nothing here.
            if kv.key.starts_with(RECORDS_PREFIX.as_bytes()) {
                records += 1;
                continue;
            }
            if lease != 0 && !leases.has(lease) {
                all.expired += 1;
                continue;
            }
            let kv = renamed(kv, prefix)?;
            all.content.add(&kv.key, &kv.value, lease.cast_unsigned());
            let value_digest = xxh3_64(&kv.value);
            all.keys.insert(kv.key.clone(), EtcdKey { value_digest, lease, create_revision, created_here: None });
            progress.show(|| format!("measured {} of {} keys", all.keys.len(), theirs.keys));
            if largest.as_ref().is_none_or(|largest| size_of_key(largest) < size_of_key(&kv)) {
                largest = Some(kv);
            }
        }
        let sent = all.content.keys + all.expired + records;
        if sent != theirs.keys.unsigned_abs() {
            return Err(Failure::Failed(format!("etcd counts {} keys, but has sent {sent}", theirs.keys)));
        }
        if let Some(kv) = largest {
            check_size(ours, kv).await?;
        }
        Ok(all)
    }

    pub fn has(&self, key: &[u8]) -> bool {
        self.keys.contains_key(key)
    }

    pub fn names(&self) -> impl Iterator<Item = &Bytes> + Clone {
        self.keys.keys()
    }

    /// Follows [`Self::compare`].
    pub fn differing(&self) -> impl Iterator<Item = Bytes> {
        self.keys.iter().filter(|(_, it)| it.created_here.is_none()).map(|(key, _)| key.clone())
    }

    /// One line for each key that shows a running program.
    pub fn signs_of_life(&self, leases: &Leases<'_>) -> Vec<String> {
        let line = |(key, it): (&Bytes, &EtcdKey)| {
            let (lease, key) = (LeaseId::new(it.lease)?, Key::new(key.clone()).ok()?);
            if is_contender(&key, lease) {
                return Some(format!("{} holds or awaits a lock", printable(key.as_bytes())));
            }
            Some(format!("{} has a lease of {} s", printable(key.as_bytes()), leases.short_ttl_s(it.lease)?))
        };
        self.keys.iter().filter_map(line).collect()
    }

    fn must_write(&self, key: &[u8]) -> bool {
        self.keys.get(key).is_some_and(|it| it.created_here.is_none())
    }

    /// Adds the keys to write to the plan, and returns their number. It changes nothing.
    pub async fn compare(&mut self, plan: &mut Plan<'_>) -> Result<usize, Failure> {
        let mut pages = Pages::new(self.ours, self.prefix, 0);
        while let Some(kv) = pages.next().await? {
            if let Some(theirs) = self.keys.get_mut(&kv.key)
                && (theirs.value_digest, theirs.lease) == (xxh3_64(&kv.value), kv.lease)
            {
                theirs.created_here = Some(kv.create_revision);
            }
        }
        // Keys with a lease are created again from the first one that is missing or out of order.
        let mut leased: Vec<_> = self.keys.values_mut().filter(|it| it.lease != 0).collect();
        leased.sort_by_key(|it| it.create_revision);
        let mut before = Some(0);
        for key in leased.into_iter().skip_while(|it| std::mem::replace(&mut before, it.created_here) < it.created_here)
        {
            key.created_here = None;
        }
        plan.refuse_keys_in_use(|key| self.must_write(key))?;
        // A key with a lease is deleted first, and its ACL ends with it.
        plan.refuse_wider_acls(|key| self.must_write(key) && self.keys.get(key).is_some_and(|it| it.lease != 0))?;
        plan.spare_acls(self.keys.keys().map(|key| &key[..]));
        self.differing().for_each(|key| plan.note_write(&key));
        Ok(self.differing().count())
    }

    /// Writes the keys that differ, and checks the result.
    pub async fn copy(&self, planned_at: Revision) -> Result<(), Failure> {
        let (mut pages, mut progress) = (Pages::new(self.etcd, KeyPrefix::NONE, self.revision), Progress::new());
        let (mut writer, mut leased, mut seen) = (Writer::new(self.ours, planned_at), Vec::new(), 0);
        while let Some(kv) = pages.next().await? {
            seen += 1;
            progress.show(|| format!("{seen} of {} keys", self.keys.len()));
            let Some(key) = self.prefix.key(&kv.key).filter(|key| self.must_write(key)) else { continue };
            let kv = KeyValue { key, ..kv };
            if kv.lease == 0 {
                writer.put(kv).await?;
            } else {
                writer.delete(kv.key.clone()).await?;
                leased.push(kv);
            }
        }
        leased.sort_by_key(|kv| kv.create_revision);
        for (done, kv) in leased.iter().enumerate() {
            writer.flush().await?;
            writer.put(kv.clone()).await?;
            progress.show(|| format!("{done} of {} keys with a lease", leased.len()));
        }
        writer.flush().await?;
        self.check(&mut progress).await
    }

    async fn check(&self, progress: &mut Progress) -> Result<(), Failure> {
        let (mut pages, mut found, wanted) = (Pages::new(self.ours, self.prefix, 0), Content::default(), &self.content);
        while let Some(kv) = pages.next().await? {
            if self.has(&kv.key) {
                found.add(&kv.key, &kv.value, kv.lease.cast_unsigned());
            }
            progress.show(|| format!("checked {} of {} keys", found.keys, wanted.keys));
        }
        wanted.check_copy(&found, "etcd")
    }
}

fn size_of_key(kv: &KeyValue) -> usize {
    kv.key.len() + kv.value.len()
}

async fn check_size(ours: &Side, kv: KeyValue) -> Result<(), Failure> {
    let context = format!("the largest key, {}, has {} bytes with its value", shown(&kv), size_of_key(&kv));
    // A member checks the limits of both branches. No version is negative, so the put never runs.
    let never = pb::Compare {
        key: kv.key.clone(),
        target_union: Some(pb::compare::TargetUnion::Version(-1)),
        ..Default::default()
    };
    // The request reaches the disks of the members, also in a dry run.
    let put =
        pb::PutRequest { key: kv.key, value: vec![0; kv.value.len()].into(), lease: kv.lease, ..Default::default() };
    let success = vec![pb::RequestOp { request: Some(Request::RequestPut(put)) }];
    let trial = pb::TxnRequest { compare: vec![never], success, ..Default::default() };
    match ours.ask(trial, async |it| ours.kv().txn(it).await).await {
        Err(Failure::Failed(text)) if crate::commands::history::import::batches::is_refusal_by_rule(&text) => Ok(()),
        Err(Failure::Failed(text)) => Err(Failure::Failed(format!("{context}: {text}"))),
        answer => answer.map(drop),
    }
}

fn renamed(kv: KeyValue, prefix: KeyPrefix<'_>) -> Result<KeyValue, Failure> {
    let Some(key) = prefix.key(&kv.key) else {
        return Err(Failure::Usage(format!(
            "the key {} does not begin with /, so it would be outside the directory; end the path in --to with /",
            shown(&kv)
        )));
    };
    let refused = |error| Failure::Failed(format!("the key {} cannot be imported: {error}", shown(&kv)));
    Key::new(key.clone()).map_err(refused)?;
    Ok(KeyValue { key, ..kv })
}

fn shown(kv: &KeyValue) -> String {
    match kv.key.split_at_checked(KEY_SHOWN_BYTES_MAX) {
        Some((start, [_, ..])) => format!("{}…", printable(start)),
        _ => printable(&kv.key),
    }
}

/// The keys of one side with a prefix, at one revision, in order.
struct Pages<'s> {
    side: &'s Side,
    /// 0 until the first page has come.
    revision: i64,
    page: VecDeque<KeyValue>,
    /// `None` after the last page.
    from: Option<Bytes>,
    end: Bytes,
}

impl<'s> Pages<'s> {
    fn new(side: &'s Side, prefix: KeyPrefix<'_>, revision: i64) -> Self {
        let (start, end) = prefix.range();
        Self { side, revision, page: VecDeque::new(), from: Some(start), end }
    }

    async fn next(&mut self) -> Result<Option<KeyValue>, Failure> {
        if let Some(key) = self.from.take_if(|_| self.page.is_empty()) {
            let range = pb::RangeRequest {
                key,
                range_end: self.end.clone(),
                limit: PAGE_KEYS,
                revision: self.revision,
                ..Default::default()
            };
            let answer = self.side.ask(range, async |it| self.side.kv().range(it).await).await?;
            if self.revision == 0 {
                self.revision = answer.header.unwrap_or_default().revision;
            }
            self.from = answer.kvs.last().filter(|_| answer.more).map(|last| Key::after(&last.key).into());
            self.page = answer.kvs.into();
        }
        Ok(self.page.pop_front())
    }
}

/// Collects changes for one transaction.
struct Writer<'s> {
    side: &'s Side,
    planned_at: Revision,
    txn: pb::TxnRequest,
    bytes: usize,
}

impl<'s> Writer<'s> {
    fn new(side: &'s Side, planned_at: Revision) -> Self {
        Self { side, planned_at, txn: pb::TxnRequest::default(), bytes: 0 }
    }

    async fn put(&mut self, KeyValue { key, value, lease, .. }: KeyValue) -> Result<(), Failure> {
        let put = pb::PutRequest { key: key.clone(), value, lease, ..Default::default() };
        self.add(key, put.value.len(), Request::RequestPut(put)).await
    }

    async fn delete(&mut self, key: Bytes) -> Result<(), Failure> {
        self.add(key.clone(), 0, Request::RequestDeleteRange(pb::DeleteRangeRequest { key, ..Default::default() }))
            .await
    }

    async fn add(&mut self, key: Bytes, value_bytes: usize, request: Request) -> Result<(), Failure> {
        let bytes = 2 * key.len() + value_bytes;
        if self.txn.success.len() == TXN_OPS_MAX || self.bytes + bytes > TXN_BYTES_MAX {
            self.flush().await?;
        }
        self.bytes += bytes;
        self.txn.compare.push(pb::Compare {
            key,
            result: pb::compare::CompareResult::Less.into(),
            target: pb::compare::CompareTarget::Mod.into(),
            target_union: Some(pb::compare::TargetUnion::ModRevision(self.planned_at.get() + 1)),
            ..Default::default()
        });
        self.txn.success.push(pb::RequestOp { request: Some(request) });
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), Failure> {
        let txn = std::mem::take(&mut self.txn);
        self.bytes = 0;
        if txn.success.is_empty() || self.side.ask(txn, async |it| self.side.kv().txn(it).await).await?.succeeded {
            return Ok(());
        }
        Err(written_meanwhile())
    }
}
