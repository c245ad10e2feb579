//! The memory of a member with `memory-bytes` of 128 MiB, under large lists and under watchers that do not read.
//! `make trial NAME=memory` runs the long forms with an optimised build.

use std::time::Instant;

use bytes::Bytes;
use futures::future::join_all;
use futures::stream::{self, BoxStream, StreamExt as _, TryStreamExt as _};
use prost::Message as _;
use quorate::{Client, Revision};
use quorate_proto::etcd::etcdserverpb as pb;
use quorate_proto::v1;
use quorate_tests::cluster::Cluster;
use quorate_tests::wait::PATIENCE;
use quorate_tests::web::Web;
use quorate_tests::{turn, zookeeper};
use quorate_zookeeper_wire::{Request, Response};
use tokio::time::timeout;
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

const VALUE_BYTES: usize = 1_000_000;
/// The values of the watched key. They are more than the watch window holds.
const VALUES: u8 = 24;

/// The number of watchers. A tenth as many callers list at once.
fn clients() -> u64 {
    std::env::var("QUORATE_WATCHERS").map_or(300, |count| count.parse().unwrap())
}

/// The freed pages that the allocator still holds differ from run to run. The short form also has a larger program.
fn resident_mib_max() -> u64 {
    if std::env::var("QUORATE_WATCHERS").is_ok() { 450 } else { 600 }
}

async fn start() -> Cluster {
    turn::half();
    let mut cluster = Cluster::prepare(1, &["--memory-bytes", "128MiB"]);
    cluster.places[0].open_consul_port();
    cluster.places[0].open_zookeeper_port();
    cluster.started().await
}

fn assert_small(cluster: &mut Cluster, after: &str, began: Instant) {
    let mib = cluster.process(0).resident_bytes_max() >> 20;
    println!("{after}: {:.1?}, at most {mib} MiB so far", began.elapsed());
    assert!(mib < resident_mib_max(), "{mib} MiB after {after}");
}

fn endpoint(cluster: &Cluster) -> Endpoint {
    Endpoint::from_shared(cluster.endpoints()[0].clone()).unwrap()
}

/// The wait for room counts against the deadline of a write.
fn patient<T>(message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.set_timeout(PATIENCE);
    request
}

/// Lists about 10 MB through a door, and returns the size of the answer.
async fn list(cluster: &Cluster, door: &str) -> usize {
    let range = pb::RangeRequest { key: "/big/".into(), range_end: "/big0".into(), ..Default::default() };
    let channel = endpoint(cluster).connect_lazy();
    let mut etcd = pb::kv_client::KvClient::new(channel.clone()).max_decoding_message_size(usize::MAX);
    let http = async |address, line, body| {
        let reply = Web::new(address).send(line, body).await.unwrap();
        reply.rest_bytes().await.unwrap().len()
    };
    match door {
        "Consul" => http(cluster.consul(0), "GET /v1/kv/big?recurse", "").await,
        "Consul's transactions" => {
            let ops = r#"[{"KV":{"Verb":"set","Key":"a"}},{"KV":{"Verb":"get-tree","Key":"big/"}}]"#;
            http(cluster.consul(0), "PUT /v1/txn", ops).await
        }
        "JSON" => {
            http(&cluster.places[0].client, "POST /v3/kv/range", r#"{"key":"L2JpZy8=","range_end":"L2JpZzA="}"#).await
        }
        "etcd" => etcd.range(range).await.unwrap().into_inner().kvs.iter().map(|kv| kv.value.len()).sum(),
        "etcd's transactions" => {
            let put = pb::request_op::Request::RequestPut(pb::PutRequest { key: "/a".into(), ..Default::default() });
            let ops = [put, pb::request_op::Request::RequestRange(range)];
            let success = ops.map(|op| pb::RequestOp { request: Some(op) }).into();
            etcd.txn(patient(pb::TxnRequest { success, ..Default::default() })).await.unwrap().get_ref().encoded_len()
        }
        "native transactions" => {
            let pages = (0..10).map(|n| {
                let (start, end) = (format!("/big/{n}/").into(), format!("/big/{n}0").into());
                v1::TxnOp { op: Some(v1::txn_op::Op::Range(v1::RangeRequest { start, end, ..Default::default() })) }
            });
            let mut kv = v1::kv_client::KvClient::new(channel).max_decoding_message_size(usize::MAX);
            let txn = kv.txn(patient(v1::TxnRequest { then: pages.collect(), ..Default::default() }));
            txn.await.unwrap().get_ref().encoded_len()
        }
        _ => {
            let mut session = zookeeper::session(cluster.zookeeper(0)).await.unwrap();
            let reply = session.call(&Request::GetChildren { path: "/names".into(), watch: false }).await.unwrap();
            let Ok(Response::Children(names)) = reply.result else { panic!("{:?}", reply.result.err()) };
            names.iter().map(String::len).sum()
        }
    }
}

/// A hundred transactions with such a list took 1.6 GB.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: lists gigabytes"]
async fn many_large_lists_at_each_door_need_little_memory() {
    let mut cluster = start().await;
    let client = cluster.client().await;
    let values = (0..1_000).map(|n| (format!("/big/{}/{n}", n % 10), vec![7; 10_000]));
    let names = (0..2_500).map(|n| (format!("/names/{n:04000}"), Vec::new()));
    let puts = stream::iter(values.chain(names)).map(|(key, value)| client.put(key, value).into_future());
    puts.buffer_unordered(64).try_collect::<Vec<_>>().await.unwrap();
    for door in
        ["Consul", "JSON", "etcd", "etcd's transactions", "native transactions", "ZooKeeper", "Consul's transactions"]
    {
        let began = Instant::now();
        let sizes = join_all((0..clients() / 10).map(|_| list(&cluster, door))).await;
        assert!(sizes.iter().all(|bytes| *bytes >= 10_000_000), "{door}: {sizes:?}");
        assert_small(&mut cluster, door, began);
    }
}

/// Opens one of six kinds of watches, from the revision `next` on unless it begins earlier. Returns its messages.
async fn watch(channel: Channel, number: u64, next: i64) -> BoxStream<'static, Result<(), Status>> {
    let live =
        v1::WatchCreate { watch_id: number + 1, key: "/watched".into(), start_revision: next, ..Default::default() };
    let create = match number % 6 {
        0 => v1::WatchCreate { key: format!("/own/{number}").into(), ..live },
        1 => v1::WatchCreate { previous_values: true, ..live },
        2 => v1::WatchCreate { start_revision: 1, ..live },
        3 => v1::WatchCreate { snapshot: true, start_revision: 0, ..live },
        4 => live,
        _ => {
            let create = pb::WatchCreateRequest { key: live.key, start_revision: next, ..Default::default() };
            let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
            let mut watches = pb::watch_client::WatchClient::new(channel);
            let answers = watches.watch(stream::iter([pb::WatchRequest { request_union }])).await;
            return answers.unwrap().into_inner().map_ok(drop).boxed();
        }
    };
    let request = v1::WatchRequest { request: Some(v1::watch_request::Request::Create(create)) };
    let answers = v1::watch_client::WatchClient::new(channel).watch(stream::iter([request])).await;
    answers.unwrap().into_inner().map_ok(drop).boxed()
}

fn value(number: u8) -> Bytes {
    vec![number; VALUE_BYTES].into()
}

async fn receives_all(client: &Client, from: i64) {
    let mut events = client.watch("/watched").from(Revision(from)).start().await.unwrap();
    for number in 1..=VALUES {
        let changes = timeout(4 * PATIENCE, events.next()).await.expect("a reader gets its turn").unwrap().unwrap();
        assert!(changes.events[0].kv.value == value(number), "value {number} is missing");
    }
}

/// A hundred of them took 403 MiB.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits until the member ends unread streams"]
async fn watchers_of_large_values_that_do_not_read_need_little_memory_and_stop_no_reader() {
    let mut cluster = start().await;
    let (client, began) = (cluster.client().await, Instant::now());
    let next = client.put("/watched", value(0)).await.unwrap().header.revision.get() + 1;
    // With this window, the clients take almost nothing.
    let connect = |_| endpoint(&cluster).initial_stream_window_size(16 << 10).connect_lazy();
    let (channels, mut unread): (Vec<_>, _) = ((0..10).map(connect).collect(), Vec::new());
    for (number, channel) in (0..clients()).zip(channels.iter().cycle()) {
        unread.push(watch(channel.clone(), number, next).await);
    }
    tokio::join!(receives_all(&client, next), async {
        for number in 1..=VALUES {
            client.put("/watched", value(number)).await.unwrap();
        }
        for number in (0..clients()).step_by(6) {
            client.put(format!("/own/{number}"), value(0)).await.unwrap();
        }
    });
    assert_small(&mut cluster, "a reader of new values", began);
    // It waits behind all the others.
    receives_all(&client, next).await;
    assert_small(&mut cluster, "a reader of history", began);
    let first_in_history = unread.swap_remove(2).try_collect::<Vec<_>>();
    let ended = timeout(PATIENCE, first_in_history).await.expect("the stream has ended").unwrap_err();
    assert_eq!(ended.code(), tonic::Code::Internal, "clients resume only after a few codes");
}
