//! Other people see and end a rollout, the log has its verdict, and members offer no abandoned candidate.

use futures::{StreamExt as _, stream};
use quorate::rules::Offer;
use quorate::{KeyEdit, LeaseId};
use quorate_proto::v1;
use quorate_proto::v1::config_client::ConfigClient;
use quorate_tests::cluster::Cluster;
use quorate_tests::wait::until;
use quorate_tests::web::Web;
use serde_json::{Value as Json, json};
use tonic::Streaming;

use super::{Operator, until_pools};
use crate::support::run;

fn web(operator: &Operator, member: usize) -> Web {
    Web::new(&operator.cluster.endpoints()[member])
}

/// Offers edits to `p0` under a long lease that no command renews. Returns the lease and the id of the candidate.
async fn offer_edits(operator: &Operator, path: &str, edits: Vec<KeyEdit>) -> (LeaseId, u64) {
    let granted = web(operator, 0).ok("POST /v1/leases?ttl_ms=3600000", "").await;
    let lease = u64::from_str_radix(granted["lease_id"].as_str().unwrap(), 16).unwrap();
    let lease = LeaseId::new(lease.cast_signed()).unwrap();
    let offer = Offer { edits, readers: vec!["p0".to_owned()], step: "1 of 2".to_owned(), note: "trial".to_owned() };
    (lease, operator.client.offer(path, lease, offer).await.unwrap())
}

async fn offer(operator: &Operator, path: &str) -> (LeaseId, u64) {
    offer_edits(operator, path, vec![KeyEdit::put(format!("{path}/pool"), "2")]).await
}

/// The responses for a reader `p0` of `/c` that brings this candidate to a member.
async fn reader(operator: &Operator, member: usize, candidate_id: u64) -> Streaming<v1::ReadResponse> {
    let mut config = ConfigClient::connect(operator.cluster.endpoints().remove(member)).await.unwrap();
    let (path, name, program, executable) = ("/c".to_owned(), "p0".to_owned(), "€".repeat(99), "e".repeat(999));
    let state = v1::ReadRequest { path, name, candidate_id, program, executable, ..Default::default() };
    config.read(stream::iter([state]).chain(stream::pending())).await.unwrap().into_inner()
}

async fn response(reader: &mut Streaming<v1::ReadResponse>) -> v1::ReadResponse {
    tokio::time::timeout(std::time::Duration::from_mins(1), reader.message()).await.unwrap().unwrap().unwrap()
}

fn column(list: &Json, name: &str) -> Json {
    list.as_array().unwrap().iter().map(|row| row[name].clone()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_operator_sees_a_rollout_and_aborts_it() {
    let operator = Operator::of(Cluster::start(1).await).await;
    operator.expect(0, "put /c/pool 1");
    let programs = operator.programs("/c", 2).await;
    let line =
        format!("rollout {} --to /c --yes --steps 1,100% --wait 1h --note trial", operator.file("c.yaml", "pool: 2"));
    let command = operator.start(&line);
    until_pools(&programs, &[2, 1]).await;
    let shown = until("the verdict is listed", || async {
        let shown = operator.json("rollout status --show-values")["rollouts"][0].clone();
        if column(&shown["readers"], "state") == json!(["accepted", "waiting"]) { Ok(shown) } else { Err(shown) }
    })
    .await;
    assert_eq!(shown["changes"], json!([{"key": "/c/pool", "change": "changed", "before": "1", "after": "2"}]));
    assert_eq!(
        operator.json("rollout status")["rollouts"][0]["changes"],
        json!([{"key": "/c/pool", "change": "changed"}])
    );
    assert!(operator.expect(0, "rollout status").contains("~ /c/pool\nquorate: values are hidden"));
    let text = operator.expect(0, "rollout status /c/pool --show-values");
    assert!(["/c is at step 1 of 2", ": trial", "~ /c/pool", "+ 2"].iter().all(|it| text.contains(it)), "{text}");
    let refusal = operator.expect(4, &line);
    assert!(refusal.contains("another rollout") && refusal.contains("rollout abort") && !refusal.contains("anew"));
    assert_eq!(web(&operator, 0).metric("quorate_rollouts").await, Some(1.0));

    operator.expect(3, "rollout abort /");
    operator.expect(0, "rollout abort /c --note slow");
    until_pools(&programs, &[1, 1]).await;
    let ended = command.wait_with_output().unwrap();
    let said = String::from_utf8(ended.stderr).unwrap();
    assert!(ended.status.code() == Some(11) && said.contains("aborted by 127.") && said.contains(": slow"), "{said}");
    operator.expect(3, "rollout abort /c");
    assert_eq!(web(&operator, 0).metric("quorate_rollouts_ended_total{verdict=\"aborted\"}").await, Some(1.0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_has_verdicts_and_changes_of_rules_beside_its_revisions() {
    let audit = tempfile::NamedTempFile::new().unwrap();
    let mut operator =
        Operator::of(Cluster::start_with(1, &["--audit-log", audit.path().to_str().unwrap()]).await).await;
    let (client, web) = (&operator.client, web(&operator, 0));
    let mut watch = client.watch("").prefix().start().await.unwrap();
    client.fail_rollout("/c", offer(&operator, "/c").await.1, "p0 has refused").await.unwrap();
    assert!(operator.expect(3, "log /c").contains("rollout (trial), step 1 of 2: it went back: p0 has refused"));
    let (_, id) = offer(&operator, "/c").await;
    assert_eq!(web.ok("GET /v1/rollouts", "").await["rollouts"][0]["changes"][0]["after"], "2");
    web.ok(&format!("DELETE /v1/rollouts/c?candidate_id={id}&note=slow"), "").await;
    client.finish_rollout("/c", offer(&operator, "/c").await.0, "").await.unwrap();
    assert_eq!(watch.next().await.unwrap().unwrap().events[0].kv.key, "/c/pool");
    let schema = format!("rule set /c --keys 9 --schema {}", operator.file("schema.json", "{}"));
    for line in ["put /c/pool 3", schema.as_str(), "rule freeze /c --note incident"] {
        offer(&operator, "/c").await;
        operator.expect(0, line);
    }
    operator.expect(0, "rule unfreeze /c");
    assert!(!operator.expect(0, "rule delete /c").contains("freeze"));

    let newer = [
        "rule_deleted",
        "unfrozen",
        "overtaken_by_freeze",
        "frozen",
        "overtaken_by_schema",
        "rule_set",
        "overtaken_by_change",
    ];
    let older = ["written", "aborted", "failed"];
    assert_eq!(column(&operator.json("log /c")["events"], "kind"), json!([&newer[..], &older[..]].concat()));
    let first = operator.json("log /c --limit 1");
    assert_eq!(json!([column(&first["events"], "kind"), first["events_omitted"]]), json!([["rule_deleted"], true]));
    let second = operator.json(&format!("log /c --before {}", first["next_before"]));
    assert_eq!(column(&second["events"], "kind"), json!(older));
    let (_, stdout, stderr) = run(&operator.cluster, &["log", "/c"]);
    assert!(stdout.lines().count() == 3 && stderr.contains("rule: freeze (incident)"), "{stdout}{stderr}");

    operator.cluster.stop(0);
    let lines = std::fs::read_to_string(audit.path()).unwrap();
    for text in ["fail-rollout", "abort-rollout", "keys 9, new schema", "freeze (incident)", "unfreeze"] {
        assert!(lines.contains(text), "{text}: {lines}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_team_sees_and_aborts_only_its_own_rollouts() {
    let operator = Operator::of(Cluster::start(1).await).await;
    for line in [
        "user add root --no-password",
        "role add a",
        "role grant a read-write /a/",
        "role grant a read /b/",
        "role grant a read-write /c/part/",
        "rule set / --keys 99",
        "put /a/pool 1",
    ] {
        operator.expect(0, line);
    }
    for path in ["/a", "/b", "/c"] {
        offer(&operator, path).await;
    }
    let team = format!("--token {}", operator.json("token create --role a")["token"].as_str().unwrap());
    operator.expect(0, "token create --role root");
    operator.expect(0, "auth enable");
    assert_eq!(column(&operator.json(&format!("rollout status {team}"))["rollouts"], "path"), json!(["/a", "/b"]));
    assert_eq!(operator.json(&format!("rollout status /c/part {team}"))["rollouts"], json!([]));
    for (code, path) in [(10, "/b"), (10, "/c"), (3, "/c/part"), (0, "/a")] {
        operator.expect(code, &format!("rollout abort {path} {team}"));
    }
    assert_eq!(column(&operator.json(&format!("log /a {team}"))["events"], "path"), json!(["/a", "/"]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_changes_are_listed_in_part_and_aborted_on_a_short_disk() {
    let mut operator = Operator::of(Cluster::start(1).await).await;
    let keys = [0, 1, 2, 3, 4].map(|number| format!("/c/{number}"));
    for key in &keys {
        operator.client.put(key.clone(), "v".repeat(1_000_000)).await.unwrap();
    }
    let (_, id) = offer_edits(&operator, "/c", keys.map(|key| KeyEdit::put(key, "")).into()).await;
    let listed = operator.client.rollouts("/").await.unwrap().remove(0);
    assert_eq!((listed.edits, listed.changes.len(), listed.changes_omitted), (5, 3, true));

    operator.cluster.stop(0);
    let mut arguments = operator.cluster.arguments(0);
    arguments.extend(["--quota-bytes", "1"].map(str::to_owned));
    operator.cluster.run_with(0, &arguments);
    operator.cluster.wait_for_leader().await;
    until("growth is refused", || async { operator.client.put("/other", "").await.err().ok_or("it is written") }).await;
    operator.client.abort_rollout("/c", id, "").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_restart_a_candidate_waits_for_the_renewal_of_its_lease() {
    let mut operator = Operator::of(Cluster::start(1).await).await;
    let (lease, id) = offer(&operator, "/c").await;
    assert_eq!(response(&mut reader(&operator, 0, 0).await).await.candidate_id, id);
    operator.cluster.kill(0);
    operator.cluster.run_all().await;
    let (mut holder, mut returned) = (reader(&operator, 0, id).await, reader(&operator, 0, 0).await);
    assert_eq!(response(&mut returned).await.candidate_id, 0);
    let state = operator.client.readers("/c").await.unwrap().readers.remove(0).state.unwrap();
    assert_eq!((state.program.len(), state.executable.len()), (126, 128));
    web(&operator, 0).ok(&format!("PUT /v1/leases/{lease}"), "").await;
    assert_eq!([response(&mut holder).await.candidate_id, response(&mut returned).await.candidate_id], [id, id]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_neither_ends_nor_prolongs_a_candidate() {
    let mut operator = Operator::of(Cluster::start(3).await).await;
    let (_, id) = offer(&operator, "/c").await;
    let leader = operator.cluster.wait_for_leader().await;
    let mut holder = reader(&operator, (leader + 1) % 3, 0).await;
    response(&mut holder).await;
    let before_ms = response(&mut holder).await.valid_ms;
    operator.cluster.kill(leader);
    operator.cluster.wait_for_leader().await;
    for _ in 0..3 {
        let repeated = response(&mut holder).await;
        assert!(repeated.candidate_id == id && repeated.valid_ms < before_ms, "{repeated:?}");
    }
}
