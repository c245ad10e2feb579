//! The parsed instances at one revision, by service, by host and by the ids of Consul's API.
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

use quorate_member::{StoreView, scan};
use quorate_proto::Revision;
use quorate_services::document::note;
use quorate_services::hosts::scoped_id;
use quorate_services::listed::listed;
use quorate_services::maintenance::Record;
use quorate_services::names::{
    MAINTENANCE_PREFIX, PROTECTIONS_KEY, ROOT, maintenance_of, protections_key, service_above, span_of_prefix,
};
use quorate_services::{DiscoveryError, Document, HostName, InstanceName, ListedInstance, ServiceName};
use quorate_state::view::ReadError;

use super::hosts::HostIndex;
use crate::follower::ParsedChange;

#[derive(Debug, Clone)]
pub struct ListedService {
    name: ServiceName,
    pub(super) index: Revision,
    instances: BTreeMap<String, Arc<ListedInstance>>,
    tags: OnceLock<BTreeMap<String, BTreeSet<String>>>,
}

/// An id that is unique on a host. Instances and checks may use the same text.
#[derive(Debug, Clone, Copy)]
pub enum ConsulId<'a> {
    Instance(&'a str),
    Check(&'a str),
}

/// The instances that have each id: on each host, and among all instances without an agent.
#[derive(Debug, Default)]
struct IdHolders(HashMap<String, Vec<Arc<ListedInstance>>>);

#[derive(Debug, Default)]
pub struct CatalogContents {
    pub revision: Revision,
    pub index: Revision,
    /// A protection last began or ended here. No listing has a lower index.
    pub index_min: Revision,
    pub services: BTreeMap<ServiceName, Arc<ListedService>>,
    pub hosts: HostIndex,
    records: HashMap<InstanceName, Record>,
    by_id: IdHolders,
    by_check_id: IdHolders,
}

impl ListedService {
    fn empty(name: &ServiceName) -> Arc<Self> {
        let (index, instances, tags) = Default::default();
        Arc::new(Self { name: name.clone(), index, instances, tags })
    }

    pub(super) fn group(instances: Vec<Arc<ListedInstance>>) -> Vec<Arc<Self>> {
        let mut services = BTreeMap::new();
        for instance in instances {
            let service = services.entry(instance.name.service.clone()).or_insert_with_key(Self::empty);
            Arc::make_mut(service).instances.insert(instance.name.id.clone(), instance);
        }
        services.into_values().collect()
    }

    pub fn name(&self) -> &ServiceName {
        &self.name
    }

    /// In order of their keys.
    pub fn instances(&self) -> impl Iterator<Item = &Arc<ListedInstance>> {
        self.instances.values()
    }

    pub(super) fn get(&self, id: &str) -> Option<&Arc<ListedInstance>> {
        self.instances.get(id)
    }

    /// The tags of all instances, by the [shown name](ListedInstance::shown_name). They are collected once after a change.
    pub fn tags(&self) -> &BTreeMap<String, BTreeSet<String>> {
        self.tags.get_or_init(|| {
            let mut tags: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
            for instance in self.instances() {
                tags.entry(instance.shown_name()).or_default().extend(instance.document.distinct_consul_tags());
            }
            tags.into_iter()
                .map(|(name, tags)| (name.to_owned(), tags.into_iter().map(str::to_owned).collect()))
                .collect()
        })
    }
}

/// Whether a caller on `host` may mean this instance by one of its ids.
pub fn is_reached(host: Option<&HostName>, document: &Document) -> bool {
    document.host() == host || !document.has_agent() && (host.is_none() || !document.has_shared_id())
}

impl<'a> ConsulId<'a> {
    pub fn text(self) -> &'a str {
        let (Self::Instance(id) | Self::Check(id)) = self;
        id
    }

    pub fn is_in(self, document: &Document) -> bool {
        document.consul.as_ref().is_some_and(|origin| match self {
            Self::Instance(id) => origin.id == id,
            Self::Check(id) => document.check_ids().any(|each| each == id),
        })
    }

    pub fn unknown(self) -> DiscoveryError {
        DiscoveryError::NotFound { name: self.to_string() }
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

fn seniority(instance: &ListedInstance) -> (Revision, &InstanceName) {
    (instance.meta.create_revision, &instance.name)
}

impl IdHolders {
    fn add(&mut self, id: &str, instance: &Arc<ListedInstance>) {
        let holders = self.0.entry(id.to_owned()).or_insert_with(|| Vec::with_capacity(1));
        // Sorted, so that all members choose the same one.
        holders.insert(holders.partition_point(|holder| seniority(holder) < seniority(instance)), Arc::clone(instance));
    }

    fn remove(&mut self, id: &str, instance: &Arc<ListedInstance>) {
        let Some(holders) = self.0.get_mut(id) else { return };
        if let Ok(at) = holders.binary_search_by(|holder| seniority(holder).cmp(&seniority(instance))) {
            holders.remove(at);
        }
        if holders.is_empty() {
            self.0.remove(id);
        }
    }
}

impl CatalogContents {
    /// Reads one service, or all of them. `index` is the index of what was asked for. `visit` gets each key too.
    pub fn load(
        view: &StoreView<'_>,
        only: Option<&ServiceName>,
        mut visit: impl FnMut(ParsedChange),
    ) -> Result<Self, ReadError> {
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
            let change = ParsedChange::loaded(kv);
            let revision = change.revision.max(contents.set_document(&change));
            contents.index = contents.index.max(revision);
            if let Some(service) = service_above(&change.key) {
                let newest = written.entry(service).or_default();
                *newest = revision.max(*newest);
            }
            visit(change);
            true
        })?;
        for (name, service) in &mut contents.services {
            let names = view.names_revision(format!("{ROOT}/{name}/").as_bytes(), None)?;
            Arc::make_mut(service).index = names.max(written.get(name).copied().unwrap_or_default());
        }
        Ok(contents)
    }

    /// No key of the catalog has changed up to this revision.
    pub fn pass(&mut self, revision: Revision) {
        self.revision = self.revision.max(revision);
    }

    pub fn apply(&mut self, change: &ParsedChange) {
        self.revision = change.revision;
        if change.key.as_bytes() == PROTECTIONS_KEY.as_bytes() {
            self.index_min = change.revision;
        }
        let service = if change.key.as_bytes().starts_with(ROOT.as_bytes()) {
            self.set_document(change);
            service_above(&change.key)
        } else if let Some(name) = maintenance_of(&change.key)
            && self.set_record(&name, change.value.as_ref().map(|(value, meta)| Record::new(value, *meta)))
        {
            Some(name.service)
        } else {
            return;
        };
        self.index = change.revision;
        if let Some(service) = service.and_then(|service| self.services.get_mut(&service)) {
            Arc::make_mut(service).index = change.revision;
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
        let shown = listed(service.get(&name.id), Some(expired), self.records.get(name));
        service.instances.extend(shown.map(|shown| (name.id.clone(), shown)));
    }

    /// The instances that have an id on a host, the oldest first. `None`: all that have no agent.
    pub fn holders(&self, host: Option<&HostName>, id: ConsulId<'_>) -> &[Arc<ListedInstance>] {
        let index = match id {
            ConsulId::Instance(_) => &self.by_id,
            ConsulId::Check(_) => &self.by_check_id,
        };
        index.0.get(&scoped_id(host, id.text())).map_or(&[], Vec::as_slice)
    }

    /// The instances that a caller on `host` may mean by an id.
    pub fn reached(&self, host: Option<&HostName>, id: ConsulId<'_>) -> Vec<Arc<ListedInstance>> {
        let own = self.holders(host, id);
        if host.is_none_or(|host| self.hosts.has_agent(host)) {
            return own.to_vec();
        }
        let others = self.holders(None, id).iter().filter(|other| other.document.host() != host);
        own.iter().chain(others.filter(|other| is_reached(host, &other.document))).cloned().collect()
    }

    /// The instances with an id that Consul's catalog shows at a node. Without a host, the address is the node.
    pub fn on_node(&self, node: &HostName, id: ConsulId<'_>) -> Vec<Arc<ListedInstance>> {
        let is_there = |it: &Document| it.on_host.is_none() && it.address.eq_ignore_ascii_case(node.as_str());
        let without_host = self.holders(None, id).iter().filter(|other| is_there(&other.document));
        self.holders(Some(node), id).iter().chain(without_host).cloned().collect()
    }

    /// Whether an instance has a maintenance record.
    pub fn has_record(&self, name: &InstanceName) -> bool {
        self.records.contains_key(name)
    }

    /// Returns the revision of the maintenance record if only that shows the maintenance, and zero otherwise.
    fn set_document(&mut self, change: &ParsedChange) -> Revision {
        self.hosts.set_key(change, self.revision);
        let Some(name) = &change.name else { return Revision::ZERO };
        let record = self.records.get(name);
        let instance = listed(change.instance.as_ref(), None, record);
        let shown = record.filter(|_| instance.as_ref().is_some_and(|instance| instance.is_overridden()));
        let revision = shown.map_or(Revision::ZERO, Record::revision);
        self.set(name, instance.as_ref());
        revision
    }

    /// Returns whether the record decides how an instance is shown.
    fn set_record(&mut self, name: &InstanceName, record: Option<Record>) -> bool {
        let old = self.services.get(&name.service).and_then(|service| service.instances.get(&name.id));
        let new = listed(old, None, record.as_ref()).filter(|new| old.is_some_and(|old| !Arc::ptr_eq(old, new)));
        match record {
            Some(record) => drop(self.records.insert(name.clone(), record)),
            None => drop(self.records.remove(name)),
        }
        new.map(|new| self.set(name, Some(&new))).is_some()
    }

    fn set(&mut self, name: &InstanceName, instance: Option<&Arc<ListedInstance>>) {
        let service = self.services.entry(name.service.clone()).or_insert_with(|| ListedService::empty(&name.service));
        // This copies the map only while an answer still uses it.
        let service = Arc::make_mut(service);
        service.tags.take();
        let old = match instance {
            Some(instance) => service.instances.insert(name.id.clone(), Arc::clone(instance)),
            None => service.instances.remove(&name.id),
        };
        if service.instances.is_empty() {
            self.services.remove(&name.service);
        }
        for (instance, exists) in old.iter().zip([false]).chain(instance.into_iter().zip([true])) {
            self.hosts.set_instance(instance, exists, self.revision);
        }
        self.update_ids(old.as_ref(), IdHolders::remove);
        self.update_ids(instance, IdHolders::add);
    }

    fn update_ids(
        &mut self,
        instance: Option<&Arc<ListedInstance>>,
        update: fn(&mut IdHolders, &str, &Arc<ListedInstance>),
    ) {
        let Some(instance) = instance.filter(|instance| instance.document.consul.is_some()) else { return };
        let document = &instance.document;
        for host in document.host().map(Some).into_iter().chain((!document.has_agent()).then_some(None)) {
            update(&mut self.by_id, &scoped_id(host, instance.shown_id()), instance);
            for id in document.check_ids() {
                update(&mut self.by_check_id, &scoped_id(host, id), instance);
            }
        }
    }
}
