//! Health reports of instances.
//!
//! Each TTL check has a key whose lease lasts as long as the check's TTL. A report that changes nothing only renews
//! this lease and writes nothing.
//!
//! Invariants:
//! - A document is written only if it changes and nobody has changed it since it was read. It keeps its lease.
//! - Doors admit reports at any request rate. A report counts for the rate here, unless it only renews TTL checks. It
//!   renews them first, so a limit never makes a check expire.
//! - A report that changes nothing never waits for apply. Any other one keeps its checks alive while it waits.

use std::convert::Infallible;
use std::time::Duration;

use quorate_proto::{LeaseId, Revision, v1};
use quorate_services::document::note;
use quorate_services::{DiscoveryError, Document, Health, InstanceName, Reported};
use quorate_state::command::{Compare, Expect, Owner, Target, Txn, TxnOp};
use tokio::time::sleep;

use super::register::Found;
use super::{Services, maintenance, put, retry, ttl_keys};

/// A request that has waited this long renews its leases. The shortest one lasts a second.
pub(super) const RENEWAL_PAUSE: Duration = Duration::from_millis(250);

/// The positions of the TTL checks that a change of a document renews.
type RenewedChecks = Vec<usize>;

impl Services {
    /// Stores the health that an instance reports. All its TTL checks pass. Returns its overall health.
    pub async fn report(
        &self,
        name: &InstanceName,
        reported: Reported,
    ) -> Result<(v1::Header, Health), DiscoveryError> {
        let report = self.take_report(name, |document| {
            document.reported = reported.clone();
            let mut renewed = RenewedChecks::new();
            for (at, check) in document.checks.iter_mut().enumerate().filter(|(_, check)| check.ttl_ms.is_some()) {
                (check.status, check.note, check.silent) = (Health::Passing, String::new(), false);
                renewed.push(at);
            }
            Ok(renewed)
        });
        report.await
    }

    /// Stores the result of one TTL check, and renews it. Returns the overall health of the instance.
    pub async fn report_check(
        &self,
        name: &InstanceName,
        check: &str,
        reported: Reported,
    ) -> Result<(v1::Header, Health), DiscoveryError> {
        self.take_report(name, |document| set_result(name, document, check, &reported)).await
    }

    /// Renews the checks of a report as this member knows them, and stores the report unless it changes nothing.
    pub(super) async fn take_report(
        &self,
        name: &InstanceName,
        change: impl Fn(&mut Document) -> Result<RenewedChecks, DiscoveryError>,
    ) -> Result<(v1::Header, Health), DiscoveryError> {
        let mut leases = Vec::new();
        // This state may be stale, so only the rewrite reports that something is missing.
        if let Some(found) = self.find_locally(name).await?
            && let Some((stored, mut document)) = found.stored.as_ref().zip(found.document().cloned())
            && let Ok(renewed) = change(&mut document)
        {
            leases.extend(renewed.iter().filter_map(|at| found.ttl_keys.lease(*at, document.checks.get(*at)?.ttl_ms?)));
            document.settle();
            let has_all = !leases.is_empty() && leases.len() == renewed.len();
            let mut is_stored = has_all && found.is_recorded() && found.document() == Some(&document);
            let as_read = [
                unchanged_since(name, stored.meta.mod_revision),
                maintenance::unchanged(name, found.maintenance.as_ref()),
            ];
            for lease in &leases {
                is_stored &= self.call.renew_if(*lease, as_read.to_vec()).await?;
            }
            if is_stored {
                return Ok((self.call.header(found.revision), document.health()));
            }
        }
        let renewing = async {
            sleep(RENEWAL_PAUSE).await;
            self.keep_renewing(&leases).await
        };
        tokio::select! {
            biased;
            done = Box::pin(self.rewrite(name, Vec::new(), change)) => done,
            never = renewing => match never {},
        }
    }

    /// Renews leases for a request that waits for the cluster, because its client sends no other one meanwhile.
    pub(super) async fn keep_renewing(&self, leases: &[LeaseId]) -> Infallible {
        loop {
            let mut ttls_ms = Vec::new();
            for lease in leases {
                // The request itself reports a failure.
                ttls_ms.push(self.call.renew(*lease).await.unwrap_or(0));
            }
            sleep(Duration::from_millis(ttls_ms.into_iter().min().unwrap_or(0) / 4).max(RENEWAL_PAUSE)).await;
        }
    }

    /// Changes a document if the compares hold. Returns the overall health of the instance.
    pub(super) async fn rewrite(
        &self,
        name: &InstanceName,
        compares: Vec<Compare>,
        change: impl Fn(&mut Document) -> Result<RenewedChecks, DiscoveryError>,
    ) -> Result<(v1::Header, Health), DiscoveryError> {
        let attempt = || async {
            self.call.barrier().await?;
            let Found { stored, maintenance: record, ttl_keys, revision, .. } = self.find(name, None).await?;
            let mut stored = stored.ok_or_else(|| DiscoveryError::NotFound { name: name.to_string() })?;
            stored.apply_record(record.as_ref());
            let mut document = stored.readable(name)?.clone();
            let mut puts = Vec::new();
            let renewed = change(&mut document)?;
            for &at in &renewed {
                let Some(ttl_ms) = document.checks.get(at).and_then(|check| check.ttl_ms) else { continue };
                if self.keep_alive(ttl_keys.lease(at, ttl_ms)).await? == 0 {
                    puts.push(ttl_keys::start(name, at, ttl_ms));
                }
            }
            document.settle();
            let health = document.health();
            let is_changed = stored.document.as_ref() != Ok(&document);
            if is_changed || renewed.is_empty() {
                self.call.count_request()?;
            }
            if is_changed {
                puts.insert(0, put_document(name, &document)?);
            }
            if puts.is_empty() {
                return Ok(Some((self.call.header(revision), health)));
            }
            let as_read =
                [unchanged_since(name, stored.meta.mod_revision), maintenance::unchanged(name, record.as_ref())];
            let unchanged = compares.iter().cloned().chain(as_read).collect();
            let txn = Txn { compares: unchanged, then: puts, otherwise: Vec::new() };
            match self.vital().call.write_if(txn).await? {
                // The caller's compares may have failed, and would fail again.
                None if !compares.is_empty() => Err(DiscoveryError::Contended { name: name.to_string() }),
                written => Ok(written.map(|written| (written.header, health))),
            }
        };
        retry(name, attempt).await
    }
}

/// Gives the TTL check with this id the reported result.
pub(super) fn set_result(
    name: &InstanceName,
    document: &mut Document,
    id: &str,
    reported: &Reported,
) -> Result<RenewedChecks, DiscoveryError> {
    let found = document.checks.iter_mut().enumerate().find(|(_, check)| check.id == id && !id.is_empty());
    let (at, check) =
        found.ok_or_else(|| DiscoveryError::NotFound { name: format!("check {:?} of {name}", note(id)) })?;
    if check.result_of.is_some() {
        return Err(DiscoveryError::invalid(format!(
            "the check {id:?} has no TTL here; report to the agent of its host, or send its result by catalog/register"
        )));
    }
    if check.ttl_ms.is_none() {
        return Err(DiscoveryError::invalid(format!(
            "the check {id:?} has no TTL; the cluster makes it, and takes no reports for it"
        )));
    }
    (check.status, check.note, check.silent) = (reported.health, reported.note.clone(), false);
    Ok(vec![at])
}

/// The document was last written at this revision.
pub(super) fn unchanged_since(name: &InstanceName, revision: Revision) -> Compare {
    Compare::equal(name.key(), Target::ModRevision(revision))
}

pub(super) fn put_document(name: &InstanceName, document: &Document) -> Result<TxnOp, DiscoveryError> {
    Ok(TxnOp::Put(put(name.key(), document, Owner::Keep, Expect::Anything)?))
}
