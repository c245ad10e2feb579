//! Finds the access lists that decide who hears of a change of a node.
//!
//! Invariants:
//! - An event has the lists of its own moment. A later command may change them, or delete the node.
//! - The event of a step has the lists after that step. Any other event has those after its command.
//! - A key that has ended counts with its last list.

use std::collections::BTreeMap;

use quorate_proto::Key;

use super::{AccessList, NodeEvent, NodeEventKind, records};
use crate::draft::Draft;
use crate::outcome::Fault;
use crate::store::Read;

/// The access lists that belong to an event.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct EventAccess {
    pub node: AccessList,
    /// It guards the change of the parent's children. It has no meaning for `Changed`.
    pub parent: AccessList,
}

/// The lists of one command that the store no longer has after it.
#[derive(Debug, Default)]
pub(crate) struct EventLists {
    /// One for each of the first events.
    pub(super) of_steps: Vec<EventAccess>,
    ended: BTreeMap<Vec<u8>, AccessList>,
}

impl<S: Read> Draft<'_, S> {
    /// Keeps the list of a key that ends, for its event.
    pub(crate) fn note_ended_list(&mut self, path: &[u8], access: &AccessList) {
        if self.node_events.is_some() && !access.is_open() {
            self.event_lists.ended.insert(path.to_vec(), access.clone());
        }
    }

    /// Moves the events of the last command to the end of `taken`.
    pub(crate) fn take_node_events(&mut self, taken: &mut Vec<NodeEvent>) -> Result<(), Fault> {
        let Some(events) = &mut self.node_events else { return Ok(()) };
        let mut known = std::mem::take(&mut self.event_lists.ended);
        let (store, mut of_steps) = (&self.store, self.event_lists.of_steps.drain(..));
        let mut list_of = |path: &[u8], exists: bool| -> Result<AccessList, Fault> {
            if exists
                && !known.contains_key(path)
                && let Some(record) = records::node_record(store, path)?
            {
                known.insert(path.to_vec(), record.access);
            }
            Ok(known.get(path).cloned().unwrap_or_default())
        };
        for (path, kind) in events.drain(..) {
            let access = match of_steps.next() {
                Some(access) => access,
                None => EventAccess {
                    node: list_of(path.as_bytes(), kind != NodeEventKind::Deleted)?,
                    parent: list_of(above(&path), kind != NodeEventKind::Changed)?,
                },
            };
            taken.push(NodeEvent { revision: self.head.revision, path, kind, access });
        }
        Ok(())
    }
}

/// The part of a path before its last `/`, or `/`.
fn above(path: &Key) -> &[u8] {
    let slash = path.as_bytes().iter().rposition(|byte| *byte == b'/');
    &path.as_bytes()[..slash.unwrap_or(0).max(1)]
}
