//! A follower lags behind while a right is revoked. A client that has lost the right writes at this follower, which
//! still knows the old rights. So only the check in apply can refuse the write.

use std::time::Duration;

use super::{revision, roles, until};
use crate::guests::{Administrator, Current, Guest};
use crate::world::World;

/// Longer than any request takes.
const PATIENCE: Duration = Duration::from_secs(4);

pub async fn run(world: &mut World) {
    let (leader, others) = roles(world);
    let (behind, net) = (others[0], &world.environment.net);
    let current = Current::default();
    let mut administrator = Administrator::new(world.client(1071).at(leader, PATIENCE), &current);
    let mut guest = Guest::new(world.client(1072).at(behind, PATIENCE), &current);
    administrator.change(true).await;
    guest.put().await;
    until(world, "the follower knows the right", || revision(world, behind) == revision(world, leader)).await;
    net.lose_appends([(leader, behind)]);
    administrator.change(false).await;
    guest.put().await;
    net.carry_appends();
}
