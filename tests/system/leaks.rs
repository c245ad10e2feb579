//! A marked secret takes each path on which a member could keep or show it. A search then finds it in no other place.
//!
//! Invariants:
//! - Each path also carries a control, which the same search must find in the same place.

use std::fs;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use quorate::{Client, NewIssuer};
use quorate_tests::cluster::Cluster;
use quorate_tests::jwt::{AUDIENCE, Algorithm, Signer, claims, jwks};
use quorate_tests::search::{contains, content};
use quorate_tests::wait::{PATIENCE, until};
use quorate_tests::web::Web;
use quorate_tests::zookeeper;
use quorate_zookeeper_wire::{Create, Mode, Request};
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::support::{command, run};

mod generated;

const SECRET: &str = "Zq7markedSecret7qZ";
const CONTROL: &str = "Xw3plainControl3wX";

#[track_caller]
fn assert_only_control(place: &str, bytes: impl AsRef<[u8]>) {
    let bytes = bytes.as_ref();
    let shown = String::from_utf8_lossy(&bytes[..bytes.len().min(4_000)]);
    assert_eq!((contains(bytes, SECRET), contains(bytes, CONTROL)), (false, true), "{place}: {shown}");
}

/// Both outputs of a command, whose words are separated by blanks.
fn said(cluster: &Cluster, typed: &str) -> (i32, String) {
    let (code, out, err) = run(cluster, &typed.split(' ').collect::<Vec<_>>());
    (code, out + &err)
}

#[track_caller]
fn ok(cluster: &Cluster, typed: &str) -> String {
    let (code, text) = said(cluster, typed);
    assert_eq!(code, 0, "{typed}: {text}");
    text.trim().to_owned()
}

/// Enables access control, and returns a token of root.
fn secure(cluster: &Cluster) -> String {
    ok(cluster, "user add root --no-password");
    let token = run(cluster, &["token", "create", "--role", "root"]).1;
    ok(cluster, "auth enable");
    token.trim().to_owned()
}

/// Writes a value to `/c/NAME` in each way. Returns whether each write has succeeded, with its answer.
async fn write_in_each_way(cluster: &Cluster, member: usize, name: &str, value: &str) -> Vec<(bool, String)> {
    let (key, dir) = (format!("/c/{name}"), cluster.dir().display());
    let endpoint = &cluster.places[member].client;
    fs::write(format!("{dir}/c.yaml"), format!("{name}: {value}-file\n")).unwrap();
    fs::write(format!("{dir}/c.txn"), format!("put {key} {value}\n")).unwrap();
    let export = json!([{"key": name, "flags": 0, "value": BASE64.encode(format!("{value}-consul"))}]);
    fs::write(format!("{dir}/c.json"), export.to_string()).unwrap();
    let mut answers = Vec::new();
    for typed in [
        format!("put {key} {value}"),
        format!("txn {dir}/c.txn"),
        format!("import consul --file {dir}/c.json --to /c --merge --accept-loss"),
        format!("rollout {dir}/c.yaml --to /c --dry-run --show-values"),
        format!("import file {dir}/c.yaml --to /c --dry-run --show-values"),
        format!("import file {dir}/c.yaml --to /c --dry-run --show-values --output json"),
        format!("import file {dir}/c.yaml --to /c --yes --show-values"),
    ] {
        let (code, text) = said(cluster, &format!("--endpoints {endpoint} {typed}"));
        answers.push((code == 0, text));
    }
    for (address, line, body) in [
        (endpoint.as_str(), "POST /v1/kv/put".to_owned(), json!({"key": key, "value": value}).to_string()),
        (cluster.consul(member), format!("PUT /v1/kv{key}"), value.to_owned()),
    ] {
        let (status, text) = Web::new(address).text(&line, body).await;
        answers.push((status == 200, text));
    }
    let mut etcd = etcd_client::Client::connect([endpoint], None).await.unwrap();
    let put = || [etcd_client::TxnOp::put(key.clone(), value, None)];
    let (txn, untaken) = (etcd_client::Txn::new().and_then(put()), etcd_client::Txn::new().or_else(put()));
    let mut session = zookeeper::session(cluster.zookeeper(member)).await.unwrap();
    let create = Request::Create(Create::new(format!("{key}2"), Some(value.to_owned().into()), Mode::Persistent));
    let failures = [
        etcd.put(key.clone(), value, None).await.err().map(|error| error.to_string()),
        etcd.txn(txn).await.err().map(|error| error.to_string()),
        etcd.txn(untaken).await.err().map(|error| error.to_string()),
        session.call(&create).await.unwrap().result.err().map(|code| format!("{code:?}")),
    ];
    answers.extend(failures.map(|failure| (failure.is_none(), failure.unwrap_or_default())));
    answers
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_value_that_a_schema_refuses_reaches_no_disk_and_no_output() {
    let mut cluster = Cluster::prepare(2, &["--log", "debug"]);
    for place in &mut cluster.places {
        place.open_zookeeper_port();
        place.open_consul_port();
    }
    let mut cluster = cluster.started().await;
    let schema = cluster.dir().join("schema.json");
    fs::write(&schema, r#"{"properties": {"password": {"x-sealed": true}, "password2": {"x-sealed": true}}}"#).unwrap();
    ok(&cluster, &format!("rule set /c --schema {}", schema.display()));
    let mut answers = String::new();
    for member in 0..2 {
        for (name, value) in [(format!("plain{member}"), CONTROL), ("password".to_owned(), SECRET)] {
            for (way, (is_done, text)) in write_in_each_way(&cluster, member, &name, value).await.iter().enumerate() {
                assert_eq!(*is_done, value == CONTROL, "way {way} to {name}: {text}");
                answers += text;
            }
        }
    }
    let shown = ok(&cluster, "rule show /c");
    assert!(shown.contains("/c/password"), "the refusals are counted: {shown}");
    assert_only_control("the answers", answers + &shown);
    cluster.assert_same_digests().await;
    for member in 0..2 {
        cluster.kill(member);
        let log = content(&cluster.dir().join(format!("n{}.log", member + 1)));
        assert_only_control("the data and the log", [content(&cluster.places[member].data), log].concat());
    }
}

/// The transactions of locks and jobs have puts in branches that do not run.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_schema_that_refuses_each_plain_value_stops_no_lock_and_no_job() {
    let cluster = Cluster::start(1).await;
    let file = cluster.dir().join("schema.json");
    for (path, other_keys) in [("/closed", "false"), ("/sealed", r#"{"x-sealed": true}"#)] {
        fs::write(&file, format!(r#"{{"additionalProperties": {other_keys}}}"#)).unwrap();
        ok(&cluster, &format!("rule set {path} --schema {}", file.display()));
        assert_eq!(said(&cluster, &format!("put {path}/key value")).0, 11);
        for verb in ["lock {}/lock", "elect {}/leader me", "once {}/job --per 1h"] {
            ok(&cluster, &format!("{} -- true", verb.replace("{}", path)));
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_dry_run_of_an_import_stores_no_value() {
    let (source, mut cluster) = (Cluster::start(1).await, Cluster::start(1).await);
    ok(&source, &format!("put /password {SECRET}"));
    let (export, schema) = (source.dir().join("c.json"), source.dir().join("schema.json"));
    fs::write(&export, json!([{"key": "password", "flags": 0, "value": BASE64.encode(SECRET)}]).to_string()).unwrap();
    fs::write(&schema, r#"{"properties": {"password": {"pattern": "^Z"}}}"#).unwrap();
    ok(&cluster, &format!("rule set /checked --schema {}", schema.display()));
    ok(&cluster, &format!("put /control {CONTROL}"));
    for to in ["/plain", "/checked"] {
        ok(&cluster, &format!("import etcd --from {} --to {to} --dry-run", source.places[0].client));
        ok(&cluster, &format!("import consul --file {} --to {to} --dry-run", export.display()));
    }
    cluster.kill(0);
    assert_only_control("the data", content(&cluster.places[0].data));
}

/// Answers each request with an error that has the secret. Returns its address, and tells of a request with `awaited`.
async fn failing_service(awaited: &str) -> (String, Arc<Notify>) {
    let awaited = awaited.to_owned();
    let (listener, asked) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), Arc::new(Notify::new()));
    let found = (listener.local_addr().unwrap().to_string(), Arc::clone(&asked));
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut request = [0; 1_024];
            if stream.read(&mut request).await.is_ok_and(|length| contains(&request[..length], &awaited)) {
                asked.notify_one();
            }
            let answer = format!("HTTP/1.1 500 {SECRET}\r\ncontent-length: {}\r\n\r\n{SECRET}", SECRET.len());
            drop(stream.write_all(answer.as_bytes()).await);
        }
    });
    found
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_lists_of_a_service_have_neither_the_query_of_a_check_nor_its_answer() {
    let mut cluster = Cluster::prepare(1, &["--check-networks", "127.0.0.1/32"]);
    cluster.places[0].open_consul_port();
    cluster.places[0].open_eureka_port();
    let (cluster, (address, asked)) = (cluster.started().await, failing_service(SECRET).await);
    let check =
        json!({"HTTP": format!("http://{address}/{CONTROL}?token={SECRET}"), "Interval": "1s", "Name": CONTROL});
    let service = json!({"Name": "web", "Address": "127.0.0.1", "Port": 80, "Check": check});
    let consul = Web::new(cluster.consul(0));
    assert_eq!(consul.text("PUT /v1/agent/service/register", service.to_string()).await.0, 200);
    timeout(PATIENCE, asked.notified()).await.expect("a probe with the query");
    let listed = until("the result of the check", || async {
        Some(consul.text("GET /v1/health/service/web", "").await.1).filter(|text| text.contains("HTTP 500")).ok_or(())
    });
    assert_only_control("Consul's API", listed.await);
    assert_only_control(
        "the native API",
        Web::new(&cluster.places[0].client).text("GET /v1/services/web?worst=CRITICAL", "").await.1,
    );
    assert_only_control("Eureka's API", Web::new(cluster.eureka(0)).text("GET /eureka/apps/WEB", "").await.1);
    assert_only_control("the key", ok(&cluster, "get /services/web/ --prefix"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reader_cannot_send_the_query_of_a_check_to_its_own_server() {
    let cluster = Cluster::start_with(1, &["--check-networks", "127.0.0.1/32"]).await;
    let ((address, asked), (other, _)) = (failing_service(SECRET).await, failing_service(SECRET).await);
    let register = format!(
        "service register web a --address a --port 1 --permanent --check-interval 1s --check http://{address}/?{SECRET}"
    );
    ok(&cluster, &register);
    timeout(PATIENCE, asked.notified()).await.expect("a probe with the query");
    let stored = || ok(&cluster, "get /services/web/a");
    let query = || serde_json::from_str::<serde_json::Value>(&stored()).unwrap()["checks"][0]["encrypted_query"].take();
    let first = query();
    ok(&cluster, &register);
    assert!(first.is_string() && query() == first);

    cluster
        .client()
        .await
        .put("/services/copy/a", stored().replace(&address, &other).replace("critical", "passing"))
        .await
        .unwrap();
    until("the refusal of the copy", || async {
        let listed = ok(&cluster, "get /services/copy/a");
        if listed.contains("encrypted for another URL") { Ok(()) } else { Err(listed) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_team_does_not_learn_the_metadata_of_a_host_by_registering_there() {
    let cluster = Cluster::start_with_consul(1, &[]).await;
    let [team, monitor] =
        [("team", "read-write /services/web/"), ("monitor", "read /services/")].map(|(role, grant)| {
            ok(&cluster, &format!("role add {role}"));
            ok(&cluster, &format!("role grant {role} {grant}"));
            run(&cluster, &["token", "create", "--role", role]).1.trim().to_owned()
        });
    let root = secure(&cluster);
    let consul = |token: &str| Web::new(cluster.consul(0)).with_header("x-consul-token", token);
    let host = |rack: &str| json!({"Node": "db1", "Address": "10.0.0.1", "NodeMeta": {"key": SECRET, "rack": rack}, "TaggedAddresses": {"wan": CONTROL}});
    consul(&root).ok("PUT /v1/catalog/register", host("1").to_string()).await;

    let at_host = consul(&team).with_header("quorate-host", "db1");
    let service = json!({"Name": "web", "ID": "a", "Port": 80}).to_string();
    assert_eq!(at_host.text("PUT /v1/agent/service/register", service).await.0, 200);
    let entry =
        json!({"Node": "db1", "SkipNodeUpdate": true, "Address": "10.0.0.1", "Service": {"Service": "web", "ID": "b"}});
    at_host.ok("PUT /v1/catalog/register", entry.to_string()).await;
    ok(
        &cluster,
        &format!(r#"--token {team} put /services/web/c {{"address":"a","port":1,"on_host":{{"name":"db1"}}}}"#),
    );
    // This waits until each instance has a new copy of the record.
    consul(&root).ok("PUT /v1/catalog/register", host("2").to_string()).await;

    let own = at_host.text("GET /v1/agent/self", "").await.1;
    for path in ["health/service/web", "catalog/service/web", "catalog/nodes", "catalog/node/db1"] {
        let line = format!("GET /v1/{path}");
        assert_only_control(path, at_host.text(&line, "").await.1 + &own);
        assert!(contains(consul(&monitor).text(&line, "").await.1.as_bytes(), SECRET), "{path}");
    }
    let filtered = "GET /v1/health/service/web?node-meta=rack:2";
    assert_eq!(at_host.ok(filtered, "").await, json!([]));
    assert_eq!(consul(&monitor).ok(filtered, "").await.as_array().unwrap().len(), 3);
    let shown = ok(&cluster, &format!("--token {team} host show db1 --output json"));
    for typed in ["get /services/web/ --prefix", "log /services/web --diff"] {
        assert_only_control(typed, ok(&cluster, &format!("--token {team} {typed}")) + &shown);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_ends_with_the_key_that_has_signed_its_token_but_not_with_a_rotation() {
    const ISSUER: &str = "https://login.invalid";
    let cluster = Cluster::start(1).await;
    for typed in ["role add app", "role grant app read-write /c/", "user add app --no-password", "user grant app app"] {
        ok(&cluster, typed);
    }
    let token = secure(&cluster);
    let root = Client::builder().endpoints(cluster.endpoints()).token(token).connect().await.unwrap();
    // An attacker chooses the id of a key, and an operator may keep it.
    let [old, new] = [(); 2].map(|()| Signer::new(Algorithm::Es256, "key"));
    let other = Signer::new(Algorithm::Es256, "other");
    let trust = async |signers: &[&Signer]| {
        let issuer = NewIssuer::with_keys("login", ISSUER, AUDIENCE, jwks(signers));
        root.auth().issuer_add(issuer.replace()).await.unwrap();
    };
    trust(&[&old]).await;
    root.auth().issuer_bind("login", [("sub", "job")], "app").await.unwrap();
    let watch = async |signer: &Signer| {
        let bearer = format!("Bearer {}", signer.sign(&claims(ISSUER, "job", 3_600)));
        let web = Web::new(&cluster.places[0].client).with_header("authorization", &bearer);
        let mut reply = web.send("GET /v1/keys/c/password?watch&snapshot", "").await.unwrap();
        assert!(reply.line().await.is_some() && reply.status == 200);
        reply
    };
    let (mut leaked, file) = (watch(&old).await, cluster.dir().join("token"));
    let renew = |signer: &Signer| fs::write(&file, signer.sign(&claims(ISSUER, "job", 3_600))).unwrap();
    renew(&old);
    let writer = Client::builder().endpoints(cluster.endpoints()).token_file(&file).connect().await.unwrap();
    trust(&[&old, &other]).await;
    let mut rotated = watch(&other).await;
    writer.put("/c/password", CONTROL).await.unwrap();
    let mut seen = String::new();
    while !contains(seen.as_bytes(), CONTROL) {
        seen += &leaked.line().await.expect("the watch outlasts a new key").to_string();
    }
    trust(&[&new, &other]).await;
    // The first attempt of this write still has the old token.
    renew(&other);
    writer.put("/c/password", SECRET).await.unwrap();
    assert_only_control("the watch of the old key", seen + &leaked.rest().await.unwrap_or_default());
    while !contains(rotated.line().await.expect("the watch outlasts another key").to_string().as_bytes(), SECRET) {}
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_page_whose_name_points_at_loopback_reads_nothing() {
    let mut cluster = Cluster::prepare(1, &[]);
    cluster.places[0].open_consul_port();
    cluster.places[0].open_eureka_port();
    let cluster = cluster.started().await;
    ok(&cluster, &format!("put /a {CONTROL}"));
    ok(&cluster, &format!(r#"put /services/web/a {{"address":"{CONTROL}","port":1}}"#));
    let client = cluster.places[0].client.as_str();
    for (address, line, body) in [
        (client, "GET /v1/keys/a", ""),
        (client, "POST /v1/kv/get", r#"{"key": "/a"}"#),
        (client, "POST /v3/kv/range", r#"{"key": "L2E="}"#),
        (cluster.consul(0), "GET /v1/kv/a", ""),
        (cluster.consul(0), "GET /v1/catalog/service/web", ""),
        (cluster.eureka(0), "GET /eureka/apps", ""),
    ] {
        for (host, is_served) in [
            ("localhost:7", true),
            ("LOCALHOST.", true),
            ("[::1]:7", true),
            ("192.0.2.1", true),
            ("n1:7", true),
            ("page.example:7", false),
            ("localhost.page.example", false),
            ("127.0.0.1.page.example", false),
        ] {
            // A page can send any credentials, and an open cluster ignores them.
            let web = Web::new(address).with_header("host", host).with_header("authorization", "Bearer any");
            let (status, text) = web.text(line, body).await;
            assert_eq!(
                (status != 421, contains(text.as_bytes(), CONTROL)),
                (is_served, is_served),
                "{host} {line}: {text}"
            );
        }
    }
    let web = Web::new(client).with_header("host", "proxy.example");
    assert_eq!([web.text("GET /metrics", "").await.0, web.text("GET /readyz", "").await.0], [421, 200]);
    let bearer = format!("Bearer {}", secure(&cluster));
    assert_eq!(web.text("GET /v1/keys/a", "").await.0, 401);
    assert_eq!(web.with_header("authorization", &bearer).text("GET /v1/keys/a", "").await.0, 200);
}

#[test]
fn no_output_has_the_password_of_a_url() {
    for url in [
        format!("http://user:{SECRET}@{CONTROL}:1/v1/traces"),
        format!("http://{CONTROL}/v1/traces?key={SECRET}"),
        format!("ftp://user:a@{SECRET}/?@{CONTROL}"),
    ] {
        for format in ["table", "json"] {
            let output =
                command().args(["serve", "--check", "--output", format, "--trace-url", &url]).output().unwrap();
            assert_only_control(&url, [output.stdout, output.stderr].concat());
        }
    }
}

#[test]
fn no_refusal_of_settings_quotes_a_password() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join(CONTROL).join("quorate/config.toml");
    fs::create_dir_all(file.parent().unwrap()).unwrap();
    fs::write(&file, format!("# a token without quotes\ntoken = {SECRET}\n")).unwrap();
    for typed in [
        "--at prod get /a".to_owned(),
        format!("serve --check --config {}", file.display()),
        format!("--endpoints http://root:{SECRET}@{CONTROL}:1 get /a"),
    ] {
        let output =
            command().args(typed.split(' ')).env("XDG_CONFIG_HOME", dir.path().join(CONTROL)).output().unwrap();
        assert_only_control(&typed, output.stderr);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_that_must_use_tls_sends_nothing_in_clear() {
    let cluster = Cluster::start(1).await;
    for mode in ["required", " On ", "true", "1", "maybe", "off", "optional"] {
        let is_plain = matches!(mode, "off" | "optional");
        let (value, patience) = if is_plain { (CONTROL, "1m") } else { (SECRET, "1s") };
        let arguments = ["put", "/k", value, "--timeout", patience];
        let output = crate::support::quorate(&cluster, &arguments).env("QUORATE_TLS", mode).output().unwrap();
        assert_eq!(output.status.success(), is_plain, "{mode}: {output:?}");
        assert_eq!(output.status.code() == Some(2), mode == "maybe", "{mode}: {output:?}");
    }
    fs::create_dir(cluster.dir().join("quorate")).unwrap();
    let entry = format!("[clusters.a]\nendpoints = \"{}\"", cluster.places[0].client);
    fs::write(cluster.dir().join("quorate/config.toml"), entry).unwrap();
    for (mode, value, patience) in [("required", SECRET, "1s"), ("off", CONTROL, "1m")] {
        let mut named = command();
        named.args(["--at", "a", "--timeout", patience, "put", "/k", value]).env("XDG_CONFIG_HOME", cluster.dir());
        assert_eq!(named.env("QUORATE_TLS", mode).output().unwrap().status.success(), value == CONTROL);
    }
    assert_only_control("the history", ok(&cluster, "history /k"));
}
