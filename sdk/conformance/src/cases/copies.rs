//! A start without the cluster, from the copies of an earlier process. The cases know nothing about a copy's format.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use quorate_tests::cluster::Cluster;
use serde_json::{Value, json};

use super::configuration::set;
use super::discovery::{instance, put_instance, until_instances};
use super::outages::until_state;
use crate::check::{Outcome, ensure, eventually, hex, same};
use crate::driver::Adapter;
use crate::proxy::ALL_PORTS;
use crate::scene::{LONG_CALL_MS, LONG_TTL_MS, Scene, connect, kv_json};

const CACHED: &str = "/cached";
const TYPED: &str = "/typed";
/// The limit of calls that must run out of time.
pub const SHORT_CALL_MS: u64 = 1_500;

pub async fn copies(scene: &mut Scene) -> Outcome {
    let mut cluster = scene.own_members(1, &[]).await?;
    let folder = cluster.dir().join("copies");
    let shown = folder.display().to_string();
    let first = scene.connect_with(&[("QUORATE_CACHE_DIR", &shown)], Some(LONG_CALL_MS)).await?;
    let last = store_copies(scene, first, &folder).await?;

    replace_cluster(scene, &mut cluster).await?;
    let reversed: Vec<&str> = scene.proxy.addresses.iter().rev().map(String::as_str).collect();
    let endpoints = reversed.join(",");
    let variables = [("QUORATE_CACHE_DIR", &*shown), ("QUORATE_ENDPOINTS", &*endpoints)];
    let adapter = scene.connect_with(&variables, Some(SHORT_CALL_MS)).await?;
    start_from_copies(scene, &adapter, last).await?;
    invalid_at_the_start(scene, &adapter).await?;
    damaged_copies(scene, &adapter, &folder).await?;

    // Not even root can write below a file.
    std::fs::remove_dir_all(&folder)?;
    std::fs::write(&folder, "")?;
    adapter.forget_log();
    connect(&adapter, Some(LONG_CALL_MS)).await?;
    adapter.call("cache", json!({"path": CACHED})).await?;
    adapter.call("service", json!({"service": scene.service})).await?;
    adapter.disconnect().await?;
    adapter.logs_once(&shown).await?;
    adapter.finish().await
}

/// Begins an outage. The cluster that returns is another one, with lower revisions.
async fn replace_cluster(scene: &mut Scene, cluster: &mut Cluster) -> Outcome {
    scene.proxy.take_down(&ALL_PORTS).await?;
    cluster.kill(0);
    std::fs::remove_dir_all(&cluster.places[0].data)?;
    cluster.run_all().await;
    scene.store = cluster.client().await;
    Ok(())
}

/// An empty cluster takes the address of the first one.
pub async fn other_cluster(scene: &mut Scene) -> Outcome {
    let mut cluster = scene.own_members(1, &[]).await?;
    let folder = cluster.dir().join("copies").display().to_string();
    let adapter = scene.connect_with(&[("QUORATE_CACHE_DIR", &folder)], Some(LONG_CALL_MS)).await?;
    let mut configs = Vec::new();
    for path in [TYPED, "/mended"] {
        set(scene, path, &[("name", "first"), ("size", "1")]).await?;
        configs.push(adapter.open("config", json!({"path": path})).await?);
    }
    replace_cluster(scene, &mut cluster).await?;
    scene.proxy.heal();
    for config in &configs {
        adapter.later_event(*config, json!({"event": "invalid"})).await?;
    }
    let warns =
        || eventually("a warning of another cluster", async || Ok(!adapter.logged("another cluster").is_empty()));
    warns().await?;
    // The same values count as well.
    set(scene, "/mended", &[("name", "first"), ("size", "1")]).await?;
    adapter.until("value", json!({"handle": configs[1]}), json!({"stale": false})).await?;
    adapter.gives("value", json!({"handle": configs[0]}), json!({"name": "first", "stale": true})).await?;
    adapter.disconnect().await?;

    adapter.forget_log();
    connect(&adapter, Some(LONG_CALL_MS)).await?;
    adapter.fails("config", json!({"path": TYPED}), json!({"kind": "fix_request"})).await?;
    warns().await?;
    scene.put("/mended/size", "large").await?;
    let config = adapter.open("config", json!({"path": "/mended"})).await?;
    adapter.gives("value", json!({"handle": config}), json!({"size": 1})).await?;
    adapter.finish().await
}

/// The requests that open a cache, a service and a configuration.
fn openings(scene: &Scene) -> [(&'static str, Value); 3] {
    [
        ("cache", json!({"path": CACHED})),
        ("service", json!({"service": scene.service})),
        ("config", json!({"path": TYPED})),
    ]
}

/// The files of the folder, largest first.
pub fn files(folder: &Path) -> Outcome<Vec<PathBuf>> {
    let entries = std::fs::read_dir(folder).map_err(|error| format!("expected a folder of copies: {error}"))?;
    let mut files: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    files.sort_by_cached_key(|file| std::cmp::Reverse(file.metadata().map_or(0, |found| found.len())));
    Ok(files)
}

/// Returns the last key of the cache.
async fn store_copies(scene: &Scene, adapter: Adapter, folder: &Path) -> Outcome<Value> {
    set(scene, TYPED, &[("name", "first"), ("size", "1")]).await?;
    let mut handles = Vec::new();
    for (op, fields) in openings(scene) {
        handles.push(adapter.open(op, fields).await?);
        ensure!(files(folder)?.len() >= handles.len(), "expected a copy when `{op}` returns");
    }
    set(scene, TYPED, &[("name", "valid")]).await?;
    adapter.later_event(handles[2], json!({"name": "valid"})).await?;
    set(scene, TYPED, &[("size", "large")]).await?;
    adapter.later_event(handles[2], json!({"event": "invalid"})).await?;
    put_instance(scene, "old", json!({})).await?;
    until_instances(&adapter, handles[1], &["old"], true).await?;
    // The last change comes just before the end, and is not text.
    scene.put("/cached/old", "").await?;
    let put = adapter.call("put", json!({"key": "/cached/old", "value": "00ff0a80"})).await?;
    adapter.call("snapshot", json!({"handle": handles[0], "min_revision": put["revision"]})).await?;
    adapter.finish().await?;

    for (path, wanted) in files(folder)?.into_iter().map(|file| (file, 0o600)).chain([(folder.to_owned(), 0o700)]) {
        let mode = path.metadata()?.permissions().mode() & 0o777;
        ensure!(mode == wanted, "expected the mode {wanted:o} for {}, but got {mode:o}", path.display());
    }
    Ok(kv_json(&scene.stored("/cached/old").await?))
}

async fn start_from_copies(scene: &Scene, adapter: &Adapter, last: Value) -> Outcome {
    adapter.gives("state", json!({}), json!({"state": "interrupted"})).await?;
    let cache = adapter.open("cache", json!({"path": CACHED})).await?;
    adapter.gives("snapshot", json!({"handle": cache}), json!({"kvs": [last], "stale": true})).await?;
    let service = adapter.open("service", json!({"service": scene.service})).await?;
    adapter.gives("instances", json!({"handle": service}), json!({"ids": ["old"], "following": false})).await?;
    let config = adapter.open("config", json!({"path": TYPED})).await?;
    adapter.gives("value", json!({"handle": config}), json!({"name": "valid", "size": 1, "stale": true})).await?;
    let mut fields = instance(scene, "own", LONG_TTL_MS);
    fields["background"] = true.into();
    let registration = adapter.open("register", fields).await?;
    let without_copy = [
        ("cache", json!({"path": "/other"})),
        ("service", json!({"service": scene.service, "tags": ["v2"]})),
        ("get", json!({"key": "/cached/old"})),
    ];
    are_unavailable(adapter, without_copy).await?;

    // This value fills most of its copy, so that the damage hits it later.
    let value = "n".repeat(4_000);
    scene.put("/cached/new", &value).await?;
    set(scene, TYPED, &[("name", "new"), ("size", "2")]).await?;
    scene.proxy.heal();
    adapter.later_event(cache, json!({"event": "changed", "reset": true})).await?;
    adapter
        .until("snapshot", json!({"handle": cache}), json!({"kvs": [{"value": hex(value)}], "stale": false}))
        .await?;
    adapter.until("value", json!({"handle": config}), json!({"name": "new", "size": 2, "stale": false})).await?;
    adapter.later_event(registration, json!({"state": "registered"})).await?;
    until_instances(adapter, service, &["own"], true).await?;
    until_state(adapter, "connected").await?;
    adapter.disconnect().await
}

async fn invalid_at_the_start(scene: &Scene, adapter: &Adapter) -> Outcome {
    set(scene, TYPED, &[("size", "large")]).await?;
    connect(adapter, Some(LONG_CALL_MS)).await?;
    let config = adapter.open("config", json!({"path": TYPED})).await?;
    adapter.gives("value", json!({"handle": config}), json!({"name": "new", "size": 2})).await?;
    adapter.logs_once("invalid configuration").await?;
    adapter.disconnect().await
}

/// One bit of the cache's copy changes, and the other copies lose their second half.
async fn damaged_copies(scene: &Scene, adapter: &Adapter, folder: &Path) -> Outcome {
    for (rank, file) in files(folder)?.iter().enumerate() {
        let mut bytes = std::fs::read(file)?;
        let middle = bytes.len() / 2;
        if rank == 0 {
            bytes[middle] ^= 1;
        } else {
            bytes.truncate(middle);
        }
        std::fs::write(file, bytes)?;
    }
    scene.proxy.take_down(&ALL_PORTS).await?;
    connect(adapter, Some(SHORT_CALL_MS)).await?;
    are_unavailable(adapter, openings(scene)).await?;
    scene.proxy.heal();
    adapter.until("cache", json!({"path": CACHED}), json!({"error": null})).await?;
    adapter.disconnect().await
}

async fn are_unavailable(adapter: &Adapter, requests: [(&str, Value); 3]) -> Outcome {
    for (op, call) in requests.map(|(op, fields)| (op, adapter.send(op, fields))) {
        let what = format!("`{op}` without the cluster and without a usable copy");
        same(&what, &adapter.answer(call).await?, &json!({"error": {"kind": "retry"}}))?;
    }
    Ok(())
}
