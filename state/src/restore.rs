//! Prepares a store for a new cluster, after the restore of a snapshot or the loss of a majority.
//!
//! Invariants:
//! - The revision rises far enough that no fencing token or revision of a client is used again.
//! - All history is compacted, so a read at an old revision of a client is refused and not answered wrongly.
//! - Leases have their full time again. The applied position stays. All changes are in one atomic write.
//! - Users, roles and API tokens stay. The sessions of the old cluster are void, because their public keys are deleted.

use bytes::Bytes;
use quorate_proto::Revision;

use crate::apply::{LogPosition, check_format};
use crate::codec::{keys, records};
use crate::digest::{self, Digest};
use crate::outcome::Fault;
use crate::store::{Store, WriteBatch, visit_prefix};
use crate::view::LeaseRecord;

/// By default, the revision rises by this much.
pub const REVISION_STEP: i64 = 1_000_000_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RebaseOptions {
    /// The revision rises by this much, and at least by 1.
    pub revision_step: i64,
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

/// Gives all leases their full time. Returns how many there are.
fn refresh_leases<S: Store>(store: &S, batch: &mut WriteBatch) -> Result<u64, Fault> {
    let (table, mut leases) = ([keys::table::LEASE], 0);
    visit_prefix(store, &table, &table, |key, value| {
        let record = records::read_lease(value)?;
        if record.remaining_ms.is_some() {
            batch.put(key, records::lease(&LeaseRecord { remaining_ms: None, ..record }));
        }
        leases += 1;
        Ok(true)
    })?;
    Ok(leases)
}
