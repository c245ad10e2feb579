//! The leader's job for hosts. It notes failed agents, copies records into instances, applies the protection of their
//! services, ends sessions, and removes hosts that failed long ago.
//!
//! Invariants:
//! - A new leader goes on where the old one stopped.
//! - Each write of a key compares what was read. The write that wins such a race starts the next round.
//! - While no host changes, it writes nothing. Without hosts it does not load the catalog.
//!
//! Example: the lease of an agent ends. The first round ends its sessions, and marks the record. The second copies the
//! record into the instances, where the protection counts them. The third makes them critical, or keeps them.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::error::RequestError;
use quorate_member::holds::{SessionChecks, StoredSession};
use quorate_member::while_leading;
use quorate_proto::{Key, Revision};
use quorate_services::hosts::is_of_hosts;
use quorate_services::{DiscoveryError, HostName, HostRecord, ListedInstance};
use quorate_state::command::{Command, LeaseEnd, Txn, TxnOp};
use quorate_state::outcome::Rejection;
use tokio::time::{Instant, sleep, sleep_until};

use super::writes::{delete, unchanged};
use super::{as_read, put_record, sessions};
use crate::follower::ParsedChange;
use crate::report::put_document;
use crate::{ListedHost, Services};

/// A failed host is removed after 72 hours, as in Consul.
const FAILED_MAX_MS: u64 = 72 * 3_600_000;
/// The time between two looks for such hosts.
const SWEEP_EVERY: Duration = Duration::from_mins(10);
/// The changes of this time share a round, because each round visits all hosts and sessions.
const ROUND_PAUSE: Duration = Duration::from_millis(50);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const PATIENCE: Duration = Duration::from_secs(10);
/// Keys and bytes of one command, so that other writes do not wait long for it.
const STEP_KEYS: usize = 128;
const STEP_BYTES: usize = 1 << 20;

/// What the job knows from the follower.
#[derive(Default)]
pub struct HostWatch {
    has_hosts: bool,
    /// The sessions that depend on a host.
    sessions: BTreeMap<Key, (HostName, StoredSession)>,
    /// The sessions whose check has failed. It may pass again before the next round.
    failed: BTreeSet<Key>,
}

/// Independent writes that share commands.
struct HostWrites<'a> {
    discovery: &'a Services,
    nested: Vec<TxnOp>,
    bytes: usize,
}

/// Runs the job whenever this member leads.
pub async fn run(discovery: Services) -> Result<(), Infallible> {
    while_leading(discovery.call.member(), || lead(&discovery)).await;
    Ok(())
}

async fn lead(discovery: &Services) -> Infallible {
    let (mut known, mut protections) = (discovery.shared().hosts.subscribe(), discovery.shared().protections.changes());
    let (mut done, mut sweep) = (Revision::ZERO, Instant::now() + SWEEP_EVERY);
    loop {
        if known.borrow_and_update().has_hosts {
            match Box::pin(round(discovery, done)).await {
                Ok(revision) => done = revision,
                Err(error) => {
                    tracing::debug!(%error, "not all hosts are up to date; the leader tries again");
                    sweep = Instant::now();
                    sleep(RETRY_PAUSE).await;
                }
            }
            sleep(ROUND_PAUSE).await;
        }
        // The senders live in the discovery.
        tokio::select! {
            biased;
            () = sleep_until(sweep) => (done, sweep) = (Revision::ZERO, Instant::now() + SWEEP_EVERY),
            _ = protections.changed() => done = Revision::ZERO,
            _ = known.changed() => {}
        }
    }
}

impl HostWatch {
    /// Returns whether the job needs a round.
    pub fn apply(&mut self, change: &ParsedChange) -> bool {
        let Some((value, meta)) = &change.value else {
            self.sessions.remove(&change.key);
            self.failed.remove(&change.key);
            return self.has_hosts;
        };
        if let Some(session) = StoredSession::at(&change.key, value, *meta).filter(|it| !it.record.checks.is_empty())
            && let Ok(host) = HostName::new(session.record.node.clone())
        {
            self.sessions.insert(change.key.clone(), (host, session));
        }
        if let Some((host, ids)) = sessions::failing_checks(change) {
            let names_one = |checks: &SessionChecks| sessions::named_checks(checks).any(|named| ids.contains(&named));
            let failed = self.sessions.iter().filter(|(_, (own, it))| own == host && names_one(&it.record.checks));
            self.failed.extend(failed.map(|(key, _)| key.clone()));
        }
        // A copy may have outlasted the last record.
        let copy = change.instance.as_ref().and_then(|instance| instance.document.on_host.as_ref()?.record.as_ref());
        self.has_hosts |= !self.sessions.is_empty() || is_of_hosts(&change.key) || copy.is_some();
        self.has_hosts
    }
}

/// Attends to all sessions, and to the hosts that have changed after `done`. Returns the revision of what it has seen.
async fn round(discovery: &Services, done: Revision) -> Result<Revision, DiscoveryError> {
    let reader = discovery.within(PATIENCE);
    let read = reader.read_catalog(|contents| {
        let (hosts, mut leases) = (&contents.hosts, Vec::new());
        discovery.shared().hosts.send_if_modified(|known| {
            for (key, (host, session)) in &mut known.sessions {
                let (checks, host) = (&mut session.record.checks, hosts.get(host).map(Arc::as_ref));
                // Release 0.4.0 stored no owners. Without access control, a check may move to another service.
                if checks.owners.is_empty()
                    || !discovery.call.member().has_access_control() && sessions::has_failed(checks, host)
                {
                    sessions::bind_again(checks, host);
                }
                if known.failed.contains(key) || sessions::has_failed(checks, host) {
                    leases.push(session.id.lease());
                }
            }
            false
        });
        (leases, hosts.all().filter(|host| host.changed > done).cloned().collect::<Vec<_>>(), contents.revision)
    });
    let (leases, hosts, revision) = read.await?;
    for leases in leases.chunks(STEP_KEYS) {
        let revoke = Command::LeaseRevoke { leases: leases.to_vec(), cause: LeaseEnd::Asked };
        match discovery.within(PATIENCE).call.write_unbounded(revoke).await {
            Ok(_) | Err(RequestError::Rejected(Rejection::LeaseNotFound { .. })) => {}
            Err(error) => return Err(error.into()),
        }
    }
    let mut writes = HostWrites::new(discovery);
    for host in &hosts {
        writes.attend(host).await?;
    }
    writes.flush().await.map(|()| revision)
}

impl<'a> HostWrites<'a> {
    fn new(discovery: &'a Services) -> Self {
        Self { discovery, nested: Vec::new(), bytes: 0 }
    }

    async fn attend(&mut self, host: &ListedHost) -> Result<(), DiscoveryError> {
        // A copy or a move drops the lease. Such a key would keep a dead host alive, and bar its agent.
        if host.alive.as_ref().is_some_and(|alive| alive.meta.lease.is_none()) {
            return self.add(host, None, Ok(delete(host.name.alive_key()))).await;
        }
        let now_ms = u64::try_from(self.discovery.call.member().tasks().wall_ms()).unwrap_or(0);
        if let Some(record) = &host.record {
            let agent = record.agent_after(host.alive.as_ref(), now_ms);
            if agent != record.agent {
                let record = HostRecord { agent, ..record.clone() };
                if record.has_failed() {
                    tracing::info!(host = %host.name, "the agent of a host has failed");
                }
                return self.add(host, None, put_record(&host.name, &record)).await;
            }
            let is_old = agent.and_then(|it| it.failed_ms).is_some_and(|ms| now_ms.saturating_sub(ms) >= FAILED_MAX_MS);
            let is_protected = |it: &Arc<ListedInstance>| self.discovery.shared().protections.keeps(&it.name);
            if is_old && record.maintenance.is_none() && !host.instances().any(is_protected) {
                if self.discovery.within(PATIENCE).remove_listed(host, &mut 0).await? {
                    tracing::info!(host = %host.name, "removed a host whose agent failed 72 hours ago");
                }
                return Ok(());
            }
        }
        self.copy(host).await?;
        self.decide_losses(host).await
    }

    fn copy_of(&self, host: &ListedHost) -> Option<HostRecord> {
        host.record.clone().map(|record| self.discovery.copy_of(record))
    }

    async fn copy(&mut self, host: &ListedHost) -> Result<(), DiscoveryError> {
        let copy = self.copy_of(host);
        for instance in host.instances() {
            if !has_copy(instance, copy.as_ref()) {
                let mut document = instance.as_stored().clone();
                document.copy_host(copy.as_ref(), Some(&instance.document));
                self.add(host, Some(instance), put_document(&instance.name, &document)).await?;
            }
        }
        Ok(())
    }

    async fn decide_losses(&mut self, host: &ListedHost) -> Result<(), DiscoveryError> {
        let copy = self.copy_of(host);
        for instance in host.instances() {
            let Some(loss) = instance.document.on_host.as_ref().and_then(|on_host| on_host.loss) else { continue };
            let protections = &self.discovery.shared().protections;
            let next = loss.next(protections.keeps(&instance.name), protections.withholds(&instance.name));
            if next != Some(loss) && has_copy(instance, copy.as_ref()) {
                let mut document = instance.as_stored().clone();
                if let Some(on_host) = &mut document.on_host {
                    on_host.loss = next;
                }
                document.settle();
                self.add(host, Some(instance), put_document(&instance.name, &document)).await?;
            }
        }
        Ok(())
    }

    async fn add(
        &mut self,
        host: &ListedHost,
        instance: Option<&ListedInstance>,
        write: Result<TxnOp, DiscoveryError>,
    ) -> Result<(), DiscoveryError> {
        // One document at its bound must not hold up the others.
        let Ok(write) = write else {
            tracing::warn!(host = %host.name, "a host or its instance is too large for its state; shorten the metadata");
            return Ok(());
        };
        if let TxnOp::Put(put) = &write {
            self.bytes += put.value.as_ref().map_or(0, bytes::Bytes::len);
        }
        let mut compares = unchanged(host);
        compares.extend(instance.map(|instance| as_read(instance.name.key(), Some(instance.meta))));
        self.nested.push(TxnOp::Txn(Txn { compares, then: vec![write], otherwise: Vec::new() }));
        if self.nested.len() >= STEP_KEYS || self.bytes >= STEP_BYTES { self.flush().await } else { Ok(()) }
    }

    async fn flush(&mut self) -> Result<(), DiscoveryError> {
        if !self.nested.is_empty() {
            self.bytes = 0;
            let txn = Txn { then: std::mem::take(&mut self.nested), ..Txn::default() };
            self.discovery.call.own().vital().write_if(txn).await?;
        }
        Ok(())
    }
}

fn has_copy(instance: &ListedInstance, copy: Option<&HostRecord>) -> bool {
    instance.document.on_host.as_ref().is_none_or(|on_host| on_host.record.as_ref() == copy)
}

impl Services {
    /// Copies a record that the caller has changed, so that its next read shows the effect. The job makes up for a failure.
    pub(crate) async fn until_copied(&self, host: &HostName) {
        let copy = async {
            self.call.barrier().await?;
            let mut writes = HostWrites::new(self);
            if let Some(host) = self.read_catalog(|contents| contents.hosts.get(host).cloned()).await? {
                writes.copy(&host).await?;
            }
            writes.flush().await
        };
        if let Err(error) = Box::pin(copy).await {
            tracing::debug!(%error, %host, "the copies of a record are left to the leader");
        }
    }
}
