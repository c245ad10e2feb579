//! Re-entrance: an acquire joins the hold that the same owner already has on the same lease.
//!
//! Invariants:
//! - The hold ends when the last acquire that joined it is released.

use quorate_state::command::{Txn, TxnOp};
use quorate_state::outcome::KeyValue;

use super::acquire::{Acquiring, Held, RETRIES_MAX};
use super::contender::{ACQUIRES_MAX, LockDocument, lease_of};
use super::error::LockError;
use super::handle::QueueView;
use super::pending::Undo;
use super::release::{new_value, unchanged};

impl Acquiring<'_> {
    /// Joins the hold of `owner`, or holds at once if the queue is empty. `None`: the owner has no hold, and other
    /// callers are in the queue.
    pub(super) async fn reenter(&self, owner: &str) -> Result<Option<Held>, LockError> {
        if let Some(held) = self.hold_if(self.queue_is_empty()).await? {
            return Ok(Some(held));
        }
        let acquire = self.spec.acquire;
        for _ in 0..RETRIES_MAX {
            let view = self.read_queue().await?;
            let Some((kv, mut document)) = self.hold_of(&view, owner)? else { return Ok(None) };
            let has_joined = document.has(acquire);
            if !has_joined {
                if document.acquires.len() >= ACQUIRES_MAX {
                    return Err(LockError::Conflict(format!(
                        "{owner:?} holds {} {ACQUIRES_MAX} times already, which is the most: release some",
                        self.handle.name
                    )));
                }
                document = document.with(acquire);
            }
            // The attempt that joined may have reported the hold. It may be the later one, although it arrived first.
            let undo = if has_joined { Undo::Nothing } else { Undo::Release { acquire } };
            // The key is written even if the acquire is in it already, so that no earlier attempt takes the acquire
            // out.
            let put = TxnOp::Put(new_value(&kv.key, document.encode()));
            let txn = Txn { compares: vec![unchanged(&kv)], then: vec![put], otherwise: Vec::new() };
            let contender = self.write(&kv.key, txn, undo, false).await?;
            if contender.succeeded {
                let held = self.held(&kv, contender.revision);
                contender.keep();
                // The write above has secured the contender, but not a companion.
                if held.delay_lease.is_some() {
                    self.secure(&kv, held.revision).await?;
                }
                return Ok(Some(held));
            }
        }
        Err(LockError::contended())
    }

    /// The hold of this owner and of the same lease.
    fn hold_of(&self, view: &QueueView, owner: &str) -> Result<Option<(KeyValue, LockDocument)>, LockError> {
        let own_lease = self.handle.name.segment_of(&self.spec.put.key).and_then(lease_of);
        let holders = view.queue.entries().filter(|entry| entry.holds).filter_map(|entry| entry.contender.as_ref());
        for kv in holders.filter_map(|contender| view.kvs.get(&contender.key)) {
            let Some(document) = self.handle.document(kv) else { continue };
            if document.owner != owner || kv.meta.lease != own_lease {
                continue;
            }
            if document.mode() != self.spec.mode {
                return Err(LockError::Conflict(format!(
                    "{owner:?} holds {} as {:?} and cannot hold it as {:?} besides: release it first, or downgrade it",
                    self.handle.name,
                    document.mode(),
                    self.spec.mode
                )));
            }
            return Ok(Some((kv.clone(), document)));
        }
        Ok(None)
    }
}
