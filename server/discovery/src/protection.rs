//! Protection against mass loss. If most instances of a service expire or fall silent at once, the cluster has probably
//! lost contact with them, and they still run. So they stay in the list for some time.
//!
//! A service is protected if, within `WINDOW`, it has lost at least `LOST_MIN` instances that were alive together, and
//! these are more than `protect_share` of all. Instances that are back, deregistered or long replaced do not count. The
//! protection ends when enough instances exist again, or after `protect_for_s` with a quorum.
//!
//! The protection withholds a lost instance that is seen dead, or that the others can do without. [`ports`] has the evidence.
//!
//! Each member finds out by itself, from its follower. A [`record`] gives members that start later the same losses and the
//! same end. A silent check or host is marked in the document, and passes there during the protection.
//!
//! Invariants:
//! - The document of an expired instance is read from history. If it is compacted, the instance is not listed.
//! - A change makes the task read only its own service, because a fleet can lose instances of all services at once.

mod life;
mod losses;
pub(super) mod ports;
pub(super) mod record;
mod roster;
mod silence;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::runtime::{due, latest};
use quorate_member::{Outages, StoreView, Weight};
use quorate_proto::Revision;
use quorate_services::hosts::HostKey;
use quorate_services::names::{ServiceKey, parse_key, protected_of, service_above};
use quorate_services::{
    DiscoveryError, HostName, HostRecord, InstanceName, ListedInstance, ServiceName, ServiceSettings,
};
use quorate_state::flaw::Flaw;
use quorate_state::view::ReadError;
use tokio::time::Instant;

use super::Services;
use super::follower::ParsedChange;
use super::resolve::settings;
use losses::{Losses, Lost, is_mass_expiry};
use ports::{Probed, Targets};
pub use record::StoredLosses;
use roster::{LeaseTimes, Roster, lease_of, ttl_of};
use silence::Silence;

/// How long a read of the store waits for the follower. A member that is still loading then answers without it.
const FOLLOWER_PATIENCE: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug, Clone)]
pub struct Protection {
    /// The expired instances by id, with their last documents. Those that are seen dead are missing.
    pub expired: Arc<BTreeMap<String, Arc<ListedInstance>>>,
    /// The ids of the instances whose silent checks and hosts pass.
    pub silent: Arc<BTreeSet<String>>,
    /// The ids of the lost instances that get no calls. Those that `expired` has are spare.
    pub withheld: Arc<BTreeSet<String>>,
    targets: Arc<Targets>,
    /// The revision of the first loss.
    since: Revision,
    registered_by: Option<i64>,
}

impl PartialEq for Protection {
    /// Compares no documents, because this runs for each change and each watcher.
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.expired, &other.expired)
            || (self.since, &self.silent, &self.withheld) == (other.since, &other.silent, &other.withheld)
                && self.expired.values().map(Arc::as_ptr).eq(other.expired.values().map(Arc::as_ptr))
    }
}

pub type Protected = Arc<BTreeMap<ServiceName, Protection>>;

/// The protected services, as the follower publishes them.
#[derive(Debug, Default)]
pub struct Protections {
    current: latest::Sender<Protected>,
    /// The protections that have ended here, until their records are deleted.
    ended: Mutex<BTreeMap<ServiceName, Revision>>,
    probed: latest::Sender<BTreeMap<ServiceName, Probed>>,
}

pub struct Tracker<'a> {
    discovery: &'a Services,
    losses: BTreeMap<ServiceName, Losses>,
    roster: Roster,
    /// The services whose keys or losses have changed since their last look.
    changed: BTreeSet<ServiceName>,
    /// The result of the last look.
    protected: Protected,
    /// After a failed read, the next look comes at this time.
    retry: Option<Instant>,
    outages: Outages,
    probed: latest::Receiver<BTreeMap<ServiceName, Probed>>,
}

impl Protections {
    pub fn of(&self, service: &ServiceName) -> Option<Protection> {
        self.current.borrow().get(service).cloned()
    }

    pub fn all(&self) -> Protected {
        Arc::clone(&self.current.borrow())
    }

    pub fn changes(&self) -> latest::Receiver<Protected> {
        self.current.subscribe()
    }

    pub fn has_expired_on(&self, host: &HostName) -> bool {
        self.all().values().flat_map(|it| it.expired.values()).any(|last| last.document.host() == Some(host))
    }

    /// Whether the silent checks and the failed host of an instance pass.
    pub fn keeps(&self, name: &InstanceName) -> bool {
        self.current.borrow().get(&name.service).is_some_and(|protection| protection.silent.contains(&name.id))
    }

    /// Whether the instance counts as lost for a protection, but gets no calls.
    pub fn withholds(&self, name: &InstanceName) -> bool {
        self.current.borrow().get(&name.service).is_some_and(|protection| protection.withheld.contains(&name.id))
    }
}

impl Services {
    /// Whether a service has enough instances for a protection, and allows one.
    pub(super) async fn may_be_protected(&self, service: &ServiceName) -> Result<bool, DiscoveryError> {
        let (all, _, settings) = self.counted(service.clone()).await?;
        Ok(is_mass_expiry(usize::try_from(all).unwrap_or(usize::MAX), 0, settings.protect_share))
    }

    /// The protections for a write. They account for all that this member has applied.
    pub(super) async fn current_protections(&self) -> Result<&Protections, DiscoveryError> {
        self.shared().follower.until(self.call.member().revision(), false, self.call.deadline()).await?;
        Ok(&self.shared().protections)
    }

    /// The protection of a service for a read, with all expiries up to a revision.
    pub(super) async fn protection(&self, service: &ServiceName, upto: Revision) -> Option<Protection> {
        // After a timeout, a watcher gets the expired instances later.
        drop(self.shared().follower.until(upto, false, Instant::now() + FOLLOWER_PATIENCE).await);
        self.shared().protections.of(service)
    }

    /// The times for each change. This member's clock dates an expiry for which the store has no time.
    async fn lease_times(&self, changes: &[ParsedChange]) -> Vec<LeaseTimes> {
        let unknown = LeaseTimes { ttl_ms: None, expired_ms: self.call.member().tasks().wall_ms() };
        let expiry_of = |change: &ParsedChange| (change.is_expiry && change.name.is_some()).then_some(change.revision);
        let asked: Vec<_> = changes.iter().map(|change| (lease_of(change), expiry_of(change))).collect();
        if asked.iter().all(|it| *it == (None, None)) {
            return vec![unknown; changes.len()];
        }
        let weight = if asked.len() == 1 { Weight::Light } else { Weight::Heavy };
        let read = self.call.read_unchecked(weight, move |view| {
            // One revision can end thousands of leases, so its time is read once.
            let mut stamps = BTreeMap::new();
            for revision in asked.iter().filter_map(|(_, expiry)| *expiry).collect::<BTreeSet<_>>() {
                stamps.extend(view.authorship(revision)?.map(|it| (revision, it.stamp_ms)));
            }
            let mut times = Vec::with_capacity(asked.len());
            for (lease, expiry) in &asked {
                let expired_ms = expiry.and_then(|it| stamps.get(&it).copied()).unwrap_or(unknown.expired_ms);
                times.push(LeaseTimes { ttl_ms: ttl_of(view, *lease)?, expired_ms });
            }
            Ok(times)
        });
        read.await.unwrap_or_else(|_| vec![unknown; changes.len()])
    }

    /// The number of instances, the revision at which it last changed, and the settings.
    async fn counted(&self, service: ServiceName) -> Result<(u64, Revision, ServiceSettings), DiscoveryError> {
        let read = self.call.read_unchecked(Weight::Light, move |view| {
            let directory = view.stat(service.directory().as_bytes())?.directory;
            let (all, changed) = directory.map_or((0, Revision::ZERO), |it| (it.children, it.children_revision));
            Ok((all, changed, settings(view, &service)?))
        });
        Ok(read.await?)
    }
}

impl<'a> Tracker<'a> {
    pub fn new(discovery: &'a Services) -> Self {
        let (losses, roster, changed, protected) = Default::default();
        Self {
            discovery,
            losses,
            roster,
            changed,
            protected,
            retry: None,
            outages: Outages::of(discovery.call.member()),
            probed: discovery.shared().protections.probed.subscribe(),
        }
    }

    /// Goes on from the store, after a start or after missed changes.
    pub fn resume(&mut self, StoredLosses { mut losses, roster, .. }: StoredLosses) {
        for (service, mut seen) in std::mem::take(&mut self.losses) {
            // The history may be compacted by now, so the expiries that this member has seen stay.
            if let Some(stored) = losses.get_mut(&service) {
                seen.lost.retain(|_, lost| lost.is_expiry && stored.since.is_some_and(|since| since <= lost.revision));
                seen.lost.retain(|_, lost| stored.admits(lost.life));
                seen.lost.append(&mut stored.lost);
                stored.lost = seen.lost;
            }
        }
        self.changed.extend(losses.keys().chain(self.protected.keys()).cloned());
        (self.losses, self.roster) = (losses, roster);
    }

    pub async fn apply(&mut self, changes: &[ParsedChange], now: Instant) {
        let times = self.discovery.lease_times(changes).await;
        for (change, times) in changes.iter().zip(times) {
            self.apply_one(change, times, now);
        }
    }

    fn apply_one(&mut self, change: &ParsedChange, times: LeaseTimes, now: Instant) {
        if let Some((service, since)) = protected_of(&change.key).filter(|_| change.value.is_none())
            && !Flaw::ProlongsProtection.is_planted()
            && self.losses.get(&service).is_some_and(|losses| losses.first_loss() == Some(since))
        {
            self.losses.remove(&service);
            self.changed.insert(service);
        }
        let not_silent = change.name.as_ref().filter(|_| Silence::after(change).is_none());
        let earlier = not_silent.and_then(|name| self.losses.get_mut(&name.service)?.lost.remove(&name.id));
        if let Some(lost) = self.roster.apply(change, times, earlier.map(|lost| lost.life.registered), now)
            && let Some(name) = &change.name
        {
            self.losses.entry(name.service.clone()).or_default().add(&name.id, lost);
        }
        if let Some(HostKey::Record(host)) = HostKey::parse(&change.key) {
            for last in self.losses.values_mut().flat_map(|it| it.lost.values_mut()).filter_map(|it| it.last.as_mut()) {
                if last.document.host() == Some(&host)
                    && follow_host(last, change.host.as_ref().map(|(_, record)| record))
                {
                    self.changed.insert(last.name.service.clone());
                }
            }
        }
        // A key at any depth can be a child of the directory.
        let service = match parse_key(&change.key) {
            Some(ServiceKey::Settings(service)) => Some(service),
            _ => service_above(&change.key),
        };
        self.changed.extend(service.filter(|service| self.losses.contains_key(service)));
    }

    pub fn has_loss_after(&self, revision: Revision) -> bool {
        self.losses.values().flat_map(|losses| losses.lost.values()).any(|lost| lost.revision > revision)
    }

    /// Completes when a protection, a window or an outage ends, or a probe has news. Safe to cancel.
    pub async fn until_due(&mut self) {
        let due = self.losses.values().filter_map(Losses::due).min().filter(|_| !self.outages.is_on());
        tokio::select! {
            biased;
            outage = self.outages.next_end() => self.losses.values_mut().for_each(|losses| losses.excuse(outage)),
            () = due::at(self.retry.or(due)) => {}
            // The sender lives in the discovery.
            _ = self.probed.changed() => self.changed.extend(self.protected.keys().cloned()),
        }
    }

    /// Decides again whether the services that have changed up to `revision`, or are due, are protected.
    pub async fn look(&mut self, revision: Revision) {
        let (now, mut services) = (Instant::now(), std::mem::take(&mut self.changed));
        let due = self.losses.iter().filter(|(_, losses)| losses.due().is_some_and(|due| due <= now));
        services.extend(due.map(|(service, _)| service.clone()));
        self.retry = None;
        for service in services {
            if self.decide(&service, revision, now).await.is_err() {
                self.changed.insert(service.clone());
                self.retry = Some(now + RETRY_PAUSE);
            }
            // The published map shares this one, so the first difference makes a copy.
            let protection = |losses: &Losses| {
                losses.protection(
                    self.roster.serving(&service),
                    self.probed.borrow().get(&service).unwrap_or(&Probed::default()),
                )
            };
            match self.losses.get(&service).and_then(protection) {
                new if new.as_ref() == self.protected.get(&service) => {}
                Some(new) => drop(Arc::make_mut(&mut self.protected).insert(service, new)),
                None => drop(Arc::make_mut(&mut self.protected).remove(&service)),
            }
        }
    }

    pub fn publish(&self) {
        let replace = |old: &mut Protected| !Arc::ptr_eq(&std::mem::replace(old, Arc::clone(&self.protected)), old);
        self.discovery.shared().protections.current.send_if_modified(replace);
    }

    async fn decide(&mut self, service: &ServiceName, revision: Revision, now: Instant) -> Result<(), DiscoveryError> {
        let Some(losses) = self.losses.get_mut(service) else { return Ok(()) };
        let (stored, changed, settings) = self.discovery.counted(service.clone()).await?;
        let census = self.roster.census(service, stored, losses.census_bound(now));
        // The length of an outage is added only at its end. A count that is ahead of the follower ends no protection.
        let waits =
            losses.until.is_some_and(|until| if until <= now { self.outages.is_on() } else { changed > revision });
        if !waits && !losses.update(census, settings, now) {
            // Only a member that has protected with all losses ends the protection at the others.
            if let Some(since) = losses.since.filter(|_| !losses.is_partial && self.protected.contains_key(service))
                && !Flaw::RecordOutlivesProtection.is_planted()
            {
                self.discovery.shared().protections.ended.lock().insert(service.clone(), since);
            }
            self.losses.remove(service);
            return Ok(());
        }
        let unread =
            losses.lost.iter().filter(|(_, lost)| losses.until.is_some() && lost.is_expiry && lost.last.is_none());
        let unread: Vec<_> = unread
            .map(|(id, lost)| (InstanceName { service: service.clone(), id: id.clone() }, lost.revision))
            .collect();
        if !unread.is_empty() {
            let read = self.discovery.call.read_unchecked(Weight::Heavy, move |view| {
                unread
                    .iter()
                    .map(|(name, revision)| Ok((name.id.clone(), before(view, name, *revision)?)))
                    .collect::<Result<Vec<_>, _>>()
            });
            for (id, last) in read.await? {
                losses.is_partial |= last.is_none();
                losses.lost.entry(id).and_modify(|lost| lost.last = last);
            }
            losses.lost.retain(|_, lost| !lost.is_expiry || lost.last.is_some());
        }
        Ok(())
    }
}

/// An instance just before a revision. `None`: it is compacted, or cannot be read.
fn before(
    view: &StoreView<'_>,
    name: &InstanceName,
    revision: Revision,
) -> Result<Option<Arc<ListedInstance>>, ReadError> {
    let kv = match view.get(&name.key(), Some(Revision(revision.get() - 1))) {
        Err(ReadError::Compacted { .. }) => None,
        read => read?,
    };
    let mut last = kv.and_then(|kv| ListedInstance::parse(name.clone(), &kv.value, kv.meta).ok());
    if let Some(last) = &mut last
        && let Some(host) = last.document.host()
    {
        let record = view.get(&host.key(), None)?.and_then(|kv| HostRecord::read(&kv.value).ok());
        follow_host(last, record.as_ref());
    }
    Ok(last)
}

/// Gives an expired instance the maintenance of its host, because no job can write it there. False: it has that already.
fn follow_host(last: &mut Arc<ListedInstance>, record: Option<&HostRecord>) -> bool {
    let (mut document, maintenance) = (last.document.clone(), record.and_then(|record| record.maintenance.clone()));
    let copy = document.on_host.as_mut().map(|on_host| on_host.record.get_or_insert_default());
    let Some(copy) = copy.filter(|copy| copy.maintenance != maintenance) else { return false };
    copy.maintenance = maintenance;
    document.settle();
    *last = Arc::new(ListedInstance::new(last.name.clone(), document, last.meta));
    true
}
