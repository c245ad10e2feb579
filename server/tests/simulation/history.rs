//! A client that reads old revisions, and compacts them now and then.
//!
//! Invariants:
//! - The history notes a compaction request before it leaves, and a compaction after its response has arrived.

use std::time::Duration;

use quorate_proto::v1;
use quorate_tests::checkers::history::{Action, ActionResult, Input, Kv, Response, Span, Txn};

use crate::channel::ask;
use crate::clients::{Client, KEYS, key};
use crate::recorder::{kv, outcome};

const PATIENCE: Duration = Duration::from_secs(2);
/// The client reads revisions that are at most this much older than the newest one that it knows.
const BACK_MAX: usize = 80;

/// Sends requests until the run is over.
pub async fn run(mut client: Client) {
    let mut newest = 1;
    while !client.context.is_over() {
        client.think().await;
        let revision = newest - client.rng.below(BACK_MAX) as i64;
        if revision < 2 || client.rng.happens(200) {
            newest = newest.max(get(&mut client, 0).await);
        } else if client.rng.happens(60) {
            compact(&mut client, revision).await;
        } else {
            newest = newest.max(get(&mut client, revision).await);
        }
        // All members must agree on what is compacted.
        if client.rng.happens(400) {
            client.move_on();
        }
    }
}

pub async fn compact(client: &mut Client, revision: i64) {
    let recorder = client.context.recorder.clone();
    recorder.compacting(revision);
    let mut kvs = v1::kv_client::KvClient::new(client.channel());
    let request = v1::CompactRequest { id: None, revision };
    match ask(PATIENCE, request, |request| async move { kvs.compact(request).await }).await {
        Ok(_) => recorder.compacted(revision),
        Err(status) => {
            recorder.inspect(&status);
            client.move_on();
        }
    }
}

/// Reads a key at this revision (0: the newest), and returns the revision of the store.
async fn get(client: &mut Client, revision: i64) -> i64 {
    let recorder = client.context.recorder.clone();
    let key = key(client.rng.below(KEYS));
    let action = Action::Read { span: Span::Key(key.as_str().into()), limit: None };
    let begun = recorder.begin(client.id, None, Input::Txn(Txn { at: revision, ..Txn::of(action) }));
    let read = v1::ReadOptions { serializable: false, min_revision: 0 };
    let request = v1::GetRequest { key: key.into(), revision, read: Some(read) };
    let mut kvs = v1::kv_client::KvClient::new(client.channel());
    let answer = ask(PATIENCE, request, |request| async move { kvs.get(request).await }).await;
    let answer = answer.map(|answer| {
        let found: Vec<Kv> = answer.kv.into_iter().map(kv).collect();
        (answer.header.map_or(0, |header| header.revision), Response::of(vec![ActionResult::Read(found)]))
    });
    let newest = answer.as_ref().map_or(0, |(revision, _)| *revision);
    if answer.is_err() {
        client.move_on();
    }
    recorder.end(begun, outcome(&recorder, answer));
    newest
}
