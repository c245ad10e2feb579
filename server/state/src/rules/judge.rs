//! Counts the changes of a command for each rule above them, and refuses the whole command if it breaks one.
//!
//! The command has run by then, inside a transaction of the overlay. So the net effect is judged, whatever the API was.
//!
//! | file | content |
//! |---|---|
//! | `judge/breach.rs` | finds the first limit that the changes break |
//! | `judge/closed.rs` | refuses the changes of a closed subtree |
//! | `judge/uses.rs` | says what a key is used for, and which limits therefore hold for its change |
//! | `judge/version_8.rs` | both, as long as state version 8 is in force |
//!
//! Invariants:
//! - The end of a lease, and the jobs of the cluster, are counted but never refused. They spend no budget. Only the removal
//!   of an empty node waits while its subtree is closed.
//! - The replaced versions are the newest ones of the store, so no purge has removed them.

mod breach;
mod closed;
mod uses;
mod version_8;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_proto::{Key, Revision};

use super::{Breach, Cause, RolloutEnd, Rule, RuleName, Rules, SchemaVerdict, Usage, covers, usage};
use crate::command::{Author, Command, CopyTree, Delete, Envelope, Principal};
use crate::draft::{Draft, Stop};
use crate::key::owner;
use crate::outcome::{Change, ChangeKind, Fault, Meta, Rejection};
use crate::store::Read;
use crate::{history, versions};

/// What the rules need to know of a command.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Pass<'e> {
    pub(super) principal: &'e Principal,
    pub(super) author: Option<&'e Author>,
    /// False: the changes are only counted.
    pub(super) is_judged: bool,
    /// Also if the author overrides the rules.
    meets_closes: bool,
    pub(super) verdict: Option<&'e SchemaVerdict>,
    /// False if the schemas were checked earlier, or say nothing about such a command.
    pub(super) needs_verdict: bool,
    command: &'e Command,
    /// The verdict of a rollout whose subtree the command changes.
    pub(super) rollout_end: RolloutEnd,
}

impl<'e> Pass<'e> {
    pub(crate) fn of(Envelope { principal, author, verdict, command, .. }: &'e Envelope) -> Self {
        let author = author.as_ref();
        let is_of_client = *author.map_or(principal, |author| &author.who) != Principal::Cluster;
        let ends_lease = matches!(command, Command::LeaseRevoke { .. } | Command::LeaseClaim(_));
        Self {
            principal,
            author,
            is_judged: is_of_client && !ends_lease && !author.is_some_and(|author| author.overrides),
            meets_closes: is_of_client && !ends_lease
                || matches!(command, Command::Delete(Delete { must_be_empty: true, .. })),
            verdict: verdict.as_deref(),
            needs_verdict: !matches!(command, Command::Delete(_)),
            command,
            rollout_end: RolloutEnd::OvertakenByChange,
        }
    }

    /// For the end of a rollout, whose edits have passed the schemas.
    pub(super) fn finishing(self) -> Self {
        Self { needs_verdict: false, rollout_end: RolloutEnd::Written, ..self }
    }

    /// For the keys of a subtree that moves here.
    pub(super) fn importing(self) -> Self {
        Self { is_judged: false, meets_closes: false, ..self }
    }

    pub(super) fn author(&self) -> Author {
        self.author.cloned().unwrap_or_else(|| Author::of(self.principal.clone()))
    }
}

/// A change, with the metadata and the length of the value before and after it.
#[derive(Debug, Clone)]
pub(super) struct Effect {
    pub(super) key: Key,
    pub(super) before: Option<(Meta, usize)>,
    pub(super) after: Option<(Meta, usize)>,
    /// The new value. It is empty after a deletion.
    pub(super) value: Bytes,
}

/// The changes of a command below one rule, and the usage of the rule after them.
pub(super) struct Tally<'r> {
    name: RuleName,
    rule: &'r Rule,
    effects: Vec<Effect>,
    usage: Usage,
    /// The breach of a rule that only warns.
    pub(super) warning: Option<Breach>,
}

impl Effect {
    fn bytes(&self, version: Option<(Meta, usize)>) -> u64 {
        version.map_or(0, |(_, value_bytes)| (self.key.as_bytes().len() + value_bytes) as u64)
    }

    fn keys_gained(&self) -> i64 {
        i64::from(self.after.is_some()) - i64::from(self.before.is_some())
    }

    fn bytes_gained(&self) -> i64 {
        self.bytes(self.after).cast_signed() - self.bytes(self.before).cast_signed()
    }

    fn exceeds(&self, value_bytes_max: u64) -> bool {
        self.bytes_gained() > 0 && self.after.is_some_and(|(_, value_bytes)| value_bytes as u64 > value_bytes_max)
    }
}

impl<S: Read> Draft<'_, S> {
    /// Runs a command that may change keys, within the rules.
    pub(crate) fn ruled<T>(
        &mut self,
        pass: Pass<'_>,
        run: impl FnOnce(&mut Self) -> Result<T, Stop>,
    ) -> Result<T, Stop> {
        if self.rules.is_empty() {
            return run(self);
        }
        let rules = Arc::clone(&self.rules);
        let (done, tallies) = self.atomically(|draft| Ok((run(draft)?, draft.judge(&rules, pass)?)))?;
        for Tally { name, rule, effects, mut usage, warning } in tallies {
            self.keep(&name, rule.limits.keep, &effects, &mut usage, pass)?;
            if let Some(breach) = warning {
                self.note_violation(&mut usage, breach, false, pass);
            }
            self.set_usage(&name, &usage);
        }
        let mut changed = Vec::new();
        for path in rules.rollouts.keys() {
            if self.changes_configuration_at(path)? {
                changed.push(path);
            }
        }
        self.end_rollouts(pass.rollout_end, pass, |_, path, _| changed.iter().any(|it| it[..] == *path))?;
        Ok(done)
    }

    /// Whether the command has changed a key of this subtree, other than a contender or the record of a running job.
    fn changes_configuration_at(&self, path: &[u8]) -> Result<bool, Fault> {
        for change in self.changes.iter().filter(|change| covers(path, change.key.as_bytes())) {
            if self.head.state_version < versions::LOCKS_IN_ROLLOUTS {
                return Ok(true);
            }
            let Effect { key, before, after, value } = self.effect_of(change)?;
            let mut leases = before.into_iter().chain(after).map(|(meta, _)| meta.lease);
            let is_contender = leases.all(|lease| lease.is_some_and(|lease| owner::is_contender(&key, lease)));
            if !is_contender && !self.is_of_running_job(key.as_bytes(), &value)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Counts a refusal. It is the only write that a rejected command leaves.
    pub(crate) fn note_breach(&mut self, breach: &Breach, pass: Pass<'_>) -> Result<(), Fault> {
        let mut usage = usage(&self.store, &breach.rule)?;
        self.note_violation(&mut usage, breach.clone(), true, pass);
        self.set_usage(&breach.rule, &usage);
        Ok(())
    }

    /// Judges the changes of the command so far, and writes nothing.
    pub(super) fn judge<'r>(&self, rules: &'r Rules, pass: Pass<'_>) -> Result<Vec<Tally<'r>>, Stop> {
        if pass.meets_closes && rules.has_closes {
            self.check_closes(rules, pass)?;
        }
        let is_version_8 = self.head.state_version < versions::TEAM_RULES;
        let mut by_rule = BTreeMap::<RuleName, (&Rule, Vec<Effect>)>::new();
        for change in &self.changes {
            let mut above = rules.above(change.key.as_bytes()).peekable();
            if above.peek().is_some() {
                let effect = self.effect_of(change)?;
                above.for_each(|(name, rule)| by_rule.entry(name).or_insert((rule, Vec::new())).1.push(effect.clone()));
            } else if pass.is_judged && !is_version_8 {
                self.check_flags_record(rules, change)?;
            }
        }
        let changes_records = self.changes.iter().any(|change| owner::is_of_cluster(change.key.as_bytes()));
        let mut tallies = Vec::with_capacity(by_rule.len());
        for (name, (rule, effects)) in by_rule {
            let mut usage = usage(&self.store, &name)?.refilled(&rule.limits, self.head.stamp_ms);
            usage.keys = usage.keys.saturating_add(effects.iter().map(Effect::keys_gained).sum());
            usage.bytes = usage.bytes.saturating_add(effects.iter().map(Effect::bytes_gained).sum());
            let mut tally = Tally { name, rule, effects, usage, warning: None };
            let breach = match (pass.is_judged, is_version_8) {
                (false, _) => None,
                (true, true) => self.breach_of_version_8(&mut tally, pass)?,
                (true, false) => self.breach(&mut tally, pass, changes_records)?,
            };
            match breach {
                Some(breach) if !rule.limits.warn || breach.cause == Cause::Freeze => {
                    return Err(Rejection::Rule(Box::new(breach)).into());
                }
                warning => tallies.push(Tally { warning, ..tally }),
            }
        }
        Ok(tallies)
    }

    fn effect_of(&self, Change { kind, key, previous }: &Change) -> Result<Effect, Fault> {
        let mut before = None;
        if *previous != Revision::ZERO {
            let missing = || Fault::Corrupt(format!("key {key} has no version at its revision {previous}"));
            let kv = history::version(&self.store, key, *previous)?.ok_or_else(missing)?;
            before = Some((kv.meta, kv.value.len()));
        }
        let (after, value) = match kind {
            ChangeKind::Put { meta, value } => (Some((*meta, value.len())), value.clone()),
            ChangeKind::Delete { .. } => (None, Bytes::new()),
        };
        Ok(Effect { key: key.clone(), before, after, value })
    }

    /// Rejects a copy whose source has changed since the member has checked it.
    fn check_source(&self, copy: &CopyTree, effects: &[Effect], read_at: Revision) -> Result<(), Stop> {
        for rest in effects.iter().filter_map(|effect| effect.key.as_bytes().strip_prefix(copy.to.as_bytes())) {
            let source = history::key_of([copy.from.as_bytes(), rest].concat().into())?;
            if history::at(&self.store, &source, self.head.revision)?.is_some_and(|kv| kv.meta.mod_revision > read_at) {
                return Err(Rejection::Unchecked.into());
            }
        }
        Ok(())
    }
}
