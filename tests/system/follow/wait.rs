//! `quorate wait`.

use quorate::{Health, Instance};
use quorate_tests::cluster::Cluster;
use rustix::process::Signal;
use serde_json::json;

use super::Running;
use crate::support::json;

#[tokio::test]
async fn each_wait_ends_when_its_condition_holds() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    let register = async |id: &str, health| {
        drop(
            client
                .register(Instance::new("db", id).address("10.0.0.1").port(1).health(health))
                .permanent()
                .await
                .unwrap(),
        );
    };
    client.put("/state", "done\n").await.unwrap();
    register("a", Health::Passing).await;
    register("b", Health::Critical).await;
    let waits: [(&[&str], &str); 6] = [
        (&["key", "/new"], "/new does not exist"),
        (&["key", "/state", "--value", "done"], "differs only in a line break"),
        (&["key", "/state", "--absent"], "/state exists"),
        (&["service", "db", "--healthy", "2"], "db has 1 of 2"),
        (&["leader", "jobs"], "jobs has no leader"),
        (&["key", "/never"], "/never does not exist"),
    ];
    let mut running = waits.map(|(condition, _)| Running::start(&cluster, &[&["wait"], condition].concat()));
    let mut limited = Running::start(&cluster, &["wait", "key", "/never", "--timeout", "1s"]);
    for (wait, (_, missing)) in running.iter().zip(waits) {
        wait.says(missing).await;
    }
    // On a slow machine the first answer may come too late.
    let (code, said) = (limited.ended().await, limited.output());
    assert_eq!(code, Some(if said.contains("after 1s: /never does not exist") { 4 } else { 5 }), "{said}");

    client.put("/new", "1").await.unwrap();
    client.put("/state", "done").await.unwrap();
    assert_eq!((running[0].ended().await, running[1].ended().await), (Some(0), Some(0)));
    client.delete("/state").await.unwrap();
    register("c", Health::Warning).await;
    let _leadership = client.election("jobs").campaign("me").await.unwrap();
    for wait in &mut running[2..5] {
        assert_eq!(wait.ended().await, Some(0));
    }
    assert_eq!(running[5].end_by(Signal::INT).await, Some(130));

    assert_eq!(json(&cluster, &["wait", "key", "/new"])["kv"]["value"], "1");
    assert_eq!(json(&cluster, &["wait", "service", "db"])["ids"], json!(["a", "c"]));
    assert_eq!(json(&cluster, &["wait", "leader", "jobs"])["value"], "me");
    assert!(json(&cluster, &["wait", "leader"])["raft_term"].as_u64().unwrap() > 0);
}
