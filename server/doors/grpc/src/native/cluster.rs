//! `Cluster`: the list of members, and changes of it.
//!
//! Invariants:
//! - Consensus decides whether a change is possible. Only the right of the caller and the form of its request are
//!   checked here.

use std::sync::Arc;

use quorate_base::runtime::due;
use quorate_consensus::MemberRecord;
use quorate_member::access::{call, caller};
use quorate_member::member::Member;
use quorate_proto::v1::cluster_server::Cluster;
use quorate_proto::{MemberId, v1};
use quorate_state::accounts::Right;
use quorate_state::command::Principal;
use tokio::time::Instant;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response};

use crate::Reply;
use crate::answers::convert;
use crate::answers::errors::{Refusal, Result};
use crate::requests::deadline;
use crate::requests::limits::MEMBERSHIP_DEADLINE;

pub struct ClusterService(pub Arc<Member>);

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
    }))
}

/// The deadline of a change of the membership. Its default is longer than for other requests.
fn change_deadline(metadata: &MetadataMap) -> Result<Instant> {
    Ok(due::after(deadline::timeout(metadata)?.unwrap_or(MEMBERSHIP_DEADLINE)))
}

fn wire(members: Vec<MemberRecord>) -> Vec<v1::Member> {
    members.into_iter().map(convert::member).collect()
}

impl ClusterService {
    fn header(&self) -> v1::Header {
        self.0.header(self.0.hub.revision())
    }

    /// Refuses a caller that may not change the cluster.
    async fn authorise(&self, who: Principal, deadline: Instant) -> Result<()> {
        Ok(self.0.authorise(&who, Right::Cluster, deadline).await?)
    }
}

#[tonic::async_trait]
impl Cluster for ClusterService {
    async fn member_list(&self, request: Request<v1::MemberListRequest>) -> Reply<v1::MemberListResponse> {
        let (who, deadline) = (caller(&request), deadline::of_request(request.metadata())?);
        self.0.wait_until_fresh(request.into_inner().read.as_ref(), deadline).await.map_err(Refusal::from)?;
        self.0.check(&who, Vec::new()).await.map_err(Refusal::from)?;
        let status = self.0.consensus.status();
        Ok(Response::new(v1::MemberListResponse {
            header: Some(self.header()),
            members: wire(status.members),
            leader_id: status.leader.map_or(0, MemberId::get),
        }))
    }

    async fn member_add(&self, request: Request<v1::MemberAddRequest>) -> Reply<v1::MemberAddResponse> {
        let (who, deadline) = (caller(&request), change_deadline(request.metadata())?);
        let v1::MemberAddRequest { member, state_version_max } = request.into_inner();
        let member = member.ok_or_else(|| Refusal::invalid("no member is given"))?;
        let (peer_address, record) = (member.peer_address.clone(), new_member(member)?);
        self.authorise(who, deadline).await?;
        let members = match record {
            Some(record) => self.0.consensus.add_learner(record, state_version_max, deadline).await,
            None => self.0.consensus.announce(peer_address, deadline).await.map(|(_, members)| members),
        };
        let members = members.map_err(Refusal::from)?;
        Ok(Response::new(v1::MemberAddResponse { header: Some(self.header()), members: wire(members) }))
    }

    async fn member_promote(&self, request: Request<v1::MemberPromoteRequest>) -> Reply<v1::MemberPromoteResponse> {
        let (who, deadline) = (caller(&request), change_deadline(request.metadata())?);
        let id = member_id(request.into_inner().id)?;
        self.authorise(who, deadline).await?;
        let members = self.0.consensus.promote(id, deadline).await.map_err(Refusal::from)?;
        Ok(Response::new(v1::MemberPromoteResponse { header: Some(self.header()), members: wire(members) }))
    }

    async fn member_remove(&self, request: Request<v1::MemberRemoveRequest>) -> Reply<v1::MemberRemoveResponse> {
        let (who, deadline) = (caller(&request), change_deadline(request.metadata())?);
        let id = member_id(request.into_inner().id)?;
        self.authorise(who, deadline).await?;
        let known = self.0.consensus.status().members.into_iter().find(|known| known.id == id);
        call::removes_member(id, known.as_ref().map_or("", |known| &known.name));
        let members = self.0.consensus.remove(id, deadline).await.map_err(Refusal::from)?;
        Ok(Response::new(v1::MemberRemoveResponse { header: Some(self.header()), members: wire(members) }))
    }

    async fn transfer_leader(&self, request: Request<v1::TransferLeaderRequest>) -> Reply<v1::TransferLeaderResponse> {
        let (who, deadline) = (caller(&request), deadline::of_request(request.metadata())?);
        let to = MemberId::new(request.into_inner().to);
        self.authorise(who, deadline).await?;
        let leader = self.0.consensus.transfer_leader(to, deadline).await.map_err(Refusal::from)?;
        Ok(Response::new(v1::TransferLeaderResponse { header: Some(self.header()), leader_id: leader.get() }))
    }
}
