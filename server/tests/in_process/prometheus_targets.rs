//! `/v1/prometheus/targets`: the groups and labels that Prometheus gets, the choice of instances, and rights.

use quorate_member::access::api_tokens;
use quorate_proto::{Path, v1};
use quorate_state::accounts::{Access, AccountChange, Right};
use quorate_state::command::{Command, Owner, Put, Span, Txn, TxnOp};
use quorate_tests::web::Web;
use serde_json::json;

use crate::authentication::{change, run, secure};
use crate::discovery_support::{instance, register_permanently};
use crate::harness::TestServer;

async fn ids(web: &Web, query: &str) -> Vec<String> {
    let groups = web.ok(&format!("GET /v1/prometheus/targets?{query}"), "").await;
    let id = |group: &serde_json::Value| group["labels"]["__meta_quorate_id"].as_str().unwrap().to_owned();
    groups.as_array().unwrap().iter().map(id).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn prometheus_gets_the_chosen_instances_that_it_may_read() {
    let server = TestServer::single().await;
    let web = Web::new(&server.client_port.address().to_string());
    assert!(ids(&web, "").await.is_empty());
    let metadata = [("metrics.path".into(), "/m".into()), ("metrics_path".into(), "later".into())].into();
    let (tags, zone) = (vec!["v2".into(), "blue".into()], "east".into());
    register_permanently(
        &server,
        v1::Instance { metadata, tags, zone, address: "fd00::7".into(), ..instance("web", "a") },
    )
    .await;
    register_permanently(&server, v1::Instance { health: v1::Health::Critical.into(), ..instance("web", "b") }).await;
    register_permanently(&server, instance("db", "c")).await;
    crate::zookeeper::put(&server, "/services/web/damaged", "{").await;

    let labels = json!({
        "__meta_quorate_service": "web", "__meta_quorate_id": "a", "__meta_quorate_address": "fd00::7",
        "__meta_quorate_port": "80", "__meta_quorate_zone": "east", "__meta_quorate_health": "passing",
        "__meta_quorate_tags": ",v2,blue,", "__meta_quorate_metadata_metrics_path": "/m",
    });
    assert_eq!(
        web.ok("GET /v1/prometheus/targets?tag=v2", "").await,
        json!([{"targets": ["[fd00::7]:80"], "labels": labels}])
    );
    for (query, wanted) in [
        ("", &["c", "a", "b"][..]),
        ("service=WEB&service=web&serializable", &["a", "b"]),
        ("service=db,web&healthy=true", &["c", "a"]),
        ("zone=east", &["a"]),
        ("tag=v2&tag=green", &[]),
        ("service=none", &[]),
    ] {
        assert_eq!(ids(&web, query).await, wanted, "{query}");
    }
    for (line, status) in
        [("GET ?services=web", 400), ("GET ?healthy=maybe", 400), ("GET ?service=", 400), ("PUT ", 405)]
    {
        assert_eq!(web.text(&line.replace(' ', " /v1/prometheus/targets"), "").await.0, status, "{line}");
    }

    secure(&server).await;
    let right = Right::Keys { span: Span::Subtree(Path::new("/services/db").unwrap()), access: Access::Read };
    let (id, record, token) = api_tokens::create("scraper".into(), None, String::new());
    change(&server, AccountChange::RoleAdd { name: "scraper".into() }).await;
    change(&server, AccountChange::RoleGrant { name: "scraper".into(), right }).await;
    change(&server, AccountChange::TokenAdd { id, token: record }).await;
    let scraper = web.with_header("authorization", &format!("Bearer {token}"));
    assert_eq!(ids(&scraper, "").await, ["c"]);
    assert_eq!(scraper.text("GET /v1/prometheus/targets?service=web", "").await.0, 403);
    assert_eq!(web.text("GET /v1/prometheus/targets", "").await.0, 401);
    // The name and the password are both `root`.
    assert_eq!(ids(&web.with_header("authorization", "Basic cm9vdDpyb290"), "").await.len(), 3);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_that_is_larger_than_a_page_is_listed_whole() {
    let server = TestServer::single().await;
    // Together, the documents have more bytes than one answer of the native API.
    let metadata =
        json!({"a": "x".repeat(1_000), "b": "x".repeat(1_000), "c": "x".repeat(1_000), "d": "x".repeat(500)});
    let document = json!({"address": "10.0.0.1", "port": 80, "metadata": metadata}).to_string();
    let wanted: Vec<String> = (0..1_100).map(|number| format!("{number:04}")).collect();
    for part in wanted.chunks(100) {
        let key = |id| quorate_proto::Key::new(format!("/services/web/{id}")).unwrap();
        let then = part.iter().map(|id| TxnOp::Put(Put::new(key(id), document.clone().into(), Owner::None))).collect();
        run(&server, Command::Txn(Txn { then, ..Txn::default() })).await;
    }
    assert_eq!(ids(&Web::new(&server.client_port.address().to_string()), "").await, wanted);
    server.stop().await;
}
