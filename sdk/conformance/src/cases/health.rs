//! A registration that follows the program's health, finds its address, and drains.

use std::time::Duration;

use quorate::{Health, Instance};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::discovery::instance;
use crate::backend::{Backend, Reply};
use crate::check::{Outcome, ensure, eventually, names, same};
use crate::driver::Adapter;
use crate::proxy::ALL_PORTS;
use crate::scene::{LONG_TTL_MS, SHORT_TTL_MS, Scene};

/// The message of the adapter's error.
const SECRET: &str = "12-secret";
const DRAIN: Duration = Duration::from_millis(1_500);

async fn stored(scene: &Scene, id: &str) -> Outcome<Instance> {
    let all = scene.store.service(&scene.service).worst(Health::Maintenance).resolve().await?.instances;
    Ok(all.into_iter().find(|it| it.id == id).ok_or_else(|| format!("expected the instance {id}"))?)
}

async fn until_health(scene: &Scene, id: &str, health: Health) -> Outcome<Instance> {
    eventually(&format!("the instance {id} is {health}"), async || Ok(stored(scene, id).await?.health == health))
        .await?;
    stored(scene, id).await
}

pub fn with_function(scene: &Scene, id: &str, mode: &str) -> Value {
    let mut fields = instance(scene, id, LONG_TTL_MS);
    (fields["health"], fields["health_interval_ms"], fields["health_timeout_ms"]) =
        (mode.into(), 50.into(), 2_000.into());
    fields
}

pub async fn health(scene: &mut Scene) -> Outcome {
    let _member = scene.own_members(1, &["--check-networks", "127.0.0.0/8"]).await?;
    let adapter = scene.connect().await?;
    let registration = adapter.open("register", with_function(scene, "a", "critical")).await?;
    let first = stored(scene, "a").await?;
    let is_first_write = first.health == Health::Critical && first.create_revision == first.mod_revision;
    ensure!(is_first_write, "expected an unhealthy program never to be listed as passing, but got {first:?}");

    let set = async |mode: &str| adapter.call("set_health", json!({"handle": registration, "health": mode})).await;
    for (mode, health) in [("warning", Health::Warning), ("throw", Health::Critical), ("hang", Health::Critical)] {
        set("passing").await?;
        until_health(scene, "a", Health::Passing).await?;
        set(mode).await?;
        let now = until_health(scene, "a", health).await?;
        ensure!(!now.health_note.contains(SECRET), "expected a note without the error's message, but got {now:?}");
        ensure!(now.create_revision == first.create_revision, "expected the same registration, but got {now:?}");
    }

    // A result during an outage arrives afterwards.
    scene.proxy.take_down(&ALL_PORTS).await?;
    set("warning").await?;
    scene.proxy.heal();
    until_health(scene, "a", Health::Warning).await?;

    the_worse_counts(scene, &adapter).await?;
    standby(scene, &adapter).await?;
    checks(scene, &adapter).await?;
    own_address(scene, &adapter).await?;
    set("hang").await?;
    until_health(scene, "a", Health::Critical).await?;
    adapter.close(registration).await?;
    adapter.finish().await
}

async fn the_worse_counts(scene: &Scene, adapter: &Adapter) -> Outcome {
    let mut fields = with_function(scene, "both", "critical");
    let handle = adapter.open("register", fields.clone()).await?;
    let call = async |op: &str, health: &str| adapter.call(op, json!({"handle": handle, "health": health})).await;
    call("report", "warning").await?;
    let now = stored(scene, "both").await?;
    ensure!(now.health == Health::Critical, "expected the function's result to outweigh the report, but got {now:?}");
    call("set_health", "passing").await?;
    until_health(scene, "both", Health::Warning).await?;

    scene.proxy.take_down(&ALL_PORTS).await?;
    adapter.later_event(handle, json!({"state": "interrupted"})).await?;
    scene.proxy.heal();
    adapter.later_event(handle, json!({"state": "registered"})).await?;
    let now = stored(scene, "both").await?;
    ensure!(now.health == Health::Warning, "expected the report to outlast a new stream, but got {now:?}");
    call("report", "passing").await?;
    until_health(scene, "both", Health::Passing).await?;
    adapter.close(handle).await?;

    fields["checks"] = json!([{"ttl_ms": LONG_TTL_MS}]);
    names(&adapter.fails("register", fields, json!({"kind": "fix_request"})).await?, "TTL check")
}

/// A worker that stands by does not change the instance of another one, but takes over with its own health.
async fn standby(scene: &Scene, adapter: &Adapter) -> Outcome {
    let equal = Instance::new(&scene.service, "shared").address("127.0.0.1").port(8080);
    let holder = scene.store.register(equal).drain(Duration::ZERO).await?;
    let before = stored(scene, "shared").await?;
    let worker = adapter.open("register", with_function(scene, "shared", "critical")).await?;
    let after = stored(scene, "shared").await?;
    ensure!(after == before, "expected a standby to leave the instance alone, but {before:?} became {after:?}");
    holder.deregister().await?;
    adapter.later_event(worker, json!({"state": "registered"})).await?;
    until_health(scene, "shared", Health::Critical).await?;
    adapter.close(worker).await
}

async fn checks(scene: &Scene, adapter: &Adapter) -> Outcome {
    let backend = Backend::start(200).await?;
    let mut fields = instance(scene, "checked", LONG_TTL_MS);
    fields["checks"] = json!([
        {"http": format!("http://{}/health", backend.address), "interval_ms": 1_000, "failures": 1},
        {"tcp": backend.address.to_string(), "interval_ms": 1_000, "failures": 1},
    ]);
    let registration = adapter.open("register", fields).await?;
    let checks = until_health(scene, "checked", Health::Passing).await?.checks;
    let are_as_named = checks.len() == 2 && checks.iter().all(|it| it.interval == Some(Duration::from_secs(1)));
    ensure!(are_as_named, "expected the two checks of the registration, but got {checks:?}");
    backend.reply(Reply::Status(503));
    until_health(scene, "checked", Health::Critical).await?;
    adapter.close(registration).await?;

    let mut fields = with_function(scene, "unproven", "passing");
    fields["ttl_ms"] = SHORT_TTL_MS.into();
    fields["checks"] =
        json!([{"http": format!("http://{}/health", backend.address), "interval_ms": 60_000, "failures": 3}]);
    let registration = adapter.open("register", fields).await?;
    let now = stored(scene, "unproven").await?;
    ensure!(now.health == Health::Critical, "expected the function not to vouch for a check, but got {now:?}");

    // Nor does it later, when the instance is registered again.
    let set = async |mode: &str| adapter.call("set_health", json!({"handle": registration, "health": mode})).await;
    for (mode, is_noted) in [("critical", true), ("passing", false)] {
        set(mode).await?;
        let has_result = async || {
            let document = scene.stored(&scene.instance_key("unproven")).await?;
            Ok(document.value_text().contains("health function") == is_noted)
        };
        eventually(&format!("the member has the result {mode}"), has_result).await?;
    }
    scene.store.delete(scene.instance_key("unproven")).await?;
    eventually("the instance is back", async || Ok(stored(scene, "unproven").await.is_ok())).await?;
    let now = stored(scene, "unproven").await?;
    ensure!(now.health == Health::Critical, "expected the check to count for a new registration, but got {now:?}");
    adapter.close(registration).await
}

async fn own_address(scene: &Scene, adapter: &Adapter) -> Outcome {
    for (id, address) in [("none", None), ("any4", Some("0.0.0.0")), ("any6", Some("::"))] {
        let mut fields = json!({"service": scene.service, "instance": id, "port": 8080});
        if let Some(address) = address {
            fields["address"] = address.into();
        }
        let registration = adapter.open("register", fields).await?;
        let found = stored(scene, id).await?.address;
        ensure!(found.starts_with("127."), "expected the address of the route to the cluster, but got {found:?}");
        adapter.close(registration).await?;
    }
    Ok(())
}

pub async fn drain(scene: &mut Scene) -> Outcome {
    let adapter = scene.connect().await?;
    let draining = |id: &str, drain_ms: u128| {
        let mut fields = instance(scene, id, LONG_TTL_MS);
        fields["drain_ms"] = json!(drain_ms);
        fields
    };
    for op in ["close", "disconnect"] {
        let registration = adapter.open("register", draining(op, DRAIN.as_millis())).await?;
        // The last moment at which the instance was surely still there.
        let mut was_there = Instant::now();
        let closing = adapter.send(op, if op == "close" { json!({"handle": registration}) } else { json!({}) });
        eventually("the instance is deregistered", async || {
            let (asked, is_there) = (Instant::now(), scene.get(&scene.instance_key(op)).await?.is_some());
            was_there = if is_there { asked } else { was_there };
            Ok(!is_there)
        })
        .await?;
        adapter.success(closing).await?;
        let waited = was_there.elapsed();
        ensure!(waited >= DRAIN, "expected `{op}` to wait {DRAIN:?} after the removal, but it took {waited:?}");
    }

    serves_meanwhile(scene, draining("busy", 4 * DRAIN.as_millis())).await?;

    // An instance that no caller has seen needs no drain.
    crate::scene::connect(&adapter, Some(1_000)).await?;
    scene.proxy.take_down(&ALL_PORTS).await?;
    let mut unseen = draining("unseen", LONG_TTL_MS.into());
    unseen["background"] = true.into();
    adapter.open("register", unseen).await?;
    same("the answer to `disconnect`", &adapter.call("disconnect", json!({})).await?, &json!({"leftovers": []}))?;
    adapter.finish().await
}

/// A request that arrives during the drain may need a lock.
async fn serves_meanwhile(scene: &Scene, instance: Value) -> Outcome {
    let adapter = scene.connect().await?;
    adapter.open("register", instance).await?;
    let closing = adapter.send("disconnect", json!({}));
    let is_gone = async || Ok(scene.get(&scene.instance_key("busy")).await?.is_none());
    eventually("the instance is deregistered", is_gone).await?;
    let guard = adapter.open("lock", json!({"name": scene.key("late"), "ttl_ms": LONG_TTL_MS})).await?;
    adapter.call("put", json!({"key": scene.key("served"), "value": "01", "guard": guard})).await?;
    adapter.close(guard).await?;
    adapter.success(closing).await?;
    adapter.finish().await
}
