//! The order in which a client closes while its works run.

use std::time::Duration;

use serde_json::json;
use tokio::time::Instant;

use super::discovery::instance;
use super::jobs::{begin, finish, once};
use super::locks::hold;
use crate::check::{Outcome, ensure, eventually, same};
use crate::driver::Adapter;
use crate::proxy::ALL_PORTS;
use crate::scene::{LONG_CALL_MS, LONG_TTL_MS, Scene};

pub async fn shutdown(scene: &mut Scene) -> Outcome {
    let adapter = scene.connect().await?;
    adapter.disconnect().await?;
    let connect = async |wait_ms: u64| {
        adapter.call("connect", json!({"timeout_ms": LONG_CALL_MS, "shutdown_wait_ms": wait_ms})).await
    };
    connect(LONG_TTL_MS).await?;
    works_end_in_time(scene, &adapter).await?;

    connect(200).await?;
    let (stuck, bare) = (scene.key("stuck"), scene.key("bare"));
    let job = begin(&adapter, "once", once(&stuck, "1")).await?;
    adapter.call("lock", json!({"name": bare, "ttl_ms": LONG_TTL_MS})).await?;
    adapter.disconnect().await?;
    adapter.next_event(job, json!({"event": "cancelled"})).await?;
    scene.until_contenders(&bare, 0).await?;
    is_held(scene, &stuck).await?;

    // Without the cluster, the client closes long before its leases end.
    connect(200).await?;
    adapter.call("register", instance(scene, "b", LONG_TTL_MS)).await?;
    adapter.call("lock", json!({"name": bare, "ttl_ms": LONG_TTL_MS})).await?;
    begin(&adapter, "once", once(&scene.key("cut-off"), "1")).await?;
    scene.proxy.take_down(&ALL_PORTS).await?;
    adapter.ask("disconnect", json!({})).await?;
    adapter.finish().await
}

async fn is_held(scene: &Scene, name: &str) -> Outcome {
    let holders = scene.store.prefix(format!("{name}/")).count().await?;
    ensure!(holders == 1, "expected {name} to stay held while its work runs, but it has {holders} contenders");
    Ok(())
}

async fn works_end_in_time(scene: &Scene, adapter: &Adapter) -> Outcome {
    let [running, leading, busy] = ["running", "leading", "busy"].map(|name| scene.key(name));
    adapter.call("register", instance(scene, "a", LONG_TTL_MS)).await?;
    let rival = hold(scene, &busy).await?;
    adapter.call("once", once(&busy, "1")).await?;
    scene.until_contenders(&busy, 2).await?;
    let leader = begin(adapter, "lead", json!({"name": leading, "value": "01", "ttl_ms": LONG_TTL_MS})).await?;
    let job = begin(adapter, "once", json!({"name": running, "slot": "1", "ttl_ms": 9_000})).await?;

    let (since, closing) = (Instant::now(), adapter.send("disconnect", json!({})));
    adapter.next_event(job, json!({"event": "cancelled"})).await?;
    let is_gone = async || -> Outcome<bool> { Ok(scene.get(&scene.instance_key("a")).await?.is_none()) };
    // A library does not wait long for a busy member to deregister the instance.
    if since.elapsed() < Duration::from_secs(1) {
        ensure!(is_gone().await?, "expected the instance to be deregistered before the works are signalled");
    } else {
        eprintln!("warning: NOT CHECKED on this slow machine: the instance leaves before the works are signalled");
    }
    eventually("the instance is deregistered while the works run", is_gone).await?;
    adapter.next_event(leader, json!({"event": "cancelled"})).await?;
    scene.until_contenders(&busy, 1).await?;
    rival.release().await?;

    scene.proxy.take_requests();
    scene.proxy.request_of("Lease/KeepAlive", &[]).await?;
    for (name, work) in [(&running, job), (&leading, leader)] {
        is_held(scene, name).await?;
        ensure!(!adapter.is_answered(closing), "expected `disconnect` to wait for the work of {name}");
        finish(adapter, work).await?;
    }
    same("the answer to `disconnect`", &adapter.success(closing).await?, &json!({"leftovers": []}))?;
    ensure!(scene.get(&format!("{busy}.slot")).await?.is_none(), "expected no job to start during the shutdown");
    scene.until_contenders(&running, 0).await?;
    scene.until_contenders(&leading, 0).await
}
