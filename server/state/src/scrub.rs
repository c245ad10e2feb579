//! The scrub hashes the whole content of the store at one log index, and members compare the hashes. Unlike the running
//! digest, it finds data that was damaged or changed on disk.
//!
//! Invariants:
//! - Equal histories give equal hashes, however far a member has purged. The scrub skips everything that a purge may
//!   remove.
//! - Values are decoded first, so their encoding does not matter.
//! - The hash does not cover the members, which consensus compares, nor stored digests and scrubs, nor the progress of
//!   the purge.
//! - The hash is the xxh3-64 of the tables in the order `h c d e l a r`, then the head. From state version 3 on, the
//!   tables `u g t k` follow `r`, as they are stored. From version 5 on, `n x` follow in the same way, and `d e l` have
//!   their new fields. After each table come its letter and its number of entries.
//!   From version 6 on, the revision at which that version began follows the head.
//!   From version 7 on, `q` with the values of `p` follows `x`, and the revision at which it began comes last.
//!   From version 8 on, the authors of a record in `r` follow its changes, as they are stored. The tables
//!   `b f o y` follow `q` in the same way. From version 9 on, `j v i m` follow them.
//!   Numbers have 8 bytes, little-endian. Byte strings have their length before them.
//! - A change of what is hashed raises [`DEFINITION`]. Hashes of different definitions are not compared.

use quorate_proto::{LeaseId, Revision};
use xxhash_rust::xxh3::Xxh3;

use crate::codec::keys::table;
use crate::codec::{keys, records};
use crate::compaction::needed_records;
use crate::content_hash::visit_readable;
use crate::digest::{DigestMark, Hash, marks};
use crate::outcome::{Fault, Meta};
use crate::store::{Cursor, KeyRange, Read, Store, WriteBatch};
use crate::versions;
use crate::view::{LeaseRecord, View};

/// The version of the hash.
pub const DEFINITION: u32 = 1;

/// The store keeps this many hashes.
const MARKS_KEPT: usize = 4;

const ACCOUNT_TABLES: [u8; 4] = [table::USER, table::ROLE, table::API_TOKEN, table::SESSION_KEY];
const RULE_TABLES: [u8; 4] = [table::RULE, table::USAGE, table::ROLLOUT, table::KEPT];

impl<R: Read> View<R> {
    /// Hashes the whole content. Calls `go_on` with the size of each stored entry, which may sleep to limit the load.
    /// Returns `None` once `go_on` returns false.
    pub fn scrub(&self, mut go_on: impl FnMut(usize) -> bool) -> Result<Option<DigestMark>, Fault> {
        // Members may have purged the change records before this one.
        let first_record = needed_records(&self.read, &self.head, self.head.compacted)?;
        let first_record = first_record.map_or(vec![table::RECORD], |(revision, index)| keys::record(revision, index));
        let mut walk = Walk { read: &self.read, hash: Hash(Xxh3::new()), go_on: &mut go_on };
        let has_nodes = self.head.state_version >= versions::NODES;
        let all = walk.history(&self.head)?
            && walk.table(&[table::CURRENT], current)?
            && walk.table(&[table::DIRECTORY], |hash, key, value| directory(hash, key, value, has_nodes))?
            && walk.table(&[table::CHILD], child)?
            && walk.table(&[table::LEASE], lease)?
            && walk.table(&[table::ATTACHED], attached)?
            && walk.table(&first_record, record)?
            && (self.head.state_version < versions::ACCOUNTS || walk.as_stored(&ACCOUNT_TABLES)?)
            && (!has_nodes || walk.as_stored(&[table::NODE, table::REMOVABLE])?)
            && (self.head.state_version < versions::ATTRIBUTES || walk.past(self.head.compacted)?)
            && (self.head.state_version < versions::RULES || walk.as_stored(&RULE_TABLES)?)
            && (self.head.state_version < versions::RULE_EVENTS
                || walk.as_stored(&[table::EVENT, table::VIOLATION, table::ISSUER, table::BINDING])?);
        walk.hash.head(&self.head);
        if self.head.state_version >= versions::HOLDS {
            walk.hash.numbers([self.holds_since()?.0]);
        }
        if self.head.state_version >= versions::ATTRIBUTES {
            walk.hash.numbers([self.attributes_since()?.0]);
        }
        if let Some(secret) = self.secret()? {
            walk.hash.0.update(&secret.0);
        }
        Ok(all.then(|| DigestMark { index: self.digest().index, digest: walk.hash.0.digest() }))
    }

    /// The stored hashes, oldest first.
    pub fn scrubs(&self) -> Result<Vec<DigestMark>, Fault> {
        marks(&self.read, keys::SCRUB_PREFIX)
    }
}

/// Stores a hash for later comparison, and deletes the oldest ones.
pub fn keep<S: Store>(store: &S, mark: DigestMark) -> Result<(), Fault> {
    let mut batch = WriteBatch::default();
    let others: Vec<_> =
        marks(store, keys::SCRUB_PREFIX)?.into_iter().filter(|other| other.index != mark.index).collect();
    for old in others.iter().rev().skip(MARKS_KEPT - 1) {
        batch.delete(keys::mark(keys::SCRUB_PREFIX, old.index));
    }
    batch.put(keys::mark(keys::SCRUB_PREFIX, mark.index), records::number(mark.digest));
    Ok(store.write(batch)?)
}

struct Walk<'r, R, F> {
    read: &'r R,
    hash: Hash,
    go_on: &'r mut F,
}

impl<R: Read, F: FnMut(usize) -> bool> Walk<'_, R, F> {
    /// Hashes the readable versions of `h`. Returns false if it was stopped.
    fn history(&mut self, head: &records::Head) -> Result<bool, Fault> {
        let mut entries = 0;
        let Self { read, hash, go_on } = self;
        let all = visit_readable(*read, head.revision, head.compacted, &mut **go_on, |key, revision, version| {
            entries += 1;
            hash.bytes(key);
            hash.numbers([revision.0, i64::from(version.is_some())]);
            if let Some((meta, value)) = version {
                hash.meta(meta);
                hash.bytes(value);
            }
        })?;
        self.hash.end(table::HISTORY, entries);
        Ok(all)
    }

    /// Hashes the readable history of attributes. Returns false if it was stopped.
    fn past(&mut self, compacted: Revision) -> Result<bool, Fault> {
        let read = self.read;
        self.table(&keys::past_change(compacted.next(), b""), |hash, key, _| {
            let (revision, path) = keys::split_past_change(key)?;
            hash.bytes(&key[1..]);
            hash.bytes(&read.get(&keys::past(path, revision))?.unwrap_or_default());
            Ok(())
        })
    }

    /// Hashes tables without decoding them. Returns false if it was stopped.
    fn as_stored(&mut self, tables: &[u8]) -> Result<bool, Fault> {
        for letter in tables {
            let all = self.table(&[*letter], |hash, key, value| {
                hash.bytes(&key[1..]);
                hash.bytes(value);
                Ok(())
            })?;
            if !all {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Hashes a table from a key on. Returns false if it was stopped.
    fn table(
        &mut self,
        from: &[u8],
        entry: impl Fn(&mut Hash, &[u8], &[u8]) -> Result<(), Fault>,
    ) -> Result<bool, Fault> {
        let (table, mut entries) = (from[0], 0);
        let mut cursor = self.read.cursor(KeyRange::table(table), false);
        cursor.seek(from);
        while let Some((key, value)) = cursor.entry() {
            if !(self.go_on)(key.len() + value.len()) {
                return Ok(false);
            }
            entries += 1;
            entry(&mut self.hash, key, value)?;
            cursor.next();
        }
        cursor.status()?;
        self.hash.end(table, entries);
        Ok(true)
    }
}

fn current(hash: &mut Hash, key: &[u8], value: &[u8]) -> Result<(), Fault> {
    hash.bytes(&key[1..]);
    hash.meta(&records::read_current(value)?);
    Ok(())
}

fn directory(hash: &mut Hash, key: &[u8], value: &[u8], has_nodes: bool) -> Result<(), Fault> {
    let record = records::DirectoryRecord::decode(value)?;
    hash.bytes(&key[1..]);
    hash.numbers([record.children.cast_signed(), record.children_revision.0, record.next_sequence.cast_signed()]);
    if has_nodes {
        hash.numbers([record.created.cast_signed()]);
    }
    // The field of state version 6 leaves the hash of an older record as it was.
    if record.listing_revision > Revision::ZERO {
        hash.numbers([record.listing_revision.0]);
    }
    Ok(())
}

fn child(hash: &mut Hash, key: &[u8], value: &[u8]) -> Result<(), Fault> {
    let (directory, name) = keys::split_child(key)?;
    let bits = records::ChildBits::decode(value)?;
    hash.bytes(&directory);
    hash.bytes(name);
    // The two bits of state version 5 leave the hash of an older entry as it was.
    let key_bits = i64::from(bits.is_key) | i64::from(bits.has_record) << 1 | i64::from(bits.had_children) << 2;
    hash.numbers([key_bits, i64::from(bits.is_directory)]);
    Ok(())
}

fn lease(hash: &mut Hash, key: &[u8], value: &[u8]) -> Result<(), Fault> {
    let LeaseRecord { ttl_ms, remaining_ms, granted_revision, own_key, claim } = records::read_lease(value)?;
    let remaining = remaining_ms.map_or(-1, u64::cast_signed);
    let numbers = [ttl_ms.cast_signed(), remaining, granted_revision.0, i64::from(own_key)];
    hash.numbers([keys::split_lease(key)?.get()]);
    hash.numbers(numbers);
    if let Some(claim) = claim {
        hash.bytes(&claim.secret.0);
        hash.numbers([claim.holder.cast_signed()]);
    }
    Ok(())
}

fn attached(hash: &mut Hash, key: &[u8], _: &[u8]) -> Result<(), Fault> {
    hash.numbers([keys::split_lease(key)?.get()]);
    hash.bytes(&key[9..]);
    Ok(())
}

fn record(hash: &mut Hash, key: &[u8], value: &[u8]) -> Result<(), Fault> {
    let (first, index) = keys::split_record(key)?;
    hash.numbers([first.0, index.cast_signed()]);
    let record = records::ChangeRecord::decode(value)?;
    let mut changes = 0;
    for (entries, revision) in record.revisions.iter().zip(first.0..) {
        for change in entries {
            changes += 1;
            hash.numbers([revision, change.kind as i64, change.previous.0]);
            hash.bytes(change.key.as_bytes());
        }
    }
    hash.numbers([changes]);
    if !record.authors.is_empty() {
        hash.bytes(&record.authors);
    }
    for request in &record.requests {
        let client = request.client.get().cast_signed();
        hash.numbers([client, request.sequence.cast_signed(), request.lowest.cast_signed()]);
        hash.bytes(&request.answer);
    }
    Ok(())
}

impl Hash {
    fn meta(&mut self, meta: &Meta) {
        let Meta { create_revision, mod_revision, version, lease, created_ms, modified_ms } = *meta;
        self.numbers([create_revision.0, mod_revision.0, version, LeaseId::wire(lease), created_ms, modified_ms]);
    }

    fn end(&mut self, table: u8, entries: i64) {
        self.0.update(&[table]);
        self.numbers([entries]);
    }

    fn head(&mut self, head: &records::Head) {
        let records::Head {
            revision: Revision(revision),
            applied,
            digest,
            stamp_ms,
            keys,
            leases,
            forgotten_index,
            window_revision: Revision(window),
            compacted: Revision(compacted),
            state_version,
            auth,
        } = *head;
        let (term, index) = applied.map_or((0, 0), |at| (at.term.cast_signed(), at.index.cast_signed()));
        let counts =
            [keys.cast_signed(), leases.cast_signed(), forgotten_index.cast_signed(), i64::from(state_version)];
        self.numbers([revision, term, index, digest.cast_signed(), stamp_ms, window, compacted]);
        self.numbers(counts);
        if state_version >= versions::ACCOUNTS {
            self.numbers([i64::from(auth.enabled), auth.revision.cast_signed()]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::MemoryStore;

    #[test]
    fn the_last_hashes_are_kept() {
        let store = MemoryStore::new();
        let mark = |index| DigestMark { index, digest: index ^ 1 << 63 };
        for index in [5, 7, 300, 301, 302, 70_000, 70_000] {
            keep(&store, mark(index)).unwrap();
        }
        assert_eq!(marks(&store, keys::SCRUB_PREFIX).unwrap(), [300, 301, 302, 70_000].map(mark));
    }
}
