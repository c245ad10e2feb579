//! The routes `health/…`: the instances that the caller may read, from any API, and their checks.

use quorate_services::weights::WeightScale;
use quorate_services::{Health, ListedInstance};
use serde::Serialize;

use crate::listed::{
    CatalogPart, CheckJson, ListNarrowing, NodeJson, ReadCatalog, ServiceJson, ShownNode, name_in_path, overall_health,
    schemas, weight_scale,
};
use crate::{Answered, ConsulReply, ConsulRequest};

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct HealthEntryJson<'a> {
    node: NodeJson<'a>,
    service: ServiceJson<'a>,
    checks: Vec<CheckJson<'a>>,
}

impl<'a> HealthEntryJson<'a> {
    fn new(instance: &'a ListedInstance, datacenter: &'a str, scale: WeightScale) -> Self {
        let node = ShownNode::of_instance(instance);
        let mut checks = node.checks();
        checks.extend(CheckJson::all_of(instance));
        Self { node: node.json(datacenter), service: ServiceJson::scaled(instance, scale), checks }
    }
}

pub(crate) async fn service(request: &ConsulRequest) -> Answered {
    let name = name_in_path(request, "service name")?;
    // `passing` also leaves out instances with a warning.
    let worst = if request.flag("passing")? { Health::Passing } else { Health::Maintenance };
    let narrowing = ListNarrowing::new(&request.query, &schemas::HEALTH_ENTRY)?;
    let written = ReadCatalog::read(request, CatalogPart::Service(name)).await?.write(request, move |shown| {
        let chosen = shown.instances.iter().filter(|it| overall_health(it) <= worst && narrowing.keeps_instance(it));
        let scale = weight_scale(&shown.instances);
        let entries = chosen.map(|instance| HealthEntryJson::new(instance, shown.datacenter, scale));
        Ok(ConsulReply::json(&entries.filter(|entry| narrowing.keeps(entry)).collect::<Vec<_>>()))
    });
    written.await
}

pub(crate) async fn checks(request: &ConsulRequest) -> Answered {
    list_checks(request, CatalogPart::Service(name_in_path(request, "service name")?), "any").await
}

pub(crate) async fn node(request: &ConsulRequest) -> Answered {
    list_checks(request, CatalogPart::Node(name_in_path(request, "node name")?), "any").await
}

pub(crate) async fn state(request: &ConsulRequest) -> Answered {
    list_checks(request, CatalogPart::AllNodes, name_in_path(request, "check state")?).await
}

/// Lists checks by node and id. The list of a service has no checks of nodes.
async fn list_checks(request: &ConsulRequest, part: CatalogPart<'_>, status: &str) -> Answered {
    let narrowing = ListNarrowing::new(&request.query, &schemas::CHECK)?;
    let (status, has_nodes) = (status.to_ascii_lowercase(), !matches!(part, CatalogPart::Service(_)));
    let written = ReadCatalog::read(request, part).await?.write(request, move |shown| {
        let instances = shown.instances.iter().copied().filter(|it| narrowing.keeps_node(ShownNode::of_instance(it)));
        let mut checks: Vec<_> = instances.flat_map(CheckJson::all_of).collect();
        if has_nodes {
            checks.extend(shown.nodes().filter(|node| narrowing.keeps_node(*node)).flat_map(ShownNode::checks));
        }
        checks.retain(|check| (status == "any" || check.status == status) && narrowing.keeps(check));
        checks.sort_by(|left, right| (left.node, &left.id).cmp(&(right.node, &right.id)));
        Ok(ConsulReply::json(&checks))
    });
    written.await
}
