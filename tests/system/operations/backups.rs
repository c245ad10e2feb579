//! Scheduled backups, the check of a snapshot file, and restores that stop at a revision or a time. Each is tested by
//! restoring.

use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use prost_types::Timestamp;
use quorate_tests::cluster::Cluster;
use quorate_tests::process::binary;
use quorate_tests::wait::until;
use serde_json::Value as Json;

use super::{Ran, etcdctl, quorate, run, web};

/// Replaces the only member by one that is restored from a file. It starts if the restore succeeds.
async fn restore(cluster: &mut Cluster, file: &Path, flags: &str) -> Ran {
    if cluster.processes[0].is_some() {
        cluster.stop(0);
    }
    let place = &cluster.places[0];
    std::fs::remove_dir_all(&place.data).unwrap();
    let ran =
        run(binary(), &format!("snapshot restore {} {} {flags}", file.display(), place.arguments().join(" "))).await;
    if ran.code == 0 {
        cluster.run_all().await;
    }
    ran
}

/// All keys with their values, and `*` after those with a lease.
async fn content(cluster: &Cluster) -> Vec<String> {
    let all = web(cluster, 0).ok("GET /v1/keys/?recursive", "").await;
    let shown = |kv: &Json| format!("{}={}{}", kv["key"], kv["value"], if kv["lease_id"].is_null() { "" } else { "*" });
    all["kvs"].as_array().unwrap().iter().map(|kv| shown(kv).replace('"', "")).collect()
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let all = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let mut files: Vec<_> = all.filter(|path| path.extension().is_some_and(|extension| extension == "qsnap")).collect();
    files.sort();
    files
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_keeps_its_newest_backups_and_they_restore() {
    let dir = tempfile::tempdir().unwrap();
    let foreign = dir.path().join("a-copy.qsnap");
    std::fs::write(&foreign, "").unwrap();
    let flags = ["--backup-dir", dir.path().to_str().unwrap(), "--backup-interval-s", "1s", "--backup-keep", "2"];
    let mut cluster = Cluster::start_with(1, &flags).await;
    web(&cluster, 0).ok("PUT /v1/keys/a", "1").await;
    let copy = cluster.dir().join("copy");
    let old = until("the first backup", || async { files(dir.path()).get(1).cloned().ok_or(()) }).await;
    until("two backups, of which the newest has the key", || async {
        let files = files(dir.path());
        if files.len() != 3 || files[0] != foreign || files[1] == old || std::fs::copy(&files[2], &copy).is_err() {
            return Err(format!("{files:?}"));
        }
        let verified = run(binary(), &format!("snapshot verify {} --output json", copy.display())).await.ok();
        if serde_json::from_str::<Json>(&verified).unwrap()["revision"] == 2 { Ok(()) } else { Err(verified) }
    })
    .await;
    restore(&mut cluster, &copy, "").await.ok();
    assert_eq!(content(&cluster).await, ["/a=1"]);

    let intact = std::fs::read(&copy).unwrap();
    let mut changed = intact.clone();
    changed[intact.len() / 2] ^= 1;
    for damaged in [&intact[..intact.len() - 1], &changed, b"", b"a text"] {
        std::fs::write(&copy, damaged).unwrap();
        run(binary(), &format!("snapshot verify {}", copy.display())).await.assert(1, "copy: ");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_starts_empty_keeps_the_backups_of_the_lost_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let flags = ["--backup-dir", dir.path().to_str().unwrap(), "--backup-interval-s", "1s", "--backup-keep", "1"];
    let mut cluster = Cluster::start_with(1, &flags).await;
    until("a backup", || async { files(dir.path()).pop().ok_or(()) }).await;
    cluster.stop(0);
    std::fs::write(dir.path().join("n1-2020-01-01T000000Z.qsnap"), "unreadable").unwrap();
    let read = |files: &[PathBuf]| files.iter().map(|file| std::fs::read(file).ok()).collect::<Vec<_>>();
    let lost = files(dir.path());
    let saved = read(&lost);

    std::fs::remove_dir_all(&cluster.places[0].data).unwrap();
    cluster.run_all().await;
    let own = || async { files(dir.path()).into_iter().find(|file| !lost.contains(file)).ok_or(()) };
    let first = until("a backup of the new cluster", own).await;
    until("its deletion", || async { if first.exists() { Err(()) } else { Ok(()) } }).await;
    assert!(read(&lost) == saved, "{:?} are left of {lost:?}", files(dir.path()));
    let alarms = cluster.status(0).await.unwrap().alarms;
    let alarm = format!("are in backup-dir: {}, the newest is {}.", lost.len(), lost.last().unwrap().display());
    assert!(alarms.len() == 1 && alarms[0].contains(&alarm), "{alarms:?}");
    assert_eq!(web(&cluster, 0).metric("quorate_alarms").await, Some(1.0));

    for file in &lost {
        std::fs::remove_file(file).unwrap();
    }
    until("the end of the alarm", || async {
        let alarms = cluster.status(0).await.unwrap().alarms;
        if alarms.is_empty() { Ok(()) } else { Err(alarms) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_store_gives_no_snapshot_and_no_backup() {
    let dir = tempfile::tempdir().unwrap();
    let flags = ["--backup-dir", dir.path().to_str().unwrap(), "--backup-interval-s", "1s"];
    let cluster = Cluster::start_with(1, &flags).await;
    let value = "a value that lies in a table. ".repeat(1_000);
    web(&cluster, 0).ok("PUT /v1/keys/a", value.clone()).await;
    let save = format!("snapshot save --overwrite {}/saved", cluster.dir().display());
    // The snapshot writes the table.
    quorate(&cluster, &save).await.ok();
    let stores = cluster.places[0].data.join("state").read_dir().unwrap().map(|entry| entry.unwrap().path());
    let stores = stores.filter(|store| store.file_name().unwrap().to_str().unwrap().starts_with("epoch-"));
    let mut damaged = 0;
    for table in stores.flat_map(|store| store.read_dir().unwrap()).map(|entry| entry.unwrap().path()) {
        let bytes = std::fs::read(&table).unwrap_or_default();
        if let Some(at) = bytes.windows(100).position(|window| window == &value.as_bytes()[..100]) {
            std::fs::File::options().write(true).open(&table).unwrap().write_all_at(b"damaged!", at as u64).unwrap();
            damaged += 1;
        }
    }
    assert_eq!(damaged, 1);
    quorate(&cluster, &save).await.assert(4, "the store in the snapshot is damaged");
    until("the alarm", || async {
        let alarms = cluster.status(0).await.unwrap().alarms;
        if alarms.concat().contains("the store in the snapshot is damaged") { Ok(()) } else { Err(alarms) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_of_etcdctl_is_verified_and_restored() {
    let mut cluster = Cluster::start(1).await;
    web(&cluster, 0).ok("PUT /v1/keys/a", "1").await;
    let file = cluster.dir().join("snapshot.db");
    etcdctl(&cluster.places[0].client, &format!("snapshot save {}", file.display())).await.ok();
    assert_eq!(file.metadata().unwrap().len() % 512, 32);
    run(binary(), &format!("snapshot verify {}", file.display())).await.assert(0, "revision 2");
    restore(&mut cluster, &file, "").await.ok();
    assert_eq!(content(&cluster).await, ["/a=1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_stops_at_a_revision_or_a_time() {
    let mut cluster = Cluster::start(1).await;
    let (web, file) = (web(&cluster, 0), cluster.dir().join("backup"));
    for lease in ["a", "b"] {
        web.ok(&format!("POST /v1/leases?ttl=1h&lease={lease}"), "").await;
    }
    for key in ["same", "changed", "dir/deleted", "lives?lease=a", "ends?lease=b", "moved?ttl=1h", "own?ttl=1h"] {
        web.ok(&format!("PUT /v1/keys/{key}"), "old").await;
    }
    let last = web.ok("GET /v1/keys/own", "").await["kv"].take();
    let last_ms = last["modified_unix_ms"].as_i64().unwrap();
    until("a later millisecond", || async {
        web.ok("GET /v1/status", "").await["now_unix_ms"].as_i64().filter(|now| *now > last_ms).ok_or(())
    })
    .await;
    for line in ["PUT /v1/keys/changed", "PUT /v1/keys/new/key", "PUT /v1/keys/own?ttl=2h"] {
        web.ok(line, "new").await;
    }
    for line in ["DELETE /v1/keys/dir?recursive", "DELETE /v1/keys/lives", "DELETE /v1/leases/b"] {
        web.ok(line, "").await;
    }
    web.ok("POST /v1/kv/move", r#"{"from": "/moved", "to": "/there", "keep_leases": true}"#).await;
    quorate(&cluster, "compact 3").await.ok();
    quorate(&cluster, &format!("snapshot save {}", file.display())).await.ok();

    let time = |ms: i64| Timestamp { seconds: ms / 1_000, nanos: i32::try_from(ms % 1_000).unwrap() * 1_000_000 };
    for point in [format!("--revision {}", last["mod_revision"]), format!("--time {}", time(last_ms))] {
        let ran = restore(&mut cluster, &file, &point).await;
        ran.assert(0, "the keys have their values of revision 8");
        ran.assert(0, "left out because their lease has ended: 1");
        assert_eq!(
            content(&cluster).await,
            ["/changed=old", "/dir/deleted=old", "/lives=old*", "/moved=old*", "/own=old*", "/same=old"]
        );
        assert_eq!(
            quorate(&cluster, "ls /").await.ok().split_whitespace().collect::<Vec<_>>(),
            ["changed", "dir/", "lives", "moved", "own", "same"]
        );
        assert!(web.ok("PUT /v1/keys/after", "").await["header"]["revision"].as_i64() > Some(1_000_000_000));
    }
    for point in ["--revision 2", "--revision 16"] {
        restore(&mut cluster, &file, point).await.assert(1, "the snapshot has the revisions 3 to 15");
    }
    restore(&mut cluster, &file, "--time 2100-01-01T00:00:00Z").await.assert(0, "no change after this time");
    restore(&mut cluster, &file, "--time 2020-01-01T00:00:00+01:00").await.assert(1, "no change up to this time");
    assert_eq!(std::fs::read_dir(&cluster.places[0].data).unwrap().count(), 0, "a refused restore leaves nothing");
    restore(&mut cluster, &file, "--time 2020-01-01T00:00:00").await.assert(2, "a zone");
}

#[tokio::test(flavor = "multi_thread")]
async fn no_rule_refuses_the_restore_of_an_earlier_revision() {
    let mut cluster = Cluster::start(1).await;
    let file = cluster.dir().join("backup");
    for line in ["put /c/a a-long-value", "put /c/a 1", "put /c/b 2", "put /c/c 3"] {
        quorate(&cluster, line).await.ok();
    }
    for line in ["set /c --value-bytes 1 --deletes 0/1d --writes 0/1d --keep 5", "freeze /c"] {
        quorate(&cluster, &format!("rule {line}")).await.ok();
    }
    quorate(&cluster, &format!("snapshot save {}", file.display())).await.ok();

    restore(&mut cluster, &file, "--revision 2").await.assert(0, "the keys have their values of revision 2");
    assert_eq!(content(&cluster).await, ["/c/a=a-long-value"]);
    let rule = web(&cluster, 0).ok("GET /v1/rules", "").await["rules"][0].take();
    assert_eq!((&rule["keys"], &rule["bytes"]), (&1.into(), &16.into()), "{rule}");
    quorate(&cluster, "put /c/a 2").await.assert(11, "frozen");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_with_a_wrong_date_does_not_outlast_newer_ones() {
    let dir = tempfile::tempdir().unwrap();
    let flags = ["--backup-dir", dir.path().to_str().unwrap(), "--backup-interval-s", "1", "--backup-keep", "2"];
    let cluster = Cluster::start_with(1, &flags).await;
    let misdated = dir.path().join("n1-2999-01-01T000000Z.qsnap");
    quorate(&cluster, &format!("snapshot save {}", misdated.display())).await.ok();
    quorate(&cluster, "put /a 1").await.ok();
    until("the old backup is deleted", || async { if misdated.exists() { Err("it exists") } else { Ok(()) } }).await;
}
