//! A real provider and a real consumer of Dubbo. tests/conformance/dubbo has the program.

use quorate_tests::address::loopback;
use quorate_tests::cluster::Cluster;
use quorate_tests::zookeeper::QUICK_JVM;
use quorate_tests::{foreign, turn};
use tokio::process::Command;

use crate::program::Program;

/// Dubbo lists all methods in the name of one node, which has more than 7 000 bytes here.
#[tokio::test]
#[ignore = "slow: needs Dubbo"]
async fn a_provider_with_300_methods_serves_a_consumer() {
    turn::half();
    foreign::install_only("dubbo").await;
    let cluster = Cluster::start_with_zookeeper(1, &["--zookeeper-root", "/zk"]).await;
    let address = loopback().to_string();

    let mut provider = shop("provider", &cluster, &address);
    assert_eq!(provider.line("its start").await, "ready");
    let mut consumer = shop("consumer", &cluster, &address);
    assert_eq!(consumer.line("its calls").await, "called 300 methods");
    consumer.finish().await;
    provider.finish().await;
}

fn shop(role: &str, cluster: &Cluster, address: &str) -> Program {
    let classes = format!("{0}/lib/*:{0}/classes", foreign::installed().join("dubbo").display());
    let mut java = Command::new("java");
    java.args(QUICK_JVM).args(["-cp", &classes, "Shop", role, cluster.zookeeper(0), address]).arg(cluster.dir());
    Program::start(role, &mut java, cluster.dir())
}
