//! A follower receives nothing from its leader, which still receives and commits the follower's write. Then both other
//! members crash for longer than the client waits. The follower cannot know the outcome of the write.

use std::time::Duration;

use super::{revision, roles, until};
use crate::clients::key;
use crate::world::World;

/// Longer than a member needs to notice a broken stream to its leader.
const PATIENCE: Duration = Duration::from_secs(4);

pub async fn run(world: &mut World) {
    let (leader, others) = roles(world);
    let (left, third) = (others[0], others[1]);
    let before = revision(world, leader);
    world.environment.net.cut([(leader, left)]);
    let mut writer = world.client(1001).at(left, PATIENCE);
    let writing = tokio::spawn(async move { writer.put_if_unchanged(&key(0)).await });
    until(world, "the write is committed", || revision(world, leader) > before).await;
    world.crash(leader);
    world.crash(third);
    writing.await.unwrap();
    world.environment.net.heal();
    world.start(leader).await;
    world.start(third).await;
    world.settle().await;
    world.client(1002).at(left, PATIENCE).get(&key(0), false).await;
}
