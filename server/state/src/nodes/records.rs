//! The stored parts of a node besides its key: the directory record `d`, the node record `n`, and the list `x`.
//!
//! Invariants:
//! - `n path` exists only while the path is a key, and only if it differs from the default.
//! - `x path` exists exactly when `n path` has a removal rule.
//! - The entry of a path in `e` says whether `n` and `d` must be read. So a plain key costs no read of either. `/` has no
//!   such entry.

use bytes::Bytes;
use quorate_proto::{Key, Path, Revision};

use super::{AccessList, NodeKind, NodeStat, TOP};
use crate::codec::keys;
use crate::codec::records::{ChildBits, DirectoryRecord};
use crate::draft::Draft;
use crate::outcome::{Fault, Meta};
use crate::store::Read;
use crate::{tree, versions};

/// Value of `n`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct NodeRecord {
    pub(crate) access: AccessList,
    pub(crate) access_version: i32,
    /// Never `Ephemeral`, which the lease of the key tells.
    pub(crate) removal: NodeKind,
    /// The data is null while this is the mod revision of the key. So a put need not touch this record.
    pub(crate) null_at: Revision,
}

/// Both records of a node. An overwrite of its key changes neither.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct NodeRecords {
    pub(crate) directory: DirectoryRecord,
    pub(crate) node: NodeRecord,
}

impl NodeRecord {
    pub(crate) fn is_null(&self, meta: Option<&Meta>) -> bool {
        meta.is_some_and(|meta| meta.mod_revision == self.null_at)
    }
}

impl NodeRecords {
    pub(super) fn stat(&self, meta: Option<&Meta>, data_bytes: usize) -> NodeStat {
        let DirectoryRecord { children, children_revision, created, .. } = self.directory;
        let create_revision = meta.map_or(Revision::ZERO, |meta| meta.create_revision);
        NodeStat {
            create_revision,
            mod_revision: meta.map_or(Revision::ZERO, |meta| meta.mod_revision),
            created_ms: meta.map_or(0, |meta| meta.created_ms),
            modified_ms: meta.map_or(0, |meta| meta.modified_ms),
            version: version_of(meta),
            children_version: cut(created.wrapping_mul(2).wrapping_sub(children)),
            access_version: self.node.access_version,
            lease: meta.and_then(|meta| meta.lease),
            data_bytes: u64::try_from(data_bytes).unwrap_or(u64::MAX),
            children,
            children_revision: children_revision.max(create_revision),
        }
    }
}

pub(super) fn version_of(meta: Option<&Meta>) -> i32 {
    meta.map_or(0, |meta| cut(meta.version.cast_unsigned().wrapping_sub(1)))
}

fn cut(number: u64) -> i32 {
    u32::try_from(number & u64::from(u32::MAX)).unwrap_or(0).cast_signed()
}

pub(crate) fn is_node_path(key: &Key) -> bool {
    key.as_bytes() == TOP || Path::of(key).is_some()
}

/// Whether a path may be a key, and its records. `None`: the key is no path, so it names no node.
pub(crate) fn read<R: Read>(read: &R, key: &Key) -> Result<Option<(bool, NodeRecords)>, Fault> {
    let bits = match Path::of(key) {
        Some(path) => tree::child(read, path.parent(), path.name())?.unwrap_or_default(),
        None if key.as_bytes() == TOP => {
            ChildBits { is_key: true, is_directory: true, has_record: true, had_children: false }
        }
        None => return Ok(None),
    };
    let mut records = NodeRecords::default();
    if bits.is_directory || bits.had_children {
        records.directory = tree::directory(read, key.as_bytes())?.unwrap_or_default();
    }
    if bits.has_record {
        records.node = node_record(read, key.as_bytes())?.unwrap_or_default();
    }
    Ok(Some((bits.is_key, records)))
}

pub(crate) fn node_record<R: Read>(read: &R, path: &[u8]) -> Result<Option<NodeRecord>, Fault> {
    Ok(read.get(&keys::node(path))?.map(|bytes| NodeRecord::decode(&bytes)).transpose()?)
}

impl<S: Read> Draft<'_, S> {
    /// Replaces the node record of a key.
    pub(crate) fn set_node_record(&mut self, key: &Key, before: &NodeRecord, record: &NodeRecord) -> Result<(), Fault> {
        if record == before {
            return Ok(());
        }
        let is_needed = *record != NodeRecord::default();
        self.write_node_part(keys::node(key.as_bytes()), is_needed.then(|| record.encode()));
        match (before.removal != NodeKind::Persistent, record.removal != NodeKind::Persistent) {
            (false, true) => self.store.put(keys::removable(key.as_bytes()), Bytes::new()),
            (true, false) => self.store.delete(keys::removable(key.as_bytes())),
            _ => {}
        }
        self.change_bits(key, |bits| bits.has_record = is_needed).map(drop)
    }

    /// Deletes the node record of a key that has ended.
    pub(crate) fn drop_node_record(&mut self, path: &[u8]) -> Result<(), Fault> {
        let Some(record) = node_record(&self.store, path)? else { return Ok(()) };
        cov_mark::hit!(node_record_ends_with_its_key);
        self.note_ended_list(path, &record.access);
        self.store.delete(keys::node(path));
        if record.removal != NodeKind::Persistent {
            self.store.delete(keys::removable(path));
        }
        Ok(())
    }

    /// Sets how many children a node has ever had, and raises the revision of their last change. Does nothing for a node
    /// that is neither key nor directory.
    pub(crate) fn set_created(&mut self, key: &Key, created: u64, children_revision: Revision) -> Result<(), Fault> {
        let before = tree::directory(&self.store, key.as_bytes())?.unwrap_or_default();
        let children_revision = children_revision.max(before.children_revision);
        let mut record = DirectoryRecord { children_revision, created, ..before };
        if key.as_bytes() == TOP && self.head.state_version >= versions::HOLDS && !record.is_needed() {
            // The revision of the root must not fall when an import resets its count.
            record = DirectoryRecord { listing_revision: record.children_revision, ..DirectoryRecord::default() };
        }
        if record != before && self.change_bits(key, |bits| bits.had_children = record.children == 0 && created > 0)? {
            self.write_node_part(keys::directory(key.as_bytes()), record.is_needed().then(|| record.encode()));
        }
        Ok(())
    }

    /// Gives a copy the node record of its source, and its count of created children. Both keys must exist, with their
    /// children.
    pub(crate) fn copy_node_records(&mut self, source: &Key, meta: &Meta, copy: &Key) -> Result<(), Fault> {
        let Some((_, NodeRecords { directory, node })) = read(&self.store, source)? else { return Ok(()) };
        let null_at = if node.is_null(Some(meta)) { self.revision() } else { Revision::ZERO };
        self.set_node_record(copy, &NodeRecord::default(), &NodeRecord { null_at, ..node })?;
        if directory.created > directory.children {
            cov_mark::hit!(copy_keeps_created);
        }
        self.raise_sequence(copy, directory.created)
    }

    /// Changes the entry of a path in `e`. Returns whether the node exists.
    fn change_bits(&mut self, key: &Key, change: impl FnOnce(&mut ChildBits)) -> Result<bool, Fault> {
        let Some(path) = Path::of(key) else { return Ok(key.as_bytes() == TOP) };
        let Some(before) = tree::child(&self.store, path.parent(), path.name())? else { return Ok(false) };
        let mut bits = before;
        change(&mut bits);
        if bits != before {
            self.store.put(keys::child(path.parent(), path.name()), bits.encode());
        }
        Ok(true)
    }

    /// Writes or deletes a record that does not follow from the changes of keys. The digest needs to know.
    fn write_node_part(&mut self, stored: Vec<u8>, value: Option<Vec<u8>>) {
        let value = value.map(Bytes::from);
        self.node_writes.push((stored.clone(), value.clone().unwrap_or_default()));
        match value {
            Some(value) => self.store.put(stored, value),
            None => self.store.delete(stored),
        }
    }
}
