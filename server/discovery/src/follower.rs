//! The one task of a member that follows the keys of discovery.
//!
//! It parses each document once, and gives it to the protection, the catalog, the checks and the hosts, in this order.
//! Then it publishes the revision, for which reads and jobs wait. After missed changes, it loads the keys again.
//!
//! Invariants:
//! - It waits only for this member's store: never for a job, a write or a quorum.
//! - Protections change under the lock of the catalog. So an instance that expires or returns is always in one of them.
//! - Without the catalog, an instance takes only its id and a few numbers, unless members check it or it is lost.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_base::runtime::{due, latest};
use quorate_member::watch::{OnContactLoss, Scope, WatchNotice, WatchOver, WatchSpec};
use quorate_member::{Weight, scan};
use quorate_proto::{Key, Revision};
use quorate_services::faults::{LoggedFaults, fault};
use quorate_services::hosts::HostKey;
use quorate_services::names::{
    CHECKERS_PREFIX, MAINTENANCE_PREFIX, PROTECTED_PREFIX, ROOT, TTL_PREFIX, instance_of, protections_key,
    span_of_prefix,
};
use quorate_services::{DiscoveryError, HostName, HostRecord, InstanceName, ListedInstance};
use quorate_state::holds::SESSIONS_PREFIX;
use quorate_state::outcome::{Change, ChangeKind, KeyValue, Meta};
use tokio::time::{Instant, sleep, timeout_at};

use crate::catalog::CatalogContents;
use crate::checks::CheckTable;
use crate::hosts::job::HostWatch;
use crate::protection::{StoredLosses, Tracker};
use crate::{Services, prefixed};

const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// A read may see a revision in the store just before the watches do. The follower then looks again after this time.
const MARK_PAUSE: Duration = Duration::from_millis(1);

/// How far the follower is, or has to get.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct FollowerMark {
    revision: Revision,
    has_catalog: bool,
}

#[derive(Default)]
pub struct FollowerProgress {
    wanted: latest::Sender<FollowerMark>,
    reached: latest::Sender<FollowerMark>,
    /// The changes after this revision came late. The follower clears it.
    late_after: latest::Sender<Option<Revision>>,
    /// The follower has seen each change after this revision.
    pub loaded: latest::Sender<Revision>,
}

/// A key that was loaded, put or deleted.
pub struct ParsedChange {
    pub key: Key,
    pub revision: Revision,
    /// `None`: the key was deleted.
    pub value: Option<(Bytes, Meta)>,
    pub is_expiry: bool,
    pub name: Option<InstanceName>,
    /// `None` also if the document cannot be read.
    pub instance: Option<Arc<ListedInstance>>,
    /// With the name in the case that the record has.
    pub host: Option<(HostName, HostRecord)>,
}

struct ServiceFollower<'a> {
    discovery: &'a Services,
    tracker: Tracker<'a>,
    faults: LoggedFaults,
    revision: Revision,
    /// The catalog was loaded at this revision, which may be ahead of the watch.
    catalog_from: Option<Revision>,
}

impl FollowerMark {
    fn covers(self, other: Self) -> bool {
        self.revision >= other.revision && self.has_catalog >= other.has_catalog
    }

    /// Returns whether the mark has risen.
    fn raise(&mut self, to: Self) -> bool {
        let raised = Self { revision: self.revision.max(to.revision), has_catalog: self.has_catalog || to.has_catalog };
        std::mem::replace(self, raised) != raised
    }
}

impl FollowerProgress {
    /// Makes the follower load again if it has seen a loss after this revision. Recorded protections stay.
    pub async fn forget_losses_after(&self, revision: Revision) {
        self.late_after.send_replace(Some(revision));
        self.wanted.send_modify(|_| ());
        // The sender is a field of `self`.
        let _ = self.late_after.subscribe().wait_for(Option::is_none).await;
    }

    pub async fn until(&self, revision: Revision, has_catalog: bool, deadline: Instant) -> Result<(), DiscoveryError> {
        let wanted = FollowerMark { revision: revision.max(Revision::FIRST), has_catalog };
        if !self.reached.borrow().covers(wanted) {
            self.wanted.send_if_modified(|mark| mark.raise(wanted));
            let has_it = async { self.reached.subscribe().wait_for(|reached| reached.covers(wanted)).await.is_ok() };
            if timeout_at(deadline, has_it).await != Ok(true) {
                let reason = "this member is still reading the instances; try again, or at another member";
                return Err(DiscoveryError::Unavailable(reason.to_owned()));
            }
        }
        Ok(())
    }
}

impl ParsedChange {
    pub fn loaded(kv: KeyValue) -> Self {
        Self::new(kv.key, kv.meta.mod_revision, Some((kv.value, kv.meta)), false)
    }

    fn watched(revision: Revision, change: &Change) -> Self {
        match &change.kind {
            ChangeKind::Put { meta, value } => {
                Self::new(change.key.clone(), revision, Some((value.clone(), *meta)), false)
            }
            ChangeKind::Delete { lease_ended } => Self::new(change.key.clone(), revision, None, *lease_ended),
        }
    }

    fn new(key: Key, revision: Revision, value: Option<(Bytes, Meta)>, is_expiry: bool) -> Self {
        let name = instance_of(&key);
        let instance = value.as_ref().and_then(|(value, meta)| ListedInstance::parse(name.clone()?, value, *meta).ok());
        let host = value.as_ref().and_then(|(value, _)| {
            let HostKey::Record(name) = HostKey::parse(&key)? else { return None };
            let (shown, record) = HostRecord::read_named(value).ok()?;
            Some((shown.filter(|shown| *shown == name).unwrap_or(name), record))
        });
        Self { key, revision, value, is_expiry, name, instance, host }
    }

    fn unparsed(&self) -> Option<&[u8]> {
        self.value.as_ref().filter(|_| self.instance.is_none() && self.host.is_none()).map(|(value, _)| &value[..])
    }
}

/// Never completes.
pub async fn run(discovery: Services) -> Result<(), Infallible> {
    let (tracker, (faults, revision, catalog_from)) = (Tracker::new(&discovery), Default::default());
    let mut follower = ServiceFollower { discovery: &discovery, tracker, faults, revision, catalog_from };
    loop {
        match Box::pin(follower.follow()).await {
            Ok(None | Some(WatchOver::Compacted { .. })) => continue,
            Ok(Some(over)) => tracing::debug!(?over, "the watch of services ended and is started again"),
            Err(error) => tracing::warn!(%error, "the instances cannot be read"),
        }
        sleep(RETRY_PAUSE).await;
    }
}

impl ServiceFollower<'_> {
    /// `None`: the keys must be loaded again.
    async fn follow(&mut self) -> Result<Option<WatchOver>, DiscoveryError> {
        let (call, progress) = (&self.discovery.call, &self.discovery.shared().follower);
        self.load().await?;
        let loaded = self.revision;
        progress.loaded.send_replace(loaded);
        let prefixes = [MAINTENANCE_PREFIX, PROTECTED_PREFIX, CHECKERS_PREFIX, TTL_PREFIX, SESSIONS_PREFIX];
        let scopes =
            prefixes.into_iter().map(prefixed).chain([prefixed(&format!("{ROOT}/")), Scope::Key(protections_key())]);
        let (mut session, mut wishes) = (call.session(OnContactLoss::Wait).internal(), progress.wanted.subscribe());
        session.create(0, WatchSpec::new(Scope::AnyOf(scopes.collect()), Some(self.revision.next())));
        loop {
            let has_catalog = self.catalog_from.is_some_and(|from| from <= self.revision);
            let (reached, wanted) =
                (FollowerMark { revision: self.revision, has_catalog }, *wishes.borrow_and_update());
            progress.reached.send_if_modified(|mark| mark.raise(reached));
            let late_after = *progress.late_after.borrow();
            if let Some(known) = late_after {
                if self.tracker.has_loss_after(known.max(loaded)) {
                    return Ok(None);
                }
                progress.late_after.send_replace(None);
            }
            if wanted.has_catalog && self.catalog_from.is_none() {
                self.set_catalog(Some(
                    call.read_unchecked(Weight::Heavy, |view| CatalogContents::load(view, None, drop)).await?,
                ));
                continue;
            }
            // Most revisions change none of these keys. Only a mark shows that the watch has passed them.
            if !reached.covers(wanted) && call.member().revision() > self.revision {
                session.ask_marks();
            }
            tokio::select! {
                biased;
                () = self.tracker.until_due() => self.apply(&[]).await,
                notice = session.next() => match notice {
                    WatchNotice::Events { items, .. } => {
                        let changes = items.iter().flat_map(|it| it.matching().map(|change| ParsedChange::watched(it.item.revision, change)));
                        let changes: Vec<_> = changes.collect();
                        self.apply(&changes).await;
                    }
                    WatchNotice::Mark { revision, .. } => {
                        self.revision = self.revision.max(revision);
                        self.discovery.shared().catalog.contents.write().pass(revision);
                    }
                    WatchNotice::Ended { over, .. } => return Ok(Some(over)),
                    WatchNotice::Created { .. } | WatchNotice::SessionMark { .. } => {}
                },
                _ = wishes.changed() => {}
                () = due::at((!reached.covers(wanted)).then(|| Instant::now() + MARK_PAUSE)) => {}
            }
        }
    }

    async fn load(&mut self) -> Result<(), DiscoveryError> {
        let (shared, now) = (self.discovery.shared(), Instant::now());
        let has_catalog = shared.follower.wanted.borrow().has_catalog;
        let read = self.discovery.call.read_unchecked(Weight::Heavy, move |view| {
            let mut losses = StoredLosses::load(view, now)?;
            let (mut checks, mut hosts, mut faulty) = (CheckTable::default(), HostWatch::default(), Vec::new());
            let mut visit = |change: ParsedChange| {
                losses.apply(view, &change);
                checks.apply(&change, now);
                hosts.apply(&change);
                if change.unparsed().is_some_and(|value| fault(&change.key, value).is_some()) {
                    faulty.push(change);
                }
            };
            let catalog = has_catalog.then(|| CatalogContents::load(view, None, &mut visit)).transpose()?;
            let root = (!has_catalog).then(|| format!("{ROOT}/"));
            for prefix in root.as_deref().into_iter().chain([CHECKERS_PREFIX, SESSIONS_PREFIX]) {
                scan(view, span_of_prefix(prefix), None, |kv| {
                    visit(ParsedChange::loaded(kv));
                    true
                })?;
            }
            Ok((view.revision(), losses, catalog, checks, hosts, faulty))
        });
        let (revision, losses, catalog, checks, hosts, faulty) = read.await?;
        self.revision = revision;
        self.tracker.resume(losses);
        self.tracker.look(revision).await;
        self.set_catalog(catalog);
        shared.checks.send_replace(checks).abort_jobs();
        shared.hosts.send_replace(hosts);
        for change in faulty {
            self.faults.check(&change.key, change.unparsed());
        }
        Ok(())
    }

    fn set_catalog(&mut self, loaded: Option<CatalogContents>) {
        self.catalog_from = loaded.as_ref().map(|contents| contents.revision);
        // The old contents are freed outside the lock.
        let _old = {
            let mut contents = self.discovery.shared().catalog.contents.write();
            self.tracker.publish();
            std::mem::replace(&mut *contents, loaded.unwrap_or_default())
        };
    }

    async fn apply(&mut self, changes: &[ParsedChange]) {
        let (shared, now) = (self.discovery.shared(), Instant::now());
        self.tracker.apply(changes, now).await;
        self.revision = changes.last().map_or(self.revision, |last| last.revision);
        self.tracker.look(self.revision).await;
        let mut contents = shared.catalog.contents.write();
        self.tracker.publish();
        for change in changes.iter().filter(|change| self.catalog_from.is_some_and(|from| from < change.revision)) {
            shared.catalog.journal.note(&contents, change);
            contents.apply(change);
        }
        drop(contents);
        for change in changes {
            shared.checks.send_if_modified(|checks| checks.apply(change, now));
            shared.hosts.send_if_modified(|hosts| hosts.apply(change));
            self.faults.check(&change.key, change.unparsed());
        }
    }
}
