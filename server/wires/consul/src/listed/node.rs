//! A host as Consul's node, with its checks. The node of an instance without a host is only its address.
//!
//! Invariants:
//! - The node of an instance comes from the copy in its document. So the index of its service covers it.

use std::collections::BTreeMap;

use quorate_services::{Health, HostRecord, ListedInstance};
use serde::Serialize;
use xxhash_rust::xxh3::xxh3_128;

use super::{CheckJson, IndexesJson, NODE_CHECK, NODE_MAINTENANCE_CHECK, status_word};

const NO_REASON: &str =
    "Maintenance mode is enabled for this node, but no reason was provided. This is a default message.";
/// The copy of a record has no revisions.
const NODE_INDEXES: IndexesJson = IndexesJson { create_index: 1, modify_index: 1 };
static NO_PAIRS: BTreeMap<String, String> = BTreeMap::new();

#[derive(Clone, Copy)]
pub struct ShownNode<'a> {
    pub name: &'a str,
    pub address: &'a str,
    pub record: Option<&'a HostRecord>,
    /// `serfHealth` is critical.
    pub is_down: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct NodeJson<'a> {
    #[serde(rename = "ID")]
    id: String,
    node: &'a str,
    address: &'a str,
    datacenter: &'a str,
    tagged_addresses: &'a BTreeMap<String, String>,
    meta: &'a BTreeMap<String, String>,
    #[serde(flatten)]
    indexes: IndexesJson,
}

impl<'a> ShownNode<'a> {
    pub fn bare(name: &'a str, address: &'a str) -> Self {
        Self { name, address, record: None, is_down: false }
    }

    pub fn of_instance(instance: &'a ListedInstance) -> Self {
        let address = instance.document.address.as_str();
        instance.document.on_host.as_ref().map_or(Self::bare(address, address), |host| Self {
            name: host.name.as_str(),
            address: host.address().unwrap_or(address),
            record: host.record.as_ref(),
            is_down: host.is_down(),
        })
    }

    /// The registered id, or else a UUID that is equal at all members.
    pub fn id(self) -> String {
        if let Some(record) = self.record.filter(|record| !record.id.is_empty()) {
            return record.id.clone();
        }
        let hash = xxh3_128(self.name.to_ascii_lowercase().as_bytes());
        let part = |shift: u32, bits: u32| (hash >> shift) & ((1 << bits) - 1);
        let parts = (part(96, 32), part(80, 16), part(64, 16), part(48, 16), part(0, 48));
        format!("{:08x}-{:04x}-{:04x}-{:04x}-{:012x}", parts.0, parts.1, parts.2, parts.3, parts.4)
    }

    /// Whether `text` is its name or its id.
    pub fn is_called(self, text: &str) -> bool {
        const UUID_BYTES: usize = 36;
        self.name.eq_ignore_ascii_case(text) || text.len() == UUID_BYTES && self.id().eq_ignore_ascii_case(text)
    }

    pub fn has_agent(self) -> bool {
        self.record.is_some_and(|record| record.agent.is_some())
    }

    pub fn meta(self) -> &'a BTreeMap<String, String> {
        self.record.map_or(&NO_PAIRS, |record| &record.metadata)
    }

    pub fn tagged_addresses(self) -> &'a BTreeMap<String, String> {
        self.record.map_or(&NO_PAIRS, |record| &record.tagged_addresses)
    }

    pub fn json(self, datacenter: &'a str) -> NodeJson<'a> {
        let (tagged_addresses, meta, indexes) = (self.tagged_addresses(), self.meta(), NODE_INDEXES);
        NodeJson { id: self.id(), node: self.name, address: self.address, datacenter, tagged_addresses, meta, indexes }
    }

    /// All its checks, by id. As in Consul, a node of `catalog/register` has no `serfHealth`.
    pub fn checks(self) -> Vec<CheckJson<'a>> {
        let mut checks: Vec<_> = self.own_checks().collect();
        if self.has_agent() || self.record.is_none_or(|record| record.address.is_empty()) {
            let (health, output) = if self.is_down {
                (Health::Critical, "Agent not live or unreachable")
            } else {
                (Health::Passing, "Agent alive and reachable")
            };
            checks.push(CheckJson { name: "Serf Health Status", output, ..self.check(NODE_CHECK, health) });
        }
        checks.sort_by(|left, right| left.id.cmp(&right.id));
        checks
    }

    /// The checks that its agent shows: all but `serfHealth`.
    pub fn own_checks(self) -> impl Iterator<Item = CheckJson<'a>> {
        let maintenance = self.record.and_then(|record| record.maintenance.as_ref()).map(|maintenance| CheckJson {
            name: "Node Maintenance Mode",
            notes: if maintenance.note.is_empty() { NO_REASON } else { &maintenance.note },
            kind: "maintenance",
            ..self.check(NODE_MAINTENANCE_CHECK, Health::Critical)
        });
        let results = self.record.into_iter().flat_map(|record| &record.checks);
        results.map(move |check| self.check(&check.id, check.status).with_texts(check)).chain(maintenance)
    }

    fn check(self, id: &'a str, health: Health) -> CheckJson<'a> {
        let status = status_word(health);
        CheckJson { node: self.name, id: id.into(), status, indexes: NODE_INDEXES, ..CheckJson::default() }
    }
}
