//! Reads from the history of `NAME.last-run` when a job's last slot was first tried, and takes back a run that has not begun.
//!
//! Invariants:
//! - A trace that is unreadable, or older than the record, counts as none. The clock alone then gives the slot.
//! - Only the holder of the job's lock takes a run back, and only its own, before its command starts.

use jiff::Timestamp;
use quorate::{Client, KeyValue, LockGuard, Op, Reason};

use super::runs::{self, LAST_RUN, LastRun, SLOT};
use super::schedule::{JobPast, PastRun};

/// Each attempt writes two versions, so this finds the first of 15 attempts at one slot.
const VERSIONS_MAX: u32 = 32;
/// A run that begins this soon after the end of another has waited for it.
const HANDOVER_MS: i64 = 1000;

struct Trace {
    run: LastRun,
    kv: KeyValue,
}

pub async fn read(name: &[u8], client: &Client) -> quorate::Result<JobPast> {
    let record = runs::read_slot(name, client).await?;
    let run = first_attempt(&traces(name, client).await?);
    Ok(JobPast { record, run: run.filter(|run| Some(run.slot) >= record) })
}

/// Restores both keys of the job if the run before the guard's own `is_same_tick`. Returns the slot of that run.
///
/// The library has written the keys before a call can look at them under the lock.
pub async fn take_back(
    guard: &LockGuard,
    client: &Client,
    name: &[u8],
    is_same_tick: impl FnOnce(PastRun) -> bool,
) -> quorate::Result<Option<i64>> {
    // The slot may be used up already, so a failed read must not cost its run.
    let traces = traces(name, client).await.unwrap_or_default();
    guard.check()?;
    let [own, previous, ..] = &traces[..] else { return Ok(None) };
    let is_own = own.run.key == String::from_utf8_lossy(guard.key());
    let Some(run) = first_attempt(&traces[1..]).filter(|run| is_own && is_same_tick(*run)) else { return Ok(None) };
    let slot_key = [name, SLOT].concat();
    // The library writes the trace before the record.
    let record = match client.get(slot_key.clone()).at(own.kv.mod_revision).await?.kv {
        Some(record) => Op::put(slot_key, record.value),
        None => Op::delete(slot_key),
    };
    let trace = Op::put(previous.kv.key.clone(), previous.kv.value.clone());
    client.txn(quorate::Txn::new().then(record).then(trace)).fence(guard).await?;
    Ok(Some(run.slot))
}

/// The newest first, back to a deletion or a foreign value.
async fn traces(name: &[u8], client: &Client) -> quorate::Result<Vec<Trace>> {
    let versions = match client.history([name, LAST_RUN].concat()).limit(VERSIONS_MAX).await {
        Err(error) if matches!(error.reason(), Some(Reason::PermissionDenied | Reason::TooLarge)) => Vec::new(),
        page => page?.versions,
    };
    let parse = |kv: KeyValue| Some(Trace { run: serde_json::from_slice(&kv.value).ok()?, kv });
    Ok(versions.into_iter().map_while(|version| parse(version.kv?)).collect())
}

fn first_attempt(traces: &[Trace]) -> Option<PastRun> {
    let slot = traces.first()?.run.slot()?;
    // A run that `take_back` has undone has a later slot.
    let (since, before) = traces.split_at(traces.iter().take_while(|trace| trace.run.slot() >= Some(slot)).count());
    let first = since.iter().rfind(|trace| trace.run.slot() == Some(slot))?;
    let began_ms = Timestamp::from_millisecond(first.run.began_ms).ok()?.as_millisecond();
    // These times are the leader's, so the clocks of the two hosts do not matter.
    let was_queued =
        before.first().is_some_and(|end| first.kv.modified_unix_ms - end.kv.modified_unix_ms < HANDOVER_MS);
    Some(PastRun { slot, began_ms, was_queued })
}
