//! The routes `health/…`: the instances that the caller may read, from any API, and their checks.

use std::collections::BTreeSet;

use quorate_member::discovery::{Health, ListedInstance};
use serde::Serialize;

use crate::listed::{
    CheckJson, ListNarrowing, NodeJson, ServiceJson, answer_with, is_at_node, name_in_path, overall_health,
    read_listing, schemas,
};
use crate::{Answered, ConsulReply, ConsulRequest};

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct HealthEntryJson<'a> {
    node: NodeJson<'a>,
    service: ServiceJson<'a>,
    checks: Vec<CheckJson<'a>>,
}

/// The checks that a route lists.
enum CheckChoice {
    OfService,
    OfNode(String),
    WithStatus(String),
}

impl<'a> HealthEntryJson<'a> {
    fn new(instance: &'a ListedInstance, datacenter: &'a str) -> Self {
        let address = &instance.document.address;
        let checks = [CheckJson::of_node(address)].into_iter().chain(CheckJson::all_of(instance)).collect();
        Self { node: NodeJson::new(address, datacenter), service: ServiceJson::new(instance), checks }
    }
}

impl CheckChoice {
    /// The checks, by node and id.
    fn among<'a>(&self, instances: &[&'a ListedInstance]) -> Vec<CheckJson<'a>> {
        let (mut checks, mut nodes) = (Vec::new(), BTreeSet::new());
        for instance in instances.iter().copied() {
            if matches!(self, Self::OfNode(node) if !is_at_node(instance, node)) {
                continue;
            }
            if !matches!(self, Self::OfService) && nodes.insert(&instance.document.address) {
                checks.push(CheckJson::of_node(&instance.document.address));
            }
            checks.extend(CheckJson::all_of(instance));
        }
        if let Self::WithStatus(status) = self {
            checks.retain(|check| status == "any" || check.status == status);
        }
        checks.sort_by(|left, right| (left.node, &left.id).cmp(&(right.node, &right.id)));
        checks
    }
}

pub(crate) async fn service(request: &ConsulRequest) -> Answered {
    let name = name_in_path(request, "service name")?;
    // `passing` also leaves out instances with a warning.
    let worst = if request.flag("passing")? { Health::Passing } else { Health::Maintenance };
    let narrowing = ListNarrowing::new(request, &schemas::HEALTH_ENTRY)?;
    let listing = read_listing(request, Some(name)).await?;
    let index = listing.index;
    let write = move |instances: &[&ListedInstance], datacenter: &str| {
        let chosen = instances.iter().filter(|it| overall_health(it) <= worst && narrowing.has_tags(it));
        let entries = chosen.map(|instance| HealthEntryJson::new(instance, datacenter));
        ConsulReply::json(&entries.filter(|entry| narrowing.keeps(entry)).collect::<Vec<_>>()).with_index(index)
    };
    answer_with(request, listing, write).await
}

pub(crate) async fn checks(request: &ConsulRequest) -> Answered {
    list_checks(request, Some(name_in_path(request, "service name")?), CheckChoice::OfService).await
}

pub(crate) async fn node(request: &ConsulRequest) -> Answered {
    list_checks(request, None, CheckChoice::OfNode(name_in_path(request, "node name")?.to_owned())).await
}

pub(crate) async fn state(request: &ConsulRequest) -> Answered {
    let status = name_in_path(request, "check state")?.to_ascii_lowercase();
    list_checks(request, None, CheckChoice::WithStatus(status)).await
}

async fn list_checks(request: &ConsulRequest, service: Option<&str>, choice: CheckChoice) -> Answered {
    let narrowing = ListNarrowing::new(request, &schemas::CHECK)?;
    let listing = read_listing(request, service).await?;
    let index = listing.index;
    let write = move |instances: &[&ListedInstance], _: &str| {
        let mut checks = choice.among(instances);
        checks.retain(|check| narrowing.keeps(check));
        ConsulReply::json(&checks).with_index(index)
    };
    answer_with(request, listing, write).await
}
