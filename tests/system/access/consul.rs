//! Published advisories of Consul about authentication and rights. Each function has the story of one.
//!
//! Tested elsewhere:
//!
//! | advisory | story | test |
//! |---|---|---|
//! | CVE-2020-7955 | calls without any check | `every_rpc_wants_its_right_and_no_other` |
//! | CVE-2020-12797, CVE-2020-13170 | members with old rights | the simulation, which changes rights |
//! | CVE-2021-37219 | clients at the port for members | `each_port_accepts_the_certificates_that_it_should` |
//! | CVE-2022-29153 | health checks that follow redirects | `server/member/src/discovery/checks/probe.rs` |

use tonic::Code;

use super::secured::{Secured, denied};
use super::wire::{number, text};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn advisories_about_rights() {
    let secured = Secured::start(&[]).await;
    secured.put("/secret", "hidden").await;
    shown_secrets(&secured).await;
    deleted_trees(&secured).await;
    filters(&secured).await;
    hashes_in_attributes(&secured).await;
    operators(&secured).await;
    services_in_transactions(&secured).await;
    assert_eq!(secured.get("/secret").await.as_deref(), Some("hidden"));
}

/// CVE-2019-8336, GHSA-fhm8-cxcv-pwvc: the text that Consul shows instead of a secret was accepted as a token.
async fn shown_secrets(secured: &Secured) {
    let created = secured.ask("quorate.v1.Auth/TokenCreate", "role: 'root'").await;
    let (id, token) = (number(&created, "id").cast_unsigned(), text(&created, "token"));
    let listed = secured.ask("quorate.v1.Auth/TokenList", "").await.to_text_format();
    assert!(listed.contains(&id.to_string()) && !listed.contains(&token), "{listed}");
    for shown in ["(hidden)", "<hidden>", "", "root", "Bearer", &id.to_string(), &format!("{id:016x}")] {
        let answer = secured.wire.call("quorate.v1.Kv/Get", "key: '/secret'", Some(shown)).await;
        assert_eq!(answer.unwrap_err().code(), Code::Unauthenticated, "{shown:?}");
    }
}

/// CVE-2019-12291, GHSA-h65h-v7fw-4p38: the right to write some keys of a tree allowed to delete the whole tree.
async fn deleted_trees(secured: &Secured) {
    let user = secured.add_user("pruner", &["access: READ_WRITE prefix: '/tree/a'"]).await;
    secured.put("/tree/a1", "1").await;
    secured.put("/tree/b", "2").await;
    for (method, request) in [
        ("quorate.v1.Kv/Delete", "key: '/tree' scope: SUBTREE"),
        ("quorate.v1.Kv/Delete", "key: '/tree/a' end: '/tree/c' scope: RANGE"),
        ("quorate.v1.Kv/Move", "from: '/tree' to: '/moved'"),
        ("etcdserverpb.KV/DeleteRange", "key: '/tree/' range_end: '/tree0'"),
        ("etcdserverpb.KV/DeleteRange", r"key: '/tree/a' range_end: '\000'"),
    ] {
        denied(secured.wire.call(method, request, Some(&user)).await);
    }
    assert_eq!((secured.get("/tree/a1").await, secured.get("/tree/b").await), (Some("1".into()), Some("2".into())));
}

/// Consul #21950: with a filter, a caller could find out what an answer without the filter hides.
async fn filters(secured: &Secured) {
    let user =
        secured.add_user("guesser", &["access: WRITE key: '/secret'", "access: READ_WRITE subtree: '/own'"]).await;
    for (method, request) in [
        ("quorate.v1.Kv/Txn", "compares { key: '/secret' value: 'hidden' } then { put { key: '/own/a' } }"),
        ("quorate.v1.Kv/Txn", "compares { key: '/secret' exists: true } then { put { key: '/own/a' } }"),
        ("quorate.v1.Kv/Put", "key: '/secret' value: 'x' expect { mod_revision: 1 }"),
        ("quorate.v1.Kv/Range", "start: '/secret' end: '/secret0' count_only: true"),
        ("etcdserverpb.KV/Txn", "compare { target: VALUE key: '/secret' value: 'hidden' }"),
        ("etcdserverpb.KV/Range", "key: '/secret' count_only: true"),
    ] {
        denied(secured.wire.call(method, request, Some(&user)).await);
    }
}

/// The same kind of fault: the right to read a key must not show the hash of a password in its ACL.
async fn hashes_in_attributes(secured: &Secured) {
    let attributes = "0101013e0664696765737403623a68000000";
    let edit = format!("edits {{ key: '/node' attributes: '{attributes}' }}");
    let (inspect, range) = ("quorate.v1.Kv/Inspect", "start: '/node' end: '/nodf'");
    secured.ask("quorate.v1.Kv/Apply", &edit).await;
    assert!(secured.ask(inspect, range).await.to_text_format().contains(attributes));
    let user = secured.add_user("inspector", &["access: READ prefix: '/node'"]).await;
    let shown = secured.wire.call(inspect, range, Some(&user)).await.unwrap().to_text_format();
    assert!(shown.contains("attributes_hidden") && shown.contains("b:x:") && !shown.contains(attributes), "{shown}");
    denied(secured.wire.call("quorate.v1.Kv/Apply", &format!("{edit} dry_run: true"), Some(&user)).await);
}

/// CVE-2020-28053, GHSA-6m72-467w-94rh: the right to look at the cluster's settings showed a private key.
async fn operators(secured: &Secured) {
    let operator = secured.add_user("operator", &["cluster: true", "snapshot: true"]).await;
    secured.wire.call("quorate.v1.Admin/Digest", "", Some(&operator)).await.unwrap();
    for (method, request) in [
        ("quorate.v1.Kv/Get", "key: '/secret'"),
        ("quorate.v1.Auth/TokenCreate", "role: 'root'"),
        ("quorate.v1.Auth/GrantRole", "user: 'operator' role: 'root'"),
        ("quorate.v1.Auth/Grant", "role: 'operator' grant { access: READ key: '/secret' }"),
        ("etcdserverpb.Auth/UserGet", "name: 'root'"),
    ] {
        denied(secured.wire.call(method, request, Some(&operator)).await);
    }
    let seen = secured.wire.call("quorate.v1.Auth/UserList", "", Some(&operator)).await.unwrap();
    assert!(!seen.to_text_format().contains("root"), "{seen}");
    let status = secured.wire.call("quorate.v1.Auth/Status", "", Some(&operator)).await.unwrap();
    assert_eq!(text(&status, "caller"), "operator");
}

/// CVE-2021-38698, GHSA-6hw5-6gcx-phmw: a transaction could register an instance of any service.
async fn services_in_transactions(secured: &Secured) {
    let user = secured.add_user("shop", &["access: READ_WRITE subtree: '/services/shop'"]).await;
    let instance = r#"value: '{"address":"10.0.0.7","port":80}'"#;
    let native = |service: &str| format!("then {{ put {{ key: '/services/{service}/x' {instance} }} }}");
    let etcd = |service: &str| format!("success {{ request_put {{ key: '/services/{service}/x' {instance} }} }}");
    secured.wire.call("quorate.v1.Kv/Txn", &native("shop"), Some(&user)).await.unwrap();
    denied(secured.wire.call("quorate.v1.Kv/Txn", &native("bank"), Some(&user)).await);
    denied(secured.wire.call("etcdserverpb.KV/Txn", &etcd("bank"), Some(&user)).await);
    let register = "register { instance { service: 'bank' id: 'x' address: '10.0.0.7' port: 80 } }";
    denied(secured.wire.call("quorate.v1.Discovery/Register", register, Some(&user)).await);
}
