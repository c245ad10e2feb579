//! Makes the keys of this cluster equal to those of etcd. It reads both in order, and writes only the differences.
//!
//! Invariants:
//! - Keys with a lease are created one by one, in etcd's order. That order says who holds a lock or leads an election.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate::Key;
use quorate_proto::etcd::etcdserverpb as pb;
use quorate_proto::etcd::etcdserverpb::request_op::Request;
use quorate_proto::etcd::mvccpb::KeyValue;

use super::digest::Content;
use super::leases::Leases;
use super::side::{ALL, Side, Summary};
use crate::failure::Failure;
use crate::output::printable;
use crate::progress::Progress;

/// etcd counts the whole rest of the range for each page, so small pages are slow there.
const PAGE_KEYS: i64 = 1_000;
/// The size of one transaction. Both stay below the default limits of a member.
const TXN_OPS_MAX: usize = 100;
const TXN_BYTES_MAX: usize = 1 << 20;
/// An error shows this much of a key.
const KEY_SHOWN_BYTES_MAX: usize = 200;

#[derive(Default)]
pub struct Copied {
    pub content: Content,
    pub written: u64,
    pub deleted: u64,
    /// Keys whose lease has ended in etcd during the import.
    pub expired: u64,
}

/// Reads all keys of etcd, and fails if this cluster would refuse one for its size. It changes nothing.
pub async fn check_sizes(etcd: &Side, ours: &Side, theirs: Summary) -> Result<(), Failure> {
    let (mut pages, mut progress) = (Pages::new(etcd, theirs.revision), Progress::new());
    let (mut largest, mut seen) = (None::<KeyValue>, 0);
    let bytes = |kv: &KeyValue| kv.key.len() + kv.value.len();
    while let Some(kv) = pages.next().await? {
        check_key(&kv)?;
        seen += 1;
        progress.show(|| format!("measured {seen} of {} keys", theirs.keys));
        if largest.as_ref().is_none_or(|largest| bytes(largest) < bytes(&kv)) {
            largest = Some(kv);
        }
    }
    let Some(kv) = largest else { return Ok(()) };
    let context = format!("the largest key, {}, has {} bytes with its value", shown(&kv), bytes(&kv));
    // A member checks the limits of both branches. No version is negative, so the put never runs.
    let never = pb::Compare {
        key: kv.key.clone(),
        target_union: Some(pb::compare::TargetUnion::Version(-1)),
        ..Default::default()
    };
    let put = pb::PutRequest { key: kv.key, value: kv.value, lease: kv.lease, ..Default::default() };
    let success = vec![pb::RequestOp { request: Some(Request::RequestPut(put)) }];
    let trial = pb::TxnRequest { compare: vec![never], success, ..Default::default() };
    match ours.ask(trial, async |it| ours.kv().txn(it).await).await {
        Err(Failure::Failed(text)) => Err(Failure::Failed(format!("{context}: {text}"))),
        answer => answer.map(drop),
    }
}

fn check_key(kv: &KeyValue) -> Result<(), Failure> {
    let refused = |error| Failure::Failed(format!("the key {} cannot be imported: {error}", shown(kv)));
    Key::new(kv.key.clone()).map(drop).map_err(refused)
}

fn shown(kv: &KeyValue) -> String {
    match kv.key.split_at_checked(KEY_SHOWN_BYTES_MAX) {
        Some((start, [_, ..])) => format!("{}…", printable(start)),
        _ => printable(&kv.key),
    }
}

/// Copies the keys that etcd had at the moment of `theirs`, and checks the result.
pub async fn copy(etcd: &Side, ours: &Side, theirs: Summary, leases: &Leases<'_>) -> Result<Copied, Failure> {
    let (mut source, mut target) = (Pages::new(etcd, theirs.revision), Pages::new(ours, 0));
    let (mut copied, mut writer, mut progress) = (Copied::default(), Writer::new(ours), Progress::new());
    let (mut here, mut with_lease) = (target.next().await?, Vec::new());
    loop {
        let there = source.next().await?;
        if there.as_ref().is_some_and(|kv| kv.lease != 0 && !leases.has(kv.lease)) {
            copied.expired += 1;
            continue;
        }
        while let Some(extra) = here.take_if(|here| there.as_ref().is_none_or(|there| here.key < there.key)) {
            writer.delete(extra.key).await?;
            (copied.deleted, here) = (copied.deleted + 1, target.next().await?);
        }
        let Some(kv) = there else { break };
        check_key(&kv)?;
        copied.content.add(&kv.key, &kv.value, kv.lease.cast_unsigned());
        progress.show(|| format!("{} of {} keys", copied.content.keys, theirs.keys));
        let old = here.take_if(|here| here.key == kv.key);
        if old.is_some() {
            here = target.next().await?;
        }
        let same = old.filter(|old| (&old.value, old.lease) == (&kv.value, kv.lease));
        if kv.lease != 0 {
            with_lease.push((kv, same.map(|same| same.create_revision)));
        } else if same.is_none() {
            copied.written += 1;
            writer.put(kv).await?;
        }
    }
    copied.written += create_in_order(with_lease, &mut writer, &mut progress).await?;
    check(ours, &copied, theirs, &mut progress).await?;
    Ok(copied)
}

/// Takes keys of etcd, each with the revision that has created an equal key here. Creates them again from the first one
/// that is missing or out of order, and returns their number.
async fn create_in_order(
    mut keys: Vec<(KeyValue, Option<i64>)>,
    writer: &mut Writer<'_>,
    progress: &mut Progress,
) -> Result<u64, Failure> {
    keys.sort_by_key(|(kv, _)| kv.create_revision);
    let mut before = Some(0);
    let in_order = keys.iter().take_while(|(_, here)| std::mem::replace(&mut before, *here) < *here).count();
    let keys = &keys[in_order..];
    for (kv, _) in keys {
        writer.delete(kv.key.clone()).await?;
    }
    for (done, (kv, _)) in keys.iter().enumerate() {
        writer.flush().await?;
        writer.put(kv.clone()).await?;
        progress.show(|| format!("{done} of {} keys with a lease", keys.len()));
    }
    writer.flush().await?;
    Ok(keys.len() as u64)
}

async fn check(ours: &Side, copied: &Copied, theirs: Summary, progress: &mut Progress) -> Result<(), Failure> {
    let (mut pages, mut found, wanted) = (Pages::new(ours, 0), Content::default(), &copied.content);
    while let Some(kv) = pages.next().await? {
        found.add(&kv.key, &kv.value, kv.lease.cast_unsigned());
        progress.show(|| format!("checked {} of {} keys", found.keys, wanted.keys));
    }
    if found.keys + copied.expired == theirs.keys.unsigned_abs() && found.digest() == wanted.digest() {
        return Ok(());
    }
    Err(Failure::Failed(format!(
        "the copy differs: etcd has {} keys with the digest {:016x}, and this cluster {} with {:016x}; stop all writers \
         of this cluster",
        theirs.keys.unsigned_abs().saturating_sub(copied.expired),
        wanted.digest(),
        found.keys,
        found.digest()
    )))
}

/// All keys of one side at one revision, in order.
struct Pages<'s> {
    side: &'s Side,
    /// 0 until the first page has come.
    revision: i64,
    page: VecDeque<KeyValue>,
    /// `None` after the last page.
    from: Option<Bytes>,
}

impl<'s> Pages<'s> {
    fn new(side: &'s Side, revision: i64) -> Self {
        Self { side, revision, page: VecDeque::new(), from: Some(ALL) }
    }

    async fn next(&mut self) -> Result<Option<KeyValue>, Failure> {
        if let Some(key) = self.from.take_if(|_| self.page.is_empty()) {
            let range = pb::RangeRequest {
                key,
                range_end: ALL,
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
    ops: Vec<pb::RequestOp>,
    bytes: usize,
}

impl<'s> Writer<'s> {
    fn new(side: &'s Side) -> Self {
        Self { side, ops: Vec::new(), bytes: 0 }
    }

    async fn put(&mut self, KeyValue { key, value, lease, .. }: KeyValue) -> Result<(), Failure> {
        let bytes = key.len() + value.len();
        self.add(bytes, Request::RequestPut(pb::PutRequest { key, value, lease, ..Default::default() })).await
    }

    async fn delete(&mut self, key: Bytes) -> Result<(), Failure> {
        self.add(key.len(), Request::RequestDeleteRange(pb::DeleteRangeRequest { key, ..Default::default() })).await
    }

    async fn add(&mut self, bytes: usize, request: Request) -> Result<(), Failure> {
        if self.ops.len() == TXN_OPS_MAX || self.bytes + bytes > TXN_BYTES_MAX {
            self.flush().await?;
        }
        self.bytes += bytes;
        self.ops.push(pb::RequestOp { request: Some(request) });
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), Failure> {
        if !self.ops.is_empty() {
            let txn = pb::TxnRequest { success: std::mem::take(&mut self.ops), ..Default::default() };
            self.side.ask(txn, async |it| self.side.kv().txn(it).await).await?;
            self.bytes = 0;
        }
        Ok(())
    }
}
