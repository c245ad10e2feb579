//! Thousands of agents join. In the work `fleet`, they stay idle and report changes. In `fleet-recovery`, they come back
//! after a restart of the cluster, and after the end of all leases.
//!
//! Invariants:
//! - A simulated agent is the code of `quorate agent` in this process, with its own client. It has no ports and no disk.
//! - One more agent is a process, so that its memory can be read.
//! - An earlier program runs the members and that process. The simulated agents stay the same.
//! - An idle window of any length has its share of repairs.
//! - Each step takes minutes, so its figures stay if a later step fails.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use hyper::{Method, Request};
use quorate::{AgentState, Client};
use quorate_agent::{Agent, AgentSettings};
use serde::de::IgnoredAny;
use serde_json::json;
use tokio::time::sleep;

use super::{Selection, progress};
use crate::cluster::{Cluster, Paths, System, allow_connections, proc};
use crate::failure::{Failure, Result, call, io, wrong};
use crate::figures::{Figures, Metric, float, mb};
use crate::http::{HttpAnswer, HttpClient};
use crate::load::{Usage, until_ok, with_timeout};
use crate::plan::{
    FILL_CALLERS, FLEET_GROUP, FLEET_OUTAGE, INSTANCES, LEASE_TTL, MEMBERS, PATIENCE, POLL_INTERVAL, Plan,
};
use crate::stage::Subject;

pub const FLEET: &str = "fleet";
pub const FLEET_RECOVERY: &str = "fleet-recovery";
pub const FLEET_IDLE: &str = "fleet, idle";
const CHANGE: &str = "fleet, one change";
const RESTART: &str = "fleet, restart";
const EXPIRY: &str = "fleet, all leases ended";
const PROCESS: &str = "fleet, real agent";
const EXPIRY_PATIENCE: Duration = Duration::from_mins(10);
/// An interval that is longer than a run.
const NO_REPAIRS: Duration = Duration::from_hours(24);

struct Fleet {
    subject: Subject,
    agents: Vec<Agent>,
    observer: Client,
    cluster: Cluster,
}

pub async fn run(paths: &Paths, plan: &Plan, selection: &Selection, figures: &mut Figures) -> Result<()> {
    Box::pin(measure(Subject::QuorateNative, paths, plan, selection, figures)).await?;
    if paths.earlier.is_some() && !selection.among(&[Subject::Peer]).is_empty() {
        Box::pin(measure(Subject::Peer, paths, plan, selection, figures)).await?;
    }
    Ok(())
}

async fn measure(
    subject: Subject,
    paths: &Paths,
    plan: &Plan,
    selection: &Selection,
    figures: &mut Figures,
) -> Result<()> {
    progress(&format!("{FLEET}, {} agents, {subject:?}", plan.agents));
    // After an outage, an agent may have a connection to each member.
    allow_connections(plan.agents * MEMBERS)?;
    let cluster = Cluster::start(subject, [System::Quorate; 2], paths, None).await?;
    let files = (0..plan.agents.div_ceil(FLEET_GROUP)).map(|group| write_services(cluster.dir(), group));
    let files = files.collect::<Result<Vec<_>>>()?;
    let (mut process, address) = cluster.start_agent(&files[0])?;
    let observer = Client::builder().endpoints(cluster.endpoints()).deadline(PATIENCE).build();
    let mut fleet =
        Fleet { subject, agents: Vec::new(), observer: observer.map_err(call("making a client"))?, cluster };
    let first = fleet.until_healthy().await;
    process.check().and(first)?;

    let begun = Instant::now();
    let joining = stream::iter(0..plan.agents)
        .map(|host| Box::pin(with_timeout(join(&fleet.cluster, host, &files[host / FLEET_GROUP], plan))));
    fleet.agents = joining.buffered(FILL_CALLERS).try_collect().await?;
    fleet.until_healthy().await?;
    figures.add(FLEET, Metric::AllHealthy, subject, begun.elapsed().as_secs_f64());

    if selection.has(FLEET) {
        Box::pin(fleet.idle(plan, figures)).await?;
        progress(CHANGE);
        let mut delays = Vec::new();
        for number in 0..plan.changes {
            delays.push(with_timeout(Box::pin(fleet.change(number * plan.agents / plan.changes))).await?);
        }
        figures.add_latencies(CHANGE, subject, &mut delays);
        for service in 0..INSTANCES {
            with_timeout(HttpClient::new(address).get(&health_query(0, service))).await?;
        }
        figures.add(PROCESS, Metric::AgentMemory, subject, mb(proc::peak_resident_bytes(process.id())?));
        figures.add(PROCESS, Metric::AnonymousMemory, subject, mb(proc::anonymous_bytes(process.id())?));
    }
    if selection.has(FLEET_RECOVERY) {
        Box::pin(fleet.restart(figures)).await?;
        Box::pin(fleet.end_leases(figures)).await?;
    }
    Ok(())
}

/// A short idle window would end before the first repair. So every nth agent repairs n times as often, and the others never.
fn repair_interval(host: usize, plan: &Plan) -> Duration {
    let nth =
        u16::try_from(plan.repair_interval.as_millis().div_ceil(plan.idle_window.as_millis())).unwrap_or(u16::MAX);
    if host.is_multiple_of(nth.into()) { plan.repair_interval / u32::from(nth) } else { NO_REPAIRS }
}

/// The checks have a TTL. A probe whose result stays the same would send nothing to the cluster either.
fn write_services(dir: &Path, group: usize) -> Result<PathBuf> {
    let service = |service: usize| {
        let check = json!({"ttl": format!("{}s", LEASE_TTL.as_secs()), "status": "passing"});
        json!({"name": service_name(group, service), "port": 8_000 + service, "tags": ["bench"], "check": check})
    };
    let services: Vec<_> = (0..INSTANCES).map(service).collect();
    let file = dir.join(format!("services-{group}.json"));
    std::fs::write(&file, json!({"services": services}).to_string()).map_err(io("cannot write a service file"))?;
    Ok(file)
}

fn service_name(group: usize, service: usize) -> String {
    format!("bench-{group}-{service}")
}

fn health_query(group: usize, service: usize) -> String {
    format!("/v1/health/service/{}?passing", service_name(group, service))
}

async fn join(cluster: &Cluster, host: usize, file: &Path, plan: &Plan) -> Result<Agent> {
    let settings = AgentSettings {
        files: vec![file.to_owned()],
        repair_interval: repair_interval(host, plan),
        ..AgentSettings::new(format!("host-{host}"), format!("127.1.{}.{}", host / 256, host % 256))
    };
    let client = Agent::tune(Client::builder().endpoints(cluster.endpoints()), settings.lease_ttl).build();
    let agent = Box::pin(Agent::start(client.map_err(call("making a client"))?, settings)).await.map_err(Failure)?;
    agent.ready().await;
    Ok(agent)
}

async fn ask(agent: &Agent, method: Method, target: &str) -> Result<HttpAnswer> {
    let request = Request::builder().method(method).uri(target).body(Bytes::new());
    let (head, body) = Box::pin(agent.answer(request.map_err(call("building a request"))?)).await.into_parts();
    HttpAnswer::new(&head, body).successful(target)
}

/// The index of an answer, and its number of instances. A query with the index 0 does not wait.
async fn passing(agent: &Agent, query: &str, index: u64) -> Result<(u64, usize)> {
    let answer = ask(agent, Method::GET, &format!("{query}&index={index}")).await?;
    let instances: Vec<IgnoredAny> = serde_json::from_slice(&answer.body).map_err(call("reading JSON"))?;
    Ok((answer.index.ok_or_else(|| Failure(format!("the answer to {query} has no index")))?, instances.len()))
}

impl Fleet {
    async fn until_healthy(&self) -> Result<()> {
        let all = self.agents.len() + 1;
        until_ok(async || {
            let hosts = Box::pin(self.observer.hosts()).await.map_err(call("listing the hosts"))?;
            let alive = hosts.iter().filter(|host| host.agent == Some(AgentState::Alive));
            let healthy = alive.filter(|host| host.healthy == INSTANCES as u64).count();
            if healthy == all { Ok(()) } else { wrong(format!("only {healthy} of {all} hosts are healthy")) }
        })
        .await
    }

    /// The revision of the store, and the committed index of the log.
    async fn position(&self) -> Result<(i64, u64)> {
        // After this read, the member has applied all earlier writes.
        self.observer.get("/bench").await.map_err(call("get"))?;
        let status = self.observer.status().await.map_err(call("status"))?;
        Ok((status.header.revision.get(), status.committed_index))
    }

    async fn add_writes(&self, row: &str, before: (i64, u64), figures: &mut Figures) -> Result<()> {
        let (revision, index) = self.position().await?;
        figures.add(row, Metric::Revisions, self.subject, float(revision.abs_diff(before.0)));
        figures.add(row, Metric::LogEntries, self.subject, float(index.abs_diff(before.1)));
        Ok(())
    }

    async fn idle(&self, plan: &Plan, figures: &mut Figures) -> Result<()> {
        progress(FLEET_IDLE);
        // Keep-alives never let the CPU rest, so the members get a fixed time for the merges after the last join.
        sleep((plan.repair_interval / 5).min(plan.idle_window / 2)).await;
        let (position, before) = (self.position().await?, Usage::of(&self.cluster)?);
        sleep(plan.idle_window).await;
        let window = Usage::of(&self.cluster)?.since(&before);
        figures.add(FLEET_IDLE, Metric::CpuShare, self.subject, 100.0 * window.cpu.div_duration_f64(window.elapsed));
        figures.add(FLEET_IDLE, Metric::Memory, self.subject, mb(self.cluster.resident_bytes()?));
        self.add_writes(FLEET_IDLE, position, figures).await
    }

    /// The time from the failure of a check at one agent to the answer of a blocking query at the next agent.
    async fn change(&self, host: usize) -> Result<Duration> {
        let (reporter, reader) = (&self.agents[host], &self.agents[(host + 1) % self.agents.len()]);
        let (service, query) = (service_name(host / FLEET_GROUP, 0), health_query(host / FLEET_GROUP, 0));
        let [fail, pass] = ["fail", "pass"].map(|verb| format!("/v1/agent/check/{verb}/service:{service}"));
        let (index, all) = passing(reader, &query, 0).await?;
        let shown = async |mut index: u64, missing: usize| loop {
            let (next, found) = passing(reader, &query, index).await?;
            if found + missing == all {
                return Ok::<_, Failure>(Instant::now());
            }
            index = next;
        };
        let report = async {
            // The query reaches its member meanwhile.
            sleep(POLL_INTERVAL).await;
            let sent = Instant::now();
            ask(reporter, Method::PUT, &fail).await.map(|_| sent)
        };
        let (answered, sent) = tokio::try_join!(shown(index, 1), report)?;
        ask(reporter, Method::PUT, &pass).await?;
        shown(0, 0).await?;
        Ok(answered.saturating_duration_since(sent))
    }

    async fn restart(&mut self, figures: &mut Figures) -> Result<()> {
        progress(RESTART);
        let position = self.position().await?;
        (0..MEMBERS).try_for_each(|i| self.cluster.kill(i))?;
        sleep(FLEET_OUTAGE).await;
        let begun = Instant::now();
        (0..MEMBERS).try_for_each(|i| self.cluster.run(i))?;
        // The catalog alone proves nothing: it shows the hosts as they were, until their leases end.
        for (host, agent) in self.agents.iter().enumerate() {
            let ready = tokio::time::timeout(PATIENCE, agent.ready()).await;
            ready.map_err(|_| Failure(format!("host-{host} is not back after {:?}", begun.elapsed())))?;
        }
        self.until_healthy().await?;
        figures.add(RESTART, Metric::AllHealthy, self.subject, begun.elapsed().as_secs_f64());
        // A lease that was not renewed ends within this time, and shows among the writes.
        sleep(FLEET_OUTAGE).await;
        figures.add(RESTART, Metric::PeakMemory, self.subject, mb(self.cluster.peak_resident_bytes()?));
        self.add_writes(RESTART, position, figures).await?;
        self.until_healthy().await
    }

    /// All hosts fail at once, as after a long cut between the fleet and its cluster.
    async fn end_leases(&self, figures: &mut Figures) -> Result<()> {
        progress(EXPIRY);
        let (position, leases) =
            (self.position().await?, self.observer.leases().await.map_err(call("listing leases"))?);
        let (all, begun) = (leases.len(), Instant::now());
        let revoked = stream::iter(leases).map(|lease| self.observer.lease_revoke(lease)).buffer_unordered(all);
        revoked.try_collect::<Vec<_>>().await.map_err(call("revoking a lease"))?;
        let mut back = 0;
        while back < all {
            if begun.elapsed() > EXPIRY_PATIENCE {
                return wrong(format!("only {back} of {all} leases are back after {EXPIRY_PATIENCE:?}"));
            }
            sleep(Duration::from_secs(1)).await;
            // An overloaded member may not answer.
            back = self.observer.leases().await.map_or(back, |leases| leases.len());
        }
        self.until_healthy().await?;
        figures.add(EXPIRY, Metric::AllHealthy, self.subject, begun.elapsed().as_secs_f64());
        self.add_writes(EXPIRY, position, figures).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::FULL;

    #[test]
    fn the_plan_fits_the_defaults_of_an_agent() {
        let defaults = AgentSettings::new(String::new(), String::new());
        assert_eq!(FULL.repair_interval, defaults.repair_interval);
        assert!(FLEET_OUTAGE > defaults.lease_ttl);
    }

    #[test]
    fn a_short_idle_window_has_its_share_of_repairs() {
        let repairing =
            |plan: Plan, interval| (0..plan.agents).filter(|host| repair_interval(*host, &plan) == interval).count();
        let idle_window = FULL.repair_interval / 10;
        assert_eq!(repairing(FULL, FULL.repair_interval), FULL.agents);
        assert_eq!(repairing(Plan { idle_window, ..FULL }, idle_window), FULL.agents / 10);
    }
}
