//! A leader's entry is discarded and committed later. Of five members, only one follower receives the entry. The other
//! three elect a leader, whose own entry makes the old leader discard the first one. Then the new leader is cut off.
//! The follower with the first entry leads and commits it.

use std::time::Duration;

use super::{between, entry_reaches, leads, roles, until};
use crate::clients::key;
use crate::world::World;

/// Longer than it takes to discard the entry, but shorter than the scenario.
const PATIENCE: Duration = Duration::from_secs(6);

pub async fn run(world: &mut World) {
    let (leader, others) = roles(world);
    let (keeper, rest) = (others[0], &others[1..]);
    let net = &world.environment.net;
    let stored_log = |id: u64| &world.machines[&id].stored_log;
    let last = stored_log(leader).last();
    net.cut(between(&[leader, keeper], rest));
    let mut writer = world.client(1001).at(leader, PATIENCE);
    let writing = tokio::spawn(async move { writer.put_if_unchanged(&key(0)).await });
    let entry = entry_reaches(world, last, leader, keeper).await;
    net.cut(between(&[leader], &[keeper]));
    // The others elect one of them, whose entries reach only the former leader.
    net.lose_appends(between(rest, rest));
    net.lose_appends(rest.iter().map(|id| (leader, *id)));
    net.open(between(&[leader], rest));
    until(world, "the entry is discarded", || stored_log(leader).last() > entry).await;
    let winner = rest.iter().copied().find(|id| stored_log(*id).last() == stored_log(leader).last());
    let Some(winner) = winner else {
        return super::stuck(world, "no member has the entry that replaced the first one");
    };
    let voters: Vec<u64> = rest.iter().copied().filter(|id| *id != winner).collect();
    net.cut(between(&[leader, winner], &others));
    net.cut(between(&[winner], &[leader]));
    net.carry_appends();
    net.open(between(&[keeper], &voters));
    until(world, "the member with the entry leads", || leads(world, keeper)).await;
    writing.await.unwrap();
    world.client(1002).at(keeper, PATIENCE).get(&key(0), false).await;
    net.heal();
    world.settle().await;
    world.client(1003).at(leader, PATIENCE).get(&key(0), false).await;
}
