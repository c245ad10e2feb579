//! The routes `agent/…` that read. As in Consul, they have no index and never wait.

use std::collections::BTreeMap;

use http::StatusCode;
use quorate_member::discovery::{Health, ListedInstance};
use serde::Serialize;
use serde_json::json;

use super::unknown_service;
use crate::listed::{
    CheckJson, EmptyJson, ListNarrowing, ServiceJson, agent_node, answer_with, name_in_path, node_id, overall_health,
    schemas, status_word,
};
use crate::{Answered, ConsulError, ConsulReply, ConsulRequest};

/// The version of Consul whose API this door follows. Clients choose their requests by it.
const VERSION: &str = "1.15.0";

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct AgentHealthJson<'a> {
    aggregated_status: &'static str,
    service: ServiceJson<'a>,
    checks: Vec<CheckJson<'a>>,
}

impl<'a> AgentHealthJson<'a> {
    fn new(instance: &'a ListedInstance) -> Self {
        let aggregated_status = aggregated_word(overall_health(instance));
        Self { aggregated_status, service: ServiceJson::of_agent(instance), checks: CheckJson::all_of(instance) }
    }
}

/// The agent has the caller's address, because Vault takes that address for its own.
pub(crate) async fn own(request: &ConsulRequest) -> Answered {
    request.call.refuse_stranger().await?;
    let address = agent_node(request);
    let (datacenter, id) = (&request.settings().datacenter, node_id(&address));
    Ok(ConsulReply::json(&json!({
        "Config": {"Datacenter": datacenter, "NodeName": address, "NodeID": id, "Server": true, "Version": VERSION},
        "Member": {"Name": address, "Addr": address, "Tags": {}, "Status": 1},
        "Meta": {},
    })))
}

/// go-micro asks this route only to learn whether the agent answers.
pub(crate) async fn host(request: &ConsulRequest) -> Answered {
    request.call.refuse_stranger().await?;
    Ok(ConsulReply::json(&EmptyJson {}))
}

pub(crate) async fn services(request: &ConsulRequest) -> Answered {
    let narrowing = ListNarrowing::new(request, &schemas::SERVICE)?;
    let write = move |instances: &[&ListedInstance], _: &str| {
        let services = of_this_door(instances).map(|instance| (instance.shown_id(), ServiceJson::of_agent(instance)));
        ConsulReply::json(&services.filter(|(_, service)| narrowing.keeps(service)).collect::<BTreeMap<_, _>>())
    };
    answer_with(request, request.call.services().list_all(request.fresh).await?, write).await
}

pub(crate) async fn checks(request: &ConsulRequest) -> Answered {
    let narrowing = ListNarrowing::new(request, &schemas::CHECK)?;
    let write = move |instances: &[&ListedInstance], _: &str| {
        let checks = of_this_door(instances).flat_map(CheckJson::all_of).filter(|check| narrowing.keeps(check));
        ConsulReply::json(&checks.map(|check| (check.id.clone(), check)).collect::<BTreeMap<_, _>>())
    };
    answer_with(request, request.call.services().list_all(request.fresh).await?, write).await
}

pub(crate) async fn service(request: &ConsulRequest) -> Answered {
    let id = name_in_path(request, "service ID")?;
    if request.param("hash").is_some_and(|hash| !hash.is_empty()) {
        // An answer at once would make the client ask in a tight loop.
        return Err(ConsulError::unsupported("Quorate does not wait for a hash; use catalog/service/NAME with ?index"));
    }
    let found = request.call.services().find_consul(id, request.fresh).await?;
    let instance = found.ok_or_else(|| unknown_service(id).behind(&format!("unknown service ID: {id}")))?;
    Ok(ConsulReply::json(&ServiceJson::of_agent(&instance)))
}

pub(crate) async fn health_by_id(request: &ConsulRequest) -> Answered {
    let id = name_in_path(request, "service ID")?;
    let found = request.call.services().find_consul(id, request.fresh).await?;
    let instance = found.ok_or_else(|| unknown_service(id).behind(&format!("ServiceId {id} not found")))?;
    Ok(health_reply(Some(overall_health(&instance)), wants_text(request), &AgentHealthJson::new(&instance)))
}

pub(crate) async fn health_by_name(request: &ConsulRequest) -> Answered {
    let (name, as_text) = (name_in_path(request, "service name")?, wants_text(request));
    let unknown = format!("ServiceName {name} Not Found: critical");
    let write = move |instances: &[&ListedInstance], _: &str| {
        let entries: Vec<_> = of_this_door(instances).map(AgentHealthJson::new).collect();
        if as_text && entries.is_empty() {
            return ConsulReply::raw(unknown.clone().into()).with_status(StatusCode::NOT_FOUND);
        }
        health_reply(of_this_door(instances).map(overall_health).max(), as_text, &entries)
    };
    answer_with(request, request.call.services().list_service(name, request.fresh).await?, write).await
}

fn of_this_door<'a>(instances: &[&'a ListedInstance]) -> impl Iterator<Item = &'a ListedInstance> {
    instances.iter().copied().filter(|instance| instance.document.consul.is_some())
}

fn wants_text(request: &ConsulRequest) -> bool {
    request.param("format") == Some("text")
}

fn aggregated_word(health: Health) -> &'static str {
    if health == Health::Maintenance { "maintenance" } else { status_word(health) }
}

/// Load balancers read only the status. `worst` is `None` without an instance.
fn health_reply(worst: Option<Health>, as_text: bool, json: &impl Serialize) -> ConsulReply {
    let status = match worst {
        None => StatusCode::NOT_FOUND,
        Some(Health::Passing) => StatusCode::OK,
        Some(Health::Warning) => StatusCode::TOO_MANY_REQUESTS,
        Some(Health::Critical | Health::Maintenance) => StatusCode::SERVICE_UNAVAILABLE,
    };
    let word = aggregated_word(worst.unwrap_or(Health::Critical));
    if as_text { ConsulReply::raw(word.into()) } else { ConsulReply::json(json) }.with_status(status)
}
