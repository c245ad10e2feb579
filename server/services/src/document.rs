//! The document of an instance as it is stored: JSON, so that other languages can read and write it.
//!
//! It has no version. Fields are only added, and absent fields have defaults. The cluster keeps unknown top-level
//! fields when it rewrites a document, and drops unknown fields of checks.
//!
//! Invariants:
//! - Reading any bytes gives a [`Document`] within all bounds, or the reason why not.
//! - Documents from people and other languages may differ in form (`written.rs`). The cluster writes one form.
//! - `health` and `health_note` are the overall result. The cluster writes them together with their causes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use quorate_proto::v1;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::check::Check;
use super::eureka::EurekaOrigin;
use super::hosts::OnHost;
use super::origin::ConsulOrigin;
use super::written::{self, Fields, Form};

/// The longest note.
pub const NOTE_BYTES_MAX: usize = 1_024;
const DOCUMENT_BYTES_MAX: usize = 256 << 10;
const TAGS_MAX: usize = 256;
/// Traefik keeps whole routing rules in tags.
const TAG_BYTES_MAX: usize = 4_096;
const ZONE_BYTES_MAX: usize = 253;
const METADATA_MAX: usize = 64;
const METADATA_NAME_BYTES_MAX: usize = 128;
const METADATA_VALUE_BYTES_MAX: usize = 4_096;
const CHECKS_MAX: usize = 16;
pub const WEIGHT_DEFAULT: u16 = 100;

/// The known fields. The structs below explain them.
const FIELDS: &Fields = &[
    ("address", Form::Text),
    ("port", Form::Number(65_535)),
    ("tags", Form::Texts),
    ("metadata", Form::Pairs),
    ("weight", Form::Number(65_535)),
    ("zone", Form::Text),
    ("health", Form::Word),
    ("health_note", Form::Text),
    ("reported", Form::Object(&[("health", Form::Word), ("note", Form::Text)], "health")),
    ("maintenance", Form::Object(&[("note", Form::Text)], "note")),
    ("checks", Form::Objects(super::check::FIELDS)),
];

/// The health of an instance, worst last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Health {
    #[default]
    Passing,
    /// Serves, but needs attention.
    Warning,
    /// Does not serve.
    Critical,
    /// Taken out of service by hand.
    Maintenance,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Document {
    /// An IP address or a host name.
    pub address: String,
    /// Only an instance of Consul's API may have 0.
    pub port: u16,
    /// Clients can select instances by tag.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tags: Vec<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub metadata: BTreeMap<String, String>,
    /// The instance's share of the load. 0 means the default.
    #[serde(default = "weight_default")]
    pub weight: u16,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub zone: String,
    /// The overall result. If it is absent, it follows from the fields below.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<Health>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub health_note: String,
    /// The health that the instance reports.
    #[serde(default, skip_serializing_if = "Reported::is_default")]
    pub reported: Reported,
    /// Present while the instance is in maintenance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub maintenance: Option<Maintenance>,
    /// The health checks with their latest results.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub checks: Vec<Check>,
    /// Present if the instance was registered through Consul's API.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub consul: Option<ConsulOrigin>,
    /// Present if the instance was registered through Eureka's API.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub eureka: Option<Box<EurekaOrigin>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_host: Option<OnHost>,
    /// Fields that this version does not know.
    #[serde(flatten)]
    pub unknown: Map<String, Value>,
}

/// The health that an instance reports.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Reported {
    /// Not `maintenance`.
    #[serde(default)]
    pub health: Health,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub note: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Maintenance {
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub note: String,
}

impl Reported {
    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

impl Document {
    /// An instance without tags and checks.
    pub fn new(address: String, port: u16) -> Self {
        Self {
            address,
            port,
            tags: Vec::new(),
            metadata: BTreeMap::new(),
            weight: WEIGHT_DEFAULT,
            zone: String::new(),
            health: None,
            health_note: String::new(),
            reported: Reported::default(),
            maintenance: None,
            checks: Vec::new(),
            consul: None,
            eureka: None,
            on_host: None,
            unknown: Map::new(),
        }
    }

    /// Reads a document. The error says why that fails.
    pub fn read(bytes: &[u8]) -> Result<Self, String> {
        if bytes.len() > DOCUMENT_BYTES_MAX {
            return Err(format!("it has {} bytes, at most {DOCUMENT_BYTES_MAX} are read", bytes.len()));
        }
        let mut faults = Vec::new();
        let mut fields = written::normalize(written::object(bytes)?, FIELDS, &mut faults);
        split_address(&mut fields, &mut faults);
        if !faults.is_empty() {
            return Err(faults.join("; "));
        }
        let consul = fields.remove("consul");
        let eureka = fields.remove("eureka");
        let on_host = fields.remove("on_host");
        let mut document: Self = serde_json::from_value(fields.into()).map_err(|error| error.to_string())?;
        document.consul = consul.as_ref().and_then(ConsulOrigin::read);
        // An older document may use this name for something else.
        if let Some(other) = consul.filter(|_| document.consul.is_none()) {
            document.unknown.insert("consul".to_owned(), other);
        }
        document.eureka = eureka.as_ref().and_then(EurekaOrigin::read);
        if let Some(other) = eureka.filter(|_| document.eureka.is_none()) {
            document.unknown.insert("eureka".to_owned(), other);
        }
        document.on_host = on_host.as_ref().and_then(OnHost::read);
        if let Some(other) = on_host.filter(|_| document.on_host.is_none()) {
            document.unknown.insert("on_host".to_owned(), other);
        }
        if document.weight == 0 {
            document.weight = WEIGHT_DEFAULT;
        }
        let mut ids = BTreeSet::new();
        for check in &mut document.checks {
            check.mend_added_fields();
            if !ids.insert(check.id.clone()) {
                check.id.clear();
            }
            // Go writes 0 for an unset field.
            check.ttl_ms = check.ttl_ms.filter(|ttl_ms| *ttl_ms > 0);
            check.fill_defaults();
        }
        document.check()?;
        Ok(document)
    }

    pub fn write(&self) -> Result<Vec<u8>, String> {
        let bytes = serde_json::to_vec(self).map_err(|error| error.to_string())?;
        if bytes.len() > DOCUMENT_BYTES_MAX {
            return Err(format!("the document has {} bytes, at most {DOCUMENT_BYTES_MAX} are allowed", bytes.len()));
        }
        Ok(bytes)
    }

    pub fn health(&self) -> Health {
        self.health.unwrap_or_else(|| self.verdict().0)
    }

    /// The ids of the checks that have one.
    pub fn check_ids(&self) -> impl Iterator<Item = &str> {
        self.checks.iter().map(|check| check.id.as_str()).filter(|id| !id.is_empty())
    }

    /// Updates the overall result.
    pub fn settle(&mut self) {
        let (health, note) = self.verdict();
        let note = note.to_owned();
        self.health = Some(health);
        self.health_note = note;
    }

    /// Maintenance comes first. Otherwise the worst of the report, the checks and the host counts. The text is its note.
    fn verdict(&self) -> (Health, &str) {
        if let Some(maintenance) = &self.maintenance {
            return (Health::Maintenance, &maintenance.note);
        }
        let mut worst = (self.reported.health, self.reported.note.as_str());
        if worst.0 < Health::Critical && self.eureka.as_ref().is_some_and(|origin| origin.is_taken_out()) {
            worst = (Health::Critical, "an override in Eureka's API takes it out of service");
        }
        for check in &self.checks {
            if check.status > worst.0 {
                worst = (check.status, &check.note);
            }
        }
        self.on_host.as_ref().map(OnHost::health).filter(|of_host| of_host.0 > worst.0).unwrap_or(worst)
    }

    /// Checks all bounds.
    pub fn check(&self) -> Result<(), String> {
        check_address(&self.address)?;
        if self.port == 0 && self.consul.is_none() {
            return Err("the port is 0; name one from 1 to 65535".to_owned());
        }
        self.check_tags()?;
        self.eureka.as_deref().map_or(Ok(()), EurekaOrigin::check)?;
        if self.metadata.len() > METADATA_MAX {
            return Err(format!("there are {} metadata, at most {METADATA_MAX} are allowed", self.metadata.len()));
        }
        for (name, value) in &self.metadata {
            text("a metadata name", name, METADATA_NAME_BYTES_MAX)?;
            if name.is_empty() || value.len() > METADATA_VALUE_BYTES_MAX {
                return Err(format!(
                    "the metadata {name:?} has no name, or a value of more than {METADATA_VALUE_BYTES_MAX} bytes"
                ));
            }
        }
        text("the zone", &self.zone, ZONE_BYTES_MAX)?;
        let reported = [self.health_note.as_str(), &self.reported.note];
        let maintenance = self.maintenance.as_ref().map_or("", |maintenance| &maintenance.note);
        for note in reported.into_iter().chain([maintenance]).chain(self.checks.iter().map(|check| &*check.note)) {
            check_note(note)?;
        }
        if self.reported.health == Health::Maintenance {
            return Err("an instance reports passing, warning or critical; maintenance is set by itself".to_owned());
        }
        if self.checks.len() > CHECKS_MAX {
            return Err(format!("there are {} checks, at most {CHECKS_MAX} are allowed", self.checks.len()));
        }
        self.checks.iter().try_for_each(Check::check)?;
        let mut seen = BTreeSet::new();
        if let Some(id) = self.check_ids().find(|id| !seen.insert(*id)) {
            return Err(format!("two checks have the id {id:?}; give each its own"));
        }
        self.consul.as_ref().map_or(Ok(()), ConsulOrigin::check)
    }

    fn check_tags(&self) -> Result<(), String> {
        if self.tags.len() > TAGS_MAX {
            return Err(format!("there are {} tags, at most {TAGS_MAX} are allowed", self.tags.len()));
        }
        let mut seen = BTreeSet::new();
        for tag in &self.tags {
            text("a tag", tag, TAG_BYTES_MAX)?;
            if tag.is_empty() || !seen.insert(tag) {
                return Err(format!("the tag {tag:?} is empty or given twice"));
            }
        }
        Ok(())
    }
}

/// Splits an address such as `10.0.0.5:8080` or `[::1]`.
fn split_address(fields: &mut Map<String, Value>, faults: &mut Vec<String>) {
    let Some(address) = fields.get("address").and_then(Value::as_str).map(|address| address.trim().to_owned()) else {
        return;
    };
    let with_port = match address.rsplit_once(':') {
        Some((host, port)) if host.ends_with(']') || !host.contains(':') => {
            port.parse::<u16>().ok().map(|port| (host, port))
        }
        _ => None,
    };
    let host = with_port.map_or(&*address, |(host, _)| host);
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    fields.insert("address".to_owned(), host.into());
    if let Some((_, port)) = with_port
        && *fields.entry("port").or_insert_with(|| port.into()) != port
    {
        faults.push(format!("the address {address} has another port than the field port; leave one of them out"));
    }
}

fn weight_default() -> u16 {
    WEIGHT_DEFAULT
}

pub fn check_note(note: &str) -> Result<(), String> {
    if note.len() > NOTE_BYTES_MAX {
        return Err(format!("a note has {} bytes, at most {NOTE_BYTES_MAX} are allowed", note.len()));
    }
    Ok(())
}

/// Cuts a text to the length of a note.
pub fn note(text: &str) -> String {
    text[..text.floor_char_boundary(NOTE_BYTES_MAX)].to_owned()
}

pub fn text(what: &str, text: &str, bytes_max: usize) -> Result<(), String> {
    if text.len() > bytes_max || text.chars().any(char::is_control) {
        return Err(format!("{what} has more than {bytes_max} bytes, or control characters: {:?}", note(text)));
    }
    Ok(())
}

pub fn check_address(address: &str) -> Result<(), String> {
    if address.parse::<IpAddr>().is_ok() || is_host_name(address) {
        return Ok(());
    }
    Err(format!("the address {:?} is neither an IP address nor a host name", note(address)))
}

/// Whether this can be a host name. The last label needs a letter, because `1.2.3` is a mistyped address.
pub fn is_host_name(name: &str) -> bool {
    let label = |label: &str| {
        let inner = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
        (1..=63).contains(&label.len()) && label.bytes().all(inner) && !label.starts_with('-') && !label.ends_with('-')
    };
    let name = name.strip_suffix('.').unwrap_or(name);
    let last = name.rsplit('.').next().unwrap_or_default();
    name.len() <= 253 && name.split('.').all(label) && last.bytes().any(|byte| byte.is_ascii_alphabetic())
}

impl From<Health> for v1::Health {
    fn from(health: Health) -> Self {
        match health {
            Health::Passing => Self::Passing,
            Health::Warning => Self::Warning,
            Health::Critical => Self::Critical,
            Health::Maintenance => Self::Maintenance,
        }
    }
}

#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod tests;
