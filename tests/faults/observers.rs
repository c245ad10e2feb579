//! Observers under faults, the loss of a region, and the watchers that observers take from the voters. `make trial NAME=watchers`
//! measures the last with 100 000.

mod region;

use std::time::{Duration, Instant};

use futures::future::join_all;
use quorate_tests::cluster::{Cluster, DEFAULT_ELECTIONS};
use quorate_tests::load::{Load, progress};
use quorate_tests::turn;

use crate::histories::{pass, start};

/// The watchers share these connections.
const CONNECTIONS: usize = 120;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: keeps a core busy"]
async fn an_observer_breaks_no_guarantee() {
    turn::half();
    let mut cluster = Cluster::start_with(3, &DEFAULT_ELECTIONS).await;
    let observer = cluster.observe(0).await;
    let run = start(&cluster, Duration::from_secs(3)).await;
    for kind in run.rng.shuffled(vec![0, 1, 2, 3]) {
        let leader = cluster.wait_for_leader().await;
        let (victim, is_killed) = (if kind < 2 { observer } else { leader }, kind % 2 == 0);
        let fault = run.load.recorder().fault(format!("member {victim}, killed: {is_killed}; leader {leader}"));
        if is_killed {
            cluster.kill(victim);
        } else {
            cluster.process(victim).pause();
        }
        pass(run.rng.between_ms(1_500, 2_500)).await;
        if is_killed {
            cluster.run(victim);
        } else {
            cluster.process(victim).resume();
        }
        run.healed(fault, &cluster).await;
    }
    cluster.wait_for_observer(observer).await;
    run.end(&cluster).await;
}

/// With one voter down, a quorum that counted the two observers would be lost. The simulation has the exact times.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: keeps a core busy"]
async fn writes_go_on_while_the_observers_are_paused() {
    turn::half();
    let mut cluster = Cluster::start(3).await;
    let observers = [cluster.observe(0).await, cluster.observe(0).await];
    let leader = cluster.wait_for_leader().await;
    cluster.kill((leader + 1) % 3);
    let client = quorate::Client::connect([&cluster.places[leader].client]).await.unwrap();
    let load = Load::start(&client, 8);
    for are_paused in [false, true] {
        observers.iter().filter(|_| are_paused).for_each(|observer| cluster.process(*observer).pause());
        let began = Instant::now();
        progress(&client, 3_000).await;
        println!("3 000 writes in {:.2?}; the observers are paused: {are_paused}", began.elapsed());
    }
    for observer in observers {
        cluster.process(observer).resume();
    }
    let report = load.verify(&cluster, &client).await;
    assert_eq!((report.unknown, report.refused), (0, Vec::new()));
}

/// `QUORATE_WATCHERS` names the number of watchers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: keeps a core busy"]
async fn each_watcher_gets_each_change_at_the_voters_and_at_the_observers() {
    turn::half();
    let watchers = std::env::var("QUORATE_WATCHERS").map_or(600, |count| count.parse().unwrap());
    let mut cluster = Cluster::start(3).await;
    let observers = [cluster.observe(0).await, cluster.observe(0).await];
    let leader = cluster.wait_for_leader().await;
    let writer = quorate::Client::connect([&cluster.places[leader].client]).await.unwrap();
    for (round, members) in
        [&[0, 1, 2][..], &observers].repeat(if watchers > 600 { 3 } else { 1 }).into_iter().enumerate()
    {
        let key = format!("/watched/{round}");
        let open = async |connection: usize| {
            let endpoint = &cluster.places[members[connection % members.len()]].client;
            let mut client = etcd_client::Client::connect([endpoint], None).await.unwrap();
            let (mut stream, count) =
                (client.watch(&*key, None).await.unwrap(), (connection..watchers).step_by(CONNECTIONS).len());
            for created in 1..=count {
                assert!(stream.message().await.unwrap().unwrap().created());
                if created < count {
                    stream.watch(&*key, None).await.unwrap();
                }
            }
            (stream, count)
        };
        let mut streams = join_all((0..CONNECTIONS).map(open)).await;
        let (cpu, mut delays) = (cluster.process(leader).cpu(), Vec::new());
        for change in 0..21 {
            let began = Instant::now();
            writer.put(&key, change.to_string()).await.unwrap();
            let received = streams.into_iter().map(|(mut stream, count)| {
                tokio::spawn(async move {
                    for _ in 0..count {
                        let message = stream.message().await.unwrap().unwrap();
                        assert_eq!(message.events()[0].kv().unwrap().value(), change.to_string().as_bytes());
                    }
                    (stream, count)
                })
            });
            streams = join_all(received).await.into_iter().map(Result::unwrap).collect();
            delays.push(began.elapsed());
        }
        delays.sort();
        let cpu = cluster.process(leader).cpu().saturating_sub(cpu) / 21;
        let (median, most) = (delays[10], delays[20]);
        println!(
            "{watchers} watchers at {members:?}: the last has a change after {median:.1?}, at most {most:.1?}; leader {cpu:.1?}"
        );
    }
}
