//! The works of the comparison with Consul: puts, reads, and changes of services while many queries wait.
//!
//! Invariants:
//! - A caller is one connection with one request in flight. The callers are spread evenly, and the first is at a follower.
//! - A failed put or read does not count for the rate. It is counted as an error, and its caller goes on.
//! - The waiting queries have their own clusters, so that their memory has no keys and no history in it.

mod waiting;

use std::sync::Arc;

use futures::future::try_join_all;
use rand::RngExt as _;
use tokio::sync::Mutex;
use tokio::time::sleep;

use crate::cluster::{Cluster, Paths, System};
use crate::failure::Result;
use crate::figures::{Figures, Metric, float};
use crate::fill::FILL_ROUND;
use crate::http::HttpClient;
use crate::keys::{Values, path, random};
use crate::load::{self, Caller, until_ok, with_timeout};
use crate::plan::{FAILOVER_PAUSE, FILL_CALLERS, KEYS, MEMBERS, Plan, STEADY_CONSUL_CALLERS};
use crate::stage::{Pool, Subject};
use crate::steady::{self, STEADY};
use crate::works::{ELECTIONS, Selection, progress, rounds};

type PooledClient = Arc<Mutex<HttpClient>>;

/// The name of a work, its callers, and the query of its reads. A work without a query puts.
const CLOSED_LOOPS: [(&str, usize, Option<&str>); 4] = [
    ("put-1", 1, None),
    ("put-64", 64, None),
    ("get-64", 64, Some("consistent")),
    ("get-serializable-64", 64, Some("stale")),
];

pub fn names() -> Vec<&'static str> {
    CLOSED_LOOPS.iter().map(|(name, ..)| *name).chain([waiting::NAME, STEADY]).collect()
}

pub async fn run(paths: &Paths, plan: &Plan, selection: &Selection, figures: &mut Figures) -> Result<()> {
    let subjects = selection.among(&Subject::SAME_CLIENT);
    if CLOSED_LOOPS.iter().any(|(name, ..)| selection.has(name)) {
        let mut clusters = Vec::new();
        progress("keys for the comparison with Consul");
        for &subject in &subjects {
            clusters.push((subject, start_with_keys(subject, paths).await?));
        }
        closed_loops(&mut clusters, plan, selection, figures).await?;
    }
    if selection.has(waiting::NAME) {
        progress(&format!("{}, {} services", waiting::NAME, plan.services));
        let mut own = Figures::default();
        for &subject in &subjects {
            waiting::run(subject, &start(subject, paths).await?, plan, &mut own).await?;
        }
        figures.append(own);
    }
    if selection.has(STEADY) {
        let mut own = Figures::default();
        for subject in steady::subjects(plan, selection) {
            let mut cluster = start_with_keys(subject, paths).await?;
            let pool = open(subject, &mut cluster, STEADY_CONSUL_CALLERS).await?;
            steady::run(&pool, &cluster, STEADY_CONSUL_CALLERS, |caller| repeat(caller, None), plan, &mut own).await?;
        }
        figures.append(own);
    }
    Ok(())
}

async fn start_with_keys(subject: Subject, paths: &Paths) -> Result<Cluster> {
    let mut cluster = start(subject, paths).await?;
    fill(&open(subject, &mut cluster, FILL_CALLERS).await?).await?;
    cluster.wait_until_idle().await?;
    Ok(cluster)
}

async fn start(subject: Subject, paths: &Paths) -> Result<Cluster> {
    let cluster = Cluster::start(subject, [System::Consul, System::QuorateForConsul], paths, None).await?;
    // A young cluster of Quorate 0.6.0 refuses requests until its leader has raised the state version.
    for member in cluster.members() {
        let mut client = HttpClient::new(member.consul_address());
        until_ok(async || client.get("/v1/catalog/services").await).await?;
    }
    Ok(cluster)
}

async fn open(subject: Subject, cluster: &mut Cluster, callers: usize) -> Result<Pool<PooledClient>> {
    let leader = cluster.wait_for_leader().await?;
    let client = |caller: usize| HttpClient::new(cluster.members()[(leader + 1 + caller) % MEMBERS].consul_address());
    Ok(Pool { subject, connections: (0..callers).map(|caller| Arc::new(Mutex::new(client(caller)))).collect() })
}

async fn fill(pool: &Pool<PooledClient>) -> Result<()> {
    let callers = pool.connections.iter().enumerate().map(async |(caller, client)| {
        let (mut client, mut values) = (client.lock().await, Values::new(&mut random(FILL_ROUND, caller)));
        for number in (0..KEYS).skip(caller).step_by(pool.connections.len()) {
            with_timeout(client.put(&format!("/v1/kv{}", path(number)), values.fresh())).await?;
        }
        Ok(())
    });
    try_join_all(callers).await.map(drop)
}

async fn closed_loops(
    clusters: &mut [(Subject, Cluster)],
    plan: &Plan,
    selection: &Selection,
    figures: &mut Figures,
) -> Result<()> {
    let terms = try_join_all(clusters.iter().map(|(_, cluster)| cluster.term())).await?;
    for (name, callers, query) in CLOSED_LOOPS.into_iter().filter(|(name, ..)| selection.has(name)) {
        let mut pools = Vec::new();
        for (subject, cluster) in &mut *clusters {
            pools.push(open(*subject, cluster, callers).await?);
        }
        rounds(&pools, plan, name, figures, async |pool, round| {
            let (_, cluster) = &clusters[usize::from(pool.subject != clusters[0].0)];
            load::run(pool, cluster, round, callers, |caller| repeat(caller, query), plan.warm_up, plan.measured).await
        })
        .await?;
    }
    for ((subject, cluster), before) in clusters.iter().zip(terms) {
        figures.add(ELECTIONS, Metric::Elections, *subject, float(cluster.term().await?.saturating_sub(before)));
    }
    Ok(())
}

async fn repeat(mut caller: Caller<PooledClient>, query: Option<&'static str>) -> Result<Caller<PooledClient>> {
    let mut client = PooledClient::clone(caller.connection()).lock_owned().await;
    let mut random = caller.random();
    let mut values = Values::new(&mut random);
    while caller.next_turn().is_some() {
        let path = path(random.random_range(0..KEYS));
        let result = match query {
            None => client.put(&format!("/v1/kv{path}"), values.fresh()).await,
            Some(query) => client.get(&format!("/v1/kv{path}?{query}")).await.map(drop),
        };
        if let Err(failure) = result {
            caller.failed(failure);
            sleep(FAILOVER_PAUSE).await;
        }
    }
    Ok(caller)
}
