//! The old copy of a subtree that has moved: no door reads it, and its watches end.

use std::net::SocketAddrV4;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::StreamExt as _;
use quorate::Reason;
use quorate_tests::cluster::Cluster;
use quorate_tests::wait::{PATIENCE, until};
use quorate_tests::web::Web;
use quorate_tests::zookeeper::session;
use quorate_tests::{address, eureka};
use quorate_zookeeper_wire::{ErrorCode, Request};
use serde_json::{Value as Json, json};
use tokio::net::UdpSocket;
use tokio::time::timeout;

use super::TwoClusters;
use super::command::{CLOSE, IMPORT, expect, run_each, start};

const MOVED: &str = "has moved to the cluster shard";
const FREE: &str = "--at main delete /k --recursive --override --note moved";
const SERVFAIL: u8 = 2;

async fn assert_moved(web: &Web, line: &str, body: Json) {
    let (status, text) = web.text(line, if body.is_null() { String::new() } else { body.to_string() }).await;
    assert!(status == 400 && text.contains(MOVED), "{line} {body}: {status} {text}");
}

async fn assert_no_door_reads(both: &TwoClusters) {
    for verb in ["get /k/a", "get /k/none", "get /k --prefix", "ls /k", "tree /k", "stat /k", "history /k/a"] {
        expect(both, &format!("--at main {verb}"), 11, &[MOVED]);
    }
    let watched = both.main.client().await.watch("/k/a").start().await.map(drop).unwrap_err();
    assert!(watched.to_string().contains(MOVED), "{watched}");
    expect(both, "--at main export /k", 11, &[MOVED, "--old-copy"]);
    let (http, consul) = (Web::new(&both.main.places[0].client), Web::new(both.main.consul(0)));
    let [key, start, end, other] = ["/k/a", "/k/", "/k0", "/other"].map(|key| STANDARD.encode(key));
    let (get, put) = (json!([{"request_range": {"key": key}}]), json!([{"request_put": {"key": other}}]));
    for (web, line, body) in [
        (&http, "GET /v1/keys/k/a", Json::Null),
        (&http, "GET /v1/keys/k?recursive", Json::Null),
        (&http, "POST /v3/kv/range", json!({"key": key, "serializable": true})),
        (&http, "POST /v3/kv/range", json!({"key": start, "range_end": end})),
        (&http, "POST /v3/kv/txn", json!({"success": get})),
        (&http, "POST /v3/kv/txn", json!({"success": get, "failure": put})),
        (
            &http,
            "POST /v3/kv/txn",
            json!({"compare": [{"key": key, "target": "VERSION", "version": 1}], "success": put}),
        ),
        (&consul, "GET /v1/kv/k/a?stale", Json::Null),
        (&consul, "GET /v1/kv/k?recurse", Json::Null),
        (&consul, "GET /v1/kv/k/?keys", Json::Null),
        (&consul, "PUT /v1/txn", json!([{"KV": {"Verb": "get", "Key": "k/a"}}])),
    ] {
        assert_moved(web, line, body).await;
    }
    let (mut zookeeper, path) = (session(both.main.zookeeper(0)).await.unwrap(), || "/k/a".to_owned());
    for request in [
        Request::GetData { path: path(), watch: true },
        Request::Exists { path: path(), watch: false },
        Request::Exists { path: path(), watch: true },
        Request::GetChildren { path: "/k".to_owned(), watch: false },
    ] {
        assert_eq!(zookeeper.call(&request).await.unwrap().result.err(), Some(ErrorCode::NoAuth), "{request:?}");
    }
    let copied = both.main.client().await.copy("/k", "/copy").await.unwrap_err();
    assert!(copied.to_string().contains(MOVED), "{copied}");
}

#[tokio::test]
async fn no_door_reads_the_old_copy_before_or_after_it_is_freed() {
    let mut both = start().await;
    let job = |name| format!("--at main once {name} --per 1000d --zone UTC -- true");
    run_each(&both, &[&job("/k/job"), &job("/stays"), CLOSE, "--at main get /k/a", IMPORT]);
    assert_eq!(both.json("--at main once --list")["jobs"].as_array().unwrap().len(), 1);
    assert_no_door_reads(&both).await;
    expect(&both, "--at main export /k --old-copy", 0, &[r#""a": "1""#]);
    run_each(&both, &["--at main tree /", "--at main export /", "--at main lock --list"]);
    run_each(&both, &["--at main readers /k", "--at main log /k", "--at main top /k/ --by size", FREE]);
    both.main.kill(0);
    both.main.run_all().await;
    assert_no_door_reads(&both).await;

    // A read that has keys of other tenants passes.
    run_each(&both, &["--at main put /kk 1", "--at main get /kk", "--at main get /k --prefix", "--at main ls /"]);
    run_each(&both, &["--at main rule open /k --accept-loss"]);
    expect(&both, "--at main get /k/a", 3, &[]);
}

#[tokio::test(flavor = "multi_thread")]
async fn running_watches_end_and_a_cache_keeps_its_state_as_stale() {
    let both = start().await;
    let (native, http) = (both.main.client().await, Web::new(&both.main.places[0].client));
    let cache = native.reflector("/k").await.unwrap();
    let mut watch = native.watch("/k").subtree().start().await.unwrap();
    let mut wider = native.watch("/").subtree().start().await.unwrap();
    let create = json!({"create_request": {"key": STANDARD.encode("/k/a")}}).to_string();
    let mut etcd = http.send("POST /v3/watch", create).await.unwrap();
    assert_eq!(etcd.line().await.unwrap()["result"]["created"], true);
    let mut zookeeper = session(both.main.zookeeper(0)).await.unwrap();
    zookeeper.call(&Request::GetData { path: "/k/a".to_owned(), watch: true }).await.unwrap().result.unwrap();
    let consul = Web::new(both.main.consul(0));
    let index = consul.ok("GET /v1/kv/k/a", "").await[0]["ModifyIndex"].take();
    let blocking = tokio::spawn(async move {
        assert_moved(&consul, &format!("GET /v1/kv/k/a?index={index}&wait=10m"), Json::Null).await;
    });

    run_each(&both, &[CLOSE, IMPORT]);
    let ended = timeout(PATIENCE, watch.next()).await.unwrap().unwrap().unwrap_err();
    assert!(ended.to_string().contains(MOVED), "{ended}");
    let last = etcd.line().await.unwrap();
    assert!(last["result"]["canceled"] == true && last.to_string().contains(MOVED), "{last}");
    assert!(timeout(PATIENCE, zookeeper.next()).await.unwrap().is_err(), "the connection closes");
    blocking.await.unwrap();

    run_each(&both, &[FREE]);
    assert_eq!(timeout(PATIENCE, wider.next()).await.unwrap().unwrap().unwrap().events[0].kv.key, "/k/a");
    let reads_again = || async { cache.stale().filter(|cause| cause.reason() == Some(Reason::Rule)).ok_or("not yet") };
    assert!(until("the cache has tried to read again", reads_again).await.to_string().contains(MOVED));
    assert_eq!(cache.get("/k/a").unwrap().value, "1");
}

/// The code of the answer for the address of the service `web`.
async fn dns_code(server: SocketAddrV4) -> u8 {
    let socket = UdpSocket::bind((*server.ip(), 0)).await.unwrap();
    let query = b"\0\x01\0\0\0\x01\0\0\0\0\0\0\x03web\x07service\x07quorate\0\0\x01\0\x01";
    socket.send_to(query, server).await.unwrap();
    let mut answer = [0; 512];
    timeout(PATIENCE, socket.recv(&mut answer)).await.unwrap().unwrap();
    answer[3] & 0xf
}

#[tokio::test]
async fn no_door_lists_a_service_that_has_moved_and_its_instances_can_leave() {
    let dns = address::free();
    let mut main = Cluster::prepare(1, &["--dns-listen", &dns.to_string()]);
    main.places[0].open_consul_port();
    main.places[0].open_eureka_port();
    let both = TwoClusters::beside(main.started().await, 1, &[]).await;
    let (http, consul) = (Web::new(&both.main.places[0].client), Web::new(both.main.consul(0)));
    let eureka = eureka::client(both.main.eureka(0));
    for service in ["web", "stays"] {
        http.ok(&format!("PUT /v1/services/{service}/a?ttl=1h"), r#"{"address": "127.0.0.1", "port": 1}"#).await;
    }
    assert_eq!(eureka::register(&eureka, &eureka::instance("web", "b")).await, 204);
    let service = r#"{"Name": "web", "ID": "c", "Address": "::1", "Port": 1, "Check": {"TTL": "1h"}}"#;
    assert_eq!(consul.text("PUT /v1/agent/service/register", service).await.0, 200);
    assert_eq!(dns_code(dns).await, 0);
    run_each(&both, &["--at main rule close /services/web", "--at shard import quorate /services/web --from-at main"]);

    assert_eq!(dns_code(dns).await, SERVFAIL);
    for (web, line) in [
        (&http, "GET /v1/services/web"),
        (&consul, "GET /v1/health/service/web"),
        (&consul, "GET /v1/catalog/service/web"),
        (&eureka, "GET /eureka/apps/WEB"),
    ] {
        assert_moved(web, line, Json::Null).await;
    }
    let targets = http.ok("GET /v1/prometheus/targets", "").await.to_string();
    assert!(targets.contains("stays") && !targets.contains("web"), "{targets}");
    for (web, line) in [
        (&http, "DELETE /v1/services/web/a"),
        (&eureka, "DELETE /eureka/apps/WEB/b"),
        (&consul, "PUT /v1/agent/service/deregister/c"),
    ] {
        let (status, text) = web.text(line, "").await;
        assert!(status < 300, "{line}: {status} {text}");
    }
    assert_eq!(dns_code(dns).await, SERVFAIL);
}
