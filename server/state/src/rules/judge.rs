//! Counts the changes of a command for each rule above them, and refuses the whole command if it breaks one.
//!
//! The command has run by then, inside a transaction of the overlay. So the net effect is judged, whatever the API was.
//!
//! Invariants:
//! - The end of a lease, and the jobs of the cluster, are counted but never refused. They spend no budget.
//! - No rule refuses the release of a lock or the health of an instance, unless it brings other data. No quota refuses shrinking.
//! - The replaced versions are the newest ones of the store, so no purge has removed them.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_proto::{Key, Revision};

use super::{Breach, Budget, Cause, Limits, RolloutEnd, Rule, Rules, SchemaVerdict, Usage, covers, paths_above, usage};
use crate::codec::keys;
use crate::command::{Author, Command, CopyTree, Envelope, Principal};
use crate::draft::{Draft, Stop};
use crate::history::{self, NEWEST};
use crate::key::{KeyOwner, flags, owner};
use crate::nodes::{NodeKind, records};
use crate::outcome::{Change, ChangeKind, Fault, Meta, Rejection};
use crate::store::Read;

/// No report of health makes the document of an instance larger than this.
const INSTANCE_BYTES_MAX: u64 = 256 << 10;

/// What the rules need to know of a command.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Pass<'e> {
    pub(super) principal: &'e Principal,
    pub(super) author: Option<&'e Author>,
    /// False: the changes are only counted.
    pub(super) is_judged: bool,
    pub(super) verdict: Option<&'e SchemaVerdict>,
    /// False if the schemas were checked earlier, or say nothing about such a command.
    pub(super) needs_verdict: bool,
    pub(super) copy: Option<&'e CopyTree>,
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
            verdict: verdict.as_deref(),
            needs_verdict: !matches!(command, Command::Delete(_)),
            copy: if let Command::CopyTree(copy) = command { Some(copy) } else { None },
            rollout_end: RolloutEnd::OvertakenByChange,
        }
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
}

/// Says whether a change has a part in the breach of a quota.
type Blame<'a> = &'a dyn Fn(&Effect) -> bool;

/// What a change means for the programs that use its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// All limits hold.
    Data,
    /// The key was in use, as one with a lease is. The freeze and the budget of deletions do not hold.
    InUse,
    /// A contender or an instance arrives. The schema does not hold either.
    Arrival,
    /// A lock is released or passed on, or an instance reports. No limit holds.
    Upkeep,
}

/// The changes of a command below one rule, and the usage of the rule after them.
pub(super) struct Tally<'r> {
    path: &'r Bytes,
    rule: &'r Rule,
    effects: Vec<Effect>,
    usage: Usage,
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
        for Tally { path, rule, effects, mut usage } in tallies {
            self.keep(path, rule.limits.keep, &effects, &mut usage, pass)?;
            self.set_record(keys::usage(path), Some(usage.encode()));
        }
        self.end_rollouts(pass.rollout_end, pass, |draft, path, _| {
            draft.changes.iter().any(|change| covers(path, change.key.as_bytes()))
        })?;
        Ok(done)
    }

    /// Counts a refusal. It is the only write that a rejected command leaves.
    pub(crate) fn note_breach(&mut self, breach: &Breach) -> Result<(), Fault> {
        let mut usage = usage(&self.store, &breach.path)?;
        usage.note_refusal(breach.cause, self.head.stamp_ms);
        self.set_record(keys::usage(&breach.path), Some(usage.encode()));
        Ok(())
    }

    /// Judges the changes of the command so far, and writes nothing.
    pub(super) fn judge<'r>(&self, rules: &'r Rules, pass: Pass<'_>) -> Result<Vec<Tally<'r>>, Stop> {
        let mut by_rule = BTreeMap::<&Bytes, (&Rule, Vec<Effect>)>::new();
        for change in &self.changes {
            let mut above =
                paths_above(change.key.as_bytes()).filter_map(|it| rules.rules.get_key_value(it)).peekable();
            if above.peek().is_some() {
                let effect = self.effect_of(change)?;
                above.for_each(|(path, rule)| by_rule.entry(path).or_insert((rule, Vec::new())).1.push(effect.clone()));
            }
        }
        let mut tallies = Vec::with_capacity(by_rule.len());
        for (path, (rule, effects)) in by_rule {
            let mut usage = usage(&self.store, path)?.refilled(&rule.limits, self.head.stamp_ms);
            usage.keys = usage.keys.saturating_add(effects.iter().map(Effect::keys_gained).sum());
            usage.bytes = usage.bytes.saturating_add(effects.iter().map(Effect::bytes_gained).sum());
            let mut tally = Tally { path, rule, effects, usage };
            match pass.is_judged.then(|| self.breach(&mut tally, pass)).transpose()?.flatten() {
                Some(breach) if rule.limits.warn && breach.cause != Cause::Freeze => {
                    tally.usage.note_refusal(breach.cause, self.head.stamp_ms);
                }
                Some(breach) => return Err(Rejection::Rule(Box::new(breach)).into()),
                None => {}
            }
            tallies.push(tally);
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
        let after = if let ChangeKind::Put { meta, value } = kind { Some((*meta, value.len())) } else { None };
        Ok(Effect { key: key.clone(), before, after })
    }

    /// Spends the budgets, and returns the first limit that the changes break.
    fn breach(&self, tally: &mut Tally<'_>, pass: Pass<'_>) -> Result<Option<Breach>, Stop> {
        let Tally { path, rule: Rule { limits, .. }, effects, usage } = tally;
        let breach = |cause, limit, key: &Key, detail: &str| {
            Some(Breach { path: Bytes::clone(path), key: key.clone(), cause, limit, detail: detail.to_owned() })
        };
        if let Some(note) = &limits.freeze
            && let Some(key) = self.first(effects, |_| true, &[Purpose::Data])?
        {
            return Ok(breach(Cause::Freeze, Budget::default(), key, note));
        }
        let (mut deletions, mut deleted) = (0, None);
        for effect in effects.iter().filter(|effect| limits.deletes.period_ms > 0 && effect.before.is_some()) {
            if self.is_deletion(effect)? {
                (deletions, deleted) = (deletions + 1, deleted.or(Some(&effect.key)));
            }
        }
        let may_delete = usage.deletes.take(deletions, limits.deletes);
        let may_write = usage.writes.take(effects.iter().map(|it| it.bytes(it.after)).sum(), limits.writes);
        if let (false, Some(key)) = (may_delete, deleted) {
            return Ok(breach(Cause::Deletes, limits.deletes, key, ""));
        }
        if let Some((cause, limit, key)) = self.quota_breach(limits, effects, usage, may_write)? {
            return Ok(breach(cause, limit, key, ""));
        }
        if limits.schema.is_empty() || !pass.needs_verdict {
            return Ok(None);
        }
        let verdict = pass.verdict.filter(|verdict| verdict.rules_revision >= tally.rule.schema_revision);
        let fault = verdict.and_then(|verdict| verdict.faults.iter().find(|(violated, _)| violated == *path));
        // The purpose of a change costs reads of the store, and a write that fits the schema does not need it.
        if verdict.is_some() && fault.is_none() && pass.copy.is_none() {
            return Ok(None);
        }
        let Some(key) = self.first(effects, |_| true, &[Purpose::Data, Purpose::InUse])? else { return Ok(None) };
        let verdict = verdict.ok_or(Rejection::Unchecked)?;
        if let Some(copy) = pass.copy {
            self.check_source(copy, effects, verdict.read_at)?;
        }
        Ok(fault.and_then(|(_, fault)| breach(Cause::Schema, Budget::default(), key, fault)))
    }

    fn quota_breach<'e>(
        &self,
        limits: &Limits,
        effects: &'e [Effect],
        usage: &Usage,
        may_write: bool,
    ) -> Result<Option<(Cause, Budget, &'e Key)>, Fault> {
        let quota = |amount| Budget { amount, period_ms: 0 };
        let is_over = |used: i64, limit: u64, gained: fn(&Effect) -> i64| {
            limit > 0
                && u64::try_from(used).is_ok_and(|used| used > limit)
                && effects.iter().map(gained).sum::<i64>() > 0
        };
        let (has_many, is_large) = (
            is_over(usage.keys, limits.keys, Effect::keys_gained),
            is_over(usage.bytes, limits.bytes, Effect::bytes_gained),
        );
        let checks: [(_, _, _, Blame<'_>); 4] = [
            (Cause::ValueBytes, quota(limits.value_bytes), limits.value_bytes > 0, &|it| {
                it.exceeds(limits.value_bytes)
            }),
            (Cause::Keys, quota(limits.keys), has_many, &|it| it.keys_gained() > 0),
            (Cause::Bytes, quota(limits.bytes), is_large, &|it| it.bytes_gained() > 0),
            (Cause::Writes, limits.writes, !may_write, &|it| it.after.is_some()),
        ];
        for (cause, limit, _, is_guilty) in checks.into_iter().filter(|(_, _, is_broken, _)| *is_broken) {
            if let Some(key) = self.first(effects, is_guilty, &[Purpose::Data, Purpose::InUse, Purpose::Arrival])? {
                return Ok(Some((cause, limit, key)));
            }
        }
        Ok(None)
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

    /// The first key whose change is wanted, and has one of these purposes.
    fn first<'e>(
        &self,
        effects: &'e [Effect],
        is_wanted: impl Fn(&Effect) -> bool,
        purposes: &[Purpose],
    ) -> Result<Option<&'e Key>, Fault> {
        for effect in effects.iter().filter(|effect| is_wanted(effect)) {
            if purposes.contains(&self.purpose(effect)?) {
                return Ok(Some(&effect.key));
            }
        }
        Ok(None)
    }

    /// Whether data is deleted, or will be when a lease or a session ends.
    fn is_deletion(&self, effect: &Effect) -> Result<bool, Fault> {
        let ends = match &effect.after {
            None => true,
            Some((meta, _)) if meta.lease.is_some() => true,
            Some((meta, _)) => {
                matches!(owner::of(&self.store, &effect.key, meta, NEWEST)?, Some(KeyOwner::ConsulEphemeral(_)))
            }
        };
        Ok(ends && self.purpose(effect)? == Purpose::Data)
    }

    /// Whether a put writes the same value again, or an empty one.
    fn brings_no_value(&self, Effect { key, before, after }: &Effect) -> Result<bool, Fault> {
        let value = |meta| history::value_of(&self.store, key, meta).map(|kv| kv.value);
        match (before, after) {
            (Some((before, _)), Some((after, 1..))) => Ok(value(before)? == value(after)?),
            _ => Ok(true),
        }
    }

    fn purpose(&self, effect: &Effect) -> Result<Purpose, Fault> {
        use KeyOwner::{ConsulEphemeral, ConsulLock, Contender, Lease, Registration};
        let Effect { key, before, after } = effect;
        let owner = |version: &Option<(Meta, usize)>, at| {
            version.as_ref().map_or(Ok(None), |(meta, _)| owner::of(&self.store, key, meta, at))
        };
        Ok(match (before, owner(before, self.head.revision)?, owner(after, NEWEST)?) {
            (_, Some(Contender | Registration | ConsulLock(_) | ConsulEphemeral(_)), _) if after.is_none() => {
                Purpose::Upkeep
            }
            (_, Some(Contender), Some(Contender)) if effect.bytes_gained() <= 0 => Purpose::Upkeep,
            (_, Some(Registration), Some(Registration)) if !effect.exceeds(INSTANCE_BYTES_MAX) => Purpose::Upkeep,
            (_, Some(Contender | Registration), Some(Contender | Registration)) => Purpose::Arrival,
            (_, Some(ConsulLock(_) | ConsulEphemeral(_)), None) if self.brings_no_value(effect)? => Purpose::Upkeep,
            (_, Some(ConsulLock(_) | ConsulEphemeral(_)), None) => Purpose::InUse,
            // The key loses its owner, and stays for good.
            (_, Some(_), None) if after.is_some() => Purpose::Data,
            (_, Some(_), _) => Purpose::InUse,
            (None, _, Some(Lease(_))) => Purpose::Data,
            (None, _, Some(_)) => Purpose::Arrival,
            // The locks of ZooKeeper's clients make containers for their queues.
            (None, _, None) => {
                let record = records::node_record(&self.store, key.as_bytes())?;
                let is_queue = record.is_some_and(|record| record.removal == NodeKind::Container);
                if is_queue && after.is_some_and(|(_, bytes)| bytes == 0) { Purpose::Arrival } else { Purpose::Data }
            }
            // The key of a Consul lock stays when it is released.
            (Some((meta, _)), None, now) => {
                let stored = flags::in_force(&self.store, key, meta, self.head.revision)?;
                match (stored.is_some_and(|stored| stored.is_of_lock()), now) {
                    (true, Some(ConsulLock(_) | ConsulEphemeral(_))) => Purpose::Arrival,
                    _ => Purpose::Data,
                }
            }
        })
    }
}
