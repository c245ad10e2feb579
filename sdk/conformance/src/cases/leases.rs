//! Leases: their renewal, and their end when the client closes.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use quorate_proto::v1::KeepAliveRequest;
use serde_json::json;
use tokio::time::Instant;

use crate::check::{Outcome, ensure, eventually, number, same};
use crate::driver::handle;
use crate::proxy::{ALL_PORTS, Message, Verdict};
use crate::scene::{LONG_TTL_MS, Scene};

const KEEP_ALIVE: &str = "Lease/KeepAlive";

pub async fn renewal(scene: &mut Scene) -> Outcome {
    const TTL_MS: u64 = 9_000;
    let adapter = scene.connect().await?;
    let (proxy, key) = (&scene.proxy, scene.key("owned"));
    let granted = adapter.call("lease", json!({"ttl_ms": TTL_MS})).await?;
    let lease = handle(&granted)?;
    adapter.call("put", json!({"key": key, "value": "01", "lease": lease})).await?;
    adapter.gives("get", json!({"key": key}), json!({"kv": {"lease_id": granted["lease_id"]}})).await?;
    let id = scene.lease_of(&key).await?;
    ensure!(id.get() == number(&granted["lease_id"])?, "expected the lease id {}, but got {granted}", id.get());
    scene.put(&scene.key("other"), "").await?;
    let (log_index, idle_since) = (scene.store.status().await?.applied_index, Instant::now());

    // The first member that is asked answers no keep-alive, although it is not silent.
    let mut deaf = None;
    proxy.inject(move |message| {
        let is_hit = message.answers(KEEP_ALIVE) && *deaf.get_or_insert(message.port) == message.port;
        if is_hit { Verdict::Lose } else { Verdict::Pass }
    });
    let first = proxy.request_of(KEEP_ALIVE, &[]).await?;
    proxy.request_of(KEEP_ALIVE, &[first.port]).await?;
    let unanswered = proxy.requests(|message| message.stream == first.stream).len();
    ensure!(unanswered == 1, "expected one unanswered keep-alive, but the stream has {unanswered}");

    // After 10 s, the lease is older than its TTL, and the log index of the last write is too old for the next one.
    tokio::time::sleep_until(idle_since + Duration::from_millis(10_500)).await;
    adapter.call("check", json!({"handle": lease})).await?;
    scene.stored(&key).await?;
    let renewals = proxy.requests(|message| message.is(KEEP_ALIVE)).len() as u64;
    let renewals_max = 3 + idle_since.elapsed().as_secs() / 2;
    ensure!(renewals <= renewals_max, "expected a keep-alive every 3 s, but got {renewals} of them");
    proxy.take_requests();
    adapter.call("put", json!({"key": scene.key("late"), "value": "01"})).await?;
    let ids: Vec<_> = proxy.requests(|_| true).iter().flat_map(Message::write_ids).collect();
    let is_fresh = ids.first().is_some_and(|id| id.seen_log_index >= log_index);
    ensure!(is_fresh, "expected a seen_log_index of at least {log_index} after a pause, but got {ids:?}");

    scene.store.lease_revoke(id).await?;
    adapter.next_event(lease, json!({"event": "lost"})).await?;
    adapter.fails("check", json!({"handle": lease}), json!({"kind": "reacquire"})).await?;
    adapter.finish().await
}

pub async fn many_locks(scene: &mut Scene) -> Outcome {
    const LOCKS: usize = 1_000;
    // The first renewals come after 15 s, and may take 29 s.
    const TTL_MS: u64 = 45_000;
    // This load would delay the other cases of the shared cluster.
    let _member = scene.own_members(1, &[]).await?;
    let adapter = scene.connect().await?;
    let mut guards = Vec::new();
    for group in 0..LOCKS / 50 {
        let lock = |i| adapter.send("lock", json!({"name": scene.key(&format!("{group}-{i}")), "ttl_ms": TTL_MS}));
        for call in (0..50).map(lock).collect::<Vec<_>>() {
            guards.push(handle(&adapter.success(call).await?)?);
        }
    }
    let mut renewed: HashMap<u64, HashSet<i64>> = HashMap::new();
    // A starved library needs long for 1 000 renewals, so the runner's patience starts again after each progress.
    let mut most = 0;
    while most < LOCKS {
        let before = most;
        eventually(&format!("one KeepAlive stream renews all {LOCKS} leases, and not only {before}"), async || {
            for request in scene.proxy.take_requests().iter().filter(|message| message.is(KEEP_ALIVE)) {
                renewed.entry(request.stream).or_default().insert(request.decode::<KeepAliveRequest>().lease_id);
            }
            most = renewed.values().map(HashSet::len).max().unwrap_or(0);
            Ok(most > before)
        })
        .await?;
    }
    let held = scene.store.prefix(scene.key("")).count().await?;
    let lost = guards.iter().filter(|guard| !adapter.events(**guard).is_empty()).count();
    ensure!(held == LOCKS as u64 && lost == 0, "expected {LOCKS} held locks, but {held} are held and {lost} are lost");
    adapter.finish().await
}

/// The TTLs are so long that only the library can end the leases.
pub async fn close(scene: &mut Scene) -> Outcome {
    let adapter = scene.connect().await?;
    let (owned, busy, ttl_ms) = (scene.key("owned"), scene.key("busy"), LONG_TTL_MS);
    let lease = adapter.open("lease", json!({"ttl_ms": ttl_ms})).await?;
    adapter.call("put", json!({"key": owned, "value": "01", "lease": lease})).await?;
    adapter.close(lease).await?;
    ensure!(scene.get(&owned).await?.is_none(), "expected a closed lease to take its key along");

    let open = adapter.open("lease", json!({"ttl_ms": ttl_ms})).await?;
    adapter.call("put", json!({"key": owned, "value": "01", "lease": open})).await?;
    adapter.call("lock", json!({"name": scene.key("lock"), "ttl_ms": ttl_ms})).await?;
    adapter.call("campaign", json!({"name": scene.key("election"), "value": "01", "ttl_ms": ttl_ms})).await?;
    adapter.call("register", super::discovery::instance(scene, "a", ttl_ms)).await?;
    adapter.call("watch", json!({"key": owned, "scope": "key"})).await?;
    adapter.call("cache", json!({"path": scene.key("cached")})).await?;
    adapter.call("observe", json!({"name": scene.key("election")})).await?;
    adapter.call("service", json!({"service": scene.service})).await?;
    let rival = scene.store.lock(&busy).ttl(Duration::from_mins(1)).acquire().await?;
    adapter.send("lock", json!({"name": busy, "ttl_ms": ttl_ms}));
    scene.until_contenders(&busy, 2).await?;
    let mut leases = vec![scene.lease_of(&scene.instance_key("a")).await?];
    let keys = scene.store.prefix(scene.key("")).await?.kvs;
    leases.extend(keys.iter().filter(|kv| kv.create_revision.get() != rival.token().0).filter_map(|kv| kv.lease));
    ensure!(leases.len() == 5, "expected five leases of the client, but got {leases:?}");

    let leftovers = adapter.call("disconnect", json!({})).await?["leftovers"].take();
    ensure!(leftovers == json!([]), "expected no leftovers, but got {leftovers}");
    for id in leases {
        let has_ended = async || Ok(scene.store.lease_time_to_live(id).await?.remaining.is_none());
        let key = keys.iter().find(|kv| kv.lease == Some(id)).map_or("the instance".into(), |kv| kv.key_text());
        eventually(&format!("a closed client leaves no lease; this one owns {key}"), has_ended).await?;
    }
    eventually("a closed client leaves no connection", async || Ok(scene.proxy.connections(&ALL_PORTS) == 0)).await?;
    same("the events of a lease that was closed in time", &adapter.events(lease).into(), &json!([]))?;
    adapter.finish().await
}
