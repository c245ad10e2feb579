//! Settings that concern the whole cluster.

use quorate_tests::cluster::Cluster;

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
