//! Discovery with the client library and real members: what clients and watches see when the leader is killed, when the
//! whole cluster is down, and when a registration ends.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::StreamExt as _;
use quorate::{Client, Instance, RegistrationState};
use quorate_tests::cluster::Cluster;
use quorate_tests::wait::until;

fn instance(id: &str) -> Instance {
    Instance::new("orders", id).address("127.0.0.1").port(1)
}

async fn known(client: &Client, ids: &[&str]) {
    let wanted: BTreeSet<String> = ids.iter().map(|id| (*id).to_owned()).collect();
    until("these instances", || async {
        let found = client.service("orders").resolve().await.map_err(|error| error.to_string())?;
        let ids: BTreeSet<String> = found.instances.into_iter().map(|each| each.id).collect();
        if ids == wanted { Ok(()) } else { Err(format!("{ids:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn registrations_survive_killed_leaders() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    let mut changes = client.service("orders").watch();
    let registration = client.register(instance("a")).ttl(Duration::from_secs(10)).await.unwrap();
    let lease = registration.status().lease;
    for _ in 0..3 {
        let leader = cluster.wait_for_leader().await;
        cluster.kill(leader);
        let other = client.register(instance(&format!("mark-{leader}"))).await.unwrap();
        // The member to which the client moved has confirmed the registration.
        let mut status = registration.subscribe();
        status.wait_for(|status| status.state == RegistrationState::Registered).await.unwrap();
        other.deregister().await.unwrap();
        cluster.run(leader);
        cluster.wait_for_leader().await;
    }
    let _last = client.register(instance("last")).permanent().await.unwrap();
    loop {
        let change = changes.next().await.unwrap().unwrap();
        assert!(!change.removed.contains(&"a".to_owned()), "{change:?}");
        if change.snapshot && change.changed.iter().any(|each| each.id == "last") {
            assert!(change.changed.iter().any(|each| each.id == "a"), "{change:?}");
        }
        if change.changed.iter().any(|each| each.id == "last") {
            break;
        }
    }
    let status = registration.status();
    assert_eq!((status.lease, status.renewals), (lease, 0));
    assert!(registration.deregister().await.unwrap());
    known(&client, &["last"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_keep_known_instances_while_the_cluster_is_down() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    let _registration = client.register(instance("a")).ttl(Duration::from_mins(1)).await.unwrap();
    let orders = client.service("orders").instances().await.unwrap();
    let mut sets = orders.subscribe();
    for i in 0..3 {
        cluster.kill(i);
    }
    let away = sets.wait_for(|set| !set.following).await.unwrap().clone();
    assert_eq!(away.instances.len(), 1);
    cluster.run_all().await;
    let back = sets.wait_for(|set| set.following).await.unwrap().clone();
    assert_eq!(back.instances.len(), 1);
    assert!(back.revision >= away.revision);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_instance_can_be_found_updated_drained_and_removed() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    let registration = client.register(instance("a").tag("v1").zone("here")).await.unwrap();
    assert_eq!(client.service("orders").tag("v1").resolve().await.unwrap().instances.len(), 1);
    registration.update(instance("a").tag("v2").zone("here")).await.unwrap();
    assert_eq!(client.service("orders").tag("v1").resolve().await.unwrap().instances.len(), 0);
    assert_eq!(
        client.service("orders").zone("elsewhere").resolve().await.unwrap().instances.len(),
        1,
        "a preferred zone does not exclude others"
    );
    assert_eq!(client.service("orders").only_zone("elsewhere").resolve().await.unwrap().instances.len(), 0);

    registration.maintenance(true, "new disk").await.unwrap();
    assert_eq!(client.service("orders").resolve().await.unwrap().instances.len(), 0);
    registration.maintenance(false, "").await.unwrap();
    registration.report(quorate::Health::Warning, "busy").await.unwrap();
    let found = client.service("orders").resolve().await.unwrap().instances.remove(0);
    assert_eq!((found.health, found.health_note.contains("busy")), (quorate::Health::Warning, true));
    let services = client.services().await.unwrap();
    assert_eq!((services[0].name.as_str(), services[0].instances, services[0].healthy), ("orders", 1, 1));

    // On a slow machine the deadline may end before the first answer.
    let rival = cluster.client().await;
    until("the refusal of a taken id", || async {
        let taken = rival.register(instance("a").port(2)).deadline(Duration::from_secs(1)).await.unwrap_err();
        if taken.reason() == Some(quorate::Reason::InstanceExists) { Ok(()) } else { Err(taken) }
    })
    .await;
    // The refused registration leaves the line in the background. Until then, it would take over the id.
    rival.close().await;
    drop(registration);
    known(&client, &[]).await;
    assert!(!client.deregister("orders", "a").await.unwrap());
}

/// The first registration has not noticed its successor, because its next heartbeat is minutes away.
#[tokio::test]
async fn deregistering_leaves_a_successor_with_the_same_id() {
    let cluster = Cluster::start(1).await;
    let (client, ttl) = (cluster.client().await, Duration::from_mins(30));
    let first = client.register(instance("a")).ttl(ttl).await.unwrap();
    assert!(client.deregister("orders", "a").await.unwrap());
    let successor = client.register(instance("a").port(2)).ttl(ttl).await.unwrap();
    assert!(!first.deregister().await.unwrap());
    assert!(successor.deregister().await.unwrap());
}

#[tokio::test]
async fn a_pick_goes_by_weight_and_prefers_the_zone_of_the_caller() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    assert_eq!(client.service("orders").instances().await.unwrap().pick(), None);
    for (id, zone, weight) in [("heavy", "east", 900), ("light", "west", 100)] {
        drop(client.register(instance(id).zone(zone).weight(weight)).permanent().await.unwrap());
    }
    for (zone, expected) in [("west", 1_000..=1_000), ("east", 0..=0), ("north", 30..=200), ("", 30..=200)] {
        let orders = client.service("orders").zone(zone).instances().await.unwrap();
        let light = (0..1_000).filter(|_| orders.pick().unwrap().id == "light").count();
        assert!(expected.contains(&light), "{zone}: {light}");
    }
}

#[tokio::test]
async fn a_canary_with_one_percent_of_the_weight_gets_one_percent_of_the_picks() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    for (id, weight) in [("stable", 99), ("canary", 1)] {
        drop(client.register(instance(id).weight(weight)).permanent().await.unwrap());
    }
    let orders = client.service("orders").instances().await.unwrap();
    let canary = (0..100_000).filter(|_| orders.pick().unwrap().id == "canary").count();
    println!("the canary got {canary} of 100000 picks");
    assert!((800..1_200).contains(&canary), "{canary}");
}
