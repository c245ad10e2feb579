//! `Cluster`: the list of members, and changes of it.
//!
//! Invariants:
//! - Headers of this service have no revision, as in etcd.
//! - A member brings its own id. So `MemberAdd` only lists its peer address, and the member replaces this entry when it
//!   joins. `MemberPromote` still accepts the id of the entry.

use quorate_base::net::addresses::is_same;
use quorate_base::tls::Tls;
use quorate_member::{Call, Member, MemberRecord, Needs, was_announced_for};
use quorate_proto::Revision;
use quorate_proto::etcd::etcdserverpb as pb;
use quorate_proto::etcd::etcdserverpb::cluster_server::Cluster;
use quorate_state::versions::STATE_VERSION;
use tonic::{Code, Request};

use super::errors::{self, EtcdError, Result};
use super::{header, unary};
use crate::Reply;

pub struct EtcdCluster;

async fn member_list(call: Call, request: pb::MemberListRequest) -> Result<pb::MemberListResponse, EtcdError> {
    if request.linearizable {
        call.barrier().await?;
    }
    call.check(Needs::Login).await?;
    let members = listed(call.member(), call.member().status().members);
    Ok(pb::MemberListResponse { header: Some(header(call.member(), Revision::ZERO)), members })
}

async fn add(call: Call, request: pb::MemberAddRequest) -> Result<pb::MemberAddResponse> {
    let announced = call.operator().await?.announce(peer_address(&request.peer_ur_ls)?).await;
    let (id, members) = announced.map_err(|error| EtcdError::of_change(error, errors::PEER_URL_EXISTS))?;
    let members = listed(call.member(), members);
    let added = members.iter().find(|listed| listed.id == id.get()).cloned();
    // The entry is missing if this member has not applied the change in time.
    let added = Some(added.ok_or(errors::TIMED_OUT)?);
    Ok(pb::MemberAddResponse { header: Some(header(call.member(), Revision::ZERO)), member: added, members })
}

async fn remove(call: Call, request: pb::MemberRemoveRequest) -> Result<pb::MemberRemoveResponse> {
    let operator = call.operator().await?;
    let known = changeable(call.member(), request.id)?;
    let members = operator.remove(known.id).await;
    let members =
        listed(call.member(), members.map_err(|error| EtcdError::of_change(error, errors::NOT_ENOUGH_MEMBERS))?);
    Ok(pb::MemberRemoveResponse { header: Some(header(call.member(), Revision::ZERO)), members })
}

/// Changes the address of a member that does not run. A wrong address would cut a running one off.
async fn update(call: Call, request: pb::MemberUpdateRequest) -> Result<pb::MemberUpdateResponse> {
    let operator = call.operator().await?;
    let known = changeable(call.member(), request.id)?;
    let (peer_address, status) = (peer_address(&request.peer_ur_ls)?, call.member().status());
    if status.members.iter().any(|other| other.id != known.id && is_same(&other.peer_address, &peer_address)) {
        return Err(errors::PEER_URL_EXISTS);
    }
    let text =
        "quorate: the member runs at its old address; restart it with the new peer-advertise, and the list follows";
    let runs = EtcdError { code: Code::FailedPrecondition, text: text.into() };
    if status.leader == Some(known.id) && !is_same(&known.peer_address, &peer_address) {
        return Err(runs);
    }
    let members = operator.add(MemberRecord { peer_address, ..known }, STATE_VERSION).await;
    let members = listed(call.member(), members.map_err(|error| EtcdError::of_change(error, runs))?);
    Ok(pb::MemberUpdateResponse { header: Some(header(call.member(), Revision::ZERO)), members })
}

/// Succeeds for a voter too, because a member that has joined asks for its vote itself.
async fn promote(call: Call, request: pb::MemberPromoteRequest) -> Result<pb::MemberPromoteResponse> {
    let operator = call.operator().await?;
    let known = find(call.member(), request.id)?;
    if known.learner && known.client_address.is_empty() {
        return Err(errors::LEARNER_NOT_READY);
    }
    let members = operator.promote(known.id).await;
    let members =
        listed(call.member(), members.map_err(|error| EtcdError::of_change(error, errors::LEARNER_NOT_READY))?);
    Ok(pb::MemberPromoteResponse { header: Some(header(call.member(), Revision::ZERO)), members })
}

/// The member with exactly this id. An announced id is refused, because a later
/// member may have its address by now.
fn changeable(member: &Member, id: u64) -> Result<MemberRecord> {
    let known = find(member, id)?;
    if known.id.get() == id {
        return Ok(known);
    }
    let text =
        format!("quorate: the member at {} has joined with the id {}; use that id", known.peer_address, known.id);
    Err(EtcdError { code: Code::FailedPrecondition, text: text.into() })
}

/// The member with this id, or the one that has joined at the address for which `MemberAdd` gave this id.
fn find(member: &Member, id: u64) -> Result<MemberRecord> {
    let members = member.status().members;
    let joined = |known: &&MemberRecord| !known.client_address.is_empty() && was_announced_for(id, &known.peer_address);
    let found = members.iter().find(|known| known.id.get() == id).or_else(|| members.iter().find(joined));
    found.cloned().ok_or(errors::MEMBER_NOT_FOUND)
}

/// `host:port` of the first URL. A member has one peer address.
fn peer_address(urls: &[String]) -> Result<String> {
    let url = urls.first().and_then(|url| url.parse::<http::Uri>().ok()).filter(|url| url.scheme().is_some());
    let address = url.and_then(|url| Some(format!("{}:{}", url.host()?, url.port_u16()?)));
    address.ok_or(errors::INVALID_MEMBER_URLS)
}

fn listed(member: &Member, records: Vec<MemberRecord>) -> Vec<pb::Member> {
    // Clients of etcd use TLS for an address only if its URL says so.
    let urls = |tls: &Tls, address: String| match address.as_str() {
        "" => Vec::new(),
        address => vec![format!("{}://{address}", if tls.is_required() { "https" } else { "http" })],
    };
    let wire = |record: MemberRecord| pb::Member {
        id: record.id.get(),
        name: record.name,
        peer_ur_ls: urls(&member.tls().peers, record.peer_address),
        client_ur_ls: urls(&member.tls().clients, record.client_address),
        is_learner: record.learner,
    };
    records.into_iter().map(wire).collect()
}

#[tonic::async_trait]
impl Cluster for EtcdCluster {
    async fn member_add(&self, request: Request<pb::MemberAddRequest>) -> Reply<pb::MemberAddResponse> {
        unary(request, add).await
    }

    async fn member_remove(&self, request: Request<pb::MemberRemoveRequest>) -> Reply<pb::MemberRemoveResponse> {
        unary(request, remove).await
    }

    async fn member_update(&self, request: Request<pb::MemberUpdateRequest>) -> Reply<pb::MemberUpdateResponse> {
        unary(request, update).await
    }

    async fn member_list(&self, request: Request<pb::MemberListRequest>) -> Reply<pb::MemberListResponse> {
        unary(request, member_list).await
    }

    async fn member_promote(&self, request: Request<pb::MemberPromoteRequest>) -> Reply<pb::MemberPromoteResponse> {
        unary(request, promote).await
    }
}
