//! The commands that change rules and rollouts.
//!
//! A rule counts the changes from its creation on. Its creator then counts the keys of that revision outside apply, and adds
//! them with [`RuleChange::Count`]. So a rule for millions of keys delays no other command.
//!
//! Invariants:
//! - A count is added once, and only to the rule that has asked for it.
//! - None of these commands makes a revision, except [`RuleChange::Finish`].

use std::sync::Arc;

use quorate_proto::{Key, LeaseId, Revision};

use super::{
    Limits, LimitsChange, Offer, Pass, RULES_MAX, RolloutEnd, Rule, RuleEventKind, Usage, is_subtree, overlap, usage,
};
use crate::codec::keys;
use crate::draft::{Draft, Stop};
use crate::outcome::{Done, Fault, Rejection};
use crate::store::Read;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RuleChange {
    /// Creates the rule if there is none.
    Set(Box<LimitsChange>),
    /// Adds the keys that existed at [`Usage::uncounted`]. It does nothing if that is another revision.
    Count {
        at: Revision,
        keys: u64,
        bytes: u64,
    },
    Delete,
    /// Drops the kept changes of the path, and those before them, from all rules.
    Forget,
    Offer(Box<Offer>),
    /// Writes the edits of the rollout with this lease.
    Finish(LeaseId),
    /// Ends the rollout with this id, or with 0 the one that runs at the path.
    Abort {
        id: u64,
        /// The rollout's own command asks for it.
        has_failed: bool,
    },
}

impl<S: Read> Draft<'_, S> {
    pub(crate) fn change_rules(&mut self, path: &Key, change: &RuleChange, pass: Pass<'_>) -> Result<Done, Stop> {
        if !is_subtree(path) {
            return Err(Rejection::NotAPath { key: path.clone() }.into());
        }
        match change {
            RuleChange::Set(change) => self.set_rule(path, change, pass)?,
            RuleChange::Count { at, keys, bytes } => self.add_count(path, *at, *keys, *bytes)?,
            RuleChange::Delete => self.delete_rule(path, pass)?,
            RuleChange::Forget => self.forget(path)?,
            RuleChange::Offer(offer) => return self.offer(path, offer, pass).map(Done::Rules),
            RuleChange::Finish(lease) => self.finish(path, *lease, pass)?,
            RuleChange::Abort { id, has_failed } => self.abort(path, *id, *has_failed, pass)?,
        }
        Ok(Done::Rules(self.rules.revision))
    }

    fn set_rule(&mut self, path: &Key, change: &LimitsChange, pass: Pass<'_>) -> Result<(), Stop> {
        let before = self.rules.rules.get(path.as_bytes()).cloned();
        if before.is_none() && self.rules.rules.len() >= RULES_MAX {
            return Err(Rejection::Invalid(format!("a cluster has at most {RULES_MAX} rules; delete one")).into());
        }
        let old = before.clone().unwrap_or_default();
        let limits = old.limits.changed(change.clone());
        if limits.keep > Limits::KEEP_MAX {
            return Err(Rejection::Invalid(format!("a rule keeps at most {} revisions", Limits::KEEP_MAX)).into());
        }
        let mut usage = usage(&self.store, path.as_bytes())?.refilled(&old.limits, self.head.stamp_ms);
        // The revision of an unfinished count may be compacted by now.
        if before.is_none() || usage.uncounted.is_some() {
            usage = Usage { uncounted: Some(self.head.revision), keys: 0, bytes: 0, ..usage };
        }
        if old.limits.keep == 0 {
            usage.kept_after = self.head.revision;
        }
        self.trim_kept(path.as_bytes(), &mut usage, limits.keep, Revision::ZERO)?;
        self.set_record(keys::usage(path.as_bytes()), Some(usage.encode()));
        // A job that sets the same rules again and again must not push other events out.
        if before.is_none() || limits != old.limits {
            self.add_event(path.to_bytes(), RuleEventKind::Set(limits.difference(&old.limits)), pass)?;
        }
        let has_new_schema = limits.schema != old.limits.schema;
        if limits.freeze.is_some() || (has_new_schema && !limits.schema.is_empty()) {
            let end =
                if limits.freeze.is_some() { RolloutEnd::OvertakenByFreeze } else { RolloutEnd::OvertakenBySchema };
            self.end_rollouts(end, pass, |_, rollout_path, _| overlap(rollout_path, path.as_bytes()))?;
        }
        let schema_revision = if has_new_schema { self.rules.revision + 1 } else { old.schema_revision };
        let rule = Rule { limits, schema_revision };
        self.set_record(keys::rule(path.as_bytes()), Some(rule.encode()));
        // A copy, because the path may be a slice of a large log entry.
        self.next_rules().rules.insert(path.as_bytes().to_vec().into(), Arc::new(rule));
        Ok(())
    }

    fn add_count(&mut self, path: &Key, at: Revision, keys: u64, bytes: u64) -> Result<(), Fault> {
        let before = usage(&self.store, path.as_bytes())?;
        if before.uncounted == Some(at) {
            let (keys, bytes) =
                (before.keys.saturating_add_unsigned(keys), before.bytes.saturating_add_unsigned(bytes));
            let counted = Usage { uncounted: None, keys, bytes, ..before };
            self.set_record(keys::usage(path.as_bytes()), Some(counted.encode()));
        }
        Ok(())
    }

    fn delete_rule(&mut self, path: &Key, pass: Pass<'_>) -> Result<(), Stop> {
        if !self.rules.rules.contains_key(path.as_bytes()) {
            return Err(Rejection::KeyNotFound { key: path.clone() }.into());
        }
        let mut usage = usage(&self.store, path.as_bytes())?;
        self.trim_kept(path.as_bytes(), &mut usage, 0, Revision::ZERO)?;
        self.set_record(keys::usage(path.as_bytes()), None);
        self.set_record(keys::rule(path.as_bytes()), None);
        self.next_rules().rules.remove(path.as_bytes());
        Ok(self.add_event(path.to_bytes(), RuleEventKind::Deleted, pass)?)
    }
}
