//! `catalog/register` and `catalog/deregister`. They name their host, and agents send their instances through them.
//!
//! Invariants:
//! - A check is only a result here. Its target is not stored, so no member connects to it.
//! - A deregistration that tries to name an instance or a check never removes the whole host.

use std::collections::BTreeMap;

use quorate_consul_wire::{CheckDefinition, ServiceDefinition, is_set, refuse_tenant, without_brackets};
use quorate_discovery::{CatalogEntry, WithServices as _};
use quorate_services::{Check, DiscoveryError, Document, HostName, HostRecord};
use serde::Deserialize;
use serde_json::Value;

use crate::listed::{MAINTENANCE_CHECK_PREFIX, NODE_MAINTENANCE_CHECK};
use crate::{Answered, ConsulError, ConsulReply, ConsulRequest};

/// The body of both routes.
#[derive(Deserialize, Default)]
#[serde(default)]
struct CatalogBody {
    datacenter: String,
    namespace: String,
    partition: String,
    node: String,
    // A registration.
    id: String,
    address: String,
    tagged_addresses: BTreeMap<String, String>,
    node_meta: BTreeMap<String, String>,
    skip_node_update: bool,
    service: Option<ServiceDefinition>,
    check: Option<SentResult>,
    checks: Vec<SentResult>,
    // A deregistration.
    service_id: String,
    check_id: String,
    service_name: Value,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct SentResult {
    node: String,
    check_id: String,
    name: String,
    status: String,
    notes: String,
    output: String,
    service_id: String,
    #[serde(rename = "type")]
    kind: String,
}

impl CatalogBody {
    fn of(request: &ConsulRequest) -> Answered<(HostName, Self)> {
        let body: Self = request.json()?;
        request.settings().check_datacenter(&body.datacenter)?;
        refuse_tenant(&body.namespace, &body.partition)?;
        if body.node.is_empty() {
            return Err(ConsulError::invalid("Must provide node: set Node to the name of the host"));
        }
        Ok((HostName::new(body.node.clone())?, body))
    }
}

impl SentResult {
    /// The id of its instance, which is empty for a check of the node, and the check.
    fn into_check(self, host: &HostName) -> Answered<(String, Check)> {
        let Self { node, check_id, name, status, notes, output, service_id, kind } = self;
        let head = CheckDefinition { check_id, name, notes, status, ..CheckDefinition::default() }.head()?;
        if head.id.is_empty() {
            return Err(ConsulError::invalid("Missing check name: set CheckID or Name"));
        }
        if !node.is_empty() && !node.eq_ignore_ascii_case(host.as_str()) {
            let reason = format!("check node {node:?} does not match node {:?}; leave it out", host.as_str());
            return Err(ConsulError::invalid(reason));
        }
        let mut check =
            Check { name: head.name, notes: head.notes, note: output, ..Check::result(head.id, head.status) };
        if !kind.is_empty() {
            check.result_of = Some(kind);
        }
        Ok((service_id, check))
    }
}

/// Discovery replaces an empty address by that of the host's record.
fn instance_of(mut service: ServiceDefinition, default_address: &str) -> Answered<Document> {
    if let Some(name) = service.service.as_str().filter(|name| !name.is_empty()) {
        name.clone_into(&mut service.name);
    }
    if service.name.is_empty() {
        return Err(ConsulError::invalid("Must provide service name with ID: set Service.Service"));
    }
    service.take_checks();
    service.into_document(Some(default_address))
}

pub(crate) async fn register(request: &ConsulRequest) -> Answered {
    let (host, body) = CatalogBody::of(request)?;
    let address = without_brackets(body.address.trim()).to_owned();
    if address.is_empty() && !body.skip_node_update {
        return Err(ConsulError::invalid("Must provide address if SkipNodeUpdate is not set"));
    }
    let entry = CatalogEntry {
        instance: body.service.map(|service| instance_of(service, &address)).transpose()?,
        checks: body.checks.into_iter().chain(body.check).map(|it| it.into_check(&host)).collect::<Answered<_>>()?,
        node: HostRecord {
            id: body.id,
            address,
            tagged_addresses: body.tagged_addresses,
            metadata: body.node_meta,
            ..HostRecord::default()
        },
        skip_node_update: body.skip_node_update,
        replace_checks: request.flag("replace-existing-checks")?,
        host,
    };
    match request.call.services().register_in_catalog(entry).await {
        Ok(()) => Ok(ConsulReply::boolean(true)),
        Err(DiscoveryError::NotFound { name }) => Err(ConsulError::failed(format!(
            "failed inserting check: Missing service registration on node {:?}: register the {name} first",
            body.node
        ))),
        Err(error) => Err(error.into()),
    }
}

pub(crate) async fn deregister(request: &ConsulRequest) -> Answered {
    let ((host, body), services) = (CatalogBody::of(request)?, request.call.services());
    if !body.service_id.is_empty() {
        let service = body.service_name.as_str().filter(|name| !name.is_empty());
        services.deregister_from_catalog(&host, &body.service_id, service).await?;
    } else if body.check_id == NODE_MAINTENANCE_CHECK || body.check_id.starts_with(MAINTENANCE_CHECK_PREFIX) {
        let reason = "This check shows maintenance; end it with `consul maint -disable` on its host";
        return Err(ConsulError::invalid(reason));
    } else if !body.check_id.is_empty() {
        services.remove_catalog_check(&host, &body.check_id).await?;
    } else if body.service.is_some() || body.check.is_some() || !body.checks.is_empty() || is_set(&body.service_name) {
        let reason = "Name an instance by ServiceID, or a check by CheckID. To remove the whole host, send only Node";
        return Err(ConsulError::invalid(reason));
    } else {
        services.remove_host(&host).await?;
    }
    Ok(ConsulReply::boolean(true))
}
