//! Hosts, below the doors: ids that belong to a host, the catalog's writes, and rights. `agents` has the leader's job.

mod agents;

use std::sync::Arc;

use futures::future::join_all;
use quorate_discovery::{CatalogEntry, Services, WithServices as _};
use quorate_member::Freshness;
use quorate_proto::{Key, Path, v1};
use quorate_services::{Check, DiscoveryError, Document, Health, HostName, HostRecord, ListedInstance, Maintenance};
use quorate_state::accounts::{Access, AccountChange, Right};
use quorate_state::command::{Command, Owner, Principal, Put, Span};

use crate::authentication::{change, run, secure};
use crate::discovery_consul::{document, services, ttl};
use crate::discovery_support::{health, instance, register_permanently, resolve};
use crate::harness::TestServer;

const FRESH: Freshness = Freshness::LINEARIZABLE;

fn host(name: &str) -> HostName {
    HostName::new(name).unwrap()
}

fn on(server: &TestServer, name: &str) -> Services {
    services(server).of_host(Some(host(name)))
}

/// The instance `web`, with the TTL check `beat`.
fn web(address: &str) -> Document {
    Document { address: address.to_owned(), ..document("web", "web", vec![ttl("beat", Health::Passing)]) }
}

/// A host, and perhaps an instance whose id is the name of its service.
fn entry(name: &str, service: Option<&str>, checks: &[(&str, &str, Health)]) -> CatalogEntry {
    CatalogEntry {
        host: host(name),
        node: HostRecord { address: format!("{name}.example"), ..HostRecord::default() },
        skip_node_update: false,
        instance: service.map(|service| Document { address: String::new(), ..document(service, service, Vec::new()) }),
        checks: checks.iter().map(|&(of, id, status)| (of.to_owned(), Check::result(id.to_owned(), status))).collect(),
        replace_checks: false,
    }
}

async fn own(services: &Services) -> Vec<Arc<ListedInstance>> {
    services.list_own(FRESH).await.unwrap().instances().cloned().collect()
}

/// The instances of `web`, as `host address health`.
async fn listed(server: &TestServer) -> Vec<String> {
    let listing = server.call_as(Principal::Cluster).services().list_service("web", FRESH).await.unwrap();
    let shown = |it: &Document| format!("{} {} {:?}", it.host().map_or("-", HostName::as_str), it.address, it.health());
    let mut all: Vec<_> = listing.instances().map(|instance| shown(&instance.document)).collect();
    all.sort();
    all
}

async fn put(server: &TestServer, key: &str, value: &str) {
    run(server, Command::Put(Put::new(Key::new(key.to_owned()).unwrap(), value.to_owned().into(), Owner::None))).await;
}

fn is_unknown<T>(result: &Result<T, DiscoveryError>) -> bool {
    matches!(result, Err(DiscoveryError::NotFound { .. }))
}

#[tokio::test(flavor = "multi_thread")]
async fn hosts_that_register_one_id_at_once_reach_only_their_own_instances() {
    let server = TestServer::single().await;
    let hosts: Vec<_> = (0..24).map(|at| on(&server, &format!("h{at}"))).collect();
    let register = |at: usize| {
        // Another service has other keys, so only the claims order these registrations.
        let consul = document(["web", "shop"][at % 2], "web", Vec::new()).consul;
        hosts[at].register_consul(Document { consul, ..web(&format!("10.0.0.{at}")) }, false)
    };
    join_all((0..48).map(|at| register(at % 24))).await.into_iter().for_each(Result::unwrap);
    let index = services(&server).list_all(FRESH).await.unwrap().index;
    join_all((0..24).map(register)).await.into_iter().for_each(Result::unwrap);
    assert_eq!(services(&server).list_all(FRESH).await.unwrap().index, index, "repetitions write nothing");
    assert!(matches!(services(&server).deregister_consul("web").await, Err(DiscoveryError::Ambiguous { .. })));
    for (at, caller) in hosts.iter().enumerate() {
        let shown: Vec<_> =
            own(caller).await.iter().map(|it| (it.document.address.clone(), it.document.health())).collect();
        assert_eq!(shown, [(format!("10.0.0.{at}"), Health::Passing)]);
        caller.report_consul("beat", Health::Critical, "").await.unwrap();
        caller.deregister_consul("web").await.unwrap();
        assert!(is_unknown(&caller.deregister_consul("web").await));
        assert!(is_unknown(&caller.report_consul("beat", Health::Critical, "").await));
    }
    assert!(services(&server).list_hosts(None, FRESH).await.unwrap().hosts.is_empty());
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_program_behind_several_balancers_has_one_instance_unless_its_address_is_loopback() {
    let server = TestServer::single().await;
    let (first, second) = (on(&server, "a"), on(&server, "b"));
    first.register_consul(web("10.0.0.1"), false).await.unwrap();
    for _ in 0..10 {
        second.report_consul("beat", Health::Warning, "").await.unwrap();
    }
    let status = server.admin().status(v1::StatusRequest::default()).await.unwrap();
    assert!(format!("{status:?}").contains("--proxies"), "{status:?}");
    second.register_consul(web("10.0.0.1"), false).await.unwrap();
    services(&server).register_consul(web("10.0.0.1"), false).await.unwrap();
    assert_eq!(listed(&server).await, ["b 10.0.0.1 Warning"]);
    assert!(matches!(second.register_consul(web("10.0.0.2"), false).await, Err(DiscoveryError::Exists { .. })));
    first.deregister_consul("web").await.unwrap();
    for caller in [&first, &second] {
        caller.register_consul(web("127.0.0.1"), false).await.unwrap();
    }
    assert_eq!(listed(&server).await, ["a 127.0.0.1 Passing", "b 127.0.0.1 Passing"]);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_instance_of_the_last_release_stays_reachable_until_its_host_adopts_it() {
    let server = TestServer::single().await;
    let stored = r#"{"address":"10.0.0.1","port":80,"weight":100,"health":"critical","checks":[{"id":"beat","ttl_ms":3600000,"interval_ms":10000,"timeout_ms":5000,"passes":1,"failures":1,"remove_after_ms":0,"status":"critical"}],"consul":{"name":"web","id":"web","warning_weight":100}}"#;
    put(&server, "/services/web/web", stored).await;
    let (old, new) = (on(&server, "old"), on(&server, "new"));
    new.register_consul(web("10.0.0.2"), false).await.unwrap();
    old.report_consul("beat", Health::Warning, "").await.unwrap();
    assert_eq!(listed(&server).await, ["- 10.0.0.1 Warning", "new 10.0.0.2 Passing"]);
    assert_eq!((own(&old).await.len(), own(&new).await.len(), own(&services(&server)).await.len()), (1, 1, 2));
    old.register_consul(web("10.0.0.1"), false).await.unwrap();
    assert_eq!(listed(&server).await, ["new 10.0.0.2 Passing", "old 10.0.0.1 Warning"]);
    assert_eq!(own(&old).await[0].name.id, "web", "its key stays");
    new.deregister_consul("web").await.unwrap();
    assert!(is_unknown(&new.deregister_consul("web").await));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_host_of_a_caller_follows_from_its_header_the_proxies_and_the_aliases() {
    let server = TestServer::single().await;
    let services = services(&server);
    services.register_in_catalog(entry("Db", None, &[])).await.unwrap();
    agents::join(&server, "agent").await;
    services.set_proxies(&["10.1.0.0/16".to_owned(), "::1".to_owned()]).await.unwrap();
    assert!(services.set_proxies(&["lb".to_owned()]).await.unwrap_err().to_string().contains("\"lb\""));
    assert_eq!(services.proxies(FRESH).await.unwrap(), ["10.1.0.0/16", "::1/128"]);
    for (address, name) in [("10.0.0.2", "db"), ("10.0.0.3", "agent"), ("10.1.0.1", "db")] {
        services.set_alias(address.parse().unwrap(), Some(&host(name))).await.unwrap();
    }
    for (header, source, wanted) in [
        (Some("x"), "10.1.0.1", Some("x")),
        (None, "10.1.0.1", None),
        (None, "::ffff:10.0.0.2", Some("Db")),
        (None, "10.0.0.3", Some("10.0.0.3")),
        (None, "10.0.0.4", Some("10.0.0.4")),
    ] {
        let found = services.caller_host(header, source.parse().ok()).await.unwrap();
        assert_eq!(found.as_ref().map(HostName::as_str), wanted, "{source}");
    }
    assert!(services.caller_host(Some("a/alive"), None).await.is_err());
    assert_eq!(services.find_node("db").await.unwrap().as_deref(), Some("Db.example"));
    assert_eq!(services.remove_host(&host("DB")).await.unwrap().1, Some(0));
    assert_eq!(services.find_node("db").await.unwrap(), None);
    services.set_alias("10.0.0.3".parse().unwrap(), None).await.unwrap();
    assert_eq!(services.list_hosts(None, FRESH).await.unwrap().aliases, []);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn checks_and_maintenance_of_a_host_count_for_its_instances_of_all_apis() {
    let server = TestServer::single().await;
    let (services, name) = (services(&server), host("a"));
    let first = entry("a", Some("web"), &[("web", "http", Health::Passing), ("", "disk", Health::Warning)]);
    services.register_in_catalog(first.clone()).await.unwrap();
    register_permanently(&server, v1::Instance { host: "A".to_owned(), ..instance("native", "n") }).await;
    let both = async || [health(&server, "web", "web").await.0, health(&server, "native", "n").await.0];
    assert_eq!(both().await, [v1::Health::Warning; 2]);

    let revision = server.revision();
    services.register_in_catalog(first.clone()).await.unwrap();
    assert!(is_unknown(&services.register_in_catalog(entry("b", Some("x"), &[("web", "c", Health::Passing)])).await));
    assert!(is_unknown(&services.maintain_host(&host("b"), None).await));
    services.deregister_from_catalog(&host("b"), "web", None).await.unwrap();
    services.remove_catalog_check(&host("b"), "http").await.unwrap();
    assert_eq!(server.revision(), revision, "none of these writes, and no member makes the checks");

    services.maintain_host(&name, Some(Maintenance::default())).await.unwrap();
    services.register_in_catalog(first).await.unwrap();
    assert_eq!(both().await, [v1::Health::Maintenance; 2]);
    services.maintain_host(&name, None).await.unwrap();
    services.remove_catalog_check(&name, "disk").await.unwrap();
    services.register_in_catalog(entry("a", None, &[("web", "http", Health::Critical)])).await.unwrap();
    assert_eq!(both().await, [v1::Health::Critical, v1::Health::Passing]);
    services.remove_catalog_check(&name, "http").await.unwrap();
    assert_eq!(both().await, [v1::Health::Passing; 2]);

    on(&server, "a").register_consul(Document { port: 0, ..document("job", "job", Vec::new()) }, false).await.unwrap();
    let usable = resolve(&server, v1::ResolveRequest { service: "job".to_owned(), ..Default::default() }).await;
    assert_eq!((usable.instances.len(), health(&server, "job", "job").await.0), (0, v1::Health::Passing));
    assert_eq!(services.remove_host(&name).await.unwrap().1, Some(3));
    assert_eq!(services.remove_host(&name).await.unwrap().1, None);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn maintenance_of_an_instance_waits_for_its_own_host() {
    for (away, other) in [("a", "b"), ("b", "a")] {
        let server = TestServer::single().await;
        let services = services(&server);
        let register = async |name| services.register_in_catalog(entry(name, Some("web"), &[])).await.unwrap();
        register("a").await;
        register("b").await;
        on(&server, away).maintain_consul("web", Some("repair")).await.unwrap();
        for name in ["a", "b"] {
            services.remove_host(&host(name)).await.unwrap();
        }
        register("b").await;
        register("a").await;
        for (name, wanted) in [(away, Health::Maintenance), (other, Health::Passing)] {
            assert_eq!(own(&on(&server, name)).await[0].document.health(), wanted, "{name}");
        }
        server.stop().await;
    }
}

/// Callers on the host `a`, each with the right on one directory.
async fn users<const N: usize>(server: &TestServer, grants: [(&str, &'static str); N]) -> [Services; N] {
    secure(server).await;
    for (user, path) in grants {
        let name = || user.to_owned();
        let right = Right::Keys { span: Span::Subtree(Path::new(path).unwrap()), access: Access::ReadWrite };
        change(server, AccountChange::UserAdd { name: name(), password: None }).await;
        change(server, AccountChange::RoleAdd { name: name() }).await;
        change(server, AccountChange::RoleGrant { name: name(), right }).await;
        change(server, AccountChange::UserGrantRole { name: name(), role: name() }).await;
    }
    let auth_revision = server.consensus.applied_now().auth.revision;
    let call = |name: &str| server.call_as(Principal::user(name.to_owned(), auth_revision));
    grants.map(|(name, _)| call(name).services().of_host(Some(host("a"))))
}

#[tokio::test(flavor = "multi_thread")]
async fn the_right_on_a_host_changes_its_record_and_removes_its_instances_but_registers_none() {
    let server = TestServer::single().await;
    let grants = [("owner", "/services/@hosts/a"), ("program", "/services/web"), ("other", "/services/@hosts/b")];
    let ([owner, program, other], name) = (users(&server, grants).await, host("a"));
    let with_web = || entry("a", Some("web"), &[("web", "http", Health::Passing)]);
    assert!(program.register_in_catalog(with_web()).await.unwrap_err().is_refusal(), "it would create the host");
    owner.register_in_catalog(entry("a", None, &[("", "disk", Health::Passing)])).await.unwrap();
    program.register_in_catalog(with_web()).await.unwrap();

    let revision = server.revision();
    let mut refused = vec![
        owner.register_in_catalog(with_web()).await,
        owner.remove_catalog_check(&name, "http").await,
        owner.set_alias("10.0.0.1".parse().unwrap(), Some(&name)).await.map(drop),
        owner.set_proxies(&[]).await.map(drop),
        other.deregister_from_catalog(&name, "web", None).await,
    ];
    for caller in [&program, &other, &services(&server)] {
        refused.push(caller.register_in_catalog(entry("a", None, &[])).await);
        refused.push(caller.register_in_catalog(entry("a", Some("web"), &[("", "disk", Health::Critical)])).await);
        refused.push(caller.remove_catalog_check(&name, "disk").await);
        refused.push(caller.maintain_host(&name, Some(Maintenance::default())).await.map(drop));
        refused.push(caller.remove_host(&name).await.map(drop));
        refused.push(caller.find_node("a").await.map(drop));
    }
    assert!(refused.iter().all(|result| result.as_ref().is_err_and(DiscoveryError::is_refusal)), "{refused:#?}");
    assert_eq!(server.revision(), revision);
    for (caller, count) in [(&owner, 1), (&program, 1), (&other, 0)] {
        assert_eq!(
            (own(caller).await.len(), caller.list_hosts(None, FRESH).await.unwrap().hosts.len()),
            (count, count)
        );
    }
    for caller in [&owner, &program] {
        caller.deregister_from_catalog(&name, "web", None).await.unwrap();
        assert!(listed(&server).await.is_empty());
        program.register_in_catalog(with_web()).await.unwrap();
    }
    assert_eq!(owner.remove_host(&name).await.unwrap().1, Some(1));
    server.stop().await;
}
