//! `Election`: campaign, proclaim, resign, leader, observe.
//!
//! Invariants:
//! - A leader can change its value only in its own term.

use std::sync::Arc;

use futures::stream::StreamExt as _;
use quorate_base::config::Limits;
use quorate_member::locks::{self, AcquireSpec, LockError, LockWait, Name, Observed, Observer};
use quorate_member::{Call, Member};
use quorate_proto::v1::election_server::Election;
use quorate_proto::{Key, LeaseId, Revision, v1};
use quorate_state::command::Put;
use quorate_state::outcome::KeyValue;
use tonic::{Request, Response};

use super::{contenders, unary};
use crate::answers::errors::{Refusal, Result};
use crate::requests::streams::leaders;
use crate::requests::validate;
use crate::{Reply, ReplyStream, call_of};

pub struct ElectionService;

/// Checks a campaign. Returns the put of the contender key, and its lease.
pub fn candidate(request: v1::CampaignRequest, limits: &Limits) -> Result<(Put, LeaseId)> {
    contenders::name(&request.name)?;
    let campaign = contenders::id("campaign_id", request.campaign_id)?;
    check_value(limits, &request.value)?;
    let (lease, owner) = contenders::owner(&request.name, campaign, request.lease_id, request.ttl_ms)?;
    Ok((Put::new(Name::new(&request.name).key(lease, Some(campaign))?, request.value, owner), lease))
}

/// Checks a proclamation. Returns the key and the term of the leader.
pub fn leadership(request: &v1::ProclaimRequest, limits: &Limits) -> Result<(Key, Revision)> {
    contenders::name(&request.name)?;
    let campaign = contenders::id("campaign_id", request.campaign_id)?;
    check_value(limits, &request.value)?;
    let term = contenders::token("term", request.term)?;
    if term == Revision::ZERO {
        return Err(Refusal::invalid("term is 0; name the one that Campaign answered"));
    }
    let lease = contenders::lease(&request.name, campaign, request.lease_id);
    Ok((Name::new(&request.name).key(lease, Some(campaign))?, term))
}

async fn campaign(call: Call, wait: LockWait, request: v1::CampaignRequest) -> Result<v1::CampaignResponse> {
    let handle = call.election(&request.name);
    let acquire = request.campaign_id;
    let (put, lease) = candidate(request, call.member().limits())?;
    // An attempt that comes late must not say what its leader has replaced since.
    let held = locks::acquire(&handle, wait, &AcquireSpec::exclusive(put, acquire)).await?;
    Ok(v1::CampaignResponse {
        header: Some(call.header(held.revision)),
        key: held.key.into_bytes(),
        term: held.token.get(),
        lease_id: lease.get(),
    })
}

fn check_value(limits: &Limits, value: &[u8]) -> Result<()> {
    let bytes_max = limits.value_bytes_max;
    if value.len() > bytes_max {
        return Err(Refusal::too_large(format!(
            "the value has {} bytes, at most {bytes_max} are allowed",
            value.len()
        )));
    }
    Ok(())
}

async fn proclaim(call: Call, request: v1::ProclaimRequest) -> Result<v1::ProclaimResponse> {
    let (key, term) = leadership(&request, call.member().limits())?;
    let handle = call.election(&request.name);
    match locks::proclaim(&handle, &key, term, request.value, false).await? {
        Some(written) => Ok(v1::ProclaimResponse { header: Some(written.header) }),
        None => Err(LockError::Lost { what: "the leadership", name: handle.name.to_string() }.into()),
    }
}

async fn resign(call: Call, request: v1::ResignRequest) -> Result<v1::ResignResponse> {
    contenders::name(&request.name)?;
    let acquire = contenders::id("campaign_id", request.campaign_id)?;
    let term = contenders::token("term", request.term)?;
    let lease = contenders::lease(&request.name, acquire, request.lease_id);
    let handle = call.election(&request.name);
    let (revision, resigned) = locks::release(&handle, lease, acquire, term).await?;
    Ok(v1::ResignResponse { header: Some(call.header(revision)), resigned })
}

async fn leader(call: Call, request: v1::LeaderRequest) -> Result<v1::LeaderResponse> {
    contenders::name(&request.name)?;
    call.wait_until_fresh(request.read.into()).await?;
    let handle = call.election(&request.name);
    let (leader, revision) = handle.leader().await?;
    if leader.is_none() {
        handle.refuse_free_spelling().await?;
    }
    Ok(response(call.member(), Observed { revision, leader }))
}

fn response(member: &Member, observed: Observed) -> v1::LeaderResponse {
    let leader = |kv: KeyValue| v1::Leader {
        key: kv.key.into_bytes(),
        lease_id: LeaseId::wire(kv.meta.lease),
        term: kv.meta.create_revision.get(),
        value: kv.value,
    };
    v1::LeaderResponse { header: Some(member.header(observed.revision)), leader: observed.leader.map(leader) }
}

type LeaderResponses = ReplyStream<v1::LeaderResponse>;

async fn observe(call: Call, request: v1::ObserveRequest) -> Result<LeaderResponses> {
    contenders::name(&request.name)?;
    let min_revision = validate::at_revision(request.min_revision)?;
    let handle = call.election(&request.name);
    let (observer, first) = Observer::begin(handle, min_revision, true).await?;
    let member = Arc::clone(call.member());
    Ok(Box::pin(leaders(observer, first).map(move |next| match next {
        Ok(leader) => Ok(response(&member, leader)),
        Err(error) => Err(Refusal::from(error.unwrap_or_else(LockError::stopping)).into()),
    })))
}

#[tonic::async_trait]
impl Election for ElectionService {
    type ObserveStream = LeaderResponses;

    async fn campaign(&self, mut request: Request<v1::CampaignRequest>) -> Reply<v1::CampaignResponse> {
        let call = call_of(&mut request)?;
        let wait = contenders::wait(&call, &request, request.get_ref().wait_ms)?;
        Ok(Response::new(campaign(call, wait, request.into_inner()).await?))
    }

    async fn proclaim(&self, request: Request<v1::ProclaimRequest>) -> Reply<v1::ProclaimResponse> {
        unary(request, proclaim).await
    }

    async fn resign(&self, request: Request<v1::ResignRequest>) -> Reply<v1::ResignResponse> {
        unary(request, resign).await
    }

    async fn leader(&self, request: Request<v1::LeaderRequest>) -> Reply<v1::LeaderResponse> {
        unary(request, leader).await
    }

    async fn observe(&self, request: Request<v1::ObserveRequest>) -> Reply<Self::ObserveStream> {
        unary(request, observe).await
    }
}
