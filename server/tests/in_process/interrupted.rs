//! Operations of several steps that a crash interrupts between any two of them: the installation of a snapshot, a join,
//! and `serve --force-new-cluster`.
//!
//! Invariants:
//! - Each step changes its own part of the directory. So the test builds the directory of a crash from the parts before
//!   and after the operation.

use std::path::Path;

use quorate_consensus::data_dir::DataDir;
use quorate_consensus::store::rocks::RocksStore;
use quorate_consensus::store::snapshot::Snapshots;
use quorate_consensus::store::state_dir::StateDir;
use quorate_consensus::types::{Snapshot, SnapshotDir};
use quorate_server::config::Config;
use quorate_server::restore::force_new_cluster;
use quorate_tests::copy::copy_dir;
use rocksdb::Cache;
use tokio::time::Instant;

use crate::harness::*;

async fn three_eager() -> TestCluster {
    let cluster = TestCluster::with(Options { snapshots: frequent_snapshots(), ..Options::sockets(3) }).await;
    cluster.keep_leader().await;
    cluster
}

/// The last completed step of a snapshot installation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Reached {
    /// All files have arrived.
    Received,
    /// The files are also in the directory of the next epoch.
    Staged,
    /// The store of the next epoch was opened, which writes to it.
    Opened,
    /// The next epoch is in force. The log is still the old one.
    InForce,
    /// The files are the current snapshot.
    Adopted,
}

/// Performs the steps of an installation in a stopped member's directory, up to and including this one.
fn install_up_to(reached: Reached, config: &Config, offered: &Snapshot) {
    let cache = Cache::new_lru_cache(1 << 20);
    let data = DataDir::open(&config.data_dir, &config.name).unwrap();
    let incoming = data.snapshots().join("incoming-0123456789abcdef");
    copy_dir(offered.snapshot.path(), &incoming).unwrap();
    let received = SnapshotDir::open(incoming).unwrap();
    if reached == Reached::Received {
        return;
    }
    let mut state = StateDir::open(data.state()).unwrap();
    let staged = state.stage(&received).unwrap();
    if reached == Reached::Staged {
        return;
    }
    drop(RocksStore::open(&staged, &cache).unwrap());
    if reached == Reached::Opened {
        return;
    }
    state.advance().unwrap();
    if reached == Reached::InForce {
        return;
    }
    Snapshots::open(data.snapshots(), cache).unwrap().adopt(&offered.meta, &received).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: tries many cases"]
async fn a_member_recovers_from_a_crash_between_any_steps_of_a_snapshot_installation() {
    for reached in [Reached::Received, Reached::Staged, Reached::Opened, Reached::InForce, Reached::Adopted] {
        println!("interrupted after: {reached:?}");
        recovers_after_a_crash_at(reached).await;
    }
}

/// Each case needs its own cluster, because a leader may rely on entries that a follower once had.
async fn recovers_after_a_crash_at(reached: Reached) {
    let mut cluster = three_eager().await;
    let [lead, behind, _] = cluster.roles().await;
    for n in 0..20 {
        cluster[lead].put(&format!("/old/{n}"), "old", soon()).await.unwrap();
    }
    cluster[behind].get("/old/19").await.unwrap();
    cluster.stop_member(behind).await;
    for n in 0..300 {
        cluster[lead].put(&format!("/k/{}", n % 100), &"x".repeat(1000), soon()).await.unwrap();
    }
    cluster[lead].until_purged(100).await;
    let offered = cluster[lead].consensus.snapshots().current().expect("the purged entries are in a snapshot");
    install_up_to(reached, cluster.config(behind), &offered);
    // The cluster continues, so the installed snapshot is not the newest state.
    for n in 0..30 {
        cluster[lead].put(&format!("/later/{n}"), "later", soon()).await.unwrap();
    }

    // Starts the member twice: from the directory of the crash, and from the directory that the first start left.
    for round in 0..2 {
        cluster.start_member(behind).await;
        cluster[behind].joined_cluster().await.unwrap();
        let last = format!("/after/{round}");
        cluster[lead].put(&last, "1", soon()).await.unwrap();
        for (key, value) in [("/old/3", "old"), ("/later/29", "later"), (last.as_str(), "1")] {
            assert_eq!(cluster[behind].get(key).await.as_deref(), Some(value), "{reached:?}: {key}");
        }
        cluster.agree().await;
        if round == 0 {
            cluster.kill(behind).await;
        }
    }
    cluster.stop_member(behind).await;
    let is_epoch = |name: &std::ffi::OsStr| name.to_string_lossy().starts_with("epoch-");
    let items = std::fs::read_dir(cluster.config(behind).data_dir.join("state")).unwrap();
    let epochs = items.filter(|item| is_epoch(&item.as_ref().unwrap().file_name())).count();
    assert_eq!(epochs, 1, "{reached:?}: the other epoch is deleted");
}

/// The member is killed at three moments: after it was added but before it was contacted, while the snapshot arrives,
/// and with the complete data. Each start uses the same command.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_killed_repeatedly_while_it_joins_becomes_a_voter_once() {
    let mut cluster = three_eager().await;
    let [lead, follower, _] = cluster.roles().await;
    for n in 0..300 {
        cluster[lead].put(&format!("/k/{}", n % 100), &"x".repeat(1000), soon()).await.unwrap();
    }
    cluster[lead].until_purged(50).await;
    let mut forwarder = cluster.forwarder_to(4).await;
    let join = cluster.join_at(follower);

    // No other member reaches it. The leader lists it as a learner, and the learner does not know that.
    forwarder.refuse().await;
    cluster.start_as(4, join.clone()).await.unwrap();
    let id = cluster[4].id();
    let is_listed = || cluster[lead].consensus.status().members.iter().any(|member| member.id == id);
    until_true("the new member is added", is_listed).await;
    cluster.kill(4).await;

    cluster.start_as(4, join.clone()).await.unwrap();
    assert_eq!(cluster[4].id(), id, "the member keeps its id");
    forwarder.heal().await.unwrap();
    let snapshots = cluster.config(4).data_dir.join("snapshots");
    let arriving = || std::fs::read_dir(&snapshots).is_ok_and(|items| items.count() > 0);
    let deadline = soon();
    while !arriving() {
        assert!(Instant::now() < deadline, "no snapshot arrives");
        tokio::task::yield_now().await;
    }
    cluster.kill(4).await;

    cluster.start_as(4, join.clone()).await.unwrap();
    assert_eq!(cluster[4].get("/k/7").await, Some("x".repeat(1000)));
    cluster.kill(4).await;

    cluster.start_as(4, join).await.unwrap();
    cluster.until_formed().await;
    assert_eq!(cluster[lead].consensus.status().members.len(), 4, "the new member is listed once");
    cluster[4].put("/from/d", "1", soon()).await.unwrap();
    assert_eq!(cluster[lead].get("/from/d").await.as_deref(), Some("1"));
    cluster.agree().await;
}

/// The snapshots could not be removed, because each has a file beside its directory. So the command failed half-way on
/// every member that had taken a snapshot.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn force_new_cluster_can_be_repeated_after_a_crash_between_any_steps() {
    let mut cluster = three_eager().await;
    let lead = cluster.leader().await;
    for n in 0..200 {
        cluster[lead].put(&format!("/k/{n}"), &"x".repeat(1000), soon()).await.unwrap();
    }
    cluster[lead].until_purged(50).await;
    cluster[lead].put("/last", "1", soon()).await.unwrap();
    let id = cluster[lead].id();
    cluster.stop_member(lead).await;
    cluster.members.clear();
    let Config { name, data_dir: before, .. } = cluster.config(lead).clone();
    assert!(
        std::fs::read_dir(before.join("snapshots")).unwrap().count() > 1,
        "the folder has a snapshot and its metadata"
    );

    let after = cluster.root().join("after");
    copy_dir(&before, &after).unwrap();
    let config = |dir: &Path| Config { data_dir: dir.to_owned(), name: name.clone(), ..Config::default() };
    let first = force_new_cluster(&config(&after), None).unwrap();
    assert!(first.revision.get() > 1_000_000_000);

    // The parts that each step has changed, in order. All other parts are as before.
    let steps: [&[&str]; 5] = [
        &[],
        &["identity"],
        &["identity", "snapshots"],
        &["identity", "snapshots", "state"],
        &["identity", "snapshots", "state", "log"],
    ];
    for done in steps {
        let crashed = cluster.root().join(format!("after-{}", done.len()));
        copy_dir(&before, &crashed).unwrap();
        for part in done {
            let (from, to) = (after.join(part), crashed.join(part));
            if from.is_dir() {
                std::fs::remove_dir_all(&to).unwrap();
                copy_dir(&from, &to).unwrap();
            } else {
                std::fs::copy(from, to).unwrap();
            }
        }
        let again = force_new_cluster(&config(&crashed), None).unwrap();
        assert_eq!(again.member, id);
        assert!(again.revision >= first.revision, "{done:?}: {again:?}");
        cluster.config(lead).data_dir = crashed;
        let one = cluster.start_member(lead).await;
        one.joined_cluster().await.unwrap();
        assert_eq!(one.get("/last").await.as_deref(), Some("1"), "{done:?}");
        let put = one.put("/more", "1", soon()).await.unwrap();
        assert_eq!(put.outcome.revision.get(), again.revision.get() + 1, "{done:?}");
        assert_eq!(one.voters(), [id].into(), "{done:?}");
        cluster.stop_member(lead).await;
    }
}
