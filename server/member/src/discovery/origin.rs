//! The field `consul` of an instance: what a client of Consul's API has said, and the other fields cannot hold.
//!
//! Invariants:
//! - The key of such an instance follows from its original name and id. The rule must never change, because stored
//!   instances depend on it.
//! - The field counts only at this key. A copy of the document at another key is an ordinary instance.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use xxhash_rust::xxh3::xxh3_64;

use super::document::text;
use super::error::DiscoveryError;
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
    /// Unique in the cluster.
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
    pub(super) fn read(value: &Value) -> Option<Self> {
        let known = ["name", "id", "tagged_addresses", "warning_weight", "enable_tag_override"];
        let is_known = |fields: &Map<String, Value>| fields.keys().all(|field| known.contains(&field.as_str()));
        let origin = value.as_object().is_some_and(is_known).then(|| Self::deserialize(value).ok())??;
        origin.check().is_ok().then_some(origin)
    }

    /// Checks all bounds.
    pub(super) fn check(&self) -> Result<(), String> {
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
    pub(super) fn is_misplaced(&self, name: &InstanceName) -> bool {
        !self.instance_name().is_ok_and(|own| own == *name)
    }

    /// The names of the instance in the native API. An id that they cannot express gets a hash.
    pub fn instance_name(&self) -> Result<InstanceName, DiscoveryError> {
        let id = if check_id(&self.id).is_ok() && !self.id.split('.').any(str::is_empty) {
            self.id.clone()
        } else {
            let plain = |char: char| if char.is_ascii_alphanumeric() || char == '_' { char } else { '-' };
            let kept: String = self.id.chars().take(KEPT_CHARS_MAX).map(plain).collect();
            format!("{kept}-{:016x}", xxh3_64(self.id.as_bytes()))
        };
        let name = InstanceName::new(self.name.to_ascii_lowercase(), id)?;
        name.check_dns()?;
        Ok(name)
    }
}
