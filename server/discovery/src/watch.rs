//! Watches a service: first all its instances, then each change.
//!
//! The watch covers the instances of the service and their maintenance records. It remembers by id which instances it
//! has sent, so that it reports only those as removed. A watch that resumes after a revision begins with the instances
//! of that revision. It also covers the settings of the service, if the client may read their key. Other clients get the
//! DNS TTL that was in force when their watch began.
//!
//! Invariants:
//! - The watch ends with the right of its client to see the service.
//! - An update includes all changes up to its revision. A watch that resumes after this revision misses nothing.
//! - When an expired instance is forgotten, it is not reported as removed if it is registered again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_base::error::RequestError;
use quorate_base::runtime::latest;
use quorate_member::OpenWatches;
use quorate_member::watch::{MatchedRevision, OnContactLoss, Scope, WatchNotice, WatchOver, WatchSession, WatchSpec};
use quorate_member::{Freshness, Needs, Weight};
use quorate_proto::{Key, Revision, v1};
use quorate_services::maintenance::{Record, Records};
use quorate_services::names::{ServiceKey, maintenance_of, parse_key};
use quorate_services::{DiscoveryError, ServiceName};
use quorate_state::command::Span;
use quorate_state::outcome::{Change, ChangeKind, KeyValue, Rejection};
use quorate_state::view::ReadError;

use super::Services;
use super::protection::Protection;
use super::resolve::{Filter, Resolved, settings};

const TAG: u64 = 1;

#[derive(Debug, Default, PartialEq)]
pub struct ServiceUpdate {
    /// The update includes all changes up to this revision.
    pub revision: Revision,
    /// `changed` has all instances.
    pub snapshot: bool,
    /// New and changed instances, by id.
    pub changed: BTreeMap<String, v1::Instance>,
    /// Instances that are gone, or do not match the filter any more.
    pub removed: BTreeSet<String>,
    pub protected: bool,
    pub dns_ttl_s: u32,
}

/// The state in which an instance was sent.
#[derive(Debug, Clone, Copy)]
struct Sent {
    mod_revision: i64,
    expired: bool,
}

/// A watch of a service.
pub struct Watching {
    discovery: Services,
    filter: Filter,
    session: WatchSession,
    /// Counts this watch for its client.
    _counted: OpenWatches,
    sent: BTreeMap<String, Sent>,
    records: Records,
    protection: Option<Protection>,
    protections: latest::Receiver<Arc<BTreeMap<ServiceName, Protection>>>,
    revision: Revision,
    dns_ttl_s: u32,
    /// The first update, until it is returned.
    first: Option<ServiceUpdate>,
}

impl Services {
    /// Watches a service on the current runtime. Resumes after the revision `after` unless that is compacted.
    pub async fn watch(&self, filter: Filter, after: Option<Revision>) -> Result<Watching, DiscoveryError> {
        let counted = self.call.count_watch(filter.service.instances())?;
        let protections = self.shared().protections.changes();
        self.call.barrier().await?;
        let session = self.call.session(OnContactLoss::End);
        let mut watching = Watching {
            discovery: self.clone(),
            filter,
            session,
            _counted: counted,
            sent: BTreeMap::new(),
            records: Records::new(),
            protection: None,
            protections,
            revision: Revision::ZERO,
            dns_ttl_s: 0,
            first: None,
        };
        let Some(after) = after else { return watching.start().await.map(|()| watching) };
        let reading = self.reading(&watching.filter.service, Freshness::LOCAL).await?;
        match self.stored_instances(&reading, &watching.filter, Some(after)).await {
            Ok((resolved, _)) => watching.resume(resolved).await?,
            Err(error) if is_compacted(&error) => watching.start().await?,
            Err(error) => return Err(error),
        }
        Ok(watching)
    }
}

impl Watching {
    /// Waits for the next update.
    pub async fn next(&mut self) -> Result<ServiceUpdate, DiscoveryError> {
        if let Some(first) = self.first.take() {
            return Ok(first);
        }
        loop {
            let notice = tokio::select! {
                biased;
                notice = self.session.next() => notice,
                // The sender lives in the discovery.
                _ = self.protections.changed() => {
                    if let Some(update) = self.protection_changed().await? {
                        return Ok(update);
                    }
                    continue;
                }
            };
            match notice {
                WatchNotice::Events { items, .. } => {
                    if let Some(update) = self.events(items).await? {
                        return Ok(update);
                    }
                }
                WatchNotice::Ended { over: WatchOver::Compacted { .. }, .. } => {
                    self.start().await?;
                    return Ok(self.first.take().unwrap_or_default());
                }
                WatchNotice::Ended { over: WatchOver::Unavailable(reason), .. } => {
                    return Err(DiscoveryError::Unavailable(reason));
                }
                WatchNotice::Ended { over: WatchOver::Refused(refused), .. } => {
                    return Err(RequestError::from(Rejection::from(refused)).into());
                }
                WatchNotice::Ended { over: WatchOver::Cancelled, .. }
                | WatchNotice::Created { .. }
                | WatchNotice::Mark { .. }
                | WatchNotice::SessionMark { .. } => {}
            }
        }
    }

    /// Starts with all instances.
    async fn start(&mut self) -> Result<(), DiscoveryError> {
        let reading = self.discovery.reading(&self.filter.service, Freshness::LOCAL).await?;
        let (mut resolved, changed) = self.discovery.stored_instances(&reading, &self.filter, None).await?;
        self.protection = self.discovery.protection(&self.filter.service, changed).await;
        if let Some(protection) = &self.protection {
            resolved.add_expired(protection, &self.filter);
            reading.check().await?;
        }
        self.sent = sent(&resolved);
        self.records = std::mem::take(&mut resolved.records);
        self.watch_after(resolved.revision).await?;
        let changed = resolved.instances.into_iter().map(|instance| (instance.id.clone(), instance)).collect();
        let update = ServiceUpdate { snapshot: true, changed, ..self.update() };
        self.first = Some(update);
        Ok(())
    }

    /// Starts after a revision whose instances the client knows.
    async fn resume(&mut self, resolved: Resolved) -> Result<(), DiscoveryError> {
        self.sent = sent(&resolved);
        self.records = resolved.records;
        self.watch_after(resolved.revision).await?;
        let update = self.protection_changed().await?;
        self.first = Some(update.unwrap_or_else(|| self.update()));
        Ok(())
    }

    async fn watch_after(&mut self, revision: Revision) -> Result<(), DiscoveryError> {
        self.revision = revision;
        let (start, end) = self.filter.service.maintenance_span();
        let instances = Scope::Children(self.filter.service.directory().into());
        let mut scopes = vec![instances, Scope::Range { start, end: Some(end) }];
        if self.read_settings().await? {
            scopes.push(Scope::Key(self.filter.service.key()));
        }
        self.session.create(TAG, WatchSpec::new(Scope::AnyOf(scopes), Some(revision.next())));
        Ok(())
    }

    /// Reads the DNS TTL. Returns whether the client may watch the key of the settings.
    async fn read_settings(&mut self) -> Result<bool, DiscoveryError> {
        let (service, sender) = (self.filter.service.clone(), self.discovery.call.sender());
        let reading = self.discovery.reading(&self.filter.service, Freshness::LOCAL).await?;
        let read = reading.read(Weight::Light, move |view| {
            let may_watch = !view.auth().enabled || sender.has(view, &Needs::Keys(Span::Key(service.key())))?;
            Ok((settings(view, &service)?.dns_ttl_s, may_watch))
        });
        let (dns_ttl_s, may_watch) = read.await?;
        self.dns_ttl_s = dns_ttl_s;
        Ok(may_watch)
    }

    fn update(&self) -> ServiceUpdate {
        let (revision, dns_ttl_s) = (self.revision, self.dns_ttl_s);
        ServiceUpdate { revision, dns_ttl_s, protected: self.protection.is_some(), ..ServiceUpdate::default() }
    }

    async fn events(&mut self, items: Vec<MatchedRevision>) -> Result<Option<ServiceUpdate>, DiscoveryError> {
        let old_protection = self.protection.clone();
        let (old_ttl_s, settings_key) = (self.dns_ttl_s, self.filter.service.key());
        if items.iter().any(|matched| matched.matching().any(|change| change.key == settings_key)) {
            self.read_settings().await?;
        }
        let expired_at = items.iter().rev().find(|matched| matched.matching().any(is_expiry));
        if let Some(revision) = expired_at.map(|matched| matched.item.revision) {
            // The protection decides whether the expired instances stay in the list.
            self.protection = self.discovery.protection(&self.filter.service, revision).await;
        }
        let mut update = self.update();
        // The records come first, because the health that is shown for a document depends on them.
        let mut recorded: BTreeSet<String> =
            items.iter().flat_map(MatchedRevision::matching).filter_map(|change| self.apply_record(change)).collect();
        for matched in &items {
            self.revision = matched.item.revision;
            for change in matched.matching() {
                if let Some(id) = self.apply_document(change, &mut update) {
                    recorded.remove(id);
                }
            }
        }
        update.revision = self.revision;
        // The remaining records have changed without the document of their instance.
        for (id, kv) in self.documents(recorded).await? {
            let now = kv.and_then(|kv| self.discovery.shared().instances.at(&kv.key, &kv.value, kv.meta));
            let revision = now.as_ref().map_or(Revision::ZERO, |now| Revision(now.mod_revision));
            self.add(&id, now, revision, &mut update);
        }
        let is_changed = old_protection != self.protection;
        if is_changed {
            self.add_protection(&mut update).await?;
        }
        let is_changed = is_changed || old_ttl_s != self.dns_ttl_s;
        Ok((is_changed || !update.changed.is_empty() || !update.removed.is_empty()).then_some(update))
    }

    /// Applies the change of a maintenance record. Returns the id of its instance.
    fn apply_record(&mut self, change: &Change) -> Option<String> {
        let id = maintenance_of(&change.key)?.id;
        match &change.kind {
            ChangeKind::Put { meta, value } => drop(self.records.insert(id.clone(), Record::new(value, *meta))),
            ChangeKind::Delete { .. } => drop(self.records.remove(&id)),
        }
        Some(id)
    }

    /// Applies the change of a document. Returns the id of its instance.
    fn apply_document<'a>(&mut self, change: &'a Change, update: &mut ServiceUpdate) -> Option<&'a str> {
        let Some(ServiceKey::Instance(_, id)) = parse_key(&change.key) else { return None };
        let (now, mod_revision) = match &change.kind {
            ChangeKind::Put { meta, value } => {
                (self.discovery.shared().instances.at(&change.key, value, *meta), meta.mod_revision)
            }
            ChangeKind::Delete { .. } => (None, change.previous),
        };
        self.add(id, now, mod_revision, update);
        Some(id)
    }

    /// Adds the new state of an instance to the update. `None`: it is not registered.
    fn add(&mut self, id: &str, now: Option<v1::Instance>, mod_revision: Revision, update: &mut ServiceUpdate) {
        let is_stored = now.is_some();
        let now = match (now, self.records.get(id)) {
            (Some(mut instance), Some(record)) => {
                record.show(&mut instance);
                Some(instance)
            }
            (None, _) => self.expired(id).or_else(|| self.absent(id)),
            (now, None) => now,
        };
        let Some(instance) = now.filter(|instance| self.filter.wants(instance)) else {
            update.changed.remove(id);
            if self.sent.remove(id).is_some() {
                update.removed.insert(id.to_owned());
            }
            return;
        };
        update.removed.remove(id);
        let sent = Sent { mod_revision: mod_revision.get(), expired: instance.expired };
        let before = self.sent.insert(id.to_owned(), sent);
        // A change of the protection may have reported the expiry before this event.
        if is_stored || !(instance.expired && before.is_some_and(|before| before.expired)) {
            update.changed.insert(id.to_owned(), instance);
        }
    }

    /// Reads the documents of these instances. `None`: it is not registered.
    async fn documents(&self, ids: BTreeSet<String>) -> Result<Vec<(String, Option<KeyValue>)>, DiscoveryError> {
        if ids.is_empty() {
            return Ok(Vec::new());
        }
        let directory = self.filter.service.directory();
        let reading = self.discovery.reading(&self.filter.service, Freshness::LOCAL).await?;
        let read = reading.read(Weight::Heavy, move |view| {
            let mut found = Vec::new();
            for id in &ids {
                let key = Key::new(format!("{directory}/{id}"));
                found.push((id.clone(), key.map_or(Ok(None), |key| view.get(&key, None))?));
            }
            Ok(found)
        });
        Ok(read.await?)
    }

    fn expired(&self, id: &str) -> Option<v1::Instance> {
        let mut instance = v1::Instance::clone(self.protection.as_ref()?.expired.get(id)?);
        if let Some(record) = self.records.get(id) {
            record.show(&mut instance);
        }
        Some(instance)
    }

    /// An instance in maintenance that is not registered.
    fn absent(&self, id: &str) -> Option<v1::Instance> {
        Some(self.records.get(id)?.absent(&self.filter.service, id))
    }

    /// The update after a change of the protection, if there is one.
    async fn protection_changed(&mut self) -> Result<Option<ServiceUpdate>, DiscoveryError> {
        let now = self.protections.borrow_and_update().get(&self.filter.service).cloned();
        if now == self.protection {
            return Ok(None);
        }
        self.protection = now;
        let mut update = self.update();
        self.add_protection(&mut update).await?;
        Ok(Some(update))
    }

    /// Adds the instances that are newly listed as expired, and removes those that are not listed any more.
    async fn add_protection(&mut self, update: &mut ServiceUpdate) -> Result<(), DiscoveryError> {
        // The session does not check what a protection shows.
        self.discovery.reading(&self.filter.service, Freshness::LOCAL).await?.check().await?;
        let expired: Vec<String> = self.protection.iter().flat_map(|each| each.expired.keys().cloned()).collect();
        for (id, instance) in expired.into_iter().filter_map(|id| self.expired(&id).map(|instance| (id, instance))) {
            // The client may know the expiry already, or a newer registration of the same id.
            let sent = self.sent.get(&id);
            let known = sent.is_some_and(|sent| sent.expired || sent.mod_revision > instance.mod_revision);
            if !known && self.filter.wants(&instance) {
                update.removed.remove(&id);
                update.changed.insert(id, instance);
            }
        }
        for (id, instance) in update.changed.iter().filter(|(_, instance)| instance.expired) {
            self.sent.insert(id.clone(), Sent { mod_revision: instance.mod_revision, expired: true });
        }
        // These were sent as expired, and are not listed any more.
        let forgotten = self.sent.iter().filter(|(id, sent)| sent.expired && self.expired(id).is_none());
        let forgotten = forgotten.map(|(id, _)| id.clone()).collect();
        for (id, kv) in self.documents(forgotten).await? {
            // An event reports an instance that is registered again.
            if kv.is_none() {
                self.add(&id, None, Revision::ZERO, update);
            }
        }
        Ok(())
    }
}

fn sent(resolved: &Resolved) -> BTreeMap<String, Sent> {
    let sent = |instance: &v1::Instance| Sent { mod_revision: instance.mod_revision, expired: instance.expired };
    resolved.instances.iter().map(|instance| (instance.id.clone(), sent(instance))).collect()
}

fn is_expiry(change: &Change) -> bool {
    change.kind == ChangeKind::Delete { lease_ended: true }
}

fn is_compacted(error: &DiscoveryError) -> bool {
    matches!(error, DiscoveryError::Request(RequestError::Unreadable(ReadError::Compacted { .. })))
}
