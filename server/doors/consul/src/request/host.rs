//! The host of the caller: the header `Quorate-Host`, or else the source address of the request.
//!
//! Invariants:
//! - Any caller may name any host. So the name shows no more of a host than its address, and whether it has an agent.

use std::net::IpAddr;
use std::sync::Arc;

use quorate_discovery::{ListedHost, Services, WithServices as _};
use quorate_member::Freshness;
use quorate_services::HostName;

use crate::listed::ShownNode;
use crate::{Answered, ConsulRequest};

/// The node that `agent/self` names.
pub(crate) struct OwnNode {
    /// `None`: the request came through a proxy.
    pub host: Option<HostName>,
    /// Empty if the connection has none.
    pub address: String,
    pub has_agent: bool,
}

impl OwnNode {
    pub fn shown(&self) -> ShownNode<'_> {
        ShownNode::bare(self.host.as_ref().map_or(self.address.as_str(), HostName::as_str), &self.address)
    }
}

impl ConsulRequest {
    fn source(&self) -> Option<IpAddr> {
        Some(self.call.meter()?.address()?.ip().to_canonical())
    }

    pub async fn host(&self) -> Answered<Option<HostName>> {
        Ok(self.call.services().caller_host(self.named_host.as_deref(), self.source()).await?)
    }

    /// Discovery with the ids of the caller's host.
    pub async fn own_services(&self) -> Answered<Services> {
        let host = self.host().await?;
        Ok(self.call.services().of_host(host))
    }

    pub async fn own_node(&self) -> Answered<OwnNode> {
        let host = self.host().await?;
        let record = match &host {
            Some(host) => self.call.services().host_record(host).await?,
            None => None,
        };
        let has_agent = record.as_ref().is_some_and(|record| record.agent.is_some());
        let stored = record.map(|record| record.address).filter(|address| !address.is_empty());
        let seen = host.as_ref().and_then(|host| host.as_str().parse().ok()).or(self.source());
        let address = stored.or_else(|| seen.as_ref().map(IpAddr::to_string)).unwrap_or_default();
        Ok(OwnNode { host, address, has_agent })
    }

    /// A host as this member has it, if the caller may see it.
    pub async fn visible_host(&self, host: Option<&HostName>) -> Answered<Option<Arc<ListedHost>>> {
        let Some(host) = host else { return Ok(None) };
        Ok(self.call.services().list_hosts(Some(host), Freshness::LOCAL).await?.hosts.pop())
    }
}
