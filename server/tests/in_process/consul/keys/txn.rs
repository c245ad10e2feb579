//! The route `txn`: each verb, the largest transaction, and random ones against a model.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;

/// The results without their indexes.
fn results(answer: &HttpAnswer) -> Vec<Value> {
    answer.json()["Results"].as_array().unwrap().iter().map(|result| without_indexes(&result["KV"])).collect()
}

fn without_indexes(entry: &Value) -> Value {
    json!(["Key", "Value", "Flags", "LockIndex", "Session"].map(|field| &entry[field]))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_takes_effect_in_one_revision_or_names_each_failure() {
    let server = TestServer::single().await;
    let agent = TestAgent::at(&server);
    let id = session(&agent, "0s").await;
    let written = [set("a", "1"), op("lock", "l", json!({"Session": id})), bare("get", "a"), bare("get-or-empty", "z")];
    let written = transact(&agent, written).await.json();
    let (a, index) = (entry(&agent, "a").await, agent.get("kv/l").await.index());
    let locked = json!({"LockIndex": 1, "Key": "l", "Flags": 0, "Value": null, "Session": id, "CreateIndex": index, "ModifyIndex": index});
    let empty = json!({"LockIndex": 0, "Key": "z", "Flags": 0, "Value": null, "CreateIndex": 0, "ModifyIndex": 0});
    assert_eq!([1, 2, 3].map(|at| &written["Results"][at]["KV"]), [&locked, &a, &empty]);
    assert_eq!((&a["ModifyIndex"], &written["Errors"]), (&json!(index), &Value::Null));

    let stale = format!("failed index check for key \"a\", current modify index {index} != 1");
    let failing = [
        (op("cas", "a", json!({"Index": 1})), "failed to set key \"a\", index is stale"),
        (op("delete-cas", "a", json!({"Index": 1})), "failed to delete key \"a\", index is stale"),
        (op("check-index", "a", json!({"Index": 1})), &stale),
        (bare("check-index", "z"), "failed to check index, key \"z\" doesn't exist"),
        (bare("check-not-exists", "a"), "key \"a\" exists"),
        (bare("get", "z"), "key \"z\" doesn't exist"),
        (
            op("check-session", "a", json!({"Session": "x"})),
            "failed session check for key \"a\", current session \"\" != \"x\"",
        ),
        (op("lock", "a", json!({"Session": "x"})), "invalid session \"x\""),
        (bare("unlock", "l"), "missing session"),
        (bare("SET", "a"), "unknown KV verb \"SET\""),
        (bare("set", ""), "Must provide key"),
    ];
    let failed = transact(&agent, failing.iter().map(|(op, _)| op.clone()).chain([set("never", "")])).await;
    let errors: Vec<_> =
        failing.iter().enumerate().map(|(at, (_, what))| json!({"OpIndex": at, "What": what})).collect();
    assert_eq!((failed.status, failed.any_json()), (409, json!({"Results": null, "Errors": errors})));
    assert_eq!(agent.get("kv/never").await.status, 404);
    for (verb, is_read) in [("get", true), ("set", false)] {
        assert_eq!(transact(&agent, [bare(verb, "")]).await.headers.contains_key("x-consul-index"), is_read, "{verb}");
    }

    let fenced =
        [op("check-session", "l", json!({"Session": id})), op("cas", "a", json!({"Index": index, "Value": "2"}))];
    assert_eq!(results(&transact(&agent, fenced.clone()).await).len(), 2);
    assert!(agent.put(&format!("session/destroy/{id}"), "").await.is_true());
    transact(&agent, [fenced[0].clone(), set("a", "late")]).await.is(409, "failed session check");
    assert_eq!(agent.get("kv/a?raw").await.text(), "2");

    for empty in ["", "null", "[]", "[{}]"] {
        assert_eq!(agent.put("txn", empty).await.json(), json!({"Results": [], "Errors": null}));
    }
    agent.put("txn", r#"[{"kv":{"verb":"set","key":"n","value":[49,50]}}]"#).await.json();
    assert_eq!(agent.get("kv/n?raw").await.text(), "12");
    agent.put("txn", r#"[{"KV":{"Verb":"set","Key":"n","Value":"no base64"}}]"#).await.is(400, "base64");
    agent.put("txn", r#"[{"KV":{"Verb":"set","Key":"n","Namespace":"a"}}]"#).await.is(400, "namespaces");
    agent.put("txn", r#"[{"Node":{"Verb":"get"}}]"#).await.is(501, "only KV");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_largest_transaction_fits_and_a_listing_has_the_flags_of_each_step() {
    let server = TestServer::single().await;
    let agent = TestAgent::at(&server);
    let id = session(&agent, "0s").await;
    let lock = |number: usize| op("lock", &format!("k/{number:04}"), json!({"Session": id, "Flags": number}));
    transact(&agent, (0..129).map(lock)).await.is(413, "129 > 128");
    for batch in 0..9 {
        assert_eq!(results(&transact(&agent, (batch * 128..).take(128).map(lock)).await).len(), 128);
    }
    let listed = agent.get("kv/k/?recurse").await.json();
    assert!(listed.as_array().unwrap().iter().map(|entry| entry["Flags"].as_u64().unwrap()).eq(0..1_152));
    let replaced =
        [bare("get-tree", "k/"), bare("delete-tree", "k/")].into_iter().chain((0..126).map(|at| lock(9 * at)));
    assert_eq!(results(&transact(&agent, replaced).await).len(), 1_152 + 126);
    for prefix in ["/k/", "quorate.flags/", "quorate.held/"] {
        assert_eq!(native_keys(&server, prefix).await.len(), 126, "{prefix}");
    }
    server.stop().await;
}

#[derive(Clone, Default)]
struct Modelled {
    value: String,
    flags: u64,
    lock_index: u64,
    session: Option<String>,
}

#[derive(Clone, Default)]
struct Model(BTreeMap<String, Modelled>);

impl Modelled {
    fn shown(&self, name: &str, with_value: bool) -> Value {
        json!([name, with_value.then(|| STANDARD.encode(&self.value)), self.flags, self.lock_index, self.session])
    }
}

impl Model {
    fn tree(&self, prefix: &str) -> Vec<Value> {
        self.0.iter().filter(|(name, _)| name.starts_with(prefix)).map(|(name, key)| key.shown(name, true)).collect()
    }

    /// The results of an operation, or `None` if it fails.
    fn run(&mut self, verb: &str, name: &str, (value, flags, session): (&str, u64, &str)) -> Option<Vec<Value>> {
        let mut key = self.0.get(name).cloned().unwrap_or_default();
        let is_holder = key.session.as_deref() == Some(session);
        match verb {
            "get-tree" => return Some(self.tree(name)),
            "check-session" => return is_holder.then(|| vec![key.shown(name, false)]),
            "delete" | "delete-tree" => {
                self.0.retain(|other, _| if verb == "delete" { other != name } else { !other.starts_with(name) });
                return Some(Vec::new());
            }
            "lock" if key.session.is_none() => {
                (key.session, key.lock_index) = (Some(session.to_owned()), key.lock_index + 1);
            }
            "unlock" if is_holder => key.session = None,
            "lock" if is_holder => {}
            "set" => {}
            _ => return None,
        }
        (key.value, key.flags) = (value.to_owned(), flags);
        self.0.insert(name.to_owned(), key.clone());
        Some(vec![key.shown(name, false)])
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn random_transactions_that_repeat_keys_equal_their_operations_in_order() {
    let server = TestServer::single().await;
    let agent = TestAgent::at(&server);
    let sessions = [session(&agent, "0s").await, session(&agent, "0s").await];
    let verbs = ["set", "set", "lock", "lock", "unlock", "check-session", "delete", "delete-tree", "get-tree"];
    let (mut random, mut model) = (StdRng::seed_from_u64(49), Model::default());
    for _ in 0..200 {
        let (mut operations, mut expected) = (Vec::new(), Vec::new());
        for _ in 0..random.random_range(1..12) {
            let (verb, name) =
                (verbs[random.random_range(0..9)], ["a", "a/", "a/b", "a/b/c", "ab", "b"][random.random_range(0..6)]);
            let (value, flags) = (["1", "2"][random.random_range(0..2)], random.random_range(0..2));
            let session = &sessions[random.random_range(0..2)];
            let operation = op(verb, name, json!({"Value": value, "Flags": flags, "Session": session}));
            if let Some(results) = model.run(verb, name, (value, flags, session)) {
                operations.push(operation);
                expected.extend(results);
            } else {
                let refused = transact(&agent, operations.iter().cloned().chain([operation])).await;
                assert_eq!(
                    refused.any_json()["Errors"][0]["OpIndex"],
                    operations.len(),
                    "{operations:?} {verb} {name}"
                );
            }
        }
        assert_eq!(results(&transact(&agent, operations.clone()).await), expected, "{operations:?}");
        assert_eq!(results(&transact(&agent, [bare("get-tree", "")]).await), model.tree(""), "{operations:?}");
        let held =
            model.0.iter().filter(|(_, key)| key.session.is_some()).map(|(name, _)| format!("quorate.held/{name}"));
        assert_eq!(native_keys(&server, "quorate.held/").await, held.collect::<Vec<_>>(), "{operations:?}");
    }
    server.stop().await;
}
