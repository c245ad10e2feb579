//! The routes `agent/…` that show the instances of the caller's host. As in Consul, they have no index and never wait.
//!
//! Invariants:
//! - Members and agents write these answers with the same code.

use std::collections::BTreeMap;

use http::StatusCode;
use quorate_services::{Health, ListedInstance};
use serde::Serialize;

use crate::listed::{CheckJson, ServiceJson, ShownNode, overall_health, schemas, status_word};
use crate::{Answered, ConsulError, ConsulReply, ListNarrowing, QueryPairs, unknown_service};

/// A request to one of these routes.
pub enum AgentRead {
    Services(ListNarrowing),
    Checks(ListNarrowing),
    Service { id: String },
    HealthById { id: String, as_text: bool },
    HealthByName { name: String, as_text: bool },
}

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
        let checks = ShownNode::of_instance(instance).own_checks().chain(CheckJson::all_of(instance)).collect();
        Self { aggregated_status, service: ServiceJson::of_agent(instance), checks }
    }
}

impl AgentRead {
    /// `None`: this is another route.
    pub fn of(route: &str, rest: &str, query: &QueryPairs) -> Answered<Option<Self>> {
        let named = |what: &str| match rest {
            "" => Err(ConsulError::invalid(format!("Missing service {what}"))),
            name => Ok(name.to_owned()),
        };
        let as_text = query.first("format") == Some("text");
        Ok(Some(match route {
            "agent/services" => Self::Services(ListNarrowing::new(query, &schemas::SERVICE)?),
            "agent/checks" => Self::Checks(ListNarrowing::new(query, &schemas::CHECK)?),
            // An answer at once would make the client ask in a tight loop.
            "agent/service/" if query.filled("hash").is_some() => {
                let reason = "Quorate does not wait for a hash; use catalog/service/NAME with ?index";
                return Err(ConsulError::unsupported(reason));
            }
            "agent/service/" => Self::Service { id: named("ID")? },
            "agent/health/service/id/" => Self::HealthById { id: named("ID")?, as_text },
            "agent/health/service/name/" => Self::HealthByName { name: named("name")?, as_text },
            _ => return Ok(None),
        }))
    }

    pub fn answer<'a>(&self, instances: &[&'a ListedInstance], node: Option<ShownNode<'a>>) -> Answered {
        let all = || instances.iter().copied();
        let with_id = |id: &str, words: &str| {
            all().find(|instance| instance.shown_id() == id).ok_or_else(|| unknown_service(id).behind(words))
        };
        Ok(match self {
            Self::Services(narrowing) => {
                let services = all().map(|instance| (instance.shown_id(), ServiceJson::of_agent(instance)));
                ConsulReply::json(&services.filter(|(_, service)| narrowing.keeps(service)).collect::<BTreeMap<_, _>>())
            }
            Self::Checks(narrowing) => {
                let checks = node.into_iter().flat_map(ShownNode::own_checks).chain(all().flat_map(CheckJson::all_of));
                let kept = checks.filter(|check| narrowing.keeps(check));
                ConsulReply::json(&kept.map(|check| (check.id.clone(), check)).collect::<BTreeMap<_, _>>())
            }
            Self::Service { id } => {
                ConsulReply::json(&ServiceJson::of_agent(with_id(id, &format!("unknown service ID: {id}"))?))
            }
            Self::HealthById { id, as_text } => {
                let instance = with_id(id, &format!("ServiceId {id} not found"))?;
                health_reply(Some(overall_health(instance)), *as_text, &AgentHealthJson::new(instance))
            }
            Self::HealthByName { name, as_text } => {
                let named = || all().filter(|instance| instance.shown_name().eq_ignore_ascii_case(name));
                let entries: Vec<_> = named().map(AgentHealthJson::new).collect();
                if *as_text && entries.is_empty() {
                    return Err(ConsulError::not_found(format!("ServiceName {name} Not Found: critical")));
                }
                health_reply(named().map(overall_health).max(), *as_text, &entries)
            }
        })
    }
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
