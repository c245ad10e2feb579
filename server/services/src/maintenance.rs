//! The maintenance record of an instance. It outlasts the document.

use std::collections::BTreeMap;

use quorate_proto::{Revision, v1};
use quorate_state::outcome::{KeyValue, Meta};
use serde::{Deserialize, Serialize};

use crate::{HostName, Maintenance, ServiceName};

/// A record outlives its instance by this: 90 days, because a repair can take weeks.
pub const AWAY_MAX_MS: u64 = 90 * 24 * 3_600_000;

/// An instance with a record is in maintenance, whether it is registered or not.
#[derive(Debug, Clone, PartialEq)]
pub struct Record {
    pub maintenance: Maintenance,
    pub host: Option<HostName>,
    pub meta: Meta,
}

#[derive(Default, Serialize, Deserialize)]
pub struct MaintenanceValue {
    #[serde(flatten)]
    pub maintenance: Maintenance,
    /// Another host must not inherit the record with the key of its instance.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host: Option<HostName>,
}

/// The records of a service, by the ids of their instances.
pub type Records = BTreeMap<String, Record>;

impl Record {
    /// A value that cannot be read is a record without a note.
    pub fn new(value: &[u8], meta: Meta) -> Self {
        let MaintenanceValue { maintenance, host } = serde_json::from_slice(value).unwrap_or_default();
        Self { maintenance, host, meta }
    }

    pub fn host(&self) -> Option<&HostName> {
        self.host.as_ref()
    }

    pub fn of(kv: &KeyValue) -> Self {
        Self::new(&kv.value, kv.meta)
    }

    pub fn maintenance(&self) -> &Maintenance {
        &self.maintenance
    }

    pub fn revision(&self) -> Revision {
        self.meta.mod_revision
    }

    /// Represents an instance in maintenance that is not registered.
    pub fn absent(&self, service: &ServiceName, id: &str) -> v1::Instance {
        v1::Instance {
            service: service.to_string(),
            id: id.to_owned(),
            health: v1::Health::Maintenance.into(),
            health_note: self.maintenance.note.clone(),
            mod_revision: self.meta.mod_revision.get(),
            absent: true,
            ..v1::Instance::default()
        }
    }
}
