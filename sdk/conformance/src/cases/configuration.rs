//! Typed configuration: whole revisions, the changed keys, the last valid value, and which keys count.

use quorate::{Op, Txn};
use serde_json::{Value, json};

use super::copies::SHORT_CALL_MS;
use super::jobs::{begin, completes, once};
use super::outages::until_state;
use crate::check::{Outcome, ensure, same};
use crate::driver::{Adapter, handle};
use crate::proxy::ALL_PORTS;
use crate::scene::{LONG_CALL_MS, LONG_TTL_MS, Scene, connect};

const PATH: &str = "/config";
const NAME: &str = "/config/name";
const SIZE: &str = "/config/size";
const SECRET: &str = "12-secret";

/// Writes keys below a path in one transaction, and returns its revision as the protocol writes it.
pub async fn set(scene: &Scene, path: &str, fields: &[(&str, &str)]) -> Outcome<String> {
    let txn = fields.iter().fold(Txn::new(), |txn, (name, value)| txn.then(Op::put(format!("{path}/{name}"), *value)));
    Ok(scene.store.txn(txn).await?.header.revision.to_string())
}

pub async fn configuration(scene: &mut Scene) -> Outcome {
    let _member = scene.own_members(1, &[]).await?;
    let adapter = scene.connect().await?;
    scene.put(NAME, "12345").await?;
    adapter.fails("config", json!({"path": PATH}), json!({"kind": "fix_request"})).await?;
    scene.put(SIZE, "\u{feff} 7\r\n").await?;
    let config = adapter.open("config", json!({"path": PATH})).await?;
    let of_config = || json!({"handle": config});
    adapter.gives("value", of_config(), json!({"name": "12345", "size": 7, "stale": false})).await?;

    let revision = set(scene, PATH, &[("size", "8"), ("name", "true")]).await?;
    let mut event = adapter.next_event(config, json!({"event": "changed"})).await?;
    if event["name"] == "12345" && event["size"] == 7 {
        event = adapter.next_event(config, json!({"event": "changed"})).await?;
    }
    same(
        "a change of two keys",
        &event,
        &json!({"revision": revision, "keys": [NAME, SIZE], "name": "true", "size": 8}),
    )?;

    adapter.forget_log();
    set(scene, PATH, &[("size", SECRET), ("name", "true")]).await?;
    adapter.next_event(config, json!({"event": "invalid", "keys": [SIZE]})).await?;

    // A client with only a cache notices an outage. The reset after it finds the same invalid content.
    scene.proxy.take_down(&ALL_PORTS).await?;
    scene.put("/elsewhere", "1").await?;
    let compacted = scene.put("/elsewhere", "2").await?;
    scene.store.compact(compacted).await?;
    until_state(&adapter, "interrupted").await?;
    adapter.until("value", of_config(), json!({"name": "true", "size": 8, "stale": true})).await?;
    scene.proxy.heal();
    until_state(&adapter, "connected").await?;
    adapter.until("value", of_config(), json!({"name": "true", "size": 8, "stale": false})).await?;
    let revision = set(scene, PATH, &[("size", "-9")]).await?;
    adapter.next_event(config, json!({"event": "changed", "revision": revision, "keys": [SIZE], "size": -9})).await?;
    let line = adapter.logs_once("invalid configuration").await?;
    ensure!(line.contains(SIZE), "expected a warning that names {SIZE}, but got {line:?}");
    ensure!(adapter.logged(SECRET).is_empty(), "expected a log without values");

    // The keys are those that differ from the last valid tree, and not from the last tree.
    scene.store.delete(NAME).await?;
    adapter.next_event(config, json!({"event": "invalid", "keys": [NAME]})).await?;
    set(scene, PATH, &[("name", "größe"), ("size", "1.5")]).await?;
    adapter.next_event(config, json!({"event": "invalid", "keys": [NAME, SIZE]})).await?;
    adapter.gives("value", of_config(), json!({"name": "true", "size": -9})).await?;
    scene.put(SIZE, "-9").await?;
    adapter.next_event(config, json!({"event": "changed", "keys": [NAME], "name": "größe", "size": -9})).await?;

    adapter.finish().await
}

/// A program has its locks and jobs below its configuration. Only a plain cache shows their keys.
pub async fn own_locks(scene: &mut Scene) -> Outcome {
    let cluster = scene.own_members(1, &[]).await?;
    let folder = cluster.dir().join("copies").display().to_string();
    let adapter = scene.connect_with(&[("QUORATE_CACHE_DIR", &folder)], Some(LONG_CALL_MS)).await?;
    set(scene, PATH, &[("name", "a"), ("size", "1")]).await?;
    let config = adapter.open("config", json!({"path": PATH})).await?;
    let cache = adapter.open("cache", json!({"path": PATH})).await?;
    scene.put(SIZE, "2").await?;
    adapter.later_event(config, json!({"size": 2})).await?;

    // These contenders lie below a field, where they could make the configuration invalid.
    let lock = |name: &str| json!({"name": name, "ttl_ms": LONG_TTL_MS, "lock_delay_ms": 1_000});
    let first = adapter.open("lock", lock(SIZE)).await?;
    adapter.call("campaign", json!({"name": "/config/leader", "value": "01", "ttl_ms": LONG_TTL_MS})).await?;
    completes(&adapter, begin(&adapter, "once", once("/config/nightly", "1")).await?).await?;
    let held = adapter.call("lock", lock("/config/migrate")).await?;
    let tree = adapter.call("snapshot", json!({"handle": cache, "min_revision": held["token"]})).await?;
    has_keys(&tree, &[&held["key"], &"/config/nightly.slot".into()])?;
    // Changes come in order, so each event also shows that none came before it.
    let changes = async |key: &str| adapter.next_event(config, json!({"event": "changed", "keys": [key]})).await;
    scene.put(SIZE, "3").await?;
    changes(SIZE).await?;
    adapter.close(first).await?;
    completes(&adapter, begin(&adapter, "once", once("/config/nightly", "2")).await?).await?;
    scene.put(SIZE, "4").await?;
    changes(SIZE).await?;

    // These keys only resemble those of a lock and a job.
    for (key, mut put) in [("/config/leased", json!({"ttl_ms": LONG_TTL_MS})), ("/config/parking.slot", json!({}))] {
        (put["key"], put["value"]) = (key.into(), "37".into());
        adapter.call("put", put).await?;
        changes(key).await?;
        scene.store.delete(key).await?;
        changes(key).await?;
    }
    adapter.close(config).await?;
    let later = adapter.open("config", json!({"path": PATH})).await?;
    sees_only_fields(scene, &adapter, later, 5).await?;
    adapter.close(handle(&held)?).await?;
    // The configuration writes its copy last.
    adapter.close(cache).await?;
    sees_only_fields(scene, &adapter, later, 6).await?;
    adapter.disconnect().await?;

    scene.proxy.take_down(&ALL_PORTS).await?;
    connect(&adapter, Some(SHORT_CALL_MS)).await?;
    let cache = adapter.open("cache", json!({"path": PATH})).await?;
    has_keys(&adapter.call("snapshot", json!({"handle": cache})).await?, &[&"/config/nightly.slot".into()])?;
    let config = adapter.open("config", json!({"path": PATH})).await?;
    adapter.gives("value", json!({"handle": config}), json!({"size": 6, "stale": true})).await?;
    scene.proxy.heal();
    sees_only_fields(scene, &adapter, config, 7).await?;
    adapter.finish().await
}

fn has_keys(tree: &Value, keys: &[&Value]) -> Outcome {
    for key in keys {
        let is_shown = tree["kvs"].as_array().is_some_and(|kvs| kvs.iter().any(|kv| kv["key"] == **key));
        ensure!(is_shown, "expected a plain cache to show {key}, but got {tree}");
    }
    Ok(())
}

/// Changes the size. No event up to that change may name another key than those of the type.
async fn sees_only_fields(scene: &Scene, adapter: &Adapter, config: u64, size: u64) -> Outcome {
    scene.put(SIZE, &size.to_string()).await?;
    loop {
        let event = adapter.next_event(config, json!({"event": "changed"})).await?;
        let are_fields = event["keys"].as_array().is_some_and(|keys| keys.iter().all(|key| key == NAME || key == SIZE));
        ensure!(are_fields, "expected no key of a lock or a job in a configuration, but got {event}");
        if event["size"] == size {
            return Ok(());
        }
    }
}
