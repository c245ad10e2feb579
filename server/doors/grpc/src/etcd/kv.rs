//! `KV`: ranges, puts, deletes, transactions, compaction.
//!
//! Invariants:
//! - Each method is one read or one command. A transaction that only reads takes a read barrier and no log entry.
//! - If a retry has lost the values that the client asked for, the response is an error.

use std::sync::Arc;

use quorate_base::error::RequestError;
use quorate_member::access::call;
use quorate_member::member::{Member, Weight, Written};
use quorate_proto::Revision;
use quorate_proto::etcd::etcdserverpb as pb;
use quorate_proto::etcd::etcdserverpb::kv_server::Kv;
use quorate_state::command::{Command, Principal, RangeQuery, Refine, Span, Txn};
use quorate_state::outcome::{Done, RangeDone, TxnDone};
use tokio::time::Instant;
use tonic::Request;

use super::errors::{self, Result};
use super::{answers, etcd_header, header, range_stream, requests, unary_for};
use crate::answers::errors::unexpected_outcome;
use crate::{Reply, ReplyStream};

/// Reads of at most this many keys and bytes are tried on the client runtime first.
const LIGHT_KEYS_MAX: usize = 100;
/// See [`LIGHT_KEYS_MAX`].
const LIGHT_BYTES_MAX: usize = 1 << 16;

pub struct KvService(pub Arc<Member>);

async fn range(
    member: &Member,
    who: Principal,
    request: pb::RangeRequest,
    deadline: Instant,
) -> Result<pb::RangeResponse> {
    let serializable = request.serializable;
    let query = requests::range(request)?;
    if !serializable {
        member.barrier(deadline).await?;
    }
    let (done, revision) = read(member, &who, query).await?;
    Ok(answers::range(done, header(member, revision)))
}

/// Reads, and returns the revision of the store. A small read stays on the client runtime.
pub async fn read(member: &Member, who: &Principal, query: RangeQuery) -> Result<(RangeDone, Revision), RequestError> {
    let span = query.span.clone();
    let one_key = matches!(query.span, Span::Key(_));
    let limit = query.limit.unwrap_or(LIGHT_KEYS_MAX);
    if !one_key && !query.count_only && limit <= LIGHT_KEYS_MAX && query.refine == Refine::default() {
        let small =
            RangeQuery { limit: Some(limit), bytes_max: Some(LIGHT_BYTES_MAX), count_all: false, ..query.clone() };
        let read =
            member.read_keys(who, span.clone(), Weight::Light, move |view| Ok((view.range(&small)?, view.revision())));
        let (done, revision) = read.await?;
        if !done.more {
            return Ok((done, revision));
        }
    }
    let weight = if one_key { Weight::Light } else { Weight::Heavy };
    member.read_keys(who, span, weight, move |view| Ok((view.range(&query)?, view.revision()))).await
}

async fn put(member: &Member, who: Principal, request: pb::PutRequest, deadline: Instant) -> Result<pb::PutResponse> {
    let put = requests::put(request, &member.limits)?;
    let gives_values = put.return_previous;
    match complete(member.write(&who, None, Command::Put(put), deadline).await?, gives_values)? {
        (Done::Put(done), header) => Ok(answers::put(done, header)),
        (done, _) => Err(unexpected_outcome(&done).into()),
    }
}

async fn delete(
    member: &Member,
    who: Principal,
    request: pb::DeleteRangeRequest,
    deadline: Instant,
) -> Result<pb::DeleteRangeResponse> {
    let delete = requests::delete(request)?;
    let gives_values = delete.return_previous;
    match complete(member.write(&who, None, Command::Delete(delete), deadline).await?, gives_values)? {
        (Done::Delete(done), header) => Ok(answers::delete(done, header)),
        (done, _) => Err(unexpected_outcome(&done).into()),
    }
}

async fn txn(member: &Member, who: Principal, request: pb::TxnRequest, deadline: Instant) -> Result<pb::TxnResponse> {
    let serializable = requests::is_serializable(&request);
    let txn = requests::txn(request, &member.limits)?;
    if requests::only_reads(&txn) {
        if !serializable {
            member.barrier(deadline).await?;
        }
        let (done, revision) = read_txn(member, who, txn).await?;
        return Ok(answers::txn(done, header(member, revision)));
    }
    let gives_values = requests::gives_values(&txn);
    match complete(member.write(&who, None, Command::Txn(txn), deadline).await?, gives_values)? {
        (Done::Txn(done), header) => Ok(answers::txn(done, header)),
        (done, _) => Err(unexpected_outcome(&done).into()),
    }
}

async fn read_txn(member: &Member, who: Principal, txn: Txn) -> Result<(TxnDone, Revision), RequestError> {
    call::reads_by(&txn);
    let weight = if requests::reads_keys(&txn) { Weight::Light } else { Weight::Heavy };
    let command = Command::Txn(txn.clone());
    let read = member.read_if(
        move |view| view.may_run(&who, &command),
        weight,
        move |view| Ok((view.txn(&txn)?, view.revision())),
    );
    let (done, revision) = read.await?;
    Ok((done?, revision))
}

async fn compact(
    member: &Member,
    who: Principal,
    request: pb::CompactionRequest,
    deadline: Instant,
) -> Result<pb::CompactionResponse> {
    let command = Command::Compact { revision: Revision(request.revision), only_forward: true };
    match complete(member.write(&who, None, command, deadline).await?, false)? {
        (Done::Compact, header) => Ok(pb::CompactionResponse { header: Some(header) }),
        (done, _) => Err(unexpected_outcome(&done).into()),
    }
}

/// The result of a write. An error if it is remembered from an earlier attempt, without the values that the client
/// asked for.
fn complete(written: Written, gives_values: bool) -> Result<(Done, pb::ResponseHeader)> {
    if written.replayed && gives_values {
        return Err(errors::ANSWER_LOST);
    }
    Ok((written.done, etcd_header(written.header)))
}

#[tonic::async_trait]
impl Kv for KvService {
    type RangeStreamStream = ReplyStream<pb::RangeStreamResponse>;

    async fn range(&self, request: Request<pb::RangeRequest>) -> Reply<pb::RangeResponse> {
        unary_for(&self.0, request, range).await
    }

    async fn range_stream(&self, request: Request<pb::RangeRequest>) -> Reply<Self::RangeStreamStream> {
        let member = Arc::clone(&self.0);
        unary_for(&self.0, request, move |_, who, request, deadline| range_stream::open(member, who, request, deadline))
            .await
    }

    async fn put(&self, request: Request<pb::PutRequest>) -> Reply<pb::PutResponse> {
        unary_for(&self.0, request, put).await
    }

    async fn delete_range(&self, request: Request<pb::DeleteRangeRequest>) -> Reply<pb::DeleteRangeResponse> {
        unary_for(&self.0, request, delete).await
    }

    async fn txn(&self, request: Request<pb::TxnRequest>) -> Reply<pb::TxnResponse> {
        unary_for(&self.0, request, txn).await
    }

    async fn compact(&self, request: Request<pb::CompactionRequest>) -> Reply<pb::CompactionResponse> {
        unary_for(&self.0, request, compact).await
    }
}
