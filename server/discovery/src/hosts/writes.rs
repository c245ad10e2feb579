//! Maintenance and removal of hosts.
//!
//! Invariants:
//! - A removal deletes the record last. So a removal that stops halfway can be repeated.
//! - It leaves instances with a lease, whose programs would register them again. It also leaves the maintenance records
//!   of instances, which must outlast a reboot.

use std::sync::Arc;

use quorate_member::Freshness;
use quorate_proto::{Key, v1};
use quorate_services::{DiscoveryError, HostName, HostRecord, ListedInstance, Maintenance};
use quorate_state::command::{Command, Compare, Delete, Span, Txn, TxnOp};

use super::{StoredHost, as_read, owning, put_record};
use crate::claims::succeeded;
use crate::register::removal;
use crate::{ATTEMPTS_MAX, ListedHost, Services, retry};

/// One command removes at most this many instances, so that other writes do not wait long for it.
const STEP_INSTANCES: usize = 128;

impl Services {
    /// Starts or ends the maintenance of a host, and so of all its instances.
    pub async fn maintain_host(
        &self,
        host: &HostName,
        maintenance: Option<Maintenance>,
    ) -> Result<v1::Header, DiscoveryError> {
        let has_expired = self.shared().protections.has_expired_on(host);
        let is_known = self.owned_host(host).await?.is_some() || has_expired || self.host.as_ref() == Some(host);
        let change = |stored: &StoredHost| {
            if let Some(named) = &stored.alias_of {
                return Err(DiscoveryError::invalid(format!("{host} is an alias; name the host {named}")));
            }
            if !is_known {
                return Err(DiscoveryError::NotFound { name: format!("host {host}") });
            }
            let record = HostRecord { maintenance: maintenance.clone(), ..stored.record.clone().unwrap_or_default() };
            Ok(Some(record).filter(|record| *record != HostRecord::default()))
        };
        let header = self.vital().change_record(host, change).await?;
        if has_expired && let Err(error) = self.raise_indexes().await {
            tracing::debug!(%error, "blocking queries were not told of the maintenance of expired instances");
        }
        Ok(header)
    }

    /// Removes a host with its aliases and instances. Returns the number of these instances. `None`: it is unknown.
    pub async fn remove_host(&self, host: &HostName) -> Result<(v1::Header, Option<usize>), DiscoveryError> {
        let (mut removed, mut is_done) = (None, false);
        for _ in 0..ATTEMPTS_MAX {
            // A second look finds instances that came meanwhile. A new record belongs to an agent that has joined again.
            let is_left = |listed: &ListedHost| {
                listed.meta.is_none() && listed.alive.is_none() && permanent(listed).next().is_some()
            };
            let Some(listed) = self.owned_host(host).await?.filter(|listed| !is_done || is_left(listed)) else {
                return Ok((self.call.header(self.call.member().revision()), removed));
            };
            is_done |= self.remove_listed(&listed, removed.get_or_insert(0)).await?;
        }
        Err(DiscoveryError::Contended { name: format!("host {host}") })
    }

    /// Counts the instances in `removed`. False: the host has changed since it was listed.
    pub(super) async fn remove_listed(&self, host: &ListedHost, removed: &mut usize) -> Result<bool, DiscoveryError> {
        for step in permanent(host).collect::<Vec<_>>().chunks(STEP_INSTANCES) {
            let mut txn = Txn { compares: unchanged(host), ..Txn::default() };
            for instance in step {
                txn.compares.push(as_read(instance.name.key(), Some(instance.meta)));
                txn.then.extend(removal(&instance.name));
            }
            if !self.remove_as_owner(&host.name, txn).await? {
                return Ok(false);
            }
            *removed += step.len();
        }
        let mut txn =
            Txn { compares: unchanged(host), then: vec![delete(host.name.alive_key())], otherwise: Vec::new() };
        let aliases = self.read_catalog(|contents| contents.hosts.aliases_of(&host.name)).await?;
        txn.then.extend(host.record.as_ref().map(|_| delete(host.name.key())));
        for (address, meta) in aliases {
            txn.compares.push(as_read(address.key(), Some(meta)));
            txn.then.push(delete(address.key()));
        }
        self.remove_as_owner(&host.name, txn).await
    }

    /// Submits deletes that the right on the host allows. The audit log names the key of the host.
    pub(crate) async fn remove_as_owner(&self, host: &HostName, txn: Txn) -> Result<bool, DiscoveryError> {
        let asked = Txn { then: vec![delete(host.key())], ..Txn::default() };
        Ok(succeeded(&self.call.write_extended(Command::Txn(asked), Command::Txn(txn)).await?.done)?)
    }

    /// Replaces the record of a host. `None` deletes it.
    pub(crate) async fn change_record(
        &self,
        host: &HostName,
        change: impl Fn(&StoredHost) -> Result<Option<HostRecord>, DiscoveryError>,
    ) -> Result<v1::Header, DiscoveryError> {
        let attempt = || async {
            let stored = self.read_host(host, Freshness::LINEARIZABLE, owning(host)).await?;
            let op = match change(&stored)? {
                record if record == stored.record && stored.alias_of.is_none() => None,
                Some(record) => Some(put_record(&stored.name, &record)?),
                None => Some(delete(host.key())),
            };
            if let Some(op) = op {
                let txn = Txn { compares: vec![stored.unchanged()], then: vec![op], otherwise: Vec::new() };
                if !succeeded(&self.call.write_decided(Command::Txn(txn)).await?.done)? {
                    return Ok(None);
                }
            }
            self.until_copied(host).await;
            Ok(Some(self.call.header(self.call.member().revision())))
        };
        retry(format!("host {host}"), attempt).await
    }

    /// A host as it is now, if the caller has the right on it.
    async fn owned_host(&self, host: &HostName) -> Result<Option<Arc<ListedHost>>, DiscoveryError> {
        self.call.reading(Freshness::LINEARIZABLE, owning(host)).await?.check().await?;
        self.read_catalog(|contents| contents.hosts.get(host).cloned()).await
    }
}

/// The record and the key `alive` are as they were listed.
pub(super) fn unchanged(host: &ListedHost) -> Vec<Compare> {
    // The key of a host without a record may have an alias.
    let record = host.meta.map(|meta| as_read(host.name.key(), Some(meta)));
    record.into_iter().chain([as_read(host.name.alive_key(), host.alive.as_ref().map(|alive| alive.meta))]).collect()
}

fn permanent(host: &ListedHost) -> impl Iterator<Item = &ListedInstance> {
    host.instances().map(|instance| &**instance).filter(|instance| instance.meta.lease.is_none())
}

pub(super) fn delete(key: Key) -> TxnOp {
    TxnOp::Delete(Delete::new(Span::Key(key)))
}
