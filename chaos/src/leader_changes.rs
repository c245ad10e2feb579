//! Notes changes of the cluster's leader, because a new leader may restart the time of leases.
//!
//! Invariants:
//! - A change is noted later than it happened, which only makes the checks weaker.

use std::time::Duration;

use quorate::{Client, MemberId};

use crate::world::World;

/// A member that does not respond in this time does not lead.
pub(crate) const PATIENCE: Duration = Duration::from_millis(500);

const LOOK_EVERY: Duration = Duration::from_millis(100);

pub(crate) async fn watch(world: World, client: Client) {
    let mut known: Option<(u64, Option<MemberId>)> = None;
    while !world.is_over() {
        let statuses = client.status_of_all().await.into_iter().filter_map(|(_, status)| status.ok());
        let newest = statuses.map(|status| (status.header.raft_term, status.leader)).max();
        if newest.is_some() && newest > known {
            known = newest;
            world.recorder.leader();
        }
        world.pause(LOOK_EVERY).await;
    }
    // The leader may have changed since the last look.
    world.recorder.leader();
}
