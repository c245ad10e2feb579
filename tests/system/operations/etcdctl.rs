//! Changes of the members through etcd's API.

use quorate_tests::address;
use quorate_tests::cluster::Cluster;

use super::{etcdctl, web};

#[tokio::test(flavor = "multi_thread")]
async fn etcdctl_replaces_a_member_and_chooses_the_leader() {
    // etcdctl needs the address of the leader, so a busy machine must not cause an election.
    let mut cluster = Cluster::start_with(3, &["--election-min-ms", "3000", "--election-max-ms", "4000"]).await;
    let (leader, mut ids) = (cluster.wait_for_leader().await, Vec::new());
    for member in 0..3 {
        ids.push(format!("{:x}", cluster.status(member).await.unwrap().member.unwrap().id));
    }
    let (next, lost) = ((leader + 1) % 3, (leader + 2) % 3);
    let (endpoint, peer) = (cluster.places[leader].client.clone(), cluster.places[lost].peer.clone());
    let ctl = async |arguments: String| etcdctl(&endpoint, &arguments).await;

    ctl(format!("member add n4 --peer-urls http://{peer}")).await.assert(1, "Peer URLs already exists");
    ctl("member remove 7".to_owned()).await.assert(1, "member not found");
    ctl("move-leader 7".to_owned()).await.assert(1, "bad leader transferee");
    let elsewhere = format!("member update {} --peer-urls http://{}", ids[lost], address::free());
    ctl(elsewhere.clone()).await.assert(1, "runs at its old address");
    cluster.kill(lost);
    quorate_tests::wait::until("the update of a member that has ended", || async {
        let ran = ctl(elsewhere.clone()).await;
        if ran.code == 0 { Ok(()) } else { Err(ran) }
    })
    .await;
    assert!(!ctl("member list".to_owned()).await.ok().contains(&peer));
    ctl(format!("member remove {}", ids[lost])).await.assert(0, "removed from cluster");

    let added = ctl(format!("member add n4 --learner --peer-urls http://{peer}")).await.ok();
    let announced = added.split_whitespace().nth(1).unwrap();
    ctl("member list".to_owned()).await.assert(0, &format!("{announced}, unstarted, , http://{peer}, , true"));
    ctl(format!("member promote {announced}")).await.assert(1, "in sync with leader");
    // The new member replaces the announced entry, so the cluster has three members again.
    cluster.rejoin(lost, leader).await;
    ctl(format!("member promote {}", ids[next])).await.ok();
    etcdctl(&cluster.places[lost].client, &format!("member promote {announced}")).await.ok();
    let joined = cluster.status(lost).await.unwrap().member.unwrap().id;
    ctl(format!("member remove {announced}")).await.assert(1, &format!("has joined with the id {joined:016x}"));

    let (leader, next) = (cluster.wait_for_leader().await, [leader, next]);
    let next = next.into_iter().find(|member| *member != leader).unwrap();
    etcdctl(&cluster.places[leader].client, &format!("move-leader {}", ids[next]))
        .await
        .assert(0, "Leadership transferred");
    assert_eq!(cluster.wait_for_leader().await, next);

    for (request, text) in [
        (r#"{"action": "ENABLE", "version": "3.5"}"#, "etcdserver: invalid downgrade target version"),
        (r#"{"version": "three"}"#, "etcdserver: wrong downgrade target version format"),
        (r#"{"action": "CANCEL"}"#, "etcdserver: no inflight downgrade job"),
    ] {
        assert_eq!(web(&cluster, next).json("POST /v3/maintenance/downgrade", request).await.1["message"], text);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_returns_although_an_update_has_given_it_a_wrong_address() {
    let mut cluster = Cluster::start(3).await;
    let id = cluster.status(2).await.unwrap().member.unwrap().id;
    cluster.stop(2);
    let update = format!("member update {id:x} --peer-urls http://{}", address::free());
    quorate_tests::wait::until("the update", || async {
        let ran = etcdctl(&cluster.places[0].client, &update).await;
        if ran.code == 0 { Ok(()) } else { Err(ran) }
    })
    .await;
    cluster.run(2);
    quorate_tests::wait::until("the right address in the list", || async {
        let ran = etcdctl(&cluster.places[0].client, "member list").await;
        if ran.out.contains(&cluster.places[2].peer) { Ok(()) } else { Err(ran) }
    })
    .await;
    cluster.run_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_replaces_an_entry_that_spells_its_address_differently() {
    let mut cluster = Cluster::prepare(2, &[]);
    cluster.run_with(0, &cluster.places[0].arguments());
    cluster.wait_for_leader().await;
    let (host, port) = cluster.places[1].peer.split_once(':').unwrap();
    let add = format!("member add n2 --peer-urls http://[::ffff:{host}]:{port}");
    etcdctl(&cluster.places[0].client, &add).await.ok();
    cluster.rejoin(1, 0).await;
}
