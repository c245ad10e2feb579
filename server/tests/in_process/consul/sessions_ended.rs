//! What happens to held keys when their session ends: by `destroy`, and through the leader's job.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use quorate_member::holds::{FlagsRecord, KeyHolder, SessionBehavior, SessionId};
use quorate_proto::Key;
use quorate_server::Server;
use quorate_server::restore::force_new_cluster;
use quorate_state::command::{Delete, Envelope, LeaseEnd, Owner, Principal, Put, Span};
use serde_json::json;

use super::sessions::{expire, lease_of, stored};
use super::*;
use crate::harness::TestCluster;

/// No session has this id.
const UNKNOWN: &str = "00000000-0000-002f-f000-00000000001c";

async fn put_raw(server: &TestServer, key: &str, value: impl Into<Bytes>, owner: Owner) {
    run(server, Command::Put(Put::new(Key::new(key.to_owned()).unwrap(), value.into(), owner))).await;
}

async fn delete_raw(server: &TestServer, key: &'static str) {
    run(server, Command::Delete(Delete::new(Span::Key(Key::new(key).unwrap())))).await;
}

async fn until_gone(server: &TestServer, key: &str) {
    until(key, || async { stored(server, key).await.map_or(Ok(()), Err) }).await;
}

async fn until_released(agent: &TestAgent, key: &str) -> Value {
    until(key, || async { Some(agent.entry_of(key).await).filter(|entry| entry["Session"].is_null()).ok_or(()) }).await
}

/// The length of a key's lock delay in ms.
async fn delay_ms(server: &TestServer, key: &str) -> Option<u64> {
    stored(server, &format!("quorate.held/{key}")).await.filter(|(held, _)| held.value.is_empty())?.1
}

fn forged(delay_ms: u64) -> Bytes {
    let holder = KeyHolder {
        session: SessionId::parse(UNKNOWN).unwrap(),
        behavior: SessionBehavior::Delete,
        delay_ms,
        in_freeze: false,
    };
    FlagsRecord { flags: 9, lock_index: 1, holder: Some(holder) }.encode()
}

#[tokio::test(flavor = "multi_thread")]
async fn each_end_of_a_session_releases_or_deletes_its_keys_and_starts_the_delay() {
    let server = TestServer::single().await;
    let agent = TestAgent::at(&server);
    let next = agent.session_with(json!({})).await;
    let ends = [("release", true), ("release", false), ("delete", true), ("delete", false)];
    let delays = [("2m", Some(60_000)), ("1ms", None)];
    for ((behavior, is_destroyed), (delay, lasts_ms)) in ends.into_iter().flat_map(|end| delays.map(|it| (end, it))) {
        let key = format!("{behavior}/{is_destroyed}/{delay}");
        let id = agent.session_with(json!({"Behavior": behavior, "LockDelay": delay})).await;
        assert!(agent.acquires(&key, &id).await);
        let mut held = agent.entry_of(&key).await;
        let index = held["ModifyIndex"].as_u64().unwrap();
        let contender = agent.begin_wait(&format!("kv/{key}"), index).await;
        if is_destroyed {
            agent.destroys(&id).await;
            assert!(agent.entry_of(&key).await["Session"].is_null(), "{key} is finished before the answer");
        } else {
            expire(&server, lease_of(&id)).await;
            let fenced = json!([{"KV": {"Verb": "check-session", "Key": key, "Session": id}}]);
            assert_eq!(agent.put_json("txn", &fenced).await.status, 409, "{key}");
        }
        let woken = contender.answer().await;
        assert!(woken.index() > index, "{key}");
        held.as_object_mut().unwrap().remove("Session");
        held["ModifyIndex"] = woken.index().into();
        assert_eq!(agent.entry_of(&key).await, if behavior == "delete" { Value::Null } else { held }, "{key}");
        assert_eq!(delay_ms(&server, &key).await, lasts_ms, "{key}");
        if let Some((record, _)) = stored(&server, &format!("quorate.held/{key}")).await {
            assert!(!agent.acquires(&key, &next).await, "{key}");
            assert!(agent.delete(&format!("kv/{key}")).await.is_true() && !agent.acquires(&key, &next).await, "{key}");
            expire(&server, record.meta.lease.unwrap()).await;
        }
        assert!(agent.acquires(&key, &next).await, "{key}");
    }

    let brief = agent.session_with(json!({"LockDelay": "11ms"})).await;
    assert!(agent.acquires("brief", &brief).await);
    agent.destroys(&brief).await;
    until("the end of the delay", || async { if agent.acquires("brief", &next).await { Ok(()) } else { Err(()) } })
        .await;
    assert_eq!(agent.entry_of("brief").await["LockIndex"], 2);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn other_doors_may_change_a_held_key_and_use_the_lease() {
    let server = TestServer::single().await;
    let agent = TestAgent::at(&server);
    let (id, next) = (agent.session_with(json!({"Behavior": "delete"})).await, agent.session_with(json!({})).await);
    for key in ["deleted", "recreated", "taken", "overwritten", "released"] {
        assert!(agent.acquires(key, &id).await);
    }
    for key in ["/deleted", "/recreated", "/taken"] {
        delete_raw(&server, key).await;
    }
    for key in ["/recreated", "/overwritten"] {
        put_raw(&server, key, "new", Owner::None).await;
    }
    put_raw(&server, "/attached", "new", Owner::Lease(lease_of(&id))).await;
    assert!(agent.acquires("taken", &next).await);
    assert!(agent.put(&format!("kv/released?release={id}"), "").await.is_true());
    assert_eq!(agent.entry_of("overwritten").await["Session"], id);
    let kept =
        async || [agent.entry_of("recreated").await, agent.entry_of("taken").await, agent.entry_of("released").await];
    let before = kept().await;
    assert_eq!((&before[0]["Session"], &before[0]["Flags"]), (&Value::Null, &json!(0)));

    let revoke = quorate_proto::v1::RevokeRequest { lease_id: lease_of(&id).get(), ..Default::default() };
    server.lease().revoke(revoke).await.unwrap();
    for key in ["/overwritten", "/attached", "quorate.flags/deleted", "quorate.flags/recreated"] {
        until_gone(&server, key).await;
    }
    assert_eq!(kept().await, before);
    for (key, lasts_ms) in [("overwritten", Some(15_000)), ("deleted", None), ("recreated", None), ("released", None)] {
        assert_eq!(delay_ms(&server, key).await, lasts_ms, "{key}");
    }

    // A release keeps the lease that another door has given to the key.
    put_raw(&server, "/taken", "new", Owner::Ttl { lease: quorate_member::new_lease_id(), ttl_ms: 600_000 }).await;
    agent.destroys(&next).await;
    let (kv, ttl_ms) = stored(&server, "/taken").await.unwrap();
    assert_eq!((&kv.value[..], ttl_ms), (&b"new"[..], Some(600_000)));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_may_hold_thousands_of_keys_and_more_bytes_than_one_command() {
    let server = TestServer::single().await;
    let agent = TestAgent::at(&server);
    for behavior in ["release", "delete"] {
        let id = agent.session_with(json!({"Behavior": behavior})).await;
        for hundred in 0..20 {
            let lock = |n| json!({"KV": {"Verb": "lock", "Key": format!("{behavior}/{hundred}/{n}"), "Session": id}});
            agent.put_json("txn", &(0..100).map(lock).collect()).await.is(200, "Results");
        }
        if behavior == "delete" {
            agent.destroys(&id).await;
            assert_eq!(agent.get("kv/delete/?keys").await.status, 404);
            continue;
        }
        for n in 0..6 {
            assert!(agent.put(&format!("kv/large/{n}?acquire={id}"), vec![n; 1 << 20]).await.is_true());
        }
        expire(&server, lease_of(&id)).await;
        until_released(&agent, "release/9/99").await;
        let all = agent.get("kv/?recurse").await;
        assert_eq!((all.text().matches("\"LockIndex\":1").count(), all.text().matches(&id).count()), (2_006, 0));
        assert_eq!(agent.get("kv/large/5?raw").await.body, vec![5; 1 << 20]);
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_keeps_a_value_that_is_no_record_and_bounds_a_forged_delay() {
    let server = TestServer::single().await;
    // One revision makes the job look at both keys together. It cannot finish the last one before the first.
    let lease = quorate_member::new_lease_id();
    run(&server, Command::LeaseGrant { lease, ttl_ms: 600_000 }).await;
    for (key, flags) in [("data", Bytes::from("{}")), ("last", forged(u64::MAX))] {
        put_raw(&server, &format!("quorate.held/{key}"), "x", Owner::Lease(lease)).await;
        put_raw(&server, &format!("/{key}"), "", Owner::None).await;
        put_raw(&server, &format!("quorate.flags/{key}"), flags, Owner::None).await;
    }
    expire(&server, lease).await;
    until_gone(&server, "/last").await;
    assert_eq!(delay_ms(&server, "last").await, Some(60_000));
    assert!(stored(&server, "quorate.flags/data").await.is_some());
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_are_finished_after_a_full_disk_and_by_the_next_leader() {
    let mut cluster = TestCluster::start().await;
    let leader = cluster.leader().await;
    // The leader has no door.
    let follower = cluster.others(leader)[0];
    let agent = TestAgent::at(&cluster[follower]);
    let net = Arc::clone(&cluster.net);
    let set_free = |bytes| net.free_bytes.lock().extend((1..=3).map(|id| (id, bytes)));
    let mut sessions = Vec::new();
    for (key, behavior, delay) in [("a", "release", "1m"), ("b", "delete", "0s"), ("c", "delete", "1m")] {
        sessions.push(agent.session_with(json!({"Behavior": behavior, "LockDelay": delay})).await);
        assert!(agent.acquires(key, sessions.last().unwrap()).await);
    }
    assert!(agent.put("kv/void?flags=1", "").await.is_true());
    delete_raw(&cluster[follower], "/void").await;

    set_free(10);
    agent.put("session/create", "").await.is(500, "disk");
    agent.destroys(&sessions[0]).await;
    expire(&cluster[follower], lease_of(&sessions[1])).await;
    until_gone(&cluster[follower], "/b").await;
    assert_eq!(agent.entry_of("a").await["Session"], sessions[0], "a release needs disk space");
    set_free(u64::MAX);
    until_released(&agent, "a").await;

    // The full disk keeps this leader from finishing the key, so the next one must find it.
    set_free(10);
    expire(&cluster[follower], lease_of(&sessions[2])).await;
    cluster.kill(leader).await;
    set_free(u64::MAX);
    let server = &cluster[follower];
    until_gone(server, "/c").await;
    until_gone(server, "quorate.flags/void").await;
    assert_eq!([delay_ms(server, "a").await, delay_ms(server, "c").await], [Some(60_000); 2]);
    cluster.stop().await;
}

/// A client that goes on to the next member when a request fails.
struct Balanced {
    members: Vec<Web>,
    at: usize,
}

impl Balanced {
    async fn ask(&mut self, verb: &str, path: &str, body: Value) -> (u16, Value) {
        for _ in 0..30 {
            let sent = self.members[self.at].send(&format!("{verb} /v1/{path}"), body.to_string()).await;
            if let Some(reply) = sent.ok().filter(|reply| ![424, 500].contains(&reply.status))
                && let (status, Ok(text)) = (reply.status, reply.rest().await)
            {
                return (status, serde_json::from_str(&text).unwrap_or_default());
            }
            self.at = (self.at + 1) % self.members.len();
        }
        panic!("no member answers {path}");
    }

    /// Acquires and gives up the lock until `ends`. Each third hold ends with its session.
    async fn contend(mut self, is_held: &AtomicBool, holds: &AtomicU64, ends: &AtomicBool) {
        while !ends.load(Ordering::SeqCst) {
            let created = self.ask("PUT", "session/create", json!({"TTL": "1h", "LockDelay": "1ms"})).await.1;
            let id = created["ID"].as_str().unwrap();
            for last in [false, false, true] {
                while self.ask("PUT", &format!("kv/lock?acquire={id}"), json!(1)).await.1 != true {
                    let entry = self.ask("GET", "kv/lock", Value::Null).await.1[0].take();
                    if entry["Session"].is_string() {
                        self.ask("GET", &format!("kv/lock?index={}", entry["ModifyIndex"]), Value::Null).await;
                    }
                }
                assert!(!is_held.swap(true, Ordering::SeqCst), "the lock has two holders");
                assert_eq!(self.ask("PUT", &format!("session/renew/{id}"), Value::Null).await.0, 200);
                let check = json!([{"KV": {"Verb": "check-session", "Key": "lock", "Session": id}}]);
                let (status, checked) = self.ask("PUT", "txn", check).await;
                assert_eq!(status, 200, "the holder has lost its lock: {checked}");
                assert_eq!(checked["Results"][0]["KV"]["LockIndex"], holds.fetch_add(1, Ordering::SeqCst) + 1);
                is_held.store(false, Ordering::SeqCst);
                let end = if last { format!("session/destroy/{id}") } else { format!("kv/lock?release={id}") };
                self.ask("PUT", &end, json!(0)).await;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn contenders_at_three_members_exclude_each_other_while_the_leader_stops() {
    let mut cluster = TestCluster::start().await;
    let agents = cluster.members.values().map(TestAgent::at).collect::<Vec<_>>();
    let steady = agents[0].session_with(json!({"TTL": "1m"})).await;
    assert!(agents[0].acquires("steady", &steady).await);
    let before = agents[0].entry_of("steady").await;
    let client = |at| Balanced { members: agents.iter().map(|it| Web::new(&it.address().to_string())).collect(), at };
    let (is_held, holds, ends) = (AtomicBool::new(false), AtomicU64::new(0), AtomicBool::new(false));
    let more_holds = async || {
        let wanted = holds.load(Ordering::SeqCst) + 30;
        until("more holds", || async { if holds.load(Ordering::SeqCst) >= wanted { Ok(()) } else { Err(wanted) } })
            .await;
    };
    let contenders = (0..6).map(|n| client(n % 3).contend(&is_held, &holds, &ends));
    tokio::join!(futures::future::join_all(contenders), async {
        more_holds().await;
        let leader = cluster.leader().await;
        cluster.kill(leader).await;
        more_holds().await;
        ends.store(true, Ordering::SeqCst);
    });
    let agent = &agents[usize::try_from(cluster.leader().await).unwrap() - 1];
    agent.put(&format!("session/renew/{steady}"), "").await.is(200, &steady);
    assert_eq!(agent.entry_of("steady").await, before);
    cluster.stop().await;
}

/// A restore and a forced new cluster both raise the revision, compact all history, and restart the leases.
#[tokio::test(flavor = "multi_thread")]
async fn a_session_keeps_its_keys_in_a_restored_cluster_but_is_not_renewed() {
    let (dir, any) = (tempfile::tempdir().unwrap(), || "127.0.0.1:0".to_owned());
    let config = Config { listen: any(), peer_listen: any(), consul_listen: Some(any()), ..Config::default() };
    let config = Config { data_dir: dir.path().join("data"), disk_reserve_bytes: 1 << 20, ..config };
    let client =
        |server: &Server| Balanced { members: vec![Web::new(&server.consul_address().unwrap().to_string())], at: 0 };
    let server = Server::start(config.clone()).await.unwrap();
    let mut old = client(&server);
    let created = old.ask("PUT", "session/create", json!({"Behavior": "delete", "TTL": "1h"})).await.1;
    let id = created["ID"].as_str().unwrap();
    assert_eq!(old.ask("PUT", &format!("kv/a?acquire={id}"), json!(1)).await.1, true);
    let mut held = old.ask("GET", "kv/a", Value::Null).await.1;
    server.stop().await;

    held[0]["ModifyIndex"] = force_new_cluster(&config, None).unwrap().revision.get().into();
    let server = Server::start(config).await.unwrap();
    let mut new = client(&server);
    assert_eq!(new.ask("PUT", &format!("session/renew/{id}"), Value::Null).await.0, 404);
    assert_eq!(new.ask("GET", "kv/a", Value::Null).await.1, held);
    let command = Command::LeaseRevoke { leases: vec![lease_of(id)], cause: LeaseEnd::Expired };
    let envelope = Envelope::new(None, Principal::Cluster, command);
    server.consensus().submit(envelope, crate::harness::soon()).await.unwrap();
    let wait = format!("kv/a?wait=1m&index={}", held[0]["ModifyIndex"]);
    assert_eq!(new.ask("GET", &wait, Value::Null).await.0, 404);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: the shortest session lasts 20 s"]
async fn a_session_expires_unless_it_is_renewed() {
    let server = TestServer::single().await;
    let agent = TestAgent::at(&server);
    let mut sessions = Vec::new();
    for key in ["renewed", "silent"] {
        sessions.push(agent.session_with(json!({"TTL": "10s"})).await);
        assert!(agent.acquires(key, sessions.last().unwrap()).await);
    }
    let renew = async |id: &str| agent.put(&format!("session/renew/{id}"), "").await.status;
    let renewals = async {
        while renew(&sessions[0]).await == 200 {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    };
    tokio::select! {
        () = renewals => panic!("the renewed session has ended"),
        _ = until_released(&agent, "silent") => {}
    }
    assert_eq!([renew(&sessions[0]).await, renew(&sessions[1]).await], [200, 404]);
    assert_eq!(agent.entry_of("renewed").await["Session"], sessions[0]);
    server.stop().await;
}
