//! The order of all changes, reconstructed from everything that shows them.
//!
//! A revision is complete if it is in the log that was read after the run, or if an acknowledged write made it. Reads
//! and watches may show some keys of other revisions. The rest is unknown.
//!
//! Invariants:
//! - If two sources contradict each other on a key of a revision, the result is a violation, not an order.
//! - Each revision of the log must have a change, because revisions count changes.

use std::collections::{BTreeMap, BTreeSet};

use super::Violation;
use super::history::{Change, History, Kv, Octets, Operation, Snapshot, WatchMessage};
use super::model::{Keys, Known};

pub(crate) const RULE: &str = "all changes have one order";

/// Changes by revision.
#[derive(Debug, Clone, Default)]
pub(crate) struct Order {
    pub start: Snapshot,
    pub entries: BTreeMap<i64, Entry>,
    /// The newest revision that any source mentions.
    last: i64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Entry {
    pub changes: Vec<Change>,
    pub source: Source,
}

/// How the changes of a revision are known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    /// The log has them. They are complete.
    Log,
    /// The model evaluated the write that was acknowledged with this revision. The changes are complete, and as exact
    /// as the keys before them are known.
    Operation,
    /// Reads and watches showed some puts of this revision.
    Partial,
}

impl Order {
    pub fn of(history: &History) -> Result<Self, Violation> {
        let start = history.start.clone().unwrap_or(Snapshot { revision: 1, keys: Vec::new() });
        let mut order = Self { last: start.revision, start, entries: BTreeMap::new() };
        order.take_log(history)?;
        let writes = acknowledged_writes(history)?;
        let shown = order.shown(history, &writes)?;
        order.replay(history, &writes, shown);
        Ok(order)
    }

    /// Every revision after the start is complete.
    pub fn is_complete(&self) -> bool {
        self.first_incomplete().is_none()
    }

    /// The first revision after the start that is not complete.
    pub fn first_incomplete(&self) -> Option<i64> {
        let mut expected = self.start.revision + 1;
        for (revision, entry) in self.entries.range(expected..) {
            if *revision != expected || entry.source == Source::Partial {
                return Some(expected);
            }
            expected += 1;
        }
        (expected <= self.last).then_some(expected)
    }

    fn take_log(&mut self, history: &History) -> Result<(), Violation> {
        let Some(log) = &history.log else { return Ok(()) };
        let mut before = log.from - 1;
        for change in &log.changes {
            let revision = change.revision();
            if revision < before || revision < log.from || revision > log.to {
                let text = format!("the log of {} to {} has {change:?} after revision {before}", log.from, log.to);
                return Err(Violation::new(RULE, text));
            }
            if revision > before + 1 {
                return Err(Violation::new(RULE, format!("the log has no change of revision {}", before + 1)));
            }
            before = revision;
            let entry = self.entries.entry(revision);
            let entry = entry.or_insert_with(|| Entry { changes: Vec::new(), source: Source::Log });
            if entry.changes.iter().any(|other| other.key() == change.key()) {
                return Err(Violation::new(RULE, format!("the log has two changes of one key: {change:?}")));
            }
            entry.changes.push(change.clone());
        }
        if before < log.to && log.from <= log.to {
            return Err(Violation::new(RULE, format!("the log goes to {} but ends with {before}", log.to)));
        }
        self.entries.retain(|revision, _| *revision > self.start.revision);
        self.last = self.last.max(log.to);
        Ok(())
    }

    /// Puts that reads and watches showed, in revisions that no other source has.
    fn shown(&self, history: &History, writes: &AcknowledgedWrites) -> Result<ShownPuts, Violation> {
        let mut shown = ShownPuts::new();
        let mut add = |kv: &Kv| {
            let revision = kv.mod_revision;
            let is_known = self.entries.contains_key(&revision) || writes.contains_key(&revision);
            if revision <= self.start.revision || is_known {
                return Ok(());
            }
            let known = shown.entry(revision).or_default().entry(kv.key.clone()).or_insert_with(|| kv.clone());
            if known == kv {
                return Ok(());
            }
            Err(Violation::new(RULE, format!("one key at one revision was shown as {known:?} and as {kv:?}")))
        };
        let responses = history.operations.iter().filter_map(|operation| operation.outcome.done());
        responses.flat_map(|(_, response)| response.kvs()).try_for_each(&mut add)?;
        for message in history.watches.iter().flat_map(|watch| &watch.messages) {
            let WatchMessage::Events { events, .. } = message else { continue };
            for event in events {
                if let Change::Put(kv) = &event.change {
                    add(kv)?;
                }
                event.previous.iter().try_for_each(&mut add)?;
            }
        }
        history.end.iter().flat_map(|end| &end.keys).try_for_each(&mut add)?;
        Ok(shown)
    }

    /// Replays all known revisions and adds the changes of acknowledged writes.
    fn replay(&mut self, history: &History, writes: &AcknowledgedWrites, mut shown: ShownPuts) {
        let mut keys = Keys::of(&self.start.keys);
        let known = self.entries.keys().chain(writes.keys()).chain(shown.keys());
        let revisions: BTreeSet<i64> = known.copied().filter(|revision| *revision > self.start.revision).collect();
        for revision in revisions {
            let entry = self.entries.entry(revision).or_insert_with(|| {
                let write = writes.get(&revision);
                if let Some(changes) = write.and_then(|index| changes_of(&keys, &history.operations[*index], revision))
                {
                    return Entry { changes, source: Source::Operation };
                }
                let kvs = shown.remove(&revision).unwrap_or_default();
                Entry { changes: kvs.into_values().map(Change::Put).collect(), source: Source::Partial }
            });
            entry.changes.iter().for_each(|change| keys.apply(change));
            self.last = self.last.max(revision);
        }
        let responses = history.operations.iter().filter_map(|operation| operation.outcome.done());
        self.last = self.last.max(responses.map(|(revision, _)| revision).max().unwrap_or_default());
    }
}

/// For each revision, the write that was acknowledged with it, as an index into the operations.
pub(crate) type AcknowledgedWrites = BTreeMap<i64, usize>;

/// By revision and key.
type ShownPuts = BTreeMap<i64, BTreeMap<Octets, Kv>>;

/// Only attempts of one request may share a revision.
pub(crate) fn acknowledged_writes(history: &History) -> Result<AcknowledgedWrites, Violation> {
    let mut writes = AcknowledgedWrites::new();
    for (index, operation) in history.operations.iter().enumerate() {
        let Some((revision, response)) = operation.outcome.done() else { continue };
        if !response.changed() {
            continue;
        }
        let first = *writes.entry(revision).or_insert(index);
        let other = &history.operations[first];
        if first != index && (operation.request.is_none() || operation.request != other.request) {
            let text = format!("two writes were acknowledged with one revision: {other:?} and {operation:?}");
            return Err(Violation::new(RULE, text));
        }
    }
    Ok(writes)
}

/// The changes of an acknowledged write; `None` if the keys before it are not known well enough.
fn changes_of(keys: &Keys, operation: &Operation, revision: i64) -> Option<Vec<Change>> {
    let (_, response) = operation.outcome.done()?;
    let known = Known { revision, succeeded: Some(response.succeeded), names: &response.written() };
    keys.evaluate(&operation.input, known).map(|effect| effect.changes).filter(|changes| !changes.is_empty())
}

#[cfg(test)]
mod tests;
