//! The body of `agent/service/register`, and the document that it becomes.
//!
//! Invariants:
//! - A field that asks for something which Quorate lacks is refused. The same field with only empty values is ignored,
//!   because clients send their whole structures.

use std::collections::BTreeMap;
use std::net::IpAddr;

use quorate_services::endpoints::{ConsulEndpoints, NamedPort};
use quorate_services::{ConsulOrigin, Document, TaggedAddress};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::check_definition::CheckDefinition;
use crate::listed::{LOCALITY, ZONE};
use crate::{Answered, ConsulError};

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceDefinition {
    pub id: String,
    pub name: String,
    /// `catalog/register` has the name here.
    pub service: Value,
    /// Only an agent reads it.
    pub token: String,
    pub address: String,
    pub port: u16,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<NamedPort>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub socket_path: String,
    pub tags: Vec<String>,
    pub meta: BTreeMap<String, String>,
    pub weights: WeightsDefinition,
    pub tagged_addresses: BTreeMap<String, AddressDefinition>,
    pub enable_tag_override: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub locality: Option<Locality>,
    pub check: Option<CheckDefinition>,
    pub checks: Vec<CheckDefinition>,
    pub kind: String,
    pub connect: Value,
    pub proxy: Value,
    pub namespace: String,
    pub partition: String,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct WeightsDefinition {
    pub passing: u16,
    pub warning: u16,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct AddressDefinition {
    pub address: String,
    pub port: u16,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Locality {
    pub region: String,
    pub zone: String,
}

/// Whether a value has anything but the zero values of Go.
pub fn is_set(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(flag) => *flag,
        Value::Number(number) => number.as_u64() != Some(0),
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => items.iter().any(is_set),
        Value::Object(fields) => fields.values().any(is_set),
    }
}

/// Refuses a namespace or a partition. Ignoring them would mix the instances of several tenants.
pub fn refuse_tenant(namespace: &str, partition: &str) -> Answered<()> {
    let mut fields = [("Namespace", namespace), ("Partition", partition)].into_iter();
    fields.find(|(_, value)| !matches!(*value, "" | "default")).map_or(Ok(()), |(field, value)| {
        Err(ConsulError::invalid(format!(
            "Invalid {field} {value:?}: Quorate has no namespaces or partitions; leave it out"
        )))
    })
}

pub fn without_brackets(host: &str) -> &str {
    host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host)
}

impl ServiceDefinition {
    /// Takes out the checks, and fills in the default ids and names.
    pub fn take_checks(&mut self) -> Vec<CheckDefinition> {
        if self.id.is_empty() {
            self.id.clone_from(&self.name);
        }
        let first = self.check.take().filter(|check| !check.is_blank());
        let mut checks: Vec<_> = first.into_iter().chain(self.checks.drain(..)).collect();
        let (id, is_single) = (&self.id, checks.len() == 1);
        for (check, position) in checks.iter_mut().zip(1..) {
            if !check.check_id.is_empty() {
                check.id.clone_from(&check.check_id);
            } else if check.id.is_empty() {
                check.id = if is_single { format!("service:{id}") } else { format!("service:{id}:{position}") };
            }
            if check.name.is_empty() {
                check.name = format!("Service '{}' check", self.name);
            }
            check.service_id.clone_from(id);
        }
        checks
    }

    /// Discovery checks the names and the bounds of the document.
    pub fn into_document(mut self, default_address: Option<&str>) -> Answered<Document> {
        if self.name.is_empty() {
            return Err(ConsulError::invalid("Missing service name"));
        }
        self.refuse_mesh()?;
        refuse_tenant(&self.namespace, &self.partition)?;
        let mut document = Document::new(self.own_address(default_address)?, self.port);
        for check in self.take_checks() {
            document.checks.push(check.member_check(&document.address)?);
        }
        let endpoints = ConsulEndpoints { ports: self.ports, socket_path: self.socket_path };
        document.set_consul_endpoints(&endpoints).map_err(ConsulError::invalid)?;
        document.set_consul_tags(self.tags);
        if self.address.trim().is_empty() {
            document.set_default_address();
        }
        if let Some(Locality { region, zone }) = self.locality.filter(|it| *it != Locality::default()) {
            document.note_sent(LOCALITY, json!({"Region": region, "Zone": zone}));
        }
        document.zone = self.meta.get(ZONE).cloned().unwrap_or_default();
        document.metadata = self.meta;
        let tagged = self.tagged_addresses.into_iter();
        document.consul = Some(ConsulOrigin {
            name: self.name,
            id: self.id,
            tagged_addresses: tagged
                .map(|(tag, at)| (tag, TaggedAddress { address: at.address, port: at.port }))
                .collect(),
            warning_weight: 0,
            enable_tag_override: self.enable_tag_override,
        });
        document.set_consul_weights(self.weights.passing, self.weights.warning);
        Ok(document)
    }

    fn refuse_mesh(&self) -> Answered<()> {
        // An empty `SidecarService` asks for a proxy with default settings.
        let is_sidecar = |name: &String| name.to_ascii_lowercase().starts_with("sidecar");
        let mut connect = self.connect.as_object().into_iter().flatten();
        let has_sidecar = connect.any(|(name, value)| is_sidecar(name) && value.is_object());
        let field = if !matches!(self.kind.as_str(), "" | "typical") {
            "Kind"
        } else if has_sidecar || is_set(&self.connect) {
            "Connect"
        } else if is_set(&self.proxy) {
            "Proxy"
        } else {
            return Ok(());
        };
        Err(ConsulError::invalid(format!("Invalid service: Quorate has no service mesh; leave out {field}")))
    }

    fn own_address(&self, default: Option<&str>) -> Answered<String> {
        let address = without_brackets(self.address.trim());
        let advice = if address.is_empty() {
            match default {
                Some(default) => return Ok(default.to_owned()),
                None => "the address of the caller is not known; set Address",
            }
        } else if address.parse::<IpAddr>().is_ok_and(|address| address.is_unspecified()) {
            "no client can connect to it; name an address of the host, or leave it out"
        } else if address.contains('/') || address.matches(':').count() == 1 || address.contains(']') {
            "write only an IP address or a host name, and put a URL into Meta or TaggedAddresses"
        } else {
            return Ok(address.to_owned());
        };
        Err(ConsulError::invalid(format!("Invalid service address {:?}: {advice}", self.address)))
    }
}
