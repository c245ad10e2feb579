//! Logs with a wrong end: an unfinished record, and records that the disk lost after it had confirmed the sync.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Instant;

use quorate_tests::cluster::Cluster;
use quorate_tests::load::{Load, progress};
use quorate_tests::turn;

/// The newest file of a member's log.
fn newest(data: &Path) -> PathBuf {
    let files = fs::read_dir(data.join("log")).unwrap().map(|item| item.unwrap().path());
    files.filter(|path| path.extension().is_some_and(|extension| extension == "log")).max().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unfinished_record_at_the_end_of_the_log_is_ignored() {
    turn::half();
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    let load = Load::start(&client, 4);
    for member in 0..3 {
        progress(&client, 100).await;
        cluster.kill(member);
        // What a power failure leaves of an unacknowledged write: the header of a record (checksum, length 200,
        // complete) and a part of its bytes.
        let torn = [&[0x5a, 0xa5, 0x12, 0x34, 200, 0, 1][..], &[7; 60]].concat();
        let mut file = File::options().append(true).open(newest(&cluster.places[member].data)).unwrap();
        file.write_all(&torn).unwrap();
        progress(&client, 50).await;
        cluster.run(member);
        cluster.wait_for_leader().await;
    }
    load.verify(&cluster, &client).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_whose_log_lost_synced_entries_stops_and_can_be_replaced() {
    turn::half();
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    let load = Load::start(&client, 4);
    progress(&client, 100).await;
    let leader = cluster.wait_for_leader().await;
    let lost = (leader + 1) % 3;
    cluster.kill(lost);
    // The last record may be unacknowledged, because the member was killed before it noted the sync. So half of the
    // file is removed.
    let file = newest(&cluster.places[lost].data);
    let length = fs::metadata(&file).unwrap().len();
    File::options().write(true).open(&file).unwrap().set_len(length / 2).unwrap();
    // The member has lost entries that it had confirmed, so it must not vote or append. It must report that at once. It
    // used to wait silently while the leader sent it nothing.
    for _ in 0..2 {
        let started = Instant::now();
        cluster.run(lost);
        let output = cluster.ended(lost).await;
        println!("after {:?}: {}", started.elapsed(), output.lines().last().unwrap_or_default());
        for part in ["its end is gone", "remove this member from the cluster", "--join"] {
            assert!(output.contains(part), "{part:?} is missing in:\n{output}");
        }
    }
    progress(&client, 500).await;

    let name = cluster.places[lost].name.clone();
    let members = client.members().await.unwrap();
    let id = members.members.iter().find(|member| member.name == name).and_then(|member| member.id).unwrap();
    client.member_remove(id).await.unwrap();
    cluster.rejoin(lost, leader).await;
    load.verify(&cluster, &client).await;
}
