//! `quorate once`: a crontab on many hosts, beside the jobs of a library.
//!
//! Invariants:
//! - The period is a century, so its slot is 0, and no test runs across its end.

use std::process::Stdio;

use quorate::{Access, Grant, KeySet};
use quorate_tests::cluster::Cluster;
use quorate_tests::wait::until;
use rustix::process::Signal;
use serde_json::Value as Json;

use crate::support::{json, quorate, run, signal, start};

/// This command ends early at SIGTERM, but with the code of a success.
const GRACEFUL: &str = "trap 'exit 0' TERM; echo begun; while :; do sleep 0.05; done";

fn once<'a>(name: &'a str, flags: &[&'a str], script: &'a str) -> Vec<&'a str> {
    [&["once", name, "--per", "36500d", "--ttl", "1h"], flags, &["--", "sh", "-c", script]].concat()
}

fn last_run(cluster: &Cluster, name: &str) -> Json {
    json(cluster, &["once", "--list", name])["jobs"][0]["last_run"].take()
}

#[tokio::test]
async fn one_of_many_hosts_runs_a_slot_and_libraries_share_it() {
    let cluster = Cluster::start(1).await;
    let (client, line) = (cluster.client().await, once("/a", &[], "echo $QUORATE_LOCK_NAME $QUORATE_JOB_SLOT"));
    let hosts = [(); 5].map(|()| quorate(&cluster, &line).stdout(Stdio::piped()).spawn().unwrap());
    let ends = hosts.map(|host| host.wait_with_output().unwrap());
    assert!(ends.iter().all(|end| end.status.success()), "{ends:?}");
    assert_eq!(ends.map(|end| end.stdout).concat(), b"/a 0\n");
    assert_eq!(last_run(&cluster, "/a")["result"], "ok");
    assert!(run(&cluster, &line).2.contains("skipped /a"));
    let skip: Json = serde_json::from_str(&run(&cluster, &once("/a", &["-o", "json"], "true")).1).unwrap();
    assert_eq!(skip["skipped"]["slot"], 0);
    assert!(!run(&cluster, &once("/a", &["--quiet"], "true")).2.contains("skipped"));

    for (name, runs) in [("/a", false), ("/b", true)] {
        assert_eq!(client.job(name).once(0, async |guard, _| guard.check()).await.unwrap(), runs);
    }
    assert_eq!(run(&cluster, &once("/b", &[], "exit 3")).0, 0);

    // An older library writes only the slot. Other keys are no jobs.
    for (key, value) in [("/b.slot", "9000000000000000"), ("/c.slot", "left"), ("/c.last-run", "{")] {
        client.put(key, value).await.unwrap();
    }
    let table = run(&cluster, &["once", "--list"]).1;
    let results: Vec<_> = table.lines().filter_map(|line| line.split_whitespace().last()).collect();
    assert_eq!(results, ["RESULT", "ok", "unknown"], "{table}");
    let (code, _, said) = run(&cluster, &once("/b", &[], "true"));
    assert!(code == 4 && said.contains("in the future"), "{said}");
}

#[tokio::test]
async fn a_failed_or_lost_run_never_looks_like_a_success() {
    let cluster = Cluster::start(1).await;
    assert_eq!(run(&cluster, &once("/a", &[], "exit 3")).0, 3);
    let (code, _, said) = run(&cluster, &once("/a", &["--quiet"], "true"));
    assert!(code == 4 && said.contains("ended with code 3"), "{said}");

    for (script, code, result) in [("exit 3", 3, "failed"), ("true", 0, "ok"), ("exit 3", 0, "ok")] {
        assert_eq!(run(&cluster, &once("/b", &["--at-least-once"], script)).0, code);
        assert_eq!(last_run(&cluster, "/b")["result"], result);
    }

    let (mut holder, _) = start(&cluster, &once("/c", &[], "echo begun; sleep 600"));
    let running = last_run(&cluster, "/c");
    assert_eq!(running["result"], "running");
    assert!(running["owner"].as_str().unwrap().ends_with(&format!(":{}", holder.id())), "{running}");
    assert_eq!(run(&cluster, &once("/c", &[], "exit 3")).0, 0);
    assert_eq!(run(&cluster, &["lock", "/c", "--force-release", "--yes"]).0, 0);
    assert_eq!(holder.wait().unwrap().code(), Some(8));
    assert_eq!(last_run(&cluster, "/c")["result"], "lost");
    assert_eq!(run(&cluster, &once("/c", &[], "true")).0, 4);
}

#[tokio::test]
async fn a_waiter_takes_over_a_failed_run_or_leaves_without_a_trace() {
    let cluster = Cluster::start(1).await;
    let waiting = async |count: u64| {
        let who = || json(&cluster, &["lock", "/a", "--who"]);
        until("waiters", || async { Some(who()).filter(|who| who["waiting"] == count).ok_or(()) }).await;
    };
    let (mut holder, _) = start(&cluster, &once("/a", &["--at-least-once"], GRACEFUL));
    assert_eq!(run(&cluster, &once("/a", &["--wait", "0s"], "true")).0, 7);
    let mut leaving = quorate(&cluster, &once("/a", &[], "true")).spawn().unwrap();
    waiting(1).await;
    signal(&leaving, Signal::TERM);
    assert_eq!(leaving.wait().unwrap().code(), Some(143));
    waiting(0).await;

    let mut next = quorate(&cluster, &once("/a", &[], "exit 3")).spawn().unwrap();
    waiting(1).await;
    signal(&holder, Signal::TERM);
    assert_eq!([holder.wait().unwrap().code(), next.wait().unwrap().code()], [Some(1), Some(3)]);

    let (mut killed, _) = start(&cluster, &once("/b", &["--at-least-once"], GRACEFUL));
    signal(&killed, Signal::KILL);
    killed.wait().unwrap();
    assert_eq!(run(&cluster, &once("/b", &[], "exit 3")).0, 3);
}

#[tokio::test]
async fn a_call_with_a_wait_outlasts_an_outage() {
    let mut cluster = Cluster::start(1).await;
    cluster.kill(0);
    let mut patient = quorate(&cluster, &once("/a", &["--timeout", "2s", "--wait", "5m", "--at-least-once"], "exit 3"));
    let mut patient = patient.spawn().unwrap();
    assert_eq!(run(&cluster, &once("/a", &["--timeout", "3s"], "true")).0, 5);
    cluster.run_all().await;
    assert_eq!(patient.wait().unwrap().code(), Some(3));
}

#[tokio::test]
async fn a_job_without_the_right_on_its_last_run_warns_and_runs_once() {
    let cluster = Cluster::start(1).await;
    let auth = cluster.client().await.auth();
    auth.user_add("root", "the password of root").await.unwrap();
    auth.grant_role("root", "root").await.unwrap();
    auth.role_add("job").await.unwrap();
    for path in ["/a", "/a.slot"] {
        auth.grant("job", Grant::keys(Access::ReadWrite, KeySet::subtree(path))).await.unwrap();
    }
    let token = auth.token_create("job", None, "").await.unwrap().token;
    auth.enable().await.unwrap();
    for (printed, noted) in [("ran\n", "/a.last-run"), ("", "skipped /a")] {
        let (code, stdout, said) = run(&cluster, &once("/a", &["--token", &token], "echo ran"));
        assert!(code == 0 && stdout == printed && said.contains(noted), "{code} {stdout} {said}");
    }
    let (code, _, said) = run(&cluster, &once("/b", &["--token", &token], "echo ran"));
    assert!(code == 10 && said.contains("needs read-write on '/b*'"), "{code} {said}");
}
