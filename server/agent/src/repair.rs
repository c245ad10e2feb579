//! Keeps the entries of this host in the catalog equal to the agent's own.
//!
//! Invariants:
//! - An entry travels whole, so sending it twice does no harm. After a failure or a cancellation, it is sent again.
//! - An entry that the cluster refuses delays no other.
//! - After an outage, the agent asks for the id of the cluster. A new one may have an old catalog, and is repaired at once.
//! - Maintenance belongs to the cluster. The agent only remembers it for its answers in an outage.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

use http::StatusCode;
use quorate::Header;
use quorate_consul_wire::{ConsulError, LocalRoute, QueryPairs, status_word};
use quorate_services::{Check, Health, HostRecord};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep_until};

use crate::AgentCore;
use crate::definitions::{HOST, OwnEntry};
use crate::presence::HostStanding;
use crate::results::NODE_MAINTENANCE;
use crate::upstream::{Relayed, RelayedRequest, SenderLogin, text_of, whole};

/// The repair comes within this time after a refusal.
const AFTER_REFUSAL: Duration = Duration::from_secs(30);
/// The same after an outage. It spreads the repairs of a fleet, and lets the renewals of leases come first.
const AFTER_OUTAGE: Duration = Duration::from_mins(2);

/// An answer of `agent/services` or `agent/checks`.
pub(crate) type JsonById = BTreeMap<String, Value>;

/// Marks an entry as unsent when it is dropped, unless the outcome is known.
struct EntryInFlight<'a> {
    core: &'a AgentCore,
    id: &'a str,
    is_settled: bool,
}

impl EntryInFlight<'_> {
    fn end(mut self, is_settled: bool) {
        self.is_settled = is_settled;
        drop(self);
    }
}

impl Drop for EntryInFlight<'_> {
    fn drop(&mut self) {
        if !self.is_settled {
            self.core.contents.lock().unsent.insert(self.id.to_owned());
            self.core.wake.unsent.notify_one();
        }
    }
}

/// The entry whose maintenance a check shows.
pub(crate) fn maintained_entry(check_id: &str) -> Option<&str> {
    check_id.strip_prefix("_service_maintenance:").or((check_id == NODE_MAINTENANCE).then_some(HOST))
}

/// The entry, the id and the status of each check that an agent may own.
fn statuses(checks: &JsonById) -> BTreeSet<(&str, &str, Option<&str>)> {
    let owned = checks.iter().filter(|(id, _)| maintained_entry(id).is_none() && !id.starts_with("quorate:"));
    owned.map(|(id, check)| (check["ServiceID"].as_str().unwrap_or(HOST), &**id, check["Status"].as_str())).collect()
}

impl AgentCore {
    /// Runs while the agent holds its lease.
    pub(crate) async fn keep_repaired(&self, repairs_at_once: bool) -> Infallible {
        let interval = self.settings.repair_interval;
        let within = |time: Duration| Instant::now() + time.min(interval).mul_f64(rand::random_range(0.1..1.0));
        let mut next = if repairs_at_once { Instant::now() } else { within(AFTER_OUTAGE) };
        let (mut connection, mut failures) = (self.link.client.connection_states(), 0);
        let mut has_returned = true;
        loop {
            let is_due = next <= Instant::now();
            if let Err(reason) = if is_due || has_returned { self.repair_if(is_due).await } else { self.flush().await }
            {
                self.pause_after(&reason, &mut failures).await;
                continue;
            }
            failures = 0;
            has_returned = false;
            if is_due {
                next = Instant::now() + interval.mul_f64(rand::random_range(0.75..1.25));
            }
            if self.standing.send_replace(HostStanding::Ready) != HostStanding::Ready {
                tracing::info!(host = %self.name, address = self.address, "the agent is ready");
            }
            tokio::select! {
                () = self.wake.unsent.notified() => {}
                () = sleep_until(next) => {}
                () = self.wake.refused.notified() => next = next.min(within(AFTER_REFUSAL)),
                Ok(()) = connection.changed() => if !self.link.has_outage() {
                    (next, has_returned) = (next.min(within(AFTER_OUTAGE)), true);
                },
            }
        }
    }

    /// Compares the catalog with the definitions, and sends the differences.
    pub(crate) async fn repair(&self) -> Result<(), String> {
        self.repair_if(true).await
    }

    /// One read is enough while the cluster has written nothing.
    async fn repair_if(&self, is_due: bool) -> Result<(), String> {
        let status = self.link.client.auth().status().await.map_err(|error| error.to_string())?;
        self.note_access_control(status.enabled);
        let Header { cluster_id, revision, .. } = status.header;
        let known = self.contents.lock().cluster_id;
        let is_new = known != cluster_id;
        if is_new && known != 0 {
            tracing::warn!("the cluster has a new id, so the agent repairs the catalog at once");
        }
        if is_new || is_due && self.contents.lock().equal_at != Some(revision) {
            let differing = Box::pin(self.differences()).await?;
            let mut contents = self.contents.lock();
            (contents.cluster_id, contents.equal_at) = (cluster_id, differing.is_empty().then_some(revision));
            contents.unsent.extend(differing);
            self.wake.unsent.notify_one();
        }
        self.flush().await
    }

    /// The entries that the catalog has in another form.
    async fn differences(&self) -> Result<Vec<String>, String> {
        let stored = self.link.client.get(self.name.key()).await.map_err(|error| error.to_string())?.kv;
        let stored = stored.and_then(|stored| HostRecord::read(&stored.value).ok()).unwrap_or_default();
        let node = HostRecord { checks: Vec::new(), maintenance: None, agent: None, ..stored };
        let host = (node != self.contents.lock().node).then_some(HOST);
        // A change during these reads only causes a needless registration.
        let (services, checks) = (self.read_json("agent/services").await?, self.read_checks().await?);
        let (own_services, own_checks) = (self.own_json("agent/services").await?, self.own_json("agent/checks").await?);
        let (theirs, ours) = (statuses(&checks), statuses(&own_checks));
        for (id, listed) in &services {
            if let Some(name) = listed["Service"].as_str().filter(|name| self.is_stray(id, name)) {
                self.contents.lock().strays.entry(id.clone()).or_insert_with(|| name.to_owned());
            }
        }
        let ids = services.keys().chain(own_services.keys());
        let differing = ids.filter(|id| services.get(*id) != own_services.get(*id)).map(String::as_str);
        let differing = differing.chain(theirs.symmetric_difference(&ours).map(|(entry, ..)| *entry));
        Ok(differing.chain(host).map(str::to_owned).collect())
    }

    fn is_stray(&self, id: &str, service: &str) -> bool {
        !self.contents.lock().record.entries.get(id).is_some_and(|entry| entry.is_of_service(service))
    }

    pub(crate) fn note_access_control(&self, is_enabled: bool) {
        if std::mem::replace(&mut self.contents.lock().record.is_open, !is_enabled) == is_enabled {
            self.wake.unsaved.notify_one();
        }
    }

    /// Reads the checks of this host from the cluster, and remembers which entries are in maintenance.
    pub(crate) async fn read_checks(&self) -> Result<JsonById, String> {
        let checks = self.read_json("agent/checks").await?;
        let reasons = checks.iter().filter_map(|(id, check)| Some((maintained_entry(id)?, check["Notes"].as_str()?)));
        let reasons: BTreeMap<_, _> = reasons.map(|(entry, reason)| (entry.to_owned(), reason.to_owned())).collect();
        if self.contents.lock().record.maintenance != reasons {
            self.edit(|contents| contents.record.maintenance = reasons);
        }
        Ok(checks)
    }

    async fn read_json(&self, path: &str) -> Result<JsonById, String> {
        let answer = self.link.send(&RelayedRequest::get(path, SenderLogin::Agent)).await;
        let response = answer.map_err(|error| error.to_string())?;
        serde_json::from_slice(response.body()).map_err(|_| format!("{path}: {}", text_of(&response)))
    }

    async fn own_json(&self, path: &'static str) -> Result<JsonById, String> {
        let route = LocalRoute { path, rest: String::new(), is_repeatable: true };
        let reply = self.show(&route, &QueryPairs::parse(None), |_, _| true).map_err(|error| error.to_string())?;
        serde_json::from_slice(whole(reply.into_plain_response()).await.body()).map_err(|error| error.to_string())
    }

    /// Sends the unsent entries. The host comes first, because an instance needs its record. Removals follow, because
    /// they free the ids of checks. Checks of files come last, because they may take the ids of others.
    pub(crate) async fn flush(&self) -> Result<(), String> {
        let ids = {
            // An entry in flight is not among the unsent ones.
            let _turn = self.turn.lock().await;
            let contents = &mut *self.contents.lock();
            contents.unsent.extend(contents.strays.keys().cloned());
            let mut ids: Vec<String> = contents.unsent.iter().cloned().collect();
            ids.sort_by_key(|id| contents.record.entries.get(id).filter(|_| id != HOST).map(OwnEntry::has_file_check));
            ids
        };
        for id in ids {
            let _turn = self.turn.lock().await;
            if self.contents.lock().unsent.contains(&id) {
                self.publish(&id).await?;
            }
        }
        Ok(())
    }

    async fn publish(&self, id: &str) -> Result<(), String> {
        let stray = self.contents.lock().strays.get(id).cloned();
        if stray.is_some_and(|service| self.is_stray(id, &service)) {
            self.send_entry(id, None, &SenderLogin::Agent).await.map_err(|error| error.to_string())?;
            self.contents.lock().unsent.insert(id.to_owned());
        }
        self.contents.lock().strays.remove(id);
        self.adopt_tags(id).await?;
        let entry = self.entry(id);
        let login = entry.as_ref().map_or(&SenderLogin::Agent, |entry| &entry.login);
        let mut answer = self.send_entry(id, entry.as_ref(), login).await;
        let is_refusal = |answer: &Relayed| answer.as_ref().is_ok_and(|it| it.status() == StatusCode::FORBIDDEN);
        let is_denied = is_refusal(&answer);
        // The program that reports may have the right, although its service file has no valid token.
        let reporter = self.contents.lock().accepted.get(id).map(|(caller, _)| caller.clone());
        let has_default = *login == SenderLogin::Agent && self.link.default_token().is_some();
        let others = has_default.then_some(SenderLogin::Anonymous).into_iter().chain(reporter.filter(|it| it != login));
        for other in others.collect::<Vec<_>>() {
            if is_refusal(&answer) {
                answer = self.send_entry(id, entry.as_ref(), &other).await;
            }
        }
        let response = answer.map_err(|error| error.to_string())?;
        if response.status().is_success() {
            return Ok(());
        }
        if id == HOST {
            return Err(format!("the cluster refuses the host: {}", text_of(&response)));
        }
        tracing::warn!(id, "the cluster refuses an instance, so its entry there may be old: {}", text_of(&response));
        let results = entry.map(|entry| self.contents.lock().results_of(&entry, |result| &result.published));
        if is_denied && results.iter().flatten().any(|check| check.status == Health::Critical) {
            // A token that has ended must not keep a failed instance in service.
            self.send_entry(id, None, &SenderLogin::Agent).await.map_err(|error| error.to_string())?;
        }
        self.contents.lock().unsent.remove(id);
        self.contents.lock().equal_at = None;
        self.wake.refused.notify_one();
        Ok(())
    }

    /// With `EnableTagOverride`, the tags in the catalog win.
    pub(crate) async fn adopt_tags(&self, id: &str) -> Result<(), String> {
        let own = self.entry(id).and_then(|entry| entry.service);
        let Some(mut service) = own.filter(|service| service.enable_tag_override && !self.link.has_outage()) else {
            return Ok(());
        };
        let listed = self.read_json("agent/services").await?;
        let listed = listed.get(id).filter(|listed| listed["Service"] == service.name);
        if let Some(Ok(tags)) = listed.map(|listed| serde_json::from_value(listed["Tags"].clone())) {
            service.tags = tags;
            self.contents.lock().record.entries.entry(id.to_owned()).and_modify(|entry| entry.service = Some(service));
        }
        Ok(())
    }

    /// Sends an entry with its latest results, or removes it. The caller of this function has the turn.
    pub(crate) async fn send_entry(&self, id: &str, entry: Option<&OwnEntry>, login: &SenderLogin) -> Relayed {
        if let HostStanding::Barred(reason) = &*self.standing.borrow() {
            return Err(ConsulError::failed(reason.clone()));
        }
        let was_unsent = self.contents.lock().unsent.remove(id);
        let flight = EntryInFlight { core: self, id, is_settled: false };
        let request = self.request_for(id, entry, login.clone());
        let response = tokio::select! {
            biased;
            () = self.link.outage() => Err(ConsulError::failed("No cluster leader: no member serves this agent")),
            answer = self.link.send(&request) => answer,
        }?;
        flight.end(response.status().is_success() || !was_unsent);
        Ok(response)
    }

    fn request_for(&self, id: &str, entry: Option<&OwnEntry>, login: SenderLogin) -> RelayedRequest {
        let contents = self.contents.lock();
        let Some(entry) = entry else {
            let own = contents.record.entries.get(id).and_then(|entry| Some(&entry.service.as_ref()?.name));
            let service = contents.strays.get(id).filter(|_| login == SenderLogin::Agent).or(own);
            let body = json!({"Node": self.name, "ServiceID": id, "ServiceName": service});
            return RelayedRequest::put("catalog/deregister", &body, login);
        };
        let result = |check: Check| {
            json!({
                "CheckID": check.id, "Name": check.name, "Status": status_word(check.status), "Notes": check.notes,
                "Output": check.note, "ServiceID": id, "Type": check.result_of,
            })
        };
        let checks: Value = contents.results_of(entry, |result| &result.published).into_iter().map(result).collect();
        let body = json!({
            "Node": self.name, "Address": self.address, "NodeMeta": contents.node.metadata, "SkipNodeUpdate": id != HOST,
            "ID": contents.node.id, "TaggedAddresses": contents.node.tagged_addresses,
            "Service": entry.service, "Checks": checks,
        });
        // Without `own-ids`, a member of 0.6.0 refuses an id that another team has on this host.
        RelayedRequest::put("catalog/register?replace-existing-checks&own-ids", &body, login)
    }
}
