//! The documented recovery procedures (docs/operate/runbook.md): after the loss of a disk, from a snapshot, and after the
//! loss of a majority. A client's token, watch, reflector and lease from before never go backwards.

mod disasters;
pub mod guards;
mod holders;
mod model;
mod proofs;
mod rehearsal;

use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

use futures::StreamExt as _;
use quorate::{Client, ClientBuilder, Reason, Reflector, Revision, WatchStream};
use quorate_tests::cluster::Cluster;
use quorate_tests::process::binary;
use quorate_tests::wait::{PATIENCE, until};

async fn client(endpoints: &[String]) -> Client {
    ClientBuilder::default().endpoints(endpoints).deadline(Duration::from_secs(30)).connect().await.unwrap()
}

fn quorate(arguments: &[&str]) -> Output {
    let output = Command::new(binary()).args(arguments).output().expect("run quorate");
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "quorate {arguments:?} failed: {text}");
    output
}

/// What a client has from before the recovery.
struct Held {
    client: Client,
    token: Revision,
    watch: WatchStream,
    reflector: Reflector,
}

impl Held {
    async fn take(endpoints: &[String]) -> Self {
        let client = client(endpoints).await;
        client.put("/config/a", "1").await.unwrap();
        let token = client.put("/locks/x", "me").await.unwrap().header.revision;
        let watch = client.watch("/config").subtree().start().await.unwrap();
        let reflector = client.reflector("/config").await.unwrap();
        Self { client, token, watch, reflector }
    }

    /// Checks the client after a recovery that created a new cluster: it sees nothing older than before.
    async fn assert_nothing_goes_backwards(mut self, seen: Revision) {
        let put = until("a write", || async {
            self.client.put("/config/b", "after").await.map_err(|error| error.to_string())
        })
        .await;
        assert!(
            put.header.revision.0 >= seen.0 + 1_000_000_000,
            "the revision was not raised: {}",
            put.header.revision
        );
        // A new token is higher than all earlier ones.
        assert!(put.header.revision > self.token);
        // The reflector receives the new content, and its revision does not fall.
        self.reflector.wait_until(put.header.revision).await.unwrap();
        assert!(self.reflector.revision() >= seen);
        assert_eq!(self.reflector.get("/config/b").unwrap().value, "after");
        // The watch must report that it missed events.
        let error = loop {
            match tokio::time::timeout(PATIENCE, self.watch.next()).await.expect("the watch reports an error") {
                Some(Ok(events)) => {
                    assert!(events.revision.0 < 1_000_000_000, "the watch continued without the missed events");
                }
                Some(Err(error)) => break error,
                None => panic!("the watch ended without an error"),
            }
        };
        assert_eq!(error.reason(), Some(Reason::Compacted), "{error}");
        let oldest = self.client.status().await.unwrap().compact_revision;
        assert!(error.to_string().contains(&format!("begins at {oldest}")), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_lost_its_disk_joins_as_a_new_member() {
    let mut cluster = Cluster::start(3).await;
    let mut held = Held::take(&cluster.endpoints()).await;
    let guard = held.client.lease(Duration::from_mins(10)).grant().await.unwrap();
    held.client.put("/config/mine", "x").lease(&guard).await.unwrap();
    let lost = (0..3).find(|i| cluster.processes[*i].is_some()).unwrap();
    let lost_id = cluster.status(lost).await.unwrap().member.unwrap().id;
    cluster.kill(lost);
    std::fs::remove_dir_all(&cluster.places[lost].data).unwrap();

    // A member with an empty disk must not join as if it were new.
    cluster.run(lost);
    let status = cluster.process(lost).wait();
    let output = cluster.process(lost).output();
    assert!(!status.success() && output.contains("--join") && output.contains("remove"), "{output}");
    cluster.processes[lost] = None;

    let id = quorate::MemberId::new(lost_id).unwrap();
    held.client.member_remove(id).await.unwrap();
    cluster.rejoin(lost, (lost + 1) % 3).await;
    cluster.wait_for_leader().await;
    cluster.assert_same_digests().await;

    // The cluster is still the same, so the client has lost nothing.
    guard.check().unwrap();
    let put = held.client.put("/config/a", "2").await.unwrap();
    assert!(put.header.revision > held.token && put.header.revision.0 < 1_000_000_000);
    held.reflector.wait_until(put.header.revision).await.unwrap();
    let mut reached = Revision(0);
    while reached < put.header.revision {
        let events = held.watch.next().await.unwrap().unwrap();
        assert!(events.revision >= reached, "the watch went backwards");
        reached = events.revision;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_cluster_never_reuses_a_revision() {
    let mut cluster = Cluster::start(1).await;
    let held = Held::take(&cluster.endpoints()).await;
    let lease = held.client.lease(Duration::from_mins(10)).grant_unattended().await.unwrap();
    held.client.put("/owned", "x").lease(lease.id).await.unwrap();
    let archive = cluster.dir().join("backup.qsnap");
    let archive = archive.to_str().unwrap();
    quorate(&["--endpoints", &cluster.places[0].client, "snapshot", "save", archive]);
    // The restore loses this write, as expected, but its revision is never used again.
    let after = held.client.put("/config/late", "x").await.unwrap().header.revision;
    held.reflector.wait_until(after).await.unwrap();
    let old_id = cluster.status(0).await.unwrap().header.unwrap().cluster_id;
    cluster.stop(0);

    let place = &cluster.places[0];
    let data = cluster.dir().join("restored");
    let restore = |to: &Path| {
        let to = to.to_str().unwrap().to_owned();
        Command::new(binary())
            .args(["snapshot", "restore", archive, "--data-dir", &to, "--name", &place.name])
            .args(["--listen", &place.client, "--peer-listen", &place.peer])
            .output()
            .unwrap()
    };
    // A new file system has this directory, and counts as empty.
    std::fs::create_dir_all(data.join("lost+found")).unwrap();
    let done = restore(&data);
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    let again = restore(&data);
    assert!(!again.status.success(), "the restore replaced data");
    cluster.places[0].data = data;
    cluster.run(0);
    cluster.wait_for_leader().await;

    assert_ne!(cluster.status(0).await.unwrap().header.unwrap().cluster_id, old_id);
    let fresh = client(&cluster.endpoints()).await;
    assert_eq!(fresh.get("/owned").await.unwrap().kv.unwrap().lease, Some(lease.id));
    let left = fresh.lease_time_to_live(lease.id).await.unwrap().remaining.unwrap();
    assert!(left > Duration::from_secs(500), "a restored lease has its full time: {left:?}");
    assert!(fresh.get("/config/late").await.unwrap().kv.is_none());
    held.assert_nothing_goes_backwards(after).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_member_continues_a_cluster_that_lost_its_majority() {
    let mut cluster = Cluster::start(3).await;
    let held = Held::take(&cluster.endpoints()).await;
    let seen = held.client.put("/config/last", "x").await.unwrap().header.revision;
    held.reflector.wait_until(seen).await.unwrap();
    cluster.assert_same_digests().await;
    for i in 0..3 {
        cluster.kill(i);
    }
    for i in 1..3 {
        std::fs::remove_dir_all(&cluster.places[i].data).unwrap();
    }
    let mut arguments = cluster.places[0].arguments();
    arguments.extend(["--force-new-cluster".to_owned()]);
    // The command asks for a confirmation, which no terminal can give here.
    cluster.run_with(0, &arguments);
    assert!(!cluster.process(0).wait().success(), "it continued without a confirmation");
    cluster.processes[0] = None;
    arguments.push("--yes".to_owned());
    let key_file = cluster.places[0].data.join("session-key");
    let old_key = std::fs::read(&key_file).unwrap();
    cluster.run_with(0, &arguments);
    cluster.wait_for_leader().await;
    assert!(std::fs::read(&key_file).unwrap() != old_key, "sessions of the old cluster are valid in the new one");

    let alone = client(&[format!("http://{}", cluster.places[0].client)]).await;
    assert!(alone.get("/config/last").await.unwrap().kv.is_some(), "an acknowledged write is lost");
    for i in 1..3 {
        let mut arguments = cluster.places[i].arguments();
        arguments.extend(["--join".to_owned(), cluster.places[0].client.clone()]);
        cluster.run_with(i, &arguments);
    }
    cluster.wait_for_voters(3).await;
    held.assert_nothing_goes_backwards(seen).await;
    cluster.wait_for_leader().await;
    cluster.assert_same_digests().await;
}
