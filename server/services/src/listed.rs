//! An instance as lists show it.

use quorate_proto::{Revision, v1};
use quorate_state::outcome::Meta;

use crate::maintenance::Record;
use crate::{Document, InstanceName, ServiceSettings};

/// DNS has the rights of this role.
pub const DNS_ROLE: &str = "dns";

#[derive(Debug, PartialEq)]
pub struct ListedInstance {
    pub name: InstanceName,
    /// In maintenance also if only the maintenance record says so.
    pub document: Document,
    pub meta: Meta,
    /// The stored document, if it differs.
    stored: Option<Box<Document>>,
}

/// A service as DNS needs it.
#[derive(Debug)]
pub struct FoundService {
    /// In order of their ids, with any health. A protected service has expired instances, too.
    pub instances: Vec<v1::Instance>,
    pub settings: ServiceSettings,
}

impl ListedInstance {
    pub fn new(name: InstanceName, mut document: Document, meta: Meta, record: Option<&Record>) -> Self {
        document.drop_misplaced_origin(&name);
        let mut stored = None;
        if let Some(record) = record.filter(|_| document.maintenance.is_none()) {
            stored = Some(Box::new(document.clone()));
            document.maintenance = Some(record.maintenance().clone());
            document.settle();
        }
        Self { name, document, meta, stored }
    }

    /// An instance of Consul's API that has no key. `None`: the document has no valid field `consul`.
    pub fn unstored(document: Document) -> Option<Self> {
        let name = document.consul.as_ref()?.instance_name().ok()?;
        let (create_revision, mod_revision) = (Revision::FIRST, Revision::FIRST);
        let meta = Meta { create_revision, mod_revision, version: 1, lease: None, created_ms: 0, modified_ms: 0 };
        Some(Self::new(name, document, meta, None))
    }

    /// The document without the maintenance that only the record has.
    pub fn as_stored(&self) -> &Document {
        self.stored.as_deref().unwrap_or(&self.document)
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
