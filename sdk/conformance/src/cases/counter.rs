//! All adapters add to one counter under one lock, while leaders are killed and holders are paused.
//!
//! Each addition also writes a receipt of its own in the same transaction. The receipts show which additions were
//! applied, also those whose outcome the library could not know.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;

use futures::TryStreamExt as _;
use quorate_tests::cluster::Cluster;
use serde_json::{Value, json};

use crate::check::{Outcome, ensure, eventually, hex, number, text};
use crate::driver::Adapter;
use crate::scene::{LONG_CALL_MS, Scene, connect};

const COUNTER: &str = "/counter";
const TTL_MS: u64 = 3_000;
/// The case goes on until it has reached all of these numbers.
const KILLS_MIN: u32 = 3;
const ADDITIONS_OF_EACH_MIN: u32 = 20;

#[derive(Default)]
struct Progress {
    /// The receipt of each attempted addition, and whether the library has reported it as applied, if it knew.
    reported: RefCell<HashMap<String, Option<bool>>>,
    kills: Cell<u32>,
    /// Only one adapter is paused at a time, because another one must add meanwhile.
    is_one_paused: Cell<bool>,
    /// Each of these writes came from a holder that was paused until another one had added.
    stale_writes_refused: Cell<usize>,
    /// The adapters that were paused, and have made enough additions.
    satisfied: Cell<usize>,
}

impl Progress {
    fn is_done(&self, scene: &Scene) -> bool {
        self.kills.get() >= KILLS_MIN && self.satisfied.get() == scene.programs.len()
    }
}

pub async fn counter(scene: &mut Scene) -> Outcome {
    let mut cluster = scene.own_members(3, &[]).await?;
    scene.put(COUNTER, "0").await?;
    let (endpoints, mut adapters) = (cluster.endpoints().join(","), Vec::new());
    for program in &scene.programs {
        let adapter = scene.start_program(program, &[("QUORATE_ENDPOINTS", &endpoints)])?;
        connect(&adapter, Some(LONG_CALL_MS)).await?;
        adapters.push(adapter);
    }
    let progress = Progress::default();
    let adding = adapters.iter().enumerate().map(|(i, adapter)| keep_adding(scene, adapter, i, &progress));
    tokio::try_join!(futures::future::try_join_all(adding), kill_leaders(scene, &mut cluster, &progress))?;
    for adapter in adapters {
        adapter.finish().await?;
    }

    let receipts: Vec<_> = scene.store.prefix("/receipts/").stream().try_collect().await?;
    let versions: HashMap<_, _> = receipts.iter().map(|kv| (kv.key_text().into_owned(), kv.version)).collect();
    for (receipt, reported) in progress.reported.take() {
        let times = versions.get(&receipt).copied().unwrap_or(0);
        let agrees = reported.map_or(times <= 1, |is_applied| times == i64::from(is_applied));
        ensure!(agrees, "{receipt} was applied {times} times, but the library reported {reported:?}");
    }
    let sum: usize = scene.stored(COUNTER).await?.value_text().parse()?;
    ensure!(sum == receipts.len(), "an addition is lost: {} were applied, but the counter is {sum}", receipts.len());
    let (kills, refused) = (progress.kills.get(), progress.stale_writes_refused.get());
    ensure!(refused == scene.programs.len(), "expected a refused stale write of each adapter, but got {refused}");
    println!(
        "       counter: {sum} additions, {kills} killed leaders, {refused} paused holders whose write was refused"
    );
    Ok(())
}

async fn keep_adding(scene: &Scene, adapter: &Adapter, index: usize, progress: &Progress) -> Outcome {
    let (mut additions, mut was_paused, mut is_satisfied) = (0, false, false);
    for attempt in 0.. {
        if progress.is_done(scene) {
            break;
        }
        let Some(hold) = tolerate(adapter.ask("lock", json!({"name": "lock", "ttl_ms": TTL_MS})).await?)? else {
            continue;
        };
        if let Some(read) = tolerate(adapter.ask("get", json!({"key": COUNTER})).await?)? {
            let receipt = format!("/receipts/{index}-{}-{attempt}", scene.programs[index].name);
            let pauses = !was_paused && additions >= 3 && !progress.is_one_paused.replace(true);
            let reported = add(scene, adapter, &hold, &read["kv"], &receipt, pauses).await?;
            if pauses {
                ensure!(
                    reported == Some(false),
                    "expected the stale write {receipt} to be refused, but got {reported:?}"
                );
                progress.stale_writes_refused.update(|count| count + 1);
                progress.is_one_paused.set(false);
                was_paused = true;
            }
            additions += u32::from(reported == Some(true));
            progress.reported.borrow_mut().insert(receipt, reported);
        }
        tolerate(adapter.ask("close", json!({"handle": hold["handle"]})).await?)?;
        if was_paused && additions >= ADDITIONS_OF_EACH_MIN && !std::mem::replace(&mut is_satisfied, true) {
            progress.satisfied.update(|count| count + 1);
        }
    }
    Ok(())
}

/// Writes the value that was read plus one. Returns whether the library reports that as applied, if it knows.
async fn add(
    scene: &Scene,
    adapter: &Adapter,
    hold: &Value,
    read: &Value,
    receipt: &str,
    pauses: bool,
) -> Outcome<Option<bool>> {
    // The value has decimal digits, and the hexadecimal form of the digit d is "3d".
    let value: u64 = text(&read["value"])?.chars().skip(1).step_by(2).collect::<String>().parse()?;
    let then = json!([
        {"op": "put", "key": COUNTER, "value": hex((value + 1).to_string())},
        {"op": "put", "key": receipt, "value": ""},
    ]);
    if pauses {
        adapter.pause()?;
        let version = number(&read["version"])?;
        let is_overtaken = async || Ok(scene.stored(COUNTER).await?.version > version);
        eventually("another holder adds while one is paused", is_overtaken).await?;
    }
    let call = adapter.send("txn", json!({"compares": [], "then": then, "otherwise": [], "guard": hold["handle"]}));
    if pauses {
        adapter.resume()?;
    }
    let answer = adapter.answer(call).await?;
    let reported = match answer["error"]["happened"].as_str() {
        None | Some("yes") => Some(true),
        Some("no") => Some(false),
        Some(_) => None,
    };
    tolerate(answer)?;
    Ok(reported)
}

/// Returns `None` for an error that the faults of this case can cause.
fn tolerate(answer: Value) -> Outcome<Option<Value>> {
    match answer["error"]["kind"].as_str() {
        None => Ok(Some(answer)),
        Some("retry" | "retry_same_id" | "reacquire") => Ok(None),
        Some(_) => Err(format!("expected only temporary errors and lost locks, but got {answer}").into()),
    }
}

/// Kills the leader whenever the counter has grown by 15.
async fn kill_leaders(scene: &Scene, cluster: &mut Cluster, progress: &Progress) -> Outcome {
    loop {
        let goal = scene.stored(COUNTER).await?.version + 15;
        let mut version = 0;
        while version < goal {
            let last = version;
            eventually("the counter grows", async || {
                version = scene.stored(COUNTER).await?.version;
                Ok(version > last || progress.is_done(scene))
            })
            .await?;
            if progress.is_done(scene) {
                return Ok(());
            }
        }
        let leader = cluster.wait_for_leader().await;
        cluster.kill(leader);
        scene.transcript.note("runner", &format!("has killed the leader, member {leader}"));
        cluster.wait_for_leader().await;
        cluster.run_all().await;
        progress.kills.update(|count| count + 1);
    }
}
