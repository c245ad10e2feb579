//! Keeps ranges of the key space in memory that clients read often.
//!
//! In the store, a read of a range passes old versions and deleted keys. The read cache has only the newest versions,
//! already decoded. Reads of single keys add nothing to it, because `store/records.rs` serves them.
//!
//! Invariants:
//! - A range in the cache has all its keys at the revision of the cache, with metadata and values. A key that is
//!   missing there does not exist. Ranges do not overlap.
//! - An answer from the store is added only if no entry was applied since.
//! - By its own estimate, the cache never takes more memory than allowed.
//! - The cache is not part of the state: members have different ranges in it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use imbl::OrdMap;
use quorate_proto::Key;

use crate::accounts::Accounts;
use crate::apply::{Applied, Machine};
use crate::codec::records::Head;
use crate::command::{RangeQuery, Refine, Span};
use crate::flaw::Flaw;
use crate::history::{self, Bounds, RangeAnswer};
use crate::outcome::{Change, ChangeKind, KeyValue, Meta, RangeDone};
use crate::store::{RecordCache, Store};

/// New ranges have at most this many keys. They are split at twice as many. The number is small, because a change may
/// have to copy them all.
const RANGE_KEYS: usize = 32;
/// The approximate memory of a key besides its bytes and value, and of a range besides its keys.
const KEY_BYTES: usize = 192;
const RANGE_BYTES: usize = 256;
/// Longer answers are neither cached nor given, because a cached read must not occupy its thread for long.
const KEYS_MAX: usize = 1_024;
/// Nor are answers cached that need more than a quarter of the memory.
const SHARE_MAX: usize = 4;

/// A clone shares all memory, and does not change afterwards.
#[derive(Debug, Clone)]
pub struct ReadCache {
    pub(crate) head: Head,
    /// Users, roles and tokens, while access control is enabled.
    pub(crate) accounts: Option<Arc<Accounts>>,
    /// Each range by its first key.
    ranges: OrdMap<Bytes, Arc<CachedRange>>,
    pub(crate) records: Arc<RecordCache>,
    /// The records belong to this cache while they have this state.
    pub(crate) records_state: u64,
    /// The memory of the ranges.
    bytes: usize,
    bytes_max: usize,
    /// Where [`Self::shrink`] continues.
    hand: Bytes,
}

#[derive(Debug)]
struct CachedRange {
    /// Exclusive. `None`: the range has all keys from its start on.
    end: Option<Bytes>,
    kvs: Vec<KeyValue>,
    /// Whether a client has read the range since [`ReadCache::shrink`] last looked at it.
    was_read: AtomicBool,
}

/// The read cache does not have the whole answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Miss;

/// An answer from the store, for the read cache.
#[derive(Debug)]
pub struct StoreAnswer {
    head: Head,
    bounds: Bounds,
    kvs: Vec<KeyValue>,
}

impl ReadCache {
    pub fn new<S: Store>(machine: &Machine<S>, bytes_max: usize) -> Self {
        let (head, accounts) = (machine.head, machine.accounts_in_force());
        let records = Arc::clone(&machine.cache.borrow().records);
        Self {
            head,
            accounts,
            ranges: OrdMap::new(),
            records_state: records.state(),
            records,
            bytes: 0,
            bytes_max,
            hand: Bytes::new(),
        }
    }

    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<&KeyValue>, Miss> {
        let range = self.range_of(key)?;
        range.note_read();
        Ok(range.position(key).ok().map(|at| &range.kvs[at]))
    }

    /// Answers a query for the newest versions.
    pub(crate) fn range(&self, query: &RangeQuery) -> Result<RangeDone, Miss> {
        if matches!(query.span, Span::Key(_)) || query.descending || query.refine != Refine::default() {
            return Err(Miss);
        }
        let bounds = history::bounds_of(&query.span);
        if query.count_only {
            return Ok(RangeDone { count: self.count(&bounds)?, ..RangeDone::default() });
        }
        let mut answer = RangeAnswer::new(query);
        for bounds in &bounds {
            self.visit(bounds, |kv| {
                let value = if query.keys_only { Bytes::new() } else { kv.value.clone() };
                answer.take(KeyValue { key: kv.key.clone(), value, meta: kv.meta })
            })?;
            if answer.is_full() {
                break;
            }
        }
        answer.done(|| self.count(&bounds))
    }

    fn count(&self, bounds: &[Bounds]) -> Result<u64, Miss> {
        let mut count = 0;
        for bounds in bounds {
            self.visit(bounds, |_| {
                count += 1;
                true
            })?;
        }
        Ok(count)
    }

    /// Visits the keys of the bounds in order, until `visit` returns false.
    fn visit(&self, (start, end): &Bounds, mut visit: impl FnMut(&KeyValue) -> bool) -> Result<(), Miss> {
        let mut range = self.range_of(start)?;
        let (mut before, mut left) = (range.kvs.partition_point(|kv| kv.key.as_bytes() < start), KEYS_MAX);
        loop {
            range.note_read();
            left = left.checked_sub(range.kvs.len()).ok_or(Miss)?;
            for kv in &range.kvs[before..] {
                if end.as_ref().is_some_and(|end| kv.key.as_bytes() >= end) || !visit(kv) {
                    return Ok(());
                }
            }
            (range, before) = match &range.end {
                Some(upto) if end.as_ref().is_none_or(|end| upto < end) => (self.ranges.get(upto).ok_or(Miss)?, 0),
                _ => return Ok(()),
            };
        }
    }

    /// The range to which a key belongs.
    fn range_of(&self, key: &[u8]) -> Result<&Arc<CachedRange>, Miss> {
        self.ranges.get_prev(key).map(|(_, range)| range).filter(|range| range.reaches(key)).ok_or(Miss)
    }

    /// Applies the changes of these entries, which the machine has just applied.
    pub fn follow<S: Store>(&mut self, machine: &Machine<S>, applied: &[Applied]) {
        self.head = machine.head;
        self.accounts = machine.accounts_in_force();
        self.records_state = self.records.state();
        if self.ranges.is_empty() {
            return;
        }
        let revisions = applied.iter().flat_map(|applied| &applied.changes.revisions);
        for change in revisions.flat_map(|revision| &revision.changes) {
            if !Flaw::StaleReadCache.happens(20) {
                self.change(change);
            }
        }
        self.shrink();
    }

    fn change(&mut self, change: &Change) {
        let key = change.key.as_bytes();
        // Checked first, because `get_prev_mut` copies what readers share, even if nothing is found.
        if self.range_of(key).is_err() {
            return;
        }
        let Some((_, range)) = self.ranges.get_prev_mut(key) else { return };
        let range = Arc::make_mut(range);
        self.bytes -= range.bytes();
        match (&change.kind, range.position(key)) {
            (ChangeKind::Put { meta, value }, Ok(at)) => range.kvs[at] = owned(&change.key, value, *meta),
            (ChangeKind::Put { meta, value }, Err(at)) => range.kvs.insert(at, owned(&change.key, value, *meta)),
            (ChangeKind::Delete { .. }, Ok(at)) => drop(range.kvs.remove(at)),
            (ChangeKind::Delete { .. }, Err(_)) => {}
        }
        // A range that is only written stops growing.
        let cut_off = range.cut().filter(|_| std::mem::take(range.was_read.get_mut()));
        self.bytes += range.bytes();
        if let Some((start, half)) = cut_off {
            self.insert(start, half);
        }
    }

    /// Adds answers from the store, unless entries were applied since.
    pub fn learn(&mut self, found: impl IntoIterator<Item = StoreAnswer>) {
        for found in found {
            self.learn_one(found);
        }
    }

    fn learn_one(&mut self, found: StoreAnswer) {
        let StoreAnswer { head, bounds: (start, end), kvs } = found;
        let bytes: usize = kvs.iter().map(bytes_of).sum();
        let is_empty = end.as_ref().is_some_and(|end| *end <= start);
        if is_empty || head.applied != self.head.applied || bytes > self.bytes_max / SHARE_MAX {
            return;
        }
        let (mut start, end) = (Bytes::copy_from_slice(&start), end.as_deref().map(Bytes::copy_from_slice));
        self.forget(&start, end.as_ref());
        let mut parts = kvs.chunks(RANGE_KEYS).peekable();
        loop {
            let part = parts.next().unwrap_or_default().iter();
            let part = part.map(|kv| owned(&kv.key, &kv.value, kv.meta)).collect();
            let next = parts.peek().and_then(|part| part.first());
            let next = next.map(|kv| Bytes::copy_from_slice(kv.key.as_bytes()));
            self.insert(start, CachedRange::new(next.clone().or_else(|| end.clone()), part));
            match next {
                Some(next) => start = next,
                None => break,
            }
        }
        self.shrink();
    }

    fn insert(&mut self, start: Bytes, range: CachedRange) {
        self.bytes += range.bytes();
        self.ranges.insert(start, Arc::new(range));
    }

    /// Removes the keys of the bounds from the cache.
    fn forget(&mut self, start: &Bytes, end: Option<&Bytes>) {
        let before = self.ranges.get_prev(start).filter(|(from, range)| *from < start && range.reaches(start));
        let mut at = before.map_or_else(|| start.clone(), |(from, _)| from.clone());
        while let Some((from, _)) = self.ranges.get_next(&at) {
            if end.is_some_and(|end| from >= end) {
                return;
            }
            at = from.clone();
            let Some(range) = self.remove(&at) else { return };
            if at < *start {
                let kept = range.kvs.partition_point(|kv| kv.key.as_bytes() < start);
                self.insert(at.clone(), CachedRange::new(Some(start.clone()), range.kvs[..kept].to_vec()));
                at = start.clone();
            }
            if let Some(end) = end.filter(|end| range.end.as_ref().is_none_or(|upto| upto > *end)) {
                let kept = range.kvs.partition_point(|kv| kv.key.as_bytes() < end);
                self.insert(end.clone(), CachedRange::new(range.end.clone(), range.kvs[kept..].to_vec()));
            }
        }
    }

    /// Panics if an invariant does not hold.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn audit(&self) {
        let mut known_upto = Some(&Bytes::new());
        let mut bytes = 0;
        for (start, range) in &self.ranges {
            let follows = known_upto.is_some_and(|upto| upto <= start);
            let is_sorted = range.kvs.is_sorted_by(|left, right| left.key < right.key);
            let is_within = range.kvs.iter().all(|kv| *start <= kv.key.as_bytes() && range.reaches(kv.key.as_bytes()));
            assert!(follows && is_sorted && is_within && range.reaches(start), "{start:?} {range:?}");
            (known_upto, bytes) = (range.end.as_ref(), bytes + range.bytes());
        }
        assert_eq!(bytes, self.bytes, "bytes are counted");
        assert!(bytes <= self.bytes_max, "{bytes} bytes, {} may be", self.bytes_max);
    }

    fn remove(&mut self, start: &Bytes) -> Option<Arc<CachedRange>> {
        let range = self.ranges.remove(start)?;
        self.bytes -= range.bytes();
        Some(range)
    }

    /// Removes ranges that were not read lately, with the clock algorithm of Corbató's "A paging experiment with the
    /// Multics system" (1968).
    fn shrink(&mut self) {
        while self.bytes > self.bytes_max {
            let next = self.ranges.get_next(&self.hand).or_else(|| self.ranges.iter().next());
            let Some((start, range)) = next else { return };
            let (start, stays) = (start.clone(), range.was_read.swap(false, Ordering::Relaxed));
            if !stays {
                self.remove(&start);
            }
            self.hand = Key::after(&start).into();
        }
    }
}

impl CachedRange {
    fn new(end: Option<Bytes>, kvs: Vec<KeyValue>) -> Self {
        Self { end, kvs, was_read: AtomicBool::new(false) }
    }

    /// Whether the range has a key, which must not be before its start.
    fn reaches(&self, key: &[u8]) -> bool {
        self.end.as_ref().is_none_or(|end| key < &end[..])
    }

    fn position(&self, key: &[u8]) -> Result<usize, usize> {
        self.kvs.binary_search_by(|kv| kv.key.as_bytes().cmp(key))
    }

    fn note_read(&self) {
        // A store would take the cache line away from other threads, and is mostly not needed.
        if !self.was_read.load(Ordering::Relaxed) {
            self.was_read.store(true, Ordering::Relaxed);
        }
    }

    /// Splits off the upper half with its start, if the range is too long.
    fn cut(&mut self) -> Option<(Bytes, Self)> {
        if self.kvs.len() <= 2 * RANGE_KEYS {
            return None;
        }
        let half = Self::new(self.end.take(), self.kvs.split_off(RANGE_KEYS));
        let start = half.kvs.first()?.key.to_bytes();
        self.end = Some(start.clone());
        Some((start, half))
    }

    fn bytes(&self) -> usize {
        RANGE_BYTES + self.kvs.iter().map(bytes_of).sum::<usize>()
    }
}

impl Clone for CachedRange {
    fn clone(&self) -> Self {
        let was_read = AtomicBool::new(self.was_read.load(Ordering::Relaxed));
        Self { end: self.end.clone(), kvs: self.kvs.clone(), was_read }
    }
}

impl StoreAnswer {
    /// Makes cacheable ranges of the answer to a query for the newest versions.
    pub(crate) fn in_answer(head: Head, query: &RangeQuery, done: &RangeDone) -> Vec<Self> {
        let has_all_values = !query.keys_only || done.kvs.is_empty();
        let is_whole = has_all_values && !query.count_only && query.refine == Refine::default();
        if !is_whole || matches!(query.span, Span::Key(_)) || query.descending || done.kvs.len() >= KEYS_MAX {
            return Vec::new();
        }
        let upto = done.kvs.last().filter(|_| done.more).map(|last| Key::after(last.key.as_bytes()).into());
        let mut found = Vec::new();
        let mut kvs = &done.kvs[..];
        for (start, end) in history::bounds_of(&query.span) {
            let here = kvs.partition_point(|kv| end.as_ref().is_none_or(|end| kv.key.as_bytes() < end));
            let (part, rest) = kvs.split_at(here);
            if done.more && rest.is_empty() {
                // The answer says nothing about keys after its last one.
                found.extend(upto.map(|upto| Self { head, bounds: (start, Some(upto)), kvs: part.to_vec() }));
                return found;
            }
            found.push(Self { head, bounds: (start, end), kvs: part.to_vec() });
            kvs = rest;
        }
        found
    }
}

/// Copies a key and its value, because the originals may keep a whole log entry or answer in memory.
fn owned(key: &Key, value: &[u8], meta: Meta) -> KeyValue {
    let both = Bytes::from([key.as_bytes(), value].concat());
    let (copy, value) = (both.slice(..key.as_bytes().len()), both.slice(key.as_bytes().len()..));
    KeyValue { key: Key::new(copy).unwrap_or_else(|_| key.clone()), value, meta }
}

fn bytes_of(kv: &KeyValue) -> usize {
    KEY_BYTES + kv.key.as_bytes().len() + kv.value.len()
}

#[cfg(test)]
mod tests;
