//! A put or a delete gets the verdict that an import of the resulting tree would get.

use etcd_client::{DeleteOptions, PutOptions, Txn, TxnOp};
use quorate_tests::cluster::Cluster;
use quorate_tests::wait::until;
use quorate_zookeeper_wire::{ANY_VERSION, ErrorCode, Mode, Request};

use super::Operator;
use super::doors::{ask, create, delete, start};

/// A tagged union, as pydantic writes it.
const SCHEMA: &str = r##"{
    "type": "object", "required": ["db", "name"],
    "properties": {"db": {"oneOf": [{"$ref": "#/$defs/Sqlite"}, {"$ref": "#/$defs/Pg"}]}, "name": {"type": "string"}},
    "$defs": {
        "Sqlite": {"type": "object", "required": ["kind", "path"], "properties": {"kind": {"const": "sqlite"}, "path": {"type": "string"}}},
        "Pg": {"type": "object", "required": ["kind", "port"], "properties": {"kind": {"const": "pg"}, "port": {"type": "integer"}}}
    }
}"##;

fn build_key_by_key(operator: &Operator) {
    operator.expect(0, &format!("rule set /c --schema {}", operator.file("schema.json", SCHEMA)));
    for line in ["put /c/db/port 5432", "put /c/name shop", "put /c/db/kind pg"] {
        operator.expect(0, line);
    }
}

fn set(path: &str, value: &'static str) -> Request {
    Request::SetData { path: path.to_owned(), data: Some(value.into()), version: ANY_VERSION }
}

#[tokio::test]
async fn each_door_refuses_the_put_and_the_delete_that_an_import_would_refuse() {
    let (operator, mut zookeeper, consul) = start().await;
    let mut etcd = etcd_client::Client::connect(operator.cluster.endpoints(), None).await.unwrap();
    assert_eq!(ask(&mut zookeeper, create("/c", Mode::Persistent)).await, None);
    build_key_by_key(&operator);
    for (line, file, words) in [
        (
            "put /c/db/port x",
            "{name: shop, db: {kind: pg, port: x}}",
            "/c/db/port: the value is not of type \"integer\"",
        ),
        ("put /c/db/kind sqlite", "{name: shop, db: {kind: sqlite, port: 5432}}", "\"path\" is a required"),
        ("delete /c/db/port", "{name: shop, db: {kind: pg}}", "\"port\" is a required"),
        ("put /c/db/port 5432 --ttl 1h", "{name: shop, db: {kind: pg}}", "\"port\" is a required"),
        ("put /c/name shop --ttl 1h", "{db: {kind: pg, port: 5432}}", "\"name\" is a required"),
        ("put /c/db/kind mysql", "{name: shop, db: {kind: mysql, port: 5432}}", "not \"sqlite\" or \"pg\""),
        ("delete /c/db --recursive", "{name: shop}", "\"db\" is a required"),
    ] {
        let import = format!("import file {} --to /c --prune --yes", operator.file("c.yaml", file));
        for said in [operator.expect(11, line), operator.expect(11, &import)] {
            assert!(said.contains(words), "{line}: {said}");
        }
    }
    assert!(etcd.put("/c/db/port", "x", None).await.unwrap_err().to_string().contains("integer"));
    let leased = PutOptions::new().with_lease(etcd.lease_grant(600, None).await.unwrap().id());
    let refusal = etcd.put("/c/name", "", Some(leased.clone().with_ignore_value())).await.unwrap_err();
    assert!(refusal.to_string().contains("a key with a lease does not count"), "{refusal}");
    let switch = [TxnOp::put("/c/db/kind", "sqlite", None), TxnOp::put("/c/db/path", "/data", Some(leased))];
    assert!(etcd.txn(Txn::new().and_then(switch)).await.unwrap_err().to_string().contains("required"));
    let prefix = || Some(DeleteOptions::new().with_prefix());
    for (key, options) in [("/c/name", None), ("/c/db/", prefix())] {
        assert!(etcd.delete(key, options).await.unwrap_err().to_string().contains("required"), "{key}");
    }
    for (line, words) in [("PUT /v1/kv/c/db/port", "integer"), ("DELETE /v1/kv/c/name", "required")] {
        let (status, text) = consul.text(line, "x").await;
        assert!(status == 400 && text.contains(words), "{line}: {status} {text}");
    }
    for request in [set("/c/db/port", "x"), delete("/c/name")] {
        assert_eq!(ask(&mut zookeeper, request).await, Some(ErrorCode::BadArguments));
    }
    assert_eq!(operator.value("/c/db/port").await.unwrap(), "5432");

    // Each pipelined write meets the tree that the earlier ones have left.
    operator.expect(0, "put /c/db/path /data");
    for request in [set("/c/db/kind", "sqlite"), delete("/c/db/port"), delete("/c/db/path")] {
        zookeeper.send(&request);
    }
    assert_eq!(ask(&mut zookeeper, Request::Sync { path: "/c".to_owned() }).await, None);
    assert_eq!([operator.value("/c/db/port").await, operator.value("/c/db/path").await], [None, Some("/data".into())]);

    // Only the net effect of the branch that runs counts.
    let switch =
        [TxnOp::put("/c/db/kind", "pg", None), TxnOp::delete("/c/db/path", None), TxnOp::put("/c/db/port", "1", None)];
    etcd.txn(Txn::new().and_then(switch).or_else([TxnOp::delete("/c/name", None)])).await.unwrap();
    let deleted = etcd.delete("/c/", prefix().map(DeleteOptions::with_prev_key)).await.unwrap();
    // ZooKeeper's delete has left an empty parent.
    let keys: Vec<_> = deleted.prev_kvs().iter().map(|kv| kv.key_str().unwrap()).collect();
    assert_eq!(keys, ["/c/db", "/c/db/kind", "/c/db/port", "/c/name"]);
}

#[tokio::test]
async fn a_lease_for_a_required_key_is_refused_in_a_directory_that_nearly_fills_a_document() {
    let (operator, _zookeeper, _consul) = start().await;
    let mut etcd = etcd_client::Client::connect(operator.cluster.endpoints(), None).await.unwrap();
    // A document has at most 8 MiB.
    for number in 0..6 {
        etcd.put(format!("/c/large-{number}"), "x".repeat(1 << 20), None).await.unwrap();
    }
    build_key_by_key(&operator);
    assert!(operator.expect(11, "put /c/name shop --ttl 1h").contains("a key with a lease does not count"));
}

#[tokio::test]
async fn leases_locks_overrides_and_warnings_pass_a_required_key() {
    let operator = Operator::of(Cluster::start(1).await).await;
    build_key_by_key(&operator);
    operator.expect(0, "lock /c/db/migrate -- true");
    // A lease passes for a key that no keyword requires, and for one that is missing.
    for line in ["put /c/db/user a", "put /c/db/user a --ttl 1h", "delete /c/name --override --note test"] {
        operator.expect(0, line);
    }
    operator.expect(0, "put /c/name shop --ttl 1s");
    until("the lease has ended", || async { operator.value("/c/name").await.map_or(Ok(()), Err) }).await;
    operator.expect(11, "delete /c/db/port");
    assert_eq!(operator.json("rule list")["rules"][0]["refusals"], 1);
    operator.expect(0, "delete /c/db/port --override --note repair");
    operator.expect(0, "rule set /c --warn");
    operator.expect(0, "put /c/db/port x");
    assert!(operator.expect(0, "rule show /c").contains("integer"));
    operator.expect(0, "delete /c/db/kind");
}

#[tokio::test]
async fn a_refusal_tells_nothing_about_keys_that_the_sender_may_not_read() {
    let operator = Operator::of(Cluster::start(1).await).await;
    build_key_by_key(&operator);
    for line in ["user add root --no-password", "token create --role root"] {
        operator.expect(0, line);
    }
    let [owner, writer] = ["read-write", "write"].map(|access| {
        operator.expect(0, &format!("role add {access}"));
        operator.expect(0, &format!("role grant {access} {access} /c/db/port"));
        operator.json(&format!("token create --role {access}"))["token"].as_str().unwrap().to_owned()
    });
    operator.expect(0, "auth enable");
    for line in ["put /c/db/port x", "delete /c/db/port"] {
        let said = operator.expect(11, &format!("{line} --token {owner}"));
        assert!(said.contains("may not read") && !said.contains("integer") && !said.contains("required"), "{said}");
    }
    operator.expect(0, &format!("put /c/db/port x --token {writer}"));
}
