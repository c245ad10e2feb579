//! `status/leader` and `status/peers`. They need no quorum and no credentials, so load balancers can ask them.

use std::future::{Ready, ready};

use crate::{Answered, ConsulReply, ConsulRequest};

/// The client address of the leader. It is empty while this member has no leader.
pub(crate) fn leader(request: &ConsulRequest) -> Ready<Answered> {
    let member = request.call.member();
    let status = member.status();
    let leader = status.members.iter().find(|record| Some(record.id) == status.leader).filter(|_| member.has_leader());
    ready(Ok(ConsulReply::json(leader.map_or("", |leader| &leader.client_address))))
}

/// The client addresses of the voters.
pub(crate) fn peers(request: &ConsulRequest) -> Ready<Answered> {
    let voters = request.call.member().status().members.into_iter().filter(|record| !record.learner);
    ready(Ok(ConsulReply::json(&voters.map(|voter| voter.client_address).collect::<Vec<_>>())))
}
