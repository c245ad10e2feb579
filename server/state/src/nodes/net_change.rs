//! Writes the difference between the store and the scratch nodes of a command.
//!
//! Invariants:
//! - Each key changes at most once. Puts come first, from the top down, and then deletes, from the bottom up. So no
//!   directory vanishes in between.
//! - `tree.rs` counts only the children that reach the store. The counts of the steps then replace its counts.

use std::collections::BTreeMap;

use quorate_proto::{Key, Revision};

use super::NodeEventKind;
use super::steps::Scratch;
use crate::draft::{Draft, OwnLease};
use crate::outcome::Fault;
use crate::store::Read;

impl<S: Read> Draft<'_, S> {
    /// `events` are those of the steps.
    pub(super) fn write_net_change(
        &mut self,
        root: &Key,
        nodes: &BTreeMap<Key, Box<Scratch>>,
        mut events: Vec<(Key, NodeEventKind)>,
    ) -> Result<(), Fault> {
        self.keep_past_of(nodes)?;
        for (key, node) in nodes {
            if let (Some(meta), Some(value)) = (node.meta, &node.written) {
                self.write_version(key, node.stored.as_ref(), meta, value, OwnLease::Ends)?;
            }
        }
        for (key, node) in nodes.iter().rev() {
            if let (Some(stored), None) = (&node.stored, node.meta) {
                self.remove(key, stored, false, OwnLease::Ends)?;
            }
        }
        let makes_revision = !self.changes.is_empty();
        for (key, node) in nodes.iter().filter(|(_, node)| node.exists) {
            self.set_node_record(key, &node.stored_record, &node.records.node)?;
            if node.is_counted {
                let directory = node.records.directory;
                let children_revision = if makes_revision { directory.children_revision } else { Revision::ZERO };
                self.set_created(key, directory.created, children_revision)?;
            }
        }
        if let Some(of_tree) = &mut self.node_events {
            // An implied parent that the sender may not write vanishes without a step.
            let has_no_step = |path: &Key| path != root && nodes.get(path).is_none_or(|node| node.exists);
            events
                .extend(of_tree.drain(..).filter(|(path, kind)| *kind == NodeEventKind::Deleted && has_no_step(path)));
            *of_tree = events;
        }
        Ok(())
    }

    /// Keeps the records of the keys that stay with other attributes, or are created anew. A delete keeps its own.
    fn keep_past_of(&mut self, nodes: &BTreeMap<Key, Box<Scratch>>) -> Result<(), Fault> {
        let makes_revision = nodes.values().any(|node| node.meta != node.stored);
        let at = if makes_revision { self.revision() } else { self.head.revision };
        for (key, node) in nodes {
            if let (Some(stored), Some(meta)) = (node.stored, node.meta)
                && (stored.create_revision != meta.create_revision || node.stored_record != node.records.node)
            {
                self.keep_past(key, stored.create_revision, at)?;
            }
        }
        Ok(())
    }
}
