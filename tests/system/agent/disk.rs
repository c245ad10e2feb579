//! The data directory is only a copy.

use std::os::unix::fs::symlink;

use quorate_tests::agent::Agent;
use quorate_tests::cluster::Cluster;
use quorate_tests::tmpfs::Tmpfs;
use quorate_tests::wait::until;

use super::{REGISTER, door, expect, listed, until_listed, with_ttl};

fn agent_on(disk: &Tmpfs, cluster: &Cluster) -> Agent {
    let agent = Agent::new("h1", &cluster.endpoints());
    std::fs::create_dir(disk.data()).unwrap();
    symlink(disk.data(), agent.path("data")).unwrap();
    agent
}

#[tokio::test]
#[ignore = "slow: mounts a file system, which needs root"]
async fn an_agent_starts_and_registers_on_a_full_disk() {
    let (disk, cluster) = (Tmpfs::mount(1).unwrap(), Cluster::start(1).await);
    let mut agent = agent_on(&disk, &cluster);
    disk.fill();
    agent.start().await;
    agent.wait_for_log("cannot write").await;
    expect(&agent.web(), REGISTER, &with_ttl("api", "1h"), 200).await;
    assert_eq!(listed(&agent.web(), "api").await, ["h1/api:80 passing"]);
    disk.unfill();
    let stored = || std::fs::read_to_string(disk.data().join("agent.json")).unwrap_or_default();
    until("the copy", || async { stored().find("service:api").ok_or(()) }).await;
}

#[tokio::test]
#[ignore = "slow: mounts a file system, which needs root"]
async fn results_do_not_wait_for_a_disk_that_hangs() {
    let (disk, cluster) = (Tmpfs::freezable(16), Cluster::start(1).await);
    let mut agent = agent_on(&disk, &cluster);
    agent.start().await;
    let _frozen = disk.freeze();
    let (web, door, api) = (agent.web(), door(&cluster), with_ttl("api", "1s"));
    tokio::join!(expect(&web, REGISTER, &api, 200), until_listed(&door, "api", &["h1/api:80 critical"]));
}

#[tokio::test]
async fn a_kill_keeps_a_reported_failure_and_the_file_has_no_password() {
    let cluster = Cluster::start(1).await;
    let mut agent = Agent::new("h1", &cluster.endpoints()).with(&["--lease-ttl=1h"]);
    agent.start().await;
    let (web, file) = (agent.web().with_header("authorization", "Basic YTpi"), agent.path("data/agent.json"));
    expect(&web, REGISTER, &with_ttl("api", "1h"), 200).await;
    expect(&web, "PUT /v1/agent/check/fail/service:api", "", 200).await;
    agent.process().kill();
    let mut stored: serde_json::Value = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
    assert_eq!(stored["entries"]["api"]["login"], "agent");
    // Version 0.4.0 wrote this.
    stored["entries"]["api"]["login"] = serde_json::json!({"authorization": "Basic YTpi"});
    std::fs::write(&file, stored.to_string()).unwrap();
    agent.start().await;
    assert_eq!(listed(&agent.web(), "api").await, ["h1/api:80 critical"]);
    assert!(!std::fs::read_to_string(&file).unwrap().contains("YTpi"));
}
