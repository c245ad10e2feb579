//! The instances of Consul's catalog that can be copied: those without checks. The catalog hides what a check probes.
//!
//! Invariants:
//! - An instance here is replaced only with `--merge` or `--overwrite`, and never if it has a lease or checks.
//! - An instance whose node is critical is left out. Here it would pass for ever, and get requests.
//! - Consul's ids are unique on one node, and Quorate's in the cluster. An id that several nodes use gets the node's name.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::TryStreamExt as _;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use quorate::{Client, Key, KeyValue};
use quorate_member::discovery::{ConsulOrigin, Document, TaggedAddress};
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

use super::super::batches::{FlaggedValue, KeyWrite};
use super::super::plan::Plan;
use super::agent::Agent;
use super::copy::INSTANCES;
use crate::commands::diff::subtree::counted;
use crate::failure::Failure;
use crate::output::{note, printable};
use crate::progress::Progress;

/// The service of Consul's own servers.
const SERVERS: &str = "consul";
const DEFAULT_WEIGHTS: CatalogWeights = CatalogWeights { passing: 1, warning: 1 };
const HAS_CHECKS: &str = "it has checks, or is in maintenance";

#[derive(Default)]
pub struct SourceInstances {
    pub documents: Vec<CopiedInstance>,
    pub left_out: Vec<LeftOutInstance>,
    /// The number of instances whose id has got the name of its node.
    renamed: usize,
}

pub struct CopiedInstance {
    key: Key,
    value: Bytes,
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

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct CatalogNode {
    node: String,
    address: String,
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

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct CatalogWeights {
    passing: u16,
    warning: u16,
}

#[derive(Deserialize)]
struct CatalogCheck {
    #[serde(rename = "ServiceID", default)]
    service_id: String,
    #[serde(rename = "Status", default)]
    status: String,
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
            let mut found: Vec<CatalogEntry> = agent.get(&path).await?;
            // Consul's default becomes Quorate's, which instances get when they register later without a weight.
            if found.iter().filter_map(|entry| entry.service.weights).all(|weights| weights == DEFAULT_WEIGHTS) {
                for entry in &mut found {
                    entry.service.weights = None;
                }
            }
            entries.extend(found);
            progress.show(|| format!("read {done} of {} services", names.len()));
        }
        let mut uses = BTreeMap::<String, usize>::new();
        for entry in &entries {
            *uses.entry(entry.service.id.clone()).or_default() += 1;
        }
        let mut instances = Self::default();
        for mut entry in entries {
            let is_shared = uses.get(&entry.service.id).is_some_and(|uses| *uses > 1);
            let original = entry.names();
            if is_shared {
                entry.service.id = format!("{}-{}", entry.service.id, entry.node.node);
            }
            let names = entry.names();
            match entry.stored() {
                Ok((key, value)) => {
                    instances.renamed += usize::from(is_shared);
                    instances.documents.push(CopiedInstance { key, value, names });
                }
                Err(reason) => instances.left_out.push(LeftOutInstance { reason, ..original }),
            }
        }
        Ok(instances)
    }

    /// The documents that this cluster lacks. Leaves out those that would replace an instance which must stay.
    pub async fn changed(
        &mut self,
        client: &Client,
        may_replace: bool,
        plan: &mut Plan<'_>,
    ) -> Result<Vec<KeyWrite>, Failure> {
        let here = client.prefix(Bytes::from_static(INSTANCES)).stream();
        let here: BTreeMap<Bytes, KeyValue> = here.map_ok(|kv| (kv.key.clone(), kv)).try_collect().await?;
        let id_of = |kv: &KeyValue| Some((Document::read(&kv.value).ok()?.consul?.id, kv.key.clone()));
        let mut keys_of_ids: BTreeMap<String, Bytes> = here.values().filter_map(id_of).collect();
        let (mut changed, mut seen) = (Vec::new(), BTreeSet::new());
        for instance in std::mem::take(&mut self.documents) {
            let key = instance.key.to_bytes();
            let differing = here.get(&key).filter(|kv| kv.value != instance.value);
            let is_owned = |kv: &KeyValue| {
                kv.lease.is_some() || Document::read(&kv.value).is_ok_and(|document| !document.checks.is_empty())
            };
            let reason = if *keys_of_ids.entry(instance.names.id.clone()).or_insert(key.clone()) != key
                || !seen.insert(key.clone())
            {
                "another instance has its id"
            } else if differing.is_some_and(is_owned) {
                "its program has registered it here"
            } else if differing.is_some() && !may_replace {
                "another instance is registered here with its id; --merge or --overwrite replaces that"
            } else {
                if differing.is_some() || !here.contains_key(&key) {
                    plan.note_any_write(&key, differing.is_some());
                    changed
                        .push((instance.key.clone(), Some(FlaggedValue { value: instance.value.clone(), flags: 0 })));
                }
                self.documents.push(instance);
                continue;
            };
            self.left_out.push(LeftOutInstance { reason: reason.to_owned(), ..instance.names });
        }
        Ok(changed)
    }

    pub fn advise(&self) {
        for LeftOutInstance { service, id, node, reason } in &self.left_out {
            note(&printable(format!("left out the instance {id} of {service} on {node}: {reason}").as_bytes()));
        }
        if self.left_out.iter().any(|instance| instance.reason == HAS_CHECKS) {
            note("programs register such instances again. For an agent's files, run `consul services register FILE`");
        }
        if self.renamed > 0 {
            note(&format!(
                "ids are unique in this cluster, so the name of the node is appended to the id of {}",
                counted(self.renamed, "instance")
            ));
        }
    }
}

impl CatalogEntry {
    fn names(&self) -> LeftOutInstance {
        let (service, id, node) = (self.service.service.clone(), self.service.id.clone(), self.node.node.clone());
        LeftOutInstance { service, id, node, reason: String::new() }
    }

    /// The key and the document that a registration at the Consul port would store, or the reason against that.
    fn stored(self) -> Result<(Key, Bytes), String> {
        let Self { node, service, checks } = self;
        if checks.iter().flatten().any(|check| !check.service_id.is_empty()) {
            return Err(HAS_CHECKS.to_owned());
        }
        if checks.iter().flatten().any(|check| check.status == "critical") {
            return Err("its node fails a check, or is in maintenance".to_owned());
        }
        if !service.kind.is_empty() {
            return Err(format!("Quorate has no service mesh, and its kind is {}", service.kind));
        }
        let port = u16::try_from(service.port).map_err(|_| format!("its port is {}", service.port))?;
        let mut document = Document::new(if service.address.is_empty() { node.address } else { service.address }, port);
        for tag in service.tags.unwrap_or_default() {
            if !tag.is_empty() && !document.tags.contains(&tag) {
                document.tags.push(tag);
            }
        }
        document.metadata = service.meta.unwrap_or_default();
        document.zone = document.metadata.get("zone").cloned().unwrap_or_default();
        let weights = service.weights.unwrap_or(CatalogWeights { passing: document.weight, warning: document.weight });
        document.weight = weights.passing.max(1);
        let tagged = service.tagged_addresses.unwrap_or_default().into_iter();
        let origin = ConsulOrigin {
            name: service.service,
            id: service.id,
            tagged_addresses: tagged
                .map(|(tag, it)| (tag, TaggedAddress { address: it.address, port: it.port }))
                .collect(),
            warning_weight: weights.warning,
            enable_tag_override: service.enable_tag_override,
        };
        let name = origin.instance_name().map_err(|error| error.to_string())?;
        document.consul = Some(origin);
        document.settle();
        document.check()?;
        Ok((name.key(), document.write()?.into()))
    }
}
