//! Maintenance: a record beside the document of an instance. The document ends with the lease of its program. The
//! record stays until an operator ends the maintenance.
//!
//! The document has the maintenance, too, for programs that read documents themselves.
//!
//! Invariants:
//! - An instance is in maintenance if it has a record, or if its document says so.
//! - One transaction changes both. A write that copies the record into a document compares that the record is
//!   unchanged.
//! - The record of an instance that never returns ends with a lease of its own.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_member::{StoreView, Weight, new_lease_id, scan};
use quorate_proto::{LeaseId, Revision, v1};
use quorate_services::maintenance::{AWAY_MAX_MS, MaintenanceValue, Record, Records};
use quorate_services::names::{MAINTENANCE_PREFIX, maintenance_of, span_of_prefix};
use quorate_services::{DiscoveryError, Health, HostName, InstanceName, Maintenance, ServiceName};
use quorate_state::command::{Compare, Delete, Owner, Put, Span, Target, Txn, TxnOp};
use quorate_state::view::ReadError;
use tokio::time::sleep;

use super::register::Found;
use super::report::{put_document, unchanged_since};
use super::{Services, retry};

/// The records of registered instances are renewed this often.
const RENEWED_EVERY: Duration = Duration::from_mins(10);
const PATIENCE: Duration = Duration::from_secs(5);

/// The records of a service.
pub fn records(view: &StoreView<'_>, service: &ServiceName, at: Option<Revision>) -> Result<Records, ReadError> {
    let mut records = Records::new();
    scan(view, service.maintenance_span(), at, |kv| {
        if let Some(name) = maintenance_of(&kv.key) {
            records.insert(name.id, Record::of(&kv));
        }
        true
    })?;
    Ok(records)
}

pub fn record(view: &StoreView<'_>, name: &InstanceName) -> Result<Option<Record>, ReadError> {
    Ok(view.get(&name.maintenance_key(), None)?.as_ref().map(Record::of))
}

/// All records, by service.
pub fn services(view: &StoreView<'_>) -> Result<BTreeMap<ServiceName, Records>, ReadError> {
    let mut services: BTreeMap<ServiceName, Records> = BTreeMap::new();
    scan(view, span_of_prefix(MAINTENANCE_PREFIX), None, |kv| {
        if let Some(name) = maintenance_of(&kv.key) {
            services.entry(name.service).or_default().insert(name.id, Record::of(&kv));
        }
        true
    })?;
    Ok(services)
}

/// The record was not written since it was read.
pub fn unchanged(name: &InstanceName, record: Option<&Record>) -> Compare {
    let revision = record.map_or(Revision::ZERO, |record| record.meta.mod_revision);
    Compare::equal(name.maintenance_key(), Target::ModRevision(revision))
}

/// The operation that updates the record. `None`: it is up to date.
pub fn update_record(
    name: &InstanceName,
    maintenance: Option<&Maintenance>,
    record: Option<&Record>,
) -> Result<Option<TxnOp>, DiscoveryError> {
    update_record_on(None, name, maintenance, record)
}

/// The same for an instance of a host. `None`: the record keeps its host.
pub fn update_record_on(
    host: Option<&HostName>,
    name: &InstanceName,
    maintenance: Option<&Maintenance>,
    record: Option<&Record>,
) -> Result<Option<TxnOp>, DiscoveryError> {
    let host = host.or_else(|| record?.host()).cloned();
    let owner = match (maintenance, record) {
        (None, None) => return Ok(None),
        (None, Some(_)) => return Ok(Some(TxnOp::Delete(Delete::new(Span::Key(name.maintenance_key()))))),
        (Some(maintenance), Some(record)) if record.maintenance == *maintenance && record.host == host => {
            return Ok(None);
        }
        (Some(_), Some(_)) => Owner::Keep,
        (Some(_), None) => Owner::Ttl { lease: new_lease_id(), ttl_ms: AWAY_MAX_MS },
    };
    let value = MaintenanceValue { maintenance: maintenance.cloned().unwrap_or_default(), host };
    let value = serde_json::to_vec(&value).map_err(|error| DiscoveryError::invalid(error.to_string()))?;
    Ok(Some(TxnOp::Put(Put::new(name.maintenance_key(), value.into(), owner))))
}

impl Services {
    /// Starts or ends the maintenance of an instance. Returns its overall health. `None`: it is not registered.
    pub async fn set_maintenance(
        &self,
        name: &InstanceName,
        maintenance: Option<Maintenance>,
    ) -> Result<(v1::Header, Option<Health>), DiscoveryError> {
        let attempt = || async {
            self.call.barrier().await?;
            let Found { stored, maintenance: record, revision, .. } = self.find(name, None).await?;
            let is_listed = || {
                let protection = self.shared().protections.of(&name.service);
                protection.is_some_and(|protection| protection.expired.contains_key(&name.id))
            };
            if stored.is_none() && record.is_none() && !(maintenance.is_some() && is_listed()) {
                return Err(DiscoveryError::NotFound { name: name.to_string() });
            }
            let host = stored.as_ref().and_then(|stored| stored.document.as_ref().ok()?.host());
            let mut then = Vec::from_iter(update_record_on(host, name, maintenance.as_ref(), record.as_ref())?);
            let mut health = maintenance.is_some().then_some(Health::Maintenance);
            // Maintenance can end even if the document cannot be read.
            let only_ends = maintenance.is_none() && record.is_some();
            if let Some(stored) = stored.as_ref().filter(|stored| stored.document.is_ok() || !only_ends) {
                let mut document = stored.readable(name)?.clone();
                document.maintenance.clone_from(&maintenance);
                document.settle();
                health = Some(document.health());
                // The index of a service must show the end of a record, also if the document never had it.
                if stored.document.as_ref() != Ok(&document) || !then.is_empty() {
                    then.push(put_document(name, &document)?);
                }
            }
            if then.is_empty() {
                return Ok(Some((self.call.header(revision), health)));
            }
            let at = stored.map_or(Revision::ZERO, |stored| stored.meta.mod_revision);
            let compares = vec![unchanged_since(name, at), unchanged(name, record.as_ref())];
            let txn = Txn { compares, then, otherwise: Vec::new() };
            if let Some(written) = self.vital().call.write_if(txn).await? {
                if at == Revision::ZERO
                    && is_listed()
                    && let Err(error) = self.raise_indexes().await
                {
                    tracing::debug!(%error, "blocking queries were not told of the maintenance of an expired instance");
                }
                return Ok(Some((written.header, health)));
            }
            Ok(None)
        };
        retry(name, attempt).await
    }

    /// Renews the records of the instances that are registered.
    async fn renew_records(&self) -> Result<(), DiscoveryError> {
        let read = self.call.read_unchecked(Weight::Heavy, |view| {
            let mut leases: Vec<LeaseId> = Vec::new();
            for (service, records) in services(view)? {
                for (id, record) in records {
                    let name = InstanceName { service: service.clone(), id };
                    if view.get(&name.key(), None)?.is_some() {
                        leases.extend(record.meta.lease);
                    }
                }
            }
            Ok(leases)
        });
        for lease in read.await? {
            self.within(PATIENCE).keep_alive(Some(lease)).await?;
        }
        Ok(())
    }
}

/// Renews records. Never completes. All members do this: it costs little, and no member depends on another.
pub async fn run(discovery: Services) -> Result<(), std::convert::Infallible> {
    loop {
        sleep(RENEWED_EVERY).await;
        if let Err(error) = discovery.renew_records().await {
            tracing::debug!(%error, "the records of instances in maintenance were not renewed");
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_state::outcome::Meta;

    use super::*;

    #[test]
    fn the_bytes_of_a_record_do_not_change() {
        let name = InstanceName::new("web", "a").unwrap();
        for (note, golden) in [("new disk", r#"{"note":"new disk"}"#), ("", "{}")] {
            let maintenance = Maintenance { note: note.to_owned() };
            let Ok(Some(TxnOp::Put(put))) = update_record(&name, Some(&maintenance), None) else { panic!("it is put") };
            assert_eq!(put.value.as_deref(), Some(golden.as_bytes()));
            assert!(matches!(put.owner, Owner::Ttl { ttl_ms: 7_776_000_000, .. }));
            let meta = Meta {
                create_revision: Revision(2),
                mod_revision: Revision(2),
                version: 1,
                lease: None,
                created_ms: 0,
                modified_ms: 0,
            };
            assert_eq!(Record::new(golden.as_bytes(), meta).maintenance, maintenance);
        }
    }
}
