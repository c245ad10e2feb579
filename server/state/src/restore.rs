//! Prepares a store for a new cluster, after the restore of a snapshot or the loss of a majority.
//!
//! The new revision comes from the clock, because a store cannot know what happened after its snapshot: the same one
//! may have been restored before. The clock must count faster than a cluster writes, on average since it began.
//!
//! | clock | counts a second | since | stays below |
//! |---|--:|--:|---|
//! | short | 100 000 | 2025 | 10¹⁴ until 2056. Lua writes numbers with 14 digits |
//! | long, for a store or a floor from 10¹⁴ on | 1 000 000 | 1970 | 2⁵³ until 2255. Readers of JSON keep every digit |
//!
//! Invariants:
//! - With a right clock, each restore begins above all earlier ones. A fixed step on top of a revision from the clock
//!   would break this, because two restores could take the same step.
//! - All history is compacted, so a read at an old revision of a client is refused and not answered wrongly.
//! - Leases have their full time again. The applied position stays. All changes are in one atomic write.
//! - No claimed lease can be resumed. Its client has seen changes that may be gone now, and only an expiry tells it so.
//! - Users, roles and API tokens stay. The sessions of the old cluster are void, because their public keys are deleted.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_proto::Revision;

use crate::apply::{Entry, LogPosition, Machine, check_format};
use crate::codec::varint::{DecodeError, Reader, Writer};
use crate::codec::{keys, records};
use crate::digest::{self, Digest};
use crate::outcome::Fault;
use crate::stamp;
use crate::store::{Read, Store, WriteBatch, visit_prefix};
use crate::view::{LeaseRecord, View};

/// The revision rises at least by this much if the clock is behind the store. The number is a guess.
const BLIND_STEP: i64 = 1_000_000_000;
/// The first revision with more than 14 digits.
pub const FIRST_LONG_REVISION: Revision = Revision(100_000_000_000_000);
const SHORT_CLOCK: Clock = Clock { zero_ms: 1_735_689_600_000, revisions_per_ms: 100 };
const LONG_CLOCK: Clock = Clock { zero_ms: 0, revisions_per_ms: 1_000 };
const SUCCESSION_FORMAT: u8 = 1;

struct Clock {
    /// The time of revision 0, in ms since 1970.
    zero_ms: i64,
    revisions_per_ms: i64,
}

/// How far the revision of a store must rise.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rise {
    pub revision_step: i64,
    /// The clock is this far behind the last write of the store. So an earlier restore may have begun higher.
    pub clock_behind_ms: Option<i64>,
    /// The clock is too far behind to give the revision, so each restore of this store takes the same step.
    pub is_blind: bool,
}

impl Rise {
    /// The rise at the time `now_ms`, to a revision above `floor`.
    pub fn of<S: Store>(store: &S, now_ms: i64, floor: Revision) -> Result<Self, Fault> {
        let head = check_format(store)?;
        Ok(Self::from_last_write(head.revision, head.stamp_ms, now_ms, floor))
    }

    /// The same for a store whose last write has made `revision` at the time `written_ms`.
    pub fn from_last_write(revision: Revision, written_ms: i64, now_ms: i64, floor: Revision) -> Self {
        let Clock { zero_ms, revisions_per_ms } =
            if revision.max(floor) < FIRST_LONG_REVISION { SHORT_CLOCK } else { LONG_CLOCK };
        let by_clock = now_ms.saturating_sub(zero_ms).saturating_mul(revisions_per_ms).saturating_sub(revision.0);
        // A store without a write has the time 0.
        let elapsed_ms = now_ms.saturating_sub(written_ms).min(now_ms.saturating_sub(zero_ms).max(0));
        // A floor may have put the store ahead of the clock. It then stays as far ahead as at its last write.
        let by_store = if elapsed_ms < 0 { BLIND_STEP } else { elapsed_ms.saturating_mul(revisions_per_ms) };
        let by_floor = floor.0.saturating_add(1).saturating_sub(revision.0);
        Self {
            revision_step: by_clock.max(by_store).max(by_floor).max(1),
            clock_behind_ms: (elapsed_ms < 0).then_some(elapsed_ms.saturating_neg()),
            is_blind: elapsed_ms < 0 && by_clock <= BLIND_STEP,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RebaseOptions {
    /// The revision rises by this much, and at least by 1.
    pub revision_step: i64,
    /// The time in ms since 1970. The new revision counts as a write at this time.
    pub now_ms: i64,
    /// The members of the new cluster, encoded by consensus.
    pub membership: Bytes,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rebased {
    /// The new revision, which is also the compaction mark.
    pub revision: Revision,
    /// The last applied position, which has not changed.
    pub applied: LogPosition,
    /// The number of leases.
    pub leases: u64,
}

/// Rewrites a store, which must not be open elsewhere.
pub fn rebase<S: Store>(store: &S, options: &RebaseOptions) -> Result<Rebased, Fault> {
    let mut head = check_format(store)?;
    let applied = head.applied.ok_or_else(|| Fault::Corrupt("an empty store cannot be restored".into()))?;
    let revision = head.revision.0.checked_add(options.revision_step.max(1)).map(Revision);
    head.revision = revision.ok_or_else(|| Fault::Corrupt("no revision is left".into()))?;
    head.stamp_ms = stamp::next(head.stamp_ms, options.now_ms);
    let mut batch = WriteBatch::default();
    let leases = refresh_leases(store, &mut batch)?;
    for prefix in [keys::DIGEST_PREFIX, keys::SCRUB_PREFIX] {
        for mark in digest::marks(store, prefix)? {
            batch.delete(keys::mark(prefix, mark.index));
        }
    }
    let session_keys = [keys::table::SESSION_KEY];
    visit_prefix(store, &session_keys, &session_keys, |key, _| {
        batch.delete(key);
        Ok(true)
    })?;
    let mut digest = Digest::new(head.digest, applied.index);
    digest.compacted(head.revision);
    head.digest = digest.finish();
    head.compacted = head.revision;
    batch.put(keys::MEMBERSHIP, records::membership(applied, &options.membership));
    batch.put(keys::HEAD, head.encode());
    store.write(batch)?;
    Ok(Rebased { revision: head.revision, applied, leases })
}

/// The facts by which an operator judges a copy of the data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Summary {
    pub revision: Revision,
    /// In ms since 1970. `None`: nothing was written.
    pub last_write_ms: Option<i64>,
    pub has_access_control: bool,
}

impl Summary {
    /// The store as it would be after these entries. The store is not changed.
    pub fn of<S: Store>(store: &S, entries: &[Entry]) -> Result<Self, Fault> {
        let head = Machine::open(store)?.decide(entries)?.head;
        let last_write_ms = (head.stamp_ms > 0).then_some(head.stamp_ms);
        Ok(Self { revision: head.revision, last_write_ms, has_access_control: head.auth.enabled })
    }
}

/// The last restore of a store, or its last forced start. Apply does not read it, and older releases ignore it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RestoreNote {
    /// The keys had their values of this revision of the old cluster.
    pub from: Revision,
    /// The first revision of the new cluster.
    pub to: Revision,
}

impl RestoreNote {
    /// The [`Succession`] stays.
    pub fn write<S: Store>(self, store: &S) -> Result<(), Fault> {
        let mut batch = WriteBatch::default();
        batch.put(keys::RESTORED_OVER, View::new(store.snapshot())?.succession()?.encode(self.to));
        batch.put(keys::RESTORED_FROM, records::number(self.from.0.cast_unsigned()));
        batch.put(keys::RESTORED_TO, records::number(self.to.0.cast_unsigned()));
        Ok(store.write(batch)?)
    }
}

/// Notes the id of the founded cluster from which the data descends. Apply does not read it.
pub fn note_origin<S: Store>(store: &S, cluster_id: u64) -> Result<(), Fault> {
    let mut batch = WriteBatch::default();
    batch.put(keys::RESTORED_ORIGIN, records::number(cluster_id));
    Ok(store.write(batch)?)
}

/// The clusters that a recovery has replaced. Apply does not read it, and older releases ignore it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Succession {
    pub replaced: BTreeSet<u64>,
}

impl Succession {
    pub fn write<S: Store>(&self, store: &S) -> Result<(), Fault> {
        let mut batch = WriteBatch::default();
        batch.put(keys::RESTORED_OVER, self.encode(View::new(store.snapshot())?.first_revision()?));
        Ok(store.write(batch)?)
    }

    fn encode(&self, first_revision: Revision) -> Vec<u8> {
        let mut out = Writer::with_capacity(32);
        out.byte(SUCCESSION_FORMAT).revision(first_revision).fixed(0);
        out.list(&self.replaced, |out, id| out.fixed(*id)).finish()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<(Revision, Self), DecodeError> {
        Reader::new(bytes).record("s", SUCCESSION_FORMAT, |input| {
            let (first_revision, _unused) = (input.revision()?, input.fixed()?);
            Ok((first_revision, Self { replaced: input.list(Reader::fixed)?.into_iter().collect() }))
        })
    }
}

impl<R: Read> View<R> {
    /// A recovery by an older release keeps the record of its source, which the revision shows.
    pub fn succession(&self) -> Result<Succession, Fault> {
        match self.read.get(keys::RESTORED_OVER)?.map(|bytes| Succession::decode(&bytes)).transpose()? {
            Some((revision, succession)) if revision == self.first_revision()? => Ok(succession),
            _ => Ok(Succession::default()),
        }
    }

    /// The revision at which the last recovery has begun. 0 in a founded cluster.
    pub fn first_revision(&self) -> Result<Revision, Fault> {
        Ok(self.restore_note()?.map_or(Revision::ZERO, |note| note.to))
    }

    /// See [`note_origin`]. `None`: the cluster was founded, or a release up to 0.4.0 has recovered it.
    pub fn origin(&self) -> Result<Option<u64>, Fault> {
        Ok(self.read.get(keys::RESTORED_ORIGIN)?.map(|bytes| records::read_number(&bytes)).transpose()?)
    }

    /// A lease that was granted below this revision comes from the cluster before a recovery. The recovery of an older
    /// release does not count: its leases have been renewed since, and an upgrade must not end them.
    pub fn leases_inherited_below(&self) -> Result<Revision, Fault> {
        if self.origin()?.is_none() {
            return Ok(Revision::ZERO);
        }
        self.first_revision()
    }

    pub fn restore_note(&self) -> Result<Option<RestoreNote>, Fault> {
        let revision = |key: &[u8]| -> Result<_, Fault> {
            let number = self.read.get(key)?.map(|bytes| records::read_number(&bytes)).transpose()?;
            Ok(number.map(|number| Revision(number.cast_signed())))
        };
        Ok(revision(keys::RESTORED_FROM)?.zip(revision(keys::RESTORED_TO)?).map(|(from, to)| RestoreNote { from, to }))
    }
}

/// Gives all leases their full time, and removes their claims. Returns how many there are.
fn refresh_leases<S: Store>(store: &S, batch: &mut WriteBatch) -> Result<u64, Fault> {
    let (table, mut leases) = ([keys::table::LEASE], 0);
    visit_prefix(store, &table, &table, |key, value| {
        let record = records::read_lease(value)?;
        if record.remaining_ms.is_some() || record.claim.is_some() {
            batch.put(key, records::lease(&LeaseRecord { remaining_ms: None, claim: None, ..record }));
        }
        leases += 1;
        Ok(true)
    })?;
    Ok(leases)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: i64 = 1_800_000_000_000;
    const NOW: i64 = 6_431_040_000_000;
    const LONG_NOW: i64 = NOW_MS * 1_000;

    fn begins_at(revision: i64, written_ms: i64, now_ms: i64, floor: i64) -> i64 {
        revision + Rise::from_last_write(Revision(revision), written_ms, now_ms, Revision(floor)).revision_step
    }

    #[test]
    fn a_restore_begins_at_the_clock_whatever_the_snapshot() {
        // The last snapshot is of a cluster that was restored a minute ago.
        for revision in [7, 1_000_000_007, NOW - 6_000_000 + 7] {
            assert_eq!(begins_at(revision, NOW_MS - 50_000, NOW_MS, 0), NOW);
            assert_eq!(begins_at(revision, NOW_MS - 50_000, NOW_MS + 1, 0), NOW + 100);
        }
        assert_eq!(begins_at(1, 0, NOW_MS, 0), NOW + 1);
    }

    #[test]
    fn revisions_keep_14_digits_for_decades_and_longer_ones_never_return() {
        const YEAR_2056_MS: i64 = 2_713_910_400_000;
        assert!(begins_at(NOW, NOW_MS, YEAR_2056_MS, 0) < FIRST_LONG_REVISION.0);
        // Another restore of this snapshot may have begun at the long clock a moment ago.
        assert_eq!(begins_at(LONG_NOW - 60_000_000, NOW_MS - 50_000, NOW_MS, 0), LONG_NOW);
        assert_eq!(begins_at(7, NOW_MS - 50_000, NOW_MS, FIRST_LONG_REVISION.0), LONG_NOW);
    }

    #[test]
    fn a_floor_above_the_clock_is_kept_by_later_restores() {
        assert_eq!(begins_at(7, NOW_MS, NOW_MS, 8), NOW);
        assert_eq!(begins_at(7, NOW_MS, NOW_MS, 2 * NOW), 2 * NOW + 1);
        assert_eq!(begins_at(2 * NOW, NOW_MS, NOW_MS + 5, 0), 2 * NOW + 500);
        assert_eq!(begins_at(2 * NOW, NOW_MS, NOW_MS + 6, 0), 2 * NOW + 600);
    }

    #[test]
    fn golden_succession() {
        let succession = Succession { replaced: [0x0102].into() };
        let bytes = succession.encode(Revision(5));
        assert_eq!(bytes, [1, 5, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 1, 2]);
        assert_eq!(Succession::decode(&bytes).unwrap(), (Revision(5), succession));
    }

    #[test]
    fn a_clock_that_is_behind_is_noticed() {
        let rise = |revision, now_ms| Rise::from_last_write(Revision(revision), NOW_MS, now_ms, Revision::ZERO);
        let behind = Rise { revision_step: NOW - 907, clock_behind_ms: Some(9), is_blind: false };
        assert_eq!(rise(7, NOW_MS - 9), behind);
        assert_eq!(rise(NOW, NOW_MS - 9), Rise { revision_step: BLIND_STEP, is_blind: true, ..behind });
        assert_eq!(rise(7, 0), Rise { revision_step: BLIND_STEP, clock_behind_ms: Some(NOW_MS), is_blind: true });
    }
}
