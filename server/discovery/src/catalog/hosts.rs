//! The catalog by host.
//!
//! Invariants:
//! - A host is listed while it has a record or an instance. An alias is no host.
//! - A caller sees a host if it may read the record or one of the instances, which has a copy of the record.
//! - Only a caller who may read the record sees its metadata.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_member::{Freshness, Needs, SenderRights, StoreView, Weight};
use quorate_proto::Revision;
use quorate_services::hosts::{AliveKey, HostKey, address_of};
use quorate_services::{DiscoveryError, HostName, HostRecord, InstanceName, ListedInstance};
use quorate_state::command::Span;
use quorate_state::outcome::{Fault, Meta};

use super::ServiceListing;
use super::contents::{CatalogContents, ListedService};
use crate::Services;
use crate::follower::ParsedChange;
use crate::hosts::owning;
use crate::resolve::{listing, may_see};

type InstancesByName = BTreeMap<InstanceName, Arc<ListedInstance>>;

#[derive(Debug, Clone)]
pub struct ListedHost {
    pub name: HostName,
    /// `None`: only instances name the host.
    pub record: Option<HostRecord>,
    /// Of the record.
    pub meta: Option<Meta>,
    pub(crate) alive: Option<AliveKey>,
    /// Its keys and instances have not changed after this revision. Members may differ in it.
    pub(crate) changed: Revision,
    instances: InstancesByName,
}

#[derive(Debug)]
pub struct HostListing {
    /// In order of their names.
    pub hosts: Vec<Arc<ListedHost>>,
    /// Addresses, and the hosts to which they belong.
    pub aliases: Vec<(HostName, HostName)>,
    /// The index of all services.
    pub index: Revision,
    pub revision: Revision,
}

#[derive(Debug, Default)]
pub struct HostIndex {
    hosts: BTreeMap<HostName, Arc<ListedHost>>,
    aliases: BTreeMap<HostName, (HostName, Meta)>,
    /// The instances of Consul's API from a proxy, or from before state version 7.
    without_host: InstancesByName,
}

impl ListedHost {
    /// In order of their services and ids.
    pub fn instances(&self) -> impl Iterator<Item = &Arc<ListedInstance>> {
        self.instances.values()
    }

    pub fn address(&self) -> Option<&str> {
        address_of(&self.name, self.record.as_ref())
    }

    fn has_metadata(&self) -> bool {
        self.record.as_ref().is_some_and(|record| !record.metadata.is_empty())
    }

    fn is_listed(&self) -> bool {
        self.record.is_some() || !self.instances.is_empty()
    }

    /// The part that a caller may read.
    fn seen_by(self: &Arc<Self>, sender: &SenderRights, view: &StoreView<'_>) -> Result<Option<Arc<Self>>, Fault> {
        let mut seen = Arc::clone(self);
        if !view.auth().enabled || sender.has(view, &owning(&self.name))? {
            return Ok(Some(seen));
        }
        for name in self.instances.keys() {
            if !may_see(view, sender, &name.service)? {
                Arc::make_mut(&mut seen).instances.remove(name);
            }
        }
        let has_record = self.record.is_some() && may_read_record(view, sender, &self.name)?;
        if !has_record && self.has_metadata() {
            Arc::make_mut(&mut seen).record = self.record.clone().map(HostRecord::without_metadata);
        }
        Ok((has_record || !seen.instances.is_empty()).then_some(seen))
    }
}

impl HostIndex {
    pub fn get(&self, name: &HostName) -> Option<&Arc<ListedHost>> {
        self.hosts.get(name)
    }

    pub fn all(&self) -> impl Iterator<Item = &Arc<ListedHost>> {
        self.hosts.values()
    }

    pub fn has_agent(&self, name: &HostName) -> bool {
        self.get(name).and_then(|host| host.record.as_ref()).is_some_and(|record| record.agent.is_some())
    }

    pub fn aliases_of(&self, name: &HostName) -> Vec<(HostName, Meta)> {
        let own = self.aliases.iter().filter(|(_, (host, _))| host == name);
        own.map(|(address, (_, meta))| (address.clone(), *meta)).collect()
    }

    pub(super) fn set_key(&mut self, change: &ParsedChange, revision: Revision) {
        let (Some(key), value) = (HostKey::parse(&change.key), change.value.as_ref()) else { return };
        let name = match key {
            HostKey::Alive(name) => {
                let alive = value.map(|(value, meta)| AliveKey::new(value, *meta));
                return self.change(&name, revision, |host| host.alive = alive);
            }
            HostKey::Record(name) => name,
        };
        let (shown, mut record) = change.host.clone().unzip();
        let meta = value.map(|(_, meta)| *meta);
        match record.take_if(|record| record.alias_of.is_some()).and_then(|alias| alias.alias_of).zip(meta) {
            Some(alias) => self.aliases.insert(name.clone(), alias),
            None => self.aliases.remove(&name),
        };
        self.change(&name, revision, |host| {
            host.name = shown.unwrap_or_else(|| name.clone());
            (host.meta, host.record) = (meta.filter(|_| record.is_some()), record);
        });
    }

    /// Adds an instance, or removes it.
    pub(super) fn set_instance(&mut self, instance: &Arc<ListedInstance>, exists: bool, revision: Revision) {
        let set = |instances: &mut InstancesByName| {
            if exists {
                instances.insert(instance.name.clone(), Arc::clone(instance));
            } else {
                instances.remove(&instance.name);
            }
        };
        match instance.document.host() {
            Some(name) => self.change(name, revision, |host| set(&mut host.instances)),
            None if instance.document.consul.is_some() => set(&mut self.without_host),
            None => {}
        }
    }

    fn change(&mut self, name: &HostName, changed: Revision, change: impl FnOnce(&mut ListedHost)) {
        let host = Arc::make_mut(self.hosts.entry(name.clone()).or_insert_with(|| {
            let (record, meta, alive, instances) = Default::default();
            Arc::new(ListedHost { name: name.clone(), record, meta, alive, changed, instances })
        }));
        change(host);
        host.changed = changed;
        // All members show one spelling, in whatever order they have read the instances.
        if let Some(first) = host.instances.values().next().and_then(|first| first.document.host())
            && host.record.is_none()
        {
            host.name.clone_from(first);
        }
        if !host.is_listed() && host.alive.is_none() {
            self.hosts.remove(name);
        }
    }

    /// The instances that `agent/services` shows to a caller on this host.
    fn own(&self, host: Option<&HostName>) -> Vec<Arc<ListedInstance>> {
        let mut own: Vec<_> = match host {
            Some(host) => self.get(host).into_iter().flat_map(|host| host.instances()).collect(),
            None => self.all().flat_map(|host| host.instances()).filter(|it| !it.document.has_agent()).collect(),
        };
        own.retain(|instance| instance.document.consul.is_some());
        if host.is_none_or(|host| !self.has_agent(host)) {
            own.extend(self.without_host.values());
        }
        own.into_iter().cloned().collect()
    }
}

impl HostListing {
    fn new(contents: &CatalogContents, only: Option<&HostName>) -> Self {
        let all = &contents.hosts;
        let mut hosts =
            only.map_or_else(|| all.all().cloned().collect(), |only| Vec::from_iter(all.get(only).cloned()));
        hosts.retain(|host| host.is_listed());
        let aliases = all.aliases.iter().filter(|(_, (host, _))| only.is_none_or(|only| only == host));
        let aliases = aliases.map(|(address, (host, _))| (address.clone(), host.clone())).collect();
        Self { hosts, aliases, index: contents.index.max(contents.index_min), revision: contents.revision }
    }
}

impl Services {
    /// One host or all of them, as far as the caller may read them.
    pub async fn list_hosts(&self, only: Option<&HostName>, fresh: Freshness) -> Result<HostListing, DiscoveryError> {
        let reading = self.call.reading(fresh, listing()).await?;
        let (all, sender) = (self.read_catalog(|contents| HostListing::new(contents, only)).await?, self.call.sender());
        let weight = if only.is_some() { Weight::Light } else { Weight::Heavy };
        let readable = reading.read(weight, move |view| {
            let (mut hosts, mut aliases) = (Vec::new(), Vec::new());
            for host in &all.hosts {
                hosts.extend(host.seen_by(&sender, view)?);
            }
            for alias in &all.aliases {
                if may_read_record(view, &sender, &alias.0)? {
                    aliases.push(alias.clone());
                }
            }
            Ok(HostListing { hosts, aliases, index: all.index, revision: all.revision })
        });
        Ok(readable.await?)
    }

    /// Gives the instances the metadata of those hosts whose record the caller may read.
    pub async fn add_host_metadata(&self, listing: &mut ServiceListing) -> Result<(), DiscoveryError> {
        if !self.hides_host_metadata() {
            return Ok(());
        }
        let read = self.read_catalog(|all| {
            let hosts = listing.instances().filter_map(|instance| all.hosts.get(instance.document.host()?));
            hosts.filter(|host| host.has_metadata()).map(|host| (host.name.clone(), Arc::clone(host))).collect()
        });
        let (hosts, sender): (BTreeMap<_, _>, _) = (read.await?, self.call.sender());
        if hosts.is_empty() {
            return Ok(());
        }
        let readable = self.call.read(Freshness::LOCAL, Needs::Login, Weight::Light, move |view| {
            let mut readable = BTreeMap::new();
            for (name, host) in &hosts {
                if may_read_record(view, &sender, name)? {
                    readable.insert(name.clone(), Arc::clone(host));
                }
            }
            Ok(readable)
        });
        let readable = readable.await?;
        let completed = |instance: &Arc<ListedInstance>| {
            let record = instance.document.host().and_then(|name| readable.get(name)?.record.as_ref());
            record.map_or_else(|| Arc::clone(instance), |it| Arc::new(instance.with_host_metadata(&it.metadata)))
        };
        listing.services = ListedService::group(listing.instances().map(completed).collect());
        Ok(())
    }

    /// The instances of Consul's API that belong to the caller's host, as far as the caller may read them.
    pub async fn list_own(&self, fresh: Freshness) -> Result<ServiceListing, DiscoveryError> {
        let reading = self.call.reading(fresh, listing()).await?;
        let (host, sender) = (self.host.clone(), self.call.sender());
        let read = self.read_catalog(|all| (all.hosts.own(host.as_ref()), all.index.max(all.index_min), all.revision));
        let (own, index, revision) = read.await?;
        let readable = reading.read(Weight::Light, move |view| {
            let is_owner = host.as_ref().map_or(Ok(false), |host| sender.has(view, &owning(host)))?;
            let mut readable = Vec::with_capacity(own.len());
            for instance in &own {
                if is_owner && instance.document.on_host.is_some() || may_see(view, &sender, &instance.name.service)? {
                    readable.push(Arc::clone(instance));
                }
            }
            Ok(readable)
        });
        Ok(ServiceListing {
            services: ListedService::group(self.without_namesakes(readable.await?).await?),
            index,
            revision,
        })
    }
}

fn may_read_record(view: &StoreView<'_>, sender: &SenderRights, host: &HostName) -> Result<bool, Fault> {
    sender.has(view, &Needs::Keys(Span::Key(host.key())))
}
