//! The lease of a host: restarts, leaving, and two agents of one name.

use std::os::unix::fs::PermissionsExt as _;

use quorate_tests::agent::Agent;
use quorate_tests::cluster::Cluster;
use quorate_tests::wait::until;
use serde_json::Value as Json;

use super::{REGISTER, WEB_FILE, door, expect, listed, until_listed, until_status, with_ttl};

const ALIVE: &str = "/services/@hosts/h1/alive";

#[tokio::test]
async fn a_restart_keeps_definitions_and_sessions_but_a_reboot_ends_the_sessions() {
    let cluster = Cluster::start(1).await;
    let mut agent = Agent::new("h1", &cluster.endpoints()).with(&["--stay", "--lease-ttl=1h"]);
    let (door, client) = (door(&cluster), cluster.client().await);
    agent.start().await;
    expect(&agent.web(), REGISTER, &with_ttl("api", "1h"), 200).await;
    expect(&agent.web(), "PUT /v1/agent/check/warn/service:api", "", 200).await;
    let session = agent.web().ok("PUT /v1/session/create", "").await;
    let renew = format!("PUT /v1/session/renew/{}", session["ID"].as_str().unwrap());
    let (before, file) = (client.get(ALIVE).await.unwrap(), agent.path("data/agent.json"));
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);

    // One process stops, and the next is killed.
    assert!(agent.process().stop().success());
    agent.start().await;
    agent.start().await;
    assert_eq!(listed(&door, "api").await, ["h1/api:80 warning"]);
    assert_eq!(client.get(ALIVE).await.unwrap().header.revision, before.header.revision);
    expect(&door, &renew, "", 200).await;

    // The key is from another boot, and the last report is old.
    agent.process().kill();
    let mut mark: Json = serde_json::from_slice(&before.kv.unwrap().value).unwrap();
    mark["boot"] = "earlier".into();
    client.put(ALIVE, mark.to_string()).keep_lease().await.unwrap();
    let mut stored: Json = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
    stored["results"]["service:api"]["reported_ms"] = 1.into();
    std::fs::write(&file, stored.to_string()).unwrap();

    // The agent may be a clone. So it leaves the lease alone, also when it leaves.
    let waits = r#"an agent with the boot id "earlier" has the name h1"#;
    let mut clone = Agent::new("h1", &cluster.endpoints());
    stored["address"] = clone.address().into();
    std::fs::create_dir_all(clone.path("data")).unwrap();
    std::fs::write(clone.path("data/agent.json"), stored.to_string()).unwrap();
    clone.spawn();
    clone.wait_for_log(waits).await;
    assert!(clone.process().stop().success());
    agent.spawn();
    agent.wait_for_log(waits).await;
    expect(&door, &renew, "", 200).await;

    client.lease_revoke(client.get(ALIVE).await.unwrap().kv.unwrap().lease.unwrap()).await.unwrap();
    agent.wait_for_log("the agent is ready").await;
    assert_eq!(door.ok("GET /v1/health/checks/api", "").await[0]["Output"], "TTL expired");
    until_status(&door, &renew, 404).await;

    expect(&agent.web(), "PUT /v1/agent/leave", "", 200).await;
    assert!(agent.process().wait().success());
    assert!(client.host("h1").await.unwrap().is_none());
}

#[tokio::test]
async fn a_second_agent_of_one_name_waits_and_changes_nothing() {
    let cluster = Cluster::start(1).await;
    let [mut first, mut second] = ["h1", "H1"].map(|name| Agent::new(name, &cluster.endpoints()));
    let door = door(&cluster);
    first.write("web.hcl", WEB_FILE);
    second.write("web.hcl", &WEB_FILE.replace("80", "81"));
    first.start().await;
    second.spawn();
    second.wait_for_log("another agent has the name").await;
    for line in [REGISTER, "PUT /v1/session/create", "PUT /v1/agent/maintenance?enable=true"] {
        assert!(expect(&second.web(), line, r#"{"Name": "web"}"#, 500).await.contains("--name"));
    }
    assert!(second.process().stop().success());
    assert_eq!(listed(&door, "web").await, ["h1/web:80 passing"]);

    second.spawn();
    second.wait_for_log("another agent has the name").await;
    assert!(first.process().stop().success());
    second.wait_for_log("the agent is ready").await;
    assert_eq!(listed(&door, "web").await, ["H1/web:81 passing"]);

    // A maintenance outlasts a stop.
    expect(&second.web(), "PUT /v1/agent/maintenance?enable=true", "", 200).await;
    assert!(second.process().stop().success());
    second.start().await;
    assert!(second.web().ok("GET /v1/agent/checks", "").await["_node_maintenance"].is_object());
    expect(&second.web(), "PUT /v1/agent/maintenance?enable=false", "", 200).await;
    until_listed(&door, "web", &["H1/web:81 passing"]).await;
}

#[tokio::test]
async fn an_agent_whose_lease_has_ended_takes_a_new_one_each_time() {
    let cluster = Cluster::start(1).await;
    let mut agent = Agent::new("h1", &cluster.endpoints()).with(&["--lease-ttl=3s"]);
    let (door, client) = (door(&cluster), cluster.client().await);
    agent.write("web.hcl", WEB_FILE);
    agent.start().await;
    let mut ended = None;
    for _ in 0..3 {
        let lease = until("a new lease", || async {
            let lease = client.get(ALIVE).await.unwrap().kv.and_then(|alive| alive.lease);
            lease.filter(|lease| Some(*lease) != ended).ok_or(lease)
        })
        .await;
        until_listed(&door, "web", &["h1/web:80 passing"]).await;
        // On a busy machine, the lease may have expired already.
        drop(client.lease_revoke(lease).await);
        ended = Some(lease);
    }
}
