//! A waiter is next for a lock, but its member cannot confirm the hold, because the leader does not receive the
//! member's messages. Then the member's disk breaks, and its Raft ends during the request.

use std::time::Duration;

use tokio::time::sleep;

use super::contender::{Contender, PATIENCE};
use super::{roles, until};
use crate::clients::key;
use crate::world::World;

/// Longer than a read barrier takes, so the member needs another one.
const ROUND_MAX: Duration = Duration::from_millis(1_500);

pub async fn run(world: &mut World) {
    let (leader, others) = roles(world);
    let unheard = others[0];
    let holder = Contender::new(world.client(1031).at(leader, PATIENCE));
    let waiter = Contender::with_lock_delay(world.client(1032).at(unheard, PATIENCE));
    for one in [&holder, &waiter] {
        if !one.has_session().await {
            return super::stuck(world, "no session");
        }
    }
    let held = holder.acquire().await;
    let queue = |world: &World| world.running[&unheard].queue_cost();
    let before = queue(world).reads;
    let waiting = tokio::spawn(async move { (waiter.acquire().await, waiter) });
    until(world, "it waits in the queue", || queue(world).reads > before).await;
    world.environment.net.cut([(unheard, leader)]);
    let before = queue(world).barriers;
    holder.release(held).await;
    until(world, "it is next in the queue", || queue(world).barriers > before).await;
    let process = world.running[&unheard].clone();
    world.may_fail.lock().push((process.id.member, process.id.number));
    world.machines[&unheard].stored_log.fail();
    world.client(1001).at(leader, PATIENCE).put(&key(0)).await;
    until(world, "its Raft has ended", || process.tasks.failed().borrow().is_some()).await;
    drop(process);
    sleep(ROUND_MAX).await;
    world.crash(unheard);
    world.environment.net.heal();
    world.start(unheard).await;
    let (granted, waiter) = waiting.await.unwrap();
    waiter.release(granted).await;
}
