//! The history that a rule keeps: its last revisions, each with its author and the versions that it has replaced.
//!
//! A read at a compacted revision takes the keys as they are now, and undoes the kept changes after that revision.
//!
//! Invariants:
//! - The kept revisions of a rule have no gap after [`Usage::kept_after`]. The oldest one goes first.
//! - A key that has a lease before and after a change is not kept. A read leaves it out, unless it is unchanged.
//! - A forgotten change leaves a mark. A read that would have to undo it fails, so that no `revert` deletes its key.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_proto::{Key, Revision};

use super::judge::{Effect, Pass};
use super::{RuleName, RuleOwner, Usage, covers, names_above, overlap, ranges_of, usage};
use crate::change_log::{Authorship, LoggedChange};
use crate::codec::keys;
use crate::command::{RangeQuery, Span};
use crate::draft::Draft;
use crate::history::{self, Bounds, NEWEST, RangeAnswer};
use crate::outcome::{Fault, KeyValue, RangeDone};
use crate::scan::{self, Wanted};
use crate::store::{Read, visit_prefix};
use crate::versions;
use crate::view::{ReadError, View};

/// The stored size of the kept revisions of one rule.
const BYTES_MAX: u64 = 16 << 20;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct KeptRevision {
    pub(crate) authorship: Authorship,
    pub(crate) changes: Vec<KeptChange>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct KeptChange {
    pub(crate) key: Key,
    pub(crate) before: Option<KeyValue>,
    pub(crate) is_deletion: bool,
    /// Only the key is left of it.
    pub(crate) is_forgotten: bool,
}

impl KeptRevision {
    fn within(mut self, span: &Span) -> Self {
        let bounds = history::bounds_of(span);
        self.changes.retain(|change| bounds.iter().any(|bounds| history::is_within(bounds, change.key.as_bytes())));
        self
    }
}

impl KeptChange {
    pub(crate) fn logged(&self) -> LoggedChange {
        match (&self.before, self.is_deletion) {
            (_, true) => LoggedChange::Deleted,
            (None, false) => LoggedChange::Created,
            (Some(_), false) => LoggedChange::Changed,
        }
    }
}

/// Visits the stored revisions of a rule after `after`, the oldest first.
fn visit<R: Read>(
    read: &R,
    name: &RuleName,
    after: Revision,
    mut visit: impl FnMut(Revision, &[u8]) -> Result<bool, Fault>,
) -> Result<(), Fault> {
    let first = keys::kept(&name.stored(), after.next());
    visit_prefix(read, &first, keys::history_prefix(&first), |key, value| visit(keys::split_past(key)?.1, value))
}

impl<S: Read> Draft<'_, S> {
    /// Keeps the changes of the present command, if the rule has a `count`.
    pub(super) fn keep(
        &mut self,
        name: &RuleName,
        count: u64,
        effects: &[Effect],
        usage: &mut Usage,
        pass: Pass<'_>,
    ) -> Result<(), Fault> {
        let is_kept = |it: &&Effect| it.before.iter().chain(&it.after).any(|(meta, _)| meta.lease.is_none());
        let (mut changes, mut bytes) = (Vec::new(), 0);
        for Effect { key, before, after, .. } in effects.iter().filter(|_| count > 0).filter(is_kept) {
            bytes += (key.as_bytes().len() + before.map_or(0, |(_, value_bytes)| value_bytes)) as u64;
            if bytes > BYTES_MAX {
                // Without this revision, the older ones cannot be reached.
                self.trim_kept(name, usage, 0, Revision::ZERO)?;
                usage.kept_after = self.revision();
                return Ok(());
            }
            let before = before.map(|(meta, _)| history::value_of(&self.store, key, &meta)).transpose()?;
            changes.push(KeptChange { key: key.clone(), before, is_deletion: after.is_none(), is_forgotten: false });
        }
        if changes.is_empty() {
            return Ok(());
        }
        let authorship = Authorship { author: pass.author(), stamp_ms: self.head.stamp_ms };
        let record = KeptRevision { authorship, changes }.encode();
        (usage.kept_revisions, usage.kept_bytes) = (usage.kept_revisions + 1, usage.kept_bytes + record.len() as u64);
        self.set_record(keys::kept(&name.stored(), self.revision()), Some(record));
        self.trim_kept(name, usage, count, Revision::ZERO)
    }

    /// Drops the oldest revisions until at most `count` are left, all of them after `through`.
    pub(super) fn trim_kept(
        &mut self,
        name: &RuleName,
        usage: &mut Usage,
        count: u64,
        through: Revision,
    ) -> Result<(), Fault> {
        let is_over = |it: &Usage| it.kept_revisions > count || it.kept_bytes > BYTES_MAX || it.kept_after < through;
        let mut dropped = Vec::new();
        if is_over(usage) {
            visit(&self.store, name, usage.kept_after, |revision, record| {
                usage.kept_revisions = usage.kept_revisions.saturating_sub(1);
                usage.kept_bytes = usage.kept_bytes.saturating_sub(record.len() as u64);
                usage.kept_after = revision;
                dropped.push(revision);
                Ok(is_over(usage))
            })?;
        }
        for revision in dropped {
            self.set_record(keys::kept(&name.stored(), revision), None);
        }
        Ok(())
    }

    /// A team forgets only in the rules that it may change.
    pub(super) fn forget(&mut self, RuleName { path, owner }: &RuleName, pass: Pass<'_>) -> Result<(), Fault> {
        let (rules, rights) = (Arc::clone(&self.rules), self.rights_in_force(pass.principal));
        for (name, rule) in rules.all() {
            let is_of_team = name.owner == RuleOwner::Team && rights.as_ref().is_none_or(|it| it.may_own(&name.path));
            if rule.limits.keep == 0 || !overlap(&name.path, path) || *owner == RuleOwner::Team && !is_of_team {
                continue;
            }
            let (mut usage, mut found) = (usage(&self.store, &name)?, Vec::new());
            visit(&self.store, &name, usage.kept_after, |revision, record| {
                let kept = KeptRevision::decode(record)?;
                if kept.changes.iter().any(|it| !it.is_forgotten && covers(path, it.key.as_bytes())) {
                    found.push((revision, kept, record.len() as u64));
                }
                Ok(true)
            })?;
            if self.head.state_version < versions::TEAM_RULES {
                let through = found.last().map_or(Revision::ZERO, |(revision, ..)| *revision);
                self.trim_kept(&name, &mut usage, rule.limits.keep, through)?;
                found.clear();
            }
            for (revision, mut kept, old_bytes) in found {
                for change in kept.changes.iter_mut().filter(|it| covers(path, it.key.as_bytes())) {
                    (change.before, change.is_deletion, change.is_forgotten) = (None, false, true);
                }
                let record = kept.encode();
                usage.kept_bytes = usage.kept_bytes.saturating_sub(old_bytes) + record.len() as u64;
                self.set_record(keys::kept(&name.stored(), revision), Some(record));
            }
            self.set_usage(&name, &usage);
        }
        Ok(())
    }
}

impl<R: Read> View<R> {
    /// Answers a plain query whose revision is compacted, from the history that a rule keeps. Attributes are not kept.
    pub fn kept_range(&self, query: &RangeQuery) -> Result<RangeDone, ReadError> {
        let at = query.revision.unwrap_or(self.head.revision);
        let bounds = history::bounds_of(&query.span);
        let compacted = ReadError::Compacted { asked: at, compacted: self.head.compacted };
        let mut undone = self.versions_at(&query.span, at)?.ok_or(compacted)?;
        let mut answer = RangeAnswer::new(query);
        let mut take = |kv: Option<KeyValue>| match kv.filter(|kv| kv.meta.mod_revision <= at) {
            Some(kv) if query.keys_only => answer.take(KeyValue { value: Bytes::new(), ..kv }),
            Some(kv) => answer.take(kv),
            None => true,
        };
        let mut has_room = true;
        for bounds in &bounds {
            scan::scan(&self.read, bounds, NEWEST, Wanted::VALUES, |now| {
                let is_undone = undone.contains_key(&now.key);
                while has_room && let Some(old) = undone.first_entry().filter(|old| *old.key() <= now.key) {
                    has_room = take(old.remove());
                }
                has_room = has_room && (is_undone || take(Some(now)));
                Ok(has_room)
            })?;
        }
        let _ = has_room && undone.into_values().all(take);
        answer.done(|| Ok(0))
    }

    /// The versions at a revision of those keys of a span that have changed since. `None`: no rule has kept all of them.
    fn versions_at(&self, span: &Span, at: Revision) -> Result<Option<BTreeMap<Key, Option<KeyValue>>>, Fault> {
        for (name, _) in self.keepers(span)?.into_iter().filter(|(_, after)| *after <= at) {
            let mut first_changes = BTreeMap::new();
            visit(&self.read, &name, at, |_, record| {
                for change in KeptRevision::decode(record)?.within(span).changes {
                    first_changes.entry(change.key.clone()).or_insert(change);
                }
                Ok(true)
            })?;
            if !first_changes.values().any(|change| change.is_forgotten) {
                return Ok(Some(first_changes.into_iter().map(|(key, change)| (key, change.before)).collect()));
            }
        }
        Ok(None)
    }

    /// The kept changes of a span up to `at`, by their revisions. What one rule has forgotten, another may still have.
    pub(crate) fn kept_revisions(&self, span: &Span, at: Revision) -> Result<BTreeMap<Revision, KeptRevision>, Fault> {
        let mut found = BTreeMap::<Revision, KeptRevision>::new();
        for (name, after) in self.keepers(span)? {
            visit(&self.read, &name, after, |revision, record| {
                let mut kept = KeptRevision::decode(record)?.within(span);
                kept.changes.retain(|change| !change.is_forgotten);
                if revision <= at && kept.changes.len() > found.get(&revision).map_or(0, |known| known.changes.len()) {
                    found.insert(revision, kept);
                }
                Ok(revision < at)
            })?;
        }
        Ok(found)
    }

    /// The rules that keep the history of a whole span, each with the revision after which it does.
    fn keepers(&self, span: &Span) -> Result<Vec<(RuleName, Revision)>, Fault> {
        let (asked, mut keepers) = (history::bounds_of(span), Vec::new());
        let is_inside =
            |(start, end): &Bounds, (first, after): &Bounds| start >= first && end.is_some() && end <= after;
        for name in asked.first().into_iter().flat_map(|(start, _)| names_above(start)) {
            let Some(rule) = self.stored_rule(&name)? else { continue };
            let covered = ranges_of(&name.path);
            if rule.limits.keep > 0 && asked.iter().all(|it| covered.iter().any(|of| is_inside(it, of))) {
                let after = usage(&self.read, &name)?.kept_after;
                keepers.push((name, after));
            }
        }
        Ok(keepers)
    }
}
