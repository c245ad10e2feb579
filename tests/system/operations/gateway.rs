//! `/v3`: etcd's JSON gateway, compared with Debian's etcd, and used by clients that others wrote.

use quorate_tests::cluster::Cluster;
use quorate_tests::etcd::Etcd;
use quorate_tests::wait::PATIENCE;
use quorate_tests::web::Web;
use quorate_tests::{foreign, turn};
use serde_json::{Value as Json, json};
use tokio::process::Command;

use super::{python, web};

/// Each line has a path and a request.
const REQUESTS: &str = r#"
/v3/kv/range {"key": "YQ=="}
/v3/kv/put {"key": "YQ==", "value": "MQ=="}
/v3beta/kv/put {"key": "YQ==", "value": "/+8=", "prev_kv": true}
/v3/kv/put {"key": "Yg==", "prevKv": true}
/v3/kv/range {"key": "YQ==", "range_end": "AA==", "limit": 1}
/v3/kv/range {"key": "YQ==", "range_end": "AA==", "sort_order": "DESCEND", "sort_target": 3, "keys_only": true}
/v3/kv/range {"key": "YQ==", "revision": "2", "serializable": true, "limit": null}
/v3/kv/range {"key": "YQ==", "count_only": true, "from_a_newer_client": 1}
/v3/kv/range {"key": "YQ==", "revision": 99}
/v3/kv/range {}
/v3/kv/range
/v3/lease/grant {"TTL": 600, "ID": "9223372036854775807"}
/v3/lease/grant {"TTL": "600", "ID": 9223372036854775807}
/v3/kv/put {"key": "Yw==", "lease": "9223372036854775807"}
/v3/kv/put {"key": "Yw==", "lease": 5}
/v3/lease/keepalive {"ID": "9223372036854775807"}
/v3/lease/keepalive {"ID": 5}
/v3/kv/lease/timetolive {"ID": 5}
/v3/lease/leases {}
/v3/kv/txn {"compare": [{"key": "ZA==", "target": "CREATE", "create_revision": 0}], "success": [{"request_put": {"key": "ZA=="}}]}
/v3/kv/txn {"compare": [{"key": "ZA==", "target": "VALUE", "value": "MQ=="}], "failure": [{"request_txn": {"success": [{"requestRange": {"key": "ZA=="}}]}}]}
/v3/kv/txn {"success": [{"request_put": {"key": "ZA=="}}, {"request_put": {"key": "ZA=="}}]}
/v3/kv/txn {"compare": null, "success": []}
/v3/lock/lock {"name": "bA==", "lease": "9223372036854775807"}
/v3/lock/unlock {"key": "bC83ZmZmZmZmZmZmZmZmZmZm"}
/v3/election/campaign {"name": "ZQ==", "lease": "9223372036854775807", "value": "MQ=="}
/v3/election/leader {"name": "ZQ=="}
/v3/election/observe {"name": "ZQ=="}
/v3/kv/deleterange {"key": "YQ==", "range_end": "Yw==", "prev_kv": true}
/v3/watch {"create_request": {"key": "YQ==", "start_revision": 2, "prev_kv": true}}
/v3/watch {"create_request": {"key": "YQ==", "start_revision": 2, "filters": ["NOPUT"], "watch_id": 7}}
/v3/kv/lease/revoke {"ID": "9223372036854775807"}
/v3/lease/revoke {"ID": "9223372036854775807"}
/v3/kv/compaction {"revision": 3}
/v3/kv/range {"key": "YQ==", "revision": 2}
/v3/cluster/member/remove {"ID": 7}
/v3/auth/role/add {"name": "r"}
/v3/auth/role/grant {"name": "r", "perm": {"permType": "READWRITE", "key": "YQ==", "range_end": "Yg=="}}
/v3/auth/role/get {"role": "r"}
/v3/auth/user/add {"name": "u", "password": "p"}
/v3/auth/user/grant {"user": "u", "role": "r"}
/v3/auth/user/get {"name": "u"}
/v3/auth/user/list {}
/v3/auth/authenticate {"name": "u", "password": "p"}
"#;

/// The status and the answers. Of a stream that stays open, only the first ones are read.
async fn answers(web: &Web, path: &str, request: &'static str) -> (u16, Vec<Json>) {
    let line = format!("POST {path}");
    let mut reply = web.send(&line, request).await.unwrap();
    let (status, mut answers) = (reply.status, Vec::new());
    match path {
        "/v3/watch" => answers.extend([reply.line().await.unwrap(), reply.line().await.unwrap()]),
        "/v3/election/observe" => answers.extend(reply.line().await),
        _ => answers.push(serde_json::from_str(&reply.rest().await.unwrap()).unwrap()),
    }
    answers.iter_mut().for_each(normalise);
    (status, answers)
}

/// Replaces what must differ between two clusters. Its JSON type stays a part of the comparison.
fn normalise(json: &mut Json) {
    match json {
        Json::Object(fields) => {
            // etcd 3.4 leaves the empty list out.
            fields.retain(|name, value| name != "details" || *value != json!([]));
            for (name, value) in fields {
                match value.as_str() {
                    Some(id) if ["cluster_id", "member_id", "raft_term"].contains(&name.as_str()) => {
                        *value = id.parse::<u64>().is_ok().into();
                    }
                    _ => normalise(value),
                }
            }
        }
        Json::Array(items) => items.iter_mut().for_each(normalise),
        _ => {}
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_answers_are_those_of_etcd() {
    let (cluster, etcd) = (Cluster::start(1).await, Etcd::start().await);
    let (ours, theirs, mut different) = (web(&cluster, 0), Web::new(etcd.endpoint()), Vec::new());
    for line in REQUESTS.trim().lines() {
        let (path, request) = line.split_once(' ').unwrap_or((line, ""));
        let (found, mut expected) = (answers(&ours, path, request).await, answers(&theirs, path, request).await);
        // The gateway library of newer versions of etcd answers a failed precondition with 400.
        expected.0 = if expected.0 == 412 { 400 } else { expected.0 };
        if found != expected {
            different.push(format!("{line}\n  here: {}\n  etcd: {}", json!(found), json!(expected)));
        }
    }
    assert!(different.is_empty(), "{}", different.join("\n"));
    for web in [ours, theirs] {
        assert_eq!(web.text("GET /v3/kv/range", "").await.0, 405);
        assert_eq!(web.text("POST /v3/kv/none", "").await.0, 404);
        for wrong in [r#"{"key": "not base64"}"#, r#"{"limit": "many"}"#, "{"] {
            let (status, body) = web.json("POST /v3/kv/range", wrong).await;
            assert_eq!((status, &body["code"]), (400, &json!(3)), "{wrong}");
        }
    }
}

/// The script kills the leader in the middle of its work.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: needs Python"]
async fn etcd3gw_etcd3_py_and_curl_go_on_when_a_member_is_killed() {
    turn::half();
    let python = python().await;
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.wait_for_leader().await;
    let members = [0, 1, 2].map(|offset| cluster.places[(leader + offset) % 3].client.clone());
    let mut command = Command::new(python);
    command.arg(foreign::root().join("tests/conformance/gateway.py")).args(members);
    let output = foreign::output(command.arg(cluster.process(leader).id().to_string()), PATIENCE * 3).await;
    assert!(output.status.success(), "{}", foreign::text(&output));
    cluster.ended(leader).await;
    println!("{}", foreign::text(&output));
}
