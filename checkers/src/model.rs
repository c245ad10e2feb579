//! The reference model: a map of keys, and what a transaction does to it.
//!
//! Invariants:
//! - The model follows the documented guarantees, not the server's code, and is simple enough to verify by reading.
//! - Evaluating changes nothing. Only [`Keys::apply`] changes the keys.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use super::history::{Action, ActionResult, Change, Compare, Input, Kv, Octets, Relation, Response, Span, Target, Txn};

/// All keys at one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Keys {
    kvs: BTreeMap<Octets, Kv>,
    by_lease: BTreeMap<i64, BTreeSet<Octets>>,
}

/// What an operation returns and changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Effect {
    /// Puts always return the previous key here.
    pub response: Response,
    /// In the order of the actions. A key occurs at most once.
    pub changes: Vec<Change>,
}

/// What the checker knows about an operation besides its input.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Known<'a> {
    /// The revision of the changes, if there are any.
    pub revision: i64,
    /// Whether the conditions held. `None`: the model decides.
    pub succeeded: Option<bool>,
    /// Names that sequential puts may have got.
    pub names: &'a [Octets],
}

impl Keys {
    pub fn of(kvs: &[Kv]) -> Self {
        let mut keys = Self::default();
        for kv in kvs {
            keys.apply(&Change::Put(kv.clone()));
        }
        keys
    }

    pub fn get(&self, key: &Octets) -> Option<&Kv> {
        self.kvs.get(key)
    }

    /// All keys, in order.
    pub fn iter(&self) -> impl Iterator<Item = &Kv> {
        self.kvs.values()
    }

    /// The keys of a span, in order.
    pub fn select(&self, span: &Span) -> impl Iterator<Item = &Kv> {
        let (one, all) = match span {
            Span::Key(key) => (self.get(key), None),
            _ => (None, Some(self.iter().filter(move |kv| span.contains(&kv.key)))),
        };
        one.into_iter().chain(all.into_iter().flatten())
    }

    pub fn of_lease(&self, lease: i64) -> impl Iterator<Item = &Octets> {
        self.by_lease.get(&lease).into_iter().flatten()
    }

    pub fn apply(&mut self, change: &Change) {
        let before = match change {
            Change::Put(kv) => self.kvs.insert(kv.key.clone(), kv.clone()),
            Change::Delete { key, .. } => self.kvs.remove(key),
        };
        if let Some(before) = before.filter(|kv| kv.lease != 0)
            && let Some(keys) = self.by_lease.get_mut(&before.lease)
        {
            keys.remove(&before.key);
        }
        if let Change::Put(kv) = change
            && kv.lease != 0
        {
            self.by_lease.entry(kv.lease).or_default().insert(kv.key.clone());
        }
    }

    /// What the operation would do now. `None`: a sequential put has no possible name.
    pub fn evaluate(&self, input: &Input, known: Known<'_>) -> Option<Effect> {
        let mut draft = Draft { base: self, changed: BTreeMap::new(), changes: Vec::new(), known };
        let response = match input {
            Input::Txn(txn) => draft.txn(txn)?,
            Input::Revoke { lease } => {
                let keys: Vec<_> = self.of_lease(*lease).cloned().collect();
                let deleted = keys.len() as u64;
                for key in keys {
                    draft.delete(key);
                }
                Response::of(vec![ActionResult::Deleted(deleted)])
            }
        };
        Some(Effect { response, changes: draft.changes })
    }
}

/// A transaction in progress. Each action sees the changes of the actions before it.
struct Draft<'a> {
    base: &'a Keys,
    changed: BTreeMap<Octets, Option<Kv>>,
    changes: Vec<Change>,
    known: Known<'a>,
}

impl Draft<'_> {
    fn txn(&mut self, txn: &Txn) -> Option<Response> {
        let hold = || txn.compares.iter().all(|compare| compare_holds(compare, self.base.get(&compare.key)));
        let succeeded = self.known.succeeded.unwrap_or_else(hold);
        let results = txn.branch(succeeded).iter().map(|action| self.run(action)).collect::<Option<_>>()?;
        Some(Response { succeeded, results })
    }

    fn run(&mut self, action: &Action) -> Option<ActionResult> {
        Some(match action {
            Action::Read { span, limit } => {
                let mut kvs = self.select(span);
                kvs.truncate(limit.unwrap_or(usize::MAX));
                ActionResult::Read(kvs)
            }
            Action::Put { key, value, lease } => self.put(key.clone(), value.clone(), *lease),
            Action::PutSequential { directory, value, lease } => {
                let is_free = |name: &&Octets| name.sequence_in(directory).is_some() && self.get(name).is_none();
                let name = self.known.names.iter().find(is_free)?.clone();
                self.put(name, value.clone(), *lease)
            }
            Action::Delete { span } => {
                let kvs = self.select(span);
                let deleted = kvs.len() as u64;
                for kv in kvs {
                    self.delete(kv.key);
                }
                ActionResult::Deleted(deleted)
            }
        })
    }

    fn put(&mut self, key: Octets, value: Octets, lease: i64) -> ActionResult {
        let previous = self.get(&key).cloned();
        let revision = self.known.revision;
        let create_revision = previous.as_ref().map_or(revision, |kv| kv.create_revision);
        let version = previous.as_ref().map_or(0, |kv| kv.version) + 1;
        let kv = Kv { key: key.clone(), value, create_revision, mod_revision: revision, version, lease };
        self.changes.push(Change::Put(kv.clone()));
        self.changed.insert(key.clone(), Some(kv));
        ActionResult::Put { key, previous: Some(previous) }
    }

    fn delete(&mut self, key: Octets) {
        self.changes.push(Change::Delete { key: key.clone(), revision: self.known.revision });
        self.changed.insert(key, None);
    }

    fn get(&self, key: &Octets) -> Option<&Kv> {
        self.changed.get(key).map_or_else(|| self.base.get(key), Option::as_ref)
    }

    fn select(&self, span: &Span) -> Vec<Kv> {
        if self.changed.is_empty() {
            return self.base.select(span).cloned().collect();
        }
        let base = self.base.select(span).filter(|kv| !self.changed.contains_key(&kv.key));
        let own = self.changed.values().flatten().filter(|kv| span.contains(&kv.key));
        let all: BTreeMap<_, _> = base.chain(own).map(|kv| (&kv.key, kv)).collect();
        all.into_values().cloned().collect()
    }
}

fn compare_holds(compare: &Compare, kv: Option<&Kv>) -> bool {
    let number = |of: fn(&Kv) -> i64, target: &i64| Some(kv.map_or(0, of).cmp(target));
    let ordering = match &compare.target {
        Target::Exists(target) => Some(kv.is_some().cmp(target)),
        Target::Value(target) => kv.map(|kv| kv.value.cmp(target)),
        Target::Version(target) => number(|kv| kv.version, target),
        Target::CreateRevision(target) => number(|kv| kv.create_revision, target),
        Target::ModRevision(target) => number(|kv| kv.mod_revision, target),
        Target::Lease(target) => number(|kv| kv.lease, target),
    };
    ordering.is_some_and(|ordering| match compare.relation {
        Relation::Equal => ordering == Ordering::Equal,
        Relation::NotEqual => ordering != Ordering::Equal,
        Relation::Greater => ordering == Ordering::Greater,
        Relation::Less => ordering == Ordering::Less,
    })
}

#[cfg(test)]
mod tests;
