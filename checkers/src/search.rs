//! Linearizability without trusting any revision: a search for an order that explains all values and versions.
//!
//! The algorithm is Wing and Gong's with Lowe's cache. It applies operations one by one. An operation can be next if no
//! remaining operation completed before it started. A set of applied operations that led to the same keys before is not
//! searched again. Keys that no operation touches together are searched separately.
//!
//! Invariants:
//! - Keys that are not searched are counted in [`Searched::skipped`], never reported as correct.
//! - The search ignores `create_revision`, `mod_revision` and the revisions of responses.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use super::Violation;
use super::history::{
    Action, ActionResult, Change, History, Input, Kv, Moment, Octets, Operation, Outcome, Response, Span, Target,
};
use super::model::{Keys, Known};

pub(crate) const RULE: &str = "linearizability by search";

/// The search of a group of keys gives up after this many states.
const STATES_MAX: usize = 200_000;

/// A group of keys with more operations is not searched.
const OPERATIONS_MAX: usize = 1_000;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Searched {
    /// Groups of keys with a valid order.
    pub explained: usize,
    /// Groups that were too large, took too long, hold lock keys or unrecorded keys, or need revisions.
    pub skipped: usize,
}

pub(crate) fn check(history: &History) -> Result<Searched, Violation> {
    let mut searched = Searched::default();
    // The cluster itself puts contender keys, so no operation explains them.
    let contenders: BTreeSet<_> = history.holds.iter().map(|hold| hold.key.clone()).collect();
    for group in groups(history) {
        let is_searched = group.operations.len() <= OPERATIONS_MAX
            && group.keys.is_disjoint(&contenders)
            && !group.keys.iter().any(|key| history.is_unrecorded(key))
            && group.operations.iter().all(|operation| needs_no_revision(&operation.input));
        match is_searched.then(|| Search::new(&group).run()) {
            Some(Found::Explained) => searched.explained += 1,
            None | Some(Found::GaveUp) => searched.skipped += 1,
            Some(Found::Impossible(stuck)) => {
                let keys: BTreeSet<_> = group.start.iter().map(|kv| kv.key.clone()).chain(group.keys).collect();
                let text = format!("no order explains the operations on {keys:?}; the longest one stops at {stuck:?}");
                return Err(Violation::new(RULE, text));
            }
        }
    }
    Ok(searched)
}

/// Keys that operations touch together, and these operations.
struct Group<'a> {
    keys: BTreeSet<Octets>,
    start: Keys,
    operations: Vec<&'a Operation>,
}

fn groups(history: &History) -> Vec<Group<'_>> {
    let counts = |operation: &&Operation| match (&operation.outcome, &operation.input) {
        (Outcome::Refused(_), _) => false,
        (Outcome::Unknown(_), input) => !input.only_reads(),
        (Outcome::Done { .. }, Input::Txn(txn)) => !txn.serializable && txn.at == 0,
        (Outcome::Done { .. }, Input::Revoke { .. }) => true,
    };
    let operations: Vec<_> = history.operations.iter().filter(counts).collect();
    let start = history.start.iter().flat_map(|start| &start.keys);
    let named = operations.iter().flat_map(|operation| named(&operation.input));
    let all_keys: BTreeSet<_> = named.chain(start.clone().map(|kv| &kv.key)).collect();
    let index: BTreeMap<_, _> = all_keys.iter().enumerate().map(|(index, key)| (*key, index)).collect();
    // Union-find: each key points to another key of its group, or to itself.
    let mut roots: Vec<usize> = (0..all_keys.len()).collect();
    let touched: Vec<Vec<usize>> = operations.iter().map(|operation| touched(&operation.input, &index)).collect();
    for together in &touched {
        for key in together {
            let (a, b) = (root(&mut roots, together[0]), root(&mut roots, *key));
            roots[a] = b;
        }
    }
    let mut groups: BTreeMap<usize, Group<'_>> = BTreeMap::new();
    let empty = || Group { keys: BTreeSet::new(), start: Keys::default(), operations: Vec::new() };
    for (operation, together) in operations.iter().zip(&touched) {
        if let Some(first) = together.first() {
            groups.entry(root(&mut roots, *first)).or_insert_with(empty).operations.push(operation);
        }
    }
    for (key, number) in index {
        groups.entry(root(&mut roots, number)).or_insert_with(empty).keys.insert(key.clone());
    }
    for kv in start {
        if let Some(group) = groups.values_mut().find(|group| group.keys.contains(&kv.key)) {
            group.start.apply(&Change::Put(without_revisions(kv)));
        }
    }
    groups.into_values().filter(|group| !group.operations.is_empty()).collect()
}

fn root(roots: &mut [usize], mut of: usize) -> usize {
    while roots[of] != of {
        roots[of] = roots[roots[of]];
        of = roots[of];
    }
    of
}

/// Keys that the operation names.
fn named(input: &Input) -> Vec<&Octets> {
    let Input::Txn(txn) = input else { return Vec::new() };
    let compared = txn.compares.iter().map(|compare| &compare.key);
    let acted = txn.actions().filter_map(|action| match action {
        Action::Put { key, .. }
        | Action::Read { span: Span::Key(key), .. }
        | Action::Delete { span: Span::Key(key) } => Some(key),
        _ => None,
    });
    compared.chain(acted).collect()
}

/// Keys that the operation may touch. A revoke or a sequential put may touch any key.
fn touched(input: &Input, index: &BTreeMap<&Octets, usize>) -> Vec<usize> {
    let all = || index.values().copied().collect();
    let Input::Txn(txn) = input else { return all() };
    let mut found: Vec<usize> = named(input).into_iter().filter_map(|key| index.get(key).copied()).collect();
    for action in txn.actions() {
        match action {
            Action::PutSequential { .. } => return all(),
            Action::Put { .. } => {}
            Action::Read { span, .. } | Action::Delete { span } => {
                let inside = index.iter().filter(|(key, _)| !matches!(span, Span::Key(_)) && span.contains(key));
                found.extend(inside.map(|(_, index)| *index));
            }
        }
    }
    found
}

/// Whether values and versions are enough to judge the operation.
fn needs_no_revision(input: &Input) -> bool {
    let Input::Txn(txn) = input else { return false };
    let mut compares = txn.compares.iter().map(|compare| &compare.target);
    let has_lease_or_sequence = |action: &Action| match action {
        Action::PutSequential { .. } => true,
        Action::Put { lease, .. } => *lease != 0,
        Action::Read { .. } | Action::Delete { .. } => false,
    };
    compares.all(|target| matches!(target, Target::Exists(_) | Target::Value(_) | Target::Version(_)))
        && !txn.actions().any(has_lease_or_sequence)
}

enum Found {
    Explained,
    Impossible(Box<Operation>),
    GaveUp,
}

struct Search<'a> {
    operations: Vec<&'a Operation>,
    stack: Vec<Frame>,
    seen: HashSet<(Vec<u64>, Vec<Kv>)>,
    /// The most operations that were applied, and the operation that could not be next.
    furthest: (usize, usize),
}

/// The operations that were applied, and the keys after them.
struct Frame {
    /// One bit for each operation.
    applied: Vec<u64>,
    count: usize,
    keys: Keys,
    /// The next operation to try.
    next: usize,
}

impl<'a> Search<'a> {
    fn new(group: &Group<'a>) -> Self {
        let mut operations = group.operations.clone();
        operations.sort_by_key(|operation| operation.invoked);
        let applied = vec![0; operations.len().div_ceil(64)];
        let first = Frame { applied, count: 0, keys: group.start.clone(), next: 0 };
        Self { operations, stack: vec![first], seen: HashSet::new(), furthest: (0, 0) }
    }

    fn run(mut self) -> Found {
        while let Some(frame) = self.stack.last() {
            let Some((first_left, limit)) = self.limit(&frame.applied) else { return Found::Explained };
            if frame.count >= self.furthest.0 {
                self.furthest = (frame.count, first_left);
            }
            let step = self.step(frame, limit);
            let Some((index, next)) = step else {
                self.stack.pop();
                continue;
            };
            if let Some(frame) = self.stack.last_mut() {
                frame.next = index + 1;
            }
            let state = (next.applied.clone(), next.keys.iter().cloned().collect());
            if self.seen.insert(state) {
                self.stack.push(next);
            }
            if self.seen.len() > STATES_MAX {
                return Found::GaveUp;
            }
        }
        Found::Impossible(Box::new(self.operations[self.furthest.1].clone()))
    }

    /// The acknowledged operation that completed first among those left. Operations that started later must wait for
    /// it.
    fn limit(&self, applied: &[u64]) -> Option<(usize, Moment)> {
        let left = self.operations.iter().enumerate().filter(|(index, _)| !has(applied, *index));
        let done = left.filter(|(_, operation)| matches!(operation.outcome, Outcome::Done { .. }));
        done.map(|(index, operation)| (index, operation.completed)).min_by_key(|(_, completed)| *completed)
    }

    /// The next operation that fits, and the state after it.
    fn step(&self, frame: &Frame, limit: Moment) -> Option<(usize, Frame)> {
        let rest = self.operations.iter().enumerate().skip(frame.next);
        let mut started = rest.take_while(|(_, operation)| operation.invoked <= limit);
        started.find_map(|(index, operation)| {
            if has(&frame.applied, index) {
                return None;
            }
            let effect = frame.keys.evaluate(&operation.input, Known::default())?;
            let fits = match &operation.outcome {
                Outcome::Done { response, .. } => matches(response, &effect.response),
                Outcome::Unknown(_) => !effect.changes.is_empty(),
                Outcome::Refused(_) => false,
            };
            if !fits {
                return None;
            }
            let mut keys = frame.keys.clone();
            effect.changes.iter().for_each(|change| keys.apply(change));
            let mut applied = frame.applied.clone();
            applied[index / 64] |= 1 << (index % 64);
            Some((index, Frame { applied, count: frame.count + 1, keys, next: 0 }))
        })
    }
}

fn has(applied: &[u64], index: usize) -> bool {
    applied[index / 64] & (1 << (index % 64)) != 0
}

fn matches(response: &Response, expected: &Response) -> bool {
    use ActionResult::{Deleted, Put, Read};
    let same = |pair: (&ActionResult, &ActionResult)| match pair {
        (Read(kvs), Read(expected)) => kvs.iter().map(without_revisions).collect::<Vec<_>>() == *expected,
        (Deleted(count), Deleted(expected)) => count == expected,
        (Put { previous: None, .. }, Put { .. }) => true,
        (Put { previous: Some(kv), .. }, Put { previous: Some(expected), .. }) => {
            kv.as_ref().map(without_revisions) == *expected
        }
        _ => false,
    };
    response.succeeded == expected.succeeded
        && response.results.len() == expected.results.len()
        && response.results.iter().zip(&expected.results).all(same)
}

fn without_revisions(kv: &Kv) -> Kv {
    Kv { create_revision: 0, mod_revision: 0, ..kv.clone() }
}

#[cfg(test)]
mod tests;
