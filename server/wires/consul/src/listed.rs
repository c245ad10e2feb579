//! Instances as Consul's nodes, services and checks. `schemas` has their selectors.
//!
//! Invariants:
//! - The JSON of an instance depends on no instance of another service. So the index of its service covers it.
//! - `agent/…` shows an instance as it was registered, so that a program which compares finds no difference.
//! - The worst check of an instance and its node is as bad as its health in the native API.

mod node;
pub mod schemas;

use std::borrow::Cow;
use std::collections::BTreeMap;

use quorate_services::endpoints::{ConsulEndpoints, NamedPort};
use quorate_services::weights::WeightScale;
use quorate_services::{Check, Health, ListedInstance};
use serde::Serialize;
use serde_json::Value;

pub use node::{NodeJson, ShownNode};

/// Clients know these checks by their ids.
pub const NODE_CHECK: &str = "serfHealth";
pub const NODE_MAINTENANCE_CHECK: &str = "_node_maintenance";
pub const MAINTENANCE_CHECK_PREFIX: &str = "_service_maintenance:";
/// The check that shows the health which an instance has from another API.
pub const NATIVE_CHECK_PREFIX: &str = "quorate:";
/// The key of `Meta` that is the zone of an instance.
pub const ZONE: &str = "zone";
/// The part of a registration that has `Locality`.
pub const LOCALITY: &str = "locality";
const NO_REASON: &str =
    "Maintenance mode is enabled for this service, but no reason was provided. This is a default message.";

#[derive(Serialize, Default)]
pub struct EmptyJson {}

#[derive(Serialize, Default, Clone, Copy)]
#[serde(rename_all = "PascalCase")]
pub struct IndexesJson {
    create_index: i64,
    modify_index: i64,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct ServiceJson<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    service: &'a str,
    tags: Cow<'a, [String]>,
    address: &'a str,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    tagged_addresses: BTreeMap<&'a str, AddressJson<'a>>,
    meta: BTreeMap<&'a str, &'a str>,
    port: u16,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    ports: Vec<NamedPort>,
    #[serde(skip_serializing_if = "String::is_empty")]
    socket_path: String,
    weights: WeightsJson,
    enable_tag_override: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    locality: Option<&'a Value>,
    /// An agent shows none.
    #[serde(flatten)]
    indexes: Option<IndexesJson>,
}

/// A node and a service in one object, as the catalog shows them.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct FlatServiceJson<'a> {
    #[serde(rename = "ID")]
    id: String,
    node: &'a str,
    address: &'a str,
    datacenter: &'a str,
    tagged_addresses: &'a BTreeMap<String, String>,
    node_meta: &'a BTreeMap<String, String>,
    service_kind: &'a str,
    #[serde(rename = "ServiceID")]
    service_id: &'a str,
    service_name: &'a str,
    service_tags: Cow<'a, [String]>,
    service_address: &'a str,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    service_tagged_addresses: BTreeMap<&'a str, AddressJson<'a>>,
    service_meta: BTreeMap<&'a str, &'a str>,
    service_port: u16,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    service_ports: Vec<NamedPort>,
    #[serde(skip_serializing_if = "String::is_empty")]
    service_socket_path: String,
    service_weights: WeightsJson,
    service_enable_tag_override: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    service_locality: Option<&'a Value>,
    #[serde(flatten)]
    indexes: Option<IndexesJson>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct AddressJson<'a> {
    address: &'a str,
    port: u16,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct WeightsJson {
    passing: u16,
    warning: u16,
}

#[derive(Serialize, Default)]
#[serde(rename_all = "PascalCase")]
pub struct CheckJson<'a> {
    pub node: &'a str,
    #[serde(rename = "CheckID")]
    pub id: Cow<'a, str>,
    name: &'a str,
    pub status: &'a str,
    notes: &'a str,
    output: &'a str,
    #[serde(rename = "ServiceID")]
    service_id: &'a str,
    service_name: &'a str,
    service_tags: Cow<'a, [String]>,
    #[serde(rename = "Type")]
    kind: &'a str,
    /// The target of a check stays hidden, as in Consul.
    definition: EmptyJson,
    #[serde(flatten)]
    indexes: IndexesJson,
}

/// The status of a check with this health.
pub fn status_word(health: Health) -> &'static str {
    match health {
        Health::Passing => "passing",
        Health::Warning => "warning",
        Health::Critical | Health::Maintenance => "critical",
    }
}

/// The worst result of an instance. A document that a program wrote itself may name a better one than its checks.
pub fn overall_health(instance: &ListedInstance) -> Health {
    let document = &instance.document;
    if document.maintenance.is_some() {
        return Health::Maintenance;
    }
    let causes = document.checks.iter().map(|check| check.status).chain([document.reported.health]);
    causes.filter(|_| document.consul.is_some()).fold(document.health(), Health::max)
}

pub fn weight_scale(instances: &[&ListedInstance]) -> WeightScale {
    WeightScale::of_consul(instances.iter().flat_map(|instance| instance.document.shares()))
}

impl IndexesJson {
    fn of(instance: &ListedInstance) -> Self {
        Self { create_index: instance.meta.create_revision.get(), modify_index: instance.meta.mod_revision.get() }
    }
}

impl<'a> ServiceJson<'a> {
    pub fn new(instance: &'a ListedInstance) -> Self {
        Self::scaled(instance, weight_scale(&[instance]))
    }

    /// For a list of one service, whose weights clients compare.
    pub fn scaled(instance: &'a ListedInstance, scale: WeightScale) -> Self {
        let [passing, warning] = instance.document.shares().map(|share| scale.apply(share));
        let (weights, indexes) = (WeightsJson { passing, warning }, Some(IndexesJson::of(instance)));
        Self { weights, indexes, ..Self::of_agent(instance) }
    }

    pub fn of_agent(instance: &'a ListedInstance) -> Self {
        let (document, origin) = (&instance.document, instance.document.consul.as_ref());
        let mut meta: BTreeMap<_, _> = document.shown_metadata().collect();
        if !document.zone.is_empty() {
            meta.entry(ZONE).or_insert(&document.zone);
        }
        let ConsulEndpoints { ports, socket_path } = document.consul_endpoints();
        let tagged = origin.into_iter().flat_map(|origin| &origin.tagged_addresses);
        let (passing, warning) = document.consul_weights().unwrap_or((1, 1));
        Self {
            id: instance.shown_id(),
            service: instance.shown_name(),
            tags: document.consul_tags(),
            address: document.consul_address(),
            tagged_addresses: tagged
                .map(|(tag, at)| (&**tag, AddressJson { address: &at.address, port: at.port }))
                .collect(),
            meta,
            port: document.port,
            ports,
            socket_path,
            weights: WeightsJson { passing, warning },
            locality: document.sent(LOCALITY),
            enable_tag_override: origin.is_some_and(|origin| origin.enable_tag_override),
            indexes: None,
        }
    }
}

impl<'a> FlatServiceJson<'a> {
    pub fn new(instance: &'a ListedInstance, datacenter: &'a str, scale: WeightScale) -> Self {
        let (node, service) = (ShownNode::of_instance(instance), ServiceJson::scaled(instance, scale));
        Self {
            id: node.id(),
            node: node.name,
            address: node.address,
            datacenter,
            tagged_addresses: node.tagged_addresses(),
            node_meta: node.meta(),
            service_kind: "",
            service_id: service.id,
            service_name: service.service,
            service_tags: service.tags,
            service_address: service.address,
            service_tagged_addresses: service.tagged_addresses,
            service_meta: service.meta,
            service_port: service.port,
            service_ports: service.ports,
            service_socket_path: service.socket_path,
            service_weights: service.weights,
            service_enable_tag_override: service.enable_tag_override,
            service_locality: service.locality,
            indexes: service.indexes,
        }
    }
}

impl<'a> CheckJson<'a> {
    /// The checks of an instance by id, without those of its node.
    pub fn all_of(instance: &'a ListedInstance) -> Vec<Self> {
        let (document, id) = (&instance.document, instance.shown_id());
        let mut checks = Vec::new();
        if document.consul.is_some() {
            checks.extend(document.checks.iter().zip(1..).map(|(check, at)| Self::registered(instance, check, at)));
        }
        if let Some((health, output)) = native_result(instance) {
            let id = format!("{NATIVE_CHECK_PREFIX}{}:{}", instance.name.service, instance.name.id);
            checks.push(Self { name: "Health in Quorate", output, ..Self::blank(instance, id.into(), health) });
        }
        let is_of_host = document.maintenance.is_none() && host_health(instance) == Health::Maintenance;
        if overall_health(instance) == Health::Maintenance && !is_of_host {
            let reason = document.maintenance.as_ref().map_or(&document.health_note, |maintenance| &maintenance.note);
            checks.push(Self {
                name: "Service Maintenance Mode",
                notes: if reason.is_empty() { NO_REASON } else { reason },
                kind: "maintenance",
                ..Self::blank(instance, format!("{MAINTENANCE_CHECK_PREFIX}{id}").into(), Health::Critical)
            });
        }
        checks.sort_by(|left, right| left.id.cmp(&right.id));
        checks
    }

    fn registered(instance: &'a ListedInstance, check: &'a Check, position: usize) -> Self {
        // Only a program that edits the document leaves out the id.
        let id = match check.id.as_str() {
            "" => format!("service:{}:{position}", instance.shown_id()).into(),
            id => id.into(),
        };
        Self::blank(instance, id, check.status).with_texts(check)
    }

    fn with_texts(self, check: &'a Check) -> Self {
        let kinds = [(&check.http, "http"), (&check.tcp, "tcp"), (&check.grpc, "grpc")];
        let kind = match check.result_of.as_deref() {
            Some(Check::EXTERNAL) => "",
            Some(kind) => kind,
            None if check.ttl_ms.is_some() => "ttl",
            None => kinds.into_iter().find(|(target, _)| target.is_some()).map_or("script", |(_, kind)| kind),
        };
        Self { name: &check.name, notes: &check.notes, output: &check.note, kind, ..self }
    }

    fn blank(instance: &'a ListedInstance, id: Cow<'a, str>, health: Health) -> Self {
        Self {
            node: ShownNode::of_instance(instance).name,
            id,
            status: status_word(health),
            service_id: instance.shown_id(),
            service_name: instance.shown_name(),
            service_tags: instance.document.consul_tags(),
            indexes: IndexesJson::of(instance),
            ..Self::default()
        }
    }
}

/// The health and its note, as far as the checks of this door do not show them. An instance of another API always has
/// such a result, because Fabio sees only instances with a check.
fn native_result(instance: &ListedInstance) -> Option<(Health, &str)> {
    let document = &instance.document;
    let overall = (document.health(), document.health_note.as_str());
    if document.consul.is_none() {
        return Some(overall);
    }
    let reported = &document.reported;
    let shown = document.checks.iter().map(|check| check.status).fold(reported.health, Health::max);
    if overall.0 > shown.max(host_health(instance)) && overall.0 != Health::Maintenance {
        return Some(overall);
    }
    (reported.health != Health::Passing).then_some((reported.health, reported.note.as_str()))
}

fn host_health(instance: &ListedInstance) -> Health {
    instance.document.on_host.as_ref().map_or(Health::Passing, |host| host.health().0)
}
