//! Protection against mass expiry. If most instances of a service expire at once, the cluster has probably lost contact
//! with them, and they still run. So they stay in the list for some time, marked as expired.
//!
//! A service is protected if, within [`WINDOW`], at least [`LOST_MIN`] of its instances expired, and these are more
//! than `protect_share` of all. Instances that are back do not count, and neither do those that were deregistered. The
//! protection ends when enough instances exist again, or after `protect_for_s`.
//!
//! Each member finds out by itself, from a watch. After a restart it does not know about earlier expiries.
//!
//! Invariants:
//! - The document of an expired instance is read from history. If it is compacted, the instance is not listed.
//! - Live instances take no memory here: the store counts them by directory.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::runtime::{due, latest};
use quorate_proto::{Revision, v1};
use quorate_state::outcome::ChangeKind;
use quorate_state::view::ReadError;
use tokio::time::{Instant, sleep, timeout};

use super::names::{ROOT, ServiceKey, ServiceName, parse_key};
use super::resolve::settings;
use super::settings::ServiceSettings;
use super::{Services, instance};
use crate::watch::{MatchedRevision, OnContactLoss, Scope, WatchNotice, WatchSession, WatchSpec};
use crate::{StoreView, Weight};

/// Expiries within this time count as one event.
const WINDOW: Duration = Duration::from_secs(30);
/// Fewer expiries are normal.
const LOST_MIN: usize = 3;
/// The expired instances that are kept for one service.
const LOST_MAX: usize = 10_000;
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const TAG: u64 = 1;

#[derive(Debug, Clone)]
pub struct Protection {
    /// The expired instances by id, with their last documents.
    pub expired: Arc<BTreeMap<String, Arc<v1::Instance>>>,
}

impl PartialEq for Protection {
    /// Compares revisions instead of documents, because this runs for each change and each watcher.
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.expired, &other.expired)
            || self.expired.iter().map(revision_of).eq(other.expired.iter().map(revision_of))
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

    pub fn changes(&self) -> latest::Receiver<Protected> {
        self.protected.subscribe()
    }

    /// Waits until the task has seen all changes up to a revision, but not longer than `patience`.
    pub async fn reached(&self, revision: Revision, patience: Duration) {
        let mut seen = self.seen.subscribe();
        // After a timeout, a watcher gets the expired instances later.
        let _ = timeout(patience, seen.wait_for(|seen| *seen >= revision)).await;
    }
}

#[derive(Debug, Clone)]
struct Lost {
    revision: Revision,
    at: Instant,
    /// Read as soon as the service is protected.
    document: Option<Arc<v1::Instance>>,
}

/// The instances of one service that expired recently.
#[derive(Debug, Default)]
struct Losses {
    lost: BTreeMap<String, Lost>,
    /// The service is protected until this time.
    until: Option<Instant>,
}

/// Watches services. Never completes.
pub async fn run(discovery: Services) -> Result<(), std::convert::Infallible> {
    let mut tracker = Tracker { discovery: &discovery, losses: BTreeMap::new() };
    loop {
        let mut session = tracker.open();
        loop {
            let due = tracker.due();
            let notice = tokio::select! {
                biased;
                notice = session.next() => notice,
                () = due::at(due) => {
                    tracker.look(Instant::now()).await;
                    continue;
                }
            };
            match notice {
                WatchNotice::Created { revision, .. } => tracker.saw(revision),
                WatchNotice::Events { items, .. } => tracker.take(items).await,
                WatchNotice::Mark { .. } | WatchNotice::SessionMark { .. } => {}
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
}

impl Tracker<'_> {
    fn open(&self) -> WatchSession {
        let mut session = self.discovery.call.session(OnContactLoss::Wait).internal();
        session.create(TAG, WatchSpec::new(Scope::Subtree(ROOT.into()), None));
        session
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
        let of = |losses: &Losses| losses.until.or_else(|| losses.lost.values().map(|lost| lost.at + WINDOW).min());
        self.losses.values().filter_map(of).min()
    }

    async fn take(&mut self, items: Vec<MatchedRevision>) {
        let now = Instant::now();
        let mut newest = Revision::ZERO;
        let mut touched = false;
        for matched in items {
            newest = matched.item.revision;
            for change in matched.matching() {
                let Some(ServiceKey::Instance(service, id)) = parse_key(&change.key) else { continue };
                if change.kind == (ChangeKind::Delete { lease_ended: true }) {
                    let lost = &mut self.losses.entry(service).or_default().lost;
                    if lost.len() < LOST_MAX {
                        lost.insert(id.to_owned(), Lost { revision: newest, at: now, document: None });
                    }
                    touched = true;
                } else if let Some(losses) = self.losses.get_mut(&service) {
                    losses.lost.remove(id);
                    touched = true;
                }
            }
        }
        if touched || !self.losses.is_empty() {
            self.look(now).await;
        }
        self.saw(newest);
    }

    /// Decides again which services are protected.
    async fn look(&mut self, now: Instant) {
        let services: Vec<ServiceName> = self.losses.keys().cloned().collect();
        for service in services {
            let reader = service.clone();
            let read =
                self.discovery.call.member.read_unchecked(Weight::Light, move |view| counted(view, &reader)).await;
            let Ok((alive, settings)) = read else { continue };
            let Some(losses) = self.losses.get_mut(&service) else { continue };
            if !losses.update(alive, settings, now) {
                self.losses.remove(&service);
            } else if losses.until.is_some() {
                self.read_documents(&service).await;
            }
        }
        self.publish();
    }

    /// Reads the missing documents of the expired instances.
    async fn read_documents(&mut self, service: &ServiceName) {
        let Some(losses) = self.losses.get_mut(service) else { return };
        let unread = losses.lost.iter().filter(|(_, lost)| lost.document.is_none());
        let unread: Vec<(String, Revision)> = unread.map(|(id, lost)| (id.clone(), lost.revision)).collect();
        if unread.is_empty() {
            return;
        }
        let reader = service.clone();
        let read = self.discovery.call.member.read_unchecked(Weight::Heavy, move |view| {
            let read = unread.iter().map(|(id, revision)| Ok((before(view, &reader, id, *revision)?, id.clone())));
            read.collect::<Result<Vec<_>, ReadError>>()
        });
        for (document, id) in read.await.unwrap_or_default() {
            match document {
                Some(document) => {
                    if let Some(lost) = losses.lost.get_mut(&id) {
                        lost.document = Some(Arc::new(document));
                    }
                }
                // The document is compacted or was never readable, so there is nothing to list.
                None => drop(losses.lost.remove(&id)),
            }
        }
    }

    fn publish(&self) {
        let protection = |losses: &Losses| {
            let documents = losses.lost.iter().filter_map(|(id, lost)| Some((id.clone(), lost.document.clone()?)));
            Protection { expired: Arc::new(documents.collect()) }
        };
        let protected = self.losses.iter().filter(|(_, losses)| losses.until.is_some());
        let new: BTreeMap<_, _> = protected.map(|(service, losses)| (service.clone(), protection(losses))).collect();
        self.discovery.shared().protections.protected.send_if_modified(|old| {
            let is_changed = **old != new;
            if is_changed {
                *old = Arc::new(new);
            }
            is_changed
        });
    }
}

impl Losses {
    /// Decides whether the service is protected. False: these losses can be forgotten.
    fn update(&mut self, alive: u64, settings: ServiceSettings, now: Instant) -> bool {
        if self.until.is_some_and(|until| until <= now) {
            return false;
        }
        if self.until.is_none() {
            self.lost.retain(|_, lost| lost.at + WINDOW > now);
        }
        let is_protected = is_mass_expiry(self.lost.len(), alive, settings.protect_share);
        match (is_protected, self.until) {
            (true, None) => self.until = Some(now + Duration::from_secs(settings.protect_for_s)),
            (false, Some(_)) => return false,
            _ => {}
        }
        !self.lost.is_empty()
    }
}

fn is_mass_expiry(lost: usize, alive: u64, share: f64) -> bool {
    #[expect(clippy::cast_precision_loss, reason = "counts far below 2^52")]
    let (expired, all) = (lost as f64, lost as f64 + alive as f64);
    lost >= LOST_MIN && expired > share * all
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
) -> Result<Option<v1::Instance>, ReadError> {
    let Ok(key) = quorate_proto::Key::new(format!("{}/{id}", service.directory())) else { return Ok(None) };
    let kv = match view.get(&key, Some(Revision(revision.get() - 1))) {
        Err(ReadError::Compacted { .. }) => None,
        read => read?,
    };
    let found = kv.and_then(|kv| instance::at(&kv.key, &kv.value, kv.meta));
    Ok(found.map(|found| v1::Instance { expired: true, ..found }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_that_loses_a_few_or_the_smaller_part_is_not_protected() {
        assert!(!is_mass_expiry(1, 1, 0.5), "one of two");
        assert!(!is_mass_expiry(2, 0, 0.5), "both of two");
        assert!(is_mass_expiry(3, 0, 0.5) && is_mass_expiry(3, 1, 0.5), "three of three, three of four");
        assert!(!is_mass_expiry(5, 5, 0.5) && is_mass_expiry(6, 5, 0.5), "more than half");
        assert!(!is_mass_expiry(100, 0, 1.0), "a share of 1 is never exceeded");
    }

    #[test]
    fn old_expiries_count_only_while_the_service_is_protected() {
        let settings = ServiceSettings { protect_for_s: 60, ..ServiceSettings::default() };
        let began = Instant::now();
        let lost = |count: usize, at| {
            (0..count).map(move |id| (format!("{id}"), Lost { revision: Revision(5), at, document: None }))
        };
        let mut slow = Losses { lost: lost(2, began).collect(), until: None };
        slow.lost.insert("late".to_owned(), Lost { revision: Revision(9), at: began + WINDOW, document: None });
        assert!(slow.update(0, settings, began + WINDOW) && slow.until.is_none(), "never three at once");
        assert_eq!(slow.lost.len(), 1);
        let mut quick = Losses { lost: lost(3, began).collect(), until: None };
        assert!(quick.update(1, settings, began) && quick.until.is_some());
        assert!(quick.update(1, settings, began + Duration::from_secs(59)), "they are kept while it lasts");
        quick.lost.pop_first();
        assert!(!quick.update(2, settings, began + Duration::from_secs(59)), "enough are back");
        let mut over = Losses { lost: lost(3, began).collect(), until: None };
        assert!(over.update(1, settings, began));
        assert!(!over.update(1, settings, began + Duration::from_mins(1)), "its time is over");
    }
}
