//! A contender behind other waiters shares the log entry of the next release. Simulated time makes this exact.

use std::time::Duration;

use tokio::time::sleep;

use super::contender::{Contender, PATIENCE};
use super::{roles, until};
use crate::net::NetworkQuality;
use crate::trace::Keep;
use crate::world::{Plan, Watches, World, run_as};

/// A contender comes to a follower, where `waiters` wait already. The holder releases `release_ms` later. Returns the
/// number of log entries for these two writes.
async fn entries(world: &World, waiters: u64, release_ms: u64) -> u64 {
    let (leader, others) = roles(world);
    let contender = async |id, at| {
        let contender = Contender::new(world.client(id).at(at, PATIENCE));
        assert!(contender.has_session().await);
        contender
    };
    let wait = |contender: Contender| tokio::spawn(async move { (contender.acquire().await, contender) });
    let (holder, new) = (contender(1031, leader).await, contender(1032, others[0]).await);
    let held = holder.acquire().await;
    let mut waiting = Vec::new();
    for id in 0..waiters {
        waiting.push(wait(contender(1033 + id, others[0]).await));
        until(world, "it waits in the queue", || world.running[&others[0]].queue_cost().reads > 0).await;
    }
    let status = || world.running[&leader].consensus.applied_now();
    let before = status();
    waiting.push(wait(new));
    sleep(Duration::from_millis(release_ms)).await;
    holder.release(held).await;
    let after = status();
    assert_eq!(after.revision - before.revision, 2, "the contender was written before the release");
    for next in waiting {
        let (held, contender) = next.await.unwrap();
        assert!(held.token.is_some(), "each contender holds in its turn");
        contender.release(held).await;
    }
    after.next_index - before.next_index
}

#[test]
fn only_a_contender_behind_waiters_waits_for_a_release_and_only_briefly() {
    for (waiters, release_ms, expected) in [(1, 3, 1), (0, 3, 2), (1, 8, 2)] {
        let plan = Plan {
            seed: 1,
            members: 3,
            time: Duration::ZERO,
            faults: false,
            secured: false,
            keep: Keep::Tail,
            bug: None,
        };
        let report = run_as(plan, None, async |world| {
            world.settle().await;
            let at_once = NetworkQuality { delay_ms: (0, 0), late_per_mille: 0, ..NetworkQuality::GOOD };
            world.environment.net.set_quality(NetworkQuality { twice_per_mille: 0, ..at_once });
            assert_eq!(entries(world, waiters, release_ms).await, expected, "{waiters} waiters, {release_ms} ms");
            Watches::begin()
        });
        assert_eq!(report.wrong, [""; 0]);
    }
}
