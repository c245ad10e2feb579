//! What all routes share: paths, parameters, refusals, limits of bodies, web pages and TLS.

use std::time::Duration;

use quorate_base::tls::Tls;
use quorate_base::tls::folder::PortKind;
use quorate_server::Server;
use quorate_server::config::{HttpAccess, Limits, PortTls};
use quorate_tests::certificates::Authority;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tonic::transport::Endpoint;
use tower::ServiceExt as _;

use super::*;
use crate::harness::test_config;

/// Sends the bytes of a request, and returns all bytes until the door closes the connection.
async fn exchange(agent: &TestAgent, request: &str) -> String {
    let (mut stream, mut answer) = (TcpStream::connect(agent.address()).await.unwrap(), String::new());
    stream.write_all(request.as_bytes()).await.unwrap();
    let read = tokio::time::timeout(quorate_tests::wait::PATIENCE, stream.read_to_string(&mut answer));
    read.await.unwrap().unwrap();
    answer
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_are_read_as_clients_write_them() {
    let server = TestServer::single().await;
    let agent = TestAgent::at(&server);
    assert!(agent.put("kv//a%2Fb//c+d%20%C3%A4?token=&dc=&ns=default&unknown=1", "1").await.is_true());
    assert_eq!(server.version_of("/a/b/c+d ä"), 1);
    let upgrade = "Connection: Upgrade, close\r\nUpgrade: h2c\r\nContent-Type: x/y\r\nTransfer-Encoding: chunked";
    let chunked = format!("PUT //v1/kv/k HTTP/1.1\r\nHost: [::1]\r\n{upgrade}\r\n\r\n1\r\nx\r\n2\r\nyz\r\n0\r\n\r\n");
    assert!(exchange(&agent, &chunked).await.ends_with("\r\n\r\ntrue"));
    for query in ["", "&stale=false", "&consistent", "&cached", "&dc=DC1&index=&wait=", "&index=0&wait=1h", "&token=x"]
    {
        agent.get(&format!("kv/k?raw{query}")).await.is(200, "xyz");
    }
    assert_eq!(agent.get("catalog/services?cached").await.header("x-cache"), "MISS");
    for path in ["kv/k", "kv/missing", "kv/missing?stale", "catalog/services/", "session/list"] {
        let answer = agent.get(path).await;
        assert!(answer.index() > 0 && answer.header("x-consul-knownleader") == "true", "{path}");
        answer.header("x-consul-lastcontact").parse::<u64>().unwrap();
    }
    assert_eq!(agent.get("status/leader").await.json(), "m1:2");
    assert_eq!(agent.get("status/peers").await.json(), json!(["m1:2"]));
    assert_eq!(agent.get("catalog/datacenters?dc=other").await.json(), json!(["dc1"]));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_refusal_has_its_cause_and_none_looks_empty() {
    let limits = Limits { value_bytes_max: 1 << 10, request_bytes_max: 1 << 20, ..Limits::default() };
    let server = TestServer::single_with(Config { limits, ..test_config() }).await;
    let agent = TestAgent::at(&server);
    for (verb, path, status, cause) in [
        ("GET", "kv/a?index=x", 400, "Invalid index"),
        ("GET", "kv/a?index=1&wait=5", 400, "Invalid wait time"),
        ("GET", "kv/a?stale&consistent", 400, "conflicting"),
        ("GET", "kv/%FF", 400, "UTF-8"),
        ("PUT", "kv/a?ns=team", 400, "no namespaces"),
        ("GET", "health/service/web?peer=east", 400, "peer"),
        ("PUT", "kv/a?dc=dc2", 500, "No path to datacenter"),
        ("POST", "kv/a", 405, "method POST not allowed"),
        ("GET", "agent/service/register", 405, "method GET not allowed"),
        ("GET", "agent/check/pass/a", 405, "method GET not allowed"),
        ("GET", "health/connect/web", 501, "service mesh"),
        ("GET", "config/service-defaults", 501, "config entries"),
        ("PUT", "acl/token", 501, "quorate token"),
        ("GET", "query/a/execute", 501, "prepared queries"),
        ("GET", "event/list", 501, "no events"),
        ("GET", "snapshot", 501, "quorate snapshot"),
        ("GET", "operator/raft/configuration", 501, "quorate member"),
        ("GET", "coordinate/nodes", 501, "distances"),
        ("PUT", "agent/join/a", 501, "gossip"),
        ("PUT", "catalog/register", 400, "Must provide node"),
        ("GET", "catalog/services/web", 501, "/v1/catalog/services/web is not supported"),
        ("GET", "kvs/a", 501, "not supported"),
        ("GET", "", 501, "not supported"),
    ] {
        agent.send(verb, path, "").await.is(status, cause);
    }
    assert_eq!(agent.web.text("GET /ui/", "").await.0, 501);
    assert_eq!(agent.send("POST", "kv/a", "").await.header("allow"), "GET,PUT,DELETE");
    agent.with_header("x-consul-partition", "east").get("kv/a").await.is(400, "partition");

    agent.put(&format!("kv/a?{}cas=7", "x&".repeat(512)), "1").await.is(400, "more than 512 parameters");
    agent.put("kv/a", vec![0; 1_025]).await.is(413, "value-bytes-max");
    agent.put("txn", "[".repeat(1_000)).await.is(400, "recursion limit");
    agent.put("txn", format!("[{}0]", "0,".repeat(200_000))).await.is(413, "JSON values");
    agent.put("session/create", r#"{"ttl":"soon"}"#).await.is(400, "Request decode failed: ttl: ");
    let announced =
        exchange(&agent, "PUT /v1/kv/a HTTP/1.1\r\nHost: [::1]\r\nContent-Length: 9000000000\r\n\r\n").await;
    assert!(announced.starts_with("HTTP/1.1 413") && announced.contains("body too large"), "{announced}");
    assert_eq!(server.version_of("/a"), 0);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn web_pages_need_a_listed_origin_and_host() {
    let server = TestServer::single().await;
    let http = HttpAccess {
        origins: vec!["https://ops.example".into()],
        hosts: vec!["q.example".into()],
        own_hosts: Vec::new(),
    };
    let agent = TestAgent::open(&server, ConsulSettings::default(), &Config { http, ..Config::default() });
    agent.with_header("origin", "https://other.example").put("kv/a", "1").await.is(403, "http-origins");
    agent.with_header("host", "other.example:8500").put("kv/a", "1").await.is(421, "http-hosts");
    assert_eq!(server.version_of("/a"), 0);
    let page = agent.with_header("origin", "https://ops.example").with_header("host", "Q.example:8500");
    let asked = page.send("OPTIONS", "kv/a", "").await;
    assert!(asked.status == 200 && asked.header("access-control-allow-headers").contains("x-consul-token"));
    assert!(page.put("kv/a", "<script>").await.is_true());
    let raw = page.get("kv/a?raw").await;
    assert_eq!(raw.header("access-control-allow-origin"), "https://ops.example");
    assert!(raw.header("access-control-expose-headers").contains("x-consul-index"));
    assert!(raw.header("content-type").starts_with("text/plain") && raw.header("x-content-type-options") == "nosniff");
    server.stop().await;
}

/// Go's clients choose HTTP/2 when TLS offers it.
#[tokio::test(flavor = "multi_thread")]
async fn with_tls_the_door_speaks_http2_and_a_certificate_names_the_user() {
    let (dir, authority) = (tempfile::tempdir().unwrap(), Authority::new("CA"));
    let tls = |name: &str| PortTls { dir: dir.path().join(name), optional: false, must_authenticate: true };
    authority.write_member(&tls("member").dir, &["127.0.0.1"]);
    let any = || "127.0.0.1:0".to_owned();
    let (data_dir, client_tls) = (dir.path().join("data"), Some(tls("member")));
    let config = Config { listen: any(), peer_listen: any(), consul_listen: Some(any()), ..Config::default() };
    let server = Server::start(Config { data_dir, client_tls, disk_reserve_bytes: 1 << 20, ..config }).await.unwrap();
    let address = server.consul_address().unwrap();
    let status_at = async |address: SocketAddr, mount: &str, user: &str| {
        authority
            .sign(&quorate_tests::certificates::wanted(user, &["127.0.0.1"]))
            .write(&tls(user).dir, &authority.certificate());
        let endpoint = Endpoint::new(format!("http://{address}")).unwrap();
        let client =
            Tls::open(PortKind::Clients, Some(&tls(user))).unwrap().channel(&endpoint, Duration::from_secs(20));
        let request =
            http::Request::put(format!("http://{address}{mount}/v1/kv/a")).body(tonic::body::Body::new("1".to_owned()));
        let answer = client.oneshot(request.unwrap()).await.unwrap();
        assert_eq!(answer.version(), http::Version::HTTP_2);
        assert_eq!(answer.headers().contains_key("quorate-door"), !mount.is_empty());
        answer.status()
    };
    let status = async |user: &str| status_at(address, "", user).await;
    until("the door", || async { Some(status("guest").await).filter(|status| *status == 200).ok_or(()) }).await;
    assert!(!Web::new(&address.to_string()).send("GET /v1/kv/a", "").await.is_ok_and(|plain| plain.status == 200));

    assert_eq!(status_at(server.client_address(), "/consul", "root").await, 200);
    use_access_control(&server).await;
    assert_eq!(status_at(server.client_address(), "/consul", "root").await, 403, "an agent lends no rights");
    assert_eq!([status("guest").await, status("root").await], [403, 200]);
    server.stop().await;
}

async fn use_access_control(server: &Server) {
    use quorate_state::accounts::{AccountChange, ROOT};
    use quorate_state::command::{Envelope, Principal};
    for change in [
        AccountChange::UserAdd { name: ROOT.into(), password: None },
        AccountChange::UserGrantRole { name: ROOT.into(), role: ROOT.into() },
        AccountChange::Enable,
    ] {
        let envelope = Envelope::new(None, Principal::Cluster, Command::Accounts(change));
        server.consensus().submit(envelope, crate::harness::soon()).await.unwrap().outcome.result.unwrap();
    }
}
