//! Full load is no fault. `make busy MINUTES=10` runs this for longer, with 512 sessions and the default timeouts.

use std::time::{Duration, Instant};

use quorate_tests::cluster::{CALM_ELECTIONS, Cluster};
use quorate_tests::{turn, zookeeper};
use quorate_zookeeper_wire::{ANY_VERSION, ConnectRequest, Create, Mode, Request};
use tokio::task::JoinSet;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: keeps all cores busy"]
async fn full_load_changes_no_leader_ends_no_session_and_raises_no_alarm() {
    turn::alone();
    // The short form must outlast a stall of the machine.
    let (time, sessions, timeout_ms, flags) = match std::env::var("QUORATE_MINUTES") {
        Ok(minutes) => (Duration::from_mins(minutes.parse().unwrap()), 512, 6_000, &[][..]),
        Err(_) => (Duration::from_secs(4), 128, 30_000, &CALM_ELECTIONS[..]),
    };
    let cluster = Cluster::start_with_zookeeper(3, flags).await;
    let (term, end) = (cluster.status(0).await.unwrap().header.unwrap().raft_term, Instant::now() + time);
    let mut writers = JoinSet::new();
    for n in 0..sessions {
        writers.spawn(write(cluster.zookeeper(n % 3).to_owned(), format!("/{n}"), timeout_ms, end));
    }
    let mut looks = tokio::time::interval(Duration::from_millis(200));
    while looks.tick().await.into_std() < end {
        for i in 0..3 {
            let status = cluster.status(i).await.unwrap();
            assert_eq!((status.header.unwrap().raft_term, status.alarms), (term, Vec::new()), "member {i}");
        }
    }
    let mut calls = writers.join_all().await.concat();
    calls.sort_unstable();
    println!("{} writes in {time:?}, p99 {:?}, longest {:?}", calls.len(), calls[calls.len() * 99 / 100], calls.last());
}

/// Writes an ephemeral node again and again, without a reconnect. Returns the time of each write.
async fn write(address: String, path: String, timeout_ms: i32, end: Instant) -> Vec<Duration> {
    let mut session = zookeeper::connect(&address, &ConnectRequest::new_session(timeout_ms)).await.unwrap();
    session.call(&Request::Create(Create::new(path.clone(), None, Mode::Ephemeral))).await.unwrap().result.unwrap();
    let (set, mut calls) =
        (Request::SetData { path, data: Some(vec![7; 256].into()), version: ANY_VERSION }, Vec::new());
    while calls.is_empty() || Instant::now() < end {
        let began = Instant::now();
        session.call(&set).await.unwrap().result.unwrap();
        calls.push(began.elapsed());
    }
    calls
}
