//! The field `consul` of an instance: what a client of Consul's API has said, and the other fields cannot hold.
//!
//! Invariants:
//! - The key of such an instance follows from its original name and id, and perhaps its host. The rules must never
//!   change, because stored instances depend on them.
//! - The field counts only at these keys. A copy of the document at another key is an ordinary instance.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use xxhash_rust::xxh3::xxh3_64;

use super::document::{Document, text};
use super::error::DiscoveryError;
use super::hosts::{HostName, OnHost, scoped_id};
use super::names::{InstanceName, check_id};

/// The field with the rest of a registration. Older members would reject the field `consul` if it had more.
pub const SENT: &str = "consul_sent";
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
    /// A part of the registration that the other fields have lost.
    pub fn sent(&self, name: &str) -> Option<&Value> {
        self.consul.as_ref().and(self.unknown.get(SENT))?.get(name)
    }

    pub fn note_sent(&mut self, name: &str, value: Value) {
        if let Value::Object(fields) = self.unknown.entry(SENT).or_insert_with(|| Map::new().into()) {
            fields.insert(name.to_owned(), value);
        }
    }

    /// Takes the tags of a registration. The other APIs have no empty or repeated tags.
    pub fn set_consul_tags(&mut self, sent: Vec<String>) {
        self.tags = distinct(sent.iter().map(String::as_str)).map(str::to_owned).collect();
        if self.tags != sent {
            self.note_sent("tags", sent.into());
        }
    }

    /// The tags as they were registered, unless another API has changed them.
    pub fn consul_tags(&self) -> Cow<'_, [String]> {
        let sent = self.sent("tags").and_then(|tags| Vec::<String>::deserialize(tags).ok());
        sent.filter(|sent| distinct(sent.iter().map(String::as_str)).eq(&self.tags))
            .map_or((&self.tags).into(), Cow::Owned)
    }

    /// Each of these tags once.
    pub fn distinct_consul_tags(&self) -> impl Iterator<Item = &str> {
        self.tags.iter().map(String::as_str).chain(self.consul_tags().iter().any(String::is_empty).then_some(""))
    }

    /// The address is that of the host, because the registration had none.
    pub fn set_default_address(&mut self) {
        self.note_sent("address", "".into());
    }

    /// Empty if the registration had none, and clients find the address at the node.
    pub fn consul_address(&self) -> &str {
        let of_node = self.on_host.as_ref().and_then(OnHost::address);
        if self.sent("address").is_some() && of_node.is_none_or(|it| it == self.address) { "" } else { &self.address }
    }

    pub fn drop_misplaced_origin(&mut self, name: &InstanceName) {
        let host = self.on_host.as_ref().map(|on_host| &on_host.name);
        self.consul.take_if(|origin| origin.is_misplaced(name, host));
        self.eureka.take_if(|origin| origin.is_misplaced(name));
    }
}

fn distinct<'t>(tags: impl Iterator<Item = &'t str>) -> impl Iterator<Item = &'t str> {
    let mut seen = BTreeSet::new();
    tags.filter(move |tag| !tag.is_empty() && seen.insert(*tag))
}
