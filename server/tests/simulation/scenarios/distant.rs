//! Between distant members, a write and a linearizable read take one round trip. Simulated time makes this exact.
//! An observer changes nothing about that, however slow it is.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;
use quorate_base::runtime::tasks::Work;
use tokio::time::{Instant, sleep};

use super::{between, roles};
use crate::clients::key;
use crate::net::NetworkQuality;
use crate::trace::Keep;
use crate::world::{OBSERVER, Plan, Settings, Watches, World, run_as};

const PATIENCE: Duration = Duration::from_secs(4);
/// The gap between rounds, and the syncs of the simulated disks.
const SLACK_MS: u64 = 12;

/// Eight callers come to the leader one after the other, within a round trip. Returns the longest time of a call.
async fn slowest_ms(world: &World, one_way_ms: u64, writes: bool, turn: u64) -> u64 {
    let (leader, _) = roles(world);
    let call = async |caller: u64| {
        let mut client = world.client(1001 + caller + 8 * (2 * turn + u64::from(writes))).at(leader, PATIENCE);
        sleep(Duration::from_millis(caller * one_way_ms / 4)).await;
        let began = Instant::now();
        if writes {
            client.etcd_put(&key(0)).await;
        } else {
            client.get(&key(0), false).await;
        }
        // The way between the client and the leader is as long as the others.
        began.elapsed().as_millis() as u64 - 2 * one_way_ms
    };
    join_all((0..8).map(call)).await.into_iter().max().unwrap()
}

#[test]
fn a_call_does_not_wait_for_the_round_before_it() {
    for one_way_ms in [15, 50] {
        let plan = Plan {
            seed: 1,
            members: 3,
            time: Duration::ZERO,
            faults: false,
            secured: false,
            keep: Keep::Tail,
            bug: None,
        };
        let settings = Settings { window_bytes: 1 << 20, read_ms_max: 0, think_ms: 0, zookeeper: false, fleet: false };
        let report = run_as(plan, Some(settings), async |world| {
            world.add_observer().await;
            let term = |world: &World| world.running.values().map(|process| process.consensus.term()).max();
            let before = term(world);
            let quality = NetworkQuality { delay_ms: (one_way_ms, one_way_ms), ..NetworkQuality::DISTANT };
            world.environment.net.set_quality(quality);
            let observer = &world.machines[&OBSERVER].conditions;
            for (turn, fault) in (0..).zip(["none", "slow", "paused", "cut off"]) {
                match fault {
                    "slow" => observer.slowness.store(1_000, Ordering::Relaxed),
                    "paused" => {
                        let end = Instant::now() + Duration::from_secs(15);
                        observer.hangs_until.lock().extend([(Work::LogWrite, end), (Work::Apply, end)]);
                    }
                    "cut off" => world.environment.net.cut(between(&[OBSERVER], &[1, 2, 3])),
                    _ => {}
                }
                // For this time, only heartbeats keep the leader.
                sleep(Duration::from_secs(5)).await;
                for writes in [false, true] {
                    let slowest = slowest_ms(world, one_way_ms, writes, turn).await;
                    let one_round_trip = 2 * one_way_ms..=2 * one_way_ms + SLACK_MS;
                    assert!(one_round_trip.contains(&slowest), "{slowest} ms; writes: {writes}, observer: {fault}");
                }
            }
            crate::faults::mend(world);
            world.environment.net.heal();
            assert_eq!(term(world), before);
            world.environment.net.set_quality(NetworkQuality::GOOD);
            Watches::begin()
        });
        assert_eq!(report.wrong, [""; 0]);
    }
}
