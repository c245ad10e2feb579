//! The leader's job for hosts whose agents fail. The tests hold and end the leases of the agents themselves.

use std::collections::BTreeMap;

use quorate_discovery::WithServices as _;
use quorate_member::holds::{SessionChecks, SessionRecord};
use quorate_member::new_lease_id;
use quorate_proto::{LeaseId, v1};
use quorate_services::{DiscoveryError, Health, Maintenance};
use quorate_state::command::{Command, LeaseEnd, Owner, Principal, Put};
use quorate_tests::wait::until;

use super::{entry, host, is_unknown, listed, on, put};
use crate::authentication::run;
use crate::discovery_consul::services;
use crate::discovery_support::watch_all;
use crate::harness::{Options, TestCluster, TestServer, until_true};

/// Joins as an agent with the instance `web`.
pub(super) async fn join(server: &TestServer, name: &str) -> LeaseId {
    let lease = new_lease_id();
    let owner = Owner::Ttl { lease, ttl_ms: 3_600_000 };
    run(server, Command::Put(Put::new(host(name).alive_key(), r#"{"version":"1"}"#.into(), owner))).await;
    let checks = [("web", "http", Health::Passing), ("", "disk", Health::Passing)];
    services(server).register_in_catalog(entry(name, Some("web"), &checks)).await.unwrap();
    lease
}

async fn expire(server: &TestServer, leases: &[LeaseId]) {
    run(server, Command::LeaseRevoke { leases: leases.to_vec(), cause: LeaseEnd::Expired }).await;
}

/// Creates a session, and returns the key of its record. Without checks it depends on the agent.
async fn session(server: &TestServer, host: &str, checks: &[&str]) -> Result<String, DiscoveryError> {
    let has_node_check = checks.is_empty();
    let checks = SessionChecks { node: checks.iter().map(|&id| id.to_owned()).collect(), ..SessionChecks::default() };
    let mut record = SessionRecord { node: host.to_owned(), has_node_check, checks, ..SessionRecord::default() };
    services(server).bind_session(&mut record).await?;
    let call = server.call_as(Principal::Nobody);
    let id = call.holding_sessions().create(record, None).await?;
    call.barrier().await?;
    Ok(format!("quorate.sessions/{id}"))
}

async fn until_gone(server: &TestServer, key: &str) {
    until_true(&format!("{key} is gone"), || server.version_of(key) == 0).await;
}

/// A letter for each host, in order: passing, kept by a protection, critical, or in maintenance.
fn letters(known: &BTreeMap<String, v1::Instance>) -> String {
    let letter = |instance: &v1::Instance| match instance.health() {
        v1::Health::Passing if instance.expired => 'k',
        v1::Health::Passing => 'p',
        v1::Health::Maintenance => 'm',
        _ => 'c',
    };
    known.values().map(|it| (&it.host, letter(it))).collect::<BTreeMap<_, _>>().into_values().collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_agent_or_check_ends_only_its_own_sessions_and_instances() {
    let server = TestServer::single().await;
    let lease = join(&server, "a").await;
    for stranger in [on(&server, "c"), services(&server)] {
        assert!(is_unknown(&stranger.deregister_consul("web").await), "only its host reaches the instance of an agent");
    }
    join(&server, "b").await;
    let mut keys = Vec::new();
    for (name, checks) in [("a", &[][..]), ("a", &["disk"]), ("a", &["http"]), ("b", &[]), ("no-agent", &[])] {
        keys.push(session(&server, name, checks).await.unwrap());
    }
    let only_these_end = async |count: usize| {
        until_gone(&server, &keys[count - 1]).await;
        assert!(keys[count..].iter().all(|key| server.version_of(key) > 0), "{count}");
    };
    let mut watch = watch_all(&server, 0).await;
    expire(&server, &[lease]).await;
    watch.until(|known, _| letters(known) == "cp").await;
    only_these_end(1).await;
    services(&server).register_in_catalog(entry("a", None, &[("", "disk", Health::Critical)])).await.unwrap();
    only_these_end(2).await;
    services(&server).remove_catalog_check(&host("a"), "http").await.unwrap();
    only_these_end(3).await;
    for (checks, says) in [(&[][..], "'serfHealth' is in critical"), (&["disk"], "critical"), (&["http"], "Missing")] {
        assert!(session(&server, "a", checks).await.unwrap_err().to_string().contains(says), "{says}");
    }
    join(&server, "a").await;
    services(&server).remove_host(&host("b")).await.unwrap();
    watch.until(|known, _| letters(known) == "p").await;
    only_these_end(4).await;
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_check_that_fails_only_for_a_moment_ends_its_sessions() {
    let server = TestServer::single().await;
    join(&server, "a").await;
    // After the end of the first session, the job follows the changes.
    let first = session(&server, "a", &["disk"]).await.unwrap();
    services(&server).remove_catalog_check(&host("a"), "disk").await.unwrap();
    until_gone(&server, &first).await;
    for (instance, check) in [("web", "http"), ("", "disk")].repeat(5) {
        let report = async |health| {
            services(&server).register_in_catalog(entry("a", None, &[(instance, check, health)])).await.unwrap();
        };
        report(Health::Passing).await;
        let key = session(&server, "a", &[check]).await.unwrap();
        report(Health::Critical).await;
        report(Health::Passing).await;
        until_gone(&server, &key).await;
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mass_failure_keeps_instances_but_no_sessions_also_under_a_new_leader() {
    let mut cluster = TestCluster::with(Options::sockets(3)).await;
    let [leader, follower, restarted] = cluster.roles().await;
    let (server, mut leases) = (&cluster[follower], Vec::new());
    for name in ["a", "b", "c", "d", "e", "f"] {
        leases.push(join(server, name).await);
    }
    let [early, late] = [session(server, "b", &[]).await.unwrap(), session(server, "f", &[]).await.unwrap()];
    services(server).register_in_catalog(entry("e", None, &[("web", "http", Health::Critical)])).await.unwrap();
    let mut watch = watch_all(server, 0).await;
    expire(server, &leases[..1]).await;
    watch.until(|known, is_protected| letters(known) == "cpppcp" && !is_protected).await;
    expire(server, &leases[1..5]).await;
    let all_are_kept = |known: &BTreeMap<_, _>, is_protected: bool| {
        assert!(!letters(known)[1..4].contains('c'), "they never leave the answers");
        letters(known) == "kkkkcp" && is_protected
    };
    watch.until(all_are_kept).await;
    until_gone(server, &early).await;

    cluster.restart(restarted).await;
    cluster.kill(leader).await;
    cluster.leader_among(&[follower, restarted]).await;
    let server = &cluster[restarted];
    expire(server, &leases[5..]).await;
    watch.until(|known, _| letters(known) == "kkkkck").await;
    until_gone(server, &late).await;
    services(server).maintain_host(&host("f"), Some(Maintenance::default())).await.unwrap();
    watch.until(|known, _| letters(known) == "kkkkcm").await;
    for name in ["a", "b"] {
        join(server, name).await;
    }
    watch.until(|known, is_protected| letters(known) == "ppcccm" && !is_protected).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_protection_ends_with_its_time_and_a_failed_host_after_three_days() {
    let server = TestServer::single().await;
    put(&server, "/services/web", r#"{"protect_for_s":1}"#).await;
    let leases = [join(&server, "a").await, join(&server, "b").await, join(&server, "c").await];
    expire(&server, &leases).await;
    watch_all(&server, 0).await.until(|known, is_protected| letters(known) == "ccc" && !is_protected).await;
    put(&server, "/services/@hosts/a", r#"{"agent":{"failed_ms":1},"maintenance":{}}"#).await;
    put(&server, "/services/@hosts/b", r#"{"agent":{"failed_ms":1}}"#).await;
    until_gone(&server, "/services/@hosts/b").await;
    let others_stay = || async {
        let all = listed(&server).await;
        if all == ["a a.example Maintenance", "c c.example Critical"] { Ok(()) } else { Err(all) }
    };
    until("the other hosts stay", others_stay).await;
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_without_a_lease_keeps_no_host_alive() {
    let server = TestServer::single().await;
    join(&server, "a").await;
    put(&server, "/services/@hosts/a/alive", "").await;
    watch_all(&server, 0).await.until(|known, _| letters(known) == "c").await;
    assert_eq!(server.version_of("/services/@hosts/a/alive"), 0);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_record_without_owners_depends_on_the_oldest_check() {
    let server = TestServer::single().await;
    join(&server, "a").await;
    let [stranger] = super::users(&server, [("stranger", "/services/api")]).await;
    let root = server.call_as(Principal::Cluster);
    let old_session = async |check: &str| {
        let checks = SessionChecks { node: vec![check.to_owned()], ..SessionChecks::default() };
        let record = SessionRecord { node: "a".to_owned(), checks, ..SessionRecord::default() };
        let id = root.holding_sessions().create(record, None).await.unwrap();
        root.barrier().await.unwrap();
        format!("quorate.sessions/{id}")
    };
    let (of_host, of_service) = (old_session("disk").await, old_session("http").await);
    for health in [Health::Critical, Health::Passing] {
        let namesakes = entry("a", Some("api"), &[("api", "http", health), ("api", "disk", health)]);
        stranger.register_in_catalog(namesakes).await.unwrap();
        until_gone(&server, &old_session("missing").await).await;
        assert_eq!([server.version_of(&of_host), server.version_of(&of_service)], [1, 1]);
    }
    root.services().deregister_from_catalog(&host("a"), "web", None).await.unwrap();
    until_gone(&server, &of_service).await;
    server.stop().await;
}
