//! The history that a rule keeps: its last revisions, each with its author and the versions that it has replaced.
//!
//! A read at a compacted revision takes the keys as they are now, and undoes the kept changes after that revision.
//!
//! Invariants:
//! - The kept revisions of a rule have no gap after [`Usage::kept_after`]. The oldest one goes first.
//! - A key that has a lease before and after a change is not kept. A read leaves it out, unless it is unchanged.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_proto::{Key, Revision};

use super::judge::{Effect, Pass};
use super::{Rule, Usage, covers, overlap, paths_above, ranges_of, usage};
use crate::change_log::{Authorship, LoggedChange};
use crate::codec::keys;
use crate::command::{RangeQuery, Span};
use crate::draft::Draft;
use crate::history::{self, Bounds, NEWEST, RangeAnswer};
use crate::outcome::{Fault, KeyValue, RangeDone};
use crate::scan::{self, Wanted};
use crate::store::{Read, visit_prefix};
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
    path: &[u8],
    after: Revision,
    mut visit: impl FnMut(Revision, &[u8]) -> Result<bool, Fault>,
) -> Result<(), Fault> {
    let first = keys::kept(path, after.next());
    visit_prefix(read, &first, keys::history_prefix(&first), |key, value| visit(keys::split_past(key)?.1, value))
}

impl<S: Read> Draft<'_, S> {
    /// Keeps the changes of the present command, if the rule has a `count`.
    pub(super) fn keep(
        &mut self,
        path: &[u8],
        count: u64,
        effects: &[Effect],
        usage: &mut Usage,
        pass: Pass<'_>,
    ) -> Result<(), Fault> {
        let is_kept = |it: &&Effect| it.before.iter().chain(&it.after).any(|(meta, _)| meta.lease.is_none());
        let (mut changes, mut bytes) = (Vec::new(), 0);
        for Effect { key, before, after } in effects.iter().filter(|_| count > 0).filter(is_kept) {
            bytes += (key.as_bytes().len() + before.map_or(0, |(_, value_bytes)| value_bytes)) as u64;
            if bytes > BYTES_MAX {
                // Without this revision, the older ones cannot be reached.
                self.trim_kept(path, usage, 0, Revision::ZERO)?;
                usage.kept_after = self.revision();
                return Ok(());
            }
            let before = before.map(|(meta, _)| history::value_of(&self.store, key, &meta)).transpose()?;
            changes.push(KeptChange { key: key.clone(), before, is_deletion: after.is_none() });
        }
        if changes.is_empty() {
            return Ok(());
        }
        let authorship = Authorship { author: pass.author(), stamp_ms: self.head.stamp_ms };
        let record = KeptRevision { authorship, changes }.encode();
        (usage.kept_revisions, usage.kept_bytes) = (usage.kept_revisions + 1, usage.kept_bytes + record.len() as u64);
        self.set_record(keys::kept(path, self.revision()), Some(record));
        self.trim_kept(path, usage, count, Revision::ZERO)
    }

    /// Drops the oldest revisions until at most `count` are left, all of them after `through`.
    pub(super) fn trim_kept(
        &mut self,
        path: &[u8],
        usage: &mut Usage,
        count: u64,
        through: Revision,
    ) -> Result<(), Fault> {
        let is_over = |it: &Usage| it.kept_revisions > count || it.kept_bytes > BYTES_MAX || it.kept_after < through;
        let mut dropped = Vec::new();
        if is_over(usage) {
            visit(&self.store, path, usage.kept_after, |revision, record| {
                usage.kept_revisions = usage.kept_revisions.saturating_sub(1);
                usage.kept_bytes = usage.kept_bytes.saturating_sub(record.len() as u64);
                usage.kept_after = revision;
                dropped.push(revision);
                Ok(is_over(usage))
            })?;
        }
        for revision in dropped {
            self.set_record(keys::kept(path, revision), None);
        }
        Ok(())
    }

    pub(super) fn forget(&mut self, path: &Key) -> Result<(), Fault> {
        let rules = Arc::clone(&self.rules);
        for (of_rule, rule) in
            rules.rules.iter().filter(|(it, rule)| rule.limits.keep > 0 && overlap(it, path.as_bytes()))
        {
            let (mut usage, mut through) = (usage(&self.store, of_rule)?, Revision::ZERO);
            visit(&self.store, of_rule, usage.kept_after, |revision, record| {
                if KeptRevision::decode(record)?.changes.iter().any(|it| covers(path.as_bytes(), it.key.as_bytes())) {
                    through = revision;
                }
                Ok(true)
            })?;
            self.trim_kept(of_rule, &mut usage, rule.limits.keep, through)?;
            self.set_record(keys::usage(of_rule), Some(usage.encode()));
        }
        Ok(())
    }
}

impl<R: Read> View<R> {
    /// Answers a plain query whose revision is compacted, from the history that a rule keeps. Attributes are not kept.
    pub fn kept_range(&self, query: &RangeQuery) -> Result<RangeDone, ReadError> {
        let at = query.revision.unwrap_or(self.head.revision);
        let keeper = self.keeper(&query.span)?.filter(|(_, after)| *after <= at);
        let (path, _) = keeper.ok_or(ReadError::Compacted { asked: at, compacted: self.head.compacted })?;
        let (mut undone, bounds) = (BTreeMap::new(), history::bounds_of(&query.span));
        visit(&self.read, &path, at, |_, record| {
            for KeptChange { key, before, .. } in KeptRevision::decode(record)?.changes {
                if bounds.iter().any(|bounds| history::is_within(bounds, key.as_bytes())) {
                    undone.entry(key).or_insert(before);
                }
            }
            Ok(true)
        })?;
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

    /// The kept revisions up to `at` that may have changed a span, the newest first.
    pub(crate) fn kept_revisions(&self, span: &Span, at: Revision) -> Result<Vec<(Revision, KeptRevision)>, Fault> {
        let mut found = Vec::new();
        if let Some((path, after)) = self.keeper(span)? {
            visit(&self.read, &path, after, |revision, record| {
                if revision <= at {
                    found.push((revision, KeptRevision::decode(record)?));
                }
                Ok(revision < at)
            })?;
        }
        found.reverse();
        Ok(found)
    }

    /// Of the rules that cover a whole span, the one whose history reaches back furthest.
    fn keeper(&self, span: &Span) -> Result<Option<(Bytes, Revision)>, Fault> {
        let (asked, mut keepers) = (history::bounds_of(span), Vec::new());
        let is_inside =
            |(start, end): &Bounds, (first, after): &Bounds| start >= first && end.is_some() && end <= after;
        for path in asked.first().into_iter().flat_map(|(start, _)| paths_above(start)) {
            let Some(rule) = self.read.get(&keys::rule(path))? else { continue };
            let covered = ranges_of(path);
            if Rule::decode(&rule)?.limits.keep > 0 && asked.iter().all(|it| covered.iter().any(|of| is_inside(it, of)))
            {
                keepers.push((Bytes::copy_from_slice(path), usage(&self.read, path)?.kept_after));
            }
        }
        Ok(keepers.into_iter().min_by_key(|(_, after)| *after))
    }
}
