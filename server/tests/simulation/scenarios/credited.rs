//! A leader's followers store an entry, but their responses are delayed. The followers elect another leader, which
//! acknowledges a write. A read waits at the old leader while the responses arrive one by one. The first response
//! commits the entry, so the old leader sends the new commit index. The second response confirms only the entry.
//! The followers do not wait for a timeout, so openraft's lease of the old leader still holds, by older responses.

use std::time::Duration;

use openraft::raft::TransferLeaderRequest;
use tokio::time::sleep;

use super::{between, entry_reaches, leads, revision, roles, until};
use crate::clients::key;
use crate::net::NetworkQuality;
use crate::world::World;

/// Longer than the scenario takes.
const PATIENCE: Duration = Duration::from_secs(6);
/// Longer than a message takes on this network, but shorter than a leader waits for a majority.
const ARRIVED: Duration = Duration::from_millis(20);

pub async fn run(world: &mut World) {
    let (old, others) = roles(world);
    let net = &world.environment.net;
    net.set_quality(NetworkQuality { late_per_mille: 0, ..NetworkQuality::GOOD });
    let last = world.machines[&old].stored_log.last();
    net.hold(others.iter().map(|id| (*id, old)), PATIENCE);
    let (mut first, mut second) = (world.client(1001).at(old, PATIENCE), world.client(1003).at(old, PATIENCE));
    let written = tokio::spawn(async move { first.put(&key(0)).await });
    entry_reaches(world, last, others[0], others[1]).await;
    net.cut(between(&[old], &others));
    let raft = world.running[&others[0]].consensus.raft();
    let vote = raft.server_metrics().borrow().vote;
    raft.handle_transfer_leader(TransferLeaderRequest::new(vote, others[0], None)).await.unwrap().unwrap();
    until(world, "another leads", || others.iter().any(|id| leads(world, *id))).await;
    let (new, follower) = if leads(world, others[0]) { (others[0], others[1]) } else { (others[1], others[0]) };
    // The client may repeat its write a second later, when that lease is over.
    let (mut third, before) = (world.client(1002).at(new, PATIENCE), revision(world, new));
    let overwritten = tokio::spawn(async move { third.put(&key(0)).await });
    until(world, "the new leader has written", || revision(world, new) > before).await;
    sleep(ARRIVED).await;

    let read = tokio::spawn(async move { second.get(&key(0), false).await });
    sleep(ARRIVED).await;
    let before = revision(world, old);
    net.release((follower, old));
    until(world, "the old leader commits the entry", || revision(world, old) > before).await;
    sleep(ARRIVED).await;
    net.release((new, old));
    sleep(ARRIVED).await;
    net.heal();
    net.set_quality(NetworkQuality::GOOD);
    written.await.unwrap();
    overwritten.await.unwrap();
    read.await.unwrap();
}
