//! `Election`: each lease has one contender, whose value is the candidate's.
//!
//! Invariants:
//! - The leader is the contender with the lowest create revision. This revision is its term.
//! - Error texts are etcd's. The code is `Unknown` where etcd passes on the error of a client library.

use std::sync::Arc;

use futures::future::ready;
use futures::stream::StreamExt as _;
use quorate_member::locks::{self, LockWait, Observed, Observer, created_at};
use quorate_member::{Call, Member};
use quorate_proto::etcd::v3electionpb::election_server::Election;
use quorate_proto::etcd::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest, ProclaimResponse,
    ResignRequest, ResignResponse,
};
use quorate_proto::{Key, Revision};
use quorate_state::command::{Command, Delete, Span, Txn, TxnOp};
use quorate_state::outcome::KeyValue;
use tonic::metadata::MetadataMap;
use tonic::{Code, Request, Response, Status};

use super::errors::{EtcdError, Result};
use super::lock::{acquire, at_once, refusal, waiting, wanted, without_code};
use super::{answers, deadline_of, etcd_header, header, wants_leader};
use crate::requests::streams::leaders;
use crate::{Reply, ReplyStream, call_of};

pub struct EtcdElection;

const NOT_LEADER: &str = "election: not leader";

const fn unknown(text: &'static str) -> EtcdError {
    EtcdError { code: Code::Unknown, text: std::borrow::Cow::Borrowed(text) }
}

/// The leadership that the request names.
fn leadership(leader: Option<LeaderKey>) -> Result<LeaderKey> {
    leader.ok_or_else(|| unknown("\"leader\" field must be provided"))
}

/// Refuses a name that no key can begin with, because each read would copy it several times.
fn checked(name: &[u8]) -> Result<&[u8]> {
    if name.len() > Key::BYTES_MAX { Err(super::errors::TOO_LARGE) } else { Ok(name) }
}

async fn campaign(call: Call, wait: LockWait, request: CampaignRequest) -> Result<CampaignResponse> {
    let handle = call.election(&request.name);
    let (lease, wanted) = wanted(&handle.name, request.lease, request.value, true)?;
    let held = acquire(&handle, wait, &wanted, request.lease, NOT_LEADER).await?;
    let leader =
        LeaderKey { name: request.name, key: held.key.into_bytes(), rev: held.token.get(), lease: lease.get() };
    Ok(CampaignResponse { header: Some(header(call.member(), held.revision)), leader: Some(leader) })
}

async fn proclaim(call: Call, request: ProclaimRequest) -> Result<ProclaimResponse> {
    let leader = leadership(request.leader)?;
    let (handle, key) = (call.election(&leader.name), Key::new(leader.key)?);
    // As in etcd, a candidate that still waits can also change its value.
    let written = locks::proclaim(&handle, &key, Revision(leader.rev), request.value, true).await?;
    let written = written.ok_or_else(|| unknown(NOT_LEADER))?;
    Ok(ProclaimResponse { header: Some(etcd_header(written.header)) })
}

/// Deletes the candidate's key if it has the term of the request.
pub fn resignation(request: ResignRequest) -> Result<Txn> {
    let leader = leadership(request.leader)?;
    let key = Key::new(leader.key)?;
    let delete = Delete::new(Span::Key(key.clone()));
    let compares = vec![created_at(&key, Revision(leader.rev))];
    Ok(Txn { compares, then: vec![TxnOp::Delete(delete)], otherwise: Vec::new() })
}

async fn resign(call: Call, request: ResignRequest) -> Result<ResignResponse> {
    let txn = resignation(request)?;
    let written = call.write(None, Command::Txn(txn)).await?;
    Ok(ResignResponse { header: Some(etcd_header(written.header)) })
}

async fn leader(call: Call, request: LeaderRequest) -> Result<LeaderResponse> {
    call.barrier().await?;
    match call.election(checked(&request.name)?).leader().await? {
        (Some(kv), revision) => Ok(response(call.member(), revision, kv)),
        (None, _) => Err(unknown("election: no leader")),
    }
}

fn response(member: &Member, revision: Revision, kv: KeyValue) -> LeaderResponse {
    LeaderResponse { header: Some(header(member, revision)), kv: Some(answers::key_value(kv)) }
}

type EtcdLeaders = ReplyStream<LeaderResponse>;

/// The current leader and each new one. The etcd API does not report that there is no leader.
async fn observe(call: Call, request: LeaderRequest, metadata: &MetadataMap) -> Result<EtcdLeaders, Status> {
    let call = call.until(deadline_of(metadata)?);
    let handle = call.election(checked(&request.name)?);
    let begun = Observer::begin(handle, None, wants_leader(metadata)).await;
    let (observer, first) = begun.map_err(|error| without_code(call.member(), refusal(error, NOT_LEADER)))?;
    let member = Arc::clone(call.member());
    Ok(Box::pin(leaders(observer, first).filter_map(move |next| {
        ready(match next {
            Ok(Observed { revision, leader }) => leader.map(|kv| Ok(response(&member, revision, kv))),
            Err(Some(error)) => Some(Err(without_code(&member, refusal(error, NOT_LEADER)))),
            Err(None) => Some(Err(super::errors::STOPPED.into())),
        })
    })))
}

#[tonic::async_trait]
impl Election for EtcdElection {
    type ObserveStream = EtcdLeaders;

    async fn campaign(&self, request: Request<CampaignRequest>) -> Reply<CampaignResponse> {
        waiting(request, campaign).await
    }

    async fn proclaim(&self, request: Request<ProclaimRequest>) -> Reply<ProclaimResponse> {
        at_once(request, proclaim).await
    }

    async fn leader(&self, request: Request<LeaderRequest>) -> Reply<LeaderResponse> {
        at_once(request, leader).await
    }

    async fn observe(&self, mut request: Request<LeaderRequest>) -> Reply<Self::ObserveStream> {
        let call = call_of(&mut request)?;
        let (metadata, _, request) = request.into_parts();
        Ok(Response::new(observe(call, request, &metadata).await?))
    }

    async fn resign(&self, request: Request<ResignRequest>) -> Reply<ResignResponse> {
        at_once(request, resign).await
    }
}
