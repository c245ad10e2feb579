//! The definitions in memory, with the latest result of each check.
//!
//! Invariants:
//! - The cluster gets an output only with a new status, or as the first one. So an output with a time writes no key.
//! - A change that the cluster must learn puts its entry into `unsent`.

use std::collections::{BTreeMap, BTreeSet};

use quorate_base::runtime::wall_clock;
use quorate_consul_wire::{Answered, ConsulError, LocalRoute, QueryPairs, answer_locally};
use quorate_proto::Revision;
use quorate_services::{Check, Health, HostRecord, Maintenance};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::AgentCore;
use crate::definitions::{HOST, OwnEntry};
use crate::disk::AgentRecord;
use crate::schedule::ScheduledCheck;
use crate::upstream::SenderLogin;

/// As in Consul.
const OUTPUT_BYTES_MAX: usize = 4_096;
pub(crate) const NODE_MAINTENANCE: &str = "_node_maintenance";

#[derive(Default)]
pub(crate) struct HostContents {
    pub record: AgentRecord,
    /// The id, addresses and metadata of the host.
    pub node: HostRecord,
    /// The cluster of the last repair.
    pub cluster_id: u64,
    /// At this revision, the catalog was equal to the definitions.
    pub equal_at: Option<Revision>,
    /// By the id of the check.
    pub running: BTreeMap<String, ScheduledCheck>,
    /// The entries that may differ in the cluster. An id without an entry is to be removed there.
    pub unsent: BTreeSet<String>,
    /// By id, the services in which the cluster may have an instance that is not the agent's. Ids belong to services there.
    pub strays: BTreeMap<String, String>,
    /// For each entry, the caller whose change the cluster has last accepted, and when.
    pub accepted: BTreeMap<String, (SenderLogin, Instant)>,
    /// The entries whose own credentials the cluster has refused, until it accepts them again.
    pub refused: BTreeSet<String>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct LatestResult {
    pub status: Health,
    pub output: String,
    /// The output for the cluster.
    pub published: String,
    /// Unix time. After a restart, a TTL counts from here.
    pub reported_ms: u64,
}

pub(crate) fn unix_ms() -> u64 {
    wall_clock::unix_ms().cast_unsigned()
}

impl LatestResult {
    pub fn first(status: Health) -> Self {
        Self { status, output: String::new(), published: String::new(), reported_ms: unix_ms() }
    }
}

impl HostContents {
    pub fn new(record: AgentRecord) -> Self {
        Self { record, ..Self::default() }
    }

    /// Returns whether the cluster must learn the result.
    pub fn set_result(&mut self, id: &str, status: Health, output: &str) -> bool {
        let (Some(result), Some(running)) = (self.record.results.get_mut(id), self.running.get_mut(id)) else {
            return false;
        };
        if result.status != status {
            tracing::info!(check = id, ?status, "a check has a new status");
        }
        output[..output.floor_char_boundary(OUTPUT_BYTES_MAX)].clone_into(&mut result.output);
        let has_new_reason = status != Health::Passing && result.output != result.published;
        let is_news = result.status != status
            || result.published.is_empty() && !output.is_empty()
            || has_new_reason && running.state.admits_reason(Instant::now());
        (result.status, result.reported_ms) = (status, unix_ms());
        running.saw(status);
        if is_news {
            result.published.clone_from(&result.output);
            self.unsent.insert(running.entry.clone());
        }
        is_news
    }

    /// Removes an entry without a caller, so that the agent must tell the cluster.
    pub fn retire(&mut self, id: &str) {
        let service = self.record.entries.remove(id).and_then(|entry| entry.service);
        self.strays.extend(service.map(|service| (id.to_owned(), service.name)));
        self.unsent.insert(id.to_owned());
    }

    /// Begins the TTL of a check again, with its last result.
    pub fn renew(&mut self, id: &str) {
        if let Some(last) = self.record.results.get(id).cloned() {
            self.set_result(id, last.status, &last.output);
        }
    }

    /// The checks of an entry, with the chosen output of each.
    pub fn results_of(&self, entry: &OwnEntry, output: fn(&LatestResult) -> &String) -> Vec<Check> {
        let with_result = |blank: Check| match self.record.results.get(&blank.id) {
            Some(result) => Check { status: result.status, note: output(result).clone(), ..blank },
            None => blank,
        };
        entry.checks.iter().filter_map(|check| check.blank_result().ok()).map(with_result).collect()
    }

    /// Whether a caller may see and change an entry while the cluster cannot decide that.
    pub fn trusts(&self, id: &str, caller: &SenderLogin) -> bool {
        self.record.is_open
            || self.record.entries.get(id).is_some_and(|entry| entry.login == *caller && !self.refused.contains(id))
            || self.accepted.get(id).is_some_and(|(accepted, _)| accepted == caller)
    }
}

impl AgentCore {
    /// Changes the contents, and wakes the tasks that follow them.
    pub(crate) fn edit<T>(&self, change: impl FnOnce(&mut HostContents) -> T) -> T {
        let changed = change(&mut self.contents.lock());
        self.announce_change();
        changed
    }

    pub(crate) fn announce_change(&self) {
        for signal in [&self.wake.unsent, &self.wake.unsaved, &self.wake.deadlines] {
            signal.notify_one();
        }
    }

    /// Answers a read of `agent/…` from the entries that `is_shown` selects.
    pub(crate) fn show(
        &self,
        route: &LocalRoute,
        query: &QueryPairs,
        is_shown: impl Fn(&HostContents, &str) -> bool,
    ) -> Answered {
        let contents = self.contents.lock();
        let (mut documents, mut node_checks) = (Vec::new(), Vec::new());
        for (id, entry) in contents.record.entries.iter().filter(|(id, _)| is_shown(&contents, id)) {
            let checks = contents.results_of(entry, |result| &result.output);
            let Some(mut document) = entry.document(&self.address)? else {
                node_checks = checks;
                continue;
            };
            document.checks = checks;
            document.maintenance = contents.record.maintenance.get(id).map(|note| Maintenance { note: note.clone() });
            documents.push(document);
        }
        node_checks.extend(contents.record.maintenance.get(HOST).map(|reason| Check {
            name: "Node Maintenance Mode".to_owned(),
            notes: reason.clone(),
            result_of: Some("maintenance".to_owned()),
            ..Check::result(NODE_MAINTENANCE.to_owned(), Health::Critical)
        }));
        drop(contents);
        let answer = answer_locally(route, query, self.name.as_str(), documents, &node_checks);
        answer.unwrap_or_else(|| Err(ConsulError::failed(format!("only the cluster answers {}", route.path))))
    }
}
