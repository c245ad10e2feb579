//! The part of the read cache that has the records of nodes. The ranges of the read cache have their keys.
//!
//! Invariants:
//! - An entry is removed when its records may have changed. An overwrite of a key changes none.
//! - While no client reads nodes, this part is empty, and following the changes costs nothing.

use std::sync::Arc;

use bytes::Bytes;
use imbl::OrdMap;
use quorate_proto::Key;

use super::records::NodeRecords;
use super::{AccessEntry, TOP};
use crate::apply::Applied;
use crate::outcome::ChangeKind;

/// The approximate memory of an entry besides its path and its access list.
const NODE_BYTES: usize = 192;

#[derive(Debug, Clone, Default)]
pub(crate) struct CachedNodes {
    by_path: OrdMap<Bytes, Arc<NodeRecords>>,
    bytes: usize,
    /// Where the next eviction continues.
    hand: Bytes,
}

impl CachedNodes {
    pub(crate) fn get(&self, path: &[u8]) -> Option<&NodeRecords> {
        self.by_path.get(path).map(|records| &**records)
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds an entry. Then evicts entries in turn, until all take at most `bytes_max`.
    pub(crate) fn insert(&mut self, path: &[u8], records: NodeRecords, bytes_max: usize) {
        let bytes = bytes_of(path, &records);
        self.remove(path);
        if bytes > bytes_max {
            return;
        }
        self.bytes += bytes;
        self.by_path.insert(Bytes::copy_from_slice(path), Arc::new(records));
        while self.bytes > bytes_max {
            let next = self.by_path.get_next(&self.hand).or_else(|| self.by_path.iter().next());
            let Some(path) = next.map(|(path, _)| path.clone()) else { return };
            self.remove(&path);
            self.hand = Key::after(&path).into();
        }
    }

    /// Removes the entries that an applied entry may have changed.
    pub(crate) fn follow(&mut self, applied: &Applied) {
        if self.by_path.is_empty() {
            return;
        }
        for change in applied.changes.revisions.iter().flat_map(|revision| &revision.changes) {
            if !matches!(change.kind, ChangeKind::Put { meta, .. } if meta.create_revision < meta.mod_revision) {
                self.remove_with_ancestors(change.key.as_bytes());
            }
        }
        for path in &applied.changed_node_records {
            self.remove(path);
        }
    }

    fn remove_with_ancestors(&mut self, mut path: &[u8]) {
        self.remove(TOP);
        while let Some(slash) = path.iter().rposition(|byte| *byte == b'/') {
            self.remove(path);
            path = &path[..slash];
        }
    }

    fn remove(&mut self, path: &[u8]) {
        // Checked first, because `remove` copies what readers share, even if nothing is found.
        if let Some(records) = self.by_path.get(path) {
            self.bytes -= bytes_of(path, records);
            self.by_path.remove(path);
        }
    }
}

fn bytes_of(path: &[u8], records: &NodeRecords) -> usize {
    let access = &records.node.access;
    let of_entry = |entry: &AccessEntry| size_of::<AccessEntry>() + entry.scheme.len() + entry.id.len();
    NODE_BYTES + path.len() + if access.is_open() { 0 } else { access.entries().iter().map(of_entry).sum() }
}
