//! What a recovery does to the leases of each door.

use std::time::Duration;

use quorate::Reason;
use quorate_tests::cluster::Cluster;
use quorate_tests::eureka;
use quorate_tests::process::{Process, binary};
use quorate_tests::wait::{PATIENCE, until};
use quorate_tests::web::Web;
use serde_json::json;

use super::rehearsal::{FORCE, Rehearsal};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovery_tells_the_holders_at_each_door_and_keeps_instances_and_waiters() {
    let mut cluster = Cluster::prepare(1, &[]);
    cluster.places[0].open_consul_port();
    cluster.places[0].open_eureka_port();
    let mut rehearsal = Rehearsal { cluster: cluster.started().await, token: 0 };
    let (cluster, hour) = (&rehearsal.cluster, Duration::from_hours(1));
    let (client, etcd, consul) =
        (cluster.client().await, Web::new(&cluster.places[0].client), Web::new(cluster.consul(0)));
    let registry = Web::new(cluster.eureka(0)).with_header("content-type", "application/json");
    let instance = json!({"instance": eureka::instance("web", "w1")}).to_string();
    assert_eq!(registry.text("POST /eureka/apps/WEB", instance).await.0, 204);
    let mut sessions = Vec::new();
    for (key, body) in [("timed", r#"{"TTL": "1h"}"#), ("endless", "{}")] {
        let id = consul.ok("PUT /v1/session/create", body).await["ID"].as_str().unwrap().to_owned();
        assert_eq!(consul.ok(&format!("PUT /v1/kv/{key}?acquire={id}"), "").await, true);
        sessions.push(id);
    }
    let lease = client.lease(hour).grant_unattended().await.unwrap().id;
    client.put(format!("job/{:x}", lease.get()), "").lease(lease).await.unwrap();
    let waiter = tokio::spawn(client.lock("job").ttl(hour).acquire());
    let queued = async || client.prefix("job/").page().await.unwrap().kvs.get(1).cloned().ok_or(());
    until("the waiter", queued).await;
    let etcd_renews = async || {
        let answer = etcd.ok("POST /v3/lease/keepalive", json!({"ID": lease.get().to_string()}).to_string()).await;
        answer["result"]["TTL"] == "3600"
    };
    assert!(etcd_renews().await);

    // The second start shows that each leader knows the rule.
    for flags in [&FORCE[..], &[]] {
        rehearsal.kill_all();
        rehearsal.serve(0, flags);
        client.get("/any").await.unwrap();
        assert_eq!(client.lease_keep_alive(lease).await.unwrap_err().reason(), Some(Reason::LeaseNotFound));
        assert!(!etcd_renews().await);
        for id in &sessions {
            assert_eq!(consul.text(&format!("PUT /v1/session/renew/{id}"), "").await.0, 404);
        }
        assert_eq!(registry.text("PUT /eureka/apps/WEB/w1", "").await.0, 200);
    }
    let holder = async |key: &str| consul.ok(&format!("GET /v1/kv/{key}"), "").await[0]["Session"].take();
    until("the end of the session without a TTL", || async { holder("endless").await.as_null().ok_or(()) }).await;
    assert_eq!(holder("timed").await, sessions[0]);
    assert!(!waiter.is_finished(), "a lease keeps its lock for the time on which its holder counts");
    client.lease_revoke(lease).await.unwrap();
    let guard = tokio::time::timeout(PATIENCE, waiter).await.unwrap().unwrap().unwrap();
    let contender = client.prefix("job/").page().await.unwrap().kvs.remove(0);
    assert!(contender.create_revision > client.status().await.unwrap().compact_revision, "the token is a new one");
    assert_eq!(client.lease_keep_alive(contender.lease.unwrap()).await.unwrap(), hour);
    guard.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_that_wait_for_a_lock_queue_again_after_a_recovery() {
    let mut rehearsal = Rehearsal { cluster: Cluster::start(1).await, token: 0 };
    let client = rehearsal.cluster.client().await;
    let lease = client.lease(Duration::from_hours(1)).grant_unattended().await.unwrap().id;
    let queued_above = async |name: &str, revision| {
        let queue = client.prefix(format!("{name}/")).page().await.unwrap().kvs;
        queue.into_iter().find(|kv| kv.create_revision > revision).ok_or(())
    };
    let mut waiters = Vec::new();
    for (name, verb) in [("job", "lock job"), ("chief", "elect chief me")] {
        let held = client.put(format!("{name}/{:x}", lease.get()), "").lease(lease).await.unwrap().header.revision;
        let command = format!("{verb} --ttl 30s --endpoints {} -- true", rehearsal.cluster.places[0].client);
        let command: Vec<_> = command.split(' ').map(str::to_owned).collect();
        let waiter = Process::start_program(&binary(), &command, &rehearsal.cluster.dir().join(name));
        waiters.push((until("the waiter", || queued_above(name, held)).await.lease.unwrap(), waiter));
    }
    rehearsal.kill_all();
    rehearsal.serve(0, &FORCE);
    for (session, _) in &waiters {
        let has_ended = async || client.lease_time_to_live(*session).await.unwrap().remaining.map_or(Ok(()), Err);
        until("the end of the old session", has_ended).await;
    }
    client.lease_revoke(lease).await.unwrap();
    for (_, mut waiter) in waiters {
        assert!(waiter.wait().success(), "{}", waiter.output());
    }
}
