//! Maintenance of instances. It lasts until a client ends it, even if the program stops or its document changes.
//!
//! Invariants:
//! - `Resolve` and `Watch` report the same state.

use quorate_proto::v1;
use quorate_proto::v1::Health;
use tonic::Code;

use crate::discovery_support::{Registration, client, health, instance, registration_of, resolve, watch_all};
use crate::harness::TestServer;

const RECORD: &str = "quorate.maintenance/web/a";

async fn maintain(server: &TestServer, on: bool) -> Result<Health, tonic::Status> {
    let request = v1::SetMaintenanceRequest { service: "web".into(), id: "a".into(), on, note: "disks".into() };
    client(server).set_maintenance(request).await.map(|answer| answer.into_inner().health())
}

/// All instances, including those that are unhealthy or in maintenance.
fn all() -> v1::ResolveRequest {
    v1::ResolveRequest { service: "web".into(), worst: Health::Maintenance.into(), ..Default::default() }
}

async fn put(server: &TestServer, key: &str, value: &str) {
    let put = v1::PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..Default::default() };
    server.kv().put(put).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn maintenance_survives_a_lost_lease_a_restart_and_an_overwritten_document() {
    let server = TestServer::single().await;
    let mut paused = Registration::open(&server).await;
    let short = || v1::RegisterInstance { ttl_ms: 1_000, ..registration_of(instance("web", "a")) };
    paused.register(short()).await;
    assert_eq!(maintain(&server, true).await.unwrap(), Health::Maintenance);
    let mut watch = watch_all(&server, 0).await;
    // The client sends no heartbeat, so the lease expires.
    let known = watch.until(|known, _| known["a"].absent).await;
    assert_eq!((known["a"].health(), known["a"].health_note.as_str()), (Health::Maintenance, "disks"));
    assert_eq!(resolve(&server, all()).await.instances, [known["a"].clone()]);
    assert!(resolve(&server, v1::ResolveRequest { worst: 0, ..all() }).await.instances.is_empty());
    let services = client(&server).services(v1::ServicesRequest::default()).await.unwrap().into_inner().services;
    assert_eq!((services[0].name.as_str(), services[0].instances, services[0].healthy), ("web", 0, 0));
    // The program continues and registers again.
    let answer = paused.heartbeat().await;
    assert!(answer.renewed && answer.instance.unwrap().health() == Health::Maintenance);
    watch.until(|known, _| !known["a"].absent && known["a"].health() == Health::Maintenance).await;
    // The program stops in an orderly way, and a new process registers the instance.
    paused.end().await;
    let mut restarted = Registration::open(&server).await;
    let answer = restarted.register(registration_of(instance("web", "a"))).await;
    assert_eq!(answer.instance.unwrap().health(), Health::Maintenance);
    // Another program overwrites the document and does not know about the maintenance.
    put(&server, "/services/web/a", r#"{"address":"10.0.0.9","port":9}"#).await;
    let known = watch.until(|known, _| known["a"].port == 9).await;
    assert_eq!(known["a"].health(), Health::Maintenance);
    assert_eq!(resolve(&server, all()).await.instances, [known["a"].clone()]);
    let services = client(&server).services(v1::ServicesRequest::default()).await.unwrap().into_inner().services;
    assert_eq!((services[0].instances, services[0].healthy), (1, 0));
    assert_eq!(maintain(&server, false).await.unwrap(), Health::Passing);
    watch.until(|known, _| known["a"].health() == Health::Passing).await;
    assert_eq!(health(&server, "web", "a").await, (Health::Passing, String::new()));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn maintenance_can_end_while_the_instance_is_not_registered() {
    let server = TestServer::single().await;
    assert_eq!(maintain(&server, true).await.unwrap_err().code(), Code::NotFound);
    let mut stream = Registration::open(&server).await;
    stream.register(registration_of(instance("web", "a"))).await;
    maintain(&server, true).await.unwrap();
    stream.end().await;
    let mut watch = watch_all(&server, 0).await;
    let first = watch.next().await;
    assert!(first.changed[0].absent);
    assert_eq!(maintain(&server, false).await.unwrap(), Health::Unspecified);
    assert_eq!(watch.next().await.removed, ["a"]);
    // A watch that resumes at the first revision also reports the removal.
    let mut resumed = watch_all(&server, first.header.unwrap().revision).await;
    let removed = async {
        loop {
            let update = resumed.next().await;
            if !update.removed.is_empty() {
                return update.removed;
            }
        }
    };
    assert_eq!(removed.await, ["a"]);
    assert_eq!(maintain(&server, false).await.unwrap_err().code(), Code::NotFound);
    let mut stream = Registration::open(&server).await;
    let answer = stream.register(registration_of(instance("web", "a"))).await;
    assert_eq!(answer.instance.unwrap().health(), Health::Passing);
    server.stop().await;
}

/// Earlier versions stored maintenance only in the document, which is deleted with its lease.
#[tokio::test(flavor = "multi_thread")]
async fn maintenance_that_an_earlier_version_started_survives() {
    let server = TestServer::single().await;
    let mut stream = Registration::open(&server).await;
    stream.register(registration_of(instance("web", "a"))).await;
    maintain(&server, true).await.unwrap();
    let record = v1::DeleteRequest { key: RECORD.into(), ..Default::default() };
    server.kv().delete(record).await.unwrap();
    assert_eq!(health(&server, "web", "a").await.0, Health::Maintenance);
    let answer = stream.heartbeat().await;
    assert_eq!((answer.renewed, answer.instance.unwrap().health()), (false, Health::Maintenance));
    assert_eq!(server.version_of(RECORD), 1);
    let version = server.version_of("/services/web/a");
    stream.heartbeat().await;
    assert_eq!(server.version_of("/services/web/a"), version, "the record is written once");
    server.stop().await;
}
