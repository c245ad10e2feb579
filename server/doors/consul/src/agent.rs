//! The routes `agent/…` that register and show instances, and change their checks. `nodes` has the others.
//!
//! Ids belong to the caller's host, and any member takes any request.
//!
//! Invariants:
//! - The writes see only instances that were registered through this door.
//! - An unknown id gives 404. Clients then register again.

pub(crate) mod nodes;

use quorate_consul_wire::{
    AgentRead, CheckDefinition, ServiceDefinition, parse_status, unknown_check, unknown_service,
};
use quorate_discovery::WithServices as _;
use quorate_services::{DiscoveryError, Health};
use serde::Deserialize;

use crate::listed::{MAINTENANCE_CHECK_PREFIX, NODE_MAINTENANCE_CHECK, ReadCatalog, name_in_path, node_of};
use crate::{Answered, ConsulError, ConsulReply, ConsulRequest};

#[derive(Deserialize, Default)]
#[serde(default)]
struct CheckUpdate {
    status: String,
    output: String,
}

pub(crate) async fn show(request: &ConsulRequest) -> Answered {
    let read = AgentRead::of(request.route, request.rest(), &request.query)?;
    let read = read.ok_or_else(|| ConsulError::unsupported(format!("{} is not supported", request.route)))?;
    let host = request.host().await?;
    let services = request.call.services().of_host(host.clone());
    if let AgentRead::Service { id } | AgentRead::HealthById { id, .. } = &read {
        return read.answer(services.find_consul(id, request.fresh).await?.as_deref().as_slice(), None);
    }
    let mut catalog = ReadCatalog::of(services.list_own(request.fresh).await?);
    if matches!(read, AgentRead::Checks(_)) {
        catalog.hosts.extend(request.visible_host(host.as_ref()).await?);
    }
    let written = catalog
        .write(request, move |shown| read.answer(&shown.instances, shown.hosts.first().map(|host| node_of(host))));
    written.await
}

pub(crate) async fn register(request: &ConsulRequest) -> Answered {
    if request.body.is_empty() {
        return Err(ConsulError::invalid("Request decode failed: EOF: Missing service name"));
    }
    let replaces_checks = request.flag("replace-existing-checks")?;
    let (definition, own) = (request.json::<ServiceDefinition>()?, request.own_node().await?);
    let document = definition.into_document(Some(own.address.as_str()).filter(|address| !address.is_empty()))?;
    request.call.services().of_host(own.host).register_consul(document, replaces_checks).await?;
    Ok(ConsulReply::empty())
}

pub(crate) async fn deregister(request: &ConsulRequest) -> Answered {
    let id = name_in_path(request, "service ID")?;
    reply_to(request.own_services().await?.deregister_consul(id).await, || unknown_service(id))
}

pub(crate) async fn maintenance(request: &ConsulRequest) -> Answered {
    let id = name_in_path(request, "service ID")?;
    let reason = maintenance_reason(request)?;
    let unknown = || unknown_service(id).behind(&format!("No service registered with ID {id:?}"));
    reply_to(request.own_services().await?.maintain_consul(id, reason).await, unknown)
}

/// `None`: the request ends the maintenance.
fn maintenance_reason(request: &ConsulRequest) -> Answered<Option<&str>> {
    let is_enabled =
        match request.param("enable") {
            None => return Err(ConsulError::invalid("Missing value for enable: add ?enable=true or ?enable=false")),
            Some(value) => request.flag("enable").ok().filter(|_| !value.is_empty()).ok_or_else(|| {
                ConsulError::invalid(format!("Invalid value for enable: {value:?}; use true or false"))
            })?,
        };
    Ok(is_enabled.then(|| request.param("reason").unwrap_or_default()))
}

pub(crate) async fn register_check(request: &ConsulRequest) -> Answered {
    let definition: CheckDefinition = request.json()?;
    let (services, id) = (request.own_services().await?, definition.owner()?.to_owned());
    let instance = services.find_consul(&id, request.fresh).await?.ok_or_else(|| unknown_service(&id))?;
    let check = definition.member_check(&instance.document.address)?;
    reply_to(services.add_consul_check(&id, check).await, || unknown_service(&id))
}

pub(crate) async fn deregister_check(request: &ConsulRequest) -> Answered {
    let (services, id) = (request.own_services().await?, name_in_path(request, "check ID")?);
    if id == NODE_MAINTENANCE_CHECK {
        return nodes::maintain(request, None).await;
    }
    let removed = match id.strip_prefix(MAINTENANCE_CHECK_PREFIX) {
        Some(instance) => services.maintain_consul(instance, None).await,
        None => services.remove_consul_check(id).await,
    };
    reply_to(removed, || unknown_check(id))
}

pub(crate) async fn pass(request: &ConsulRequest) -> Answered {
    report(request, Health::Passing, request.param("note").unwrap_or_default()).await
}

pub(crate) async fn warn(request: &ConsulRequest) -> Answered {
    report(request, Health::Warning, request.param("note").unwrap_or_default()).await
}

pub(crate) async fn fail(request: &ConsulRequest) -> Answered {
    report(request, Health::Critical, request.param("note").unwrap_or_default()).await
}

pub(crate) async fn update(request: &ConsulRequest) -> Answered {
    let CheckUpdate { status, output } = request.json()?;
    report(request, parse_status(&status).map_err(ConsulError::invalid)?, &output).await
}

async fn report(request: &ConsulRequest, status: Health, output: &str) -> Answered {
    let id = name_in_path(request, "check ID")?;
    reply_to(request.own_services().await?.report_consul(id, status, output).await, || unknown_check(id))
}

fn reply_to(written: Result<(), DiscoveryError>, unknown: impl FnOnce() -> ConsulError) -> Answered {
    match written {
        Ok(()) => Ok(ConsulReply::empty()),
        Err(DiscoveryError::NotFound { .. }) => Err(unknown()),
        Err(error) => Err(error.into()),
    }
}
