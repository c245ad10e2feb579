//! Jobs that run once in the cluster, and a leader that campaigns again.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::FutureExt as _;
use quorate_proto::v1::error_detail::Kind;
use serde_json::{Value, json};
use tokio::sync::oneshot;

use super::locks::hold;
use crate::check::{Outcome, ensure, eventually, hex, names, number, same};
use crate::driver::Adapter;
use crate::proxy::{Message, Verdict, refusal};
use crate::scene::{LONG_TTL_MS, Scene};

/// The warning of an object that the program has not closed.
pub const ENDED: &str = "has ended for good";

pub async fn jobs(scene: &mut Scene) -> Outcome {
    let adapter = scene.connect().await?;
    // This comes before all faults, because a leader whose work fails soon after one campaigns again.
    lead(scene, &adapter).await?;
    finished_leader(scene, &adapter).await?;
    at_most_once(scene, &adapter).await?;
    at_least_once(scene, &adapter).await?;
    doubtful_records(scene, &adapter).await?;
    every(scene, &adapter).await?;
    adapter.finish().await
}

/// Lets the running work of a handle return.
pub async fn finish(adapter: &Adapter, job: u64) -> Outcome {
    adapter.call("finish", json!({"handle": job})).await.map(drop)
}

/// Ends the lease of a lock's holder, or of a leader.
pub async fn revoke_holder(scene: &Scene, name: &str) -> Outcome {
    let contenders = scene.store.prefix(format!("{name}/")).await?.kvs;
    let holder = contenders.iter().min_by_key(|kv| kv.create_revision.get());
    scene.store.lease_revoke(holder.and_then(|kv| kv.lease).ok_or("expected a holder with a lease")?).await?;
    Ok(())
}

/// Waits until `every` runs a slot that begins after this call.
pub async fn until_new_slot(adapter: &Adapter, job: u64) -> Outcome {
    let now = unix_ms()?;
    while number(&adapter.next_event(job, json!({"event": "began"})).await?["slot"])? < now {}
    Ok(())
}

pub fn unix_ms() -> Outcome<i64> {
    Ok(SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis().try_into()?)
}

/// The fields of `once`.
pub fn once(name: &str, slot: &str) -> Value {
    json!({"name": name, "slot": slot, "ttl_ms": LONG_TTL_MS})
}

/// Opens a job, and waits until its work runs.
pub async fn begin(adapter: &Adapter, op: &str, fields: Value) -> Outcome<u64> {
    let began = json!({"event": "began", "slot": fields["slot"]});
    let job = adapter.open(op, fields).await?;
    adapter.next_event(job, began).await?;
    Ok(job)
}

pub async fn completes(adapter: &Adapter, job: u64) -> Outcome {
    finish(adapter, job).await?;
    adapter.next_event(job, json!({"event": "done", "ran": true})).await.map(drop)
}

pub async fn fails(adapter: &Adapter, job: u64) -> Outcome {
    adapter.call("finish", json!({"handle": job, "fail": true})).await?;
    adapter.next_event(job, json!({"event": "error"})).await.map(drop)
}

async fn has_record(scene: &Scene, name: &str, slot: Option<&str>) -> Outcome {
    let stored = scene.get(&format!("{name}.slot")).await?.map(|kv| String::from_utf8_lossy(&kv.value).into_owned());
    ensure!(stored.as_deref() == slot, "expected the record {slot:?} in {name}.slot, but got {stored:?}");
    Ok(())
}

async fn at_most_once(scene: &Scene, adapter: &Adapter) -> Outcome {
    let (name, skipped) = (scene.key("before"), json!({"event": "done", "ran": false}));
    // A missing record is not 0, and slots are neither text nor floating point numbers.
    for slot in ["-1", "9", "10", "9007199254740992", "9007199254740993"] {
        let job = begin(adapter, "once", once(&name, slot)).await?;
        has_record(scene, &name, Some(slot)).await?;
        completes(adapter, job).await?;
    }
    fails(adapter, begin(adapter, "once", once(&name, "9007199254740994")).await?).await?;

    // Slots that are not later need no lock.
    let rival = hold(scene, &name).await?;
    for slot in ["9007199254740994", "99"] {
        adapter.next_event(adapter.open("once", once(&name, slot)).await?, skipped.clone()).await?;
    }
    let overtaken = adapter.open("once", once(&name, "9007199254740995")).await?;
    scene.until_contenders(&name, 2).await?;
    scene.put(&format!("{name}.slot"), "9007199254740995").await?;
    rival.release().await?;
    adapter.next_event(overtaken, skipped).await?;
    scene.until_contenders(&name, 0).await
}

async fn at_least_once(scene: &Scene, adapter: &Adapter) -> Outcome {
    let (name, lost) = (scene.key("after"), json!({"event": "error", "error": {"kind": "reacquire"}}));
    let mut fields = once(&name, "1");
    fields["record"] = "after".into();
    fails(adapter, begin(adapter, "once", fields.clone()).await?).await?;
    has_record(scene, &name, None).await?;

    let job = begin(adapter, "once", fields.clone()).await?;
    revoke_holder(scene, &name).await?;
    adapter.next_event(job, json!({"event": "cancelled"})).await?;
    finish(adapter, job).await?;
    adapter.next_event(job, lost.clone()).await?;

    // The guard does not learn of this loss, so only the fence keeps the record out.
    let job = begin(adapter, "once", fields.clone()).await?;
    scene.proxy.inject(|message| if message.answers("Watch/Watch") { Verdict::Lose } else { Verdict::Pass });
    revoke_holder(scene, &name).await?;
    finish(adapter, job).await?;
    adapter.later_event(job, lost).await?;
    scene.proxy.heal();

    let job = begin(adapter, "once", fields).await?;
    has_record(scene, &name, None).await?;
    completes(adapter, job).await?;
    has_record(scene, &name, Some("1")).await
}

pub fn writes_slot(message: &Message) -> bool {
    message.is_write() && String::from_utf8_lossy(&message.payload).contains(".slot")
}

/// No work runs if the write of its record is not confirmed, or if the record is no number.
async fn doubtful_records(scene: &Scene, adapter: &Adapter) -> Outcome {
    let (name, record) = (scene.key("doubtful"), scene.key("doubtful.slot"));
    scene.proxy.inject_next(writes_slot, [refusal(Kind::RequestExpired, 0)]);
    adapter.next_event(adapter.open("once", once(&name, "1")).await?, json!({"event": "error"})).await?;
    scene.proxy.ensure_injected()?;

    scene.put(&record, "1 o'clock").await?;
    let job = adapter.open("once", once(&name, "2")).await?;
    names(&adapter.next_event(job, json!({"error": {"kind": "fix_request"}})).await?["error"], &record)?;
    scene.until_contenders(&name, 0).await
}

async fn every(scene: &Scene, adapter: &Adapter) -> Outcome {
    const PERIOD_MS: i64 = 500;
    const DAY_MS: i64 = 86_400_000;
    // The job begins with the current slot, although its record is old and its first write fails.
    scene.put(&scene.key("daily.slot"), "0").await?;
    scene.proxy.inject_next(writes_slot, [Verdict::Break]);
    let before = unix_ms()?;
    let daily = adapter.open("every", json!({"name": scene.key("daily"), "period_ms": DAY_MS})).await?;
    let slot = number(&adapter.next_event(daily, json!({"event": "began"})).await?["slot"])?;
    let is_today = [before, unix_ms()?].iter().any(|now| slot == now - now % DAY_MS);
    ensure!(is_today, "expected the start of the day at {before} as the first slot, but got {slot}");
    adapter.logs_once("has missed").await?;
    adapter.close(daily).await?;

    // Two schedules share one job. Some slots pass while a rival has its lock.
    let name = scene.key("often");
    let (rival, fields) = (hold(scene, &name).await?, json!({"name": name, "period_ms": PERIOD_MS}));
    let both = [adapter.open("every", fields.clone()).await?, adapter.open("every", fields).await?];
    tokio::time::sleep(Duration::from_millis(1_200)).await;
    rival.release().await?;
    let mut runs = Vec::new();
    eventually("three slots run", async || {
        for event in both.iter().flat_map(|job| adapter.events(*job)) {
            runs.push((number(&event["token"])?, number(&event["slot"])?));
        }
        Ok(runs.len() >= 3)
    })
    .await?;
    runs.sort_unstable();
    let is_right = runs.is_sorted_by(|a, b| a.1 < b.1) && runs.iter().all(|(_, slot)| slot % PERIOD_MS == 0);
    ensure!(is_right, "expected growing multiples of {PERIOD_MS} as slots, but got the tokens and slots {runs:?}");
    for job in both {
        adapter.close(job).await?;
    }
    scene.until_contenders(&name, 0).await
}

async fn lead(scene: &Scene, adapter: &Adapter) -> Outcome {
    let name = scene.key("leader");
    let fields = json!({"name": name, "value": hex("a"), "ttl_ms": LONG_TTL_MS});
    let leader = adapter.open("lead", fields.clone()).await?;
    let first = adapter.next_event(leader, json!({"event": "began"})).await?["token"].take();
    adapter.gives("leader", json!({"name": name}), json!({"leader": {"term": first, "value": hex("a")}})).await?;
    let waiting = adapter.open("lead", fields.clone()).await?;
    scene.until_contenders(&name, 2).await?;
    adapter.close(waiting).await?;
    scene.until_contenders(&name, 1).await?;

    revoke_holder(scene, &name).await?;
    adapter.next_event(leader, json!({"event": "cancelled"})).await?;
    // The work is slow to end.
    tokio::time::sleep(Duration::from_millis(500)).await;
    same("the events before a cancelled work has ended", &adapter.events(leader).into(), &json!([]))?;
    let ended = scene.put(&scene.key("mark"), "").await?.get();
    finish(adapter, leader).await?;
    let second = number(&adapter.next_event(leader, json!({"event": "began"})).await?["token"])?;
    ensure!(second > ended, "expected a campaign after the work's end at revision {ended}, but got the term {second}");
    finish(adapter, leader).await?;
    adapter.next_event(leader, json!({"event": "done"})).await?;
    adapter.logs_once(ENDED).await?;

    adapter.forget_log();
    fails(adapter, begin(adapter, "lead", fields).await?).await?;
    adapter.logs_once(ENDED).await?;
    scene.until_contenders(&name, 0).await
}

/// The lease ends between the work's return and the resignation. The finished work must not run again.
async fn finished_leader(scene: &Scene, adapter: &Adapter) -> Outcome {
    let name = scene.key("finished");
    let leader = begin(adapter, "lead", json!({"name": name, "value": "", "ttl_ms": LONG_TTL_MS})).await?;
    let (deliver, delivered) = oneshot::channel::<()>();
    let resigns = |message: &Message| message.is("Lease/Revoke") || message.is("Election/Resign");
    scene.proxy.inject_next(resigns, [Verdict::After(delivered.map(drop).boxed())]);
    finish(adapter, leader).await?;
    eventually("the leader resigns", async || Ok(scene.proxy.injected() > 0)).await?;
    revoke_holder(scene, &name).await?;
    drop(deliver);
    let mut event = adapter.next_event(leader, json!({})).await?;
    if event["event"] == "cancelled" {
        event = adapter.next_event(leader, json!({})).await?;
    }
    same("the end of a leader whose work has finished", &event, &json!({"event": "done"}))
}
