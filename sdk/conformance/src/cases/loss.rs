//! The loss of a lock: when the guard reports it, and that no write gets through afterwards.

use std::time::Duration;

use futures::FutureExt as _;
use serde_json::{Value, json};

use super::locks::hold;
use crate::check::{Outcome, ensure, eventually, same, text};
use crate::driver::{Adapter, handle};
use crate::proxy::Verdict;
use crate::scene::{LONG_TTL_MS, SHORT_TTL_MS, Scene};

pub const LATE_LOSS: &str = "expected the loss before the next grant";

fn lock_lost() -> Value {
    json!({"kind": "reacquire", "reason": "LOCK_LOST", "happened": "no"})
}

/// One keep-alive is answered late, and then nothing arrives any more. A library that counts from the answer, and not
/// from the request, reports the loss too late.
pub async fn lost_before_grant(scene: &mut Scene) -> Outcome {
    // The library's margin is 0.8 s, and it waits 2 s for an answer.
    const TTL_MS: u64 = 8_000;
    const DELAY: Duration = Duration::from_millis(1_600);
    let adapter = scene.connect().await?;
    let name = scene.key("lock");
    let cache = adapter.open("cache", json!({"path": scene.key("empty")})).await?;
    let guard = adapter.open("lock", json!({"name": name, "ttl_ms": TTL_MS})).await?;
    let mut is_cut_off = false;
    scene.proxy.inject(move |message| match message {
        _ if is_cut_off => Verdict::Lose,
        _ if message.answers("Lease/KeepAlive") => {
            is_cut_off = true;
            Verdict::After(tokio::time::sleep(DELAY).boxed())
        }
        _ => Verdict::Pass,
    });
    let rival = hold(scene, &name).await?;
    scene.transcript.note("runner", "has the lock");
    scene.proxy.ensure_injected()?;
    // These round trips do not touch the guard. They give a starved process the time to write its event.
    for _ in 0..3 {
        adapter.call("snapshot", json!({"handle": cache})).await?;
    }
    let events = adapter.events(guard);
    ensure!(events.len() == 1 && events[0]["event"] == "lost", "{LATE_LOSS}, but the guard has the events {events:?}");

    scene.proxy.heal();
    stays_lost(scene, &adapter, guard).await?;
    rival.release().await?;
    adapter.finish().await
}

/// The requests are in the pipe when the process continues, so they race with the library's timers.
pub async fn paused_holder(scene: &mut Scene) -> Outcome {
    let adapter = scene.connect().await?;
    let (name, key) = (scene.key("lock"), scene.key("k"));
    let guard = adapter.open("lock", json!({"name": name, "ttl_ms": SHORT_TTL_MS})).await?;
    let watch = adapter.open("watch", json!({"key": key, "scope": "key"})).await?;
    adapter.pause()?;
    let rival = hold(scene, &name).await?;
    let revision = scene.put(&key, "of the next holder").await?;
    let check = adapter.send("check", json!({"handle": guard}));
    let put = adapter.send("put", json!({"key": key, "value": "01", "guard": guard}));
    adapter.resume()?;
    same("`check` after the pause", &adapter.answer(check).await?, &json!({"error": lock_lost()}))?;
    same("the put after the pause", &adapter.answer(put).await?, &json!({"error": lock_lost()}))?;
    ensure!(scene.stored(&key).await?.mod_revision == revision, "expected the paused holder not to write {key}");
    adapter.next_event(guard, json!({"event": "lost"})).await?;
    stays_lost(scene, &adapter, guard).await?;

    // The client itself survives the pause.
    adapter.next_event(watch, json!({"revision": revision.get().to_string()})).await?;
    rival.release().await?;
    adapter.call("lock", json!({"name": name})).await?;
    adapter.finish().await
}

pub async fn fence(scene: &mut Scene) -> Outcome {
    let adapter = scene.connect().await?;
    let key = scene.key("k");
    let lock = async |name: &str| adapter.call("lock", json!({"name": scene.key(name), "ttl_ms": LONG_TTL_MS})).await;
    let put = json!([{"op": "put", "key": key, "value": "01"}]);
    let fails = json!([{"key": key, "target": "version", "relation": ">", "operand": "99"}]);
    let writes = [
        ("put", json!({"key": key, "value": "01"})),
        ("delete", json!({"key": key})),
        ("txn", json!({"compares": [], "then": put, "otherwise": []})),
        ("txn", json!({"compares": fails, "then": [], "otherwise": put})),
    ];
    let guarded = |fields: &Value, hold: &Value| {
        let mut fields = fields.clone();
        fields["guard"] = hold["handle"].clone();
        fields
    };

    let noticed = lock("noticed").await?;
    for (op, fields) in &writes {
        let answer = adapter.call(op, guarded(fields, &noticed)).await?;
        let written = scene.get(&key).await?.map(|kv| kv.mod_revision.get().to_string());
        let expected = if *op == "delete" { None } else { Some(text(&answer["revision"])?.to_owned()) };
        ensure!(
            written == expected,
            "expected the holder's `{op}` to leave revision {expected:?}, but got {written:?}"
        );
    }
    // The lease lives on, so only the guard's watch can notice this.
    scene.store.delete(text(&noticed["key"])?).await?;
    adapter.next_event(handle(&noticed)?, json!({"event": "lost"})).await?;
    stays_lost(scene, &adapter, handle(&noticed)?).await?;

    // The guards learn nothing from now on, so only the member can refuse their writes.
    let mut holds = Vec::new();
    for i in 0..=writes.len() {
        holds.push(lock(&format!("unnoticed-{i}")).await?);
    }
    scene.proxy.inject(|message| if message.answers("Watch/Watch") { Verdict::Lose } else { Verdict::Pass });
    for hold in &holds {
        scene.store.delete(text(&hold["key"])?).await?;
    }
    eventually("a guard watches its key", async || Ok(scene.proxy.injected() > 0)).await?;
    let revision = scene.put(&key, "of the next holder").await?;
    for ((op, fields), hold) in writes.iter().zip(&holds) {
        adapter.fails(op, guarded(fields, hold), lock_lost()).await?;
    }
    ensure!(scene.stored(&key).await?.mod_revision == revision, "expected no former holder to write {key}");
    adapter.fails("close", json!({"handle": holds[writes.len()]["handle"]}), json!({"kind": "reacquire"})).await?;
    scene.proxy.heal();
    adapter.finish().await
}

/// A lost guard refuses a check and a write, and its release reports the loss.
pub async fn stays_lost(scene: &Scene, adapter: &Adapter, guard: u64) -> Outcome {
    let key = scene.key("after-the-loss");
    adapter.fails("check", json!({"handle": guard}), lock_lost()).await?;
    adapter.fails("put", json!({"key": key, "value": "01", "guard": guard}), lock_lost()).await?;
    ensure!(scene.get(&key).await?.is_none(), "expected a lost guard not to write {key}");
    adapter.fails("close", json!({"handle": guard}), json!({"kind": "reacquire"})).await.map(drop)
}
