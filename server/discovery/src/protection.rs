//! Protection against mass loss. If most instances of a service expire or fall silent at once, the cluster has probably
//! lost contact with them, and they still run. So they stay in the list for some time.
//!
//! A service is protected if, within `WINDOW`, at least `LOST_MIN` of its instances were lost, and these are more
//! than `protect_share` of all. Instances that are back do not count, and neither do those that were deregistered. The
//! protection ends when enough instances exist again, or after `protect_for_s` with a quorum.
//!
//! Each member finds out by itself, from a watch. After a restart, a [`record`] leads to earlier expiries. A silent check
//! or host is marked in the document, and passes there during the protection. So all members and doors show it alike.
//!
//! Invariants:
//! - The document of an expired instance is read from history. If it is compacted, the instance is not listed.
//! - Live instances take no memory here: the store counts them by directory.
//! - A change makes the task read only its own service, because a fleet can lose instances of all services at once.

mod losses;
mod record;
mod silence;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_base::runtime::{due, latest};
use quorate_member::Outages;
use quorate_member::watch::{MatchedRevision, OnContactLoss, Scope, WatchNotice, WatchSession, WatchSpec};
use quorate_member::{StoreView, Weight, scan};
use quorate_proto::{Revision, v1};
use quorate_services::names::{
    PROTECTED_PREFIX, ROOT, ServiceKey, instance_of, parse_key, protected_of, service_above, span_of_prefix,
};
use quorate_services::{
    DiscoveryError, Document, InstanceName, ListedInstance, ServiceName, ServiceSettings, instance,
};
use quorate_state::outcome::ChangeKind;
use quorate_state::view::ReadError;
use tokio::time::{Instant, sleep, timeout};

use super::Services;
use super::resolve::settings;
use losses::{LastDocument, Losses, Lost, is_mass_expiry};
use silence::Silence;

/// The expired instances that are kept for one service.
const LOST_MAX: usize = 10_000;
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const TAG: u64 = 1;

#[derive(Debug, Clone)]
pub struct Protection {
    /// The expired instances by id, with their last documents.
    pub expired: Arc<BTreeMap<String, Arc<v1::Instance>>>,
    /// The ids of the instances whose silent checks and hosts pass.
    pub silent: Arc<BTreeSet<String>>,
    /// The readable ones of `expired`, as the catalog lists them.
    pub listed: Arc<[Arc<ListedInstance>]>,
    /// The revision of the first expiry.
    since: Option<Revision>,
}

impl PartialEq for Protection {
    /// Compares revisions instead of documents, because this runs for each change and each watcher.
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.expired, &other.expired)
            || self.silent == other.silent
                && self.expired.iter().map(revision_of).eq(other.expired.iter().map(revision_of))
    }
}

fn revision_of<'a>((id, found): (&'a String, &Arc<v1::Instance>)) -> (&'a str, i64) {
    (id, found.mod_revision)
}

type Protected = Arc<BTreeMap<ServiceName, Protection>>;

/// The protected services, as the protection task publishes them.
#[derive(Debug, Default)]
pub struct Protections {
    protected: latest::Sender<Protected>,
    /// The task has seen all changes up to this revision.
    seen: latest::Sender<Revision>,
}

impl Protections {
    pub fn of(&self, service: &ServiceName) -> Option<Protection> {
        self.protected.borrow().get(service).cloned()
    }

    pub fn all(&self) -> Protected {
        Arc::clone(&self.protected.borrow())
    }

    pub fn changes(&self) -> latest::Receiver<Protected> {
        self.protected.subscribe()
    }

    /// Waits until the task has started and seen all changes up to a revision, but not longer than `patience`.
    pub async fn reached(&self, revision: Revision, patience: Duration) {
        let mut seen = self.seen.subscribe();
        // After a timeout, a watcher gets the expired instances later.
        let _ = timeout(patience, seen.wait_for(|seen| *seen >= revision.max(Revision::FIRST))).await;
    }
}

impl Services {
    /// Whether a service has enough instances for a protection, and allows one.
    pub(super) async fn may_be_protected(&self, service: &ServiceName) -> Result<bool, DiscoveryError> {
        let service = service.clone();
        let (all, settings) = self.call.read_unchecked(Weight::Light, move |view| counted(view, &service)).await?;
        Ok(is_mass_expiry(usize::try_from(all).unwrap_or(usize::MAX), 0, settings.protect_share))
    }

    /// The protection of the service of an instance, once the task has seen the instance as this member's store has it.
    pub(super) async fn protection_of(&self, name: &InstanceName) -> Result<Option<Protection>, DiscoveryError> {
        let key = name.key();
        let stored = self.call.read_unchecked(Weight::Light, move |view| view.get(&key, None)).await?;
        self.until_protections_at(stored.map_or(Revision::ZERO, |kv| kv.meta.mod_revision)).await?;
        Ok(self.shared().protections.of(&name.service))
    }

    /// Waits until the task has seen a revision that has changed an instance.
    pub(super) async fn until_protections_at(&self, revision: Revision) -> Result<(), DiscoveryError> {
        let protections = &self.shared().protections;
        protections.reached(revision, self.call.deadline() - Instant::now()).await;
        if *protections.seen.borrow() < revision {
            return Err(DiscoveryError::Unavailable("this member is still reading the instances".to_owned()));
        }
        Ok(())
    }
}

/// Watches services. Never completes.
pub async fn run(discovery: Services) -> Result<(), std::convert::Infallible> {
    tokio::join!(track(&discovery), record::run(&discovery));
    Ok(())
}

async fn track(discovery: &Services) {
    let outages = Outages::of(discovery.call.member());
    let (losses, silent, changed) = Default::default();
    let mut tracker = Tracker { discovery, losses, silent, changed, outages };
    loop {
        let Some(mut session) = tracker.open().await else {
            sleep(RETRY_PAUSE).await;
            continue;
        };
        loop {
            let due = tracker.due().filter(|_| !tracker.outages.is_on());
            let notice = tokio::select! {
                biased;
                outage = tracker.outages.next_end() => {
                    tracker.losses.values_mut().for_each(|losses| losses.excuse(outage));
                    continue;
                }
                notice = session.next() => notice,
                () = due::at(due) => {
                    tracker.look(Instant::now()).await;
                    continue;
                }
            };
            match notice {
                WatchNotice::Events { items, .. } => tracker.take(items).await,
                WatchNotice::Created { .. } | WatchNotice::Mark { .. } | WatchNotice::SessionMark { .. } => {}
                WatchNotice::Ended { over, .. } => {
                    tracing::debug!(?over, "the watch of services ended and is started again");
                    break;
                }
            }
        }
        sleep(RETRY_PAUSE).await;
    }
}

struct Tracker<'a> {
    discovery: &'a Services,
    losses: BTreeMap<ServiceName, Losses>,
    /// All silent instances. A further write of their documents is no new loss.
    silent: BTreeSet<InstanceName>,
    /// The services whose keys or losses have changed since their last look.
    changed: BTreeSet<ServiceName>,
    outages: Outages,
}

impl Tracker<'_> {
    /// Reads the silent and the expired instances, and watches from there. A protection that keeps some of them goes on.
    async fn open(&mut self) -> Option<WatchSession> {
        let now = Instant::now();
        let read = self.discovery.call.read_unchecked(Weight::Heavy, move |view| {
            let mut silent = BTreeMap::new();
            scan(view, span_of_prefix(&format!("{ROOT}/")), None, |kv| {
                silent.extend(Silence::of(&kv.value).and_then(|silence| Some((instance_of(&kv.key)?, silence))));
                true
            })?;
            Ok((silent, record::load(view, now)?, view.revision()))
        });
        let (silent, recorded, revision) =
            read.await.inspect_err(|error| tracing::warn!(%error, "the instances cannot be read")).ok()?;
        for (service, mut losses) in recorded {
            // The history may be compacted by now, so the losses that this member has seen stay.
            losses.lost.extend(self.losses.remove(&service).unwrap_or_default().lost);
            self.losses.insert(service, losses);
        }
        for name in self.silent.clone().into_iter().filter(|name| !silent.contains_key(name)) {
            self.set(name, None, now);
        }
        for (name, silence) in silent {
            if silence.is_kept {
                self.set(name, Some(silence), now);
            } else {
                self.silent.insert(name);
            }
        }
        self.changed.extend(self.losses.keys().cloned());
        self.look(now).await;
        self.saw(revision);
        let mut session = self.discovery.call.session(OnContactLoss::Wait).internal();
        let (start, end) = span_of_prefix(PROTECTED_PREFIX);
        let scope = Scope::AnyOf(vec![Scope::Subtree(ROOT.into()), Scope::Range { start, end: Some(end) }]);
        session.create(TAG, WatchSpec::new(scope, Some(revision.next())));
        Some(session)
    }

    /// Notes that an instance is silent. `None`: it answers, or was deregistered.
    fn set(&mut self, name: InstanceName, silence: Option<Silence>, now: Instant) {
        let Some(silence) = silence else {
            self.silent.remove(&name);
            if let Some(losses) = self.losses.get_mut(&name.service) {
                losses.lost.remove(&name.id);
            }
            return;
        };
        if self.silent.insert(name.clone()) {
            self.lose(name, None, now + silence.period);
        }
    }

    fn lose(&mut self, name: InstanceName, revision: Option<Revision>, at: Instant) {
        let lost = &mut self.losses.entry(name.service).or_default().lost;
        if lost.len() < LOST_MAX || lost.contains_key(&name.id) {
            lost.insert(name.id, Lost { revision, at, document: None });
        }
    }

    fn saw(&self, revision: Revision) {
        self.discovery.shared().protections.seen.send_if_modified(|seen| {
            let newer = revision > *seen;
            if newer {
                *seen = revision;
            }
            newer
        });
    }

    /// The next time at which a protection or a window ends.
    fn due(&self) -> Option<Instant> {
        self.losses.values().filter_map(Losses::due).min()
    }

    async fn take(&mut self, items: Vec<MatchedRevision>) {
        let now = Instant::now();
        let mut newest = Revision::ZERO;
        for matched in items {
            newest = matched.item.revision;
            for change in matched.matching() {
                if matches!(change.kind, ChangeKind::Delete { lease_ended: true })
                    && let Some((service, since)) = protected_of(&change.key)
                    && let Some(losses) = self.losses.get_mut(&service).filter(|it| it.first_expiry() == Some(since))
                {
                    losses.until = Some(now);
                }
                let key = parse_key(&change.key);
                // A key at any depth can be a child of the directory.
                self.changed.extend(match &key {
                    Some(ServiceKey::Settings(service)) => Some(service.clone()),
                    _ => service_above(&change.key),
                });
                let Some(ServiceKey::Instance(service, id)) = key else { continue };
                let name = InstanceName { service, id: id.to_owned() };
                match &change.kind {
                    ChangeKind::Delete { lease_ended: true } => {
                        self.silent.remove(&name);
                        self.lose(name, Some(newest), now);
                    }
                    ChangeKind::Delete { .. } => self.set(name, None, now),
                    ChangeKind::Put { value, .. } => self.set(name, Silence::of(value), now),
                }
            }
        }
        self.look(now).await;
        self.saw(newest);
    }

    /// Decides again whether the services that have changed, or are due, are protected.
    async fn look(&mut self, now: Instant) {
        let mut services = std::mem::take(&mut self.changed);
        services.retain(|service| self.losses.contains_key(service));
        let due = self.losses.iter().filter(|(_, losses)| losses.due().is_some_and(|due| due <= now));
        services.extend(due.map(|(service, _)| service.clone()));
        for service in &services {
            let reader = service.clone();
            let read = self.discovery.call.read_unchecked(Weight::Light, move |view| counted(view, &reader)).await;
            let Some(losses) = self.losses.get_mut(service) else { continue };
            // The length of an outage is added only at its end.
            let waits = losses.until.is_some_and(|until| until <= now) && self.outages.is_on();
            let Some((stored, settings)) = read.ok().filter(|_| !waits) else {
                self.changed.insert(service.clone());
                continue;
            };
            if !losses.update(stored, settings, now) {
                self.losses.remove(service);
            } else if losses.until.is_some() {
                losses.since = losses.first_expiry();
                self.read_documents(service).await;
            }
        }
        self.publish(services);
    }

    /// Reads the missing documents of the expired instances.
    async fn read_documents(&mut self, service: &ServiceName) {
        let Some(losses) = self.losses.get_mut(service) else { return };
        let unread = losses.lost.iter().filter(|(_, lost)| lost.document.is_none());
        let unread: Vec<(String, Revision)> =
            unread.filter_map(|(id, lost)| Some((id.clone(), lost.revision?))).collect();
        if unread.is_empty() {
            return;
        }
        let reader = service.clone();
        let read = self.discovery.call.read_unchecked(Weight::Heavy, move |view| {
            let read = unread.iter().map(|(id, revision)| Ok((before(view, &reader, id, *revision)?, id.clone())));
            read.collect::<Result<Vec<_>, ReadError>>()
        });
        let Ok(documents) = read.await else {
            self.changed.insert(service.clone());
            return;
        };
        for (document, id) in documents {
            match document {
                Some(document) => {
                    if let Some(lost) = losses.lost.get_mut(&id) {
                        lost.document = Some(document);
                    }
                }
                // The document is compacted or was never readable, so there is nothing to list.
                None => drop(losses.lost.remove(&id)),
            }
        }
    }

    fn publish(&self, services: BTreeSet<ServiceName>) {
        let protections = &self.discovery.shared().protections;
        let mut all = protections.all();
        // The published map shares `all`, so the first difference makes a copy.
        for service in services {
            match self.losses.get(&service).and_then(Losses::protection) {
                new if new.as_ref() == all.get(&service) => {}
                Some(new) => drop(Arc::make_mut(&mut all).insert(service, new)),
                None => drop(Arc::make_mut(&mut all).remove(&service)),
            }
        }
        protections.protected.send_if_modified(|old| !Arc::ptr_eq(&std::mem::replace(old, Arc::clone(&all)), &all));
    }
}

fn counted(view: &StoreView<'_>, service: &ServiceName) -> Result<(u64, ServiceSettings), ReadError> {
    let directory = view.stat(service.directory().as_bytes())?.directory;
    Ok((directory.map_or(0, |directory| directory.children), settings(view, service)?))
}

/// An instance just before a revision. `None`: it is compacted, or cannot be read.
fn before(
    view: &StoreView<'_>,
    service: &ServiceName,
    id: &str,
    revision: Revision,
) -> Result<Option<LastDocument>, ReadError> {
    let Ok(key) = quorate_proto::Key::new(format!("{}/{id}", service.directory())) else { return Ok(None) };
    let kv = match view.get(&key, Some(Revision(revision.get() - 1))) {
        Err(ReadError::Compacted { .. }) => None,
        read => read?,
    };
    Ok(kv.and_then(|kv| {
        let wire = Arc::new(v1::Instance { expired: true, ..instance::at(&kv.key, &kv.value, kv.meta)? });
        let readable = instance_of(&kv.key).zip(Document::read(&kv.value).ok());
        let listed = readable.map(|(name, document)| Arc::new(ListedInstance::new(name, document, kv.meta, None)));
        Some(LastDocument { wire, listed })
    }))
}
