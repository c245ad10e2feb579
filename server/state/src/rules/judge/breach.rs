//! Finds the first limit of a rule that the changes of a command break. [`KeyChange`] says which limits hold for each.
//!
//! Invariants:
//! - A plain write that breaks no limit costs no read for the use of its key.
//! - No quota refuses shrinking.

use quorate_proto::Key;

use super::uses::KeyChange;
use super::{Effect, Pass, Tally};
use crate::command::Command;
use crate::draft::{Draft, Stop};
use crate::outcome::{Change, ChangeKind, Fault, Rejection};
use crate::rules::{Breach, Budget, Cause, Rules, Written};
use crate::store::Read;
use crate::{history, holds};

/// Says whether a change has a part in the breach of a quota.
type Blame<'a> = &'a dyn Fn(&Effect) -> bool;

impl Tally<'_> {
    fn broken(&self, cause: Cause, limit: Budget, key: &Key, detail: &str) -> Breach {
        Breach { rule: self.name.clone(), key: key.clone(), cause, limit, detail: detail.to_owned() }
    }
}

impl<S: Read> Draft<'_, S> {
    /// Spends the budgets, and returns the first limit that the changes break. A Consul session can only take a key in a
    /// command that `changes_records` of the members.
    pub(super) fn breach(
        &self,
        tally: &mut Tally<'_>,
        pass: Pass<'_>,
        changes_records: bool,
    ) -> Result<Option<Breach>, Stop> {
        let rule = tally.rule;
        let limits = &rule.limits;
        if let Some(note) = &limits.freeze
            && let Some(key) = self.first_that(&tally.effects, pass, KeyChange::meets_freeze)?
        {
            return Ok(Some(tally.broken(Cause::Freeze, Budget::default(), key, note)));
        }
        let (mut deletions, mut deleted) = (0, None);
        for effect in tally.effects.iter().filter(|effect| limits.deletes.period_ms > 0 && effect.before.is_some()) {
            let may_end = changes_records || effect.after.is_none_or(|(meta, _)| meta.lease.is_some());
            if may_end && self.key_change(effect, pass)?.is_deletion() {
                (deletions, deleted) = (deletions + 1, deleted.or(Some(&effect.key)));
            }
        }
        let may_delete = tally.usage.deletes.take(deletions, limits.deletes);
        let may_write = tally.usage.writes.take(tally.effects.iter().map(|it| it.bytes(it.after)).sum(), limits.writes);
        if let (false, Some(key)) = (may_delete, deleted) {
            return Ok(Some(tally.broken(Cause::Deletes, limits.deletes, key, "")));
        }
        match self.broken_quota(tally, pass, may_write)? {
            None if pass.needs_verdict && !limits.schema.is_empty() => self.broken_schema(tally, pass),
            breach => Ok(breach),
        }
    }

    /// A record of Consul's flags that is written without its key would make a frozen key that of a lock.
    pub(super) fn check_flags_record(&self, rules: &Rules, record: &Change) -> Result<(), Stop> {
        let is_flags = record.key.as_bytes().starts_with(holds::FLAGS_PREFIX.as_bytes());
        if is_flags
            && matches!(record.kind, ChangeKind::Put { .. })
            && let Some(key) = holds::key_of(&record.key)
            && let Some((rule, note)) =
                rules.above(key.as_bytes()).find_map(|(name, rule)| Some((name, rule.limits.freeze.clone()?)))
            && history::current(&self.store, key.as_bytes())?.is_some_and(|meta| meta.mod_revision < self.revision())
        {
            let breach =
                Breach { rule, key: key.clone(), cause: Cause::Freeze, limit: Budget::default(), detail: note };
            return Err(Rejection::Rule(Box::new(breach)).into());
        }
        Ok(())
    }

    fn broken_quota(&self, tally: &Tally<'_>, pass: Pass<'_>, may_write: bool) -> Result<Option<Breach>, Fault> {
        let (limits, Tally { effects, usage, .. }) = (&tally.rule.limits, tally);
        let quota = |amount| Budget { amount, period_ms: 0 };
        let is_over = |used: i64, limit: u64, gained: fn(&Effect) -> i64| {
            limit > 0
                && u64::try_from(used).is_ok_and(|used| used > limit)
                && effects.iter().map(gained).sum::<i64>() > 0
        };
        let has_many = is_over(usage.keys, limits.keys, Effect::keys_gained);
        let is_large = is_over(usage.bytes, limits.bytes, Effect::bytes_gained);
        let value_bytes = limits.value_bytes;
        let checks: [(_, _, _, Blame<'_>); 4] = [
            (Cause::ValueBytes, quota(value_bytes), value_bytes > 0, &|it| it.exceeds(value_bytes)),
            (Cause::Keys, quota(limits.keys), has_many, &|it| it.keys_gained() > 0),
            (Cause::Bytes, quota(limits.bytes), is_large, &|it| it.bytes_gained() > 0),
            (Cause::Writes, limits.writes, !may_write, &|it| it.after.is_some()),
        ];
        for (cause, limit, _, is_guilty) in checks.into_iter().filter(|(_, _, is_broken, _)| *is_broken) {
            let guilty = effects.iter().filter(|effect| is_guilty(effect));
            if let Some(key) = self.first_that(guilty, pass, KeyChange::meets_quotas)? {
                return Ok(Some(tally.broken(cause, limit, key, "")));
            }
        }
        Ok(None)
    }

    fn broken_schema(&self, tally: &Tally<'_>, pass: Pass<'_>) -> Result<Option<Breach>, Stop> {
        let broken = |key, fault: &str| tally.broken(Cause::Schema, Budget::default(), key, fault);
        let verdict = pass.verdict.filter(|verdict| verdict.rules_revision >= tally.rule.schema_revision);
        let fault = verdict.and_then(|verdict| verdict.faults.iter().find(|(violated, _)| *violated == tally.name));
        let written = Written::of(pass.command);
        if verdict.is_some() && fault.is_none() && !matches!(written, Written::Copy(_)) {
            let (checked, makes_parents) = (written.values(), matches!(pass.command, Command::Nodes(_)));
            let is_checked = |it: &Effect| checked.contains(&it.value[..]) || makes_parents && it.value.is_empty();
            let unchecked = tally.effects.iter().filter(|it| it.after.is_some() && !is_checked(it));
            let key = self.first_that(unchecked, pass, KeyChange::needs_check)?;
            return Ok(key.map(|key| broken(key, &format!("{key}: the request has no value that could be checked"))));
        }
        let Some(first) = self.first_that(&tally.effects, pass, KeyChange::meets_schema)? else { return Ok(None) };
        let verdict = verdict.ok_or(Rejection::Unchecked)?;
        if let Written::Copy(copy) = written {
            self.check_source(copy, &tally.effects, verdict.read_at)?;
        }
        Ok(fault.map(|(_, fault)| {
            let mut keys = tally.effects.iter().map(|effect| &effect.key);
            broken(keys.find(|key| Breach::is_about(fault, key)).unwrap_or(first), fault)
        }))
    }

    /// The first key whose change meets a limit.
    fn first_that<'e>(
        &self,
        effects: impl IntoIterator<Item = &'e Effect>,
        pass: Pass<'_>,
        meets: fn(&KeyChange) -> bool,
    ) -> Result<Option<&'e Key>, Fault> {
        for effect in effects {
            if meets(&self.key_change(effect, pass)?) {
                return Ok(Some(&effect.key));
            }
        }
        Ok(None)
    }
}
