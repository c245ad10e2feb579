//! The record of a host, and the key that its agent holds. docs/internals/formats.md describes both.
//!
//! Invariants:
//! - Reading any bytes gives a record within all bounds, or the reason why not.
//! - The field `agent` follows from the key `alive`. No request states it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use quorate_state::outcome::Meta;
use serde::{Deserialize, Serialize};

use super::name::HostName;
use crate::check::Check;
use crate::document::{Health, Maintenance, check_note, text};

/// Each instance of the host has a copy, which must leave room for the rest of its document.
const RECORD_BYTES_MAX: usize = 128 << 10;
const TEXT_BYTES_MAX: usize = 512;
const PAIRS_MAX: usize = 64;
const CHECKS_MAX: usize = 64;
const AGENT_SILENT: &str = "the agent of the host does not answer";

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct HostRecord {
    /// The id of the node in Consul's API, if a client has stated one.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub id: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub address: String,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub tagged_addresses: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub metadata: BTreeMap<String, String>,
    /// Only results. They count for all instances of the host.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub checks: Vec<Check>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub maintenance: Option<Maintenance>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub agent: Option<HostAgent>,
    /// The record is no host. Callers from the address in its key belong to this one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub alias_of: Option<HostName>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct HostAgent {
    pub version: String,
    /// The Unix time at which the leader missed the key `alive`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failed_ms: Option<u64>,
}

/// The key `alive`.
#[derive(Debug, Clone)]
pub struct AliveKey {
    pub agent: HostAgent,
    pub meta: Meta,
}

/// The key has the name only in lower case.
#[derive(Serialize, Deserialize)]
struct NamedRecord {
    name: Option<HostName>,
    #[serde(flatten)]
    record: HostRecord,
}

impl HostRecord {
    pub fn read(bytes: &[u8]) -> Result<Self, String> {
        Ok(Self::read_named(bytes)?.1)
    }

    pub fn read_named(bytes: &[u8]) -> Result<(Option<HostName>, Self), String> {
        check_size(bytes)?;
        let NamedRecord { name, mut record } = serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
        record.checks.iter_mut().for_each(Check::fill_defaults);
        record.check()?;
        Ok((name, record))
    }

    pub fn write(&self, name: &HostName) -> Result<Vec<u8>, String> {
        self.check()?;
        let named = NamedRecord { name: Some(name.clone()), record: self.clone() };
        let bytes = serde_json::to_vec(&named).map_err(|error| error.to_string())?;
        check_size(&bytes)?;
        Ok(bytes)
    }

    #[must_use]
    pub fn without_metadata(self) -> Self {
        Self { metadata: BTreeMap::new(), ..self }
    }

    pub fn has_failed(&self) -> bool {
        self.agent.as_ref().is_some_and(|agent| agent.failed_ms.is_some())
    }

    /// The worst of maintenance, the agent and the checks, with its note.
    pub fn health(&self) -> (Health, &str) {
        self.health_if(self.has_failed())
    }

    pub fn health_if(&self, is_down: bool) -> (Health, &str) {
        match &self.maintenance {
            Some(maintenance) => (Health::Maintenance, &maintenance.note),
            None if is_down => (Health::Critical, AGENT_SILENT),
            None => {
                let failing = self.checks.iter().rev().filter(|check| check.status != Health::Passing);
                failing.max_by_key(|check| check.status).map_or((Health::Passing, ""), |it| (it.status, &it.note))
            }
        }
    }

    /// The field `agent` as the key `alive` requires it.
    pub fn agent_after(&self, alive: Option<&AliveKey>, now_ms: u64) -> Option<HostAgent> {
        let failed = |agent: HostAgent| HostAgent { failed_ms: agent.failed_ms.or(Some(now_ms)), ..agent };
        alive.map(|alive| alive.agent.clone()).or_else(|| self.agent.clone().map(failed))
    }

    /// Checks all bounds.
    pub fn check(&self) -> Result<(), String> {
        text("the id of the host", &self.id, TEXT_BYTES_MAX)?;
        text("the address of the host", &self.address, TEXT_BYTES_MAX)?;
        self.agent.iter().try_for_each(|agent| text("the version of the agent", &agent.version, TEXT_BYTES_MAX))?;
        for (what, pairs) in [("metadata", &self.metadata), ("tagged addresses", &self.tagged_addresses)] {
            let is_bad =
                |(name, value): (&String, &String)| name.is_empty() || name.len().max(value.len()) > TEXT_BYTES_MAX;
            if pairs.len() > PAIRS_MAX || pairs.iter().any(is_bad) {
                return Err(format!(
                    "a host has at most {PAIRS_MAX} {what}, each with a name, and texts of at most {TEXT_BYTES_MAX} bytes"
                ));
            }
        }
        if self.checks.len() > CHECKS_MAX {
            return Err(format!("the host has {} checks, at most {CHECKS_MAX} are allowed", self.checks.len()));
        }
        let mut ids = BTreeSet::new();
        for check in &self.checks {
            check.check().and_then(|()| check_note(&check.note))?;
            if check.result_of.is_none() {
                return Err("members make no checks of a host; run `quorate agent` there, or send results".to_owned());
            }
            if check.id.is_empty() || !ids.insert(&check.id) {
                return Err(format!("the id {:?} of a check of the host is empty or given twice", check.id));
            }
        }
        self.maintenance.iter().try_for_each(|maintenance| check_note(&maintenance.note))
    }
}

impl AliveKey {
    /// The key counts whatever its value is.
    pub fn new(value: &[u8], meta: Meta) -> Self {
        let stated = (value.len() <= TEXT_BYTES_MAX).then(|| serde_json::from_slice::<HostAgent>(value).ok());
        let mut version = stated.flatten().unwrap_or_default().version;
        version.retain(|char| !char.is_control());
        Self { agent: HostAgent { version, failed_ms: None }, meta }
    }
}

/// The address in the record, or else the name if that is an address.
pub fn address_of<'a>(name: &'a HostName, record: Option<&'a HostRecord>) -> Option<&'a str> {
    let stated = record.map(|record| record.address.as_str()).filter(|address| !address.is_empty());
    stated.or_else(|| name.as_str().parse::<IpAddr>().is_ok().then_some(name.as_str()))
}

fn check_size(bytes: &[u8]) -> Result<(), String> {
    if bytes.len() > RECORD_BYTES_MAX {
        return Err(format!(
            "the record of the host has {} bytes, at most {RECORD_BYTES_MAX} are allowed",
            bytes.len()
        ));
    }
    Ok(())
}
