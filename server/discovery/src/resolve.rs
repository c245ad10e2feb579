//! Lists the instances of a service, and the services.
//!
//! Invariants:
//! - An answer comes from one view of the store. Only the expired instances of a protected service do not.
//! - An answer is complete, or is refused as too large.
//! - A reader sees only services whose instances it may read. A cursor names no other one. The right is checked in the
//!   view of the answer, and after the expired instances were added.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use quorate_member::ReadSteps;
use quorate_member::{Freshness, Needs, SenderRights, StoreView, Weight, scan};
use quorate_proto::{Revision, v1};
use quorate_services::maintenance::Records;
use quorate_services::names::ROOT;
use quorate_services::{DiscoveryError, ServiceName, ServiceSettings};
use quorate_services::{FoundService, is_healthy};
use quorate_state::command::Span;
use quorate_state::outcome::Fault;
use quorate_state::view::{ListQuery, ReadError};

use super::Services;
use super::instance_cache::InstanceCache;
use super::maintenance;
use super::protection::Protection;

const INSTANCES_MAX: usize = 10_000;
/// The bytes of one answer. gRPC clients accept 4 MiB.
const ANSWER_BYTES_MAX: usize = 3 << 20;
/// A page of services ends when it has counted this many instances.
const COUNTED_MAX: u64 = 50_000;
/// How long a read waits until the protection task has seen the newest expiries. The store has them already.
pub(super) const EXPIRY_PATIENCE: Duration = Duration::from_secs(1);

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
}

#[derive(Debug)]
pub struct ServicePage {
    pub revision: Revision,
    /// In order of their names.
    pub services: Vec<v1::services_response::Service>,
    /// The page ends after this name, and more services follow.
    pub more_after: Option<Bytes>,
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

    /// Adds the expired instances of a protected service.
    pub(super) fn add_expired(&mut self, protection: &Protection, filter: &Filter) {
        self.protected = true;
        let expired = protection.expired.values().map(|instance| {
            let mut instance = v1::Instance::clone(instance);
            if let Some(record) = self.records.get(&instance.id) {
                record.show(&mut instance);
            }
            instance
        });
        self.instances.extend(expired.filter(|instance| filter.wants(instance)));
        // An instance that is registered again is listed as it is. An expired instance tells more than an absent one.
        let rank = |instance: &v1::Instance| (instance.absent, instance.expired);
        self.instances.sort_by(|left, right| left.id.cmp(&right.id).then(rank(left).cmp(&rank(right))));
        self.instances.dedup_by(|later, earlier| later.id == earlier.id);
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
        self.matching(&reading, filter).await
    }

    /// The same for instances that become the answer of the call. A large answer waits for room.
    pub async fn resolve_answer(&self, filter: &Filter, fresh: Freshness) -> Result<Resolved, DiscoveryError> {
        let reading = self.reading(&filter.service, fresh).await?;
        self.call.make_answer(|| self.matching(&reading, filter), Resolved::bytes).await
    }

    async fn matching(&self, reading: &ReadSteps<'_>, filter: &Filter) -> Result<Resolved, DiscoveryError> {
        let (mut resolved, changed) = self.stored_instances(reading, filter, None).await?;
        if let Some(protection) = self.protection(&filter.service, changed).await {
            resolved.add_expired(&protection, filter);
            reading.check().await?;
        }
        if let Some(limit) = filter.limit {
            resolved.more = resolved.instances.len() > limit;
            resolved.instances.truncate(limit);
        }
        Ok(resolved)
    }

    /// The matching instances in the store, and the revision at which an instance was last added or removed.
    pub(super) async fn stored_instances(
        &self,
        reading: &ReadSteps<'_>,
        filter: &Filter,
        at: Option<Revision>,
    ) -> Result<(Resolved, Revision), DiscoveryError> {
        let (wanted, cache) = (filter.clone(), Arc::clone(&self.shared().instances));
        let read = reading.read(Weight::Heavy, move |view| {
            let changed = children_revision(view, &wanted.service)?;
            let records = maintenance::records(view, &wanted.service, at)?;
            let mut absent: BTreeSet<&str> = records.keys().map(String::as_str).collect();
            let (mut instances, mut bytes) = (Vec::new(), 0);
            each(view, &cache, (&wanted.service, &wanted.after), at, |mut instance| {
                if let Some(record) = records.get(&instance.id) {
                    absent.remove(&*instance.id);
                    record.show(&mut instance);
                }
                if wanted.wants(&instance) {
                    bytes += instance.encoded_len();
                    instances.push(instance);
                }
                instances.len() <= wanted.limit.unwrap_or(INSTANCES_MAX).min(INSTANCES_MAX) && bytes <= ANSWER_BYTES_MAX
            })?;
            let fits = instances.len() <= INSTANCES_MAX && bytes <= ANSWER_BYTES_MAX;
            let absent = absent.into_iter().filter_map(|id| Some(records.get(id)?.absent(&wanted.service, id)));
            instances.extend(absent.filter(|instance| wanted.wants(instance)));
            instances.sort_by(|left, right| left.id.cmp(&right.id));
            let revision = at.unwrap_or(view.revision());
            Ok((fits, Resolved { revision, instances, protected: false, more: false, records }, changed))
        });
        let (fits, resolved, changed) = read.await?;
        if !fits {
            return Err(DiscoveryError::TooLarge(format!(
                "service {} has more than {INSTANCES_MAX} instances, or {ANSWER_BYTES_MAX} bytes of them, that match; \
                 name tags or a zone",
                filter.service
            )));
        }
        Ok((resolved, changed))
    }

    /// The protection of a service, with all expiries up to a revision taken into account.
    pub(super) async fn protection(&self, service: &ServiceName, upto: Revision) -> Option<Protection> {
        self.shared().protections.reached(upto, EXPIRY_PATIENCE).await;
        self.shared().protections.of(service)
    }

    /// Reads a service for DNS from this member's store, without a barrier. `None`: there is no such service. Refused if
    /// the caller may not read it.
    pub async fn find_service(&self, service: &ServiceName) -> Result<Option<FoundService>, DiscoveryError> {
        let filter = Filter::all(service.clone());
        let reading = self.reading(service, Freshness::LOCAL).await?;
        let (mut resolved, _) = self.stored_instances(&reading, &filter, None).await?;
        if let Some(protection) = self.shared().protections.of(service) {
            resolved.add_expired(&protection, &filter);
        }
        resolved.instances.retain(|instance| !instance.absent);
        for warned in resolved.instances.iter_mut().filter(|instance| instance.health() == v1::Health::Warning) {
            warned.weight = warned.warning_weight.unwrap_or(warned.weight);
        }
        let (reader, is_empty) = (service.clone(), resolved.instances.is_empty());
        let read = reading.read(Weight::Light, move |view| {
            let is_known = !is_empty || view.get(&reader.key(), None)?.is_some();
            is_known.then(|| settings(view, &reader)).transpose()
        });
        Ok(read.await?.map(|settings| FoundService { instances: resolved.instances, settings }))
    }

    /// A page of services that follow the name `after`.
    pub async fn services(
        &self,
        after: Option<Bytes>,
        limit: usize,
        fresh: Freshness,
    ) -> Result<ServicePage, DiscoveryError> {
        let (reader, cache) = (self.call.sender(), Arc::clone(&self.shared().instances));
        let read = self
            .call
            .read(fresh, listing(), Weight::Heavy, move |view| services(view, &reader, &cache, after.clone(), limit));
        Ok(read.await?)
    }
}

/// The next services that the reader may see. The page is empty only if there are none.
fn services(
    view: &StoreView<'_>,
    reader: &SenderRights,
    cache: &InstanceCache,
    mut after: Option<Bytes>,
    limit: usize,
) -> Result<ServicePage, ReadError> {
    loop {
        let mut page = some_services(view, reader, cache, after.as_ref(), limit)?;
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
    cache: &InstanceCache,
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
    names.extend(maintained.keys().map(|name| Bytes::from(name.to_string())).filter(|name| is_here(name)));
    for listed in names {
        let name = std::str::from_utf8(&listed).ok().and_then(|name| ServiceName::new(name).ok());
        let Some(name) = name else { continue };
        if !may_see(view, reader, &name)? {
            continue;
        }
        let records = maintained.get(&name);
        let mut service = v1::services_response::Service {
            name: name.as_str().to_owned(),
            ..v1::services_response::Service::default()
        };
        each(view, cache, (&name, ""), None, |instance| {
            let in_maintenance = records.is_some_and(|records| records.contains_key(&instance.id));
            service.instances += 1;
            service.healthy += u64::from(is_healthy(&instance) && !in_maintenance);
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

/// Visits the instances of a service in order of their ids, from an id on, until `visit` says false.
fn each(
    view: &StoreView<'_>,
    cache: &InstanceCache,
    (service, from): (&ServiceName, &str),
    at: Option<Revision>,
    mut visit: impl FnMut(v1::Instance) -> bool,
) -> Result<(), ReadError> {
    let (start, end) = service.span();
    scan(view, ([&start, from.as_bytes()].concat().into(), end), at, |kv| {
        cache.at(&kv.key, &kv.value, kv.meta).is_none_or(&mut visit)
    })
}

fn children_revision(view: &StoreView<'_>, service: &ServiceName) -> Result<Revision, ReadError> {
    let directory = view.stat(service.directory().as_bytes())?.directory;
    Ok(directory.map_or(Revision::ZERO, |directory| directory.children_revision))
}

pub(super) fn settings(view: &StoreView<'_>, service: &ServiceName) -> Result<ServiceSettings, ReadError> {
    let found = view.get(&service.key(), None)?;
    Ok(found.map_or_else(ServiceSettings::default, |kv| ServiceSettings::read(&kv.value).0))
}
