//! Writes with a `fence`, over gRPC and HTTP.

use quorate_proto::v1;
use quorate_proto::v1::error_detail::{Action, Happened, Kind};
use quorate_proto::v1::lock_client::LockClient;
use quorate_proto::v1::txn_op::Op;
use quorate_tests::web::Web;
use tonic::{Code, Status};

use crate::harness::{TestServer, detail};

async fn hold(server: &TestServer, acquire_id: u64) -> v1::Fence {
    let request = v1::AcquireRequest { name: "jobs:a".into(), acquire_id, ..Default::default() };
    let held = LockClient::new(server.channel()).acquire(request).await.unwrap().into_inner();
    v1::Fence { key: held.key, token: held.token }
}

async fn take_away(server: &TestServer, fence: &v1::Fence) {
    let which = Some(v1::force_release_request::Which::Token(fence.token));
    let request = v1::ForceReleaseRequest { name: "jobs:a".into(), which };
    assert!(LockClient::new(server.channel()).force_release(request).await.unwrap().into_inner().released.is_some());
}

fn put(key: &'static str, fence: Option<&v1::Fence>) -> v1::PutRequest {
    v1::PutRequest { key: key.into(), value: "1".into(), fence: fence.cloned(), ..Default::default() }
}

fn delete(key: &'static str, fence: &v1::Fence) -> v1::DeleteRequest {
    v1::DeleteRequest { key: key.into(), return_previous: true, fence: Some(fence.clone()), ..Default::default() }
}

/// Its compare does not hold, so it puts the key in `otherwise`.
fn txn(key: &'static str, fence: &v1::Fence) -> v1::TxnRequest {
    let target = Some(v1::compare::Target::Exists(true));
    v1::TxnRequest {
        compares: vec![v1::Compare { key: "/none".into(), target, ..Default::default() }],
        otherwise: vec![v1::TxnOp { op: Some(Op::Put(put(key, None))) }],
        fence: Some(fence.clone()),
        ..Default::default()
    }
}

#[track_caller]
fn assert_lost<T: std::fmt::Debug>(result: Result<T, Status>) {
    let status = result.unwrap_err();
    let detail = detail(&status);
    let seen = (status.code(), detail.kind(), detail.happened(), detail.action());
    assert_eq!(seen, (Code::Aborted, Kind::LockLost, Happened::No, Action::Reacquire), "{status}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fenced_write_takes_effect_only_during_its_hold() {
    let server = TestServer::single().await;
    let (mut kv, first) = (server.kv(), hold(&server, 1).await);
    for key in ["/a", "/b"] {
        assert_eq!(kv.put(put(key, Some(&first))).await.unwrap().into_inner().key, key);
    }
    assert_eq!(kv.delete(delete("/b", &first)).await.unwrap().into_inner().previous[0].value, "1");
    let done = kv.txn(txn("/t", &first)).await.unwrap().into_inner();
    assert_eq!((done.succeeded, done.responses.len()), (false, 1));
    let expect = Some(v1::Expect { what: Some(v1::expect::What::Absent(true)) });
    let refused = kv.put(v1::PutRequest { expect, ..put("/a", Some(&first)) }).await.unwrap_err();
    assert_eq!(detail(&refused).kind(), Kind::Precondition);

    take_away(&server, &first).await;
    let second = hold(&server, 2).await;
    for stale in [first.clone(), v1::Fence { token: first.token, ..second.clone() }] {
        assert_lost(kv.put(put("/a", Some(&stale))).await);
        assert_lost(kv.delete(delete("/a", &stale)).await);
        assert_lost(kv.txn(txn("/t", &stale)).await);
    }
    assert_eq!((server.version_of("/a"), server.version_of("/t")), (1, 1));
    kv.put(put("/a", Some(&second))).await.unwrap();
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_that_is_repeated_after_the_loss_gets_its_first_outcome() {
    let server = TestServer::single().await;
    let (mut kv, fence) = (server.kv(), hold(&server, 1).await);
    let seen_log_index = kv.put(put("/other", None)).await.unwrap().into_inner().log_index;
    let id = |sequence| Some(v1::WriteId { client_id: 7, sequence, lowest_unacknowledged: 1, seen_log_index });
    let request = |sequence| v1::PutRequest { id: id(sequence), ..put("/a", Some(&fence)) };
    let first = kv.put(request(1)).await.unwrap().into_inner();
    take_away(&server, &fence).await;
    let again = kv.put(request(1)).await.unwrap().into_inner();
    assert_eq!((again.replayed, again.header.unwrap().revision), (true, first.header.unwrap().revision));
    for _ in 0..2 {
        assert_lost(kv.put(request(2)).await);
    }
    assert_eq!(server.version_of("/a"), 1);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fence_that_would_protect_nothing_is_refused() {
    let server = TestServer::single().await;
    let (mut kv, fence) = (server.kv(), hold(&server, 1).await);
    let no_token = v1::Fence { key: "/none".into(), token: 0 };
    for wrong in [v1::Fence::default(), no_token, v1::Fence { key: "".into(), token: 3 }] {
        assert_eq!(kv.put(put("/a", Some(&wrong))).await.unwrap_err().code(), Code::InvalidArgument);
    }
    for op in [Op::Put(put("/a", Some(&fence))), Op::Delete(delete("/a", &fence)), Op::Txn(txn("/a", &fence))] {
        let request = v1::TxnRequest { then: vec![v1::TxnOp { op: Some(op) }], ..Default::default() };
        assert!(kv.txn(request).await.unwrap_err().message().contains("the whole transaction"));
    }
    assert_eq!(server.version_of("/a"), 0);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn http_takes_a_fence_in_the_query_and_refuses_with_409() {
    let server = TestServer::single().await;
    let (web, held) = (Web::new(&server.client_port.address().to_string()), hold(&server, 1).await);
    let fence = format!("{}:{}", String::from_utf8_lossy(&held.key), held.token);
    let txn = format!(r#"{{"fence": "{fence}", "then": [{{"put": {{"key": "/a"}}}}]}}"#);
    let writes = [
        (format!("DELETE /v1/keys/a?fence={fence}"), String::new()),
        (format!("PUT /v1/keys/a?fence={fence}"), "1".to_owned()),
        ("POST /v1/kv/txn".to_owned(), txn),
    ];
    for (line, body) in writes.clone() {
        web.ok(&line, body).await;
    }
    // Shell variables without a value lead to these.
    for empty in ["", ":", "a:", ":3", "null:null"] {
        assert_eq!(web.json(&format!("PUT /v1/keys/a?fence={empty}"), "1").await.0, 400, "{empty}");
    }
    take_away(&server, &held).await;
    for (line, body) in writes {
        let (status, error) = web.json(&line, body).await;
        assert_eq!(
            (status, error["kind"].as_str(), error["action"].as_str()),
            (409, Some("lock_lost"), Some("reacquire"))
        );
    }
    assert_eq!(server.version_of("/a"), 2);
    server.stop().await;
}
