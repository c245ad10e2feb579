//! Gives all keys the values that they had at a past revision, for a restore that stops there.
//!
//! The undoing is a series of ordinary commands, so directories, leases and counts stay consistent.
//!
//! Invariants:
//! - Keys that have not changed since the revision stay as they are. The others get new revisions, in the order in which
//!   they were created.
//! - A deleted key whose lease has ended does not return, because nothing would ever delete it. A key that has a lease now
//!   and had one then keeps the present one, if the old one has ended.
//! - Users, roles and API tokens have no history, and stay.
//! - Nor do access lists, removal rules, null data and the counters of nodes have a history. A deleted node returns without them.

use std::collections::BTreeSet;

use quorate_proto::{Key, LeaseId, Revision};

use crate::apply::{Entry, LogPosition, Machine, Payload};
use crate::command::{Batch, Command, Delete, Envelope, Owner, Principal, Put, Span};
use crate::outcome::{ChangeKind, Fault, RevisionChanges};
use crate::store::{Read, Store};
use crate::view::{ReadError, View};

/// History is read in chunks of this size.
const CHUNK_BYTES: usize = 4 << 20;
/// The commands of one write to the store. With the largest values, they take 100 MiB.
const COMMANDS_MAX: usize = 64;

/// Where a restore stops.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Point {
    Revision(Revision),
    /// The last put up to this time, in ms since 1970. Deletes have no time, so those after that put are undone.
    Time(i64),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rewound {
    pub revision: Revision,
    /// Keys that existed at the revision, and whose lease has ended since.
    pub keys_of_ended_leases: u64,
    /// The snapshot has no put after the time that was asked for. It may be older than that time.
    pub has_no_later_put: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum RewindError {
    #[error("the snapshot has the revisions {first} to {last}; name one of them, or use another snapshot")]
    OutsideHistory { first: Revision, last: Revision },
    #[error(
        "the history of the snapshot has no put up to this time; name a revision from {first} to {last}, or use an older snapshot"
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
        Point::Time(unix_ms) => last_put_until(&view, first, unix_ms)?.ok_or(RewindError::TooEarly { first, last })?,
    };
    let (mut changed, mut has_later_put) = (BTreeSet::new(), false);
    visit_history(&view, revision.next(), |changes| {
        has_later_put |= changes.changes.iter().any(|change| matches!(change.kind, ChangeKind::Put { .. }));
        changed.extend(changes.changes.into_iter().map(|change| change.key));
    })?;
    let mut by_age = Vec::with_capacity(changed.len());
    for key in changed {
        by_age.push((view.get(&key, Some(revision))?.map(|old| old.meta.create_revision), key));
    }
    by_age.sort();

    let has_no_later_put = matches!(point, Point::Time(_)) && !has_later_put;
    let (mut machine, mut rewound) =
        (Machine::open(store)?, Rewound { revision, keys_of_ended_leases: 0, has_no_later_put });
    let mut new_leases = (1..=i64::MAX).rev().filter_map(LeaseId::new);
    for part in by_age.chunks(COMMANDS_MAX) {
        let commands = part.iter().map(|(_, key)| undo(&view, key, &mut new_leases, &mut rewound));
        apply(&mut machine, commands.collect::<Result<_, _>>()?)?;
    }
    Ok(rewound)
}

fn last_put_until<R: Read>(view: &View<R>, first: Revision, unix_ms: i64) -> Result<Option<Revision>, ReadError> {
    // An imported node has its old time, so a put counts as no older than those before it.
    let (mut found, mut latest_ms) = (None, i64::MIN);
    visit_history(view, first, |changes| {
        let times = changes.changes.iter().filter_map(|change| match change.kind {
            ChangeKind::Put { meta, .. } => Some(meta.modified_ms),
            ChangeKind::Delete { .. } => None,
        });
        // A put under a date that has not come yet would hide all later ones.
        if let Some(put_ms) = times.filter(|put_ms| *put_ms <= view.head.stamp_ms).max() {
            latest_ms = latest_ms.max(put_ms);
            found = if latest_ms <= unix_ms { Some(changes.revision) } else { found };
        }
    })?;
    Ok(found)
}

fn visit_history<R: Read>(
    view: &View<R>,
    mut from: Revision,
    mut visit: impl FnMut(RevisionChanges),
) -> Result<(), ReadError> {
    while from <= view.revision() {
        let chunk = view.changes(from, CHUNK_BYTES, |_| true)?;
        chunk.revisions.into_iter().for_each(&mut visit);
        from = chunk.next;
    }
    Ok(())
}

/// The command that gives a key its old value and lease.
fn undo<R: Read>(
    view: &View<R>,
    key: &Key,
    new_leases: &mut impl Iterator<Item = LeaseId>,
    rewound: &mut Rewound,
) -> Result<Command, ReadError> {
    let delete = Command::Delete(Delete::new(Span::Key(key.clone())));
    let Some(old) = view.get(key, Some(rewound.revision))? else { return Ok(delete) };
    let Some(lease) = old.meta.lease else { return Ok(Command::Put(Put::new(old.key, old.value, Owner::None))) };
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
            rewound.keys_of_ended_leases += 1;
            return Ok(delete);
        }
    };
    Ok(Command::Put(Put::new(old.key, old.value, owner)))
}

fn apply<S: Store>(machine: &mut Machine<S>, commands: Vec<Command>) -> Result<(), Fault> {
    let last = machine.applied().0.ok_or_else(|| Fault::Corrupt("an empty store has no history".into()))?;
    let envelope = |command| Envelope { request: None, principal: Principal::Cluster, command };
    let payload =
        Payload::Batch(Batch { stamp_ms: machine.stamp_ms(), commands: commands.into_iter().map(envelope).collect() });
    let applied = machine.apply(&[Entry { position: LogPosition { index: last.index + 1, ..last }, payload }])?;
    match applied.iter().flat_map(|entry| &entry.outcomes).find_map(|outcome| outcome.result.as_ref().err()) {
        Some(rejection) => Err(Fault::Corrupt(format!("an old value cannot be written: {rejection}"))),
        None => Ok(()),
    }
}
