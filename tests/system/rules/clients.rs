//! The locks, elections, registrations and jobs of real clients meet each limit. `tests/conformance/rules/` has the programs.

use std::time::Duration;

use quorate_tests::cluster::Cluster;
use quorate_tests::{consul, foreign, process, turn};
use tokio::process::Command;

/// `table.py` notices a call that hangs. This bounds the whole table.
const PATIENCE: Duration = Duration::from_mins(15);

#[tokio::test]
#[ignore = "slow: needs Java, Go, Python and Consul"]
async fn real_clients_meet_each_limit_as_the_reference_says() {
    turn::half();
    foreign::install_only("rules").await;
    let mut cluster = Cluster::prepare(1, &[]);
    cluster.places[0].open_zookeeper_port();
    cluster.places[0].open_consul_port();
    let cluster = cluster.started().await;

    let installed = foreign::installed().join("rules");
    let mut command = Command::new(installed.join("python/bin/python"));
    // The clients would read the settings and the proxies of the person who runs the test.
    command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    command.arg(foreign::root().join("tests/conformance/rules/table.py"));
    command.envs([("INSTALLED", installed), ("QUORATE", process::binary()), ("CONSUL", consul::program())]);
    command.env("QUORATE_ENDPOINTS", &cluster.places[0].client);
    command.envs([("ZOOKEEPER", cluster.zookeeper(0)), ("CONSUL_HTTP_ADDR", cluster.consul(0))]);
    let output = foreign::output(&mut command, PATIENCE).await;
    assert!(output.status.success(), "{}", foreign::text(&output));

    let table = String::from_utf8(output.stdout).unwrap();
    let page = std::fs::read_to_string(foreign::root().join("docs/reference/rules-and-clients.md")).unwrap();
    assert!(page.contains(&format!("\n\n{table}\n")), "docs/reference/rules-and-clients.md needs this table:\n{table}");
}
