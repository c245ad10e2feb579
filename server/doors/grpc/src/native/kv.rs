//! `Kv`: keys, ranges, directories, transactions, compaction.
//!
//! Invariants:
//! - Each method is one read or one command.
//! - An answer is marked as `replayed` if it is remembered from an earlier attempt. It then lacks the values that were
//!   asked for.

use futures::future::BoxFuture;
use quorate_member::{Call, Freshness, Written};
use quorate_proto::v1;
use quorate_proto::v1::kv_server::Kv;
use quorate_state::command::{Command, Fence, RequestId, TxnOp};
use quorate_state::outcome::Done;
use tonic::Request;

use super::{fenced, nodes, reads, unary, whole_keys};
use crate::Reply;
use crate::answers::errors::{Refusal, Result, unexpected_outcome};
use crate::answers::{convert, sizes};
use crate::requests::{validate, validate_txn};

pub struct KvService;

pub async fn put(call: Call, mut request: v1::PutRequest) -> Result<v1::PutResponse> {
    let call = validate::authored(call, &mut request.note, request.override_rules)?;
    let id = validate::request_id(request.id.as_ref())?;
    let fence = validate::fence(request.fence.take())?;
    let put = validate::put(request)?;
    let written = match fence {
        None => call.write(id, Command::Put(put)).await?,
        Some(fence) => write_fenced(&call, id, fence, TxnOp::Put(put)).await?,
    };
    let Done::Put(done) = written.done else { return Err(unexpected_outcome(&written.done)) };
    let response = convert::put(done, Some(written.header), written.log_index);
    Ok(v1::PutResponse { replayed: written.replayed, ..response })
}

pub async fn delete(call: Call, mut request: v1::DeleteRequest) -> Result<v1::DeleteResponse> {
    let call = validate::authored(call, &mut request.note, request.override_rules)?;
    let id = validate::request_id(request.id.as_ref())?;
    let fence = validate::fence(request.fence.take())?;
    let delete = validate::delete(request)?;
    let written = match fence {
        None => call.write(id, Command::Delete(delete)).await?,
        Some(fence) => write_fenced(&call, id, fence, TxnOp::Delete(delete)).await?,
    };
    let Done::Delete(done) = written.done else { return Err(unexpected_outcome(&written.done)) };
    let response = convert::delete(done, Some(written.header), written.log_index);
    Ok(v1::DeleteResponse { replayed: written.replayed, ..response })
}

/// A transaction that only reads also goes through the log. This makes it linearizable.
pub async fn txn(call: Call, mut request: v1::TxnRequest) -> Result<v1::TxnResponse> {
    let call = validate::authored(call, &mut request.note, request.override_rules)?.with_foreign_branches();
    let id = validate::request_id(request.id.as_ref())?;
    if let Some(read) = request.read.filter(|read| read.min_revision != 0) {
        call.wait_until_fresh(Freshness { min_revision: read.min_revision, ..Freshness::LOCAL }).await?;
    }
    let fence = validate::fence(request.fence.take())?;
    let txn = validate_txn::txn(request, call.member().limits())?;
    sizes::make_room(&call, &txn).await?;
    let written = match fence {
        None => call.write(id, Command::Txn(txn.clone())).await?,
        Some(fence) => write_fenced(&call, id, fence, TxnOp::Txn(txn.clone())).await?,
    };
    let Done::Txn(done) = written.done else { return Err(unexpected_outcome(&written.done)) };
    let response = convert::txn(done, &txn, Some(written.header), written.log_index);
    Ok(v1::TxnResponse { replayed: written.replayed, ..response })
}

/// Boxed, so that the futures of writes without a fence do not grow.
fn write_fenced(call: &Call, id: Option<RequestId>, fence: Fence, op: TxnOp) -> BoxFuture<'_, Result<Written>> {
    Box::pin(async move { Ok(call.write_fenced(id, fence, op).await?) })
}

async fn copy(call: Call, mut request: v1::CopyRequest) -> Result<v1::CopyResponse> {
    let call = validate::authored(call, &mut request.note, request.override_rules)?;
    let id = validate::request_id(request.id.as_ref())?;
    let command = validate::copy(request.from, request.to, request.keep_leases, false)?;
    let (header, copied, log_index) = copy_tree(&call, id, command).await?;
    Ok(v1::CopyResponse { header, copied, log_index })
}

async fn move_tree(call: Call, mut request: v1::MoveRequest) -> Result<v1::MoveResponse> {
    let call = validate::authored(call, &mut request.note, request.override_rules)?;
    let id = validate::request_id(request.id.as_ref())?;
    let command = validate::copy(request.from, request.to, request.keep_leases, true)?;
    let (header, moved, log_index) = copy_tree(&call, id, command).await?;
    Ok(v1::MoveResponse { header, moved, log_index })
}

/// Copies or moves keys. Returns their number, and the log index.
async fn copy_tree(call: &Call, id: Option<RequestId>, command: Command) -> Result<(Option<v1::Header>, i64, u64)> {
    let written = call.write(id, command).await?;
    let Done::CopyTree(copied) = written.done else { return Err(unexpected_outcome(&written.done)) };
    Ok((Some(written.header), convert::count(copied), written.log_index))
}

async fn compact(call: Call, request: v1::CompactRequest) -> Result<v1::CompactResponse> {
    let id = validate::request_id(request.id.as_ref())?;
    let revision = validate::at_revision(request.revision)?
        .ok_or_else(|| Refusal::invalid("revision is 0; name the oldest revision that is to stay readable"))?;
    let written = call.compact(id, revision).await?;
    let Done::Compact = written.done else { return Err(unexpected_outcome(&written.done)) };
    Ok(v1::CompactResponse { header: Some(written.header), log_index: written.log_index })
}

#[tonic::async_trait]
impl Kv for KvService {
    async fn get(&self, request: Request<v1::GetRequest>) -> Reply<v1::GetResponse> {
        unary(request, reads::get).await
    }

    async fn put(&self, request: Request<v1::PutRequest>) -> Reply<v1::PutResponse> {
        fenced(request, put).await
    }

    async fn delete(&self, request: Request<v1::DeleteRequest>) -> Reply<v1::DeleteResponse> {
        fenced(request, delete).await
    }

    async fn range(&self, request: Request<v1::RangeRequest>) -> Reply<v1::RangeResponse> {
        super::of_range(request, reads::range).await
    }

    async fn list(&self, request: Request<v1::ListRequest>) -> Reply<v1::ListResponse> {
        unary(request, reads::list).await
    }

    async fn history(&self, request: Request<v1::HistoryRequest>) -> Reply<v1::HistoryResponse> {
        unary(request, reads::history).await
    }

    async fn log(&self, request: Request<v1::LogRequest>) -> Reply<v1::LogResponse> {
        unary(request, reads::log).await
    }

    async fn stat(&self, request: Request<v1::StatRequest>) -> Reply<v1::StatResponse> {
        unary(request, reads::stat).await
    }

    async fn txn(&self, request: Request<v1::TxnRequest>) -> Reply<v1::TxnResponse> {
        fenced(request, txn).await
    }

    async fn copy(&self, request: Request<v1::CopyRequest>) -> Reply<v1::CopyResponse> {
        fenced(request, copy).await
    }

    async fn r#move(&self, request: Request<v1::MoveRequest>) -> Reply<v1::MoveResponse> {
        fenced(request, move_tree).await
    }

    async fn compact(&self, request: Request<v1::CompactRequest>) -> Reply<v1::CompactResponse> {
        unary(request, compact).await
    }

    async fn import_nodes(&self, request: Request<v1::ImportNodesRequest>) -> Reply<v1::ImportNodesResponse> {
        fenced(request, nodes::import).await
    }

    async fn list_nodes(&self, request: Request<v1::ListNodesRequest>) -> Reply<v1::ListNodesResponse> {
        unary(request, nodes::list).await
    }

    async fn inspect(&self, request: Request<v1::InspectRequest>) -> Reply<v1::InspectResponse> {
        super::of_range(request, whole_keys::inspect).await
    }

    async fn apply(&self, request: Request<v1::ApplyRequest>) -> Reply<v1::ApplyResponse> {
        fenced(request, whole_keys::apply).await
    }
}
