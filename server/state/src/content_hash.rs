//! A hash of all readable versions up to a revision, with which operators compare members.
//!
//! Invariants:
//! - The hash does not depend on how far a member has purged. It skips everything that a purge may remove.
//! - It is the xxh3-64 of all versions, in order of the key, then newest first. Each has: key length, key, revision,
//!   then 0 for a deletion, or 1, create revision, version, lease, value length, value. Integers have 8 bytes,
//!   big-endian.

use bytes::Bytes;
use quorate_proto::{LeaseId, Revision};
use xxhash_rust::xxh3::Xxh3;

use crate::codec::{keys, records};
use crate::outcome::{Fault, Meta};
use crate::store::{Cursor, KeyRange, Read};

/// Hashes the versions at or below `revision` that are readable with the compaction mark `compacted`.
pub(crate) fn of<R: Read>(read: &R, revision: Revision, compacted: Revision) -> Result<u64, Fault> {
    let mut hash = Xxh3::new();
    visit_readable(read, revision, compacted, |_| true, |key, found, version| take(&mut hash, key, found, version))?;
    Ok(hash.digest())
}

/// Visits these versions, in order of the key, then newest first. A deletion is `None`. Calls `go_on` with the size of
/// each stored version, also of skipped ones. Returns false once `go_on` does.
pub(crate) fn visit_readable<R: Read>(
    read: &R,
    revision: Revision,
    compacted: Revision,
    mut go_on: impl FnMut(usize) -> bool,
    mut visit: impl FnMut(&[u8], Revision, Option<&(Meta, Bytes)>),
) -> Result<bool, Fault> {
    let mut cursor = read.cursor(KeyRange::table(keys::table::HISTORY), false);
    cursor.seek(&[keys::table::HISTORY]);
    // The key whose version at the mark was visited. Its older versions may be purged.
    let mut settled: Option<Bytes> = None;
    while let Some((stored_key, stored)) = cursor.entry() {
        if !go_on(stored_key.len() + stored.len()) {
            return Ok(false);
        }
        let (key, found) = keys::split_history(stored_key)?;
        let is_skipped = found > revision || settled.as_ref() == Some(&key);
        if !is_skipped {
            let version = records::copy_version(stored)?;
            let below_mark = found <= compacted;
            if !below_mark || version.is_some() {
                visit(&key, found, version.as_ref());
            }
            if below_mark {
                settled = Some(key);
            }
        }
        cursor.next();
    }
    cursor.status()?;
    Ok(true)
}

fn take(hash: &mut Xxh3, key: &[u8], revision: Revision, version: Option<&(Meta, Bytes)>) {
    let length = |bytes: &[u8]| u64::try_from(bytes.len()).unwrap_or(u64::MAX).to_be_bytes();
    hash.update(&length(key));
    hash.update(key);
    hash.update(&revision.get().to_be_bytes());
    let Some((meta, value)) = version else { return hash.update(&[0]) };
    hash.update(&[1]);
    for number in [meta.create_revision.get(), meta.version, LeaseId::wire(meta.lease)] {
        hash.update(&number.to_be_bytes());
    }
    hash.update(&length(value));
    hash.update(value);
}
