//! The routes of sessions, with their rights and limits, and what all tests of sessions share.

use quorate_member::access::api_tokens;
use quorate_member::holds::SessionId;
use quorate_member::{Freshness, Needs, Weight};
use quorate_proto::{Key, LeaseId};
use quorate_server::config::{AuditTarget, UsageLimits};
use quorate_state::accounts::{Access, AccountChange, ROOT, Right};
use quorate_state::command::{LeaseEnd, Principal, Span};
use quorate_state::outcome::KeyValue;
use serde_json::json;

use super::*;
use crate::authentication::{change, secure};
use crate::harness::{TestCluster, test_config};

impl TestAgent {
    pub(super) async fn session_with(&self, body: Value) -> String {
        self.put_json("session/create", &body).await.json()["ID"].as_str().unwrap().to_owned()
    }

    pub(super) async fn acquires(&self, key: &str, session: &str) -> bool {
        self.put(&format!("kv/{key}?acquire={session}&flags=7"), "held").await.is_true()
    }

    /// The entry of a key, or `null`.
    pub(super) async fn entry_of(&self, key: &str) -> Value {
        let answer = self.get(&format!("kv/{key}")).await;
        if answer.status == 404 { Value::Null } else { answer.json()[0].clone() }
    }

    pub(super) async fn destroys(&self, session: &str) {
        assert!(self.put(&format!("session/destroy/{session}"), "").await.is_true());
    }
}

pub(super) fn lease_of(session: &str) -> LeaseId {
    SessionId::parse(session).unwrap().lease()
}

/// Ends a lease as an expiry does, so only the leader's job finishes the keys.
pub async fn expire(server: &TestServer, lease: LeaseId) {
    run(server, Command::LeaseRevoke { leases: vec![lease], cause: LeaseEnd::Expired }).await;
}

/// A key of the store, and the time to live of its lease in ms.
pub(super) async fn stored(server: &TestServer, key: &str) -> Option<(KeyValue, Option<u64>)> {
    let (call, key) = (server.call_as(Principal::Cluster), Key::new(key.to_owned()).unwrap());
    let read = call.read(Freshness::LINEARIZABLE, Needs::Nothing, Weight::Light, move |view| {
        let Some(kv) = view.get(&key, None)? else { return Ok(None) };
        let lease = kv.meta.lease.map_or(Ok(None), |lease| view.lease(lease))?;
        Ok(Some((kv, lease.map(|lease| lease.ttl_ms))))
    });
    read.await.unwrap()
}

async fn lease_count(server: &TestServer, fresh: Freshness, ttl_ms: u64) -> usize {
    let call = server.call_as(Principal::Cluster);
    let leases = call.read(fresh, Needs::Nothing, Weight::Light, |view| Ok(view.leases(None, usize::MAX)?));
    leases.await.unwrap().iter().filter(|(_, lease)| lease.ttl_ms == ttl_ms).count()
}

/// A client whose role may read and write all keys with a prefix.
async fn writer_of(server: &TestServer, agent: &TestAgent, role: &str, prefix: &'static str) -> TestAgent {
    let span = Span::Range { start: prefix.into(), end: Key::prefix_end(prefix.as_bytes()) };
    let right = Right::Keys { span, access: Access::ReadWrite };
    change(server, AccountChange::RoleAdd { name: role.to_owned() }).await;
    change(server, AccountChange::RoleGrant { name: role.to_owned(), right }).await;
    with_role(server, agent, role).await
}

async fn with_role(server: &TestServer, agent: &TestAgent, role: &str) -> TestAgent {
    let (id, token, text) = api_tokens::create(role.to_owned(), None, String::new());
    change(server, AccountChange::TokenAdd { id, token }).await;
    agent.as_user(&text)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_is_shown_as_it_was_created_or_refused_with_the_cause() {
    let server = TestServer::single().await;
    let agent = TestAgent::at(&server);
    let id = agent.put("session/create", "").await.json()["ID"].as_str().unwrap().to_owned();
    let shown = agent.get(&format!("session/info/{}", id.to_uppercase())).await;
    let defaults = json!([{
        "ID": id, "Name": "", "Node": "127.0.0.1", "LockDelay": 15_000_000_000_u64, "Behavior": "release", "TTL": "",
        "NodeChecks": ["serfHealth"], "ServiceChecks": null, "CreateIndex": shown.index(), "ModifyIndex": shown.index(),
    }]);
    assert_eq!(shown.json(), defaults);
    assert_eq!(agent.put(&format!("session/renew/{id}"), "").await.json(), defaults);

    let ten_years_ms = 315_360_000_000;
    for (body, field, value, lease_ms) in [
        (json!({"ttl": "15.0s"}), "TTL", json!("15.0s"), 30_000),
        (json!({"TTL": 90_000_000_000_u64}), "TTL", json!("1m30s"), 180_000),
        (json!({"TTL": "24h", "Behavior": "delete"}), "Behavior", json!("delete"), 172_800_000),
        (json!({"TTL": "0s"}), "TTL", json!("0s"), ten_years_ms),
        (json!({"LockDelay": 5}), "LockDelay", json!(5_000_000_000_u64), ten_years_ms),
        (json!({"lock_delay": "0s"}), "LockDelay", json!(0), ten_years_ms),
        (json!({"LockDelay": "2m"}), "LockDelay", json!(120_000_000_000_u64), ten_years_ms),
        (json!({"Checks": []}), "NodeChecks", json!([]), ten_years_ms),
        (
            json!({"NodeChecks": ["serfHealth"], "ServiceChecks": null}),
            "NodeChecks",
            json!(["serfHealth"]),
            ten_years_ms,
        ),
        (json!({"Node": "N1", "ID": id}), "Node", json!("N1"), ten_years_ms),
    ] {
        let id = agent.session_with(body.clone()).await;
        assert_eq!(agent.get(&format!("session/info/{id}")).await.json()[0][field], value, "{body}");
        assert_eq!(stored(&server, &format!("quorate.sessions/{id}")).await.unwrap().1, Some(lease_ms), "{body}");
    }
    for (body, status, cause) in [
        (json!({"TTL": "9s"}), 500, "Invalid Session TTL '9000000000', must be between [10s=24h0m0s]"),
        (json!({"TTL": "25h"}), 500, "Invalid Session TTL"),
        (json!({"TTL": "soon"}), 400, "no duration"),
        (json!({"Behavior": "DELETE"}), 500, "Invalid Behavior setting 'DELETE'"),
        (json!({"Checks": ["serfHealth", "service:web"]}), 500, "Missing check 'service:web'"),
        (json!({"ServiceChecks": [{"ID": "service:web"}]}), 500, "Missing check 'service:web'"),
        (json!({"Name": "n".repeat(513)}), 400, "Name has 513 bytes"),
    ] {
        agent.put_json("session/create", &body).await.is(status, cause);
    }
    for (path, count) in [("session/list", 11), ("session/node/n1", 1), ("session/node/n2", 0), ("session/info/x", 0)] {
        assert_eq!(agent.get(path).await.json().as_array().unwrap().len(), count, "{path}");
    }
    agent.get("session/info/").await.is(400, "Missing session");
    agent.get("session/node/").await.is(400, "Missing node name");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_whole_id_names_a_session() {
    let server = TestServer::single().await;
    let agent = TestAgent::at(&server);
    let id = agent.session_with(json!({"LockDelay": "0s"})).await;
    assert!(agent.acquires("a", &id).await);
    let is_unknown = async |id: &str| {
        assert_eq!(agent.get(&format!("session/info/{id}")).await.json(), json!([]));
        agent.put(&format!("session/renew/{id}"), "").await.is(404, &format!("Session id '{id}' not found"));
        agent.put(&format!("kv/b?acquire={id}"), "").await.is(500, "invalid session");
        assert!(!agent.put(&format!("kv/a?release={id}"), "").await.is_true());
        agent.destroys(id).await;
    };
    let twin = format!("{}{}", &id[..35], if id.ends_with('0') { '1' } else { '0' });
    for other in [&twin, "x", "00000000-0000-0000-0000-000000000000"] {
        is_unknown(other).await;
    }
    assert_eq!(agent.entry_of("a").await["Session"], id);

    // Another API grants the id of the lease again. That lease is not the session's.
    agent.destroys(&id).await;
    run(&server, Command::LeaseGrant { lease: lease_of(&id), ttl_ms: 123_000 }).await;
    is_unknown(&id).await;
    assert_eq!(lease_count(&server, Freshness::LINEARIZABLE, 123_000).await, 1);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_query_of_sessions_waits_until_one_begins_or_ends() {
    let server = TestServer::single().await;
    let agent = TestAgent::at(&server);
    let (first, ended) = (agent.session_with(json!({})).await, agent.session_with(json!({})).await);
    agent.destroys(&ended).await;
    let mut queries = Vec::new();
    for path in ["session/list".to_owned(), format!("session/info/{first}"), format!("session/info/{ended}")] {
        let index = agent.get(&path).await.index();
        agent.put("kv/other", path.clone()).await;
        queries.push((index, agent.begin_wait(&path, index).await));
    }
    let [(list_index, list), (info_index, info), (_, of_ended)] = <[_; 3]>::try_from(queries).ok().unwrap();
    agent.session_with(json!({})).await;
    let list = list.answer().await;
    assert!(list.index() > list_index && list.json().as_array().unwrap().len() == 2, "{list:?}");
    expire(&server, lease_of(&first)).await;
    let info = info.answer().await;
    assert!(info.index() > info_index && info.json() == json!([]), "{info:?}");
    assert!(!of_ended.is_answered());
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_is_a_lease_of_its_caller_for_rights_limits_and_the_audit_log() {
    let dir = tempfile::tempdir().unwrap();
    let (file, user_limits) = (dir.path().join("audit.log"), UsageLimits { leases: Some(2), ..UsageLimits::default() });
    let config = Config { audit_log: AuditTarget::File(file.clone()), user_limits, ..test_config() };
    let server = TestServer::single_with(config).await;
    let agent = TestAgent::at(&server);
    secure(&server).await;
    let (owner, other) = (writer_of(&server, &agent, "a", "/a").await, writer_of(&server, &agent, "b", "/b").await);
    let (holder, idle) = (owner.session_with(json!({})).await, owner.session_with(json!({})).await);
    owner.put("session/create", "").await.is(429, "leases");
    assert!(owner.acquires("a", &holder).await);

    // Only root lists a session that holds nothing.
    assert_eq!(other.get("session/list").await.json(), json!([]));
    assert_eq!(owner.get("session/list").await.json().as_array().unwrap().len(), 1);
    let all = with_role(&server, &agent, ROOT).await.get("session/list").await;
    assert!(all.text().contains(&idle) && all.text().contains(&holder), "{all:?}");
    for (verb, route) in [("GET", "info"), ("PUT", "renew"), ("PUT", "destroy")] {
        other.send(verb, &format!("session/{route}/{holder}"), "").await.is(403, "Permission denied");
    }
    // A grant that covers the records reads them through any API, but changes none.
    let of_records = writer_of(&server, &agent, "q", "q").await;
    for route in ["renew", "destroy"] {
        of_records.put(&format!("session/{route}/{holder}"), "").await.is(403, "Permission denied");
    }
    agent.get(&format!("session/list?index={}", all.index())).await.is(403, "Permission denied");
    assert_eq!(owner.entry_of("a").await["Session"], holder);

    // The lease of the lock delay belongs to the cluster, so it does not count.
    owner.destroys(&holder).await;
    let last = lease_of(&owner.session_with(json!({})).await);
    let log = until("the last grant", || async {
        let log = std::fs::read_to_string(&file).unwrap();
        if log.contains(&format!("lease {last} ")) { Ok(log) } else { Err(log) }
    });
    let log = log.await;
    for (call, change) in [("session/create", "grant-lease"), ("session/destroy", "revoke-lease")] {
        let parts = [call, change, &format!("lease {}", lease_of(&holder)), "\"api_token\":", "\"ok\""];
        assert!(log.lines().any(|line| parts.iter().all(|part| line.contains(part))), "{parts:?} in {log}");
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_belongs_to_its_creator_at_each_door() {
    let server = TestServer::single().await;
    let agent = TestAgent::at(&server);
    secure(&server).await;
    let (owner, other) = (writer_of(&server, &agent, "a", "/a").await, writer_of(&server, &agent, "b", "/b").await);
    let (id, token, _) = api_tokens::create("b".to_owned(), None, String::new());
    change(&server, AccountChange::TokenAdd { id, token }).await;
    // The first of these is a new token of the creator's role.
    for role in ["a", ROOT] {
        let session = owner.session_with(json!({})).await;
        for path in [format!("session/destroy/{session}"), format!("kv/b?acquire={session}")] {
            other.put(&path, "").await.is(403, "only its creator");
        }
        let revoke = Command::LeaseRevoke { leases: vec![lease_of(&session)], cause: LeaseEnd::Asked };
        let refused = server.call_as(Principal::ApiToken(id)).write_decided(revoke).await;
        assert!(refused.is_err_and(|error| error.to_string().contains("only its creator")));
        owner.put(&format!("session/renew/{session}"), "").await.is(200, &session);
        with_role(&server, &agent, role).await.destroys(&session).await;
        owner.put(&format!("session/renew/{session}"), "").await.is(404, "not found");
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_create_whose_answer_is_lost_with_the_leader_makes_one_session() {
    let mut cluster = TestCluster::start().await;
    let leader = cluster.leader().await;
    let follower = cluster.others(leader)[0];
    let agent = TestAgent::at(&cluster[follower]);
    assert_eq!(agent.get("session/list").await.json(), json!([]));
    cluster.net.cut(leader, follower);
    let creator = agent.clone();
    // With a check, the follower would first need a read barrier.
    let creating = tokio::spawn(async move { creator.session_with(json!({"TTL": "1h", "Checks": []})).await });
    let granted = async |server, fresh| lease_count(server, fresh, 7_200_000).await;
    let at_leader = &cluster[leader];
    until("the grant", || async { if granted(at_leader, Freshness::LOCAL).await == 1 { Ok(()) } else { Err(()) } })
        .await;
    cluster.kill(leader).await;
    let id = creating.await.unwrap();
    let sessions = agent.get("session/list").await.json();
    assert_eq!((sessions.as_array().unwrap().len(), &sessions[0]["ID"]), (1, &json!(id)));
    assert_eq!(lease_count(&cluster[follower], Freshness::LINEARIZABLE, 7_200_000).await, 1);
    cluster.stop().await;
}

/// The store noticed the end of a session only through the put of its held record. A transaction that locked a key and
/// unlocked or deleted it again has no such put, and so wrote after the end.
#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_that_ends_its_own_lock_writes_only_while_its_session_lives() {
    let server = TestServer::single().await;
    let agent = TestAgent::at(&server);
    secure(&server).await;
    let owner = writer_of(&server, &agent, "a", "/a").await;
    for round in 0..100 {
        let session = owner.session_with(json!({})).await;
        let end = if round % 2 == 0 { "unlock" } else { "delete" };
        owner.put_json("txn", &brief_lock(&session, end, 1)).await.is(200, "a/data");
        let txn = brief_lock(&session, end, 2);
        let ends = async {
            tokio::time::sleep(std::time::Duration::from_millis(round % 5)).await;
            run(&server, Command::LeaseRevoke { leases: vec![lease_of(&session)], cause: LeaseEnd::Expired }).await
        };
        let (answer, ended) = tokio::join!(owner.put_json("txn", &txn), ends);
        if answer.status == 200 {
            let written = answer.json()["Results"][0]["KV"]["ModifyIndex"].as_i64().unwrap();
            assert!(written < ended, "round {round}: the session ended in revision {ended}: {answer:?}");
        } else {
            answer.is(409, "invalid session");
        }
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_that_ends_its_own_lock_needs_no_further_right_at_an_older_state_version() {
    let server = TestServer::single_at(quorate_state::versions::SESSION_COMPARES - 1).await;
    let agent = TestAgent::at(&server);
    secure(&server).await;
    let owner = writer_of(&server, &agent, "a", "/a").await;
    let session = owner.session_with(json!({})).await;
    owner.put_json("txn", &brief_lock(&session, "unlock", 0)).await.is(200, "a/data");
    server.stop().await;
}

/// A transaction that writes under a lock, and ends that lock with this verb.
fn brief_lock(session: &str, end: &str, flags: u64) -> Value {
    let steps = [("lock", "a/lock"), ("set", "a/data"), (end, "a/lock")];
    json!(steps.map(|(verb, key)| json!({"KV": {"Verb": verb, "Key": key, "Session": session, "Flags": flags}})))
}
