//! The nodes of Consul's catalog as hosts, each with an alias for its address.
//!
//! Invariants:
//! - A host that has an agent here stays as it is. Another record is replaced only with `--merge` or `--overwrite`.
//! - The results of an agent's checks are not copied, because they would never change here.
//! - An alias never hides a host, and an address of several nodes gets none.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate::{Key, KeyValue};
use quorate_services::{Check, Health, HostName, HostRecord, Maintenance, cut_note};
use serde::Deserialize;

use super::agent::Agent;
use crate::failure::Failure;
use crate::output::{note, printable};

/// Only the node of an agent has this check.
pub const AGENT_CHECK: &str = "serfHealth";
pub const NODE_MAINTENANCE: &str = "_node_maintenance";

#[derive(Default)]
pub struct SourceHosts {
    records: BTreeMap<HostName, HostRecord>,
    /// The reason for each node that is not copied.
    left_out: BTreeMap<String, String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct CatalogNode {
    #[serde(rename = "ID")]
    id: String,
    pub node: String,
    pub address: String,
    tagged_addresses: Option<BTreeMap<String, String>>,
    meta: Option<BTreeMap<String, String>>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct CatalogCheck {
    node: String,
    #[serde(rename = "CheckID")]
    pub id: String,
    #[serde(rename = "ServiceID")]
    pub service_id: String,
    name: String,
    notes: String,
    status: String,
    output: String,
}

impl SourceHosts {
    /// Consul's servers are copied only if they are among the nodes `with_instances`.
    pub async fn of_agent(agent: &Agent, with_instances: &BTreeSet<&str>) -> Result<Self, Failure> {
        let mut nodes: Vec<CatalogNode> = agent.get("catalog/nodes?consistent").await?;
        let servers: Vec<CatalogNode> = agent.get("catalog/service/consul?consistent").await?;
        nodes.retain(|it| with_instances.contains(&*it.node) || servers.iter().all(|server| server.node != it.node));
        let all_checks: Vec<CatalogCheck> = agent.get("health/state/any?consistent").await?;
        let mut checks = BTreeMap::<String, Vec<CatalogCheck>>::new();
        for check in all_checks.into_iter().filter(|check| check.service_id.is_empty()) {
            checks.entry(check.node.clone()).or_default().push(check);
        }
        let mut hosts = Self::default();
        for node in nodes {
            let name = node.node.clone();
            match node.into_host(&checks.remove(&name).unwrap_or_default()) {
                Ok((name, record)) => drop(hosts.records.insert(name, record)),
                Err(reason) => drop(hosts.left_out.insert(name, reason)),
            }
        }
        Ok(hosts)
    }

    pub fn count(&self) -> usize {
        self.records.len()
    }

    /// Whether Consul has this node, even if it is left out.
    pub fn has(&self, name: &HostName) -> bool {
        self.records.contains_key(name) || self.left_out.contains_key(name.as_str())
    }

    /// After [`Self::changed`], this is the record that the cluster will have.
    pub fn record(&self, name: &HostName) -> Option<&HostRecord> {
        self.records.get(name)
    }

    /// The records and aliases to write. `in_use` has the hosts that the instances of this cluster name.
    pub fn changed(
        &mut self,
        here: &BTreeMap<Bytes, KeyValue>,
        in_use: &BTreeSet<&HostName>,
        may_replace: bool,
    ) -> Result<Vec<(Key, Bytes)>, String> {
        let stored = |name: &HostName| here.get(name.key().as_bytes()).map(|kv| HostRecord::read(&kv.value).ok());
        let (aliases, mut changed) = (self.aliases(), Vec::new());
        for (name, wanted) in std::mem::take(&mut self.records) {
            let old = stored(&name).flatten();
            if here.contains_key(name.alive_key().as_bytes()) || old.as_ref().is_some_and(|old| old.agent.is_some()) {
                self.left_out.insert(name.to_string(), "it has an agent in this cluster".to_owned());
                continue;
            }
            let kept = old.filter(|old| *old == wanted || !may_replace);
            if kept.is_none() {
                changed.push((name.key(), wanted.write(&name)?.into()));
            }
            self.records.insert(name, kept.unwrap_or(wanted));
        }
        for (address, host) in aliases {
            let is_other = |old: HostRecord| old.alias_of.is_some_and(|old| old != host);
            let is_free = stored(&address).is_none_or(|old| may_replace && old.is_some_and(is_other));
            if is_free && !in_use.contains(&address) && self.records.contains_key(&host) {
                let alias = HostRecord { alias_of: Some(host), ..HostRecord::default() };
                changed.push((address.key(), alias.write(&address)?.into()));
            }
        }
        Ok(changed)
    }

    /// Each address that exactly one node has, with that node.
    fn aliases(&self) -> Vec<(HostName, HostName)> {
        let mut owners = BTreeMap::<HostName, Option<HostName>>::new();
        for (name, record) in &self.records {
            if let Ok(address) = record.address.parse() {
                let owner = owners.entry(HostName::of_address(address));
                owner.and_modify(|owner| *owner = None).or_insert_with(|| Some(name.clone()));
            }
        }
        owners.retain(|address, _| !self.records.contains_key(address));
        owners.into_iter().filter_map(|(address, owner)| Some((address, owner?))).collect()
    }

    pub fn advise(&self) {
        for (node, reason) in &self.left_out {
            note(&printable(format!("left out the node {node}: {reason}").as_bytes()));
        }
    }
}

impl CatalogNode {
    fn into_host(self, checks: &[CatalogCheck]) -> Result<(HostName, HostRecord), String> {
        let name = HostName::new(self.node).map_err(|error| error.to_string())?;
        let find = |id: &str| checks.iter().find(|check| check.id == id);
        let agent = find(AGENT_CHECK);
        if agent.is_some_and(|check| check.health() == Health::Critical) {
            return Err("its agent has failed".to_owned());
        }
        let copied = checks.iter().filter(|check| agent.is_none() && check.id != NODE_MAINTENANCE);
        let record = HostRecord {
            id: self.id,
            address: self.address,
            tagged_addresses: self.tagged_addresses.unwrap_or_default(),
            metadata: self.meta.unwrap_or_default(),
            checks: copied.map(CatalogCheck::result).collect(),
            maintenance: find(NODE_MAINTENANCE).map(|check| Maintenance { note: cut_note(&check.notes) }),
            ..HostRecord::default()
        };
        // The members would ignore a record that they cannot read.
        let record = HostRecord::read(&record.write(&name)?)?;
        Ok((name, record))
    }
}

impl CatalogCheck {
    pub fn health(&self) -> Health {
        match self.status.as_str() {
            "passing" => Health::Passing,
            "warning" => Health::Warning,
            _ => Health::Critical,
        }
    }

    pub fn result(&self) -> Check {
        let mut check = Check::result(self.id.clone(), self.health());
        (check.name, check.notes, check.note) = (cut_note(&self.name), cut_note(&self.notes), cut_note(&self.output));
        check
    }
}
