//! Logs with a wrong end: an unfinished record, and records that the disk lost after it had confirmed the sync.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::time::Instant;

use quorate_tests::cluster::Cluster;
use quorate_tests::load::{Load, progress};
use quorate_tests::segments::{segments, used_bytes};
use quorate_tests::turn;
use quorate_tests::wait::until;

/// Kills a member once it has applied the leader's present log. Returns the newest file of its log.
async fn kill_when_current(cluster: &mut Cluster, member: usize) -> PathBuf {
    let wanted = cluster.status(cluster.wait_for_leader().await).await.unwrap().last_log_index;
    until("the member to apply the log", || async {
        let index = cluster.status(member).await?.applied_index;
        if index >= wanted { Ok(()) } else { Err(index.to_string()) }
    })
    .await;
    cluster.kill(member);
    segments(&cluster.places[member].data).pop().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unfinished_record_at_the_end_of_the_log_is_ignored() {
    turn::half();
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    let load = Load::start(&client, 4);
    for member in 0..3 {
        progress(&client, 100).await;
        let file = kill_when_current(&mut cluster, member).await;
        // A power failure leaves a part of an unacknowledged write.
        let (torn, offset) = if member == 0 {
            // The start of a record, which is the salt of its segment. An earlier unsynced one has not arrived.
            (fs::read(&file).unwrap()[..12].to_vec(), used_bytes(&file) + 64)
        } else {
            // A later block of a record, without the first one. The margin spares zeros that end the last whole record.
            (vec![7; 4_096], (used_bytes(&file) + 64).next_multiple_of(4_096))
        };
        File::options().write(true).open(file).unwrap().write_all_at(&torn, offset).unwrap();
        progress(&client, 50).await;
        cluster.run(member);
        cluster.wait_for_leader().await;
    }
    assert!(cluster.process(0).output().contains("an unfinished write, which is dropped"));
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
    let file = kill_when_current(&mut cluster, lost).await;
    // The last record may be unacknowledged, because the member was killed before it noted the sync. So half of the
    // records are removed.
    let length = used_bytes(&file);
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
