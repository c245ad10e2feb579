//! Typed configuration: whole revisions, the changed keys, and the last valid value.

use quorate::{Op, Txn};
use serde_json::json;

use super::outages::until_state;
use crate::check::{Outcome, ensure, same};
use crate::proxy::ALL_PORTS;
use crate::scene::Scene;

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
