//! The native gRPC API, package `quorate.v1`, and the routes of the client port.
//!
//! Invariants:
//! - The services only translate. The crate `quorate-state` decides what a request means, and what its caller may do.

mod admin;
pub(super) mod archive_stream;
mod auth;
mod batch;
mod broken_streams;
mod cluster;
mod contenders;
mod discovery;
mod election;
#[cfg(test)]
mod fuzz;
mod grants;
mod health;
mod kv;
mod lease;
mod lock;
mod reads;
mod register_stream;
mod watch;

use std::sync::Arc;

use quorate_member::access::caller;
use quorate_member::discovery::Discovery;
use quorate_member::locks::Locks;
use quorate_proto::v1;
use quorate_state::command::Principal;
use tokio::time::Instant;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use crate::answers::errors::Refusal;
use crate::etcd;
use crate::requests::deadline;
use crate::requests::limits::MESSAGE_EXTRA_BYTES;
use crate::watches::WatchService;

/// Who sent a request, and how long it waits for the answer.
#[derive(Debug, Clone)]
pub struct Caller {
    pub who: Principal,
    pub deadline: Instant,
}

/// Handles one request for its caller.
async fn unary_for<'s, S, Q, A, F>(
    service: &'s S,
    request: Request<Q>,
    handle: impl FnOnce(&'s S, Caller, Q) -> F,
) -> Result<Response<A>, Status>
where
    F: Future<Output = Result<A, Refusal>>,
{
    let caller = Caller { who: caller(&request), deadline: deadline::of_request(request.metadata())? };
    Ok(Response::new(handle(service, caller, request.into_inner()).await?))
}

/// All services of the client port: the native API, the etcd API, and health.
pub fn routes(locks: &Locks, discovery: &Arc<Discovery>) -> Routes {
    let member = &locks.member;
    let bytes_max = member.limits.request_bytes_max + MESSAGE_EXTRA_BYTES;
    let kv = v1::kv_server::KvServer::new(kv::KvService(Arc::clone(member))).max_decoding_message_size(bytes_max);
    let found = v1::discovery_server::DiscoveryServer::new(discovery::DiscoveryService(Arc::clone(discovery)));
    let batch = v1::batch_server::BatchServer::new(batch::BatchService(Arc::clone(member)));
    let mut routes = Routes::builder();
    routes
        .add_service(kv)
        .add_service(batch.max_decoding_message_size(bytes_max))
        .add_service(WatchService::<watch::Watches>::new(Arc::clone(member)))
        .add_service(v1::lease_server::LeaseServer::new(lease::LeaseService(Arc::clone(member))))
        .add_service(v1::lock_server::LockServer::new(lock::LockService(locks.clone())))
        .add_service(
            v1::election_server::ElectionServer::new(election::ElectionService(locks.clone()))
                .max_decoding_message_size(bytes_max),
        )
        .add_service(v1::cluster_server::ClusterServer::new(cluster::ClusterService(Arc::clone(member))))
        .add_service(v1::admin_server::AdminServer::new(admin::AdminService(Arc::clone(member))))
        .add_service(v1::auth_server::AuthServer::new(auth::AuthService(Arc::clone(member))))
        .add_service(broken_streams::ReportsBrokenStreams(found))
        .add_service(health::service(member));
    etcd::add_services(&mut routes, locks);
    routes.routes().prepare()
}

/// Adds reflection, with which tools read the list of services. Many tools know only its older version, `v1alpha`.
pub fn with_reflection(routes: Routes) -> Result<Routes, tonic_reflection::server::Error> {
    let reflection = || {
        tonic_reflection::server::Builder::configure().register_encoded_file_descriptor_set(quorate_proto::DESCRIPTORS)
    };
    Ok(routes.add_service(reflection().build_v1()?).add_service(reflection().build_v1alpha()?).prepare())
}
