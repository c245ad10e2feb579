//! The routes `agent/…` about whole hosts, which Consul answers from its gossip.
//!
//! Invariants:
//! - `agent/self` and `agent/members` need no leader.
//! - `force-leave` leaves a host alone while its agent counts as alive.

use quorate_discovery::WithServices as _;
use quorate_member::{Freshness, Needs};
use quorate_services::{HostName, Maintenance, cut_note};
use quorate_state::accounts::{Access, Right};
use quorate_state::command::Span;
use serde_json::{Value, json};

use super::maintenance_reason;
use crate::listed::{EmptyJson, ReadCatalog, ShownNode, member_instances, name_in_path, node_of};
use crate::{Answered, ConsulError, ConsulReply, ConsulRequest};

/// The version of Consul whose API this door follows. Clients choose their requests by it.
const VERSION: &str = "1.15.0";
/// The states of a node in Consul's gossip.
const ALIVE: u8 = 1;
const FAILED: u8 = 4;

/// A member has the `port` of its clients, and an agent has none.
fn member_json(node: ShownNode<'_>, port: Option<u16>, datacenter: &str) -> Value {
    let role = if port.is_some() { "consul" } else { "node" };
    // Without a revision here, Nomad takes the agent for too old.
    let build = format!("{VERSION}:quorate");
    json!({
        "Name": node.name,
        "Addr": node.address,
        "Port": port.unwrap_or(0),
        "Status": if node.is_down { FAILED } else { ALIVE },
        "Tags": {"role": role, "dc": datacenter, "id": node.id(), "build": build, "vsn": "2", "segment": ""},
        "ProtocolMin": 1, "ProtocolMax": 5, "ProtocolCur": 2, "DelegateMin": 2, "DelegateMax": 5, "DelegateCur": 4,
    })
}

/// The agent is the caller's host. Vault takes its address for its own.
pub(crate) async fn own(request: &ConsulRequest) -> Answered {
    let own = request.own_node().await?;
    let listed = request.visible_host(own.host.as_ref()).await?;
    let record = listed.as_ref().and_then(|host| host.record.as_ref());
    let (node, datacenter) = (ShownNode { record, ..own.shown() }, &request.settings().datacenter);
    let (member, is_server) = (request.call.member(), !own.has_agent);
    Ok(ConsulReply::json(&json!({
        "Config": {
            "Datacenter": datacenter, "PrimaryDatacenter": datacenter, "NodeName": node.name, "NodeID": node.id(),
            "Server": is_server, "Version": VERSION, "Revision": "quorate",
        },
        "Member": member_json(node, None, datacenter),
        "Meta": node.meta(),
        // Nomad warns about each of these that is missing. They say that there is no service mesh, and no DNS for one.
        "DebugConfig": {"ConnectEnabled": false, "GRPCPort": -1, "GRPCTLSPort": -1, "DNSPort": -1, "DNSAddrs": []},
        // `consul info` prints these, and takes only texts.
        "Stats": {
            "build": {"version": VERSION, "revision": "quorate", "prerelease": ""},
            "consul": {
                "acl": if member.has_access_control() { "enabled" } else { "disabled" },
                "known_servers": member.members().len().to_string(),
                "server": is_server.to_string(),
            },
        },
    })))
}

pub(crate) async fn version(request: &ConsulRequest) -> Answered {
    request.call.refuse_stranger().await?;
    let build = json!({"SHA": "quorate", "BuildDate": "1970-01-01T00:00:01Z", "HumanVersion": VERSION, "FIPS": ""});
    Ok(ConsulReply::json(&build))
}

/// go-micro asks this route only to learn whether the agent answers.
pub(crate) async fn host(request: &ConsulRequest) -> Answered {
    request.call.refuse_stranger().await?;
    Ok(ConsulReply::json(&EmptyJson {}))
}

/// The members of the cluster, and the hosts that have an agent.
pub(crate) async fn members(request: &ConsulRequest) -> Answered {
    let is_wan = request.query.filled("wan").is_some();
    let mut catalog = ReadCatalog { members: member_instances(request.call.member(), true), ..ReadCatalog::default() };
    if !is_wan {
        catalog.hosts = request.call.services().list_hosts(None, Freshness::LOCAL).await?.hosts;
    }
    let written = catalog.write(request, move |shown| {
        let members = shown.instances.iter().map(|member| {
            let node = ShownNode::of_instance(member);
            let mut json = member_json(node, Some(member.document.port), shown.datacenter);
            if is_wan {
                json["Name"] = format!("{}.{}", node.name, shown.datacenter).into();
            }
            json
        });
        let hosts = shown.hosts.iter().map(|host| node_of(host));
        let is_member = |name: &str| shown.instances.iter().any(|it| ShownNode::of_instance(it).name == name);
        let agents = hosts
            .filter(|node| node.has_agent() && !is_member(node.name))
            .map(|node| member_json(node, None, shown.datacenter));
        Ok(ConsulReply::json(&members.chain(agents).collect::<Vec<_>>()))
    });
    written.await
}

pub(crate) async fn maintenance(request: &ConsulRequest) -> Answered {
    maintain(request, maintenance_reason(request)?).await
}

/// Starts the maintenance of the caller's host. `None` ends it.
pub(super) async fn maintain(request: &ConsulRequest, reason: Option<&str>) -> Answered {
    let unknown = "Your host is not known, because the request came through a proxy; send the header Quorate-Host, \
                   or use `quorate host maintenance`";
    let host = request.host().await?.ok_or_else(|| ConsulError::invalid(unknown))?;
    let services = request.call.services().of_host(Some(host.clone()));
    // As in Consul, a second start keeps the first reason.
    request.call.barrier().await.map_err(|error| ConsulError::from(error).repeatable())?;
    let running = services.host_record(&host).await?.and_then(|record| record.maintenance);
    let maintenance = reason.map(|reason| running.unwrap_or_else(|| Maintenance { note: cut_note(reason) }));
    services.maintain_host(&host, maintenance).await?;
    Ok(ConsulReply::empty())
}

/// Removes a failed host. In Consul, a living agent joins again at once.
pub(crate) async fn force_leave(request: &ConsulRequest) -> Answered {
    let (services, name) = (request.call.services(), HostName::new(name_in_path(request, "node name")?)?);
    request.call.check(Needs::Right(Right::Keys { span: Span::Key(name.key()), access: Access::ReadWrite })).await?;
    let listing = services.list_hosts(Some(&name), Freshness::LINEARIZABLE).await?;
    let Some(node) = listing.hosts.first().map(|host| node_of(host)).filter(|node| node.has_agent()) else {
        return Err(ConsulError::failed(format!(
            "agent: No node found with name '{name}'. Use catalog/deregister for a host without an agent, and \
             `quorate member remove` for a member"
        )));
    };
    if node.is_down {
        services.remove_host(&name).await?;
    }
    Ok(ConsulReply::empty())
}
