//! Full disks under all members, and a failing disk under one member.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::StreamExt as _;
use quorate::{Client, Happened, Reason};
use quorate_tests::cluster::Cluster;
use quorate_tests::load::{Load, progress};
use quorate_tests::tmpfs::Tmpfs;
use quorate_tests::turn;
use quorate_tests::wait::until;

/// Incompressible bytes, different for each seed.
fn noise(seed: u64, bytes: usize) -> Bytes {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut noise = vec![0; bytes];
    for word in noise.as_chunks_mut().0 {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        *word = state.to_le_bytes();
    }
    noise.into()
}

const DISK_MIB: u64 = 512;
const WRITERS: u64 = 4;
/// The number of rounds of 32 puts of [`VALUE_BYTES`]. They need more space than the disk has above the reserve.
const ROUNDS: u32 = 2_000;
const VALUE_BYTES: usize = 16 << 10;

/// Puts until a member refuses for lack of space. Returns the acknowledged keys with the seeds of their values.
async fn fill(client: &Client, prefix: &'static str) -> BTreeMap<String, u64> {
    let full = Arc::new(AtomicBool::new(false));
    let writers = (0..WRITERS).map(|writer| {
        let (client, full) = (client.clone(), full.clone());
        tokio::spawn(async move {
            let mut acknowledged = BTreeMap::new();
            let mut n = 0;
            while !full.load(Ordering::Relaxed) {
                n += 1;
                let (key, seed) = (format!("{prefix}/{writer}/{n}"), writer << 32 | n);
                match client.put(key.clone(), noise(seed, VALUE_BYTES)).await {
                    Ok(_) => drop(acknowledged.insert(key, seed)),
                    Err(error) => {
                        assert_eq!(error.reason(), Some(Reason::DiskSpace), "{error}");
                        assert_eq!(error.happened(), Happened::No, "{error}");
                        assert!(error.to_string().contains("delete keys and compact"), "{error}");
                        full.store(true, Ordering::Relaxed);
                    }
                }
            }
            acknowledged
        })
    });
    let mut sum = BTreeMap::new();
    for writer in writers.collect::<Vec<_>>() {
        sum.extend(writer.await.unwrap());
    }
    sum
}

async fn assert_complete(client: &Client, prefix: &str, acknowledged: &BTreeMap<String, u64>) {
    let mut found = 0;
    let mut kvs = client.prefix(prefix).page_size(200).stream();
    while let Some(kv) = kvs.next().await {
        let kv = kv.unwrap();
        let seed = acknowledged.get(kv.key_text().as_ref()).expect("a key was not acknowledged");
        assert!(kv.value == noise(*seed, VALUE_BYTES), "{} has another value", kv.key_text());
        found += 1;
    }
    assert_eq!(found, acknowledged.len(), "an acknowledged write is lost");
}

async fn free_mib(cluster: &Cluster) -> Vec<u64> {
    let mut free = Vec::new();
    for i in cluster.running() {
        free.push(cluster.status(i).await.unwrap().disk_free_bytes >> 20);
    }
    free
}

/// The lowest free space of the disks so far, in MiB. Members must already use the disks.
fn least_free_mib(disks: &[Tmpfs]) -> Arc<AtomicU64> {
    let least = Arc::new(AtomicU64::new(u64::MAX));
    let seen = least.clone();
    let paths: Vec<_> = disks.iter().map(Tmpfs::data).collect();
    tokio::spawn(async move {
        let mut tick = tokio::time::interval(Duration::from_millis(10));
        loop {
            tick.tick().await;
            for path in &paths {
                let Ok(stat) = rustix::fs::statvfs(path) else { return };
                seen.fetch_min((stat.f_bavail * stat.f_frsize) >> 20, Ordering::Relaxed);
            }
        }
    });
    least
}

async fn puts_succeed(client: &Client) {
    until("puts to succeed again", || async {
        client.put("/after", "space").await.map(drop).map_err(|error| error.to_string())
    })
    .await;
}

/// Starts members on these disks, with a reserve of 256 MiB.
async fn on_small_disks(disks: &[Tmpfs]) -> Cluster {
    let flags = ["--disk-reserve-bytes", "268435456", "--snapshot-log-bytes", "4194304"];
    let mut cluster = Cluster::prepare(disks.len(), &flags);
    for (place, disk) in cluster.places.iter_mut().zip(disks) {
        place.data = disk.data();
    }
    cluster.run_all().await;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: mounts small disks, which needs root"]
async fn members_refuse_puts_before_their_disks_are_full_and_recover_on_larger_disks() {
    turn::half();
    let disks = Tmpfs::mount_many(3, 512);
    let mut cluster = on_small_disks(&disks).await;
    let client = cluster.client().await;
    let mut acknowledged = fill(&client, "/fill").await;
    println!("{} puts of {VALUE_BYTES} bytes, free {:?} MiB", acknowledged.len(), free_mib(&cluster).await);

    // The databases may free space in the background, after which the members accept puts again. To prevent that, all
    // free space except half of the reserve is removed. Less would not be enough, because the compaction below and puts
    // that are already accepted need space, too.
    for (disk, free) in disks.iter().zip(free_mib(&cluster).await) {
        disk.resize(u32::try_from(DISK_MIB - free + 128).unwrap());
    }
    // Puts are refused repeatedly, but everything else works. The leader hears of the smaller disks a little later. Until
    // then, the reports lie around the reserve, and it may accept a put after it has refused one.
    until("twenty refusals in a row", || async {
        for _ in 0..20 {
            match client.put("/more", "x").await {
                Err(error) if error.reason() == Some(Reason::DiskSpace) => assert_eq!(error.happened(), Happened::No),
                other => return Err(format!("{other:?}")),
            }
        }
        Ok(())
    })
    .await;
    let more = client.delete("/more").await.unwrap().deleted;
    assert!(more <= 1);
    assert_complete(&client, "/fill/", &acknowledged).await;
    for n in 1..=50 {
        let key = format!("/fill/0/{n}");
        assert_eq!(client.delete(key.clone()).await.unwrap().deleted, 1);
        acknowledged.remove(&key);
    }
    let revision = client.get("/fill").await.unwrap().header.revision;
    client.compact(revision).await.unwrap();
    for i in 0..3 {
        assert!(cluster.process(i).ended().is_none(), "a full disk ended a member");
    }
    assert!(free_mib(&cluster).await.iter().all(|free| *free > 0), "the reserve was used up");

    for disk in &disks {
        disk.resize(1024);
    }
    puts_succeed(&client).await;
    assert_complete(&client, "/fill/", &acknowledged).await;
    cluster.assert_same_digests().await;
}

/// Recovery used to depend on luck. The log kept its entries, snapshots kept replaced tables, and deleted keys stayed
/// on disk until the databases merged their tables. That merge could take the last byte.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: mounts small disks, which needs root"]
async fn members_recover_from_full_disks_after_deletes_and_a_compaction() {
    turn::alone();
    let disks = Tmpfs::mount_many(3, 512);
    let mut cluster = on_small_disks(&disks).await;
    let client = cluster.client().await;
    let least = least_free_mib(&disks);
    for (prefix, kept) in [("/one", 20), ("/two", 20), ("/three", 20)] {
        let acknowledged = fill(&client, prefix).await;
        println!("{} puts of {VALUE_BYTES} bytes, free {:?} MiB", acknowledged.len(), free_mib(&cluster).await);
        let (kept, rest): (BTreeMap<_, _>, BTreeMap<_, _>) =
            acknowledged.into_iter().enumerate().partition(|(i, _)| *i < kept);
        let deletes = rest.into_values().map(|(key, _)| client.delete(key).into_future());
        let mut deletes = futures::stream::iter(deletes).buffer_unordered(32);
        while let Some(deleted) = deletes.next().await {
            assert_eq!(deleted.unwrap().deleted, 1, "a delete failed");
        }
        let revision = client.get(prefix).await.unwrap().header.revision;
        client.compact(revision).await.unwrap();
        let started = Instant::now();
        puts_succeed(&client).await;
        // This must last: a member frees space on its own until 1.25 times the reserve of 256 MiB is free.
        until("free space of 1.25 times the reserve", || async {
            let free = free_mib(&cluster).await;
            if free.iter().all(|free| *free >= 320) { Ok(free) } else { Err(free) }
        })
        .await;
        println!("recovered {:?} after the compaction, free {:?} MiB", started.elapsed(), free_mib(&cluster).await);
        let kept: BTreeMap<String, u64> = kept.into_values().collect();
        assert_complete(&client, &format!("{prefix}/"), &kept).await;
        for i in 0..3 {
            assert!(cluster.process(i).ended().is_none(), "a full disk ended a member");
        }
    }
    // A quarter of the reserve is not available to merges.
    let least = least.load(Ordering::Relaxed);
    println!("least free {least} MiB");
    assert!(least < DISK_MIB, "the free space was never measured");
    assert!(least >= 32, "merges used the last quarter of the reserve: {least} MiB");
    cluster.assert_same_digests().await;
}

/// A merge of tables needs as much space as they have before it frees any. A store that was large compared with the
/// free space took the last byte, merged nothing after that, and blocked all writes for ever because of too many
/// unmerged tables.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: mounts small disks, which needs root"]
async fn merges_of_a_large_store_leave_free_space_and_do_not_block_writes() {
    turn::alone();
    let disks = Tmpfs::mount_many(1, 1100);
    let mut cluster = on_small_disks(&disks).await;
    let client = cluster.client().await;
    let (mut refused, mut least, mut n) = (0, u64::MAX, 0_u64);
    // The disk is full after about half of the rounds. After that most puts are refused.
    for round in 0..ROUNDS {
        let puts = (0..32).map(|_| {
            n += 1;
            // The order of the keys is random, so each table has keys of the whole range.
            let key = format!("/large/{:x}", n.wrapping_mul(0x9e37_79b9_7f4a_7c15_u64));
            client.put(key, noise(n, VALUE_BYTES)).into_future()
        });
        for put in futures::future::join_all(puts).await {
            if let Err(error) = put {
                assert_eq!(error.reason(), Some(Reason::DiskSpace), "round {round}: {error}");
                refused += 1;
            }
        }
        let free = free_mib(&cluster).await[0];
        least = least.min(free);
        assert!(cluster.process(0).ended().is_none(), "a full disk ended a member");
    }
    println!("{n} puts of {VALUE_BYTES} bytes, {refused} refused, least free {least} MiB");
    assert!(refused > 0, "the disk was never full");
    // A member that frees space may use the other three quarters of the reserve for it.
    assert!(least >= 64, "the last quarter of the reserve was used: {least} MiB");
    let unmerged = tables(&cluster.places[0].data);
    disks[0].resize(4096);
    puts_succeed(&client).await;
    until("tables to be merged again", || async {
        let now = tables(&cluster.places[0].data);
        if now <= unmerged / 2 { Ok(now) } else { Err(now) }
    })
    .await;
    println!("{unmerged} tables, then {}", tables(&cluster.places[0].data));
}

fn tables(data: &Path) -> usize {
    let state = std::fs::read_dir(data.join("state")).unwrap().map(|item| item.unwrap().path());
    let files = state.filter(|path| path.is_dir()).flat_map(|epoch| std::fs::read_dir(epoch).unwrap());
    files.filter(|file| file.as_ref().unwrap().path().extension().is_some_and(|is| is == "sst")).count()
}

/// Waits until the member has the leader's log. False: the member has ended. A member that is far behind receives
/// snapshots, which it refuses for lack of space, and continues to run.
async fn keeps_up(cluster: &Cluster, member: usize, leader: usize) -> bool {
    let wanted = cluster.status(leader).await.expect("the leader answers").last_log_index;
    let status = until("the member to receive the log, or to end", || async {
        match cluster.status(member).await {
            Ok(status) if status.last_log_index < wanted => Err(status.last_log_index),
            status => Ok(status),
        }
    });
    status.await.is_ok()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: mounts small disks, which needs root"]
async fn a_full_disk_stops_only_its_own_member() {
    turn::half();
    let disks = Tmpfs::mount_many(3, 2048);
    // The reserve is small, so the disk is full before the members refuse puts.
    let mut cluster = Cluster::prepare(3, &["--disk-reserve-bytes", "1048576"]);
    for (place, disk) in cluster.places.iter_mut().zip(&disks) {
        place.data = disk.data();
    }
    cluster.run_all().await;
    let leader = cluster.wait_for_leader().await;
    let follower = (leader + 1) % 3;
    let client = cluster.client().await;
    let load = Load::start(&client, 2);
    progress(&client, 50).await;

    disks[follower].fill();
    let large = noise(7, 256 << 10);
    let mut n = 0;
    while keeps_up(&cluster, follower, leader).await {
        client.put("/large", large.clone()).await.unwrap();
        n += 1;
        assert!(n < 2_000, "a disk without space accepted {n} large values");
    }
    let output = cluster.ended(follower).await;
    println!("{}", output.lines().last().unwrap_or_default());
    assert!(output.contains("No space left on device") && output.contains("give the member more disk"), "{output}");

    progress(&client, 100).await;
    client.get("/large").await.unwrap();
    // Without space the member does not start, and its message says what to do. Its end has freed reserved blocks.
    disks[follower].fill();
    cluster.run(follower);
    let output = cluster.ended(follower).await;
    println!("{}", output.lines().last().unwrap_or_default());
    let last = output.lines().last().unwrap_or_default();
    assert!(last.contains("No space left on device") && last.contains("disk"), "{output}");
    disks[follower].unfill();
    cluster.run(follower);
    cluster.wait_for_leader().await;
    let report = load.verify(&cluster, &client).await;
    assert!(report.refused.is_empty(), "{:?}", report.refused);
}
