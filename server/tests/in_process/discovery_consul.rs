//! Writes by the ids of Consul's API, below its door: merged checks, TTL keys, moves, conflicts, races and rights.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::join_all;
use quorate_discovery::{Services, WithServices as _};
use quorate_member::Freshness;
use quorate_proto::v1::health_check::Kind;
use quorate_proto::{Key, Path, v1};
use quorate_server::config::{AuditTarget, Config, UsageLimits};
use quorate_services::{Check, ConsulOrigin, DiscoveryError, Document, Health, ListedInstance};
use quorate_state::accounts::{Access, AccountChange, Right};
use quorate_state::command::{Command, Owner, Principal, Put, Span};
use quorate_tests::wait::until;
use tonic::{Code, Status};

use crate::authentication::{run, secure};
use crate::discovery_support::{Registration, client, instance, register_permanently, registration_of, watch_all};
use crate::harness::{TestCluster, TestServer, test_config};

const HOUR_MS: u64 = 3_600_000;

pub fn services(server: &TestServer) -> Services {
    server.call_as(Principal::Nobody).services()
}

pub fn ttl(id: &str, status: Health) -> Check {
    Check { id: id.to_owned(), ttl_ms: Some(HOUR_MS), status, ..Check::default() }
}

pub fn document(name: &str, id: &str, checks: Vec<Check>) -> Document {
    let consul = Some(ConsulOrigin { name: name.to_owned(), id: id.to_owned(), ..ConsulOrigin::default() });
    Document { consul, checks, ..Document::new("10.0.0.1".to_owned(), 80) }
}

async fn found(server: &TestServer, id: &str) -> Arc<ListedInstance> {
    let found = server.call_as(Principal::Cluster).services().find_consul(id, Freshness::LINEARIZABLE).await;
    found.unwrap().expect("the id is known")
}

/// Writes a document as a key, past all rules for ids.
async fn write(server: &TestServer, key: &'static str, document: &Document) {
    run(server, Command::Put(Put::new(Key::new(key).unwrap(), document.write().unwrap().into(), Owner::None))).await;
}

/// The checks of an instance, as `id status output`.
async fn results(server: &TestServer, id: &str) -> Vec<String> {
    let shown = |check: &Check| format!("{} {:?} {}", check.id, check.status, check.note).trim_end().to_owned();
    found(server, id).await.document.checks.iter().map(shown).collect()
}

/// The positions that have a TTL key.
fn ttl_keys(server: &TestServer, instance: &str) -> Vec<usize> {
    (0..16).filter(|at| server.version_of(&format!("quorate.ttl/{instance}/{at}")) > 0).collect()
}

async fn report(server: &TestServer, check: &str, health: v1::Health) -> Result<v1::Health, Status> {
    let (service, id, note) = ("web".to_owned(), "a".to_owned(), "said".to_owned());
    let request = v1::ReportHealthRequest { service, id, health: health.into(), note, check: check.to_owned() };
    Ok(client(server).report_health(request).await?.into_inner().health())
}

fn native_ttl(id: &str) -> v1::HealthCheck {
    v1::HealthCheck { kind: Some(Kind::TtlMs(HOUR_MS)), id: id.to_owned(), ..Default::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn checks_keep_their_results_and_their_ttl_keys_when_others_come_and_go() {
    let server = TestServer::single().await;
    let services = services(&server);
    let first = document("Web", "a", vec![ttl("x", Health::Critical), ttl("y", Health::Passing)]);
    services.register_consul(first.clone(), false).await.unwrap();
    assert_eq!(ttl_keys(&server, "web/a"), [1], "a check that starts as passing has its key");
    services.report_consul("y", Health::Warning, "slow").await.unwrap();

    let versions = || ["/services/web/a", "quorate.ttl/web/a/1"].map(|key| server.version_of(key));
    let before = versions();
    services.register_consul(first, false).await.unwrap();
    services.register_consul(document("Web", "a", Vec::new()), false).await.unwrap();
    services.report_consul("y", Health::Warning, "slow").await.unwrap();
    services.add_consul_check("a", ttl("y", Health::Critical)).await.unwrap();
    services.maintain_consul("a", None).await.unwrap();
    assert_eq!(versions(), before, "repetitions write nothing");

    services.add_consul_check("a", ttl("z", Health::Critical)).await.unwrap();
    assert_eq!(results(&server, "a").await, ["x Critical", "y Warning slow", "z Critical"]);
    services.remove_consul_check("x").await.unwrap();
    assert_eq!(ttl_keys(&server, "web/a"), [0], "the key of y has moved, and z has not got it");
    assert!(matches!(services.report_consul("x", Health::Passing, "").await, Err(DiscoveryError::NotFound { .. })));

    services.maintain_consul("a", Some("new disk")).await.unwrap();
    services.maintain_consul("a", Some("another reason")).await.unwrap();
    services.register_consul(document("shop", "a", vec![ttl("y", Health::Passing)]), true).await.unwrap();
    assert_eq!(results(&server, "a").await, ["y Warning slow"]);
    assert_eq!((ttl_keys(&server, "web/a"), ttl_keys(&server, "shop/a")), (vec![], vec![0]));
    assert_eq!(found(&server, "a").await.document.health_note, "new disk");
    let exists = |key| server.version_of(key) > 0;
    let keys = ["/services/web/a", "quorate.maintenance/web/a", "/services/shop/a", "quorate.maintenance/shop/a"];
    assert_eq!(keys.map(exists), [false, false, true, true]);

    services.deregister_consul("a").await.unwrap();
    assert_eq!((keys.map(exists), ttl_keys(&server, "shop/a")), ([false; 4], vec![]));
    assert!(matches!(services.deregister_consul("a").await, Err(DiscoveryError::NotFound { .. })));

    // The time of a check that starts as passing runs from the registration. Too short a time is raised to a second.
    let short = Check { ttl_ms: Some(1), ..ttl("short", Health::Passing) };
    services.register_consul(document("web", "pg/p1", vec![ttl("long", Health::Passing), short]), false).await.unwrap();
    let mut watch = watch_all(&server, 0).await;
    let known = watch.until(|known, _| known.values().any(|each| each.health() == v1::Health::Critical)).await;
    assert_eq!(known.values().map(|each| each.consul_id.as_str()).collect::<Vec<_>>(), ["pg/p1"]);
    assert_eq!(results(&server, "pg/p1").await, ["long Passing", "short Critical no report came in time"]);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_id_is_not_taken_from_an_instance_that_works() {
    let server = TestServer::single().await;
    let services = services(&server);
    let conflict = async |document| match services.register_consul(document, false).await {
        Err(error @ DiscoveryError::Exists { .. }) => error.to_string(),
        other => panic!("{other:?}"),
    };
    let elsewhere = |name| Document { address: "10.0.0.2".to_owned(), ..document(name, "a", vec![]) };
    services.register_consul(document("web", "a", vec![ttl("x", Health::Passing)]), false).await.unwrap();
    for name in ["web", "shop"] {
        let text = conflict(elsewhere(name)).await;
        assert!(text.contains("10.0.0.1") && text.contains("10.0.0.2"), "{text}");
    }
    assert!(
        conflict(document("shop", "b", vec![ttl("x", Health::Passing)])).await.contains("instance a of service web")
    );
    services.report_consul("x", Health::Critical, "").await.unwrap();
    services.register_consul(elsewhere("web"), false).await.unwrap();
    assert!(results(&server, "a").await.is_empty() && ttl_keys(&server, "web/a").is_empty(), "of the other host");

    let mut stream = Registration::open(&server).await;
    stream.register(v1::RegisterInstance { ttl_ms: HOUR_MS, ..registration_of(instance("web", "leased")) }).await;
    assert!(conflict(document("web", "leased", vec![])).await.contains("under lease"));

    let probed = Check { ttl_ms: None, tcp: Some("127.0.0.1:1".to_owned()), ..ttl("tcp", Health::Critical) };
    services.add_consul_check("a", probed).await.unwrap();
    assert!(matches!(services.report_consul("tcp", Health::Passing, "").await, Err(DiscoveryError::Invalid(_))));
    let twice = document("web", "c", vec![ttl("c", Health::Passing); 2]);
    assert!(matches!(services.register_consul(twice, false).await, Err(DiscoveryError::Invalid(_))));

    // Reports of the native API keep the fields of Consul's. A native registration replaces them.
    report(&server, "", v1::Health::Warning).await.unwrap();
    assert_eq!(found(&server, "a").await.document.checks[0].id, "tcp");
    register_permanently(&server, instance("web", "a")).await;
    assert!(services.find_consul("a", Freshness::LINEARIZABLE).await.unwrap().is_none());
    drop(stream);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_of_a_document_is_an_ordinary_instance() {
    let server = TestServer::single().await;
    let services = services(&server);
    let names = async || {
        let all = services.list_all(Freshness::LINEARIZABLE).await.unwrap();
        all.instances().map(|each| each.shown_name().to_owned()).collect::<Vec<_>>()
    };
    services.register_consul(document("Web", "a", vec![ttl("x", Health::Critical)]), false).await.unwrap();
    write(&server, "/services/backup/a", &found(&server, "a").await.document).await;
    assert_eq!(names().await, ["backup", "Web"]);
    services.report_consul("x", Health::Passing, "").await.unwrap();
    assert_eq!((ttl_keys(&server, "web/a"), ttl_keys(&server, "backup/a")), (vec![0], vec![]));

    services.register_consul(document("backup", "a", vec![]), false).await.unwrap();
    assert_eq!(names().await, ["backup"], "the id moves, and replaces the copy");
    assert_eq!(results(&server, "a").await, ["x Passing"]);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn thousands_of_ids_are_taken_at_once() {
    let server = TestServer::single().await;
    let services = services(&server);
    let registrations = (0..300).map(|id| {
        let checks = (0..16).map(|at| ttl(&format!("{id}:{at}"), Health::Critical)).collect();
        services.register_consul(document("web", &id.to_string(), checks), false)
    });
    for registered in join_all(registrations).await {
        registered.unwrap();
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn ids_stay_unique_and_no_check_is_lost_when_members_race() {
    let cluster = TestCluster::start().await;
    for round in 0..10 {
        let (id, check) = (format!("id-{round}"), format!("check-{round}"));
        let racers = cluster.members.iter().map(async |(member, server)| {
            let services = services(server);
            let same_id = services.register_consul(document(&format!("s{member}"), &id, vec![]), false);
            let same_check = document("web", &format!("{id}-{member}"), vec![ttl(&check, Health::Passing)]);
            let (same_id, same_check) = tokio::join!(same_id, services.register_consul(same_check, false));
            same_id.unwrap();
            services.add_consul_check(&id, ttl(&format!("{check}-{member}"), Health::Passing)).await.unwrap();
            assert!(matches!(same_check, Ok(()) | Err(DiscoveryError::Exists { .. })), "{same_check:?}");
            same_check.is_ok()
        });
        assert_eq!(join_all(racers).await.into_iter().filter(|won| *won).count(), 1);
        let all = services(&cluster[2]).list_all(Freshness::LINEARIZABLE).await.unwrap();
        let holders: Vec<_> = all.instances().filter(|each| each.shown_id() == id).collect();
        assert_eq!((holders.len(), holders[0].document.checks.len()), (1, 3), "{holders:?}");
        let key = format!("{}/{id}", holders[0].name.service);
        assert_eq!(ttl_keys(&cluster[2], &key), [0, 1, 2]);
    }
    cluster.stop().await;
}

/// Adds a user who may change the service `own`, and read `seen` and `another`.
async fn services_of_alice(server: &TestServer) -> Services {
    let alice = || "alice".to_owned();
    let grant = |path, access| {
        let right = Right::Keys { span: Span::Subtree(Path::new(path).unwrap()), access };
        AccountChange::RoleGrant { name: alice(), right }
    };
    for change in [
        AccountChange::UserAdd { name: alice(), password: None },
        AccountChange::RoleAdd { name: alice() },
        grant("/services/own", Access::ReadWrite),
        grant("/services/seen", Access::Read),
        grant("/services/another", Access::Read),
        AccountChange::UserGrantRole { name: alice(), role: alice() },
    ] {
        run(server, Command::Accounts(change)).await;
    }
    let auth_revision = server.consensus.applied_now().auth.revision;
    server.call_as(Principal::user(alice(), auth_revision)).services()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_caller_changes_and_sees_only_its_services_and_the_audit_log_names_it() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("audit.log");
    let config = Config { audit_log: AuditTarget::File(file.clone()), ..test_config() };
    let server = TestServer::single_with(config).await;
    secure(&server).await;
    let user = services_of_alice(&server).await;
    let named = |name: &str| document(name, name, vec![ttl(name, Health::Passing)]);
    for name in ["seen", "hidden"] {
        server.call_as(Principal::Cluster).services().register_consul(named(name), false).await.unwrap();
    }
    user.register_consul(named("own"), false).await.unwrap();
    user.report_consul("own", Health::Warning, "").await.unwrap();

    let index = async || user.list_all(Freshness::LINEARIZABLE).await.unwrap().index;
    let before = index().await;
    for (name, is_visible) in [("seen", true), ("hidden", false)] {
        for foreign in [document(name, "new", vec![]), document(name, "own", vec![])] {
            assert!(user.register_consul(foreign, false).await.unwrap_err().is_refusal());
        }
        for error in [
            user.deregister_consul(name).await,
            user.maintain_consul(name, Some("")).await,
            user.remove_consul_check(name).await,
            user.report_consul(name, Health::Passing, "").await,
        ] {
            let error = error.unwrap_err();
            assert!(if is_visible { error.is_refusal() } else { matches!(error, DiscoveryError::NotFound { .. }) });
        }
        assert_eq!(user.find_consul(name, Freshness::LOCAL).await.unwrap().is_some(), is_visible);
        assert_eq!(user.list_service(name, Freshness::LOCAL).await.is_ok(), is_visible);
    }
    assert_eq!(index().await, before);
    let all = user.list_all(Freshness::LOCAL).await.unwrap();
    assert_eq!(all.instances().map(|each| each.shown_id()).collect::<BTreeSet<_>>(), ["own", "seen"].into());
    assert!(services(&server).list_all(Freshness::LOCAL).await.unwrap_err().is_refusal());

    for name in ["seen", "hidden"] {
        user.register_consul(document("own", name, vec![ttl(name, Health::Passing)]), false).await.unwrap();
        user.report_consul(name, Health::Critical, "").await.unwrap();
        user.deregister_consul(name).await.unwrap();
        assert_eq!(results(&server, name).await, [format!("{name} Passing")]);
    }

    // A document of another user has the same ids, and its key comes first.
    write(&server, "/services/another/own", &document("another", "own", vec![ttl("own", Health::Critical)])).await;
    user.report_consul("own", Health::Passing, "").await.unwrap();
    user.deregister_consul("own").await.unwrap();
    assert_eq!(results(&server, "own").await, ["own Critical"]);

    let lines = || {
        let log = std::fs::read_to_string(&file).unwrap();
        log.lines().filter(|line| line.contains("/services/own/own")).map(str::to_owned).collect::<Vec<_>>()
    };
    until("the audit log has both writes", async || lines().get(1).cloned().ok_or_else(lines)).await;
    assert!(lines().iter().all(|line| line.contains("alice")), "{:?}", lines());
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn native_instances_have_long_tags_and_named_checks() {
    let server = TestServer::single().await;
    let named = v1::Instance { checks: vec![native_ttl("x"), native_ttl("y")], ..instance("web", "a") };
    let tagged = v1::Instance { tags: vec!["t".repeat(4_096)], ..instance("web", "b") };
    register_permanently(&server, tagged).await;
    register_permanently(&server, named.clone()).await;
    assert_eq!(report(&server, "y", v1::Health::Warning).await.unwrap(), v1::Health::Critical, "x has no report");
    assert_eq!(report(&server, "z", v1::Health::Passing).await.unwrap_err().code(), Code::NotFound);
    assert_eq!(ttl_keys(&server, "web/a"), [1]);
    register_permanently(&server, v1::Instance { checks: vec![native_ttl("y"), native_ttl("x")], ..named }).await;
    assert_eq!(ttl_keys(&server, "web/a"), [0]);
    assert_eq!(report(&server, "x", v1::Health::Passing).await.unwrap(), v1::Health::Warning);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_reports_that_just_renew_pass_at_any_rate() {
    let connection_limits = UsageLimits { requests: Some(2), ..UsageLimits::default() };
    let server = TestServer::single_with(Config { connection_limits, ..test_config() }).await;
    let is_limited = |result: &Result<_, Status>| result.as_ref().is_err_and(|it| it.code() == Code::ResourceExhausted);
    let repeated = |check, health| join_all((0..50).map(|_| report(&server, check, health)).collect::<Vec<_>>());
    services(&server).register_consul(document("web", "a", vec![ttl("x", Health::Critical)]), false).await.unwrap();
    for check in ["", "x"] {
        report(&server, check, v1::Health::Passing).await.unwrap();
        assert!(repeated(check, v1::Health::Passing).await.iter().all(Result::is_ok));
    }
    let mut changes = [v1::Health::Warning, v1::Health::Passing].into_iter().cycle().take(200);
    while !is_limited(&report(&server, "x", changes.next().expect("a new result counts")).await) {}
    services(&server).remove_consul_check("x").await.unwrap();
    assert!(repeated("", v1::Health::Passing).await.iter().any(is_limited), "there is nothing to renew");
    server.stop().await;
}
