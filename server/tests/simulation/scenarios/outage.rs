//! The leader loses its quorum for much longer than a lease lasts, and keeps its term. The holder keeps trying to renew
//! at a follower, and must still have its lease afterwards. Then it stops, and the lease must end.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{between, roles, until_gone};
use crate::holders::{Holder, Renewal};
use crate::world::World;

const TTL_MS: u64 = 6_000;
const LEASE: i64 = 1_011_001;
const OUTAGE: Duration = Duration::from_secs(15);
const PATIENCE: Duration = Duration::from_secs(6);

pub async fn run(world: &mut World) {
    let (leader, others) = roles(world);
    let mut holder = Holder::new(world.client(1011).at(others[0], PATIENCE));
    let Some(held) = holder.begin(LEASE, TTL_MS).await else { return super::stuck(world, "no lease") };
    // A new leader would start the time of the lease again.
    allow_elections(world, false);
    world.environment.net.cut(between(&[leader], &others));
    let end = Instant::now() + OUTAGE;
    while Instant::now() < end {
        holder.renew(LEASE, TTL_MS).await;
        sleep(Duration::from_millis(TTL_MS / 6)).await;
    }
    world.environment.net.heal();
    for _ in 0..6 {
        sleep(Duration::from_millis(TTL_MS / 6)).await;
        allow_elections(world, true);
        // The history does not say when renewals were possible, so no checker can judge this.
        if matches!(holder.renew(LEASE, TTL_MS).await, Renewal::Refused) {
            return world.failures.lock().push("the time without a quorum has ended a lease".to_owned());
        }
    }
    until_gone(world, &mut holder, &held, LEASE).await;
}

fn allow_elections(world: &World, allows: bool) {
    for process in world.running.values() {
        process.consensus.raft().runtime_config().elect(allows);
    }
}
