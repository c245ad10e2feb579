//! The nodes at every revision, from the log of all changes.
//!
//! Invariants:
//! - The state at a revision includes the changes of that revision.

use std::collections::{BTreeMap, BTreeSet};

use super::{Event, EventKind, Step};
use crate::history::{Change, History, Kv, Octets};

#[derive(Default)]
pub(super) struct Tree<'a> {
    /// The changes of each key, oldest first.
    changes: BTreeMap<&'a Octets, Vec<&'a Change>>,
    /// The puts of each value.
    puts: BTreeMap<&'a Octets, Vec<&'a Kv>>,
    /// Every event that a watch could get, oldest first.
    events: Vec<Event>,
}

impl<'a> Tree<'a> {
    pub fn of(history: &'a History) -> Self {
        let mut tree = Self::default();
        for change in history.log.iter().flat_map(|log| &log.changes) {
            let (zxid, path) = (change.revision(), change.key());
            tree.changes.entry(path).or_default().push(change);
            let kind = match change {
                Change::Put(kv) => {
                    tree.puts.entry(&kv.value).or_default().push(kv);
                    if kv.create_revision == zxid { EventKind::Created } else { EventKind::Changed }
                }
                Change::Delete { .. } => EventKind::Deleted,
            };
            tree.events.push(Event { zxid, kind, path: path.clone() });
            if let Some(parent) = path.parent().filter(|_| kind != EventKind::Changed) {
                tree.events.push(Event { zxid, kind: EventKind::Children, path: parent.into() });
            }
        }
        tree
    }

    pub fn node(&self, path: &Octets, revision: i64) -> Option<&'a Kv> {
        let changes = self.changes.get(path)?;
        match changes[..changes.partition_point(|change| change.revision() <= revision)].last()? {
            Change::Put(kv) => Some(kv),
            Change::Delete { .. } => None,
        }
    }

    pub fn nodes(&self, revision: i64) -> impl Iterator<Item = &'a Kv> {
        self.changes.keys().filter_map(move |path| self.node(path, revision))
    }

    /// The names of the children.
    pub fn children(&self, path: &Octets, revision: i64) -> BTreeSet<Octets> {
        let children = self.nodes(revision).filter(|kv| kv.key.parent() == Some(path.as_slice()));
        children.map(|kv| kv.key.name().into()).collect()
    }

    /// The events after one revision, up to and including another.
    pub fn events(&self, after: i64, to: i64) -> &[Event] {
        let count = |revision: i64| self.events.partition_point(|event| event.zxid <= revision);
        &self.events[count(after)..count(to.max(after))]
    }

    pub fn puts(&self, value: &Octets) -> &[&'a Kv] {
        self.puts.get(value).map_or(&[], Vec::as_slice)
    }

    /// The revision at which a write took effect. The log cannot tell it for a write without a value.
    pub fn effect(&self, steps: &[Step]) -> Option<i64> {
        steps.iter().find_map(|step| Some(self.puts(step.value()?).first()?.mod_revision))
    }

    /// Whether the conditions of all steps hold at this revision.
    pub fn allows(&self, steps: &[Step], revision: i64) -> bool {
        steps.iter().all(|step| match step {
            Step::Create { path, .. } => self.node(path, revision).is_none(),
            Step::Delete { path } => self.node(path, revision).is_some(),
            Step::Set { path, version, .. } | Step::Check { path, version } => {
                self.node(path, revision).is_some_and(|kv| version.is_none_or(|version| version == kv.version - 1))
            }
        })
    }
}
