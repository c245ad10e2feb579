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
//! - A watch that resumes during or after a protection begins with all instances, because no revision names the expired
//!   ones that its client has. So does a watch that resumes from before this member's start.
//! - When an expired instance is forgotten, it is not reported as removed if it is registered again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_base::error::RequestError;
use quorate_base::runtime::latest;
use quorate_member::watch::{MatchedRevision, OnContactLoss, Scope, WatchNotice, WatchOver, WatchSession, WatchSpec};
use quorate_member::{Freshness, Needs, OpenWatches, Weight};
use quorate_proto::{Key, Revision, v1};
use quorate_services::listed::ParsedInstance;
use quorate_services::maintenance::{Record, Records};
use quorate_services::names::maintenance_of;
use quorate_services::{DiscoveryError, InstanceName};
use quorate_state::command::Span;
use quorate_state::flaw::Flaw;
use quorate_state::outcome::{ChangeKind, Meta, Rejection};
use quorate_state::view::ReadError;

use super::Services;
use super::protection::record::may_have_protected;
use super::protection::{Protected, Protection};
use super::resolve::{Filter, ServiceFacts, settings};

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

/// A watch of a service.
pub struct Watching {
    discovery: Services,
    filter: Filter,
    session: WatchSession,
    /// Counts this watch for its client.
    _counted: OpenWatches,
    /// The instances that the client has. Those without a key are kept, so that none is sent twice.
    sent: BTreeMap<String, Option<Box<v1::Instance>>>,
    records: Records,
    protection: Option<Protection>,
    protections: latest::Receiver<Protected>,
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
        match watching.start(after).await {
            Err(DiscoveryError::Request(RequestError::Unreadable(ReadError::Compacted { .. }))) => {
                watching.start(None).await?;
            }
            started => started?,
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
                _ = self.protections.changed() => WatchNotice::Events { tag: TAG, items: Vec::new() },
            };
            match notice {
                WatchNotice::Events { items, .. } => {
                    if let Some(update) = self.events(items).await? {
                        return Ok(update);
                    }
                }
                WatchNotice::Ended { over: WatchOver::Compacted { .. }, .. } => {
                    self.start(None).await?;
                    return Ok(self.first.take().unwrap_or_default());
                }
                WatchNotice::Ended { over: WatchOver::Unavailable(reason), .. } => {
                    return Err(DiscoveryError::Unavailable(reason));
                }
                WatchNotice::Ended { over: WatchOver::Refused(refused), .. } => {
                    return Err(RequestError::from(Rejection::from(refused)).into());
                }
                WatchNotice::Ended { over: WatchOver::Moved(refusal), .. } => {
                    return Err(RequestError::from(Rejection::Rule(refusal)).into());
                }
                WatchNotice::Ended { over: WatchOver::Cancelled, .. }
                | WatchNotice::Created { .. }
                | WatchNotice::Mark { .. }
                | WatchNotice::SessionMark { .. } => {}
            }
        }
    }

    /// Starts after a revision whose instances the client knows, or else with all instances.
    async fn start(&mut self, after: Option<Revision>) -> Result<(), DiscoveryError> {
        let reading = self.discovery.reading(&self.filter.service, Freshness::LOCAL).await?;
        let (service, follower) = (self.filter.service.clone(), &self.discovery.shared().follower);
        // The members may have crashed before they recorded a protection that the client has seen.
        let after = after.filter(|after| {
            (Revision::FIRST..*after).contains(&*follower.loaded.borrow()) || *after == Revision::FIRST
        });
        let was_protected = reading.read(Weight::Light, move |view| {
            after.map_or(Ok(false), |after| may_have_protected(view, &service, after))
        });
        let was_protected = was_protected.await?;
        let after = after.filter(|_| !was_protected || Flaw::ResumeKeepsExpired.is_planted());
        let resolved = self.discovery.matching(&reading, &self.filter, after).await?;
        drop(reading);
        self.sent = resolved.instances.iter().map(|instance| (instance.id.clone(), None)).collect();
        (self.records, self.protection) = (resolved.records, resolved.protection);
        self.watch_after(resolved.revision).await?;
        let snapshot = after.is_none() || resolved.protected;
        let changed = resolved.instances.into_iter().filter(|_| snapshot).map(|it| (it.id.clone(), it)).collect();
        self.first = Some(ServiceUpdate { snapshot, changed, ..self.update() });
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
        let (before, service) = (self.update(), self.filter.service.clone());
        // The documents that have changed, and the instances whose record or protection has.
        let (mut documents, mut touched) = (BTreeMap::new(), BTreeSet::new());
        let (mut has_settings, mut has_expiry) = (false, false);
        for change in items.iter().flat_map(MatchedRevision::matching) {
            let value = if let ChangeKind::Put { meta, value } = &change.kind { Some((value, *meta)) } else { None };
            if let Some(id) = service.id_in(&change.key) {
                has_expiry |= change.kind == ChangeKind::Delete { lease_ended: true };
                documents.insert(id.to_owned(), value.map(|(value, meta)| self.parse(id, &change.key, value, meta)));
            } else if let Some(InstanceName { id, .. }) = maintenance_of(&change.key) {
                self.records.remove(&id);
                self.records.extend(value.map(|(value, meta)| (id.clone(), Record::new(value, meta))));
                touched.insert(id);
            } else {
                has_settings = true;
            }
        }
        self.revision = items.last().map_or(self.revision, |last| last.item.revision);
        if has_settings {
            self.read_settings().await?;
        }
        if has_expiry || items.is_empty() || self.protection.is_some() {
            let now = self
                .discovery
                .protection(&service, if items.is_empty() { Revision::ZERO } else { self.revision })
                .await;
            if now != self.protection {
                let [old, new] = [&self.protection, &now].map(|each| {
                    each.iter()
                        .flat_map(|it| {
                            it.expired
                                .iter()
                                .map(|(id, last)| (id, (Arc::as_ptr(last).addr(), it.withheld.contains(id))))
                        })
                        .collect::<BTreeSet<_>>()
                });
                touched.extend(old.symmetric_difference(&new).map(|(id, _)| (*id).clone()));
                self.protection = now;
            }
        }
        if !touched.is_empty() {
            touched.retain(|id| !documents.contains_key(id));
            // This read also checks the right on what the protection shows, which the session does not.
            documents.extend(self.documents(touched).await?);
        }
        let mut update = self.update();
        for (id, stored) in documents {
            self.add(id, stored.as_ref(), &mut update);
        }
        Ok((update != ServiceUpdate { revision: self.revision, ..before }).then_some(update))
    }

    fn parse(&self, id: &str, key: &Key, value: &[u8], meta: Meta) -> ParsedInstance {
        self.discovery.shared().instances.parse((&self.filter.service, id), key, value, meta)
    }

    /// Adds the new state of an instance to the update.
    fn add(&mut self, id: String, stored: Option<&ParsedInstance>, update: &mut ServiceUpdate) {
        let known = ServiceFacts {
            name: &self.filter.service,
            records: Some(&self.records),
            protection: self.protection.as_ref(),
        };
        if let Some(instance) = known.show(&id, stored).filter(|instance| self.filter.wants(instance)) {
            let before = self.sent.insert(id.clone(), stored.is_none().then(|| Box::new(instance.clone())));
            if before.flatten().as_deref() != Some(&instance) {
                update.changed.insert(id, instance);
            }
        } else if self.sent.remove(&id).is_some() {
            update.removed.insert(id);
        }
    }

    /// Reads the documents of these instances, except those that a later event brings. `None`: it is not registered.
    async fn documents(&self, ids: BTreeSet<String>) -> Result<Vec<(String, Option<ParsedInstance>)>, DiscoveryError> {
        let service = self.filter.service.clone();
        let reading = self.discovery.reading(&service, Freshness::LOCAL).await?;
        let read = reading.read(Weight::Heavy, move |view| {
            let names = ids.iter().map(|id| InstanceName { service: service.clone(), id: id.clone() });
            names.map(|name| Ok((view.get(&name.key(), None)?, name.id))).collect::<Result<Vec<_>, _>>()
        });
        let found = read
            .await?
            .into_iter()
            .filter(|(kv, _)| kv.as_ref().is_none_or(|kv| kv.meta.mod_revision <= self.revision));
        Ok(found.map(|(kv, id)| (id.clone(), kv.map(|kv| self.parse(&id, &kv.key, &kv.value, kv.meta)))).collect())
    }
}
