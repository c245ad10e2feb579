//! `/v1`: the native API as JSON.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate_tests::certificates::Authority;
use quorate_tests::cluster::Cluster;
use quorate_tests::turn;
use quorate_tests::wait::until;
use quorate_tests::web::Web;
use serde_json::{Value as Json, json};

use super::{quorate, run, validate, web};

/// The status, and the kind of a refusal.
async fn refusal(web: &Web, line: &str, body: &'static str) -> (u16, String) {
    let (status, body) = web.json(line, body).await;
    (status, body["kind"].as_str().unwrap_or_default().to_owned())
}

fn each<'j>(list: &'j Json, field: &str) -> Vec<&'j str> {
    list.as_array().unwrap().iter().map(|item| item[field].as_str().unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_are_written_read_listed_watched_and_deleted() {
    let cluster = Cluster::start(1).await;
    let web = web(&cluster, 0);
    let mut watch = web.send("GET /v1/keys/config/?watch", "").await.unwrap();
    assert_eq!(watch.line().await.unwrap()["result"]["created"], true);

    assert_eq!(web.ok("PUT /v1/keys/config/db/url", "pg://db?a=1&b").await["header"]["revision"], 2);
    assert_eq!(quorate(&cluster, "get /config/db/url").await.ok().trim_end(), "pg://db?a=1&b");
    let kv = web.ok("GET //v1/keys//config/db/url?serializable", "").await["kv"].take();
    assert_eq!((&kv["value"], &kv["version"], &kv["lease_id"]), (&json!("pg://db?a=1&b"), &json!(1), &Json::Null));
    assert_eq!(web.text("GET /v1/keys/config/db/url?raw", "").await, (200, "pg://db?a=1&b".to_owned()));
    assert_eq!(watch.line().await.unwrap()["result"]["events"][0]["kv"], kv);

    web.ok("PUT /v1/keys/config/db/b%C3%A4r", &b"\xff\x00"[..]).await;
    assert_eq!(web.ok("GET /v1/keys/config/db/b%C3%A4r", "").await["kv"]["value_base64"], "/wA=");
    let first = web.ok("GET /v1/keys/config/db/?page_size=1", "").await;
    let second =
        web.ok(&format!("GET /v1/keys/config/db?list&cursor={}", first["next_cursor"].as_str().unwrap()), "").await;
    assert_eq!([each(&first["children"], "name"), each(&second["children"], "name")], [["bär"], ["url"]]);
    assert_eq!(each(&web.ok("GET /v1/keys/?recursive", "").await["kvs"], "key"), ["/config/db/bär", "/config/db/url"]);

    let stale = web.json("PUT /v1/keys/config/db/url?mod_revision=1", "x").await;
    assert_eq!((stale.0, &stale.1["current_mod_revision"], &stale.1["happened"]), (412, &json!(2), &json!("no")));
    web.ok("PUT /v1/keys/query?value=hello", "").await;
    assert_eq!(web.text("GET /v1/keys/query?raw", "").await.1, "hello");
    let txn = r#"{"compares": [{"key": "/t", "exists": false}], "then": [{"put": {"key": "/t", "value": "1"}}]}"#;
    assert_eq!(web.ok("POST /v1/kv/txn", txn).await["succeeded"], true);
    assert_eq!(web.ok("POST /v1/kv/txn", txn).await["succeeded"], false);

    assert_eq!(web.ok("DELETE /v1/keys/config?recursive", "").await["deleted"], 2);
    assert_eq!(refusal(&web, "GET /v1/keys/config/db/url", "").await, (404, "key_not_found".to_owned()));
    drop(watch);
    until("the end of the watch", || async { web.metric("quorate_watches").await.filter(|n| *n == 0.0).ok_or(()) })
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn locks_have_tokens_and_services_have_health() {
    let cluster = Cluster::start(1).await;
    let web = web(&cluster, 0);
    let held = web.ok("POST /v1/locks/backup?ttl=1h&owner=cron", "").await;
    assert_eq!(web.ok("GET /v1/locks/backup", "").await["holders"][0]["token"], held["token"]);
    assert_eq!(refusal(&web, "POST /v1/locks/backup?wait=10ms", "").await, (409, "lock_busy".to_owned()));
    assert_eq!(quorate(&cluster, "lock backup --try -- true").await.code, 7);
    let lease = format!("/v1/leases/{}", held["lease_id"].as_str().unwrap());
    assert_eq!(web.ok(&format!("PUT {lease}"), "").await["ttl_ms"], 3_600_000);
    let release = format!("DELETE /v1/locks/backup?token={}", held["token"]);
    let (next, _) = tokio::join!(web.ok("POST /v1/locks/backup", ""), web.ok(&release, ""));
    assert!(next["token"].as_i64() > held["token"].as_i64(), "{next}");
    assert_eq!(refusal(&web, &release, "").await, (409, "lock_lost".to_owned()));
    assert_eq!(refusal(&web, &format!("PUT {lease}"), "").await, (404, "lease_not_found".to_owned()));

    let registered = web.ok("PUT /v1/services/orders/a?ttl=1h", r#"{"address": "10.0.0.7", "port": 80}"#).await;
    assert_eq!(registered["ttl_ms"], 3_600_000);
    let health =
        async || each(&web.ok("GET /v1/services/orders?worst=maintenance", "").await["instances"], "health").concat();
    assert_eq!(health().await, "passing", "the end of the request does not deregister");
    web.ok("PUT /v1/services/orders/a/health?health=warning&note=busy", "").await;
    assert_eq!(health().await, "warning");
    web.ok("PUT /v1/services/orders/a/maintenance", "").await;
    assert_eq!(health().await, "maintenance");
    web.ok("DELETE /v1/services/orders/a/maintenance", "").await;
    assert_eq!(web.ok("DELETE /v1/services/orders/a", "").await["deregistered"], true);
    assert_eq!(health().await, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_request_is_refused_with_its_reason_and_changes_nothing() {
    let cluster = Cluster::start_with(1, &["--request-bytes-max", "2MiB"]).await;
    let web = web(&cluster, 0);
    for (line, body, status, reason) in [
        ("PUT /v1/keys/a?absnet", "1", 400, "has no field \\\"absnet\\\""),
        ("PUT /v1/keys/a?ttl=10", "1", 400, "a duration with a unit"),
        ("PUT /v1/keys/a?watch", "1", 400, "has no field \\\"watch\\\""),
        ("DELETE /v1/keys/?recursive", "", 400, "names no key"),
        ("DELETE /v1/keys/t//?recursive", "", 400, "empty segment"),
        ("DELETE /v1/keys/t/?recursive", "", 400, "empty segment"),
        ("DELETE /v1/keys//t?recursive", "", 400, "empty segment"),
        ("GET /v1/keys/k/a//b", "", 400, "empty segment"),
        ("GET /v1/keys/k//?watch", "", 400, "empty segment"),
        ("PUT /v1/keys/k/", "1", 400, "empty segment"),
        ("DELETE /v1/keys/a?key=/b", "", 400, "two values for key"),
        ("PUT /v1/keys/a?value=1", "2", 400, "two values for value"),
        ("GET /v1/keys/a?watch&progress_interval=1ms", "", 400, "invalid_argument"),
        ("POST /v1/locks/a?lease_id=7", "", 400, "acquire_id"),
        ("POST /v1/keys/a", "1", 405, "GET, PUT, DELETE"),
        ("GET /v1/kv/put", "", 405, "POST"),
        ("POST /v1/kv/put?key=/a", "", 400, "in its JSON body"),
        ("POST /v1/kv/put", "key=/a", 400, "not JSON"),
        ("POST /v1/watch/watch", "{\"create\":", 400, "not JSON"),
        ("GET /v1/keys/a?revision=99", "", 400, "future_revision"),
        ("GET /v2/keys/a", "", 404, "version 2 of etcd"),
        ("GET /v9/keys/a", "", 404, "/v1/openapi.json"),
    ] {
        let answer = web.text(line, body).await;
        assert!(answer.0 == status && answer.1.contains(reason), "{line}: {answer:?}");
    }
    let mut half = web.send("POST /v1/lease/keep-alive", r#"{"lease_id": "7"} {"laese_id": "7"}"#).await.unwrap();
    let mut last = half.line().await.unwrap();
    while let Some(line) = half.line().await {
        last = line["error"].clone();
    }
    assert_eq!(last["happened"], "unknown", "the first request of the stream was valid: {last}");
    let deep = web.text("POST /v3/kv/txn", "{\"success\":[{\"request_txn\":".repeat(10_000)).await;
    assert!(deep.0 == 400 && deep.1.contains("recursion limit"), "{deep:?}");
    // The announced length is enough for the refusal.
    let url = format!("http://{}/v1/keys/a", cluster.places[0].client);
    run("curl", &format!("-si -X PUT -H content-length:9000000000 -d x {url}"))
        .await
        .assert(0, "413 Payload Too Large");
    assert_eq!(web.ok("GET /v1/status", "").await["header"]["revision"], 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn web_pages_need_a_listed_origin_and_host() {
    let flags = ["--http-origins", "https://Ops.example/", "--http-hosts", "quorate.example"];
    let cluster = Cluster::start_with(1, &flags).await;
    let web = web(&cluster, 0);
    let put =
        async |name, value| web.with_header(name, value).send("POST /v3/kv/put", r#"{"key":"YQ=="}"#).await.unwrap();
    assert_eq!(put("origin", "https://other.example").await.status, 403);
    assert_eq!(put("host", "other.example:2379").await.status, 421);
    assert_eq!(web.ok("GET /v1/status", "").await["keys"], 0);
    assert_eq!(
        put("origin", "https://ops.example").await.headers["access-control-allow-origin"],
        "https://ops.example"
    );
    assert_eq!(put("host", "Quorate.example:2379").await.status, 200);
    assert_eq!(web.with_header("origin", "https://ops.example").text("OPTIONS /v3/kv/put", "").await.0, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn json_needs_the_rights_of_grpc_with_and_without_tls() {
    let dir = tempfile::tempdir().unwrap();
    let [member, alice, audit] = ["member", "alice", "audit"].map(|name| dir.path().join(name));
    let [tls_dir, audit_log] = [&member, &audit].map(|path| path.to_str().unwrap());
    let cluster = Cluster::prepare(1, &["--client-tls-dir", tls_dir, "--tls", "optional", "--audit-log", audit_log]);
    let (authority, address) = (Authority::new("CA"), cluster.places[0].client.clone());
    authority.write_member(&member, &[address.split_once(':').unwrap().0]);
    authority.sign_client("alice").write(&alice, &authority.certificate());
    let mut cluster = cluster.started().await;
    let web = web(&cluster, 0);
    web.ok("POST /v1/auth/user-add", r#"{"name": "root", "password": "pass:word"}"#).await;
    web.ok("POST /v1/auth/grant-role", r#"{"user": "root", "role": "root"}"#).await;
    for verb in ["role add a", "role grant a read-write /a/", "user add alice --no-password", "user grant alice a"] {
        quorate(&cluster, verb).await.ok();
    }
    let token = quorate(&cluster, "token create --role a").await.ok();
    quorate(&cluster, "auth enable").await.ok();

    let basic = |login: &str| web.with_header("authorization", &format!("Basic {}", STANDARD.encode(login)));
    let bearer = web.with_header("authorization", &format!("Bearer {}", token.trim()));
    for (who, own, other) in
        [(&web, 401, 401), (&basic("root:wrong"), 401, 401), (&bearer, 200, 403), (&basic("root:pass:word"), 200, 200)]
    {
        assert_eq!(
            [who.text("PUT /v1/keys/a/1", "secret").await.0, who.text("PUT /v1/keys/b", "").await.0],
            [own, other]
        );
    }
    assert_eq!(bearer.text("GET /v1/keys/b?watch", "").await.0, 403);
    assert_eq!(
        bearer.json("POST /v3/kv/range", r#"{"key":"L2I="}"#).await.1["message"],
        "etcdserver: permission denied"
    );
    assert_eq!(web.json("POST /v3/kv/range", r#"{"key":"L2I="}"#).await.1["message"], "etcdserver: user name is empty");
    assert_eq!([web.text("GET /readyz", "").await.0, web.text("GET /metrics", "").await.0], [200, 200]);

    let alice = format!("--cacert {0}/ca.crt --cert {0}/member.crt --key {0}/member.key", alice.display());
    for version in ["--http1.1", "--http2"] {
        let curl = async |path| run("curl", &format!("-sS {version} {alice} https://{address}{path}")).await;
        assert_eq!(curl("/v1/keys/a/1?raw").await.ok(), "secret");
        curl("/livez --head").await.assert(0, " 200");
        curl("/v1/keys/b").await.assert(0, "permission_denied");
    }
    cluster.stop(0);
    let lines = std::fs::read_to_string(&audit).unwrap();
    assert!(lines.contains(r#""call":"/quorate.v1.Kv/Put","write":"put","keys":["/a/1"],"result":"ok""#), "{lines}");
    assert!(!lines.contains("secret") && !lines.contains("pass:word"), "{lines}");

    let arguments: Vec<String> =
        cluster.arguments(0).into_iter().map(|flag| flag.replace("optional", "required")).collect();
    cluster.run_with(0, &arguments);
    let plain = until("the restart", || web.send("GET /livez", "")).await;
    assert_eq!(plain.status, 400);
    assert!(plain.rest().await.unwrap().starts_with("this port needs TLS"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_with_an_unknown_outcome_has_a_status_that_no_client_repeats() {
    let mut cluster = Cluster::start_with(3, &["--election-min-ms", "3000", "--election-max-ms", "4000"]).await;
    let leader = cluster.wait_for_leader().await;
    let follower = web(&cluster, (leader + 1) % 3);
    follower.ok("PUT /v1/keys/a", "1").await;
    cluster.process(leader).pause();
    let (status, body) = follower.with_header("grpc-timeout", "1S").json("PUT /v1/keys/a", "2").await;
    cluster.process(leader).resume();
    assert_eq!((status, &body["happened"]), (424, &json!("unknown")), "{body}");
}

/// A client behind a load balancer: it sends a request to the next member if the connection fails. Each answer that it
/// gets must be a success, and each write has an id.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: keeps a core busy"]
async fn a_rolling_restart_under_load_fails_no_repeatable_request() {
    turn::half();
    let mut cluster = Cluster::start(3).await;
    let members = [0, 1, 2].map(|member| web(&cluster, member));
    let (is_over, done) = (AtomicBool::new(false), AtomicU64::new(0));
    let caller = async |id: usize| {
        let (mut at, mut sequence) = (id, 0);
        let mut ask = async |line: String| {
            for _ in 0..members.len() {
                if let Ok(reply) = members[at % 3].send(&line, "").await {
                    let (status, body) = (reply.status, reply.rest().await.expect("a whole answer"));
                    assert_eq!(status, 200, "{line}: {body}");
                    return serde_json::from_str::<Json>(&body).unwrap();
                }
                at += 1;
            }
            panic!("no member answers {line}");
        };
        let mut seen = ask("GET /v1/status".to_owned()).await["applied_index"].take();
        while !is_over.load(Ordering::Relaxed) {
            sequence += 1;
            let write_id = format!(
                "client_id={}&sequence={sequence}&lowest_unacknowledged={sequence}&seen_log_index={seen}",
                id + 1
            );
            seen = ask(format!("PUT /v1/keys/{id}?{write_id}")).await["log_index"].take();
            assert_eq!(ask(format!("GET /v1/keys/{id}")).await["kv"]["version"], sequence, "written exactly once");
            done.fetch_add(1, Ordering::Relaxed);
        }
    };
    let restarts = async {
        for member in [0, 1, 2, 0, 1, 2] {
            let goal = done.load(Ordering::Relaxed) + 100;
            until("more requests", || async { (done.load(Ordering::Relaxed) >= goal).then_some(()).ok_or(()) }).await;
            cluster.process(member).terminate();
            let ended =
                until("the end of the member", || std::future::ready(cluster.process(member).ended().ok_or(()))).await;
            assert!(ended.success());
            cluster.processes[member] = None;
            cluster.run_all().await;
        }
        is_over.store(true, Ordering::Relaxed);
    };
    tokio::join!(futures::future::join_all((0..9).map(caller)), restarts);
    println!("{} puts and gets", done.load(Ordering::Relaxed));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: needs Python"]
async fn the_openapi_document_is_valid_and_has_the_comments_of_the_api() {
    let cluster = Cluster::start(1).await;
    let document = web(&cluster, 0).ok("GET /v1/openapi.json", "").await;
    assert_eq!(document["paths"]["/v1/kv/compact"]["post"]["description"], "Removes history before a revision.");
    assert_eq!(document["paths"]["/v1/keys/{key}"]["get"]["summary"], "Read a key");
    let file = cluster.dir().join("openapi.json");
    std::fs::write(&file, document.to_string()).unwrap();
    validate("openapi", &file).await;
}
