//! Runs each probe at its interval, ends TTLs, and removes instances that stay critical.
//!
//! Invariants:
//! - A check with a known id keeps its result when its definition changes.
//! - A restart of the agent does not prolong a TTL.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use quorate_services::{Check, CheckState, Health};
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use crate::AgentCore;
use crate::checks::{CheckAction, CheckRunner};
use crate::definitions::{CheckPlan, HOST, OwnCheck};
use crate::results::{HostContents, LatestResult, unix_ms};

/// As in Consul.
const INTERVAL_MIN: Duration = Duration::from_secs(1);

pub(crate) struct ScheduledCheck {
    /// The id of the entry that has the check.
    pub entry: String,
    pub check: Box<OwnCheck>,
    /// The status before the first result. `None`: this process has seen a result.
    first_status: Option<Health>,
    /// The end of the TTL.
    expires: Option<Instant>,
    planned: Box<Check>,
    pub state: CheckState,
    _probing: Option<AbortOnDropHandle<()>>,
}

impl ScheduledCheck {
    pub fn saw(&mut self, status: Health) {
        let now = Instant::now();
        self.first_status = None;
        self.expires = self.check.has_ttl().then(|| now + self.check.definition.ttl.duration);
        self.state.set_status(status, now);
    }

    fn removal(&self) -> Option<Instant> {
        self.state.removal(&self.planned).filter(|_| self.entry != HOST)
    }
}

impl HostContents {
    /// Forgets the results of probes that an earlier process has made. The host may have been down since.
    pub fn forget_old_probes(&mut self) {
        for (id, running) in self.running.iter().filter(|(_, running)| !running.check.has_ttl()) {
            if let Some(status) = running.first_status {
                self.record.results.insert(id.clone(), LatestResult::first(status));
            }
        }
    }

    /// The status after the result of a probe. `None`: it stays.
    fn count(&mut self, id: &str, result: Health) -> Option<Health> {
        let (running, before) = (self.running.get_mut(id)?, self.record.results.get(id)?.status);
        running.state.count(&running.planned, result).or_else(|| {
            let warns =
                (1..=running.state.failures_in_a_row()).contains(&running.check.definition.failures_before_warning);
            // A failure never improves the status.
            warns.then_some(before.max(Health::Warning))
        })
    }

    /// Returns whether a TTL has ended.
    fn end_ttls(&mut self, now: Instant) -> bool {
        let ended = self.running.iter().filter(|(_, running)| running.expires.is_some_and(|at| at <= now));
        let ended: Vec<String> = ended.map(|(id, _)| id.clone()).collect();
        for id in &ended {
            self.set_result(id, Health::Critical, "TTL expired");
            self.running.entry(id.clone()).and_modify(|running| running.expires = None);
        }
        !ended.is_empty()
    }

    fn long_critical(&self, now: Instant) -> Vec<String> {
        let due = self.running.values().filter(|running| running.removal().is_some_and(|at| at <= now));
        due.map(|running| running.entry.clone()).collect()
    }

    fn next_deadline(&self) -> Option<Instant> {
        self.running.values().flat_map(|running| [running.expires, running.removal()]).flatten().min()
    }
}

impl AgentCore {
    /// Starts new and changed checks, and stops those without a definition.
    pub(crate) fn follow_definitions(self: &Arc<Self>, contents: &mut HostContents) {
        let mut before = std::mem::take(&mut contents.running);
        let HostContents { record, running, accepted, refused, .. } = contents;
        for (id, entry) in &record.entries {
            for check in &entry.checks {
                let kept = before.remove(check.id()).filter(|known| known.entry == *id && *known.check == *check);
                let scheduled = kept.or_else(|| self.schedule(id, check, &mut record.results));
                running.extend(scheduled.map(|scheduled| (check.id().to_owned(), scheduled)));
            }
        }
        record.results.retain(|id, _| running.contains_key(id));
        record.maintenance.retain(|id, _| record.entries.contains_key(id));
        accepted.retain(|id, _| record.entries.contains_key(id));
        refused.retain(|id| record.entries.contains_key(id));
        contents.end_ttls(Instant::now());
    }

    fn schedule(
        self: &Arc<Self>,
        entry: &str,
        own: &OwnCheck,
        results: &mut BTreeMap<String, LatestResult>,
    ) -> Option<ScheduledCheck> {
        let planned = own.plan().inspect_err(|error| tracing::error!("a stored check cannot run: {error}"));
        let (CheckPlan { check, action }, now) = (planned.ok()?, Instant::now());
        let result = results.entry(check.id.clone()).or_insert_with(|| LatestResult::first(check.status));
        let age = Duration::from_millis(unix_ms().saturating_sub(result.reported_ms));
        let probing = action.map(|action| {
            let interval = Duration::from_millis(check.interval_ms).max(INTERVAL_MIN);
            let (core, runner) =
                (Arc::downgrade(self), Arc::clone(if own.is_from_file { &self.file_runner } else { &self.runner }));
            AbortOnDropHandle::new(tokio::spawn(probe(core, runner, check.id.clone(), action, interval)))
        });
        let mut state = CheckState::default();
        state.set_status(result.status, now);
        Some(ScheduledCheck {
            entry: entry.to_owned(),
            check: Box::new(own.clone()),
            first_status: Some(check.status),
            expires: own.has_ttl().then(|| now + own.definition.ttl.duration.saturating_sub(age)),
            planned: Box::new(check),
            state,
            _probing: probing,
        })
    }

    pub(crate) async fn keep_deadlines(self: Arc<Self>) {
        loop {
            let now = Instant::now();
            if self.contents.lock().end_ttls(now) {
                self.announce_change();
            }
            if !self.contents.lock().long_critical(now).is_empty() {
                let _turn = self.turn.lock().await;
                self.edit(|contents| {
                    for id in contents.long_critical(now) {
                        tracing::warn!(id, "an instance is deregistered, because its check stayed critical");
                        contents.retire(&id);
                    }
                    self.follow_definitions(contents);
                });
            }
            let (next, changed) = (self.contents.lock().next_deadline(), self.wake.deadlines.notified());
            match next {
                Some(next) => timeout_at(next, changed).await.unwrap_or_default(),
                None => changed.await,
            }
        }
    }
}

async fn probe(core: Weak<AgentCore>, runner: Arc<CheckRunner>, id: String, action: CheckAction, interval: Duration) {
    // Checks that have started together must not run together for ever.
    let mut pause = interval.mul_f64(rand::random_range(0.5..1.0));
    loop {
        let run = runner.run(&action).await;
        if let Some(core) = core.upgrade() {
            let mut contents = core.contents.lock();
            if contents.count(&id, run.status).is_some_and(|status| contents.set_result(&id, status, &run.output)) {
                core.announce_change();
            }
        }
        sleep(std::mem::replace(&mut pause, interval)).await;
    }
}

#[cfg(test)]
mod tests {
    use http::Request;
    use quorate_consul_wire::CheckDefinition;

    use super::*;
    use crate::{Agent, AgentSettings};

    #[test]
    fn a_status_needs_its_results_in_a_row() {
        use Health::{Critical, Passing, Warning};
        let definition = CheckDefinition { failures_before_warning: 2, ..CheckDefinition::default() };
        let scheduled = ScheduledCheck {
            entry: String::new(),
            check: Box::new(OwnCheck { definition, is_from_file: true, is_stand_in: false }),
            first_status: None,
            expires: None,
            planned: Box::new(Check { passes: 2, failures: 3, ..Check::default() }),
            state: CheckState::default(),
            _probing: None,
        };
        let mut contents = HostContents::default();
        contents.running.insert("a".to_owned(), scheduled);
        contents.record.results.insert("a".to_owned(), LatestResult::first(Passing));
        let results = [Passing, Critical, Warning, Passing, Critical, Critical, Critical, Passing];
        let wanted = [None, None, None, Some(Passing), None, Some(Warning), Some(Critical), None];
        assert_eq!(results.map(|result| contents.count("a", result)), wanted);
    }

    /// The only member accepts connections, and never answers.
    #[tokio::test(start_paused = true)]
    async fn an_instance_that_stays_critical_is_removed() {
        let member = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let client = quorate::Client::builder().endpoints([member.local_addr().unwrap().to_string()]).build().unwrap();
        let agent = Agent::start(client, AgentSettings::new("h".to_owned(), "127.0.0.1".to_owned())).await.unwrap();
        agent.core.contents.lock().record.is_open = true;
        agent.core.link.outage().await;
        let put = async |path: &str, body: &'static str| {
            agent.answer(Request::put(format!("/v1/agent/{path}")).body(body.into()).unwrap()).await.status()
        };
        let web = r#"{"Name":"web","Check":{"TTL":"10s","DeregisterCriticalServiceAfter":"1m"}}"#;
        assert_eq!(put("service/register", web).await, 200);
        for (silence_s, status) in [(59, 200), (69, 200), (71, 404)] {
            sleep(Duration::from_secs(silence_s)).await;
            assert_eq!(put("check/pass/service:web", "").await, status, "after {silence_s} s");
        }
        assert!(agent.core.contents.lock().unsent.contains("web"));
    }
}
