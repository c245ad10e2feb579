//! `quorate doctor` with real problems. Its unit tests have the rules for clocks, versions and space.

use std::path::Path;
use std::time::Duration;

use quorate_tests::certificates::{Authority, wanted};
use quorate_tests::cluster::Cluster;
use quorate_tests::turn;
use quorate_tests::wait::until;

use super::{Ran, quorate, web};

/// The disk of a test machine may really be slow.
const DOCTOR: &str = "doctor --slow-disk 1m";

async fn until_doctor_says(cluster: &Cluster, code: i32, text: &str) -> Ran {
    until(text, || async {
        let ran = quorate(cluster, DOCTOR).await;
        if ran.code == code && ran.out.contains(text) { Ok(ran) } else { Err(ran) }
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: keeps a core busy"]
async fn the_doctor_names_a_slow_disk_a_lost_member_and_a_lost_quorum() {
    turn::alone();
    // An election on a busy machine would be a real finding.
    let mut cluster = Cluster::start_with(3, &["--election-min-ms", "2000", "--election-max-ms", "2500"]).await;
    until_doctor_says(&cluster, 0, "no problem was found: 3 of 3 members answer; the slowest disk syncs in ").await;
    let quiet = quorate(&cluster, &format!("{DOCTOR} --quiet")).await;
    assert_eq!((quiet.code, quiet.out.as_str(), quiet.err.as_str()), (0, "", ""));
    quorate(&cluster, "doctor --slow-disk 0ms").await.assert(1, "n2: the disk needs ");
    cluster.kill(2);
    let ran = until_doctor_says(&cluster, 1, "n3: the member does not answer").await;
    ran.assert(1, "    See docs/operate/runbook.md#a-member-does-not-answer");
    cluster.kill(1);
    until_doctor_says(&cluster, 5, "cluster: there is no quorum, so writes fail; 1 of 3 members answer").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_doctor_names_a_failing_backup_an_expiring_certificate_and_a_slow_watch() {
    let dir = tempfile::tempdir().unwrap();
    let flags = ["--peer-tls-dir", dir.path().to_str().unwrap(), "--backup-dir", "/dev/null/backups"];
    let mut cluster = Cluster::prepare(1, &flags);
    write_certificate_of_three_days(dir.path(), &cluster.places[0].peer);
    cluster.run_all().await;
    let ran = until_doctor_says(&cluster, 1, "n1: the last scheduled backup has failed: /dev/null/backups").await;
    ran.assert(1, "within 7 days: replace it");
    let link = "docs/operate/runbook.md#backups-fail";
    ran.assert(1, &format!("\n    See {link}"));
    quorate(&cluster, "status").await.assert(0, &format!("\n    See {link}"));
    quorate(&cluster, "status -o json").await.assert(0, &format!("\"{link}\""));
    quorate(&cluster, &format!("{DOCTOR} -o json")).await.assert(1, &format!("\"{link}\""));
    // The console shows the text of the API.
    assert!(cluster.status(0).await.unwrap().alarms.iter().any(|alarm| alarm.ends_with(link)));

    let web = web(&cluster, 0);
    let unread = web.send("GET /v1/keys/w/?watch", "").await.unwrap();
    let puts: Vec<_> =
        (0..100).map(|n| format!(r#"{{"put": {{"key": "/w/{n}", "value": "{}"}}}}"#, "x".repeat(1_000))).collect();
    let txn = format!(r#"{{"then": [{}]}}"#, puts.join(","));
    until("a slow watch", || async {
        web.ok("POST /v1/kv/txn", txn.clone()).await;
        web.metric("quorate_slow_watches").await.filter(|slow| *slow > 0.0).ok_or(())
    })
    .await;
    until_doctor_says(&cluster, 1, "n1: watches that are behind and read stored history: 1").await;
    drop(unread);
}

#[tokio::test(flavor = "multi_thread")]
async fn status_and_doctor_fail_for_members_of_two_clusters() {
    let mut cluster = Cluster::prepare(2, &[]);
    for member in 0..2 {
        cluster.run_with(member, &cluster.places[member].arguments());
        until("a leader", || async { cluster.status(member).await?.leader_id.checked_sub(1).ok_or(String::new()) })
            .await;
    }
    for verb in ["status", DOCTOR] {
        quorate(&cluster, verb).await.assert(1, "the members belong to different clusters: ");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_doctor_names_an_even_number_of_voters_and_frequent_elections() {
    turn::half();
    let cluster = Cluster::start(2).await;
    until_doctor_says(&cluster, 1, "cluster: 2 members vote, which survives no more failures than 1").await;
    until("many elections", || async {
        quorate(&cluster, "member transfer").await;
        let ran = quorate(&cluster, DOCTOR).await;
        if ran.out.contains("times in the last ten minutes") { Ok(()) } else { Err(ran) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_doctor_and_the_list_of_services_show_a_protection_until_an_operator_ends_it() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    let lease = client.lease(Duration::from_hours(1)).grant_unattended().await.unwrap().id;
    for name in ["web/a", "web/b", "web/c"] {
        client.put(format!("/services/{name}"), r#"{"address":"192.0.2.1","port":80}"#).lease(lease).await.unwrap();
    }
    quorate(&cluster, "service register db a --address 192.0.2.2 --port 80 --permanent").await.assert(0, "registered");
    quorate(&cluster, &format!("lease revoke {lease}")).await.assert(0, "");

    let link = "docs/operate/runbook.md#a-service-is-protected";
    until_doctor_says(&cluster, 1, "cluster: the service web is protected").await.assert(1, link);
    for verb in ["service list", "service list web"] {
        let ran = quorate(&cluster, verb).await;
        assert!(ran.code == 0 && ran.err.contains("instances of web expired") && ran.err.contains(link), "{ran:?}");
    }
    let listed: serde_json::Value = serde_json::from_str(&quorate(&cluster, "service list -o json").await.out).unwrap();
    assert_eq!([0, 1].map(|at| listed["services"][at]["protected"].as_bool()), [Some(false), Some(true)]);

    quorate(&cluster, "service configure web --protect-share 1").await.assert(0, "");
    until_doctor_says(&cluster, 0, "no problem was found").await;
    quorate(&cluster, "service configure web --protect-share 0.5").await.assert(0, "");
    quorate(&cluster, "service resolve web").await.assert(3, "");
}

fn write_certificate_of_three_days(dir: &Path, address: &str) {
    let (authority, mut certificate) = (Authority::new("CA"), wanted("n1", &[address.split_once(':').unwrap().0]));
    certificate.not_after = (std::time::SystemTime::now() + Duration::from_hours(72)).into();
    authority.sign(&certificate).write(dir, &authority.certificate());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_checklist_for_production_names_each_open_item_and_its_page_explains_them() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("settings.toml");
    std::fs::write(&file, format!("backup-dir = '{}'", dir.path().display())).unwrap();
    let cluster = Cluster::start_with(3, &["--config", file.to_str().unwrap()]).await;
    let open = async || {
        let ran = quorate(&cluster, "doctor --production --skip few-files --slow-disk 1m -o json").await;
        let found: serde_json::Value = serde_json::from_str(&ran.out).unwrap();
        let of_one =
            found["findings"].as_array().unwrap().iter().filter(|it| it["member"] != "n2" && it["member"] != "n3");
        (ran.code, of_one.map(|finding| finding["kind"].as_str().unwrap()).collect::<Vec<_>>().join(" "))
    };
    let all = "shared_machine no_standby may_begin_empty no_access_control no_audit_log no_bucket no_monitoring no_quota no_tls \
               plain_backups";
    assert_eq!(open().await, (1, all.to_owned()));
    let page = std::fs::read_to_string(quorate_tests::foreign::root().join("docs/operate/production.md")).unwrap();
    for kind in all.split(' ').chain(["few_voters", "few_files", "no_upload", "unfinished_upgrade"]) {
        assert!(page.contains(&format!("`{kind}`")), "{kind}");
    }

    std::fs::write(&file, "quota-bytes = '1GiB'\ncluster-state = 'existing'\naudit-log = 'stderr'").unwrap();
    quorate(&cluster, "reload").await.ok();
    for member in 0..3 {
        super::web(&cluster, member).metric("quorate_info").await;
    }
    // The audit log needs a restart.
    let left = "shared_machine no_standby no_access_control no_audit_log no_bucket no_tls";
    assert_eq!(open().await, (1, left.to_owned()));
    let skip = format!("doctor --production --slow-disk 1m --skip few_files,{}", left.replace(' ', ","));
    quorate(&cluster, &skip).await.assert(0, "no problem was found");
}
