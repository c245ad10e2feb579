//! Settings that concern the whole cluster.

use quorate_tests::cluster::Cluster;
use quorate_tests::wait::until;
use quorate_tests::web::Web;
use quorate_tests::zookeeper;

use super::quorate;

fn start(cluster: &mut Cluster, i: usize, flags: &str) {
    let mut arguments = cluster.arguments(i);
    arguments.extend(flags.split_whitespace().map(str::to_owned));
    cluster.run_with(i, &arguments);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_doctor_advises_a_least_age_of_history_after_a_compaction() {
    let mut cluster = Cluster::start(1).await;
    let advises = async |cluster: &Cluster| quorate(cluster, "doctor").await.err.contains("set history-age-min-s");
    for line in ["put /a 1", "role add kube", "role grant kube compact"] {
        quorate(&cluster, line).await.ok();
    }
    assert!(!advises(&cluster).await);
    quorate(&cluster, "compact 2").await.ok();
    assert!(advises(&cluster).await);

    cluster.stop(0);
    start(&mut cluster, 0, "--history-age-min-s 1h");
    cluster.wait_for_leader().await;
    quorate(&cluster, "put /a 2").await.ok();
    let refused = quorate(&cluster, "compact 3").await;
    assert!(refused.err.contains("younger than history-age-min-s"), "{refused:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_another_root_keeps_its_doors_closed_until_all_have_it() {
    const NEW: &str = "--zookeeper-root /zk --consul-kv-root /consul --history-age-min-s 60";
    let mut cluster = Cluster::prepare(3, &[]);
    for i in 0..3 {
        cluster.places[i].open_zookeeper_port();
        cluster.places[i].open_consul_port();
        start(&mut cluster, i, if i == 0 { NEW } else { "" });
    }
    cluster.wait_for_voters(3).await;
    let doors = async |cluster: &Cluster, i| {
        let (status, _) = Web::new(cluster.consul(i)).text("PUT /v1/kv/a", "").await;
        [status == 200, zookeeper::session(cluster.zookeeper(i)).await.is_ok()]
    };
    let until_open = async |cluster: &Cluster, i| {
        until("open doors", || async { (doors(cluster, i).await == [true; 2]).then_some(()).ok_or("closed") }).await;
    };
    let until_alarms = async |cluster: &Cluster, count| {
        until("the alarms", || async {
            let mut alarms = cluster.status(0).await?.alarms;
            alarms.retain(|alarm| alarm.contains("the same value"));
            if alarms.len() == count { Ok(alarms.join("\n")) } else { Err(alarms.join("\n")) }
        })
        .await
    };
    assert_eq!(doors(&cluster, 0).await, [false; 2]);
    until_open(&cluster, 2).await;
    let alarms = until_alarms(&cluster, 3).await;
    assert!(alarms.contains("zookeeper-root is /zk here, but / at n"), "{alarms}");

    // The new root has a majority now, but clients of the last member still hold locks below the old one.
    cluster.stop(1);
    start(&mut cluster, 1, NEW);
    cluster.wait_for_leader().await;
    assert_eq!(doors(&cluster, 1).await, [false; 2]);
    until_open(&cluster, 2).await;

    cluster.stop(2);
    start(&mut cluster, 2, NEW);
    cluster.wait_for_leader().await;
    for i in 0..3 {
        until_open(&cluster, i).await;
    }
    until_alarms(&cluster, 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn members_without_a_consul_port_do_not_serve_agents_from_another_root() {
    let mut cluster = Cluster::prepare(3, &[]);
    for i in 0..3 {
        start(&mut cluster, i, if i == 0 { "--consul-kv-root /consul" } else { "" });
    }
    cluster.wait_for_voters(3).await;
    for (endpoint, wanted) in cluster.endpoints().iter().zip(["true", "serves no agents", "serves no agents"]) {
        until(wanted, || async {
            let (_, text) = Web::new(endpoint).text("PUT /consul/v1/kv/a", "").await;
            if text.contains(wanted) { Ok(()) } else { Err(text) }
        })
        .await;
    }
    assert!(!cluster.status(1).await.unwrap().alarms.concat().contains("the same value"));
}
