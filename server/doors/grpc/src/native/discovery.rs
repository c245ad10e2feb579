//! `Discovery`: register, resolve, watch, report.
//!
//! Invariants:
//! - This file only translates. [`quorate_discovery`] decides what a request means.

use std::sync::Arc;

use bytes::Bytes;
use quorate_base::runtime::due;
use quorate_discovery::{Filter, Watching, WithServices as _};
use quorate_member::{Call, Member};
use quorate_proto::v1::discovery_server::Discovery as Wire;
use quorate_proto::{LeaseId, Revision, v1};
use quorate_services::{InstanceName, maintenance, reported};
use tonic::{Request, Response, Status, Streaming};

use super::{hosts, register_stream, unary};
use crate::answers::errors::{Refusal, Result};
use crate::requests::cursor::Cursor;
use crate::requests::{deadline, validate};
use crate::{Reply, ReplyStream, call_of};

/// The name of the list of services in its cursors.
const ALL_SERVICES: &[u8] = b"services";

pub struct DiscoveryService;

async fn deregister(call: Call, request: v1::DeregisterRequest) -> Result<v1::DeregisterResponse> {
    let name = InstanceName::new(request.service, request.id)?;
    let (header, deregistered) = match LeaseId::new(request.lease_id) {
        Some(lease) => call.services().leave(&name, lease).await?,
        None => call.services().deregister(&name).await?,
    };
    Ok(v1::DeregisterResponse { header: Some(header), deregistered })
}

async fn resolve(call: Call, request: v1::ResolveRequest) -> Result<v1::ResolveResponse> {
    let filter = Filter::new(request.service, request.tags, request.zone, request.worst)?;
    let filter = filter.unhealthy_only(request.unhealthy_only);
    let filter = filter.page(request.after, (request.limit > 0).then_some(request.limit as usize));
    let resolved = call.services().resolve_answer(&filter, request.read.into()).await?;
    Ok(v1::ResolveResponse {
        header: Some(call.header(resolved.revision)),
        instances: resolved.instances,
        protected: resolved.protected,
        more: resolved.more,
    })
}

async fn services(call: Call, request: v1::ServicesRequest) -> Result<v1::ServicesResponse> {
    let limit = validate::page(request.page_size)?;
    let after = Cursor::given(&request.cursor, ALL_SERVICES)?.map(|cursor| cursor.after);
    let page = call.services().services(after, limit, request.read.into()).await?;
    let cursor = |after: Bytes| Cursor { revision: page.revision, after }.encode(ALL_SERVICES);
    let next_cursor = page.more_after.map(cursor).unwrap_or_default();
    Ok(v1::ServicesResponse { header: Some(call.header(page.revision)), services: page.services, next_cursor })
}

async fn report(call: Call, request: v1::ReportHealthRequest) -> Result<v1::ReportHealthResponse> {
    let name = InstanceName::new(request.service, request.id)?;
    let reported = reported(request.health, request.note)?;
    let (header, health) = match request.check.as_str() {
        "" => call.services().report(&name, reported).await?,
        check => call.services().report_check(&name, check, reported).await?,
    };
    Ok(v1::ReportHealthResponse { header: Some(header), health: v1::Health::from(health).into() })
}

async fn maintain(call: Call, request: v1::SetMaintenanceRequest) -> Result<v1::SetMaintenanceResponse> {
    let name = InstanceName::new(request.service, request.id)?;
    let maintenance = maintenance(request.on, request.note)?;
    let (header, health) = call.services().set_maintenance(&name, maintenance).await?;
    let health = health.map_or(v1::Health::Unspecified, v1::Health::from);
    Ok(v1::SetMaintenanceResponse { header: Some(header), health: health.into() })
}

async fn watch(call: Call, request: v1::WatchServiceRequest) -> Result<WatchAnswers> {
    let filter = Filter::new(request.service, request.tags, request.zone, request.worst)?;
    let is_this_cluster = [0, call.header(Revision::ZERO).cluster_id].contains(&request.cluster_id);
    let after = validate::at_revision(request.after_revision)?.filter(|_| is_this_cluster);
    let watching = call.services().watch(filter, after).await?;
    Ok(answers(call.member(), watching))
}

/// The answers of a watch.
type WatchAnswers = ReplyStream<v1::WatchServiceResponse>;

fn answers(member: &Arc<Member>, watching: Watching) -> WatchAnswers {
    let state = (Arc::clone(member), watching, member.until_closing());
    Box::pin(futures::stream::try_unfold(state, |(member, mut watching, mut closing)| async move {
        let update = tokio::select! {
            biased;
            () = &mut closing => return Err(Refusal::shutting_down().into()),
            update = watching.next() => update.map_err(Refusal::from)?,
        };
        let answer = v1::WatchServiceResponse {
            header: Some(member.header(update.revision)),
            snapshot: update.snapshot,
            changed: update.changed.into_values().collect(),
            removed: update.removed.into_iter().collect(),
            protected: update.protected,
            dns_ttl_s: Some(update.dns_ttl_s),
        };
        Ok::<_, Status>(Some((answer, (member, watching, closing))))
    }))
}

#[tonic::async_trait]
impl Wire for DiscoveryService {
    type RegisterStream = ReplyStream<v1::RegisterResponse>;
    type WatchStream = WatchAnswers;

    async fn register(&self, mut request: Request<Streaming<v1::RegisterRequest>>) -> Reply<Self::RegisterStream> {
        let answers = register_stream::serve(call_of(&mut request)?, request.into_inner());
        Ok(Response::new(Box::pin(answers)))
    }

    async fn deregister(&self, request: Request<v1::DeregisterRequest>) -> Reply<v1::DeregisterResponse> {
        unary(request, deregister).await
    }

    async fn resolve(&self, request: Request<v1::ResolveRequest>) -> Reply<v1::ResolveResponse> {
        unary(request, resolve).await
    }

    async fn watch(&self, mut request: Request<v1::WatchServiceRequest>) -> Reply<Self::WatchStream> {
        // A timeout in the metadata applies to the whole stream. This deadline is only for its beginning.
        let deadline = deadline::of_request(request.metadata())?.min(due::default());
        let call = call_of(&mut request)?.until(deadline);
        Ok(Response::new(watch(call, request.into_inner()).await?))
    }

    async fn services(&self, request: Request<v1::ServicesRequest>) -> Reply<v1::ServicesResponse> {
        unary(request, services).await
    }

    async fn report_health(&self, request: Request<v1::ReportHealthRequest>) -> Reply<v1::ReportHealthResponse> {
        unary(request, report).await
    }

    async fn set_maintenance(&self, request: Request<v1::SetMaintenanceRequest>) -> Reply<v1::SetMaintenanceResponse> {
        unary(request, maintain).await
    }

    async fn hosts(&self, request: Request<v1::HostsRequest>) -> Reply<v1::HostsResponse> {
        unary(request, hosts::list).await
    }

    async fn describe_host(&self, request: Request<v1::DescribeHostRequest>) -> Reply<v1::DescribeHostResponse> {
        unary(request, hosts::describe).await
    }

    async fn set_host_maintenance(
        &self,
        request: Request<v1::SetHostMaintenanceRequest>,
    ) -> Reply<v1::SetHostMaintenanceResponse> {
        unary(request, hosts::maintain).await
    }

    async fn remove_host(&self, request: Request<v1::RemoveHostRequest>) -> Reply<v1::RemoveHostResponse> {
        unary(request, hosts::remove).await
    }

    async fn set_host_alias(&self, request: Request<v1::SetHostAliasRequest>) -> Reply<v1::SetHostAliasResponse> {
        unary(request, hosts::alias).await
    }

    async fn configure_hosts(&self, request: Request<v1::ConfigureHostsRequest>) -> Reply<v1::ConfigureHostsResponse> {
        unary(request, hosts::configure).await
    }
}
