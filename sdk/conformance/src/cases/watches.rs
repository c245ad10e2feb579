//! Watches: scopes, whole transactions, resumes, and a consumer that does not read.

use quorate::{Op, Revision, Txn};
use quorate_proto::v1::error_detail::Kind;
use quorate_proto::v1::{WatchRequest, WatchResponse, watch_request};
use serde_json::{Value, json};

use crate::check::{Outcome, ensure, hex, number, same, text};
use crate::driver::{Adapter, handle};
use crate::proxy::{ALL_PORTS, Verdict, refusal};
use crate::scene::{LONG_TTL_MS, Scene};

pub const SKIPPED: &str = "the watch has skipped a revision";

const WATCH: &str = "Watch/Watch";

/// The case has a member of its own, so that its changes have consecutive revisions.
pub async fn resume(scene: &mut Scene) -> Outcome {
    let _member = scene.own_members(1, &[]).await?;
    let adapter = scene.connect().await?;
    scene.put("/w/before", "").await?;
    let watch = adapter.open("watch", json!({"key": "/w", "scope": "subtree"})).await?;
    // The first break comes before any change, and the second one right after a change.
    let mut last = Revision::ZERO;
    for _ in 0..2 {
        scene.proxy.take_down(&ALL_PORTS).await?;
        scene.proxy.take_requests();
        let missed = [scene.put("/w/a", "1").await?, scene.put("/w/b", "2").await?];
        scene.proxy.heal();
        for revision in missed {
            next_changes(&adapter, watch, revision).await?;
        }
        for request in scene.proxy.requests(|message| message.is(WATCH)) {
            if let Some(watch_request::Request::Create(create)) = request.decode::<WatchRequest>().request {
                ensure!(create.min_revision >= last.get(), "expected a min_revision of {last} in {create:?}");
            }
        }
        last = missed[1];
    }
    cut_transaction(scene, &adapter, watch).await?;
    adapter.close(watch).await?;
    scopes(scene, &adapter).await?;
    adapter.finish().await
}

async fn next_changes(adapter: &Adapter, watch: u64, revision: Revision) -> Outcome<Value> {
    let mut event = adapter.next_event(watch, json!({"event": "changes"})).await?;
    let got = number(&event["revision"])?;
    ensure!(got <= revision.get(), "{SKIPPED}: expected {revision}, but got {got}");
    ensure!(got == revision.get(), "the watch has repeated a revision: expected {revision}, but got {got}");
    Ok(event["changes"].take())
}

/// The stream ends after the first fragment of a transaction.
async fn cut_transaction(scene: &Scene, adapter: &Adapter, watch: u64) -> Outcome {
    // Three such values are more than a fragment of 2 MiB.
    const VALUE_BYTES: usize = 800_000;
    let (mut is_inside, mut is_cut) = (false, false);
    scene.proxy.inject(move |message| {
        if is_cut || !message.answers(WATCH) {
            return Verdict::Pass;
        }
        is_cut = std::mem::replace(&mut is_inside, message.decode::<WatchResponse>().fragment);
        if is_cut { refusal(Kind::ShuttingDown, 0) } else { Verdict::Pass }
    });
    let keys = ["/w/x", "/w/y", "/w/z"];
    let txn = keys.iter().fold(Txn::new(), |txn, key| txn.then(Op::put(*key, "x".repeat(VALUE_BYTES))));
    let revision = scene.store.txn(txn).await?.header.revision;
    let after = scene.put("/w/after", "").await?;
    let changes = next_changes(adapter, watch, revision).await?;
    scene.proxy.ensure_injected()?;
    let delivered: Value = changes.as_array().into_iter().flatten().map(|change| change["key"].clone()).collect();
    same("the keys of a transaction that was cut", &delivered, &json!(keys))?;
    same("its values", &changes, &vec![json!({"value": hex("x").repeat(VALUE_BYTES)}); 3].into())?;
    next_changes(adapter, watch, after).await.map(drop)
}

/// The watches start in the past, so the member may send several transactions in one message.
async fn scopes(scene: &Scene, adapter: &Adapter) -> Outcome {
    let put = |key| json!({"kind": "put", "key": key, "value": hex("v")});
    let delete = |key| json!({"kind": "delete", "key": key});
    let keys = ["/s", "/s/child", "/s/child/deep", "/sibling"];
    let txn = keys.iter().fold(Txn::new(), |txn, key| txn.then(Op::put(*key, "v")));
    let written = scene.store.txn(txn).await?.header.revision;
    let deleted = scene.store.delete_subtree("/s").await?.header.revision;
    for (scope, keys) in [("key", &keys[..1]), ("children", &keys[1..2]), ("subtree", &keys[..3])] {
        let fields = json!({"key": "/s", "scope": scope, "start_revision": written.get().to_string()});
        let watch = adapter.open("watch", fields).await?;
        same(scope, &next_changes(adapter, watch, written).await?, &keys.iter().copied().map(put).collect())?;
        same(scope, &next_changes(adapter, watch, deleted).await?, &keys.iter().copied().map(delete).collect())?;
    }
    Ok(())
}

/// The unread watches get 24 MB together, which is more than any default window of a connection.
pub async fn unread(scene: &mut Scene) -> Outcome {
    let adapter = scene.connect().await?;
    let (flooded, key) = (scene.key("flooded"), scene.key("k"));
    for _ in 0..6 {
        adapter.call("watch", json!({"key": flooded, "scope": "key", "unread": true})).await?;
    }
    let read = adapter.open("watch", json!({"key": key, "scope": "key"})).await?;
    let guard = adapter.call("lock", json!({"name": scene.key("lock"), "ttl_ms": LONG_TTL_MS})).await?;
    for _ in 0..16 {
        scene.put(&flooded, &"x".repeat(250_000)).await?;
        let put = adapter.call("put", json!({"key": key, "value": "01"})).await?;
        adapter.next_event(read, json!({"revision": put["revision"]})).await?;
    }
    scene.store.delete(text(&guard["key"])?).await?;
    adapter.next_event(handle(&guard)?, json!({"event": "lost"})).await?;
    adapter.finish().await
}
