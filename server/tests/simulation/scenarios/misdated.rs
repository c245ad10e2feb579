//! Wall clocks jump by 100 days, in both directions, at the leader and at all members. Leases keep their time, and the time
//! of the store returns with the clocks. Simulated members do not compare clocks, so each jump reaches the store.

use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_base::runtime::tasks::Simulated as _;

use super::{roles, until, until_gone};
use crate::guests::raise_state_version;
use crate::holders::Holder;
use crate::world::World;

const JUMP_MS: i64 = 100 * 86_400_000;
const TTL_MS: u64 = 3_000;
const FIRST_LEASE: i64 = 1_011_001;
const PATIENCE: Duration = Duration::from_secs(6);

pub async fn run(world: &mut World) {
    let (leader, others) = roles(world);
    raise_state_version(&world.running[&leader].consensus).await;
    let mut holder = Holder::new(world.client(1011).at(others[0], PATIENCE));
    let all = [leader, others[0], others[1]];
    for ((count, jump_ms), lease) in
        [(1, JUMP_MS), (1, -JUMP_MS), (3, JUMP_MS), (3, -JUMP_MS)].into_iter().zip(FIRST_LEASE..)
    {
        let set = |skew_ms| {
            for id in &all[..count] {
                world.machines[id].conditions.skew_ms.store(skew_ms, Ordering::Relaxed);
            }
        };
        set(jump_ms);
        let Some(held) = holder.begin(lease, TTL_MS).await else { return super::stuck(world, "no lease") };
        set(0);
        until_gone(world, &mut holder, &held, lease).await;
        let error_ms =
            |id| world.running[id].consensus.applied_now().stamp_ms - world.machines[id].conditions.wall_ms();
        until(world, "the time of the store has returned", || all.iter().all(|id| error_ms(id).abs() < 60_000)).await;
    }
}
