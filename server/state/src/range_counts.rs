//! Remembers how many keys a range has.
//!
//! The etcd API reports with each page how many keys the whole range has. Counting 5 million keys takes a second. So
//! the count is derived from a known one:
//! - from the same range at another revision, with the change records between the two revisions;
//! - from the previous page, by subtracting its keys.
//!
//! Invariants:
//! - A count belongs to a range and a revision, so no later write changes it. Apply neither updates nor locks this.
//! - If a change record between two revisions was purged, the keys are counted again.
//! - Memory is bounded.
//!
//! Example: `/pods/` had 10 000 keys at revision 7. A first page of 500 at revision 9 reads the records of 8 and 9,
//! which create one key: 10 001. The next page begins after `/pods/x`, also at revision 9, and reports 9 501.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use quorate_proto::{Key, Revision};

use crate::history::{self, Bounds, NEWEST};
use crate::outcome::{Fault, RangeDone};
use crate::scan::visit_created_and_deleted;
use crate::store::Read;
use crate::view;

/// Smaller ranges are not remembered: counting them costs no more than a page.
const KEYS_MIN: u64 = 1_000;
/// Larger counts run one at a time. When many callers ask for the same count, only one counts the keys.
const KEYS_BEFORE_TURN: u64 = 10_000;
/// A known range is used if it begins at most this many keys earlier, which is a few pages.
const KEYS_BETWEEN_MAX: u64 = 10_000;
/// A count is carried over at most this many revisions for each key of the range. Beyond, counting the keys is less
/// work. A key at a past revision costs much more, because the scan passes its newer versions.
const REVISIONS_PER_KEY: u64 = 4;
const REVISIONS_PER_PAST_KEY: u64 = 64;
/// At most this many known ranges are compared to find the nearest.
const CANDIDATES_MAX: usize = 64;
/// Memory of the recent counts: some 20 000 of them.
const RECENT_BYTES_MAX: usize = 4 << 20;
/// Ranges that are kept up to date. Each created or deleted key is compared with all of them.
const CURRENT_MAX: usize = 256;
/// Memory of an entry besides its keys.
const ENTRY_BYTES: usize = 128;

#[derive(Debug)]
pub struct RangeCounts {
    known: Mutex<Known>,
    turn: Mutex<()>,
    keys_min: u64,
}

#[derive(Debug, Default)]
struct Known {
    /// Counts that were asked for lately, at any revision.
    recent: Counted,
    /// Ranges whose keys were counted one by one. [`RangeCounts::refresh`] keeps these expensive counts up to date.
    current: Counted,
}

/// Counts of ranges. The least recently used are forgotten first.
#[derive(Debug, Default)]
struct Counted {
    counts: BTreeMap<Range, Count>,
    bytes: usize,
    uses: u64,
}

/// The keys from `start` up to `end` (exclusive) at a revision.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Range {
    end: Option<Bytes>,
    start: Bytes,
    revision: Revision,
}

#[derive(Debug, Clone, Copy)]
struct Count {
    keys: u64,
    used: u64,
}

impl Default for RangeCounts {
    fn default() -> Self {
        Self { known: Mutex::default(), turn: Mutex::default(), keys_min: KEYS_MIN }
    }
}

impl RangeCounts {
    /// Remembers small ranges too, for tests with few keys.
    #[cfg(any(test, feature = "testing"))]
    pub fn of_any_size() -> Self {
        Self { keys_min: 0, ..Self::default() }
    }

    /// Counts the keys of `bounds` at `revision`, which may be [`NEWEST`].
    pub(crate) fn count<R: Read>(&self, read: &R, bounds: &Bounds, revision: Revision) -> Result<u64, Fault> {
        let newest = view::head(read)?.revision;
        let range = Range::new(bounds, revision.min(newest));
        let keys = match self.derive(read, &range, newest)? {
            Some(keys) => keys,
            None => self.count_keys(read, &range, newest)?,
        };
        self.remember(range, keys);
        Ok(keys)
    }

    /// Remembers how many keys are left after a page, for the read that continues there.
    pub(crate) fn note_page<R: Read>(
        &self,
        read: &R,
        (start, end): &Bounds,
        revision: Revision,
        descending: bool,
        page: &RangeDone,
    ) -> Result<(), Fault> {
        let Some(last) = page.kvs.last().map(|kv| kv.key.as_bytes()) else { return Ok(()) };
        let rest = if descending {
            (start.clone(), Some(Bytes::copy_from_slice(last)))
        } else {
            (Key::after(last).into(), end.clone())
        };
        let newest = view::head(read)?.revision;
        let passed = u64::try_from(page.kvs.len()).unwrap_or(u64::MAX);
        self.remember(Range::new(&rest, revision.min(newest)), page.count.saturating_sub(passed));
        Ok(())
    }

    /// Carries the counts of whole ranges forward to the newest revision. Must be called before history is purged,
    /// because counts older than the remaining change records are lost.
    pub fn refresh<R: Read>(&self, read: &R) -> Result<(), Fault> {
        let newest = view::head(read)?.revision;
        let mut stale: Vec<(Range, u64)> = self.known().current.all();
        stale.retain(|(range, _)| range.revision < newest);
        let Some(oldest) = stale.iter().map(|(range, _)| range.revision).min() else { return Ok(()) };
        let mut changes = vec![0; stale.len()];
        let complete = visit_created_and_deleted(read, oldest, newest, |revision, key, change| {
            for ((range, _), sum) in stale.iter().zip(&mut changes) {
                if revision > range.revision && range.holds(key) {
                    *sum += change;
                }
            }
        })?;
        let mut known = self.known();
        for ((range, keys), change) in stale.into_iter().zip(changes) {
            known.current.remove(&range);
            if let Some(carried) = keys.checked_add_signed(change).filter(|_| complete) {
                known.current.insert(Range { revision: newest, ..range.clone() }, carried);
            }
            // Some readers may still have an older view.
            known.recent.insert(range, keys);
        }
        Ok(())
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn remember(&self, range: Range, keys: u64) {
        if keys >= self.keys_min {
            let mut known = self.known();
            known.recent.insert(range, keys);
            known.recent.shrink(usize::MAX, RECENT_BYTES_MAX);
        }
    }

    /// Derives the count from a known one, if that is less work than counting.
    fn derive<R: Read>(&self, read: &R, range: &Range, newest: Revision) -> Result<Option<u64>, Fault> {
        let Some((known, keys)) = self.known().nearest(range, newest) else { return Ok(None) };
        let Some(keys) = carry(read, &known, keys, range.revision, newest)? else { return Ok(None) };
        if known.start == range.start {
            return Ok(Some(keys));
        }
        cov_mark::hit!(count_by_an_earlier_start);
        let between = (known.start, Some(range.start.clone()));
        let (passed, more) = history::count_keys(read, &between, range.revision_in(newest), KEYS_BETWEEN_MAX)?;
        Ok(if more.is_some() { None } else { keys.checked_sub(passed) })
    }

    /// Counts the newest keys one by one, and derives the count at a past revision from theirs if possible.
    fn count_keys<R: Read>(&self, read: &R, range: &Range, newest: Revision) -> Result<u64, Fault> {
        let now = Range { revision: newest, ..range.clone() };
        let (mut keys, more) = history::count_keys(read, &now.bounds(), NEWEST, KEYS_BEFORE_TURN)?;
        let turn = more.is_some().then(|| self.turn.lock().unwrap_or_else(PoisonError::into_inner));
        if let Some(next) = more {
            if let Some(keys) = self.derive(read, range, newest)? {
                return Ok(keys);
            }
            keys += history::count_keys(read, &(next, range.end.clone()), NEWEST, u64::MAX)?.0;
        }
        if keys >= self.keys_min {
            let mut known = self.known();
            known.current.insert(now.clone(), keys);
            known.current.shrink(CURRENT_MAX, usize::MAX);
        }
        let keys = match carry(read, &now, keys, range.revision, newest)? {
            Some(keys) => keys,
            None => history::count_keys(read, &range.bounds(), range.revision, u64::MAX)?.0,
        };
        drop(turn);
        Ok(keys)
    }
}

impl Known {
    /// The known count from which the count of `range` is derived with the least work, in a view at `newest`.
    fn nearest(&mut self, range: &Range, newest: Revision) -> Option<(Range, u64)> {
        if let Some(keys) = self.recent.get(range) {
            return Some((range.clone(), keys));
        }
        let latest = Range { revision: newest, ..range.clone() };
        let candidates = self.recent.until(&latest).chain(self.current.until(&latest));
        let usable = candidates.filter(|candidate| candidate.revision <= newest);
        let nearest = usable.max_by_key(|candidate| {
            let distance = candidate.revision.0.abs_diff(range.revision.0);
            (distance == 0, &candidate.start, Reverse(distance))
        });
        let nearest = nearest?.clone();
        let keys = self.recent.get(&nearest).or_else(|| self.current.get(&nearest))?;
        Some((nearest, keys))
    }
}

impl Counted {
    fn all(&self) -> Vec<(Range, u64)> {
        self.counts.iter().map(|(range, count)| (range.clone(), count.keys)).collect()
    }

    /// Ranges with the same end that begin at `range` or before, the nearest first.
    fn until<'c>(&'c self, range: &'c Range) -> impl Iterator<Item = &'c Range> {
        let before = self.counts.range(..=range).rev().map(|(range, _)| range);
        before.take_while(|found| found.end == range.end).take(CANDIDATES_MAX)
    }

    fn get(&mut self, range: &Range) -> Option<u64> {
        let count = self.counts.get_mut(range)?;
        self.uses += 1;
        count.used = self.uses;
        Some(count.keys)
    }

    fn insert(&mut self, range: Range, keys: u64) {
        self.uses += 1;
        let bytes = range.bytes();
        if self.counts.insert(range, Count { keys, used: self.uses }).is_none() {
            self.bytes += bytes;
        }
    }

    fn remove(&mut self, range: &Range) {
        if self.counts.remove(range).is_some() {
            self.bytes -= range.bytes();
        }
    }

    /// Forgets the least recently used half, if there are too many.
    fn shrink(&mut self, count_max: usize, bytes_max: usize) {
        if self.counts.len() <= count_max && self.bytes <= bytes_max {
            return;
        }
        let mut used: Vec<u64> = self.counts.values().map(|count| count.used).collect();
        let middle = used.len() / 2;
        let (_, oldest_kept, _) = used.select_nth_unstable(middle);
        self.counts.retain(|_, count| count.used >= *oldest_kept);
        self.bytes = self.counts.keys().map(Range::bytes).sum();
    }
}

impl Range {
    /// Copies the bounds, because they may keep a whole request in memory.
    fn new((start, end): &Bounds, revision: Revision) -> Self {
        let (start, end) = (Bytes::copy_from_slice(start), end.as_deref().map(Bytes::copy_from_slice));
        Self { end, start, revision }
    }

    fn bounds(&self) -> Bounds {
        (self.start.clone(), self.end.clone())
    }

    /// The revision to scan at, in a view at `newest`.
    fn revision_in(&self, newest: Revision) -> Revision {
        if self.revision == newest { NEWEST } else { self.revision }
    }

    fn holds(&self, key: &[u8]) -> bool {
        key >= &self.start[..] && self.end.as_ref().is_none_or(|end| key < &end[..])
    }

    fn bytes(&self) -> usize {
        ENTRY_BYTES + self.start.len() + self.end.as_ref().map_or(0, Bytes::len)
    }
}

/// Carries the count of a known range to another revision. `None` if counting is less work, or if change records are
/// missing.
fn carry<R: Read>(
    read: &R,
    known: &Range,
    keys: u64,
    revision: Revision,
    newest: Revision,
) -> Result<Option<u64>, Fault> {
    let (from, to) = (known.revision.min(revision), known.revision.max(revision));
    if from == to {
        return Ok(Some(keys));
    }
    let revisions_per_key = if revision == newest { REVISIONS_PER_KEY } else { REVISIONS_PER_PAST_KEY };
    if from.0.abs_diff(to.0) > keys.saturating_mul(revisions_per_key) {
        return Ok(None);
    }
    let mut sum = 0;
    let complete = visit_created_and_deleted(read, from, to, |_, key, change| {
        if known.holds(key) {
            sum += change;
        }
    })?;
    let sum = if revision < known.revision { -sum } else { sum };
    Ok(if complete { keys.checked_add_signed(sum) } else { None })
}
