//! The routes `agent/…` that change definitions and results.
//!
//! The cluster gets each change first, with the credentials of the caller. So its roles decide, and a check never starts
//! for a caller without the right. An equal registration writes nothing, and serves to test a caller.
//!
//! Invariants:
//! - In an outage, only a caller whom the entry trusts changes it. The agent sends the change later.
//! - An id goes to another service only for a caller with the right on both.
//! - A sound disk has a definition, and a reported failure, before the caller gets 200.
//! - After 500, a repetition is safe.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join;
use http::{Response, StatusCode};
use quorate::{Access, Grant, KeySet};
use quorate_consul_wire::{
    Answered, CheckDefinition, ConsulError, ServiceDefinition, decode, parse_status, unknown_check, unknown_service,
};
use quorate_services::Health;
use quorate_services::names::ROOT;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::sync::MutexGuard;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use crate::AgentCore;
use crate::definitions::{HOST, OwnEntry, id_of};
use crate::upstream::{Relayed, SenderLogin};

/// The size of the largest instance in the cluster. The agent keeps each definition in memory.
const DEFINITION_BYTES_MAX: usize = 256 << 10;
/// A report waits for the cluster for a quarter of its TTL, but at most this long. The agent notices an outage earlier.
const REPORT_WAIT_MAX: Duration = Duration::from_secs(30);
/// Other changes wait meanwhile.
const RIGHTS_WAIT_MAX: Duration = Duration::from_secs(5);

#[derive(Deserialize, Default)]
#[serde(default)]
struct TtlUpdate {
    status: String,
    output: String,
}

fn definition<T: DeserializeOwned>(body: &[u8]) -> Answered<T> {
    if body.len() > DEFINITION_BYTES_MAX {
        let reason = format!("Request body too large: a definition may have {DEFINITION_BYTES_MAX} bytes");
        return Err(ConsulError::too_large(reason));
    }
    decode(body)
}

impl AgentCore {
    pub(crate) async fn register(
        self: &Arc<Self>,
        caller: &SenderLogin,
        body: &[u8],
        replaces_checks: bool,
    ) -> Relayed {
        let service: ServiceDefinition = definition(body)?;
        let id = id_of(&service)?;
        let turn = self.take_turn().await?;
        let old = self.entry(&id);
        if old.as_ref().is_some_and(|old| !old.is_of_service(&service.name))
            && let Some(refusal) = self.refuse_other_owner(caller, &id).await?
        {
            return Ok(refusal);
        }
        let login = match old.as_ref().filter(|old| old.login == SenderLogin::Agent && self.link.has_outage()) {
            _ if !caller.is_jwt() => caller.clone(),
            Some(old) => old.login.clone(),
            None => self.own_login_for(&service.name).await?,
        };
        let mut entry = old.filter(|_| !replaces_checks).unwrap_or_default();
        entry.set_service(service, login, false);
        self.change(turn, caller, &id, Some(entry)).await
    }

    /// A JWT ends within minutes or hours. So the agent must be able to keep its instance with its own credentials.
    async fn own_login_for(&self, service: &str) -> Answered<SenderLogin> {
        let directory = format!("{ROOT}/{}/", service.to_ascii_lowercase());
        let auth = self.link.client.auth();
        let asked = auth.can("", Grant::keys(Access::ReadWrite, KeySet::prefix(directory.clone())));
        match timeout(RIGHTS_WAIT_MAX, Box::pin(asked)).await {
            Ok(Ok(decision)) if decision.allowed => Ok(SenderLogin::Agent),
            Ok(Ok(_)) => Err(ConsulError::invalid(format!(
                "The instance would end with your JWT; give the agent's role read-write on {directory}, or register with an \
                 API token"
            ))),
            Ok(Err(_)) | Err(_) => {
                Err(ConsulError::failed("No cluster leader: the agent cannot check its rights; try again later"))
            }
        }
    }

    pub(crate) async fn deregister(self: &Arc<Self>, caller: &SenderLogin, id: &str) -> Relayed {
        if id == HOST {
            return Err(ConsulError::invalid("Missing service ID"));
        }
        let turn = self.take_turn().await?;
        // The cluster lets each caller remove an instance that it does not have.
        if let Some(refusal) = self.refuse_other_owner(caller, id).await? {
            return Ok(refusal);
        }
        self.change(turn, caller, id, None).await
    }

    pub(crate) async fn register_check(self: &Arc<Self>, caller: &SenderLogin, body: &[u8]) -> Relayed {
        let check: CheckDefinition = definition(body)?;
        if check.name.is_empty() {
            return Err(ConsulError::invalid("Missing check name"));
        }
        let id = check.service_id.clone();
        let turn = self.take_turn().await?;
        let mut entry = self.entry(&id).ok_or_else(|| unknown_service(&id))?;
        entry.set_check(check, false);
        self.change(turn, caller, &id, Some(entry)).await
    }

    pub(crate) async fn deregister_check(self: &Arc<Self>, caller: &SenderLogin, check_id: &str) -> Relayed {
        let turn = self.take_turn().await?;
        let (id, _) = self.owner_of(check_id)?;
        let mut entry = self.entry(&id).ok_or_else(|| unknown_check(check_id))?;
        entry.checks.retain(|check| check.id() != check_id);
        self.change(turn, caller, &id, Some(entry)).await
    }

    pub(crate) async fn update(&self, caller: &SenderLogin, check_id: &str, body: &[u8]) -> Relayed {
        let TtlUpdate { status, output } = decode(body)?;
        self.report(caller, check_id, parse_status(&status).map_err(ConsulError::invalid)?, &output).await
    }

    /// A report that only renews the TTL seldom reaches the cluster.
    pub(crate) async fn report(&self, caller: &SenderLogin, check_id: &str, status: Health, output: &str) -> Relayed {
        let (id, ttl) = self.owner_of(check_id)?;
        if ttl.is_zero() {
            return Err(ConsulError::invalid(format!("CheckID {check_id:?} does not have associated TTL")));
        }
        // A program sends its next report only after this answer, so a slow cluster must not hold it for long.
        let answer_by = Instant::now() + (ttl / 4).min(REPORT_WAIT_MAX);
        let is_renewal = self.contents.lock().record.results.get(check_id).is_some_and(|last| last.status == status);
        if !(is_renewal && self.is_accepted(caller, &id)) {
            let is_trusted = self.contents.lock().trusts(&id, caller);
            if is_trusted {
                self.edit(|contents| contents.renew(check_id));
            }
            let test = async {
                let _turn = self.take_turn().await?;
                self.test(caller, &id).await
            };
            let tested = tokio::select! {
                biased;
                tested = test => tested?,
                () = sleep_until(answer_by), if is_trusted => Response::default(),
            };
            if !self.allows(tested.status(), caller, &id) {
                return Ok(tested);
            }
            if self.owner_of(check_id)?.0 != id {
                return Err(unknown_check(check_id));
            }
        }
        if self.edit(|contents| contents.set_result(check_id, status, output)) {
            let save = async {
                if status != Health::Passing {
                    self.save().await;
                }
            };
            // After a timeout, the agent sends and saves the result later.
            let _ = timeout_at(answer_by, join(self.flush_for_caller(), save)).await;
        }
        Ok(Response::default())
    }

    pub(crate) async fn reload_for(self: &Arc<Self>, caller: &SenderLogin) -> Relayed {
        let tested = self.test_for_host(caller).await?;
        if tested.status().is_success() {
            let failed = |reason| ConsulError::failed(format!("Failed to reload, so nothing has changed: {reason}"));
            self.reload().await.map_err(failed)?;
            self.flush_for_caller().await;
        }
        Ok(tested)
    }

    pub(crate) async fn leave_for(&self, caller: &SenderLogin) -> Relayed {
        let tested = self.test_for_host(caller).await?;
        if tested.status().is_success() {
            self.wake.asked_to_leave.notify_one();
        }
        Ok(tested)
    }

    /// Lets the next read of the caller show its change. After a failure, the agent sends the change later.
    async fn flush_for_caller(&self) {
        if !self.link.has_outage() {
            drop(self.flush().await);
        }
    }

    async fn take_turn(&self) -> Answered<MutexGuard<'_, ()>> {
        self.admitted().await?;
        Ok(self.turn.lock().await)
    }

    pub(crate) fn entry(&self, id: &str) -> Option<OwnEntry> {
        self.contents.lock().record.entries.get(id).cloned()
    }

    /// The entry of a check, and its TTL. Zero: it has none.
    fn owner_of(&self, check_id: &str) -> Answered<(String, Duration)> {
        let contents = self.contents.lock();
        let running = contents.running.get(check_id).ok_or_else(|| unknown_check(check_id))?;
        Ok((running.entry.clone(), running.check.definition.ttl.duration))
    }

    /// Whether the cluster has lately let this caller write the entry.
    fn is_accepted(&self, caller: &SenderLogin, id: &str) -> bool {
        let contents = self.contents.lock();
        let accepted = contents.accepted.get(id);
        accepted.is_some_and(|(login, at)| login == caller && at.elapsed() < self.settings.repair_interval)
    }

    /// `None`: the caller may end the entry.
    async fn refuse_other_owner(&self, caller: &SenderLogin, id: &str) -> Answered<Option<Response<Bytes>>> {
        if self.is_accepted(caller, id) {
            return Ok(None);
        }
        let tested = self.test(caller, id).await?;
        // An owner must be able to remove an entry that the cluster does not take.
        let is_allowed = self.allows(tested.status(), caller, id);
        Ok((!is_allowed).then_some(tested))
    }

    /// Judges the status of a test. A rate limit or a full disk says nothing about a caller.
    fn allows(&self, status: StatusCode, caller: &SenderLogin, id: &str) -> bool {
        status == StatusCode::OK || status != StatusCode::FORBIDDEN && self.contents.lock().trusts(id, caller)
    }

    async fn test_for_host(&self, caller: &SenderLogin) -> Relayed {
        let _turn = self.take_turn().await?;
        self.test(caller, HOST).await
    }

    /// Answers 200 if the caller may write the entry.
    async fn test(&self, caller: &SenderLogin, id: &str) -> Relayed {
        // If this fails, the next request fails too.
        drop(self.adopt_tags(id).await);
        let entry = self.entry(id).ok_or_else(|| unknown_service(id))?;
        let tested = self.offer(caller, id, Some(&entry)).await?;
        if tested.status() == StatusCode::FORBIDDEN && entry.login == *caller {
            self.contents.lock().refused.insert(id.to_owned());
        }
        Ok(tested)
    }

    /// Replaces or removes an entry.
    async fn change(
        self: &Arc<Self>,
        turn: MutexGuard<'_, ()>,
        caller: &SenderLogin,
        id: &str,
        entry: Option<OwnEntry>,
    ) -> Relayed {
        if let Some(entry) = &entry {
            self.rules().validate(id, entry, &self.contents.lock().record.entries)?;
        }
        let response = self.offer(caller, id, entry.as_ref()).await?;
        if response.status().is_success() {
            self.edit(|contents| {
                match entry {
                    Some(entry) => contents.record.entries.insert(id.to_owned(), entry),
                    None => contents.record.entries.remove(id),
                };
                self.follow_definitions(contents);
            });
            drop(turn);
            self.save().await;
        }
        Ok(response)
    }

    /// Sends an entry with the credentials of the caller. 200: the agent may take it.
    async fn offer(&self, caller: &SenderLogin, id: &str, entry: Option<&OwnEntry>) -> Relayed {
        let is_trusted = {
            let contents = self.contents.lock();
            let both = contents.record.entries.get(id).zip(entry.and_then(|entry| entry.service.as_ref()));
            contents.record.is_open
                || contents.trusts(id, caller) && both.is_none_or(|(old, new)| old.is_of_service(&new.name))
        };
        if self.link.has_outage() && !is_trusted {
            return Err(ConsulError::failed("No cluster leader: the agent cannot check your token; try again later"));
        }
        match self.send_entry(id, entry, caller).await {
            Ok(response) if response.status().is_success() => {
                let mut contents = self.contents.lock();
                contents.accepted.insert(id.to_owned(), (caller.clone(), Instant::now()));
                if entry.is_some_and(|entry| entry.login == *caller) {
                    contents.refused.remove(id);
                }
            }
            Ok(refusal) => {
                if refusal.status() == StatusCode::FORBIDDEN {
                    self.contents.lock().accepted.retain(|entry, (login, _)| entry != id || login != caller);
                }
                return Ok(refusal);
            }
            Err(_) if is_trusted => {}
            Err(error) => return Err(error),
        }
        Ok(Response::default())
    }
}
