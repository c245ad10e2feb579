//! Locks and elections up to their grant: modes, waits, the queue, and cancels.

use std::time::Duration;

use futures::FutureExt as _;
use quorate::LockGuard;
use serde_json::{Value, json};
use tokio::sync::oneshot;

use crate::check::{Outcome, ensure, eventually, hex, number, same, text};
use crate::driver::{Adapter, handle};
use crate::proxy::{ALL_PORTS, Message, Verdict};
use crate::scene::{LONG_TTL_MS, SHORT_TTL_MS, Scene};

const ACQUIRE: &str = "Lock/Acquire";

pub async fn modes(scene: &mut Scene) -> Outcome {
    let adapter = scene.connect().await?;
    let busy = json!({"kind": "retry", "reason": "LOCK_BUSY", "happened": "no"});
    for (mode, holders) in [("exclusive", 1), ("shared", 3), ("permit", 2)] {
        let name = scene.key(mode);
        let mut lock = json!({"name": name, "mode": mode, "ttl_ms": LONG_TTL_MS, "owner": "first holder"});
        if mode == "permit" {
            lock["permits"] = holders.into();
        }
        let mut held = Vec::new();
        for _ in 0..holders {
            held.push(adapter.call("lock", lock.clone()).await?);
        }
        if mode == "shared" {
            lock["mode"] = "exclusive".into();
        }
        lock["owner"] = "next".into();
        for wait_ms in [0, 200] {
            let mut limited = lock.clone();
            limited["wait_ms"] = wait_ms.into();
            crate::check::names(&adapter.fails("lock", limited, busy.clone()).await?, "first holder")?;
        }
        scene.until_contenders(&name, holders).await?;
        let waiting = adapter.send("lock", lock);
        scene.until_contenders(&name, holders + 1).await?;
        ensure!(!adapter.is_answered(waiting), "expected request {waiting} to wait");
        for hold in &held {
            release(scene, &adapter, hold).await?;
        }
        let next = adapter.success(waiting).await?;
        ensure!(number(&next["token"])? > number(&held[0]["token"])?, "expected a larger token in {next}");
        release(scene, &adapter, &next).await?;
    }
    abandoned_waits(scene, &adapter).await?;

    let name = scene.key("repeated");
    scene.proxy.inject_next(|message| message.answers(ACQUIRE), [Verdict::Break]);
    let hold = adapter.call("lock", json!({"name": name, "ttl_ms": LONG_TTL_MS})).await?;
    scene.proxy.ensure_injected()?;
    scene.until_contenders(&name, 1).await?;
    // A release whose answer is lost is not a loss of the lock.
    scene
        .proxy
        .inject_next(|message| message.answers("Lease/Revoke") || message.answers("Lock/Release"), [Verdict::Break]);
    release(scene, &adapter, &hold).await?;
    scene.proxy.ensure_injected()?;
    adapter.finish().await
}

/// Checks a hold against the store and closes it. Its key and its lease must be gone then.
async fn release(scene: &Scene, adapter: &Adapter, hold: &Value) -> Outcome {
    let (key, guard) = (text(&hold["key"])?, handle(hold)?);
    let created = scene.stored(key).await?.create_revision.get();
    ensure!(created == number(&hold["token"])?, "expected the token {created} in {hold}");
    let lease = scene.lease_of(key).await?;
    adapter.call("check", json!({"handle": guard})).await?;
    adapter.close(guard).await?;
    ensure!(scene.get(key).await?.is_none(), "expected `close` to delete {key}");
    let has_ended = async || Ok(scene.store.lease_time_to_live(lease).await?.remaining.is_none());
    eventually("the lease of a released lock ends", has_ended).await?;
    same("the events of a hold that was closed in time", &adapter.events(guard).into(), &json!([]))
}

async fn abandoned_waits(scene: &Scene, adapter: &Adapter) -> Outcome {
    let name = scene.key("abandoned");
    let lock = json!({"name": name, "ttl_ms": LONG_TTL_MS});
    let rival = hold(scene, &name).await?;
    let waiting = adapter.send("lock", lock.clone());
    scene.until_contenders(&name, 2).await?;
    cancel(adapter, waiting).await?;
    scene.until_contenders(&name, 1).await?;
    rival.release().await?;

    // The member has granted the lock, so the cancel of the call cannot withdraw the contender.
    let (_never, granted) = oneshot::channel::<()>();
    scene.proxy.inject_next(|message| message.answers(ACQUIRE), [Verdict::After(granted.map(drop).boxed())]);
    let waiting = adapter.send("lock", lock);
    eventually("the member grants the lock", async || Ok(scene.proxy.injected() > 0)).await?;
    cancel(adapter, waiting).await?;
    scene.until_contenders(&name, 0).await
}

async fn cancel(adapter: &Adapter, call: u64) -> Outcome {
    adapter.call("cancel", json!({"call": call})).await?;
    same("the answer to a cancelled call", &adapter.answer(call).await?, &json!({"cancelled": true}))
}

/// Takes a lock for the runner.
pub async fn hold(scene: &Scene, name: &str) -> Outcome<LockGuard> {
    Ok(scene.store.lock(name).ttl(Duration::from_mins(1)).wait(crate::check::PATIENCE).acquire().await?)
}

/// The waiter's member dies, and the next one goes silent.
pub async fn queue_position(scene: &mut Scene) -> Outcome {
    let adapter = scene.connect().await?;
    let (proxy, name) = (&scene.proxy, scene.key("lock"));
    let rival = hold(scene, &name).await?;
    let waiting = adapter.send("lock", json!({"name": name, "ttl_ms": 60_000}));
    scene.until_contenders(&name, 2).await?;
    let queue = scene.store.lock_info(&name).await?.waiters;
    let key = String::from_utf8(queue.first().ok_or("expected a waiter")?.key.to_vec())?;
    let position = scene.stored(&key).await?.create_revision;
    let behind = adapter.send("lock", json!({"name": name, "ttl_ms": 60_000}));
    scene.until_contenders(&name, 3).await?;

    let first = proxy.requests(|message| message.is(ACQUIRE)).first().cloned().ok_or("expected an Acquire")?;
    let id = |message: &Message| message.decode::<quorate_proto::v1::AcquireRequest>().acquire_id;
    let moved_from = async |left: &[usize]| -> Outcome<usize> {
        let is_moved =
            |message: &Message| message.is(ACQUIRE) && id(message) == id(&first) && !left.contains(&message.port);
        let what = "the waiter asks another member with the same acquire_id";
        eventually(what, async || Ok(!proxy.requests(is_moved).is_empty())).await?;
        Ok(proxy.requests(is_moved).pop().ok_or(what)?.port)
    };
    proxy.take_down(&[first.port]).await?;
    let second = moved_from(&[first.port]).await?;
    proxy.silence(second);
    moved_from(&[first.port, second]).await?;

    rival.release().await?;
    let granted = adapter.success(waiting).await?;
    same("the grant of the first waiter", &granted, &json!({"key": key, "token": position.get().to_string()}))?;
    ensure!(!adapter.is_answered(behind), "expected request {behind} to wait behind request {waiting}");
    adapter.close(handle(&granted)?).await?;
    adapter.success(behind).await?;
    proxy.heal();
    adapter.finish().await
}

pub async fn long_wait(scene: &mut Scene) -> Outcome {
    let adapter = scene.connect_with(&[], None).await?;
    let (name, stale) = (scene.key("lock"), scene.key("stale"));
    let rival = hold(scene, &name).await?;
    let waiting = adapter.send("lock", json!({"name": name, "ttl_ms": SHORT_TTL_MS}));
    scene.until_contenders(&name, 2).await?;

    // The grant of another lock is on its way while its lease ends.
    let (deliver, delivered) = oneshot::channel::<()>();
    scene.proxy.inject_next(|message| message.answers(ACQUIRE), [Verdict::After(delivered.map(drop).boxed())]);
    let overtaken = adapter.send("lock", json!({"name": stale, "ttl_ms": SHORT_TTL_MS}));
    eventually("the member grants the lock", async || Ok(scene.proxy.injected() > 0)).await?;
    let ended = scene.store.lock_info(&stale).await?.holders.pop().ok_or("expected a holder")?;
    scene.store.lease_revoke(ended.lease.ok_or("expected a lease")?).await?;

    // Both waits take longer than the TTL, and than the limit of a call.
    tokio::time::sleep(Duration::from_millis(SHORT_TTL_MS)).await;
    drop(deliver);
    let answer = adapter.answer(overtaken).await?;
    if answer["error"].is_null() {
        let is_new = Some(number(&answer["token"])?) > ended.token.map(|token| token.0);
        ensure!(is_new, "expected an error or a new hold, but got a guard whose lease has ended: {answer}");
    } else {
        same("the error for a grant whose lease has ended", &answer["error"], &json!({"kind": "reacquire"}))?;
    }
    rival.release().await?;
    release(scene, &adapter, &adapter.success(waiting).await?).await?;
    adapter.finish().await
}

pub async fn election(scene: &mut Scene) -> Outcome {
    let adapter = scene.connect().await?;
    let name = scene.key("election");
    let campaign = |value: &str| json!({"name": name, "value": hex(value), "ttl_ms": LONG_TTL_MS});
    let leader = |hold: &Value, value: &str| json!({"leader": {"term": hold["token"], "value": hex(value)}});
    adapter.gives("leader", json!({"name": name}), json!({"leader": null})).await?;
    let first = adapter.call("campaign", campaign("a")).await?;
    let observer = adapter.open("observe", json!({"name": name})).await?;
    adapter.next_event(observer, leader(&first, "a")).await?;
    adapter.call("proclaim", json!({"handle": first["handle"], "value": hex("a2")})).await?;
    adapter.gives("leader", json!({"name": name}), leader(&first, "a2")).await?;
    adapter.later_event(observer, leader(&first, "a2")).await?;
    adapter.call("put", json!({"key": scene.key("k"), "value": "01", "guard": first["handle"]})).await?;

    let limited = json!({"name": name, "value": "", "wait_ms": 200});
    adapter.fails("campaign", limited, json!({"reason": "LOCK_BUSY"})).await?;
    scene.until_contenders(&name, 1).await?;
    let cancelled = adapter.send("campaign", campaign("never"));
    scene.until_contenders(&name, 2).await?;
    cancel(&adapter, cancelled).await?;
    scene.until_contenders(&name, 1).await?;

    let waiting = adapter.send("campaign", campaign("b"));
    scene.until_contenders(&name, 2).await?;
    scene.proxy.take_down(&ALL_PORTS).await?;
    scene.proxy.heal();
    release(scene, &adapter, &first).await?;
    let second = adapter.success(waiting).await?;
    adapter.later_event(observer, leader(&second, "b")).await?;

    scene.store.delete(text(&second["key"])?).await?;
    adapter.next_event(handle(&second)?, json!({"event": "lost"})).await?;
    adapter.later_event(observer, json!({"event": "leader", "leader": null})).await?;
    adapter.fails("proclaim", json!({"handle": second["handle"], "value": ""}), json!({"kind": "reacquire"})).await?;
    super::loss::stays_lost(scene, &adapter, handle(&second)?).await?;
    adapter.finish().await
}
