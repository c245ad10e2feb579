//! `/v1/prometheus/targets`: the instances of services, in the format of Prometheus' `http_sd_configs`.
//!
//! Invariants:
//! - The answer is complete, or is refused. Prometheus keeps its earlier targets after a refusal.
//! - A list of all services leaves out those that the caller may not read. A named service needs the right.

use std::collections::BTreeSet;

use http::request::Parts;
use http::{HeaderValue, Response, StatusCode};
use quorate_base::telemetry::requests::MethodKind;
use quorate_discovery::{Filter, Services, WithServices as _};
use quorate_member::{Call, Freshness, Method, Needs};
use quorate_proto::v1;
use quorate_services::DiscoveryError;
use serde_json::{Map, Value as Json, json};
use tonic::body::Body;
use tonic::{Code, Status};

use super::json::Style;
use super::status::failure;
use super::{Gateway, JSON, query, response, whole};
use crate::answers::errors::{Refusal, Result};
use crate::port::token::token;
use crate::requests::limits::PAGE_DEFAULT;

/// The path after `/v1/`.
pub const PATH: &str = "prometheus/targets";
/// Enough for about 150 000 instances.
const ANSWER_BYTES_MAX: usize = 64 << 20;
const LABEL_PREFIX: &str = "__meta_quorate_";

/// The instances that a request asks for.
#[derive(Default)]
struct TargetChoice {
    /// Empty: all that the caller may read.
    services: BTreeSet<String>,
    tags: Vec<String>,
    zone: String,
    only_healthy: bool,
    is_serializable: bool,
}

pub async fn serve(gateway: &Gateway, head: &Parts) -> Response<Body> {
    match answer(gateway, head).await {
        Ok(groups) => response(StatusCode::OK, JSON, whole(groups)),
        Err(status) => failure(&status, Style::Native),
    }
}

async fn answer(gateway: &Gateway, head: &Parts) -> Result<String, Status> {
    let (connection, headers) = (&gateway.connection, gateway.headers(head).await?);
    let method =
        connection.member().register(Method { kind: Some(MethodKind::Unary), ..Method::new(format!("/{PATH}")) });
    let call = connection.call(&method, token(&headers), headers.get("traceparent").map(HeaderValue::as_bytes)).await;
    let call = call.map_err(|refused| Refusal::from(refused.error))?;
    let groups = groups(&call, head).await;
    match &groups {
        Ok(_) => call.end(Code::Ok, ""),
        Err(refusal) => call.end(refusal.code, &refusal.message),
    }
    Ok(groups?)
}

/// A JSON list with one group for each instance.
async fn groups(call: &Call, head: &Parts) -> Result<String> {
    let (choice, services) = (TargetChoice::of(head)?, call.services());
    call.wait_until_fresh(Freshness::linearizable_if(!choice.is_serializable)).await?;
    let is_named = !choice.services.is_empty();
    let names = if is_named { choice.services.clone() } else { readable(&services).await? };
    let mut text = String::from("[");
    for name in names {
        match append(&services, name, &choice, &mut text).await {
            // The right has ended since the services were listed. Credentials that have ended fail below.
            Err(error) if error.is_refusal() && !is_named => call.check(Needs::Login).await?,
            // The other cluster lists this service.
            Err(error) if error.has_moved() && !is_named => {}
            appended => appended?,
        }
    }
    Ok(text + "]\n")
}

async fn readable(services: &Services) -> Result<BTreeSet<String>> {
    let (mut names, mut after) = (BTreeSet::new(), None);
    loop {
        let page = services.services(after, PAGE_DEFAULT, Freshness::LOCAL).await?;
        names.extend(page.services.into_iter().map(|service| service.name));
        after = page.more_after;
        if after.is_none() {
            return Ok(names);
        }
    }
}

/// Appends the groups of one service, page by page.
async fn append(
    services: &Services,
    name: String,
    choice: &TargetChoice,
    text: &mut String,
) -> Result<(), DiscoveryError> {
    let worst = if choice.only_healthy { v1::Health::Warning } else { v1::Health::Maintenance };
    let filter = Filter::new(name, choice.tags.clone(), choice.zone.clone(), worst.into())?;
    let (mut after, mut limit) = (String::new(), PAGE_DEFAULT);
    loop {
        let page = match services.resolve(&filter.clone().page(after.clone(), Some(limit)), Freshness::LOCAL).await {
            // A page is also limited in bytes.
            Err(DiscoveryError::TooLarge(_)) if limit > 1 => {
                limit /= 2;
                continue;
            }
            page => page?,
        };
        // Absent and unreadable instances have no port, and Consul's API allows others without one.
        for instance in page.instances.iter().filter(|instance| instance.port != 0) {
            text.extend((text.len() > 1).then_some(','));
            text.push_str(&group(instance).to_string());
        }
        if text.len() > ANSWER_BYTES_MAX {
            let reason = format!("the targets have more than {ANSWER_BYTES_MAX} bytes; name services, tags or a zone");
            return Err(DiscoveryError::TooLarge(reason));
        }
        match page.instances.last().filter(|_| page.more) {
            Some(last) => after.clone_from(&last.id),
            None => return Ok(()),
        }
    }
}

fn group(instance: &v1::Instance) -> Json {
    let v1::Instance { service, id, address, port, zone, .. } = instance;
    let mut labels = Map::new();
    let mut label = |name: &str, value: &str| {
        // If two names of metadata lead to one label, the first name wins.
        labels.entry(format!("{LABEL_PREFIX}{name}")).or_insert_with(|| value.into());
    };
    for (name, value) in [("service", service), ("id", id), ("address", address), ("zone", zone)] {
        label(name, value);
    }
    if !instance.host.is_empty() {
        label("host", &instance.host);
    }
    label("port", &port.to_string());
    label("health", &instance.health().as_str_name().to_ascii_lowercase());
    // With commas at both ends, `.*,TAG,.*` finds a tag at any position.
    label("tags", &format!(",{},", instance.tags.join(",")));
    for (name, value) in instance.metadata.iter().collect::<BTreeSet<_>>() {
        label(&format!("metadata_{}", name.replace(|letter: char| !letter.is_ascii_alphanumeric(), "_")), value);
    }
    let target = if address.contains(':') { format!("[{address}]:{port}") } else { format!("{address}:{port}") };
    json!({"targets": [target], "labels": labels})
}

impl TargetChoice {
    fn of(head: &Parts) -> Result<Self> {
        let mut choice = Self::default();
        for (name, value) in query(head) {
            let switch = || match value.to_ascii_lowercase().as_str() {
                "" | "true" | "1" => Ok(true),
                "false" | "0" => Ok(false),
                _ => Err(Refusal::invalid(format!("{name} is true or false"))),
            };
            match name.as_str() {
                "service" => choice.services.extend(value.split(',').map(|name| name.trim().to_ascii_lowercase())),
                "tag" => choice.tags.push(value),
                "zone" => choice.zone = value,
                "healthy" => choice.only_healthy = switch()?,
                "serializable" => choice.is_serializable = switch()?,
                _ => {
                    let known = "service, tag, zone, healthy and serializable";
                    return Err(Refusal::invalid(format!("the query has the unknown name {name:?}; it takes {known}")));
                }
            }
        }
        Ok(choice)
    }
}

/// The operation in the `OpenAPI` document.
pub fn operation() -> Json {
    let (text, switch) = (json!({"type": "string"}), json!({"type": "boolean"}));
    let texts = json!({"type": "array", "items": text});
    let parameters = [
        ("service", &texts, "Only these services. Without it: all that the caller may read."),
        ("tag", &texts, "Only instances with all these tags."),
        ("zone", &text, "Only instances in this zone."),
        ("healthy", &switch, "Only instances that are passing or have a warning."),
        ("serializable", &switch, "Answer from this member's store, also without a quorum."),
    ];
    let parameters = parameters
        .map(|(name, schema, about)| json!({"name": name, "in": "query", "description": about, "schema": schema}));
    let labels = json!({"type": "object", "additionalProperties": text});
    let groups =
        json!({"type": "array", "items": {"type": "object", "properties": {"targets": texts, "labels": labels}}});
    json!({
        "tags": ["Discovery"],
        "summary": "List instances as targets for the `http_sd_configs` of Prometheus",
        "parameters": parameters,
        "responses": {
            "200": {"description": "One group for each instance.", "content": {"application/json": {"schema": groups}}},
            "default": {
                "description": "A refusal.",
                "content": {"application/json": {"schema": {"$ref": "#/components/schemas/Error"}}},
            },
        },
    })
}
