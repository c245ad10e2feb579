//! The mixed work: callers that read and callers that write share a few sessions, as the threads of an application do.
//!
//! Invariants:
//! - In each session, half of the callers only read, and the others only write.
//! - Each caller has one request in flight. A session sends it without waiting for the answers to other callers.

use std::time::Duration;

use rand::RngExt as _;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::session::Pipeline;
use super::side::PooledSession;
use crate::cluster::Cluster;
use crate::failure::Result;
use crate::keys::{Values, path};
use crate::load::{self, Caller, Window};
use crate::plan::{FAILOVER_PAUSE, KEYS, MIXED_SESSIONS};
use crate::stage::Pool;

pub async fn window(
    pool: &Pool<PooledSession>,
    cluster: &Cluster,
    round: usize,
    callers: usize,
    warm_up: Duration,
    measured: Duration,
) -> Result<Window> {
    // Dropping the tasks unlocks the sessions for the next round. No request is in flight by then.
    let (mut serving, mut pipelines) = (JoinSet::new(), Vec::new());
    for session in &*pool.connections {
        let mut session = PooledSession::clone(session).lock_owned().await;
        let (pipeline, queue) = Pipeline::open();
        serving.spawn(async move { session.serve(queue).await });
        pipelines.push(pipeline);
    }
    let pool: Pool<Pipeline> = Pool { subject: pool.subject, connections: pipelines.into() };
    load::run(&pool, cluster, round, callers, repeat, warm_up, measured).await
}

async fn repeat(mut caller: Caller<Pipeline>) -> Result<Caller<Pipeline>> {
    let (pipeline, mut random) = (caller.connection().clone(), caller.random());
    let mut values = Values::new(&mut random);
    // The remainder of this division chooses the session.
    let writes = (caller.number / MIXED_SESSIONS).is_multiple_of(2);
    while caller.next_turn().is_some() {
        let path = path(random.random_range(0..KEYS));
        let result = if writes { pipeline.set(path, values.fresh()).await } else { pipeline.get(path).await };
        if let Err(failure) = result {
            caller.failed(failure);
            sleep(FAILOVER_PAUSE).await;
        }
    }
    Ok(caller)
}
