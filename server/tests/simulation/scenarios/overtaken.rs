//! A leader has to drop a committed entry. Its last entry reaches a second member, but the leader never learns that.
//! The leader is cut off, and the second member leads and commits the entry. The third member purges its log, and leads
//! next. So the former leader receives a snapshot, which does not show that its own entry was committed.

use std::time::Duration;

use super::{between, entry_reaches, leads, revision, roles, until};
use crate::clients::key;
use crate::faults::shorten_log;
use crate::world::World;

/// Longer than the scenario takes.
const PATIENCE: Duration = Duration::from_secs(30);
/// Longer than a snapshot takes.
const SNAPSHOT: Duration = Duration::from_millis(200);

pub async fn run(world: &mut World) {
    let (leader, others) = roles(world);
    let (second, third) = (others[0], others[1]);
    let net = &world.environment.net;
    let stored_log = |id: u64| &world.machines[&id].stored_log;
    let last = stored_log(leader).last();
    net.cut([(second, leader), (third, leader), (leader, third)]);
    let mut writer = world.client(1001).at(leader, PATIENCE);
    let writing = tokio::spawn(async move { writer.put_if_unchanged(&key(0)).await });
    let entry = entry_reaches(world, last, leader, second).await;
    net.cut(between(&[leader], &[second, third]));
    until(world, "the second member leads", || leads(world, second)).await;
    world.client(1002).at(second, PATIENCE).put(&key(1)).await;
    let seen = revision(world, second);
    until(world, "the third member has all writes", || revision(world, third) == seen).await;
    // A leader may keep entries that are on their way to another member, but a follower does not.
    shorten_log(&world.running[&third], SNAPSHOT).await;
    until(world, "the third member has purged the entry", || stored_log(third).purged() >= entry).await;
    world.crash(second);
    world.environment.net.heal();
    until(world, "the third member leads", || leads(world, third)).await;
    until(world, "the former leader has all writes", || revision(world, leader) >= seen).await;
    writing.await.unwrap();
    world.start(second).await;
    world.settle().await;
    world.client(1003).at(third, PATIENCE).get(&key(0), false).await;
}
