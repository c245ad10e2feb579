//! The lists of nodes, services and checks. `query` reads them, and `quorate-consul-wire` has their JSON.

mod query;

pub(crate) use quorate_consul_wire::ListNarrowing;
pub(crate) use quorate_consul_wire::listed::{
    CheckJson, EmptyJson, FlatServiceJson, MAINTENANCE_CHECK_PREFIX, NODE_CHECK, NODE_MAINTENANCE_CHECK, NodeJson,
    ServiceJson, ShownNode, overall_health, schemas, weight_scale,
};
use quorate_discovery::ListedHost;
pub(crate) use quorate_discovery::member_instances;
use quorate_services::HostRecord;
pub(crate) use quorate_services::listed::MEMBERS_SERVICE;

pub(crate) use query::{CatalogPart, ReadCatalog, name_in_path};

pub(crate) fn node_of(host: &ListedHost) -> ShownNode<'_> {
    let address = host.address().or_else(|| Some(host.instances().next()?.document.address.as_str()));
    let record = host.record.as_ref();
    let is_down = record.is_some_and(HostRecord::has_failed);
    ShownNode { name: host.name.as_str(), address: address.unwrap_or_default(), record, is_down }
}
