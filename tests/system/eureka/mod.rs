//! Eureka's port: the comparison with Eureka's server, the guide for a move, and unmodified clients.

mod clients;
mod differential;
mod migration;

use quorate_tests::cluster::Cluster;
use quorate_tests::eureka::Reference;

/// One test has both purposes, because the start of Eureka takes longer than either.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: needs Eureka, and compares many sequences"]
async fn three_members_answer_as_eureka_does_and_the_guide_moves_its_fleet() {
    let reference = Reference::start().await;
    let cluster = Cluster::start_with_eureka(3, &[]).await;
    let mismatches = differential::mismatches(&reference, &cluster).await;
    println!("{}", mismatches.join("\n\n"));
    migration::follow_the_guide(reference, &cluster).await;
    assert_eq!(mismatches.len(), 0, "the output shows each mismatch");
    cluster.assert_same_digests().await;
}
