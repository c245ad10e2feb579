//! `quorate rollout` with readers that come and go, a leader that is killed, and a command that is killed.

use std::process::Child;

use futures::StreamExt as _;
use quorate::Client;
use quorate_tests::cluster::Cluster;
use quorate_tests::wait::until;
use rustix::process::Signal;
use serde_json::json;

use super::{Operator, Program, until_pools};
use crate::support::{quorate, signal};

/// Begins a rollout that never ends by itself.
fn endless(operator: &Operator, pool: u32, flags: &str) -> Child {
    let file = operator.file("c.yaml", &format!("pool: {pool}"));
    operator.start(format!("rollout {file} --to /c --yes --steps 1,100% --wait 1h {flags}").trim())
}

/// The exit code and the errors of a command.
async fn ended(child: Child) -> (Option<i32>, String) {
    let output = tokio::task::spawn_blocking(|| child.wait_with_output().unwrap()).await.unwrap();
    (output.status.code(), String::from_utf8(output.stderr).unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rollout_goes_back_for_each_cause_and_plain_watchers_see_no_candidate() {
    let operator = Operator::of(Cluster::start(1).await).await;
    operator.expect(3, &format!("rollout {} --to /c --yes", operator.file("c.yaml", "pool: 1")));
    let dry_run = format!("rollout {} --to /c --dry-run", operator.file("c.yaml", "pool: 1"));
    assert!(operator.expect(0, &dry_run).contains("would end with exit code 3"));
    operator.expect(0, "put /c/pool 1");
    let mut watch = operator.client.watch("").prefix().start().await.unwrap();
    let programs = operator.programs("/c", 2).await;
    assert_eq!(operator.json("readers /c")["watcher_count"], 1, "the watches of readers do not count");

    let mut killed = endless(&operator, 2, "--ttl 2s --note trial");
    until_pools(&programs, &[2, 1]).await;
    assert!(programs[0].is_candidate() && operator.value("/c/pool").await.unwrap() == "1");
    let rollout = operator.json("readers /c")["rollouts"][0].clone();
    assert_eq!(
        json!([rollout["step"], rollout["readers"], rollout["author"]["note"]]),
        json!(["1 of 2", ["p0"], "trial"])
    );
    assert!(ended(endless(&operator, 3, "")).await.1.contains("another rollout"));
    killed.kill().unwrap();
    killed.wait().unwrap();
    until_pools(&programs, &[1, 1]).await;
    until("the lease has ended", || async {
        operator.client.readers("/c").await.unwrap().rollouts.pop().map_or(Ok(()), Err)
    })
    .await;

    let interrupted = endless(&operator, 4, "--ttl 1h");
    until_pools(&programs, &[4, 1]).await;
    signal(&interrupted, Signal::INT);
    assert_eq!(ended(interrupted).await.0, Some(130));
    until_pools(&programs, &[1, 1]).await;

    for (pool, line, after) in [(5, "rule freeze /", 1), (6, "put /c/pool 7", 7)] {
        let overtaken = endless(&operator, pool, "--ttl 1h");
        until_pools(&programs, &[pool, 1]).await;
        operator.expect(0, line);
        assert_eq!(ended(overtaken).await.0, Some(11), "{line}");
        until_pools(&programs, &[after, after]).await;
        if line == "rule freeze /" {
            assert!(operator.expect(0, "rule delete /").contains("the rule had a freeze"));
        }
    }
    let first = watch.next().await.unwrap().unwrap().events;
    assert_eq!((first.len(), &first[0].kv.value[..]), (1, &b"7"[..]));

    let instance = quorate::Instance::new("web", "w1").address("127.0.0.1").port(80);
    let registration = operator.client.register(instance).await.unwrap();
    let observed = endless(&operator, 8, "--service web");
    until_pools(&programs, &[8, 7]).await;
    registration.report(quorate::Health::Critical, "").await.unwrap();
    assert!(ended(observed).await.1.contains("w1 of web has turned critical"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rollout_that_ends_during_a_check_leaves_no_process_with_its_output() {
    let operator = Operator::of(Cluster::start(1).await).await;
    operator.expect(0, "put /c/pool 1");
    let _programs = operator.programs("/c", 1).await;
    let (file, begun) = (operator.file("c.yaml", "pool: 2"), operator.cluster.dir().join("begun"));
    let check = operator.file("check", &format!("sleep 200 & touch {}; wait", begun.display()));
    std::fs::set_permissions(&check, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    for code in [11, 130] {
        let rollout = operator.start(&format!("rollout {file} --to /c --yes --wait 0s --check {check}"));
        until("the check has begun", || async { std::fs::remove_file(&begun) }).await;
        if code == 11 {
            operator.expect(0, "rollout abort /c");
        } else {
            signal(&rollout, Signal::INT);
        }
        let ended = tokio::time::timeout(quorate_tests::wait::PATIENCE, ended(rollout)).await;
        assert_eq!(ended.expect("a process of the check has kept the pipe open").0, Some(code));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rollout_outlasts_its_leader_and_a_reader_that_is_replaced() {
    let mut operator = Operator::of(Cluster::start(3).await).await;
    operator.client.put("/c/pool", "1").await.unwrap();
    let leader = operator.cluster.wait_for_leader().await;
    let (mut clients, mut programs) = (Vec::new(), Vec::<Program>::new());
    for number in 0..3 {
        let client = Client::builder().endpoints(operator.cluster.endpoints()).connect().await.unwrap();
        programs.push(client.named_config("/c", &format!("p{number}")).await.unwrap());
        clients.push(client);
    }
    operator.until_readers("/c", 3).await;
    let gate = operator.cluster.dir().join("gate");
    let check = operator.file("check", &format!("until test -e {}; do sleep 0.1; done", gate.display()));
    std::fs::set_permissions(&check, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    let file = operator.file("c.yaml", "pool: 2");
    let rollout = operator.start(&format!(
        "rollout {file} --to /c --yes --steps 1,100% --wait 0s --ttl 1m --note ticket --check {check}"
    ));

    until_pools(&programs, &[2, 1, 1]).await;
    clients[0].close().await;
    programs[0] = clients[1].named_config("/c", "p3").await.unwrap();
    until_pools(&programs, &[2, 1, 1]).await;
    let mut changes = programs[0].subscribe();
    operator.cluster.kill(leader);
    std::fs::write(gate, "").unwrap();
    let (code, errors) = ended(rollout).await;
    assert_eq!(code, Some(0), "{errors}");
    until_pools(&programs, &[2, 2, 2]).await;
    until("the candidate has become the value", || async {
        if programs[0].is_candidate() { Err("not yet") } else { Ok(()) }
    })
    .await;
    assert!(!changes.borrow_and_update().has_changed(), "the value went back in between");
    assert_eq!(operator.client.log("/c").await.unwrap().entries[0].author.as_ref().unwrap().note, "ticket");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_step_tries_each_program_and_goes_back_for_a_reader_or_an_instance_that_is_not_replaced() {
    let operator = Operator::of(Cluster::start(1).await).await;
    operator.expect(0, "put /c/pool 1");
    let (mut clients, mut programs, mut instances) = (Vec::new(), Vec::<Program>::new(), Vec::new());
    for (program, name) in
        [("billing", "billing-1"), ("billing", "billing-2"), ("orders", "orders-1"), ("orders", "orders-2")]
    {
        let client = operator.cluster.client().await;
        programs.push(client.named_config("/c", name).await.unwrap());
        let instance = quorate::Instance::new(program, name).address("127.0.0.1").port(80);
        instances.push(operator.client.register(instance).await.unwrap());
        clients.push(client);
    }
    operator.until_readers("/c", 4).await;

    let deregistered = endless(&operator, 2, "--replace 1s");
    until_pools(&programs, &[2, 1, 2, 1]).await;
    instances.remove(2).deregister().await.unwrap();
    let (code, errors) = ended(deregistered).await;
    assert!(code == Some(11) && errors.contains("the service orders has lost 1 of 2"), "{errors}");
    until("no reader has a candidate", || async {
        let shown = operator.expect(0, "readers /c");
        if shown.contains("candidate") { Err(shown) } else { Ok(()) }
    })
    .await;

    let closed = endless(&operator, 3, "--replace 1s");
    until_pools(&programs, &[3, 1, 3, 1]).await;
    clients[0].close().await;
    let (code, errors) = ended(closed).await;
    assert!(code == Some(11) && errors.contains("billing-1 has disappeared"), "{errors}");

    operator.file("status", "pool: 4");
    let line = ["rollout", "status", "--to", "/c", "--format", "yaml", "--yes", "--wait", "0s"];
    assert!(quorate(&operator.cluster, &line).current_dir(operator.cluster.dir()).status().unwrap().success());
    assert_eq!(operator.value("/c/pool").await.unwrap(), "4");
    for wrong in ["rollout c.yaml", "rollout abort", "rollout abort /c --dry-run", "rollout c.yaml /c --to /c"] {
        operator.expect(2, wrong);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_check_of_a_rollout_reaches_the_cluster_of_the_flags() {
    let operator = Operator::of(Cluster::start(1).await).await;
    operator.expect(0, "put /c/pool 1");
    let _programs = operator.programs("/c", 1).await;
    let (file, endpoint) = (operator.file("c.yaml", "pool: 2"), &operator.cluster.places[0].client);
    let check = format!(r#"test "$QUORATE_ENDPOINTS" = {endpoint}"#);
    let mut rollout = crate::support::command();
    rollout.args([
        "--endpoints",
        endpoint,
        "rollout",
        &file,
        "--to",
        "/c",
        "--yes",
        "--wait",
        "1ms",
        "--check",
        &check,
    ]);
    let ended = tokio::process::Command::from(rollout).output().await.unwrap();
    assert!(ended.status.success(), "{ended:?}");
}
