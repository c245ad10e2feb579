//! The lease of the host, and its key `alive`.
//!
//! Invariants:
//! - An agent writes nothing while another one holds its name.
//! - A lease is resumed only within one boot. After a reboot, the sessions of the host must end.
//! - A failed host gets its results before `alive`, so no old result counts again.
//! - Only leaving revokes the lease. One that seemed lost in an outage may still be resumed.

use std::sync::Arc;
use std::time::Duration;

use quorate::{ConnectionState, KeyValue, LeaseGuard, LeaseId, Reason};
use quorate_consul_wire::{Answered, ConsulError};
use quorate_services::HostRecord;
use quorate_state::versions;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use crate::AgentCore;
use crate::upstream::{RelayedRequest, SenderLogin, text_of};

/// The pause after a failure grows by the first, up to the second. It is far shorter than a lease.
const PAUSE_STEP: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(3);
/// Slow attempts to join mean that a fleet overloads the cluster. So from the second failure on, the pause is a random time
/// up to this multiple of the attempt, and at most [`OVERLOAD_PAUSE_MAX`].
const OVERLOAD_FACTOR: u32 = 16;
const OVERLOAD_PAUSE_MAX: Duration = Duration::from_secs(90);
/// A request waits this long for an agent that is joining, and a stopping agent for the cluster.
const PATIENCE: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) enum HostStanding {
    /// The agent does not know yet whether it may use its name.
    #[default]
    Joining,
    /// The agent may not act for the host, for this reason.
    Barred(String),
    Repairing,
    Ready,
}

/// The value of `alive`.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct AgentMark {
    version: String,
    holder: String,
    boot: String,
}

/// Stops the renewals when it is dropped, and leaves the lease.
struct RenewedLease(Option<LeaseGuard>);

enum JoinFailure {
    Barred(String),
    Temporary(String),
}

impl Drop for RenewedLease {
    fn drop(&mut self) {
        self.0.take().map(LeaseGuard::leave);
    }
}

impl AgentMark {
    fn of(alive: &KeyValue) -> Self {
        serde_json::from_slice(&alive.value).unwrap_or_default()
    }
}

impl From<quorate::Error> for JoinFailure {
    fn from(error: quorate::Error) -> Self {
        match error.reason() {
            Some(Reason::Unauthenticated | Reason::PermissionDenied) => Self::Barred(format!(
                "the cluster refuses the agent: {error}; its --token-file needs read-write on /services/@hosts/NAME/"
            )),
            _ => Self::Temporary(error.to_string()),
        }
    }
}

impl AgentCore {
    pub(crate) async fn keep_present(self: Arc<Self>) {
        let mut repaired_lease = None;
        loop {
            let guard = Box::pin(self.until_joined(repaired_lease)).await;
            let mut lease = RenewedLease(None);
            let guard = &*lease.0.insert(guard);
            self.standing.send_replace(HostStanding::Repairing);
            tokio::select! {
                biased;
                lost = guard.lost() => tracing::warn!("the agent has lost its lease, and joins again: {lost}"),
                never = Box::pin(self.keep_repaired(repaired_lease != Some(guard.id()))) => match never {},
            }
            let was_ready = self.standing.send_replace(HostStanding::Joining) == HostStanding::Ready;
            repaired_lease = was_ready.then(|| guard.id());
            self.wake.lease_lost.notify_waiters();
        }
    }

    async fn until_joined(&self, last_lease: Option<LeaseId>) -> LeaseGuard {
        let (mut failures, mut has_failed) = (0, false);
        loop {
            // The client repeats a call quickly, which a whole fleet must not do through an outage.
            self.link.until(ConnectionState::Connected).await;
            let began = Instant::now();
            let reason = match self.join(last_lease).await {
                Ok(guard) => return guard,
                Err(JoinFailure::Temporary(reason)) => reason,
                Err(JoinFailure::Barred(reason)) => {
                    self.standing.send_replace(HostStanding::Barred(reason.clone()));
                    reason
                }
            };
            let slow = if std::mem::replace(&mut has_failed, true) { began.elapsed() } else { Duration::ZERO };
            let overload = (slow * OVERLOAD_FACTOR).min(OVERLOAD_PAUSE_MAX).mul_f64(rand::random_range(0.0..1.0));
            tokio::join!(self.pause_after(&reason, &mut failures), sleep(overload));
        }
    }

    /// Waits before the next attempt. The client itself logs an outage, and looks for its end.
    pub(crate) async fn pause_after(&self, reason: &str, failures: &mut u32) {
        if self.link.has_outage() {
            return self.link.until(ConnectionState::Connected).await;
        }
        tracing::warn!("the agent waits, and tries again: {reason}");
        *failures = failures.saturating_add(1);
        sleep(PAUSE_STEP.saturating_mul(*failures).min(PAUSE_MAX).mul_f64(rand::random_range(0.5..1.0))).await;
    }

    fn mark(&self) -> AgentMark {
        let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
        let holder = self.contents.lock().record.holder.clone();
        AgentMark { version: env!("CARGO_PKG_VERSION").to_owned(), holder, boot: boot.trim().to_owned() }
    }

    async fn join(&self, last_lease: Option<LeaseId>) -> Result<LeaseGuard, JoinFailure> {
        let client = &self.link.client;
        // The lease ends with `alive`, so one renewal shows that the name is still the agent's.
        if let Some(lease) = last_lease {
            match client.lease_attend(lease).await {
                Err(error) if error.reason() == Some(Reason::LeaseNotFound) => {}
                resumed => return Ok(resumed?),
            }
        }
        let (key, own) = (self.name.alive_key(), self.mark());
        if let Some(alive) = client.get(&key).await?.kv {
            let found = AgentMark::of(&alive);
            let Some(lease) = alive.lease.filter(|_| found.holder == own.holder) else {
                let name = &self.name;
                return Err(JoinFailure::Barred(format!("another agent has the name {name}; stop it, or set --name")));
            };
            if found.boot == own.boot {
                if found.version != own.version {
                    client.put(&key, json!(own).to_string()).keep_lease().await?;
                }
                return Ok(client.lease_attend(lease).await?);
            }
            client.lease_revoke(lease).await?;
        }
        Ok(client.lease_attend(self.claim(&own).await?).await?)
    }

    /// Creates `alive`. Its lease ends with the key, so the agent notices the removal of its host.
    async fn claim(&self, own: &AgentMark) -> Result<LeaseId, JoinFailure> {
        let client = &self.link.client;
        if client.status().await?.state_version < versions::HOSTS {
            let reason = "the cluster does not know hosts yet; upgrade all members, and run `quorate upgrade finish`";
            return Err(JoinFailure::Temporary(reason.to_owned()));
        }
        self.standing.send_replace(HostStanding::Joining);
        self.contents.lock().forget_old_probes();
        let record = client.get(self.name.key()).await?.kv.and_then(|record| HostRecord::read(&record.value).ok());
        if record.is_some_and(|record| record.agent.is_some()) {
            self.repair().await.map_err(JoinFailure::Temporary)?;
        }
        let put = client.put(self.name.alive_key(), json!(own).to_string()).ttl(self.settings.lease_ttl);
        put.expect_absent()
            .await?
            .lease
            .ok_or_else(|| JoinFailure::Temporary("the cluster has named no lease".to_owned()))
    }

    /// Waits until the agent is ready, or the cluster is unreachable. The error says why the agent may not act.
    pub(crate) async fn admitted(&self) -> Answered<()> {
        let mut standing = self.standing.subscribe();
        let decided = async {
            drop(standing.wait_for(|standing| matches!(standing, HostStanding::Ready | HostStanding::Barred(_))).await);
        };
        tokio::select! {
            biased;
            _ = timeout(PATIENCE, decided) => {}
            () = self.link.outage() => {}
        }
        match &*self.standing.borrow() {
            HostStanding::Barred(reason) => Err(ConsulError::failed(reason.clone())),
            HostStanding::Joining if !self.link.has_outage() => {
                Err(ConsulError::failed("the agent has not joined the cluster yet; its log says why"))
            }
            _ => Ok(()),
        }
    }

    pub(crate) async fn leave(&self) {
        let left = tokio::select! {
            biased;
            () = self.link.outage() => Err("the cluster is unreachable".to_owned()),
            left = timeout(PATIENCE, Box::pin(self.remove_host())) => left.unwrap_or_else(|late| Err(late.to_string())),
        };
        if let Err(reason) = left {
            tracing::warn!("the host was not removed, so it fails when its lease ends: {reason}");
        }
    }

    async fn remove_host(&self) -> Result<(), String> {
        let client = &self.link.client;
        let alive = client.get(self.name.alive_key()).await.map_err(|error| error.to_string())?.kv;
        let own = alive.filter(|alive| AgentMark::of(alive).holder == self.mark().holder);
        let Some(lease) = own.and_then(|alive| alive.lease) else { return Ok(()) };
        self.read_checks().await?;
        if !self.contents.lock().record.maintenance.is_empty() {
            tracing::info!("the host stays as a failed one, because its removal would end a maintenance");
            return client.lease_revoke(lease).await.map(drop).map_err(|error| error.to_string());
        }
        let request = RelayedRequest::put("catalog/deregister", &json!({"Node": self.name}), SenderLogin::Agent);
        let response = self.link.send(&request).await.map_err(|error| error.to_string())?;
        if response.status().is_success() { Ok(()) } else { Err(text_of(&response)) }
    }
}
