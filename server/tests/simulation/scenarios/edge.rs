//! A watch reads history slowly at a member whose watch window holds one revision. Two writes follow before the watch
//! joins the window. Then the window starts one revision after the one that the watch needs next.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::{revision, roles, until};
use crate::clients::key;
use crate::world::{Watches, World};

const PATIENCE: Duration = Duration::from_secs(6);
/// The time before and after the read of a page. It is longer than two writes take.
const SLOW_MS: u64 = 500;

pub async fn run(world: &mut World, watches: &mut Watches) {
    let (leader, others) = roles(world);
    let slow = others[0];
    let mut writer = world.client(1001).at(leader, PATIENCE);
    for number in 0..3 {
        writer.put_if_unchanged(&key(number)).await;
    }
    let written = revision(world, leader);
    until(world, "the slow member has all writes", || revision(world, slow) == written).await;
    let machine = &world.machines[&slow].conditions;
    machine.read_ms.0.store(SLOW_MS, Ordering::Relaxed);
    machine.read_ms.1.store(SLOW_MS, Ordering::Relaxed);
    let reads = machine.reads.load(Ordering::Relaxed);
    watches.add(world.client(1021).at(slow, PATIENCE), false);
    until(world, "the page is read, but has not arrived", || machine.reads.load(Ordering::Relaxed) == reads + 2).await;
    writer.put_if_unchanged(&key(3)).await;
    writer.put_if_unchanged(&key(4)).await;
    until(world, "the slow member has both writes", || revision(world, slow) == written + 2).await;
    until(world, "the page has arrived", || machine.reads.load(Ordering::Relaxed) > reads + 2).await;
    machine.read_ms.0.store(0, Ordering::Relaxed);
    machine.read_ms.1.store(0, Ordering::Relaxed);
    writer.put_if_unchanged(&key(5)).await;
}
