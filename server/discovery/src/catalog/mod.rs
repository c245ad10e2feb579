//! The catalog: all instances, parsed and in memory. Clients of Consul's API ask for all services every few seconds.
//!
//! The first read makes the member load it, so a member without such clients has none. The follower keeps it current.
//!
//! Invariants:
//! - A read waits until the catalog has all revisions that the member had applied when the read began.
//! - An answer and its index belong to one revision. An answer without instances comes from the store, because only the
//!   store knows when the last one left.
//! - Only the expired instances of a protected service can be newer than the index. The index then rises soon.
//! - Rights are checked after the instances were taken. So a read never shows what was written after a right ended.

mod changes;
mod contents;
mod hosts;

use std::sync::Arc;

use parking_lot::RwLock;
use quorate_member::watch::Scope;
use quorate_member::{Freshness, Needs, ReadSteps, Weight};
use quorate_proto::Revision;
use quorate_services::names::{MAINTENANCE_PREFIX, ROOT, protections_key};
use quorate_services::{DiscoveryError, ListedInstance, ServiceName};

use super::owners::aliases::AliasRights;
use super::protection::Protected;
use super::resolve::{listing, may_see};
use super::{Services, prefixed};
pub use changes::{Journal, JournalEntry, JournalService, JournalView, keep_journal};
pub(super) use contents::CatalogContents;
pub use contents::ListedService;
pub(super) use contents::{ConsulId, is_reached};
pub use hosts::{HostListing, ListedHost};

#[derive(Default)]
pub struct Catalog {
    pub contents: RwLock<CatalogContents>,
    pub journal: changes::JournalKeeper,
    pub(crate) alias_rights: RwLock<Arc<AliasRights>>,
}

#[derive(Debug)]
pub struct ServiceListing {
    /// In order of their names. Each has an instance.
    pub services: Vec<Arc<ListedService>>,
    /// It rises whenever these services change, and is equal at all members.
    pub index: Revision,
    pub revision: Revision,
}

impl ServiceListing {
    pub fn instances(&self) -> impl Iterator<Item = &Arc<ListedInstance>> {
        self.services.iter().flat_map(|service| service.instances())
    }

    /// One service or all of them, with the expired instances of those that are protected.
    fn new(contents: &CatalogContents, protected: &Protected, only: Option<&ServiceName>) -> Self {
        let (mut services, index) = match only.map(|name| contents.services.get(name)) {
            None => (contents.services.values().cloned().collect(), contents.index),
            Some(None) => (Vec::new(), contents.index),
            Some(Some(service)) => (vec![Arc::clone(service)], service.index),
        };
        let wanted = protected.iter().filter(|(service, _)| only.is_none_or(|only| only == *service));
        for (_, protection) in wanted {
            for (_, expired) in protection.expired.iter().filter(|(id, _)| !protection.withheld.contains(*id)) {
                contents.add_expired(&mut services, expired);
            }
        }
        Self { services, index: index.max(contents.index_min), revision: contents.revision }
    }
}

/// The keys that the listing of a service depends on. `None`: of all services.
pub fn listing_scope(service: Option<&str>) -> Scope {
    let below = match service.map(service_name) {
        None => String::new(),
        Some(Some(service)) => format!("{service}/"),
        // No service can have this name, so the listing never changes.
        Some(None) => "?/".to_owned(),
    };
    Scope::AnyOf(vec![
        prefixed(&format!("{ROOT}/{below}")),
        prefixed(&format!("{MAINTENANCE_PREFIX}{below}")),
        Scope::Key(protections_key()),
    ])
}

fn service_name(name: &str) -> Option<ServiceName> {
    ServiceName::new(name.to_ascii_lowercase()).ok()
}

impl Services {
    /// All services that the caller may read.
    pub async fn list_all(&self, fresh: Freshness) -> Result<ServiceListing, DiscoveryError> {
        let reading = self.call.reading(fresh, listing()).await?;
        let mut listing = self.list(&reading, None).await?;
        let (sender, services) = (self.call.sender(), std::mem::take(&mut listing.services));
        let readable = reading.read(Weight::Light, move |view| {
            let mut readable = Vec::with_capacity(services.len());
            for service in &services {
                if may_see(view, &sender, service.name())? {
                    readable.push(Arc::clone(service));
                }
            }
            Ok(readable)
        });
        Ok(ServiceListing { services: readable.await?, ..listing })
    }

    /// One service, whatever the case of its name. Refused if the caller may not read it.
    pub async fn list_service(&self, name: &str, fresh: Freshness) -> Result<ServiceListing, DiscoveryError> {
        let Some(name) = service_name(name) else {
            let revision = self.call.read(fresh, Needs::Login, Weight::Light, |view| Ok(view.revision())).await?;
            return Ok(ServiceListing { services: Vec::new(), index: Revision(1), revision });
        };
        let reading = self.reading(&name, fresh).await?;
        let listing = self.list(&reading, Some(&name)).await?;
        reading.check().await?;
        Ok(listing)
    }

    async fn list(
        &self,
        reading: &ReadSteps<'_>,
        only: Option<&ServiceName>,
    ) -> Result<ServiceListing, DiscoveryError> {
        let read = self.read_catalog(|contents| {
            let protected = self.shared().protections.all();
            let is_stored = only.map_or(!contents.services.is_empty(), |name| contents.services.contains_key(name));
            (is_stored.then(|| ServiceListing::new(contents, &protected, only)), protected, contents.index_min)
        });
        let (listing, protected, index_min) = read.await?;
        if let Some(listing) = listing {
            return Ok(listing);
        }
        let name = only.cloned();
        let stored = reading.read(Weight::Heavy, move |view| CatalogContents::load(view, name.as_ref(), drop)).await?;
        // The index must not rise for the end of a protection that the answer still shows.
        let protected = if stored.index_min > index_min { self.shared().protections.all() } else { protected };
        Ok(ServiceListing::new(&stored, &protected, only))
    }

    pub(super) async fn read_catalog<T>(&self, read: impl FnOnce(&CatalogContents) -> T) -> Result<T, DiscoveryError> {
        self.shared().follower.until(self.call.member().revision(), true, self.call.deadline()).await?;
        Ok(read(&self.shared().catalog.contents.read()))
    }
}
