//! A gRPC message at the proxy. Calls on keys look the same here whether they come alone or in a batch.

use std::sync::Arc;

use bytes::Bytes;
use quorate_proto::v1::batch_item::Request;
use quorate_proto::v1::error_detail::{Action, Happened, Kind};
use quorate_proto::v1::{self, ErrorDetail};
use tokio::time::Instant;

use super::Verdict;

pub(super) const BATCH: &str = "Batch/Execute";

#[derive(Clone)]
pub struct Message {
    pub port: usize,
    /// Identifies the call among all calls at this proxy.
    pub stream: u64,
    /// Such as `Kv/Put`.
    pub method: Arc<str>,
    pub is_request: bool,
    pub payload: Bytes,
    pub at: Instant,
}

impl Message {
    pub fn is(&self, method: &str) -> bool {
        *self.method == *method
    }

    /// Whether this is an answer of the method. The empty message of an idle stream is none.
    pub fn answers(&self, method: &str) -> bool {
        self.is(method) && !self.is_request && !self.payload.is_empty()
    }

    /// Whether this is an answer to a write. In a batch, it may also be an answer to a read.
    pub fn answers_write(&self) -> bool {
        ["Kv/Put", "Kv/Delete", "Kv/Txn", BATCH].iter().any(|method| self.answers(method))
    }

    pub fn is_write(&self) -> bool {
        !self.write_ids().is_empty()
    }

    /// The id of each write of keys in this request. A missing id has only zeros.
    pub fn write_ids(&self) -> Vec<v1::WriteId> {
        let id = |call| match call {
            Request::Put(put) => Some(put.id.unwrap_or_default()),
            Request::Delete(delete) => Some(delete.id.unwrap_or_default()),
            Request::Txn(txn) => Some(txn.id.unwrap_or_default()),
            Request::Get(_) | Request::Range(_) => None,
        };
        self.calls_on_keys().into_iter().filter_map(id).collect()
    }

    pub fn calls_on_keys(&self) -> Vec<Request> {
        match &*self.method {
            _ if !self.is_request => Vec::new(),
            "Kv/Get" => vec![Request::Get(self.decode())],
            "Kv/Put" => vec![Request::Put(self.decode())],
            "Kv/Delete" => vec![Request::Delete(self.decode())],
            "Kv/Range" => vec![Request::Range(self.decode())],
            "Kv/Txn" => vec![Request::Txn(self.decode())],
            BATCH => self.decode::<v1::BatchRequest>().items.into_iter().filter_map(|item| item.request).collect(),
            _ => Vec::new(),
        }
    }

    /// A malformed message has default values here. The member refuses it.
    pub fn decode<M: prost::Message + Default>(&self) -> M {
        M::decode(self.payload.clone()).unwrap_or_default()
    }
}

/// The refusal that a member sends for this reason.
pub fn refusal(kind: Kind, retry_after_ms: u64) -> Verdict {
    let (happened, action) = match kind {
        Kind::Deadline | Kind::MemberFailed => (Happened::Unknown, Action::RetrySameId),
        Kind::NoQuorum | Kind::ShuttingDown | Kind::Overloaded => (Happened::No, Action::Retry),
        Kind::RequestExpired => (Happened::Unknown, Action::GiveUp),
        _ => (Happened::No, Action::FixRequest),
    };
    let (kind, happened, action) = (kind.into(), happened.into(), action.into());
    Verdict::Refuse(ErrorDetail { kind, happened, action, retry_after_ms, ..ErrorDetail::default() })
}
