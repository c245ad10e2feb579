//! Says who owns each name that callers choose. All lookups by such a name go through this module.
//!
//! | name | owner | if several have it |
//! |---|---|---|
//! | service | the callers who may change its keys | |
//! | alias of Eureka | the owners of the service with this name | [`aliases`] says which instances may have it |
//! | id of an instance or of its check | the owners of the instance | the caller's own, and of those the oldest |
//! | id of a host's check | the owners of the host | it is separate from the checks of instances |
//! | check of a session | the host or the service that had it when the session began | no other one counts |
//!
//! Invariants:
//! - An id never changes, blocks or ends what another caller owns. A stranger's instance is found only if the caller
//!   has none, and then a change is refused.
//! - Without access control each caller owns all instances. So an id is unique on its host, as in Consul.

pub(crate) mod aliases;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_member::holds::SessionChecks;
use quorate_member::{Freshness, Needs, Weight};
use quorate_proto::Revision;
use quorate_services::{Check, DiscoveryError, Document, HostName, HostRecord, InstanceName, ListedInstance};
use quorate_state::command::Span;

use crate::catalog::ConsulId;
use crate::{Services, changing};

/// The owner of the checks of a host itself. No service has this name.
pub(crate) const HOST_OWNER: &str = "";

type Holders = Vec<Arc<ListedInstance>>;

impl Services {
    /// The instance that the caller means by an id of Consul's API, if it may read it.
    pub async fn find_consul(&self, id: &str, fresh: Freshness) -> Result<Option<Arc<ListedInstance>>, DiscoveryError> {
        let (instance, _) = self.meant(ConsulId::Instance(id), fresh).await?;
        if let Some(instance) = &instance {
            // The audit log names the instance, and the dry run lists a caller from whom it would be hidden.
            self.call.reading(Freshness::LOCAL, reading(&instance.name)).await?;
        }
        Ok(instance)
    }

    /// The instance that the caller means by an id on its own host, and the revision at which the catalog said so.
    pub(crate) async fn meant(
        &self,
        id: ConsulId<'_>,
        fresh: Freshness,
    ) -> Result<(Option<Arc<ListedInstance>>, Revision), DiscoveryError> {
        self.call.wait_until_fresh(fresh).await?;
        let host = self.host.as_ref();
        let (near, revision) = self.read_catalog(|all| (all.holders(host, id).to_vec(), all.revision)).await?;
        let mut found = self.own_among(near).await?;
        if found.is_empty() {
            let reached = self.read_catalog(|all| all.reached(host, id)).await?;
            found = self.own_among(reached.clone()).await?;
            if found.is_empty() {
                found = self.permitted(reached, reading, usize::MAX).await?;
            }
            prefer(&mut found, |holder| holder.document.host() == host);
        }
        Ok((self.single(id, found)?, revision))
    }

    /// The same on a node that the request names. It may be an instance that the caller may not even read.
    pub(crate) async fn meant_on(
        &self,
        node: &HostName,
        id: ConsulId<'_>,
        service: Option<&str>,
    ) -> Result<Option<Arc<ListedInstance>>, DiscoveryError> {
        let mut holders = self.read_catalog(|all| all.on_node(node, id)).await?;
        holders.retain(|holder| service.is_none_or(|name| name.eq_ignore_ascii_case(holder.name.service.as_str())));
        self.meant_among(holders).await
    }

    /// Of the instances with one id, the first that the caller owns, or else the oldest.
    pub async fn meant_among(&self, holders: Holders) -> Result<Option<Arc<ListedInstance>>, DiscoveryError> {
        let oldest = holders.iter().min_by_key(|holder| holder.meta.create_revision).cloned();
        Ok(self.first_own_among(holders, 1).await?.pop().or(oldest))
    }

    /// The first of the holders, unless they are on several hosts.
    pub(crate) fn single(
        &self,
        id: ConsulId<'_>,
        mut holders: Holders,
    ) -> Result<Option<Arc<ListedInstance>>, DiscoveryError> {
        // An instance without a host has no other way to be reached.
        prefer(&mut holders, |holder| holder.document.on_host.is_none());
        if holders.windows(2).all(|two| two[0].document.host() == two[1].document.host()) {
            return Ok(holders.into_iter().next());
        }
        if self.host.is_some() { Ok(None) } else { Err(DiscoveryError::Ambiguous { name: id.to_string() }) }
    }

    /// The caller's instances with an id on a host. `None`: among all instances without an agent.
    pub(crate) async fn own_holders(
        &self,
        host: Option<&HostName>,
        id: ConsulId<'_>,
    ) -> Result<Holders, DiscoveryError> {
        self.own_among(self.read_catalog(|all| all.holders(host, id).to_vec()).await?).await
    }

    pub(crate) async fn own_among(&self, all: Holders) -> Result<Holders, DiscoveryError> {
        self.first_own_among(all, usize::MAX).await
    }

    pub(crate) async fn first_own_among(&self, all: Holders, count: usize) -> Result<Holders, DiscoveryError> {
        self.permitted(all, changing, count).await
    }

    /// For an answer that is a map by id: leaves out the instances and checks whose ids mean others to the caller.
    pub(crate) async fn without_namesakes(&self, all: Holders) -> Result<Holders, DiscoveryError> {
        let own = self.own_among(all.clone()).await?;
        let names: BTreeSet<_> = own.iter().map(|it| &it.name).collect();
        let check_ids: BTreeSet<_> = own.iter().flat_map(|it| it.document.check_ids()).collect();
        let rank =
            |it: &ListedInstance| (names.contains(&it.name), self.host.is_some() && it.document.on_host.is_some());
        let mut best = BTreeMap::new();
        for instance in &all {
            let best = best.entry(instance.shown_id()).or_default();
            *best = rank(instance).max(*best);
        }
        let shown = all.iter().filter(|it| best.get(it.shown_id()) == Some(&rank(it))).map(|it| {
            if names.contains(&it.name) || !it.document.check_ids().any(|id| check_ids.contains(id)) {
                return Arc::clone(it);
            }
            let checks = it.document.checks.iter().filter(|check| !check_ids.contains(&*check.id)).cloned().collect();
            Arc::new(ListedInstance::new(it.name.clone(), Document { checks, ..it.document.clone() }, it.meta))
        });
        Ok(shown.collect())
    }

    /// Unlike a read with these needs, it neither refuses the call nor appears in the audit log.
    pub(crate) async fn has_right(&self, needs: Needs) -> Result<bool, DiscoveryError> {
        let sender = self.call.sender();
        Ok(self
            .call
            .read(Freshness::LOCAL, Needs::Login, Weight::Light, move |view| Ok(sender.has(view, &needs)?))
            .await?)
    }

    async fn permitted(
        &self,
        all: Holders,
        needs: fn(&InstanceName) -> Needs,
        count: usize,
    ) -> Result<Holders, DiscoveryError> {
        let sender = self.call.sender();
        let read = self.call.read(Freshness::LOCAL, Needs::Login, Weight::Light, move |view| {
            let mut permitted = Vec::new();
            for instance in &all {
                if permitted.len() < count && (!view.auth().enabled || sender.has(view, &needs(&instance.name))?) {
                    permitted.push(Arc::clone(instance));
                }
            }
            Ok(permitted)
        });
        Ok(read.await?)
    }
}

/// The owner of each check that a session names. Older clients name the checks of instances among those of the node.
/// `own` has the caller's instances on the host, and `visible` all that it may read there.
pub(crate) fn check_owners(
    checks: &SessionChecks,
    record: Option<&HostRecord>,
    own: &[Arc<ListedInstance>],
    visible: &[Arc<ListedInstance>],
) -> Vec<String> {
    let owner = |(id, is_of_node): (&String, bool)| {
        let has_it = |checks: &[Check]| checks.iter().any(|check| check.id == *id);
        let among = |all: &[Arc<ListedInstance>]| {
            let holders = all.iter().filter(|it| has_it(&it.document.checks));
            holders.min_by_key(|it| it.meta.create_revision).map(|it| it.name.service.to_string())
        };
        let service = match record.filter(|record| has_it(&record.checks)) {
            Some(_) if is_of_node => None,
            Some(_) => among(own),
            None => among(own).or_else(|| among(visible)),
        };
        service.unwrap_or_else(|| HOST_OWNER.to_owned())
    };
    checks.node.iter().map(|id| (id, true)).chain(checks.service.iter().map(|id| (id, false))).map(owner).collect()
}

/// Keeps only the wanted holders, if there are any.
pub(crate) fn prefer(holders: &mut Holders, is_wanted: impl Fn(&ListedInstance) -> bool) {
    if holders.iter().any(|holder| is_wanted(holder)) {
        holders.retain(|holder| is_wanted(holder));
    }
}

fn reading(name: &InstanceName) -> Needs {
    Needs::Keys(Span::Key(name.key()))
}
