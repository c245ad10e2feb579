//! `quorate demo`, complete, interrupted and kept.
//!
//! Invariants:
//! - After the demo has ended, no member runs and no directory is left.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use quorate::{Client, Health};
use quorate_tests::turn;
use quorate_tests::wait::{PATIENCE, until};
use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use serde_json::Value as Json;

fn demo(temp_dir: &Path, flags: &[&str]) -> Child {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.args(["demo", "--output", "json"]).args(flags).env("TMPDIR", temp_dir);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap()
}

/// The process id of a member, if the demo names it in this line.
fn process_id(line: &Json) -> Option<Pid> {
    let text = line["text"].as_str().unwrap();
    let (_, after) = text.split_once("is process ")?;
    Pid::from_raw(after.split(',').next().unwrap().parse().unwrap())
}

fn nothing_is_left(temp_dir: &Path, members: &[Pid]) {
    assert_eq!(members.len(), 3);
    for member in members {
        assert!(test_kill_process(*member).is_err(), "{member:?} still runs");
    }
    assert_eq!(std::fs::read_dir(temp_dir).unwrap().count(), 0, "the directory is left");
}

#[test]
fn the_demo_checks_its_claims_and_cleans_up() {
    turn::alone();
    let temp_dir = tempfile::tempdir().unwrap();
    let mut child = demo(temp_dir.path(), &["--writes", "50"]);
    let lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
    let lines: Vec<Json> = lines.map(|line| serde_json::from_str(&line).unwrap()).collect();
    let status = child.wait().unwrap();
    let checked = lines.iter().filter(|line| line["kind"] == "checked").count();
    assert!(status.success(), "{status}: {lines:#?}");
    assert_eq!(checked, 7, "{lines:#?}");
    let said = |words: &str| lines.iter().any(|line| line["text"].as_str().unwrap().contains(words));
    assert!(said("killed n") && said("longest time between two acknowledged writes"), "{lines:#?}");
    assert!(said("docs/start/concepts.md") && !said("make example"), "{lines:#?}");
    assert!(said("read back and equal, 0 lost") && said("its lease ended"), "{lines:#?}");
    assert!(said("the rollout went back") && said("orders-1 has refused"), "{lines:#?}");
    nothing_is_left(temp_dir.path(), &lines.iter().filter_map(process_id).collect::<Vec<_>>());
}

#[test]
fn ctrl_c_stops_the_members_and_removes_the_directory() {
    turn::half();
    let temp_dir = tempfile::tempdir().unwrap();
    let mut child = demo(temp_dir.path(), &["--writes", "1000000"]);
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let mut members = Vec::new();
    while members.len() < 3 {
        let line: Json = serde_json::from_str(&lines.next().unwrap().unwrap()).unwrap();
        members.extend(process_id(&line));
    }
    kill_process(Pid::from_child(&child), Signal::INT).unwrap();
    lines.for_each(drop);
    assert_eq!(child.wait().unwrap().code(), Some(130));
    nothing_is_left(temp_dir.path(), &members);
}

/// A demo that keeps running. Dropping it sends Ctrl-C, so that a failed test leaves no member behind.
struct KeptDemo(Child);

impl KeptDemo {
    fn interrupt(&mut self) -> Option<i32> {
        if self.0.try_wait().unwrap().is_none() {
            kill_process(Pid::from_child(&self.0), Signal::INT).unwrap();
        }
        self.0.wait().unwrap().code()
    }
}

impl Drop for KeptDemo {
    fn drop(&mut self) {
        self.interrupt();
    }
}

/// The text after these words, in the line that has them.
fn after<'a>(lines: &'a [Json], words: &str) -> &'a str {
    lines.iter().find_map(|line| line["text"].as_str().unwrap().split_once(words)).unwrap().1
}

async fn health_becomes(client: &Client, service: &str, id: &str, health: Health, note: &str) {
    until("the health of an instance", || async {
        let instances = client.service(service).worst(Health::Maintenance).resolve().await.unwrap().instances;
        let instance = instances.into_iter().find(|instance| instance.id == id).unwrap();
        if instance.health == health && instance.health_note.contains(note) { Ok(()) } else { Err(instance) }
    })
    .await;
}

/// Waits until the key has been written this many more times.
async fn is_written(client: &Client, key: &str, times: i64) {
    let version = async || client.get(key).await.unwrap().kv.map_or(0, |kv| kv.version);
    let wanted = version().await + times;
    until("writes of the scene", || async { if version().await >= wanted { Ok(()) } else { Err(key) } }).await;
}

async fn the_lock_changes_hands_after_a_forced_release(client: &Client) {
    let contended = async |above| {
        until("a holder and two waiters", || async {
            let info = client.lock_info("jobs/invoices").await.unwrap();
            let token = info.holders.first().and_then(|holder| holder.token);
            token.filter(|token| token.0 > above && info.waiting == 2).ok_or(info)
        })
        .await
    };
    let token = contended(0).await;
    client.lock_force_release("jobs/invoices").token(token).await.unwrap();
    contended(token.0).await;
}

#[tokio::test]
async fn a_kept_cluster_has_a_scene_that_survives_its_user() {
    turn::half();
    let temp_dir = tempfile::tempdir().unwrap();
    let mut kept = KeptDemo(demo(temp_dir.path(), &["--keep", "--writes", "1"]));
    let mut stdout = BufReader::new(kept.0.stdout.take().unwrap()).lines();
    let mut lines: Vec<Json> = Vec::new();
    while lines.last().is_none_or(|line| line["kind"] != "console") {
        lines.push(serde_json::from_str(&stdout.next().unwrap().unwrap()).unwrap());
    }
    let endpoints: Vec<&str> = after(&lines, "export QUORATE_ENDPOINTS=").split(',').collect();
    assert_eq!(lines.last().unwrap()["url"], format!("http://{}/ui/", endpoints[0]));
    let client = Client::builder().endpoints(&endpoints).deadline(PATIENCE).build().unwrap();

    assert_eq!(client.services().await.unwrap().len(), 5);
    assert!(client.get("/config/features/checkout").await.unwrap().kv.unwrap().version >= 3);
    let image = client.get("/config/web/pixel.gif").await.unwrap().into_value().unwrap();
    assert!(std::str::from_utf8(&image).is_err());
    health_becomes(&client, "search", "search-2", Health::Maintenance, "index").await;
    health_becomes(&client, "payments", "payments-2", Health::Warning, "slowly").await;
    health_becomes(&client, "orders", "orders-3", Health::Critical, "HTTP 503").await;
    until("a scheduler", || async { client.election("scheduler").leader().await.unwrap().ok_or("none") }).await;

    let last_member = Pid::from_raw(after(&lines, "n3: kill -9 ").parse().unwrap()).unwrap();
    kill_process(last_member, Signal::KILL).unwrap();
    client.set_maintenance("search", "search-2", false, "").await.unwrap();
    client.put("/stats/web-1/requests", "edited").await.unwrap();
    tokio::join!(
        the_lock_changes_hands_after_a_forced_release(&client),
        is_written(&client, "/stats/web-2/requests", 3),
        health_becomes(&client, "search", "search-2", Health::Passing, ""),
    );
    assert_eq!(client.get("/stats/web-1/requests").await.unwrap().into_value().unwrap(), "edited");

    assert_eq!(kept.interrupt(), Some(0));
    nothing_is_left(temp_dir.path(), &lines.iter().filter_map(process_id).collect::<Vec<_>>());
}
