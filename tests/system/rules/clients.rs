//! The locks, elections, registrations and jobs of real clients meet each limit. `tests/conformance/rules/` has the programs.

use std::future::ready;
use std::time::Duration;

use quorate_tests::cluster::Cluster;
use quorate_tests::process::Process;
use quorate_tests::wait::until;
use quorate_tests::web::Web;
use quorate_tests::{address, consul, foreign, process, turn};
use serde_json::{Value as Json, json};
use tokio::process::Command;

use super::Operator;

/// `table.py` notices a call that hangs. This bounds the whole table.
const PATIENCE: Duration = Duration::from_mins(15);

async fn member_with_all_doors() -> Cluster {
    let mut cluster = Cluster::prepare(1, &[]);
    cluster.places[0].open_zookeeper_port();
    cluster.places[0].open_consul_port();
    cluster.started().await
}

#[tokio::test]
#[ignore = "slow: needs Java, Go, Python and Consul"]
async fn real_clients_meet_each_limit_as_the_reference_says() {
    turn::half();
    foreign::install_only("rules").await;
    let cluster = member_with_all_doors().await;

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

/// Starts a sealed Vault that keeps its data in the cluster.
async fn start_vault(operator: &Operator, storage: &Json) -> (Process, Web) {
    let address = address::at(address::loopback(), 8200);
    let listener = json!({"tcp": {"address": address, "tls_disable": true}});
    let url = format!("http://{address}");
    let settings = json!({"storage": storage, "listener": listener, "api_addr": url, "disable_mlock": true});
    let file = operator.file(&format!("{address}.json"), &settings.to_string());
    let (program, log) = (foreign::installed().join("vault/bin/vault"), format!("{file}.log"));
    let process = Process::start_program(&program, &["server".to_owned(), format!("-config={file}")], log.as_ref());
    let web = Web::new(&address);
    until_status(&web, "GET /v1/sys/seal-status", 200).await;
    (process, web)
}

async fn until_status(web: &Web, line: &str, wanted: u16) {
    until(line, || async {
        let status = web.send(line, "").await?.status;
        if status == wanted { Ok(()) } else { Err(status.to_string()) }
    })
    .await;
}

#[tokio::test]
#[ignore = "slow: needs Vault"]
async fn a_freeze_stops_the_failover_of_vault_until_it_ends() {
    turn::half();
    foreign::install_only("vault").await;
    let operator = Operator::of(member_with_all_doors().await).await;
    let cluster = &operator.cluster;
    for (api, address, refusal) in [
        ("consul", cluster.consul(0), "the subtree is frozen"),
        ("etcd", &format!("http://{}", cluster.places[0].client), "the subtree is frozen"),
        ("zookeeper", cluster.zookeeper(0), "zk: not authenticated"),
    ] {
        let path = if api == "etcd" { format!("/vault-{api}/") } else { format!("vault-{api}/") };
        let storage = json!({api: {"address": address, "path": path, "ha_enabled": "true"}});
        let (mut active, first) = start_vault(&operator, &storage).await;
        let made = first.ok("PUT /v1/sys/init", r#"{"secret_shares": 1, "secret_threshold": 1}"#).await;
        let (standby, second) = start_vault(&operator, &storage).await;
        let [first, second] =
            [first, second].map(|web| web.with_header("X-Vault-Token", made["root_token"].as_str().unwrap()));
        // Vault's health is 200 at the active node, and 429 at a standby.
        for (web, health) in [(&first, 200), (&second, 429)] {
            web.ok("PUT /v1/sys/unseal", json!({"key": made["keys"][0]}).to_string()).await;
            until_status(web, "GET /v1/sys/health", health).await;
        }
        assert_eq!(first.text("PUT /v1/cubbyhole/a", r#"{"pin": "7"}"#).await.0, 204);

        operator.expect(0, &format!("rule freeze /vault-{api} --yes"));
        assert_eq!(first.ok("GET /v1/cubbyhole/a", "").await["data"]["pin"], "7");
        assert_eq!(first.text("PUT /v1/cubbyhole/a", r#"{"pin": "8"}"#).await.0, 500);
        active.stop();
        until("the standby is refused", || ready(standby.output().find(refusal).ok_or_else(|| standby.output()))).await;
        assert_ne!(second.text("GET /v1/cubbyhole/a", "").await.0, 200, "{api}");

        operator.expect(0, &format!("rule unfreeze /vault-{api}"));
        until_status(&second, "GET /v1/cubbyhole/a", 200).await;
        assert_eq!(second.ok("GET /v1/cubbyhole/a", "").await["data"]["pin"], "7");
    }
}
