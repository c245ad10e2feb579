//! An agent whose cluster does not answer.

use quorate_tests::agent::Agent;
use quorate_tests::cluster::Cluster;
use quorate_tests::web::Web;
use tokio::task::JoinHandle;

use super::{REGISTER, WEB_FILE, door, expect, listed, until_listed, until_status, with_ttl};

const HEALTH: &str = "GET /v1/health/service/api?";

/// Reads, and begins a blocking query with the index of the answer.
async fn wait_for_change(web: &Web, line: &str, wait: &str) -> JoinHandle<(u16, String)> {
    let reply = web.send(line, "").await.unwrap();
    let line = format!("{line}&wait={wait}&index={}", reply.headers["x-consul-index"].to_str().unwrap());
    let web = web.clone();
    tokio::spawn(async move { web.text(&line, "").await })
}

#[tokio::test]
async fn an_outage_gives_last_answers_or_errors_and_loses_nothing() {
    let mut cluster = Cluster::start(1).await;
    let mut agent = Agent::new("h1", &cluster.endpoints());
    let web = agent.web();
    agent.write("web.hcl", WEB_FILE);
    agent.start().await;
    for name in ["api", "old"] {
        expect(&web, REGISTER, &with_ttl(name, "1h"), 200).await;
    }
    expect(&web, "PUT /v1/agent/service/maintenance/web?enable=true", "", 200).await;
    web.ok("PUT /v1/kv/a", "1").await;
    let kept = [HEALTH, "GET /v1/catalog/services", "GET /v1/kv/a?stale", "GET /v1/agent/self"];
    let refused = ["GET /v1/kv/a", "GET /v1/health/service/api?consistent", "GET /v1/session/list"];
    for line in kept.iter().chain(&refused) {
        web.ok(line, "").await;
    }
    // The short waits end, and the long ones go on, whichever has begun the shared query.
    let short = wait_for_change(&web, HEALTH, "500ms").await;
    let waiters = [wait_for_change(&web, HEALTH, "5m").await, wait_for_change(&web, HEALTH, "5m").await];
    let holder = wait_for_change(&web, "GET /v1/kv/a?", "5m").await;
    assert_eq!(short.await.unwrap().0, 200);
    assert_eq!(wait_for_change(&web, HEALTH, "100ms").await.await.unwrap().0, 200);

    // The request is in flight when its member falls silent.
    cluster.process(0).pause();
    expect(&web, "PUT /v1/kv/b", "1", 424).await;
    cluster.kill(0);
    assert_eq!(holder.await.unwrap().0, 500);
    for line in kept {
        let reply = web.send(line, "").await.unwrap();
        assert!(reply.status == 200 && reply.headers["x-consul-knownleader"] == "false", "{line}");
    }
    for line in refused.into_iter().chain(["GET /v1/health/service/never", "PUT /v1/kv/a"]) {
        expect(&web, line, "", 500).await;
    }
    assert_eq!(wait_for_change(&web, HEALTH, "100ms").await.await.unwrap().0, 200);
    expect(&web, REGISTER, &with_ttl("new", "1h"), 200).await;
    expect(&web, "PUT /v1/agent/service/deregister/old", "", 200).await;
    expect(&web, "PUT /v1/agent/check/warn/service:api", "", 200).await;
    for (id, status) in [("new", 200), ("old", 404), ("api", 429), ("web", 503)] {
        expect(&web, &format!("GET /v1/agent/health/service/id/{id}"), "", status).await;
    }
    assert!(!waiters.iter().any(JoinHandle::is_finished));

    cluster.run_all().await;
    for waiter in waiters {
        assert_eq!(waiter.await.unwrap().0, 200);
    }
    until_listed(&door(&cluster), "api", &["h1/api:80 warning"]).await;
    until_listed(&door(&cluster), "new", &["h1/new:80 passing"]).await;
    assert!(listed(&web, "old").await.is_empty());
    until_status(&web, "GET /v1/kv/a", 200).await;
}

#[tokio::test]
async fn a_cluster_that_hangs_ends_no_ttl() {
    let mut cluster = Cluster::start(1).await;
    let mut agent = Agent::new("h1", &cluster.endpoints());
    let web = agent.web();
    agent.start().await;
    expect(&web, REGISTER, &with_ttl("api", "6s"), 200).await;
    cluster.process(0).pause();
    expect(&web, "PUT /v1/agent/check/warn/service:api", "", 200).await;
    agent.wait_for_log("Warning").await;
    let log = agent.process().output();
    assert!(!log.split("Warning").next().unwrap().contains("Critical"), "{log}");
    cluster.kill(0);
}

#[tokio::test]
async fn a_read_of_the_agent_and_a_new_cluster_id_each_start_a_repair() {
    let mut cluster = Cluster::start(1).await;
    let mut agent = Agent::new("h1", &cluster.endpoints()).with(&["--repair-interval=24h", "--lease-ttl=1h"]);
    agent.write("web.hcl", WEB_FILE);
    agent.start().await;
    let (web, member) = (agent.web(), door(&cluster));
    let remove = || member.ok("PUT /v1/catalog/deregister", r#"{"Node": "h1", "ServiceID": "web"}"#);
    for route in ["services", "service/web", "health/service/name/web"] {
        remove().await;
        assert!(expect(&web, &format!("GET /v1/agent/{route}"), "", 200).await.contains("web"));
        assert_eq!(listed(&member, "web").await, ["h1/web:80 passing"]);
    }

    remove().await;
    cluster.stop(0);
    expect(&web, "GET /v1/kv/a", "", 500).await;
    cluster.run_with(0, &[cluster.arguments(0), vec!["--force-new-cluster".to_owned(), "--yes".to_owned()]].concat());
    agent.wait_for_log("the cluster has a new id").await;
    until_listed(&door(&cluster), "web", &["h1/web:80 passing"]).await;
}
