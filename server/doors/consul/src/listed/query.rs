//! The steps that all lists of instances share: read, wait, select, and write the answer.
//!
//! Invariants:
//! - A wrong parameter is refused before the query waits.
//! - A query for one service watches only that service.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_base::runtime::tasks::Work;
use quorate_member::discovery::{ListedInstance, ServiceListing, listing_scope};
use serde::Serialize;

use crate::filter::{Expression, Schema};
use crate::{Answered, ConsulError, ConsulReply, ConsulRequest, Indexed};

/// A longer list is written on another thread, so that it does not delay the other connections of this one.
const INLINE_INSTANCES_MAX: usize = 128;

/// The parameters that leave out parts of an answer.
pub(crate) struct ListNarrowing {
    filter: Option<Expression>,
    /// In lower case.
    tags: BTreeSet<String>,
    /// Nodes have no metadata, so `node-meta` matches nothing.
    wants_node_meta: bool,
}

impl ListNarrowing {
    /// `schema` describes the elements that `?filter` tests.
    pub fn new(request: &ConsulRequest, schema: &'static Schema) -> Answered<Self> {
        let filter = request.param("filter").filter(|text| !text.trim().is_empty());
        Ok(Self {
            filter: filter.map(|text| Expression::parse(text, schema)).transpose().map_err(ConsulError::invalid)?,
            tags: request.params("tag").map(str::to_lowercase).collect(),
            wants_node_meta: request.params("node-meta").any(|pair| !pair.is_empty()),
        })
    }

    /// Whether [`Self::keeps`] is true for all elements.
    pub fn keeps_all(&self) -> bool {
        self.filter.is_none() && !self.wants_node_meta
    }

    pub fn keeps(&self, element: &impl Serialize) -> bool {
        let matches = |filter: &Expression| serde_json::to_value(element).is_ok_and(|element| filter.matches(&element));
        !self.wants_node_meta && self.filter.as_ref().is_none_or(matches)
    }

    /// Whether the instance has each `?tag`, in any case.
    pub fn has_tags(&self, instance: &ListedInstance) -> bool {
        let is_same = |tag: &String, wanted: &String| {
            tag.eq_ignore_ascii_case(wanted) || !tag.is_ascii() && tag.to_lowercase() == *wanted
        };
        self.tags.iter().all(|wanted| instance.document.tags.iter().any(|tag| is_same(tag, wanted)))
    }
}

/// The path behind the route. `what` names it in the error.
pub(crate) fn name_in_path<'a>(request: &'a ConsulRequest, what: &str) -> Answered<&'a str> {
    Some(request.rest()).filter(|name| !name.is_empty()).ok_or_else(|| ConsulError::invalid(format!("Missing {what}")))
}

/// The node that `agent/self` names: the address of the caller.
pub(crate) fn agent_node(request: &ConsulRequest) -> String {
    request.caller().map(|caller| caller.to_canonical().to_string()).unwrap_or_default()
}

/// A blocking read of one service, or of all.
pub(crate) async fn read_listing(request: &ConsulRequest, service: Option<&str>) -> Answered<ServiceListing> {
    let read = request.blocking(listing_scope(service), |call, fresh| async move {
        let listing = match service {
            Some(name) => call.services().list_service(name, fresh).await?,
            None => call.services().list_all(fresh).await?,
        };
        Ok(Indexed { index: listing.index, revision: listing.revision, value: listing })
    });
    Ok(read.await?.value)
}

/// Lets `write` make the answer from the instances, by node and id as in Consul, and from the name of the datacenter.
pub(crate) async fn answer_with(
    request: &ConsulRequest,
    listing: ServiceListing,
    write: impl Fn(&[&ListedInstance], &str) -> ConsulReply + Send + Sync + 'static,
) -> Answered {
    let is_short = listing.instances().nth(INLINE_INSTANCES_MAX).is_none();
    let datacenter = request.settings().datacenter.clone();
    let write = Arc::new(move || {
        let mut instances: Vec<_> = listing.instances().map(|instance| &**instance).collect();
        instances.sort_by_key(|&instance| (&instance.document.address, instance.shown_id()));
        write(&instances, &datacenter)
    });
    request.call.make_answer(|| written(request, is_short, Arc::clone(&write)), ConsulReply::body_bytes).await
}

async fn written(
    request: &ConsulRequest,
    is_short: bool,
    write: Arc<impl Fn() -> ConsulReply + Send + Sync + 'static>,
) -> Answered {
    if is_short {
        return Ok(write());
    }
    match request.call.member().tasks().blocking(Work::Read, move || write()).await {
        Ok(reply) => Ok(reply),
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        Err(_) => Err(ConsulError::failed("the member is stopping; ask another one")),
    }
}
