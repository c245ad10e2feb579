//! New clusters, which a majority of the listed members forms.
//!
//! Invariants:
//! - All listed members join one cluster, whatever the order of their starts and crashes.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::time::Duration;

use quorate_proto::CallCodec;
use quorate_proto::peer::{HelloRequest, HelloResponse};
use quorate_server::config::Start;
use tokio::time::{sleep, timeout};
use tonic::transport::server::TcpIncoming;
use tower::service_fn;

use crate::peer_support::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_two_of_three_members_form_a_cluster_and_the_third_joins() {
    for late in 0..3 {
        for first in (0..3).filter(|first| *first != late) {
            let root = tempfile::tempdir().unwrap();
            let mut peers = peers(&root, 3);
            let start = initial_cluster(&peers);
            let second = 3 - late - first;
            peers[first].start(start.clone()).await;
            peers[second].start(start.clone()).await;
            let cluster = peers[first].joined_cluster().await.unwrap();
            assert_eq!(peers[second].joined_cluster().await.unwrap(), cluster);
            assert_eq!(peers[first].voters().len(), 2);
            peers[first].put("/a", "before the third").await.unwrap();

            peers[late].start(start).await;
            until_all_vote(&peers).await;
            assert_eq!(peers[late].value("/a").await.as_deref(), Some("before the third"));
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_of_five_members_form_a_cluster_and_the_others_join() {
    let root = tempfile::tempdir().unwrap();
    let mut peers = peers(&root, 5);
    let start = initial_cluster(&peers);
    for n in [4, 0, 2] {
        peers[n].start(start.clone()).await;
    }
    peers[4].joined_cluster().await.unwrap();
    peers[0].put("/a", "1").await.unwrap();
    for n in [3, 1] {
        peers[n].start(start.clone()).await;
    }
    until_all_vote(&peers).await;
    assert_eq!(peers[1].value("/a").await.as_deref(), Some("1"));
}

/// Gives each call at this address the same answer.
fn answer_hello_at(address: SocketAddr, hello: HelloResponse) {
    let peer = service_fn(move |request: http::Request<tonic::body::Body>| {
        let hello = hello.clone();
        let answer = service_fn(move |_: tonic::Request<HelloRequest>| {
            std::future::ready(Ok::<_, tonic::Status>(tonic::Response::new(hello.clone())))
        });
        let mut grpc = tonic::server::Grpc::new(CallCodec::<HelloResponse, HelloRequest>::default());
        async move { Ok::<_, Infallible>(grpc.unary(answer, request).await) }
    });
    tokio::spawn(tonic::transport::Server::builder().serve_with_incoming(peer, TcpIncoming::bind(address).unwrap()));
}

/// After a restore, the second member got a snapshot from before the other names were awaited. The third member asked it at
/// that moment, and refused to start, although the leader awaited it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_lags_does_not_turn_an_awaited_one_away() {
    let root = tempfile::tempdir().unwrap();
    let mut peers = peers(&root, 5);
    let start = initial_cluster(&peers);
    for peer in &mut peers[..3] {
        peer.start(start.clone()).await;
    }
    let cluster = peers[0].joined_cluster().await.unwrap();
    let lagging = HelloResponse {
        member_id: 7,
        cluster_id: cluster.get(),
        name: peers[3].name.clone(),
        initialised: true,
        ..Default::default()
    };
    answer_hello_at(peers[3].peer_listen, lagging);
    peers[4].start(start).await;
    assert_eq!(peers[4].joined_cluster().await, Ok(cluster));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn less_than_a_majority_forms_no_cluster() {
    let root = tempfile::tempdir().unwrap();
    let mut peers = peers(&root, 4);
    let start = initial_cluster(&peers);
    peers[0].start(start.clone()).await;
    peers[1].start(start.clone()).await;
    // This is longer than a majority waits for the other members.
    let early = timeout(Duration::from_secs(4), peers[0].joined_cluster()).await;
    assert!(early.is_err(), "two of four members must not form a cluster: {early:?}");
    peers[3].start(start).await;
    peers[0].joined_cluster().await.unwrap();
    peers[1].put("/a", "1").await.unwrap();
}

/// Each round kills a member a little later than the round before, and starts it again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crash_at_any_moment_of_the_bootstrap_leaves_one_cluster() {
    for round in 0..24 {
        let root = tempfile::tempdir().unwrap();
        let mut peers = peers(&root, 3);
        let start = initial_cluster(&peers);
        for peer in &mut peers {
            peer.start(start.clone()).await;
        }
        sleep(Duration::from_millis(15) * round).await;
        let killed = round as usize % 3;
        peers[killed].kill();
        peers[killed].start(start).await;
        until_all_vote(&peers).await;
        peers[killed].put("/a", "1").await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_name_in_the_initial_list_can_be_used_once() {
    let root = tempfile::tempdir().unwrap();
    let mut peers = peers(&root, 3);
    let start = initial_cluster(&peers);
    for peer in &mut peers {
        peer.start(start.clone()).await;
    }
    until_all_vote(&peers).await;
    let away = (leader(&peers).await + 1) % 3;
    let (old, other) = (peers[away].id(), (away + 1) % 3);
    peers[away].stop().await;
    peers[away].dir = root.path().join("new disk");
    // The name is refused while the old member exists, and also after its removal.
    for _ in 0..2 {
        peers[away].start(start.clone()).await;
        let refusal = peers[away].joined_cluster().await.unwrap_err();
        assert!(refusal.contains("start this one with --join"), "{refusal}");
        peers[away].kill();
        peers[other].consensus().remove(old, soon()).await.unwrap();
    }
    let via = peers[other].client_listen.to_string();
    peers[away].start(Start::Join(via)).await;
    until_all_vote(&peers).await;
}
