//! Finds the instance that a registration replaces, and the key of its document.
//!
//! Invariants:
//! - Registrations with an equal id, address and port are one instance, which moves to the host of the last one. That does
//!   not hold for a loopback address, or for an instance of an agent.
//! - An instance without a host goes to the first host that registers its id and address.
//! - An instance has the plain key of its id, unless another host has the document or the maintenance record there.
//! - If two hosts without an agent take one id, the same transaction marks both instances with `shared_id`.

use std::net::IpAddr;
use std::sync::Arc;

use quorate_services::hosts::scoped_id;
use quorate_services::maintenance::Record;
use quorate_services::{ConsulOrigin, DiscoveryError, Document, ListedInstance, OnHost};

use super::ReadInstance;
use crate::Services;
use crate::catalog::ConsulId;
use crate::claims::ClaimingTxn;
use crate::owners::prefer;
use crate::report::put_document;

/// A registration looks at this many instances of other hosts with its id. A whole fleet may have the id.
const OTHERS_MAX: usize = 16;

/// The route of a registration.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RegisteredBy {
    /// The host may be a balancer.
    Caller,
    /// The request names the host.
    Catalog,
}

pub(super) struct Placement {
    /// The keys of the new document.
    pub at: ReadInstance,
    /// The replaced instance, if it has other keys.
    pub elsewhere: Option<ReadInstance>,
    is_new: bool,
}

impl Placement {
    pub fn old(&self) -> Option<&ReadInstance> {
        self.elsewhere.as_ref().or((!self.is_new).then_some(&self.at))
    }
}

impl Services {
    /// `None`: the store has changed since the catalog was read.
    pub(super) async fn place(
        &self,
        asked: &Document,
        origin: &ConsulOrigin,
        by: RegisteredBy,
    ) -> Result<Option<Placement>, DiscoveryError> {
        let (id, plain) = (ConsulId::Instance(&origin.id), self.read_instance(origin.instance_name()?).await?);
        let mut elsewhere = None;
        let holder = self.replaced(asked, id, &plain, by).await?;
        // A caller without a host leaves the instance on its host.
        let host = asked.host().or_else(|| holder.as_ref()?.document.host());
        if let Some(holder) = &holder {
            let old = self.read_instance(holder.name.clone()).await?;
            if !old.has(id) || old.host() != holder.document.host() {
                return Ok(None);
            }
            if !origin.is_misplaced(&old.name, host) {
                return Ok(Some(Placement { at: old, elsewhere, is_new: false }));
            }
            elsewhere = Some(old);
        }
        if plain.has(id) && plain.host() == host {
            return Ok(None);
        }
        let recorded = plain.found.maintenance.as_ref().and_then(Record::host);
        let is_taken = plain.has(id)
            || plain.host().or(recorded).is_some_and(|other| Some(other) != host)
            || by == RegisteredBy::Catalog && plain.found.stored.is_some();
        let hashed = origin.instance_name_on(host)?;
        let is_hashed = is_taken || host.is_some() && self.read_catalog(|all| all.has_record(&hashed)).await?;
        let at = if is_hashed { self.read_instance(hashed).await? } else { plain };
        Ok((!at.has(id)).then_some(Placement { at, elsewhere, is_new: holder.is_none() }))
    }

    async fn replaced(
        &self,
        asked: &Document,
        id: ConsulId<'_>,
        plain: &ReadInstance,
        by: RegisteredBy,
    ) -> Result<Option<Arc<ListedInstance>>, DiscoveryError> {
        let mut own = self.own_holders(asked.host(), id).await?;
        if own.is_empty() {
            let read = self.read_catalog(|all| {
                all.holders(None, id).iter().filter(|other| is_same(asked, &other.document, by)).cloned().collect()
            });
            return Ok(self.first_own_among(read.await?, 1).await?.pop());
        }
        prefer(&mut own, |holder| holder.name.service == plain.name.service);
        prefer(&mut own, |holder| is_same(asked, &holder.document, by));
        self.single(id, own)
    }

    /// Claims an id that is new on the host of the document. `own` has the keys that the instance had before.
    pub(super) async fn claim(
        &self,
        id: ConsulId<'_>,
        document: &mut Document,
        own: &ReadInstance,
        plan: &mut ClaimingTxn,
    ) -> Result<(), DiscoveryError> {
        let Some(on_host) = &mut document.on_host else {
            plan.ids.push(id.text().to_owned());
            return Ok(());
        };
        plan.ids.push(scoped_id(Some(&on_host.name), id.text()));
        if on_host.has_agent() {
            return Ok(());
        }
        let read = self.read_catalog(|all| {
            let is_other = |it: &&Arc<ListedInstance>| it.name != own.name && it.document.host() != Some(&on_host.name);
            let with = |is_marked: bool| {
                let wanted = all.holders(None, id).iter().filter(move |it| it.document.has_shared_id() == is_marked);
                wanted.filter(is_other)
            };
            with(false).chain(with(true)).cloned().collect()
        });
        // A caller cannot remove an instance that it may not change. So it must not hide that from its balancers.
        let others = self.first_own_among(read.await?, OTHERS_MAX).await?;
        if others.is_empty() {
            // The first two hosts must see each other. Later ones need not contend for this key.
            plan.ids.push(id.text().to_owned());
        }
        on_host.shared_id |= !others.is_empty();
        for other in others {
            if other.document.on_host.is_some() && !other.document.has_shared_id() && !plan.puts(&other.name.key()) {
                let other = self.read_instance(other.name.clone()).await?;
                let Some(mut marked) = other.found.document().cloned() else { continue };
                let Some(on_host) = marked.on_host.as_mut().filter(|on_host| !on_host.shared_id) else { continue };
                on_host.shared_id = true;
                other.compare_in(&mut plan.txn);
                plan.txn.then.push(put_document(&other.name, &marked)?);
            }
        }
        Ok(())
    }
}

/// Whether a registration means an instance with its id that is not on its host.
fn is_same(asked: &Document, other: &Document, by: RegisteredBy) -> bool {
    if asked.address != other.address {
        return false;
    }
    let Some(theirs) = &other.on_host else { return true };
    // The machine was known only by its address, and has a name now.
    let is_named_now = asked.on_host.as_ref().and_then(OnHost::address) == Some(theirs.name.as_str());
    let is_loopback = asked.address.eq_ignore_ascii_case("localhost")
        || asked.address.parse::<IpAddr>().is_ok_and(|address| address.to_canonical().is_loopback());
    // Two nodes of the catalog may serve one virtual address.
    (by == RegisteredBy::Caller || theirs.record.is_none())
        && (is_named_now || asked.port == other.port && !is_loopback)
}
