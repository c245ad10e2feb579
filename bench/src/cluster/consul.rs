//! Servers of Consul: their arguments, and what they report.
//!
//! Invariants:
//! - The servers keep their data on disk, and have the Raft timing that Consul recommends for production.
//! - They listen only on their loopback addresses, and do not check for updates.

use std::net::{Ipv4Addr, SocketAddrV4};

use serde_json::Value;

use super::Member;
use crate::failure::{Failure, Result, call};
use crate::http::HttpClient;
use crate::load::with_timeout;
use crate::plan::MEMBERS;

/// All callers of the bench have one address, and Consul's default limit is 200 connections for each.
const SETTINGS: &str = "performance{raft_multiplier=1} limits{http_max_conns_per_client=20000} \
                        disable_update_check=true ports{dns=-1 grpc=-1 serf_wan=-1} connect{enabled=false}";

pub fn arguments(members: &[Member], member: &Member) -> Vec<String> {
    let mut arguments = vec![
        "agent".to_owned(),
        "-server".to_owned(),
        format!("-bootstrap-expect={MEMBERS}"),
        format!("-node={}", member.name),
        format!("-data-dir={}", member.data.display()),
        format!("-bind={}", member.address),
        format!("-client={}", member.address),
        format!("-hcl={SETTINGS}"),
        "-retry-interval=200ms".to_owned(),
    ];
    let others = members.iter().filter(|other| other.address != member.address);
    arguments.extend(others.map(|other| format!("-retry-join={}", other.address)));
    arguments
}

/// The address of the leader that a server knows. Fails if it knows none.
pub async fn leader(member: &Member) -> Result<Ipv4Addr> {
    let answer = ask(member, "/v1/status/leader").await?;
    let leader = answer.as_str().and_then(|leader| leader.parse::<SocketAddrV4>().ok());
    leader.map(|leader| *leader.ip()).ok_or_else(|| Failure(format!("{} knows the leader {answer}", member.name)))
}

pub async fn term(member: &Member) -> Result<u64> {
    let answer = ask(member, "/v1/agent/self").await?;
    let term = answer["Stats"]["raft"]["term"].as_str().and_then(|term| term.parse().ok());
    term.ok_or_else(|| Failure(format!("{} does not report its term", member.name)))
}

async fn ask(member: &Member, target: &str) -> Result<Value> {
    let answer = with_timeout(HttpClient::new(member.consul_address()).get(target)).await?;
    serde_json::from_slice(&answer.body).map_err(call("reading JSON"))
}
