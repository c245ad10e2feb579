//! Ends or changes a hold: release, downgrade, forced release.
//!
//! Invariants:
//! - A change is written only if the key is still as it was when the change was decided.
//! - A contender and its companion are deleted together. No other key is, even if it has the name of a contender.

use bytes::Bytes;
use quorate_proto::{Key, LeaseId, Revision};
use quorate_state::command::{Compare, Delete, Owner, Put, Span, Target, Txn, TxnOp};
use quorate_state::outcome::KeyValue;

use super::acquire::RETRIES_MAX;
use super::contender::LockMode;
use super::error::LockError;
use super::handle::{LockHandle, QueueView};
use super::leaders::created_at;
use super::queue::QueueEntry;

/// The contender whose release is forced.
#[derive(Debug, Clone)]
pub enum ReleaseTarget {
    /// The holder with this token.
    Token(Revision),
    /// The contender with this key, which may be waiting.
    Key(Bytes),
}

/// A contender whose release was forced.
pub struct ForceReleased {
    pub kv: KeyValue,
    pub held: bool,
}

/// Releases one acquire, which may hold or wait. Returns the revision afterwards, and whether there was such an
/// acquire. A token of zero stands for any token.
pub async fn release(
    handle: &LockHandle,
    lease: LeaseId,
    acquire: u64,
    token: Revision,
) -> Result<(Revision, bool), LockError> {
    let Ok(key) = handle.name.key(lease, Some(acquire)) else { return Ok((handle.call.member.hub.revision(), false)) };
    // This member nearly always has the newest value. If not, the transaction fails, and the loop reads behind a
    // barrier.
    let (found, revision) = handle.get(&key).await?;
    if let Some(kv) = handle.queues.recent_holds.take(&key, revision).or(found)
        && is_of(handle, &kv, &key, acquire, token)
        && let Some(revision) = write(handle, without(handle, &kv, acquire)).await?
    {
        return Ok((revision, true));
    }
    for _ in 0..RETRIES_MAX {
        handle.call.barrier().await?;
        let view = handle.read_queue().await?;
        let Some(kv) = own_contender(handle, &view, lease, acquire, token) else { return Ok((view.revision, false)) };
        if let Some(revision) = write(handle, without(handle, kv, acquire)).await? {
            return Ok((revision, true));
        }
    }
    Err(LockError::contended())
}

/// Turns an exclusive hold into a shared one.
pub async fn downgrade(
    handle: &LockHandle,
    lease: LeaseId,
    acquire: u64,
    token: Revision,
) -> Result<Revision, LockError> {
    let name = &handle.name;
    let lost = || LockError::Lost { what: "the hold", name: name.to_string() };
    for _ in 0..RETRIES_MAX {
        handle.call.barrier().await?;
        let view = handle.read_queue().await?;
        let own = own_contender(handle, &view, lease, acquire, token);
        let kv = own.filter(|kv| view.queue.holds(&kv.key)).ok_or_else(lost)?;
        let document = handle.document(kv).ok_or_else(lost)?;
        match document.mode() {
            LockMode::Shared => return Ok(view.revision),
            LockMode::Permit(_) => {
                return Err(LockError::Conflict(format!("a permit of {name} cannot be downgraded; release it")));
            }
            LockMode::Exclusive if document.acquires.len() > 1 => {
                return Err(LockError::Conflict(format!(
                    "{} acquires hold {name} together; downgrade it when the others have released",
                    document.acquires.len()
                )));
            }
            LockMode::Exclusive => {}
        }
        let mut then = vec![TxnOp::Put(new_value(&kv.key, document.shared().encode()))];
        if let Some(companion) = name.companion_of(handle.kind, kv).and_then(|key| view.kvs.get(&key))
            && let Some(document) = handle.document(companion)
        {
            then.push(TxnOp::Put(new_value(&companion.key, document.shared().encode())));
        }
        let txn = Txn { compares: vec![unchanged(kv)], then, otherwise: Vec::new() };
        if let Some(revision) = write(handle, txn).await? {
            return Ok(revision);
        }
    }
    Err(LockError::contended())
}

/// Deletes a contender without its owner. `None`: there is no such contender.
pub async fn force_release(
    handle: &LockHandle,
    target: &ReleaseTarget,
) -> Result<(Revision, Option<ForceReleased>), LockError> {
    for _ in 0..RETRIES_MAX {
        handle.call.barrier().await?;
        let view = handle.read_queue().await?;
        let Some(kv) = find(&view, target) else { return Ok((view.revision, None)) };
        if let Some(revision) = write(handle, deletion(handle, kv)).await? {
            let held = view.queue.holds(&kv.key);
            return Ok((revision, Some(ForceReleased { kv: kv.clone(), held })));
        }
    }
    Err(LockError::contended())
}

fn find<'v>(view: &'v QueueView, target: &ReleaseTarget) -> Option<&'v KeyValue> {
    let contender = match target {
        ReleaseTarget::Key(key) => view.queue.get(&Key::new(key.clone()).ok()?)?,
        ReleaseTarget::Token(token) => {
            let holders = view.queue.entries().filter(|entry| entry.holds);
            holders.filter_map(QueueEntry::first).find(|contender| contender.created == *token)?
        }
    };
    view.kvs.get(&contender.key)
}

/// The contender of this lease by which the acquire holds or waits.
fn own_contender<'v>(
    handle: &LockHandle,
    view: &'v QueueView,
    lease: LeaseId,
    acquire: u64,
    token: Revision,
) -> Option<&'v KeyValue> {
    let key = handle.name.key(lease, Some(acquire)).ok()?;
    view.kvs.values().find(|kv| kv.meta.lease == Some(lease) && is_of(handle, kv, &key, acquire, token))
}

/// Whether the acquire holds or waits by this contender. `own` is the key that the acquire puts itself.
fn is_of(handle: &LockHandle, kv: &KeyValue, own: &Key, acquire: u64, token: Revision) -> bool {
    let has = match handle.document(kv) {
        Some(document) => document.stands_for.is_none() && document.has(acquire),
        None => kv.key == *own,
    };
    has && handle.name.has_contender(&kv.key, &kv.meta) && (token == Revision::ZERO || token == kv.meta.create_revision)
}

/// Takes an acquire out of a hold. The last one deletes the contender.
pub(super) fn without(handle: &LockHandle, kv: &KeyValue, acquire: u64) -> Txn {
    match handle.document(kv) {
        Some(document) if document.acquires.len() > 1 => {
            let put = new_value(&kv.key, document.without(acquire).encode());
            Txn { compares: vec![unchanged(kv)], then: vec![TxnOp::Put(put)], otherwise: Vec::new() }
        }
        _ => deletion(handle, kv),
    }
}

/// Deletes a contender and its companion, if the contender is unchanged.
///
/// The value of the contender names the companion. A client may have written this value itself, and this member
/// withdraws contenders with its own rights. So the named key is deleted only if it was created with the contender.
pub(super) fn deletion(handle: &LockHandle, kv: &KeyValue) -> Txn {
    let delete = |key| TxnOp::Delete(Delete::new(Span::Key(key)));
    let mut then = vec![delete(kv.key.clone())];
    if let Some(companion) = handle.name.companion_of(handle.kind, kv) {
        let compares = vec![created_at(&companion, kv.meta.create_revision)];
        then.push(TxnOp::Txn(Txn { compares, then: vec![delete(companion)], otherwise: Vec::new() }));
    }
    Txn { compares: vec![unchanged(kv)], then, otherwise: Vec::new() }
}

pub(super) fn unchanged(kv: &KeyValue) -> Compare {
    Compare::equal(kv.key.clone(), Target::ModRevision(kv.meta.mod_revision))
}

/// Replaces the value of a key, which keeps its lease.
pub(super) fn new_value(key: &Key, value: Bytes) -> Put {
    Put::new(key.clone(), value, Owner::Keep)
}

/// Writes a change. `None`: the key has changed since the change was decided.
async fn write(handle: &LockHandle, txn: Txn) -> Result<Option<Revision>, LockError> {
    let written = handle.call.clone().vital().write_if(txn).await?;
    Ok(written.map(|written| Revision(written.header.revision)))
}
