//! The log on disks that change a bit, or have large sectors.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use quorate_consensus::store::state_dir::REJOIN_ADVICE;
use quorate_proto::MemberId;
use quorate_tests::cluster::{Cluster, DEFAULT_ELECTIONS};
use quorate_tests::load::{Load, progress};
use quorate_tests::process::binary;
use quorate_tests::segments::segments;
use quorate_tests::tmpfs::Tmpfs;
use quorate_tests::wait::{PATIENCE, until};
use quorate_tests::{foreign, turn};

const ILL: usize = 0;
const SOUND: usize = 1;
const LOST: usize = 2;
const VALUE_BYTES: usize = 512 << 10;
/// These values close two segments. The start of the third one is no longer in memory, and the store has flushed nothing.
const VALUES: usize = 44;
/// Offsets in a segment.
const IN_HEAD: u64 = 20;
const IN_VALUE: u64 = 100_000;
const ALARM: &str = "this member's log is damaged";

async fn fill(cluster: &Cluster) {
    let client = cluster.client().await;
    for n in 0..VALUES {
        client.put(format!("/large/{n}"), vec![7; VALUE_BYTES]).await.unwrap();
    }
    cluster.assert_same_digests().await;
}

async fn assert_filled(cluster: &Cluster) {
    let client = cluster.client().await;
    for n in 0..VALUES {
        let value = client.get(format!("/large/{n}")).await.unwrap().into_value().unwrap();
        assert!(value == vec![7; VALUE_BYTES], "value {n}");
    }
}

fn flip_bit(data: &Path, segment: usize, at: u64) {
    let (file, mut byte) = (File::options().read(true).write(true).open(&segments(data)[segment]).unwrap(), [0]);
    file.read_exact_at(&mut byte, at).unwrap();
    file.write_all_at(&[byte[0] ^ 1], at).unwrap();
    file.sync_all().unwrap();
}

async fn id_of(cluster: &Cluster, member: usize) -> MemberId {
    let members = cluster.client().await.members().await.unwrap().members;
    members.iter().find(|listed| listed.name == cluster.places[member].name).and_then(|listed| listed.id).unwrap()
}

/// Fills the logs, lets this member lead, and kills another one.
async fn lose_a_member(cluster: &mut Cluster, leader: usize) {
    fill(cluster).await;
    let (client, id) = (cluster.client().await, id_of(cluster, leader).await);
    until("the transfer", || client.transfer_leader(id)).await;
    cluster.kill(LOST);
}

async fn until_doctor_shows_damage(cluster: &Cluster) {
    until("the finding", || async {
        let mut doctor = tokio::process::Command::new(binary());
        doctor.args(["doctor", "--endpoints", &cluster.places[ILL].client]);
        let text = foreign::text(&foreign::output(&mut doctor, PATIENCE).await);
        if text.contains(ALARM) && text.contains("#a-member-is-damaged") { Ok(()) } else { Err(text) }
    })
    .await;
}

async fn assert_ends_as_damaged(cluster: &mut Cluster) {
    let output = cluster.ended(ILL).await;
    let reason = output.lines().rfind(|line| line.contains(REJOIN_ADVICE)).unwrap_or_else(|| panic!("{output}"));
    println!("{reason}");
    assert!(reason.contains("log is damaged") && reason.contains(".segment"), "{reason}");
    assert!(!["q-", "when Read", "std::"].iter().any(|name| reason.contains(name)), "{reason}");
}

async fn replace_lost(cluster: &mut Cluster) {
    let (client, id) = (cluster.client().await, id_of(cluster, LOST).await);
    until("the removal", || client.member_remove(id)).await;
    fs::remove_dir_all(&cluster.places[LOST].data).unwrap();
    cluster.run_joining(LOST, SOUND, &[]);
    cluster.wait_for_voters(3).await;
}

/// The join read the segment, and the leader ended. The last member had no quorum.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: tries many cases"]
async fn a_flipped_bit_in_any_segment_costs_no_quorum_beside_a_join() {
    turn::half();
    for (leader, segment) in [ILL, SOUND].into_iter().flat_map(|leader| (0..3).map(move |segment| (leader, segment))) {
        println!("member {leader} leads, segment {segment}");
        let mut cluster = Cluster::start(3).await;
        lose_a_member(&mut cluster, leader).await;
        let client = cluster.client().await;
        let load = Load::start(&client, 1);
        progress(&client, 5).await;
        flip_bit(&cluster.places[ILL].data, segment, IN_VALUE);
        replace_lost(&mut cluster).await;
        if leader == ILL {
            assert_ends_as_damaged(&mut cluster).await;
            cluster.run(ILL);
            cluster.wait_for_leader().await;
        }
        progress(&client, 20).await;
        load.verify(&cluster, &client).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: tries many cases"]
async fn a_member_starts_with_a_damaged_closed_segment_and_stays_while_it_is_needed() {
    turn::half();
    for (leader, segment, at) in [(ILL, 0, IN_VALUE), (SOUND, 1, IN_HEAD)] {
        let mut cluster = Cluster::start_with(3, &DEFAULT_ELECTIONS).await;
        lose_a_member(&mut cluster, leader).await;
        let client = cluster.client().await;
        let load = Load::start(&client, 1);
        progress(&client, 5).await;
        flip_bit(&cluster.places[ILL].data, segment, at);
        cluster.stop(ILL);
        cluster.run(ILL);
        until_doctor_shows_damage(&cluster).await;
        progress(&client, 20).await;
        replace_lost(&mut cluster).await;
        assert_ends_as_damaged(&mut cluster).await;
        progress(&client, 20).await;
        load.verify(&cluster, &client).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: writes several segments"]
async fn a_voter_that_needs_damaged_entries_gets_a_snapshot() {
    turn::half();
    let mut cluster = Cluster::start_with(3, &DEFAULT_ELECTIONS).await;
    cluster.stop(SOUND);
    fill(&cluster).await;
    let client = cluster.client().await;
    let load = Load::start(&client, 1);
    progress(&client, 5).await;
    cluster.kill(LOST);
    flip_bit(&cluster.places[ILL].data, 1, IN_VALUE);
    cluster.run(SOUND);
    progress(&client, 20).await;
    until_doctor_shows_damage(&cluster).await;
    assert!(cluster.process(SOUND).output().contains("snapshot installed"));
    cluster.kill(ILL);
    cluster.run(ILL);
    progress(&client, 20).await;
    load.verify(&cluster, &client).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: writes several segments"]
async fn a_member_whose_store_needs_a_damaged_entry_does_not_start_and_the_advice_loses_no_write() {
    turn::half();
    let mut cluster = Cluster::start(3).await;
    lose_a_member(&mut cluster, ILL).await;
    cluster.kill(ILL);
    fs::remove_dir_all(&cluster.places[LOST].data).unwrap();
    flip_bit(&cluster.places[ILL].data, 1, IN_VALUE);
    for _ in 0..2 {
        cluster.run(ILL);
        assert_ends_as_damaged(&mut cluster).await;
    }
    cluster.stop(SOUND);
    let mut arguments = cluster.places[SOUND].arguments();
    arguments.extend(["--force-new-cluster", "--yes"].map(str::to_owned));
    cluster.run_with(SOUND, &arguments);
    cluster.wait_for_leader().await;
    assert_filled(&cluster).await;
}

async fn kill_and_start(cluster: &mut Cluster) {
    cluster.kill(0);
    cluster.run(0);
    cluster.wait_for_leader().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: needs root for a loop device"]
async fn the_log_works_on_a_disk_with_sectors_of_16_kib() {
    turn::half();
    let disk = Tmpfs::with_sectors(4_096, 16 << 10);
    let mut cluster = Cluster::prepare(1, &[]);
    cluster.places[0].data = disk.data();
    cluster.run_all().await;
    fill(&cluster).await;
    cluster.client().await.put("/last", "write").await.unwrap();
    assert!(segments(&disk.data()).len() > 1);
    kill_and_start(&mut cluster).await;
    assert_filled(&cluster).await;
    assert_eq!(cluster.client().await.get("/last").await.unwrap().into_value().unwrap(), b"write".to_vec());
}
