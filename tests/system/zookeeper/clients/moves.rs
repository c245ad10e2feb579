//! A program on Curator moves from a real ZooKeeper to Quorate and back, with the commands of docs/move/zookeeper.md.
//! tests/conformance/zookeeper/move.py has the steps, and checks the writes and their sequence numbers.

use std::path::Path;

use quorate_tests::address::free;
use quorate_tests::cluster::Cluster;
use quorate_tests::process::without_settings;
use quorate_tests::wait::START_PATIENCE;
use quorate_tests::zookeeper::Reference;
use quorate_tests::{foreign, turn};
use tokio::process::Command;

use super::program::{java, python};

#[tokio::test]
#[ignore = "slow: needs Java and Python"]
async fn curator_moves_to_quorate_and_back_and_loses_no_write() {
    turn::half();
    move_and_go_back("none").await;
}

#[tokio::test]
#[ignore = "slow: needs Java and Python"]
async fn curator_moves_through_a_relay_without_a_restart() {
    turn::half();
    move_and_go_back(&free().to_string()).await;
}

/// `relay` is the address for the relay, or `none`.
async fn move_and_go_back(relay: &str) {
    foreign::install().await;
    let cluster = Cluster::start_with_zookeeper(1, &["--revision-above", "0"]).await;
    let zookeeper = Reference::start().await;
    let programs = Path::new(env!("CARGO_BIN_EXE_quorate")).parent().unwrap();
    let journal = java("Journal").into_std();

    let mut script = Command::from(without_settings(python("move.py").into_std()));
    script.args([zookeeper.address(), cluster.zookeeper(0), relay]);
    script.arg(journal.get_program()).args(journal.get_args());
    script.env("PATH", format!("{}:{}", programs.display(), std::env::var("PATH").unwrap()));
    script.env("QUORATE_ENDPOINTS", &cluster.places[0].client).env("QUORATE_TIMEOUT", "1m");
    let output = foreign::output(&mut script, START_PATIENCE).await;
    assert!(output.status.success(), "move.py ended with {}:\n{}", output.status, foreign::text(&output));
}
