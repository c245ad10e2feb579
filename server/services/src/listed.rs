//! The one rule for what is listed. Resolve, watches, DNS, and the APIs of Consul and Eureka all use [`listed`].
//!
//! Invariants:
//! - The rule is pure. The host and the silence of checks are part of the document, so it needs no further read.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_proto::{Revision, v1};
use quorate_state::outcome::Meta;

use crate::instance::{malformed, to_wire};
use crate::maintenance::Record;
use crate::names::check_id;
use crate::weights::WeightScale;
use crate::{Document, Health, InstanceName, ServiceName, ServiceSettings};

/// The value at the key of an instance. The error says why it cannot be read.
pub type ParsedInstance = Result<Arc<ListedInstance>, String>;

/// DNS has the rights of this role.
pub const DNS_ROLE: &str = "dns";
/// In DNS and in Consul's API, this service lists the members.
pub const MEMBERS_SERVICE: &str = "consul";

#[derive(Debug, PartialEq)]
pub struct ListedInstance {
    pub name: InstanceName,
    /// In maintenance also if only the maintenance record says so.
    pub document: Document,
    pub meta: Meta,
    /// The stored instance, if it differs.
    stored: Option<Arc<Self>>,
}

/// A service as DNS needs it.
#[derive(Debug)]
pub struct FoundService {
    /// In order of their ids, with any health. A protected service has expired instances, too.
    pub instances: Vec<v1::Instance>,
    pub settings: ServiceSettings,
}

/// The stored instance, or else the expired one that a protection keeps. A maintenance record overrides its health.
pub fn listed(
    stored: Option<&Arc<ListedInstance>>,
    expired: Option<&Arc<ListedInstance>>,
    record: Option<&Record>,
) -> Option<Arc<ListedInstance>> {
    let plain = stored.or(expired).map(|instance| instance.stored.as_ref().unwrap_or(instance))?;
    let shown = plain.document.maintenance.as_ref().filter(|_| plain.document.health() == Health::Maintenance);
    let Some(record) = record.filter(|record| Some(record.maintenance()) != shown) else {
        return Some(Arc::clone(plain));
    };
    let mut document = Document { maintenance: Some(record.maintenance().clone()), ..plain.document.clone() };
    document.settle();
    Some(Arc::new(ListedInstance {
        name: plain.name.clone(),
        document,
        meta: plain.meta,
        stored: Some(Arc::clone(plain)),
    }))
}

/// The same for the native API. It also shows operators a malformed document, and a maintenance without an instance.
pub fn listed_natively(
    (service, id): (&ServiceName, &str),
    stored: Option<&ParsedInstance>,
    expired: Option<&Arc<ListedInstance>>,
    record: Option<&Record>,
) -> Option<v1::Instance> {
    let stored = match stored.map(Result::as_ref).transpose() {
        Ok(stored) => stored,
        Err(reason) => return Some(malformed(service, id, reason)),
    };
    let Some(instance) = listed(stored, expired, record) else { return Some(record?.absent(service, id)) };
    let mut shown = instance.to_wire();
    shown.expired |= stored.is_none();
    Some(shown)
}

impl FoundService {
    pub fn new(mut instances: Vec<v1::Instance>, settings: ServiceSettings) -> Self {
        instances.retain(|instance| !instance.absent && !instance.spare);
        for warned in instances.iter_mut().filter(|instance| instance.health() == v1::Health::Warning) {
            warned.weight = warned.warning_weight.unwrap_or(warned.weight);
        }
        if instances.iter().any(|instance| instance.warning_weight.is_some()) {
            let scale = WeightScale::of_consul(instances.iter().map(|instance| instance.weight));
            for instance in &mut instances {
                instance.weight = scale.apply(instance.weight).into();
            }
        }
        Self { instances, settings }
    }
}

impl ListedInstance {
    pub fn new(name: InstanceName, mut document: Document, meta: Meta) -> Self {
        document.drop_misplaced_origin(&name);
        Self { name, document, meta, stored: None }
    }

    pub fn parse(name: InstanceName, value: &[u8], meta: Meta) -> ParsedInstance {
        check_id(&name.id)?;
        Ok(Arc::new(Self::new(name, Document::read(value)?, meta)))
    }

    /// The instance as the native API shows it.
    pub fn to_wire(&self) -> v1::Instance {
        to_wire(&self.name, &self.document, self.meta)
    }

    /// The same with this metadata in the copy of its host's record.
    #[must_use]
    pub fn with_host_metadata(&self, metadata: &BTreeMap<String, String>) -> Self {
        let mut document = self.document.clone();
        if let Some(record) = document.on_host.as_mut().and_then(|on_host| on_host.record.as_mut()) {
            record.metadata.clone_from(metadata);
        }
        Self { name: self.name.clone(), document, meta: self.meta, stored: self.stored.clone() }
    }

    /// Whether only its record shows the maintenance.
    pub fn is_overridden(&self) -> bool {
        self.stored.is_some()
    }

    /// An instance of Consul's API that has no key. `None`: the document has no valid field `consul`.
    pub fn unstored(document: Document) -> Option<Self> {
        let name = document.consul.as_ref()?.instance_name().ok()?;
        let (create_revision, mod_revision) = (Revision::FIRST, Revision::FIRST);
        let meta = Meta { create_revision, mod_revision, version: 1, lease: None, created_ms: 0, modified_ms: 0 };
        Some(Self::new(name, document, meta))
    }

    /// The document without the maintenance that only the record has.
    pub fn as_stored(&self) -> &Document {
        &self.stored.as_deref().unwrap_or(self).document
    }

    /// The name of its service, as a client of Consul's API has written it.
    pub fn shown_name(&self) -> &str {
        self.document.consul.as_ref().map_or(self.name.service.as_str(), |origin| &origin.name)
    }

    /// Its id, as a client of Consul's API has written it.
    pub fn shown_id(&self) -> &str {
        self.document.consul.as_ref().map_or(&self.name.id, |origin| &origin.id)
    }
}

/// Whether an instance is usable: passing or with a warning.
pub fn is_healthy(instance: &v1::Instance) -> bool {
    instance.malformed.is_empty() && matches!(instance.health(), v1::Health::Passing | v1::Health::Warning)
}
