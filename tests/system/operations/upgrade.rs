//! An operator decides when the state version rises. `state-version-max` stands in for an older program here, and
//! tests/faults/rolling.rs uses the real ones.

use quorate_proto::v1::{AccessEntry, Node};
use quorate_state::versions::STATE_VERSION;
use quorate_tests::cluster::Cluster;
use quorate_tests::process::binary;
use quorate_tests::segments::segments;
use quorate_tests::wait::until;

use super::{quorate, run};

const HELD: &str = "--state-version-max 3";
const REMINDER: &str = "so release 0.2.0 can still come back; `quorate upgrade finish` raises it";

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
    until_version(&cluster, 3).await;
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_takes_the_state_version_of_its_oldest_member_whoever_begins_it() {
    for oldest in 0..3 {
        let mut cluster = Cluster::prepare(3, &[]);
        (0..3).for_each(|i| start(&mut cluster, i, if i == oldest { HELD } else { "" }));
        cluster.wait_for_voters(3).await;
        until_version(&cluster, 3).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_state_version_waits_for_the_operator_who_learns_which_members_hold_it_back() {
    let mut cluster = held_cluster(3).await;
    restart(&mut cluster, 0, "--upgrade auto").await;
    restart(&mut cluster, 1, "").await;
    // A rise to 4 would end the way back to release 0.2.0, although the command fails.
    restart(&mut cluster, 2, "--upgrade manual --state-version-max 4").await;
    let held = quorate(&cluster, "upgrade finish").await;
    held.assert(1, "the state version stays at 3");
    held.assert(1, "finished:\n  n3 allows only state version 4; upgrade its program");
    cluster.stop(2);
    quorate(&cluster, "upgrade finish").await.assert(1, "finished:\n  n3 does not answer");

    // One careful member is enough, also if the leader would raise the version by itself.
    start(&mut cluster, 2, "--upgrade manual");
    cluster.wait_for_leader().await;
    quorate(&cluster, "member transfer n1").await.ok();
    // The import needs a newer version. Its refusal comes only after the leader has had time for a rise.
    let access = vec![AccessEntry { permissions: 31, scheme: "world".into(), id: "anyone".into() }];
    let node = Node { path: "/a".into(), access, ..Node::default() };
    let refused = cluster.client().await.import_nodes("/", vec![node]).await.unwrap_err().to_string();
    assert!(refused.contains("the cluster is at 3") && refused.contains("`quorate upgrade finish`"), "{refused}");
    quorate(&cluster, "status").await.assert(0, REMINDER);
    let doctor = quorate(&cluster, "doctor --slow-disk 1m").await;
    assert!(doctor.err.contains(REMINDER) && !doctor.out.contains("state version"), "it is no finding: {doctor:#?}");

    assert!(cluster.places.iter().all(|place| segments(&place.data).is_empty()), "a segment exists before the rise");
    let at_follower = format!("--endpoints {} --timeout 1m upgrade finish", cluster.places[1].client);
    assert_eq!(
        run(binary(), &at_follower).await.ok(),
        format!("the state version has risen from 3 to {STATE_VERSION}\n")
    );
    until_version(&cluster, STATE_VERSION).await;
    quorate(&cluster, "put /after 1").await.ok();
    for place in &cluster.places {
        until("a segment of the log", || async { segments(&place.data).pop().ok_or("none") }).await;
    }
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
    until_backups_are(&[(2, 3)]).await;
    quorate(&cluster, "upgrade finish").await.ok();
    for revision in [3, 4] {
        quorate(&cluster, "put /a 2").await.ok();
        until_backups_are(&[(2, 3), (revision, STATE_VERSION)]).await;
    }
}

/// The member used to wait for the version for longer than an attempt lasts. The client repeated it, and gave up with code 6.
#[tokio::test(flavor = "multi_thread")]
async fn a_command_that_needs_the_next_state_version_names_that_cause() {
    let cluster = held_cluster(1).await;
    let register = "service register web w1 --address 127.0.0.1 --port 1 --host h1";
    for command in [register, &format!("{register} --ttl 3s"), &format!("{register} --permanent"), "host remove h1"] {
        quorate(&cluster, command).await.assert(1, "`quorate upgrade finish`");
    }
}
