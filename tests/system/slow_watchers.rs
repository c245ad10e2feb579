//! Watchers that do not read: their cost for the member, their effect on other clients, and the events when they read
//! again.
//!
//! Invariants:
//! - The member is a separate process, so its memory can be measured.

use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::try_join_all;
use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use quorate_proto::etcd::etcdserverpb as pb;
use quorate_proto::etcd::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::v1;
use quorate_tests::cluster::Cluster;
use quorate_tests::turn;
use tokio::time::timeout;
use tonic::Streaming;
use tonic::transport::{Channel, Endpoint};

const KEY: &str = "/watched";
const CONNECTIONS: usize = 8;
const SLOW: usize = 1_000;
/// 64 MiB in total, which is four times the watch window.
const EVENTS: usize = 1_024;
const VALUE_BYTES: usize = 64 << 10;
/// The memory limit for a watcher that does not read: the buffer of its stream, a message of 64 KiB in it and one that
/// waits, and as much again for everything else. Without a limit it would need 64 MiB.
const BYTES_OF_ONE_MAX: u64 = 320 << 10;
/// The number of watchers that read again, from both APIs and all connections. They receive 3 GiB. All thousand would
/// receive 60 GiB.
const READERS: usize = 6 * CONNECTIONS;
/// The memory limit while they catch up, whatever their number: chunks of history, the threads that read it, and the
/// store.
const BYTES_OF_CATCHING_UP_MAX: u64 = 512 << 20;
const PATIENCE: Duration = Duration::from_mins(1);

/// A watch that is alone in its stream. The client sends nothing after the request.
enum Watcher {
    Native(Streaming<v1::WatchResponse>),
    Etcd(Streaming<pb::WatchResponse>),
}

impl Watcher {
    /// Native watches have different ids, so each receives different bytes. Watches of etcd's API share theirs.
    async fn open(channel: Channel, number: usize) -> Result<Self, tonic::Status> {
        if (number / CONNECTIONS).is_multiple_of(2) {
            let watch_id = 1 + u64::try_from(number).unwrap();
            let create = v1::WatchCreate { watch_id, key: KEY.into(), ..Default::default() };
            let request = v1::WatchRequest { request: Some(v1::watch_request::Request::Create(create)) };
            let requests = stream::iter([request]);
            let mut answers = v1::watch_client::WatchClient::new(channel).watch(requests).await?.into_inner();
            assert!(answers.message().await?.expect("a response").created);
            Ok(Self::Native(answers))
        } else {
            let create = pb::WatchCreateRequest { key: KEY.into(), ..Default::default() };
            let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
            let requests = stream::iter([request]);
            let mut answers = pb::watch_client::WatchClient::new(channel).watch(requests).await?.into_inner();
            assert!(answers.message().await?.expect("a response").created);
            Ok(Self::Etcd(answers))
        }
    }

    /// The numbers of the next puts.
    async fn next(&mut self) -> Vec<u64> {
        let values: Vec<Bytes> = match self {
            Self::Native(answers) => {
                let answer = answers.message().await.unwrap().expect("the stream continues");
                answer.events.into_iter().map(|event| event.kv.unwrap().value).collect()
            }
            Self::Etcd(answers) => {
                let answer = answers.message().await.unwrap().expect("the stream continues");
                answer.events.into_iter().map(|event| event.kv.unwrap().value).collect()
            }
        };
        values.iter().map(|value| u64::from_be_bytes(*value.first_chunk().unwrap())).collect()
    }

    /// Reads until all `EVENTS` puts from `first` have arrived.
    async fn receives_all(mut self, first: u64) -> Result<(), tokio::time::error::Elapsed> {
        let mut expected = first..first + u64::try_from(EVENTS).unwrap();
        while !expected.is_empty() {
            for number in timeout(PATIENCE, self.next()).await? {
                assert_eq!(Some(number), expected.next(), "an event is missing, repeated or out of order");
            }
        }
        Ok(())
    }
}

async fn channel(cluster: &Cluster) -> Channel {
    Endpoint::from_shared(cluster.endpoints()[0].clone()).unwrap().connect().await.unwrap()
}

async fn put(channel: &Channel, number: usize) -> Result<(), tonic::Status> {
    let mut value = vec![0; VALUE_BYTES];
    value[..8].copy_from_slice(&u64::try_from(number).unwrap().to_be_bytes());
    let put = pb::PutRequest { key: KEY.into(), value: value.into(), ..Default::default() };
    pb::kv_client::KvClient::new(channel.clone()).put(put).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: keeps a core busy"]
async fn watchers_that_do_not_read_need_little_memory_and_miss_nothing() {
    turn::half();
    // The block cache is small, so that it does not hide the memory of the watches.
    let mut cluster = Cluster::start_with(1, &["--cache-bytes", "16777216"]).await;
    let writer = channel(&cluster).await;
    // These puts fill the memory of the store and the log before the measurement starts.
    let filled = stream::iter(0..EVENTS).map(|number| put(&writer, number)).buffer_unordered(16);
    filled.try_collect::<Vec<()>>().await.unwrap();
    let before = cluster.process(0).resident_bytes();

    let mut connections = Vec::new();
    for _ in 0..CONNECTIONS {
        connections.push(channel(&cluster).await);
    }
    let opened = (0..SLOW).map(|number| Watcher::open(connections[number % CONNECTIONS].clone(), number));
    let slow: Vec<Watcher> = stream::iter(opened).buffered(32).try_collect().await.unwrap();
    let prompt = [0, CONNECTIONS].map(|number| Watcher::open(writer.clone(), number));
    let mut prompt = try_join_all(prompt).await.unwrap();
    let opened = cluster.process(0).resident_bytes();

    let mut longest = Duration::ZERO;
    for number in EVENTS..2 * EVENTS {
        put(&writer, number).await.unwrap();
        let acknowledged = Instant::now();
        for watcher in &mut prompt {
            let heard = timeout(PATIENCE, watcher.next()).await.expect("others are not delayed");
            assert_eq!(heard, [u64::try_from(number).unwrap()]);
        }
        longest = longest.max(acknowledged.elapsed());
    }
    let after = cluster.process(0).resident_bytes_max();
    let mib = |bytes: u64| bytes >> 20;
    println!(
        "{} MiB resident, {} with {SLOW} watchers, {} at most while {} went by; a reader waited {longest:?} at most",
        mib(before),
        mib(opened),
        mib(after),
        mib(u64::try_from(EVENTS * VALUE_BYTES).unwrap())
    );
    let bound = u64::try_from(SLOW).unwrap() * BYTES_OF_ONE_MAX;
    assert!(after.saturating_sub(before) < bound, "{} MiB more than before", mib(after - before));

    let mut readers = Vec::new();
    for (number, watcher) in slow.into_iter().enumerate() {
        if number < READERS {
            readers.push(watcher.receives_all(u64::try_from(EVENTS).unwrap()));
        }
    }
    try_join_all(readers).await.expect("who reads again hears of everything");
    let all = cluster.process(0).resident_bytes_max();
    println!("{} MiB at most while {READERS} of them read what they had missed", mib(all));
    assert!(all.saturating_sub(before) < BYTES_OF_CATCHING_UP_MAX, "{} MiB more than before", mib(all - before));
}
