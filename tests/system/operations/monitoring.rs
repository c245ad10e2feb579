//! Metrics with Debian's Prometheus, traces, and the log.

use std::collections::BTreeSet;
use std::path::Path;

use quorate_tests::certificates::Authority;
use quorate_tests::cluster::Cluster;
use quorate_tests::process::Process;
use quorate_tests::wait::until;
use quorate_tests::web::{Collector, Web, spans};
use quorate_tests::{address, foreign, turn};
use serde_json::{Value as Json, json};

use super::{quorate, run, validate, web};

/// The names that the dashboard and the alerts of etcd's monitoring mixin ask for.
const OF_ETCD: &str = "etcd_server_has_leader etcd_server_leader_changes_seen_total etcd_server_proposals_applied_total \
    etcd_server_proposals_committed_total etcd_server_proposals_failed_total etcd_server_proposals_pending \
    etcd_disk_wal_fsync_duration_seconds_bucket etcd_disk_backend_commit_duration_seconds_bucket \
    etcd_mvcc_db_total_size_in_bytes etcd_mvcc_db_total_size_in_use_in_bytes etcd_server_quota_backend_bytes \
    etcd_network_client_grpc_sent_bytes_total etcd_network_client_grpc_received_bytes_total \
    etcd_network_peer_sent_bytes_total etcd_network_peer_received_bytes_total etcd_network_peer_sent_failures_total \
    etcd_network_peer_round_trip_time_seconds_bucket grpc_server_handled_total grpc_server_started_total \
    grpc_server_handling_seconds_bucket process_resident_memory_bytes";

fn start_prometheus(cluster: &Cluster, rules: &Path) -> (Process, Web) {
    let targets: Vec<&str> = cluster.places.iter().map(|place| place.client.as_str()).collect();
    let settings = json!({
        "global": {"scrape_interval": "500ms", "evaluation_interval": "500ms"}, "rule_files": [rules],
        "scrape_configs": [{"job_name": "quorate", "static_configs": [{"targets": targets}]}],
    });
    let (dir, address) = (cluster.dir(), address::free());
    std::fs::write(dir.join("prometheus.yml"), settings.to_string()).unwrap();
    let flags = [
        format!("--config.file={}/prometheus.yml", dir.display()),
        format!("--storage.tsdb.path={}/prometheus", dir.display()),
        format!("--web.listen-address={address}"),
    ];
    (
        Process::start_program(Path::new("prometheus"), &flags, &dir.join("prometheus.log")),
        Web::new(&address.to_string()),
    )
}

/// Succeeds if the query has a number as its result.
async fn has_data(prometheus: &Web, query: &str) -> Result<(), String> {
    let form = prometheus.with_header("content-type", "application/x-www-form-urlencoded");
    let answer = form.send("POST /api/v1/query", format!("query={}", query.replace('+', "%2B"))).await?.rest().await?;
    let json: Json = serde_json::from_str(&answer).map_err(|_| answer.clone())?;
    let mut series = json["data"]["result"].as_array().into_iter().flatten();
    if series.any(|one| one["value"][1] != "NaN") { Ok(()) } else { Err(answer) }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: needs Prometheus"]
async fn prometheus_accepts_the_rules_and_each_query_of_the_dashboard_has_data() {
    foreign::install().await;
    let (dir, files) = (tempfile::tempdir().unwrap(), foreign::root().join("deploy/monitoring"));
    let [certificates, backups] = ["certificates", "backups"].map(|name| dir.path().join(name).display().to_string());
    let mut cluster = Cluster::prepare(3, &["--peer-tls-dir", &certificates, "--backup-dir", &backups]);
    let hosts: Vec<_> = cluster.places.iter().map(|place| place.peer.split_once(':').unwrap().0).collect();
    Authority::new("CA").write_member(Path::new(&certificates), &hosts);
    cluster.run_all().await;
    run("promtool", &format!("check rules {}/alerts.yml", files.display())).await.assert(0, "SUCCESS");
    run("promtool", &format!("test rules {}/alerts.test.yml", files.display())).await.assert(0, "SUCCESS");
    let (_process, prometheus) = start_prometheus(&cluster, &files.join("alerts.yml"));

    let dashboard: Json = serde_json::from_slice(&std::fs::read(files.join("dashboard.json")).unwrap()).unwrap();
    let targets = dashboard["panels"].as_array().unwrap().iter().flat_map(|panel| panel["targets"].as_array().unwrap());
    let queries = targets
        .map(|target| target["expr"].as_str().unwrap().replace("$job", "quorate").replace("$__rate_interval", "1m"));
    let rules = std::fs::read_to_string(files.join("alerts.yml")).unwrap();
    let in_rules =
        rules.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').filter(|word| word.starts_with("quorate_"));
    let queries: BTreeSet<String> =
        queries.chain(in_rules.chain(OF_ETCD.split_whitespace()).map(str::to_owned)).collect();
    assert!(queries.len() > 60, "{queries:#?}");
    let member = web(&cluster, 0);
    for query in &queries {
        until(query, || async {
            member.text("PUT /v1/keys/a", "1").await;
            has_data(&prometheus, query).await
        })
        .await;
    }
    let alert = "ALERTS{alertname=\"QuorateNoQuorum\"}";
    cluster.kill(1);
    cluster.kill(2);
    until(alert, || has_data(&prometheus, alert)).await;

    // A range query would go on to show the last value from the time when the members ran.
    cluster.kill(0);
    let panels = || dashboard["panels"].as_array().unwrap().iter();
    for panel in panels().filter(|panel| panel["type"] != "timeseries") {
        assert!(panel["targets"].as_array().unwrap().iter().all(|target| target["instant"] == true), "{panel}");
    }
    for (title, value) in [("Members with a leader", 0), ("Voters that are away", 3), ("Members", 0)] {
        let query = panels().find(|panel| panel["title"] == title).unwrap()["targets"][0]["expr"].as_str().unwrap();
        let query = format!("max({}) == {value}", query.replace("$job", "quorate"));
        until(title, || has_data(&prometheus, &query)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn etcds_version_metrics_have_etcds_labels() {
    let cluster = Cluster::start(1).await;
    let id = cluster.status(0).await.unwrap().member.unwrap().id;
    for series in [
        r#"etcd_server_version{server_version="3.6.0"}"#,
        r#"etcd_cluster_version{cluster_version="3.6"}"#,
        &format!(r#"etcd_server_id{{server_id="{id:x}"}}"#),
    ] {
        assert_eq!(web(&cluster, 0).metric(series).await, Some(1.0), "{series}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_are_counted_by_method_and_result_on_every_way_in() {
    let cluster = Cluster::start(1).await;
    let (web, client) = (web(&cluster, 0), cluster.client().await);
    futures::future::try_join_all((0..5).map(async |_| client.put("/a", "1").await)).await.unwrap();
    web.ok("PUT /v1/keys/a", "2").await;
    web.text("PUT /v1/keys/a?absent", "3").await;
    web.ok("POST /v3/lease/keepalive", r#"{"ID": 1}"#).await;
    for (code, method, count) in [
        ("OK", r#"Put",grpc_service="quorate.v1.Kv",grpc_type="unary"#, 6.0),
        ("FailedPrecondition", r#"Put",grpc_service="quorate.v1.Kv",grpc_type="unary"#, 1.0),
        ("OK", r#"LeaseKeepAlive",grpc_service="etcdserverpb.Lease",grpc_type="bidi_stream"#, 1.0),
    ] {
        let series = format!(r#"grpc_server_handled_total{{grpc_code="{code}",grpc_method="{method}"}}"#);
        until(&series, || async {
            let found = web.metric(&series).await;
            if found == Some(count) { Ok(()) } else { Err(found) }
        })
        .await;
    }
    assert_eq!([web.metric("quorate_keys").await, web.metric("quorate_writes_pending").await], [Some(1.0), Some(0.0)]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: needs Python"]
async fn a_trace_follows_a_write_at_a_follower_through_log_quorum_and_apply() {
    turn::half();
    let (collector, trace_id) = (Collector::start().await, "0af7651916cd43dd8448eb211c80319c");
    let flags = ["--trace-url", &collector.url, "--trace-percent", "0"];
    let cluster = Cluster::start_with(3, &flags).await;
    let follower = web(&cluster, (cluster.wait_for_leader().await + 1) % 3);
    follower.ok("PUT /v1/keys/not-sampled", "").await;
    follower.with_header("traceparent", &format!("00-{trace_id}-b7ad6b7169203331-01")).ok("PUT /v1/keys/a", "").await;
    let message = until("a trace", || async { collector.take().pop().ok_or(()) }).await;

    let spans = spans(&message);
    let names: Vec<_> = spans.iter().map(|span| span["name"].as_str().unwrap()).collect();
    assert_eq!(names, ["quorate.v1.Kv/Put", "queue", "log", "quorum", "apply"]);
    assert_eq!(spans[0]["parentSpanId"], "b7ad6b7169203331");
    let times = |span: &Json| {
        ["startTimeUnixNano", "endTimeUnixNano"].map(|name| span[name].as_str().unwrap().parse::<u64>().unwrap())
    };
    let [mut before, end] = times(&spans[0]);
    for step in &spans[1..] {
        assert_eq!((&step["traceId"], &step["parentSpanId"]), (&json!(trace_id), &spans[0]["spanId"]));
        let [began, ended] = times(step);
        assert!(before <= began && ended <= end && (began < ended || step["name"] == "quorum"), "{message:#}");
        before = ended;
    }
    let file = cluster.dir().join("traces.json");
    std::fs::write(&file, message.to_string()).unwrap();
    assert_eq!(validate("otlp", &file).await.trim(), "5 spans");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reload_changes_the_log_of_slow_requests_and_names_what_needs_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("settings.toml");
    let write = |text: &str| std::fs::write(&file, format!("log-format = 'json'\n{text}")).unwrap();
    write("slow-request-ms = 0");
    let mut cluster = Cluster::start_with(1, &["--config", file.to_str().unwrap()]).await;
    let member = web(&cluster, 0);

    write("slow-request-ms = '50ms'\nquota-bytes = 'much'");
    quorate(&cluster, "reload").await.assert(4, "quota-bytes: \"much\" cannot be used");
    write("slow-request-ms = '50ms'\ncache-bytes = '64MiB'");
    let restart = "; restart it for cache-bytes\n";
    assert_eq!(quorate(&cluster, "reload").await.ok(), format!("n1: changed slow-request-ms{restart}"));
    assert_eq!(quorate(&cluster, "reload").await.ok(), format!("n1: changed nothing{restart}"));
    let check = format!("serve --check --config {} --name n7 --output json", file.display());
    let settings: Json = serde_json::from_str(&quorate(&cluster, &check).await.ok()).unwrap();
    assert_eq!(
        settings["cache-bytes"],
        json!({"value": "64MiB", "source": format!("{}: cache-bytes", file.display())})
    );
    assert_eq!(settings["memory-bytes"]["value"], (136 << 20).to_string());
    assert_eq!([&settings["name"]["source"], &settings["log"]["source"]], ["--name", "default"]);

    // The revision never comes, so the read waits for its deadline.
    member.with_header("grpc-timeout", "200m").text("GET /v1/keys/a?min_revision=99", "").await;
    let slow = until("the line of the slow request", || {
        let output = cluster.process(0).output();
        let lines = output.split_inclusive('\n').filter(|line| line.ends_with('\n'));
        let mut lines = lines.map(|line| serde_json::from_str::<Json>(line).expect(line));
        std::future::ready(lines.find(|line| line["method"] == "quorate.v1.Kv/Get").ok_or(()))
    })
    .await;
    assert_eq!([&slow["level"], &slow["message"], &slow["result"]], ["WARN", "slow request", "DeadlineExceeded"]);
    assert!(slow["spent"].as_str().unwrap().contains("waiting for min_revision"), "{slow}");
    assert_eq!(slow["key"], "/a");

    write("log = 'error'\nquota-bytes = '1GiB'");
    cluster.process(0).hang_up();
    let has_quota = || async {
        member
            .metric("quorate_store_max_bytes")
            .await
            .filter(|bytes| (*bytes - f64::from(1 << 30)).abs() < 1.0)
            .ok_or(())
    };
    until("the quota after SIGHUP", has_quota).await;
    let log = cluster.dir().join("n1.log");
    cluster.stop(0);
    assert!(!std::fs::read_to_string(log).unwrap().contains("\"stopped\""), "the new level hides this line");
}
