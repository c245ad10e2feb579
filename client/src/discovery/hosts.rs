//! Hosts: the machines on which instances run.
//!
//! Invariants:
//! - Listings collect all pages, and each page has its own revision.
//! - Each write sets a state, so the client repeats it after an unknown outcome.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

use quorate_proto::v1;

use super::instance::{Health, Instance};
use crate::call::CallOptions;
use crate::client::Client;
use crate::error::Result;

/// A machine on which instances run; from [`Client::hosts`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Host {
    /// The name, which is unique in the cluster.
    pub name: String,
    /// The IP address or DNS name; empty if it is not known.
    pub address: String,
    /// Additional information for callers.
    pub metadata: BTreeMap<String, String>,
    /// The state of its agent. Without an agent, the cluster does not notice a failure of the host.
    pub agent: Option<AgentState>,
    /// The health, which counts in the health of each of its instances.
    pub health: Health,
    /// The reason for the health, for operators.
    pub health_note: String,
    /// The results of the checks of the host itself.
    pub checks: Vec<HostCheck>,
    /// The addresses that [`Client::set_host_alias`] has given to the host.
    pub aliases: Vec<String>,
    /// The number of its instances that the caller may read.
    pub instances: u64,
    /// The number of those instances that are healthy.
    pub healthy: u64,
}

/// The state of the `quorate agent` of a [`Host`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum AgentState {
    /// The agent renews its lease.
    Alive,
    /// The lease of the agent has ended.
    Failed,
}

/// The latest result of a check of a [`Host`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct HostCheck {
    /// The id, which is unique on the host.
    pub id: String,
    /// The title, for operators.
    pub name: String,
    /// The result.
    pub health: Health,
    /// The reason for the result, for operators.
    pub note: String,
}

/// A host and its instances; from [`Client::host`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct HostDescription {
    /// The host.
    pub host: Host,
    /// The instances that the caller may read, of any health, in the order of service and id.
    pub instances: Vec<Instance>,
}

impl Client {
    /// Lists the hosts, in the order of their names.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) -> quorate::Result<()> {
    /// for host in client.hosts().await? { println!("{} is {}", host.name, host.health); }
    /// # Ok(()) }
    /// ```
    pub async fn hosts(&self) -> Result<Vec<Host>> {
        let (mut all, mut request) = (Vec::new(), v1::HostsRequest::default());
        loop {
            let page = self.run(request.clone(), CallOptions::default()).await?;
            let next = page.hosts.last().filter(|_| page.more).map(|last| last.name.clone());
            all.extend(page.hosts.into_iter().map(Host::of));
            let Some(after) = next else { return Ok(all) };
            request.after = after;
        }
    }

    /// Reads a host and its instances; `None` if there is no such host.
    pub async fn host(&self, name: impl Into<String>) -> Result<Option<HostDescription>> {
        let mut request = v1::DescribeHostRequest { name: name.into(), ..Default::default() };
        let mut instances = Vec::new();
        loop {
            let page = self.run(request.clone(), CallOptions::default()).await?;
            let next = page.instances.last().filter(|_| page.more).map(|last| format!("{}/{}", last.service, last.id));
            instances.extend(page.instances.into_iter().map(Instance::from));
            let Some(after) = next else {
                return Ok(page.host.map(|host| HostDescription { host: Host::of(host), instances }));
            };
            request.after = after;
        }
    }

    /// Takes all instances of a host out of service, or puts them back. Returns whether the host exists.
    pub async fn set_host_maintenance(
        &self,
        name: impl Into<String>,
        on: bool,
        note: impl Into<String>,
    ) -> Result<bool> {
        let request = v1::SetHostMaintenanceRequest { name: name.into(), on, note: note.into() };
        Ok(self.run(request, CallOptions::default()).await?.found)
    }

    /// Removes a host, and those of its instances that have no lease. Returns whether the host existed. A running agent
    /// registers them again.
    pub async fn remove_host(&self, name: impl Into<String>) -> Result<bool> {
        Ok(self.run(v1::RemoveHostRequest { name: name.into() }, CallOptions::default()).await?.removed)
    }

    /// Makes requests to Consul's API from `address` count as requests of the host `name`. `None` removes the alias.
    pub async fn set_host_alias(&self, address: IpAddr, name: Option<&str>) -> Result<()> {
        let request =
            v1::SetHostAliasRequest { address: address.to_string(), name: name.unwrap_or_default().to_owned() };
        self.run(request, CallOptions::default()).await.map(drop)
    }

    /// The networks of [`set_host_proxies`](Self::set_host_proxies).
    pub async fn host_proxies(&self) -> Result<Vec<String>> {
        let request = v1::HostsRequest { limit: 1, with_proxies: true, ..Default::default() };
        Ok(self.run(request, CallOptions::default()).await?.proxies)
    }

    /// Replaces the networks of proxies, such as `10.0.9.0/24`. A request to Consul's API from there belongs to no host.
    pub async fn set_host_proxies(&self, proxies: Vec<String>) -> Result<()> {
        self.run(v1::ConfigureHostsRequest { proxies }, CallOptions::default()).await.map(drop)
    }
}

impl Host {
    fn of(wire: v1::Host) -> Self {
        let check = |check: v1::HealthCheck| HostCheck {
            id: check.id,
            name: check.name,
            health: Health::of(check.status),
            note: check.note,
        };
        Self {
            agent: match wire.agent() {
                v1::host::Agent::Unspecified => None,
                v1::host::Agent::Alive => Some(AgentState::Alive),
                v1::host::Agent::Failed => Some(AgentState::Failed),
            },
            name: wire.name,
            address: wire.address,
            metadata: wire.metadata.into_iter().collect(),
            health: Health::of(wire.health),
            health_note: wire.health_note,
            checks: wire.checks.into_iter().map(check).collect(),
            aliases: wire.aliases,
            instances: wire.instances,
            healthy: wire.healthy,
        }
    }
}

impl fmt::Display for AgentState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Alive => "alive",
            Self::Failed => "failed",
        })
    }
}
