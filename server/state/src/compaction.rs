//! Purges compacted history in small steps. Each member does so on its own, and no allowed read can see it.
//!
//! Invariants:
//! - A version is deleted only if a later one replaced it at or below the compaction mark. So each key keeps its
//!   version at every readable revision. A tombstone is deleted together with the version before it, or later.
//! - Each write with deletions also stores how far the purge is.
//! - A change record stays while its revisions may be watched (≥ the mark), or while its requests may be remembered.
//! - The mark comes from the purged store itself, so a store never has a purge without the command that allowed it.

use quorate_proto::Revision;

use crate::codec::{keys, records};
use crate::flaw::Flaw;
use crate::key::past;
use crate::outcome::Fault;
use crate::store::{Cursor, KeyRange, Read, Store, WriteBatch};
use crate::{versions, view};

/// Changes that are purged in one step.
pub const CHANGES_PER_STEP: u64 = 1000;

/// Change records are deleted after this many steps, and when the purge is done.
const STEPS_PER_DROP: u64 = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purge {
    Done,
    /// Call again, after a pause.
    More,
}

/// Compacted revisions that are not purged yet.
pub fn backlog<R: Read>(read: &R) -> Result<u64, Fault> {
    let left = view::head(read)?.compacted.0.saturating_sub(purged(read)?.revision.0);
    Ok(u64::try_from(left).unwrap_or(0))
}

/// Purges a bounded amount of compacted history in one write.
pub fn purge_step<S: Store>(store: &S) -> Result<Purge, Fault> {
    purge_at_most(store, CHANGES_PER_STEP)
}

/// The same with another bound, for tests with few changes.
pub(crate) fn purge_at_most<S: Store>(store: &S, changes_max: u64) -> Result<Purge, Fault> {
    let records::Head { compacted: mark, state_version, .. } = view::head(store)?;
    let before = purged(store)?;
    let mut step = Step { purged: before, versions: Vec::new(), batch: WriteBatch::default(), changes: 0, changes_max };
    let more = if before.revision < mark { step.walk(store, mark)? } else { false };
    // The store inserts keys faster in their order.
    step.versions.sort_unstable();
    for key in step.versions.drain(..) {
        step.batch.delete(key);
    }
    if state_version >= versions::ATTRIBUTES && step.purged.revision > before.revision {
        for (revision, path) in past::changes(store, before.revision, step.purged.revision)? {
            step.batch.delete(keys::past(path.as_bytes(), revision));
            step.batch.delete(keys::past_change(revision, path.as_bytes()));
        }
    }
    if step.changes > 0 {
        step.purged.steps += 1;
    }
    if step.purged.steps > 0 && (!more || step.purged.steps >= STEPS_PER_DROP) {
        step.drop_records(store, mark)?;
    }
    if step.purged != before {
        step.batch.put(keys::PURGED, step.purged.encode());
        store.write(step.batch)?;
    }
    Ok(if more { Purge::More } else { Purge::Done })
}

/// Revision and log index from which on change records are needed: for the changes from `revision` on, and for
/// remembered requests. `None` if no record is as old.
pub(crate) fn needed_records<R: Read>(
    read: &R,
    head: &records::Head,
    revision: Revision,
) -> Result<Option<(Revision, u64)>, Fault> {
    let mut cursor = read.cursor(KeyRange::table(keys::table::RECORD), false);
    cursor.seek_for_prev(&keys::record(revision, u64::MAX));
    let Some((key, _)) = cursor.entry() else {
        cursor.status()?;
        return Ok(None);
    };
    let window = (head.window_revision, head.forgotten_index.saturating_add(1));
    Ok(Some(keys::split_record(key)?.min(window)))
}

pub(crate) fn purged<R: Read>(read: &R) -> Result<records::Purged, Fault> {
    Ok(read.get(keys::PURGED)?.map(|bytes| records::Purged::decode(&bytes)).transpose()?.unwrap_or_default())
}

/// Why a walk over the change records ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    /// There are no more records.
    Records,
    /// The compaction mark is reached.
    Mark,
    /// The step has as many changes as allowed.
    Full,
}

struct Step {
    purged: records::Purged,
    /// The keys in `h` to delete.
    versions: Vec<Vec<u8>>,
    batch: WriteBatch,
    changes: u64,
    changes_max: u64,
}

impl Step {
    /// Purges changes up to the mark. Returns true if there are more.
    fn walk<S: Store>(&mut self, store: &S, mark: Revision) -> Result<bool, Fault> {
        let mut cursor = store.cursor(KeyRange::table(keys::table::RECORD), false);
        let from = self.purged.revision.next();
        cursor.seek_for_prev(&keys::record(from, u64::MAX));
        if cursor.entry().is_none() {
            cursor.status()?;
            cursor.seek(&keys::record(from, 0));
        }
        let mut end = End::Records;
        while let Some((key, value)) = cursor.entry() {
            if end != End::Records {
                break;
            }
            let (first, _) = keys::split_record(key)?;
            records::visit_changes(value, first, |revision, position, change| {
                end = self.change(mark, revision, position, change);
                end == End::Records
            })?;
            cursor.next();
        }
        cursor.status()?;
        if end == End::Full {
            cov_mark::hit!(purge_step_is_full);
            return Ok(true);
        }
        (self.purged.revision, self.purged.changes) = (mark, 0);
        Ok(false)
    }

    /// Purges one change. Any result but `End::Records` ends the walk before this change.
    fn change(&mut self, mark: Revision, revision: Revision, position: u64, change: records::ChangeRef<'_>) -> End {
        if revision > mark {
            return End::Mark;
        }
        if revision <= self.purged.revision {
            return End::Records;
        }
        if revision > self.purged.revision.next() {
            (self.purged.revision, self.purged.changes) = (Revision(revision.0 - 1), 0);
        }
        if position < self.purged.changes {
            return End::Records;
        }
        if self.changes >= self.changes_max {
            return End::Full;
        }
        if change.previous > Revision::ZERO {
            self.versions.push(keys::history(change.key, change.previous));
        }
        if change.kind != records::ChangeTag::Put || Flaw::CompactsTooMuch.is_planted() {
            self.versions.push(keys::history(change.key, revision));
        }
        self.changes += 1;
        self.purged.changes += 1;
        End::Records
    }

    /// Deletes the change records that neither watches nor remembered requests need.
    fn drop_records<S: Store>(&mut self, store: &S, mark: Revision) -> Result<(), Fault> {
        self.purged.steps = 0;
        let needed = needed_records(store, &view::head(store)?, mark.min(self.purged.revision.next()))?;
        let Some((revision, index)) = needed else { return Ok(()) };
        let dropped = (self.purged.dropped_revision, self.purged.dropped_index);
        if (revision, index) > dropped {
            cov_mark::hit!(purge_drops_records);
            self.batch.delete_range(keys::record(dropped.0, dropped.1), keys::record(revision, index));
            (self.purged.dropped_revision, self.purged.dropped_index) = (revision, index);
        }
        Ok(())
    }
}
