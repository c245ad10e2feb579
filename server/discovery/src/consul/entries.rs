//! The writes behind `catalog/register` and `catalog/deregister`. They name their host, and bring results of checks.
//!
//! Invariants:
//! - A registration is one transaction, so a refused one changes nothing.
//! - A registration needs the right on the host only if it changes the record, or names no instance.
//! - The quota does not refuse a registration that only changes results, because agents report health this way.

use std::collections::{BTreeMap, BTreeSet};

use quorate_member::{Freshness, Needs};
use quorate_services::hosts::address_of;
use quorate_services::{Check, DiscoveryError, Document, HostName, HostRecord, OnHost};
use quorate_state::command::{Compare, Delete, Span, Target, Txn, TxnOp};

use super::placement::RegisteredBy;
use super::{ReadInstance, Replacement, merged, prepare};
use crate::catalog::ConsulId;
use crate::claims::ClaimingTxn;
use crate::hosts::{StoredHost, owning, put_record};
use crate::register::removal;
use crate::report::unchanged_since;
use crate::{Services, changing, retry};

/// The checks of one request. This bounds its transaction.
const CHECKS_MAX: usize = 128;

#[derive(Debug, Clone)]
pub struct CatalogEntry {
    pub host: HostName,
    /// Only its id, addresses and metadata count.
    pub node: HostRecord,
    /// `node` counts only if the host has no record.
    pub skip_node_update: bool,
    /// With the field `consul`. Without an address, it gets that of the host.
    pub instance: Option<Document>,
    /// Each with the id of its instance, which is empty for a check of the host.
    pub checks: Vec<(String, Check)>,
    /// Removes the other checks of `instance`. Without an instance, it removes those of the host.
    pub replace_checks: bool,
}

/// The checks for instances that are registered already, by their ids.
type ChecksByInstance = BTreeMap<String, Vec<Check>>;

impl CatalogEntry {
    /// Moves the checks into the node and the instance, and returns the others.
    fn sort_checks(&mut self) -> Result<ChecksByInstance, DiscoveryError> {
        if self.checks.len() > CHECKS_MAX {
            return Err(DiscoveryError::invalid(format!("the request has more than {CHECKS_MAX} checks; split it")));
        }
        let (mut sorted, mut ids) = (ChecksByInstance::new(), BTreeSet::new());
        // Of two checks with one id, the later one counts.
        for (owner, mut check) in std::mem::take(&mut self.checks).into_iter().rev() {
            prepare(&mut check)?;
            if ids.insert(check.id.clone()) {
                sorted.entry(owner).or_default().insert(0, check);
            }
        }
        self.node.checks = sorted.remove("").unwrap_or_default();
        if let Some(instance) = &mut self.instance {
            instance.checks.iter_mut().try_for_each(prepare)?;
            let own = instance.consul.as_ref().and_then(|origin| sorted.remove(&origin.id));
            instance.checks.extend(own.unwrap_or_default());
        }
        Ok(sorted)
    }

    fn record_after(&self, stored: &StoredHost) -> HostRecord {
        let old = stored.record.clone().unwrap_or_default();
        let node = if self.skip_node_update && stored.record.is_some() { old.clone() } else { self.node.clone() };
        let mut record = HostRecord {
            checks: merged(&old.checks, &self.node.checks, self.replace_checks && self.instance.is_none()),
            maintenance: old.maintenance,
            agent: old.agent,
            alias_of: None,
            ..node
        };
        if record.agent.is_none() && stored.record.as_ref() != Some(&record) {
            // The agent may fail before the leader has seen its key.
            record.agent = stored.alive.as_ref().map(|alive| alive.agent.clone());
        }
        record
    }
}

impl Services {
    /// Writes a host, an instance on it, and results of checks.
    pub async fn register_in_catalog(&self, mut entry: CatalogEntry) -> Result<(), DiscoveryError> {
        let mut others = entry.sort_checks()?;
        let of_instance = entry.instance.as_mut().map(|instance| &mut instance.checks);
        let checks: Vec<&mut Check> =
            others.values_mut().chain(of_instance).flatten().chain(&mut entry.node.checks).collect();
        self.encrypt_queries(checks).await?;
        let own = self.clone().of_host(Some(entry.host.clone()));
        let attempt = || async {
            let Some(plan) = Box::pin(own.plan_entry(&entry, &others)).await? else { return Ok(None) };
            let has_record = plan.puts(&entry.host.key());
            let writer = if plan.grows { own.clone() } else { own.vital() };
            if Box::pin(writer.write_claiming(plan)).await? {
                if has_record {
                    own.until_copied(&entry.host).await;
                }
                return Ok(Some(()));
            }
            Ok(None)
        };
        retry(format!("host {}", entry.host), attempt).await
    }

    /// `None`: another write came between the reads.
    async fn plan_entry(
        &self,
        entry: &CatalogEntry,
        others: &ChecksByInstance,
    ) -> Result<Option<ClaimingTxn>, DiscoveryError> {
        let (host, mut plan) = (&entry.host, self.begin_claiming().await?);
        let needs = if entry.instance.is_none() && others.is_empty() { owning(host) } else { Needs::Login };
        let stored = self.read_host(host, Freshness::LOCAL, needs).await?;
        let record = entry.record_after(&stored);
        if stored.record.as_ref() == Some(&record) {
            // A new instance must not outlast the removal of its host.
            plan.guards.push(Compare::equal(host.key(), Target::Exists(true)));
        } else {
            let is_larger =
                |old: &HostRecord| old.metadata != record.metadata || old.checks.len() < record.checks.len();
            plan.grows = stored.record.as_ref().is_none_or(is_larger);
            plan.txn.compares.push(stored.unchanged());
            plan.txn.then.push(put_record(&stored.name, &record)?);
        }
        if let Some(mut asked) = entry.instance.clone() {
            if asked.address.is_empty() {
                address_of(host, Some(&record)).unwrap_or_default().clone_into(&mut asked.address);
            }
            asked.on_host = Some(OnHost::new(stored.name, Some(self.copy_of(record))));
            if !self.plan_registration(asked, entry.replace_checks, RegisteredBy::Catalog, &mut plan).await? {
                return Ok(None);
            }
        }
        for (id, checks) in others {
            let id = ConsulId::Instance(id);
            let old = self.read_on_host(id).await?.ok_or_else(|| id.unknown())?;
            let add = |document: &mut Document| document.checks = merged(&document.checks, checks, false);
            let Some(replacement) = Replacement::edit(&old, add) else { return Ok(None) };
            self.plan_replacement(replacement, &mut plan).await?;
        }
        Ok(Some(plan))
    }

    /// Removes an instance of a host if it exists, and ends its maintenance. The right on its service allows that, and
    /// so does the right on the host. `service` chooses among the instances of several owners.
    pub async fn deregister_from_catalog(
        &self,
        host: &HostName,
        id: &str,
        service: Option<&str>,
    ) -> Result<(), DiscoveryError> {
        let id = ConsulId::Instance(id);
        let attempt = || async {
            let mut plan = self.begin_claiming().await?;
            let Some(holder) = self.meant_on(host, id, service).await? else { return Ok(Some(())) };
            let name = &holder.name;
            let only_owns = !self.has_right(changing(name)).await? && self.has_right(owning(host)).await?;
            let mut then = Vec::from(removal(name));
            then.push(TxnOp::Delete(Delete::new(Span::Key(name.maintenance_key()))));
            plan.txn = Txn { compares: vec![unchanged_since(name, holder.meta.mod_revision)], then, ..Txn::default() };
            let is_done = if only_owns && holder.document.on_host.is_some() {
                self.remove_as_owner(host, plan.txn).await?
            } else {
                self.write_claiming(plan).await?
            };
            Ok(is_done.then_some(()))
        };
        retry(id, attempt).await
    }

    /// Removes a check of a host, or of an instance there, if it exists.
    pub async fn remove_catalog_check(&self, host: &HostName, id: &str) -> Result<(), DiscoveryError> {
        let stored = self.read_host(host, Freshness::LINEARIZABLE, Needs::Login).await?;
        if stored.record.is_some_and(|record| record.checks.iter().any(|check| check.id == id))
            && (self.has_right(owning(host)).await?
                || self.own_holders(Some(host), ConsulId::Check(id)).await?.is_empty())
        {
            let remove = |stored: &StoredHost| {
                Ok(stored.record.clone().map(|mut record| {
                    record.checks.retain(|check| check.id != id);
                    record
                }))
            };
            return Box::pin(self.vital().change_record(host, remove)).await.map(drop);
        }
        let own = self.clone().of_host(Some(host.clone()));
        let attempt = || async {
            let plan = own.begin_claiming().await?;
            let Some(old) = own.read_on_host(ConsulId::Check(id)).await? else { return Ok(Some(())) };
            Ok(own
                .write_edit(&old, plan, |document| document.checks.retain(|check| check.id != id))
                .await?
                .then_some(()))
        };
        retry(ConsulId::Check(id), attempt).await
    }

    /// The instance that has an id on the named host, and on no other one.
    async fn read_on_host(&self, id: ConsulId<'_>) -> Result<Option<ReadInstance>, DiscoveryError> {
        let Some(host) = &self.host else { return Ok(None) };
        let Some(holder) = self.meant_on(host, id, None).await? else { return Ok(None) };
        // The read refuses a caller without the right.
        let read = self.read_instance(holder.name.clone()).await?;
        Ok((read.has(id) && read.host() == holder.document.host()).then_some(read))
    }
}
