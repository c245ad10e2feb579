//! `grpc.health.v1`: a member serves while it has contact with a leader.

use std::sync::Arc;

use futures::stream::StreamExt as _;
use quorate_member::Member;
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::{Health, HealthServer};
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

use crate::ReplyStream;
use crate::answers::errors::Refusal;

pub fn service(member: &Arc<Member>) -> HealthServer<HealthService> {
    HealthServer::new(HealthService(Arc::clone(member)))
}

/// Answers for the whole member, and for each service of the native API.
pub struct HealthService(Arc<Member>);

fn is_known(service: &str) -> bool {
    let known = ["Kv", "Batch", "Watch", "Lease", "Lock", "Election", "Discovery", "Cluster", "Admin", "Auth"];
    service.is_empty() || service.strip_prefix("quorate.v1.").is_some_and(|name| known.contains(&name))
}

fn response(contact_lost: bool) -> HealthCheckResponse {
    let status = if contact_lost { ServingStatus::NotServing } else { ServingStatus::Serving };
    HealthCheckResponse { status: status.into() }
}

#[tonic::async_trait]
impl Health for HealthService {
    type WatchStream = ReplyStream<HealthCheckResponse>;

    async fn check(&self, request: Request<HealthCheckRequest>) -> Result<Response<HealthCheckResponse>, Status> {
        if is_known(&request.get_ref().service) {
            Ok(Response::new(response(*self.0.contact_lost().borrow())))
        } else {
            Err(Status::not_found("there is no such service here"))
        }
    }

    async fn watch(&self, request: Request<HealthCheckRequest>) -> Result<Response<Self::WatchStream>, Status> {
        if !is_known(&request.get_ref().service) {
            let unknown = HealthCheckResponse { status: ServingStatus::ServiceUnknown.into() };
            return Ok(Response::new(Box::pin(futures::stream::iter([Ok(unknown)]))));
        }
        let mut states = self.0.contact_lost();
        let now = *states.borrow_and_update();
        let states = futures::stream::iter([now]).chain(states.into_changes()).map(|lost| Ok(response(lost)));
        // An open stream would delay the end of a member that stops.
        let ended = futures::stream::once(async { Err(Refusal::shutting_down().into()) });
        Ok(Response::new(Box::pin(states.take_until(self.0.until_closing()).chain(ended))))
    }
}
