//! No slip of an operator and no quirk of a bucket weakens or hides backups.

use quorate_tests::cluster::Cluster;
use quorate_tests::process::{Process, binary};
use quorate_tests::wait::until;

use super::super::{quorate, run};
use super::mock::MockS3;
use super::server::URL;
use super::{FIRST_START, alarms, prepare, start, until_alarm, until_logged};

/// Waits for a scheduled backup, and gives its name.
async fn backup_at(s3: &MockS3, revision: i64) -> String {
    let ending = format!("Z-{revision}-v");
    until("a backup", || async { s3.names().into_iter().find(|name| name.contains(&ending)).ok_or(()) }).await
}

/// A bucket with one scheduled backup, its member, and the name of the backup.
async fn with_one_backup(flags: &str) -> (MockS3, Cluster, String) {
    let s3 = MockS3::start().await;
    let cluster = start(1, &s3.flags(flags)).await;
    // A member that did not lead yet at its first look would wait a minute.
    quorate(&cluster, "reload").await.ok();
    let name = backup_at(&s3, 1).await;
    (s3, cluster, name)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_object_never_hides_the_scheduled_backups_below_its_name() {
    let (s3, cluster, backup) = with_one_backup("").await;
    let save = format!("save --endpoints {} --timeout 1m --overwrite", cluster.places[0].client);
    s3.snapshot(&format!("{save} {URL}")).await.assert(2, "would hide them");
    s3.snapshot(&format!("verify {URL} --object")).await.assert(3, "is no object");

    s3.copy(&backup, "teams/a");
    for command in ["verify".to_owned(), format!("restore --data-dir {}/new", cluster.dir().display())] {
        s3.snapshot(&format!("{command} {URL}")).await.assert(2, &format!("write {URL}/ for the newest backup"));
    }
    s3.snapshot(&format!("verify {URL}/")).await.assert(0, &format!("{backup} is intact"));
    s3.snapshot(&format!("verify {URL} --object")).await.assert(0, &format!("{URL} is intact"));
    s3.snapshot(&format!("verify {URL}/ --object")).await.assert(2, "--object needs");

    s3.bucket.lock().list_failure = Some(501);
    s3.snapshot(&format!("verify {URL}")).await.assert(1, "cannot tell");
    s3.bucket.lock().list_failure = Some(403);
    s3.snapshot(&format!("verify {URL}")).await.assert(0, "may not list");
    s3.snapshot(&format!("{save} {URL}/manual")).await.ok();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_refuses_a_backup_beside_a_newer_one() {
    let dir = tempfile::tempdir().unwrap();
    let flags = format!("--backup-interval-s=1s --backup-keep=all --backup-dir={}", dir.path().display());
    let (s3, mut cluster, old_object) = with_one_backup(&flags).await;
    let file_at = async |revision: i64| {
        let mut files = dir.path().read_dir().unwrap().map(|file| file.unwrap().path());
        let found = files.find(|file| {
            let origin = std::fs::File::open(file).ok().and_then(quorate_consensus::archive::origin);
            file.extension().unwrap() == "qsnap" && origin.is_some_and(|origin| origin.revision.get() == revision)
        });
        found.map(|file| file.display().to_string()).ok_or(())
    };
    let old_file = until("a file", || file_at(1)).await;
    quorate(&cluster, "put /a 1").await.ok();
    let objects = [old_object, backup_at(&s3, 2).await].map(|name| format!("s3://backups/{name}"));
    let files = [old_file, until("a newer file", || file_at(2)).await];
    cluster.stop(0);

    let target = cluster.dir().join("new");
    let restore = async |source: &str, flags: &str| {
        s3.snapshot(&format!("restore {source} --data-dir {} {flags}", target.display())).await
    };
    for [old, new] in [&objects, &files] {
        restore(old, "").await.assert(4, "--accept-loss");
        restore(new, "--dry-run").await.ok();
        restore(old, "--dry-run --revision 1").await.ok();
        assert_eq!(target.read_dir().map_or(0, Iterator::count), 0);
        restore(old, "--accept-loss").await.ok();
        std::fs::remove_dir_all(&target).unwrap();
    }
    s3.bucket.lock().list_failure = Some(403);
    restore(&objects[0], "").await.ok();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_of_a_prefix_refuses_to_skip_a_newer_saved_snapshot() {
    let (s3, cluster, _) = with_one_backup("").await;
    let save = async |name| s3.snapshot(&format!("save {URL}/{name} --endpoints {}", cluster.places[0].client)).await;
    let restore = format!("restore {URL}/ --dry-run --data-dir {}/new", cluster.dir().display());
    save("same.qsnap").await.ok();
    s3.bucket.lock().objects.insert("teams/a/README".to_owned(), "no snapshot".into());
    s3.snapshot(&restore).await.ok();
    quorate(&cluster, "put /a 1").await.ok();
    save("later.qsnap").await.ok();
    s3.snapshot(&restore).await.assert(4, &format!("{URL}/later.qsnap is a newer backup"));
    s3.snapshot(&format!("{restore} --accept-loss")).await.ok();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stale_directory_is_not_forced_beside_a_newer_object_or_directory() {
    let (s3, mut cluster, _) = with_one_backup("--backup-interval-s=1s").await;
    cluster.stop(0);
    let [beside, apart] = ["stale", "apart/stale"].map(|name| cluster.dir().join(name));
    for copy in [&beside, &apart] {
        quorate_tests::copy::copy_dir(&cluster.places[0].data, copy).unwrap();
    }
    cluster.run_all().await;
    quorate(&cluster, "put /a 1").await.ok();
    backup_at(&s3, 2).await;
    cluster.stop(0);
    for (dir, list_failure, code, text) in [
        (&apart, None, 4, "is newer than this data"),
        (&apart, Some(403), 4, "correct its keys"),
        (&apart, Some(501), 0, "would become"),
        (&beside, Some(501), 4, "has a newer log"),
    ] {
        s3.bucket.lock().list_failure = list_failure;
        let flags =
            s3.flags(&format!("--name n1 --data-dir {} --force-new-cluster --replace --dry-run", dir.display()));
        run(binary(), &format!("serve {}", flags.join(" "))).await.assert(code, text);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_is_found_and_read_among_foreign_names_at_a_busy_server() {
    let (s3, _cluster, backup) = with_one_backup("").await;
    for foreign in ["logs//a", "teams/a//b", "teams/a/../c", "teams/a/./d", "teams/a/e&#x1;", "teams/a/f\n"] {
        s3.copy(&backup, foreign);
    }
    for folder in ["", "logs/", "a&#x9;b", "a&#13;b"] {
        s3.copy(&backup, &format!("{folder}/{backup}"));
    }
    assert_eq!(s3.snapshot("list s3://backups").await.ok().matches(&backup).count(), 1);
    // More than the attempts of one request.
    s3.bucket.lock().busy_downloads = 8;
    s3.snapshot(&format!("verify {URL}")).await.assert(0, &format!("{backup} is intact"));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upload_has_a_checksum_unless_a_variable_says_otherwise() {
    let (s3, cluster) = (MockS3::start().await, Cluster::start(1).await);
    let save = format!("save {URL}/manual --endpoints {} --timeout 1m", cluster.places[0].client);
    s3.snapshot_with("AWS_REQUEST_CHECKSUM_CALCULATION=WHEN_REQUIRED", &save).await.assert(1, "ChecksumRequired");
    s3.snapshot(&save).await.ok();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_alarm_about_a_refused_delete_lasts_until_the_backup_is_gone() {
    let (s3, mut cluster, backup) = with_one_backup("--backup-keep=1").await;
    cluster.stop(0);
    let (folder, _) = backup.rsplit_once('/').unwrap();
    let [locked, free] = [2020, 2021].map(|year| format!("{folder}/{year}-01-01T000000Z-1-v1.qsnap"));
    s3.copy(&backup, &locked);
    s3.copy(&backup, &free);
    s3.bucket.lock().locked = Some(locked.clone());

    // No backup is due for an hour.
    cluster.run_all().await;
    quorate(&cluster, "reload").await.ok();
    until_alarm(&cluster, &format!("cannot delete {locked}")).await;
    assert_eq!(s3.names(), [locked, backup.clone()]);
    s3.bucket.lock().locked = None;
    quorate(&cluster, "reload").await.ok();
    until("the end of the alarm", || async { Some(alarms(&cluster).await).filter(String::is_empty).ok_or(()) }).await;
    assert_eq!(s3.names(), [backup]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_variable_raises_an_alarm_and_gives_no_plain_backup() {
    let (s3, dir, mut cluster) = (MockS3::start().await, tempfile::tempdir().unwrap(), Cluster::prepare(1, &[]));
    let places = format!("--backup-dir={}", dir.path().display());
    for (variable, flags, count) in [
        ("QUORATE_BACKUP_URL", Vec::new(), 1),
        ("QUORATE_BACKUP_DIR", Vec::new(), 1),
        ("QUORATE_BACKUP_RECIPIENTS", s3.flags(&places), 2),
    ] {
        let serve = vec![format!("{variable}="), binary().display().to_string(), "serve".to_owned()];
        let arguments = [serve, cluster.arguments(0), flags].concat();
        cluster.processes[0] = None;
        cluster.processes[0] = Some(Process::start_program("env".as_ref(), &arguments, &cluster.dir().join("n1.log")));
        until("an alarm for each place", || async {
            let alarms = alarms(&cluster).await;
            if alarms.matches(&format!("{variable} is empty")).count() == count { Ok(()) } else { Err(alarms) }
        })
        .await;
    }
    let save = format!("save {URL}/manual --endpoints {} --timeout 1m", cluster.places[0].client);
    s3.snapshot_with("QUORATE_BACKUP_RECIPIENTS=", &save).await.assert(2, "QUORATE_BACKUP_RECIPIENTS is empty");
    assert_eq!((s3.names().len(), dir.path().read_dir().unwrap().count()), (0, 0));
    run(binary(), "serve --check --backup-recipients=").await.assert(0, "--backup-recipients is empty");
}

#[tokio::test(flavor = "multi_thread")]
async fn found_before_begins_no_empty_cluster_beside_backups() {
    let s3 = MockS3::start().await;
    let flags = s3.flags(&format!("{FIRST_START} --backup-interval-s=1s --backup-keep=all"));
    s3.bucket.lock().list_failure = Some(403);
    let mut lost = prepare(1, &flags);
    lost.run(0);
    until_logged(&mut lost, 0, "cannot be listed").await;
    s3.bucket.lock().list_failure = None;
    lost.wait_for_leader().await;
    quorate(&lost, "put /kept yes").await.ok();
    backup_at(&s3, 2).await;
    drop(lost);

    let mut new = prepare(3, &flags);
    (0..3).for_each(|member| new.run(member));
    for member in 0..3 {
        until_logged(&mut new, member, &format!("run `quorate snapshot restore {URL}/`")).await;
    }
    s3.snapshot(&format!("restore {URL}/ {}", new.places[1].arguments().join(" "))).await.ok();
    new.stop(1);
    new.run_with(1, &[new.arguments(1), vec!["--replace".to_owned()]].concat());
    new.wait_for_leader().await;
    new.wait_for_voters(3).await;
    assert_eq!(quorate(&new, "get /kept").await.ok().trim(), "yes");
}
