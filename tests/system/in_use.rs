//! Locks and jobs live in a subtree of configuration. A revert made a daily job run again, a delete gave a lock a second
//! holder, and a put kept a dead leader's node. `one_tree` crosses all tools with all kinds of keys.

use std::time::Duration;

use futures::TryStreamExt as _;
use quorate::{Client, Error, Txn};
use quorate_proto::v1;
use quorate_tests::cluster::Cluster;
use quorate_tests::wait::until;
use quorate_tests::web::Web;
use quorate_tests::zookeeper::session;
use quorate_zookeeper_wire::{Create, Mode, Request};

use crate::support::{json, quorate, run};

/// Returns whether the job has run.
async fn job(client: &Client, name: &'static str, slot: i64) -> bool {
    client.job(name).once(slot, async |_, _| Ok::<_, Error>(())).await.unwrap()
}

async fn keys(client: &Client, prefix: &'static str) -> Vec<String> {
    client.prefix(prefix).await.unwrap().kvs.iter().map(|kv| kv.key_text().into_owned()).collect()
}

#[tokio::test]
async fn only_a_delete_takes_the_record_of_a_job() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    let before = client.put("/orders/pool", "1").await.unwrap().header.revision.to_string();
    assert!(job(&client, "/orders/daily", 1).await);
    let between = client.put("/orders/pool", "2").await.unwrap().header.revision.to_string();
    assert!(job(&client, "/orders/daily", 2).await);
    let file = cluster.dir().join("orders.json").display().to_string();
    std::fs::write(&file, r#"{"pool": "3"}"#).unwrap();
    let old_export = cluster.dir().join("old.json").display().to_string();
    std::fs::write(&old_export, r#"{"pool": "4", "daily.slot": "1"}"#).unwrap();
    assert_eq!(json(&cluster, &["diff", "/orders", "--revision", &before])["changes"].as_array().unwrap().len(), 1);
    for arguments in [
        &["revert", "/orders", "--recursive", "--revision", &before, "--yes"][..],
        &["revert", "/orders", "--recursive", "--revision", &between, "--yes"],
        &["import", "file", &file, "--to", "/orders", "--prune", "--yes"],
        &["import", "file", &old_export, "--to", "/orders", "--yes"],
        &["mv", "/orders", "/shop"],
    ] {
        json(&cluster, arguments);
        assert!(!job(&client, "/orders/daily", 2).await, "{arguments:?}");
    }
    assert!(!job(&client, "/shop/daily", 2).await);
    assert_eq!(keys(&client, "/orders").await, ["/orders/daily.last-run", "/orders/daily.slot"]);

    let schema = cluster.dir().join("schema.json").display().to_string();
    std::fs::write(&schema, r#"{"additionalProperties": false, "properties": {"pool": {}}}"#).unwrap();
    let (code, _, said) = run(&cluster, &["rule", "set", "/shop", "--schema", &schema]);
    assert!(code == 0 && !said.contains("daily."), "{said}");
    assert_eq!(run(&cluster, &["put", "/shop/daily.slot", "2", "--ttl", "1s"]).0, 4);
    let running = client.lock("/shop/daily").acquire().await.unwrap();
    assert_eq!(run(&cluster, &["delete", "/shop/daily.slot"]).0, 4);
    running.release().await.unwrap();
    let deleted = json(&cluster, &["delete", "/shop", "--recursive"]);
    assert_eq!((&deleted["deleted"], deleted["in_use"].as_array().unwrap().len()), (&3.into(), 2));
    let before_delete = (deleted["revision"].as_i64().unwrap() - 1).to_string();
    json(&cluster, &["revert", "/shop", "--recursive", "--revision", &before_delete, "--yes"]);
    assert!(!job(&client, "/shop/daily", 2).await, "the record returns with its subtree, whatever its schema");
    json(&cluster, &["delete", "/shop", "--recursive"]);
    json(&cluster, &["cp", "/orders", "/shop"]);
}

#[tokio::test]
async fn a_delete_names_the_holders_and_changes_nothing() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    // The lock is on the last of several pages.
    for page in 0..100 {
        let puts = (0..101).map(|number| client.put(format!("/team/z/{page}/{number}"), ""));
        client.txn(puts.fold(Txn::new(), Txn::then)).await.unwrap();
    }
    let guard = client.lock("/team/job").ttl(Duration::from_mins(9)).acquire().await.unwrap();
    let (key, script) = (str::from_utf8(guard.key()).unwrap().to_owned(), cluster.dir().join("script"));
    std::fs::write(&script, "delete-tree /team/job").unwrap();
    let session = client.get(key.clone()).await.unwrap().kv.unwrap().lease.unwrap().to_string();
    for arguments in [
        &["delete", "/team", "--recursive"][..],
        &["lease", "revoke", &session],
        &["delete", "/te", "--prefix"],
        &["delete", &key],
        &["txn", script.to_str().unwrap()],
    ] {
        let (code, _, said) = run(&cluster, arguments);
        assert!(code == 4 && said.contains(&key) && said.contains("--force"), "{arguments:?}: {code} {said}");
    }
    assert_eq!(client.prefix("/team").count().await.unwrap(), 10_101);
    json(&cluster, &["delete", "/team/job", "--recursive", "--force"]);
    guard.lost().await;
    let guard = client.lock("/team/job").ttl(Duration::from_mins(9)).acquire().await.unwrap();
    let session = client.get(guard.key().to_vec()).await.unwrap().kv.unwrap().lease.unwrap().to_string();
    json(&cluster, &["lease", "revoke", &session, "--force"]);
    guard.lost().await;
    client.put("/team/worker", "").ttl(Duration::from_mins(9)).await.unwrap();
    assert_eq!(json(&cluster, &["delete", "/team", "--recursive"])["deleted"], 10_101);
}

#[tokio::test]
async fn a_session_of_consul_is_revoked_only_while_it_holds_no_key() {
    let cluster = Cluster::start_with_consul(1, &[]).await;
    let consul = Web::new(cluster.consul(0));
    let session = consul.ok("PUT /v1/session/create", "{}").await["ID"].as_str().unwrap().to_owned();
    let lease = cluster.client().await.leases().await.unwrap()[0].to_string();
    consul.ok(&format!("PUT /v1/kv/app/leader?acquire={session}"), "").await;
    for arguments in [&["lease", "revoke", &lease][..], &["delete", "/app", "--prefix"]] {
        let (code, _, said) = run(&cluster, arguments);
        assert!(code == 4 && said.contains(" /app/leader belongs"), "{arguments:?}: {code} {said}");
    }
    consul.ok(&format!("PUT /v1/kv/app/leader?release={session}"), "").await;
    json(&cluster, &["lease", "revoke", &lease]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delete_takes_no_lock_that_comes_after_its_look_and_outlasts_busy_writers() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    let delete = async |path| {
        let mut command = tokio::process::Command::from(quorate(&cluster, &["delete", path, "-r", "--ignore-missing"]));
        command.output().await.unwrap().status.code().unwrap()
    };
    let locking = async {
        loop {
            client.lock("/race/lock").acquire().await.unwrap().release().await.expect("the lock was not deleted");
            client.put("/busy/a", "").await.unwrap();
        }
    };
    let deleting = async {
        for _ in 0..40 {
            assert!([0, 4].contains(&delete("/race").await));
            assert_eq!(delete("/busy").await, 0);
        }
    };
    tokio::select! {
        () = locking => {}
        () = deleting => {}
    }
}

#[tokio::test]
async fn a_put_leaves_a_key_with_its_session_or_its_lease() {
    let cluster = Cluster::start_with_zookeeper(1, &[]).await;
    let (client, mut leader) = (cluster.client().await, session(cluster.zookeeper(0)).await.unwrap());
    leader.call(&Request::Create(Create::new("/leader", None, Mode::Ephemeral))).await.unwrap().result.unwrap();
    let lease = client.lease(Duration::from_mins(9)).grant().await.unwrap();
    for key in ["/worker", "/detached"] {
        client.put(key, "").lease(lease.id()).await.unwrap();
    }
    for key in ["/leader", "/worker"] {
        let (code, _, said) = run(&cluster, &["put", key, "new"]);
        assert!(code == 0 && said.contains("--no-lease"), "{said}");
    }
    assert_eq!(run(&cluster, &["put", "/leader", "x", "--ttl", "1h"]).0, 4);
    assert_eq!(run(&cluster, &["put", "/leader/child", "x"]).0, 4);
    json(&cluster, &["put", "/detached", "x", "--no-lease"]);
    leader.call(&Request::CloseSession).await.unwrap();
    client.lease_revoke(lease.id()).await.unwrap();
    assert_eq!(keys(&client, "/").await, ["/detached"]);
}

/// The keys of the next message with events.
async fn next_keys(stream: &mut tonic::Streaming<v1::WatchResponse>) -> Vec<String> {
    loop {
        let events = stream.message().await.unwrap().unwrap().events;
        if !events.is_empty() {
            return events.into_iter().map(|it| String::from_utf8(it.kv.unwrap().key.into()).unwrap()).collect();
        }
    }
}

#[tokio::test]
async fn reads_and_watches_of_configuration_see_no_lock_and_no_job() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    let start = client.put("/app/pool.slot", "7").await.unwrap().header.revision;
    let live = client.watch("/app").subtree().configuration_only().start().await.unwrap();
    let typed = client.config::<std::collections::BTreeMap<String, String>>("/app").await.unwrap();
    client.put("/app/ab-cd", "").ttl(Duration::from_mins(9)).await.unwrap();
    assert!(job(&client, "/app/daily", 1).await && job(&client, "/app/daily", 2).await);
    let mut guards = Vec::new();
    for _ in 0..3 {
        guards.push(client.lock("/app/a").shared().lock_delay(Duration::from_secs(5)).acquire().await.unwrap());
    }
    guards.remove(0).release().await.unwrap();
    client.delete("/app/ab-cd").await.unwrap();
    client.put("/app/last", "").await.unwrap();

    let past = client.watch("/app").subtree().from(start.next()).configuration_only().start().await.unwrap();
    for mut watch in [live, past] {
        for wanted in ["/app/ab-cd", "/app/ab-cd", "/app/last"] {
            assert_eq!(watch.try_next().await.unwrap().unwrap().events[0].kv.key, wanted);
        }
    }
    let wanted = ["/app/last", "/app/pool.slot"];
    let all = || client.prefix("/app/").configuration_only().page_size(1);
    assert_eq!(all().await.unwrap().kvs.iter().map(|kv| kv.key_text()).collect::<Vec<_>>(), wanted);
    assert_eq!(all().descending().await.unwrap().kvs.len(), 2);
    until("the last key", || async { Some(typed.get()).filter(|it| it.contains_key("last")).ok_or("none") }).await;
    assert_eq!(typed.get().len(), 2, "{:?}", typed.get());

    let (scope, key) = (v1::watch_create::Scope::Subtree.into(), "/app".into());
    let create =
        v1::WatchCreate { watch_id: 1, scope, key, snapshot: true, configuration_only: true, ..Default::default() };
    let request = v1::WatchRequest { request: Some(v1::watch_request::Request::Create(create)) };
    let address = format!("http://{}", cluster.places[0].client);
    let mut watches = v1::watch_client::WatchClient::new(
        tonic::transport::Endpoint::from_shared(address).unwrap().connect().await.unwrap(),
    );
    let requests = futures::StreamExt::chain(futures::stream::iter([request]), futures::stream::pending());
    assert_eq!(next_keys(&mut watches.watch(requests).await.unwrap().into_inner()).await, wanted);
}
