//! The work with waiting queries: each instance has a blocking query on the health of its service, and each service changes
//! once.
//!
//! Invariants:
//! - The changes come one after another. The delay of one ends when all queries of its service have shown it.
//! - Every answer counts, also one that arrives after the last change. No query reaches its time-out.
//! - An instance is always registered at the same member, because each agent of Consul has its own instances.

use std::time::Instant;

use bytes::Bytes;
use futures::future::try_join_all;
use futures::stream::{self, StreamExt as _};
use serde_json::json;
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use tokio::task::JoinSet;

use crate::cluster::{Cluster, allow_connections};
use crate::failure::{Failure, Result, wrong};
use crate::figures::{Figures, Metric, float, mb};
use crate::http::HttpClient;
use crate::load::{Usage, Window, with_timeout};
use crate::plan::{FILL_CALLERS, INSTANCES, MEMBERS, Plan};
use crate::stage::Subject;

pub const NAME: &str = "waiting-queries";

/// The tag that an instance gets with its change.
const CHANGED: &str = "bench-changed";

/// An answer to a waiting query.
struct Wake {
    service: usize,
    shows_change: bool,
    at: Instant,
}

pub async fn run(subject: Subject, cluster: &Cluster, plan: &Plan, figures: &mut Figures) -> Result<()> {
    allow_connections(plan.services * INSTANCES)?;
    let callers = (0..FILL_CALLERS).map(async |caller| {
        let mut clients = clients(cluster);
        for instance in (caller..plan.services * INSTANCES).step_by(FILL_CALLERS) {
            register(&mut clients, instance, "first").await?;
        }
        Ok::<_, Failure>(())
    });
    try_join_all(callers).await?;
    cluster.wait_until_idle().await?;

    let (sender, mut wakes) = mpsc::unbounded_channel();
    let mut queries = JoinSet::new();
    let opening = stream::iter(0..plan.services * INSTANCES).map(|query| with_timeout(first_read(cluster, query)));
    let mut opening = std::pin::pin!(opening.buffered(FILL_CALLERS));
    while let Some(opened) = opening.next().await {
        let (client, service, index) = opened?;
        let sender = sender.clone();
        queries.spawn(async move { sender.send(Err(wait(client, service, index, &sender).await)).is_ok() });
    }
    cluster.wait_until_idle().await?;

    let (mut window, mut needless) = change_all(cluster, plan.services, &mut wakes).await?;
    cluster.wait_until_idle().await?;
    while let Ok(wake) = wakes.try_recv() {
        wake?;
        needless += 1;
    }
    figures.add_window(NAME, subject, &mut window);
    let answers = float((plan.services * INSTANCES) as u64 + needless) / float(window.operations);
    figures.add(NAME, Metric::Answers, subject, answers);
    figures.add(NAME, Metric::NeedlessAnswers, subject, float(needless));
    figures.add(NAME, Metric::Memory, subject, mb(cluster.resident_bytes()?));
    Ok(())
}

fn clients(cluster: &Cluster) -> Vec<HttpClient> {
    cluster.members().iter().map(|member| HttpClient::new(member.consul_address())).collect()
}

async fn register(clients: &mut [HttpClient], instance: usize, tag: &str) -> Result<()> {
    let body = json!({
        "Name": format!("bench-{}", instance / INSTANCES),
        "ID": format!("instance-{instance}"),
        "Address": "127.0.0.1",
        "Port": 10_000 + instance,
        "Tags": [tag],
    });
    with_timeout(clients[instance % MEMBERS].put("/v1/agent/service/register", Bytes::from(body.to_string()))).await
}

/// Opens the connection of a query. Returns it with its service, and with the index to wait for.
async fn first_read(cluster: &Cluster, query: usize) -> Result<(HttpClient, usize, u64)> {
    let (mut client, service) =
        (HttpClient::new(cluster.members()[query % MEMBERS].consul_address()), query / INSTANCES);
    let answer = client.get(&format!("/v1/health/service/bench-{service}")).await?;
    let found = serde_json::from_slice::<Vec<serde::de::IgnoredAny>>(&answer.body).map(|instances| instances.len());
    match (answer.index, found) {
        (Some(index), Ok(INSTANCES)) => Ok((client, service, index)),
        (index, found) => {
            wrong(format!("the service bench-{service} has the index {index:?}, and {found:?} instances"))
        }
    }
}

/// Repeats a blocking query until it fails.
async fn wait(
    mut client: HttpClient,
    service: usize,
    mut index: u64,
    wakes: &UnboundedSender<Result<Wake>>,
) -> Failure {
    loop {
        let answer = match client.get(&format!("/v1/health/service/bench-{service}?index={index}&wait=10m")).await {
            Ok(answer) => answer,
            Err(failure) => return failure,
        };
        let (at, shows_change) = (Instant::now(), String::from_utf8_lossy(&answer.body).contains(CHANGED));
        match answer.index {
            Some(next) if wakes.send(Ok(Wake { service, shows_change, at })).is_ok() => index = next,
            _ => return Failure(format!("an answer about the service bench-{service} has no index")),
        }
    }
}

/// Changes one instance of each service. Also returns the number of answers besides those that show a change first.
async fn change_all(
    cluster: &Cluster,
    services: usize,
    wakes: &mut UnboundedReceiver<Result<Wake>>,
) -> Result<(Window, u64)> {
    let (mut clients, mut latencies, mut needless) = (clients(cluster), Vec::new(), 0);
    let before = Usage::of(cluster)?;
    for service in 0..services {
        let (sent, mut missing) = (Instant::now(), INSTANCES);
        register(&mut clients, service * INSTANCES, CHANGED).await?;
        while missing > 0 {
            let wake =
                with_timeout(async { wakes.recv().await.unwrap_or_else(|| wrong("all queries have ended")) }).await?;
            if wake.service != service || !wake.shows_change {
                needless += 1;
                continue;
            }
            missing -= 1;
            latencies.extend((missing == 0).then(|| wake.at.saturating_duration_since(sent)));
        }
    }
    Ok((Window { operations: services as u64, latencies, ..Usage::of(cluster)?.since(&before) }, needless))
}
