//! Reads keys: their newest versions (tables `c` and `h`), and their versions at a past revision (`h`).
//!
//! Invariants:
//! - The newest version of a live key is in `c`, and in `h` at its mod revision.
//! - One forward seek in `h` finds the version of a key at revision R, which is the newest one ≤ R. A purge never
//!   removes it while R may be read.
//! - The caller has checked R against the compaction mark.
//!
//! Example: `a` was put at 2 and 5, and deleted at 7. `h` has `a ~7` (a tombstone), `a ~5` and `a ~2`, and `c` has
//! nothing. A read at 6 seeks `a ~6` and finds the version of 5. A read at 8 finds the tombstone.

use bytes::Bytes;
use quorate_proto::{Key, Revision};

use crate::codec::{DecodeError, keys, records};
use crate::command::{RangeQuery, Refine, Span};
use crate::outcome::{Fault, KeyValue, Meta, RangeDone};
use crate::refine;
use crate::scan::{self, Wanted};
use crate::store::{Cursor, KeyRange, Read};

/// Higher than every revision: reads the newest versions, and those that the current transaction has written.
pub(crate) const NEWEST: Revision = Revision(i64::MAX);

/// Metadata of the newest version.
pub(crate) fn current<R: Read>(read: &R, key: &[u8]) -> Result<Option<Meta>, Fault> {
    let stored = read.get(&keys::current(key))?;
    Ok(stored.map(|bytes| records::read_current(&bytes)).transpose()?)
}

/// The version that was written at exactly this revision. `None` if it was purged, or was a deletion.
pub(crate) fn version<R: Read>(read: &R, key: &Key, revision: Revision) -> Result<Option<KeyValue>, Fault> {
    let Some(stored) = read.get(&keys::history(key.as_bytes(), revision))? else { return Ok(None) };
    let version = records::read_version(&stored)?;
    Ok(version.map(|(meta, value)| KeyValue { key: key.clone(), value, meta }))
}

/// The newest version, which `meta` describes.
pub(crate) fn value_of<R: Read>(read: &R, key: &Key, meta: &Meta) -> Result<KeyValue, Fault> {
    version(read, key, meta.mod_revision)?.ok_or_else(|| no_version(key, meta))
}

pub(crate) fn no_version(key: &Key, meta: &Meta) -> Fault {
    Fault::Corrupt(format!("key {key} has no version at its revision {}", meta.mod_revision))
}

pub(crate) fn newest<R: Read>(read: &R, key: &Key) -> Result<Option<KeyValue>, Fault> {
    current(read, key.as_bytes())?.map(|meta| value_of(read, key, &meta)).transpose()
}

/// The version of a key at a past revision.
pub(crate) fn at<R: Read>(read: &R, key: &Key, revision: Revision) -> Result<Option<KeyValue>, Fault> {
    let mut cursor = read.cursor(KeyRange::prefix(&keys::history_from(key.as_bytes())), true);
    cursor.seek(&keys::history(key.as_bytes(), revision));
    let Some((_, stored)) = cursor.entry() else {
        cursor.status()?;
        return Ok(None);
    };
    let version = records::copy_version(stored)?;
    Ok(version.map(|(meta, value)| KeyValue { key: key.clone(), value, meta }))
}

/// `start <= key < end`. Without an end, all keys from `start` on.
pub(crate) type Bounds = (Bytes, Option<Bytes>);

/// The keys below a path. They start with `<path>/`.
pub(crate) fn below(path: &[u8]) -> Bounds {
    let path = path.strip_suffix(b"/").unwrap_or(path);
    ([path, b"/"].concat().into(), Some([path, b"0"].concat().into()))
}

/// The keys of the bounds that begin with `from`, with `to` in its place. Both end with a `/`.
pub(crate) fn moved((start, end): &Bounds, from: &[u8], to: &[u8]) -> Option<Bounds> {
    let ((first, after), (new_first, new_after)) = (below(from), below(to));
    let key = |key: &Bytes| Some(Bytes::from([to, key.strip_prefix(from)?].concat()));
    let start = if *start <= first { new_first } else { key(start)? };
    let end = match end {
        Some(end) if Some(end) < after.as_ref() => Some(key(end)?),
        _ => new_after,
    };
    end.as_ref().is_none_or(|end| start < *end).then_some((start, end))
}

/// The ranges of keys in a span, in order.
pub(crate) fn bounds_of(span: &Span) -> Vec<Bounds> {
    let only = |key: &Key| (key.to_bytes(), Some(Key::after(key.as_bytes()).into()));
    match span {
        Span::Key(key) => vec![only(key)],
        Span::Range { start, end } => vec![(start.clone(), end.clone())],
        // Two ranges, because other keys such as "/a-b" lie between "/a" and "/a/…".
        Span::Subtree(path) => vec![only(path.as_key()), below(path.as_bytes())],
    }
}

pub(crate) fn holds(span: &Span, key: &[u8]) -> bool {
    bounds_of(span).iter().any(|bounds| is_within(bounds, key))
}

pub(crate) fn is_within((start, end): &Bounds, key: &[u8]) -> bool {
    key >= &start[..] && end.as_ref().is_none_or(|end| key < &end[..])
}

pub(crate) fn intersect((start, end): &Bounds, (first, after): &Bounds) -> bool {
    after.as_ref().is_none_or(|after| start < after) && end.as_ref().is_none_or(|end| first < end)
}

/// Checks a key that was read from the store.
pub(crate) fn key_of(bytes: Bytes) -> Result<Key, Fault> {
    Ok(Key::new(bytes).map_err(|_| DecodeError::Invalid("a stored key"))?)
}

/// Answers a query at `revision`, which may be [`NEWEST`].
pub(crate) fn range<R: Read>(read: &R, query: &RangeQuery, revision: Revision) -> Result<RangeDone, Fault> {
    if query.refine != Refine::default() && !query.count_only {
        return refine::range(read, query, revision);
    }
    if let (Span::Key(key), NEWEST) = (&query.span, revision) {
        return single(read, query, key);
    }
    let mut bounds = bounds_of(&query.span);
    if query.descending {
        bounds.reverse();
    }
    if query.count_only {
        return Ok(RangeDone { count: count(read, &bounds, revision)?, ..RangeDone::default() });
    }
    let mut answer = RangeAnswer::new(query);
    for bounds in &bounds {
        scan::scan(read, bounds, revision, Wanted::of(query), |kv| Ok(answer.take(kv)))?;
        if answer.is_full() {
            break;
        }
    }
    let done = answer.done(|| count(read, &bounds, revision))?;
    if let (true, Some(counts), [bounds]) = (done.more && query.count_all, read.counts(), &bounds[..]) {
        counts.note_page(read, bounds, revision, query.descending, &done)?;
    }
    Ok(done)
}

/// Answers a query for the newest version of one key, without a cursor.
fn single<R: Read>(read: &R, query: &RangeQuery, key: &Key) -> Result<RangeDone, Fault> {
    let Some(meta) = current(read, key.as_bytes())? else { return Ok(RangeDone::default()) };
    if query.count_only {
        return Ok(RangeDone { count: 1, ..RangeDone::default() });
    }
    let value = if query.keys_only { Bytes::new() } else { value_of(read, key, &meta)?.value };
    let mut answer = RangeAnswer::new(query);
    answer.take(KeyValue { key: key.clone(), value, meta });
    answer.done(|| Ok(1))
}

/// The answer to a query. The keys are added in order.
pub(crate) struct RangeAnswer<'q> {
    query: &'q RangeQuery,
    done: RangeDone,
    bytes: usize,
}

impl<'q> RangeAnswer<'q> {
    pub(crate) fn new(query: &'q RangeQuery) -> Self {
        Self { query, done: RangeDone::default(), bytes: 0 }
    }

    /// Adds a key. Returns false, and does not add it, if the answer is full.
    pub(crate) fn take(&mut self, kv: KeyValue) -> bool {
        let (query, kvs) = (self.query, &self.done.kvs);
        let size = kv.key.as_bytes().len() + kv.value.len();
        self.done.more = query.limit.is_some_and(|limit| kvs.len() >= limit)
            || query.bytes_max.is_some_and(|bytes_max| !kvs.is_empty() && self.bytes + size > bytes_max);
        if !self.done.more {
            self.bytes += size;
            self.done.kvs.push(kv);
        }
        !self.done.more
    }

    pub(crate) fn is_full(&self) -> bool {
        self.done.more
    }

    /// Completes the answer. `count_all` counts all keys of the span. It is called only if the query asks for that
    /// number and the answer does not have all keys.
    pub(crate) fn done<E>(mut self, count_all: impl FnOnce() -> Result<u64, E>) -> Result<RangeDone, E> {
        self.done.count = if self.query.count_all && self.done.more {
            count_all()?
        } else {
            u64::try_from(self.done.kvs.len()).unwrap_or(u64::MAX)
        };
        Ok(self.done)
    }
}

fn count<R: Read>(read: &R, bounds: &[Bounds], revision: Revision) -> Result<u64, Fault> {
    let count = |bounds| match read.counts() {
        Some(counts) => counts.count(read, bounds, revision),
        None => count_keys(read, bounds, revision, u64::MAX).map(|(keys, _)| keys),
    };
    bounds.iter().map(count).sum()
}

/// Counts the keys of the bounds. After `keys_max` keys it stops, and returns the next key as well.
pub(crate) fn count_keys<R: Read>(
    read: &R,
    bounds: &Bounds,
    revision: Revision,
    keys_max: u64,
) -> Result<(u64, Option<Bytes>), Fault> {
    let (mut count, mut next) = (0, None);
    let mut take = |key: &[u8]| {
        if count == keys_max {
            next = Some(Bytes::copy_from_slice(key));
            return false;
        }
        count += 1;
        true
    };
    if revision == NEWEST {
        scan::scan_current(read, bounds, false, |key, _| Ok(take(key)))?;
    } else {
        scan::scan(read, bounds, revision, Wanted::METADATA, |kv| Ok(take(kv.key.as_bytes())))?;
    }
    Ok((count, next))
}
