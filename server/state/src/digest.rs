//! The running digest: a hash of the effects of all applied commands.
//!
//! Invariants:
//! - The digest after an entry is the xxh3-64 of the digest before, the log index and the effects in order. Effects are
//!   changes with metadata and values, leases, compaction mark, state version, accounts, records of nodes and rules, authors,
//!   and the remembered answers to requests.
//! - The encoding of records, purges, and entries without commands do not change the digest. Only authors, and records of
//!   accounts, nodes and rules, are hashed as they are stored.
//! - The digest is stored every [`MARK_INTERVAL`] log indexes. The last `MARKS_KEPT` stay.

use quorate_proto::{LeaseId, Revision};
use xxhash_rust::xxh3::Xxh3;

use crate::accounts::AuthStatus;
use crate::codec::{keys, records};
use crate::outcome::{Change, ChangeKind, Fault, LeaseChange};
use crate::store::{Overlay, Read, visit_prefix};

pub const MARK_INTERVAL: u64 = 1024;

const MARKS_KEPT: u64 = 64;

/// The digest after a log index, or the hash of a scrub there. Members compare those of equal indexes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DigestMark {
    pub index: u64,
    pub digest: u64,
}

/// Hashes numbers, and byte strings with their length.
pub(crate) struct Hash(pub(crate) Xxh3);

impl Hash {
    pub(crate) fn numbers<const N: usize>(&mut self, numbers: [i64; N]) {
        self.0.update(numbers.map(i64::to_le_bytes).as_flattened());
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) {
        self.0.update(&u64::try_from(bytes.len()).unwrap_or(u64::MAX).to_le_bytes());
        self.0.update(bytes);
    }
}

/// Computes the digest of one entry.
pub(crate) struct Digest(Hash);

impl Digest {
    pub(crate) fn new(before: u64, log_index: u64) -> Self {
        let mut hash = Hash(Xxh3::new());
        hash.numbers([before.cast_signed(), log_index.cast_signed()]);
        Self(hash)
    }

    /// Adds an effect: its kind and its numbers.
    fn effect<const N: usize>(&mut self, kind: u8, numbers: [i64; N]) {
        self.0.0.update(&[kind]);
        self.0.numbers(numbers);
    }

    pub(crate) fn change(&mut self, revision: Revision, change: &Change) {
        match &change.kind {
            ChangeKind::Put { meta, value } => {
                let lease = LeaseId::wire(meta.lease);
                let (created, modified) = (meta.created_ms, meta.modified_ms);
                let numbers =
                    [revision.0, change.previous.0, meta.create_revision.0, meta.version, lease, created, modified];
                self.effect(1, numbers);
                self.0.bytes(value);
            }
            ChangeKind::Delete { lease_ended } => {
                self.effect(2, [revision.0, change.previous.0, i64::from(*lease_ended)]);
            }
        }
        self.0.bytes(change.key.as_bytes());
    }

    pub(crate) fn lease(&mut self, change: &LeaseChange) {
        match change {
            LeaseChange::Granted { lease, ttl_ms } => self.effect(3, [lease.get(), ttl_ms.cast_signed()]),
            LeaseChange::Ended { lease } => self.effect(4, [lease.get()]),
            LeaseChange::Checkpointed { lease, remaining_ms } => {
                let remaining = remaining_ms.map_or(-1, u64::cast_signed);
                self.effect(5, [lease.get(), remaining]);
            }
            LeaseChange::Claimed { lease, holder } => self.effect(11, [lease.get(), holder.cast_signed()]),
        }
    }

    pub(crate) fn compacted(&mut self, mark: Revision) {
        self.effect(6, [mark.0]);
    }

    pub(crate) fn state_version(&mut self, version: u32) {
        self.effect(7, [i64::from(version)]);
    }

    pub(crate) fn request(&mut self, request: &records::RequestEntry) {
        let client = request.client.get().cast_signed();
        self.effect(8, [client, request.sequence.cast_signed(), request.lowest.cast_signed()]);
        self.0.bytes(&request.answer);
    }

    /// Adds a stored record of an account. A deleted one has an empty value.
    pub(crate) fn account(&mut self, key: &[u8], value: &[u8]) {
        self.effect(9, []);
        self.0.bytes(key);
        self.0.bytes(value);
    }

    /// Adds a record of a node or a rule, or the secret of a lease, if it does not follow from the changes of keys. A deleted record has
    /// an empty value.
    pub(crate) fn node_record(&mut self, key: &[u8], value: &[u8]) {
        self.effect(12, []);
        self.0.bytes(key);
        self.0.bytes(value);
    }

    /// Adds the encoded authors of the entry's revisions.
    pub(crate) fn authors(&mut self, authors: &[u8]) {
        self.effect(13, []);
        self.0.bytes(authors);
    }

    pub(crate) fn auth(&mut self, auth: AuthStatus) {
        self.effect(10, [i64::from(auth.enabled), auth.revision.cast_signed()]);
    }

    pub(crate) fn finish(&self) -> u64 {
        self.0.0.digest()
    }
}

/// Stores the digest every [`MARK_INTERVAL`] indexes, and deletes the oldest one.
pub(crate) fn mark<R: Read>(overlay: &mut Overlay<'_, R>, index: u64, digest: u64) {
    if index.is_multiple_of(MARK_INTERVAL) {
        cov_mark::hit!(digest_mark_stored);
        overlay.put(keys::mark(keys::DIGEST_PREFIX, index), records::number(digest));
        if let Some(old) = index.checked_sub(MARK_INTERVAL * MARKS_KEPT) {
            overlay.delete(keys::mark(keys::DIGEST_PREFIX, old));
        }
    }
}

/// The stored digests or scrubs, depending on the prefix, oldest first.
pub(crate) fn marks<R: Read>(read: &R, prefix: &[u8]) -> Result<Vec<DigestMark>, Fault> {
    let mut marks = Vec::new();
    visit_prefix(read, prefix, prefix, |key, value| {
        marks.push(DigestMark { index: keys::split_mark(prefix, key)?, digest: records::read_number(value)? });
        Ok(true)
    })?;
    Ok(marks)
}
