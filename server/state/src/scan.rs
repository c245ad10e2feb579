//! Scans many keys: their newest versions, and their versions at a past revision.
//!
//! The table `h` has all versions of a key side by side. While keys have few versions, one scan of `h` is fastest. Each
//! old version on the way costs 0.5 µs, because it lies in another file of the store. So where keys have many versions,
//! the keys are found in `c`, and their versions are fetched one by one. At a past revision, `c` lacks the keys that
//! were deleted since. The change records name them.
//!
//! Invariants:
//! - Keys come in order, each once, whichever way finds them.
//! - The caller has checked the revision against the compaction mark.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_proto::{Key, Revision};

use crate::codec::{keys, records};
use crate::command::RangeQuery;
use crate::history::{self, Bounds, NEWEST};
use crate::outcome::{Fault, KeyValue, Meta};
use crate::store::{Cursor, KeyRange, Read};
use crate::view;

/// A key has a long history if more old versions than this lie behind the one that is read.
const VERSIONS_FEW: usize = 3;
/// After this many keys with a long history, the others are found in `c`.
const LONG_HISTORIES_MAX: usize = 4;
/// A cursor passes this many old versions one by one. Then it seeks, which costs as much as these steps.
const STEPS_MAX: usize = 16;
/// A scan at a past revision reads at most this many newer revisions to find deleted keys: 0.5 ms.
const REVISIONS_SINCE_MAX: u64 = 10_000;
/// Versions that are fetched at once. The first batch is small, because many scans end early.
const FETCHED_AT_FIRST: usize = 8;
const FETCHED_AT_ONCE_MAX: usize = 64;

/// What a scan returns of each key, and in which order.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Wanted {
    pub(crate) values: bool,
    pub(crate) descending: bool,
}

impl Wanted {
    pub(crate) const METADATA: Self = Self { values: false, descending: false };
    pub(crate) const VALUES: Self = Self { values: true, descending: false };

    pub(crate) fn of(query: &RangeQuery) -> Self {
        Self { values: !query.keys_only, descending: query.descending }
    }
}

/// Visits each key of the bounds that exists at `revision`, until `visit` returns false.
pub(crate) fn scan<R: Read>(
    read: &R,
    bounds: &Bounds,
    revision: Revision,
    wanted: Wanted,
    mut visit: impl FnMut(KeyValue) -> Result<bool, Fault>,
) -> Result<(), Fault> {
    if revision == NEWEST && !wanted.values {
        return scan_current(read, bounds, wanted.descending, |key, meta| {
            visit(KeyValue { key: history::key_of(Bytes::copy_from_slice(key))?, value: Bytes::new(), meta })
        });
    }
    let mut rest = bounds.clone();
    if !wanted.descending {
        let scan = HistoryScan::new(read, bounds, revision, wanted.values, &mut visit);
        match scan.ascend(LONG_HISTORIES_MAX)? {
            Some(next) => rest.0 = next,
            None => return Ok(()),
        }
    }
    if fetch(read, &rest, revision, wanted, &mut visit)? {
        return Ok(());
    }
    let scan = HistoryScan::new(read, &rest, revision, wanted.values, visit);
    if wanted.descending { scan.descend() } else { scan.ascend(usize::MAX).map(drop) }
}

/// Visits the same keys, but finds them in `c`. Returns false, and visits nothing, if a scan of `h` is faster or
/// necessary.
pub(crate) fn fetch<R: Read>(
    read: &R,
    bounds: &Bounds,
    revision: Revision,
    wanted: Wanted,
    visit: impl FnMut(KeyValue) -> Result<bool, Fault>,
) -> Result<bool, Fault> {
    let Some(deleted) = deleted_since(read, bounds, revision)? else { return Ok(false) };
    Fetch { read, revision, wanted, deleted }.run(bounds.clone(), visit)?;
    Ok(true)
}

/// Visits each key of the bounds with its newest metadata, until `visit` returns false.
pub(crate) fn scan_current<R: Read>(
    read: &R,
    (start, end): &Bounds,
    descending: bool,
    mut visit: impl FnMut(&[u8], Meta) -> Result<bool, Fault>,
) -> Result<(), Fault> {
    let first = keys::current(start);
    let end = end.as_ref().map_or_else(|| vec![keys::table::CURRENT + 1], |end| keys::current(end));
    let mut cursor = read.cursor(KeyRange::new(first.clone(), end.clone()), true);
    if descending {
        cursor.seek_for_prev(&end);
    } else {
        cursor.seek(&first);
    }
    while let Some((stored_key, stored)) = cursor.entry() {
        if !visit(&stored_key[1..], records::read_current(stored)?)? {
            return Ok(());
        }
        if descending { cursor.prev() } else { cursor.next() }
    }
    Ok(cursor.status()?)
}

/// The keys of the bounds that were deleted after `revision`. `None` if a scan of `h` is less work, and inside
/// transactions, whose own changes have no records yet.
fn deleted_since<R: Read>(read: &R, bounds: &Bounds, revision: Revision) -> Result<Option<BTreeSet<Bytes>>, Fault> {
    let mut deleted = BTreeSet::new();
    if revision == NEWEST {
        return Ok(Some(deleted));
    }
    if read.counts().is_none() {
        return Ok(None);
    }
    let newest = view::head(read)?.revision;
    if newest.0.abs_diff(revision.0) > REVISIONS_SINCE_MAX {
        return Ok(None);
    }
    let complete = visit_created_and_deleted(read, revision, newest, |_, key, change| {
        if change < 0 && history::is_within(bounds, key) {
            deleted.insert(Bytes::copy_from_slice(key));
        }
    })?;
    Ok(complete.then_some(deleted))
}

/// Visits keys that were created (1) or deleted (-1) after `from`, up to `to`. Returns false if a change record of that
/// time is missing.
pub(crate) fn visit_created_and_deleted<R: Read>(
    read: &R,
    from: Revision,
    to: Revision,
    mut visit: impl FnMut(Revision, &[u8], i64),
) -> Result<bool, Fault> {
    let mut next = from.next();
    let mut cursor = read.cursor(KeyRange::table(keys::table::RECORD), true);
    cursor.seek_for_prev(&keys::record(next, u64::MAX));
    while next <= to {
        let Some((key, value)) = cursor.entry() else {
            cursor.status()?;
            cov_mark::hit!(change_records_are_purged);
            return Ok(false);
        };
        let (first, _) = keys::split_record(key)?;
        if first > next {
            return Ok(false);
        }
        records::visit_changes(value, first, |revision, _, change| {
            if revision > from && revision <= to {
                match change.kind {
                    records::ChangeTag::Put if change.previous > Revision::ZERO => {}
                    records::ChangeTag::Put => visit(revision, change.key, 1),
                    records::ChangeTag::Delete | records::ChangeTag::LeaseEnded => visit(revision, change.key, -1),
                }
            }
            next = next.max(revision.next());
            true
        })?;
        cursor.next();
    }
    Ok(true)
}

/// Finds keys in `c` and fetches their versions.
struct Fetch<'r, R> {
    read: &'r R,
    revision: Revision,
    wanted: Wanted,
    deleted: BTreeSet<Bytes>,
}

impl<R: Read> Fetch<'_, R> {
    fn run(&self, mut rest: Bounds, mut visit: impl FnMut(KeyValue) -> Result<bool, Fault>) -> Result<(), Fault> {
        let mut at_once = FETCHED_AT_FIRST;
        loop {
            let mut found: Vec<(Bytes, Option<Meta>)> = Vec::with_capacity(at_once);
            scan_current(self.read, &rest, self.wanted.descending, |key, meta| {
                found.push((Bytes::copy_from_slice(key), Some(meta).filter(|meta| meta.mod_revision <= self.revision)));
                Ok(found.len() < at_once)
            })?;
            let last = found.last().filter(|_| found.len() == at_once).map(|(key, _)| key.clone());
            let mut part = rest.clone();
            match &last {
                Some(last) if self.wanted.descending => (part.0, rest.1) = (last.clone(), Some(last.clone())),
                Some(last) => (part.1, rest.0) = (Some(Key::after(last).into()), Key::after(last).into()),
                None => {}
            }
            self.add_deleted(&part, &mut found);
            for kv in self.versions(found)? {
                if !visit(kv)? {
                    return Ok(());
                }
            }
            if last.is_none() {
                return Ok(());
            }
            at_once = FETCHED_AT_ONCE_MAX.min(at_once * 2);
        }
    }

    /// Adds the deleted keys of this part, in order.
    fn add_deleted(&self, part: &Bounds, found: &mut Vec<(Bytes, Option<Meta>)>) {
        let deleted = self.deleted.range(part.0.clone()..).take_while(|key| history::is_within(part, key));
        let count = found.len();
        found.extend(deleted.map(|key| (key.clone(), None)));
        if found.len() > count {
            cov_mark::hit!(range_with_keys_deleted_since);
            found.sort_by(|(left, _), (right, _)| left.cmp(right));
            found.dedup_by(|(left, _), (right, _)| left == right);
            if self.wanted.descending {
                found.reverse();
            }
        }
    }

    /// The versions at the revision. A key without metadata has changed since, and is looked up in `h`.
    fn versions(&self, found: Vec<(Bytes, Option<Meta>)>) -> Result<Vec<KeyValue>, Fault> {
        let mut stored = Vec::new();
        if self.wanted.values {
            let known = found.iter().filter_map(|(key, meta)| Some(keys::history(key, (*meta)?.mod_revision)));
            stored = self.read.multi_get(&known.collect::<Vec<_>>())?;
        }
        let (mut stored, mut versions) = (stored.into_iter(), Vec::with_capacity(found.len()));
        for (key, meta) in found {
            let key = history::key_of(key)?;
            let Some(meta) = meta else {
                let version = history::at(self.read, &key, self.revision)?;
                versions.extend(
                    version.map(|kv| if self.wanted.values { kv } else { KeyValue { value: Bytes::new(), ..kv } }),
                );
                continue;
            };
            let mut value = Bytes::new();
            if self.wanted.values {
                let version = stored.next().flatten().map(|stored| records::read_version(&stored)).transpose()?;
                value = version.flatten().ok_or_else(|| history::no_version(&key, &meta))?.1;
            }
            versions.push(KeyValue { key, value, meta });
        }
        Ok(versions)
    }
}

struct HistoryScan<C, V> {
    cursor: C,
    range: KeyRange,
    revision: Revision,
    with_values: bool,
    /// Keys with a long history so far.
    long_histories: usize,
    /// The key at the cursor, and the prefix of its entries.
    key: Vec<u8>,
    prefix: Vec<u8>,
    visit: V,
}

impl<C: Cursor, V: FnMut(KeyValue) -> Result<bool, Fault>> HistoryScan<C, V> {
    fn new<'r, R: Read<Cursor<'r> = C>>(
        read: &'r R,
        (start, end): &Bounds,
        revision: Revision,
        with_values: bool,
        visit: V,
    ) -> Self {
        let (key, prefix) = (Vec::new(), Vec::new());
        let end = end.as_ref().map_or_else(|| vec![keys::table::HISTORY + 1], |end| keys::history_from(end));
        let range = KeyRange::new(keys::history_from(start), end);
        Self {
            cursor: read.cursor(range.clone(), true),
            range,
            revision,
            with_values,
            long_histories: 0,
            key,
            prefix,
            visit,
        }
    }

    /// Stops after `long_histories_max` keys with a long history, and returns the key at which to continue.
    fn ascend(mut self, long_histories_max: usize) -> Result<Option<Bytes>, Fault> {
        self.cursor.seek(&self.range.start);
        while let Some((stored_key, _)) = self.cursor.entry() {
            let found = keys::split_history_into(&mut self.key, stored_key)?;
            if found > self.revision {
                self.advance(&keys::history(&self.key, self.revision));
                continue;
            }
            self.prefix.clear();
            self.prefix.extend_from_slice(keys::history_prefix(stored_key));
            if !self.visit_here()? {
                return Ok(None);
            }
            self.skip_rest();
            if self.long_histories >= long_histories_max {
                cov_mark::hit!(range_over_long_history);
                return Ok(Some(Key::after(&self.key).into()));
            }
        }
        self.cursor.status()?;
        Ok(None)
    }

    fn descend(mut self) -> Result<(), Fault> {
        self.cursor.seek_for_prev(&self.range.end);
        while let Some((stored_key, _)) = self.cursor.entry() {
            // This is the oldest version of the previous key. A forward seek finds the version at the revision.
            keys::split_history_into(&mut self.key, stored_key)?;
            self.prefix.clear();
            self.prefix.extend_from_slice(keys::history_prefix(stored_key));
            self.cursor.seek(&keys::history(&self.key, self.revision));
            let here = self.cursor.entry().is_some_and(|(here, _)| here.starts_with(&self.prefix));
            if here && !self.visit_here()? {
                return Ok(());
            }
            self.cursor.status()?;
            self.cursor.seek_for_prev(&self.prefix);
        }
        Ok(self.cursor.status()?)
    }

    fn visit_here(&mut self) -> Result<bool, Fault> {
        let Some((_, stored)) = self.cursor.entry() else { return Ok(true) };
        let Some((meta, value)) = records::version_parts(stored)? else { return Ok(true) };
        let value = if self.with_values { Bytes::copy_from_slice(value) } else { Bytes::new() };
        (self.visit)(KeyValue { key: history::key_of(Bytes::copy_from_slice(&self.key))?, value, meta })
    }

    fn skip_rest(&mut self) {
        self.cursor.next();
        if self.cursor.entry().is_some_and(|(here, _)| here.starts_with(&self.prefix)) {
            self.advance(&keys::history_after(&self.key));
        }
    }

    fn advance(&mut self, target: &[u8]) {
        for step in 1..=STEPS_MAX {
            self.cursor.next();
            if self.cursor.entry().is_none_or(|(here, _)| here >= target) {
                return;
            }
            self.long_histories += usize::from(step == VERSIONS_FEW);
        }
        self.cursor.seek(target);
    }
}
