//! Sessions of Consul's API that depend on the agent of their host, or on checks there.
//!
//! Invariants:
//! - One rule refuses a new session and ends an old one. So a check that fails during the creation ends the session too.
//! - A session depends on the check of one owner. Another owner's check with that id neither ends it nor keeps it.
//! - No protection keeps a session: a silent check has failed.

use quorate_member::holds::{SessionChecks, SessionRecord};
use quorate_member::{Freshness, Needs};
use quorate_proto::LeaseId;
use quorate_services::hosts::AliveKey;
use quorate_services::{Check, DiscoveryError, Health, HostName, HostRecord};

use crate::follower::ParsedChange;
use crate::owners::{HOST_OWNER, check_owners};
use crate::{ListedHost, Services};

/// Consul's name for the state of an agent.
const AGENT_CHECK: &str = "serfHealth";

impl Services {
    /// Ties a new session to the agent of its host, if it has one. Refuses checks that are missing or critical.
    pub async fn bind_session(&self, record: &mut SessionRecord) -> Result<(), DiscoveryError> {
        let checks = &mut record.checks;
        checks.check().map_err(DiscoveryError::Invalid)?;
        let name = HostName::new(record.node.clone());
        let may_have_agent = record.has_node_check && name.is_ok();
        if checks.is_empty() && !may_have_agent {
            return Ok(());
        }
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
        let visible: Vec<_> = listed.iter().flat_map(|host| host.instances()).cloned().collect();
        let own = self.own_among(visible.clone()).await?;
        checks.owners = check_owners(checks, stored.record.as_ref(), &own, &visible);
        checks.check().map_err(DiscoveryError::Invalid)?;
        failed_check(checks, stored.record.as_ref(), listed.as_deref())
            .map_or(Ok(()), |it| Err(DiscoveryError::Invalid(it)))
    }
}

/// Whether the session must end. `None`: nothing is left of its host.
pub(super) fn has_failed(checks: &SessionChecks, host: Option<&ListedHost>) -> bool {
    checks.alive.is_some() && checks.alive != lease_of(host.and_then(|host| host.alive.as_ref()))
        || failed_check(checks, host.and_then(|host| host.record.as_ref()), host).is_some()
}

/// Gives a session the owners that its checks have now.
pub(super) fn bind_again(checks: &mut SessionChecks, host: Option<&ListedHost>) {
    if !checks.node.is_empty() || !checks.service.is_empty() {
        let all: Vec<_> = host.into_iter().flat_map(ListedHost::instances).cloned().collect();
        checks.owners = check_owners(checks, host.and_then(|host| host.record.as_ref()), &all, &all);
    }
}

/// The id and the owner of each check of a session.
pub(super) fn named_checks(checks: &SessionChecks) -> impl Iterator<Item = (&str, &str)> {
    checks.node.iter().chain(&checks.service).map(String::as_str).zip(checks.owners.iter().map(String::as_str))
}

/// The host of a record or of an instance, and the id and the owner of each failing check in this value.
pub(super) fn failing_checks(change: &ParsedChange) -> Option<(&HostName, Vec<(&str, &str)>)> {
    let (host, owner, checks) = if let Some((host, record)) = &change.host {
        (host, HOST_OWNER, &record.checks)
    } else {
        let instance = change.instance.as_ref()?;
        (instance.document.host()?, instance.name.service.as_str(), &instance.document.checks)
    };
    let failing: Vec<_> = checks.iter().filter(|check| is_failing(check)).map(|check| (&*check.id, owner)).collect();
    (!failing.is_empty()).then_some((host, failing))
}

fn is_failing(check: &Check) -> bool {
    check.status == Health::Critical || check.silent
}

/// The texts are Consul's.
fn failed_check(checks: &SessionChecks, record: Option<&HostRecord>, host: Option<&ListedHost>) -> Option<String> {
    named_checks(checks).find_map(|(id, owner)| {
        let of_host = record.filter(|_| owner == HOST_OWNER).into_iter().flat_map(|record| &record.checks);
        let instances = host.into_iter().flat_map(ListedHost::instances).filter(|it| it.name.service.as_str() == owner);
        match of_host.chain(instances.flat_map(|it| &it.document.checks)).find(|check| check.id == id) {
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
