//! All reads by clients, watches and the member itself. A view reads one snapshot of the store.
//!
//! Invariants:
//! - Revision and compaction mark come from the snapshot itself. So a running purge is never visible: it deletes only
//!   what no read at or above the mark needs.
//! - A read below the mark is refused as compacted, and one above the revision as in the future.
//! - A chunk of history ends between two revisions, so it has all changes of a transaction or none.

use std::cell::RefCell;

use bytes::Bytes;
use quorate_proto::{Key, LeaseId, Path, Revision};

use crate::accounts::{Accounts, AuthStatus};
use crate::apply::LogPosition;
use crate::codec::{keys, records};
use crate::command::{RangeQuery, Txn};
use crate::digest::{self, DigestMark};
use crate::draft::Stop;
use crate::flaw::Flaw;
use crate::history::{self, NEWEST};
use crate::nodes::ClaimRecord;
use crate::outcome::{Change, ChangeKind, Fault, KeyValue, Meta, RangeDone, Rejection, RevisionChanges, TxnDone};
use crate::read_cache::{ReadCache, StoreAnswer};
use crate::store::{Cursor, KeyRange, Read, StoreError, visit_prefix};

#[derive(Debug, Clone, thiserror::Error)]
pub enum ReadError {
    #[error("revision {asked} is compacted; the oldest readable revision is {compacted}")]
    Compacted { asked: Revision, compacted: Revision },
    #[error("revision {asked} is in the future; the store is at {current}")]
    Future { asked: Revision, current: Revision },
    #[error(transparent)]
    Fault(#[from] Fault),
}

impl ReadError {
    /// The read cache did not have the whole answer, and the store has changed since. The read must be repeated.
    pub fn is_not_cached(&self) -> bool {
        matches!(self, Self::Fault(Fault::Store(error)) if matches!(**error, StoreError::NotCached))
    }
}

impl From<StoreError> for ReadError {
    fn from(error: StoreError) -> Self {
        Self::Fault(error.into())
    }
}

impl From<crate::codec::DecodeError> for ReadError {
    fn from(error: crate::codec::DecodeError) -> Self {
        Self::Fault(error.into())
    }
}

/// The state at one revision.
#[derive(Debug)]
pub struct View<R> {
    pub(crate) read: R,
    pub(crate) head: records::Head,
    pub(crate) read_cache: Option<ReadCache>,
    /// Answers from the store, collected for a read cache. `None`: they are not collected.
    found: Option<RefCell<Vec<StoreAnswer>>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counts {
    pub keys: u64,
    pub leases: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseRecord {
    pub ttl_ms: u64,
    /// The remaining time at the last checkpoint. A new leader starts with it instead of the TTL.
    pub remaining_ms: Option<u64>,
    /// The revision of the store at the grant.
    pub granted_revision: Revision,
    /// The lease was made for one key by a put with a TTL. It ends when that key gets another owner.
    pub own_key: bool,
    /// Only a claimed lease has a secret and a holder.
    pub claim: Option<ClaimRecord>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListQuery {
    /// A path, or `/`.
    pub dir: Bytes,
    /// Only names after this one.
    pub after: Option<Bytes>,
    pub limit: usize,
    /// Fill in [`Child::kv`].
    pub with_values: bool,
    /// `None` is the newest. A past revision costs a scan of all keys below the directory.
    pub revision: Option<Revision>,
}

/// Children of a directory, in order of their names.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ListDone {
    pub children: Vec<Child>,
    /// The directory has more children after these.
    pub more: bool,
    /// The revision of this list.
    pub revision: Revision,
}

/// A direct child of a directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Child {
    /// The last segment of the path.
    pub name: Bytes,
    /// A key has this path.
    pub is_key: bool,
    /// Keys exist below this path.
    pub is_directory: bool,
    /// The key, if the query asked for it.
    pub kv: Option<KeyValue>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Stat {
    /// Metadata of the key at the path, and the length of its value.
    pub meta: Option<(Meta, u64)>,
    /// The directory at the path. It exists while it has children, and forever once it has given out a sequence number.
    pub directory: Option<Directory>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Directory {
    pub children: u64,
    /// The revision at which a direct child was last created or deleted. It never decreases.
    pub children_revision: Revision,
    /// The next sequence number for sequential puts.
    pub next_sequence: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HistoryChunk {
    /// Revisions with wanted changes, and all wanted changes of each with their values.
    pub revisions: Vec<RevisionChanges>,
    /// The first revision after this chunk.
    pub next: Revision,
}

impl<R: Read> View<R> {
    /// Views the current state of `read`, which must not change: a snapshot, or a store without writers.
    pub fn new(read: R) -> Result<Self, Fault> {
        let head = head(&read)?;
        Ok(Self { read, head, read_cache: None, found: None })
    }

    /// Views the state of a read cache. It answers what it can, and `read` answers the rest from the same state, or
    /// refuses.
    pub fn of_read_cache(read_cache: ReadCache, read: R) -> Self {
        Self { read, head: read_cache.head, read_cache: Some(read_cache), found: None }
    }

    /// Collects answers from the store for a read cache.
    #[must_use]
    pub fn remembering(self) -> Self {
        Self { found: Some(RefCell::default()), ..self }
    }

    /// The collected answers.
    pub fn found(self) -> Vec<StoreAnswer> {
        self.found.map(RefCell::into_inner).unwrap_or_default()
    }

    pub fn revision(&self) -> Revision {
        self.head.revision
    }

    /// The oldest readable revision, or zero if history was never compacted.
    pub fn compact_revision(&self) -> Revision {
        self.head.compacted
    }

    /// The state version in force.
    pub fn state_version(&self) -> u32 {
        self.head.state_version
    }

    /// The state of access control.
    pub fn auth(&self) -> AuthStatus {
        self.head.auth
    }

    /// Users, roles and tokens, if they are in memory.
    pub(crate) fn accounts(&self) -> Option<&Accounts> {
        self.read_cache.as_ref()?.accounts.as_deref()
    }

    /// The last applied log entry.
    pub fn applied(&self) -> Option<LogPosition> {
        self.head.applied
    }

    /// The last applied membership and its position.
    pub fn membership(&self) -> Result<Option<(LogPosition, Bytes)>, Fault> {
        membership(&self.read)
    }

    /// The digest after the last applied entry.
    pub fn digest(&self) -> DigestMark {
        DigestMark { index: self.head.applied.map_or(0, |position| position.index), digest: self.head.digest }
    }

    /// The stored digests, oldest first.
    pub fn digests(&self) -> Result<Vec<DigestMark>, Fault> {
        digest::marks(&self.read, keys::DIGEST_PREFIX)
    }

    pub fn counts(&self) -> Counts {
        Counts { keys: self.head.keys, leases: self.head.leases }
    }

    /// Checks a revision. Returns it as scans need it, which is [`NEWEST`] for the newest.
    pub(crate) fn readable(&self, at: Option<Revision>) -> Result<Revision, ReadError> {
        match at {
            None => Ok(NEWEST),
            Some(asked) if asked > self.head.revision => Err(ReadError::Future { asked, current: self.head.revision }),
            Some(asked) if asked < self.head.compacted && !Flaw::ServesCompacted.is_planted() => {
                Err(ReadError::Compacted { asked, compacted: self.head.compacted })
            }
            Some(asked) if asked == self.head.revision => Ok(NEWEST),
            Some(asked) => Ok(asked),
        }
    }

    /// A key at a revision. `None` is the newest.
    pub fn get(&self, key: &Key, at: Option<Revision>) -> Result<Option<KeyValue>, ReadError> {
        let revision = self.readable(at)?;
        if revision != NEWEST {
            return Ok(history::at(&self.read, key, revision)?);
        }
        if let Some(Ok(known)) = self.read_cache.as_ref().map(|read_cache| read_cache.get(key.as_bytes())) {
            return Ok(known.cloned());
        }
        Ok(history::newest(&self.read, key)?)
    }

    pub fn range(&self, query: &RangeQuery) -> Result<RangeDone, ReadError> {
        let revision = self.readable(query.revision)?;
        if revision != NEWEST {
            return Ok(history::range(&self.read, query, revision)?);
        }
        if let Some(Ok(done)) = self.read_cache.as_ref().map(|read_cache| read_cache.range(query)) {
            return Ok(done);
        }
        let done = history::range(&self.read, query, revision)?;
        if let Some(found) = &self.found {
            found.borrow_mut().extend(StoreAnswer::in_answer(self.head, query, &done));
        }
        Ok(done)
    }

    /// Runs a transaction that only reads. One that would write is rejected as [`Rejection::Invalid`].
    pub fn txn(&self, txn: &Txn) -> Result<Result<TxnDone, Rejection>, Fault> {
        Stop::split(crate::txn::read_only(&self.read, &self.head, txn))
    }

    /// A hash of all readable versions up to a revision. `None` is the newest. Members with the same compaction mark
    /// have equal hashes.
    pub fn content_hash(&self, at: Option<Revision>) -> Result<u64, ReadError> {
        let at = at.unwrap_or(self.head.revision);
        self.readable(Some(at))?;
        Ok(crate::content_hash::of(&self.read, at, self.head.compacted)?)
    }

    /// Describes a path, or the root `/`.
    pub fn stat(&self, path: &[u8]) -> Result<Stat, ReadError> {
        let mut stat = Stat::default();
        if let Ok(path) = Path::new(Bytes::copy_from_slice(path)) {
            let kv = history::newest(&self.read, path.as_key())?;
            stat.meta = kv.map(|kv| (kv.meta, u64::try_from(kv.value.len()).unwrap_or(u64::MAX)));
        }
        // A record that only counts the former children of a node is no directory.
        let directory = crate::tree::directory(&self.read, path)?;
        stat.directory =
            directory.filter(|record| record.children > 0 || record.next_sequence > 0).map(|record| Directory {
                children: record.children,
                children_revision: record.children_revision,
                next_sequence: record.next_sequence,
            });
        Ok(stat)
    }

    pub fn lease(&self, lease: LeaseId) -> Result<Option<LeaseRecord>, Fault> {
        crate::leases::lease(&self.read, lease)
    }

    /// At most `limit` leases after this one, in order of their ids.
    pub fn leases(&self, after: Option<LeaseId>, limit: usize) -> Result<Vec<(LeaseId, LeaseRecord)>, Fault> {
        let start = after.map_or_else(|| vec![keys::table::LEASE], |lease| Key::after(&keys::lease(lease)));
        let mut leases = Vec::new();
        visit_prefix(&self.read, &start, &[keys::table::LEASE], |key, value| {
            if leases.len() < limit {
                leases.push((keys::split_lease(key)?, records::read_lease(value)?));
            }
            Ok(leases.len() < limit)
        })?;
        Ok(leases)
    }

    /// At most `limit` keys of a lease after this one, in order.
    pub fn lease_keys(&self, lease: LeaseId, after: Option<&Key>, limit: usize) -> Result<Vec<Key>, Fault> {
        crate::leases::keys_of(&self.read, lease, after, limit)
    }

    /// Visits all keys that have a lease, in order of the leases.
    pub fn leased_keys(&self, mut visit: impl FnMut(LeaseId, &[u8]) -> Result<(), Fault>) -> Result<(), Fault> {
        let table = [keys::table::ATTACHED];
        visit_prefix(&self.read, &table, &table, |stored, _| {
            let (lease, key) = stored.split_at(stored.len().min(keys::LEASE_KEY_BYTES));
            visit(keys::split_lease(lease)?, key).map(|()| true)
        })
    }

    /// The version that a change replaced: `previous` is its [`Change::previous`], and `changed` its revision. `None`
    /// if the change created the key. Also `None` if the revision before is compacted, whether the version is purged
    /// yet or not.
    pub fn previous(&self, key: &Key, previous: Revision, changed: Revision) -> Result<Option<KeyValue>, ReadError> {
        if previous == Revision::ZERO || changed <= self.head.compacted {
            return Ok(None);
        }
        Ok(history::version(&self.read, key, previous)?)
    }

    /// The wanted changes from a revision on, up to about `bytes_max`. The revision may be the compaction mark.
    pub fn changes(
        &self,
        from: Revision,
        bytes_max: usize,
        mut wanted: impl FnMut(&Key) -> bool,
    ) -> Result<HistoryChunk, ReadError> {
        if from < self.head.compacted && !Flaw::ServesCompacted.is_planted() {
            return Err(ReadError::Compacted { asked: from, compacted: self.head.compacted });
        }
        let mut chunk = HistoryChunk { revisions: Vec::new(), next: from };
        let mut budget = Budget { bytes: bytes_max.max(1), changes: SCANNED_CHANGES_MAX };
        let mut cursor = self.read.cursor(KeyRange::table(keys::table::RECORD), true);
        cursor.seek_for_prev(&keys::record(from, u64::MAX));
        if cursor.entry().is_none() {
            cursor.status()?;
            cursor.seek(&keys::record(from, 0));
        }
        while let Some((key, value)) = cursor.entry() {
            let (first, _) = keys::split_record(key)?;
            // Most keys are not wanted. They share one copy of the record.
            let record = Bytes::copy_from_slice(value);
            let mut wanted = |key: &[u8]| Key::new(record.slice_ref(key)).map_or(true, |key| wanted(&key));
            let mut revisions = records::RecordRevisions::new(&record)?;
            for revision in (first.0..).map(Revision) {
                let Some(entries) = revisions.next_changes()? else { break };
                if revision < from {
                    continue;
                }
                if budget.is_spent() {
                    return Ok(chunk);
                }
                let changes = self.fill(revision, entries, &mut wanted, &mut budget)?;
                if !changes.is_empty() {
                    chunk.revisions.push(RevisionChanges { revision, changes });
                }
                chunk.next = revision.next();
            }
            cursor.next();
        }
        cursor.status()?;
        chunk.next = chunk.next.max(self.head.revision.next());
        Ok(chunk)
    }

    /// The wanted changes of one revision, with their values.
    fn fill(
        &self,
        revision: Revision,
        entries: &[records::ChangeRef<'_>],
        wanted: &mut impl FnMut(&[u8]) -> bool,
        budget: &mut Budget,
    ) -> Result<Vec<Change>, ReadError> {
        budget.changes = budget.changes.saturating_sub(entries.len());
        let entries: Vec<_> = entries.iter().filter(|entry| wanted(entry.key)).collect();
        if entries.is_empty() {
            return Ok(Vec::new());
        }
        let puts = entries.iter().filter(|entry| entry.kind == records::ChangeTag::Put);
        let stored: Vec<_> = puts.map(|entry| keys::history(entry.key, revision)).collect();
        let mut versions = self.read.multi_get(&stored)?.into_iter();
        let mut changes = Vec::with_capacity(entries.len());
        for entry in entries {
            let key = history::key_of(Bytes::copy_from_slice(entry.key))?;
            let kind = match entry.kind {
                records::ChangeTag::Delete => ChangeKind::Delete { lease_ended: false },
                records::ChangeTag::LeaseEnded => ChangeKind::Delete { lease_ended: true },
                records::ChangeTag::Put => {
                    let version = versions.next().flatten().map(|bytes| records::read_version(&bytes)).transpose()?;
                    let Some((meta, value)) = version.flatten() else {
                        return Err(Fault::Corrupt(format!("key {key} has no version at revision {revision}")).into());
                    };
                    budget.bytes = budget.bytes.saturating_sub(value.len());
                    ChangeKind::Put { meta, value }
                }
            };
            budget.bytes = budget.bytes.saturating_sub(entry.key.len() + CHANGE_OVERHEAD_BYTES);
            changes.push(Change { kind, key, previous: entry.previous });
        }
        Ok(changes)
    }
}

/// A chunk ends after this many changes, wanted or not, so that its snapshot does not live long.
const SCANNED_CHANGES_MAX: usize = 100_000;

/// The approximate size of a change without key and value.
const CHANGE_OVERHEAD_BYTES: usize = 32;

struct Budget {
    bytes: usize,
    changes: usize,
}

impl Budget {
    fn is_spent(&self) -> bool {
        self.bytes == 0 || self.changes == 0
    }
}

/// The head of the store, or the default for an empty store.
pub(crate) fn head<R: Read>(read: &R) -> Result<records::Head, Fault> {
    Ok(read.get(keys::HEAD)?.map(|bytes| records::Head::decode(&bytes)).transpose()?.unwrap_or_default())
}

pub(crate) fn membership<R: Read>(read: &R) -> Result<Option<(LogPosition, Bytes)>, Fault> {
    Ok(read.get(keys::MEMBERSHIP)?.map(|bytes| records::read_membership(&bytes)).transpose()?)
}
