//! The instances of Consul's catalog that can be copied: those that no agent checks. The catalog hides what a check probes.
//!
//! Invariants:
//! - An instance here is replaced only with `--merge` or `--overwrite`, and never if it has a lease, a probe or a TTL.
//! - An instance is left out if a check of its agent's node fails. Here it would pass for ever, and get requests.
//! - An instance keeps its id and its host, so a later registration from that host replaces the copy.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::TryStreamExt as _;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use quorate::{Client, Key, KeyValue};
use quorate_services::endpoints::{ConsulEndpoints, NamedPort};
use quorate_services::{ConsulOrigin, Document, Health, HostName, OnHost, TaggedAddress};
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

use super::super::batches::{FlaggedValue, KeyWrite};
use super::super::open::has_access_control;
use super::super::plan::Plan;
use super::agent::Agent;
use super::copy::INSTANCES;
use super::hosts::{AGENT_CHECK, CatalogCheck, CatalogNode, NODE_MAINTENANCE, SourceHosts};
use crate::failure::Failure;
use crate::output::{note, printable};
use crate::progress::Progress;

/// The service of Consul's own servers.
const SERVERS: &str = "consul";
const HAS_CHECKS: &str = "it has checks, or is in maintenance";
const IS_REGISTERED: &str = "its program has registered it here";

#[derive(Default)]
pub struct SourceInstances {
    pub documents: Vec<CopiedInstance>,
    pub left_out: Vec<LeftOutInstance>,
    pub hosts: SourceHosts,
}

/// The keys below `/services/` in this cluster.
struct PresentInstances<'a> {
    kvs: &'a BTreeMap<Bytes, KeyValue>,
    /// By their ids in Consul's API. Instances of other APIs have the empty id.
    by_id: BTreeMap<String, Vec<(&'a KeyValue, Document)>>,
    may_replace: bool,
    /// With access control, the leader would remove the metadata of hosts from the instances, in a separate write.
    hides_metadata: bool,
}

pub struct CopiedInstance {
    host: HostName,
    /// The plain key, and the key for the case that another instance has the plain one.
    keys: [Key; 2],
    /// Without its host.
    document: Document,
    /// Another node has this id too.
    is_shared: bool,
    /// Its names, in case it is left out after all.
    names: LeftOutInstance,
}

#[derive(Serialize)]
pub struct LeftOutInstance {
    service: String,
    id: String,
    node: String,
    reason: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct CatalogEntry {
    node: CatalogNode,
    service: CatalogService,
    checks: Option<Vec<CatalogCheck>>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct CatalogService {
    #[serde(rename = "ID")]
    id: String,
    service: String,
    kind: String,
    address: String,
    port: i64,
    ports: Option<Vec<NamedPort>>,
    socket_path: String,
    tags: Option<Vec<String>>,
    meta: Option<BTreeMap<String, String>>,
    tagged_addresses: Option<BTreeMap<String, CatalogAddress>>,
    weights: Option<CatalogWeights>,
    enable_tag_override: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct CatalogAddress {
    address: String,
    port: u16,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct CatalogWeights {
    passing: u16,
    warning: u16,
}

impl SourceInstances {
    pub async fn of_agent(agent: &Agent) -> Result<Self, Failure> {
        let names: BTreeMap<String, Json> = agent.get("catalog/services?consistent").await?;
        // The lookup of a service ignores case.
        let mut names: Vec<String> = names.keys().map(|name| name.to_lowercase()).filter(|it| it != SERVERS).collect();
        names.sort();
        names.dedup();
        let (mut entries, mut progress) = (Vec::<CatalogEntry>::new(), Progress::new());
        for (done, name) in names.iter().enumerate() {
            let path = format!("health/service/{}?consistent", utf8_percent_encode(name, NON_ALPHANUMERIC));
            entries.extend(agent.get::<Vec<CatalogEntry>>(&path).await?);
            progress.show(|| format!("read {done} of {} services", names.len()));
        }
        let mut uses = BTreeMap::<String, usize>::new();
        for entry in &entries {
            *uses.entry(entry.service.id.clone()).or_default() += 1;
        }
        let hosts = SourceHosts::of_agent(agent, &entries.iter().map(|entry| &*entry.node.node).collect()).await?;
        let mut instances = Self { hosts, ..Self::default() };
        for entry in entries {
            let (names, is_shared) = (entry.names(), uses.get(&entry.service.id).is_some_and(|uses| *uses > 1));
            match entry.into_copy(is_shared) {
                Ok(instance) => instances.documents.push(instance),
                Err(reason) => instances.left_out.push(LeftOutInstance { reason, ..names }),
            }
        }
        Ok(instances)
    }

    /// The hosts and documents that this cluster lacks. Leaves out those that would replace an instance which must stay.
    pub async fn changed(
        &mut self,
        client: &Client,
        may_replace: bool,
        plan: &mut Plan<'_>,
    ) -> Result<Vec<KeyWrite>, Failure> {
        let kvs = client.prefix(Bytes::from_static(INSTANCES)).stream();
        let kvs: BTreeMap<Bytes, KeyValue> = kvs.map_ok(|kv| (kv.key.clone(), kv)).try_collect().await?;
        let here = PresentInstances::new(&kvs, may_replace, has_access_control(client).await?);
        let in_use = here.by_id.values().flatten().filter_map(|(_, document)| document.host()).collect();
        // The hosts come first, or the leader would remove their records from the instances.
        let mut changed = self.hosts.changed(&kvs, &in_use, may_replace).map_err(Failure::Failed)?;
        let mut taken = BTreeSet::new();
        for instance in std::mem::take(&mut self.documents) {
            match here.write_for(&instance, &self.hosts, &mut taken) {
                Ok(write) => {
                    changed.extend(write);
                    self.documents.push(instance);
                }
                Err(reason) => self.left_out.push(LeftOutInstance { reason, ..instance.names }),
            }
        }
        for (key, _) in &changed {
            plan.note_any_write(&key.to_bytes(), kvs.contains_key(key.as_bytes()));
        }
        Ok(changed.into_iter().map(|(key, value)| (key, Some(FlaggedValue { value, flags: 0 }))).collect())
    }

    pub fn advise(&self) {
        self.hosts.advise();
        for LeftOutInstance { service, id, node, reason } in &self.left_out {
            note(&printable(format!("left out the instance {id} of {service} on {node}: {reason}").as_bytes()));
        }
        if self.left_out.iter().any(|instance| instance.reason == HAS_CHECKS) {
            note(
                "programs register such instances again, and `quorate agent` reads the service files of Consul's agent",
            );
        }
    }
}

impl<'a> PresentInstances<'a> {
    fn new(kvs: &'a BTreeMap<Bytes, KeyValue>, may_replace: bool, hides_metadata: bool) -> Self {
        let mut by_id = BTreeMap::<_, Vec<_>>::new();
        for kv in kvs.values() {
            if let Ok(document) = Document::read(&kv.value) {
                let id = document.consul.as_ref().map(|origin| origin.id.clone()).unwrap_or_default();
                by_id.entry(id).or_default().push((kv, document));
            }
        }
        Self { kvs, by_id, may_replace, hides_metadata }
    }

    /// The write that copies an instance, or `None` if the copy exists. `taken` has the keys of the earlier instances.
    fn write_for(
        &self,
        instance: &CopiedInstance,
        hosts: &SourceHosts,
        taken: &mut BTreeSet<Key>,
    ) -> Result<Option<(Key, Bytes)>, String> {
        let CopiedInstance { host, keys, document, .. } = instance;
        let record = hosts.record(host).ok_or("its node is left out")?;
        let namesakes = self.by_id.get(&instance.names.id).map_or(&[][..], Vec::as_slice);
        let has_address = |old: &Document| (&old.address, old.port) == (&document.address, document.port);
        let is_foreign = |other: &HostName| !hosts.has(other);
        if namesakes.iter().any(|(_, old)| has_address(old) && old.host().is_some_and(is_foreign)) {
            return Err(IS_REGISTERED.to_owned());
        }
        let is_same = |old: &Document| old.host().map_or_else(|| has_address(old), |other| other == host);
        let stored = |key: &Key| self.kvs.get(key.as_bytes());
        let is_usable =
            |key: &Key| stored(key).is_none_or(|kv| Document::read(&kv.value).is_ok_and(|old| is_same(&old)));
        let earlier = namesakes.iter().find(|(_, old)| old.host() == Some(host));
        let fits = |key: &Key| earlier.map_or_else(|| is_usable(key), |(kv, _)| kv.key == key.as_bytes());
        let key = keys.iter().find(|key| fits(key) && !taken.contains(*key));
        let key = key.ok_or("another instance of its host has its id")?;
        taken.insert(key.clone());

        let mut on_host = OnHost::new(host.clone(), Some(record.clone()));
        let shows_sharing = |old: &Document| !is_same(old) || old.on_host.as_ref().is_some_and(|it| it.shared_id);
        on_host.shared_id = instance.is_shared || namesakes.iter().any(|(_, old)| shows_sharing(old));
        let mut document = document.clone();
        document.on_host = Some(on_host);
        document.settle();
        document.check()?;
        let value = Bytes::from(document.write()?);
        // With access control, the cluster removes the metadata from the copy of the record.
        document.on_host.iter_mut().for_each(|on_host| on_host.record = Some(record.clone().without_metadata()));
        let without_metadata = document.write()?;
        let is_checked = |old: Document| old.checks.iter().any(|check| check.result_of.is_none());
        match stored(key) {
            Some(kv) if kv.value == value || kv.value == without_metadata => Ok(None),
            Some(kv) if kv.lease.is_some() || Document::read(&kv.value).is_ok_and(is_checked) => {
                Err(IS_REGISTERED.into())
            }
            Some(_) if !self.may_replace => {
                Err("another instance is registered here with its id; --merge or --overwrite replaces that".into())
            }
            _ => Ok(Some((key.clone(), if self.hides_metadata { without_metadata.into() } else { value }))),
        }
    }
}

impl CatalogEntry {
    fn names(&self) -> LeftOutInstance {
        let (service, id, node) = (self.service.service.clone(), self.service.id.clone(), self.node.node.clone());
        LeftOutInstance { service, id, node, reason: String::new() }
    }

    /// The instance as `catalog/register` would store it, or the reason against that.
    fn into_copy(self, is_shared: bool) -> Result<CopiedInstance, String> {
        let names = self.names();
        let Self { node, service, checks } = self;
        let (of_node, own): (Vec<_>, Vec<_>) = checks.into_iter().flatten().partition(|it| it.service_id.is_empty());
        if of_node.iter().any(|check| check.id == AGENT_CHECK) {
            if !own.is_empty() {
                return Err(HAS_CHECKS.to_owned());
            }
            if of_node.iter().any(|check| check.health() == Health::Critical && check.id != NODE_MAINTENANCE) {
                return Err("its node fails a check".to_owned());
            }
        }
        if !service.kind.is_empty() {
            return Err(format!("Quorate has no service mesh, and its kind is {}", service.kind));
        }
        let port = u16::try_from(service.port).map_err(|_| format!("its port is {}", service.port))?;
        let mut document = Document::new(service.address, port);
        if document.address.is_empty() {
            document.address = node.address;
            document.set_default_address();
        }
        let endpoints = ConsulEndpoints { ports: service.ports.unwrap_or_default(), socket_path: service.socket_path };
        document.set_consul_endpoints(&endpoints)?;
        document.set_consul_tags(service.tags.unwrap_or_default());
        document.metadata = service.meta.unwrap_or_default();
        document.zone = document.metadata.get("zone").cloned().unwrap_or_default();
        document.checks = own.iter().map(CatalogCheck::result).collect();
        let tagged = service.tagged_addresses.unwrap_or_default().into_iter();
        let origin = ConsulOrigin {
            name: service.service,
            id: service.id,
            tagged_addresses: tagged
                .map(|(tag, it)| (tag, TaggedAddress { address: it.address, port: it.port }))
                .collect(),
            warning_weight: 0,
            enable_tag_override: service.enable_tag_override,
        };
        let host = HostName::new(node.node).map_err(|error| error.to_string())?;
        let plain = origin.instance_name().map_err(|error| error.to_string())?;
        let hashed = origin.instance_name_on(Some(&host)).map_err(|error| error.to_string())?;
        document.consul = Some(origin);
        let CatalogWeights { passing, warning } = service.weights.unwrap_or_default();
        document.set_consul_weights(passing, warning);
        Ok(CopiedInstance { host, keys: [plain.key(), hashed.key()], document, is_shared, names })
    }
}
