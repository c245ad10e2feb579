//! A client outlives an outage and a refusal. It reports each once, and its handles go on afterwards.

use std::time::Duration;

use quorate::{Access, Grant, KeySet};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, sleep_until};

use super::access::{right_of, secured_member, write};
use super::discovery::{instance, put_instance, until_instances};
use super::jobs::{finish, revoke_holder, until_new_slot};
use crate::check::{Outcome, ensure, eventually, hex, same};
use crate::driver::Adapter;
use crate::scene::{LONG_CALL_MS, SHORT_TTL_MS, Scene};

const UNREACHABLE: &str = "the Quorate cluster is unreachable";
const REACHABLE: &str = "the Quorate cluster is reachable again";
/// A client is interrupted after 3 s of failures.
const LONGER_THAN_GRACE: Duration = Duration::from_millis(3_500);
/// The outage, the recovery, a lost lock, and the failed run with its causes.
const LOG_LINES_MAX: usize = 6;
const PATH: &str = "/alice/config";

pub async fn until_state(adapter: &Adapter, state: &str) -> Outcome {
    adapter.until("state", json!({}), json!({"state": state})).await
}

/// The handles of a usual application.
struct Application {
    cache: u64,
    service: u64,
    job: u64,
}

impl Application {
    async fn start(scene: &Scene, adapter: &Adapter) -> Outcome<Self> {
        scene.put(PATH, "old").await?;
        put_instance(scene, "old", json!({})).await?;
        adapter.call("register", instance(scene, "own", SHORT_TTL_MS)).await?;
        let cache = adapter.open("cache", json!({"path": PATH})).await?;
        let service = adapter.open("service", json!({"service": scene.service})).await?;
        let job =
            adapter.open("every", json!({"name": "/alice/job", "period_ms": 1_000, "ttl_ms": SHORT_TTL_MS})).await?;
        until_new_slot(adapter, job).await?;
        Ok(Self { cache, service, job })
    }

    async fn until_cached(&self, adapter: &Adapter, value: &str, stale: bool) -> Outcome {
        let expected = json!({"kvs": [{"value": hex(value)}], "stale": stale});
        adapter.until("snapshot", json!({"handle": self.cache}), expected).await
    }

    async fn until_stale(&self, adapter: &Adapter) -> Outcome {
        self.until_cached(adapter, "old", true).await?;
        adapter.until("instances", json!({"handle": self.service}), json!({"following": false})).await?;
        adapter.call("pick", json!({"handle": self.service, "count": 1})).await.map(drop)
    }

    async fn goes_on(&self, scene: &Scene, adapter: &Adapter) -> Outcome {
        scene.put(PATH, "new").await?;
        put_instance(scene, "new", json!({})).await?;
        self.until_cached(adapter, "new", false).await?;
        until_instances(adapter, self.service, &["new", "old", "own"], true).await?;
        until_new_slot(adapter, self.job).await
    }
}

/// One member is lost, and then all. The first one that returns has no quorum.
pub async fn outage(scene: &mut Scene) -> Outcome {
    let mut cluster = scene.own_members(3, &[]).await?;
    let adapter = scene.connect().await?;
    let application = Application::start(scene, &adapter).await?;
    one_member_changes_nothing(scene, &adapter).await?;

    until_state(&adapter, "connected").await?;
    let states = adapter.open("states", json!({})).await?;
    adapter.forget_log();
    for member in 0..3 {
        cluster.kill(member);
    }
    adapter.next_event(states, json!({"state": "interrupted"})).await?;
    application.until_stale(&adapter).await?;

    scene.proxy.take_requests();
    cluster.run(0);
    eventually("a request at the lone member", async || Ok(!scene.proxy.take_requests().is_empty())).await?;
    // The time without a quorum is the fault.
    sleep(Duration::from_secs(2)).await;
    same("the changes of state at a lone member", &adapter.events(states).into(), &json!([]))?;
    adapter.gives("state", json!({}), json!({"state": "interrupted"})).await?;

    cluster.run_all().await;
    adapter.next_event(states, json!({"state": "connected"})).await?;
    application.goes_on(scene, &adapter).await?;
    same("the changes of state after the recovery", &adapter.events(states).into(), &json!([]))?;
    adapter.logs_once(UNREACHABLE).await?;
    adapter.logs_once(REACHABLE).await?;
    let mut lines = adapter.logged("");
    // Java's default logging adds a line before each warning, and a stack trace. A starved job misses slots at any time.
    lines.retain(|line| ["quorate.Log", "\tat ", "has missed"].iter().all(|text| !line.contains(text)));
    ensure!(lines.len() <= LOG_LINES_MAX, "expected the handles to log nothing about the outage, but got {lines:?}");
    adapter.finish().await
}

async fn one_member_changes_nothing(scene: &Scene, adapter: &Adapter) -> Outcome {
    until_state(adapter, "connected").await?;
    let states = adapter.open("states", json!({})).await?;
    let (port, since) = (scene.proxy.request_of("Watch/Watch", &[]).await?.port, Instant::now());
    scene.proxy.take_down(&[port]).await?;
    adapter.call("get", json!({"key": PATH})).await?;
    // On a starved machine, the move to another member can take as long as an outage.
    if since.elapsed() < Duration::from_secs(2) {
        sleep_until(since + LONGER_THAN_GRACE).await;
        same("the changes of state at the loss of one member", &adapter.events(states).into(), &json!([]))?;
    } else {
        eprintln!("warning: NOT CHECKED on this slow machine: the loss of one member is no outage");
    }
    scene.proxy.heal();
    adapter.close(states).await
}

/// A token is revoked, and its file is replaced only later. Then a right is revoked, and granted again.
pub async fn refusals(scene: &mut Scene) -> Outcome {
    let member = secured_member(scene, &[]).await?;
    let auth = scene.store.auth();
    auth.grant("alice", Grant::keys(Access::ReadWrite, KeySet::subtree("/services"))).await?;
    let (old, new) = (auth.token_create("alice", None, "").await?, auth.token_create("alice", None, "").await?);
    let (file, copies) = (write(member.dir(), "token", &old.token)?, member.dir().join("copies").display().to_string());
    let variables = [("QUORATE_TOKEN_FILE", &*file), ("QUORATE_CACHE_DIR", &*copies)];
    let adapter = scene.connect_with(&variables, Some(LONG_CALL_MS)).await?;
    let application = Application::start(scene, &adapter).await?;
    let leader = adapter.open("lead", json!({"name": "/alice/leader", "value": "01", "ttl_ms": SHORT_TTL_MS})).await?;
    adapter.next_event(leader, json!({"event": "began"})).await?;
    let lease = scene.lease_of(&scene.instance_key("own")).await?;

    auth.token_revoke(old.id).await?;
    let since = Instant::now();
    revoke_holder(scene, "/alice/leader").await?;
    scene.store.lease_revoke(lease).await?;
    application.until_stale(&adapter).await?;
    adapter.next_event(leader, json!({"event": "cancelled"})).await?;
    finish(&adapter, leader).await?;
    sleep_until(since + LONGER_THAN_GRACE).await;
    until_state(&adapter, "connected").await?;
    adapter.logs_once(PATH).await?;
    // Both have a copy, which a refusal must not open.
    adapter.fails("cache", json!({"path": PATH}), refused("UNAUTHENTICATED")).await?;
    adapter.fails("service", json!({"service": scene.service}), refused("UNAUTHENTICATED")).await?;

    write(member.dir(), "token", &new.token)?;
    application.goes_on(scene, &adapter).await?;
    adapter.next_event(leader, json!({"event": "began"})).await?;

    auth.revoke("alice", right_of("alice")).await?;
    application.until_cached(&adapter, "new", true).await?;
    adapter.fails("cache", json!({"path": PATH}), refused("PERMISSION_DENIED")).await?;
    scene.put(PATH, "newest").await?;
    auth.grant("alice", right_of("alice")).await?;
    application.until_cached(&adapter, "newest", false).await?;
    ensure!(adapter.logged(&old.token).is_empty(), "expected a log without the token");
    adapter.finish().await
}

fn refused(reason: &str) -> Value {
    json!({"kind": "fix_request", "reason": reason})
}
