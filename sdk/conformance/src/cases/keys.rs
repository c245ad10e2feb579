//! Keys, directories and transactions without faults.

use quorate_proto::v1::batch_item::Request;
use serde_json::{Value, json};

use crate::check::{Outcome, ensure, eventually, hex, names, same};
use crate::driver::Adapter;
use crate::proxy::Message;
use crate::scene::{Scene, kv_json};

pub async fn keys(scene: &mut Scene) -> Outcome {
    let adapter = scene.connect().await?;
    single_keys(scene, &adapter).await?;
    transactions(scene, &adapter).await?;
    pages(scene, &adapter).await?;
    large_answer(scene, &adapter).await?;
    wrong_arguments(scene, &adapter).await?;
    adapter.finish().await
}

async fn single_keys(scene: &Scene, adapter: &Adapter) -> Outcome {
    let (key, brief) = (scene.key("grüße/鍵 🔑"), scene.key("brief"));
    let every_byte: Vec<u8> = (0..=255).collect();
    adapter.gives("get", json!({"key": key}), json!({"kv": null})).await?;
    let refused = json!({"kind": "fix_request", "reason": "PRECONDITION", "happened": "no"});
    adapter.fails("put", json!({"key": key, "value": "", "expect": "present"}), refused.clone()).await?;
    let first = adapter.call("put", json!({"key": key, "value": hex(&every_byte), "expect": "absent"})).await?;
    let stored = scene.stored(&key).await?;
    ensure!(stored.value == every_byte, "expected all 256 bytes in the store, but got {:?}", stored.value);
    same("the revision of the put", &first["revision"], &kv_json(&stored)["mod_revision"])?;
    adapter.gives("get", json!({"key": key}), json!({"kv": kv_json(&stored)})).await?;

    adapter.fails("put", json!({"key": key, "value": "", "expect": "absent"}), refused.clone()).await?;
    let replace = json!({"key": key, "value": "", "expect": first["revision"]});
    adapter.call("put", replace.clone()).await?;
    adapter.fails("put", replace, refused).await?;
    adapter.gives("get", json!({"key": key}), json!({"kv": {"value": "", "version": "2"}})).await?;
    adapter.gives("delete", json!({"key": key}), json!({"deleted": 1})).await?;
    adapter.gives("delete", json!({"key": key}), json!({"deleted": 0})).await?;

    adapter.call("put", json!({"key": brief, "value": "", "ttl_ms": 500})).await?;
    eventually("a key with a TTL expires", async || Ok(scene.get(&brief).await?.is_none())).await
}

async fn transactions(scene: &Scene, adapter: &Adapter) -> Outcome {
    let (a, b) = (scene.key("a"), scene.key("b"));
    let created = scene.put(&a, "first").await?.get().to_string();
    let modified = scene.put(&a, "m").await?.get().to_string();
    let compare =
        |target, relation, operand: &str| json!({"key": a, "target": target, "relation": relation, "operand": operand});
    let holding = [
        compare("value", "=", &hex("m")),
        compare("value", "<", &hex("z")),
        compare("version", ">", "1"),
        compare("version", "!=", "3"),
        compare("create_revision", "=", &created),
        compare("mod_revision", "=", &modified),
    ];
    let get = |key| json!({"op": "get", "key": key});
    let then = json!([{"op": "put", "key": b, "value": "00ff"}, get(&a), {"op": "delete", "key": a}, get(&a)]);
    let txn = json!({"compares": holding, "then": then, "otherwise": [get(&b)]});
    let expected = json!({"succeeded": true, "replayed": false, "kvs": [{"value": hex("m")}, null]});
    let done = adapter.gives("txn", txn.clone(), expected).await?;
    let written = json!({"key": b, "value": "00ff", "mod_revision": done["revision"]});
    adapter.gives("txn", txn, json!({"succeeded": false, "kvs": [written]})).await.map(drop)
}

async fn pages(scene: &Scene, adapter: &Adapter) -> Outcome {
    let path = scene.key("dir");
    let names = scene.put_pages(&path).await?;
    // This key is the first one after the prefix.
    scene.put(&format!("{path}0"), "outside").await?;
    let kvs: Vec<Value> =
        names.iter().map(|name| json!({"key": format!("{path}/{name}"), "value": hex(name)})).collect();
    adapter.gives("range", json!({"prefix": format!("{path}/")}), json!({"kvs": kvs})).await?;
    for call in scene.proxy.requests(|_| true).iter().flat_map(Message::calls_on_keys) {
        if let Request::Range(page) = call {
            let is_first = page.start == format!("{path}/");
            ensure!(is_first || page.revision > 0, "expected each page at the revision of the first, but got {page:?}");
        }
    }
    adapter.gives("list", json!({"path": path}), json!({"names": names})).await?;
    adapter.gives("delete", json!({"key": path, "subtree": true}), json!({"deleted": names.len()})).await.map(drop)
}

/// By default, gRPC refuses answers above 4 MiB.
async fn large_answer(scene: &Scene, adapter: &Adapter) -> Outcome {
    const VALUE_BYTES: usize = 1_100_000;
    let key = scene.key("large");
    scene.put(&key, &"x".repeat(VALUE_BYTES)).await?;
    let txn = json!({"compares": [], "then": vec![json!({"op": "get", "key": key}); 4], "otherwise": []});
    adapter.gives("txn", txn, json!({"kvs": vec![json!({"value": hex("x").repeat(VALUE_BYTES)}); 4]})).await.map(drop)
}

async fn wrong_arguments(scene: &Scene, adapter: &Adapter) -> Outcome {
    let instance = json!({"service": "No Service", "instance": "a", "address": "127.0.0.1", "port": 80});
    for (op, fields, cause) in [
        ("put", json!({"key": "", "value": ""}), "key"),
        ("list", json!({"path": "no-slash"}), "path"),
        ("lock", json!({"name": ""}), "name"),
        ("lock", json!({"name": scene.key("none"), "mode": "permit", "permits": 0}), "permit"),
        ("watch", json!({"key": "no-slash", "scope": "subtree"}), "path"),
        ("register", instance, "service"),
    ] {
        names(&adapter.fails(op, fields, json!({"kind": "fix_request", "happened": "no"})).await?, cause)?;
    }
    Ok(())
}
