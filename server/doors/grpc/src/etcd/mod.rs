//! etcd's v3 API, for its existing clients.
//!
//! A request is translated to the commands and reads of the native API, on the same keys. The crate `quorate-state`
//! decides what a request means. Differences from etcd, and their reasons, are in `docs/reference/etcd-compatibility.md`.
//!
//! Invariants:
//! - Checks here depend only on the request. All other rules are in the state machine.
//! - Texts and codes of errors are etcd's. They are in one table, `errors`.
//! - The revision in a header is that of the store when the response was made, never the revision that was asked for.

mod answers;
mod auth;
mod cluster;
mod election;
mod errors;
#[cfg(test)]
mod fuzz;
mod kv;
mod lease;
mod lock;
mod maintenance;
mod overlaps;
mod range_stream;
pub(super) mod requests;
mod watch;

use std::sync::Arc;

use futures::future::BoxFuture;
use quorate_member::{Call, Member};
use quorate_proto::etcd::{etcdserverpb as pb, v3electionpb, v3lockpb};
use quorate_proto::{Revision, v1};
use tokio::time::Instant;
use tonic::metadata::MetadataMap;
use tonic::service::RoutesBuilder;
use tonic::{Request, Response, Status};

use crate::call_of;
use crate::requests::deadline;
use crate::requests::limits::ETCD_REQUEST_MAX;
use crate::watches::WatchService;
use errors::Result;
pub(super) use errors::{EtcdError, TOO_MANY_OPS};

/// The beginnings of the paths of this API.
pub const PACKAGES: [&str; 3] = ["/etcdserverpb.", "/v3lockpb.", "/v3electionpb."];

/// The version of the etcd API. Clients decide by it which requests they may send.
pub const WIRE_VERSION: &str = "3.6.0";

/// Adds the services of the etcd API to the client port.
pub fn add_services(routes: &mut RoutesBuilder, bytes_max: usize) {
    let election = v3electionpb::election_server::ElectionServer::new(election::EtcdElection);
    routes
        .add_service(pb::kv_server::KvServer::new(kv::EtcdKv).max_decoding_message_size(bytes_max))
        .add_service(WatchService::<watch::EtcdWatches>::new())
        .add_service(pb::lease_server::LeaseServer::new(lease::EtcdLease))
        .add_service(pb::cluster_server::ClusterServer::new(cluster::EtcdCluster))
        .add_service(pb::maintenance_server::MaintenanceServer::new(maintenance::EtcdMaintenance))
        .add_service(pb::auth_server::AuthServer::new(auth::EtcdAuth))
        .add_service(v3lockpb::lock_server::LockServer::new(lock::EtcdLock))
        .add_service(election.max_decoding_message_size(bytes_max));
}

/// The deadline of a request: that of its caller, but at most [`ETCD_REQUEST_MAX`].
/// Unlike in the native API, no time is reserved for the way back. After a time-out before their own deadline, some
/// clients repeat reads and lease calls.
fn deadline_of(metadata: &MetadataMap) -> Result<Instant> {
    let timeout = deadline::timeout(metadata)?.unwrap_or(ETCD_REQUEST_MAX);
    Ok(Instant::now() + timeout.min(ETCD_REQUEST_MAX))
}

/// The call of a request. If the client requires a leader and there is none, it is refused at once.
fn timed_call<Q>(request: &mut Request<Q>) -> Result<Call, Status> {
    let call = call_of(request)?.until(deadline_of(request.metadata())?);
    require_leader(call.member(), request.metadata())?;
    Ok(call)
}

/// Handles one request.
async fn unary<Q, A, F>(mut request: Request<Q>, run: impl FnOnce(Call, Q) -> F) -> Result<Response<A>, Status>
where
    F: Future<Output = Result<A>>,
{
    let call = timed_call(&mut request)?;
    let member = Arc::clone(call.member());
    run(call, request.into_inner()).await.map(Response::new).map_err(|refused| or_corrupt(&member, refused).into())
}

/// Replaces `UNHEALTHY` by `CORRUPT` if this member cannot serve because members have different digests.
fn or_corrupt(member: &Member, refused: EtcdError) -> EtcdError {
    let differs = refused == errors::UNHEALTHY && member.status().is_diverged();
    if differs { errors::CORRUPT } else { refused }
}

/// Whether a request was refused because its client has not logged in. The code of etcd's error does not say so.
pub fn asks_for_login(status: &Status) -> bool {
    status.message() == errors::USER_EMPTY.text
}

/// Whether the client prefers an error to waiting for a leader.
fn wants_leader(metadata: &MetadataMap) -> bool {
    metadata.get("hasleader").is_some_and(|value| value.as_bytes() == b"true")
}

/// Refuses the request if the client requires a leader and there is none.
fn require_leader(member: &Member, metadata: &MetadataMap) -> Result<(), Status> {
    if wants_leader(metadata) && !member.has_leader() { Err(errors::NO_LEADER.into()) } else { Ok(()) }
}

/// Refuses a new stream only if an open one would end too. The clients of a leader that stops reconnect during the
/// election of its successor, and Go's client gives up a watch that is refused.
fn require_contact(member: &Member, metadata: &MetadataMap) -> Result<(), Status> {
    if wants_leader(metadata) && *member.contact_lost().borrow() { Err(errors::NO_LEADER.into()) } else { Ok(()) }
}

/// Completes when a stream has to end, with the status for the client. Reasons: this member stops, or the client
/// requires a leader and contact with it is lost.
fn stream_over(member: &Arc<Member>, metadata: &MetadataMap) -> BoxFuture<'static, Status> {
    let (closing, needs_leader) = (member.until_closing(), wants_leader(metadata));
    let mut contact = member.contact_lost();
    Box::pin(async move {
        tokio::select! {
            biased;
            () = closing => errors::STOPPED.into(),
            // An error means that the hub has ended, and with it this member.
            _ = contact.wait_for(|lost| *lost), if needs_leader => errors::NO_LEADER.into(),
        }
    })
}

/// The header of a response that reflects `revision`.
fn header(member: &Member, revision: Revision) -> pb::ResponseHeader {
    etcd_header(member.header(revision))
}

/// The native header has the same fields.
fn etcd_header(header: v1::Header) -> pb::ResponseHeader {
    pb::ResponseHeader {
        cluster_id: header.cluster_id,
        member_id: header.member_id,
        revision: header.revision,
        raft_term: header.raft_term,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// After a time-out before its own deadline, etcd's Go client repeats reads and lease calls.
    #[tokio::test(start_paused = true)]
    async fn a_caller_is_answered_at_its_deadline_and_not_before() {
        let left = |timeout: Option<&str>| {
            let mut metadata = MetadataMap::new();
            timeout.map(|timeout| metadata.insert("grpc-timeout", timeout.parse().unwrap()));
            deadline_of(&metadata).map(|deadline| deadline - Instant::now())
        };
        assert_eq!(left(Some("200m")), Ok(Duration::from_millis(200)));
        assert_eq!(left(Some("300S")), Ok(Duration::from_secs(7)));
        assert_eq!(left(None), Ok(Duration::from_secs(7)));
        assert_eq!(left(Some("soon")).unwrap_err().code, tonic::Code::InvalidArgument);
    }
}
