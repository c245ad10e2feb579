//! Writes whose answers are lost or refused: write ids, retries, and what an error says about the outcome.

use std::time::Duration;

use quorate_proto::v1::WriteId;
use quorate_proto::v1::error_detail::Kind;
use serde_json::json;

use crate::check::{Outcome, ensure, eventually, same};
use crate::driver::Adapter;
use crate::proxy::{Message, Verdict, refusal};
use crate::scene::Scene;

pub const APPLIED_AGAIN: &str = "expected the write to be applied once";

/// Longer than any call, so the library cannot make another attempt.
const NEVER_MS: u64 = 600_000;

pub async fn write_once(scene: &mut Scene) -> Outcome {
    let adapter = scene.connect_with(&[], Some(10_000)).await?;
    let (proxy, key) = (&scene.proxy, scene.key("broken"));
    proxy.inject_next(Message::answers_write, [Verdict::Break]);
    adapter.call("put", json!({"key": key, "value": "01"})).await?;
    applied_once(scene, &key).await?;
    let first = one_write_id(scene)?;

    // The second attempt would take the other branch, and the second delete would find nothing.
    let key = scene.key("txn");
    let absent = json!({"key": key, "target": "version", "relation": "=", "operand": "0"});
    let txn = json!({"compares": [absent], "then": [{"op": "put", "key": key, "value": "01"}], "otherwise": []});
    proxy.inject_next(Message::answers_write, [Verdict::Break]);
    adapter.gives("txn", txn, json!({"succeeded": true, "replayed": true})).await?;
    one_write_id(scene)?;
    proxy.inject_next(Message::answers_write, [Verdict::Lose]);
    adapter.gives("delete", json!({"key": key}), json!({"deleted": 1})).await?;
    let later = one_write_id(scene)?;
    let follows = later.client_id == first.client_id && later.sequence > first.sequence;
    ensure!(follows, "expected {later:?} to follow {first:?}");
    let acknowledges = later.lowest_unacknowledged > first.sequence && later.seen_log_index > first.seen_log_index;
    ensure!(acknowledges, "expected {later:?} to acknowledge the answer to {first:?}");

    temporary_refusals(scene, &adapter).await?;
    proxy.inject_next(|message| message.answers("Lease/Grant"), [Verdict::Break]);
    adapter.call("lease", json!({"ttl_ms": 60_000})).await?;
    let grants = proxy.requests(|message| message.is("Lease/Grant"));
    let ids = grants.iter().map(|grant| grant.decode::<quorate_proto::v1::GrantRequest>().id.unwrap_or_default());
    same_id(&ids.collect::<Vec<_>>())?;
    adapter.finish().await
}

async fn temporary_refusals(scene: &Scene, adapter: &Adapter) -> Outcome {
    const PAUSE_MS: u64 = 400;
    let key = scene.key("refused");
    let kinds = [Kind::NoQuorum, Kind::Deadline, Kind::ShuttingDown, Kind::MemberFailed];
    let refusals = [refusal(Kind::Overloaded, PAUSE_MS)].into_iter().chain(kinds.map(|kind| refusal(kind, 0)));
    scene.proxy.inject_next(Message::is_write, refusals);
    adapter.call("put", json!({"key": key, "value": "01"})).await?;
    applied_once(scene, &key).await?;
    let attempts = scene.proxy.requests(Message::is_write);
    ensure!(attempts.len() > 5, "expected an attempt after each of 5 refusals, but got {}", attempts.len());
    let pause = attempts[1].at - attempts[0].at;
    // Timers of some languages round down.
    ensure!(pause >= Duration::from_millis(PAUSE_MS - 10), "expected a pause of {PAUSE_MS} ms, but got {pause:?}");
    one_write_id(scene).map(drop)
}

pub async fn unknown_outcome(scene: &mut Scene) -> Outcome {
    let adapter = scene.connect_with(&[], None).await?;
    let put = json!({"key": scene.key("refused"), "value": "01"});
    // In a cold process, the first attempt may run out of time, which would make each outcome unknown.
    eventually("a put without a fault", async || Ok(adapter.ask("put", put.clone()).await?["error"].is_null())).await?;
    // Each row: the fate of the attempts, and the error. An attempt whose connection breaks may have been applied.
    for (verdicts, kind, reason, happened) in [
        (vec![refusal(Kind::Precondition, 0)], "fix_request", "PRECONDITION", "no"),
        (vec![Verdict::Break, refusal(Kind::Precondition, 0)], "fix_request", "PRECONDITION", "no"),
        (vec![Verdict::Break, refusal(Kind::RequestExpired, 0)], "give_up", "REQUEST_EXPIRED", "unknown"),
        (vec![refusal(Kind::Overloaded, NEVER_MS)], "retry", "OVERLOADED", "no"),
        (vec![Verdict::Break, refusal(Kind::Overloaded, NEVER_MS)], "retry_same_id", "OVERLOADED", "unknown"),
    ] {
        scene.proxy.inject_next(Message::is_write, verdicts);
        adapter.fails("put", put.clone(), json!({"kind": kind, "reason": reason, "happened": happened})).await?;
    }
    let mut is_first = true;
    scene.proxy.inject(move |message| match message {
        _ if !message.is_write() => Verdict::Pass,
        _ if std::mem::take(&mut is_first) => Verdict::Break,
        _ => refusal(Kind::Unauthenticated, 0),
    });
    adapter.fails("put", put, json!({"reason": "UNAUTHENTICATED", "happened": "unknown"})).await?;

    repeat_by_the_caller(scene, &adapter).await?;
    large_write(scene, &adapter).await?;
    adapter.finish().await
}

/// The first attempt is applied, and all others are refused until the call's time is over.
async fn repeat_by_the_caller(scene: &Scene, adapter: &Adapter) -> Outcome {
    let (proxy, key) = (&scene.proxy, scene.key("unknown"));
    proxy.take_requests();
    let mut is_applied = false;
    proxy.inject(move |message| match message {
        _ if is_applied && message.is_write() => refusal(Kind::NoQuorum, 0),
        _ if !is_applied && message.answers_write() => {
            is_applied = true;
            Verdict::Break
        }
        _ => Verdict::Pass,
    });
    let call = adapter.send("put", json!({"key": key, "value": "01"}));
    let unknown = json!({"error": {"kind": "retry_same_id", "happened": "unknown"}});
    same("a put without an answer", &adapter.answer(call).await?, &unknown)?;
    // With pauses of 125 ms on average, 5 s have about 45 attempts.
    let attempts = proxy.requests(Message::is_write).len();
    ensure!((3..150).contains(&attempts), "expected retries with growing pauses, but got {attempts} attempts");
    proxy.heal();
    // This write must not acknowledge the open one.
    adapter.call("put", json!({"key": scene.key("between"), "value": "01"})).await?;
    let repeated = adapter.call("put", json!({"key": key, "value": "01", "repeat": call})).await?;
    applied_once(scene, &key).await?;
    same("the revision", &repeated["revision"], &json!(scene.stored(&key).await?.mod_revision.get().to_string()))
}

async fn applied_once(scene: &Scene, key: &str) -> Outcome {
    let version = scene.stored(key).await?.version;
    ensure!(version == 1, "{APPLIED_AGAIN}, but {key} has version {version}");
    Ok(())
}

/// The id that all recorded writes must have. The record starts anew.
fn one_write_id(scene: &Scene) -> Outcome<WriteId> {
    let ids: Vec<WriteId> = scene.proxy.requests(|_| true).iter().flat_map(Message::write_ids).collect();
    scene.proxy.take_requests();
    same_id(&ids)
}

fn same_id(attempts: &[WriteId]) -> Outcome<WriteId> {
    ensure!(attempts.len() > 1, "expected several attempts, but got {attempts:?}");
    let fixed = |id: &WriteId| [id.client_id, id.sequence, id.seen_log_index];
    let is_sound = |id: &WriteId| !fixed(id).contains(&0) && id.lowest_unacknowledged <= id.sequence;
    let is_one = attempts.iter().all(|id| is_sound(id) && fixed(id) == fixed(&attempts[0]));
    ensure!(is_one, "expected the same complete write id in each attempt, but got {attempts:?}");
    Ok(attempts[0])
}

/// The answer takes longer than an attempt of a small write may. On a thin link, a repetition would travel too.
async fn large_write(scene: &Scene, adapter: &Adapter) -> Outcome {
    scene.proxy.take_requests();
    scene.proxy.inject(|message| match message {
        _ if message.is_write() => Verdict::After(Box::pin(tokio::time::sleep(Duration::from_millis(2_500)))),
        _ => Verdict::Pass,
    });
    // On a busy machine, the rest of the call's time may be too short.
    adapter.ask("put", json!({"key": scene.key("large"), "value": "01".repeat(300_000)})).await?;
    let attempts = scene.proxy.requests(Message::is_write).len();
    ensure!(attempts == 1, "expected one attempt of a large write, but got {attempts}");
    Ok(())
}
