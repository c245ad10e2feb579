//! Writes that take effect only while a lock or a leadership is held.
//!
//! Invariants:
//! - The check and the write are one transaction, so a repeated request id gets the first outcome of both.
//! - A granted contender holds as long as its key exists. So the key and its `create_revision` prove the hold.

use quorate_base::error::RequestError;
use quorate_state::command::{Command, Compare, Fence, RequestId, Target, Txn, TxnOp};
use quorate_state::outcome::{Done, Rejection, TxnResult};

use crate::call::write::unexpected;
use crate::{Call, Written};

impl Call {
    /// Runs an operation if the fence holds. The result is that of the operation as a command of its own.
    pub async fn write_fenced(&self, id: Option<RequestId>, fence: Fence, op: TxnOp) -> Result<Written, RequestError> {
        let holds = Compare::equal(fence.key.clone(), Target::CreateRevision(fence.token));
        let txn = Txn { compares: vec![holds], then: vec![op], otherwise: Vec::new() };
        let written = self.write(id, Command::Txn(txn)).await?;
        let Done::Txn(mut fenced) = written.done else { return Err(unexpected(&written.done)) };
        let done = match fenced.results.pop() {
            Some(TxnResult::Put(done)) => Done::Put(done),
            Some(TxnResult::Delete(done)) => Done::Delete(done),
            Some(TxnResult::Txn(done)) => Done::Txn(done),
            None if !fenced.succeeded => return Err(Rejection::Fenced { key: fence.key, token: fence.token }.into()),
            _ => return Err(unexpected(&Done::Txn(fenced))),
        };
        Ok(Written { done, ..written })
    }
}
