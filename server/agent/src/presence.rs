//! The lease of the host, and its key `alive`.
//!
//! Invariants:
//! - An agent writes nothing while another one holds its name.
//! - A lease is resumed only within one boot. That of another boot must expire first, because a clone looks like a reboot.
//! - While a lease may be resumed, no pause is as long as the lease.
//! - A failed host gets its results before `alive`, so no old result counts again.
//! - Only leaving revokes the lease. One that seemed lost in an outage may still be resumed.

use std::sync::Arc;
use std::time::Duration;

use quorate::{ConnectionState, LeaseGuard, LeaseId, Reason};
use quorate_base::runtime::chance;
use quorate_consul_wire::{Answered, ConsulError};
use quorate_services::HostRecord;
use quorate_state::flaw::Flaw;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use crate::AgentCore;
use crate::upstream::{RelayedRequest, SenderLogin, text_of};

/// The pause after a failure grows by the first, up to the second. It is far shorter than a lease.
const PAUSE_STEP: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(3);
/// Slow attempts to join mean that a fleet overloads the cluster. So from the second failure on, the pause may be this
/// multiple of the attempt.
const OVERLOAD_FACTOR: u32 = 16;
const OVERLOAD_PAUSE_MAX: Duration = Duration::from_secs(90);
/// After a long outage, the agents of a fleet return over this time.
const SPREAD_MAX: Duration = Duration::from_secs(10);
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
pub struct AgentMark {
    pub version: String,
    pub holder: String,
    pub boot: String,
}

/// The owner of a key `alive`, as an agent sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NameOwner {
    Own(LeaseId),
    /// This machine before a reboot, or a clone of it.
    OtherBoot(LeaseId),
    Stranger,
}

/// The pauses of an agent after failures.
#[derive(Debug, Clone, Copy)]
pub struct AgentPauses {
    pub lease_ttl: Duration,
}

/// Stops the renewals when it is dropped, and leaves the lease.
struct RenewedLease(Option<LeaseGuard>);

enum JoinFailure {
    Barred(String),
    Temporary(String),
    /// The host has no lease that a long pause could lose.
    Unclaimed(String),
}

impl Drop for RenewedLease {
    fn drop(&mut self) {
        self.0.take().map(LeaseGuard::leave);
    }
}

impl AgentMark {
    fn of(alive: &[u8]) -> Self {
        serde_json::from_slice(alive).unwrap_or_default()
    }

    pub fn owner_of(&self, alive: &[u8], lease: Option<LeaseId>) -> NameOwner {
        let found = Self::of(alive);
        match lease.filter(|_| found.holder == self.holder) {
            Some(lease) if found.boot == self.boot => NameOwner::Own(lease),
            Some(lease) => NameOwner::OtherBoot(lease),
            None => NameOwner::Stranger,
        }
    }
}

impl AgentPauses {
    /// The longest pause of the client in an outage. A new leader gives each lease its whole time, and the last third is
    /// for members that do not answer.
    pub(crate) fn spread(self) -> Duration {
        SPREAD_MAX.min(self.lease_ttl / 3 * 2)
    }

    /// The pause after this many failures in a row, the last of which took the time `attempt`.
    pub fn after(self, failures: u32, attempt: Duration, may_resume: bool) -> Duration {
        let overload = if failures > 1 { (attempt * OVERLOAD_FACTOR).min(OVERLOAD_PAUSE_MAX) } else { Duration::ZERO };
        let mut longest = PAUSE_STEP.saturating_mul(failures).min(PAUSE_MAX).max(overload);
        if may_resume && !Flaw::PausesBeyondLease.is_planted() {
            // A resume costs the cluster one renewal, and renewals have this period anyway.
            longest = longest.min(self.lease_ttl / 3);
        }
        longest.mul_f64(0.2 + 0.8 * chance::fraction())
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
        let (mut failures, since) = (0, Instant::now());
        loop {
            // The client repeats a call quickly, which a whole fleet must not do through an outage.
            self.link.until(ConnectionState::Connected).await;
            let began = Instant::now();
            let (reason, may_resume) = match self.join(last_lease, since).await {
                Ok(guard) => return guard,
                Err(JoinFailure::Temporary(reason)) => (reason, true),
                Err(JoinFailure::Unclaimed(reason)) => (reason, false),
                Err(JoinFailure::Barred(reason)) => {
                    self.standing.send_replace(HostStanding::Barred(reason.clone()));
                    (reason, true)
                }
            };
            self.pause(&reason, &mut failures, began.elapsed(), may_resume).await;
        }
    }

    /// Waits before the next attempt of an agent that has its lease.
    pub(crate) async fn pause_after(&self, reason: &str, failures: &mut u32) {
        self.pause(reason, failures, Duration::ZERO, true).await;
    }

    /// The client itself logs an outage, and looks for its end meanwhile. So the two pauses do not add up.
    async fn pause(&self, reason: &str, failures: &mut u32, attempt: Duration, may_resume: bool) {
        if !self.link.has_outage() {
            tracing::warn!("the agent waits, and tries again: {reason}");
        }
        *failures = failures.saturating_add(1);
        sleep(AgentPauses { lease_ttl: self.settings.lease_ttl }.after(*failures, attempt, may_resume)).await;
        self.link.until(ConnectionState::Connected).await;
    }

    fn mark(&self) -> AgentMark {
        let boot = quorate_base::platform::machine().boot_id();
        let holder = self.contents.lock().record.holder.clone();
        AgentMark { version: env!("CARGO_PKG_VERSION").to_owned(), holder, boot }
    }

    async fn join(&self, last_lease: Option<LeaseId>, since: Instant) -> Result<LeaseGuard, JoinFailure> {
        let client = &self.link.client;
        // The lease ends with `alive`, so one renewal shows that the name is still the agent's.
        if let Some(lease) = last_lease {
            match client.lease_attend(lease).await {
                Err(error) if error.reason() == Some(Reason::LeaseNotFound) => {}
                resumed => return Ok(resumed?),
            }
        }
        let (name, key, own) = (&self.name, self.name.alive_key(), self.mark());
        let Some(alive) = client.get(&key).await?.kv else {
            return Ok(client.lease_attend(self.claim(&own).await?).await?);
        };
        let found = AgentMark::of(&alive.value);
        match own.owner_of(&alive.value, alive.lease) {
            NameOwner::Own(lease) => {
                if found.version != own.version {
                    client.put(&key, json!(own).to_string()).keep_lease().await?;
                }
                Ok(client.lease_attend(lease).await?)
            }
            NameOwner::OtherBoot(lease) => {
                let reason = format!(
                    "an agent with the boot id {:?} has the name {name}; if this machine is a clone, set --name; \
                     after a reboot, wait until its lease ends, or run `quorate lease revoke {lease}`",
                    found.boot
                );
                // After a reboot, the requests of starting programs wait for the agent instead of failing at once.
                let is_clone = since.elapsed() > self.settings.lease_ttl;
                Err(if is_clone { JoinFailure::Barred(reason) } else { JoinFailure::Temporary(reason) })
            }
            NameOwner::Stranger => {
                Err(JoinFailure::Barred(format!("another agent has the name {name}; stop it, or set --name")))
            }
        }
    }

    /// Creates `alive`. Its lease ends with the key, so the agent notices the removal of its host.
    async fn claim(&self, own: &AgentMark) -> Result<LeaseId, JoinFailure> {
        let client = &self.link.client;
        self.standing.send_replace(HostStanding::Joining);
        self.contents.lock().forget_old_probes();
        let record = client.get(self.name.key()).await?.kv.and_then(|record| HostRecord::read(&record.value).ok());
        if record.is_some_and(|record| record.agent.is_some()) {
            self.repair().await.map_err(JoinFailure::Unclaimed)?;
        }
        // A put that fails may still have created the lease.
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
        let owner = alive.map(|alive| self.mark().owner_of(&alive.value, alive.lease));
        let Some(NameOwner::Own(lease)) = owner else { return Ok(()) };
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
