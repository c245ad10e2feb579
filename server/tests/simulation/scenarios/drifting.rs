//! All members have the fastest clock, and a lock holder has the slowest one that the promise covers. The holder is cut
//! off or paused while another client waits, with and without a lock delay. The seed selects the time to live.

use std::time::Duration;

use futures::future::join;

use super::contender::{Contender, PATIENCE};
use super::{roles, stuck};
use crate::hosts::FASTEST;
use crate::lockers::{Api, Fate, Locker};
use crate::sessions::Session;
use crate::world::World;

/// The table of docs/reference/locks.md: a time to live in ms, and by how many percent the holder's clock may be slower.
const BOUNDS: [(u64, u64); 3] = [(3_000, 10), (20_000, 5), (150_000, 1)];

pub async fn run(world: &mut World) {
    let (ttl_ms, slower_percent) = BOUNDS[(world.plan.seed as usize + BOUNDS.len() - 1) % BOUNDS.len()];
    world.machines.values().for_each(|machine| machine.host.set_rate(FASTEST));
    let host = world.scheduler.add_host(FASTEST / 100 * (100 - slower_percent));
    let (leader, _) = roles(world);
    let mut holder = Locker::new(world.client(1031).at(leader, PATIENCE), host.clone(), Api::Native);
    let rounds = [(0, Fate::CutOff), (ttl_ms / 2, Fate::CutOff), (ttl_ms / 10, Fate::Paused)];
    for (round, (delay_ms, fate)) in (1..).zip(rounds) {
        let acquired = host.run(async {
            let session = Session::grant(&mut holder.client, round, ttl_ms, usize::MAX).await?;
            holder.acquire(session, delay_ms).await
        });
        let Some(guard) = acquired.await else { return stuck(world, "the holder gets no lock") };
        let waiter = Contender::new(world.client(1040 + round).at(leader, PATIENCE));
        if !waiter.has_session().await {
            return stuck(world, "no session");
        }
        let waiting = async {
            // The lock is free after two times to live.
            for _ in 0..=3 * ttl_ms / PATIENCE.as_millis() as u64 {
                let hold = waiter.acquire().await;
                if hold.token.is_some() {
                    return waiter.release(hold).await;
                }
            }
            stuck(world, "the waiter gets no lock");
        };
        // The fate strikes after the first renewal of the session.
        join(host.run(holder.hold(guard, Duration::from_millis(ttl_ms * 2 / 5), fate)), waiting).await;
    }
}
