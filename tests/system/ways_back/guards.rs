//! A recovery says what it has, and refuses to make things worse.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use quorate_consensus::data_dir::Mark;
use quorate_consensus::log::disk::{LogDisk as _, LogOp, MemberLog};
use quorate_tests::certificates::Authority;
use quorate_tests::chaos::{Forwarder, Route};
use quorate_tests::cluster::Cluster;
use quorate_tests::copy::copy_dir;
use quorate_tests::process::{binary, without_settings};
use quorate_tests::{address, foreign};

use super::rehearsal::{EXISTING, FORCE, Rehearsal};

/// Runs a command with the flags of member `i`. It must end with `code`, and print each text.
#[track_caller]
pub fn says(rehearsal: &Rehearsal, i: usize, command: &str, code: i32, texts: &[&str]) {
    let mut program = without_settings(Command::new("timeout"));
    program.arg("60").arg(binary()).args(command.split(' ')).args(rehearsal.cluster.places[i].arguments());
    let output = program.output().unwrap();
    let text = foreign::text(&output);
    assert!(
        output.status.code() == Some(code) && texts.iter().all(|part| text.contains(part)),
        "{}: {text}",
        output.status
    );
}

pub fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    paths
        .flat_map(|path| if path.is_dir() { files(&path) } else { [(path.clone(), fs::read(path).unwrap())].into() })
        .collect()
}

pub async fn single() -> Rehearsal {
    let rehearsal = Rehearsal { cluster: Cluster::start(1).await, token: 0 };
    rehearsal.ok(0, &["put", "/kept", "yes"]);
    rehearsal
}

async fn enable_access_control(rehearsal: &Rehearsal) {
    let auth = rehearsal.cluster.client().await.auth();
    auth.user_add("root", "correct horse 17").await.unwrap();
    auth.grant_role("root", "root").await.unwrap();
    auth.enable().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_with_half_of_its_first_copy_is_not_forced_and_serves_nothing() {
    let mut rehearsal = single().await;
    let standby = rehearsal.cluster.observe(0).await;
    // A kill could come before the standby has written its first entries.
    rehearsal.ok(standby, &["get", "/kept"]);
    rehearsal.cluster.stop(standby);
    rehearsal.kill_all();
    let data = rehearsal.cluster.places[standby].data.clone();
    let log = MemberLog::open(&data.join("log")).unwrap();
    let last = log.read(2, 3, 1).unwrap()[0].log_id;
    log.write(&[LogOp::TruncateFrom(3), LogOp::Committed(last)], true).unwrap();
    drop(log);
    fs::remove_dir_all(data.join("state")).and_then(|()| fs::create_dir(data.join("state"))).unwrap();
    rehearsal.join(standby, 0);
    rehearsal.logs(standby, "once it has its first copy").await;
    assert_eq!(rehearsal.run(standby, &["get", "/kept", "--serializable", "--timeout", "3s"]).0, Some(5));
    rehearsal.cluster.kill(standby);
    for flags in ["--yes", "--yes --accept-loss", "--dry-run"] {
        says(&rehearsal, standby, &format!("serve --force-new-cluster {flags}"), 4, &["never caught up"]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dry_run_prints_the_source_and_changes_no_file() {
    let mut rehearsal = single().await;
    let open = rehearsal.save(0, "open.qsnap", &[]);
    let header = rehearsal.cluster.client().await.put("/later", "").await.unwrap().header;
    let cluster = format!("cluster: {:016x}", rehearsal.cluster.status(0).await.unwrap().header.unwrap().cluster_id);
    enable_access_control(&rehearsal).await;
    let facts = [&cluster, &format!("revision: {}\n", header.revision), "ago)", "access control: on"];
    says(&rehearsal, 0, "serve --force-new-cluster --dry-run", 0, &facts);
    // After a kill, only the log has these writes.
    rehearsal.kill_all();
    let before = files(rehearsal.cluster.dir());
    says(&rehearsal, 0, "serve --force-new-cluster --dry-run", 0, &facts);
    let restore = format!("snapshot restore {}", open.display());
    says(&rehearsal, 0, &format!("{restore} --dry-run"), 1, &["is not empty"]);
    rehearsal.cluster.places[0].data.set_extension("new");
    let facts = [&cluster, "open.qsnap", "access control: off", "has newer data", "but off in the snapshot"];
    for (flags, code) in [(" --dry-run", 4), (" --dry-run --accept-loss", 0), ("", 4)] {
        says(&rehearsal, 0, &format!("{restore}{flags}"), code, &facts);
    }
    assert!(files(rehearsal.cluster.dir()) == before, "a file has changed");
    says(&rehearsal, 0, &format!("{restore} --accept-loss"), 0, &facts);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_is_not_forced_beside_a_newer_log_a_newer_backup_or_a_successor() {
    let mut rehearsal = single().await;
    let (newer, older) = (rehearsal.cluster.observe(0).await, rehearsal.cluster.observe(0).await);
    rehearsal.cluster.stop(older);
    rehearsal.ok(0, &["put", "/later", "yes"]);
    rehearsal.ok(newer, &["get", "/later"]);
    rehearsal.save(0, "n1-2027-01-31T120000Z.qsnap", &[]);
    rehearsal.cluster.kill(0);
    let force = "serve --force-new-cluster --yes";
    says(&rehearsal, older, force, 4, &["n2 has a newer log", "--accept-loss"]);
    rehearsal.cluster.stop(newer);
    let with_backups = format!("{force} --backup-dir {}", rehearsal.cluster.dir().display());
    says(&rehearsal, older, &with_backups, 4, &["120000Z.qsnap is newer"]);

    // An interrupted attempt must be repeated.
    Mark::Forcing.set_in(&rehearsal.cluster.places[newer].data).unwrap();
    says(&rehearsal, newer, "serve", 4, &["was interrupted"]);
    rehearsal.cluster.run_joining(newer, 0, &FORCE);
    rehearsal.serves(&[newer]).await;
    says(&rehearsal, older, force, 4, &["n2 runs a cluster that has replaced this one"]);
    says(&rehearsal, older, "serve", 4, &["was replaced"]);
    rehearsal.kill_all();
    says(&rehearsal, older, force, 4, &["has replaced this one"]);
    rehearsal.cluster.run_joining(older, 0, &[&FORCE[..], &["--accept-loss"]].concat());
    rehearsal.serves(&[older]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_restore_that_serves_at_the_old_address_replaces_the_old_directory() {
    let mut rehearsal = single().await;
    let file = rehearsal.save(0, "backup.qsnap", &[]);
    let (old, peer) = (rehearsal.cluster.places[0].data.clone(), rehearsal.cluster.places[0].peer.clone());
    let unmarked = rehearsal.cluster.dir().join("elsewhere/n1");
    rehearsal.kill_all();
    copy_dir(&old, &unmarked).unwrap();
    for (name, at, replaces) in [("trial", address::free().to_string(), false), ("restored", peer.clone(), true)] {
        (rehearsal.cluster.places[0].data, rehearsal.cluster.places[0].peer) = (old.with_file_name(name), at);
        rehearsal.restore(0, &file, if replaces { &[] } else { &["--copy"] });
        assert!(!Mark::Replaced.is_in(&old));
        rehearsal.serve(0, &[]);
        rehearsal.serves(&[0]).await;
        rehearsal.kill_all();
        assert_eq!(Mark::Replaced.is_in(&old), replaces);
    }
    let returned = old.with_file_name("returned");
    fs::rename(unmarked, &returned).unwrap();
    for dir in [old, returned] {
        rehearsal.cluster.places[0].data = dir;
        says(&rehearsal, 0, "serve", 4, &["was replaced"]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_on_one_lost_disk_does_not_end_the_running_cluster() {
    let mut rehearsal = single().await;
    let late = rehearsal.cluster.observe(0).await;
    let file = rehearsal.save(0, "backup.qsnap", &[]);
    rehearsal.cluster.kill(late);
    rehearsal.lose_disks(&[late]);
    rehearsal.restore(late, &file, &[]);
    let alone = rehearsal.cluster.places[late].arguments();
    // The member listens for an election timeout. This one outlasts a stall of the machine.
    let patient = [&alone[..], &["--election-max-ms=6000".to_owned()]].concat();
    rehearsal.cluster.run_with(late, &patient);
    rehearsal.logs(late, "a running member of cluster").await;
    rehearsal.ok(0, &["put", "/later", "yes"]);
    rehearsal.kill_all();
    rehearsal.cluster.run_with(late, &alone);
    rehearsal.serves(&[late]).await;
    says(&rehearsal, 0, "serve", 4, &["was replaced"]);

    // The operator undoes the restore. Its directory lists no other member, and still ends when it comes back.
    rehearsal.kill_all();
    rehearsal.cluster.run_joining(0, late, &[&FORCE[..], &["--accept-loss"]].concat());
    assert_eq!(rehearsal.ok(0, &["get", "/later"]), "yes");
    rehearsal.cluster.places[late].data = rehearsal.cluster.dir().join("elsewhere/n2");
    rehearsal.cluster.run_joining(late, 0, &["--observer"]);
    rehearsal.cluster.wait_for_observer(late).await;
    rehearsal.cluster.kill(late);
    rehearsal.cluster.run_with(late, &alone);
    assert!(rehearsal.cluster.ended(late).await.contains("was replaced"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_cannot_be_asked_for_lack_of_tls_does_not_count_as_lost() {
    let mut rehearsal = single().await;
    let standby = rehearsal.cluster.observe(0).await;
    let file = rehearsal.save(0, "backup.qsnap", &[]);
    rehearsal.logs(0, "serving").await;
    rehearsal.kill_all();
    let hosts: Vec<_> = rehearsal.cluster.places.iter().map(|place| place.peer.split_once(':').unwrap().0).collect();
    let [own, foreign] = ["own", "foreign"].map(|name| {
        let dir = rehearsal.cluster.dir().join(name);
        Authority::new(name).write_member(&dir, &hosts);
        format!("--tls-dir={}", dir.display())
    });
    rehearsal.serve(0, &[&own]);
    rehearsal.logs(0, "serving").await;
    for (flag, text) in [("--yes", "cannot be asked"), (&foreign, "cannot be asked"), (&own, "is not lost")] {
        says(&rehearsal, standby, &format!("serve --force-new-cluster --dry-run {flag}"), 4, &[text]);
    }
    rehearsal.lose_disks(&[standby]);
    rehearsal.restore(standby, &file, &[]);
    let alone = rehearsal.cluster.places[standby].arguments();
    rehearsal.cluster.run_with(standby, &alone);
    rehearsal.logs(standby, "cannot be asked").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_two_forced_members_with_one_list_the_earlier_ends() {
    let mut rehearsal = Rehearsal::start().await;
    for i in [0, 1] {
        rehearsal.kill_all();
        rehearsal.serve(i, &FORCE);
        rehearsal.serves(&[i]).await;
    }
    rehearsal.serve(0, &EXISTING);
    assert!(rehearsal.cluster.ended(0).await.contains("was replaced"));
    rehearsal.serves(&[1]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_voter_waits_for_the_answer_of_a_distant_standby() {
    let mut rehearsal = single().await;
    let standby = rehearsal.cluster.observe(0).await;
    rehearsal.kill_all();
    let (inner, place) = (address::free(), &mut rehearsal.cluster.places[standby]);
    place.peer_listen = Some(inner.to_string());
    let route = move |_| Route { to: inner.into(), delay: Arc::new(|_| Duration::from_millis(400)) };
    let _link = Forwarder::open(place.peer.parse().unwrap(), route).await.unwrap();
    rehearsal.cluster.run_joining(standby, 0, &[&FORCE[..], &["--replace"]].concat());
    rehearsal.serves(&[standby]).await;
    rehearsal.join(0, standby);
    let output = rehearsal.cluster.ended(0).await;
    assert!(output.contains("was replaced") && output.matches("serving").count() == 1, "{output}");
}
