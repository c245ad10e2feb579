//! `/livez`, `/readyz`, `/health` and `/version`, and the quota that `/health` reports.

use quorate_tests::address;
use quorate_tests::certificates::Authority;
use quorate_tests::cluster::Cluster;
use quorate_tests::wait::until;
use quorate_tests::web::Web;
use serde_json::json;

use super::{etcdctl, quorate, web};

async fn until_answer(web: &Web, line: &str, status: u16, text: &str) {
    until(line, || async {
        let answer = web.text(line, "").await;
        if answer.0 == status && answer.1.contains(text) { Ok(()) } else { Err(answer) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_without_a_quorum_is_alive_but_not_ready() {
    let mut cluster = Cluster::start(3).await;
    let web = web(&cluster, 0);
    let all = "[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read ok\n[+]non_learner ok\n[+]certificate ok\n[+]fitness ok\nok\n";
    until_answer(&web, "GET /readyz?verbose", 200, all).await;
    until_answer(&web, "GET /health", 200, r#"{"health":"true","reason":""}"#).await;
    assert_eq!(web.ok("GET /version", "").await["etcdserver"], "3.6.0");
    assert_eq!(web.text("GET /livez/linearizable_read", "").await.0, 404);

    cluster.kill(1);
    cluster.kill(2);
    until_answer(&web, "GET /readyz", 503, "[-]linearizable_read failed: ").await;
    until_answer(&web, "GET /health", 503, r#"{"health":"false","reason":"RAFT NO LEADER"}"#).await;
    for local in ["/livez", "/livez/", "/readyz/non_learner", "/readyz?exclude=linearizable_read"] {
        assert_eq!(web.text(&format!("GET {local}"), "").await, (200, "ok\n".to_owned()), "{local}");
    }
    // HAProxy checks with OPTIONS. A browser's question before a request is no check.
    assert_eq!([web.text("OPTIONS /health", "").await.0, web.text("OPTIONS /livez", "").await.0], [503, 200]);
    assert_eq!(web.with_header("access-control-request-method", "GET").text("OPTIONS /health", "").await.0, 200);
    assert_eq!(web.ok("GET /health?serializable=true", "").await["health"], "true");
    until_answer(&web, "GET /metrics", 200, "\netcd_server_has_leader 0\n").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn probes_and_metrics_have_a_second_address_that_needs_no_certificate() {
    let (dir, address) = (tempfile::tempdir().unwrap(), address::free().to_string());
    let tls_dir = dir.path().join("member");
    let flags = ["--tls-dir", tls_dir.to_str().unwrap(), "--client-auth", "required", "--metrics-listen", &address];
    let mut cluster = Cluster::prepare(1, &flags);
    Authority::new("CA").write_member(&tls_dir, &[cluster.places[0].client.split_once(':').unwrap().0]);
    cluster.run(0);
    until("the address", || tokio::net::TcpStream::connect(&address)).await;
    let _silent: Vec<_> = (0..100).map(|_| std::net::TcpStream::connect(&address).unwrap()).collect();
    let second = Web::new(&address);
    until_answer(&second, "GET /readyz", 200, "ok").await;
    until_answer(&second, "GET /metrics", 200, "\nquorate_has_leader 1\n").await;
    for api in ["GET /v1/status", "PUT /v1/keys/a", "POST /v3/kv/range"] {
        assert_eq!(second.text(api, "").await.0, 404, "{api}");
    }
    let grpc = quorate_proto::v1::admin_client::AdminClient::connect(format!("http://{address}")).await;
    grpc.unwrap().status(quorate_proto::v1::StatusRequest {}).await.unwrap_err();
    assert_eq!(web(&cluster, 0).send("GET /readyz", "").await.unwrap().status, 400);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_above_its_quota_refuses_growth_until_keys_are_deleted_and_compacted() {
    let cluster = Cluster::start_with(1, &["--quota-bytes", "8MiB"]).await;
    let (web, endpoint) = (web(&cluster, 0), &cluster.places[0].client);
    let refusal = until("a refusal", || async {
        // Random bytes, because the store compresses.
        let value: Vec<u8> = (0..1 << 16).flat_map(|_| rand::random::<u128>().to_be_bytes()).collect();
        let answer = web.json("PUT /v1/keys/big?sequential", value).await;
        if answer.0 == 200 { Err("accepted") } else { Ok(answer) }
    })
    .await;
    assert_eq!((refusal.0, &refusal.1["kind"]), (507, &json!("disk_space")), "{refusal:?}");
    // The size of the store falls a little when its tables leave memory. So it may take more keys to stay above.
    until("the alarm at all its places", || async {
        web.text("PUT /v1/keys/big?sequential", (0..1 << 20).map(|_| rand::random()).collect::<Vec<u8>>()).await;
        let said = [
            web.text("GET /health", "").await.1,
            etcdctl(endpoint, "put a b").await.err,
            quorate(&cluster, "status").await.out,
        ];
        let expected = ["ALARM NOSPACE", "database space exceeded", "the store is larger than quota-bytes"];
        if said.iter().zip(expected).all(|(said, text)| said.contains(text)) { Ok(()) } else { Err(said) }
    })
    .await;
    assert_eq!(web.ok("GET /health?exclude=NOSPACE", "").await["health"], "true");
    assert_eq!(web.ok("POST /v3/maintenance/status", "").await["dbSizeQuota"], "8388608");

    // This is etcd's procedure.
    web.ok("DELETE /v1/keys/big?recursive", "").await;
    let revision = web.ok("GET /v1/status", "").await["header"]["revision"].take();
    for verb in [&format!("compaction {revision}"), "defrag", "alarm disarm"] {
        etcdctl(endpoint, verb).await.ok();
    }
    until_answer(&web, "PUT /v1/keys/small", 200, "log_index").await;
}
