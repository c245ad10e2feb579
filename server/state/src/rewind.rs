//! Gives all keys the values and attributes that they had at a past revision, for a restore that stops there.
//!
//! The undoing is a series of ordinary commands, so directories, leases and counts stay consistent.
//!
//! Invariants:
//! - Keys that have not changed since the revision stay as they are. The others get new revisions, in the order in which
//!   they were created.
//! - A deleted key whose lease has ended does not return, because nothing would ever delete it. A key that has a lease now
//!   and had one then keeps the present one, if the old one has ended.
//! - Users, roles, API tokens and rules have no history, and stay. The rules count the undoing, and never refuse it.
//! - A key whose attributes are unknown keeps its present ones, or returns without any and is counted.
//! - Records of the cluster come last, because a flags record is void if it is older than its key.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_proto::{Key, LeaseId, Revision};

use crate::apply::{Entry, LogPosition, Machine, Payload};
use crate::command::{Batch, Command, Delete, Envelope, Expect, Owner, Principal, Put, Span};
use crate::draft::Draft;
use crate::key::flags::{self, StoredFlags};
use crate::key::{KeyEdit, is_of_cluster, past};
use crate::nodes::records::is_node_path;
use crate::outcome::{ChangeKind, Fault, KeyValue, RevisionChanges};
use crate::store::{Read, Store};
use crate::view::{ReadError, View};
use crate::{holds, versions};

/// History is read in chunks of this size.
const CHUNK_BYTES: usize = 4 << 20;
/// The commands of one write to the store. With the largest values, they take 100 MiB.
const COMMANDS_MAX: usize = 64;

/// Where a restore stops.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Point {
    Revision(Revision),
    /// The last revision up to this time, in ms since 1970.
    Time(i64),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rewound {
    pub revision: Revision,
    /// Keys that existed at the revision, and whose lease has ended since.
    pub keys_of_ended_leases: u64,
    /// Deleted paths that are back with the open access list, because the history is too old to have theirs.
    pub keys_of_unknown_attributes: u64,
    /// Keys that have lost an access list which they got after the revision.
    pub keys_protected_later: u64,
    /// The snapshot has no change after the time that was asked for. It may be older than that time.
    pub has_no_later_change: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum RewindError {
    #[error("the snapshot has the revisions {first} to {last}; name one of them, or use another snapshot")]
    OutsideHistory { first: Revision, last: Revision },
    #[error(
        "the history of the snapshot has no change up to this time; name a revision from {first} to {last}, or use an older snapshot"
    )]
    TooEarly { first: Revision, last: Revision },
    #[error(transparent)]
    Unreadable(#[from] ReadError),
    #[error(transparent)]
    Fault(#[from] Fault),
}

/// Rewinds a store, which must not be open elsewhere.
pub fn rewind<S: Store>(store: &S, point: Point) -> Result<Rewound, RewindError> {
    let view = View::new(store.snapshot())?;
    let (first, last) = (view.compact_revision().max(Revision::FIRST), view.revision());
    let revision = match point {
        Point::Revision(revision) if (first..=last).contains(&revision) => revision,
        Point::Revision(_) => return Err(RewindError::OutsideHistory { first, last }),
        Point::Time(unix_ms) => last_until(&view, first, unix_ms)?.ok_or(RewindError::TooEarly { first, last })?,
    };
    let mut changed = BTreeSet::new();
    visit_history(&view, revision.next(), |changes| {
        changed.extend(changes.changes.into_iter().map(|change| change.key));
        Ok(())
    })?;
    changed.extend(past::changes(&view.read, revision, last)?.into_iter().map(|(_, path)| path));
    let by_age = in_order(&view, changed, revision)?;

    let has_no_later_change = matches!(point, Point::Time(_)) && revision == last;
    let (mut machine, mut rewound) = (
        Machine::open(store)?,
        Rewound {
            revision,
            keys_of_ended_leases: 0,
            keys_of_unknown_attributes: 0,
            keys_protected_later: 0,
            has_no_later_change,
        },
    );
    let mut new_leases = (1..=i64::MAX).rev().filter_map(LeaseId::new);
    for part in by_age.chunks(COMMANDS_MAX) {
        let commands = part.iter().map(|key| undo(&view, key, &mut new_leases, &mut rewound));
        apply(&mut machine, commands.collect::<Result<_, _>>()?)?;
    }
    // From state version 7 on, each put has done this.
    if (versions::NODES..versions::ATTRIBUTES).contains(&view.state_version()) {
        let mut draft = Draft::new(store, machine.head, Arc::default(), Arc::default());
        draft.heal_sequences()?;
        store.write(draft.store.into_batch()).map_err(Fault::from)?;
    }
    Ok(rewound)
}

/// The changed keys with their flags records, in the order in which they are undone.
fn in_order<R: Read>(view: &View<R>, mut changed: BTreeSet<Key>, revision: Revision) -> Result<Vec<Key>, ReadError> {
    let mut by_age = Vec::with_capacity(changed.len());
    // The name of a record is greater than its key.
    while let Some(key) = changed.pop_first() {
        let old = view.get(&key, Some(revision))?;
        if has_flags(view, old.as_ref(), revision)? {
            changed.extend(holds::flags_key(&key));
        }
        by_age.push((is_of_cluster(key.as_bytes()), old.map(|old| old.meta.create_revision), key));
    }
    by_age.sort();
    Ok(by_age.into_iter().map(|(_, _, key)| key).collect())
}

fn has_flags<R: Read>(view: &View<R>, kv: Option<&KeyValue>, revision: Revision) -> Result<bool, Fault> {
    kv.map_or(Ok(false), |kv| Ok(flags::in_force(&view.read, &kv.key, &kv.meta, revision)?.is_some()))
}

fn last_until<R: Read>(view: &View<R>, first: Revision, unix_ms: i64) -> Result<Option<Revision>, ReadError> {
    // An imported node has its old time, so a revision counts as no older than those before it.
    let (mut found, mut latest_ms) = (None, i64::MIN);
    visit_history(view, first, |changes| {
        // A revision without an author has only the times of its puts.
        let of_puts = changes.changes.iter().filter_map(|change| match change.kind {
            ChangeKind::Put { meta, .. } => Some(meta.modified_ms),
            ChangeKind::Delete { .. } => None,
        });
        let made_ms = view.authorship(changes.revision)?.map(|authorship| authorship.stamp_ms).or(of_puts.max());
        // A write under a date that has not come yet would hide all later ones.
        if let Some(made_ms) = made_ms.filter(|made_ms| *made_ms <= view.head.stamp_ms) {
            latest_ms = latest_ms.max(made_ms);
            found = if latest_ms <= unix_ms { Some(changes.revision) } else { found };
        }
        Ok(())
    })?;
    Ok(found)
}

fn visit_history<R: Read>(
    view: &View<R>,
    mut from: Revision,
    mut visit: impl FnMut(RevisionChanges) -> Result<(), Fault>,
) -> Result<(), ReadError> {
    while from <= view.revision() {
        let chunk = view.changes(from, CHUNK_BYTES, |_| true)?;
        chunk.revisions.into_iter().try_for_each(&mut visit)?;
        from = chunk.next;
    }
    Ok(())
}

/// The command that gives a key its old value, lease and attributes.
fn undo<R: Read>(
    view: &View<R>,
    key: &Key,
    new_leases: &mut impl Iterator<Item = LeaseId>,
    rewound: &mut Rewound,
) -> Result<Command, ReadError> {
    let delete = Command::Delete(Delete::new(Span::Key(key.clone())));
    let Some(old) = view.get(key, Some(rewound.revision))? else { return Ok(delete) };
    // A put would bring a void flags record into force.
    if let Some(of) = holds::key_of(key)
        && StoredFlags::of(&view.read, &old)?.is_some()
        && !has_flags(view, view.get(&of, Some(rewound.revision))?.as_ref(), rewound.revision)?
    {
        return Ok(delete);
    }
    let Some(lease) = old.meta.lease else { return put(view, old, Owner::None, rewound) };
    let present = view.get(key, None)?.and_then(|now| now.meta.lease);
    let owner = match view.lease(lease)? {
        Some(_) if present == Some(lease) => Owner::Keep,
        // The lease has moved with the value to another key, and ends when that key is undone.
        Some(record) if record.own_key => {
            let unused = new_leases.find(|id| matches!(view.lease(*id), Ok(None))).unwrap_or(lease);
            Owner::Ttl { lease: unused, ttl_ms: record.ttl_ms }
        }
        Some(_) => Owner::Lease(lease),
        None if present.is_some() => Owner::Keep,
        None => {
            rewound.keys_of_ended_leases += u64::from(!is_of_cluster(key.as_bytes()));
            return Ok(delete);
        }
    };
    put(view, old, owner, rewound)
}

fn put<R: Read>(view: &View<R>, old: KeyValue, lease: Owner, rewound: &mut Rewound) -> Result<Command, ReadError> {
    let attributes = view.attributes(&old, Some(rewound.revision))?;
    let KeyValue { key, value, meta } = old;
    if attributes.is_none() && view.state_version() >= versions::NODES && is_node_path(&key) {
        let was_deleted = view.get(&key, None)?.is_none_or(|now| now.meta.create_revision != meta.create_revision);
        rewound.keys_of_unknown_attributes += u64::from(was_deleted);
    }
    if view.state_version() < versions::ATTRIBUTES || is_of_cluster(key.as_bytes()) {
        return Ok(Command::Put(Put::new(key, value, lease)));
    }
    if let Some(then) = &attributes {
        rewound.keys_protected_later += u64::from(view.was_protected_after(&key, rewound.revision, &then.access)?);
    }
    let (value, expect) = (Some(value), Expect::Anything);
    Ok(Command::Edit(vec![KeyEdit { key, value, lease, expect, attributes, force: true }]))
}

fn apply<S: Store>(machine: &mut Machine<S>, commands: Vec<Command>) -> Result<(), Fault> {
    let last = machine.applied().0.ok_or_else(|| Fault::Corrupt("an empty store has no history".into()))?;
    let envelope = |command| Envelope::new(None, Principal::Cluster, command);
    let payload =
        Payload::Batch(Batch { stamp_ms: machine.stamp_ms(), commands: commands.into_iter().map(envelope).collect() });
    let applied = machine.apply(&[Entry { position: LogPosition { index: last.index + 1, ..last }, payload }])?;
    match applied.iter().flat_map(|entry| &entry.outcomes).find_map(|outcome| outcome.result.as_ref().err()) {
        Some(rejection) => Err(Fault::Corrupt(format!("an old value cannot be written: {rejection}"))),
        None => Ok(()),
    }
}
