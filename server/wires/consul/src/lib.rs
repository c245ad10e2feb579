//! The requests and answers of Consul's HTTP API. With them, `quorate agent` reads and answers requests as members do.
//!
//! This crate may use `quorate-services` and the crates below.
#![deny(clippy::disallowed_macros)]

mod check_definition;
mod definition;
mod duration;
mod error;
pub mod filter;
mod lenient;
pub mod listed;
mod query;
mod reads;
mod reply;
pub mod routes;

use quorate_services::{Check, Document, HostName, HostRecord, ListedInstance, OnHost};

pub use check_definition::{CheckDefinition, parse_status};
pub use definition::{ServiceDefinition, is_set, refuse_tenant, without_brackets};
pub use duration::GoDuration;
pub use error::{Answered, ConsulError, unknown_check, unknown_service};
pub use lenient::{decode, decode_value};
use listed::ShownNode;
pub use listed::status_word;
pub use query::{ListNarrowing, PARAMETERS_MAX, QueryPairs};
pub use reads::AgentRead;
pub use reply::ConsulReply;

/// The client port serves Consul's door below this path, for agents.
pub const MOUNT: &str = "/consul";
/// Answers below [`MOUNT`] have it, so that an agent can tell them from the 404 of another server. The value is `served`,
/// or `unavailable` if the agent may send the request to another member.
pub const DOOR_HEADER: &str = "quorate-door";
pub const ALLOWED_HEADERS: &str = "accept, authorization, content-type, traceparent, x-consul-token";
pub const EXPOSED_HEADERS: &str = "x-consul-index, x-consul-knownleader, x-consul-lastcontact";
pub const HOST_HEADER: &str = "quorate-host";

#[derive(Debug, Clone)]
pub struct LocalRoute {
    /// The path after `/v1/`, such as `agent/check/pass/`.
    pub path: &'static str,
    /// The decoded path behind the route.
    pub rest: String,
    /// Whether the request may be repeated although its outcome is unknown.
    pub is_repeatable: bool,
}

pub fn route_of(verb: &http::Method, encoded_path: &str) -> Answered<LocalRoute> {
    let (route, rest) = crate::routes::of_request(verb, encoded_path)?;
    Ok(LocalRoute { path: route.path, rest, is_repeatable: route.is_repeatable() })
}

/// Answers a read of the instances and checks of one node. `None`: this is another route.
pub fn answer_locally(
    route: &LocalRoute,
    query: &QueryPairs,
    node: &str,
    documents: Vec<Document>,
    node_checks: &[Check],
) -> Option<Answered> {
    let read = AgentRead::of(route.path, &route.rest, query).transpose()?;
    Some(read.and_then(|read| {
        let record = HostRecord { checks: node_checks.to_vec(), ..HostRecord::default() };
        let host = OnHost::new(HostName::new(node)?, Some(record));
        let on_host = documents.into_iter().map(|document| Document { on_host: Some(host.clone()), ..document });
        let instances: Vec<_> = on_host.filter_map(ListedInstance::unstored).collect();
        let node = ShownNode { record: host.record.as_ref(), ..ShownNode::bare(node, "") };
        read.answer(&instances.iter().collect::<Vec<_>>(), Some(node))
    }))
}
