//! Health reports of instances.
//!
//! Each TTL check has a key whose lease lasts as long as the check's TTL. A report that changes nothing only renews
//! this lease and writes nothing.
//!
//! Invariants:
//! - A document is written only if it changes and nobody has changed it since it was read. It keeps its lease.

use bytes::Bytes;
use quorate_proto::{LeaseId, Revision, v1};
use quorate_state::command::{Compare, Expect, Owner, Put, Target, Txn, TxnOp};

use super::check::Kind;
use super::document::{Document, Health, Reported};
use super::error::DiscoveryError;
use super::instance::StoredInstance;
use super::maintenance::{self, Record};
use super::names::InstanceName;
use super::{ATTEMPTS_MAX, Services, changing, get, put};
use crate::{Weight, new_lease_id};

/// An instance before a change.
struct ReportedInstance {
    /// In maintenance if a maintenance record exists, whatever the document says.
    stored: StoredInstance,
    ttl_checks: Vec<TtlCheck>,
    record: Option<Record>,
    revision: Revision,
}

struct TtlCheck {
    /// The position in the document.
    check: usize,
    ttl_ms: u64,
    /// The lease of its key. `None`: the check needs a new key.
    lease: Option<LeaseId>,
}

impl Services {
    /// Stores the health that an instance reports. Returns its overall health.
    pub async fn report(
        &self,
        name: &InstanceName,
        reported: Reported,
    ) -> Result<(v1::Header, Health), DiscoveryError> {
        self.rewrite(name, true, Vec::new(), |document| document.reported = reported.clone()).await
    }

    /// Changes a document if the compares hold. Returns the overall health of the instance. `is_report`: the instance
    /// itself has reported, so its TTL checks pass.
    pub(super) async fn rewrite(
        &self,
        name: &InstanceName,
        is_report: bool,
        compares: Vec<Compare>,
        change: impl Fn(&mut Document),
    ) -> Result<(v1::Header, Health), DiscoveryError> {
        // The loop repeats a write that met another one. With compares it cannot know whether they failed instead.
        let attempts = if compares.is_empty() { ATTEMPTS_MAX } else { 1 };
        for _ in 0..attempts {
            let ReportedInstance { stored, ttl_checks, record, revision } = self.find_instance(name).await?;
            let mut document = stored.readable(name)?.clone();
            change(&mut document);
            let mut puts = Vec::new();
            for ttl in ttl_checks.into_iter().filter(|_| is_report) {
                let check = &mut document.checks[ttl.check];
                (check.status, check.note) = (Health::Passing, String::new());
                if self.keep_alive(ttl.lease).await? == 0 {
                    let owner = Owner::Ttl { lease: new_lease_id(), ttl_ms: ttl.ttl_ms };
                    puts.push(TxnOp::Put(Put::new(name.ttl_key(ttl.check), Bytes::new(), owner)));
                }
            }
            document.settle();
            let health = document.health();
            if stored.document.as_ref() != Ok(&document) {
                puts.insert(0, put_document(name, &document)?);
            }
            if puts.is_empty() {
                return Ok((self.call.header(revision), health));
            }
            let as_read =
                [unchanged_since(name, stored.meta.mod_revision), maintenance::unchanged(name, record.as_ref())];
            let unchanged = compares.iter().cloned().chain(as_read).collect();
            let txn = Txn { compares: unchanged, then: puts, otherwise: Vec::new() };
            if let Some(written) = self.call.write_if(txn).await? {
                return Ok((written.header, health));
            }
        }
        Err(DiscoveryError::Contended { name: name.to_string() })
    }

    async fn find_instance(&self, name: &InstanceName) -> Result<ReportedInstance, DiscoveryError> {
        self.call.barrier().await?;
        let reader = name.clone();
        let read = self.call.read_checked(changing(name), Weight::Light, move |view, _| {
            let Some(mut stored) = get(view, &reader.key())? else { return Ok(None) };
            let record = maintenance::record(view, &reader)?;
            stored.apply_record(record.as_ref());
            let mut ttl_checks = Vec::new();
            for (check, asked) in stored.document.iter().flat_map(|document| document.checks.iter().enumerate()) {
                let Some(Kind::Ttl(ttl_ms)) = asked.kind() else { continue };
                let lease = view.get(&reader.ttl_key(check), None)?.and_then(|kv| kv.meta.lease);
                let record = lease.map(|lease| view.lease(lease)).transpose()?.flatten();
                let lease = lease.filter(|_| record.is_some_and(|record| record.ttl_ms == ttl_ms));
                ttl_checks.push(TtlCheck { check, ttl_ms, lease });
            }
            Ok(Some(ReportedInstance { stored, ttl_checks, record, revision: view.revision() }))
        });
        read.await?.ok_or_else(|| DiscoveryError::NotFound { name: name.to_string() })
    }
}

/// The document was last written at this revision.
pub(super) fn unchanged_since(name: &InstanceName, revision: Revision) -> Compare {
    Compare::equal(name.key(), Target::ModRevision(revision))
}

pub(super) fn put_document(name: &InstanceName, document: &Document) -> Result<TxnOp, DiscoveryError> {
    Ok(TxnOp::Put(put(name.key(), document, Owner::Keep, Expect::Anything)?))
}
