//! The works of the comparison with Eureka: heartbeats, full fetches, deltas, visibility and memory.
//!
//! Invariants:
//! - A caller is one connection with one request in flight. The callers are spread evenly over the members.
//! - Each member lists all instances before the first measurement.
//! - After a round, its cluster becomes idle before the next begins. Eureka replicates after it has answered.
//! - Instances change while lists are fetched, because Quorate encodes a list again after each change.

mod client;
mod visibility;

use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use rand::RngExt as _;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, sleep_until};

use self::client::{ALL, Listed, application_of};
pub use self::client::{DELTA, EurekaClient};
use crate::cluster::{Cluster, Paths, System};
use crate::failure::{Failure, Result, wrong};
use crate::figures::{Figures, Metric, float, mb};
use crate::load::{self, Caller, Window, until_ok, with_timeout};
use crate::plan::{EUREKA_CHANGE_PAUSE, FILL_CALLERS, MEMBERS, Plan};
use crate::stage::{Pool, Subject};
use crate::works::{MEMORY, Selection, progress, rounds};

type PooledClient = Arc<Mutex<EurekaClient>>;

#[derive(Clone, Copy)]
struct EurekaWork {
    name: &'static str,
    callers: usize,
    /// `None`: the callers send heartbeats.
    list: Option<&'static str>,
}

const CLOSED_LOOPS: [EurekaWork; 3] = [
    EurekaWork { name: "heartbeat-64", callers: 64, list: None },
    EurekaWork { name: "fetch-all-16", callers: 16, list: Some(ALL) },
    EurekaWork { name: "fetch-delta-64", callers: 64, list: Some(DELTA) },
];

pub fn names() -> Vec<&'static str> {
    CLOSED_LOOPS.iter().map(|work| work.name).chain([visibility::NAME, MEMORY]).collect()
}

pub async fn run(paths: &Paths, plan: &Plan, selection: &Selection, figures: &mut Figures) -> Result<()> {
    if !names().iter().any(|name| selection.has(name)) {
        return Ok(());
    }
    let mut clusters = Vec::new();
    for subject in selection.among(&Subject::SAME_CLIENT) {
        progress(&format!("{} instances of Eureka's API, {subject:?}", plan.eureka_instances));
        let cluster = Cluster::start(subject, [System::Eureka, System::QuorateForEureka], paths, None).await?;
        fill(&cluster, plan.eureka_instances).await?;
        clusters.push((subject, cluster));
    }
    let filled = Instant::now();
    for work in CLOSED_LOOPS.into_iter().filter(|work| selection.has(work.name)) {
        if work.list == Some(DELTA) && !clusters.is_empty() {
            progress("waiting until the first registrations have left the delta");
            sleep_until(filled + plan.delta_age).await;
        }
        closed_loop(&clusters, work, plan, figures).await?;
    }
    if selection.has(visibility::NAME) {
        progress(visibility::NAME);
        let mut own = Figures::default();
        for (subject, cluster) in &clusters {
            visibility::run(*subject, cluster, plan, &mut own).await?;
        }
        figures.append(own);
    }
    for (subject, cluster) in clusters.iter().filter(|_| selection.has(MEMORY)) {
        figures.add(MEMORY, Metric::Memory, *subject, mb(cluster.resident_bytes()?));
        if let Some(bytes) = cluster.live_heap_bytes()? {
            figures.add(MEMORY, Metric::LiveHeap, *subject, mb(bytes));
        }
    }
    Ok(())
}

/// Each instance sends a heartbeat to each member, and registers where that fails. A busy Eureka drops replications.
async fn fill(cluster: &Cluster, instances: usize) -> Result<()> {
    // A young cluster of Quorate 0.6.0 refuses requests until its leader has raised the state version.
    for member in cluster.members() {
        until_ok(async || EurekaClient::new(member).register(&application_of(0), 0).await).await?;
    }
    for pass in 0..MEMBERS {
        let callers = (0..FILL_CALLERS).map(async |caller| {
            let mut client = EurekaClient::new(&cluster.members()[(caller + pass) % MEMBERS]);
            for instance in (caller..instances).step_by(FILL_CALLERS) {
                if with_timeout(client.heartbeat(instance)).await.is_err() {
                    with_timeout(client.register(&application_of(instance), instance)).await?;
                }
            }
            Ok::<_, Failure>(())
        });
        try_join_all(callers).await?;
        cluster.wait_until_idle().await?;
    }
    until_listed(cluster, ALL, |listed| listed.all == instances).await
}

async fn until_listed(cluster: &Cluster, list: &str, is_wanted: impl Fn(&Listed) -> bool) -> Result<()> {
    for member in cluster.members() {
        until_ok(async || match EurekaClient::new(member).count(list).await? {
            listed if is_wanted(&listed) => Ok(()),
            Listed { all, changed } => wrong(format!("{list} has {all} instances, of which {changed} have changed")),
        })
        .await?;
    }
    Ok(())
}

/// Changes the instances that the delta has during its work.
async fn renew_delta(cluster: &Cluster, changes: usize) -> Result<()> {
    let mut client = EurekaClient::new(&cluster.members()[0]);
    for instance in 0..changes {
        with_timeout(client.change(instance)).await?;
    }
    until_listed(cluster, DELTA, |listed| listed.changed == changes).await
}

async fn closed_loop(
    clusters: &[(Subject, Cluster)],
    work: EurekaWork,
    plan: &Plan,
    figures: &mut Figures,
) -> Result<()> {
    let mut pools = Vec::new();
    for (subject, cluster) in clusters {
        let client = |caller: usize| Arc::new(Mutex::new(EurekaClient::new(&cluster.members()[caller % MEMBERS])));
        let pool = Pool { subject: *subject, connections: (0..work.callers).map(client).collect() };
        for pass in 0..if cluster.runs_in_jvm() { plan.jvm_passes } else { 1 } {
            window(&pool, cluster, work, plan.rounds + pass, plan, plan.measured * 5).await?;
        }
        pools.push(pool);
    }
    rounds(&pools, plan, work.name, figures, async |pool, round| {
        let (_, cluster) = &clusters[usize::from(pool.subject != clusters[0].0)];
        window(pool, cluster, work, round, plan, plan.measured).await
    })
    .await?;
    let Some(list) = work.list else { return Ok(()) };
    for (subject, cluster) in clusters {
        let listed = with_timeout(EurekaClient::new(&cluster.members()[0]).count(list)).await?;
        figures.add(work.name, Metric::Listed, *subject, float(listed.all as u64));
    }
    Ok(())
}

async fn window(
    pool: &Pool<PooledClient>,
    cluster: &Cluster,
    work: EurekaWork,
    round: usize,
    plan: &Plan,
    measured: Duration,
) -> Result<Window> {
    if work.list == Some(DELTA) {
        renew_delta(cluster, plan.changes).await?;
        cluster.wait_until_idle().await?;
    }
    let each = |caller| repeat(caller, work.list, plan.eureka_instances);
    let window = tokio::select! {
        window = load::run(pool, cluster, round, work.callers, each, plan.warm_up, measured) => window?,
        failure = keep_changing(cluster, plan.changes), if work.list.is_some() => return Err(failure),
    };
    cluster.wait_until_idle().await?;
    Ok(window)
}

async fn keep_changing(cluster: &Cluster, instances: usize) -> Failure {
    let (mut client, mut instance) = (EurekaClient::new(&cluster.members()[0]), 0);
    loop {
        if let (Err(failure), ()) = tokio::join!(client.change(instance), sleep(EUREKA_CHANGE_PAUSE)) {
            return failure;
        }
        instance = (instance + 1) % instances;
    }
}

async fn repeat(
    mut caller: Caller<PooledClient>,
    list: Option<&'static str>,
    instances: usize,
) -> Result<Caller<PooledClient>> {
    let mut client = PooledClient::clone(caller.connection()).lock_owned().await;
    let mut random = caller.random();
    while caller.next_turn().is_some() {
        let result = match list {
            None => client.heartbeat(random.random_range(0..instances)).await,
            Some(list) => client.fetch(list).await.map(drop),
        };
        if let Err(failure) = result {
            caller.failed(failure);
        }
    }
    Ok(caller)
}
