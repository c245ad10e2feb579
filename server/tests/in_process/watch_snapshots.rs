//! Watches that begin with the state, watches of another cluster, and messages on idle streams.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use quorate_proto::v1;
use quorate_proto::v1::watch_create::Scope;
use quorate_proto::v1::watch_end::Reason;
use quorate_proto::v1::watch_request::Request as Ask;
use quorate_tests::web::Web;
use tokio::time::timeout_at;

use crate::harness::{TestServer, WatchStream, soon};

async fn put(server: &TestServer, key: &str, value: impl Into<Bytes>) -> i64 {
    let request = v1::PutRequest { key: key.to_owned().into(), value: value.into(), ..Default::default() };
    server.kv().put(request).await.unwrap().into_inner().header.unwrap().revision
}

async fn compact(server: &TestServer, revision: i64) {
    server.kv().compact(v1::CompactRequest { revision, id: None }).await.unwrap();
}

fn snapshot(scope: Scope, key: &'static str) -> v1::WatchCreate {
    v1::WatchCreate { watch_id: 1, scope: scope.into(), key: key.into(), snapshot: true, ..Default::default() }
}

fn keys(answer: &v1::WatchResponse) -> Vec<&str> {
    answer.events.iter().map(|event| std::str::from_utf8(&event.kv.as_ref().unwrap().key).unwrap()).collect()
}

async fn first_answer(server: &TestServer, create: v1::WatchCreate) -> (v1::WatchResponse, WatchStream) {
    let mut stream = WatchStream::open(server).await;
    stream.send(Ask::Create(create)).await;
    (stream.next().await, stream)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_state_of_each_scope_comes_first_and_changes_follow() {
    let server = TestServer::single().await;
    for key in ["/", "/c", "/c-other", "/c/a", "/c/a/deep", "plain"] {
        put(&server, key, "1").await;
    }
    let cases: [(_, &[&str]); 6] = [
        (snapshot(Scope::Key, "/c/a"), &["/c/a"]),
        (snapshot(Scope::Children, "/c"), &["/c/a"]),
        (snapshot(Scope::Subtree, "/c"), &["/c", "/c/a", "/c/a/deep"]),
        (snapshot(Scope::Subtree, "/"), &["/", "/c", "/c-other", "/c/a", "/c/a/deep"]),
        (snapshot(Scope::Range, "/c/"), &["/c/a", "/c/a/deep", "plain"]),
        (snapshot(Scope::Subtree, "/none"), &[]),
    ];
    for (create, expected) in cases {
        let revision = put(&server, "!elsewhere", "1").await;
        let (first, mut stream) = first_answer(&server, create).await;
        assert_eq!((first.created, first.snapshot, first.fragment), (true, true, false));
        assert_eq!((&keys(&first)[..], first.header.unwrap().revision), (expected, revision));
        let changed = if expected.is_empty() { "/none/a" } else { "/c/a" };
        put(&server, changed, "2").await;
        let next = stream.next().await;
        assert_eq!((next.created, next.snapshot, keys(&next)), (false, false, vec![changed]));
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_resumes_with_changes_if_it_can_and_otherwise_with_the_state() {
    let server = TestServer::single().await;
    let old = put(&server, "/c/a", "1").await;
    put(&server, "/c/b", "1").await;
    let newest = put(&server, "/c/c", "1").await;
    compact(&server, newest).await;
    let from =
        |start_revision, cluster_id| v1::WatchCreate { start_revision, cluster_id, ..snapshot(Scope::Subtree, "/c") };

    let (created, mut stream) = first_answer(&server, from(newest, 0xc1)).await;
    let next = stream.next().await;
    assert_eq!((created.created, created.snapshot, next.snapshot, keys(&next)), (true, false, false, vec!["/c/c"]));

    let (created, mut stream) = first_answer(&server, from(old, 0xc1)).await;
    let state = stream.next().await;
    assert_eq!((created.created, state.created, state.snapshot, keys(&state).len()), (true, false, true, 3));
    put(&server, "/c/a", "2").await;
    assert_eq!(keys(&stream.next().await), ["/c/a"]);
    stream.send(Ask::Cancel(v1::WatchCancel { watch_id: 1 })).await;
    assert_eq!(stream.next().await.end.unwrap().reason(), Reason::Cancelled);
    stream.create(snapshot(Scope::Key, "/c/a")).await;

    let other = v1::WatchCreate { min_revision: 1 << 50, ..from(1 << 50, 0xc2) };
    let (state, _) = first_answer(&server, other.clone()).await;
    assert_eq!((state.created, state.snapshot, keys(&state).len()), (true, true, 3));
    let (ended, _) = first_answer(&server, v1::WatchCreate { snapshot: false, ..other }).await;
    assert_eq!(ended.end.unwrap().reason(), Reason::OtherCluster);
    server.stop().await;
}

/// The state is larger than the buffers of the stream, so the member is still reading it at the compaction.
#[tokio::test(flavor = "multi_thread")]
async fn a_state_that_is_compacted_while_it_is_sent_begins_again() {
    let server = TestServer::single().await;
    for number in 0..40 {
        put(&server, &format!("/c/{number:02}"), vec![b'0'; 300 << 10]).await;
    }
    let (mut answer, mut stream) = first_answer(&server, snapshot(Scope::Subtree, "/c")).await;
    put(&server, "/c/00", "changed").await;
    let revision = put(&server, "/c/39", "changed").await;
    compact(&server, revision).await;
    let (mut state, mut begun) = (BTreeMap::new(), 0);
    loop {
        if answer.snapshot {
            state.clear();
            begun += 1;
        }
        for kv in answer.events.into_iter().filter_map(|event| event.kv) {
            assert_eq!(state.insert(kv.key, kv.value), None);
        }
        if !answer.fragment {
            break;
        }
        answer = stream.next().await;
    }
    assert_eq!((begun, state.len(), answer.header.unwrap().revision), (2, 40, revision));
    assert_eq!(state.values().filter(|value| *value == "changed").count(), 2);

    // A cancel ends a watch that is still reading, and frees its id.
    let (_, mut stream) = first_answer(&server, snapshot(Scope::Subtree, "/c")).await;
    stream.send(Ask::Cancel(v1::WatchCancel { watch_id: 1 })).await;
    while stream.next().await.end.is_none() {}
    stream.create(snapshot(Scope::Key, "/c/00")).await;
    server.stop().await;
}

/// The gateway ends its side of the stream after the request.
#[tokio::test(flavor = "multi_thread")]
async fn http_watches_begin_with_the_state_too() {
    let server = TestServer::single().await;
    put(&server, "/c/a", "1").await;
    let web = Web::new(&server.client_port.address().to_string());
    let mut lines = web.send("GET /v1/keys/c/?watch&snapshot", "").await.unwrap();
    assert_eq!(lines.line().await.unwrap()["result"]["events"][0]["kv"]["value"], "1");
    put(&server, "/c/a", "2").await;
    assert_eq!(lines.line().await.unwrap()["result"]["events"][0]["kv"]["value"], "2");
    server.stop().await;
}

fn idle<T>(request: T, ms: &str) -> tonic::Request<T> {
    let mut request = tonic::Request::new(request);
    request.metadata_mut().insert("quorate-idle-ms", ms.parse().unwrap());
    request
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_streams_get_empty_messages_on_request() {
    async fn assert_alive<T: Default + PartialEq + std::fmt::Debug>(answers: tonic::Response<tonic::Streaming<T>>) {
        let mut empty =
            answers.into_inner().map(Result::unwrap).filter(|answer| std::future::ready(*answer == T::default()));
        for _ in 0..2 {
            assert!(timeout_at(soon(), empty.next()).await.expect("a sign of life").is_some());
        }
    }
    let server = TestServer::single().await;
    let mut watch = v1::watch_client::WatchClient::new(server.channel());
    let mut discovery = v1::discovery_client::DiscoveryClient::new(server.channel());
    let mut election = v1::election_client::ElectionClient::new(server.channel());
    assert_alive(watch.watch(idle(stream::pending(), "100")).await.unwrap()).await;
    assert_alive(server.lease().keep_alive(idle(stream::pending(), "100")).await.unwrap()).await;
    assert_alive(discovery.register(idle(stream::pending(), "100")).await.unwrap()).await;
    let service = v1::WatchServiceRequest { service: "web".into(), ..Default::default() };
    assert_alive(discovery.watch(idle(service, "100")).await.unwrap()).await;
    let observe = v1::ObserveRequest { name: "e".into(), ..Default::default() };
    assert_alive(election.observe(idle(observe, "100")).await.unwrap()).await;
    for wrong in ["0", "99", "1s", ""] {
        let refused = watch.watch(idle(stream::pending(), wrong)).await.unwrap_err();
        assert!(refused.message().contains("quorate-idle-ms is a number"), "{refused}");
    }
    // A call with one answer ignores it.
    server.admin().status(idle(v1::StatusRequest {}, "100")).await.unwrap();
    server.stop().await;
}
