//! `Cluster`: the list of members, and changes of it.
//!
//! Invariants:
//! - Consensus decides whether a change is possible. Only the right of the caller and the form of its request are
//!   checked here.

use quorate_base::runtime::due;
use quorate_member::{Call, MemberRecord, Needs};
use quorate_proto::v1::cluster_server::Cluster;
use quorate_proto::v1::finish_upgrade_response::Obstacle;
use quorate_proto::{MemberId, v1};
use tonic::{Request, Response, Status};

use super::timed_call;
use crate::answers::convert;
use crate::answers::errors::{Refusal, Result};
use crate::requests::deadline;
use crate::requests::limits::MEMBERSHIP_DEADLINE;
use crate::{Reply, call_of};

pub struct ClusterService;

fn member_id(id: u64) -> Result<MemberId> {
    MemberId::new(id).ok_or_else(|| Refusal::invalid("the member's id is 0; `quorate status` lists the ids"))
}

fn check_address(what: &str, text: &str) -> Result<()> {
    let is_host = |host: &str| !host.is_empty() && !host.contains('/');
    if text.rsplit_once(':').is_some_and(|(host, port)| is_host(host) && port.parse::<u16>().is_ok()) {
        return Ok(());
    }
    Err(Refusal::invalid(format!("{what} {text:?} is not host:port")))
}

/// The record of a member that describes itself. `None`: the request only announces a peer address.
fn new_member(member: v1::Member) -> Result<Option<MemberRecord>> {
    check_address("peer_address", &member.peer_address)?;
    if member.id == 0 && member.name.is_empty() && member.client_address.is_empty() {
        return Ok(None);
    }
    check_address("client_address", &member.client_address)?;
    if member.name.is_empty() || member.name.len() > 255 {
        return Err(Refusal::invalid("the member's name has 1 to 255 bytes"));
    }
    Ok(Some(MemberRecord {
        id: member_id(member.id)?,
        name: member.name,
        peer_address: member.peer_address,
        client_address: member.client_address,
        learner: true,
        observer: member.observer,
    }))
}

/// The call for a change of the membership. Its default deadline is longer than for other requests.
fn changing<Q>(request: &mut Request<Q>) -> Result<Call, Status> {
    Ok(call_of(request)?.until(due::after(deadline::timeout(request.metadata())?.unwrap_or(MEMBERSHIP_DEADLINE))))
}

fn wire(members: Vec<MemberRecord>) -> Vec<v1::Member> {
    members.into_iter().map(convert::member).collect()
}

fn header(call: &Call) -> v1::Header {
    call.header(call.member().revision())
}

#[tonic::async_trait]
impl Cluster for ClusterService {
    async fn member_list(&self, mut request: Request<v1::MemberListRequest>) -> Reply<v1::MemberListResponse> {
        let call = timed_call(&mut request)?;
        call.wait_until_fresh(request.into_inner().read.into()).await.map_err(Refusal::from)?;
        call.check(Needs::Login).await.map_err(Refusal::from)?;
        let status = call.member().status();
        Ok(Response::new(v1::MemberListResponse {
            header: Some(header(&call)),
            members: wire(status.members),
            leader_id: status.leader.map_or(0, MemberId::get),
        }))
    }

    async fn member_add(&self, mut request: Request<v1::MemberAddRequest>) -> Reply<v1::MemberAddResponse> {
        let call = changing(&mut request)?;
        let v1::MemberAddRequest { member, state_version_max } = request.into_inner();
        let member = member.ok_or_else(|| Refusal::invalid("no member is given"))?;
        let (peer_address, record) = (member.peer_address.clone(), new_member(member)?);
        let operator = call.operator().await.map_err(Refusal::from)?;
        let members = match record {
            Some(record) => operator.add(record, state_version_max).await,
            None => operator.announce(peer_address).await.map(|(_, members)| members),
        };
        let members = members.map_err(Refusal::from)?;
        Ok(Response::new(v1::MemberAddResponse { header: Some(header(&call)), members: wire(members) }))
    }

    async fn member_promote(&self, mut request: Request<v1::MemberPromoteRequest>) -> Reply<v1::MemberPromoteResponse> {
        let call = changing(&mut request)?;
        let id = member_id(request.into_inner().id)?;
        let operator = call.operator().await.map_err(Refusal::from)?;
        let members = operator.promote(id).await.map_err(Refusal::from)?;
        Ok(Response::new(v1::MemberPromoteResponse { header: Some(header(&call)), members: wire(members) }))
    }

    async fn member_remove(&self, mut request: Request<v1::MemberRemoveRequest>) -> Reply<v1::MemberRemoveResponse> {
        let call = changing(&mut request)?;
        let id = member_id(request.into_inner().id)?;
        let operator = call.operator().await.map_err(Refusal::from)?;
        let members = operator.remove(id).await.map_err(Refusal::from)?;
        Ok(Response::new(v1::MemberRemoveResponse { header: Some(header(&call)), members: wire(members) }))
    }

    async fn transfer_leader(
        &self,
        mut request: Request<v1::TransferLeaderRequest>,
    ) -> Reply<v1::TransferLeaderResponse> {
        let call = timed_call(&mut request)?;
        let to = MemberId::new(request.into_inner().to);
        let operator = call.operator().await.map_err(Refusal::from)?;
        let leader = operator.transfer_leader(to).await.map_err(Refusal::from)?;
        Ok(Response::new(v1::TransferLeaderResponse { header: Some(header(&call)), leader_id: leader.get() }))
    }

    async fn finish_upgrade(&self, mut request: Request<v1::FinishUpgradeRequest>) -> Reply<v1::FinishUpgradeResponse> {
        let call = changing(&mut request)?;
        let operator = call.operator().await.map_err(Refusal::from)?;
        let upgraded = operator.finish_upgrade().await.map_err(Refusal::from)?;
        let obstacle = |(member, reason)| Obstacle { member: Some(convert::member(member)), reason };
        Ok(Response::new(v1::FinishUpgradeResponse {
            header: Some(header(&call)),
            previous_state_version: upgraded.before,
            state_version: upgraded.in_force,
            held_back_by: upgraded.held_back_by.into_iter().map(obstacle).collect(),
        }))
    }
}
