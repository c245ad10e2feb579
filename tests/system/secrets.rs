//! Values never appear in the log of a member or in its audit log, whatever happens to the requests that carry them.

use bytes::Bytes;
use etcd_client::{Compare, CompareOp, PutOptions, Txn, TxnOp};
use futures::StreamExt as _;
use quorate_proto::v1;
use quorate_proto::v1::kv_client::KvClient;
use quorate_tests::cluster::Cluster;
use quorate_tests::wait::PATIENCE;
use serde_json::Value;
use tokio::time::timeout;
use tonic::metadata::MetadataValue;

/// The beginning of all values. It is long enough to be found in other encodings too.
const MARKER: &str = "Zq7marker7qZ";

/// Sends values in all ways in which they can be written, read, watched and refused.
async fn send_values(cluster: &Cluster) {
    let client = cluster.client().await;
    let mut watch = client.watch("/secret").subtree().previous().start().await.unwrap();
    client.put("/secret/a", MARKER).await.unwrap();
    client.put("/secret/a", format!("{MARKER}2")).await.unwrap();
    assert!(client.get("/secret/a").await.unwrap().into_value().unwrap().starts_with(MARKER.as_bytes()));
    timeout(PATIENCE, watch.next()).await.unwrap().unwrap().unwrap();
    // A document of discovery with a fault that quotes it.
    client.put("/services/web/a", format!("{{\"address\":\"h\",\"port\":\"{MARKER}\"}}")).await.unwrap();

    let mut kv = KvClient::connect(cluster.endpoints()[0].clone()).await.unwrap();
    let put = |key: &'static str| v1::PutRequest { key: key.into(), value: MARKER.into(), ..Default::default() };
    for (refused, why) in [
        (put(""), "no key"),
        (v1::PutRequest { owner: Some(v1::put_request::Owner::LeaseId(99)), ..put("/a") }, "no lease"),
        (v1::PutRequest { value: Bytes::from(MARKER.repeat(200_000)), ..put("/a") }, "too large"),
    ] {
        kv.put(refused).await.map(|_| why).unwrap_err();
    }
    // Credentials of a client that believes that it needs some.
    let mut request = tonic::Request::new(put("/b"));
    for name in ["authorization", "token"] {
        request.metadata_mut().insert(name, MetadataValue::from_static(MARKER));
    }
    kv.put(request).await.unwrap();

    let mut etcd = etcd_client::Client::connect(cluster.endpoints(), None).await.unwrap();
    etcd.put("c", MARKER, Some(PutOptions::new().with_prev_key())).await.unwrap();
    let compare = Compare::value("c", CompareOp::Equal, MARKER);
    let txn = Txn::new().when([compare]).and_then([TxnOp::put("c", MARKER, None), TxnOp::get("c", None)]);
    assert!(etcd.txn(txn).await.unwrap().succeeded());
    let twice = Txn::new().and_then([TxnOp::put("c", MARKER, None), TxnOp::put("c", MARKER, None)]);
    etcd.txn(twice).await.unwrap_err();
    let options = etcd_client::ConnectOptions::new().with_user("root", MARKER);
    // Access control is disabled, and the client may take that as an error.
    drop(etcd_client::Client::connect(cluster.endpoints(), Some(options)).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_value_gets_into_a_log() {
    let dir = tempfile::tempdir().unwrap();
    let audit = dir.path().join("audit.log");
    let flags = ["--log", "trace,openraft=trace", "--audit-reads", "on", "--audit-log", audit.to_str().unwrap()];
    let mut cluster = Cluster::start_with(1, &flags).await;
    send_values(&cluster).await;
    cluster.stop(0);

    let log = std::fs::read_to_string(cluster.dir().join("n1.log")).unwrap();
    let audit = std::fs::read_to_string(audit).unwrap();
    assert!(log.contains("DEBUG") && log.contains("openraft"), "the log has all levels");
    let lines: Vec<Value> = audit.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    for key in ["/secret/a", "/services/web/a", "/b", "c"] {
        let names_key = |line: &Value| line["keys"].as_array().is_some_and(|keys| keys.contains(&key.into()));
        assert!(lines.iter().any(names_key), "{key} is not in the audit log");
    }
    let bytes = |separator: &str| MARKER.bytes().map(|byte| byte.to_string()).collect::<Vec<_>>().join(separator);
    let hex: String = MARKER.bytes().fold(String::new(), |hex, byte| format!("{hex}{byte:02x}"));
    for form in [MARKER.to_owned(), bytes(", "), bytes(","), hex] {
        for (name, text) in [("log", &log), ("audit log", &audit)] {
            let found = text.lines().find(|line| line.contains(&form));
            assert!(found.is_none(), "a value is in the {name}: {}", found.unwrap_or_default());
        }
    }
}
