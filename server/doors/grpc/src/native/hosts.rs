//! The calls of `Discovery` for hosts.
//!
//! Invariants:
//! - A page is limited in entries and in bytes, and has at least one entry if any follows.
//! - An unknown host is an ordinary answer, so that clients need no further kind of error.

use std::collections::BTreeMap;

use prost::Message;
use quorate_discovery::{HostListing, ListedHost, WithServices as _};
use quorate_member::{Call, Freshness};
use quorate_proto::v1;
use quorate_services::{Check, DiscoveryError, Health, HostName, maintenance};

use crate::answers::errors::{Refusal, Result};
use crate::requests::validate;

/// A page ends after this size. With its last entry, it stays below the 4 MiB that gRPC libraries accept by default.
const PAGE_BYTES: usize = 2 << 20;

pub async fn list(call: Call, request: v1::HostsRequest) -> Result<v1::HostsResponse> {
    let (limit, after) = (validate::page(request.limit)?, request.after.to_ascii_lowercase());
    let make = || async {
        let listing = call.services().list_hosts(None, request.read.into()).await?;
        let proxies = if request.with_proxies { call.services().proxies(Freshness::LOCAL).await? } else { Vec::new() };
        let mut aliases = aliases(&listing);
        let earlier = listing.hosts.partition_point(|host| host.name.as_str().to_ascii_lowercase() <= after);
        let hosts = listing.hosts.iter().skip(earlier).map(|host| to_wire(host, aliases.remove(&host.name)));
        let (hosts, more) = page(hosts, limit);
        Ok(v1::HostsResponse { header: Some(call.header(listing.revision)), hosts, more, proxies })
    };
    call.make_answer(make, Message::encoded_len).await
}

pub async fn describe(call: Call, request: v1::DescribeHostRequest) -> Result<v1::DescribeHostResponse> {
    let (name, limit) = (HostName::new(&request.name)?, validate::page(request.limit)?);
    let after = request.after.split_once('/').unwrap_or((&request.after, ""));
    let make = || async {
        let listing = call.services().list_hosts(Some(&name), request.read.into()).await?;
        let host = listing.hosts.first();
        let all = host.into_iter().flat_map(|host| host.instances());
        let named = all.map(|instance| ((instance.name.service.as_str(), instance.name.id.as_str()), instance));
        let later: BTreeMap<_, _> = named.filter(|(name, _)| *name > after).collect();
        let (instances, more) = page(later.into_values().map(|instance| instance.to_wire()), limit);
        let host = host.map(|host| to_wire(host, aliases(&listing).remove(&name)));
        Ok(v1::DescribeHostResponse { header: Some(call.header(listing.revision)), host, instances, more })
    };
    call.make_answer(make, Message::encoded_len).await
}

pub async fn maintain(call: Call, request: v1::SetHostMaintenanceRequest) -> Result<v1::SetHostMaintenanceResponse> {
    let name = HostName::new(request.name)?;
    let (header, found) = match call.services().maintain_host(&name, maintenance(request.on, request.note)?).await {
        Err(DiscoveryError::NotFound { .. }) => {
            (call.header(call.services().list_hosts(Some(&name), Freshness::LOCAL).await?.revision), false)
        }
        header => (header?, true),
    };
    Ok(v1::SetHostMaintenanceResponse { header: Some(header), found })
}

pub async fn remove(call: Call, request: v1::RemoveHostRequest) -> Result<v1::RemoveHostResponse> {
    let (header, instances) = call.services().remove_host(&HostName::new(request.name)?).await?;
    Ok(v1::RemoveHostResponse { header: Some(header), removed: instances.is_some() })
}

pub async fn alias(call: Call, request: v1::SetHostAliasRequest) -> Result<v1::SetHostAliasResponse> {
    let address = request.address.parse();
    let address =
        address.map_err(|_| Refusal::invalid("address must be an IP address without a port, such as 10.0.0.7"))?;
    let name = (!request.name.is_empty()).then(|| HostName::new(request.name)).transpose()?;
    Ok(v1::SetHostAliasResponse { header: Some(call.services().set_alias(address, name.as_ref()).await?) })
}

pub async fn configure(call: Call, request: v1::ConfigureHostsRequest) -> Result<v1::ConfigureHostsResponse> {
    Ok(v1::ConfigureHostsResponse { header: Some(call.services().set_proxies(&request.proxies).await?) })
}

/// The first entries, and whether more follow.
fn page<T: Message>(entries: impl Iterator<Item = T>, limit: usize) -> (Vec<T>, bool) {
    let (mut page, mut bytes) = (Vec::new(), 0);
    for entry in entries {
        if page.len() >= limit || bytes >= PAGE_BYTES {
            return (page, true);
        }
        bytes += entry.encoded_len();
        page.push(entry);
    }
    (page, false)
}

fn aliases(listing: &HostListing) -> BTreeMap<&HostName, Vec<String>> {
    let mut by_host = BTreeMap::<_, Vec<_>>::new();
    for (address, host) in &listing.aliases {
        by_host.entry(host).or_default().push(address.to_string());
    }
    by_host
}

fn to_wire(host: &ListedHost, aliases: Option<Vec<String>>) -> v1::Host {
    let record = host.record.clone().unwrap_or_default();
    let (health, note) = record.health();
    let agent = match record.agent {
        None => v1::host::Agent::Unspecified,
        Some(_) if record.has_failed() => v1::host::Agent::Failed,
        Some(_) => v1::host::Agent::Alive,
    };
    let healthy = host.instances().filter(|it| matches!(it.document.health(), Health::Passing | Health::Warning));
    v1::Host {
        name: host.name.to_string(),
        address: host.address().unwrap_or_default().to_owned(),
        agent: agent.into(),
        health: v1::Health::from(health).into(),
        health_note: note.to_owned(),
        checks: record.checks.iter().map(Check::to_wire).collect(),
        metadata: record.metadata.into_iter().collect(),
        aliases: aliases.unwrap_or_default(),
        instances: host.instances().count() as u64,
        healthy: healthy.count() as u64,
    }
}
