//! The parsed instances at one revision, by service and by the ids of Consul's API.
//!
//! The index of a service is the revision of the last change of a key below it. The index of all services is that of a
//! key below `/services/`. Changes give it directly. A load gets the same number from the keys and their directories.
//!
//! Invariants:
//! - Contents that have applied all changes up to a revision equal those that are loaded at this revision. There is one
//!   exception: the store has no trace of a maintenance record that was deleted without a write of its instance.
//! - A service without a readable instance is left out.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;
use std::sync::{Arc, OnceLock};

use quorate_proto::{Key, Revision};
use quorate_state::outcome::{Change, ChangeKind, Meta};
use quorate_state::view::ReadError;

use crate::discovery::document::{Document, note};
use crate::discovery::error::DiscoveryError;
use crate::discovery::maintenance::Record;
use crate::discovery::names::{
    InstanceName, MAINTENANCE_PREFIX, PROTECTIONS_KEY, ROOT, ServiceName, instance_of, maintenance_of, protections_key,
    service_above, span_of_prefix,
};
use crate::{StoreView, scan};

#[derive(Debug, PartialEq)]
pub struct ListedInstance {
    pub name: InstanceName,
    /// In maintenance also if only the maintenance record says so.
    pub document: Document,
    pub meta: Meta,
    /// The stored document, if it differs.
    stored: Option<Box<Document>>,
}

#[derive(Debug, Clone)]
pub struct ListedService {
    name: ServiceName,
    pub(super) index: Revision,
    instances: BTreeMap<String, Arc<ListedInstance>>,
    tags: OnceLock<BTreeMap<String, BTreeSet<String>>>,
}

/// An id that is unique in the cluster. Instances and checks may use the same text.
#[derive(Debug, Clone, Copy)]
pub enum ConsulId<'a> {
    Instance(&'a str),
    Check(&'a str),
}

/// The instances that have each id. There are several only if a program has written the documents itself.
#[derive(Debug, Default)]
struct IdHolders(HashMap<String, Vec<Arc<ListedInstance>>>);

#[derive(Debug, Default)]
pub struct CatalogContents {
    pub revision: Revision,
    pub index: Revision,
    /// A protection last began or ended here. No listing has a lower index.
    pub index_min: Revision,
    /// The last change of an instance since the load. It may have begun or ended a protection.
    pub instance_changed: Revision,
    pub services: BTreeMap<ServiceName, Arc<ListedService>>,
    records: HashMap<InstanceName, Record>,
    by_id: IdHolders,
    by_check_id: IdHolders,
}

impl ListedInstance {
    pub(in crate::discovery) fn new(
        name: InstanceName,
        mut document: Document,
        meta: Meta,
        record: Option<&Record>,
    ) -> Self {
        document.consul.take_if(|origin| origin.is_misplaced(&name));
        let mut stored = None;
        if let Some(record) = record.filter(|_| document.maintenance.is_none()) {
            stored = Some(Box::new(document.clone()));
            document.maintenance = Some(record.maintenance().clone());
            document.settle();
        }
        Self { name, document, meta, stored }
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

impl ListedService {
    fn empty(name: &ServiceName) -> Arc<Self> {
        let (index, instances, tags) = Default::default();
        Arc::new(Self { name: name.clone(), index, instances, tags })
    }

    pub fn name(&self) -> &ServiceName {
        &self.name
    }

    /// In order of their keys.
    pub fn instances(&self) -> impl Iterator<Item = &Arc<ListedInstance>> {
        self.instances.values()
    }

    /// The tags of all instances, by the [shown name](ListedInstance::shown_name). They are collected once after a change.
    pub fn tags(&self) -> &BTreeMap<String, BTreeSet<String>> {
        self.tags.get_or_init(|| {
            let mut tags: BTreeMap<&str, BTreeSet<&String>> = BTreeMap::new();
            for instance in self.instances() {
                tags.entry(instance.shown_name()).or_default().extend(&instance.document.tags);
            }
            tags.into_iter().map(|(name, tags)| (name.to_owned(), tags.into_iter().cloned().collect())).collect()
        })
    }
}

impl ConsulId<'_> {
    pub fn is_in(self, document: &Document) -> bool {
        document.consul.as_ref().is_some_and(|origin| match self {
            Self::Instance(id) => origin.id == id,
            Self::Check(id) => document.check_ids().any(|each| each == id),
        })
    }

    pub fn unknown(self) -> DiscoveryError {
        DiscoveryError::NotFound { name: self.to_string() }
    }

    pub fn contended(self) -> DiscoveryError {
        DiscoveryError::Contended { name: self.to_string() }
    }
}

impl fmt::Display for ConsulId<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Instance(id) => write!(f, "service ID {:?}", note(id)),
            Self::Check(id) => write!(f, "check ID {:?}", note(id)),
        }
    }
}

impl IdHolders {
    fn add(&mut self, id: &str, instance: &Arc<ListedInstance>) {
        let holders = self.0.entry(id.to_owned()).or_default();
        // Sorted, so that all members choose the same one.
        holders.insert(holders.partition_point(|holder| holder.name < instance.name), Arc::clone(instance));
    }

    fn remove(&mut self, id: &str, instance: &Arc<ListedInstance>) {
        let Some(holders) = self.0.get_mut(id) else { return };
        holders.retain(|holder| holder.name != instance.name);
        if holders.is_empty() {
            self.0.remove(id);
        }
    }
}

impl CatalogContents {
    /// Reads one service, or all of them. `index` is the index of what was asked for.
    pub fn load(view: &StoreView<'_>, only: Option<&ServiceName>) -> Result<Self, ReadError> {
        let below = only.map(|service| format!("{service}/")).unwrap_or_default();
        let prefix = format!("{ROOT}/{below}");
        let index = view.names_revision(prefix.as_bytes(), None)?;
        let index_min = view.get(&protections_key(), None)?.map_or(Revision::ZERO, |kv| kv.meta.mod_revision);
        let mut contents = Self { revision: view.revision(), index, index_min, ..Self::default() };
        scan(view, span_of_prefix(&format!("{MAINTENANCE_PREFIX}{below}")), None, |kv| {
            contents.records.extend(maintenance_of(&kv.key).map(|name| (name, Record::new(&kv.value, kv.meta))));
            true
        })?;
        let mut written: HashMap<ServiceName, Revision> = HashMap::new();
        scan(view, span_of_prefix(&prefix), None, |kv| {
            let shown_record = contents.set_document(&kv.key, Some((&kv.value, kv.meta)));
            let revision = kv.meta.mod_revision.max(shown_record);
            contents.index = contents.index.max(revision);
            if let Some(service) = service_above(&kv.key) {
                let newest = written.entry(service).or_default();
                *newest = revision.max(*newest);
            }
            true
        })?;
        for (name, service) in &mut contents.services {
            let names = view.names_revision(format!("{ROOT}/{name}/").as_bytes(), None)?;
            Arc::make_mut(service).index = names.max(written.get(name).copied().unwrap_or_default());
        }
        Ok(contents)
    }

    /// Applies a change of a key below `/services/`, of a maintenance record, or of the key of protections.
    pub fn apply(&mut self, revision: Revision, change: &Change) {
        if change.key.as_bytes() == PROTECTIONS_KEY.as_bytes() {
            self.index_min = revision;
            return;
        }
        if instance_of(&change.key).is_some() {
            self.instance_changed = revision;
        }
        let value = match &change.kind {
            ChangeKind::Put { meta, value } => Some((&value[..], *meta)),
            ChangeKind::Delete { .. } => None,
        };
        let service = if change.key.as_bytes().starts_with(MAINTENANCE_PREFIX.as_bytes()) {
            let Some(name) = maintenance_of(&change.key) else { return };
            if !self.set_record(&name, value.map(|(value, meta)| Record::new(value, meta))) {
                return;
            }
            Some(name.service)
        } else {
            self.set_document(&change.key, value);
            service_above(&change.key)
        };
        self.index = revision;
        if let Some(service) = service.and_then(|service| self.services.get_mut(&service)) {
            Arc::make_mut(service).index = revision;
        }
    }

    /// Adds an expired instance to `services`, which are in order of their names, unless it is registered again.
    pub fn add_expired(&self, services: &mut Vec<Arc<ListedService>>, expired: &Arc<ListedInstance>) {
        let name = &expired.name;
        let at = services.partition_point(|service| service.name < name.service);
        if services.get(at).is_none_or(|service| service.name != name.service) {
            services.insert(at, ListedService::empty(&name.service));
        }
        let service = Arc::make_mut(&mut services[at]);
        service.tags.take();
        service.instances.entry(name.id.clone()).or_insert_with(|| match self.records.get(name) {
            None => Arc::clone(expired),
            record => Arc::new(ListedInstance::new(name.clone(), expired.document.clone(), expired.meta, record)),
        });
    }

    /// The instances that have an id, in order of their names.
    pub fn holders(&self, id: ConsulId<'_>) -> Vec<Arc<ListedInstance>> {
        let holders = match id {
            ConsulId::Instance(id) => self.by_id.0.get(id),
            ConsulId::Check(id) => self.by_check_id.0.get(id),
        };
        holders.cloned().unwrap_or_default()
    }

    /// Returns the revision of the maintenance record if only that shows the maintenance, and zero otherwise.
    fn set_document(&mut self, key: &Key, value: Option<(&[u8], Meta)>) -> Revision {
        let Some(name) = instance_of(key) else { return Revision::ZERO };
        let record = self.records.get(&name);
        let instance = value.and_then(|(value, meta)| {
            Some(ListedInstance::new(name.clone(), Document::read(value).ok()?, meta, record))
        });
        let shown = record.filter(|_| instance.as_ref().is_some_and(|instance| instance.stored.is_some()));
        let revision = shown.map_or(Revision::ZERO, Record::revision);
        self.set(&name, instance);
        revision
    }

    /// Returns whether the record decides how an instance is shown.
    fn set_record(&mut self, name: &InstanceName, record: Option<Record>) -> bool {
        let old = self.services.get(&name.service).and_then(|service| service.instances.get(&name.id));
        let new = old.and_then(|old| {
            let stored = old.stored.as_deref().unwrap_or(&old.document);
            let decides = stored.maintenance.is_none();
            decides.then(|| ListedInstance::new(name.clone(), stored.clone(), old.meta, record.as_ref()))
        });
        match record {
            Some(record) => drop(self.records.insert(name.clone(), record)),
            None => drop(self.records.remove(name)),
        }
        new.map(|new| self.set(name, Some(new))).is_some()
    }

    fn set(&mut self, name: &InstanceName, instance: Option<ListedInstance>) {
        let instance = instance.map(Arc::new);
        let service = self.services.entry(name.service.clone()).or_insert_with(|| ListedService::empty(&name.service));
        // This copies the map only while an answer still uses it.
        let service = Arc::make_mut(service);
        service.tags.take();
        let old = match &instance {
            Some(instance) => service.instances.insert(name.id.clone(), Arc::clone(instance)),
            None => service.instances.remove(&name.id),
        };
        if service.instances.is_empty() {
            self.services.remove(&name.service);
        }
        self.update_ids(old.as_ref(), IdHolders::remove);
        self.update_ids(instance.as_ref(), IdHolders::add);
    }

    fn update_ids(
        &mut self,
        instance: Option<&Arc<ListedInstance>>,
        update: fn(&mut IdHolders, &str, &Arc<ListedInstance>),
    ) {
        let Some(instance) = instance.filter(|instance| instance.document.consul.is_some()) else { return };
        update(&mut self.by_id, instance.shown_id(), instance);
        for id in instance.document.check_ids() {
            update(&mut self.by_check_id, id, instance);
        }
    }
}
