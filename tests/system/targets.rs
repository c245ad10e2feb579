//! A command, and each program that it starts, reach the cluster that the user has chosen.

use std::time::Duration;

use quorate_base::runtime::wall_clock::unix_ms;
use quorate_tests::certificates::{Authority, wanted};
use quorate_tests::cluster::Cluster;

use crate::migration::{assert_ends, shell};

#[tokio::test(flavor = "multi_thread")]
async fn two_variables_must_agree_and_each_program_gets_the_cluster_of_its_command() {
    let (production, staging) = tokio::join!(Cluster::start(1), Cluster::start(1));
    let (dir, program) = (production.dir(), env!("CARGO_BIN_EXE_quorate"));
    let entry = |name, cluster: &Cluster| format!("[clusters.{name}]\nendpoints = '{}'\n", cluster.places[0].client);
    std::fs::create_dir(dir.join("quorate")).unwrap();
    std::fs::write(dir.join("quorate/config.toml"), entry("prod", &production) + &entry("staging", &staging)).unwrap();
    // QUORATE_ENDPOINTS names production.
    let run = async |line: &str| shell(&production, dir, &format!("export XDG_CONFIG_HOME=$PWD; {line}")).await;

    for name in ["staging", "unknown"] {
        assert_ends(&run(&format!("QUORATE_AT={name} quorate put /config/a 1")).await, 2, "unset one of these");
    }
    assert_ends(&run("QUORATE_AT=prod quorate get /config/a").await, 3, "");
    assert_ends(&run("QUORATE_AT=staging quorate --endpoints $QUORATE_ENDPOINTS get /config/a").await, 3, "");
    assert_ends(&run("QUORATE_AT=staging quorate --at staging put /config/a 1").await, 0, "");

    let (theirs, ours) = (production.client().await, staging.client().await);
    let verbs = [
        "exec /config --once",
        "lock job",
        "elect leader me",
        "once report --per 1h",
        "service register web web-1 --address 10.0.0.7 --port 80",
    ];
    for verb in verbs {
        assert_ends(
            &run(&format!("QUORATE_AT=prod quorate --at staging {verb} -- '{program}' put /by x")).await,
            0,
            "",
        );
        assert!(theirs.get("/by").await.unwrap().kv.is_none(), "{verb}");
        assert!(ours.get("/by").await.unwrap().kv.is_some(), "{verb}");
        ours.delete("/by").await.unwrap();
    }
}

#[test]
fn a_command_warns_before_its_certificate_expires() {
    let dir = tempfile::tempdir().unwrap();
    for (days, warns) in [(5, true), (50, false)] {
        let mut wanted = wanted("ann", &[]);
        let seconds = unix_ms().unsigned_abs() / 1_000 + days * 86_400;
        wanted.not_after = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(seconds);
        let (signed, file) = (Authority::new("CA").sign(&wanted), dir.path().join("ann.pem"));
        std::fs::write(&file, signed.certificate + &signed.key).unwrap();
        // The file of the transaction is missing, so the command ends before it connects.
        let mut command = crate::support::command();
        command.args(["--endpoints", &quorate_tests::address::free().to_string(), "--timeout", "100ms"]);
        let ended = command.args(["txn", "/no/such/file", "--cert"]).arg(&file).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&ended.stderr).contains("is valid only until"), warns, "{ended:?}");
    }
}
