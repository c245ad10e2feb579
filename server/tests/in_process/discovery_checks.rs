//! Health checks that the members run, against listeners of the tests.
//!
//! Invariants:
//! - The test sets the answers of each listener. The listener counts all connections.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, AtomicUsize, Ordering};
use std::time::Duration;

use quorate_proto::v1;
use quorate_proto::v1::Health;
use quorate_proto::v1::health_check::Kind;
use quorate_server::config::Config;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use crate::discovery_support::{client, health, instance, register_permanently, resolve, watch_all};
use crate::harness::{TestCluster, TestServer, soon, test_config};

/// In place of a status: the endpoint never answers.
pub const SILENT: u16 = 0;

/// An HTTP server with a status that the test sets.
pub struct HealthEndpoint {
    pub address: SocketAddr,
    status: Arc<AtomicU16>,
    pub connections: Arc<AtomicUsize>,
}

impl HealthEndpoint {
    pub async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (status, connections) = (Arc::new(AtomicU16::new(200)), Arc::new(AtomicUsize::new(0)));
        let (answered, counted) = (Arc::clone(&status), Arc::clone(&connections));
        tokio::spawn(async move {
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                counted.fetch_add(1, Ordering::SeqCst);
                let status = answered.load(Ordering::SeqCst);
                tokio::spawn(async move {
                    let mut request = [0; 4096];
                    let _ = stream.read(&mut request).await;
                    if status == SILENT {
                        return drop(stream.read_to_end(&mut Vec::new()).await);
                    }
                    let head = format!("HTTP/1.1 {status} X\r\nContent-Length: 0\r\n\r\n");
                    let _ = stream.write_all(head.as_bytes()).await;
                });
            }
        });
        Self { address, status, connections }
    }

    pub fn respond_with(&self, status: u16) {
        self.status.store(status, Ordering::SeqCst);
    }

    pub fn http(&self) -> Kind {
        Kind::Http(format!("http://{}/health", self.address))
    }
}

/// A check that runs every second. One failure makes the instance critical.
pub fn check(kind: Kind) -> v1::HealthCheck {
    v1::HealthCheck { kind: Some(kind), interval_ms: 1_000, timeout_ms: 900, failures: 1, ..Default::default() }
}

/// Registers a permanent instance with these checks.
pub async fn register(server: &TestServer, id: &str, checks: Vec<v1::HealthCheck>) {
    register_permanently(server, v1::Instance { checks, ..instance("web", id) }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn health_checks_decide_the_health_of_an_instance() {
    let server = TestServer::single().await;
    let endpoint = HealthEndpoint::start().await;
    register(&server, "a", vec![check(endpoint.http()), check(Kind::Tcp(endpoint.address.to_string()))]).await;
    let mut watch = watch_all(&server, 0).await;
    let first = &watch.next().await.changed[0];
    assert_eq!((first.health(), first.health_note.as_str()), (Health::Critical, "not checked yet"));
    for (status, expected) in
        [(200, Health::Passing), (429, Health::Warning), (503, Health::Critical), (204, Health::Passing)]
    {
        endpoint.respond_with(status);
        watch.until(|known, _| known["a"].health() == expected).await;
    }
    // Checks with an unchanged result write nothing.
    let (version, made) = (server.version_of("/services/web/a"), endpoint.connections.load(Ordering::SeqCst));
    while endpoint.connections.load(Ordering::SeqCst) < made + 4 {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert_eq!(server.version_of("/services/web/a"), version);
    endpoint.respond_with(302);
    let known = watch.until(|known, _| known["a"].health() == Health::Critical).await;
    assert!(known["a"].health_note.contains("redirects"), "{known:?}");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_grpc_check_asks_for_the_named_service() {
    let server = TestServer::single().await;
    let (reporter, service) = tonic_health::server::health_reporter();
    reporter.set_service_status("shop.Cart", tonic_health::ServingStatus::NotServing).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let incoming = tokio_stream::wrappers::TcpListenerStream::new(listener);
    tokio::spawn(tonic::transport::Server::builder().add_service(service).serve_with_incoming(incoming));
    register(&server, "all", vec![check(Kind::Grpc(address.to_string()))]).await;
    register(&server, "cart", vec![check(Kind::Grpc(format!("{address}/shop.Cart")))]).await;
    register(&server, "none", vec![check(Kind::Grpc(format!("{address}/shop.None")))]).await;
    let mut watch = watch_all(&server, 0).await;
    let checked = |instance: &v1::Instance| instance.health_note != "not checked yet";
    let known = watch.until(|known, _| known.len() == 3 && known.values().all(checked)).await;
    assert_eq!(known["all"].health(), Health::Passing);
    assert!(known["cart"].health_note.contains("NOT_SERVING"), "{known:?}");
    assert_eq!(known["none"].health(), Health::Critical);
    reporter.set_service_status("shop.Cart", tonic_health::ServingStatus::Serving).await;
    watch.until(|known, _| known["cart"].health() == Health::Passing).await;
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn health_checks_never_connect_outside_the_allowed_networks() {
    let server =
        TestServer::single_with(Config { check_networks: Config::default().check_networks, ..test_config() }).await;
    let endpoint = HealthEndpoint::start().await;
    let named = format!("http://localhost:{}/", endpoint.address.port());
    register(&server, "a", vec![check(endpoint.http())]).await;
    register(&server, "b", vec![check(Kind::Http(named))]).await;
    register(&server, "c", vec![check(Kind::Tcp(endpoint.address.to_string()))]).await;
    register(&server, "d", vec![check(Kind::Grpc(endpoint.address.to_string()))]).await;
    let mapped = format!("[::ffff:127.0.0.1]:{}", endpoint.address.port());
    register(&server, "e", vec![check(Kind::Tcp(mapped))]).await;
    let mut watch = watch_all(&server, 0).await;
    let refused = |instance: &v1::Instance| instance.health_note.contains("check-networks");
    let known = watch.until(|known, _| known.len() == 5 && known.values().all(refused)).await;
    assert!(known.values().all(|instance| instance.health() == Health::Critical));
    assert_eq!(endpoint.connections.load(Ordering::SeqCst), 0, "no check has connected");
    // Cloud providers serve credentials at this address. The test only compares it and starts no check of it.
    let metadata: IpAddr = "169.254.169.254".parse().unwrap();
    assert!(!Config::default().check_networks.0.iter().any(|network| network.contains(&metadata)));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_instance_that_misses_its_health_reports_becomes_critical() {
    let server = TestServer::single().await;
    register(&server, "a", vec![check(Kind::TtlMs(1_500))]).await;
    assert_eq!(health(&server, "web", "a").await.0, Health::Critical);
    let report = async |health: Health| {
        let note = "mine".to_owned();
        let request = v1::ReportHealthRequest {
            service: "web".into(),
            id: "a".into(),
            health: health.into(),
            note,
            check: String::new(),
        };
        client(&server).report_health(request).await.unwrap().into_inner().health()
    };
    assert_eq!(report(Health::Passing).await, Health::Passing);
    let version = server.version_of("/services/web/a");
    // Reports in time keep the instance passing, without a write.
    for _ in 0..4 {
        tokio::time::sleep(Duration::from_millis(500)).await;
        assert_eq!(report(Health::Passing).await, Health::Passing);
    }
    assert_eq!(server.version_of("/services/web/a"), version);
    let mut watch = watch_all(&server, 0).await;
    let known = watch.until(|known, _| known["a"].health() == Health::Critical).await;
    assert!(known["a"].health_note.contains("no report"), "{known:?}");
    assert_eq!(report(Health::Warning).await, Health::Warning);
    assert_eq!(health(&server, "web", "a").await, (Health::Warning, "mine".to_owned()));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_instance_that_is_critical_for_too_long_is_removed() {
    let server = TestServer::single().await;
    let endpoint = HealthEndpoint::start().await;
    endpoint.respond_with(500);
    let dying = v1::HealthCheck { remove_after_ms: 10_000, ..check(endpoint.http()) };
    let began = tokio::time::Instant::now();
    register(&server, "a", vec![dying]).await;
    register(&server, "b", vec![check(endpoint.http())]).await;
    let mut watch = watch_all(&server, 0).await;
    let known = watch.until(|known, _| !known.contains_key("a") && !known.is_empty()).await;
    assert!(began.elapsed() >= Duration::from_secs(9), "the instance was removed too early: {:?}", began.elapsed());
    assert_eq!(known.keys().collect::<Vec<_>>(), ["b"]);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_health_checks_of_a_stopped_member_move_to_other_members() {
    let mut cluster = TestCluster::start().await;
    let endpoint = HealthEndpoint::start().await;
    let first = cluster.leader().await;
    let ids: Vec<String> = (0..12).map(|id| format!("i{id}")).collect();
    for id in &ids {
        register(&cluster[first], id, vec![check(endpoint.http())]).await;
    }
    let mut watch = watch_all(&cluster[first], 0).await;
    let all = |health: Health| {
        move |known: &std::collections::BTreeMap<String, v1::Instance>, _: bool| {
            known.len() == 12 && known.values().all(|instance| instance.health() == health)
        }
    };
    watch.until(all(Health::Passing)).await;
    // All three members run checks.
    let deadline = soon();
    while cluster.members.keys().any(|id| cluster[first].version_of(&format!("quorate.checkers/{id:016x}")) == 0) {
        assert!(tokio::time::Instant::now() < deadline, "a member does not announce that it runs checks");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let victim = *cluster.members.keys().find(|id| **id != first).unwrap();
    cluster.kill(victim).await;
    endpoint.respond_with(500);
    watch.until(all(Health::Critical)).await;
    let found = resolve(&cluster[first], v1::ResolveRequest { service: "web".into(), ..Default::default() }).await;
    assert!(found.instances.is_empty());
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_instance_key_too_long_for_its_report_key_stops_no_member() {
    let server = TestServer::single().await;
    let endpoint = HealthEndpoint::start().await;
    let document =
        r#"{"address":"10.0.0.9","port":1,"checks":[{"ttl_ms":1000,"interval_ms":1000,"status":"passing"}]}"#;
    // The key has the maximum length. The key for its health reports would be longer.
    let key = format!("/services/web/{}", "x".repeat(4_096 - "/services/web/".len()));
    let put = v1::PutRequest { key: key.into(), value: document.into(), ..Default::default() };
    server.kv().put(put).await.unwrap();
    register(&server, "a", vec![check(endpoint.http())]).await;
    let made = endpoint.connections.load(Ordering::SeqCst);
    while endpoint.connections.load(Ordering::SeqCst) < made + 4 {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let known = watch_all(&server, 0).await.next().await.changed;
    assert!(known.iter().any(|instance| !instance.malformed.is_empty()), "{known:?}");
    server.stop().await;
}
