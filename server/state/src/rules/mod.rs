//! Rules for subtrees, and the rollouts that run in them. Apply has all of them in memory, and decides them for every API.
//!
//! | file | content |
//! |---|---|
//! | `change.rs` | the commands that set, count and delete rules |
//! | `close.rs` | the commands that close a subtree, open it, and move it to another cluster |
//! | `moved.rs` | the content of a subtree that moves |
//! | `recovery.rs` | the paths that a restore leaves closed |
//! | `events.rs` | the last ends of rollouts and changes of rules |
//! | `judge.rs` | counts the changes of each command, and refuses it if it breaks a rule |
//! | `room.rs` | how many rules, schemas and histories the operator and each team may have |
//! | `violations.rs` | the last commands that a rule has refused, or warned of |
//! | `written.rs` | the values that a command may write, for the schemas |
//! | `limits.rs` | the limits of a rule, its usage, and its refusals |
//! | `kept.rs` | the history that a rule keeps, and the reads of it |
//! | `rollout.rs` | a change that waits beside its subtree |
//!
//! Invariants:
//! - Without rules and rollouts, a command reads and writes nothing for them.
//! - The path `/` covers all keys that begin with `/`. Any other path covers itself, and the keys that begin with it and `/`.
//! - A path can have a rule of the operator and one of a team. They share no record, and both hold.
//! - Apply never evaluates a schema, so two versions of a validator cannot make members differ.

mod change;
mod close;
mod events;
mod judge;
pub(crate) mod kept;
mod limits;
mod moved;
mod recovery;
mod rollout;
mod room;
mod violations;
mod written;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use quorate_proto::{Key, Path, Revision};

pub use change::RuleChange;
pub use close::{Arrival, Close, MoveStep, OtherCluster};
pub use events::{EventCounts, RolloutEnd, RuleEvent, RuleEventKind};
pub(crate) use judge::Pass;
pub use limits::{Breach, Budget, Cause, Limits, LimitsChange, Spent, Usage};
pub use moved::{MOVED_RECORDS_MAX, MovedKey, MovedRecord, SubtreePage, SubtreeQuery};
pub use recovery::{MoveRecord, MoveRecords, close_rewound, keep_closed};
pub(crate) use rollout::advice;
pub use rollout::{OFFERED_BYTES_MAX, Offer, Rollout};
pub use violations::Violation;
pub use written::{Written, WrittenValue};

use crate::codec::keys::{self, table};
use crate::codec::records;
use crate::command::Span;
use crate::draft::Draft;
use crate::outcome::Fault;
use crate::store::{Read, visit_prefix};
use crate::view::View;
use crate::{history, versions};

/// It precedes the path wherever the rule of a team is stored. No path begins with it.
const TEAM_MARK: &[u8] = b"+";

/// Who may change a rule. The right `cluster` changes both kinds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RuleOwner {
    Operator,
    /// Each caller with the right `rules` who may read and write the subtree.
    Team,
}

/// Identifies a rule.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct RuleName {
    pub path: Bytes,
    pub owner: RuleOwner,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Rule {
    pub limits: Limits,
    /// The [`Rules::revision`] that has set the schema.
    pub schema_revision: u64,
    /// The role whose room a team's rule takes. `None` if the operator has made the rule.
    pub role: Option<String>,
    pub close: Option<Close>,
    /// It stays after the import, so that a tool can check that the source is still closed.
    pub arrival: Option<Arrival>,
}

/// All rules and rollouts, by their paths.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Rules {
    /// The number of their changes.
    pub revision: u64,
    /// In the order of [`RuleOwner::ALL`].
    by_owner: [BTreeMap<Bytes, Arc<Rule>>; 2],
    pub rollouts: BTreeMap<Bytes, Arc<Rollout>>,
    /// Without a close, a command looks for none.
    has_closes: bool,
}

/// What the receiving member has found when it checked a command against the schemas.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SchemaVerdict {
    /// It knew the schemas up to this [`Rules::revision`].
    pub rules_revision: u64,
    /// It has read the source of a copy at this revision.
    pub read_at: Revision,
    /// The violated rules, each with its first violation.
    pub faults: Vec<(RuleName, String)>,
}

/// The rules above a key that decide which value the release of a Consul lock leaves in it.
#[derive(Debug, Clone, Copy, Default)]
pub struct KeyGuards {
    pub is_frozen: bool,
    pub has_schema: bool,
}

impl RuleOwner {
    pub const ALL: [Self; 2] = [Self::Operator, Self::Team];

    pub fn at(self, path: Bytes) -> RuleName {
        RuleName { path, owner: self }
    }
}

impl RuleName {
    pub(crate) fn stored(&self) -> Cow<'_, [u8]> {
        match self.owner {
            RuleOwner::Operator => Cow::Borrowed(&self.path[..]),
            RuleOwner::Team => [TEAM_MARK, &self.path[..]].concat().into(),
        }
    }

    pub(crate) fn of_stored(stored: &[u8]) -> Self {
        let of_team = stored.strip_prefix(TEAM_MARK).map(|path| (RuleOwner::Team, path));
        let (owner, path) = of_team.unwrap_or((RuleOwner::Operator, stored));
        owner.at(Bytes::copy_from_slice(path))
    }
}

impl fmt::Display for RuleName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let whose = if self.owner == RuleOwner::Team { "team's " } else { "" };
        write!(f, "the {whose}rule of {}", limits::escaped(&String::from_utf8_lossy(&self.path)))
    }
}

impl Rules {
    pub(crate) fn open<R: Read>(read: &R) -> Result<Self, Fault> {
        let Some(revision) = read.get(keys::RULES_REVISION)? else { return Ok(Self::default()) };
        let mut all = Self { revision: records::read_number(&revision)?, ..Self::default() };
        visit_prefix(read, &[table::RULE], &[table::RULE], |key, value| {
            let RuleName { path, owner } = RuleName::of_stored(&key[1..]);
            all.by_owner[owner as usize].insert(path, Arc::new(Rule::decode(value)?));
            Ok(true)
        })?;
        visit_prefix(read, &[table::ROLLOUT], &[table::ROLLOUT], |key, value| {
            all.rollouts.insert(Bytes::copy_from_slice(&key[1..]), Arc::new(Rollout::decode(value)?));
            Ok(true)
        })?;
        all.note_closes();
        Ok(all)
    }

    fn note_closes(&mut self) {
        self.has_closes = self.by_owner[RuleOwner::Operator as usize].values().any(|rule| rule.close.is_some());
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_owner.iter().all(BTreeMap::is_empty) && self.rollouts.is_empty()
    }

    pub fn get(&self, name: &RuleName) -> Option<&Rule> {
        self.by_owner[name.owner as usize].get(&name.path).map(|rule| &**rule)
    }

    /// In the order of their names.
    pub fn all(&self) -> BTreeMap<RuleName, &Rule> {
        let of = |owner: RuleOwner| {
            self.by_owner[owner as usize].iter().map(move |(path, rule)| (owner.at(path.clone()), &**rule))
        };
        RuleOwner::ALL.into_iter().flat_map(of).collect()
    }

    /// The rules that cover a key, the widest first.
    fn above<'r>(&'r self, key: &[u8]) -> impl Iterator<Item = (RuleName, &'r Rule)> {
        paths_above(key).flat_map(move |path| {
            RuleOwner::ALL.into_iter().filter_map(move |owner| {
                let (path, rule) = self.by_owner[owner as usize].get_key_value(path)?;
                Some((owner.at(path.clone()), &**rule))
            })
        })
    }
}

impl<R: Read> View<R> {
    /// Reads all rules and rollouts from the store.
    pub fn rules(&self) -> Result<Rules, Fault> {
        Rules::open(&self.read)
    }

    pub fn rule(&self, name: &RuleName) -> Result<Option<(Rule, Usage)>, Fault> {
        let Some(rule) = self.stored_rule(name)? else { return Ok(None) };
        let usage = self.usage(name, &rule.limits)?;
        Ok(Some((rule, usage)))
    }

    /// Below state version 9, a key has no guards.
    pub fn guards(&self, key: &Key) -> Result<KeyGuards, Fault> {
        let mut guards = KeyGuards::default();
        if self.head.state_version >= versions::TEAM_RULES && self.read.get(keys::RULES_REVISION)?.is_some() {
            for name in names_above(key.as_bytes()) {
                let limits = self.stored_rule(&name)?.unwrap_or_default().limits;
                guards.is_frozen |= limits.freeze.is_some();
                guards.has_schema |= !limits.schema.is_empty() && !limits.warn;
            }
        }
        Ok(guards)
    }

    fn stored_rule(&self, name: &RuleName) -> Result<Option<Rule>, Fault> {
        Ok(self.read.get(&keys::rule(&name.stored()))?.map(|stored| Rule::decode(&stored)).transpose()?)
    }

    /// The usage of a rule now. Its budgets have refilled up to the time of this view.
    pub fn usage(&self, name: &RuleName, limits: &Limits) -> Result<Usage, Fault> {
        Ok(usage(&self.read, name)?.refilled(limits, self.head.stamp_ms))
    }
}

fn usage<R: Read>(read: &R, name: &RuleName) -> Result<Usage, Fault> {
    Ok(read.get(&keys::usage(&name.stored()))?.map(|bytes| Usage::decode(&bytes)).transpose()?.unwrap_or_default())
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

    fn set_usage(&mut self, name: &RuleName, usage: &Usage) {
        self.set_record(keys::usage(&name.stored()), Some(usage.encode()));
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

/// The names of all rules that would cover a key.
fn names_above(key: &[u8]) -> impl Iterator<Item = RuleName> {
    paths_above(key).flat_map(|path| RuleOwner::ALL.map(|owner| owner.at(Bytes::copy_from_slice(path))))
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
