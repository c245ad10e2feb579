//! Runs steps, and notes all that the observed team and its callers see.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value as Json, json};

use super::issuers::ISSUERS;
use super::moves::MOVES;
use super::rules::RULED;
use super::site::SharedSite;
use super::steps::{AGENT_HOST, IDS, MEDDLING, SERVICES, TeamDoor, TeamStep, main_host, observed};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Promise {
    /// The same requests succeed.
    Results,
    /// Its services have the same instances and checks.
    Instances,
    /// Its ids mean the same instances and checks.
    Ids,
    /// Clients of Eureka find the same instances under its names.
    Aliases,
    /// The same sessions live, and hold their locks.
    Sessions,
    /// It may renew them.
    Renewals,
    /// Rules answer it in the same words, and it sees the same limits and usage.
    Rules,
}

pub struct TeamRun<'a> {
    site: &'a SharedSite,
    team: usize,
    host: &'static str,
    pub own_steps: Vec<TeamStep>,
    /// Of the team, by their steps.
    sessions: BTreeMap<usize, String>,
    /// The service and the id of each check of the team, once it has a session.
    checks: BTreeSet<String>,
    pub findings: BTreeMap<(Promise, usize, String), Json>,
    pub succeeded: BTreeSet<&'static str>,
}

/// The items of a list, or the values of a map.
fn items(all: &Json) -> impl Iterator<Item = &Json> {
    all.as_array().into_iter().flatten().chain(all.as_object().into_iter().flat_map(|map| map.values()))
}

/// Some fields of each item. The others have revisions and times.
fn fields<'j>(all: impl Iterator<Item = &'j Json>, names: &[&str]) -> Json {
    all.map(|item| names.iter().map(|name| item[name].clone()).collect::<Json>()).collect()
}

impl<'a> TeamRun<'a> {
    pub async fn of(site: &'a SharedSite, seed: u64, steps: &[TeamStep]) -> Self {
        let (own_steps, sessions, checks, findings, succeeded) = Default::default();
        let mut run = Self {
            site,
            team: observed(seed),
            host: main_host(seed),
            own_steps,
            sessions,
            checks,
            findings,
            succeeded,
        };
        let mut created = Vec::new();
        for step in steps {
            created.extend(run.step(step).await);
        }
        site.settle().await;
        run.look_at_instances().await;
        run.look_at_ids().await;
        run.look_at_aliases().await;
        run.look_at_sessions().await;
        run.look_at_rules().await;
        for id in created {
            site.as_root(TeamDoor::Consul, &format!("PUT /v1/session/destroy/{id}"), "").await;
        }
        site.clear(run.host).await;
        run
    }

    /// Returns the id of a new session.
    async fn step(&mut self, step: &TeamStep) -> Option<String> {
        let (mut line, mut body) = (step.line.clone(), step.body.clone());
        if step.kind == MEDDLING {
            let session = self.sessions.values().next_back()?;
            let lease = u64::from_str_radix(&session.replace('-', "")[..16], 16).unwrap().cast_signed();
            (line, body) = (line.replace("SESSION", session), body.replace("LEASE", &lease.to_string()));
        }
        let token = &self.site.tokens[step.team][usize::from(step.reads_all)];
        let (status, answer) = self.site.send(token, step.door, &line, &body).await;
        // Both runs would suffer alike from a changed issuer or a close, so no comparison would show it.
        assert!(![ISSUERS, MOVES].contains(&step.kind) || status == 403, "{step:?}: {status} {answer}");
        self.succeeded.extend((status < 300 && step.kind != MEDDLING).then_some(step.kind));
        let session = answer["ID"].as_str().map(str::to_owned);
        if step.team != self.team || status >= 300 && self.is_taken_at_agent(step).await {
            return session;
        }
        self.own_steps.push(step.clone());
        let at = self.own_steps.len();
        // An id that only a stranger has may get 403, where an unknown one gets 404, or 200 from the catalog.
        self.note(Promise::Results, &line, json!(status < 300 || status == 403 && step.kind == "catalog removal"));
        if step.kind.starts_with(RULED) {
            let words = if status < 300 { json!([answer["violations"], answer["warnings"]]) } else { answer };
            self.note(Promise::Rules, &line, words);
            return None;
        }
        if let Some(id) = &session {
            self.sessions.insert(at, id.clone());
            // The other sessions have no key whose rights would protect their leases.
            if at.is_multiple_of(2) {
                let (_, held) = self.ask(false, step.door, &format!("PUT {}?acquire={id}", self.lock(at))).await;
                self.note(Promise::Results, "acquire", held);
            }
        }
        if status < 300 && !self.sessions.is_empty() {
            // The leader may miss a check that is removed and comes back at once.
            let (_, now) = self.ask(false, TeamDoor::Consul, &format!("GET /v1/health/node/{}", self.host)).await;
            let now = items(&now).map(|check| format!("{} {}", check["ServiceName"], check["CheckID"])).collect();
            if !std::mem::replace(&mut self.checks, now).is_subset(&self.checks) {
                self.site.settle().await;
            }
        }
        session
    }

    /// Whether the step registers an id that the other team holds at the agent.
    async fn is_taken_at_agent(&self, step: &TeamStep) -> bool {
        let new_ids: &[_] = match step.kind {
            _ if self.host != AGENT_HOST => &[],
            "register" => &[("services", "/ID"), ("checks", "/Check/CheckID")],
            "add check" => &[("checks", "/Name")],
            _ => &[],
        };
        for (list, field) in new_ids {
            let body: Json = serde_json::from_str(&step.body).unwrap();
            let stranger = &self.site.tokens[1 - self.team][0];
            let (_, held) = self.site.send(stranger, step.door, &format!("GET /v1/agent/{list}"), "").await;
            if held.get(body.pointer(field).unwrap().as_str().unwrap()).is_some() {
                return true;
            }
        }
        false
    }

    async fn look_at_instances(&mut self) {
        for service in SERVICES[self.team] {
            let native = self.site.as_root(TeamDoor::Client, &format!("GET /v1/services/{service}"), "").await;
            assert!(items(&native["instances"]).all(|it| it["port"] == 80), "a document cannot be read: {native}");
            let native = fields(items(&native["instances"]), &["id", "address", "host", "health"]);
            let checks = self.site.as_root(TeamDoor::Consul, &format!("GET /v1/health/checks/{service}"), "").await;
            let checks = fields(items(&checks), &["Node", "ServiceID", "CheckID", "Status"]);
            self.note(Promise::Instances, service, json!([native, checks, self.site.addresses(service).await]));
        }
    }

    async fn look_at_ids(&mut self) {
        let (door, mut answers) = (TeamDoor::Host(self.host), Vec::new());
        for line in ["GET /v1/agent/services", "GET /v1/agent/checks"] {
            answers.extend(items(&self.ask(true, door, line).await.1).cloned());
        }
        for id in IDS {
            answers.push(self.ask(true, door, &format!("GET /v1/agent/service/{id}")).await.1);
            answers.extend(
                items(&self.ask(true, TeamDoor::Eureka, &format!("GET /eureka/instances/{id}")).await.1).cloned(),
            );
        }
        let own =
            answers.iter().filter(|it| ["Service", "ServiceName", "app"].iter().any(|name| self.is_named(&it[name])));
        let own = fields(own, &["Service", "ID", "ServiceName", "CheckID", "Status", "app", "instanceId"]);
        self.note(Promise::Ids, "ids", own);
    }

    async fn look_at_aliases(&mut self) {
        for line in ["GET /eureka/apps", "GET /eureka/apps/delta"] {
            let list = self.site.as_root(TeamDoor::Eureka, line, "").await;
            let all = items(&list["applications"]["application"]).flat_map(|app| items(&app["instance"]));
            let (own, foreign): (Vec<_>, Vec<_>) = all
                .filter(|it| it["actionType"] != "DELETED")
                .filter(|it| self.is_named(&it["vipAddress"]) || self.is_named(&it["secureVipAddress"]))
                .partition(|it| self.is_named(&it["app"]));
            for (promise, found) in [(Promise::Instances, own), (Promise::Aliases, foreign)] {
                self.note(
                    promise,
                    line,
                    fields(found.into_iter(), &["app", "instanceId", "status", "vipAddress", "secureVipAddress"]),
                );
            }
        }
    }

    async fn look_at_sessions(&mut self) {
        for (at, id) in self.sessions.clone() {
            let (status, _) = self.ask(false, TeamDoor::Consul, &format!("PUT /v1/session/renew/{id}")).await;
            let (lives, name) = (status != 404, format!("the session of step {at}"));
            let holds = lives
                && self.ask(false, TeamDoor::Consul, &format!("GET {}", self.lock(at))).await.1[0]["Session"] == id;
            self.note(Promise::Sessions, &name, json!({"lives": lives, "holds": holds}));
            self.note(Promise::Renewals, &name, json!(status != 403));
        }
    }

    async fn look_at_rules(&mut self) {
        let (_, listed) = self.ask(false, TeamDoor::Client, "GET /v1/rules").await;
        assert_eq!(listed["rules"][0]["path"], "/config", "the operator's rule binds both teams");
        let seen = fields(items(&listed["rules"]), &["path", "team", "limits", "usage_hidden", "keys", "refusals"]);
        self.note(Promise::Rules, "rules", seen);
        // These lists also have the entries of earlier runs, so no run can be compared with another.
        let log = format!("GET /v1/keys/config/{}?log&events", SERVICES[self.team][0]);
        let (_, log) = self.ask(false, TeamDoor::Client, &log).await;
        assert!(log["events"].is_array(), "{log}");
        for foreign in SERVICES[1 - self.team] {
            assert!(!format!("{listed}{log}").contains(&format!("/{foreign}")), "{listed}\n{log}");
        }
    }

    fn lock(&self, step: usize) -> String {
        format!("/v1/kv/locks/{}/{step}", SERVICES[self.team][0])
    }

    /// Whether a list of names has a service of the team, as Spring reads it.
    fn is_named(&self, names: &Json) -> bool {
        names.as_str().unwrap_or_default().to_lowercase().split(',').any(|name| SERVICES[self.team].contains(&name))
    }

    async fn ask(&self, reads_all: bool, door: TeamDoor, line: &str) -> (u16, Json) {
        self.site.send(&self.site.tokens[self.team][usize::from(reads_all)], door, line, "").await
    }

    fn note(&mut self, promise: Promise, name: &str, value: Json) {
        self.findings.insert((promise, self.own_steps.len(), name.to_owned()), value);
    }
}
