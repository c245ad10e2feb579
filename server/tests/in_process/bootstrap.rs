//! New clusters, which all listed members form, or a majority of them.
//!
//! Invariants:
//! - All listed members join one cluster, whatever the order of their starts and crashes.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::time::Duration;

use quorate_proto::CallCodec;
use quorate_proto::peer::{HelloRequest, HelloResponse};
use tokio::time::{sleep, timeout};
use tonic::transport::server::TcpIncoming;
use tower::service_fn;

use crate::harness::*;

fn founding_with_majority(size: u64) -> TestCluster {
    let mut cluster = TestCluster::plan(Options::sockets(size));
    for n in 1..=size {
        cluster.config(n).founds_with_majority = true;
    }
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_two_of_three_members_form_a_cluster_and_the_third_joins() {
    for late in 1..=3 {
        for first in (1..=3).filter(|first| *first != late) {
            let mut cluster = founding_with_majority(3);
            let start = cluster.initial_list();
            let second = 6 - late - first;
            cluster.start_as(first, start.clone()).await.unwrap();
            cluster.start_as(second, start.clone()).await.unwrap();
            let id = cluster[first].joined_cluster().await.unwrap();
            assert_eq!(cluster[second].joined_cluster().await.unwrap(), id);
            assert_eq!(cluster[first].voters().len(), 2);
            cluster[first].put("/a", "before the third", soon()).await.unwrap();

            cluster.start_as(late, start).await.unwrap();
            cluster.until_formed().await;
            assert_eq!(cluster[late].get("/a").await.as_deref(), Some("before the third"));
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_of_five_members_form_a_cluster_and_the_others_join() {
    let mut cluster = founding_with_majority(5);
    let start = cluster.initial_list();
    for n in [5, 1, 3] {
        cluster.start_as(n, start.clone()).await.unwrap();
    }
    cluster[5].joined_cluster().await.unwrap();
    cluster[1].put("/a", "1", soon()).await.unwrap();
    for n in [4, 2] {
        cluster.start_as(n, start.clone()).await.unwrap();
    }
    cluster.until_formed().await;
    assert_eq!(cluster[2].get("/a").await.as_deref(), Some("1"));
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
    let mut cluster = founding_with_majority(5);
    let start = cluster.initial_list();
    for n in 1..=3 {
        cluster.start_as(n, start.clone()).await.unwrap();
    }
    let id = cluster[1].joined_cluster().await.unwrap();
    let lagging = HelloResponse {
        member_id: 7,
        cluster_id: id,
        name: cluster.config(4).name.clone(),
        initialised: true,
        ..Default::default()
    };
    answer_hello_at(cluster.config(4).peer_listen.parse().unwrap(), lagging);
    cluster.start_as(5, start).await.unwrap();
    assert_eq!(cluster[5].joined_cluster().await, Ok(id));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn less_than_a_majority_forms_no_cluster() {
    let mut cluster = founding_with_majority(4);
    let start = cluster.initial_list();
    cluster.start_as(1, start.clone()).await.unwrap();
    cluster.start_as(2, start.clone()).await.unwrap();
    // This is longer than a majority waits for the other members.
    let early = timeout(Duration::from_secs(4), cluster[1].joined_cluster()).await;
    assert!(early.is_err(), "two of four members must not form a cluster: {early:?}");
    cluster.start_as(4, start).await.unwrap();
    cluster[1].joined_cluster().await.unwrap();
    cluster[2].put("/a", "1", soon()).await.unwrap();
}

/// Each round kills a member a little later than the round before, and starts it again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: tries many cases"]
async fn a_crash_at_any_moment_of_the_bootstrap_leaves_one_cluster() {
    for round in 0..24 {
        let mut cluster = TestCluster::plan(Options::sockets(3));
        let start = cluster.initial_list();
        cluster.start_all().await;
        sleep(Duration::from_millis(15) * round).await;
        let killed = u64::from(round) % 3 + 1;
        cluster.kill(killed).await;
        cluster.start_as(killed, start).await.unwrap();
        cluster.until_formed().await;
        cluster[killed].put("/a", "1", soon()).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_name_in_the_initial_list_can_be_used_once() {
    let mut cluster = TestCluster::plan(Options::sockets(3));
    let start = cluster.initial_list();
    cluster.form().await;
    let [_, away, other] = cluster.roles().await;
    let old = cluster[away].id();
    cluster.stop_member(away).await;
    cluster.config(away).data_dir = cluster.root().join("new disk");
    // The name is refused while the old member exists, and also after its removal.
    for _ in 0..2 {
        cluster.start_as(away, start.clone()).await.unwrap();
        let refusal = cluster[away].joined_cluster().await.unwrap_err();
        assert!(refusal.contains("start this one with --join"), "{refusal}");
        cluster.kill(away).await;
        cluster[other].consensus.remove(old, soon()).await.unwrap();
    }
    cluster.start_as(away, cluster.join_at(other)).await.unwrap();
    cluster.until_formed().await;
}
