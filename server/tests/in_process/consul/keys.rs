//! The routes `kv/…`: one tree with the native API, flags, listings, indexes, limits and rights.

mod races;
mod txn;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate_member::access::api_tokens;
use quorate_proto::{Key, LeaseId, Path, v1};
use quorate_server::config::{Config, Limits};
use quorate_state::accounts::{Access, AccountChange, Right};
use quorate_state::command::{Delete, LeaseEnd, Owner, Put, Span};
use serde_json::json;

use super::*;
use crate::authentication::{change, secure};
use crate::harness::test_config;

async fn native_put(server: &TestServer, key: impl Into<Bytes>, value: impl Into<Bytes>) {
    run(server, Command::Put(Put::new(Key::new(key).unwrap(), value.into(), Owner::None))).await;
}

async fn native_get(server: &TestServer, key: &str) -> Option<v1::KeyValue> {
    let request = v1::GetRequest { key: key.to_owned().into(), ..Default::default() };
    server.kv().get(request).await.unwrap().into_inner().kv
}

async fn native_keys(server: &TestServer, prefix: &str) -> Vec<String> {
    let (start, end) = (prefix.to_owned().into(), Key::prefix_end(prefix.as_bytes()).unwrap());
    let kvs = server.kv().range(v1::RangeRequest { start, end, ..Default::default() }).await.unwrap().into_inner().kvs;
    kvs.iter().map(|kv| String::from_utf8_lossy(&kv.key).into_owned()).collect()
}

async fn entry(agent: &TestAgent, name: &str) -> Value {
    agent.get(&format!("kv/{name}")).await.json()[0].clone()
}

async fn session(agent: &TestAgent, delay: &str) -> String {
    agent.put_json("session/create", &json!({"LockDelay": delay})).await.json()["ID"].as_str().unwrap().to_owned()
}

fn op(verb: &str, key: &str, mut fields: Value) -> Value {
    (fields["Verb"], fields["Key"]) = (verb.into(), key.into());
    if let Some(text) = fields["Value"].as_str() {
        fields["Value"] = STANDARD.encode(text).into();
    }
    json!({"KV": fields})
}

fn bare(verb: &str, key: &str) -> Value {
    op(verb, key, json!({}))
}

fn set(key: &str, value: &str) -> Value {
    op("set", key, json!({"Value": value}))
}

async fn transact(agent: &TestAgent, operations: impl IntoIterator<Item = Value>) -> HttpAnswer {
    agent.put_json("txn", &operations.into_iter().collect()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn both_doors_have_one_tree() {
    let server = TestServer::single().await;
    let agent = TestAgent::at(&server);
    assert!(agent.put("kv/a/b", "1").await.is_true());
    let created = native_get(&server, "/a/b").await.unwrap();
    assert_eq!(created.value, "1");
    native_put(&server, "/a/b", "2").await;
    let (created, modified) = (created.create_revision, created.create_revision + 1);
    let shown = json!({"LockIndex": 0, "Key": "a/b", "Flags": 0, "Value": "Mg==", "CreateIndex": created, "ModifyIndex": modified});
    let answer = agent.get("kv/a/b").await;
    assert_eq!((answer.json(), answer.index()), (json!([shown]), modified.unsigned_abs()));

    // Flags survive a native put, but not a native delete.
    assert!(agent.put(&format!("kv/a/b?flags={}", u64::MAX), "").await.is_true());
    assert_eq!(entry(&agent, "a/b").await["Value"], Value::Null);
    native_put(&server, "/a/b", "3").await;
    assert_eq!(entry(&agent, "a/b").await["Flags"], u64::MAX);
    run(&server, Command::Delete(Delete::new(Span::Key(Key::new("/a/b").unwrap())))).await;
    native_put(&server, "/a/b", "4").await;
    assert_eq!(agent.get("kv/a?recurse").await.json()[0]["Flags"], 0);
    assert!(agent.put(&format!("kv/a/b?flags={}", u64::MAX), "4").await.is_true());
    assert_eq!(entry(&agent, "a/b").await["Flags"], u64::MAX, "an equal record that was void is written again");
    assert!(agent.put("kv/a/b", "4").await.is_true());
    assert_eq!(
        (entry(&agent, "a/b").await["Flags"].clone(), native_keys(&server, "quorate.flags").await),
        (json!(0), vec![])
    );

    // Each kind of write keeps the lease.
    let lease = LeaseId::new(7).unwrap();
    run(&server, Command::LeaseGrant { lease, ttl_ms: 3_600_000 }).await;
    run(&server, Command::Put(Put::new(Key::new("/leased").unwrap(), "0".into(), Owner::Lease(lease)))).await;
    let id = session(&agent, "0s").await;
    for query in [String::new(), "flags=1".to_owned(), format!("acquire={id}"), format!("release={id}")] {
        assert!(agent.put(&format!("kv/leased?{query}"), format!("v{query}")).await.is_true());
        assert_eq!(native_get(&server, "/leased").await.unwrap().lease_id, 7, "{query}");
    }
    transact(&agent, [bare("delete", "leased"), set("leased", "new")]).await.json();
    assert_eq!(native_get(&server, "/leased").await.unwrap().lease_id, 0);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_follows_its_condition_and_an_equal_one_changes_no_index() {
    let server = TestServer::single().await;
    let agent = TestAgent::at(&server);
    let (first, second) = (session(&agent, "1m").await, session(&agent, "0s").await);
    let large = "x".repeat(20_000);
    for (query, value) in [("", "1"), ("", &*large), ("flags=3", "1"), (&*format!("acquire={first}"), "1"), ("", "2")] {
        let before = agent.get("kv/k").await.index();
        assert!(agent.put(&format!("kv/k?{query}"), value.to_owned()).await.is_true());
        let after = agent.get("kv/k").await.index();
        assert!(agent.put(&format!("kv/k?{query}"), value.to_owned()).await.is_true());
        assert!(before < after && agent.get("kv/k").await.index() == after, "{query}");
    }
    let held = entry(&agent, "k").await;
    assert_eq!((&held["Session"], &held["LockIndex"]), (&json!(first), &json!(1)), "a plain put keeps the holder");
    let index = held["ModifyIndex"].as_u64().unwrap();
    for query in [
        "cas=0",
        &format!("cas={}", index - 1),
        &format!("acquire={second}"),
        &format!("release={second}"),
        "release=x",
    ] {
        assert!(!agent.put(&format!("kv/k?{query}"), "refused").await.is_true(), "{query}");
    }
    assert!(!agent.delete("kv/k?cas=0").await.is_true() && !agent.put("kv/none?cas=1", "").await.is_true());
    assert_eq!(entry(&agent, "k").await, held);
    assert!(agent.put(&format!("kv/k?cas={index}"), "3").await.is_true());

    // A delete ends a lock without a delay, but does not end a delay.
    for delete in ["kv/k", "kv/?recurse"] {
        assert!(agent.delete(delete).await.is_true());
        assert_eq!(
            [native_keys(&server, "quorate.held").await, native_keys(&server, "quorate.flags").await],
            [[""; 0]; 2]
        );
        assert!(agent.put(&format!("kv/k?acquire={first}"), "").await.is_true());
    }
    assert!(agent.put(&format!("kv/other?acquire={second}"), "").await.is_true());
    assert!(agent.put(&format!("session/destroy/{first}"), "").await.is_true());
    for delete in ["kv/k?cas=0", "kv/k", "kv/?recurse"] {
        agent.delete(delete).await.json();
        assert!(!agent.put(&format!("kv/k?acquire={second}"), "").await.is_true(), "{delete}");
    }
    let third = session(&agent, "0s").await;
    assert!(
        agent.put(&format!("kv/other?acquire={third}"), "").await.is_true(),
        "the tree's delete has ended this lock"
    );
    assert!(!agent.put(&format!("kv/other?release={second}"), "").await.is_true());

    agent.put(&format!("kv/new?acquire={first}"), "").await.is(500, &format!("invalid session \"{first}\""));
    agent.put("kv/new?acquire=", "").await.is(500, "missing session");
    agent.put("kv/new?cas=1&release=x", "").await.is(400, "Conflicting flags");
    agent.delete("kv/new?cas=1&recurse").await.is(400, "Conflicting flags");
    agent.put("kv/new?flags=-1", "").await.is(400, "?flags");
    for verb in ["GET", "PUT", "DELETE"] {
        agent.send(verb, "kv/", "").await.is(400, "Missing key name");
    }
    assert!(agent.delete("kv/new?cas=9").await.is_true());
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn listings_have_odd_names_and_leave_out_the_instances() {
    let server = TestServer::single().await;
    let agent = TestAgent::at(&server);
    assert_eq!(agent.get("kv/?keys").await.json(), json!([]));
    for path in ["d/", "d/a//b", "d/../x", "d/sp%20ace+", "d/%C3%A4%2Fz", "dz", "services", "servicesx"] {
        assert!(agent.put(&format!("kv/{path}?flags=1"), path).await.is_true());
        assert_eq!(agent.get(&format!("kv/{path}?raw")).await.text(), path);
    }
    transact(&agent, [set("d//e", "")]).await.json();
    for key in [&b"/"[..], b"/d/\xff", b"plain"] {
        native_put(&server, key, "native").await;
    }
    super::services::register(&agent, super::services::service("web", "a", json!({}))).await;
    let below = ["d/", "d/../x", "d//e", "d/a/b", "d/sp ace+", "d/ä/z"];
    let all = [&below[..], &["dz", "services", "servicesx"]].concat();
    for (query, names) in [
        ("?keys", &all[..]),
        ("d/?keys&recurse&separator=", &below),
        ("?keys&separator=/", &["d/", "dz", "services", "servicesx"]),
        ("d/?keys&seperator=/", &["d/", "d/../", "d//", "d/a/", "d/sp ace+", "d/ä/"]),
        ("d/s?keys&separator=ac", &["d/sp ac"]),
        ("services?keys", &["services", "servicesx"]),
    ] {
        assert_eq!(agent.get(&format!("kv/{query}")).await.json(), json!(names), "{query}");
    }
    let entries = agent.get("kv/?recurse&raw").await.json();
    let listed: Vec<_> =
        entries.as_array().unwrap().iter().map(|entry| json!([entry["Key"], entry["Flags"]])).collect();
    assert_eq!(listed, all.iter().map(|name| json!([name, u8::from(*name != "d//e")])).collect::<Vec<_>>());
    for query in ["none", "none?raw", "none?recurse", "none?keys", "services/?keys", "services/?recurse"] {
        let missing = agent.get(&format!("kv/{query}")).await;
        assert!(missing.status == 404 && missing.body.is_empty() && missing.index() > 0, "{missing:?}");
    }

    // A root has its own `services/`, and no name leaves it.
    let settings = ConsulSettings { kv_root: Some(Path::new("/consul").unwrap()), ..ConsulSettings::default() };
    let rooted = TestAgent::with(&server, settings);
    assert!(rooted.put("kv/services/a", "").await.is_true() && rooted.put("kv/../dz", "").await.is_true());
    assert_eq!(native_keys(&server, "/consul").await, ["/consul/../dz", "/consul/services/a"]);
    assert_eq!(rooted.get("kv/?keys").await.json(), json!(["../dz", "services/a"]));
    assert!(rooted.delete("kv/?recurse").await.is_true());
    assert_eq!(agent.get("kv/?keys").await.json(), json!(all));

    assert!(agent.delete("kv/serv?recurse").await.is_true());
    transact(&agent, [bare("delete-tree", "")]).await.json();
    assert_eq!(native_keys(&server, "/").await, ["/", "/services/web/a"]);
    assert!(native_keys(&server, "quorate.flags").await.is_empty());
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_and_recursive_deletes_have_each_key_of_a_client_and_none_of_discovery() {
    let server = TestServer::single().await;
    let agent = TestAgent::at(&server);
    for (name, id) in [("orders", "m"), ("web", "a"), ("web", "z")] {
        super::services::register(&agent, super::services::service(name, id, json!({}))).await;
    }
    native_put(&server, "/services/web", r#"{"dns_ttl_s": 1}"#).await;
    let of_discovery = native_keys(&server, "/services").await;
    let names = ["", "/", "/a", "/orders", "/orders/", "/orders/a", "/orders/m/deep", "/orders/timeout", "/web/m", "x"];
    let names = names.map(|name| format!("services{name}"));
    for prefix in
        ["", "s", "services", "services/", "services/o", "services/orders/", "services/orders/m", "services/web"]
    {
        for name in &names {
            assert!(agent.put(&format!("kv/{name}?flags=3"), "5").await.is_true());
        }
        let (inside, outside): (Vec<_>, Vec<_>) = names.iter().partition(|name| name.starts_with(prefix));
        assert_eq!(agent.get(&format!("kv/{prefix}?keys")).await.json(), json!(inside), "{prefix}");
        let entries = agent.get(&format!("kv/{prefix}?recurse")).await.json();
        assert_eq!(entries.as_array().unwrap().iter().map(|it| it["Key"].clone()).collect::<Value>(), json!(inside));
        let folder = |name: &&String| name[prefix.len()..].find('/').map_or(name.len(), |at| prefix.len() + at + 1);
        let mut folders: Vec<_> = inside.iter().map(|name| &name[..folder(name)]).collect();
        folders.dedup();
        assert_eq!(agent.get(&format!("kv/{prefix}?keys&separator=/")).await.json(), json!(folders), "{prefix}");

        assert!(agent.delete(&format!("kv/{prefix}?recurse")).await.is_true());
        assert_eq!(agent.get("kv/?keys").await.json(), json!(outside), "{prefix}");
        let left = native_keys(&server, "/services").await;
        assert!(of_discovery.iter().all(|key| left.contains(key)), "{prefix}: {left:?}");
        assert_eq!(native_keys(&server, "quorate.flags").await.len(), outside.len(), "{prefix}");
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delete_reaches_no_other_key_than_it_names() {
    let server = TestServer::single().await;
    let agent = TestAgent::at(&server);
    let keys = ["/t", "/t/", "/t/a"];
    for key in keys {
        native_put(&server, key, "1").await;
    }
    for query in ["", "?recurse"] {
        for name in ["/", "/t", "t//", "t//a", "t/%2F", "%2Ft"] {
            agent.delete(&format!("kv/{name}{query}")).await.is(400, "nothing was deleted");
        }
        for name in [".", "t/.", "t/a/..", "t/%2e/a", "t/a/", "t%252F"] {
            assert!(agent.delete(&format!("kv/{name}{query}")).await.is_true());
        }
    }
    transact(&agent, [bare("delete-tree", "t//"), bare("delete-tree", "/"), bare("delete", "t//a")]).await.json();
    assert_eq!(native_keys(&server, "/").await, keys);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_exported_key_with_a_lease_never_returns_without_one() {
    let server = TestServer::single().await;
    let agent = TestAgent::at(&server);
    let (lease, key) = (LeaseId::new(7).unwrap(), Key::new("/lock/7").unwrap());
    run(&server, Command::LeaseGrant { lease, ttl_ms: 3_600_000 }).await;
    run(&server, Command::Put(Put::new(key, Bytes::new(), Owner::Lease(lease)))).await;
    let flags = agent.get("kv/?recurse").await.json()[0]["Flags"].clone();
    // A program may write back what it has read, while the key lives.
    assert!(agent.put(&format!("kv/lock/7?flags={flags}"), "new").await.is_true());
    assert!(native_keys(&server, "quorate.flags").await.is_empty());
    run(&server, Command::LeaseRevoke { leases: vec![lease], cause: LeaseEnd::Asked }).await;
    for name in ["lock/7", "copy/7"] {
        assert!(!agent.put(&format!("kv/{name}?flags={flags}"), "").await.is_true());
    }
    assert!(native_keys(&server, "/").await.is_empty());
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_query_waits_for_a_change_of_its_own_answer() {
    let server = TestServer::single().await;
    let agent = TestAgent::at(&server);
    for name in ["app/a", "app/dir/b", "other/a", "services/web/a"] {
        agent.put(&format!("kv/{name}"), "0").await.json();
    }
    // Each query, a put that it must ignore, and a request that must wake it.
    let cases = [
        ("app/a", "app/dir/b", ("PUT", "app/a?flags=2")),
        ("app/new", "app/a", ("PUT", "app/new")),
        ("app/new", "app/newer", ("DELETE", "app/new")),
        ("app/?recurse", "other/b", ("PUT", "app/dir/b?flags=2")),
        ("app/?recurse", "other/c", ("PUT", "app/dir/deep/")),
        ("app/?recurse", "other/d", ("DELETE", "app/dir/deep/")),
        ("app/?keys", "app/a", ("PUT", "app/dir/c")),
        ("app/?keys&separator=/", "app/dir/d", ("PUT", "app/a/below")),
        ("app/?recurse", "services/web/b", ("DELETE", "app/dir/?recurse")),
        ("services/?keys", "app/a", ("PUT", "services/web/c")),
        ("?keys&separator=/", "app/a", ("DELETE", "services/?recurse")),
    ];
    for (round, (query, ignored, (verb, waking))) in cases.into_iter().enumerate() {
        let path = format!("kv/{query}");
        let before = agent.get(&path).await;
        let waiting = agent.begin_wait(&path, before.index()).await;
        assert!(agent.put(&format!("kv/{ignored}"), format!("ignored {round}")).await.is_true());
        assert_eq!(agent.get(&path).await.index(), before.index(), "{query} after {ignored}");
        assert!(agent.send(verb, &format!("kv/{waking}"), "1").await.is_true());
        let (woken, now) = (waiting.answer().await, agent.get(&path).await);
        assert!(woken.index() > before.index() && woken.body != before.body, "{query}: {woken:?}");
        assert_eq!((woken.index(), &woken.body), (now.index(), &now.body), "{query}");
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn names_values_and_answers_have_limits() {
    let limits = Limits { value_bytes_max: 1 << 20, ..Limits::default() };
    let server = TestServer::single_with(Config { limits, ..test_config() }).await;
    let agent = TestAgent::at(&server);
    let name = |bytes: usize| "n".repeat(bytes);
    assert!(agent.put(&format!("kv/{}?flags=1", name(4_082)), "").await.is_true());
    agent.put(&format!("kv/{}?flags=1", name(4_083)), "").await.is(400, "too long for flags");
    for query in ["", "?cas=0"] {
        assert!(agent.put(&format!("kv/{}{query}", name(4_095)), "long").await.is_true());
        assert_eq!(agent.get("kv/n?recurse").await.json()[1]["Value"], STANDARD.encode("long"));
        assert!(agent.delete(&format!("kv/{}?recurse", name(4_095))).await.is_true());
    }
    for (verb, query) in [("PUT", ""), ("GET", ""), ("GET", "?keys"), ("DELETE", "?recurse")] {
        agent.send(verb, &format!("kv/{}{query}", name(16_384)), "").await.is(400, "at most 16383");
    }
    for query in ["", "?cas=7"] {
        agent.put(&format!("kv/large{query}"), vec![0; (1 << 20) + 1]).await.is(413, "value-bytes-max");
    }
    assert!(agent.put("kv/large/0", vec![0; 1 << 20]).await.is_true());
    transact(&agent, vec![bare("get", "large/0"); 49]).await.is(413, "64 MiB");
    for number in 1..49 {
        native_put(&server, format!("/large/{number}"), vec![0; 1 << 20]).await;
    }
    agent.get("kv/large/?recurse").await.is(413, "longer prefixes");
    transact(&agent, [set("never", ""), bare("get-tree", "large/")]).await.is(413, "64 MiB");
    assert_eq!(agent.get("kv/never").await.status, 404);
    assert_eq!(agent.get("kv/large/?keys").await.json().as_array().unwrap().len(), 49);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rights_count_also_if_an_operation_fails_or_changes_nothing() {
    let server = TestServer::single().await;
    let agent = TestAgent::at(&server);
    for name in ["mine/a", "seen/a", "hidden/a"] {
        agent.put(&format!("kv/{name}"), "1").await.json();
    }
    secure(&server).await;
    change(&server, AccountChange::RoleAdd { name: "app".to_owned() }).await;
    let single = Span::Key(Key::new("/single").unwrap());
    for (span, access) in
        [(Span::below(b"/mine"), Access::ReadWrite), (single, Access::ReadWrite), (Span::below(b"/seen"), Access::Read)]
    {
        change(&server, AccountChange::RoleGrant { name: "app".to_owned(), right: Right::Keys { span, access } }).await;
    }
    let (id, token, text) = api_tokens::create("app".to_owned(), None, String::new());
    change(&server, AccountChange::TokenAdd { id, token }).await;
    let app = agent.as_user(&text);
    let id = session(&app, "0s").await;

    let (acquire, release) = (format!("acquire={id}"), format!("release={id}"));
    let writes =
        [("PUT", ""), ("PUT", "cas=0"), ("PUT", &*release), ("PUT", &*acquire), ("DELETE", "cas=1"), ("DELETE", "")];
    for (verb, query) in writes {
        for name in ["seen/a", "seen/none", "hidden/a", "hidden/none"] {
            app.send(verb, &format!("kv/{name}?{query}"), "1").await.is(403, &format!(" /{name}"));
        }
        for name in ["mine/a", "single"] {
            app.send(verb, &format!("kv/{name}?{query}"), "1").await.json();
        }
    }
    for (verb, path) in
        [("GET", "hidden/none"), ("GET", "mine?recurse"), ("GET", "?keys"), ("DELETE", "seen/none?recurse")]
    {
        app.send(verb, &format!("kv/{path}"), "").await.is(403, "Permission denied");
    }
    for refused in
        [set("seen/a", "1"), bare("delete-tree", "seen/x"), bare("check-not-exists", "hidden/a"), bare("get-tree", "")]
    {
        // The first operation fails, so the second one could never take effect.
        transact(&app, [bare("get", "mine/none"), refused]).await.is(403, "Permission denied");
    }
    let lock = op("lock", "mine/b", json!({"Session": id}));
    let allowed = [bare("get-tree", "seen/"), bare("check-session", "seen/a"), bare("delete-tree", "mine/"), lock];
    assert_eq!(transact(&app, allowed).await.json()["Results"].as_array().unwrap().len(), 3);
    assert!(app.delete("kv/mine/?recurse").await.is_true());
    server.stop().await;
}
