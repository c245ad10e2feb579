//! `quorate once`: a crontab on many hosts, beside the jobs of a library.
//!
//! Invariants:
//! - The usual period is a century, so its slot is 0, and no test runs across its end.
//! - A test about the end of a period takes the time since 1970 as the period, which then ends about now.

use std::process::{Command, Stdio};
use std::time::{Duration, SystemTime};

use quorate::{Access, Grant, KeySet};
use quorate_tests::cluster::Cluster;
use quorate_tests::process::released;
use quorate_tests::wait::until;
use rustix::process::Signal;
use serde_json::Value as Json;

use crate::support::{json, quorate, run, signal, start, without_settings};

/// This command ends early at SIGTERM, but with the code of a success.
const GRACEFUL: &str = "trap 'exit 0' TERM; echo begun; while :; do sleep 0.05; done";

fn once<'a>(name: &'a str, flags: &[&'a str], script: &'a str) -> Vec<&'a str> {
    [&["once", name, "--per", "36500d", "--zone", "UTC", "--ttl", "1h"], flags, &["--", "sh", "-c", script]].concat()
}

fn last_run(cluster: &Cluster, name: &str) -> Json {
    json(cluster, &["once", "--list", name])["jobs"][0]["last_run"].take()
}

fn now_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis().try_into().unwrap()
}

/// The call prints its slot if it runs.
fn printing<'a>(name: &'a str, flags: &[&'a str]) -> Vec<&'a str> {
    [&["once", name, "--ttl", "1h"], flags, &["--", "sh", "-c", "printf %s $QUORATE_JOB_SLOT"]].concat()
}

fn slot_run_by(command: &mut Command) -> Option<u64> {
    let end = command.output().unwrap();
    assert!(end.status.success(), "{end:?}");
    String::from_utf8(end.stdout).unwrap().parse().ok()
}

fn host(cluster: &Cluster, name: &str, period_ms: u64, flags: &[&str]) -> Command {
    let period = format!("--per={period_ms}ms");
    quorate(cluster, &printing(name, &[&[&period, "--zone=UTC"], flags].concat()))
}

fn trace(slot: i64, began_ms: u64, result: &str) -> String {
    format!(r#"{{"slot":"{slot}","owner":"a:1","key":"gone","began_ms":{began_ms},"result":"{result}"}}"#)
}

/// A zone in which it is about noon, so that no test runs across its midnight.
fn zone_at_noon() -> String {
    let hour = i64::try_from(now_ms() / 3_600_000 % 24).unwrap();
    format!("Etc/GMT{:+}", if hour == 12 { 1 } else { hour - 12 })
}

#[tokio::test]
async fn starts_around_the_end_of_a_period_neither_repeat_a_tick_nor_skip_one() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    // On a slow machine, the first host may miss the first period.
    let (name, end_ms) = until("a start before the end of a period", || async {
        let end_ms = now_ms() + 3000;
        let name = format!("/{end_ms}");
        let slot = slot_run_by(&mut host(&cluster, &name, end_ms, &[]));
        if slot == Some(0) { Ok((name, end_ms)) } else { Err(slot) }
    })
    .await;
    tokio::time::sleep(Duration::from_millis((end_ms + 1).saturating_sub(now_ms()))).await;
    assert_eq!(slot_run_by(&mut host(&cluster, &name, end_ms, &[])), None);
    assert_eq!(client.get(format!("{name}.slot")).await.unwrap().kv.unwrap().value, "0");

    // The previous tick was late, and this one is early.
    client.put("/early.slot", "0").await.unwrap();
    client.put("/early.last-run", trace(0, 1000, "ok")).await.unwrap();
    let end_ms = now_ms() + 3000;
    assert_eq!(slot_run_by(&mut host(&cluster, "/early", end_ms, &[])), Some(end_ms));
    assert!(last_run(&cluster, "/early")["began_unix_ms"].as_u64().unwrap() >= end_ms);

    // The last run has waited for the one before it, so it was due long ago.
    until("a run that follows another at once", || async {
        client.delete("/queued.last-run").await.unwrap();
        for slot in [-1, 0] {
            client.put("/queued.last-run", trace(slot, now_ms(), "ok")).await.unwrap();
        }
        let kv = client.get("/queued.last-run").await.unwrap().kv.unwrap();
        if kv.modified_unix_ms - kv.created_unix_ms < 1000 { Ok(()) } else { Err(kv) }
    })
    .await;
    client.put("/queued.slot", "0").await.unwrap();
    assert_eq!(slot_run_by(&mut host(&cluster, "/queued", end_ms, &[])), Some(end_ms));
}

#[tokio::test]
async fn a_late_host_joins_the_tick_that_began_while_it_waited_for_the_lock() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    for (name, flags, result, printed) in [("/a", &[][..], "ok", ""), ("/b", &["--at-least-once"][..], "failed", "0")] {
        let (early, end_ms) = (client.lock(name).ttl(Duration::from_hours(1)).acquire().await.unwrap(), now_ms());
        let late = host(&cluster, name, end_ms, flags).stdout(Stdio::piped()).spawn().unwrap();
        let who = || json(&cluster, &["lock", name, "--who"]);
        until("a waiter", || async { Some(who()).filter(|who| who["waiting"] == 1).ok_or(()) }).await;
        early.put(format!("{name}.last-run"), trace(0, end_ms - 1000, result)).await.unwrap();
        if result == "ok" {
            early.put(format!("{name}.slot"), "0").await.unwrap();
        }
        early.release().await.unwrap();

        let end = late.wait_with_output().unwrap();
        assert!(end.status.success() && end.stdout == printed.as_bytes(), "{end:?}");
        let job = json(&cluster, &["once", "--list", name])["jobs"][0].take();
        assert!(job["slot"] == 0 && job["last_run"]["slot"] == 0 && job["last_run"]["result"] == "ok", "{job}");
        assert_eq!(run(&cluster, &["lock", name, "--try", "--", "true"]).0, 0);
    }
}

#[tokio::test]
async fn only_a_new_job_with_a_long_period_needs_a_zone_outside_utc() {
    let cluster = Cluster::start(1).await;
    cluster.client().await.put("/present.slot", "0").await.unwrap();
    for (name, zone, flags, code) in [
        ("/new", "Europe/London", &["--per=1d"][..], 2),
        ("/new", "Asia/Tokyo", &["--per=61m"], 2),
        ("/new", "UTC", &["--per=1d"], 0),
        ("/present", "Asia/Tokyo", &["--per=1d"], 0),
        ("/short", "Asia/Tokyo", &["--per=1h"], 0),
        ("/named", "Asia/Tokyo", &["--per=1d", "--zone=UTC"], 0),
        ("/line", "Asia/Tokyo", &["--cron=@daily"], 0),
    ] {
        let end = quorate(&cluster, &printing(name, flags)).env("TZ", zone).output().unwrap();
        assert_eq!((end.status.code(), end.stdout.is_empty()), (Some(code), code != 0), "{name} in {zone}: {end:?}");
        assert_eq!(String::from_utf8_lossy(&end.stderr).contains("--zone local"), code != 0, "{end:?}");
    }
}

#[tokio::test]
async fn a_line_counts_in_local_time_and_shares_the_slots_of_its_period() {
    let cluster = Cluster::start(1).await;
    shares_slots_with(&cluster, env!("CARGO_BIN_EXE_quorate").as_ref());
}

#[tokio::test]
#[ignore = "slow: needs the programs of released versions"]
async fn a_job_keeps_its_slots_beside_a_released_program() {
    let programs = tempfile::tempdir().unwrap();
    for program in released(programs.path(), 9..) {
        shares_slots_with(&Cluster::start(1).await, &program);
    }
}

/// `program` runs a daily job by its period. Whichever host comes first, the slot is the local date.
fn shares_slots_with(cluster: &Cluster, program: &std::path::Path) {
    let zone = zone_at_noon();
    let by_period = ["--per=1d", "--zone=local"];
    let other = |name: &str| {
        let mut command = without_settings(Command::new(program));
        command.args(printing(name, &by_period)).env("QUORATE_ENDPOINTS", &cluster.places[0].client);
        slot_run_by(command.env("TZ", &zone))
    };
    let today = other("/today");
    assert!(today.is_some());
    for (name, flags) in [("/per", &by_period[..]), ("/cron", &["--cron", "30 9 * * *"])] {
        let this = |name: &str| slot_run_by(quorate(cluster, &printing(name, flags)).env("TZ", &zone));
        assert_eq!([this("/today"), this(name), other(name)], [None, today, None], "{name}");
    }
    let evening = slot_run_by(quorate(cluster, &printing("/evening", &["--cron", "0 15 * * *"])).env("TZ", &zone));
    assert_eq!(evening, today.map(|today| today - 86_400_000));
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
