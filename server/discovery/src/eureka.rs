//! The writes of Eureka's API. An instance has a lease of its own, which heartbeats renew by the name of the instance.
//!
//! Invariants:
//! - A heartbeat writes nothing. It calls an instance unknown only after a read barrier.
//! - Each write may be repeated without harm, and compares that the document is as it was read.
//! - These writes neither replace nor remove an instance of another API. They only switch its maintenance.
//! - An override is no maintenance: it ends with its instance, so the next deployment serves again.
//! - An instance that has expired has not ended while a protection lists it. A change stores it again, with a new lease.

use quorate_member::{Freshness, Weight, new_lease_id};
use quorate_proto::Revision;
use quorate_services::origin::native_name;
use quorate_services::{
    DiscoveryError, Document, EurekaOrigin, EurekaStatus, Health, InstanceName, Maintenance, Reported,
};
use quorate_state::command::{Expect, Owner, Txn, TxnOp};

use super::register::{Found, already_registered};
use super::report::unchanged_since;
use super::{Services, changing, maintenance, put, retry};

/// An instance as a request names it.
#[derive(Debug, Clone)]
pub struct EurekaName {
    pub native: InstanceName,
    pub id: String,
}

#[derive(Debug, Clone, Copy)]
pub enum OverrideChange {
    Set(EurekaStatus),
    /// If there is an override, a status replaces the one that the instance has registered.
    End(Option<EurekaStatus>),
}

impl EurekaName {
    pub fn new(app: &str, id: &str) -> Result<Self, DiscoveryError> {
        Ok(Self { native: native_name(app, id)?, id: id.to_owned() })
    }

    /// `None`: there is no instance. An instance of another API is an error.
    fn own<'f>(&self, found: &'f Found) -> Result<Option<(&'f Document, &'f EurekaOrigin)>, DiscoveryError> {
        let Some(stored) = &found.stored else { return Ok(None) };
        let own = found.document().and_then(|document| Some((document, document.eureka.as_deref()?)));
        let own = own.filter(|(_, origin)| origin.id == self.id && !origin.is_misplaced(&self.native));
        own.map(Some).ok_or_else(|| already_registered(&self.native, stored))
    }

    fn unknown(&self) -> DiscoveryError {
        DiscoveryError::NotFound { name: self.native.to_string() }
    }
}

impl Services {
    /// Registers an instance, or replaces an earlier registration of its id.
    pub async fn register_eureka(&self, asked: &Document) -> Result<(), DiscoveryError> {
        asked.check().map_err(DiscoveryError::Invalid)?;
        let origin = asked.eureka.as_deref().ok_or_else(|| DiscoveryError::invalid("the field eureka is missing"))?;
        let name = EurekaName::new(&origin.app, &origin.id)?;
        let attempt = || async {
            let found = self.find_current(&name).await?;
            self.check_aliases(&name.native, asked).await?;
            let old = name.own(&found)?;
            let granted_ms = self.renew_found(&found).await?;
            let old = old.map(|(_, old)| old).filter(|_| granted_ms > 0);
            if old.is_some_and(|old| (1..old.dirty_ms).contains(&origin.dirty_ms)) {
                return Ok(Some(()));
            }
            let expired = self.expired(&name, &found).await?.map(|(_, origin)| origin);
            let earlier = old.or(expired.as_ref()).and_then(|old| old.overridden_status);
            let overridden_status = earlier.or(origin.overridden_status);
            // No override sends callers to an instance which says that it cannot serve.
            let can_serve = matches!(origin.own_status, EurekaStatus::Up | EurekaStatus::OutOfService);
            let status = overridden_status.filter(|_| can_serve).unwrap_or(origin.own_status);
            let mut document = asked.clone();
            set_origin(&mut document, EurekaOrigin { status, overridden_status, ..origin.clone() });
            let ttl_ms = origin.lease_ms();
            let owner = if granted_ms == ttl_ms { Owner::Keep } else { Owner::Ttl { lease: new_lease_id(), ttl_ms } };
            Ok(self.store_eureka(&name.native, &found, document, owner).await?.then_some(()))
        };
        retry(&name.native, attempt).await
    }

    /// A heartbeat. `NotFound` asks the client to register, also if it has changed its instance at a later `dirty_ms`.
    pub async fn renew_eureka(&self, name: &EurekaName, dirty_ms: i64) -> Result<(), DiscoveryError> {
        // A client that registers without a time would be asked again at each heartbeat.
        let is_current = |origin: &EurekaOrigin| origin.id == name.id && !(1..dirty_ms).contains(&origin.dirty_ms);
        self.call.read(Freshness::LOCAL, changing(&name.native), Weight::Light, |_| Ok(())).await?;
        // The catalog may lag. But the lease ends with the key, so a renewal proves that the instance exists.
        let listed = self.shared().catalog.last_known(&name.native);
        let listed = listed.filter(|listed| listed.document.eureka.as_deref().is_some_and(is_current));
        if self.keep_alive(listed.and_then(|listed| listed.meta.lease)).await? > 0 {
            return Ok(());
        }
        let found = Box::pin(self.find_current(name)).await?;
        if let Ok(Some((_, origin))) = name.own(&found)
            && self.renew_found(&found).await? > 0
            && is_current(origin)
        {
            return Ok(());
        }
        // Doors admit heartbeats at any rate, so one that fails counts here.
        self.call.count_request()?;
        Err(name.unknown())
    }

    pub async fn cancel_eureka(&self, name: &EurekaName) -> Result<(), DiscoveryError> {
        let attempt = || async {
            let found = self.find_current(name).await?;
            if name.own(&found)?.is_none() {
                // The members learn only from the delete of a key that an instance is gone.
                self.change_eureka(name, |_, _| {}).await?;
            } else if self.remove(&name.native, vec![unchanged_since(&name.native, revision_of(&found))]).await?.1 {
                return Ok(Some(()));
            }
            Ok(None)
        };
        retry(&name.native, attempt).await
    }

    /// Sets or ends an override. An instance of another API is in maintenance for each status but `Up`.
    pub async fn override_eureka(&self, name: &EurekaName, change: OverrideChange) -> Result<(), DiscoveryError> {
        let changed = self.change_eureka(name, |document, old| {
            let (overridden_status, own_status) = match change {
                OverrideChange::Set(status) => (Some(status), old.own_status),
                OverrideChange::End(status) => (None, old.overridden_status.and(status).unwrap_or(old.own_status)),
            };
            let status = overridden_status.unwrap_or(own_status);
            set_origin(document, EurekaOrigin { status, own_status, overridden_status, ..old.clone() });
        });
        match changed.await {
            Err(DiscoveryError::Exists { .. }) => {}
            changed => return changed,
        }
        let maintenance = match change {
            OverrideChange::Set(EurekaStatus::Up) | OverrideChange::End(_) => None,
            OverrideChange::Set(status) => Some(Maintenance { note: note_of(status) }),
        };
        self.set_maintenance(&name.native, maintenance).await.map(drop)
    }

    /// Adds or replaces metadata, until the next registration.
    pub async fn annotate_eureka(&self, name: &EurekaName, pairs: &[(String, String)]) -> Result<(), DiscoveryError> {
        self.change_eureka(name, |document, _| document.metadata.extend(pairs.iter().cloned())).await
    }

    async fn change_eureka(
        &self,
        name: &EurekaName,
        change: impl Fn(&mut Document, &EurekaOrigin),
    ) -> Result<(), DiscoveryError> {
        let attempt = || async {
            let found = self.find_current(name).await?;
            let (mut document, origin, owner) = if let Some((old, origin)) = name.own(&found)? {
                (old.clone(), origin.clone(), Owner::Keep)
            } else {
                let (last, origin) = self.expired(name, &found).await?.ok_or_else(|| name.unknown())?;
                let owner = Owner::Ttl { lease: new_lease_id(), ttl_ms: origin.lease_ms() };
                (last, origin, owner)
            };
            change(&mut document, &origin);
            Ok(self.store_eureka(&name.native, &found, document, owner).await?.then_some(()))
        };
        retry(&name.native, attempt).await
    }

    /// The last document of an instance that is not stored, if a protection lists it.
    async fn expired(
        &self,
        name: &EurekaName,
        found: &Found,
    ) -> Result<Option<(Document, EurekaOrigin)>, DiscoveryError> {
        if found.stored.is_some() {
            return Ok(None);
        }
        let protection = self.current_protections().await?.of(&name.native.service);
        let listed = protection.as_ref().and_then(|protection| protection.expired.get(&name.native.id));
        let own = listed.and_then(|listed| Some((listed.document.clone(), *listed.document.eureka.clone()?)));
        Ok(own.filter(|(_, origin)| origin.id == name.id))
    }

    async fn find_current(&self, name: &EurekaName) -> Result<Found, DiscoveryError> {
        self.call.barrier().await?;
        self.find(&name.native, None).await
    }

    /// Returns the time to live in ms, or 0 if the instance has no lease any more.
    async fn renew_found(&self, found: &Found) -> Result<u64, DiscoveryError> {
        self.keep_alive(found.stored.as_ref().and_then(|stored| stored.meta.lease)).await
    }

    /// Completes a document, and writes it if it differs. False: another write came first.
    async fn store_eureka(
        &self,
        name: &InstanceName,
        found: &Found,
        mut document: Document,
        owner: Owner,
    ) -> Result<bool, DiscoveryError> {
        let (record, old) = (found.maintenance.as_ref(), found.document());
        document.maintenance = record.map(|record| record.maintenance().clone()).or_else(|| old?.maintenance.clone());
        let amazon_zone = || document.eureka.as_ref()?.amazon.as_ref()?.get("availability-zone");
        document.zone = document.metadata.get("zone").or_else(amazon_zone).cloned().unwrap_or_default();
        document.steer(&name.id, &self.steered_weights(&name.service).await?);
        document.settle();
        document.check().map_err(DiscoveryError::Invalid)?;
        if owner == Owner::Keep && old == Some(&document) {
            return Ok(true);
        }
        let compares = vec![unchanged_since(name, revision_of(found)), maintenance::unchanged(name, record)];
        let then = vec![TxnOp::Put(put(name.key(), &document, owner, Expect::Anything)?)];
        let is_report = old.is_some_and(|old| old.reported != document.reported && old.metadata == document.metadata);
        let services = if is_report { self.vital() } else { self.clone() };
        Ok(services.call.write_if(Txn { compares, then, otherwise: Vec::new() }).await?.is_some())
    }
}

/// Also gives the status to the other APIs, as the reported health.
fn set_origin(document: &mut Document, origin: EurekaOrigin) {
    document.reported = match origin.status {
        EurekaStatus::Up => Reported::default(),
        status => Reported { health: Health::Critical, note: note_of(status) },
    };
    document.eureka = Some(Box::new(origin));
}

fn note_of(status: EurekaStatus) -> String {
    format!("Eureka status {}", status.name())
}

fn revision_of(found: &Found) -> Revision {
    found.stored.as_ref().map_or(Revision::ZERO, |stored| stored.meta.mod_revision)
}
