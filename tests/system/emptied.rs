//! A cluster loses its data and starts again at the same address, with lower revisions than its clients have seen.
//!
//! Regression: every stream waited for the old revision, and missed all changes until then.
//!
//! Invariants:
//! - Each test has its own member.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Stdio};

use quorate_tests::cluster::Cluster;
use quorate_tests::wait::until;

use crate::support::{quorate, run, start};

async fn empty(cluster: &mut Cluster) {
    cluster.kill(0);
    std::fs::remove_dir_all(&cluster.places[0].data).unwrap();
    cluster.run_all().await;
}

fn lines(child: &mut Child) -> impl Iterator<Item = String> + use<> {
    BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap)
}

#[tokio::test]
async fn holds_are_lost_and_registrations_come_back() {
    let mut cluster = Cluster::start(1).await;
    for value in 0..50 {
        run(&cluster, &["put", "/a", &value.to_string()]);
    }
    let (mut leader, _) = start(&cluster, &["elect", "db", "me", "--ttl", "2s"]);
    // The client renews this lease only every twenty minutes, so only the watch of the key can notice the loss.
    let (mut holder, _) = start(&cluster, &["lock", "jobs", "--ttl", "1h"]);
    let register = ["service", "register", "web", "w1", "--address", "10.0.0.1", "--port", "80", "--ttl", "3s"];
    let (mut registered, _) = start(&cluster, &register);
    empty(&mut cluster).await;
    assert_eq!(leader.wait().unwrap().code(), Some(8));
    let ended = until("the lock to be lost", || std::future::ready(holder.try_wait().unwrap().ok_or("still held")));
    assert_eq!(ended.await.code(), Some(8));
    until("the instance to be back", || async {
        let (code, stdout, stderr) = run(&cluster, &["service", "resolve", "web"]);
        if code == 0 && stdout.contains("w1") { Ok(()) } else { Err(stderr) }
    })
    .await;
    registered.kill().unwrap();
    registered.wait().unwrap();
}

#[tokio::test]
async fn streams_end_or_go_on_with_the_new_state() {
    let mut cluster = Cluster::start(1).await;
    for value in 0..50 {
        run(&cluster, &["put", "/a", &value.to_string()]);
    }
    let stream = |arguments: &[&str]| {
        quorate(&cluster, arguments).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    };
    let mut watch = stream(&["watch", "--subtree", "/", "--from", "51"]);
    let mut leaders = stream(&["elect", "db", "--observe"]);
    let mut services = stream(&["service", "watch", "web"]);
    let (mut seen, mut led, mut found) = (lines(&mut watch), lines(&mut leaders), lines(&mut services));
    assert!(seen.next().unwrap().contains("/a = 49"));
    assert_eq!(led.next().unwrap(), "nobody leads");
    assert!(found.next().unwrap().contains("no instance yet"));
    let client = cluster.client().await;
    let reflector = client.reflector("/").await.unwrap();

    empty(&mut cluster).await;
    run(&cluster, &["put", "/new", "1"]);
    let ended = watch.wait_with_output().unwrap();
    let said = String::from_utf8(ended.stderr).unwrap();
    assert!(ended.status.code() == Some(1) && said.contains("emptied or restored"), "{said}");
    until("the reflector to show the new state", || async {
        let tree = reflector.snapshot();
        if tree.get("/new").is_some() && tree.get("/a").is_none() { Ok(()) } else { Err(tree.len()) }
    })
    .await;
    let (mut leader, _) = start(&cluster, &["elect", "db", "host-9"]);
    assert!(led.next().unwrap().ends_with("host-9"));
    let register = ["service", "register", "web", "w1", "--address", "10.0.0.1", "--port", "80", "--permanent"];
    assert_eq!(run(&cluster, &register).0, 0);
    assert!(found.by_ref().take(3).any(|line| line.contains("w1")));
    for child in [&mut leaders, &mut services, &mut leader] {
        child.kill().unwrap();
        child.wait().unwrap();
    }
}
