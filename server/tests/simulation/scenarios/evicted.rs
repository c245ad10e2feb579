//! A waiter is next for a lock, but its member cannot confirm the hold yet, because the leader does not receive the
//! member's messages. Meanwhile the waiter's lease is revoked. The confirmation then finds no contender key.

use super::contender::{Contender, PATIENCE};
use super::{roles, stuck, until};
use crate::world::World;

pub async fn run(world: &mut World) {
    let (leader, others) = roles(world);
    let unheard = others[0];
    let holder = Contender::new(world.client(1031).at(leader, PATIENCE));
    let waiter = Contender::with_lock_delay(world.client(1032).at(unheard, PATIENCE));
    if !holder.has_session().await || !waiter.has_session().await {
        return stuck(world, "no session");
    }
    let held = holder.acquire().await;
    let queue = || world.running[&unheard].queue_cost();
    let before = queue().reads;
    let waiting = tokio::spawn(async move { (waiter.acquire().await, waiter) });
    until(world, "it waits in the queue", || queue().reads > before).await;
    world.environment.net.cut([(unheard, leader)]);
    let before = queue().barriers;
    holder.release(held).await;
    until(world, "it is next in the queue", || queue().barriers > before).await;
    if !Contender::new(world.client(1032).at(leader, PATIENCE)).ends_session().await {
        stuck(world, "the lease is not revoked");
    }
    world.environment.net.heal();
    let (granted, waiter) = waiting.await.unwrap();
    waiter.release(granted).await;
}
