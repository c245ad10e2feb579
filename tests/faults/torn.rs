//! Logs with a wrong end: an unfinished record, and records that the disk lost after it had confirmed the sync.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::Instant;

use quorate_state::versions::{LOG_SEGMENTS, STATE_VERSION};
use quorate_tests::cluster::Cluster;
use quorate_tests::load::{Load, progress};
use quorate_tests::segments::{segments, used_bytes};
use quorate_tests::turn;
use quorate_tests::wait::until;

/// The last state version whose log is a database. An upgraded cluster stays there until `upgrade finish`.
const DATABASE: u32 = LOG_SEGMENTS - 1;

async fn start_at(version: u32) -> Cluster {
    turn::half();
    let mut cluster = Cluster::prepare(3, &["--state-version-max", &version.to_string()]);
    cluster.run_all().await;
    cluster.wait_for_state_version(version).await;
    cluster
}

/// Kills a member once it has applied the leader's present log. Returns the newest file of its log.
async fn kill_when_current(cluster: &mut Cluster, member: usize, version: u32) -> PathBuf {
    let wanted = cluster.status(cluster.wait_for_leader().await).await.unwrap().last_log_index;
    until("the member to apply the log", || async {
        let index = cluster.status(member).await?.applied_index;
        if index >= wanted { Ok(()) } else { Err(index.to_string()) }
    })
    .await;
    cluster.kill(member);
    let data = &cluster.places[member].data;
    if version < LOG_SEGMENTS { write_ahead_log(data) } else { segments(data).pop().unwrap() }
}

fn write_ahead_log(data: &Path) -> PathBuf {
    let files = fs::read_dir(data.join("log")).unwrap().map(|item| item.unwrap().path());
    files.filter(|path| path.extension().is_some_and(|extension| extension == "log")).max().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unfinished_record_at_the_end_of_the_log_is_ignored() {
    unfinished_record(STATE_VERSION).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unfinished_record_at_the_end_of_a_log_database_is_ignored() {
    unfinished_record(DATABASE).await;
}

async fn unfinished_record(version: u32) {
    let mut cluster = start_at(version).await;
    let client = cluster.client().await;
    let load = Load::start(&client, 4);
    for member in 0..3 {
        progress(&client, 100).await;
        let file = kill_when_current(&mut cluster, member, version).await;
        // A power failure leaves a part of an unacknowledged write.
        let (torn, offset) = if version < LOG_SEGMENTS {
            // The header of a record (checksum, length 200, complete) and its first bytes.
            ([&[0x5a, 0xa5, 0x12, 0x34, 200, 0, 1][..], &[7; 60]].concat(), fs::metadata(&file).unwrap().len())
        } else if member == 0 {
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
    assert_eq!(cluster.process(0).output().contains("an unfinished write, which is dropped"), version >= LOG_SEGMENTS);
    load.verify(&cluster, &client).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_whose_log_lost_synced_entries_stops_and_can_be_replaced() {
    lost_entries(STATE_VERSION).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_whose_log_database_lost_synced_entries_stops_and_can_be_replaced() {
    lost_entries(DATABASE).await;
}

async fn lost_entries(version: u32) {
    let mut cluster = start_at(version).await;
    let client = cluster.client().await;
    let load = Load::start(&client, 4);
    progress(&client, 100).await;
    let leader = cluster.wait_for_leader().await;
    let lost = (leader + 1) % 3;
    let file = kill_when_current(&mut cluster, lost, version).await;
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
