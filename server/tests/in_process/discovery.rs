//! Service discovery over real sockets: registering, resolving, watching, health reports, and protection.
//!
//! Invariants:
//! - Tests also compare the versions of the stored keys, so that a call that changes nothing also writes nothing.

use std::time::Duration;

use prost::Message as _;
use quorate_member::{Freshness, Needs, Weight};
use quorate_proto::v1;
use quorate_proto::v1::Health;
use quorate_proto::v1::error_detail::Kind;
use quorate_proto::v1::health_check::Kind as Check;
use quorate_services::{HostName, Maintenance};
use quorate_state::command::{Principal, RangeQuery, Span};
use quorate_tests::wait::until;
use tonic::Code;

use crate::discovery_support::{self, Registration, ServiceWatch, health, instance, registration_of, resolve};
use crate::harness::{TestCluster, TestServer, detail};

const PATIENCE: Duration = Duration::from_secs(30);

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, tonic::Status>, code: Code, kind: Kind, says: &str) {
    let status = result.unwrap_err();
    assert_eq!((status.code(), detail(&status).kind()), (code, kind), "{status}");
    assert!(status.message().contains(says), "{status}");
}

fn ids(instances: &[v1::Instance]) -> Vec<&str> {
    instances.iter().map(|instance| instance.id.as_str()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_registered_instance_is_resolved_until_its_stream_ends_cleanly() {
    let server = TestServer::single().await;
    let mut first = Registration::open(&server).await;
    let answer = first.register(registration_of(v1::Instance { zone: "eu".into(), ..instance("web", "a") })).await;
    assert!(answer.lease_id != 0 && answer.ttl_ms == 5_000 && !answer.renewed, "{answer:?}");
    let mut second = Registration::open(&server).await;
    let tagged = v1::Instance { tags: vec!["v2".into(), "canary".into()], weight: 7, ..instance("web", "b") };
    second.register(registration_of(tagged)).await;
    let found = resolve(&server, v1::ResolveRequest { service: "web".into(), ..Default::default() }).await;
    assert_eq!(ids(&found.instances), ["a", "b"]);
    assert_eq!((found.instances[0].weight, found.instances[1].weight), (100, 7));
    assert_eq!(found.instances[0].health(), Health::Passing);
    assert_eq!(found.instances[0].lease_id, answer.lease_id);
    let by_tag = v1::ResolveRequest { service: "web".into(), tags: vec!["canary".into()], ..Default::default() };
    assert_eq!(ids(&resolve(&server, by_tag).await.instances), ["b"]);
    let by_zone = v1::ResolveRequest { service: "web".into(), zone: "eu".into(), ..Default::default() };
    assert_eq!(ids(&resolve(&server, by_zone).await.instances), ["a"]);
    first.end().await;
    let found = resolve(&server, v1::ResolveRequest { service: "web".into(), ..Default::default() }).await;
    assert_eq!(ids(&found.instances), ["b"], "the instance is removed at once, long before its lease expires");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broken_stream_keeps_the_instance_and_a_reconnect_writes_nothing() {
    let server = TestServer::single().await;
    let (mut stream, forwarder) = Registration::open_through_forwarder(&server).await;
    let lease = stream.register(registration_of(instance("web", "a"))).await.lease_id;
    let mut watch = ServiceWatch::open(&server, "web", 0).await;
    assert_eq!(ids(&watch.next().await.changed), ["a"]);
    let version = server.version_of("/services/web/a");
    forwarder.reset().await;
    assert!(stream.try_heartbeat().await.is_err(), "the client notices the broken stream");
    let mut again = Registration::open(&server).await;
    let answer =
        again.register(v1::RegisterInstance { lease_id: lease, ..registration_of(instance("web", "a")) }).await;
    assert_eq!((answer.lease_id, answer.renewed), (lease, false));
    assert_eq!(server.version_of("/services/web/a"), version, "nothing was written");
    // A registration with another weight is a change of the same instance.
    let other = v1::Instance { weight: 9, ..instance("web", "a") };
    let answer = again.register(registration_of(other)).await;
    assert_eq!((answer.lease_id, answer.renewed), (lease, false));
    let update = watch.next().await;
    assert_eq!((update.changed[0].weight, update.removed.len()), (9, 0));
    server.stop().await;
}

/// Clients in other languages cancel a call by resetting its stream. The connection stays open.
#[tokio::test(flavor = "multi_thread")]
async fn a_cancelled_registration_keeps_the_instance_and_a_completed_one_removes_it() {
    let server = TestServer::single().await;
    for (id, gives_up) in [("given-up", true), ("ended", false)] {
        let socket = tokio::net::TcpStream::connect(server.client_port.address()).await.unwrap();
        let (client, connection) = h2::client::handshake(socket).await.unwrap();
        tokio::spawn(connection);
        let mut client = client.ready().await.unwrap();
        let request =
            http::Request::post(format!("http://{}/quorate.v1.Discovery/Register", server.client_port.address()))
                .header("content-type", "application/grpc")
                .header("te", "trailers")
                .body(())
                .unwrap();
        let (response, mut requests) = client.send_request(request, false).unwrap();
        let message = v1::register_request::Message::Register(registration_of(instance("web", id)));
        let message = v1::RegisterRequest { message: Some(message) }.encode_to_vec();
        let length = u32::try_from(message.len()).unwrap().to_be_bytes();
        requests.send_data([&[0], &length[..], &message].concat().into(), false).unwrap();
        let mut answers = response.await.unwrap().into_body();
        assert!(answers.data().await.unwrap().is_ok(), "the instance is registered");
        if gives_up {
            requests.send_reset(h2::Reason::CANCEL);
        } else {
            requests.send_data(bytes::Bytes::new(), true).unwrap();
            while let Some(more) = answers.data().await {
                more.unwrap();
            }
        }
        let plain = v1::ResolveRequest { service: "web".into(), ..Default::default() };
        assert_eq!(ids(&resolve(&server, plain).await.instances), ["given-up"]);
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_instance_without_heartbeats_is_removed_when_its_lease_expires() {
    let server = TestServer::single().await;
    let mut stream = Registration::open(&server).await;
    let short = v1::RegisterInstance { ttl_ms: 1_000, ..registration_of(instance("web", "a")) };
    let lease = stream.register(short).await.lease_id;
    let mut watch = ServiceWatch::open(&server, "web", 0).await;
    assert_eq!(watch.next().await.changed.len(), 1);
    // The stream stays open, but the client sends no heartbeat.
    assert_eq!(watch.next().await.removed, ["a"]);
    let answer = stream.heartbeat().await;
    assert!(answer.renewed && answer.lease_id != 0, "{answer:?}");
    assert_eq!(ids(&watch.next().await.changed), ["a"]);
    let answer = stream.heartbeat().await;
    assert!(!answer.renewed && answer.ttl_ms == 1_000, "{answer:?}");
    assert_ne!(lease, 0);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_id_of_a_live_instance_is_refused_to_other_registrations() {
    let server = TestServer::single().await;
    let mut first = Registration::open(&server).await;
    first.register(registration_of(instance("web", "a"))).await;
    let mut other = Registration::open(&server).await;
    let result = other.try_register(registration_of(v1::Instance { port: 99, ..instance("web", "a") })).await;
    assert_refused(result, Code::AlreadyExists, Kind::InstanceExists, "10.0.0.1:80");
    let mut permanent = Registration::open(&server).await;
    let result =
        permanent.try_register(v1::RegisterInstance { permanent: true, ..registration_of(instance("web", "a")) }).await;
    assert_refused(result, Code::AlreadyExists, Kind::InstanceExists, "under lease");
    let answer = deregister(&server, "web", "a").await;
    assert!(answer.deregistered);
    // The next heartbeat of the first client notices this and registers the instance again.
    assert!(first.heartbeat().await.renewed);
    server.stop().await;
}

async fn deregister(server: &TestServer, service: &str, id: &str) -> v1::DeregisterResponse {
    let request = v1::DeregisterRequest { service: service.into(), id: id.into(), lease_id: 0 };
    discovery_support::client(server).deregister(request).await.unwrap().into_inner()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_permanent_instance_outlives_its_stream_until_it_is_deregistered() {
    let server = TestServer::single().await;
    let permanent = |port| v1::RegisterInstance {
        permanent: true,
        ..registration_of(v1::Instance { port, ..instance("db", "main") })
    };
    let mut stream = Registration::open(&server).await;
    let answer = stream.register(permanent(1)).await;
    assert_eq!((answer.lease_id, answer.ttl_ms), (0, 0));
    assert!(!stream.heartbeat().await.renewed);
    stream.end().await;
    let mut stream = Registration::open(&server).await;
    assert_eq!(stream.register(permanent(2)).await.instance.unwrap().port, 2);
    stream.end().await;
    assert_eq!(
        resolve(&server, v1::ResolveRequest { service: "db".into(), ..Default::default() }).await.instances.len(),
        1
    );
    assert!(deregister(&server, "db", "main").await.deregistered);
    assert!(!deregister(&server, "db", "main").await.deregistered);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invalid_registration_is_refused_with_its_reason() {
    let server = TestServer::single().await;
    let base = || instance("web", "a");
    let check = |kind| v1::HealthCheck { kind: Some(kind), ..Default::default() };
    let cases: Vec<(v1::RegisterInstance, &str)> = vec![
        (registration_of(v1::Instance { service: "Web".into(), ..base() }), "lower-case"),
        (registration_of(v1::Instance { id: "a/b".into(), ..base() }), "the id"),
        (registration_of(v1::Instance { service: "a..b".into(), ..base() }), "DNS cannot express"),
        (registration_of(v1::Instance { address: "no host".into(), ..base() }), "address"),
        (registration_of(v1::Instance { address: "10.0.0".into(), ..base() }), "address"),
        (registration_of(v1::Instance { port: 0, ..base() }), "port"),
        (registration_of(v1::Instance { port: 65_536, ..base() }), "port"),
        (registration_of(v1::Instance { weight: 65_536, ..base() }), "weight"),
        (registration_of(v1::Instance { tags: vec!["a".into(), "a".into()], ..base() }), "twice"),
        (registration_of(v1::Instance { health: 9, ..base() }), "health 9"),
        (registration_of(v1::Instance { health: Health::Maintenance.into(), ..base() }), "SetMaintenance"),
        (registration_of(v1::Instance { checks: vec![v1::HealthCheck::default()], ..base() }), "exactly one"),
        (registration_of(v1::Instance { checks: vec![check(Check::Http("ftp://x/".into()))], ..base() }), "http://"),
        (registration_of(v1::Instance { checks: vec![check(Check::Tcp("x".into()))], ..base() }), "host:port"),
        (registration_of(v1::Instance { checks: vec![check(Check::TtlMs(1))], ..base() }), "ttl_ms"),
        (v1::RegisterInstance { ttl_ms: 999, ..registration_of(base()) }, "ttl_ms"),
        (v1::RegisterInstance { permanent: true, lease_id: 7, ..registration_of(base()) }, "no lease"),
        (v1::RegisterInstance::default(), "missing"),
    ];
    for (request, says) in cases {
        let mut stream = Registration::open(&server).await;
        assert_refused(stream.try_register(request).await, Code::InvalidArgument, Kind::InvalidArgument, says);
    }
    let mut stream = Registration::open(&server).await;
    assert_refused(stream.try_heartbeat().await, Code::InvalidArgument, Kind::InvalidArgument, "nothing is registered");
    let mut stream = Registration::open(&server).await;
    stream.register(registration_of(base())).await;
    let result = stream.try_register(registration_of(instance("web", "b"))).await;
    assert_refused(result, Code::InvalidArgument, Kind::InvalidArgument, "another stream");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_watch_reports_each_change_once_and_resumes_after_a_revision() {
    let server = TestServer::single().await;
    let mut a = Registration::open(&server).await;
    a.register(registration_of(instance("web", "a"))).await;
    let mut watch = ServiceWatch::open(&server, "web", 0).await;
    let first = watch.next().await;
    assert!(first.snapshot && ids(&first.changed) == ["a"]);
    let at = first.header.unwrap().revision;
    let mut b = Registration::open(&server).await;
    b.register(registration_of(instance("web", "b"))).await;
    let mut elsewhere = Registration::open(&server).await;
    elsewhere.register(registration_of(instance("other", "x"))).await;
    let update = watch.next().await;
    assert_eq!((ids(&update.changed), update.snapshot, update.removed.len()), (vec!["b"], false, 0));
    report(&server, "web", "a", Health::Critical).await.unwrap();
    assert_eq!(watch.next().await.removed, ["a"], "a critical instance no longer matches");
    report(&server, "web", "a", Health::Warning).await.unwrap();
    assert_eq!(watch.next().await.changed[0].health(), Health::Warning);
    // A watch that resumes at the first revision gets only the differences since then.
    let mut resumed = ServiceWatch::open(&server, "web", at).await;
    assert!(!resumed.next().await.snapshot);
    let known = resumed.until(|known, _| known.get("a").is_some_and(|a| a.health() == Health::Warning)).await;
    assert!(known.contains_key("b"));
    let compact = v1::CompactRequest { revision: known["a"].mod_revision, ..Default::default() };
    server.kv().compact(compact).await.unwrap();
    let mut late = ServiceWatch::open(&server, "web", at).await;
    let all = late.next().await;
    assert!(all.snapshot && ids(&all.changed) == ["a", "b"], "{all:?}");
    server.stop().await;
}

async fn report(
    server: &TestServer,
    service: &str,
    id: &str,
    health: Health,
) -> Result<v1::ReportHealthResponse, tonic::Status> {
    let note = "as it says".to_owned();
    let request = v1::ReportHealthRequest {
        service: service.into(),
        id: id.into(),
        health: health.into(),
        note,
        check: String::new(),
    };
    discovery_support::client(server).report_health(request).await.map(tonic::Response::into_inner)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_health_report_takes_effect_unless_the_instance_is_in_maintenance() {
    let server = TestServer::single().await;
    let mut stream = Registration::open(&server).await;
    stream.register(registration_of(instance("web", "a"))).await;
    assert_eq!(report(&server, "web", "a", Health::Warning).await.unwrap().health(), Health::Warning);
    let maintain = |on| v1::SetMaintenanceRequest { service: "web".into(), id: "a".into(), on, note: "disks".into() };
    let answer = discovery_support::client(&server).set_maintenance(maintain(true)).await.unwrap().into_inner();
    assert_eq!(answer.health(), Health::Maintenance);
    assert_eq!(report(&server, "web", "a", Health::Passing).await.unwrap().health(), Health::Maintenance);
    let version = server.version_of("/services/web/a");
    report(&server, "web", "a", Health::Passing).await.unwrap();
    assert_eq!(server.version_of("/services/web/a"), version, "a repeated report writes nothing");
    let (now, note) = health(&server, "web", "a").await;
    assert_eq!((now, note.as_str()), (Health::Maintenance, "disks"));
    let answer = discovery_support::client(&server).set_maintenance(maintain(false)).await.unwrap().into_inner();
    assert_eq!(answer.health(), Health::Passing);
    // The lease still exists, so the heartbeat renews nothing.
    assert!(!stream.heartbeat().await.renewed);
    let missing = report(&server, "web", "none", Health::Passing).await;
    assert_refused(missing, Code::NotFound, Kind::InstanceNotFound, "none");
    let wrong = report(&server, "web", "a", Health::Maintenance).await;
    assert_refused(wrong, Code::InvalidArgument, Kind::InvalidArgument, "PASSING");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn documents_of_other_programs_are_served_and_malformed_ones_hide_no_instance() {
    let server = TestServer::single().await;
    let put = async |key: &str, value: &str| {
        let put = v1::PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..Default::default() };
        server.kv().put(put).await.unwrap();
    };
    put("/services/web/good", r#"{"address":"db.example","port":1,"owner":{"team":"x"}}"#).await;
    put("/services/web/bad", "{").await;
    put("/services/web/b ad", r#"{"address":"10.0.0.9","port":1}"#).await;
    put("/services/web/worse", r#"{"address":"10.0.0.9","port":0}"#).await;
    put("/services/web/below/it", r#"{"address":"10.0.0.9","port":1}"#).await;
    put("/services/Not-A-Name/x", "?").await;
    let plain = v1::ResolveRequest { service: "web".into(), ..Default::default() };
    assert_eq!(ids(&resolve(&server, plain.clone()).await.instances), ["good"]);
    let all = resolve(&server, v1::ResolveRequest { worst: Health::Maintenance.into(), ..plain }).await;
    assert_eq!(ids(&all.instances), ["b ad", "bad", "good", "worse"]);
    assert!(all.instances.iter().all(|found| found.malformed.is_empty() == (found.id == "good")), "{all:?}");
    assert_refused(
        report(&server, "web", "bad", Health::Passing).await,
        Code::FailedPrecondition,
        Kind::Precondition,
        "mend",
    );
    report(&server, "web", "good", Health::Warning).await.unwrap();
    let get = v1::GetRequest { key: "/services/web/good".into(), ..Default::default() };
    let kept = server.kv().get(get).await.unwrap().into_inner().kv.unwrap().value;
    assert!(String::from_utf8_lossy(&kept).contains(r#""team":"x""#), "unknown fields are kept");
    let page = v1::ServicesRequest { page_size: 1, ..Default::default() };
    let services = discovery_support::client(&server).services(page).await.unwrap().into_inner().services;
    let names: Vec<&str> = services.iter().map(|service| &*service.name).collect();
    assert_eq!(names, ["web"], "the first name is not a valid service, and takes no room on the page");
    let services = discovery_support::client(&server)
        .services(v1::ServicesRequest::default())
        .await
        .unwrap()
        .into_inner()
        .services;
    assert_eq!((services[0].name.as_str(), services[0].instances, services[0].healthy), ("web", 4, 1));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn services_are_listed_in_pages() {
    let server = TestServer::single().await;
    let mut streams = Vec::new();
    for service in ["a", "b", "c", "d", "e"] {
        let mut stream = Registration::open(&server).await;
        stream.register(registration_of(instance(service, "1"))).await;
        streams.push(stream);
    }
    let (mut names, mut cursor) = (Vec::new(), bytes::Bytes::new());
    loop {
        let page = v1::ServicesRequest { page_size: 2, cursor, ..Default::default() };
        let page = discovery_support::client(&server).services(page).await.unwrap().into_inner();
        names.extend(page.services.into_iter().map(|service| service.name));
        cursor = page.next_cursor;
        if cursor.is_empty() {
            break;
        }
    }
    assert_eq!(names, ["a", "b", "c", "d", "e"]);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn when_most_instances_expire_at_once_they_stay_listed_until_enough_are_back() {
    let server = TestServer::single().await;
    let mut streams = Vec::new();
    for id in ["a", "b", "c", "d", "e"] {
        let mut stream = Registration::open(&server).await;
        let ttl_ms = if id == "e" { 60_000 } else { 1_000 };
        stream.register(v1::RegisterInstance { ttl_ms, ..registration_of(instance("web", id)) }).await;
        streams.push(stream);
    }
    let mut watch = ServiceWatch::open(&server, "web", 0).await;
    assert_eq!(watch.next().await.changed.len(), 5);
    // Four of five instances send no heartbeats.
    let known = watch.until(|known, protected| protected && known.values().filter(|i| i.expired).count() == 4).await;
    assert_eq!(known.len(), 5);
    let all = v1::ResolveRequest { service: "web".into(), ..Default::default() };
    let found = resolve(&server, all.clone()).await;
    assert_eq!((ids(&found.instances), found.protected), (vec!["a", "b", "c", "d", "e"], true));
    assert!(found.instances.iter().all(|found| found.expired == (found.id != "e")));
    // Two return, so three of five are present.
    for stream in &mut streams[..2] {
        assert!(stream.heartbeat().await.renewed);
    }
    // The end of the protection can reach a watch one update before the registration that has caused it.
    watch.until(|known, protected| !protected && known.values().all(|instance| !instance.expired)).await;
    let found = resolve(&server, all).await;
    assert!(!found.protected && found.instances.iter().all(|instance| !instance.expired), "{found:?}");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn operators_reach_expired_instances_and_an_ended_protection_leaves_no_record() {
    let server = TestServer::single().await;
    let mut streams = Vec::new();
    for id in ["a", "b", "c", "d"] {
        let mut stream = Registration::open(&server).await;
        let on_host = v1::Instance { host: format!("host-{id}"), ..instance("web", id) };
        stream.register(v1::RegisterInstance { ttl_ms: 1_000, ..registration_of(on_host) }).await;
        streams.push(stream);
    }
    let mut watch = ServiceWatch::open(&server, "web", 0).await;
    watch.until(|known, _| known.values().filter(|it| it.expired).count() == 4).await;
    let until_records = async |count: usize| {
        let read = async || {
            let found = server
                .call_as(Principal::Cluster)
                .read(Freshness::LOCAL, Needs::Nothing, Weight::Light, |view| {
                    let span =
                        Span::Range { start: "quorate.protected/".into(), end: Some("quorate.protected0".into()) };
                    Ok(view.range(&RangeQuery::all(span))?.kvs.len())
                })
                .await
                .unwrap();
            if found == count { Ok(()) } else { Err(found) }
        };
        until("the records follow the protection", read).await;
    };
    until_records(1).await;
    let (services, host) = (crate::discovery_consul::services(&server), HostName::new("host-a").unwrap());
    services.maintain_host(&host, Some(Maintenance::default())).await.unwrap();
    assert_eq!(watch.next().await.removed, ["a"]);
    services.maintain_host(&host, None).await.unwrap();
    assert_eq!(ids(&watch.next().await.changed), ["a"]);
    assert!(deregister(&server, "web", "a").await.deregistered);
    watch.until(|known, protected| protected && known.keys().eq(["b", "c", "d"])).await;
    // Two losses are too few. A record would bring the protection back at the next start.
    assert!(deregister(&server, "web", "b").await.deregistered);
    watch.until(|known, protected| !protected && known.is_empty()).await;
    until_records(0).await;
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn expired_instances_are_removed_from_small_services_and_where_protection_is_off() {
    let server = TestServer::single().await;
    let settings = v1::PutRequest {
        key: "/services/careless".into(),
        value: r#"{"protect_share":1}"#.into(),
        ..Default::default()
    };
    server.kv().put(settings).await.unwrap();
    let mut streams = Vec::new();
    for (service, id) in [("pair", "a"), ("pair", "b"), ("careless", "a"), ("careless", "b"), ("careless", "c")] {
        let mut stream = Registration::open(&server).await;
        stream.register(v1::RegisterInstance { ttl_ms: 1_000, ..registration_of(instance(service, id)) }).await;
        streams.push(stream);
    }
    for service in ["pair", "careless"] {
        let mut watch = ServiceWatch::open(&server, service, 0).await;
        watch.until(|known, protected| known.is_empty() && !protected).await;
        let found = resolve(&server, v1::ResolveRequest { service: service.into(), ..Default::default() }).await;
        assert!(found.instances.is_empty() && !found.protected);
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_registration_moves_to_another_member_and_leader_without_a_visible_change() {
    let mut cluster = TestCluster::start().await;
    let leader = cluster.leader().await;
    let others = cluster.others(leader);
    let (second, other) = (others[0], others[1]);
    let mut stream = Registration::open(&cluster[leader]).await;
    let lease = stream
        .register(v1::RegisterInstance { ttl_ms: 10_000, ..registration_of(instance("web", "a")) })
        .await
        .lease_id;
    let mut watch = ServiceWatch::open(&cluster[other], "web", 0).await;
    let first = watch.next().await;
    assert_eq!(ids(&first.changed), ["a"]);
    // The leader stops, and the client registers again at another member.
    cluster.kill(leader).await;
    drop(stream);
    let mut again = Registration::open(&cluster[second]).await;
    let answer = loop {
        let request = v1::RegisterInstance { lease_id: lease, ttl_ms: 10_000, ..registration_of(instance("web", "a")) };
        match again.try_register(request).await {
            Ok(answer) => break answer,
            Err(status) => assert_eq!(status.code(), Code::Unavailable, "{status}"),
        }
        again = Registration::open(&cluster[second]).await;
    };
    assert_eq!((answer.lease_id, answer.renewed), (lease, false));
    let mut marker = Registration::open(&cluster[second]).await;
    marker.register(registration_of(instance("web", "marker"))).await;
    // The next change that the watch reports is the new instance, not this one.
    let update = match tokio::time::timeout(PATIENCE, watch.try_next()).await.unwrap() {
        Ok(update) => update,
        // The member of the watch may have lost the leader. Then the client resumes after the last revision.
        Err(status) => {
            assert_eq!(status.code(), Code::Unavailable, "{status}");
            let mut watch = ServiceWatch::open(&cluster[second], "web", first.header.unwrap().revision).await;
            let mut update = watch.next().await;
            while update.changed.is_empty() && update.removed.is_empty() {
                update = watch.next().await;
            }
            update
        }
    };
    assert_eq!((ids(&update.changed), update.removed.len()), (vec!["marker"], 0));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_may_choose_its_lease_id_or_use_an_existing_lease() {
    let server = TestServer::single().await;
    let with = |lease_id, ttl_ms, id| v1::RegisterInstance { lease_id, ttl_ms, ..registration_of(instance("web", id)) };
    // A chosen lease id: a client that did not get the answer can repeat the call.
    let mut stream = Registration::open(&server).await;
    let answer = stream.register(with(0x7777, 5_000, "a")).await;
    assert_eq!((answer.lease_id, answer.renewed), (0x7777, true));
    let mut again = Registration::open(&server).await;
    let answer = again.register(with(0x7777, 5_000, "a")).await;
    assert_eq!((answer.lease_id, answer.renewed), (0x7777, false));
    // Another time to live needs another lease, but the instance stays the same.
    let version = server.version_of("/services/web/a");
    let answer = again.register(with(0x7777, 60_000, "a")).await;
    assert!(answer.lease_id != 0x7777 && answer.ttl_ms == 60_000 && !answer.renewed, "{answer:?}");
    assert_eq!(server.version_of("/services/web/a"), version + 1, "one change, and the instance was never missing");
    // An existing lease keeps its time to live, and the instance is removed with it.
    let granted = v1::GrantRequest { ttl_ms: 30_000, ..Default::default() };
    let lease_id = server.lease().grant(granted).await.unwrap().into_inner().lease_id;
    let mut stream = Registration::open(&server).await;
    let answer = stream.register(with(lease_id, 5_000, "b")).await;
    assert_eq!((answer.lease_id, answer.ttl_ms), (lease_id, 30_000));
    assert!(!stream.heartbeat().await.renewed);
    server.lease().revoke(v1::RevokeRequest { lease_id, ..Default::default() }).await.unwrap();
    assert_eq!(server.version_of("/services/web/b"), 0);
    // Two instances never share a lease that the member created.
    let answer = stream.register(with(answer.lease_id, 5_000, "b")).await;
    let mut third = Registration::open(&server).await;
    assert_ne!(third.register(with(answer.lease_id, 5_000, "c")).await.lease_id, answer.lease_id);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_protection_of_expired_instances_has_a_time_limit() {
    let server = TestServer::single().await;
    let value = r#"{"protect_for_s":2}"#.into();
    let settings = v1::PutRequest { key: "/services/web".into(), value, ..Default::default() };
    server.kv().put(settings).await.unwrap();
    let mut streams = Vec::new();
    for id in ["a", "b", "c"] {
        let mut stream = Registration::open(&server).await;
        stream.register(v1::RegisterInstance { ttl_ms: 1_000, ..registration_of(instance("web", id)) }).await;
        streams.push(stream);
    }
    let mut watch = ServiceWatch::open(&server, "web", 0).await;
    let known = watch.until(|known, protected| protected && known.len() == 3).await;
    assert!(known.values().all(|instance| instance.expired && instance.port == 80), "{known:?}");
    // A watch that starts during the protection reports the same instances.
    let mut late = ServiceWatch::open(&server, "web", 0).await;
    assert_eq!(late.until(|_, _| true).await, known);
    for watch in [&mut watch, &mut late] {
        assert!(watch.until(|_, protected| !protected).await.is_empty());
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_its_own_leave_or_lease_ends_an_explicit_registration() {
    let server = TestServer::single().await;
    let explicit =
        |lease_id| v1::RegisterInstance { explicit_leave: true, lease_id, ..registration_of(instance("web", "a")) };
    let mut stream = Registration::open(&server).await;
    stream.register(explicit(7)).await;
    stream.end().await;
    assert_eq!(server.version_of("/services/web/a"), 1, "a half-close leaves it");
    let mut stream = Registration::open(&server).await;
    assert!(!stream.register(explicit(7)).await.renewed);
    stream.leave().await;
    assert_eq!(server.version_of("/services/web/a"), 0);

    let (mut old, mut successor) = (Registration::open(&server).await, Registration::open(&server).await);
    let deregister = async |lease_id| {
        let request = v1::DeregisterRequest { service: "web".into(), id: "a".into(), lease_id };
        discovery_support::client(&server).deregister(request).await.unwrap().into_inner().deregistered
    };
    old.register(explicit(8)).await;
    assert!(deregister(8).await);
    successor.register(explicit(9)).await;
    old.leave().await;
    assert!(!deregister(8).await);
    assert_eq!(server.version_of("/services/web/a"), 1, "the successor stays");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_put_over_http_renews_the_instance_with_the_same_address() {
    let server = TestServer::single().await;
    let web = quorate_tests::web::Web::new(&server.client_port.address().to_string());
    let put = |rest: &str| format!("PUT /v1/services/web/a?ttl=1h&address=10.0.0.7&{rest}");
    let lease = web.ok(&put("port=80"), "").await["lease_id"].clone();
    let remaining = async || {
        let line = format!("GET /v1/leases/{}", lease.as_str().unwrap());
        web.ok(&line, "").await["remaining_ms"].as_u64().unwrap()
    };
    let has_aged = async || Some(remaining().await).filter(|ms| *ms < 3_598_000).ok_or("a young lease");
    let before = quorate_tests::wait::until("the lease has aged", has_aged).await;
    assert_eq!(web.ok(&put("port=80"), "").await["lease_id"], lease);
    assert!(remaining().await > before);
    assert_eq!(server.version_of("/services/web/a"), 1, "a renewal writes nothing");
    assert_eq!(web.ok(&put("port=80&tag=v2"), "").await["instance"]["tags"][0], "v2");
    for other in ["port=81", "port=80&permanent", "port=80&adopt=false"] {
        assert_eq!(web.json(&put(other), "").await.1["kind"], "instance_exists", "{other}");
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_of_another_cluster_begins_with_a_snapshot() {
    let server = TestServer::single().await;
    discovery_support::register_permanently(&server, instance("web", "a")).await;
    for (cluster_id, is_snapshot) in [(0xc1, false), (0xc2, true)] {
        let request =
            v1::WatchServiceRequest { service: "web".into(), after_revision: 1, cluster_id, ..Default::default() };
        assert_eq!(ServiceWatch::ask(&server, request).await.next().await.snapshot, is_snapshot);
    }
    server.stop().await;
}
