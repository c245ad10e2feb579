//! Files, checks, reloads and repairs.

use std::net::TcpListener;

use quorate_tests::address::free;
use quorate_tests::agent::Agent;
use quorate_tests::cluster::Cluster;
use quorate_tests::wait::until;
use quorate_tests::web::Web;
use serde_json::json;

use super::{REGISTER, WEB_FILE, door, expect, listed, until_listed, with_ttl};

#[tokio::test]
async fn checks_run_at_the_agent_and_their_targets_stay_there() {
    let cluster = Cluster::start(1).await;
    let mut agent = Agent::new("h1", &cluster.endpoints()).with(&["--script-checks"]);
    let (web, flag, port) = (agent.web(), agent.path("flag"), free());
    let listener = TcpListener::bind(port).unwrap();
    let url = format!("http://{}/livez?secret", cluster.places[0].client);
    let checks = json!([{"tcp": port.to_string(), "interval": "1s"}, {"http": url, "header": {"x": ["secret"]}, "interval": "1s"}]);
    let disk = json!({"name": "disk", "args": ["test", "-e", flag], "interval": "1s"});
    let file =
        json!({"service": {"name": "web", "port": 80, "checks": checks}, "check": disk, "node_meta": {"rack": "7"}});
    agent.write("all.json", &file.to_string());
    agent.start().await;
    until_listed(&web, "web", &["h1/web:80 warning"]).await;
    std::fs::write(flag, "").unwrap();
    until_listed(&web, "web?node-meta=rack:7", &["h1/web:80 passing"]).await;
    let stored = cluster.client().await.get("/services/web/web").await.unwrap().kv.unwrap();
    assert!(!stored.value_text().contains("secret"), "{stored:?}");
    drop(listener);
    until_listed(&web, "web", &["h1/web:80 critical"]).await;

    expect(&web, REGISTER, &with_ttl("api", "1h"), 200).await;
    for note in ["first", "second"] {
        expect(&web, &format!("PUT /v1/agent/check/warn/service:api?note={note}"), "", 200).await;
        assert_eq!(listed(&web, "api").await, ["h1/api:80 warning"]);
        assert_eq!(web.ok("GET /v1/agent/checks", "").await["service:api"]["Output"], note);
    }
    let short = r#"{"Name": "short", "ServiceID": "api", "TTL": "1s", "Status": "passing"}"#;
    expect(&web, "PUT /v1/agent/check/register", short, 200).await;
    until_listed(&web, "api", &["h1/api:80 critical"]).await;
    expect(&web, "PUT /v1/agent/check/deregister/short", "", 200).await;
    expect(&web, "PUT /v1/agent/check/update/service:api", r#"{"Status": "passing"}"#, 200).await;
    assert_eq!(listed(&web, "api").await, ["h1/api:80 passing"]);
    assert_refuses_bad_requests(&web).await;

    // The code of an unoptimised program does not count.
    let status = std::fs::read_to_string(format!("/proc/{}/status", agent.process().id())).unwrap();
    let kib: u32 = status.split("RssAnon:").nth(1).unwrap().split_whitespace().next().unwrap().parse().unwrap();
    assert!(kib < 15_000, "{status}");
}

async fn assert_refuses_bad_requests(web: &Web) {
    let before = web.ok("GET /v1/agent/services", "").await;
    for (line, body, status, cause) in [
        (REGISTER, "", 400, "Missing service name"),
        (REGISTER, r#"{"Name": "a", "Port": "x"}"#, 400, "Port"),
        (REGISTER, r#"{"Name": "a/b"}"#, 400, "a/b"),
        (REGISTER, r#"{"Name": "a", "Check": {"Args": ["true"], "Interval": "1s"}}"#, 400, "service file"),
        (REGISTER, r#"{"Name": "a", "Check": {"CheckID": "disk", "TTL": "1s"}}"#, 400, "another check"),
        ("PUT /v1/agent/service/register?ns=other", r#"{"Name": "a"}"#, 400, "namespaces"),
        ("PUT /v1/agent/service/deregister/", "", 400, "Missing service ID"),
        ("PUT /v1/agent/service/deregister/a", "", 404, "Unknown service"),
        ("PUT /v1/agent/check/pass/a", "", 404, "Unknown check"),
        ("PUT /v1/agent/check/fail/disk", "", 400, "TTL"),
        ("GET /v1/health/service/web?index=x", "", 400, "Invalid index"),
        ("GET /v1/kv/a?dc=other", "", 500, "No path to datacenter"),
        (&format!("GET /v1/kv/{}", "a".repeat(20_000)), "", 400, "URL"),
        ("GET /v1/query", "", 501, "prepared queries"),
    ] {
        let said = expect(web, line, body, status).await;
        assert!(said.contains(cause), "{line} {body}: {said}");
    }
    expect(&web.with_header("origin", "https://page.example"), REGISTER, r#"{"Name": "a"}"#, 403).await;
    expect(&web.with_header("host", "page.example"), "GET /v1/agent/services", "", 421).await;
    assert_eq!(web.with_header("quorate-host", "other").ok("GET /v1/agent/services", "").await, before);
}

#[tokio::test]
async fn a_reload_takes_all_files_or_none() {
    let cluster = Cluster::start(1).await;
    let mut agent = Agent::new("h1", &cluster.endpoints());
    let web = agent.web();
    agent.write("a.hcl", WEB_FILE);
    agent.start().await;
    expect(&web, REGISTER, &with_ttl("api", "1h"), 200).await;
    agent.write("a.hcl", r#"service { name = "new" port = 81 }"#);
    for (text, cause) in [
        ("service {", "b.hcl:1"),
        ("service { port = 1 }", "name"),
        (r#"check { name = "c" args = ["true"] interval = "1s" }"#, "--script-checks"),
        (r#"check { name = "c" ttl = "1s" service_id = "none" }"#, "service_id"),
    ] {
        agent.write("b.hcl", text);
        let said = expect(&web, "PUT /v1/agent/reload", "", 500).await;
        assert!(said.contains("b.hcl") && said.contains(cause), "{said}");
    }
    agent.process().hang_up();
    agent.wait_for_log("the reload has changed nothing").await;
    let ids =
        async || web.ok("GET /v1/agent/services", "").await.as_object().unwrap().keys().cloned().collect::<Vec<_>>();
    assert_eq!(ids().await, ["api", "web"]);

    agent.write("b.hcl", "server = false");
    agent.process().hang_up();
    agent.wait_for_log("were read again").await;
    assert_eq!(ids().await, ["api", "new"]);

    agent.write("b.hcl", "service {");
    agent.spawn();
    agent.wait_for_log("b.hcl:1").await;
    assert_eq!(agent.process().wait().code(), Some(1));
}

#[tokio::test]
async fn a_repair_undoes_foreign_changes_and_an_idle_agent_writes_nothing() {
    let cluster = Cluster::start(1).await;
    let mut agent = Agent::new("h1", &cluster.endpoints()).with(&["--repair-interval=1s", "--script-checks"]);
    let (web, door, client) = (agent.web(), door(&cluster), cluster.client().await);
    agent.write("web.hcl", WEB_FILE);
    agent.write("db.hcl", r#"service { name = "db" port = 80 tags = ["old"] enable_tag_override = true }"#);
    agent.write("clock.hcl", r#"check { name = "clock" args = ["date", "+%N"] interval = "1s" }"#);
    agent.start().await;
    expect(&web, REGISTER, &with_ttl("api", "1h"), 200).await;
    assert_eq!(crate::support::run(&cluster, &["service", "maintenance", "on", "api", "api"]).0, 0);

    door.ok("PUT /v1/catalog/deregister", r#"{"Node": "h1", "ServiceID": "web"}"#).await;
    for name in ["api", "db", "stray"] {
        let service = json!({"Service": name, "Port": 9, "Tags": ["new"]});
        door.ok(
            "PUT /v1/catalog/register",
            json!({"Node": "h1", "SkipNodeUpdate": true, "Service": service}).to_string(),
        )
        .await;
    }
    until_listed(&door, "web", &["h1/web:80 passing"]).await;
    until_listed(&door, "api", &["h1/api:80 critical"]).await;
    until_listed(&door, "db?tag=new", &["h1/db:80 passing"]).await;
    until_listed(&door, "stray", &[]).await;
    door.ok("PUT /v1/catalog/register", r#"{"Node": "h1", "Address": "127.0.7.1", "NodeMeta": {"a": "b"}}"#).await;
    until_listed(&door, "web?node-meta=a:b", &[]).await;

    let clock = async || web.ok("GET /v1/agent/checks", "").await["clock"]["Output"].to_string();
    let beat =
        async |note: usize| expect(&web, &format!("PUT /v1/agent/check/pass/service:api?note={note}"), "", 200).await;
    beat(0).await;
    let idle = client.get("/").await.unwrap().header.revision;
    // Four runs of the script outlast two repairs.
    for run in 1..=4 {
        let before = clock().await;
        until("the next run", || async { if clock().await == before { Err(()) } else { Ok(()) } }).await;
        beat(run).await;
    }
    assert_eq!(client.get("/").await.unwrap().header.revision, idle);

    assert!(client.remove_host("h1").await.unwrap());
    agent.wait_for_log("lost its lease").await;
    until_listed(&door, "web", &["h1/web:80 passing"]).await;
}
