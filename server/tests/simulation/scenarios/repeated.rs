//! A follower's requests to its leader are delayed for longer than a member lets clients of etcd's API wait. Such a
//! client repeats a write after a `DeadlineExceeded` that arrives before its own deadline. Then both requests would
//! arrive, and the write would happen twice.

use std::time::Duration;

use tokio::time::sleep;

use super::roles;
use crate::clients::key;
use crate::world::World;

/// A member responds to clients of etcd's API after 7 s at the latest.
const DELAY: Duration = Duration::from_secs(8);
/// Longer than the scenario takes.
const PATIENCE: Duration = Duration::from_secs(20);
/// As on a real stream. The follower keeps hearing its leader, whose heartbeats would otherwise wait for answers.
const APPEND_PATIENCE: Duration = Duration::from_secs(2);

pub async fn run(world: &mut World) {
    let (leader, others) = roles(world);
    let (follower, net) = (others[0], &world.environment.net);
    net.hold([(follower, leader)], APPEND_PATIENCE);
    let mut writer = world.client(1001).at(follower, PATIENCE);
    let writing = tokio::spawn(async move { writer.etcd_put(&key(0)).await });
    sleep(DELAY).await;
    net.release((follower, leader));
    net.heal();
    writing.await.unwrap();
    world.client(1002).at(leader, PATIENCE).put(&key(1)).await;
}
