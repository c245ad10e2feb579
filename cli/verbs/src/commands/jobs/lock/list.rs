//! `quorate lock --list`: the locks and elections of all APIs, as a table or as JSON.
//!
//! Invariants:
//! - Nothing is printed before the last page has arrived, so a failure never looks like a short list.
//! - In the table, no name, owner or value can move the cursor or change the direction of the line.

use std::time::SystemTime;

use quorate::{Client, Contender, ListedLock, LockKind};
use serde_json::{Value as Json, json};

use super::{json_of, mode_text};
use crate::failure::Failure;
use crate::output::{Output, note, printable};
use crate::render;

/// The largest page that a member gives. Each page costs it a scan of all keys that have a lease.
const PAGE_LOCKS: u32 = 1000;
/// The table names this many waiters, so that a line fits into a terminal.
const WAITERS_NAMED: usize = 3;

pub async fn run(prefix: &[u8], client: &Client, output: Output) -> Result<(), Failure> {
    let locks = all_pages(prefix, client).await?;
    if output.is_json() {
        return output.json(&json!({"locks": locks.iter().map(lock_json).collect::<Vec<_>>()}));
    }
    if locks.is_empty() {
        let filter = if prefix.is_empty() { String::new() } else { format!(" that begins with {}", printable(prefix)) };
        note(&format!("no lock or election{filter} is held"));
        return Ok(());
    }
    let now = SystemTime::now();
    let rows: Vec<_> = locks.iter().flat_map(|lock| lock.holders.iter().map(move |one| row(lock, one, now))).collect();
    output.table(&["NAME", "KIND", "HOLDER", "TOKEN", "AGE", "WAITING", "NEXT"], &rows)
}

/// Says so if a name without contenders is a lock of another API. This is only a hint, so it ignores errors.
pub async fn note_other_api(name: &[u8], client: &Client) {
    let Ok(page) = client.list_locks().prefix(name).limit(1).await else { return };
    for api in page.locks.iter().filter(|lock| lock.name == name).filter_map(other_api) {
        note(&format!(
            "{} is a lock of the {api} port, and ends with its session; `quorate lock --list` shows its holder",
            printable(name)
        ));
    }
}

fn other_api(lock: &ListedLock) -> Option<&'static str> {
    match lock.kind {
        LockKind::HeldKey => Some("consul"),
        LockKind::NodeQueue => Some("zookeeper"),
        _ => None,
    }
}

async fn all_pages(prefix: &[u8], client: &Client) -> quorate::Result<Vec<ListedLock>> {
    let mut locks: Vec<ListedLock> = Vec::new();
    loop {
        let after = locks.last().map(|lock| lock.name.clone()).unwrap_or_default();
        let page = client.list_locks().prefix(prefix).after(after).limit(PAGE_LOCKS).await?;
        let is_last = !page.more || page.locks.is_empty();
        locks.extend(page.locks);
        if is_last {
            return Ok(locks);
        }
    }
}

fn lock_json(lock: &ListedLock) -> Json {
    let all = |contenders: &[Contender]| contenders.iter().map(json_of).collect::<Vec<_>>();
    let rest = json!({
        "kind": if lock.leader_value.is_some() { "election" } else { other_api(lock).unwrap_or("lock") },
        "holders": all(&lock.holders), "waiters": all(&lock.waiters), "waiting": lock.waiting,
    });
    let leader_value = lock.leader_value.as_ref().map(|value| ("leader_value", &value[..]));
    render::with_bytes([("name", &lock.name[..])].into_iter().chain(leader_value), rest)
}

fn row(lock: &ListedLock, holder: &Contender, now: SystemTime) -> Vec<String> {
    let (kind, name) = match &lock.leader_value {
        Some(value) => ("election".to_owned(), render::short_value(value)),
        None => (other_api(lock).map_or_else(|| mode_text(holder.mode), str::to_owned), owner(holder)),
    };
    let name = if holder.delaying { format!("{name} (lock delay)") } else { name };
    // The leader's clock may be ahead of this one.
    let age = render::age(now.duration_since(holder.since()).unwrap_or_default());
    // Clients of Consul wait without a trace in the store.
    let waiting = if lock.kind == LockKind::HeldKey { "-".to_owned() } else { lock.waiting.to_string() };
    vec![printable(&lock.name), kind, name, render::id_text(holder.token), age, waiting, next(lock)]
}

fn owner(contender: &Contender) -> String {
    let session = contender.metadata.get("session").filter(|_| contender.foreign);
    let name = if contender.owner.is_empty() { session } else { Some(&contender.owner) };
    name.map_or_else(|| "-".to_owned(), |name| render::short_value(name.as_bytes()))
}

/// The first waiters, unless none of them has a name.
fn next(lock: &ListedLock) -> String {
    let first = &lock.waiters[..lock.waiters.len().min(WAITERS_NAMED)];
    if first.iter().all(|waiter| waiter.owner.is_empty()) {
        return String::new();
    }
    let more = (lock.waiting > first.len() as u64).then(|| "…".to_owned());
    first.iter().map(owner).chain(more).collect::<Vec<_>>().join(", ")
}
