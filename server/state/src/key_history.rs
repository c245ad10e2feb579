//! Lists the versions of one key, the newest first, from the table `h`.
//!
//! Invariants:
//! - The answer does not depend on how far this member has purged. It has the versions after the compaction mark, and the
//!   version at the mark unless that is a deletion.

use quorate_proto::{Key, Revision};

use crate::codec::{keys, records};
use crate::history::NEWEST;
use crate::outcome::{Fault, KeyValue};
use crate::store::{Read, visit_prefix};
use crate::view::View;

impl<R: Read> View<R> {
    /// Visits the versions before a revision, until `visit` returns false. A deletion has no [`KeyValue`].
    pub fn versions(
        &self,
        key: &Key,
        before: Option<Revision>,
        mut visit: impl FnMut(Revision, Option<KeyValue>) -> bool,
    ) -> Result<(), Fault> {
        let (before, compacted) = (before.unwrap_or(NEWEST), self.compact_revision());
        let start = keys::history(key.as_bytes(), before.max(compacted));
        visit_prefix(&self.read, &start, &keys::history_from(key.as_bytes()), |stored, version| {
            let (_, revision) = keys::split_history(stored)?;
            let kv = records::copy_version(version)?.map(|(meta, value)| KeyValue { key: key.clone(), value, meta });
            let is_listed = revision < before && (revision > compacted || kv.is_some());
            Ok((!is_listed || visit(revision, kv)) && revision > compacted)
        })
    }
}
