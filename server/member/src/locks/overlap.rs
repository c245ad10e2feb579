//! Protects a hold from the clean-up of other attempts of the same acquire, which may run at a slow or paused member.
//!
//! An attempt deletes a key only if it wrote that key last (`pending.rs`). So the attempt that reports a hold must be
//! the last writer of both the contender and its companion.
//!
//! Invariants:
//! - An acquire with a single attempt makes no further write here, unless another call has changed its contender.

use quorate_base::runtime::due;
use quorate_proto::{Key, Revision};
use quorate_state::command::{Owner, Put, Txn, TxnOp};
use quorate_state::flaw::Flaw;
use quorate_state::outcome::KeyValue;

use super::acquire::Acquiring;
use super::error::LockError;
use super::leaders::created_at;
use super::queues::WaitError;

impl Acquiring<'_> {
    /// Rewrites a contender that holds, and its companion, unless both are last written by this call, at `written`.
    pub(super) async fn secure(&self, kv: &KeyValue, written: Revision) -> Result<(), WaitError> {
        let created = kv.meta.create_revision;
        let companion = self.handle.name.companion_of(self.handle.kind, kv);
        let is_secure = kv.meta.mod_revision == written && (companion.is_none() || created == written);
        if is_secure || Flaw::ReportsUnsecured.is_planted() {
            return Ok(());
        }
        let mut txn = rewrite(&kv.key, created);
        txn.then.extend(companion.map(|key| TxnOp::Txn(rewrite(&key, created))));
        match self.handle.call.clone().until(due::default()).vital().write_if(txn).await? {
            Some(_) => Ok(()),
            None => Err(WaitError::Withdraw(LockError::lost_position(&self.handle.name))),
        }
    }
}

/// Changes only the `mod_revision` of a key, if the key is from this revision.
fn rewrite(key: &Key, created: Revision) -> Txn {
    let put = Put { value: None, ..Put::new(key.clone(), bytes::Bytes::new(), Owner::Keep) };
    Txn { compares: vec![created_at(key, created)], then: vec![TxnOp::Put(put)], otherwise: Vec::new() }
}
