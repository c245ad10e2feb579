//! Clients whose history is gone: after a compaction, after a restore, and in an empty cluster.

use futures::TryStreamExt as _;
use quorate::Revision;
use quorate_tests::process::{binary, without_settings};
use serde_json::{Value, json};

use super::discovery::{instance, put_instance, until_instances};
use crate::check::{Outcome, ensure, eventually, has, number, same, text};
use crate::driver::{Adapter, handle};
use crate::proxy::ALL_PORTS;
use crate::scene::{LONG_TTL_MS, SHORT_TTL_MS, Scene, kv_json};

const PATH: &str = "/config";

pub async fn compaction(scene: &mut Scene) -> Outcome {
    let _member = scene.own_members(1, &[]).await?;
    let adapter = scene.connect().await?;
    scene.put_pages(PATH).await?;
    scene.put(PATH, "the path's own key").await?;
    scene.put("/config-sibling", "outside").await?;
    let cache = adapter.open("cache", json!({"path": PATH})).await?;
    adapter.gives("snapshot", json!({"handle": cache}), json!({"kvs": subtree(scene).await?})).await?;
    adapter.events(cache);
    scene.store.delete("/config/k0000").await?;
    let own = adapter.call("put", json!({"key": "/config/own", "value": "01"})).await?;
    equals_store(scene, &adapter, cache, Revision(number(&own["revision"])?)).await?;
    adapter.later_event(cache, json!({"event": "changed", "revision": own["revision"]})).await?;

    let watch = adapter.open("watch", json!({"key": PATH, "scope": "subtree"})).await?;
    let kept = adapter.open("lock", json!({"name": "kept", "ttl_ms": LONG_TTL_MS})).await?;
    let taken = adapter.call("lock", json!({"name": "taken", "ttl_ms": LONG_TTL_MS})).await?;
    scene.proxy.take_down(&ALL_PORTS).await?;
    scene.store.delete("/config/k0001").await?;
    scene.store.delete(text(&taken["key"])?).await?;
    scene.put("/config/k0002", "changed").await?;
    let revision = scene.put("/config/new", "added").await?;
    scene.store.compact(revision).await?;
    scene.proxy.heal();

    adapter
        .next_event(watch, json!({"event": "error", "error": {"kind": "fix_request", "reason": "COMPACTED"}}))
        .await?;
    adapter.later_event(cache, json!({"event": "changed", "reset": true})).await?;
    equals_store(scene, &adapter, cache, revision).await?;
    adapter.next_event(handle(&taken)?, json!({"event": "lost"})).await?;
    // Only a progress mark tells the cache of a revision that changes other keys.
    equals_store(scene, &adapter, cache, scene.put("/elsewhere", "").await?).await?;
    same("the events of a guard whose key has stayed", &adapter.events(kept).into(), &json!([]))?;
    adapter.close(kept).await?;
    adapter.finish().await
}

/// A restored cluster has higher revisions than the client has seen, and an empty one has lower ones.
pub async fn restore(scene: &mut Scene) -> Outcome {
    let mut cluster = scene.own_members(1, &[]).await?;
    let adapter = scene.connect().await?;
    scene.put("/config/kept", "old").await?;
    scene.put("/config/deleted", "old").await?;
    put_instance(scene, "saved", json!({})).await?;
    let archive = cluster.dir().join("backup");
    std::fs::write(&archive, scene.store.snapshot().await?.try_collect::<Vec<_>>().await?.concat())?;

    scene.store.delete("/config/deleted").await?;
    put_instance(scene, "unsaved", json!({})).await?;
    for _ in 0..20 {
        scene.put("/config/unsaved", "new").await?;
    }
    adapter.call("register", instance(scene, "own", SHORT_TTL_MS)).await?;
    let cache = adapter.open("cache", json!({"path": PATH})).await?;
    let service = adapter.open("service", json!({"service": scene.service})).await?;
    until_instances(&adapter, service, &["own", "saved", "unsaved"], true).await?;

    for (is_restored, instances) in [(true, &["own", "saved"][..]), (false, &["own"])] {
        let watch = adapter.open("watch", json!({"key": PATH, "scope": "subtree"})).await?;
        adapter.events(cache);
        cluster.kill(0);
        let place = &cluster.places[0];
        std::fs::remove_dir_all(&place.data)?;
        if is_restored {
            let mut command = tokio::process::Command::from(without_settings(std::process::Command::new(binary())));
            let output = command.args(["snapshot", "restore"]).arg(&archive).args(place.arguments()).output().await?;
            ensure!(output.status.success(), "the restore has failed: {}", String::from_utf8_lossy(&output.stderr));
        }
        cluster.run_all().await;
        scene.transcript.note("runner", if is_restored { "has restored the member" } else { "has emptied the member" });
        scene.store = cluster.client().await;

        adapter.next_event(watch, json!({"event": "error", "error": {"kind": "fix_request"}})).await?;
        adapter.later_event(cache, json!({"event": "changed", "reset": true})).await?;
        adapter.call("put", json!({"key": "/config/later", "value": "01"})).await?;
        let expected = json!({"kvs": subtree(scene).await?});
        let is_equal = async || Ok(has(&adapter.call("snapshot", json!({"handle": cache})).await?, &expected));
        eventually(&format!("the cache equals the store, {expected}"), is_equal).await?;
        until_instances(&adapter, service, instances, true).await?;
    }
    adapter.finish().await
}

async fn equals_store(scene: &Scene, adapter: &Adapter, cache: u64, revision: Revision) -> Outcome {
    let fields = json!({"handle": cache, "min_revision": revision.get().to_string()});
    let snapshot = adapter.gives("snapshot", fields, json!({"kvs": subtree(scene).await?})).await?;
    let reached = number(&snapshot["revision"])?;
    ensure!(reached >= revision.get(), "expected a snapshot of at least revision {revision}, but got {reached}");
    Ok(())
}

async fn subtree(scene: &Scene) -> Outcome<Vec<Value>> {
    let below: Vec<_> = scene.store.prefix(format!("{PATH}/")).stream().try_collect().await?;
    Ok(scene.get(PATH).await?.iter().chain(&below).map(kv_json).collect())
}
