//! Sessions of Consul's API that depend on the agent of their host, or on checks there.
//!
//! Invariants:
//! - One rule refuses a new session and ends an old one. So a check that fails during the creation ends the session too.
//! - No protection keeps a session: a silent check has failed.

use quorate_member::holds::{SessionChecks, SessionRecord};
use quorate_member::{Freshness, Needs};
use quorate_proto::LeaseId;
use quorate_services::hosts::AliveKey;
use quorate_services::{Check, DiscoveryError, Health, HostName, HostRecord};
use quorate_state::versions;

use crate::follower::ParsedChange;
use crate::{ListedHost, Services};

/// Consul's name for the state of an agent.
const AGENT_CHECK: &str = "serfHealth";

impl Services {
    /// Ties a new session to the agent of its host, if it has one. Refuses checks that are missing or critical.
    pub async fn bind_session(&self, record: &mut SessionRecord) -> Result<(), DiscoveryError> {
        let checks = &mut record.checks;
        checks.check().map_err(DiscoveryError::Invalid)?;
        let name = HostName::new(record.node.clone());
        let may_have_agent =
            record.has_node_check && name.is_ok() && self.call.member().state_version() >= versions::HOSTS;
        if checks.is_empty() && !may_have_agent {
            return Ok(());
        }
        self.require_version(versions::HOSTS).await?;
        let stored = self.read_host(&name?, Freshness::LINEARIZABLE, Needs::Login).await?;
        if record.has_node_check {
            checks.alive = lease_of(stored.alive.as_ref());
            if stored.alive.is_none() && stored.record.as_ref().is_some_and(|host| host.agent.is_some()) {
                return Err(DiscoveryError::Invalid(critical(AGENT_CHECK)));
            }
        }
        let listed = if checks.node.is_empty() && checks.service.is_empty() {
            None
        } else {
            self.list_hosts(Some(&stored.name), Freshness::LOCAL).await?.hosts.pop()
        };
        failed_check(checks, stored.record.as_ref(), listed.as_deref())
            .map_or(Ok(()), |it| Err(DiscoveryError::Invalid(it)))
    }
}

/// Whether the session must end. `None`: nothing is left of its host.
pub(super) fn has_failed(checks: &SessionChecks, host: Option<&ListedHost>) -> bool {
    checks.alive.is_some() && checks.alive != lease_of(host.and_then(|host| host.alive.as_ref()))
        || failed_check(checks, host.and_then(|host| host.record.as_ref()), host).is_some()
}

/// The host of a record or of an instance, and the ids of the failing checks in this value.
pub(super) fn failing_checks(change: &ParsedChange) -> Option<(&HostName, Vec<&String>)> {
    let of_instance = || change.instance.as_ref().and_then(|it| Some((it.document.host()?, &it.document.checks)));
    let (host, checks) = change.host.as_ref().map(|(host, record)| (host, &record.checks)).or_else(of_instance)?;
    let ids: Vec<_> = checks.iter().filter(|check| is_failing(check)).map(|check| &check.id).collect();
    (!ids.is_empty()).then_some((host, ids))
}

fn is_failing(check: &Check) -> bool {
    check.status == Health::Critical || check.silent
}

/// The texts are Consul's. Its older clients name the checks of instances among those of the node.
fn failed_check(checks: &SessionChecks, record: Option<&HostRecord>, host: Option<&ListedHost>) -> Option<String> {
    checks.node.iter().chain(&checks.service).find_map(|id| {
        let of_instances = host.into_iter().flat_map(ListedHost::instances).flat_map(|it| &it.document.checks);
        let mut all = record.into_iter().flat_map(|record| &record.checks).chain(of_instances);
        match all.find(|check| check.id == *id) {
            None => Some(format!("Missing check '{id}' registration")),
            Some(check) => is_failing(check).then(|| critical(id)),
        }
    })
}

fn critical(id: &str) -> String {
    format!("Check '{id}' is in critical state")
}

fn lease_of(alive: Option<&AliveKey>) -> Option<i64> {
    alive?.meta.lease.map(LeaseId::get)
}
