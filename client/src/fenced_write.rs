//! Writes that the cluster applies only while a lock or a leadership is held.
//!
//! Invariants:
//! - Fences are sent as compares of a transaction around the write, because the field `fence` has room for only one.
//! - A repeated write always reaches the cluster, even after a loss, because its first attempt may have been applied.

use std::mem::take;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use quorate_proto::v1::txn_op::Op;
use quorate_proto::{Token, v1};
use tokio::time::Instant;

use crate::call::{Call, CallOptions, Safety};
use crate::claim::HoldStatus;
use crate::client::Client;
use crate::endpoints::Endpoint;
use crate::error::{Error, Happened, Reason, Result};
use crate::txn::{OpResult, TxnResponse};
use crate::types::IntoBytes;

/// Ties a write to a lock or a leadership: see [`Put::fence`](crate::Put::fence). A reference to a
/// [`LockGuard`](crate::LockGuard) or a [`Leadership`](crate::Leadership) converts into a fence.
///
/// ```no_run
/// # async fn example(client: quorate::Client, guard: quorate::LockGuard) -> quorate::Result<()> {
/// use quorate::{Fence, Op, Txn};
/// client.txn(Txn::new().then(Op::put("/a", "1")).then(Op::delete("/b"))).fence(&guard).await?;
/// // Another process needs only the key and the token.
/// client.put("/a", "2").fence(Fence::new(guard.key(), guard.token())).await?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Fence {
    key: Bytes,
    token: Token,
    /// `None`: this process has no guard of the hold.
    status: Option<HoldStatus>,
}

impl Fence {
    /// The fence of the holder with this contender key and this token or term.
    pub fn new(key: impl IntoBytes, token: Token) -> Self {
        Self { key: key.into_bytes(), token, status: None }
    }

    /// Like [`LockGuard::check`](crate::LockGuard::check), for tasks and threads that cannot borrow the guard. It also fails
    /// after the guard has ended. A fence from [`Fence::new`] has no guard, and always passes.
    pub fn check(&self) -> Result<()> {
        self.status.as_ref().map_or(Ok(()), HoldStatus::check)
    }

    pub(crate) fn of_guard(key: Bytes, token: Token, status: HoldStatus) -> Self {
        Self { key, token, status: Some(status) }
    }

    /// Marks an operation as fenced, so that [`refuse_fenced_operations`] finds it.
    pub(crate) fn mark(fences: &[Self]) -> Option<v1::Fence> {
        fences.first().map(Self::wire)
    }

    pub(crate) fn wire(&self) -> v1::Fence {
        v1::Fence { key: self.key.clone(), token: self.token.0 }
    }

    fn compare(&self) -> Result<v1::Compare> {
        // A missing key has the create revision 0, so that the token 0 would pass without any lock.
        if self.key.is_empty() || self.token.0 <= 0 {
            return Err(Error::invalid("a fence needs the key of a holder, and its token, which is above 0"));
        }
        Ok(v1::Compare {
            key: self.key.clone(),
            relation: v1::compare::Relation::Equal.into(),
            target: Some(v1::compare::Target::CreateRevision(self.token.0)),
            ..Default::default()
        })
    }

    pub(crate) fn label(&self) -> String {
        format!("{} with token {}", String::from_utf8_lossy(&self.key), self.token)
    }
}

impl std::fmt::Debug for Fence {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Fence({})", self.label())
    }
}

/// Implements the option that fences a write.
macro_rules! fenceable {
    ($builder:ty) => {
        impl $builder {
            /// Applies the request only if the lock or the leadership is still held. Otherwise nothing is written, and the
            /// error has [`Reason::LockLost`](crate::Reason::LockLost). After several calls, all of them must be held.
            ///
            /// The caller needs the right to read the key of the fence. In the limits of a transaction, a fence counts as
            /// one compare, and all fences as one operation.
            pub fn fence(mut self, fence: impl Into<$crate::Fence>) -> Self {
                self.fences.push(fence.into());
                self
            }
        }
    };
}

pub(crate) use fenceable;

impl Client {
    /// Runs one operation if all fences hold. The result is that of the operation as a call of its own.
    pub(crate) async fn run_fenced(&self, mut op: Op, fences: &[Fence], options: CallOptions) -> Result<OpResult> {
        let compares = fences.iter().map(Fence::compare).collect::<Result<_>>()?;
        if options.write_id.is_none() {
            fences.iter().filter_map(|fence| fence.status.as_ref()).try_for_each(HoldStatus::check_held)?;
        }
        // Only the outer transaction may have these.
        let (read, note, override_rules) = match &mut op {
            Op::Txn(txn) => (txn.read.take(), take(&mut txn.note), take(&mut txn.override_rules)),
            Op::Put(put) => (None, take(&mut put.note), take(&mut put.override_rules)),
            Op::Delete(delete) => (None, take(&mut delete.note), take(&mut delete.override_rules)),
            Op::Get(_) | Op::Range(_) => (None, String::new(), false),
        };
        let then = vec![v1::TxnOp { op: Some(op) }];
        let request = v1::TxnRequest { compares, then, read, note, override_rules, ..Default::default() };
        let answer = self.run(FencedTxn { request, fences: fences.into() }, options).await?;
        let TxnResponse { header, replayed, mut results, .. } = answer.into();
        let mut result = results.pop().ok_or_else(unexpected_result)?;
        match &mut result {
            OpResult::Put(put) => (put.header, put.replayed) = (header, replayed),
            OpResult::Delete(delete) => (delete.header, delete.replayed) = (header, replayed),
            OpResult::Txn(txn) => (txn.header, txn.replayed) = (header, replayed),
            OpResult::Get(_) | OpResult::Range(_) => {}
        }
        Ok(result)
    }
}

pub(crate) fn unexpected_result() -> Error {
    Error::protocol("the cluster", "the result of a fenced write is missing, or has the wrong type")
}

/// Refuses a transaction with a fenced operation, because a fence holds for the whole request.
pub(crate) fn refuse_fenced_operations(txn: &v1::TxnRequest) -> Result<()> {
    txn.then.iter().chain(&txn.otherwise).try_for_each(|op| match &op.op {
        Some(Op::Put(v1::PutRequest { fence: Some(_), .. }) | Op::Delete(v1::DeleteRequest { fence: Some(_), .. })) => {
            Err(Error::invalid("an operation has a fence; fence the whole transaction with client.txn(…).fence(…)"))
        }
        Some(Op::Txn(nested)) => refuse_fenced_operations(nested),
        _ => Ok(()),
    })
}

/// A transaction whose compares are those of the fences. A compare that does not hold is a refusal.
#[derive(Clone)]
struct FencedTxn {
    request: v1::TxnRequest,
    fences: Arc<[Fence]>,
}

impl Call for FencedTxn {
    type Answer = v1::TxnResponse;

    fn safety(&self) -> Safety {
        self.request.safety()
    }

    fn is_large(&self) -> bool {
        self.request.is_large()
    }

    fn writes_keys(&self) -> bool {
        self.request.writes_keys()
    }

    fn id_slot(&mut self) -> Option<&mut Option<v1::WriteId>> {
        self.request.id_slot()
    }

    fn log_index(answer: &Self::Answer) -> u64 {
        answer.log_index
    }

    fn send(self, endpoint: Arc<Endpoint>, until: Instant, batching: bool) -> BoxFuture<'static, Result<Self::Answer>> {
        Box::pin(async move {
            let answer = self.request.send(endpoint.clone(), until, batching).await?;
            if answer.succeeded {
                return Ok(answer);
            }
            // With several fences, the answer does not say which hold is lost.
            if let [Fence { status: Some(status), .. }] = &*self.fences {
                status.set_gone();
            }
            let holds = self.fences.iter().map(Fence::label).collect::<Vec<_>>().join(" or ");
            let message =
                format!("nothing was written: the hold {holds} is lost, and another client may hold the lock now");
            Err(Error::refused(Reason::LockLost, Happened::No, &message, &endpoint.address))
        })
    }
}

#[cfg(test)]
mod tests;
