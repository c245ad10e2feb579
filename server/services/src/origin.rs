//! The field `consul` of an instance: what a client of Consul's API has said, and the other fields cannot hold.
//!
//! Invariants:
//! - The key of such an instance follows from its original name and id, and perhaps its host. The rules must never
//!   change, because stored instances depend on them.
//! - The field counts only at these keys. A copy of the document at another key is an ordinary instance.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use xxhash_rust::xxh3::xxh3_64;

use super::document::{Document, WEIGHT_DEFAULT, text};
use super::error::DiscoveryError;
use super::hosts::{HostName, scoped_id};
use super::names::{InstanceName, check_id};

const TEXT_BYTES_MAX: usize = 512;
const TAGGED_ADDRESSES_MAX: usize = 64;
/// A derived id keeps this many characters. With its hash it fills a DNS label of 63 bytes.
const KEPT_CHARS_MAX: usize = 46;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ConsulOrigin {
    /// The name of the service, in the case that the client wrote.
    pub name: String,
    /// Unique on its host.
    pub id: String,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub tagged_addresses: BTreeMap<String, TaggedAddress>,
    pub warning_weight: u16,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub enable_tag_override: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TaggedAddress {
    /// Any text. Some clients keep URLs here.
    pub address: String,
    pub port: u16,
}

impl ConsulOrigin {
    /// `None`: the value is something else. A rewrite must keep such a value whole, so no field may be unknown.
    pub fn read(value: &Value) -> Option<Self> {
        let known = ["name", "id", "tagged_addresses", "warning_weight", "enable_tag_override"];
        let is_known = |fields: &Map<String, Value>| fields.keys().all(|field| known.contains(&field.as_str()));
        let origin = value.as_object().is_some_and(is_known).then(|| Self::deserialize(value).ok())??;
        origin.check().is_ok().then_some(origin)
    }

    /// Checks all bounds.
    pub fn check(&self) -> Result<(), String> {
        if self.name.is_empty() || self.id.is_empty() {
            return Err("the name or the id of the service is empty".to_owned());
        }
        text("the name of the service", &self.name, TEXT_BYTES_MAX)?;
        text("the id of the service", &self.id, TEXT_BYTES_MAX)?;
        let count = self.tagged_addresses.len();
        if count > TAGGED_ADDRESSES_MAX {
            return Err(format!("there are {count} tagged addresses, at most {TAGGED_ADDRESSES_MAX} are allowed"));
        }
        let mut texts = self.tagged_addresses.iter().flat_map(|(tag, tagged)| [tag, &tagged.address]);
        texts.try_for_each(|each| text("a tagged address", each, TEXT_BYTES_MAX))
    }

    /// Whether the field stands in a document that was copied or moved to `name`, or that a program wrote itself.
    pub fn is_misplaced(&self, name: &InstanceName, host: Option<&HostName>) -> bool {
        let is_it = |own: Result<InstanceName, DiscoveryError>| own.is_ok_and(|own| own == *name);
        !is_it(self.instance_name()) && !is_it(self.instance_name_on(host))
    }

    /// The names of the instance if another host has those of [`Self::instance_name`].
    pub fn instance_name_on(&self, host: Option<&HostName>) -> Result<InstanceName, DiscoveryError> {
        Ok(InstanceName { id: with_hash(&self.id, &scoped_id(host, &self.id)), ..self.instance_name()? })
    }

    /// The names of the instance in the native API. An id that they cannot express gets a hash.
    pub fn instance_name(&self) -> Result<InstanceName, DiscoveryError> {
        native_name(&self.name, &self.id)
    }
}

/// The names in the native API for a service and an id of another API.
pub fn native_name(service: &str, id: &str) -> Result<InstanceName, DiscoveryError> {
    let fits = check_id(id).is_ok() && !id.split('.').any(str::is_empty);
    let name = InstanceName::new(service.to_ascii_lowercase(), if fits { id.to_owned() } else { with_hash(id, id) })?;
    name.check_dns()?;
    Ok(name)
}

/// The beginning of an id as a DNS label, with the hash of a text.
fn with_hash(id: &str, hashed: &str) -> String {
    let plain = |char: char| if char.is_ascii_alphanumeric() || char == '_' { char } else { '-' };
    let kept: String = id.chars().take(KEPT_CHARS_MAX).map(plain).collect();
    format!("{kept}-{:016x}", xxh3_64(hashed.as_bytes()))
}

impl Document {
    /// Takes the weights of a registration. 0 and 0 mean none.
    pub fn set_consul_weights(&mut self, passing: u16, warning: u16) {
        self.weight = if passing == 0 { WEIGHT_DEFAULT } else { passing };
        if let Some(origin) = &mut self.consul {
            origin.warning_weight = if (passing, warning) == (0, 0) { WEIGHT_DEFAULT } else { warning };
        }
    }

    /// Consul's own tools send 1 and 1 if the user has stated no weights.
    pub fn has_default_weights_of_consul(&self) -> bool {
        self.weight == 1 && self.consul.as_ref().is_some_and(|origin| origin.warning_weight == 1)
    }

    pub fn drop_misplaced_origin(&mut self, name: &InstanceName) {
        let host = self.on_host.as_ref().map(|on_host| &on_host.name);
        self.consul.take_if(|origin| origin.is_misplaced(name, host));
        self.eureka.take_if(|origin| origin.is_misplaced(name));
    }
}
