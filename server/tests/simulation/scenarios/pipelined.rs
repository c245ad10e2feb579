//! The clients of the scenario `zookeeper` hurry, while the members only read slowly. So many changes happen between
//! a read and its reply, and events compete with replies.

use crate::world::World;

pub async fn run(world: &mut World) {
    super::zookeeper::under_load(world, async |_| {}).await;
}
