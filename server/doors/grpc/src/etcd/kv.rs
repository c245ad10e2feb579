//! `KV`: ranges, puts, deletes, transactions, compaction.
//!
//! Invariants:
//! - Each method is one read or one command. A transaction that only reads takes a read barrier and no log entry.
//! - If a retry has lost the values that the client asked for, the response is an error.

use quorate_base::error::RequestError;
use quorate_member::{Call, Freshness, Needs, StoreView, Weight, Written};
use quorate_proto::Revision;
use quorate_proto::etcd::etcdserverpb as pb;
use quorate_proto::etcd::etcdserverpb::kv_server::Kv;
use quorate_state::command::{Command, RangeQuery, Refine, Span};
use quorate_state::outcome::{Done, RangeDone};
use tonic::Request;

use super::errors::{self, Result};
use super::{answers, etcd_header, header, range_stream, requests, unary};
use crate::answers::errors::unexpected_outcome;
use crate::answers::sizes;
use crate::{Reply, ReplyStream};

/// Reads of at most this many keys and bytes are tried on the client runtime first.
const LIGHT_KEYS_MAX: usize = 100;
/// See [`LIGHT_KEYS_MAX`].
const LIGHT_BYTES_MAX: usize = 1 << 16;

pub struct EtcdKv;

async fn range(call: Call, request: pb::RangeRequest) -> Result<pb::RangeResponse> {
    let serializable = request.serializable;
    let query = requests::range(request)?;
    call.wait_until_fresh(Freshness::linearizable_if(!serializable)).await?;
    let (done, revision) = read(&call, query).await?;
    Ok(answers::range(done, header(call.member(), revision)))
}

/// Reads, and returns the revision of the store. A small read stays on the client runtime.
pub async fn read(call: &Call, query: RangeQuery) -> Result<(RangeDone, Revision), RequestError> {
    let needs = Needs::Keys(query.span.clone());
    let one_key = matches!(query.span, Span::Key(_));
    let limit = query.limit.unwrap_or(LIGHT_KEYS_MAX);
    if !one_key && !query.count_only && limit <= LIGHT_KEYS_MAX && query.refine == Refine::default() {
        let small =
            RangeQuery { limit: Some(limit), bytes_max: Some(LIGHT_BYTES_MAX), count_all: false, ..query.clone() };
        let read = call.read(Freshness::LOCAL, needs.clone(), Weight::Light, move |view| {
            Ok((view.range(&small)?, view.revision()))
        });
        let (done, revision) = read.await?;
        if !done.more {
            call.count_read(sizes::of_range(&done));
            return Ok((done, revision));
        }
    }
    let read = move |view: &StoreView<'_>| Ok((view.range(&query)?, view.revision()));
    if one_key {
        return call
            .read(Freshness::LOCAL, needs, Weight::Light, read)
            .await
            .inspect(|(done, _)| call.count_read(sizes::of_range(done)));
    }
    call.read_answer(Freshness::LOCAL, needs, Weight::Heavy, read, |(done, _)| sizes::of_range(done)).await
}

async fn put(call: Call, request: pb::PutRequest) -> Result<pb::PutResponse> {
    let put = requests::put(request, call.member().limits())?;
    let gives_values = put.return_previous;
    match complete(call.write(None, Command::Put(put)).await?, gives_values)? {
        (Done::Put(done), header) => Ok(answers::put(done, header)),
        (done, _) => Err(unexpected_outcome(&done).into()),
    }
}

async fn delete(call: Call, request: pb::DeleteRangeRequest) -> Result<pb::DeleteRangeResponse> {
    let delete = requests::delete(request)?;
    let gives_values = delete.return_previous;
    match complete(call.write(None, Command::Delete(delete)).await?, gives_values)? {
        (Done::Delete(done), header) => Ok(answers::delete(done, header)),
        (done, _) => Err(unexpected_outcome(&done).into()),
    }
}

async fn txn(call: Call, request: pb::TxnRequest) -> Result<pb::TxnResponse> {
    let serializable = requests::is_serializable(&request);
    let txn = requests::txn(request, call.member().limits())?;
    if requests::only_reads(&txn) {
        let weight = if requests::reads_keys(&txn) { Weight::Light } else { Weight::Heavy };
        let (fresh, needs) =
            (Freshness::linearizable_if(!serializable), Needs::Command(Box::new(Command::Txn(txn.clone()))));
        let read = move |view: &StoreView<'_>| Ok((view.txn(&txn)?, view.revision()));
        let (done, revision) =
            call.read_answer(fresh, needs, weight, read, |(done, _)| done.as_ref().map_or(0, sizes::of_txn)).await?;
        let done = done.map_err(RequestError::from)?;
        return Ok(answers::txn(done, header(call.member(), revision)));
    }
    sizes::make_room(&call, &txn).await?;
    let (call, gives_values) = (call.with_foreign_branches(), requests::gives_values(&txn));
    match complete(call.write(None, Command::Txn(txn)).await?, gives_values)? {
        (Done::Txn(done), header) => Ok(answers::txn(done, header)),
        (done, _) => Err(unexpected_outcome(&done).into()),
    }
}

async fn compact(call: Call, request: pb::CompactionRequest) -> Result<pb::CompactionResponse> {
    match complete(call.compact_towards(Revision(request.revision)).await?, false)? {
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
impl Kv for EtcdKv {
    type RangeStreamStream = ReplyStream<pb::RangeStreamResponse>;

    async fn range(&self, request: Request<pb::RangeRequest>) -> Reply<pb::RangeResponse> {
        unary(request, range).await
    }

    async fn range_stream(&self, request: Request<pb::RangeRequest>) -> Reply<Self::RangeStreamStream> {
        unary(request, range_stream::open).await
    }

    async fn put(&self, request: Request<pb::PutRequest>) -> Reply<pb::PutResponse> {
        unary(request, put).await
    }

    async fn delete_range(&self, request: Request<pb::DeleteRangeRequest>) -> Reply<pb::DeleteRangeResponse> {
        unary(request, delete).await
    }

    async fn txn(&self, request: Request<pb::TxnRequest>) -> Reply<pb::TxnResponse> {
        unary(request, txn).await
    }

    async fn compact(&self, request: Request<pb::CompactionRequest>) -> Reply<pb::CompactionResponse> {
        unary(request, compact).await
    }
}
