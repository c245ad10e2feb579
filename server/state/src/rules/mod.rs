//! Rules for subtrees, and the rollouts that run in them. Apply has all of them in memory, and decides them for every API.
//!
//! | file | content |
//! |---|---|
//! | `change.rs` | the commands that set, count and delete rules |
//! | `events.rs` | the last ends of rollouts and changes of rules |
//! | `judge.rs` | counts the changes of each command, and refuses it if it breaks a rule |
//! | `limits.rs` | the limits of a rule, its usage, and its refusals |
//! | `kept.rs` | the history that a rule keeps, and the reads of it |
//! | `rollout.rs` | a change that waits beside its subtree |
//!
//! Invariants:
//! - Without rules and rollouts, a command reads and writes nothing for them.
//! - The path `/` covers all keys that begin with `/`. Any other path covers itself, and the keys that begin with it and `/`.
//! - Apply never evaluates a schema, so two versions of a validator cannot make members differ.

mod change;
mod events;
mod judge;
pub(crate) mod kept;
mod limits;
mod rollout;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_proto::{Key, Path, Revision};

pub use change::RuleChange;
pub use events::{EventCounts, RolloutEnd, RuleEvent, RuleEventKind};
pub(crate) use judge::Pass;
pub use limits::{Breach, Budget, Cause, Limits, LimitsChange, Spent, Usage};
pub(crate) use rollout::advice;
pub use rollout::{OFFERED_BYTES_MAX, Offer, Rollout};

use crate::codec::keys::{self, table};
use crate::codec::records;
use crate::command::Span;
use crate::draft::Draft;
use crate::history;
use crate::outcome::Fault;
use crate::store::{Read, visit_prefix};
use crate::view::View;

pub const RULES_MAX: usize = 1_000;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Rule {
    pub limits: Limits,
    /// The [`Rules::revision`] that has set the schema.
    pub schema_revision: u64,
}

/// All rules and rollouts, by their paths.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Rules {
    /// The number of their changes.
    pub revision: u64,
    pub rules: BTreeMap<Bytes, Arc<Rule>>,
    pub rollouts: BTreeMap<Bytes, Arc<Rollout>>,
}

/// What the receiving member has found when it checked a command against the schemas.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SchemaVerdict {
    /// It knew the schemas up to this [`Rules::revision`].
    pub rules_revision: u64,
    /// It has read the source of a copy at this revision.
    pub read_at: Revision,
    /// The paths of the violated rules, each with its first violation.
    pub faults: Vec<(Bytes, String)>,
}

impl Rules {
    pub(crate) fn open<R: Read>(read: &R) -> Result<Self, Fault> {
        let Some(revision) = read.get(keys::RULES_REVISION)? else { return Ok(Self::default()) };
        let mut all = Self { revision: records::read_number(&revision)?, ..Self::default() };
        visit_prefix(read, &[table::RULE], &[table::RULE], |key, value| {
            all.rules.insert(Bytes::copy_from_slice(&key[1..]), Arc::new(Rule::decode(value)?));
            Ok(true)
        })?;
        visit_prefix(read, &[table::ROLLOUT], &[table::ROLLOUT], |key, value| {
            all.rollouts.insert(Bytes::copy_from_slice(&key[1..]), Arc::new(Rollout::decode(value)?));
            Ok(true)
        })?;
        Ok(all)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rules.is_empty() && self.rollouts.is_empty()
    }
}

impl<R: Read> View<R> {
    /// Reads all rules and rollouts from the store.
    pub fn rules(&self) -> Result<Rules, Fault> {
        Rules::open(&self.read)
    }

    pub fn rule(&self, path: &[u8]) -> Result<Option<(Limits, Usage)>, Fault> {
        let Some(stored) = self.read.get(&keys::rule(path))? else { return Ok(None) };
        let Rule { limits, .. } = Rule::decode(&stored)?;
        let usage = self.usage(path, &limits)?;
        Ok(Some((limits, usage)))
    }

    /// The usage of a rule now. Its budgets have refilled up to the time of this view.
    pub fn usage(&self, path: &[u8], limits: &Limits) -> Result<Usage, Fault> {
        Ok(usage(&self.read, path)?.refilled(limits, self.head.stamp_ms))
    }
}

fn usage<R: Read>(read: &R, path: &[u8]) -> Result<Usage, Fault> {
    Ok(read.get(&keys::usage(path))?.map(|bytes| Usage::decode(&bytes)).transpose()?.unwrap_or_default())
}

impl<S: Read> Draft<'_, S> {
    /// Writes or deletes a record of this module, and adds it to the digest.
    fn set_record(&mut self, key: Vec<u8>, value: Option<Vec<u8>>) {
        let value = value.map(Bytes::from);
        self.node_writes.push((key.clone(), value.clone().unwrap_or_default()));
        match value {
            Some(value) => self.store.put(key, value),
            None => self.store.delete(key),
        }
    }

    /// Begins a change of the rules in memory. Nothing may be rejected afterwards.
    fn next_rules(&mut self) -> &mut Rules {
        let revision = self.rules.revision + 1;
        self.set_record(keys::RULES_REVISION.to_vec(), Some(records::number(revision)));
        let rules = Arc::make_mut(&mut self.rules);
        rules.revision = revision;
        rules
    }
}

/// The paths that cover a key, the widest first.
pub fn paths_above(key: &[u8]) -> impl Iterator<Item = &[u8]> {
    let ends = (2..=key.len()).filter(|end| key.get(*end).is_none_or(|byte| *byte == b'/'));
    let all = key.starts_with(b"/").then(|| std::iter::once(1).chain(ends));
    all.into_iter().flatten().map(|end| &key[..end])
}

pub fn covers(path: &[u8], key: &[u8]) -> bool {
    key.strip_prefix(path).is_some_and(|rest| rest.is_empty() || rest.starts_with(b"/") || path == b"/")
}

pub fn overlap(one: &[u8], other: &[u8]) -> bool {
    covers(one, other) || covers(other, one)
}

/// The keys that a path covers. Bytes that are no path cover all keys that begin with `/`.
pub fn span_of(path: &[u8]) -> Span {
    Path::new(Bytes::copy_from_slice(path)).map_or_else(|_| Span::below(b"/"), Span::Subtree)
}

/// The same as ranges, in order.
pub fn ranges_of(path: &[u8]) -> Vec<(Bytes, Option<Bytes>)> {
    history::bounds_of(&span_of(path))
}

/// Whether a key can be the path of a rule or of a rollout.
fn is_subtree(path: &Key) -> bool {
    path.as_bytes() == b"/" || Path::of(path).is_some()
}

#[cfg(test)]
mod tests;
