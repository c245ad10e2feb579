//! The create work: each caller creates new persistent nodes under its own parent, one in each request.
//!
//! Invariants:
//! - The warm-up has a fixed number of creates. So both systems begin the first round with the same tree.

use bytes::Bytes;
use futures::future::try_join_all;
use tokio::time::sleep;

use super::side::{PooledSession, Side};
use crate::failure::Result;
use crate::fill::FILL_ROUND;
use crate::keys::{Values, random};
use crate::load::{Caller, with_timeout};
use crate::plan::{FAILOVER_PAUSE, Plan};

fn parent(caller: usize) -> String {
    format!("/bench/create-{caller:04}")
}

/// Creates the parents, and enough nodes that a JVM compiles the code for a create.
pub async fn prepare(side: &mut Side, plan: &Plan, callers: usize) -> Result<()> {
    let pool = side.open(callers).await?;
    let creating = pool.connections.iter().enumerate().map(async |(caller, session)| {
        let (mut session, mut values) = (session.lock().await, Values::new(&mut random(FILL_ROUND, caller)));
        let parent = parent(caller);
        with_timeout(session.create_one(parent.clone(), Bytes::new())).await?;
        for number in (caller..plan.warm_up_creates).step_by(callers) {
            with_timeout(session.create_one(format!("{parent}/warm-{number:08}"), values.fresh())).await?;
        }
        // Callers at the leader finish first, and their idle sessions could expire.
        with_timeout(session.close()).await
    });
    try_join_all(creating).await?;
    side.cluster.wait_until_idle().await
}

pub async fn repeat(mut caller: Caller<PooledSession>) -> Result<Caller<PooledSession>> {
    let mut session = PooledSession::clone(caller.connection()).lock_owned().await;
    let mut values = Values::new(&mut caller.random());
    let (parent, round, mut number) = (parent(caller.number), caller.round, 0_u64);
    while caller.next_turn().is_some() {
        number += 1;
        let path = format!("{parent}/{round:04}-{number:08}");
        if let Err(failure) = session.create_one(path, values.fresh()).await {
            caller.failed(failure);
            sleep(FAILOVER_PAUSE).await;
        }
    }
    Ok(caller)
}
