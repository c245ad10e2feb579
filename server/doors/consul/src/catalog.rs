//! The routes `catalog/…`: the services and nodes that the caller may read, from any API and with any health.

use std::collections::{BTreeMap, BTreeSet};

use quorate_member::discovery::ListedInstance;
use serde::Serialize;

use crate::listed::{
    FlatServiceJson, ListNarrowing, NodeJson, ServiceJson, agent_node, answer_with, is_at_node, name_in_path,
    read_listing, schemas,
};
use crate::{Answered, ConsulReply, ConsulRequest};

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct NodeServicesJson<'a, S> {
    node: NodeJson<'a>,
    services: S,
}

pub(crate) async fn datacenters(request: &ConsulRequest) -> Answered {
    request.call.refuse_stranger().await?;
    Ok(ConsulReply::json(&[&request.settings().datacenter]))
}

/// The names of the services, each with the tags of its instances.
pub(crate) async fn services(request: &ConsulRequest) -> Answered {
    let narrowing = ListNarrowing::new(request, &schemas::FLAT_SERVICE)?;
    let listing = read_listing(request, None).await?;
    let index = listing.index;
    if narrowing.keeps_all() {
        // Each Spring program asks every few seconds, so this path looks at no instance.
        let names: BTreeMap<_, _> = listing.services.iter().flat_map(|service| service.tags()).collect();
        return Ok(ConsulReply::json(&names).with_index(index));
    }
    let write = move |instances: &[&ListedInstance], datacenter: &str| {
        let mut names = BTreeMap::<&str, BTreeSet<&String>>::new();
        for instance in instances.iter().filter(|instance| narrowing.keeps(&FlatServiceJson::new(instance, datacenter)))
        {
            names.entry(instance.shown_name()).or_default().extend(&instance.document.tags);
        }
        ConsulReply::json(&names).with_index(index)
    };
    answer_with(request, listing, write).await
}

pub(crate) async fn service(request: &ConsulRequest) -> Answered {
    let name = name_in_path(request, "service name")?;
    let narrowing = ListNarrowing::new(request, &schemas::FLAT_SERVICE)?;
    let listing = read_listing(request, Some(name)).await?;
    let index = listing.index;
    let write = move |instances: &[&ListedInstance], datacenter: &str| {
        let tagged = instances.iter().filter(|instance| narrowing.has_tags(instance));
        let flat = tagged.map(|instance| FlatServiceJson::new(instance, datacenter));
        ConsulReply::json(&flat.filter(|flat| narrowing.keeps(flat)).collect::<Vec<_>>()).with_index(index)
    };
    answer_with(request, listing, write).await
}

pub(crate) async fn nodes(request: &ConsulRequest) -> Answered {
    let narrowing = ListNarrowing::new(request, &schemas::NODE)?;
    let listing = read_listing(request, None).await?;
    let index = listing.index;
    let write = move |instances: &[&ListedInstance], datacenter: &str| {
        let addresses: BTreeSet<&str> = instances.iter().map(|instance| instance.document.address.as_str()).collect();
        let nodes = addresses.into_iter().map(|address| NodeJson::new(address, datacenter));
        ConsulReply::json(&nodes.filter(|node| narrowing.keeps(node)).collect::<Vec<_>>()).with_index(index)
    };
    answer_with(request, listing, write).await
}

/// A node with its services by id.
pub(crate) async fn node(request: &ConsulRequest) -> Answered {
    one_node(request, |node, instances| {
        let mut services = BTreeMap::new();
        for instance in instances {
            // In the native API, instances of several services may have one id.
            let mut id = instance.shown_id().to_owned();
            while services.contains_key(&id) {
                id = format!("{}:{id}", instance.name.service);
            }
            services.insert(id, ServiceJson::new(instance));
        }
        ConsulReply::json(&NodeServicesJson { node, services })
    })
    .await
}

/// A node with its services as a list.
pub(crate) async fn node_services(request: &ConsulRequest) -> Answered {
    one_node(request, |node, instances| {
        let services: Vec<_> = instances.into_iter().map(ServiceJson::new).collect();
        ConsulReply::json(&NodeServicesJson { node, services })
    })
    .await
}

/// `write` gets the instances that match the filter, those of this door first. An unknown node is `null`. The node
/// of `agent/self` exists also without instances, because consul-template fails without it.
async fn one_node(request: &ConsulRequest, write: fn(NodeJson<'_>, Vec<&ListedInstance>) -> ConsulReply) -> Answered {
    let name = name_in_path(request, "node name")?.to_owned();
    let is_agent = name == agent_node(request);
    let narrowing = ListNarrowing::new(request, &schemas::SERVICE)?;
    let listing = read_listing(request, None).await?;
    let index = listing.index;
    let write = move |instances: &[&ListedInstance], datacenter: &str| {
        let mut here: Vec<_> = instances.iter().copied().filter(|instance| is_at_node(instance, &name)).collect();
        let address = here.first().copied().map(|first| &first.document.address).or(is_agent.then_some(&name));
        let Some(address) = address else { return ConsulReply::json_bytes("null").with_index(index) };
        here.retain(|instance| narrowing.keeps(&ServiceJson::new(instance)));
        here.sort_by_key(|instance| instance.document.consul.is_none());
        write(NodeJson::new(address, datacenter), here).with_index(index)
    };
    answer_with(request, listing, write).await
}
