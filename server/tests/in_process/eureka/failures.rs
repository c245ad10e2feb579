//! Instances that expire, and members without a quorum.

use quorate_proto::v1;
use quorate_tests::wait::until;

use super::*;
use crate::harness::{TestCluster, soon, until_true};

async fn until_summary(registry: &TestRegistry, path: &str, wanted: &str) {
    until(wanted, || async {
        let summary = registry.summary(path).await;
        if summary == wanted { Ok(()) } else { Err(summary) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_instance_expires_but_a_whole_service_is_protected() {
    let server = TestServer::single().await;
    let (registry, operator) = (TestRegistry::at(&server), server.call_as(Principal::Cluster));
    assert_eq!(registry.summary("apps/delta").await, "");
    for id in ["a", "b", "c"] {
        registry.register("web", id, json!({})).await;
    }
    registry.register("db", "a", json!({"leaseInfo": {"durationInSecs": 1}})).await;
    until_summary(&registry, "apps/delta", "UP_3_ -DB/a WEB/a WEB/b WEB/c").await;

    assert_eq!(registry.status("PUT apps/WEB/a").await, 200);
    let left_ms = async |id| operator.time_to_live(lease_of(&server, "web", id)).await.unwrap().1;
    assert!(left_ms("a").await > left_ms("c").await + 1_000, "a heartbeat renews the lease");

    for id in ["a", "b", "c"] {
        let lease_id = LeaseId::wire(lease_of(&server, "web", id));
        server.lease().revoke(v1::RevokeRequest { id: None, lease_id }).await.unwrap();
    }
    until_summary(&registry, "apps", "UP_3_ WEB/a WEB/b WEB/c").await;
    assert_eq!(registry.summary("apps/delta").await, "UP_3_ -DB/a WEB/a WEB/b WEB/c");
    assert_eq!(registry.status("PUT apps/WEB/a").await, 404);
    server.put("/services/web", r#"{"protect_share":1}"#, soon()).await.unwrap();
    until_summary(&registry, "apps/delta", " -DB/a -WEB/a -WEB/b -WEB/c").await;
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_instance_that_a_protection_lists_takes_writes_and_keeps_its_override() {
    let server = TestServer::single().await;
    let (registry, ids) = (TestRegistry::at(&server), ["a", "b", "c", "d", "e", "f", "g"]);
    assert_eq!(registry.summary("apps").await, "");
    for id in ids {
        registry.register("web", id, json!({})).await;
    }
    assert_eq!(registry.status("PUT apps/WEB/c/status?value=OUT_OF_SERVICE").await, 200);
    for id in ids {
        let lease_id = LeaseId::wire(lease_of(&server, "web", id));
        server.lease().revoke(v1::RevokeRequest { id: None, lease_id }).await.unwrap();
    }
    until_summary(&registry, "apps", "OUT_OF_SERVICE_1_UP_6_ WEB/a WEB/b WEB/c WEB/d WEB/e WEB/f WEB/g").await;
    assert_eq!(registry.status("DELETE apps/WEB/a").await, 200);
    assert_eq!(registry.status("PUT apps/WEB/b/status?value=DOWN").await, 200);
    registry.register("web", "c", json!({})).await;
    until_summary(&registry, "apps", "DOWN_1_OUT_OF_SERVICE_1_UP_4_ WEB/b WEB/c WEB/d WEB/e WEB/f WEB/g").await;
    assert_eq!(registry.status("DELETE apps/WEB/a").await, 404);
    assert!(lease_of(&server, "web", "b").is_some());
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_quorum_lists_stay_and_nothing_is_called_unknown() {
    let cluster = TestCluster::start().await;
    let [leader, follower, other] = cluster.roles().await;
    TestRegistry::at(&cluster[leader]).register("web", "a", json!({})).await;
    let registry = TestRegistry::at(&cluster[follower]);
    assert_eq!(registry.status("PUT apps/WEB/a").await, 200, "any member takes a heartbeat");
    assert_eq!(registry.summary("apps/delta").await, "UP_1_ WEB/a", "the first delta has all instances");

    cluster.net.partition(&[follower], &[leader, other]);
    let lines =
        ["PUT apps/WEB/a", "PUT apps/WEB/b", "DELETE apps/WEB/a", "GET apps/delta", "GET apps/DB", "GET vips/db"];
    let refusals = futures::future::join_all(lines.map(|line| registry.status(line)));
    let (refusals, registration, list) =
        futures::join!(refusals, registry.try_register("web", "b", json!({})), registry.summary("apps"));
    assert_eq!((refusals, registration.status, &*list), (vec![503; 6], 503, "UP_1_ WEB/a"));

    cluster.net.heal();
    until_true("a leader", || cluster[follower].member.has_leader()).await;
    until("a heartbeat", || async { (registry.status("PUT apps/WEB/a").await == 200).then_some(()).ok_or("refused") })
        .await;
    cluster.stop().await;
}
