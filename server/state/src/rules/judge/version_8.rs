//! The judge of state version 8. Stored logs have entries of that version, so its results must never change.
//!
//! Invariants:
//! - No rule refuses the release of a lock or the health of an instance, unless it brings other data. No quota refuses shrinking.

use bytes::Bytes;
use quorate_proto::Key;

use super::{Effect, Pass, Tally};
use crate::command::Command;
use crate::draft::{Draft, Stop};
use crate::history::{self, NEWEST};
use crate::key::{KeyOwner, flags, owner};
use crate::nodes::{NodeKind, records};
use crate::outcome::{Fault, Meta, Rejection};
use crate::rules::{Breach, Budget, Cause, Limits, Rule, RuleOwner, Usage};
use crate::store::Read;

/// No report of health makes the document of an instance larger than this.
const INSTANCE_BYTES_MAX: u64 = 256 << 10;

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

impl<S: Read> Draft<'_, S> {
    /// Spends the budgets, and returns the first limit that the changes break.
    pub(super) fn breach_of_version_8(&self, tally: &mut Tally<'_>, pass: Pass<'_>) -> Result<Option<Breach>, Stop> {
        let Tally { name, rule: Rule { limits, .. }, effects, usage, .. } = tally;
        let (path, copy) = (&name.path, if let Command::CopyTree(copy) = pass.command { Some(copy) } else { None });
        let breach = |cause, limit, key: &Key, detail: &str| {
            let rule = RuleOwner::Operator.at(Bytes::clone(path));
            Some(Breach { rule, key: key.clone(), cause, limit, detail: detail.to_owned() })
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
        let fault = verdict.and_then(|verdict| verdict.faults.iter().find(|(violated, _)| violated.path == *path));
        // The purpose of a change costs reads of the store, and a write that fits the schema does not need it.
        if verdict.is_some() && fault.is_none() && copy.is_none() {
            return Ok(None);
        }
        let Some(key) = self.first(effects, |_| true, &[Purpose::Data, Purpose::InUse])? else { return Ok(None) };
        let verdict = verdict.ok_or(Rejection::Unchecked)?;
        if let Some(copy) = copy {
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
    fn brings_no_value(&self, Effect { key, before, after, .. }: &Effect) -> Result<bool, Fault> {
        let value = |meta| history::value_of(&self.store, key, meta).map(|kv| kv.value);
        match (before, after) {
            (Some((before, _)), Some((after, 1..))) => Ok(value(before)? == value(after)?),
            _ => Ok(true),
        }
    }

    fn purpose(&self, effect: &Effect) -> Result<Purpose, Fault> {
        use KeyOwner::{ConsulEphemeral, ConsulLock, Contender, Lease, Registration};
        let Effect { key, before, after, .. } = effect;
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
