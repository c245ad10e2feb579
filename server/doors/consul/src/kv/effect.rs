//! The transactions that change keys together with their records.
//!
//! Invariants:
//! - A transaction has only the net effect of a plan, because the store changes a key once in a revision.
//! - Its compares hold only if the plan would decide the same again.
//! - A flags record is put only together with its key, and a put keeps the lease of the key.
//! - A delete never ends a lock delay.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_base::flaw::ProcessFlaw;
use quorate_member::holds::SessionId;
use quorate_proto::{Key, Revision};
use quorate_state::command::{Compare, Delete, Owner, Put, Relation, Span, Target, Txn, TxnOp};
use quorate_state::holds::{flags_key, flags_span, held_key, held_span};

use super::entry::KeyEntry;
use super::names::{KeyRange, span_of};
use super::plan::{KeyPlan, PlannedKey, Reliance};
use crate::{Answered, ConsulError};

/// A write compares each key of the trees that its request reads. These bound the size of its log entry.
const TREE_KEYS_MAX: usize = 10_000;
const TREE_KEY_BYTES_MAX: usize = 4 << 20;

/// A put that needs no read. The nested transaction of either branch fails if the key has a flags record.
pub(super) fn plain_put(key: &Key, value: Bytes) -> Txn {
    let without_record = |then| {
        let compares = flags_key(key).map(|record| Compare::equal(record, Target::Exists(false)));
        vec![TxnOp::Txn(Txn { compares: compares.into_iter().collect(), then, otherwise: Vec::new() })]
    };
    Txn {
        compares: vec![Compare::equal(key.clone(), Target::Value(value.clone()))],
        then: without_record(Vec::new()),
        otherwise: without_record(vec![TxnOp::Put(Put::new(key.clone(), value, Owner::Keep))]),
    }
}

/// Deletes keys with their flags, and ends their locks. It needs no read.
pub(super) fn removal(keys: Span) -> Vec<TxnOp> {
    let (flags, held) = match &keys {
        Span::Key(key) => (Vec::from_iter(flags_key(key).map(Span::Key)), Vec::from_iter(held_key(key).map(Span::Key))),
        range => (flags_span(range), held_span(range)),
    };
    [keys].into_iter().chain(flags).map(delete).chain(held.into_iter().map(delete_unless_delayed)).collect()
}

fn delete(span: Span) -> TxnOp {
    TxnOp::Delete(Delete::new(span))
}

/// Deletes `held` records unless one of them is a lock delay. The others are then void, and end with their sessions.
fn delete_unless_delayed(held: Span) -> TxnOp {
    let target = Target::Value(Bytes::new());
    let no_delay = Compare { span: held.clone(), empty_as_missing: false, relation: Relation::NotEqual, target };
    TxnOp::Txn(Txn { compares: vec![no_delay], then: vec![delete(held)], otherwise: Vec::new() })
}

impl KeyPlan {
    /// `None`: the plan changes nothing.
    pub fn effect(&self) -> Answered<Option<Txn>> {
        let written: Vec<&Key> = self.keys.iter().filter(|(_, it)| it.is_written()).map(|(key, _)| key).collect();
        let deleted = merged(&self.deleted_trees).into_iter().flat_map(|range| around(range, &written));
        let mut then: Vec<TxnOp> = deleted.map(span_of).flat_map(removal).collect();
        for (key, planned) in &self.keys {
            match &planned.current {
                Some(entry) if planned.is_written() => planned.add_puts(key, entry, &mut then),
                None if planned.was_deleted => then.extend(removal(Span::Key(key.clone()))),
                _ => {}
            }
        }
        if then.is_empty() {
            return Ok(None);
        }
        let mut compares: Vec<Compare> = self.keys.iter().flat_map(|(key, planned)| planned.compares(key)).collect();
        if !ProcessFlaw::UncomparedTree.is_planted() {
            compares.extend(self.tree_compares()?);
        }
        compares.extend(merged(&self.scanned_trees).into_iter().map(|range| Compare {
            span: span_of(range),
            empty_as_missing: false,
            relation: Relation::Less,
            target: Target::CreateRevision(self.revision.next()),
        }));
        if self.may_compare_sessions && !ProcessFlaw::UncomparedSession.is_planted() {
            let sessions: BTreeSet<_> = self.keys.values().flat_map(PlannedKey::passing_holders).collect();
            compares.extend(sessions.into_iter().map(|session| Compare::equal(session.key(), Target::Exists(true))));
        }
        Ok(Some(Txn { compares, then, otherwise: Vec::new() }))
    }

    /// No key of a tree that was read is newer than the view, and none is gone.
    fn tree_compares(&self) -> Answered<Vec<Compare>> {
        let keys: BTreeSet<&Key> = self.tree_keys.iter().collect();
        if keys.len() > TREE_KEYS_MAX || keys.iter().map(|key| key.as_bytes().len()).sum::<usize>() > TREE_KEY_BYTES_MAX
        {
            return Err(ConsulError::too_large(format!(
                "A transaction that writes can read trees of at most {TREE_KEYS_MAX} keys, with {} MiB of names; read \
                 larger ones in another request",
                TREE_KEY_BYTES_MAX >> 20
            )));
        }
        let not_newer = merged(&self.read_trees).into_iter().map(|range| Compare {
            span: span_of(range),
            empty_as_missing: false,
            relation: Relation::Less,
            target: Target::ModRevision(self.revision.next()),
        });
        Ok(not_newer.chain(keys.into_iter().map(|key| Compare::equal(key.clone(), Target::Exists(true)))).collect())
    }
}

impl PlannedKey {
    fn compares(&self, key: &Key) -> Vec<Compare> {
        let (created, modified) =
            self.stored.as_ref().map_or((Revision::ZERO, Revision::ZERO), |stored| (stored.created, stored.modified));
        let target = match self.reliance {
            Reliance::Nothing => return Vec::new(),
            Reliance::Lifetime => Target::CreateRevision(created),
            Reliance::Content if ProcessFlaw::UncomparedIndex.is_planted() => Target::CreateRevision(created),
            Reliance::Content => Target::ModRevision(modified),
        };
        let unchanged = |record: Option<Key>, revision| Some(Compare::equal(record?, Target::ModRevision(revision)));
        let mut compares = vec![Compare::equal(key.clone(), target)];
        compares.extend(unchanged(flags_key(key), self.flags_revision));
        if self.relies_on_held && !ProcessFlaw::UncomparedHold.is_planted() {
            // The record ends with the session's lease. So this fails from the moment at which the session ends.
            let revision = self.held.as_ref().map_or(Revision::ZERO, |held| held.meta.mod_revision);
            compares.extend(unchanged(held_key(key), revision));
        }
        compares
    }

    /// The sessions whose lock the plan has begun and ended again. No held record gets their lease, so the store would not
    /// notice their end.
    fn passing_holders(&self) -> impl Iterator<Item = SessionId> {
        self.acquirers.iter().rev().skip(usize::from(self.was_acquired)).copied()
    }

    fn add_puts(&self, key: &Key, entry: &KeyEntry, ops: &mut Vec<TxnOp>) {
        let owner = if self.was_deleted { Owner::None } else { Owner::Keep };
        ops.push(TxnOp::Put(Put::new(key.clone(), entry.value.clone(), owner)));
        let (Some(flags), Some(held)) = (flags_key(key), held_key(key)) else { return };
        let before = self.stored.as_ref().map(|stored| stored.record).unwrap_or_default();
        if entry.record.is_unset() {
            ops.extend((self.flags_revision != Revision::ZERO).then(|| delete(Span::Key(flags))));
        } else if entry.record != before {
            ops.push(TxnOp::Put(Put::new(flags, entry.record.encode(), Owner::None)));
        }
        match entry.record.holder.map(|holder| holder.session) {
            // The store rejects this put if the session has ended.
            Some(session) if self.was_acquired => {
                ops.push(TxnOp::Put(Put::new(held, session.held_value(), Owner::Lease(session.lease()))));
            }
            None if before.holder.is_some() => ops.push(delete_unless_delayed(Span::Key(held))),
            _ => {}
        }
    }
}

/// The same keys as ranges in order that do not overlap.
fn merged(ranges: &[KeyRange]) -> Vec<KeyRange> {
    let mut ranges = ranges.to_vec();
    ranges.sort_unstable();
    ranges.dedup_by(|(start, end), (_, upto)| {
        let overlaps = start <= upto;
        if overlaps && end > upto {
            *upto = end.clone();
        }
        overlaps
    });
    ranges
}

/// The parts of a range between these keys, which are in order.
fn around((mut start, end): KeyRange, keys: &[&Key]) -> Vec<KeyRange> {
    let mut parts = Vec::new();
    for key in keys {
        if (&start[..]..&end[..]).contains(&key.as_bytes()) {
            parts.push((std::mem::replace(&mut start, Key::after(key.as_bytes()).into()), key.to_bytes()));
        }
    }
    parts.push((start, end));
    parts.retain(|(start, end)| start < end);
    parts
}
