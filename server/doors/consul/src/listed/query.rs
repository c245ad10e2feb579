//! The steps that all lists of instances share: read, wait, select, and write the answer.
//!
//! Invariants:
//! - A wrong parameter is refused before the query waits.
//! - A query for one service watches only that service.
//! - Hosts are read after the instances, and the answer has the earlier index. So a waiting client misses no change.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_base::runtime::tasks::Work;
use quorate_discovery::{ListedHost, ListedService, ServiceListing, WithServices as _, listing_scope};
use quorate_member::{Call, Freshness, Needs, Weight};
use quorate_proto::Revision;
use quorate_services::{ListedInstance, ServiceName};

use super::{MEMBERS_SERVICE, ShownNode, member_instances, node_of};
use crate::request::host::OwnNode;
use crate::{Answered, ConsulError, ConsulReply, ConsulRequest, Indexed};

/// A longer list is written on another thread, so that it does not delay the other connections of this one.
const INLINE_INSTANCES_MAX: usize = 128;

/// The part of the catalog that a route reads.
#[derive(Clone, Copy)]
pub(crate) enum CatalogPart<'a> {
    Service(&'a str),
    AllServices,
    /// By its name or its id.
    Node(&'a str),
    AllNodes,
}

/// The result of a read.
#[derive(Default)]
pub(crate) struct ReadCatalog {
    pub services: Vec<Arc<ListedService>>,
    pub hosts: Vec<Arc<ListedHost>>,
    pub members: Vec<ListedInstance>,
    /// `None`: the answer has none.
    pub index: Option<Revision>,
    /// The only node that is shown, and the caller's. That exists without instances, or consul-template would fail.
    pub only_node: Option<(String, OwnNode)>,
}

/// The result of a read, as an answer needs it.
pub(crate) struct ShownCatalog<'a> {
    /// By node and id, as in Consul.
    pub instances: Vec<&'a ListedInstance>,
    pub hosts: Vec<&'a ListedHost>,
    pub datacenter: &'a str,
    own: Option<ShownNode<'a>>,
}

/// The path behind the route. `what` names it in the error.
pub(crate) fn name_in_path<'a>(request: &'a ConsulRequest, what: &str) -> Answered<&'a str> {
    Some(request.rest()).filter(|name| !name.is_empty()).ok_or_else(|| ConsulError::invalid(format!("Missing {what}")))
}

impl ReadCatalog {
    pub fn of(listing: ServiceListing) -> Self {
        Self { services: listing.services, ..Self::default() }
    }

    /// A blocking read.
    pub async fn read(request: &ConsulRequest, part: CatalogPart<'_>) -> Answered<Self> {
        let only_node = match part {
            CatalogPart::Node(name) => Some((name.to_owned(), request.own_node().await?)),
            _ => None,
        };
        let service = if let CatalogPart::Service(name) = part { Some(name) } else { None };
        let read = request.blocking(listing_scope(service), |call: Call, fresh| async move {
            let listing = match service {
                Some(name) => call.services().list_service(name, fresh).await?,
                None => call.services().list_all(fresh).await?,
            };
            Ok(Indexed { index: listing.index, revision: listing.revision, value: (listing, call) })
        });
        // The call of the last read has a new deadline, and the caller's current rights.
        let (mut listing, call) = read.await?.value;
        call.services().add_host_metadata(&mut listing).await?;
        let mut catalog = Self { index: Some(listing.index), only_node, ..Self::of(listing) };
        if matches!(part, CatalogPart::Node(_) | CatalogPart::AllNodes) {
            catalog.hosts = call.services().list_hosts(None, Freshness::LOCAL).await?.hosts;
        }
        if service.is_none_or(|name| name.eq_ignore_ascii_case(MEMBERS_SERVICE)) && may_see_members(&call).await? {
            catalog.members = member_instances(call.member(), false);
        }
        Ok(catalog)
    }

    fn instances(&self) -> impl Iterator<Item = &ListedInstance> {
        self.services.iter().flat_map(|service| service.instances()).map(|instance| &**instance).chain(&self.members)
    }

    fn shown<'a>(&'a self, datacenter: &'a str) -> ShownCatalog<'a> {
        let is_shown = |node: ShownNode<'_>| self.only_node.as_ref().is_none_or(|(name, _)| node.is_called(name));
        let mut instances: Vec<_> = self.instances().filter(|it| is_shown(ShownNode::of_instance(it))).collect();
        instances.sort_by_cached_key(|&instance| (ShownNode::of_instance(instance).name, instance.shown_id()));
        let hosts = self.hosts.iter().map(|host| &**host).filter(|host| is_shown(node_of(host))).collect();
        let own = self.only_node.as_ref().map(|(_, own)| own.shown()).filter(|own| is_shown(*own));
        ShownCatalog { instances, hosts, datacenter, own }
    }

    pub fn indexed(&self, reply: ConsulReply) -> ConsulReply {
        match self.index {
            Some(index) => reply.with_index(index),
            None => reply,
        }
    }

    /// Lets `write` make the answer, and adds the index.
    pub async fn write(
        self,
        request: &ConsulRequest,
        write: impl Fn(&ShownCatalog<'_>) -> Answered + Send + Sync + 'static,
    ) -> Answered {
        let is_short = self.instances().nth(INLINE_INSTANCES_MAX).is_none() && self.hosts.len() <= INLINE_INSTANCES_MAX;
        let datacenter = request.settings().datacenter.clone();
        let write = Arc::new(move || write(&self.shown(&datacenter)).map(|reply| self.indexed(reply)));
        request.call.make_answer(|| written(request, is_short, Arc::clone(&write)), ConsulReply::body_bytes).await
    }
}

impl<'a> ShownCatalog<'a> {
    /// Each node once, by name. The record of a host counts before the copies in its instances.
    pub fn nodes(&self) -> impl Iterator<Item = ShownNode<'a>> + use<'a> {
        let hosts = self.hosts.iter().copied().map(node_of);
        let mut nodes = BTreeMap::new();
        for node in hosts.chain(self.instances.iter().copied().map(ShownNode::of_instance)).chain(self.own) {
            nodes.entry(node.name.to_ascii_lowercase()).or_insert(node);
        }
        nodes.into_values()
    }
}

async fn written(
    request: &ConsulRequest,
    is_short: bool,
    write: Arc<impl Fn() -> Answered + Send + Sync + 'static>,
) -> Answered {
    if is_short {
        return write();
    }
    match request.call.member().tasks().blocking(Work::Read, move || write()).await {
        Ok(reply) => reply,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        Err(_) => Err(ConsulError::unavailable("the member is stopping; ask another one")),
    }
}

/// Clients ask for each service of a list. So a list must not name this one to a caller who would then get 403.
async fn may_see_members(call: &Call) -> Answered<bool> {
    if !call.member().has_access_control() {
        return Ok(true);
    }
    let (sender, needs) = (call.sender(), Needs::Keys(ServiceName::new(MEMBERS_SERVICE.to_owned())?.instances()));
    Ok(call.read(Freshness::LOCAL, Needs::Login, Weight::Light, move |view| Ok(sender.has(view, &needs)?)).await?)
}
