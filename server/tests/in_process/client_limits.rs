//! Limits of connections and users, through both APIs: each refusal is `RESOURCE_EXHAUSTED`, names the limit and its
//! setting, says when to try again, and is in the audit log.

use futures::StreamExt as _;
use quorate_proto::etcd::etcdserverpb as pb;
use quorate_proto::v1;
use quorate_proto::v1::batch_answer::Answer;
use quorate_proto::v1::error_detail::{Happened, Kind};
use quorate_proto::v1::watch_request::Request as Watch;
use quorate_server::config::{AuditTarget, Config, UsageLimits};
use quorate_state::accounts::ROOT;
use quorate_tests::wait::until;
use serde_json::Value;
use tonic::transport::Endpoint;
use tonic::{Code, Request, Status};

use crate::authentication::{log_in, secure};
use crate::harness::etcd::{self, EtcdWatchStream};
use crate::harness::{TestServer, WatchStream, detail, test_config};

const NONE: UsageLimits = UsageLimits { requests: None, bytes: None, watches: None, leases: None };

/// A member with these limits for each connection.
async fn limited(connection_limits: UsageLimits) -> TestServer {
    TestServer::single_with(Config { connection_limits, ..test_config() }).await
}

fn get(key: &'static str) -> v1::GetRequest {
    v1::GetRequest { key: key.into(), ..Default::default() }
}

/// Checks a refusal of the native API.
#[track_caller]
fn assert_native(status: &Status, limit: &str) {
    let detail = detail(status);
    assert_eq!((status.code(), detail.kind()), (Code::ResourceExhausted, Kind::Overloaded), "{status}");
    assert_eq!(detail.happened(), Happened::No);
    assert!((1..=1_000).contains(&detail.retry_after_ms), "{detail:?}");
    assert!(status.message().contains(&format!("(connection-limits: {limit}); try again in ")), "{status}");
}

/// Checks a refusal of etcd's API, which has no details.
#[track_caller]
fn assert_etcd(status: &Status, limit: &str) {
    assert_eq!(status.code(), Code::ResourceExhausted, "{status}");
    assert_etcd_text(status.message(), limit);
}

#[track_caller]
fn assert_etcd_text(text: &str, limit: &str) {
    let is_right = text.starts_with("etcdserver: too many requests: this connection ")
        && text.contains(&format!("(connection-limits: {limit}); try again in "));
    assert!(is_right, "{text}");
}

/// A slow machine may need several requests until one comes too early.
async fn refusal<T>(mut call: impl AsyncFnMut() -> Result<T, Status>) -> Status {
    for _ in 0..1_000 {
        if let Err(status) = call().await {
            return status;
        }
    }
    panic!("no request is refused");
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_are_refused_above_their_rate_but_keep_alives_are_not() {
    let server = limited(UsageLimits { requests: Some(3), ..NONE }).await;
    let (mut native, mut lease, mut kv) = (server.kv(), server.lease(), etcd::kv(&server));
    let granted = lease.grant(v1::GrantRequest { ttl_ms: 60_000, ..Default::default() }).await.unwrap().into_inner();
    assert_native(&refusal(async || native.get(get("/a")).await).await, "requests");
    assert_etcd(&refusal(async || kv.range(etcd::range("/a", "")).await).await, "requests");
    for _ in 0..10 {
        let renewal = v1::KeepAliveRequest { lease_id: granted.lease_id };
        let mut renewed = lease.keep_alive(futures::stream::iter([renewal])).await.unwrap().into_inner();
        assert_eq!(renewed.message().await.unwrap().unwrap().ttl_ms, 60_000);
        let renewal = pb::LeaseKeepAliveRequest { id: granted.lease_id };
        let renewed = etcd::lease(&server).lease_keep_alive(futures::stream::iter([renewal])).await;
        assert_eq!(renewed.unwrap().into_inner().message().await.unwrap().unwrap().ttl, 60);
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_items_of_a_batch_count_one_by_one() {
    const ITEMS: u64 = 1_000;
    let server = limited(UsageLimits { requests: Some(10), ..NONE }).await;
    let item =
        |tag| v1::BatchItem { tag, request: Some(v1::batch_item::Request::Get(get("/a"))), ..Default::default() };
    let batch = v1::BatchRequest { items: (0..ITEMS).map(item).collect() };
    let mut client = v1::batch_client::BatchClient::new(server.channel());
    let answers = client.execute(futures::stream::iter([batch])).await.unwrap().into_inner();
    let answers: Vec<_> = answers.map(|answers| answers.unwrap().answers).concat().await;
    assert_eq!(answers.len() as u64, ITEMS);
    let refused: Vec<_> = answers
        .iter()
        .filter_map(|answer| match answer.answer.as_ref().unwrap() {
            Answer::Error(error) => Some(error),
            _ => None,
        })
        .collect();
    assert!(!refused.is_empty() && refused.len() < answers.len(), "{} are refused", refused.len());
    for error in refused {
        assert_eq!(error.code, i32::from(Code::ResourceExhausted));
        assert!(
            error.detail.as_ref().unwrap().retry_after_ms > 0 && error.message.contains("connection-limits: requests")
        );
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_batch_is_answered_whole_before_a_later_message_is_refused() {
    const ITEMS: u64 = 10_000;
    let server = limited(NONE).await;
    let item =
        |tag| v1::BatchItem { tag, request: Some(v1::batch_item::Request::Get(get("/a"))), ..Default::default() };
    let batches = [(0..ITEMS).map(item).collect(), vec![v1::BatchItem::default(); 200_000]];
    let mut client = v1::batch_client::BatchClient::new(server.channel());
    let answers = client.execute(futures::stream::iter(batches.map(|items| v1::BatchRequest { items }))).await;
    let mut answers: Vec<_> = answers.unwrap().into_inner().collect().await;
    let refused = answers.pop().unwrap().unwrap_err();
    assert_eq!((refused.code(), detail(&refused).kind()), (Code::InvalidArgument, Kind::TooLarge), "{refused}");
    let answers = answers.into_iter().flat_map(|message| message.unwrap().answers);
    let found = answers.filter(|answer| matches!(answer.answer, Some(Answer::Get(_))));
    let mut tags: Vec<u64> = found.map(|answer| answer.tag).collect();
    tags.sort_unstable();
    assert!(tags.into_iter().eq(0..ITEMS));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_in_progress_have_a_limit_of_bytes() {
    let server = limited(UsageLimits { bytes: Some(400), ..NONE }).await;
    let mut locks = v1::lock_client::LockClient::new(server.channel());
    let acquire = |acquire_id| v1::AcquireRequest {
        name: "lock".into(),
        acquire_id,
        owner: "o".repeat(250),
        ..Default::default()
    };
    let held = locks.acquire(acquire(1)).await.unwrap().into_inner();
    // This call waits, and its bytes count until it ends.
    let mut waiting = locks.clone();
    let waiting = tokio::spawn(async move {
        loop {
            match waiting.acquire(acquire(2)).await {
                // A put below was in progress at the same moment.
                Err(status) if status.code() == Code::ResourceExhausted => {}
                done => return done.map(drop),
            }
        }
    });
    let value = "v".repeat(1_000);
    let put = || v1::PutRequest { key: "/a".into(), value: value.clone().into(), ..Default::default() };
    let refused = until("a refused put", || async {
        match server.kv().put(put()).await {
            Ok(_) => Err("the other call has not arrived"),
            Err(status) => Ok(status),
        }
    });
    let refused = refused.await;
    assert_native(&refused, "bytes");
    assert_etcd(&etcd::kv(&server).put(etcd::put("/a", &value)).await.unwrap_err(), "bytes");

    let release =
        v1::ReleaseRequest { name: "lock".into(), lease_id: held.lease_id, acquire_id: 1, ..Default::default() };
    locks.release(release).await.unwrap();
    waiting.await.unwrap().unwrap();
    server.kv().put(put()).await.unwrap();
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_buffers_that_streams_keep_have_the_limit_of_bytes_too() {
    let server = limited(UsageLimits { bytes: Some(1 << 20), ..NONE }).await;
    let large = || Watch::Create(v1::WatchCreate { watch_id: 1, key: vec![1; 600_000].into(), ..Default::default() });
    let (mut first, mut second) = (WatchStream::open(&server).await, WatchStream::open(&server).await);
    for _ in 0..2 {
        first.send(large()).await;
        assert_eq!(first.next().await.end.unwrap().reason(), v1::watch_end::Reason::Invalid);
    }
    second.send(large()).await;
    assert_native(&second.try_next().await.unwrap_err(), "bytes");
    etcd::kv(&server).put(etcd::put("/a", &"v".repeat(1_100_000))).await.unwrap();
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn open_watches_have_a_limit() {
    let server = limited(UsageLimits { watches: Some(2), ..NONE }).await;
    let create = |watch_id| v1::WatchCreate { watch_id, key: "/a".into(), ..Default::default() };
    let (mut native, mut other) = (WatchStream::open(&server).await, EtcdWatchStream::open(&server).await);
    native.create(create(1)).await;
    other.create(etcd::watch("/a", "")).await;
    native.send(Watch::Create(create(2))).await;
    let end = native.next().await.end.unwrap();
    assert_eq!(end.reason(), v1::watch_end::Reason::Unavailable);
    assert!(end.message.contains("this connection has 2 open watches"), "{}", end.message);
    assert!(end.message.contains("(connection-limits: watches); try again in "), "{}", end.message);
    let refused = other.create(etcd::watch("/a", "")).await;
    assert!(refused.canceled);
    assert_etcd_text(&refused.cancel_reason, "watches");

    native.send(Watch::Cancel(v1::WatchCancel { watch_id: 1 })).await;
    assert!(native.next().await.end.is_some());
    assert!(!other.create(etcd::watch("/a", "")).await.canceled);
    drop(other);
    // The member hears of the end of the stream a moment later.
    until("a new watch", || async {
        let mut again = WatchStream::open(&server).await;
        again.send(Watch::Create(create(1))).await;
        if again.next().await.created { Ok(()) } else { Err("refused") }
    })
    .await;
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leases_have_a_limit_whatever_grants_them() {
    let server = limited(UsageLimits { leases: Some(2), ..NONE }).await;
    let (mut native, mut other, mut kv) = (server.lease(), etcd::lease(&server), server.kv());
    let ttl = || Some(v1::put_request::Owner::TtlMs(60_000));
    let put = |key: &'static str, owner| v1::PutRequest { key: key.into(), owner, ..Default::default() };
    let grant = || v1::GrantRequest { ttl_ms: 60_000, ..Default::default() };
    let lease_id = native.grant(grant()).await.unwrap().into_inner().lease_id;
    kv.put(put("/a", ttl())).await.unwrap();

    assert_native(&native.grant(grant()).await.unwrap_err(), "leases");
    assert_native(&kv.put(put("/b", ttl())).await.unwrap_err(), "leases");
    let etcd_grant = || pb::LeaseGrantRequest { id: 0, ttl: 60 };
    assert_etcd(&other.lease_grant(etcd_grant()).await.unwrap_err(), "leases");

    native.revoke(v1::RevokeRequest { lease_id, ..Default::default() }).await.unwrap();
    other.lease_grant(etcd_grant()).await.unwrap();
    native.grant(grant()).await.unwrap_err();
    // The lease of a put ends with the next put.
    kv.put(put("/a", None)).await.unwrap();
    native.grant(grant()).await.unwrap();
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_has_one_limit_on_all_its_connections_and_refusals_are_recorded() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("audit.log");
    let user_limits = UsageLimits { requests: Some(2), ..NONE };
    let config = Config { user_limits, audit_log: AuditTarget::File(file.clone()), ..test_config() };
    let server = TestServer::single_with(config).await;
    secure(&server).await;
    let session = log_in(&server, ROOT, ROOT).await.unwrap();
    let address = format!("http://{}", server.client_port.address());
    let get_with = async |token: &str| {
        // Each request has a connection of its own.
        let channel = Endpoint::new(address.clone()).unwrap().connect().await.unwrap();
        let mut request = Request::new(get("/a"));
        request.metadata_mut().insert("token", token.parse().unwrap());
        v1::kv_client::KvClient::new(channel).get(request).await
    };
    assert_eq!(get_with("wrong").await.unwrap_err().code(), Code::Unauthenticated);
    let refused = refusal(async || get_with(&session).await).await;
    assert_eq!(refused.code(), Code::ResourceExhausted);
    assert!(
        refused.message().contains("root sends more than 2 requests a second (user-limits: requests)"),
        "{refused}"
    );

    let lines = until("two refusals in the audit log", || async {
        let mut lines: Vec<Value> =
            std::fs::read_to_string(&file).unwrap().lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        // The set-up of the accounts has no method.
        lines.retain(|line| line["call"] != "");
        if lines.len() == 2 { Ok(lines) } else { Err(lines) }
    });
    let lines = lines.await;
    let told =
        |line: &Value| ["user", "call", "result"].map(|field| line[field].as_str().unwrap_or_default().to_owned());
    assert_eq!(told(&lines[0]), ["", "/quorate.v1.Kv/Get", "refused"]);
    assert_eq!(told(&lines[1]), [ROOT, "/quorate.v1.Kv/Get", "refused"]);
    assert!(lines.iter().all(|line| line["from"].as_str().unwrap().starts_with("127.0.0.1:")), "{lines:?}");
    server.stop().await;
}
