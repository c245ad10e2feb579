//! Two real brokers of `RabbitMQ` find each other by peer discovery. tests/conformance/rabbitmq has the program.

use quorate_tests::address::loopback;
use quorate_tests::agent::Agent;
use quorate_tests::cluster::Cluster;
use quorate_tests::wait::START_PATIENCE;
use quorate_tests::{foreign, turn};
use tokio::process::Command;

/// The brokers register no address. So the second broker takes the name of the first from the name of its host.
#[tokio::test]
#[ignore = "slow: needs RabbitMQ"]
async fn two_brokers_form_one_cluster_through_their_agents() {
    turn::half();
    foreign::install_only("rabbitmq").await;
    let cluster = Cluster::start(1).await;
    let [mut first, mut second] = ["broker1", "broker2"].map(|host| Agent::new(host, &cluster.endpoints()));
    first.start().await;
    second.start().await;
    assert_one_cluster("consul", [first.address(), &first.http(), second.address(), &second.http()]).await;
}

#[tokio::test]
#[ignore = "slow: needs RabbitMQ"]
async fn two_brokers_form_one_cluster_on_etcds_api() {
    turn::half();
    foreign::install_only("rabbitmq").await;
    let cluster = Cluster::start(1).await;
    let member = cluster.places[0].client.as_str();
    assert_one_cluster("etcd", [&loopback().to_string(), member, &loopback().to_string(), member]).await;
}

/// `brokers` has the address and the endpoint of the first broker, and then those of the second.
async fn assert_one_cluster(api: &str, brokers: [&str; 4]) {
    let mut command = Command::new(foreign::installed().join("rabbitmq/python/bin/python"));
    command.arg(foreign::root().join("tests/conformance/rabbitmq/brokers.py"));
    command.arg(foreign::installed()).arg(api).args(brokers);
    let output = foreign::output(&mut command, 2 * START_PATIENCE).await;
    assert!(output.status.success(), "brokers.py ended with {}:\n{}", output.status, foreign::text(&output));
}
