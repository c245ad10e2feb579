//! Lists the instances of a service, and the services.
//!
//! Invariants:
//! - An answer comes from one view of the store. Only the expired instances of a protected service do not.
//! - An answer is complete, or is refused as too large.
//! - A reader sees only services whose instances it may read. A cursor names no other one. The right is checked in the
//!   view of the answer, which is never older than its expired instances.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use quorate_member::{Freshness, Needs, ReadSteps, SenderRights, StoreView, Weight, scan};
use quorate_proto::{Revision, v1};
use quorate_services::listed::{ParsedInstance, listed_natively};
use quorate_services::maintenance::Records;
use quorate_services::names::ROOT;
use quorate_services::{DiscoveryError, FoundService, ServiceName, ServiceSettings, is_healthy};
use quorate_state::command::Span;
use quorate_state::flaw::Flaw;
use quorate_state::outcome::Fault;
use quorate_state::view::{ListQuery, ReadError};

use super::instance_cache::InstanceCache;
use super::protection::{Protected, Protection};
use super::{Services, maintenance};

const INSTANCES_MAX: usize = 10_000;
/// The bytes of one answer. gRPC clients accept 4 MiB.
const ANSWER_BYTES_MAX: usize = 3 << 20;
/// A page of services ends when it has counted this many instances.
const COUNTED_MAX: u64 = 50_000;
/// A read is made at most this often while the protection of its service changes.
const READS_MAX: usize = 3;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Filter {
    pub service: ServiceName,
    tags: Vec<String>,
    zone: String,
    worst: v1::Health,
    /// Only ids after this one.
    after: String,
    limit: Option<usize>,
    unhealthy_only: bool,
}

/// The instances of a service.
#[derive(Debug)]
pub struct Resolved {
    pub revision: Revision,
    /// In order of their ids.
    pub instances: Vec<v1::Instance>,
    /// The service is protected, so the list has expired instances.
    pub protected: bool,
    /// The limit of the filter has left out instances.
    pub more: bool,
    pub(super) records: Records,
    pub(super) protection: Option<Protection>,
}

#[derive(Debug)]
pub struct ServicePage {
    pub revision: Revision,
    /// In order of their names.
    pub services: Vec<v1::services_response::Service>,
    /// The page ends after this name, and more services follow.
    pub more_after: Option<Bytes>,
}

/// What decides the list of a service, besides its documents.
pub(super) struct ServiceFacts<'a> {
    pub name: &'a ServiceName,
    pub records: Option<&'a Records>,
    pub protection: Option<&'a Protection>,
}

impl Filter {
    pub fn new(service: String, tags: Vec<String>, zone: String, worst: i32) -> Result<Self, DiscoveryError> {
        let service = ServiceName::new(service)?;
        let worst = v1::Health::try_from(worst)
            .map_err(|_| DiscoveryError::invalid(format!("worst {worst} is not known to this version")))?;
        let worst = if worst == v1::Health::Unspecified { v1::Health::Warning } else { worst };
        Ok(Self { tags, zone, worst, ..Self::all(service) })
    }

    fn all(service: ServiceName) -> Self {
        let worst = v1::Health::Maintenance;
        Self {
            service,
            tags: Vec::new(),
            zone: String::new(),
            worst,
            after: String::new(),
            limit: None,
            unhealthy_only: false,
        }
    }

    /// Only the first `limit` instances after an id.
    #[must_use]
    pub fn page(self, after: String, limit: Option<usize>) -> Self {
        Self { after, limit, ..self }
    }

    #[must_use]
    pub fn unhealthy_only(self, unhealthy_only: bool) -> Self {
        Self { unhealthy_only, ..self }
    }

    pub fn wants(&self, instance: &v1::Instance) -> bool {
        if instance.id <= self.after {
            return false;
        }
        if !instance.malformed.is_empty() {
            return self.worst == v1::Health::Maintenance && self.tags.is_empty() && self.zone.is_empty();
        }
        instance.health <= self.worst.into()
            // Callers that want usable instances connect to the port.
            && (instance.port != 0 || self.worst == v1::Health::Maintenance)
            && (!self.unhealthy_only || instance.expired || instance.health() != v1::Health::Passing)
            && (self.zone.is_empty() || self.zone == instance.zone)
            && self.tags.iter().all(|tag| instance.tags.contains(tag))
    }
}

impl Resolved {
    fn bytes(&self) -> usize {
        self.instances.iter().map(v1::Instance::encoded_len).sum()
    }
}

/// Whether a list may show a service.
pub(super) fn may_see(view: &StoreView<'_>, sender: &SenderRights, service: &ServiceName) -> Result<bool, Fault> {
    // Without access control, the span of the instances would be made in vain.
    Ok(!view.auth().enabled || sender.has(view, &Needs::Keys(service.instances()))?)
}

/// What a list of all services needs.
pub(super) fn listing() -> Needs {
    Needs::Listing(Span::below(ROOT.as_bytes()))
}

impl Services {
    /// Begins a read of the instances of a service, and of their maintenance.
    pub(super) async fn reading(
        &self,
        service: &ServiceName,
        fresh: Freshness,
    ) -> Result<ReadSteps<'_>, DiscoveryError> {
        Ok(self.call.reading(fresh, Needs::Keys(service.instances())).await?)
    }

    /// The instances that match the filter.
    pub async fn resolve(&self, filter: &Filter, fresh: Freshness) -> Result<Resolved, DiscoveryError> {
        let reading = self.reading(&filter.service, fresh).await?;
        self.matching(&reading, filter, None).await
    }

    /// The same for instances that become the answer of the call. A large answer waits for room.
    pub async fn resolve_answer(&self, filter: &Filter, fresh: Freshness) -> Result<Resolved, DiscoveryError> {
        let reading = self.reading(&filter.service, fresh).await?;
        self.call.make_answer(|| self.matching(&reading, filter, None), Resolved::bytes).await
    }

    pub(super) async fn matching(
        &self,
        reading: &ReadSteps<'_>,
        filter: &Filter,
        at: Option<Revision>,
    ) -> Result<Resolved, DiscoveryError> {
        let (mut protection, mut reads) = (self.shared().protections.of(&filter.service), 0);
        loop {
            let (wanted, cache) = (filter.clone(), Arc::clone(&self.shared().instances));
            let read = reading.read(Weight::Heavy, move |view| {
                // The directory ends with its last instance.
                let directory = view.stat(wanted.service.directory().as_bytes())?.directory;
                Ok((resolved(view, &cache, &wanted, protection.clone(), at)?, directory.map(|it| it.children_revision)))
            });
            let (Some(resolved), changed) = read.await? else {
                return Err(DiscoveryError::TooLarge(format!(
                    "service {} has more than {INSTANCES_MAX} instances, or {ANSWER_BYTES_MAX} bytes of them, that match; \
                     name tags or a zone",
                    filter.service
                )));
            };
            protection = self.protection(&filter.service, changed.unwrap_or(resolved.revision)).await;
            reads += 1;
            if protection == resolved.protection || reads == READS_MAX || Flaw::ReadsBeforeProtection.is_planted() {
                return Ok(resolved);
            }
        }
    }

    /// Reads a service for DNS from this member's store, without a barrier. `None`: there is no such service. Refused if
    /// the caller may not read it.
    pub async fn find_service(&self, service: &ServiceName) -> Result<Option<FoundService>, DiscoveryError> {
        let filter = Filter::all(service.clone());
        let reading = self.reading(service, Freshness::LOCAL).await?;
        let instances = self.matching(&reading, &filter, None).await?.instances;
        let (reader, is_empty) = (service.clone(), instances.iter().all(|instance| instance.absent));
        let read = reading.read(Weight::Light, move |view| {
            let is_known = !is_empty || view.get(&reader.key(), None)?.is_some();
            is_known.then(|| settings(view, &reader)).transpose()
        });
        Ok(read.await?.map(|settings| FoundService::new(instances, settings)))
    }

    /// A page of services that follow the name `after`.
    pub async fn services(
        &self,
        after: Option<Bytes>,
        limit: usize,
        fresh: Freshness,
    ) -> Result<ServicePage, DiscoveryError> {
        let (reader, cache) = (self.call.sender(), Arc::clone(&self.shared().instances));
        let reading = self.call.reading(fresh, listing()).await?;
        let protected = self.shared().protections.all();
        let read = reading
            .read(Weight::Heavy, move |view| services(view, &reader, (&cache, &protected), after.clone(), limit));
        Ok(read.await?)
    }
}

/// The next services that the reader may see. The page is empty only if there are none.
fn services(
    view: &StoreView<'_>,
    reader: &SenderRights,
    known: (&InstanceCache, &Protected),
    mut after: Option<Bytes>,
    limit: usize,
) -> Result<ServicePage, ReadError> {
    loop {
        let mut page = some_services(view, reader, known, after.as_ref(), limit)?;
        if page.more_after.is_none() {
            return Ok(page);
        }
        let last = page.services.last().map(|service| Bytes::from(service.name.clone()));
        if last.is_some() {
            page.more_after = last;
            return Ok(page);
        }
        after = page.more_after;
    }
}

/// Those of the next `limit` services that the reader may see.
fn some_services(
    view: &StoreView<'_>,
    reader: &SenderRights,
    (cache, protected): (&InstanceCache, &Protected),
    after: Option<&Bytes>,
    limit: usize,
) -> Result<ServicePage, ReadError> {
    let dir = Bytes::from_static(ROOT.as_bytes());
    let listed = view.list(&ListQuery { dir, after: after.cloned(), limit, with_values: false, revision: None })?;
    let mut page = ServicePage { revision: view.revision(), services: Vec::new(), more_after: None };
    let last = listed.children.last().map(|last| last.name.clone()).filter(|_| listed.more);
    let mut counted = 0;
    let maintained = maintenance::services(view)?;
    let is_here =
        |name: &[u8]| after.is_none_or(|after| name > &after[..]) && last.as_ref().is_none_or(|last| name <= &last[..]);
    let mut names: BTreeSet<Bytes> = listed.children.into_iter().map(|child| child.name).collect();
    names.extend(
        maintained
            .keys()
            .chain(protected.keys())
            .map(|name| Bytes::from(name.to_string()))
            .filter(|name| is_here(name)),
    );
    for listed in names {
        let name = std::str::from_utf8(&listed).ok().and_then(|name| ServiceName::new(name).ok());
        let Some(name) = name else { continue };
        if !may_see(view, reader, &name)? {
            continue;
        }
        let known = ServiceFacts { name: &name, records: maintained.get(&name), protection: protected.get(&name) };
        let mut service = v1::services_response::Service {
            name: name.as_str().to_owned(),
            ..v1::services_response::Service::default()
        };
        known.each(view, cache, "", None, |instance| {
            service.instances += u64::from(!instance.absent);
            service.healthy += u64::from(is_healthy(&instance) && !instance.spare);
            service.unreadable += u64::from(!instance.malformed.is_empty());
            true
        })?;
        counted += service.instances;
        page.services.push(service);
        if counted > COUNTED_MAX {
            page.more_after = Some(listed);
            return Ok(page);
        }
    }
    page.more_after = last;
    Ok(page)
}

/// `None`: the answer is too large.
fn resolved(
    view: &StoreView<'_>,
    cache: &InstanceCache,
    filter: &Filter,
    protection: Option<Protection>,
    at: Option<Revision>,
) -> Result<Option<Resolved>, ReadError> {
    let (records, limit) = (maintenance::records(view, &filter.service, at)?, filter.limit.unwrap_or(usize::MAX));
    let (mut instances, mut bytes, mut fits) = (Vec::new(), 0, true);
    let known = ServiceFacts { name: &filter.service, records: Some(&records), protection: protection.as_ref() };
    known.each(view, cache, &filter.after, at, |instance| {
        if filter.wants(&instance) {
            bytes += instance.encoded_len();
            instances.push(instance);
            fits = instances.len() <= INSTANCES_MAX && bytes <= ANSWER_BYTES_MAX;
        }
        fits && instances.len() <= limit
    })?;
    let (revision, more, protected) = (at.unwrap_or(view.revision()), instances.len() > limit, protection.is_some());
    instances.truncate(limit);
    Ok(fits.then_some(Resolved { revision, instances, protected, more, records, protection }))
}

impl ServiceFacts<'_> {
    pub fn show(&self, id: &str, stored: Option<&ParsedInstance>) -> Option<v1::Instance> {
        let (expired, record) =
            (self.protection.and_then(|it| it.expired.get(id)), self.records.and_then(|it| it.get(id)));
        let mut shown = listed_natively((self.name, id), stored, expired, record)?;
        shown.spare = shown.expired && self.protection.is_some_and(|it| it.withheld.contains(id));
        Some(shown)
    }

    /// Visits the listed instances in order of their ids, from an id on, until `visit` says false.
    fn each(
        &self,
        view: &StoreView<'_>,
        cache: &InstanceCache,
        from: &str,
        at: Option<Revision>,
        mut visit: impl FnMut(v1::Instance) -> bool,
    ) -> Result<(), ReadError> {
        let expired = self.protection.into_iter().flat_map(|protection| protection.expired.keys());
        let others: BTreeSet<&str> =
            expired.chain(self.records.into_iter().flat_map(Records::keys)).map(String::as_str).collect();
        let (mut others, mut goes_on) = (others.into_iter().filter(|id| *id >= from).peekable(), true);
        let mut show = |id: &str, stored: Option<&ParsedInstance>| {
            goes_on = goes_on && self.show(id, stored).is_none_or(&mut visit);
            goes_on
        };
        let (start, end) = self.name.span();
        scan(view, ([&start, from.as_bytes()].concat().into(), end), at, |kv| {
            let Some(id) = self.name.id_in(&kv.key) else { return true };
            while let Some(other) = others.next_if(|other| *other <= id).filter(|other| *other != id) {
                show(other, None);
            }
            show(id, Some(&cache.parse((self.name, id), &kv.key, &kv.value, kv.meta)))
        })?;
        others.all(|other| show(other, None));
        Ok(())
    }
}

pub(super) fn settings(view: &StoreView<'_>, service: &ServiceName) -> Result<ServiceSettings, ReadError> {
    let found = view.get(&service.key(), None)?;
    Ok(found.map_or_else(ServiceSettings::default, |kv| ServiceSettings::read(&kv.value).0))
}
