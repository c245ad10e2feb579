//! Members that start with another address than the one that their cluster has listed.
//!
//! Invariants:
//! - Only the member itself can change its address, and not while it still answers at the old one.

use std::collections::BTreeSet;

use openraft::ChangeMembers;
use quorate_consensus::MemberRecord;
use quorate_state::versions::STATE_VERSION;
use quorate_tests::address::free;
use quorate_tests::wait::until;

use crate::harness::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_started_at_another_address_is_found_by_the_others() {
    let mut cluster = TestCluster::with(Options::sockets(3)).await;
    let [lead, moves, next] = cluster.roles().await;
    // A copy of the member at another address would send the same request.
    let members = cluster[lead].consensus.status().members;
    let known = members.into_iter().find(|member| member.id == cluster[moves].id()).unwrap();
    let copy = MemberRecord { peer_address: free().to_string(), ..known };
    let refused = cluster[lead].consensus.add_learner(copy, STATE_VERSION, soon()).await.unwrap_err();
    assert!(refused.to_string().contains("where it is known"), "{refused}");

    cluster.stop_member(moves).await;
    cluster[lead].put("/a", "while it was away", soon()).await.unwrap();
    cluster.config(moves).peer_listen = free().to_string();
    cluster.start_member(moves).await;
    until("the others find the moved member", async || cluster[moves].get("/a").await.ok_or("no key")).await;
    // The next leader finds the member as well, although it did not handle the change.
    cluster[lead].consensus.transfer_leader(Some(cluster[next].id()), soon()).await.unwrap();
    cluster[moves].put("/a", "since it is back", soon()).await.unwrap();
    assert_eq!(cluster[moves].get("/a").await.unwrap(), "since it is back");
}

/// Restarts a member at another client address, and waits until all members list that address.
async fn move_client_port(cluster: &mut TestCluster, moves: u64) {
    let address = free().to_string();
    cluster.config(moves).listen.clone_from(&address);
    cluster.restart(moves).await;
    for peer in cluster.members.values() {
        let listed = || peer.consensus.status().members.into_iter().find(|member| member.id == cluster[moves].id());
        until_equal("the address is listed", || listed().map(|it| it.client_address), Some(address.clone())).await;
    }
}

/// The list kept the client address of the first start. Clients that took their endpoints from it could not reach the
/// member.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_client_address_of_the_last_start_is_listed_at_all_members() {
    let mut cluster = TestCluster::with(Options::sockets(3)).await;
    let [lead, learner, voter] = cluster.roles().await;
    let demoted = ChangeMembers::RemoveVoters(BTreeSet::from([cluster[learner].id().get()]));
    cluster[lead].consensus.raft().change_membership(demoted, true).await.unwrap();
    for moves in [learner, voter, lead] {
        move_client_port(&mut cluster, moves).await;
    }
    assert_eq!(cluster[lead].voters().len(), 2, "the learner is still a learner");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_member_lists_the_client_address_of_its_last_start() {
    let mut cluster = TestCluster::plan(Options::sockets(1));
    cluster.start_member(1).await;
    cluster[1].put("/a", "1", soon()).await.unwrap();
    move_client_port(&mut cluster, 1).await;
}
