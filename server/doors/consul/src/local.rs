//! The parts of this door that need no member. With them, `quorate agent` reads and answers requests as members do.

use quorate_member::discovery::{Check, Document, HostName, HostRecord, ListedInstance, OnHost};

pub use crate::agent::check_definition::{CheckDefinition, parse_status};
pub use crate::agent::definition::{ServiceDefinition, is_set};
use crate::agent::reads::AgentRead;
pub use crate::agent::{unknown_check, unknown_service};
pub use crate::connection::{ALLOWED_HEADERS, DOOR_HEADER, EXPOSED_HEADERS, MOUNT};
pub use crate::duration::GoDuration;
pub use crate::error::{Answered, ConsulError};
pub use crate::lenient::{decode, decode_value};
use crate::listed::ShownNode;
pub use crate::listed::status_word;
pub use crate::reply::ConsulReply;
pub use crate::request::QueryPairs;
pub use crate::request::host::HOST_HEADER;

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
