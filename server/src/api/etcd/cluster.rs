//! `Cluster`: the list of members. Changes of the membership need the command `quorate member`.
//!
//! Invariants:
//! - Headers of this service have no revision, as in etcd.

use std::sync::Arc;

use quorate_proto::Revision;
use quorate_proto::etcd::etcdserverpb as pb;
use quorate_proto::etcd::etcdserverpb::cluster_server::Cluster;
use quorate_state::accounts::Right;
use quorate_state::command::Principal;
use tokio::time::Instant;
use tonic::Request;

use super::errors::EtcdError;
use super::{header, unary_for, unserved};
use crate::api::Reply;
use crate::consensus::MemberRecord;
use crate::member::Member;
use crate::security::tls::Tls;

pub struct ClusterService(pub Arc<Member>);

async fn member_list(
    member: &Member,
    who: Principal,
    request: pb::MemberListRequest,
    deadline: Instant,
) -> Result<pb::MemberListResponse, EtcdError> {
    if request.linearizable {
        member.barrier(deadline).await?;
    }
    member.check(&who, Vec::new()).await?;
    // Clients of etcd use TLS for an address only if its URL says so.
    let scheme = |tls: &Tls| if tls.is_required() { "https" } else { "http" };
    let schemes = (scheme(&member.tls.peers), scheme(&member.tls.clients));
    let members = member.consensus.status().members.into_iter().map(|member| wire(member, schemes)).collect();
    Ok(pb::MemberListResponse { header: Some(header(member, Revision::ZERO)), members })
}

fn wire(member: MemberRecord, (peers, clients): (&str, &str)) -> pb::Member {
    let urls = |scheme, address: String| match address.as_str() {
        "" => Vec::new(),
        address => vec![format!("{scheme}://{address}")],
    };
    pb::Member {
        id: member.id.get(),
        name: member.name,
        peer_ur_ls: urls(peers, member.peer_address),
        client_ur_ls: urls(clients, member.client_address),
        is_learner: member.learner,
    }
}

impl ClusterService {
    /// Refuses a change of the membership. Here, a member brings its own id and addresses, so it has to join by itself.
    async fn elsewhere<Q, A>(&self, request: Request<Q>, what: &str, verb: &str) -> Reply<A> {
        let refused = EtcdError::unimplemented(what, &format!("use `quorate {verb}`"));
        unserved(&self.0, request, Right::Cluster, refused).await
    }
}

#[tonic::async_trait]
impl Cluster for ClusterService {
    async fn member_add(&self, request: Request<pb::MemberAddRequest>) -> Reply<pb::MemberAddResponse> {
        self.elsewhere(request, "Cluster.MemberAdd", "serve --join").await
    }

    async fn member_remove(&self, request: Request<pb::MemberRemoveRequest>) -> Reply<pb::MemberRemoveResponse> {
        self.elsewhere(request, "Cluster.MemberRemove", "member remove").await
    }

    async fn member_update(&self, request: Request<pb::MemberUpdateRequest>) -> Reply<pb::MemberUpdateResponse> {
        self.elsewhere(request, "Cluster.MemberUpdate", "serve --peer-advertise").await
    }

    async fn member_list(&self, request: Request<pb::MemberListRequest>) -> Reply<pb::MemberListResponse> {
        unary_for(&self.0, request, member_list).await
    }

    async fn member_promote(&self, request: Request<pb::MemberPromoteRequest>) -> Reply<pb::MemberPromoteResponse> {
        self.elsewhere(request, "Cluster.MemberPromote", "member promote").await
    }
}
