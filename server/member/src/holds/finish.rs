//! Finishes a key whose session has ended: releases or deletes it, and starts its lock delay. Also removes flags
//! records that have lost their key.
//!
//! Invariants:
//! - One transaction finishes a key, and it compares all that was read. So any member may try it at any time, and a
//!   second attempt changes nothing.
//! - It does not compare the key's mod revision, so plain puts cannot delay it.
//! - It writes only the key and its two records. A user who may write a flags record may write all three, so a forged
//!   record gains nothing.

use std::sync::Arc;

use bytes::Bytes;
use quorate_base::error::{ConsensusError, RequestError};
use quorate_proto::{Key, Revision};
use quorate_state::command::{Command, Compare, Delete, Owner, Put, Span, Target, Txn, TxnOp};
use quorate_state::holds::{flags_key, held_key};
use quorate_state::outcome::{Done, TxnResult};
use quorate_state::view::ReadError;

use super::{FlagsRecord, KeyHolder, SessionBehavior};
use crate::{Freshness, Member, StoreView, Weight, new_lease_id, unexpected};

/// One command finishes at most this many keys, so that other writes do not wait long for it.
const STEP_KEYS: usize = 128;
/// A release writes the value again. A command takes no more keys once their values have this size.
const STEP_BYTES: usize = 4 << 20;
/// A step gives up a key after this many lost races, so that one busy key cannot hold up all others.
const RACES_MAX: usize = 8;
/// A shorter lock delay is none. Clients that want none send 1 ms, because their libraries leave out a 0.
const DELAY_MS_IGNORED: u64 = 10;
/// The shortest lease.
const DELAY_MS_MIN: u64 = 500;

/// The transaction that finishes one key.
struct Ending {
    key: Key,
    txn: Txn,
    /// The size of the value that it writes again.
    bytes: usize,
}

/// Finishes those of these keys that need it, in a state that is not older than `revision`. False: some are left, because
/// disk space is short or their records change all the time.
pub(super) async fn finish(member: &Arc<Member>, keys: &[Key], mut revision: Revision) -> Result<bool, RequestError> {
    let mut is_complete = true;
    for step in keys.chunks(STEP_KEYS) {
        let (mut open, mut races) = (step.to_vec(), 0);
        while !open.is_empty() {
            let mut endings;
            (endings, open) = plan(member, open, revision).await?;
            let mut submitted = submit(member, &endings).await;
            if matches!(submitted, Err(RequestError::Consensus(ConsensusError::DiskSpace { .. }))) {
                is_complete = false;
                endings.retain(|ending| ending.txn.then.iter().all(|op| matches!(op, TxnOp::Delete(_))));
                submitted = submit(member, &endings).await;
            }
            let Some((written, changed)) = submitted? else { continue };
            revision = written;
            races += usize::from(!changed.is_empty());
            if races <= RACES_MAX {
                open.extend(changed);
            }
        }
        is_complete &= races <= RACES_MAX;
    }
    Ok(is_complete)
}

/// The endings of the first keys, and the keys that do not fit into one command with them.
async fn plan(
    member: &Arc<Member>,
    keys: Vec<Key>,
    revision: Revision,
) -> Result<(Vec<Ending>, Vec<Key>), RequestError> {
    member.own_call().wait_until_fresh(Freshness { min_revision: revision.get(), ..Freshness::LOCAL }).await?;
    // A release wakes the job for one key, which needs no other thread.
    let weight = if keys.len() > 1 { Weight::Heavy } else { Weight::Light };
    let read = move |view: &StoreView<'_>| {
        let (mut endings, mut bytes, mut rest) = (Vec::new(), 0, keys.iter());
        while bytes < STEP_BYTES
            && let Some(key) = rest.next()
        {
            if let Some(ending) = ending(view, key)? {
                bytes += ending.bytes;
                endings.push(ending);
            }
        }
        Ok((endings, rest.cloned().collect()))
    };
    member.read_unchecked(weight, read).await
}

/// Returns the revision after the command, and the keys that have changed since they were read. `None`: there was nothing
/// to submit.
async fn submit(member: &Arc<Member>, endings: &[Ending]) -> Result<Option<(Revision, Vec<Key>)>, RequestError> {
    if endings.is_empty() {
        return Ok(None);
    }
    // Each key has a nested transaction, so a race for one key does not stop the others.
    let then = endings.iter().map(|ending| TxnOp::Txn(ending.txn.clone())).collect();
    let written = member.own_call().vital().write_unbounded(None, Command::Txn(Txn { then, ..Txn::default() })).await?;
    let Done::Txn(done) = &written.done else { return Err(unexpected(&written.done)) };
    let has_succeeded = |at| matches!(done.results.get(at), Some(TxnResult::Txn(nested)) if nested.succeeded);
    let changed = endings.iter().enumerate().filter(|(at, _)| !has_succeeded(*at));
    Ok(Some((Revision(written.header.revision), changed.map(|(_, ending)| ending.key.clone()).collect())))
}

/// `None`: the key has no holder, or its holder lives.
fn ending(view: &StoreView<'_>, key: &Key) -> Result<Option<Ending>, ReadError> {
    let (Some(flags_key), Some(held_key)) = (flags_key(key), held_key(key)) else { return Ok(None) };
    let Some(stored) = view.get(&flags_key, None)? else { return Ok(None) };
    if FlagsRecord::trusted(view, &stored)?.is_none() {
        return Ok(None);
    }
    let kv = view.get(key, None)?;
    let created = kv.as_ref().map_or(Revision::ZERO, |kv| kv.meta.create_revision);
    let mut compares = vec![
        Compare::equal(flags_key.clone(), Target::ModRevision(stored.meta.mod_revision)),
        Compare::equal(key.clone(), Target::CreateRevision(created)),
    ];
    let in_force = kv.as_ref().map_or(Ok(None), |kv| FlagsRecord::in_force(view, &kv.meta, &stored))?;
    let (then, bytes) = match in_force {
        // The delete of the key has ended the lock, without a delay.
        None => (vec![delete(flags_key)], 0),
        Some(record) => {
            let Some(holder) = record.holder else { return Ok(None) };
            let held = view.get(&held_key, None)?;
            if held.as_ref().is_some_and(|held| holder.session.holds(held)) {
                return Ok(None);
            }
            let held_revision = held.map_or(Revision::ZERO, |held| held.meta.mod_revision);
            compares.push(Compare::equal(held_key.clone(), Target::ModRevision(held_revision)));
            let [first, second] = match holder.behavior {
                SessionBehavior::Delete => [delete(key.clone()), delete(flags_key)],
                SessionBehavior::Release => {
                    let emptied = (holder.has_passing_value() && view.guards(key)?.is_frozen).then(Bytes::new);
                    release(key.clone(), emptied, flags_key, record)
                }
            };
            (vec![first, second, delay(held_key, holder)], kv.map_or(0, |kv| kv.value.len()))
        }
    };
    Ok(Some(Ending { key: key.clone(), txn: Txn { compares, then, otherwise: Vec::new() }, bytes }))
}

/// The put raises the key's mod revision, which wakes the contenders. Without a value, the key keeps its own.
fn release(key: Key, value: Option<Bytes>, flags_key: Key, record: FlagsRecord) -> [TxnOp; 2] {
    let touch = Put { value, ..Put::new(key, Bytes::new(), Owner::Keep) };
    let released = FlagsRecord { holder: None, ..record };
    [TxnOp::Put(touch), TxnOp::Put(Put::new(flags_key, released.encode(), Owner::None))]
}

/// An empty held record keeps all sessions out until its lease ends.
fn delay(held_key: Key, holder: KeyHolder) -> TxnOp {
    let delay_ms = holder.bounded_delay_ms();
    if delay_ms <= DELAY_MS_IGNORED {
        return delete(held_key);
    }
    let owner = Owner::Ttl { lease: new_lease_id(), ttl_ms: delay_ms.max(DELAY_MS_MIN) };
    TxnOp::Put(Put::new(held_key, Bytes::new(), owner))
}

fn delete(key: Key) -> TxnOp {
    TxnOp::Delete(Delete::new(Span::Key(key)))
}
