//! Instances that some or all members cannot reach.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;
use quorate_proto::v1;
use quorate_proto::v1::Health;
use quorate_proto::v1::health_check::Kind;
use quorate_proto::{Key, LeaseId};
use quorate_server::config::Networks;
use quorate_state::command::{Command, Owner, Put};
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep, sleep_until};

use crate::authentication::run;
use crate::consul::TestAgent;
use crate::consul::sessions::expire;
use crate::discovery_checks::{HealthEndpoint, SILENT, check, register};
use crate::discovery_dns::{dig, serve};
use crate::discovery_support::{client, instance, register_permanently, watch_all};
use crate::harness::{Options, TestCluster, TestServer, soon, until_true};

/// The shortest time after which a check may remove its instance.
const REMOVE_AFTER_MS: u64 = 10_000;

fn count(known: &BTreeMap<String, v1::Instance>, health: Health) -> usize {
    known.values().filter(|instance| instance.health() == health).count()
}

async fn report(server: &TestServer, id: &str, health: Health) {
    let request =
        v1::ReportHealthRequest { service: "web".into(), id: id.into(), health: health.into(), ..Default::default() };
    client(server).report_health(request).await.unwrap();
}

/// Member 3 reaches no instance.
async fn cluster_with_a_lost_route() -> TestCluster {
    let mut cluster = TestCluster::plan(Options::sockets(3));
    cluster.config(3).check_networks = Networks(vec!["127.9.9.9/32".parse().unwrap()]);
    cluster.form().await;
    cluster.keep_leader().await;
    cluster
}

/// Registers 30 sound instances. False: one is critical though no two members saw it fail, as they may on a busy machine.
async fn sound_instances_stay_listed(cluster: &TestCluster, endpoint: &HealthEndpoint) -> bool {
    let server = &cluster[1];
    register(server, "first", vec![check(endpoint.http())]).await;
    let checks = |member: &TestServer| server.version_of(&format!("quorate.checkers/{}", member.id())) > 0;
    until_true("all members make checks", || cluster.members.values().all(checks)).await;
    for id in 1..30 {
        register(server, &format!("i{id}"), vec![check(endpoint.http())]).await;
    }
    let mut watch = watch_all(server, 0).await;
    let is_dropped = |it: &v1::Instance| {
        let is_confirmed = it.health_note.split_once("(probed by ").is_some_and(|(_, names)| names.contains(", "));
        it.health() == Health::Critical && it.health_note != "not checked yet" && !is_confirmed
    };
    let known = watch.until(|known, _| count(known, Health::Passing) == 30 || known.values().any(is_dropped)).await;
    count(&known, Health::Passing) == 30
}

#[cfg(debug_assertions)]
#[tokio::test(flavor = "multi_thread")]
async fn the_planted_bug_of_a_probe_that_decides_alone_is_found() {
    use quorate_state::flaw::Flaw;

    let (cluster, endpoint) = (cluster_with_a_lost_route().await, HealthEndpoint::start().await);
    cluster[3].discovery.spawn(async { Flaw::put_in(Some(Flaw::ProbeDecidesAlone)) }).await.unwrap();
    assert!(!sound_instances_stay_listed(&cluster, &endpoint).await);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_instance_that_most_members_reach_stays_listed() {
    let (cluster, endpoint) = (cluster_with_a_lost_route().await, HealthEndpoint::start().await);
    assert!(sound_instances_stay_listed(&cluster, &endpoint).await);
    let mut watch = watch_all(&cluster[1], 0).await;

    // Failures that two members see count, and start no protection.
    endpoint.respond_with(500);
    let known = watch.until(|known, protected| count(known, Health::Critical) == 30 && !protected).await;
    for instance in known.values() {
        assert!(instance.health_note.split_once("(probed by ").unwrap().1.contains(", "), "{instance:?}");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_that_falls_silent_is_protected_at_all_members() {
    let mut cluster = TestCluster::start().await;
    cluster.keep_leader().await;
    let [leader, restarted, _] = cluster.roles().await;
    let [early, late, failing] =
        [HealthEndpoint::start().await, HealthEndpoint::start().await, HealthEndpoint::start().await];
    let kinds = [
        ("early", early.http()),
        ("a", late.http()),
        ("b", late.http()),
        ("failing", failing.http()),
        ("ttl", Kind::TtlMs(1_000)),
    ];
    for (id, kind) in kinds {
        let remove_after_ms = if id == "failing" { REMOVE_AFTER_MS } else { 0 };
        register(&cluster[leader], id, vec![v1::HealthCheck { remove_after_ms, ..check(kind) }]).await;
    }
    let mut watch = watch_all(&cluster[leader], 0).await;
    watch.until(|known, _| count(known, Health::Passing) == 4).await;

    // Two silent instances of five are critical. With two more, all four pass.
    report(&cluster[leader], "ttl", Health::Passing).await;
    early.respond_with(SILENT);
    watch.until(|known, _| known["ttl"].health_note.contains("no report") && count(known, Health::Critical) == 2).await;
    late.respond_with(SILENT);
    let is_kept = |it: &&v1::Instance| it.health() == Health::Passing && !it.checks[0].note.is_empty();
    watch.until(|known, protected| protected && known.values().filter(is_kept).count() == 4).await;
    failing.respond_with(500);
    watch.until(|known, _| known["failing"].health() == Health::Critical).await;

    cluster.restart(restarted).await;
    sleep(Duration::from_millis(REMOVE_AFTER_MS + 2_000)).await;
    for server in cluster.members.values() {
        let known = watch_all(server, 0).await.until(|_, protected| protected).await;
        assert_eq!((known.len(), count(&known, Health::Passing)), (5, 4), "{known:?}");
        let listed = TestAgent::at(server).get("health/service/web?passing").await.json();
        assert_eq!(listed.as_array().unwrap().len(), 4);
    }

    late.respond_with(200);
    watch.until(|known, protected| !protected && known.len() == 4 && count(known, Health::Critical) == 2).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn expired_instances_stay_in_the_lists_of_consul_and_after_a_restart_until_the_protection_ends() {
    let mut cluster = TestCluster::start().await;
    cluster.keep_leader().await;
    let [leader, restarted, _] = cluster.roles().await;
    let leases = put_leased(&cluster[leader], 1..=3).await;
    let (agent, path) = (TestAgent::at(&cluster[leader]), "health/service/web?passing");
    let before = agent.get(path).await.json();
    assert_eq!(before.as_array().unwrap().len(), 3);
    let record = format!("quorate.protected/web/{:016x}", cluster[leader].revision() + 1);
    for lease in leases {
        expire(&cluster[leader], lease).await;
    }
    until_true("all members protect", || cluster[restarted].version_of("quorate.protections") >= 3).await;

    cluster.restart(restarted).await;
    for server in cluster.members.values() {
        watch_all(server, 0).await.until(|known, protected| protected && known.len() == 3).await;
        let agent = TestAgent::at(server);
        assert_eq!(agent.get(path).await.json(), before);
        assert!(agent.get("catalog/services").await.json().get("web").is_some());
    }

    // The end changes no key of the service, but a blocking query must see it.
    let mut answer = agent.get(path).await;
    expire(&cluster[leader], cluster[leader].local(&record).unwrap().meta.lease.unwrap()).await;
    while answer.json() == before {
        let index = answer.index();
        answer = agent.get(&format!("{path}&index={index}&wait=30s")).await;
        assert!(answer.index() > index);
    }
    assert_eq!(answer.text(), "[]");
    watch_all(&cluster[restarted], 0).await.until(|known, protected| !protected && known.is_empty()).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_protection_of_silent_instances_ends_after_its_time() {
    let server = TestServer::single().await;
    server.put("/services/web", r#"{"protect_for_s":1}"#, soon()).await.unwrap();
    for id in ["a", "b", "c"] {
        register(&server, id, vec![check(Kind::TtlMs(1_000))]).await;
        report(&server, id, Health::Passing).await;
    }
    watch_all(&server, 0).await.until(|known, protected| !protected && count(known, Health::Critical) == 3).await;
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn time_without_a_quorum_ends_no_check_and_removes_no_instance() {
    let cluster = TestCluster::start().await;
    cluster.keep_leader().await;
    let leader = cluster.leader().await;
    let dying = v1::HealthCheck { remove_after_ms: REMOVE_AFTER_MS, ..check(Kind::TtlMs(REMOVE_AFTER_MS)) };
    register(&cluster[leader], "passing", vec![dying.clone()]).await;
    register(&cluster[leader], "critical", vec![dying]).await;
    report(&cluster[leader], "passing", Health::Passing).await;
    cluster.agree().await;
    let versions = || ["passing", "critical"].map(|id| cluster[leader].version_of(&format!("/services/web/{id}")));
    let (before, due) = (versions(), Instant::now() + Duration::from_millis(REMOVE_AFTER_MS));

    cluster.net.partition(&[leader], &cluster.others(leader));
    sleep_until(due).await;
    cluster.net.heal();
    sleep_until(due + Duration::from_secs(2)).await;
    assert_eq!(versions(), before);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn targets_that_never_answer_delay_no_other_check() {
    quorate_base::net::open_files::raise_limit();
    let server = TestServer::single().await;
    let (dead, sound) = (HealthEndpoint::start().await, HealthEndpoint::start().await);
    dead.respond_with(SILENT);
    let slow = v1::HealthCheck { interval_ms: 60_000, timeout_ms: 60_000, ..check(dead.http()) };
    let dead_instance = |id| v1::Instance { checks: vec![slow.clone(); 16], ..instance("dead", &format!("i{id}")) };
    join_all((0..6).map(|id| register_permanently(&server, dead_instance(id)))).await;
    until_true("all probes wait", || dead.connections.load(Ordering::SeqCst) >= 96).await;

    register(&server, "probed", vec![check(sound.http())]).await;
    register(&server, "ttl", vec![check(Kind::TtlMs(1_000))]).await;
    report(&server, "ttl", Health::Passing).await;
    let mut watch = watch_all(&server, 0).await;
    watch
        .until(|known, _| known["probed"].health() == Health::Passing && known["ttl"].health() == Health::Critical)
        .await;
    assert_eq!(server.version_of("/services/dead/i0"), 1, "no probe of a dead target has ended yet");
    server.stop().await;
}

async fn put_leased(server: &TestServer, ids: impl IntoIterator<Item = i64>) -> Vec<LeaseId> {
    let mut leases = Vec::new();
    for id in ids {
        let (key, lease) = (Key::new(format!("/services/web/i{id}")).unwrap(), LeaseId::new(id).unwrap());
        let value = r#"{"address":"10.0.0.1","port":80,"health":"passing"}"#;
        run(server, Command::Put(Put::new(key, value.into(), Owner::Ttl { lease, ttl_ms: 600_000 }))).await;
        leases.push(lease);
    }
    leases
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_knows_only_some_losses_ends_no_protection_at_the_others() {
    let mut cluster = TestCluster::start().await;
    cluster.keep_leader().await;
    let [leader, restarted, _] = cluster.roles().await;
    let leases = put_leased(&cluster[leader], 1..=4).await;
    let first = cluster[leader].revision() + 1;
    for lease in leases {
        expire(&cluster[leader], lease).await;
    }
    let raised = async |server: &TestServer, times| {
        until_true("members raise the index", || server.version_of("quorate.protections") >= times).await;
    };
    raised(&cluster[leader], 3).await;
    cluster[restarted].kv().compact(v1::CompactRequest { revision: first, ..Default::default() }).await.unwrap();
    cluster[restarted].put("/after-the-compaction", "", soon()).await.unwrap();
    until_true("the compaction is applied", || cluster[restarted].version_of("/after-the-compaction") == 1).await;
    cluster.restart(restarted).await;
    raised(&cluster[leader], 4).await;

    // The restarted member now counts two losses, and the others three.
    put_leased(&cluster[leader], [4]).await;
    raised(&cluster[leader], 5).await;
    assert!(cluster[leader].local(&format!("quorate.protected/web/{first:016x}")).is_some());
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_instance_is_listed_while_its_port_is_open() {
    let server = TestServer::single().await;
    let (agent, dns, mut programs) = (TestAgent::at(&server), serve(&server), Vec::new());
    for id in 1..=5 {
        programs.push(TcpListener::bind(quorate_tests::address::free()).await.unwrap());
        let (at, lease) = (programs[programs.len() - 1].local_addr().unwrap(), LeaseId::new(id).unwrap());
        let (key, value) = (Key::new(format!("/services/web/i{id}")).unwrap(), format!(r#"{{"address":"{at}"}}"#));
        run(&server, Command::Put(Put::new(key, value.into(), Owner::Ttl { lease, ttl_ms: 600_000 }))).await;
    }
    let mut watch = watch_all(&server, 0).await;
    let mut until_listed = async |count: usize| {
        watch.until(|known, protected| protected && known.len() == count && known.values().all(|it| !it.spare)).await;
        let mut answer = agent.get("health/service/web?passing").await;
        while answer.json().as_array().unwrap().len() != count {
            let index = answer.index();
            answer = agent.get(&format!("health/service/web?passing&index={index}&wait=30s")).await;
            assert!(answer.index() > index);
        }
        assert_eq!(dig(dns, "web.service.q.example SRV").await.answers().len(), count);
    };
    for id in 3..=5 {
        expire(&server, LeaseId::new(id).unwrap()).await;
    }
    until_listed(5).await;

    let last = programs[4].local_addr().unwrap();
    programs.truncate(2);
    until_listed(2).await;
    let _again = TcpListener::bind(last).await.unwrap();
    until_listed(3).await;
    server.stop().await;
}
