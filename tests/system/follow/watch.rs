//! `quorate watch … -- COMMAND`.

use quorate::Txn;
use quorate_tests::cluster::Cluster;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value as Json;

use super::{Running, finish, is_alive, refuses};

#[tokio::test]
async fn a_command_runs_for_each_revision_and_its_failure_is_passed_on() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    let from = client.put("/w/a", "$(exit 1); `x`").await.unwrap().header.revision.to_string();
    client.txn(Txn::new().then(client.put("/w/b", "zero\0")).then(client.put("/w/c", "3"))).await.unwrap();
    client.put("/w/d", vec![b'x'; 500_000]).await.unwrap();
    let last = client.delete("/w/c").await.unwrap().header.revision;
    let watch = |rest: &[&'static str]| [&["watch", "--subtree", "/w", "--from", &from], rest].concat();

    let show = r#"echo "$QUORATE_WATCH_COUNT $QUORATE_WATCH_EVENT $QUORATE_WATCH_KEY \
${QUORATE_WATCH_VALUE-unset} ${QUORATE_WATCH_PREVIOUS-unset}""#;
    let expected =
        "1 put /w/a $(exit 1); `x` unset\n2 put /w/b unset unset\n1 put /w/d unset unset\n1 delete /w/c unset 3\n";
    assert_eq!(
        finish(&cluster, &watch(&["--count", "5", "--previous", "--", "sh", "-c", show])).await,
        (0, expected.into())
    );
    let printed = finish(&cluster, &watch(&["--count", "5", "-o", "json"])).await;
    assert_eq!(finish(&cluster, &watch(&["--count", "5", "--", "cat"])).await, printed);

    refuses(&cluster, &watch(&["--", "sh", "-c", "exit 7"]), 7, &format!("--from {from} continues")).await;
    refuses(&cluster, &watch(&["--", "/no/such/hook"]), 127, "cannot start").await;
    refuses(&cluster, &watch(&["--command-timeout", "20ms", "--", "sleep", "600"]), 124, "was ended after 20ms").await;
    let (code, said) = finish(&cluster, &watch(&["--count", "5", "--keep-going", "-o", "json", "--", "false"])).await;
    let runs: Vec<Json> = said.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
    assert_eq!((code, runs.len(), &runs[1]["events"], &runs[3]["exit_code"]), (1, 4, &2.into(), &1.into()), "{said}");

    // A signal ends the running hook, but not a server that an earlier one has started.
    let script = "sleep 600 & echo child $!; [ $QUORATE_WATCH_COUNT = 1 ] || { echo second; wait; }";
    let mut running = Running::start(&cluster, &watch(&["--", "sh", "-c", script]));
    running.says("second").await;
    assert_eq!(running.end_by(Signal::TERM).await, Some(143));
    running.says(&format!("was interrupted; --from {} continues", from.parse::<i64>().unwrap() + 1)).await;
    let children = running.lines("child ");
    assert_eq!(children.iter().map(|child| is_alive(child)).collect::<Vec<_>>(), [true, false]);
    kill_process(Pid::from_raw(children[0].parse().unwrap()).unwrap(), Signal::KILL).unwrap();

    client.compact(last).await.unwrap();
    refuses(&cluster, &watch(&["--", "true"]), 1, "compact").await;
}
