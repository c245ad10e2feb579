//! Holds that outlast a guard: reentrant locks and lock delays.

use std::collections::HashSet;

use quorate_proto::v1::KeepAliveRequest;
use serde_json::json;

use super::loss::stays_lost;
use crate::check::{Outcome, ensure, eventually, number, same, text};
use crate::driver::{Adapter, handle};
use crate::scene::{LONG_TTL_MS, SHORT_TTL_MS, Scene};

pub async fn reentrant(scene: &mut Scene) -> Outcome {
    let adapter = scene.connect().await?;
    let renewed = json!({"name": scene.key("renewed"), "ttl_ms": SHORT_TTL_MS, "lock_delay_ms": 1_000});
    adapter.call("lock", renewed).await?;
    eventually("the library renews both leases of a lock with a delay", async || {
        let renewals = scene.proxy.requests(|message| message.is("Lease/KeepAlive"));
        let leases: HashSet<i64> =
            renewals.iter().map(|renewal| renewal.decode::<KeepAliveRequest>().lease_id).collect();
        Ok(leases.len() >= 2)
    })
    .await?;
    joined_guards(scene, &adapter).await?;

    // A release has no delay. After a loss, neither the guard nor the client ends the delay when it closes.
    let name = scene.key("delayed");
    let delayed = json!({"name": name, "ttl_ms": LONG_TTL_MS, "lock_delay_ms": LONG_TTL_MS});
    ends(scene, &adapter, adapter.open("lock", delayed.clone()).await?).await?;
    let hold = adapter.call("lock", delayed).await?;
    scene.store.lease_revoke(scene.lease_of(text(&hold["key"])?).await?).await?;
    adapter.next_event(handle(&hold)?, json!({"event": "lost"})).await?;
    stays_lost(scene, &adapter, handle(&hold)?).await?;
    adapter.finish().await?;
    ensure!(scene.store.lock(&name).try_acquire().await?.is_none(), "expected a lost lock to stay taken for its delay");
    Ok(())
}

async fn joined_guards(scene: &Scene, adapter: &Adapter) -> Outcome {
    let name = scene.key("joined");
    let lock = |owner: &str| json!({"name": name, "owner": owner, "reentrant": true, "ttl_ms": LONG_TTL_MS});
    let outer = adapter.call("lock", lock("a")).await?;
    let inner = handle(&adapter.gives("lock", lock("a"), json!({"token": outer["token"]})).await?)?;
    ends(scene, adapter, handle(&outer)?).await?;
    let mut stranger = lock("b");
    stranger["wait_ms"] = 0.into();
    adapter.fails("lock", stranger, json!({"reason": "LOCK_BUSY"})).await?;
    adapter.call("put", json!({"key": scene.key("k"), "value": "01", "guard": inner})).await?;
    ends(scene, adapter, inner).await?;
    scene.until_contenders(&name, 0).await?;
    same("the events of a guard that was closed in time", &adapter.events(inner).into(), &json!([]))?;

    let again = adapter.call("lock", lock("a")).await?;
    ensure!(number(&again["token"])? > number(&outer["token"])?, "expected a new hold, but got {again}");
    let guards = [adapter.open("lock", lock("a")).await?, handle(&again)?];
    scene.store.delete(text(&again["key"])?).await?;
    for guard in guards {
        adapter.next_event(guard, json!({"event": "lost"})).await?;
        stays_lost(scene, adapter, guard).await?;
    }
    ends(scene, adapter, adapter.open("lock", lock("a")).await?).await
}

/// Closes a guard. It must refuse each use afterwards, even if another guard keeps the hold.
async fn ends(scene: &Scene, adapter: &Adapter, guard: u64) -> Outcome {
    let key = scene.key("after-the-end");
    adapter.close(guard).await?;
    adapter.fails("check", json!({"handle": guard}), json!({})).await?;
    adapter.fails("put", json!({"key": key, "value": "01", "guard": guard}), json!({})).await?;
    ensure!(scene.get(&key).await?.is_none(), "expected an ended guard not to write {key}");
    Ok(())
}
