//! The facts about registered instances that date their loss. The store forgets a TTL when its lease ends.
//!
//! Invariants:
//! - An instance takes its id and a few numbers here, and no document.
//! - A silence is one loss, however often the document is written meanwhile.

use std::collections::BTreeMap;

use quorate_member::StoreView;
use quorate_proto::LeaseId;
use quorate_services::hosts::HostKey;
use quorate_services::{Health, HostName, InstanceName, ServiceName};
use quorate_state::view::ReadError;
use tokio::time::Instant;

use super::life::Life;
use super::losses::Census;
use super::{Lost, Silence};
use crate::follower::ParsedChange;

#[derive(Default)]
pub(super) struct Roster {
    services: BTreeMap<ServiceName, BTreeMap<String, RosterEntry>>,
    /// The TTL of each host's agent, in ms. It outlasts the lease, because the instances are marked later.
    agents: BTreeMap<HostName, u64>,
}

struct RosterEntry {
    registered_ms: i64,
    ttl_ms: Option<u64>,
    is_silent: bool,
    is_healthy: bool,
}

/// The facts about a change that its event lacks.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct LeaseTimes {
    /// The TTL of the lease that owns a written key.
    pub ttl_ms: Option<u64>,
    /// The time of an expiry.
    pub expired_ms: i64,
}

impl Roster {
    /// Returns the loss if the change is one. `returned` is the first registration of a lost instance that is back.
    pub fn apply(
        &mut self,
        change: &ParsedChange,
        times: LeaseTimes,
        returned: Option<i64>,
        now: Instant,
    ) -> Option<Lost> {
        match (HostKey::parse(&change.key), times.ttl_ms) {
            (Some(HostKey::Alive(host)), Some(ttl_ms)) => drop(self.agents.insert(host, ttl_ms)),
            (Some(HostKey::Record(host)), _) if change.value.is_none() => drop(self.agents.remove(&host)),
            _ => {}
        }
        let name = change.name.as_ref()?;
        let Some((_, meta)) = &change.value else {
            let entry = self.remove(name).filter(|_| change.is_expiry)?;
            let life = Life::of_lease(entry.registered_ms, times.expired_ms, entry.ttl_ms);
            return Some(Lost::new(change.revision, life, None, now));
        };
        let new = RosterEntry {
            registered_ms: returned.unwrap_or(meta.created_ms),
            ttl_ms: None,
            is_silent: false,
            is_healthy: false,
        };
        let entry = self.services.entry(name.service.clone()).or_default().entry(name.id.clone()).or_insert(new);
        entry.ttl_ms = times.ttl_ms.or(entry.ttl_ms);
        let document = change.instance.as_ref().map(|instance| &instance.document);
        entry.is_healthy = document.is_some_and(|document| document.health() <= Health::Warning);
        let silence = Silence::after(change);
        let was_silent = std::mem::replace(&mut entry.is_silent, silence.is_some());
        let silence = silence.filter(|_| !was_silent)?;
        let life = if let Some(delay_ms) = silence.delay_ms {
            Life::new(entry.registered_ms, meta.modified_ms, delay_ms)
        } else {
            let ttl_ms = change.instance.as_ref().and_then(|it| self.agents.get(it.document.host()?)).copied();
            Life::of_lease(entry.registered_ms, meta.modified_ms, ttl_ms)
        };
        let mut lost = Lost::new(change.revision, life, Some(silence), now);
        lost.endpoint = document.map(|document| (document.address.clone(), document.port));
        Some(lost)
    }

    /// The number of the healthy instances that are not silent.
    pub fn serving(&self, service: &ServiceName) -> u64 {
        let entries = self.services.get(service).into_iter().flat_map(BTreeMap::values);
        entries.filter(|entry| entry.is_healthy && !entry.is_silent).count() as u64
    }

    /// `stored` is the number of the service's instances in the store. Those that registered after `bound` are not alive yet.
    pub fn census(&self, service: &ServiceName, stored: u64, bound: Option<i64>) -> Census {
        let entries = || self.services.get(service).into_iter().flat_map(BTreeMap::values);
        let absent = entries().filter(|it| it.is_silent || bound.is_some_and(|bound| it.registered_ms > bound));
        Census {
            alive: stored.saturating_sub(absent.count() as u64),
            newest_ms: entries().map(|entry| entry.registered_ms).max(),
        }
    }

    fn remove(&mut self, name: &InstanceName) -> Option<RosterEntry> {
        let entries = self.services.get_mut(&name.service)?;
        let entry = entries.remove(&name.id);
        if entries.is_empty() {
            self.services.remove(&name.service);
        }
        entry
    }
}

/// The lease of a written instance, or of a host's agent.
pub(super) fn lease_of(change: &ParsedChange) -> Option<LeaseId> {
    let (_, meta) = change.value.as_ref()?;
    meta.lease.filter(|_| change.name.is_some() || HostKey::parse(&change.key).is_some())
}

/// The TTL in ms. `None` also if the lease has ended.
pub(super) fn ttl_of(view: &StoreView<'_>, lease: Option<LeaseId>) -> Result<Option<u64>, ReadError> {
    Ok(lease.map(|lease| view.lease(lease)).transpose()?.flatten().map(|record| record.ttl_ms))
}
