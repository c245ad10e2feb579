//! Members that start with another address than the one that their cluster has listed.
//!
//! Invariants:
//! - Only the member itself can change its address, and not while it still answers at the old one.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use openraft::ChangeMembers;
use quorate_consensus::MemberRecord;
use quorate_server::config::Start;
use quorate_state::versions::STATE_VERSION;
use quorate_tests::address::free;
use tokio::time::{Instant, sleep};

use crate::peer_support::{TestPeer, leader, peers, soon, start_three};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_started_at_another_address_is_found_by_the_others() {
    let root = tempfile::tempdir().unwrap();
    let mut peers = start_three(&root).await;
    let lead = leader(&peers).await;
    let moves = (lead + 1) % 3;
    // A copy of the member at another address would send the same request.
    let members = peers[lead].consensus().status().members;
    let known = members.into_iter().find(|member| member.id == peers[moves].id()).unwrap();
    let copy = MemberRecord { peer_address: free().to_string(), ..known };
    let refused = peers[lead].consensus().add_learner(copy, STATE_VERSION, soon()).await.unwrap_err();
    assert!(refused.to_string().contains("where it is known"), "{refused}");

    peers[moves].stop().await;
    peers[lead].put("/a", "while it was away").await.unwrap();
    peers[moves].peer_listen = SocketAddr::from(free());
    peers[moves].peer_advertised = peers[moves].peer_listen;
    peers[moves].start(Start::Single).await;
    let deadline = soon();
    while peers[moves].value("/a").await.is_none() {
        assert!(Instant::now() < deadline, "the other members do not find the moved member");
        sleep(Duration::from_millis(20)).await;
    }
    // The next leader finds the member as well, although it did not handle the change.
    let next = peers[3 - lead - moves].id();
    peers[lead].consensus().transfer_leader(Some(next), soon()).await.unwrap();
    peers[moves].put("/a", "since it is back").await.unwrap();
    assert_eq!(peers[moves].value("/a").await.unwrap(), "since it is back");
}

/// Waits until all members list the current client address of `peers[moved]`.
async fn is_listed(peers: &[TestPeer], moved: usize) {
    let deadline = soon();
    for peer in peers {
        loop {
            let members = peer.consensus().status().members;
            let listed = members.into_iter().find(|member| member.id == peers[moved].id());
            if listed.as_ref().is_some_and(|member| member.client_address == peers[moved].client_listen.to_string()) {
                break;
            }
            assert!(Instant::now() < deadline, "{} still lists {listed:?}", peer.name);
            sleep(Duration::from_millis(20)).await;
        }
    }
}

/// The list kept the client address of the first start. Clients that took their endpoints from it could not reach the
/// member.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_client_address_of_the_last_start_is_listed_at_all_members() {
    let root = tempfile::tempdir().unwrap();
    let mut peers = start_three(&root).await;
    let lead = leader(&peers).await;
    let learner = (lead + 1) % 3;
    let demoted = ChangeMembers::RemoveVoters(BTreeSet::from([peers[learner].id().get()]));
    peers[lead].consensus().raft().change_membership(demoted, true).await.unwrap();
    for moves in [learner, (lead + 2) % 3, lead] {
        peers[moves].stop().await;
        peers[moves].client_listen = SocketAddr::from(free());
        peers[moves].start(Start::Single).await;
        is_listed(&peers, moves).await;
    }
    assert_eq!(peers[lead].voters().len(), 2, "the learner is still a learner");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_member_lists_the_client_address_of_its_last_start() {
    let root = tempfile::tempdir().unwrap();
    let mut peers = peers(&root, 1);
    peers[0].start(Start::Single).await;
    peers[0].put("/a", "1").await.unwrap();
    peers[0].stop().await;
    peers[0].client_listen = SocketAddr::from(free());
    peers[0].start(Start::Single).await;
    is_listed(&peers, 0).await;
}
