//! The role of an observer: how a member gets it, keeps it and loses it. `faults/observers.rs` has the faults.

use quorate_tests::cluster::Cluster;
use quorate_tests::process::binary;
use quorate_tests::wait::until;
use quorate_tests::zookeeper::word;
use serde_json::Value as Json;

use super::{quorate, run, web};

/// The roles in `member list` and in `status`.
async fn roles(cluster: &Cluster) -> [String; 2] {
    let of = async |command: &str| {
        let found: Json = serde_json::from_str(&quorate(cluster, &format!("{command} -o json")).await.ok()).unwrap();
        let roles = found["members"].as_array().unwrap().iter().map(|member| member["role"].as_str().unwrap());
        roles.collect::<Vec<_>>().join(" ")
    };
    [of("member list").await, of("status").await]
}

#[tokio::test(flavor = "multi_thread")]
async fn an_observer_serves_and_gets_a_vote_only_from_an_operator() {
    let mut cluster = Cluster::start_with(1, &["--check-networks", "127.0.0.0/8"]).await;
    let observer = cluster.add_place();
    cluster.places[observer].open_zookeeper_port();
    cluster.run_joining(observer, 0, &["--observer"]);
    cluster.wait_for_observer(observer).await;
    let near = web(&cluster, observer);
    near.ok("PUT /v1/keys/a", "1").await;
    assert_eq!(near.ok("GET /v1/keys/a", "").await["kv"]["value"], "1");
    assert_eq!(near.text("GET /readyz", "").await, (200, "ok\n".to_owned()));
    assert_eq!(near.metric("quorate_is_observer").await, Some(1.0));
    let mode = async || word(cluster.zookeeper(observer), "srvr").await?.find("Mode: observer").ok_or(String::new());
    until("the mode of ZooKeeper's port", mode).await;
    quorate(&cluster, "doctor --slow-disk 1m").await.assert(0, "2 of 2 members answer");
    quorate(&cluster, "member transfer n2").await.assert(1, "has no vote");

    // Neither a start without the flag nor a new address ends the role.
    cluster.stop(observer);
    cluster.places[observer].client = quorate_tests::address::free().to_string();
    cluster.run_joining(observer, 0, &[]);
    until("the new address", || async {
        let list = quorate(&cluster, "member list").await.ok();
        if list.contains(&cluster.places[observer].client) { Ok(()) } else { Err(list) }
    })
    .await;
    assert_eq!(roles(&cluster).await, ["leader observer"; 2]);

    // The voter writes without the observer, and reports how far that is behind.
    let (leader, lag) = (web(&cluster, 0), "quorate_observer_lag_entries");
    cluster.process(observer).pause();
    for _ in 0..5 {
        leader.ok("PUT /v1/keys/a", "2").await;
    }
    assert!(leader.metric(lag).await >= Some(5.0));
    cluster.process(observer).resume();
    until("the end of the lag", || async { leader.metric(lag).await.filter(|lag| *lag < 1.0).ok_or(()) }).await;

    // Each member that makes health checks has a key.
    let client = cluster.client().await;
    let checkers = async |count: usize| {
        let found = client.prefix("quorate.checkers/").page().await.unwrap().kvs;
        if found.len() == count { Ok(()) } else { Err(found) }
    };
    let instance =
        format!(r#"{{"address": "127.0.0.1", "port": 1, "checks": [{{"tcp": "{}"}}]}}"#, cluster.places[0].client);
    leader.ok("PUT /v1/keys/services/web/w1", instance).await;
    until("the voter's checks", || checkers(1)).await;
    web(&cluster, observer).ok("PUT /v1/keys/a", "3").await;
    checkers(1).await.unwrap();

    quorate(&cluster, "member promote n2").await.ok();
    cluster.wait_for_voters(2).await;
    until("the checks of both", || checkers(2)).await;
    // The flag stays in its unit.
    cluster.stop(observer);
    cluster.run_joining(observer, 0, &["--observer"]);
    cluster.run_all().await;
    assert!(roles(&cluster).await.iter().all(|roles| !roles.contains("observer")));
    cluster.assert_same_digests().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_observer_can_be_forced_beside_its_running_cluster() {
    let mut cluster = Cluster::start(1).await;
    quorate(&cluster, "put /kept yes").await.ok();
    let (observer, standby) = (cluster.observe(0).await, cluster.observe(0).await);
    // The standby misses the removal, and greets the forced member at its next start.
    cluster.stop(standby);
    quorate(&cluster, "member remove n2").await.ok();
    let earlier = cluster.ended(observer).await;
    assert!(earlier.contains("was removed"), "{earlier}");
    // No member can tell the observer anything now.
    cluster.stop(0);
    cluster.run_joining(observer, 0, &["--force-new-cluster", "--yes"]);
    let without_flag = cluster.ended(observer).await.split_off(earlier.len());
    assert!(without_flag.contains("was removed from its cluster; to bring it back"), "{without_flag}");
    cluster.run_joining(observer, 0, &["--observer", "--force-new-cluster", "--yes"]);
    cluster.wait_for_state_version(1).await;
    cluster.run(0);
    cluster.run_joining(standby, 0, &["--observer"]);
    cluster.wait_for_state_version(1).await;
    let mut ids = Vec::new();
    for member in [0, observer, standby] {
        ids.push(web(&cluster, member).ok("GET /v1/keys/kept", "").await["header"]["cluster_id"].take());
    }
    assert_eq!(ids[0], ids[2]);
    assert_ne!(ids[0], ids[1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn no_change_of_voters_counts_on_a_member_that_has_just_ended() {
    for voters in [1, 3] {
        let mut cluster = Cluster::start(voters).await;
        let (leader, observer) = (cluster.wait_for_leader().await, cluster.observe(0).await);
        let (client, next) = (quorate::Client::connect([&cluster.places[leader].client]).await.unwrap(), |step| {
            (leader + step) % voters
        });
        let members = client.members().await.unwrap().members;
        let id = |member: usize| members.iter().find(|it| it.name == format!("n{}", member + 1)).unwrap().id.unwrap();
        let changed = if voters == 1 {
            cluster.kill(observer);
            client.member_promote(id(observer)).await
        } else {
            cluster.kill(next(1));
            client.member_remove(id(next(2))).await
        };
        let refusal = changed.unwrap_err().to_string();
        assert!(refusal.contains("does not answer"), "{refusal}");
        client.put("/a", "1").await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_observer_needs_a_cluster_to_join() {
    let dir = tempfile::tempdir().unwrap();
    let alone = format!("serve --observer --data-dir {}/alone --check", dir.path().display());
    run(binary(), &alone).await.assert(1, "--join");
}
