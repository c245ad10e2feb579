//! Published advisories of etcd about authentication and rights, and one of its gRPC library. Each function has the
//! story of one. Several others are about etcd's gateway, which does not exist here.
//!
//! Tested elsewhere:
//!
//! | advisory | story | test |
//! |---|---|---|
//! | CVE-2026-33413 | calls without any check | `every_rpc_wants_its_right_and_no_other` |
//! | CVE-2026-73500 | clients that never begin their TLS handshake | `a_silent_client_is_disconnected` |

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate::{Client, Tls};
use quorate_tests::certificates::{Authority, Signed, wanted};
use quorate_tests::cluster::Cluster;
use quorate_tests::process::binary;
use tonic::Code;

use super::secured::{PASSWORD, Secured, denied};
use super::wire::{Wire, one, text};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn advisories_about_rights() {
    let secured = Secured::start(&[]).await;
    secured.put("/secret", "hidden").await;
    let user = secured.add_user("alice", &["access: READ_WRITE subtree: '/orders'"]).await;
    nested_transactions(&secured, &user).await;
    previous_values_and_leases_in_transactions(&secured).await;
    keys_of_leases(&secured, &user).await;
    watches_from_a_key_on(&secured).await;
    unusual_paths(&secured).await;
    assert_eq!(secured.get("/secret").await.as_deref(), Some("hidden"));
}

/// CVE-2026-33343, GHSA-rfx7-8w68-q57q: the operations of a nested transaction needed no right.
async fn nested_transactions(secured: &Secured, user: &str) {
    for (method, innermost) in [
        ("quorate.v1.Kv/Txn", "then { txn { otherwise { txn { then { put { key: '/secret' value: 'x' } } } } } }"),
        ("quorate.v1.Kv/Txn", "then { txn { then { get { key: '/secret' } } } }"),
        (
            "etcdserverpb.KV/Txn",
            "success { request_txn { failure { request_txn { success { request_put { key: '/secret' value: 'x' } } } } } }",
        ),
        ("etcdserverpb.KV/Txn", "failure { request_txn { success { request_range { key: '/secret' } } } }"),
    ] {
        denied(secured.wire.call(method, innermost, Some(user)).await);
    }
}

/// CVE-2026-44283, GHSA-x35m-3gp4-4fh5: a put in a transaction returned the previous value to callers who may not read
/// it. It could also attach its key to a lease with the keys of others.
async fn previous_values_and_leases_in_transactions(secured: &Secured) {
    let writer = secured.add_user("writer", &["access: WRITE subtree: '/orders'"]).await;
    secured.put("/orders/a", "old").await;
    let lease = secured.lease_with("/secret-too").await;
    for put in ["prev_kv: true".to_owned(), format!("lease: {lease}")] {
        let put = format!("key: '/orders/a' value: 'new' {put}");
        let txn = format!("success {{ request_txn {{ success {{ request_put {{ {put} }} }} }} }}");
        denied(secured.wire.call("etcdserverpb.KV/Txn", &txn, Some(&writer)).await);
        denied(secured.wire.call("etcdserverpb.KV/Put", &put, Some(&writer)).await);
    }
    for put in ["return_previous: true".to_owned(), format!("lease_id: {lease}")] {
        let put = format!("key: '/orders/a' value: 'new' {put}");
        denied(secured.wire.call("quorate.v1.Kv/Txn", &format!("then {{ put {{ {put} }} }}"), Some(&writer)).await);
        denied(secured.wire.call("quorate.v1.Kv/Put", &put, Some(&writer)).await);
    }
    assert_eq!(secured.get("/orders/a").await.as_deref(), Some("old"));
    secured.wire.call("quorate.v1.Kv/Put", "key: '/orders/a' value: 'new'", Some(&writer)).await.unwrap();
}

/// CVE-2023-32082, GHSA-3p4g-rcw5-8298: everybody could see the names of a lease's keys.
async fn keys_of_leases(secured: &Secured, user: &str) {
    let lease = secured.lease_with("/secret-three").await;
    let requests = [
        ("quorate.v1.Lease/TimeToLive", format!("lease_id: {lease} with_keys: true")),
        ("etcdserverpb.Lease/LeaseTimeToLive", format!("ID: {lease} keys: true")),
    ];
    for (method, request) in requests {
        denied(secured.wire.call(method, &request, Some(user)).await);
    }
}

/// CVE-2026-73499, GHSA-xg4h-6gfc-h4m8: the right to read one key allowed a watch of all keys from this one on.
async fn watches_from_a_key_on(secured: &Secured) {
    let reader = secured.add_user("reader", &["access: READ key: '/orders/a'"]).await;
    let wire = &secured.wire;
    wire.call("etcdserverpb.Watch/Watch", "create_request { key: '/orders/a' }", Some(&reader)).await.unwrap();
    let from_key = r"create_request { key: '/orders/a' range_end: '\000' }";
    denied(wire.call("etcdserverpb.Watch/Watch", from_key, Some(&reader)).await);
    denied(
        wire.call("quorate.v1.Watch/Watch", "create { watch_id: 1 key: '/orders/a' scope: RANGE }", Some(&reader))
            .await,
    );
}

/// CVE-2026-33186, GHSA-p77j-4mvh-x3m3: a gRPC server found the service of an unusual path, but its rules for access
/// did not apply to it.
async fn unusual_paths(secured: &Secured) {
    // `GetRequest { key: "/secret" }`
    let get = || one(b"\x0a\x07/secret".to_vec());
    assert!(secured.wire.send("/quorate.v1.Kv/Get", get(), Some(&secured.root)).await.unwrap().is_some());
    for path in [
        "quorate.v1.Kv/Get",
        "//quorate.v1.Kv/Get",
        "/quorate.v1.Kv//Get",
        "/quorate.v1.Kv/Get/",
        "/quorate.v1.Kv/Get?",
        "/quorate.v1.Kv/%47et",
        "/%71uorate.v1.Kv/Get",
        "/grpc.health.v1.Health/../quorate.v1.Kv/Get",
        "/grpc.health.v1.Health/Check/../../quorate.v1.Kv/Get",
    ] {
        let answer = secured.wire.send(path, get(), None).await;
        assert!(answer.is_err(), "{path}: {answer:?}");
    }
}

/// CVE-2021-28235 and GHSA-528j-9r78-wffx: passwords were in the debug log and in the write-ahead log.
/// CVE-2020-15113, GHSA-h8g9-6gvh-5mrc: other users of the machine could read the data directory.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn secrets_are_neither_in_the_log_nor_on_the_disk() {
    let mut secured = Secured::start(&["--log", "trace"]).await;
    let session = secured.add_user("alice", &["access: READ subtree: '/orders'"]).await;
    let wrong = "a wrong password 93";
    secured.login("alice", wrong).await.unwrap_err();
    secured.wire.call("quorate.v1.Kv/Get", "key: '/a'", Some(wrong)).await.unwrap_err();
    let api_token = secured.api_token("alice", 0).await;
    for token in [&session, &api_token] {
        secured.wire.call("quorate.v1.Kv/Get", "key: '/orders/a'", Some(token)).await.unwrap();
    }
    let new = "set by the user 58";
    secured.ask("quorate.v1.Auth/SetPassword", &format!("name: 'alice' password: '{new}'")).await;
    secured.ask("etcdserverpb.Auth/Authenticate", &format!("name: 'alice' password: '{new}'")).await;
    let (log, data) = (secured.cluster.process(0).output(), secured.cluster.places[0].data.clone());
    secured.cluster.stop(0);
    assert!(log.lines().count() > 20, "the log is empty:\n{log}");
    let secrets = [PASSWORD, wrong, new, &secured.root, &session, &api_token];
    for secret in secrets {
        assert!(!log.contains(secret), "{secret} is in the log");
    }
    let files = files(&data);
    assert!(files.len() > 5, "{files:?}");
    for file in &files {
        let content = std::fs::read(file).unwrap();
        for secret in secrets {
            let is_there = content.windows(secret.len()).any(|part| part == secret.as_bytes());
            assert!(!is_there, "{secret} is in {}", file.display());
        }
    }
    let key = std::fs::metadata(data.join("session-key")).unwrap();
    assert_eq!(key.permissions().mode() & 0o077, 0, "others can read the key with which this member signs sessions");
}

/// All files below a directory.
fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

/// GHSA-vjg6-93fv-qv64: failed logins of users without a password were reported in another way than wrong passwords.
/// CVE-2020-15115, GHSA-4993-m7g5-r9hh: an empty password was accepted.
/// etcd #14409: after a restart, a member did not know the users.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn logins_fail_in_one_way_also_after_a_restart() {
    let mut secured = Secured::start(&[]).await;
    let session = secured.add_user("alice", &["access: READ subtree: '/orders'"]).await;
    secured.ask("quorate.v1.Auth/UserAdd", "name: 'bob' no_password: true").await;
    let empty = secured.wire.call("quorate.v1.Auth/UserAdd", "name: 'carol'", Some(&secured.root)).await;
    assert_eq!(empty.unwrap_err().code(), Code::InvalidArgument);
    for is_restarted in [false, true] {
        if is_restarted {
            secured.cluster.kill(0);
            secured.cluster.run(0);
            secured.cluster.wait_for_leader().await;
        }
        let mut refusals = Vec::new();
        for (name, password) in [("alice", "wrong"), ("alice", ""), ("bob", ""), ("bob", "x"), ("nobody", PASSWORD)] {
            let refused = secured.login(name, password).await.unwrap_err();
            refusals.push((refused.code(), refused.message().replace(name, "NAME")));
        }
        assert!(refusals.iter().all(|refused| *refused == refusals[0]), "{refusals:?}");
        let get = secured.wire.call("quorate.v1.Kv/Get", "key: '/orders/a'", None).await;
        assert_eq!(get.unwrap_err().code(), Code::Unauthenticated);
        secured.wire.call("quorate.v1.Kv/Get", "key: '/orders/a'", Some(&session)).await.unwrap();
        secured.login("alice", PASSWORD).await.unwrap();
    }
}

/// etcd #13205: after a restore from a snapshot, a member did not know how to check tokens. Here, the users and API
/// tokens of the snapshot are valid in the new cluster, but no sessions of the old one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_cluster_has_users_but_no_sessions() {
    let mut secured = Secured::start(&[]).await;
    let session = secured.add_user("alice", &["access: READ subtree: '/orders'"]).await;
    let api_token = secured.api_token("alice", 0).await;
    secured.add_role("backup", &["snapshot: true"]).await;
    let backup_token = secured.api_token("backup", 0).await;
    let (dir, place) = (secured.cluster.dir().to_owned(), &secured.cluster.places[0]);
    let (data, client, peer) = (place.data.clone(), place.client.clone(), place.peer.clone());
    let quorate = |arguments: &[&str]| {
        let mut command = Command::new(binary());
        command.args(["--endpoints", &client]).args(arguments).env("QUORATE_TOKEN", &backup_token).current_dir(&dir);
        let output = command.output().unwrap();
        assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    };
    quorate(&["snapshot", "save", "backup"]);
    secured.cluster.stop(0);
    std::fs::remove_dir_all(&data).unwrap();
    let data = data.to_str().unwrap();
    quorate(&[
        "snapshot",
        "restore",
        "backup",
        "--data-dir",
        data,
        "--name",
        "n1",
        "--listen",
        &client,
        "--peer-listen",
        &peer,
    ]);
    secured.cluster.run(0);
    secured.cluster.wait_for_leader().await;
    let get = async |token: Option<&str>| secured.wire.call("quorate.v1.Kv/Get", "key: '/orders/a'", token).await;
    for refused in [None, Some(&*session), Some(&*secured.root)] {
        assert_eq!(get(refused).await.unwrap_err().code(), Code::Unauthenticated);
    }
    get(Some(&api_token)).await.unwrap();
    get(Some(&secured.login("alice", PASSWORD).await.unwrap())).await.unwrap();
}

/// CVE-2018-16886, GHSA-h6xx-pmxh-3wgp: the calls that came through a gateway had the rights of the gateway's
/// certificate. A proxy passes on the token of its caller, so the certificate must not count besides a token.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_counts_more_than_the_certificate_of_the_connection() {
    let tls = tempfile::tempdir().unwrap();
    let flags = ["--tls-dir", tls.path().to_str().unwrap(), "--tls", "optional"];
    let mut cluster = Cluster::prepare(1, &flags);
    let address = cluster.places[0].client.clone();
    let authority = Authority::new("CA");
    authority.write_member(tls.path(), &[address.rsplit_once(':').unwrap().0]);
    cluster.run_all().await;
    let secured = Secured::secure(cluster).await;
    secured.put("/secret", "hidden").await;
    let user = secured.add_user("alice", &["access: READ subtree: '/orders'"]).await;

    let through = |proxy: Signed| {
        let tls = Tls::new().ca_pem(authority.certificate()).identity_pem(proxy.certificate, proxy.key);
        let client = Client::builder().endpoints([&address]).tls(tls).build().unwrap();
        Wire::new(client.channel_of(&address).unwrap())
    };
    let wire = through(authority.sign_client("root"));
    let get = async |token: Option<&str>| wire.call("quorate.v1.Kv/Get", "key: '/secret'", token).await;
    assert_eq!(text(&get(None).await.unwrap(), "kv.value"), "hidden", "the certificate is that of root");
    denied(get(Some(&user)).await);
    assert_eq!(get(Some("not-a-token")).await.unwrap_err().code(), Code::Unauthenticated);

    // A proxy may have the certificate of a member. At the client port, this one gives no rights either.
    let add = "member { id: 7 name: 'n7' peer_address: '127.0.0.1:1' client_address: '127.0.0.1:2' }";
    let added = through(authority.sign(&wanted("n1", &[]))).call("quorate.v1.Cluster/MemberAdd", add, None).await;
    assert_eq!(added.unwrap_err().code(), Code::Unauthenticated);
}
