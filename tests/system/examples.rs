//! Runs the examples against a cluster of three members. Each checks what it claims.
//!
//! Invariants:
//! - Each example ends by itself.

use std::process::Stdio;

use quorate_tests::cluster::Cluster;
use quorate_tests::process::example;
use quorate_tests::turn;
use quorate_tests::wait::PATIENCE;
use tokio::process::Command;

/// Runs an example against a cluster, and returns its output.
async fn run(name: &str, cluster: &Cluster) -> String {
    let endpoints: Vec<String> = cluster.places.iter().map(|place| place.client.clone()).collect();
    let mut command = Command::new(example(name));
    command.env("QUORATE_ENDPOINTS", endpoints.join(",")).stdin(Stdio::null()).kill_on_drop(true);
    let ended = tokio::time::timeout(PATIENCE, command.output()).await.expect("the example ends by itself");
    let output = ended.expect("start the example");
    let (printed, errors) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    println!("--- {name} ---\n{printed}{errors}");
    assert!(output.status.success(), "{name} ended with {}", output.status);
    printed.into_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_example_does_what_it_claims() {
    turn::half();
    let cluster = Cluster::start(3).await;
    assert!(run("tour", &cluster).await.contains("pool = 20"));
    assert!(run("config_watch", &cluster).await.contains("in force: Settings"));
    assert!(run("leader_election", &cluster).await.contains("bob's late write is refused"));
    let output = run("distributed_lock", &cluster).await;
    assert!(output.contains("fenced by LockGuard::txn"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_discovery_example_has_no_failed_call() {
    turn::half();
    let cluster = Cluster::start(3).await;
    assert!(run("service_discovery", &cluster).await.contains(", 0 failed;"));
}
