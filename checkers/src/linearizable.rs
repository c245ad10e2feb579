//! Linearizability of keys and transactions. The revisions in the responses give the order to check.
//!
//! The revisions put all writes into one order. Three things are left to check: the order explains every response, it
//! respects real time, and a client asked for every change. A write with an unknown outcome may have happened once at
//! any time after it started, or never.
//!
//! Invariants:
//! - Only provable errors are rejected. If a revision is incomplete, a response may show the keys with or without its
//!   unknown changes. A complete log leaves nothing open.
//! - Cost: linear in the operations, and for each unacknowledged revision one evaluation of every unknown write that
//!   may have made it.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};

use super::before::KnownBefore;
use super::history::{
    Action, ActionResult, Change, History, Input, Kv, Octets, Operation, Outcome, Response, Span, Txn,
};
use super::model::{Effect, Keys, Known};
use super::order::{self, AcknowledgedWrites, Entry, Order, Source};
use super::{Verdict, Violation};

pub(crate) const RULE: &str = "linearizability";

pub(crate) fn check(history: &History) -> Verdict {
    let order = Order::of(history)?;
    let writes = order::acknowledged_writes(history)?;
    let newest_before = newest_before(&history.operations, order.start.revision);
    real_time(&history.operations, &newest_before)?;
    let mut walk = Walk {
        history,
        order: &order,
        writes: &writes,
        unknown: UnknownWrites::of(&history.operations),
        newest_before,
        keys: Keys::of(&order.start.keys),
        absent_since: HashMap::new(),
        incomplete: 0,
        uncertain: BTreeSet::new(),
    };
    walk.go()
}

/// For each operation, the newest revision that any client had seen before it started.
fn newest_before(operations: &[Operation], start: i64) -> Vec<i64> {
    let seen = operations.iter().filter_map(|operation| Some((operation.completed, operation.outcome.done()?.0)));
    let mut seen = KnownBefore::of(seen);
    let mut by_start: Vec<usize> = (0..operations.len()).collect();
    by_start.sort_by_key(|index| operations[*index].invoked);
    let mut newest = vec![start; operations.len()];
    for index in by_start {
        newest[index] = seen.at(operations[index].invoked).unwrap_or(start).max(start);
    }
    newest
}

/// No response is older than the newest revision that a client had seen before the request.
fn real_time(operations: &[Operation], newest_before: &[i64]) -> Verdict {
    for (operation, newest) in operations.iter().zip(newest_before) {
        let Some((revision, response)) = operation.outcome.done() else { continue };
        let (least, reason) = match &operation.input {
            _ if response.changed() => (newest + 1, "a change must come after every revision that was seen before it"),
            Input::Txn(txn) if txn.serializable => (txn.min_revision, "the client asked for this revision"),
            Input::Txn(txn) => (txn.min_revision.max(*newest), "a client had seen this revision before"),
            Input::Revoke { .. } => (*newest, "a client had seen this revision before"),
        };
        if revision < least {
            let text = format!("a response has revision {revision}, not {least} or more ({reason}): {operation:?}");
            return Err(Violation::new(RULE, text));
        }
    }
    Ok(())
}

/// Replays the keys, revision by revision.
struct Walk<'a> {
    history: &'a History,
    order: &'a Order,
    writes: &'a AcknowledgedWrites,
    unknown: UnknownWrites,
    newest_before: Vec<i64>,
    keys: Keys,
    /// Keys that existed earlier and are absent now, with the revision since which they are.
    absent_since: HashMap<Octets, i64>,
    /// The last incomplete revision; 0: none yet.
    incomplete: i64,
    /// Keys that were put after an incomplete revision, which may have created or deleted them. Their create revision
    /// and version are not known.
    uncertain: BTreeSet<Octets>,
}

impl Walk<'_> {
    fn go(&mut self) -> Verdict {
        let mut reads: BTreeMap<i64, Vec<usize>> = BTreeMap::new();
        for (index, operation) in self.history.operations.iter().enumerate() {
            if let Some((revision, response)) = operation.outcome.done()
                && !response.changed()
            {
                let at = match &operation.input {
                    Input::Txn(txn) if txn.at > 0 => txn.at,
                    _ => revision,
                };
                reads.entry(at).or_default().push(index);
            }
        }
        let mut unacknowledged = Vec::new();
        let revisions: BTreeSet<_> = self.order.entries.keys().chain(reads.keys()).copied().collect();
        let mut before = self.order.start.revision;
        for revision in revisions {
            if let Some(entry) = self.order.entries.get(&revision) {
                self.incomplete = if revision > before + 1 { revision - 1 } else { self.incomplete };
                unacknowledged.extend(self.change(revision, entry)?);
                before = revision;
            } else if revision > before {
                self.incomplete = revision;
            }
            for index in reads.get(&revision).into_iter().flatten() {
                if revision >= self.order.start.revision {
                    self.read(&self.history.operations[*index], revision)?;
                }
            }
        }
        assign(&unacknowledged)
    }

    /// Checks which operation made this revision, and applies it.
    fn change(&mut self, revision: i64, entry: &Entry) -> Result<Option<Unacknowledged>, Violation> {
        let mut unacknowledged = None;
        if let Some(index) = self.writes.get(&revision) {
            self.acknowledged(&self.history.operations[*index], revision, entry)?;
        } else if !self.is_end_of_leases(entry)
            && !entry.changes.iter().all(|change| self.history.is_unrecorded(change.key()))
        {
            unacknowledged = Some(Unacknowledged { revision, candidates: self.candidates(revision, entry) });
        }
        for change in &entry.changes {
            let is_evaluated = entry.source == Source::Operation && matches!(change, Change::Put(_));
            if !is_evaluated {
                self.uncertain.remove(change.key());
            } else if self.incomplete != 0 {
                self.uncertain.insert(change.key().clone());
            }
            self.keys.apply(change);
            if matches!(change, Change::Delete { .. }) {
                self.absent_since.insert(change.key().clone(), revision);
            }
        }
        if entry.source == Source::Partial {
            self.incomplete = revision;
        }
        Ok(unacknowledged)
    }

    /// The write that was acknowledged with this revision must have made its changes.
    fn acknowledged(&self, operation: &Operation, revision: i64, entry: &Entry) -> Verdict {
        let Some((_, response)) = operation.outcome.done() else { return Ok(()) };
        let Some(effect) = self.expected(operation, response, revision) else {
            return Err(Violation::new(RULE, format!("the directory cannot have handed out this name: {operation:?}")));
        };
        self.matches(operation, response, &effect.response, revision)?;
        let same = match entry.source {
            Source::Partial => true,
            Source::Operation => !effect.changes.is_empty(),
            Source::Log => same_changes(&effect.changes, &entry.changes),
        };
        if same || (entry.source != Source::Log && self.is_unsure_of_effect(&operation.input)) {
            return Ok(());
        }
        let text = format!("revision {revision} is {:?}, but it was acknowledged to {operation:?}", entry.changes);
        Err(Violation::new(RULE, text))
    }

    /// An operation without a change must have returned the keys as they were at its revision.
    fn read(&mut self, operation: &Operation, revision: i64) -> Verdict {
        let Some((_, response)) = operation.outcome.done() else { return Ok(()) };
        let Some(effect) = self.expected(operation, response, revision) else { return Ok(()) };
        self.matches(operation, response, &effect.response, revision)?;
        self.learn_absent_keys(operation, response, revision);
        Ok(())
    }

    fn expected(&self, operation: &Operation, response: &Response, revision: i64) -> Option<Effect> {
        let is_unsure = matches!(&operation.input, Input::Txn(txn) if self.is_unsure_of_compares(txn));
        let succeeded = is_unsure.then_some(response.succeeded);
        self.keys.evaluate(&operation.input, Known { revision, succeeded, names: &response.written() })
    }

    /// The response is the expected one, except for unknown changes.
    fn matches(&self, operation: &Operation, response: &Response, expected: &Response, revision: i64) -> Verdict {
        let same_shape = response.succeeded == expected.succeeded && response.results.len() == expected.results.len();
        let mut pairs = response.results.iter().zip(&expected.results);
        if same_shape && pairs.all(|(result, expected)| self.result_matches(result, expected, &operation.input)) {
            return Ok(());
        }
        let text = format!("at revision {revision} the response should be {expected:?}: {operation:?}");
        Err(Violation::new(RULE, text))
    }

    fn result_matches(&self, result: &ActionResult, expected: &ActionResult, input: &Input) -> bool {
        use ActionResult::{Deleted, Put, Read};
        match (result, expected) {
            (Put { key, previous: None }, Put { key: expected, .. }) => key == expected,
            (Put { key, previous: Some(previous) }, Put { key: same, previous: Some(expected) }) => {
                key == same && self.may_be(key, previous.as_ref(), expected.as_ref())
            }
            (Deleted(count), Deleted(expected)) => count == expected || self.is_unsure_of_effect(input),
            (Read(kvs), Read(expected)) => kvs == expected || self.may_be_all(kvs, expected, input),
            _ => false,
        }
    }

    fn may_be_all(&self, kvs: &[Kv], expected: &[Kv], input: &Input) -> bool {
        if self.incomplete == 0 {
            return false;
        }
        let in_order = kvs.windows(2).all(|pair| pair[0].key < pair[1].key);
        let is_limited = |action: &Action| matches!(action, Action::Read { limit: Some(_), .. });
        let limited = matches!(input, Input::Txn(txn) if txn.actions().any(is_limited));
        let kvs: BTreeMap<_, _> = kvs.iter().map(|kv| (&kv.key, kv)).collect();
        let expected: BTreeMap<_, _> = expected.iter().map(|kv| (&kv.key, kv)).collect();
        let mut all = kvs.keys().chain(expected.keys());
        in_order && (limited || all.all(|key| self.may_be(key, kvs.get(key).copied(), expected.get(key).copied())))
    }

    /// Whether the key can have this state, given the expected one and the changes that are unknown.
    fn may_be(&self, key: &Octets, found: Option<&Kv>, expected: Option<&Kv>) -> bool {
        if found == expected {
            return true;
        }
        if let (Some(found), Some(expected)) = (found, expected)
            && (self.uncertain.contains(key) || self.is_put_after_unknown(key, expected))
            && found.mod_revision == expected.mod_revision
        {
            return found.value == expected.value && found.lease == expected.lease;
        }
        let since = expected.map_or_else(|| self.absent_since(key), |kv| kv.mod_revision);
        // The order has every put that any response shows. So an unknown change can only have deleted the key, or have
        // put what this response shows.
        self.incomplete > since && found.is_none_or(|kv| kv.mod_revision > since)
    }

    /// The operation itself puts the key, whose state before is unknown. So its create revision and version are, too.
    fn is_put_after_unknown(&self, key: &Octets, expected: &Kv) -> bool {
        let is_older = self.keys.get(key).is_some_and(|kv| kv.mod_revision == expected.mod_revision);
        !is_older && self.is_unsure_of(key)
    }

    fn absent_since(&self, key: &Octets) -> i64 {
        self.absent_since.get(key).copied().unwrap_or(self.order.start.revision)
    }

    /// An unknown change may have changed this key.
    fn is_unsure_of(&self, key: &Octets) -> bool {
        let since = self.keys.get(key).map_or_else(|| self.absent_since(key), |kv| kv.mod_revision);
        self.incomplete > since
    }

    fn is_unsure_of_compares(&self, txn: &Txn) -> bool {
        txn.compares.iter().any(|compare| self.is_unsure_of(&compare.key) || self.uncertain.contains(&compare.key))
    }

    /// An unknown change may have changed which list of actions ran, or which keys it deleted.
    fn is_unsure_of_effect(&self, input: &Input) -> bool {
        let Input::Txn(txn) = input else { return self.incomplete != 0 };
        self.is_unsure_of_compares(txn)
            || txn.actions().any(|action| match action {
                Action::Delete { span: Span::Key(key) } => self.is_unsure_of(key),
                Action::Delete { .. } => self.incomplete != 0,
                _ => false,
            })
    }

    /// A key that a read did not find is absent until the next write.
    fn learn_absent_keys(&mut self, operation: &Operation, response: &Response, revision: i64) {
        let Input::Txn(txn) = &operation.input else { return };
        if self.incomplete == 0 {
            return;
        }
        for (action, result) in txn.branch(response.succeeded).iter().zip(&response.results) {
            let (Action::Read { span, limit: None }, ActionResult::Read(kvs)) = (action, result) else { continue };
            let found: BTreeSet<_> = kvs.iter().map(|kv| &kv.key).collect();
            let absent = self.keys.select(span).filter(|kv| !found.contains(&kv.key));
            let absent: Vec<_> = absent.map(|kv| kv.key.clone()).collect();
            for key in absent {
                self.keys.apply(&Change::Delete { key: key.clone(), revision });
                self.absent_since.insert(key, revision);
            }
        }
    }

    /// The revision only deletes all keys of some leases.
    fn is_end_of_leases(&self, entry: &Entry) -> bool {
        let mut leases = BTreeSet::new();
        for change in &entry.changes {
            let lease = self.keys.get(change.key()).map_or(0, |kv| kv.lease);
            if lease == 0 || matches!(change, Change::Put(_)) {
                return false;
            }
            leases.insert(lease);
        }
        let owned: usize = leases.iter().map(|lease| self.keys.of_lease(*lease).count()).sum();
        owned == entry.changes.len() || self.incomplete != 0
    }

    /// Writes with an unknown outcome that may have made this revision.
    fn candidates(&self, revision: i64, entry: &Entry) -> Vec<usize> {
        let puts = entry.changes.iter().filter(|change| matches!(change, Change::Put(_)));
        let names: Vec<_> = puts.map(|change| change.key().clone()).collect();
        let fits = self.unknown.touching(entry).filter(|index| {
            self.newest_before[*index] < revision
                && self.explains(&self.history.operations[*index], revision, entry, &names)
        });
        fits.collect()
    }

    fn explains(&self, operation: &Operation, revision: i64, entry: &Entry, names: &[Octets]) -> bool {
        if entry.source == Source::Partial {
            // Neither the other changes nor the keys before them are known, so only the requested puts can be compared.
            return entry.changes.iter().all(|change| asks_for(&operation.input, change));
        }
        let outcomes: &[Option<bool>] = match &operation.input {
            Input::Txn(txn) if self.is_unsure_of_compares(txn) => &[Some(true), Some(false)],
            _ => &[None],
        };
        outcomes.iter().any(|succeeded| {
            let known = Known { revision, succeeded: *succeeded, names };
            let Some(effect) = self.keys.evaluate(&operation.input, known) else { return false };
            same_changes(&effect.changes, &entry.changes) || self.is_unsure_of_effect(&operation.input)
        })
    }
}

/// Whether these are the same changes, in any order.
fn same_changes(a: &[Change], b: &[Change]) -> bool {
    let by_key = |changes: &[Change]| changes.iter().map(|change| (change.key().clone(), change.clone())).collect();
    let (a, b): (BTreeMap<_, _>, BTreeMap<_, _>) = (by_key(a), by_key(b));
    a == b
}

/// Whether an action of the operation makes this change.
fn asks_for(input: &Input, change: &Change) -> bool {
    let (Input::Txn(txn), Change::Put(kv)) = (input, change) else { return false };
    txn.actions().any(|action| match action {
        Action::Put { key, value, lease } => (key, value, *lease) == (&kv.key, &kv.value, kv.lease),
        Action::PutSequential { directory, value, lease } => {
            kv.key.sequence_in(directory).is_some() && (value, *lease) == (&kv.value, kv.lease)
        }
        Action::Read { .. } | Action::Delete { .. } => false,
    })
}

/// Writes with an unknown outcome, by the keys that they name.
struct UnknownWrites {
    by_key: HashMap<Octets, Vec<usize>>,
    /// Writes that may change keys that they do not name.
    of_any_key: Vec<usize>,
}

impl UnknownWrites {
    fn of(operations: &[Operation]) -> Self {
        let mut unknown = Self { by_key: HashMap::new(), of_any_key: Vec::new() };
        for (index, operation) in operations.iter().enumerate() {
            if !matches!(operation.outcome, Outcome::Unknown(_)) || operation.input.only_reads() {
                continue;
            }
            match written_keys(&operation.input) {
                None => unknown.of_any_key.push(index),
                Some(keys) => {
                    for key in keys {
                        unknown.by_key.entry(key.clone()).or_default().push(index);
                    }
                }
            }
        }
        unknown
    }

    /// Writes that may have made this revision, judged by the keys alone.
    fn touching(&self, entry: &Entry) -> impl Iterator<Item = usize> {
        let named = entry.changes.first().and_then(|change| self.by_key.get(change.key()));
        named.into_iter().flatten().chain(&self.of_any_key).copied()
    }
}

/// Keys that the operation may change; `None`: also keys that it does not name.
fn written_keys(input: &Input) -> Option<BTreeSet<&Octets>> {
    let Input::Txn(txn) = input else { return None };
    let mut keys = BTreeSet::new();
    for action in txn.actions() {
        match action {
            Action::Put { key, .. } | Action::Delete { span: Span::Key(key) } => drop(keys.insert(key)),
            Action::Read { .. } => {}
            Action::PutSequential { .. } | Action::Delete { .. } => return None,
        }
    }
    Some(keys)
}

/// A revision that was acknowledged to no client.
struct Unacknowledged {
    revision: i64,
    /// Unknown writes that may have made it.
    candidates: Vec<usize>,
}

/// Assigns a different unknown write to each unacknowledged revision, or fails.
fn assign(revisions: &[Unacknowledged]) -> Verdict {
    let lists: Vec<_> = revisions.iter().map(|revision| revision.candidates.clone()).collect();
    let Some(index) = first_unassigned(&lists) else { return Ok(()) };
    let Unacknowledged { revision, candidates } = &revisions[index];
    let text = format!(
        "revision {revision} was acknowledged to no operation, and every operation with an unknown outcome that could \
         have made it made another revision: {candidates:?}"
    );
    Err(Violation::new(RULE, text))
}

/// Gives each list a different one of its candidates. Returns the first list for which none is left.
pub(crate) fn first_unassigned(lists: &[Vec<usize>]) -> Option<usize> {
    let mut taken = HashMap::new();
    (0..lists.len()).find(|index| !assign_one(lists, *index, &mut taken))
}

/// Finds a candidate for one list. A candidate that is taken becomes free if its list finds another one.
fn assign_one(lists: &[Vec<usize>], wanted: usize, taken: &mut HashMap<usize, usize>) -> bool {
    // A breadth-first search that notes the way back, so that long chains of exchanges need no deep stack.
    let mut from: HashMap<usize, usize> = HashMap::new();
    let mut queue = VecDeque::from([wanted]);
    while let Some(at) = queue.pop_front() {
        for candidate in &lists[at] {
            if from.contains_key(candidate) {
                continue;
            }
            from.insert(*candidate, at);
            if let Some(owner) = taken.get(candidate) {
                queue.push_back(*owner);
                continue;
            }
            let mut free = *candidate;
            loop {
                let owner = from[&free];
                let before = taken.iter().find(|(_, of)| **of == owner).map(|(candidate, _)| *candidate);
                taken.insert(free, owner);
                match before {
                    Some(before) if owner != wanted => {
                        taken.remove(&before);
                        free = before;
                    }
                    _ => return true,
                }
            }
        }
    }
    false
}

#[cfg(test)]
mod tests;
