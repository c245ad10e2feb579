//! The leader has proposed the end of a lease, and applies it late. A renewal arrives in between.

use std::time::Duration;

use quorate_base::runtime::tasks::Work;
use tokio::time::{Instant, sleep_until};

use super::{roles, stuck, until_gone};
use crate::holders::Holder;
use crate::world::World;

const TTL_MS: u64 = 2_500;
const LEASE: i64 = 1_011_001;
const PATIENCE: Duration = Duration::from_secs(6);
/// Longer than the leader needs to propose the end of a due lease, and to answer a renewal.
const STEP: Duration = Duration::from_millis(200);

pub async fn run(world: &mut World) {
    let (leader, _) = roles(world);
    let mut keeper = Holder::new(world.client(1011).at(leader, PATIENCE));
    let due = Instant::now() + Duration::from_millis(TTL_MS);
    let Some(held) = keeper.begin(LEASE, TTL_MS).await else { return stuck(world, "no lease") };
    world.machines[&leader].conditions.hangs_until.lock().insert(Work::Apply, due + 2 * STEP);
    sleep_until(due + STEP).await;
    keeper.renew(LEASE, TTL_MS).await;
    until_gone(world, &mut keeper, &held, LEASE).await;
}
