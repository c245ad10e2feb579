//! Imports and removals say what they have, and refuse to lose better data. `status` says what a failover would lose.

use std::time::{Duration, UNIX_EPOCH};

use quorate_base::runtime::wall_clock::unix_ms;
use quorate_proto::v1;
use quorate_tests::cluster::Cluster;
use quorate_tests::process::binary;
use quorate_tests::wait::until;
use quorate_tests::web::Web;
use serde_json::{Value as Json, json};

use super::{quorate, run};

/// The dry run and the real run must both end with code 4, and print these texts.
async fn assert_refused(cluster: &Cluster, command: &str, texts: &[&str]) {
    for flag in ["--dry-run", ""] {
        let ran = quorate(cluster, &format!("{command} {flag}")).await;
        for text in texts {
            ran.assert(4, text);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_or_older_source_overwrites_only_with_consent() {
    let (target, source) = tokio::join!(Cluster::start_with_zookeeper(1, &[]), Cluster::start_with_zookeeper(1, &[]));
    let value = async || quorate(&target, "get /app").await.ok().trim().to_owned();
    quorate(&target, "put /app new").await.ok();
    let etcd = format!("import etcd --overwrite --from {}", source.places[0].client);
    let zookeeper = format!("import zookeeper --overwrite --from {}", source.zookeeper(0));
    for import in [&etcd, &zookeeper] {
        assert_refused(&target, import, &["the source has no keys", "access control: off"]).await;
    }
    quorate(&target, &format!("{etcd} --accept-loss")).await.assert(0, "deletes 1 key; the newest is /app");

    let access = vec![v1::AccessEntry { permissions: 31, scheme: "world".into(), id: "anyone".into() }];
    let (path, data) = ("/app".to_owned(), Some("old".into()));
    let node = v1::Node { path, data, access, modified_unix_ms: 1_000, ..Default::default() };
    source.client().await.import_nodes("/", vec![node]).await.unwrap();
    let (export, document) = (target.dir().join("kv.json"), target.dir().join("app.json"));
    for (file, text) in [(&export, r#"[{"key": "app", "value": "b2xk"}]"#), (&document, r#"{"app": "old"}"#)] {
        std::fs::write(file, text).unwrap();
        std::fs::File::open(file).unwrap().set_modified(UNIX_EPOCH + Duration::from_secs(1)).unwrap();
    }
    let (zookeeper, time) = (format!("{zookeeper}/app"), "last write: 1970-01-01T00:00:01.000Z");
    for import in [&format!("import consul --overwrite --file {}", export.display()), &zookeeper] {
        quorate(&target, "put /app new").await.ok();
        assert_refused(&target, import, &[time, "newer than the source in 1 key; the newest is /app"]).await;
        quorate(&target, &format!("{import} --accept-loss --dry-run")).await.ok();
        assert_eq!(value().await, "new");
        quorate(&target, &format!("{import} --accept-loss")).await.ok();
        assert_eq!(value().await, "old");
        quorate(&target, &format!("{import} -o json")).await.assert(0, r#""last_write_unix_ms": 1000"#);
    }
    quorate(&target, "put /app/trial 1").await.ok();
    assert_refused(&target, &zookeeper, &["/app/trial was written here"]).await;
    quorate(&target, &format!("{zookeeper} --accept-loss")).await.assert(0, "deletes 1 key; the newest is /app/trial");

    quorate(&target, "put /app new").await.ok();
    let put_back = quorate(&target, &format!("import file {} --to / --prune --yes", document.display())).await;
    put_back.assert(0, time);
    put_back.assert(0, "newer than the file in 1 key");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_working_voter_is_not_removed_in_place_of_a_dead_one() {
    let mut cluster = Cluster::start(4).await;
    let leader = cluster.wait_for_leader().await;
    let [dead, first, second] = [1, 2, 3].map(|step| format!("n{}", (leader + step) % 4 + 1));
    cluster.kill((leader + 1) % 4);
    let advice = format!("First repair or remove {dead}.");
    let facts = ["has a vote and works", "last write: 2", "access control: off", "--accept-loss", &advice];
    quorate(&cluster, "put /a 1").await.ok();
    assert_refused(&cluster, &format!("member remove {first}"), &facts).await;
    quorate(&cluster, &format!("member remove {first} --accept-loss --dry-run")).await.assert(0, "nothing was changed");
    quorate(&cluster, &format!("member remove {first} --accept-loss")).await.ok();
    cluster.kill((leader + 2) % 4);
    for flag in ["--dry-run", ""] {
        let refused = quorate(&cluster, &format!("member remove {second} --accept-loss {flag}")).await;
        refused.assert(1, "no quorum");
        refused.assert(1, &advice);
    }

    // The right `cluster` is enough, and a dry run needs it too.
    let password = cluster.dir().join("password");
    std::fs::write(&password, "a long password").unwrap();
    let client = cluster.client().await;
    for user in ["root", "ann", "operator"] {
        client.auth().user_add(user, "a long password").await.unwrap();
    }
    for verb in
        ["role add operator", "role grant operator cluster", "user grant operator operator", "user grant root root"]
    {
        quorate(&cluster, verb).await.ok();
    }
    client.auth().enable().await.unwrap();
    let remove = |user: &str| format!("member remove {dead} --user {user} --password-file {}", password.display());
    quorate(&cluster, &format!("{} --dry-run", remove("ann"))).await.assert(10, "cluster");
    quorate(&cluster, &remove("operator")).await.assert(0, "which has a vote and does not answer");
    quorate(&cluster, &remove("operator")).await.assert(3, "there is no member");
}

#[tokio::test(flavor = "multi_thread")]
async fn status_tells_the_age_of_a_standby_also_alone_and_after_its_restart() {
    let mut cluster = Cluster::start_with_consul(1, &[]).await;
    let observer = cluster.observe(0).await;
    let consul = Web::new(cluster.consul(0));
    assert_eq!(consul.ok("GET /v1/health/service/consul", "").await.as_array().unwrap().len(), 1);
    assert_eq!(consul.ok("GET /v1/agent/members", "").await.as_array().unwrap().len(), 2);

    let status = format!("--endpoints {} status", cluster.places[observer].client);
    // Only a proof without a write gets this far beyond the last write.
    let complete_while_idle = async || {
        let ran = run(binary(), &format!("{status} -o json")).await;
        let own = &serde_json::from_str::<Json>(&ran.out).unwrap_or_default()["members"][1];
        let times = own["standby"]["complete_until_unix_ms"].as_i64().zip(own["last_write_unix_ms"].as_i64());
        times.filter(|(until, written)| own["standby"]["fit"] == json!(true) && until - written > 1_500).ok_or(ran)
    };
    until("a fit standby of an idle cluster", complete_while_idle).await;
    cluster.stop(observer);
    let stopped_ms = unix_ms();
    until("the line of a silent standby", || async {
        let ran = quorate(&cluster, "status").await;
        if ran.out.contains("n2: its fitness for a failover is unknown") { Ok(()) } else { Err(ran) }
    })
    .await;

    cluster.kill(0);
    cluster.run_joining(observer, 0, &["--observer"]);
    let (until_ms, _) = until("the saved time", complete_while_idle).await;
    assert!(until_ms < stopped_ms + 1_000, "{until_ms} is after the stop at {stopped_ms}");
    run(binary(), &status).await.assert(5, "n2: fit for a failover; it has all writes until");
}
