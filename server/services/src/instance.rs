//! Converts instances between the native API and the stored documents.
//!
//! Invariants:
//! - A [`Registration`] is within all bounds.
//! - Every document can be shown to clients. One that cannot be read is shown with the reason.

use quorate_proto::v1;
use quorate_proto::{LeaseId, Revision};
use quorate_state::outcome::{KeyValue, Meta};

use super::check::{Check, Kind};
use super::document::{Document, Health, Maintenance, Reported, check_note};
use super::error::DiscoveryError;
use super::hosts::{HostName, OnHost};
use super::maintenance::Record;
use super::names::{InstanceName, ServiceName};

const TTL_MS: std::ops::RangeInclusive<u64> = 1_000..=86_400_000;
const TTL_DEFAULT_MS: u64 = 15_000;

/// A checked request to register an instance.
#[derive(Debug, Clone)]
pub struct Registration {
    pub name: InstanceName,
    /// The document of a new registration.
    pub document: Document,
    /// The request names a health, which replaces the reported one.
    pub reports: bool,
    /// `None`: the instance is permanent.
    pub ttl_ms: Option<u64>,
    pub lease: Option<LeaseId>,
    /// Continue the registration of another lease that has the same address and port.
    pub adopts: bool,
    /// Succeed another lease that has the same address and port, when it leaves or falls silent.
    pub stands_by: bool,
}

/// The document at the key of an instance.
#[derive(Debug, Clone)]
pub struct StoredInstance {
    /// The error says why it cannot be read.
    pub document: Result<Document, String>,
    pub meta: Meta,
}

impl Registration {
    pub fn new(request: v1::RegisterInstance) -> Result<Self, DiscoveryError> {
        let v1::RegisterInstance { instance, ttl_ms, lease_id, permanent, adopt, standby, await_checks, .. } = request;
        let instance = instance.ok_or_else(|| DiscoveryError::invalid("register.instance is missing"))?;
        let ttl_ms = match ttl_ms {
            _ if permanent => None,
            0 => Some(TTL_DEFAULT_MS),
            ttl_ms if TTL_MS.contains(&ttl_ms) => Some(ttl_ms),
            ttl_ms => {
                let (least, most) = (TTL_MS.start(), TTL_MS.end());
                return Err(DiscoveryError::invalid(format!("ttl_ms {ttl_ms} is not between {least} and {most}")));
            }
        };
        if permanent && lease_id != 0 {
            return Err(DiscoveryError::invalid("a permanent instance has no lease; leave lease_id out"));
        }
        let name = InstanceName::new(instance.service.clone(), instance.id.clone())?;
        name.check_dns()?;
        let reports = instance.health() != v1::Health::Unspecified;
        let document = document(instance, await_checks)?;
        document.write().map_err(DiscoveryError::TooLarge)?;
        Ok(Self { name, document, reports, ttl_ms, lease: LeaseId::new(lease_id), adopts: adopt, stands_by: standby })
    }

    /// The lease of `stored`, if this registration may continue with it.
    pub fn adopted_lease(&self, stored: &StoredInstance) -> Option<LeaseId> {
        stored.meta.lease.filter(|_| self.adopts && self.ttl_ms.is_some() && self.has_address_of(stored))
    }

    /// Whether `stored` has the same address and port.
    pub fn has_address_of(&self, stored: &StoredInstance) -> bool {
        let is_same = |old: &Document| (&old.address, old.port) == (&self.document.address, self.document.port);
        stored.document.as_ref().is_ok_and(is_same)
    }

    /// The document that replaces `old`, which a predecessor wrote. It is as [`Self::over`], but the predecessor's report
    /// stays only with a TTL check. Without one, no report may ever follow, and a last "critical" would stay for ever.
    pub fn after(&self, old: &Document) -> Document {
        let mut new = self.over(old);
        if new.checks.iter().all(|check| check.ttl_ms.is_none()) {
            new.reported.clone_from(&self.document.reported);
            new.settle();
        }
        new
    }

    /// The document that replaces `old`, which the same registration wrote. Maintenance, reported health and the
    /// results of unchanged checks stay.
    pub fn over(&self, old: &Document) -> Document {
        let mut new = self.document.clone();
        new.maintenance.clone_from(&old.maintenance);
        if !self.reports {
            new.reported.clone_from(&old.reported);
        }
        for check in &mut new.checks {
            // A new token, or the first encryption of a query, must not take an instance out of service.
            let same = old.checks.iter().find(|before| before.is_same(check));
            if let Some(before) = same.or_else(|| old.checks.iter().find(|before| before.is_same_but_for_query(check)))
            {
                (check.status, check.silent) = (before.status, before.silent);
                check.note.clone_from(&before.note);
            }
        }
        new.settle();
        new
    }
}

pub fn reported(health: i32, note: String) -> Result<Reported, DiscoveryError> {
    let health = match v1::Health::try_from(health) {
        Ok(v1::Health::Passing) => Health::Passing,
        Ok(v1::Health::Warning) => Health::Warning,
        Ok(v1::Health::Critical) => Health::Critical,
        _ => return Err(DiscoveryError::invalid("health is PASSING, WARNING or CRITICAL in a report")),
    };
    check_note(&note).map_err(DiscoveryError::Invalid)?;
    Ok(Reported { health, note })
}

/// Checks a change of maintenance. `None` ends it.
pub fn maintenance(on: bool, note: String) -> Result<Option<Maintenance>, DiscoveryError> {
    check_note(&note).map_err(DiscoveryError::Invalid)?;
    Ok(on.then_some(Maintenance { note }))
}

fn document(instance: v1::Instance, awaits_checks: bool) -> Result<Document, DiscoveryError> {
    let invalid = DiscoveryError::Invalid;
    let said = v1::Health::try_from(instance.health)
        .map_err(|_| invalid(format!("health {} is not known to this version", instance.health)))?;
    let health = match said {
        v1::Health::Unspecified | v1::Health::Passing => Health::Passing,
        v1::Health::Warning => Health::Warning,
        v1::Health::Critical => Health::Critical,
        v1::Health::Maintenance => return Err(invalid("maintenance is set by SetMaintenance".to_owned())),
    };
    check_note(&instance.health_note).map_err(invalid)?;
    let mut checks: Vec<Check> = instance.checks.into_iter().map(Check::from_wire).collect();
    // An instance that reports a good health is trusted until the first checks. A TTL check passes only by a report.
    if !awaits_checks && matches!(said, v1::Health::Passing | v1::Health::Warning) {
        for check in checks.iter_mut().filter(|check| !matches!(check.kind(), Some(Kind::Ttl(_)))) {
            check.status = Health::Passing;
        }
    }
    let number = |what: &str, number: u32| {
        u16::try_from(number).map_err(|_| invalid(format!("the {what} {number} is above {}", u16::MAX)))
    };
    let host = Some(instance.host).filter(|host| !host.is_empty()).map(HostName::new).transpose()?;
    let mut document = Document {
        address: instance.address,
        port: number("port", instance.port)?,
        tags: instance.tags,
        metadata: instance.metadata.into_iter().collect(),
        weight: match number("weight", instance.weight)? {
            0 => 100,
            weight => weight,
        },
        zone: instance.zone,
        health: None,
        health_note: String::new(),
        reported: Reported { health, note: instance.health_note },
        maintenance: None,
        checks,
        consul: None,
        eureka: None,
        on_host: host.map(|host| OnHost::new(host, None)),
        unknown: serde_json::Map::new(),
    };
    document.settle();
    document.check().map_err(invalid)?;
    Ok(document)
}

impl StoredInstance {
    pub fn new(kv: &KeyValue) -> Self {
        Self { document: Document::read(&kv.value), meta: kv.meta }
    }

    /// Sets maintenance if a record exists and the document does not say so.
    pub fn apply_record(&mut self, record: Option<&Record>) {
        if let (Ok(document), Some(record)) = (&mut self.document, record)
            && document.maintenance.is_none()
        {
            document.maintenance = Some(record.maintenance().clone());
            document.settle();
        }
    }

    /// The document, or an error for the caller.
    pub fn readable(&self, name: &InstanceName) -> Result<&Document, DiscoveryError> {
        let malformed = |reason: &String| DiscoveryError::Malformed { name: name.to_string(), reason: reason.clone() };
        self.document.as_ref().map_err(malformed)
    }

    pub fn to_wire(&self, name: &InstanceName) -> v1::Instance {
        match &self.document {
            Ok(document) => to_wire(name, document, self.meta),
            Err(reason) => malformed(&name.service, &name.id, reason),
        }
    }
}

pub(crate) fn to_wire(name: &InstanceName, document: &Document, meta: Meta) -> v1::Instance {
    let metadata = document.shown_metadata().map(|(name, value)| (name.to_owned(), value.to_owned()));
    let [weight, warning_weight] = document.shares();
    v1::Instance {
        service: name.service.as_str().to_owned(),
        id: name.id.clone(),
        create_revision: meta.create_revision.get(),
        mod_revision: meta.mod_revision.get(),
        lease_id: LeaseId::wire(meta.lease),
        address: document.address.clone(),
        port: document.port.into(),
        tags: document.tags.clone(),
        metadata: metadata.chain(document.port_metadata()).collect(),
        weight,
        zone: document.zone.clone(),
        health: v1::Health::from(document.health()).into(),
        checks: document.checks.iter().map(Check::to_wire).collect(),
        health_note: document.health_note.clone(),
        warning_weight: document.consul.as_ref().map(|_| warning_weight),
        consul_id: document.consul.as_ref().map(|origin| origin.id.clone()).unwrap_or_default(),
        host: document.host().map(HostName::to_string).unwrap_or_default(),
        expired: document.on_host.as_ref().is_some_and(OnHost::is_kept),
        ..v1::Instance::default()
    }
}

pub(crate) fn malformed(service: &ServiceName, id: &str, reason: &str) -> v1::Instance {
    v1::Instance {
        service: service.to_string(),
        id: id.to_owned(),
        malformed: reason.to_owned(),
        ..v1::Instance::default()
    }
}

/// The metadata of a document that has just replaced `old` at `revision`.
pub fn new_meta(old: Option<&Meta>, revision: Revision, lease: Option<LeaseId>) -> Meta {
    let at = old.copied().unwrap_or(Meta {
        create_revision: revision,
        mod_revision: revision,
        version: 0,
        lease,
        created_ms: 0,
        modified_ms: 0,
    });
    Meta { mod_revision: revision, version: at.version + 1, lease, ..at }
}
