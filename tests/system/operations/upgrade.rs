//! An operator decides when the state version rises. `state-version-max` stands in for an older program here, and
//! tests/faults/rolling.rs uses the real ones.

use quorate_state::versions::{FLOOR, STATE_VERSION};
use quorate_tests::cluster::Cluster;
use quorate_tests::process::binary;
use quorate_tests::wait::until;

use super::{quorate, run};

const HELD: &str = "--state-version-max 9";
const REMINDER: &str = "so release 0.6.0 can still come back; `quorate upgrade finish` raises it";

fn start(cluster: &mut Cluster, i: usize, flags: &str) {
    let mut arguments = cluster.arguments(i);
    arguments.extend(flags.split_whitespace().map(str::to_owned));
    cluster.run_with(i, &arguments);
}

async fn restart(cluster: &mut Cluster, i: usize, flags: &str) {
    cluster.stop(i);
    start(cluster, i, flags);
    cluster.wait_for_leader().await;
}

async fn until_version(cluster: &Cluster, wanted: u32) {
    for i in cluster.running() {
        until("the state version", || async {
            let version = cluster.status(i).await?.state_version;
            if version == wanted { Ok(()) } else { Err(version.to_string()) }
        })
        .await;
    }
}

async fn held_cluster(size: usize) -> Cluster {
    let mut cluster = Cluster::prepare(size, &[]);
    (0..size).for_each(|i| start(&mut cluster, i, HELD));
    cluster.wait_for_voters(size).await;
    until_version(&cluster, FLOOR).await;
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_takes_the_state_version_of_its_oldest_member_whoever_begins_it() {
    for oldest in 0..3 {
        let mut cluster = Cluster::prepare(3, &[]);
        (0..3).for_each(|i| start(&mut cluster, i, if i == oldest { HELD } else { "" }));
        cluster.wait_for_voters(3).await;
        until_version(&cluster, FLOOR).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_state_version_waits_for_the_operator_who_learns_which_members_hold_it_back() {
    let mut cluster = held_cluster(3).await;
    restart(&mut cluster, 0, "--upgrade auto").await;
    restart(&mut cluster, 1, "").await;
    let held = quorate(&cluster, "upgrade finish").await;
    held.assert(1, "the state version stays at 9");
    held.assert(1, "finished:\n  n3 allows only state version 9; upgrade its program");
    cluster.stop(2);
    quorate(&cluster, "upgrade finish").await.assert(1, "finished:\n  n3 does not answer");

    // One careful member is enough, also if the leader would raise the version by itself.
    start(&mut cluster, 2, "--upgrade manual");
    cluster.wait_for_leader().await;
    quorate(&cluster, "member transfer n1").await.ok();
    let refused = cluster.client().await.put(format!("/{}", "long".repeat(2_000)), "").await.unwrap_err().to_string();
    assert!(refused.contains("`quorate upgrade finish`"), "{refused}");
    quorate(&cluster, "status").await.assert(0, REMINDER);
    let doctor = quorate(&cluster, "doctor --slow-disk 1m").await;
    assert!(doctor.err.contains(REMINDER) && !doctor.out.contains("state version"), "it is no finding: {doctor:#?}");

    let at_follower = format!("--endpoints {} --timeout 1m upgrade finish", cluster.places[1].client);
    assert_eq!(
        run(binary(), &at_follower).await.ok(),
        format!("the state version has risen from {FLOOR} to {STATE_VERSION}\n")
    );
    until_version(&cluster, STATE_VERSION).await;
    quorate(&cluster, "put /after 1").await.ok();
    quorate(&cluster, "upgrade finish").await.assert(0, "already");
    assert!(!quorate(&cluster, "status").await.err.contains(REMINDER));

    cluster.kill(2);
    start(&mut cluster, 2, HELD);
    let refusal = cluster.ended(2).await;
    assert!(refusal.contains(&format!("has state version {STATE_VERSION} already, which never falls")), "{refusal}");
}

#[tokio::test(flavor = "multi_thread")]
async fn scheduled_backups_keep_the_newest_one_from_before_the_rise() {
    let mut cluster = held_cluster(1).await;
    let dir = cluster.dir().join("backups");
    let flags = format!("--upgrade manual --backup-dir {} --backup-interval-s 1 --backup-keep 1", dir.display());
    restart(&mut cluster, 0, &flags).await;
    // The revision and the state version of each backup, the oldest first.
    let until_backups_are = async |wanted: &[(i64, u32)]| {
        until("the backups", || async {
            let mut files: Vec<_> =
                std::fs::read_dir(&dir).into_iter().flatten().map(|file| file.unwrap().path()).collect();
            files.sort();
            let origins = files.iter().map(|file| quorate_consensus::archive::origin(std::fs::File::open(file).ok()?));
            let found: Vec<_> =
                origins.map(|origin| origin.and_then(|it| Some((it.revision.get(), it.state_version?)))).collect();
            if found.iter().copied().eq(wanted.iter().copied().map(Some)) { Ok(()) } else { Err(found) }
        })
        .await;
    };
    quorate(&cluster, "put /a 1").await.ok();
    until_backups_are(&[(2, FLOOR)]).await;
    quorate(&cluster, "upgrade finish").await.ok();
    for revision in [3, 4] {
        quorate(&cluster, "put /a 2").await.ok();
        until_backups_are(&[(2, FLOOR), (revision, STATE_VERSION)]).await;
    }
}
