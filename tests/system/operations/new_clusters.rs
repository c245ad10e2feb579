//! When empty members begin a cluster, and at which revision: `found-before` and `revision-above`.

use quorate_tests::cluster::Cluster;
use quorate_tests::process::binary;
use quorate_tests::wait::until;

use super::run;

/// Above both clocks of revisions.
const FLOOR: i64 = 0x10_0000_0000_0000;

async fn logs(cluster: &mut Cluster, member: usize, text: &str) {
    until(text, || std::future::ready(cluster.process(member).output().find(text).ok_or("it is not logged"))).await;
}

async fn put(cluster: &Cluster) -> (u64, i64) {
    let header = cluster.client().await.put("/a", "1").await.unwrap().header;
    (header.cluster_id, header.revision.get())
}

#[tokio::test(flavor = "multi_thread")]
async fn found_before_lets_empty_members_begin_only_until_its_time() {
    let existing = |time| ["--cluster-state", "existing", "--found-before", time];
    put(&Cluster::start_with(3, &existing("2999-01-01 00:00:00+01:00")).await).await;
    let mut late = Cluster::prepare(1, &existing("2020-01-01T00:00:00Z"));
    late.run(0);
    assert!(late.ended(0).await.contains("begins no cluster"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_member_begins_above_the_revision_once() {
    let mut cluster = Cluster::start_with(1, &["--revision-above", "0"]).await;
    let (id, revision) = put(&cluster).await;
    assert!((1_000_000_000_000..100_000_000_000_000).contains(&revision), "{revision}");
    cluster.kill(0);
    cluster.run_all().await;
    assert_eq!(put(&cluster).await, (id, revision + 1));

    cluster.stop(0);
    let arguments = [cluster.places[0].arguments(), vec![format!("--revision-above={FLOOR}")]].concat();
    cluster.run_with(0, &arguments);
    logs(&mut cluster, 0, "revision-above has no effect").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn listed_members_begin_one_cluster_above_the_revision_whatever_their_order() {
    for (early, late) in [([0, 2], 1), ([1, 2], 0)] {
        let mut cluster =
            Cluster::prepare(3, &["--revision-above", &format!("{FLOOR:#x}"), "--found-with", "majority"]);
        for member in early {
            cluster.run(member);
        }
        if late == 0 {
            logs(&mut cluster, 1, "whose name sorts first").await;
        } else {
            cluster.wait_for_leader().await;
        }
        let mut cluster = cluster.started().await;
        let (id, revision) = put(&cluster).await;
        assert!((FLOOR..FLOOR + 1_000_000_000).contains(&revision), "{revision}");
        cluster.assert_same_digests().await;

        // The member that has begun loses its disk, and starts while the others are down. The setting is still there.
        (0..3).for_each(|member| cluster.kill(member));
        std::fs::remove_dir_all(&cluster.places[0].data).unwrap();
        std::fs::write(cluster.dir().join("n1.log"), "").unwrap();
        cluster.run(0);
        logs(&mut cluster, 0, "waiting for the other members").await;
        (1..3).for_each(|member| cluster.run(member));
        logs(&mut cluster, 0, "remove that one first").await;
        let others = format!("{},{}", cluster.places[1].client, cluster.places[2].client);
        run(binary(), &format!("--endpoints {others} --timeout 1m member remove n1")).await.ok();
        cluster.run_all().await;
        assert_eq!(put(&cluster).await, (id, revision + 1));
    }
}
