//! The history of the attributes of nodes. A change keeps the record that it replaces in `p`, and `q` lists these by
//! revision.
//!
//! Invariants:
//! - The attributes at revision R are in the first entry of the key above R. Without one, they are the present ones.
//! - A plain key leaves no entry when it ends. So a record counts only for the key with its create revision.
//! - A change that makes no revision is part of the newest one. Of several in one revision, the first leaves the entry.
//! - Nothing reads or writes an entry at or below the compaction mark, so each member purges them on its own.
//!
//! Example: `/a` is created at 2, gets an access list while the store is at 4, and is deleted at 7. `p /a 4` has the open
//! list, and `p /a 7` the other one. A read at 3 finds the first, and reads at 4 to 6 find the second.

use bytes::Bytes;
use quorate_proto::{Key, Revision};

use crate::codec::keys;
use crate::codec::records::read_number;
use crate::draft::Draft;
use crate::nodes::AccessList;
use crate::nodes::records::{self, NodeRecord};
use crate::outcome::{Fault, Meta};
use crate::store::{Read, visit_prefix};
use crate::view::View;
use crate::{history, versions};

/// Value of `p`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct PastNode {
    pub(crate) create_revision: Revision,
    /// The count of created children, or 0 if all of them exist.
    pub(crate) sequence: u64,
    pub(crate) record: NodeRecord,
}

/// The records of a key at a revision. The sequence number may be a later one.
pub(super) fn node_at<R: Read>(read: &R, key: &Key, meta: &Meta, at: Revision) -> Result<PastNode, Fault> {
    if at == history::NEWEST {
        return present(read, key, meta.create_revision);
    }
    let (start, mut found) = (keys::past(key.as_bytes(), at.next()), None);
    visit_prefix(read, &start, keys::history_prefix(&start), |_, value| {
        found = Some(PastNode::decode(value)?);
        Ok(false)
    })?;
    if found.is_none()
        && let Some(now) = history::current(read, key.as_bytes())?
    {
        found = Some(present(read, key, now.create_revision)?);
    }
    Ok(found.filter(|node| node.create_revision == meta.create_revision).unwrap_or_default())
}

fn present<R: Read>(read: &R, key: &Key, create_revision: Revision) -> Result<PastNode, Fault> {
    let (_, stored) = records::read(read, key)?.unwrap_or_default();
    let sequence = if stored.directory.created > stored.directory.children { stored.directory.created } else { 0 };
    Ok(PastNode { create_revision, sequence, record: stored.node })
}

/// The revisions and paths of the entries above `after`, up to `last`.
pub(crate) fn changes<R: Read>(read: &R, after: Revision, last: Revision) -> Result<Vec<(Revision, Key)>, Fault> {
    let mut found = Vec::new();
    visit_prefix(read, &keys::past_change(after.next(), b""), &[keys::table::PAST_CHANGE], |stored, _| {
        let (revision, path) = keys::split_past_change(stored)?;
        if revision <= last {
            found.push((revision, history::key_of(Bytes::copy_from_slice(path))?));
        }
        Ok(revision <= last)
    })?;
    Ok(found)
}

impl<R: Read> View<R> {
    /// Whether the path has had a restricting access list other than `then` since the revision `at`. To bring back the
    /// state of that revision may open it.
    pub fn was_protected_after(&self, key: &Key, at: Revision, then: &AccessList) -> Result<bool, Fault> {
        let differs = |later: &AccessList| !later.is_open() && later != then;
        let mut found = records::read(&self.read, key)?.is_some_and(|(_, stored)| differs(&stored.node.access));
        let start = keys::past(key.as_bytes(), at.next());
        visit_prefix(&self.read, &start, keys::history_prefix(&start), |_, value| {
            found |= differs(&PastNode::decode(value)?.record.access);
            Ok(!found)
        })?;
        Ok(found)
    }

    /// The revision at which state version 7 came into force, or the current one before that.
    pub(crate) fn attributes_since(&self) -> Result<Revision, Fault> {
        let stored = self.read.get(keys::ATTRIBUTES_SINCE)?.map(|bytes| read_number(&bytes)).transpose()?;
        Ok(stored.map_or(self.revision(), |revision| Revision(revision.cast_signed())))
    }
}

impl<S: Read> Draft<'_, S> {
    /// Keeps the stored records of a key, which are about to change or end in the revision `at`.
    pub(crate) fn keep_past(&mut self, key: &Key, create_revision: Revision, at: Revision) -> Result<(), Fault> {
        if self.head.state_version < versions::ATTRIBUTES || at <= self.head.compacted {
            return Ok(());
        }
        let stored = keys::past(key.as_bytes(), at);
        // A command changes a key once, so its own revision has no entry yet.
        if at == self.revision() || self.store.get(&stored)?.is_none() {
            let node = present(&self.store, key, create_revision)?;
            self.store.put(stored, node.encode());
            self.store.put(keys::past_change(at, key.as_bytes()), Bytes::new());
        }
        Ok(())
    }
}
