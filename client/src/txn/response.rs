//! The answer to a transaction, and the results of its operations.
//!
//! Invariants:
//! - The results have the order of the operations that ran.

use quorate_proto::v1;

use crate::kv::{DeleteResponse, PutResponse, RangeResponse};
use crate::types::{Header, KeyValue};

/// The answer to a transaction.
///
/// ```no_run
/// # async fn example(client: quorate::Client, txn: quorate::Txn) -> quorate::Result<()> {
/// for result in client.txn(txn).await?.results { println!("{result:?}"); }
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TxnResponse {
    /// The answering member, and the revision that the answer reflects.
    pub header: Header,
    /// All conditions held, so the `then` operations ran.
    pub succeeded: bool,
    /// One result for each operation that ran, in their order.
    pub results: Vec<OpResult>,
    /// The cluster had already applied this transaction in an earlier attempt, whose answer was lost. Decision,
    /// revision and counts are those of that attempt. Values that were read are not returned again.
    pub replayed: bool,
}

/// The result of one operation of a transaction. Its header is empty: use that of the [`TxnResponse`].
///
/// ```no_run
/// # fn example(answer: quorate::TxnResponse) {
/// if let Some(quorate::OpResult::Get(Some(kv))) = answer.results.first() { println!("{}", kv.value_text()); }
/// # }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OpResult {
    /// The key that was read; `None` when it does not exist.
    Get(Option<KeyValue>),
    /// The result of a range.
    Range(RangeResponse),
    /// The result of a put.
    Put(PutResponse),
    /// The result of a delete.
    Delete(DeleteResponse),
    /// The result of a nested transaction.
    Txn(TxnResponse),
}

impl From<v1::TxnResponse> for TxnResponse {
    fn from(answer: v1::TxnResponse) -> Self {
        Self {
            header: answer.header.into(),
            succeeded: answer.succeeded,
            results: answer.responses.into_iter().filter_map(|each| each.response.map(Into::into)).collect(),
            replayed: answer.replayed,
        }
    }
}

impl From<v1::txn_op_response::Response> for OpResult {
    fn from(response: v1::txn_op_response::Response) -> Self {
        use v1::txn_op_response::Response;
        match response {
            Response::Get(get) => Self::Get(get.kv.map(Into::into)),
            Response::Range(range) => Self::Range(range.into()),
            Response::Put(put) => Self::Put(put.into()),
            Response::Delete(delete) => Self::Delete(delete.into()),
            Response::Txn(txn) => Self::Txn(txn.into()),
        }
    }
}
