//! The routes `catalog/…`: the services and nodes that the caller may read, from any API and with any health.

pub(crate) mod writes;

use std::collections::{BTreeMap, BTreeSet};

use quorate_services::ListedInstance;
use serde::Serialize;

use crate::listed::{
    CatalogPart, FlatServiceJson, ListNarrowing, MEMBERS_SERVICE, NodeJson, ReadCatalog, ServiceJson, ShownNode,
    name_in_path, schemas, weight_scale,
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
    let narrowing = ListNarrowing::new(&request.query, &schemas::FLAT_SERVICE)?;
    let catalog = ReadCatalog::read(request, CatalogPart::AllServices).await?;
    if narrowing.keeps_all() {
        // Each Spring program asks every few seconds, so this path looks at no instance.
        let no_tags = BTreeSet::new();
        let stored = catalog.services.iter().flat_map(|service| service.tags());
        let mut names: BTreeMap<_, _> = stored.map(|(name, tags)| (name.as_str(), tags)).collect();
        if !catalog.members.is_empty() {
            names.entry(MEMBERS_SERVICE).or_insert(&no_tags);
        }
        return Ok(catalog.indexed(ConsulReply::json(&names)));
    }
    let written = catalog.write(request, move |shown| {
        let mut names = BTreeMap::<&str, BTreeSet<&str>>::new();
        let on_nodes = shown.instances.iter().filter(|it| narrowing.keeps_node(ShownNode::of_instance(it)));
        for instance in
            on_nodes.filter(|it| narrowing.keeps(&FlatServiceJson::new(it, shown.datacenter, weight_scale(&[it]))))
        {
            names.entry(instance.shown_name()).or_default().extend(instance.document.distinct_consul_tags());
        }
        Ok(ConsulReply::json(&names))
    });
    written.await
}

pub(crate) async fn service(request: &ConsulRequest) -> Answered {
    let name = name_in_path(request, "service name")?;
    let narrowing = ListNarrowing::new(&request.query, &schemas::FLAT_SERVICE)?;
    let written = ReadCatalog::read(request, CatalogPart::Service(name)).await?.write(request, move |shown| {
        let chosen = shown.instances.iter().filter(|instance| narrowing.keeps_instance(instance));
        let scale = weight_scale(&shown.instances);
        let flat = chosen.map(|instance| FlatServiceJson::new(instance, shown.datacenter, scale));
        Ok(ConsulReply::json(&flat.filter(|flat| narrowing.keeps(flat)).collect::<Vec<_>>()))
    });
    written.await
}

pub(crate) async fn nodes(request: &ConsulRequest) -> Answered {
    let narrowing = ListNarrowing::new(&request.query, &schemas::NODE)?;
    let written = ReadCatalog::read(request, CatalogPart::AllNodes).await?.write(request, move |shown| {
        let nodes = shown.nodes().filter(|node| narrowing.keeps_node(*node)).map(|node| node.json(shown.datacenter));
        Ok(ConsulReply::json(&nodes.filter(|node| narrowing.keeps(node)).collect::<Vec<_>>()))
    });
    written.await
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

/// `write` gets the instances that match the filter, those of this door first. An unknown node is `null`.
async fn one_node(request: &ConsulRequest, write: fn(NodeJson<'_>, Vec<&ListedInstance>) -> ConsulReply) -> Answered {
    let name = name_in_path(request, "node name")?;
    let narrowing = ListNarrowing::new(&request.query, &schemas::SERVICE)?;
    let written = ReadCatalog::read(request, CatalogPart::Node(name)).await?.write(request, move |shown| {
        let Some(node) = shown.nodes().next() else { return Ok(ConsulReply::json_bytes("null")) };
        let mut here = shown.instances.clone();
        here.retain(|instance| narrowing.keeps(&ServiceJson::new(instance)));
        here.sort_by_key(|instance| instance.document.consul.is_none());
        Ok(write(node.json(shown.datacenter), here))
    });
    written.await
}
