//! Clusters of real processes that are killed, paused and restarted under load. No acknowledged write is lost.

use std::time::{Duration, Instant};

use futures::StreamExt as _;
use quorate::{ClientBuilder, Reason};
use quorate_tests::cluster::{Cluster, DEFAULT_ELECTIONS};
use quorate_tests::load::{Load, progress};
use quorate_tests::turn;
use quorate_tests::wait::{PATIENCE, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_keeps_all_acknowledged_writes_when_all_members_are_killed() {
    turn::half();
    let mut cluster = Cluster::start(3).await;
    // The last write of each writer waits for this deadline.
    let before =
        ClientBuilder::default().endpoints(cluster.endpoints()).deadline(Duration::from_secs(3)).build().unwrap();
    let load = Load::start(&before, 8);
    progress(&before, 200).await;
    for i in 0..3 {
        cluster.kill(i);
    }
    let report = tokio::time::timeout(PATIENCE, load.finish()).await.expect("every call has a deadline");
    for i in 0..3 {
        cluster.run(i);
    }
    cluster.wait_for_leader().await;
    report.assert_exactly_once(&cluster.client().await).await;
    cluster.assert_same_digests().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_member_keeps_all_acknowledged_writes_when_it_is_killed() {
    turn::half();
    let mut cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    let load = Load::start(&client, 4);
    for _ in 0..2 {
        progress(&client, 100).await;
        cluster.kill(0);
        cluster.run(0);
        cluster.wait_for_leader().await;
    }
    load.verify(&cluster, &client).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_without_a_majority_fails_in_time_and_reports_whether_it_may_have_happened() {
    let mut cluster = Cluster::start(3).await;
    cluster.kill(1);
    cluster.kill(2);
    let alone = ClientBuilder::default()
        .endpoints([cluster.endpoints()[0].as_str()])
        .deadline(Duration::from_secs(3))
        .build()
        .unwrap();
    let error =
        tokio::time::timeout(PATIENCE, alone.put("/a", "1")).await.expect("the call has a deadline").unwrap_err();
    println!("{error}; {:?}, {:?}", error.kind(), error.happened());
    let happened = error.happened();
    cluster.run(1);
    cluster.wait_for_leader().await;
    let client = cluster.client().await;
    let exists = client.get("/a").await.unwrap().kv.is_some();
    assert!(!(exists && happened == quorate::Happened::No), "the error says that the write did not happen");
    assert!(client.get("/a").serializable().await.is_ok());
}

/// The log used to lack both facts. Without a leader, a follower wrote five lines a second, with decimal ids.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_logs_each_new_leader_and_the_loss_of_the_majority_once() {
    let mut cluster = Cluster::start(3).await;
    let first = cluster.wait_for_leader().await;
    let (left, other) = ((first + 1) % 3, (first + 2) % 3);
    let first_id = cluster.status(first).await.unwrap().leader_id;
    let log = |cluster: &mut Cluster, i: usize| cluster.process(i).output();
    let has = async |cluster: &mut Cluster, i: usize, words: &str| {
        until(words, || {
            std::future::ready(Some(()).filter(|()| log(cluster, i).contains(words)).ok_or("no such line"))
        })
        .await;
    };
    has(&mut cluster, first, &format!("this member leads leader={first_id:016x}")).await;
    has(&mut cluster, left, &format!("another member leads leader={first_id:016x}")).await;
    cluster.kill(first);
    cluster.kill(other);
    has(&mut cluster, left, "no quorum").await;
    cluster.run(other);
    has(&mut cluster, left, "a quorum answers again").await;
    let second = cluster.wait_for_leader().await;
    let second_id = cluster.status(second).await.unwrap().leader_id;
    has(&mut cluster, left, &format!("leads leader={second_id:016x}")).await;
    has(&mut cluster, other, &format!("leads leader={second_id:016x}")).await;

    let log = log(&mut cluster, left);
    for words in ["no quorum", "a quorum answers again", &format!("leads leader={first_id:016x}"), "openraft"] {
        let expected = usize::from(words != "openraft");
        assert_eq!(log.matches(words).count(), expected, "{words:?} in\n{log}");
    }
    assert!(!log.contains(&first_id.to_string()) && !log.contains(&second_id.to_string()), "ids in decimal:\n{log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_misses_and_repeats_no_event_when_its_member_is_killed() {
    turn::half();
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    let mut watch = client.watch("/load").subtree().start().await.unwrap();
    let load = Load::start(&client, 4);
    let mut seen = std::collections::BTreeSet::new();
    let mut last = quorate::Revision(0);
    let mut killed = false;
    while seen.len() < 400 {
        let events = tokio::time::timeout(Duration::from_mins(1), watch.next()).await.unwrap().unwrap().unwrap();
        for event in &events.events {
            assert!(event.kv.mod_revision > last, "the revision fell");
            last = event.kv.mod_revision;
            assert!(seen.insert(event.kv.key.clone()), "an event came twice");
        }
        if seen.len() > 100 && !killed {
            killed = true;
            let leader = cluster.wait_for_leader().await;
            cluster.kill(leader);
        }
    }
    let report = load.finish().await;
    // The watch must have every write up to its last event.
    for kv in client.prefix("/load/").await.unwrap().kvs {
        assert!(kv.mod_revision > last || seen.contains(&kv.key), "the watch missed {}", kv.key_text());
    }
    report.assert_exactly_once(&client).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_paused_leader_is_replaced_and_continues_as_a_follower() {
    turn::half();
    let mut cluster = Cluster::start_with(3, &DEFAULT_ELECTIONS).await;
    let client = cluster.client().await;
    let load = Load::start(&client, 4);
    progress(&client, 50).await;
    let leader = cluster.wait_for_leader().await;
    cluster.process(leader).pause();
    progress(&client, 50).await;
    cluster.process(leader).resume();
    cluster.wait_for_leader().await;
    load.verify(&cluster, &client).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn load_causes_no_election() {
    turn::alone();
    let cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    let leader = cluster.wait_for_leader().await;
    let term = cluster.status(leader).await.unwrap().header.unwrap().raft_term;
    let load = Load::start(&client, 64);
    progress(&client, 3_000).await;
    let report = load.finish().await;
    assert!(report.refused.is_empty() && report.unknown == 0);
    for i in cluster.running() {
        let now = cluster.status(i).await.unwrap().header.unwrap().raft_term;
        assert_eq!(now, term, "member {i} saw an election although nothing failed");
    }
}

/// The leader compacts by age, and so does the next one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_leader_compacts_old_history_by_age() {
    let mut cluster = Cluster::start_with(3, &["--compact-age-s", "1"]).await;
    let client = cluster.client().await;
    for round in 0..2 {
        let old = client.put("/a", "old").await.unwrap().header.revision;
        let replaced = Instant::now();
        let new = client.put("/a", "new").await.unwrap().header.revision;
        until("the old value to be compacted", || async {
            match client.get("/a").at(old).await {
                Err(error) if error.reason() == Some(Reason::Compacted) => Ok(()),
                Ok(kept) => {
                    assert_eq!(kept.kv.unwrap().value, "old");
                    Err("it is kept".to_owned())
                }
                Err(error) => Err(error.to_string()),
            }
        })
        .await;
        assert!(replaced.elapsed() >= Duration::from_secs(1), "compacted too early");
        assert_eq!(client.get("/a").at(new).await.unwrap().kv.unwrap().value, "new", "the current value is lost");
        if round == 0 {
            let leader = cluster.wait_for_leader().await;
            cluster.kill(leader);
            cluster.wait_for_leader().await;
            cluster.run(leader);
        }
    }
    cluster.wait_for_leader().await;
    cluster.assert_same_digests().await;
}
