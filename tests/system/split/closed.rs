//! A closed subtree at each door: the requests that it refuses, those that pass, and the commands that do not end it.

use std::path::Path;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::StreamExt as _;
use quorate::Client;
use quorate_tests::cluster::Cluster;
use quorate_tests::eureka;
use quorate_tests::wait::{PATIENCE, until};
use quorate_tests::web::Web;
use quorate_tests::zookeeper::{Connection, session};
use quorate_zookeeper_wire::{ANY_VERSION, Acl, Create, ErrorCode, Mode, Request, permission};
use serde_json::{Value as Json, json};
use tokio::time::timeout;

use crate::support;

const REFUSAL: &str = "the subtree is closed (now-at-shard)";
const HOUR: Duration = Duration::from_hours(1);
/// Consul's clients give these flags to the keys of a semaphore.
const SEMAPHORE_FLAGS: u64 = 0xe0f6_9a2b_aa41_4de0;

const REFUSED_COMMANDS: [&str; 13] = [
    "put /c/a 2",
    "put /c/a 2 --override --note repair",
    "put /c/new 1 --ttl 1h",
    "put /c/queue 1 --sequential",
    "rm /c/a",
    "rm /c/a --override --note repair",
    "rm -r /c",
    "cp /cc /c/copy",
    "mv /c/a /elsewhere",
    "lock /c/lock -- true",
    "lock /c/lock --shared -- true",
    "elect /c/election me -- true",
    "once /c/job --per 1h -- true",
];

/// One member, and a client of each of its doors. The key `/c/a` exists.
struct DoorClients {
    cluster: Cluster,
    native: Client,
    zookeeper: Connection,
    /// JSON of the native API and of etcd's.
    http: Web,
    consul: Web,
    eureka: Web,
    consul_session: String,
}

/// Checks the exit code and the output of a command.
#[track_caller]
pub(super) fn assert_ends(line: &str, (actual, output): &(i32, String), code: i32, parts: &[&str]) {
    assert_eq!(*actual, code, "{line}: {output}");
    for part in parts {
        assert!(output.contains(part), "{line}: `{part}` is not in:\n{output}");
    }
}

#[track_caller]
fn expect(cluster: &Cluster, line: &str, code: i32, parts: &[&str]) {
    let (actual, stdout, stderr) = support::run(cluster, &line.split(' ').collect::<Vec<_>>());
    assert_ends(line, &(actual, stdout + &stderr), code, parts);
}

/// Starts a cluster of one member from a backup.
pub(super) async fn restored(backup: &Path) -> Cluster {
    let cluster = Cluster::prepare(1, &["--replace"]);
    let flags = cluster.places[0].arguments().join(" ");
    expect(&cluster, &format!("snapshot restore {} {flags}", backup.display()), 0, &[]);
    cluster.started().await
}

fn create(path: &str, mode: Mode) -> Request {
    Request::Create(Create::new(path, None, mode))
}

fn delete(path: &str) -> Request {
    Request::Delete { path: path.to_owned(), version: ANY_VERSION }
}

impl DoorClients {
    async fn start() -> Self {
        let mut cluster = Cluster::prepare(1, &[]);
        cluster.places[0].open_zookeeper_port();
        cluster.places[0].open_consul_port();
        cluster.places[0].open_eureka_port();
        let cluster = cluster.started().await;
        let (native, consul) = (cluster.client().await, Web::new(cluster.consul(0)));
        native.put("/c/a", "1").await.unwrap();
        let created = consul.ok("PUT /v1/session/create", r#"{"TTL": "1h", "LockDelay": "0s"}"#).await;
        Self {
            zookeeper: session(cluster.zookeeper(0)).await.unwrap(),
            http: Web::new(&cluster.places[0].client),
            eureka: eureka::client(cluster.eureka(0)),
            consul_session: created["ID"].as_str().unwrap().to_owned(),
            cluster,
            native,
            consul,
        }
    }

    fn close(&self) {
        for path in ["/c", "/services"] {
            expect(&self.cluster, &format!("rule close {path} --note now-at-shard"), 0, &["closed (now-at-shard)"]);
        }
    }

    async fn zookeeper_error(&mut self, request: &Request) -> Option<ErrorCode> {
        self.zookeeper.call(request).await.unwrap().result.err()
    }

    async fn consul_put(&self, key_and_query: &str, value: &str) {
        assert_eq!(self.consul.ok(&format!("PUT /v1/kv{key_and_query}"), value.to_owned()).await, true);
    }

    /// Changes and new holders over HTTP. Each succeeds in an open subtree.
    async fn web_changes(&self) -> Vec<(Web, String, Json)> {
        let Self { http, consul, eureka, consul_session, .. } = self;
        let lease = http.ok("POST /v3/lease/grant", r#"{"TTL": 3600}"#).await["ID"].take();
        let [key, lock, election] = ["/c/a", "/c/lock", "/c/election"].map(|key| STANDARD.encode(key));
        let service = json!({"Service": "db", "Address": "::1", "Port": 1});
        let changes = [
            (http, "POST /v3/kv/deleterange", json!({"key": key})),
            (http, "POST /v3/kv/put", json!({"key": key, "lease": lease})),
            (http, "POST /v3/kv/txn", json!({"success": [{"request_put": {"key": key}}]})),
            (http, "POST /v3/lock/lock", json!({"name": lock, "lease": lease})),
            (http, "POST /v3/election/campaign", json!({"name": election, "lease": lease})),
            (http, "PUT /v1/services/native/a?ttl=1h", json!({"address": "::1", "port": 1})),
            (consul, "DELETE /v1/kv/c/a", Json::Null),
            (consul, "PUT /v1/kv/c/a?flags=7", json!(1)),
            (consul, "PUT /v1/txn", json!([{"KV": {"Verb": "set", "Key": "c/a", "Value": "Mg=="}}])),
            (consul, &format!("PUT /v1/kv/c/a?acquire={consul_session}"), json!(1)),
            (consul, &format!("PUT /v1/kv/c/leader?acquire={consul_session}"), json!(1)),
            (consul, "PUT /v1/agent/service/register", json!({"Name": "web", "Address": "::1", "Port": 1})),
            (consul, "PUT /v1/catalog/register", json!({"Node": "h1", "Address": "::1", "Service": service})),
            (eureka, "POST /eureka/apps/SHOP", json!({"instance": eureka::instance("shop", "a")})),
        ];
        changes.into_iter().map(|(web, line, body)| (web.clone(), line.to_owned(), body)).collect()
    }
}

/// Each succeeds in an open subtree.
fn zookeeper_changes() -> [Request; 7] {
    let (path, acl) = ("/c/node".to_owned(), vec![Acl::new(permission::READ, "world", "anyone")]);
    [
        create("/c/persistent", Mode::Persistent),
        create("/c/container", Mode::Container),
        create("/c/ephemeral", Mode::Ephemeral),
        create("/c/lock-", Mode::EphemeralSequential),
        Request::SetData { path: path.clone(), data: Some("2".into()), version: ANY_VERSION },
        Request::SetAcl { path, acl, aversion: ANY_VERSION },
        delete("/c/node"),
    ]
}

#[tokio::test]
async fn a_close_refuses_changes_and_new_holders_at_each_door() {
    let mut doors = DoorClients::start().await;
    assert_eq!(doors.zookeeper_error(&create("/c/node", Mode::Persistent)).await, None);
    let changes = doors.web_changes().await;
    // A rule that only warns must not weaken its close.
    expect(&doors.cluster, "rule set /c --warn --keys 100", 0, &["only warns"]);
    doors.close();
    let before = doors.native.put("/cc", "beside the subtree").await.unwrap().header.revision;

    for line in REFUSED_COMMANDS {
        expect(&doors.cluster, line, 11, &[REFUSAL]);
    }
    for (web, line, body) in &changes {
        let (status, text) = web.text(line, body.to_string()).await;
        // As in etcd, each error of a lock or an election has the code `Unknown`.
        let wanted = if line.ends_with("/lock") || line.ends_with("/campaign") { 500 } else { 400 };
        assert!(status == wanted && text.contains(REFUSAL), "{line}: {status} {text}");
    }
    for request in zookeeper_changes() {
        assert_eq!(doors.zookeeper_error(&request).await, Some(ErrorCode::NoAuth), "{request:?}");
    }
    assert_eq!(doors.native.get("/c/a").await.unwrap().header.revision, before);

    for path in ["/c", "/services"] {
        expect(&doors.cluster, &format!("rule open {path}"), 0, &["has ended"]);
    }
    for (web, line, body) in &changes {
        let (status, text) = web.text(line, body.to_string()).await;
        assert!(status < 300 && text.trim() != "false", "{line}: {status} {text}");
    }
    for request in zookeeper_changes() {
        assert_eq!(doors.zookeeper_error(&request).await, None, "{request:?}");
    }
}

#[tokio::test]
async fn reads_watches_renewals_and_releases_pass_a_close() {
    let mut doors = DoorClients::start().await;
    let (native, id) = (doors.native.clone(), doors.consul_session.clone());
    let lease = native.lease(HOUR).grant().await.unwrap();
    native.put("/c/leased", "1").lease(lease.id()).await.unwrap();
    assert_eq!(doors.zookeeper_error(&create("/c/node", Mode::Ephemeral)).await, None);
    doors.consul_put(&format!("/c/leader?acquire={id}"), "me").await;
    let service = r#"{"Name": "web", "Address": "::1", "Port": 1, "Check": {"TTL": "1h"}}"#;
    assert_eq!(doors.consul.text("PUT /v1/agent/service/register", service).await.0, 200);
    assert_eq!(eureka::register(&doors.eureka, &eureka::instance("shop", "a")).await, 204);
    doors.close();

    let mut watch = native.watch("/c").subtree().start().await.unwrap();
    assert_eq!(native.get("/c/a").await.unwrap().kv.unwrap().value, "1");
    assert_eq!(doors.zookeeper_error(&Request::GetData { path: "/c/a".to_owned(), watch: true }).await, None);
    native.lease_keep_alive(lease.id()).await.unwrap();
    for (web, line, body) in [
        (&doors.http, "POST /v3/kv/range", json!({"key": STANDARD.encode("/c/a")}).to_string()),
        (&doors.consul, "GET /v1/kv/c/a", String::new()),
        (&doors.consul, &format!("PUT /v1/session/renew/{id}"), String::new()),
        (&doors.consul, "PUT /v1/agent/check/pass/service:web", String::new()),
        (&doors.consul, "PUT /v1/agent/service/deregister/web", String::new()),
        (&doors.eureka, "PUT /eureka/apps/SHOP/a", String::new()),
        (&doors.eureka, "DELETE /eureka/apps/SHOP/a", String::new()),
    ] {
        let (status, text) = web.text(line, body).await;
        assert_eq!(status, 200, "{line}: {text}");
    }
    doors.consul_put(&format!("/c/leader?release={id}"), "me").await;
    assert_eq!(doors.zookeeper_error(&delete("/c/node")).await, None);
    lease.revoke().await.unwrap();
    for key in ["/c/leader", "/c/node", "/c/leased"] {
        let changes = timeout(PATIENCE, watch.next()).await.unwrap().unwrap().unwrap();
        assert_eq!(changes.events[0].kv.key, key);
    }

    // The former holder is a new holder now.
    let (status, text) = doors.consul.text(&format!("PUT /v1/kv/c/leader?acquire={id}"), "me").await;
    assert!(status == 400 && text.contains(REFUSAL), "{status} {text}");
}

#[tokio::test]
async fn a_waiter_a_semaphore_and_a_job_finish_in_a_closed_subtree() {
    let doors = DoorClients::start().await;
    let (native, id) = (&doors.native, &doors.consul_session);
    let holder = native.lock("/c/lock").ttl(HOUR).acquire().await.unwrap();
    let waiter = tokio::spawn(native.lock("/c/lock").ttl(HOUR).acquire());
    until("a waiter", || async { native.lock_info("/c/lock").await.unwrap().waiters.pop().ok_or("none") }).await;
    let semaphore = format!("/c/pool/.lock?flags={SEMAPHORE_FLAGS}");
    doors.consul_put(&format!("/c/pool/{id}?acquire={id}&flags={SEMAPHORE_FLAGS}"), "").await;
    doors.consul_put(&format!("{semaphore}&cas=0"), &json!({"Limit": 2, "Holders": {id: true}}).to_string()).await;
    let running = doors.cluster.dir().join("running");
    std::fs::write(&running, "").unwrap();
    let script = format!("echo begun; while [ -e {} ]; do sleep 0.05; done", running.display());
    // With a period of a century, the slot is 0. `--at-least-once` writes it after the run.
    let line =
        ["once", "/c/job", "--per=36500d", "--zone=UTC", "--ttl", "1h", "--at-least-once", "--", "sh", "-c", &script];
    let (mut job, first_line) = support::start(&doors.cluster, &line);
    assert_eq!(first_line, "begun");
    doors.close();

    holder.release().await.unwrap();
    let next = waiter.await.unwrap().unwrap();
    let fenced = next.put("/c/a", "2").await.unwrap_err();
    assert!(fenced.to_string().contains(REFUSAL), "{fenced}");
    next.release().await.unwrap();

    let index = doors.consul.ok("GET /v1/kv/c/pool/.lock", "").await[0]["ModifyIndex"].take();
    doors.consul_put(&format!("{semaphore}&cas={index}"), r#"{"Limit":2,"Holders":{}}"#).await;
    assert_eq!(doors.consul.ok(&format!("DELETE /v1/kv/c/pool/{id}"), "").await, true);

    std::fs::remove_file(running).unwrap();
    assert!(job.wait().unwrap().success());
    assert_eq!(native.get("/c/job.slot").await.unwrap().kv.unwrap().value, "0");
    assert_eq!(support::json(&doors.cluster, &["once", "--list", "/c/job"])["jobs"][0]["last_run"]["result"], "ok");

    // These keys have no user now, so they are as closed as any other.
    expect(&doors.cluster, "put /c/job.slot 1", 11, &[REFUSAL]);
    let (status, text) = doors.consul.text(&format!("PUT /v1/kv{semaphore}"), r#"{"Limit":9,"Holders":{}}"#).await;
    assert!(status == 400 && text.contains(REFUSAL), "{status} {text}");
}

#[tokio::test]
async fn only_rule_open_ends_a_close() {
    let mut cluster = Cluster::start(1).await;
    let [rules, backup] = ["rules.yaml", "backup"].map(|name| cluster.dir().join(name));
    std::fs::write(&rules, "path: /c\nrules:\n  /c/inner: {keys: 5}\n").unwrap();
    expect(&cluster, "put /c/a 0", 0, &[]);
    expect(&cluster, "rule open /c", 4, &["no close of its own"]);
    expect(&cluster, "rule close /c --note now-at-shard", 0, &[]);
    for (line, code, words) in [
        ("rule close /c", 0, "closed (now-at-shard)"),
        ("rule set /c --keys 9", 0, "closed (now-at-shard)"),
        ("rule freeze /c", 0, "frozen"),
        ("rule unfreeze /c", 0, "has ended"),
        ("rule delete /c", 4, "quorate rule open"),
        (&format!("rule apply {} --prune --yes", rules.display()), 0, "1 added, 1 changed, 0 deleted"),
        ("rule open /c/inner", 4, "no close of its own"),
        ("rule list", 0, "closed (now-at-shard)"),
        ("log /c", 0, "close (now-at-shard)"),
    ] {
        expect(&cluster, line, code, &[words]);
        expect(&cluster, "put /c/inner/a 1", 11, &[REFUSAL]);
    }
    let listed = support::json(&cluster, &["rule", "list"]);
    assert_eq!(listed["rules"][0]["close"], json!({"note": "now-at-shard", "destination": null, "confirmed": false}));

    cluster.kill(0);
    cluster.run_all().await;
    expect(&cluster, "put /c/a 1", 11, &[REFUSAL]);
    expect(&cluster, &format!("snapshot save {}", backup.display()), 0, &[]);
    cluster.stop(0);
    let cluster = restored(&backup).await;
    expect(&cluster, "put /c/a 1", 11, &[REFUSAL]);
    expect(&cluster, "rule open /c --note called-off", 0, &[]);
    expect(&cluster, "put /c/a 1", 0, &[]);
    expect(&cluster, "log /c", 0, &["(called-off): open"]);
}

#[tokio::test]
async fn a_team_can_neither_close_nor_open_its_own_subtree() {
    let cluster = Cluster::start(1).await;
    for line in [
        "user add root --no-password",
        "token create --role root",
        "role add team",
        "role grant team read-write /c/",
        "role grant team rules",
        "role add operator",
        "role grant operator cluster",
    ] {
        expect(&cluster, line, 0, &[]);
    }
    let [team, operator] = ["team", "operator"].map(|role| {
        let created = support::json(&cluster, &["token", "create", "--role", role]);
        format!("--token {}", created["token"].as_str().unwrap())
    });
    expect(&cluster, "auth enable", 0, &[]);
    for (line, caller, code, words) in [
        ("rule close /c", &team, 10, "cluster"),
        ("put /c/a 1", &team, 0, ""),
        ("rule close /c --note now-at-shard", &operator, 0, ""),
        ("rule open /c", &team, 10, "cluster"),
        ("rule open /c --accept-loss", &team, 10, "cluster"),
        ("rule set /c --warn --keys 9", &team, 0, ""),
        ("rule delete /c", &team, 0, ""),
        ("rule list", &team, 0, "closed (now-at-shard)"),
        ("put /c/a 2", &team, 11, REFUSAL),
        ("rule open /c", &operator, 0, ""),
        ("put /c/a 2", &team, 0, ""),
    ] {
        expect(&cluster, &format!("{line} {caller}"), code, &[words]);
    }
}
