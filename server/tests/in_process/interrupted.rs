//! Operations of several steps that a crash interrupts between any two of them: the installation of a snapshot, a join,
//! and `serve --force-new-cluster`.
//!
//! Invariants:
//! - Each step changes its own part of the directory. So the test builds the directory of a crash from the parts before
//!   and after the operation.

use std::path::Path;
use std::time::Duration;

use quorate_consensus::data_dir::DataDir;
use quorate_consensus::store::rocks::RocksStore;
use quorate_consensus::store::snapshot::Snapshots;
use quorate_consensus::store::state_dir::StateDir;
use quorate_consensus::types::{Snapshot, SnapshotDir};
use quorate_server::config::{Config, Start};
use quorate_server::restore::force_new_cluster;
use quorate_state::store::Store as _;
use quorate_state::view::View;
use quorate_tests::copy::copy_dir;
use rocksdb::Cache;
use tokio::time::{Instant, sleep};

use crate::peer_support::proxy::TcpProxy;
use crate::peer_support::*;

async fn three_eager(root: &tempfile::TempDir) -> Vec<TestPeer> {
    let mut peers = peers(root, 3);
    for peer in &mut peers {
        peer.rules = frequent_snapshots();
    }
    form_cluster(&mut peers).await;
    leader(&peers).await;
    peers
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
fn install_up_to(reached: Reached, path: &Path, name: &str, offered: &Snapshot) {
    let cache = Cache::new_lru_cache(1 << 20);
    let data = DataDir::open(path, name).unwrap();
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

fn mark(peer: &TestPeer) -> (u64, u64) {
    let mark = View::new(peer.consensus().store().snapshot()).unwrap().digest();
    (mark.index, mark.digest)
}

/// Waits until all members have applied the same log index, and compares their digests.
async fn agree(peers: &[TestPeer]) {
    let deadline = soon();
    loop {
        let marks: Vec<_> = peers.iter().map(mark).collect();
        if marks.iter().all(|(index, _)| *index == marks[0].0) {
            assert!(marks.iter().all(|mark| *mark == marks[0]), "members differ: {marks:?}");
            return;
        }
        assert!(Instant::now() < deadline, "members do not reach the same index: {marks:?}");
        sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_recovers_from_a_crash_between_any_steps_of_a_snapshot_installation() {
    for reached in [Reached::Received, Reached::Staged, Reached::Opened, Reached::InForce, Reached::Adopted] {
        println!("interrupted after: {reached:?}");
        recovers_after_a_crash_at(reached).await;
    }
}

/// Each case needs its own cluster, because a leader may rely on entries that a follower once had.
async fn recovers_after_a_crash_at(reached: Reached) {
    let root = tempfile::tempdir().unwrap();
    let mut peers = three_eager(&root).await;
    let lead = leader(&peers).await;
    let behind = (lead + 1) % 3;
    for n in 0..20 {
        peers[lead].put(&format!("/old/{n}"), "old").await.unwrap();
    }
    peers[behind].value("/old/19").await.unwrap();
    peers[behind].stop().await;
    for n in 0..300 {
        peers[lead].put(&format!("/k/{}", n % 100), &"x".repeat(1000)).await.unwrap();
    }
    peers[lead].until_purged(100).await;
    let offered = peers[lead].consensus().snapshots().current().expect("the purged entries are in a snapshot");
    install_up_to(reached, &peers[behind].dir, &peers[behind].name, &offered);
    // The cluster continues, so the installed snapshot is not the newest state.
    for n in 0..30 {
        peers[lead].put(&format!("/later/{n}"), "later").await.unwrap();
    }

    // Starts the member twice: from the directory of the crash, and from the directory that the first start left.
    for round in 0..2 {
        peers[behind].start(Start::Single).await;
        peers[behind].joined_cluster().await.unwrap();
        let last = format!("/after/{round}");
        peers[lead].put(&last, "1").await.unwrap();
        for (key, value) in [("/old/3", "old"), ("/later/29", "later"), (last.as_str(), "1")] {
            assert_eq!(peers[behind].value(key).await.as_deref(), Some(value), "{reached:?}: {key}");
        }
        agree(&peers).await;
        if round == 0 {
            peers[behind].kill();
        }
    }
    peers[behind].stop().await;
    let is_epoch = |name: &std::ffi::OsStr| name.to_string_lossy().starts_with("epoch-");
    let items = std::fs::read_dir(peers[behind].dir.join("state")).unwrap();
    let epochs = items.filter(|item| is_epoch(&item.as_ref().unwrap().file_name())).count();
    assert_eq!(epochs, 1, "{reached:?}: the other epoch is deleted");
}

/// The member is killed at three moments: after it was added but before it was contacted, while the snapshot arrives,
/// and with the complete data. Each start uses the same command.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_killed_repeatedly_while_it_joins_becomes_a_voter_once() {
    let root = tempfile::tempdir().unwrap();
    let mut all = peers(&root, 4);
    for peer in &mut all {
        peer.rules = frequent_snapshots();
    }
    form_cluster(&mut all[..3]).await;
    let lead = leader(&all[..3]).await;
    for n in 0..300 {
        all[lead].put(&format!("/k/{}", n % 100), &"x".repeat(1000)).await.unwrap();
    }
    all[lead].until_purged(50).await;
    let mut proxy = TcpProxy::in_front_of(all[3].peer_listen).await;
    all[3].peer_advertised = proxy.at;
    let join = Start::Join(all[(lead + 1) % 3].client_listen.to_string());

    // No other member reaches it. The leader lists it as a learner, and the learner does not know that.
    proxy.close().await;
    all[3].start(join.clone()).await;
    let id = all[3].id();
    let deadline = soon();
    while !all[lead].consensus().status().members.iter().any(|member| member.id == id) {
        assert!(Instant::now() < deadline, "the new member is not added");
        sleep(Duration::from_millis(1)).await;
    }
    all[3].kill();

    all[3].start(join.clone()).await;
    assert_eq!(all[3].id(), id, "the member keeps its id");
    proxy.open().await;
    let snapshots = all[3].dir.join("snapshots");
    let arriving = || std::fs::read_dir(&snapshots).is_ok_and(|items| items.count() > 0);
    while !arriving() {
        assert!(Instant::now() < deadline, "no snapshot arrives");
        tokio::task::yield_now().await;
    }
    all[3].kill();

    all[3].start(join.clone()).await;
    assert_eq!(all[3].value("/k/7").await, Some("x".repeat(1000)));
    all[3].kill();

    all[3].start(join).await;
    let deadline = soon();
    while all[lead].voters() != ["a", "b", "c", "d"] {
        assert!(Instant::now() < deadline, "the new member does not become a voter: {:?}", all[lead].voters());
        sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(all[lead].consensus().status().members.len(), 4, "the new member is listed once");
    all[3].put("/from/d", "1").await.unwrap();
    assert_eq!(all[lead].value("/from/d").await.as_deref(), Some("1"));
    agree(&all).await;
}

/// The snapshots could not be removed, because each has a file beside its directory. So the command failed half-way on
/// every member that had taken a snapshot.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn force_new_cluster_can_be_repeated_after_a_crash_between_any_steps() {
    let root = tempfile::tempdir().unwrap();
    let mut peers = three_eager(&root).await;
    let lead = leader(&peers).await;
    for n in 0..200 {
        peers[lead].put(&format!("/k/{n}"), &"x".repeat(1000)).await.unwrap();
    }
    peers[lead].until_purged(50).await;
    peers[lead].put("/last", "1").await.unwrap();
    let id = peers[lead].id();
    let mut one = peers.swap_remove(lead);
    one.stop().await;
    drop(peers);
    let before = one.dir.clone();
    assert!(
        std::fs::read_dir(before.join("snapshots")).unwrap().count() > 1,
        "the folder has a snapshot and its metadata"
    );

    let after = root.path().join("after");
    copy_dir(&before, &after).unwrap();
    let name = one.name.clone();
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
        let crashed = root.path().join(format!("after-{}", done.len()));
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
        one.dir = crashed;
        one.start(Start::Single).await;
        one.joined_cluster().await.unwrap();
        assert_eq!(one.value("/last").await.as_deref(), Some("1"), "{done:?}");
        let put = one.put("/more", "1").await.unwrap();
        assert_eq!(put.outcome.revision.get(), again.revision.get() + 1, "{done:?}");
        assert_eq!(one.voters(), [one.name.clone()], "{done:?}");
        one.stop().await;
    }
}
