//! The guards around the checks of rights: write ids, the log, lists of leases, names and sessions.

use quorate_base::runtime::wall_clock::unix_ms;
use quorate_proto::v1::ErrorDetail;
use quorate_proto::v1::error_detail::Happened;
use quorate_tests::cluster::Cluster;
use quorate_tests::segments::used_bytes;
use quorate_tests::wait::until;
use tonic::{Code, Status};

use super::secured::{PASSWORD, Secured, denied};
use super::wire::{number, text};

const PUT: &str = "quorate.v1.Kv/Put";
const ORDERS: &str = "access: READ_WRITE subtree: '/orders'";

fn with_id(sequence: u64, request: &str) -> String {
    format!("id {{ client_id: 7 sequence: {sequence} lowest_unacknowledged: 1 }} {request}")
}

fn refusal<T: std::fmt::Debug>(answer: Result<T, Status>) -> (Code, Happened) {
    let status = answer.unwrap_err();
    (status.code(), ErrorDetail::from_status_details(status.details()).unwrap().happened())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_id_belongs_to_one_user_and_one_request() {
    let dir = tempfile::tempdir().unwrap();
    let audit = dir.path().join("audit");
    let secured = Secured::start(&["--audit-log", audit.to_str().unwrap()]).await;
    let (alice, wire) = (secured.add_user("alice", &[ORDERS]).await, &secured.wire);
    let put = with_id(1, "key: '/orders/a' value: '1' ttl_ms: 3600000");
    let first = wire.call(PUT, &put, Some(&alice)).await.unwrap();

    let other_key = wire.call(PUT, &put.replace("/a", "/b"), Some(&alice)).await;
    assert_eq!(refusal(other_key), (Code::InvalidArgument, Happened::No));
    // It may be the same program with other credentials, which must not repeat the write under a new id.
    assert_eq!(refusal(wire.call(PUT, &put, Some(&secured.root)).await), (Code::Aborted, Happened::Unknown));

    // The answer stays after a new login, and after the end of the right.
    let alice = secured.login("alice", PASSWORD).await.unwrap();
    secured.ask("quorate.v1.Auth/RevokeRole", "user: 'alice' role: 'alice'").await;
    let again = wire.call(PUT, &put, Some(&alice)).await.unwrap();
    for field in ["header.revision", "lease_id"] {
        assert_eq!(number(&again, field), number(&first, field), "{field}");
    }
    let marks = until("both answers in the audit log", || async {
        let log = std::fs::read_to_string(&audit).unwrap();
        let lines = log.lines().filter(|line| line.contains("Kv/Put") && line.contains(r#""result":"ok""#));
        let marks: Vec<bool> = lines.map(|line| line.contains(r#""replayed":true"#)).collect();
        if marks.len() == 2 { Ok(marks) } else { Err(log) }
    });
    assert_eq!(marks.await, [false, true]);

    // Apply cannot compare the id of a lease, or a salted hash.
    let grant = with_id(2, "ttl_ms: 3600000 lease_id: 5");
    let set = with_id(3, "name: 'alice' password: 'one'");
    for (method, request, other, expected) in [
        ("Lease/Grant", &grant, grant.replace("id: 5", "id: 6"), (Code::InvalidArgument, Happened::No)),
        ("Auth/SetPassword", &set, set.replace("one", "two"), (Code::Aborted, Happened::Unknown)),
    ] {
        let method = format!("quorate.v1.{method}");
        secured.ask(&method, request).await;
        secured.ask(&method, request).await;
        assert_eq!(refusal(wire.call(&method, &other, Some(&secured.root)).await), expected, "{method}");
    }
}

fn bytes_in(dir: &std::path::Path) -> u64 {
    std::fs::read_dir(dir).unwrap().map(|file| used_bytes(&file.unwrap().path())).sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_without_rights_neither_fills_the_log_nor_finds_leases() {
    let secured = Secured::start(&[]).await;
    secured.add_role("nothing", &[]).await;
    let (token, wire) = (secured.api_token("nothing", 0).await, &secured.wire);
    let log = secured.cluster.places[0].data.join("log");
    let before = bytes_in(&log);
    let put = format!("key: '/a' value: '{}'", "v".repeat(200_000));
    denied(wire.call("etcdserverpb.KV/Put", &put, Some(&token)).await);
    for request in [put.clone(), with_id(1, &put), with_id(1, &put)] {
        assert_eq!(refusal(wire.call(PUT, &request, Some(&token)).await), (Code::PermissionDenied, Happened::No));
    }
    assert!(bytes_in(&log) < before + 50_000, "the log grew from {before} to {} bytes", bytes_in(&log));

    let lease = number(&secured.ask("quorate.v1.Lease/Grant", "ttl_ms: 3600000").await, "lease_id").to_string();
    for list in ["quorate.v1.Lease/ListLeases", "etcdserverpb.Lease/LeaseLeases"] {
        for (token, is_listed) in [(&token, false), (&secured.root, true)] {
            let listed = wire.call(list, "", Some(token)).await.unwrap().to_text_format();
            assert_eq!(listed.contains(&lease), is_listed, "{list}: {listed}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_names_have_no_control_characters() {
    let secured = Secured::start(&[]).await;
    for add in ["quorate.v1.Auth/RoleAdd", "etcdserverpb.Auth/RoleAdd", "etcdserverpb.Auth/UserAdd"] {
        let refused = secured.wire.call(add, r"name: 'a\nb'", Some(&secured.root)).await.unwrap_err();
        assert!(refused.code() == Code::InvalidArgument && refused.message().contains("control"), "{add}: {refused}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn use_prolongs_a_login_of_etcds_api() {
    let secured = Secured::secure(Cluster::start_with(1, &["--session-ttl", "4s"]).await).await;
    let (wire, root) = (&secured.wire, format!("name: 'root' password: '{PASSWORD}'"));
    let log_in = async || text(&wire.call("etcdserverpb.Auth/Authenticate", &root, None).await.unwrap(), "token");
    let get = async |token: &str| wire.call("etcdserverpb.KV/Range", "key: 'a'", Some(token)).await;
    let idle = log_in().await;
    get(&idle).await.unwrap();
    // Two logins in one millisecond would give the same session.
    let used =
        until("another session", || async { Some(log_in().await).filter(|new| *new != idle).ok_or("equal") }).await;
    let native = wire.call("quorate.v1.Auth/Login", &root, None).await.unwrap();
    let (session, ends_ms) = (text(&native, "token"), number(&native, "expires_ms"));
    until("the end of a later native session, although it is in use", || async {
        get(&used).await.unwrap();
        let is_over = get(&session).await.is_err() && unix_ms() > ends_ms;
        if is_over { Ok(()) } else { Err("it is valid") }
    })
    .await;
    get(&used).await.unwrap();
    assert_eq!(get(&idle).await.unwrap_err().code(), Code::Unauthenticated);
}
