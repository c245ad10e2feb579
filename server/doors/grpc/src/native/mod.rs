//! The native gRPC API, package `quorate.v1`, and the routes of the client port.
//!
//! Invariants:
//! - The services only translate. The crate `quorate-state` decides what a request means, and what its caller may do.

mod admin;
mod auth;
mod batch;
mod broken_streams;
mod cluster;
mod config;
mod contenders;
mod discovery;
mod election;
#[cfg(test)]
mod fuzz;
mod grants;
mod health;
mod hosts;
mod issuers;
mod kv;
mod lease;
mod lock;
mod moves;
mod nodes;
mod reads;
mod register_stream;
mod rules;
mod watch;
mod watch_snapshots;
mod whole_keys;

use std::sync::Arc;

use quorate_member::{Call, Member};
use quorate_proto::v1;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use crate::answers::errors::Refusal;
use crate::requests::limits::MESSAGE_EXTRA_BYTES;
use crate::requests::{deadline, validate};
use crate::watches::WatchService;
use crate::{call_of, etcd};

/// The call of a request, with the deadline of its caller.
fn timed_call<Q>(request: &mut Request<Q>) -> Result<Call, Status> {
    Ok(call_of(request)?.until(deadline::of_request(request.metadata())?))
}

/// Handles one request.
async fn unary<Q, A, F>(mut request: Request<Q>, handle: impl FnOnce(Call, Q) -> F) -> Result<Response<A>, Status>
where
    F: Future<Output = Result<A, Refusal>>,
{
    let call = timed_call(&mut request)?;
    Ok(Response::new(handle(call, request.into_inner()).await?))
}

/// Handles one request that reads a range. Its metadata may ask for the old copy of a subtree that has moved.
async fn of_range<Q, A, F>(request: Request<Q>, handle: impl FnOnce(Call, Q) -> F) -> Result<Response<A>, Status>
where
    F: Future<Output = Result<A, Refusal>>,
{
    let wants_old_copy = request.metadata().contains_key("quorate-old-copy");
    unary(request, |call, request| handle(if wants_old_copy { call.with_old_copies() } else { call }, request)).await
}

/// Handles one request that writes keys. Its metadata may have fences.
async fn fenced<Q, A, F>(mut request: Request<Q>, handle: impl FnOnce(Call, Q) -> F) -> Result<Response<A>, Status>
where
    F: Future<Output = Result<A, Refusal>>,
{
    let call = timed_call(&mut request)?.with_fences(validate::fences(request.metadata())?);
    Ok(Response::new(handle(call, request.into_inner()).await?))
}

/// All services of the client port: the native API, the etcd API, and health. They find the [`Call`] of a request in its
/// extensions.
pub fn routes(member: &Arc<Member>) -> Routes {
    let bytes_max = member.limits().request_bytes_max + MESSAGE_EXTRA_BYTES;
    let found = v1::discovery_server::DiscoveryServer::new(discovery::DiscoveryService);
    let batch = v1::batch_server::BatchServer::new(batch::BatchService::new(member));
    let mut routes = Routes::builder();
    routes
        .add_service(v1::kv_server::KvServer::new(kv::KvService).max_decoding_message_size(bytes_max))
        .add_service(batch.max_decoding_message_size(bytes_max))
        .add_service(WatchService::<watch::NativeWatches>::new())
        .add_service(v1::lease_server::LeaseServer::new(lease::LeaseService))
        .add_service(v1::lock_server::LockServer::new(lock::LockService))
        .add_service(
            v1::election_server::ElectionServer::new(election::ElectionService).max_decoding_message_size(bytes_max),
        )
        .add_service(v1::config_server::ConfigServer::new(config::ConfigService).max_decoding_message_size(bytes_max))
        .add_service(v1::cluster_server::ClusterServer::new(cluster::ClusterService))
        .add_service(v1::admin_server::AdminServer::new(admin::AdminService))
        .add_service(v1::auth_server::AuthServer::new(auth::AuthService))
        .add_service(broken_streams::ReportsBrokenStreams(found))
        .add_service(health::service(member));
    etcd::add_services(&mut routes, bytes_max);
    routes.routes().prepare()
}

/// Adds reflection, with which tools read the list of services. Many tools know only its older version, `v1alpha`.
pub fn with_reflection(routes: Routes) -> Result<Routes, tonic_reflection::server::Error> {
    let reflection = || {
        tonic_reflection::server::Builder::configure().register_encoded_file_descriptor_set(quorate_proto::DESCRIPTORS)
    };
    Ok(routes.add_service(reflection().build_v1()?).add_service(reflection().build_v1alpha()?).prepare())
}
