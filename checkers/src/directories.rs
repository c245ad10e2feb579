//! Listings and records of directories match the keys.
//!
//! Invariants:
//! - A directory is checked only if every revision up to its own is complete, or if all keys were read at its revision.

use std::collections::{BTreeMap, BTreeSet};

use super::history::{Action, ActionResult, Change, Child, Directory, History, Input, Kv, Octets, Operation, Span};
use super::model::Keys;
use super::order::Order;
use super::{Verdict, Violation};

pub(crate) const CHILDREN: &str = "listings match the keys";
pub(crate) const RECORD: &str = "records of directories match the keys";

pub(crate) fn check(history: &History) -> Verdict {
    if history.directories.is_empty() {
        return Ok(());
    }
    let order = Order::of(history)?;
    let incomplete = order.first_incomplete().unwrap_or(i64::MAX);
    let mut by_revision: Vec<_> = history.directories.iter().collect();
    by_revision.sort_by_key(|directory| directory.revision);
    let mut tree = Tree::of(&order.start.keys, &history.operations);
    let mut entries = order.entries.iter().peekable();
    for directory in by_revision {
        while let Some((revision, entry)) = entries.next_if(|(revision, _)| **revision <= directory.revision) {
            tree.change(*revision, &entry.changes);
        }
        if directory.revision < incomplete && directory.revision >= order.start.revision {
            tree.judge(directory)?;
        } else if let Some(end) = history.end.as_ref().filter(|end| end.revision == directory.revision) {
            Tree::of(&end.keys, &history.operations).judge(directory)?;
        }
    }
    Ok(())
}

/// The path of a directory, and the name of a child.
type ChildPath = (Octets, Octets);

/// The keys at a revision, and what the records of directories must contain.
struct Tree {
    keys: Keys,
    /// The tree started empty, so all changes of children are known.
    is_complete: bool,
    /// For each child, the number of keys at its path and below it.
    weights: BTreeMap<ChildPath, usize>,
    /// The revision that created or deleted a child of each directory last.
    changed: BTreeMap<Octets, i64>,
    /// Revisions that may have deleted a child and created it again.
    maybe_changed: BTreeSet<(Octets, i64)>,
    /// Directory, revision and number of each sequential put.
    sequences: Vec<(Octets, i64, u64)>,
}

impl Tree {
    fn of(start: &[Kv], operations: &[Operation]) -> Self {
        let mut weights = BTreeMap::new();
        for path in start.iter().flat_map(|kv| paths(&kv.key)) {
            *weights.entry(path).or_default() += 1;
        }
        Self {
            keys: Keys::of(start),
            is_complete: start.is_empty(),
            weights,
            changed: BTreeMap::new(),
            maybe_changed: BTreeSet::new(),
            sequences: operations.iter().flat_map(sequences).collect(),
        }
    }

    fn change(&mut self, revision: i64, changes: &[Change]) {
        // For each child that a key joined or left: the weight before, and the number of keys that left.
        let mut touched: BTreeMap<ChildPath, (usize, usize)> = BTreeMap::new();
        for change in changes {
            let was = self.keys.get(change.key()).is_some();
            let is = matches!(change, Change::Put(_));
            self.keys.apply(change);
            for path in paths(change.key()).into_iter().filter(|_| was != is) {
                let weight = self.weights.entry(path.clone()).or_default();
                let (_, left) = touched.entry(path).or_insert((*weight, 0));
                *left += usize::from(was);
                *weight = if is { *weight + 1 } else { weight.saturating_sub(1) };
            }
        }
        for (path, (before, left)) in touched {
            let after = self.weights.get(&path).copied().unwrap_or_default();
            if after == 0 {
                self.weights.remove(&path);
            }
            if (before == 0) != (after == 0) {
                self.changed.insert(path.0, revision);
            } else if left >= before {
                self.maybe_changed.insert((path.0, revision));
            }
        }
    }

    fn judge(&self, directory: &Directory) -> Verdict {
        let Directory { path, revision, .. } = directory;
        let expected = children(&self.keys, path);
        if let Some(children) = directory.children.as_ref().filter(|children| **children != expected) {
            let text = format!("at revision {revision} {path:?} lists {children:?}, but the keys say {expected:?}");
            return Err(Violation::new(CHILDREN, text));
        }
        let Some(stat) = &directory.stat else { return Ok(()) };
        let used = self.sequences.iter().filter(|(used, at, _)| used == path && at <= revision);
        let next = used.map(|(_, _, sequence)| sequence + 1).max().unwrap_or_default();
        if stat.children == expected.len() as u64 && stat.next_sequence >= next && self.is_possible_change(directory) {
            return Ok(());
        }
        let text = format!(
            "{directory:?}, but the keys say {} children, changed last at {:?}, and next sequence {next} or more",
            expected.len(),
            self.changed.get(path)
        );
        Err(Violation::new(RECORD, text))
    }

    /// Whether the record's `children_revision` can be right.
    fn is_possible_change(&self, directory: &Directory) -> bool {
        let Some(stat) = directory.stat else { return true };
        let (revision, known) = (stat.children_revision, self.changed.get(&directory.path).copied());
        let maybe_changed = self.maybe_changed.contains(&(directory.path.clone(), revision)) && Some(revision) > known;
        let is_forgotten = revision == 0 && stat.children == 0;
        let is_older = known.is_none() && !self.is_complete && revision <= directory.revision;
        known == Some(revision) || maybe_changed || is_forgotten || is_older
    }
}

/// Directory, revision and number of each sequential put of an operation.
fn sequences(operation: &Operation) -> Vec<(Octets, i64, u64)> {
    let (Some((revision, response)), Input::Txn(txn)) = (operation.outcome.done(), &operation.input) else {
        return Vec::new();
    };
    let results = txn.branch(response.succeeded).iter().zip(&response.results);
    let sequences = results.filter_map(|pair| match pair {
        (Action::PutSequential { directory, .. }, ActionResult::Put { key, .. }) => {
            Some((directory.clone(), revision, key.sequence_in(directory)?))
        }
        _ => None,
    });
    sequences.collect()
}

/// The key and each directory above it, as children of their directories.
fn paths(key: &Octets) -> Vec<ChildPath> {
    let mut found = Vec::new();
    let mut at = key.clone();
    while let Some(directory) = at.parent().map(Octets::from) {
        found.push((directory.clone(), at.name().into()));
        at = directory;
    }
    found
}

/// Direct children by name, according to the keys.
fn children(keys: &Keys, directory: &Octets) -> Vec<Child> {
    let subtree = Span::Subtree(directory.clone());
    let mut found: BTreeMap<Octets, Child> = BTreeMap::new();
    for kv in keys.select(&subtree).filter(|kv| kv.key != *directory) {
        let skip = if directory.as_slice() == b"/" { 1 } else { directory.as_slice().len() + 1 };
        let rest = &kv.key.as_slice()[skip..];
        let end = rest.iter().position(|byte| *byte == b'/');
        let name = Octets::from(&rest[..end.unwrap_or(rest.len())]);
        let child = Child { name: name.clone(), is_key: false, is_directory: false };
        let child = found.entry(name).or_insert(child);
        child.is_key |= end.is_none();
        child.is_directory |= end.is_some();
    }
    found.into_values().collect()
}

#[cfg(test)]
mod tests;
