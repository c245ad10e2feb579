//! Encrypted backups in real S3 servers. `make trial NAME=buckets` measures the memory with larger stores.

mod mock;
mod server;
mod slips;

use std::time::Instant;

use futures::FutureExt as _;
use quorate_tests::address::free;
use quorate_tests::chaos::Forwarder;
use quorate_tests::cluster::Cluster;
use quorate_tests::load::{Load, progress};
use quorate_tests::process::{Process, binary};
use quorate_tests::tmpfs::Tmpfs;
use quorate_tests::turn;
use quorate_tests::wait::until;
use rand::Rng as _;

use super::{quorate, run, web};
use server::{S3, SECRET, URL, age};

/// As `helm install` sets them.
const FIRST_START: &str = "--cluster-state=existing --found-before=2999-01-01T00:00:00Z";

async fn start(size: usize, flags: &[String]) -> Cluster {
    Cluster::start_with(size, &flags.iter().map(String::as_str).collect::<Vec<_>>()).await
}

fn prepare(size: usize, flags: &[String]) -> Cluster {
    Cluster::prepare(size, &flags.iter().map(String::as_str).collect::<Vec<_>>())
}

async fn alarms(cluster: &Cluster) -> String {
    let mut all = String::new();
    for member in cluster.running() {
        all.extend(cluster.status(member).await.map(|status| status.alarms).unwrap_or_default());
    }
    all
}

async fn until_logged(cluster: &mut Cluster, member: usize, text: &str) {
    until(text, || std::future::ready(cluster.process(member).output().find(text).ok_or("it is not logged"))).await;
}

async fn until_alarm(cluster: &Cluster, text: &str) {
    let found = until(text, || async {
        let alarms = alarms(cluster).await;
        if alarms.contains(text) { Ok(alarms) } else { Err(alarms) }
    });
    println!("alarm: {}", found.await);
}

/// Waits for two backups that are not among `earlier`, for the deletion of all others, and for the end of the alarms.
async fn until_renewed(s3: &S3, cluster: &Cluster, earlier: &[String]) {
    until("two new backups", || async {
        let (now, alarms) = (s3.backups().await, alarms(cluster).await);
        let is_new = now.len() == 2 && now.iter().all(|url| !earlier.contains(url)) && alarms.is_empty();
        if is_new { Ok(()) } else { Err((now, alarms)) }
    })
    .await;
}

/// Writes this many values of 1 MB that do not compress.
async fn fill(cluster: &Cluster, keys: std::ops::Range<usize>) {
    let (client, mut value) = (cluster.client().await, vec![0; 1_000_000]);
    rand::rng().fill_bytes(&mut value);
    for key in keys {
        client.put(format!("/large/{key}"), value.clone()).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: runs an S3 server in a network namespace, which needs root"]
async fn the_bucket_and_the_identity_are_enough_for_a_restore() {
    turn::half();
    let (mut s3, local) = (S3::start(None).await, tempfile::tempdir().unwrap());
    let flags = [s3.flags("2s"), vec![format!("--backup-dir={}", local.path().display())]].concat();
    let mut cluster = start(3, &flags).await;
    // More than one part.
    fill(&cluster, 0..9).await;
    quorate(&cluster, "put /kept yes").await.ok();
    let own = format!("{URL}/by-hand.qsnap");
    let save = format!("save {own} --endpoints {} --recipients {}", cluster.places[0].client, s3.recipient);
    s3.snapshot(&save).await.assert(0, "at revision 11");
    s3.snapshot(&save).await.assert(1, "--overwrite");
    until_renewed(&s3, &cluster, &s3.backups().await).await;
    assert!(web(&cluster, 0).metric("quorate_upload_timestamp_seconds").await > Some(1e9));
    let gaps = quorate(&cluster, "doctor --production").await.out;
    assert!(["no_bucket", "no_upload", "plain_backups"].iter().all(|gap| !gaps.contains(gap)), "{gaps}");
    assert_reports_other_settings(&s3, &mut cluster).await;
    assert_save_is_careful(&mut s3, &cluster).await;
    (0..3).for_each(|member| cluster.kill(member));
    drop(cluster);

    let files = std::fs::read_dir(local.path()).unwrap().map(|file| file.unwrap().path().display().to_string());
    let files: Vec<String> = files.filter(|file| file.contains("/n1-")).collect();
    assert!((2..=3).contains(&files.len()), "{files:?}");
    let (lost, copy) = (s3.backups().await, s3.file("copy"));
    let newest = lost.last().unwrap();
    for archive in [newest, &own, &files[0]] {
        s3.verify(archive).await.assert(0, "is intact");
        s3.snapshot(&format!("verify {archive}")).await.assert(2, "--identity");
    }
    run(age("age-keygen"), &format!("-o {}", s3.file("other"))).await.ok();
    s3.snapshot(&format!("verify {URL} --identity {}", s3.file("other"))).await.assert(1, "for other keys");
    s3.curl(&format!("-o {copy}"), newest.trim_start_matches("s3://backups")).await.ok();
    run(age("age"), &format!("--decrypt -i {} -o {copy}.plain {copy}", s3.file("identity"))).await.ok();
    run(binary(), &format!("snapshot verify {copy}.plain")).await.assert(0, "revision 11");
    let whole = std::fs::read(&copy).unwrap();
    std::fs::write(&copy, &whole[..whole.len() - 1]).unwrap();
    s3.verify(&copy).await.assert(1, "damaged or incomplete");

    let mut restored = prepare(3, &[s3.flags("1s"), vec!["--replace".to_owned()]].concat());
    let target = format!("--name n1 --data-dir {}", restored.places[0].data.display());
    s3.snapshot(&format!("restore {URL} --identity {} {target}", s3.file("identity"))).await.assert(0, newest);
    restored.run_all().await;
    assert_eq!(quorate(&restored, "get /kept").await.ok().trim(), "yes");

    // The new cluster has the same prefix. It deletes its own old backups, and no others.
    let new = async || s3.backups().await.into_iter().find(|url| !lost.contains(url)).ok_or(());
    let first = until("a backup of the new cluster", new).await;
    until("its deletion", || async { if s3.backups().await.contains(&first) { Err(()) } else { Ok(()) } }).await;
    assert_eq!(s3.backups().await[..lost.len()], lost);
    s3.verify(&own).await.ok();
    s3.verify(URL).await.assert(2, "several clusters");
    for elsewhere in ["s3://backups/none", "s3://backups"] {
        s3.verify(elsewhere).await.assert(3, "no scheduled backups");
    }
    s3.verify("s3://missing/a").await.assert(1, "NoSuchBucket");
    assert_asks_for_keys_only_if_told(&s3).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: runs an S3 server in a network namespace, which needs root"]
async fn backups_and_a_restore_work_at_minio_with_object_lock() {
    turn::half();
    let s3 = S3::start_minio_with_lock().await;
    let mut cluster = start(1, &s3.flags("2s")).await;
    // More than one part.
    fill(&cluster, 0..9).await;
    quorate(&cluster, "put /kept yes").await.ok();
    let complete = async || s3.backups().await.into_iter().find(|url| url.contains("Z-11-v")).ok_or(());
    let first = until("a backup with all keys", complete).await;
    until_renewed(&s3, &cluster, std::slice::from_ref(&first)).await;
    let save = format!("save {URL} --endpoints {} --timeout 1m", cluster.places[0].client);
    s3.snapshot(&save).await.assert(2, "would hide them");
    cluster.kill(0);

    // The member's delete has only hidden the first backup. Not even the owner of the bucket can remove it.
    let name = first.trim_start_matches("s3://backups/");
    let versions = s3.curl("", "?versions=").await.ok();
    let version = versions.split_once(&format!("<Version><Key>{name}</Key>")).expect(&versions).1;
    let id = version.split_once("<VersionId>").unwrap().1.split_once('<').unwrap().0;
    s3.curl("--head", &format!("/{name}?versionId={id}")).await.assert(0, "COMPLIANCE");
    s3.curl("-X DELETE", &format!("/{name}?versionId={id}")).await.assert(22, "400");

    let mut restored = Cluster::prepare(1, &["--replace"]);
    let target = restored.places[0].arguments().join(" ");
    s3.snapshot(&format!("restore {URL}/ --identity {} {target}", s3.file("identity"))).await.ok();
    restored.run_all().await;
    assert_eq!(quorate(&restored, "get /kept").await.ok().trim(), "yes");

    // MinIO lists no backups below an object with the name of their prefix.
    let (newest, copy) = (s3.backups().await.pop().unwrap(), s3.file("copy"));
    s3.curl(&format!("-o {copy}"), newest.trim_start_matches("s3://backups")).await.ok();
    s3.curl(&format!("-T {copy}"), URL.trim_start_matches("s3://backups")).await.ok();
    let (folder, _) = newest.rsplit_once('/').unwrap();
    s3.verify(URL).await.assert(2, &format!("write {folder}/ for"));
    s3.verify(&format!("{folder}/")).await.assert(0, "is intact");
    let mut empty = prepare(1, &[s3.flags("1h"), FIRST_START.split(' ').map(str::to_owned).collect()].concat());
    empty.run(0);
    until_logged(&mut empty, 0, "an object has this name").await;
}

async fn assert_reports_other_settings(s3: &S3, cluster: &mut Cluster) {
    cluster.stop(2);
    let other = |flag: String| flag.replace("keep=2", "keep=all").replace(&s3.recipient, "");
    let arguments: Vec<_> =
        cluster.arguments(2).into_iter().filter(|it| !it.contains("backup-dir")).map(other).collect();
    // It must save nothing in plain, if it should lead.
    let arguments: Vec<_> = arguments.into_iter().map(|flag| flag.replace(URL, "s3://missing/a")).collect();
    cluster.run_with(2, &arguments);
    until_alarm(cluster, "backup-keep is all here, but 2").await;
    until_alarm(cluster, "backup-recipients is empty here, but …").await;
}

async fn assert_save_is_careful(s3: &mut S3, cluster: &Cluster) {
    let flags = format!("--endpoints {} --credentials {}", cluster.places[0].client, s3.file("credentials"));
    run(binary(), &format!("snapshot save {URL}/a {flags} --recipients=")).await.assert(2, "--recipients is empty");
    for (end, code) in [(Process::interrupt as fn(&Process), 130), (Process::terminate, 143)] {
        let name = format!("ended-{code}.qsnap");
        let url = format!("s3://backups/{name}");
        s3.link.slow_down();
        let arguments: Vec<String> = format!("snapshot save {url} {flags}").split(' ').map(str::to_owned).collect();
        let mut saving = Process::start_program(&binary(), &arguments, s3.file("save.log").as_ref());
        until("the upload", || async { s3.curl("", "?uploads=").await.ok().find(&name).ok_or(()) }).await;
        end(&saving);
        assert_eq!(saving.wait().code(), Some(code), "{}", saving.output());
        s3.link.heal().await.unwrap();
        s3.verify(&url).await.assert(3, "is no object");
    }
}

/// The metadata service here is a port of this test.
async fn assert_asks_for_keys_only_if_told(s3: &S3) {
    let metadata = Forwarder::direct(free().into(), free().into()).await.unwrap();
    let addresses =
        format!("AWS_METADATA_ENDPOINT=http://{} AWS_ENDPOINT_URL=http://{}", metadata.address(), s3.link.address());
    let list = format!("{addresses} {} snapshot list {URL}", binary().display());
    run("env", &list).await.assert(2, "no keys for the bucket");
    for (credentials, warns) in [(s3.file("missing"), true), (s3.file("credentials"), false), ("machine".into(), false)]
    {
        let flags = format!("--backup-url {URL} --backup-credentials {credentials} --data-dir {}", s3.file("data"));
        let checked = run("env", &format!("{addresses} {} serve --check {flags}", binary().display())).await;
        assert_eq!((checked.code, checked.err.contains(&credentials)), (0, warns), "{}", checked.err);
    }
    assert!(metadata.called().now_or_never().is_none());
    assert_eq!(run("env", &format!("{list} --credentials machine")).await.code, 1);
    assert!(metadata.called().now_or_never().is_some());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: runs an S3 server in a network namespace, which needs root"]
async fn a_failed_upload_raises_the_alarm_and_costs_no_write_and_no_backup() {
    turn::half();
    let disk = Tmpfs::mount(256).unwrap();
    std::fs::create_dir_all(disk.data()).unwrap();
    let mut s3 = S3::start(Some(&disk.data())).await;
    let mut cluster = start(3, &s3.flags("2s")).await;
    // A slow link needs 20 s for this.
    fill(&cluster, 0..4).await;
    let client = cluster.client().await;
    let mut good = Vec::new();
    for fault in ["none", "wrong credentials", "hang", "killed leader", "full bucket"] {
        until_renewed(&s3, &cluster, &good).await;
        let (load, began) = (Load::start(&client, 1), Instant::now());
        let mut killed = None;
        match fault {
            "wrong credentials" => {
                s3.write_credentials("wrong");
                until_alarm(&cluster, "SignatureDoesNotMatch").await;
            }
            "hang" => {
                in_an_upload(&s3).await;
                s3.link.stall();
                until_alarm(&cluster, "has been silent").await;
            }
            "killed leader" => {
                in_an_upload(&s3).await;
                killed = Some(cluster.wait_for_leader().await);
                killed.inspect(|leader| cluster.kill(*leader));
                s3.link.reset().await;
                until_alarm(&cluster, "no backup has reached the bucket").await;
            }
            "full bucket" => {
                disk.fill();
                until_alarm(&cluster, "the last scheduled backup has failed").await;
            }
            _ => progress(&client, 500).await,
        }
        let alarmed = began.elapsed();
        progress(&client, 50).await;
        let report = load.finish().await;
        println!("{fault}: {alarmed:.1?}, longest gap between writes {:.1?}", report.longest_gap);
        assert_eq!((report.unknown, report.refused), (0, Vec::new()));
        // An upload that had begun may still end, and replace the oldest backup.
        good = until("two intact backups", || intact_backups(&s3)).await;
        s3.write_credentials(SECRET);
        s3.link.heal().await.unwrap();
        killed.inspect(|leader| cluster.run(*leader));
    }
}

async fn intact_backups(s3: &S3) -> Result<Vec<String>, String> {
    let all = s3.backups().await;
    assert!(all.len() >= 2, "{all:?}");
    for url in &all {
        Some(s3.verify(url).await).filter(|ran| ran.code != 0).map_or(Ok(()), |ran| Err(ran.err))?;
    }
    Ok(all)
}

/// Slows the link down, and waits until the leader has begun a new upload.
async fn in_an_upload(s3: &S3) {
    let begun = async || {
        let listed = s3.curl("", "?uploads=").await.ok();
        listed.split("<UploadId>").skip(1).map(|rest| rest.split('<').next().unwrap().to_owned()).collect::<Vec<_>>()
    };
    let earlier = begun().await;
    s3.link.slow_down();
    until("an upload", || async { begun().await.into_iter().find(|id| !earlier.contains(id)).ok_or(()) }).await;
}

/// `QUORATE_MEGABYTES` names the sizes of the store.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: runs an S3 server in a network namespace, which needs root"]
async fn the_memory_of_a_backup_does_not_grow_with_the_store() {
    turn::half();
    let sizes = std::env::var("QUORATE_MEGABYTES").unwrap_or_else(|_| "150".to_owned());
    let (s3, mut cluster, mut filled) = (S3::start(None).await, Cluster::start(1).await, 0);
    for megabytes in sizes.split(',').map(|size| size.parse::<usize>().unwrap()) {
        fill(&cluster, std::mem::replace(&mut filled, megabytes)..megabytes).await;
        // A new process has its own peak.
        cluster.stop(0);
        let (before, began) = (s3.backups().await.len(), Instant::now());
        let arguments = [cluster.arguments(0), s3.flags(if before == 0 { "1h" } else { "1s" })].concat();
        cluster.run_with(0, &arguments);
        while s3.backups().await.len() == before {
            assert!(began.elapsed() < 10 * quorate_tests::wait::PATIENCE, "{}", alarms(&cluster).await);
        }
        let (took, peak) = (began.elapsed(), cluster.process(0).resident_bytes_max());
        cluster.stop(0);
        cluster.run_all().await;
        let without = cluster.process(0).resident_bytes_max();
        println!(
            "{megabytes} MB: start and backup in {took:.1?}; peak {} MB, {} MB without",
            peak / 1_000_000,
            without / 1_000_000
        );
        assert!(peak < without + 100_000_000, "{peak} bytes, and {without} without a backup");
        s3.verify(URL).await.ok();
    }
}
