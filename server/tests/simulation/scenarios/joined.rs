//! A read must not join a read barrier that has already started. One client reads at a follower all the time, so that a
//! barrier is mostly in progress there. Another client reads a key at that follower just after a write to it was
//! acknowledged elsewhere. A barrier that started before the write does not cover it.

use std::time::Duration;

use tokio::time::sleep;

use super::roles;
use crate::clients::key;
use crate::net::NetworkQuality;
use crate::world::World;

/// Longer than any request takes.
const PATIENCE: Duration = Duration::from_secs(4);
/// Longer than a barrier takes, but too short for an election.
const BEHIND: Duration = Duration::from_millis(50);
/// Each write is a chance to find the bug.
const WRITES: usize = 60;

pub async fn run(world: &mut World) {
    let (leader, others) = roles(world);
    let net = &world.environment.net;
    // A barrier needs several messages, so it takes longer than one of these delays.
    net.set_quality(NetworkQuality { delay_ms: (2, 10), late_per_mille: 0, ..NetworkQuality::GOOD });
    let mut asker = world.client(1001).at(others[0], PATIENCE);
    let mut writer = world.client(1002).at(leader, PATIENCE);
    let mut reader = world.client(1003).at(others[0], PATIENCE);
    let (another, written) = (key(1), key(0));
    let asking = async {
        loop {
            asker.get(&another, false).await;
        }
    };
    let writing = async {
        for _ in 0..WRITES {
            net.lose_appends([(leader, others[0])]);
            writer.put(&written).await;
            let comes_here = async {
                sleep(BEHIND).await;
                net.carry_appends();
            };
            tokio::join!(reader.get(&written, false), comes_here);
        }
    };
    tokio::select! {
        biased;
        () = writing => {}
        () = asking => {}
    }
    net.set_quality(NetworkQuality::GOOD);
}
