//! A killed leader is detected by the end of its process. A paused or cut leader is detected only by timeouts.

use std::time::{Duration, Instant};

use quorate_tests::cluster::{Cluster, DEFAULT_ELECTIONS};
use quorate_tests::load::{Load, progress};
use quorate_tests::netns::Network;
use quorate_tests::turn;
use quorate_tests::wait::until;

/// The log message of a member that has detected the end of the leader's process.
const DETECTED: &str = "the leader's process has ended";

/// The number of kills. `QUORATE_TEST_KILLS` sets it.
fn kills() -> usize {
    std::env::var("QUORATE_TEST_KILLS").map_or(5, |kills| kills.parse().expect("QUORATE_TEST_KILLS is a number"))
}

fn detections(cluster: &mut Cluster) -> Vec<usize> {
    cluster.running().into_iter().map(|i| cluster.process(i).output().matches(DETECTED).count()).collect()
}

async fn term(cluster: &Cluster, i: usize) -> u64 {
    cluster.status(i).await.unwrap().header.unwrap().raft_term
}

/// Waits until a member has another leader than `old`, and returns the term.
async fn another_leader(cluster: &Cluster, among: &[usize], old: u64) -> u64 {
    until("another leader", || async {
        let status = cluster.status(among[0]).await?;
        let term = status.header.map_or(0, |header| header.raft_term);
        if status.leader_id != 0 && status.leader_id != old { Ok(term) } else { Err(format!("{status:?}")) }
    })
    .await
}

/// Prints how long clients have to wait after a kill. Only guarantees that do not depend on the machine are asserted.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: keeps a core busy"]
async fn killed_leaders_lose_no_acknowledged_write_and_apply_none_twice() {
    turn::half();
    let mut cluster = Cluster::start_with(3, &DEFAULT_ELECTIONS).await;
    let client = cluster.client().await;
    let load = Load::start(&client, 8);
    let mut moments = Vec::new();
    for _ in 0..kills() {
        progress(&client, 50).await;
        let leader = cluster.wait_for_leader().await;
        let killed = Instant::now();
        cluster.kill(leader);
        progress(&client, 50).await;
        moments.push((killed, Instant::now()));
        cluster.run(leader);
        cluster.wait_for_leader().await;
    }
    let report = load.verify(&cluster, &client).await;
    let mut gaps: Vec<Duration> = moments.iter().map(|(from, to)| report.longest_gap_within(*from, *to)).collect();
    println!("gaps of a writer over {} kills, in order: {gaps:?}", gaps.len());
    gaps.sort();
    println!("median {:?}, worst {:?}", gaps[gaps.len() / 2], gaps[gaps.len() - 1]);
    assert!(report.refused.is_empty(), "refused in spite of a majority: {:?}", report.refused);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_end_of_a_killed_leader_is_detected() {
    let mut cluster = Cluster::start_with(3, &DEFAULT_ELECTIONS).await;
    let leader = cluster.wait_for_leader().await;
    let id = cluster.status(leader).await.unwrap().leader_id;
    let others: Vec<usize> = cluster.running().into_iter().filter(|i| *i != leader).collect();
    cluster.process(leader).pause();
    another_leader(&cluster, &others, id).await;
    cluster.process(leader).resume();
    cluster.wait_for_leader().await;
    assert_eq!(detections(&mut cluster), [0; 3], "the paused process has not ended");

    cluster.client().await.put("/a", "1").await.unwrap();
    let leader = cluster.wait_for_leader().await;
    cluster.kill(leader);
    let next = cluster.wait_for_leader().await;
    assert_ne!(next, leader);
    assert!(detections(&mut cluster).iter().any(|times| *times > 0), "the killed process has ended");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: makes network namespaces, which needs root"]
async fn a_leader_without_network_is_replaced_only_after_timeouts() {
    let network = Network::new(3);
    let mut cluster = Cluster::prepare(3, &DEFAULT_ELECTIONS);
    cluster.move_into(&network);
    cluster.run_all().await;
    let client = cluster.client().await;
    client.put("/a", "1").await.unwrap();
    for _ in 0..2 {
        let leader = cluster.wait_for_leader().await;
        let (id, before) = (cluster.status(leader).await.unwrap().leader_id, term(&cluster, leader).await);
        let others: Vec<usize> = cluster.running().into_iter().filter(|i| *i != leader).collect();
        network.cut(leader);
        let after = another_leader(&cluster, &others, id).await;
        assert!(after > before);
        client.put("/a", "2").await.unwrap();
        network.mend(leader);
        cluster.wait_for_leader().await;
    }
    assert_eq!(detections(&mut cluster), [0; 3], "the process has not ended");

    // In the same network, the members detect a real end.
    client.put("/a", "3").await.unwrap();
    let leader = cluster.wait_for_leader().await;
    cluster.kill(leader);
    cluster.wait_for_leader().await;
    assert!(detections(&mut cluster).iter().any(|times| *times > 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: makes network namespaces, which needs root"]
async fn a_follower_without_network_causes_no_election() {
    turn::alone();
    let network = Network::new(3);
    let mut cluster = Cluster::prepare(3, &DEFAULT_ELECTIONS);
    cluster.move_into(&network);
    cluster.run_all().await;
    let leader = cluster.wait_for_leader().await;
    let before = term(&cluster, leader).await;
    let follower = (leader + 1) % 3;
    let endpoint = cluster.endpoints()[leader].clone();
    let client = quorate::ClientBuilder::default().endpoints([endpoint.as_str()]).connect().await.unwrap();
    network.cut(follower);
    let load = Load::start(&client, 1);
    progress(&client, 1_000).await;
    network.mend(follower);
    cluster.wait_for_leader().await;
    progress(&client, 50).await;
    let report = load.finish().await;
    assert!(report.refused.is_empty() && report.unknown == 0, "{report:?}");
    for i in cluster.running() {
        assert_eq!(term(&cluster, i).await, before, "member {i} saw an election");
    }
    assert_eq!(detections(&mut cluster), [0; 3]);
}
