//! The journal: the listed instances, and which of them changed or left in the last three minutes. Clients of Eureka's
//! API ask for these changes without naming a position.
//!
//! Each journal follows from the one before it and from a listing. So a protection that begins or ends, and a catalog
//! that is loaded again, are changes like all others.
//!
//! Invariants:
//! - No added or changed instance is missed. In the first journal of a member, all instances count as changed.
//! - A removal is missed before the first journal, and beyond [`REMOVED_MAX`]. A client then counts too many instances.
//! - Time without a leader does not count, because clients get no changes then.
//! - An instance has only the aliases that it may have. A change of rights that adds or removes one changes the instance.
//! - Rights are checked after the journal was taken.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use quorate_base::runtime::latest;
use quorate_member::{Freshness, Member, Weight};
use quorate_proto::Revision;
use quorate_services::{DiscoveryError, InstanceName, ListedInstance, ServiceName};
use tokio::time::sleep;

use super::{Catalog, CatalogContents, ListedService, ServiceListing};
use crate::follower::ParsedChange;
use crate::owners::aliases::AliasRights;
use crate::protection::Protection;
use crate::resolve::{listing, may_see};
use crate::{Discovery, Services};

/// Changes leave the journal in steps of this length, so that encoded answers stay valid in between.
const TICK: Duration = Duration::from_secs(5);
/// At least 180 s, as at Eureka's server. Its clients ask every 30 s.
const RECENT_TICKS: u64 = 37;
const REMOVED_MAX: usize = 10_000;

#[derive(Default)]
pub struct JournalKeeper {
    is_on: latest::Sender<bool>,
    newest: RwLock<(Option<JournalSource>, Arc<Journal>)>,
    /// Held while the next journal is made. It has the current tick.
    turn: tokio::sync::Mutex<u64>,
    /// The instances that were replaced or deleted since the newest journal. No listing has one that came and left.
    removed: Mutex<Vec<Arc<ListedInstance>>>,
}

/// A listing changes only if one of these does.
struct JournalSource {
    index: Revision,
    protected: Arc<BTreeMap<ServiceName, Protection>>,
}

#[derive(Debug, Default)]
pub struct Journal {
    /// It rises with each change. Serials have a meaning only in this process.
    pub serial: u64,
    /// In order of their names.
    pub services: Vec<Arc<JournalService>>,
    aliases: Arc<AliasRights>,
}

#[derive(Debug)]
pub struct JournalService {
    name: ServiceName,
    serial: u64,
    source: Option<Arc<ListedService>>,
    /// The tick at which its oldest change is no longer recent.
    due: Option<u64>,
    /// In order of their keys.
    pub listed: Vec<JournalEntry>,
    /// The last documents of the instances that left recently.
    pub removed: Vec<JournalEntry>,
}

#[derive(Debug, Clone)]
pub struct JournalEntry {
    pub instance: Arc<ListedInstance>,
    /// Each change and each removal has its own.
    pub serial: u64,
    recent_until: Option<u64>,
}

/// A journal, and the part of it that a caller may read.
#[derive(Debug, Clone)]
pub struct JournalView {
    pub journal: Arc<Journal>,
    /// One flag for each service. `None`: access control is disabled.
    pub readable: Option<Vec<bool>>,
}

/// Makes the next journal.
struct JournalWriter {
    tick: u64,
    serial: u64,
    /// The number of further removals that fit.
    room: usize,
    aliases: Arc<AliasRights>,
    /// The journal before it had the same rights.
    has_same_rights: bool,
}

impl JournalEntry {
    pub fn is_recent(&self) -> bool {
        self.recent_until.is_some()
    }
}

impl JournalView {
    pub fn services(&self) -> impl Iterator<Item = &JournalService> {
        let is_readable = |at: usize| self.readable.as_ref().is_none_or(|flags| flags.get(at) == Some(&true));
        self.journal.services.iter().enumerate().filter(move |(at, _)| is_readable(*at)).map(|(_, service)| &**service)
    }
}

impl JournalService {
    /// The listed instance with this id of the native API.
    pub fn entry(&self, id: &str) -> Option<&JournalEntry> {
        self.listed.get(self.listed.binary_search_by(|entry| entry.instance.name.id.as_str().cmp(id)).ok()?)
    }
}

impl Journal {
    fn service(&self, name: &ServiceName) -> Option<&Arc<JournalService>> {
        self.services.get(self.services.binary_search_by(|service| service.name.cmp(name)).ok()?)
    }

    fn next(
        &self,
        listing: &[Arc<ListedService>],
        removed: &[Arc<ListedInstance>],
        tick: u64,
        aliases: Arc<AliasRights>,
    ) -> Self {
        let mut all: BTreeMap<_, _> = listing.iter().map(|new| (new.name(), (Some(new), Vec::new()))).collect();
        for service in &self.services {
            all.entry(&service.name).or_default();
        }
        for instance in removed {
            all.entry(&instance.name.service).or_default().1.push(instance);
        }
        let room = REMOVED_MAX.saturating_sub(self.services.iter().map(|service| service.removed.len()).sum());
        let (has_same_rights, mut services) = (self.aliases == aliases, Vec::new());
        let mut writer = JournalWriter { tick, serial: self.serial, room, aliases, has_same_rights };
        for (name, (source, removed)) in all {
            let old = self.service(name);
            let unchanged = old.filter(|old| {
                let has_same_source = old.source.as_ref().map(Arc::as_ptr) == source.map(Arc::as_ptr);
                has_same_rights && has_same_source && removed.is_empty() && old.due.is_none_or(|due| tick < due)
            });
            services.push(match unchanged {
                Some(old) => Arc::clone(old),
                None => Arc::new(writer.service(name, old.map(Arc::as_ref), source, removed)),
            });
        }
        services.retain(|service| !service.listed.is_empty() || !service.removed.is_empty());
        Self { serial: writer.serial, services, aliases: writer.aliases }
    }
}

impl JournalWriter {
    fn changed(&mut self, instance: &Arc<ListedInstance>) -> JournalEntry {
        self.serial += 1;
        JournalEntry {
            instance: self.aliases.shown(instance),
            serial: self.serial,
            recent_until: Some(self.tick + RECENT_TICKS),
        }
    }

    fn service(
        &mut self,
        name: &ServiceName,
        old: Option<&JournalService>,
        source: Option<&Arc<ListedService>>,
        left: Vec<&Arc<ListedInstance>>,
    ) -> JournalService {
        let (tick, mut listed) = (self.tick, Vec::new());
        let still_recent = |entry: &JournalEntry| entry.recent_until.filter(|until| tick < *until);
        for instance in source.into_iter().flat_map(|source| source.instances()).filter(|it| has_port(it)) {
            let known = old.and_then(|old| old.entry(&instance.name.id));
            let is_same = self.has_same_rights && known.is_some_and(|known| Arc::ptr_eq(&known.instance, instance));
            let shown = if is_same { Arc::clone(instance) } else { self.aliases.shown(instance) };
            listed.push(match known {
                Some(known) if is_same || known.instance == shown => {
                    JournalEntry { instance: shown, serial: known.serial, recent_until: still_recent(known) }
                }
                _ => self.changed(instance),
            });
        }
        let is_gone =
            |instance: &ListedInstance| source.and_then(|it| it.get(&instance.name.id)).is_none_or(|it| !has_port(it));
        let earlier = old.into_iter().flat_map(|old| &old.removed);
        let earlier = earlier.filter(|entry| still_recent(entry).is_some() && is_gone(&entry.instance));
        let mut removed: BTreeMap<_, _> = earlier.map(|entry| (&entry.instance.name.id, entry.clone())).collect();
        for instance in old
            .into_iter()
            .flat_map(|old| &old.listed)
            .map(|entry| &entry.instance)
            .chain(left)
            .filter(|it| has_port(it))
        {
            if self.room > 0 && is_gone(instance) && removed.insert(&instance.name.id, self.changed(instance)).is_none()
            {
                self.room -= 1;
            }
        }
        let removed: Vec<_> = removed.into_values().collect();
        let due = listed.iter().chain(&removed).filter_map(|entry| entry.recent_until).min();
        self.serial += 1;
        JournalService { name: name.clone(), serial: self.serial, source: source.cloned(), due, listed, removed }
    }
}

impl JournalKeeper {
    /// Call it before the contents apply the change.
    pub fn note(&self, contents: &CatalogContents, change: &ParsedChange) {
        // A put removes an instance too, if its document cannot be read.
        if *self.is_on.borrow() {
            let mut removed = self.removed.lock();
            if removed.len() < REMOVED_MAX {
                removed.extend(change.name.as_ref().and_then(|name| instance_in(contents, name)));
            }
        }
    }
}

/// Clients of Eureka's API would call the port 0.
fn has_port(instance: &ListedInstance) -> bool {
    instance.document.port > 0
}

fn instance_in(contents: &CatalogContents, name: &InstanceName) -> Option<Arc<ListedInstance>> {
    contents.services.get(&name.service)?.get(&name.id).cloned()
}

impl Catalog {
    /// An instance as the catalog has it now, which may be stale.
    pub(crate) fn last_known(&self, name: &InstanceName) -> Option<Arc<ListedInstance>> {
        instance_in(&self.contents.read(), name)
    }
}

/// Loads the catalog, and keeps a journal from now on. So clients that come from another member miss no change.
pub fn keep_journal(member: &Member) {
    Discovery::of(member).catalog.journal.is_on.send_if_modified(|is_on| !std::mem::replace(is_on, true));
}

impl Services {
    /// The journal of all services, as far as this member has applied the log.
    pub async fn journal(&self) -> Result<JournalView, DiscoveryError> {
        let reading = self.call.reading(Freshness::LOCAL, listing()).await?;
        let (journal, sender) = (self.current_journal().await?, self.call.sender());
        let read = reading.read(Weight::Light, move |view| {
            let flags = journal.services.iter().map(|service| may_see(view, &sender, &service.name));
            let readable = view.auth().enabled.then(|| flags.collect::<Result<Vec<_>, _>>()).transpose()?;
            Ok(JournalView { journal: Arc::clone(&journal), readable })
        });
        Ok(read.await?)
    }

    /// The same for one service. Refused if the caller may not read it.
    pub async fn journal_of(&self, name: &ServiceName) -> Result<JournalView, DiscoveryError> {
        let reading = self.reading(name, Freshness::LOCAL).await?;
        let service = self.current_journal().await?.service(name).cloned();
        reading.check().await?;
        let journal =
            service.map(|service| Journal { serial: service.serial, services: vec![service], ..Journal::default() });
        Ok(JournalView { journal: Arc::new(journal.unwrap_or_default()), readable: Some(vec![true]) })
    }

    async fn current_journal(&self) -> Result<Arc<Journal>, DiscoveryError> {
        let keeper = &self.shared().catalog.journal;
        let (index, aliases) = (self.read_catalog(index_of).await?, self.alias_rights().await?);
        let current = || {
            let (protected, newest) = (self.shared().protections.all(), keeper.newest.read());
            let source = newest.0.as_ref().filter(|_| newest.1.aliases == aliases)?;
            (source.index >= index && Arc::ptr_eq(&source.protected, &protected)).then(|| Arc::clone(&newest.1))
        };
        if let Some(journal) = current() {
            return Ok(journal);
        }
        let tick = keeper.turn.lock().await;
        match current() {
            Some(journal) => Ok(journal),
            None => Box::pin(self.advance_journal(*tick)).await,
        }
    }

    /// The caller has the turn.
    async fn advance_journal(&self, tick: u64) -> Result<Arc<Journal>, DiscoveryError> {
        let keeper = &self.shared().catalog.journal;
        let read = self.read_catalog(|contents| {
            let protected = self.shared().protections.all();
            (ServiceListing::new(contents, &protected, None), JournalSource { index: index_of(contents), protected })
        });
        let (listing, source) = read.await?;
        // After the listing, so that the rights know each account that has written a part of it.
        let aliases = self.alias_rights().await?;
        let removed = std::mem::take(&mut *keeper.removed.lock());
        let old = Arc::clone(&keeper.newest.read().1);
        let new = Arc::new(old.next(&listing.services, &removed, tick, aliases));
        *keeper.newest.write() = (Some(source), Arc::clone(&new));
        Ok(new)
    }

    /// Lets the changes age, once a door wants the journal. Never completes.
    pub(crate) async fn age_journal(self) -> Result<(), Infallible> {
        let keeper = &self.shared().catalog.journal;
        // The sender lives in the catalog, so the channel stays open.
        let _ = keeper.is_on.subscribe().wait_for(|is_on| *is_on).await.is_ok();
        loop {
            let mut tick = keeper.turn.lock().await;
            *tick += u64::from(self.call.member().has_leader());
            if let Err(error) = self.within(TICK).advance_journal(*tick).await {
                tracing::debug!(%error, "the journal of instances was not updated");
            }
            drop(tick);
            sleep(TICK).await;
        }
    }
}

fn index_of(contents: &CatalogContents) -> Revision {
    contents.index.max(contents.index_min)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_services::Document;
    use quorate_services::instance::new_meta;

    /// Equal ids give equal instances at new addresses in memory, as after a load of the catalog.
    fn listing_of(ids: std::ops::Range<usize>) -> Vec<Arc<ListedService>> {
        let (contents, mut services) = (CatalogContents::default(), Vec::new());
        for id in ids {
            let (name, meta) = (InstanceName::new("web", id.to_string()).unwrap(), new_meta(None, Revision(2), None));
            let instance = ListedInstance::new(name, Document::new("h".to_owned(), 80), meta);
            contents.add_expired(&mut services, &Arc::new(instance));
        }
        services
    }

    #[test]
    fn changes_age_and_removals_are_bounded() {
        let mut journal = Journal::default();
        for (ids, tick, recent, removed) in [
            (0..3, 0, 3, 0),
            (1..4, 1, 3, 1),
            (1..4, RECENT_TICKS, 1, 1),
            (1..4, RECENT_TICKS + 1, 0, 0),
            (2..4, 50, 0, 1),
            (1..4, 50, 1, 0),
            (1..REMOVED_MAX + 4, 100, REMOVED_MAX, 0),
            (0..0, 100, 0, REMOVED_MAX),
        ] {
            journal = journal.next(&listing_of(ids), &[], tick, Arc::default());
            let service = &journal.services[0];
            let changed = service.listed.iter().filter(|entry| entry.is_recent()).count();
            assert_eq!((changed, service.removed.len()), (recent, removed), "at tick {tick}");
        }
        assert_eq!(journal.next(&[], &[], 101, Arc::default()).serial, journal.serial);
        let last = journal.next(&[], &[], 100 + RECENT_TICKS, Arc::default());
        assert!(last.services.is_empty() && last.serial > journal.serial);
    }
}
