//! The catalog: all instances, parsed and in memory. Clients of Consul's API ask for all services every few seconds.
//!
//! The first read makes the member load it, so a member without such clients has none. One watch keeps it current. It
//! is loaded again if this watch has missed changes, after a compaction or a snapshot install.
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

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use quorate_base::runtime::latest;
use quorate_member::ReadSteps;
use quorate_member::watch::{OnContactLoss, Scope, WatchNotice, WatchOver, WatchSpec};
use quorate_member::{Freshness, Needs, Weight};
use quorate_proto::Revision;
use quorate_services::names::{MAINTENANCE_PREFIX, ROOT, protections_key, span_of_prefix};
use quorate_services::{DiscoveryError, ListedInstance, ServiceName};
use quorate_state::command::Span;
use tokio::time::{sleep, timeout_at};

use super::resolve::{EXPIRY_PATIENCE, listing, may_see};
use super::{Services, changing};
pub use changes::{Journal, JournalEntry, JournalService, JournalView, keep_journal};
use contents::CatalogContents;
pub use contents::ListedService;
pub(super) use contents::{ConsulId, is_reached};
pub use hosts::{HostListing, ListedHost};

const RETRY_PAUSE: Duration = Duration::from_secs(1);
const TAG: u64 = 1;

#[derive(Default)]
pub struct Catalog {
    contents: RwLock<CatalogContents>,
    /// The newest revision that a read waits for. `None`: there was no read yet.
    wanted: latest::Sender<Option<Revision>>,
    /// The revision of the contents. `None`: they are not loaded yet.
    reached: latest::Sender<Option<Revision>>,
    journal: changes::JournalKeeper,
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

    fn of_all(contents: &CatalogContents) -> Self {
        Self {
            services: contents.services.values().cloned().collect(),
            index: contents.index.max(contents.index_min),
            revision: contents.revision,
        }
    }

    fn of_one(contents: &CatalogContents, name: &ServiceName) -> Option<Self> {
        let service = contents.services.get(name)?;
        let index = service.index.max(contents.index_min);
        Some(Self { services: vec![Arc::clone(service)], index, revision: contents.revision })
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
    let range = |prefix: String| {
        let (start, end) = span_of_prefix(&prefix);
        Scope::Range { start, end: Some(end) }
    };
    Scope::AnyOf(vec![
        range(format!("{ROOT}/{below}")),
        range(format!("{MAINTENANCE_PREFIX}{below}")),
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
        let mut listing = self.read_catalog(ServiceListing::of_all).await?;
        if listing.services.is_empty() {
            listing = list_from_store(&reading, None).await?;
        }
        self.add_expired(&mut listing, None).await;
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
        let mut listing = match self.read_catalog(|contents| ServiceListing::of_one(contents, &name)).await? {
            Some(listing) => listing,
            None => list_from_store(&reading, Some(name.clone())).await?,
        };
        self.add_expired(&mut listing, Some(&name)).await;
        reading.check().await?;
        Ok(listing)
    }

    /// Adds the expired instances of one protected service, or of all.
    async fn add_expired(&self, listing: &mut ServiceListing, only: Option<&ServiceName>) {
        let (catalog, protections) = (&self.shared().catalog, &self.shared().protections);
        let changed = catalog.contents.read().instance_changed;
        protections.reached(changed, EXPIRY_PATIENCE).await;
        let (protected, contents) = (protections.all(), catalog.contents.read());
        let wanted = protected.iter().filter(|(service, _)| only.is_none_or(|only| only == *service));
        for expired in wanted.flat_map(|(_, protection)| protection.listed.iter()) {
            contents.add_expired(&mut listing.services, expired);
        }
    }

    /// The instance with an id of Consul's API, if the caller may read it.
    pub async fn find_consul(&self, id: &str, fresh: Freshness) -> Result<Option<Arc<ListedInstance>>, DiscoveryError> {
        let (holders, _) = self.holders(ConsulId::Instance(id), fresh).await?;
        let instance = self.visible_among(ConsulId::Instance(id), holders).await?;
        if let Some(instance) = &instance {
            // The audit log names the instance, and the dry run lists a caller from whom it would be hidden.
            self.call.reading(Freshness::LOCAL, Needs::Keys(Span::Key(instance.name.key()))).await?;
        }
        Ok(instance)
    }

    /// The instances that the caller may mean by an id, whatever it may read, and the revision of this answer.
    pub(super) async fn holders(
        &self,
        id: ConsulId<'_>,
        fresh: Freshness,
    ) -> Result<(Vec<Arc<ListedInstance>>, Revision), DiscoveryError> {
        self.call.wait_until_fresh(fresh).await?;
        self.read_catalog(|contents| (contents.reached(self.host.as_ref(), id), contents.revision)).await
    }

    /// The first holder of an id that the caller may change, or else the first that it may read. Another user may write
    /// a document with the same id into another service. That document must not take the reports of the caller.
    pub(super) async fn visible_among(
        &self,
        id: ConsulId<'_>,
        holders: Vec<Arc<ListedInstance>>,
    ) -> Result<Option<Arc<ListedInstance>>, DiscoveryError> {
        let sender = self.call.sender();
        let read = self.call.read(Freshness::LOCAL, Needs::Login, Weight::Light, move |view| {
            let (mut changeable, mut readable) = (Vec::new(), Vec::new());
            for holder in &holders {
                if sender.has(view, &changing(&holder.name))? {
                    changeable.push(Arc::clone(holder));
                } else if sender.has(view, &Needs::Keys(Span::Key(holder.name.key())))? {
                    readable.push(Arc::clone(holder));
                }
            }
            Ok(if changeable.is_empty() { readable } else { changeable })
        });
        let visible = read.await?;
        // An instance without a host has no other way to be reached.
        let without_host = visible.iter().find(|holder| holder.document.on_host.is_none());
        if without_host.is_some() || visible.windows(2).all(|two| two[0].document.host() == two[1].document.host()) {
            return Ok(without_host.or(visible.first()).cloned());
        }
        if self.host.is_some() { Ok(None) } else { Err(DiscoveryError::Ambiguous { name: id.to_string() }) }
    }

    pub(super) async fn read_catalog<T>(&self, read: impl FnOnce(&CatalogContents) -> T) -> Result<T, DiscoveryError> {
        let (catalog, revision) = (&self.shared().catalog, Some(self.call.member().revision()));
        if *catalog.reached.borrow() < revision {
            let mut reached = catalog.reached.subscribe();
            catalog.wanted.send_if_modified(|wanted| raise(wanted, revision));
            let has_it = async { reached.wait_for(|reached| *reached >= revision).await.is_ok() };
            if timeout_at(self.call.deadline(), has_it).await != Ok(true) {
                let reason = "this member is still reading the instances; try again, or at another member";
                return Err(DiscoveryError::Unavailable(reason.to_owned()));
            }
        }
        Ok(read(&catalog.contents.read()))
    }
}

async fn list_from_store(reading: &ReadSteps<'_>, only: Option<ServiceName>) -> Result<ServiceListing, DiscoveryError> {
    Ok(ServiceListing::of_all(
        &reading.read(Weight::Heavy, move |view| CatalogContents::load(view, only.as_ref())).await?,
    ))
}

/// Returns whether the revision has risen.
fn raise(revision: &mut Option<Revision>, to: Option<Revision>) -> bool {
    let rises = to > *revision;
    *revision = to.max(*revision);
    rises
}

/// Keeps the catalog current from its first read on. Never completes.
pub async fn run(discovery: Services) -> Result<(), Infallible> {
    let catalog = &discovery.shared().catalog;
    let mut wanted = catalog.wanted.subscribe();
    // The sender lives in the catalog, so the channel stays open.
    let _ = wanted.wait_for(Option::is_some).await.is_ok();
    loop {
        match discovery.call.read_unchecked(Weight::Heavy, |view| CatalogContents::load(view, None)).await {
            Ok(loaded) => {
                let over = follow(&discovery, loaded, &mut wanted).await;
                tracing::debug!(?over, "the watch of the catalog ended, and the catalog is loaded again");
                if matches!(over, WatchOver::Compacted { .. }) {
                    continue;
                }
            }
            Err(error) => tracing::warn!(%error, "the instances cannot be read for the catalog"),
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Publishes the loaded contents, and applies all later changes until the watch ends.
async fn follow(
    discovery: &Services,
    loaded: CatalogContents,
    wanted: &mut latest::Receiver<Option<Revision>>,
) -> WatchOver {
    let catalog = &discovery.shared().catalog;
    let mut revision = loaded.revision;
    // The old contents are freed outside the lock.
    let old = std::mem::replace(&mut *catalog.contents.write(), loaded);
    drop(old);
    let mut session = discovery.call.session(OnContactLoss::Wait).internal();
    session.create(TAG, WatchSpec::new(listing_scope(None), Some(revision.next())));
    loop {
        catalog.reached.send_if_modified(|reached| raise(reached, Some(revision)));
        // Most revisions change no instance. Only a mark shows that the watch has passed them.
        if *wanted.borrow_and_update() > Some(revision) {
            session.ask_marks();
        }
        let notice = tokio::select! {
            biased;
            notice = session.next() => notice,
            _ = wanted.changed() => continue,
        };
        let mut contents = catalog.contents.write();
        match notice {
            WatchNotice::Events { items, .. } => {
                for matched in &items {
                    revision = matched.item.revision;
                    for change in matched.matching() {
                        catalog.journal.note(&contents, change);
                        contents.apply(revision, change);
                    }
                }
            }
            WatchNotice::Mark { revision: marked, .. } => revision = revision.max(marked),
            WatchNotice::Ended { over, .. } => return over,
            WatchNotice::Created { .. } | WatchNotice::SessionMark { .. } => {}
        }
        contents.revision = revision;
    }
}
