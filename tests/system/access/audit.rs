//! What the audit log and refusals say about large requests, logins, web pages and members.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate_tests::web::Web;
use serde_json::Value as Json;

use super::secured::Secured;
use super::wire::number;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_audit_log_has_each_event_in_a_short_line_without_secrets() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("audit.log");
    let mut secured = Secured::start(&["--audit-log", file.to_str().unwrap()]).await;
    let delete = format!("request_delete_range {{ key: 'z' range_end: 'z{}' }}", r"\001".repeat(900_000));
    let txn = format!("success {{ request_put {{ key: '/hidden' }} }} success {{ {delete} }}");
    secured.ask("etcdserverpb.KV/Txn", &txn).await;
    secured.ask("quorate.v1.Batch/Execute", "items { tag: 1 put { key: '/batched' } }").await;
    secured.login("root", "wrong").await.unwrap_err();
    let (web, token) = (Web::new(&secured.cluster.places[0].client), secured.api_token("root", 0).await);
    let as_name = web.with_header("authorization", &format!("Basic {}", STANDARD.encode(format!("{token}:"))));
    assert_eq!(as_name.text("GET /v1/keys/a", "").await.0, 401);
    assert_eq!(web.with_header("origin", "https://other.example").text("PUT /v1/keys/a", "").await.0, 403);
    let status = secured.ask("quorate.v1.Admin/Status", "").await;
    let member = "id: 7 name: 'n7' peer_address: '127.0.0.1:1' client_address: '127.0.0.1:2'";
    let add = format!("member {{ {member} }} state_version_max: {}", number(&status, "state_version"));
    secured.ask("quorate.v1.Cluster/MemberAdd", &add).await;
    secured.ask("quorate.v1.Cluster/MemberRemove", "id: 7").await;
    secured.cluster.stop(0);

    let log = std::fs::read_to_string(file).unwrap();
    assert!(log.len() < 10_000 && !log.contains(&token), "{log:.10000}");
    let lines: Vec<Json> = log.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert!(lines.iter().any(|line| line["keys"][0] == "/hidden" && line["result"] == "ok"), "{log}");
    assert!(lines.iter().any(|line| line["keys"][0] == "/batched" && line["call"] == "/quorate.v1.Kv/Put"), "{log}");
    for (field, text, user, result) in [
        ("detail", "log in as root", Some("root"), "ok"),
        ("detail", "log in as root", None, "refused"),
        ("detail", "log in with an unknown name", None, "refused"),
        ("detail", "remove the member n7 with the id 0000000000000007", Some("root"), "ok"),
        ("reason", "https://other.example: web pages", None, "refused"),
    ] {
        let has_text = |line: &&Json| line[field].as_str().is_some_and(|found| found.starts_with(text));
        let found = lines.iter().filter(has_text).filter(|line| line["user"].as_str() == user);
        assert_eq!(found.filter(|line| line["result"] == result).count(), 1, "{text}: {log}");
    }
}

/// Python's gRPC library accepts 8 KiB of metadata, and hides a larger refusal behind an error of its own.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refusal_quotes_only_the_ends_of_a_long_key() {
    let secured = Secured::start(&[]).await;
    let user = secured.add_user("alice", &[]).await;
    let put = format!("key: '/first/{}/last'", "é".repeat(2_040));
    let refused = secured.wire.call("quorate.v1.Kv/Put", &put, Some(&user)).await.unwrap_err();
    assert!(refused.message().starts_with("alice may not write /first/é"), "{refused}");
    assert!(refused.message().contains('…') && refused.message().len() <= 1_024, "{refused}");
}
