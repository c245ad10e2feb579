//! The body of `agent/service/register`, and the document that it becomes.
//!
//! Invariants:
//! - A field that asks for something which Quorate lacks is refused. The same field with only empty values is ignored,
//!   because clients send their whole structures.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use quorate_member::discovery::{ConsulOrigin, Document, TaggedAddress};
use serde::Deserialize;
use serde_json::Value;

use super::check_definition::CheckDefinition;
use crate::listed::ZONE;
use crate::{Answered, ConsulError};

#[derive(Deserialize, Default)]
#[serde(default)]
pub(super) struct ServiceDefinition {
    id: String,
    name: String,
    address: String,
    port: u16,
    tags: Vec<String>,
    meta: BTreeMap<String, String>,
    weights: WeightsDefinition,
    tagged_addresses: BTreeMap<String, AddressDefinition>,
    enable_tag_override: bool,
    check: Option<CheckDefinition>,
    checks: Vec<CheckDefinition>,
    kind: String,
    connect: Value,
    proxy: Value,
    namespace: String,
    partition: String,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct WeightsDefinition {
    passing: u16,
    warning: u16,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct AddressDefinition {
    address: String,
    port: u16,
}

/// Whether a value has anything but the zero values of Go.
pub(super) fn is_set(value: &Value) -> bool {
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
pub(super) fn refuse_tenant(namespace: &str, partition: &str) -> Answered<()> {
    let mut fields = [("Namespace", namespace), ("Partition", partition)].into_iter();
    fields.find(|(_, value)| !matches!(*value, "" | "default")).map_or(Ok(()), |(field, value)| {
        Err(ConsulError::invalid(format!(
            "Invalid {field} {value:?}: Quorate has no namespaces or partitions; leave it out"
        )))
    })
}

pub(super) fn without_brackets(host: &str) -> &str {
    host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host)
}

impl ServiceDefinition {
    /// Discovery checks the names and the bounds of the document.
    pub fn into_document(self, caller: Option<IpAddr>) -> Answered<Document> {
        if self.name.is_empty() {
            return Err(ConsulError::invalid("Missing service name"));
        }
        self.refuse_mesh()?;
        refuse_tenant(&self.namespace, &self.partition)?;
        if self.port == 0 {
            let reason = "Missing service port: each instance in Quorate has one; set Port to 1 to 65535";
            return Err(ConsulError::invalid(reason));
        }
        let mut document = Document::new(self.own_address(caller)?, self.port);
        let id = if self.id.is_empty() { self.name.clone() } else { self.id };
        let checks: Vec<_> = self.check.filter(|check| !check.is_blank()).into_iter().chain(self.checks).collect();
        let is_single = checks.len() == 1;
        for (check, position) in checks.into_iter().zip(1..) {
            let default_id = if is_single { format!("service:{id}") } else { format!("service:{id}:{position}") };
            document.checks.push(check.into_check_of(&self.name, default_id, &document.address)?);
        }
        let mut seen = BTreeSet::new();
        document.tags = self.tags.iter().filter(|tag| !tag.is_empty() && seen.insert(*tag)).cloned().collect();
        document.zone = self.meta.get(ZONE).cloned().unwrap_or_default();
        document.metadata = self.meta;
        let warning_weight = match self.weights {
            WeightsDefinition { passing: 0, warning: 0 } => document.weight,
            WeightsDefinition { warning, .. } => warning,
        };
        if self.weights.passing > 0 {
            document.weight = self.weights.passing;
        }
        let tagged = self.tagged_addresses.into_iter();
        document.consul = Some(ConsulOrigin {
            name: self.name,
            id,
            tagged_addresses: tagged
                .map(|(tag, at)| (tag, TaggedAddress { address: at.address, port: at.port }))
                .collect(),
            warning_weight,
            enable_tag_override: self.enable_tag_override,
        });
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

    fn own_address(&self, caller: Option<IpAddr>) -> Answered<String> {
        let address = without_brackets(self.address.trim());
        let advice = if address.is_empty() {
            match caller {
                Some(caller) => return Ok(caller.to_canonical().to_string()),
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
