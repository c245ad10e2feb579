//! The choice of a member: failover, the move to the leader, silence, thin links, members that are too old, and settings that are wrong.

use std::collections::BTreeSet;
use std::time::Duration;

use prost::Message as _;
use quorate_chaos::Forwarder;
use quorate_proto::v1::StatusResponse;
use serde_json::json;
use tokio::time::Instant;

use crate::check::{Outcome, ensure, eventually, names, same};
use crate::driver::Adapter;
use crate::proxy::{ALL_PORTS, Message, Verdict};
use crate::scene::{LONG_CALL_MS, Scene, connect, first_error};

/// The rule is 3 s. The rest is for a busy machine, and stays below the 10 s of gRPC's own pings.
pub const SILENCE_NOTICED_WITHIN: Duration = Duration::from_secs(8);

pub async fn failover(scene: &mut Scene) -> Outcome {
    let (proxy, key) = (&scene.proxy, scene.key("k"));
    let as_people_write = format!("http://{}, {} ,{}", proxy.addresses[0], proxy.addresses[1], proxy.addresses[2]);
    let adapter = scene.connect_with(&[("QUORATE_ENDPOINTS", &as_people_write)], Some(LONG_CALL_MS)).await?;
    let put = json!({"key": key, "value": "01"});
    let port_of_ten_puts = async || -> Outcome<usize> {
        adapter.call("put", put.clone()).await?;
        proxy.take_requests();
        for _ in 0..10 {
            adapter.call("put", put.clone()).await?;
        }
        let mut ports: BTreeSet<usize> = proxy.requests(Message::is_write).iter().map(|put| put.port).collect();
        ensure!(ports.len() == 1, "expected the client to stay at one member, but it used the ports {ports:?}");
        Ok(ports.pop_first().unwrap_or_default())
    };
    let first = port_of_ten_puts().await?;
    proxy.take_down(&[first]).await?;
    let second = port_of_ten_puts().await?;
    proxy.heal();
    ensure!(port_of_ten_puts().await? == second, "expected the client to stay at port {second} while that works");

    // The length of this outage is the fault. gRPC's own pauses between connections would grow during it.
    proxy.take_down(&ALL_PORTS).await?;
    let during_outage = adapter.send("put", put.clone());
    tokio::time::sleep(Duration::from_secs(2)).await;
    proxy.heal();
    adapter.success(during_outage).await?;

    let watch = adapter.open("watch", json!({"key": key, "scope": "key"})).await?;
    let silent = proxy.request_of("Watch/Watch", &[]).await?.port;
    proxy.silence(silent);
    let since = Instant::now();
    let revision = scene.put(&key, "in silence").await?;
    adapter.next_event(watch, json!({"revision": revision.get().to_string()})).await?;
    let took = proxy.request_of("Watch/Watch", &[silent]).await?.at.saturating_duration_since(since);
    ensure!(took < SILENCE_NOTICED_WITHIN, "expected the watch to leave a silent member in 3 s, but it took {took:?}");
    ensure!(port_of_ten_puts().await? != silent, "expected calls to leave the silent member");
    proxy.heal();
    adapter.finish().await
}

pub async fn busy_client(scene: &mut Scene) -> Outcome {
    let _cluster = scene.own_members(3, &[]).await?;
    let (proxy, key, watched) = (&scene.proxy, scene.key("k"), scene.key("watched"));
    let ports_of_puts = async |adapter: &Adapter, count: usize| -> Outcome<BTreeSet<usize>> {
        let earlier = proxy.requests(Message::is_write).len();
        for _ in 0..count {
            adapter.call("put", json!({"key": key, "value": "01"})).await?;
        }
        Ok(proxy.requests(Message::is_write).iter().skip(earlier).map(|put| put.port).collect())
    };
    let leader = leaders_port(scene).await?;
    let (adapter, home) = loop {
        let adapter = scene.connect().await?;
        match ports_of_puts(&adapter, 1).await?.pop_first().filter(|port| *port != leader) {
            Some(home) => break (adapter, home),
            None => adapter.finish().await?,
        }
    };
    let third = ALL_PORTS.into_iter().filter(|port| ![home, leader].contains(port)).collect::<Vec<_>>();
    let watch = adapter.open("watch", json!({"key": watched, "scope": "key"})).await?;
    let guard = adapter.open("lock", json!({"name": scene.key("lock")})).await?;
    ensure!(ports_of_puts(&adapter, 80).await? == [home].into(), "expected 80 calls to leave the client at its member");

    eventually("a busy client calls the leader", async || Ok(ports_of_puts(&adapter, 20).await? == [leader].into()))
        .await?;
    eventually("the search leaves no connection", async || Ok(proxy.connections(&third) == 0)).await?;
    let revision = scene.put(&watched, "after the move").await?;
    adapter.next_event(watch, json!({"revision": revision.get().to_string()})).await?;
    ensure!(proxy.requests(|it| it.is("Watch/Watch") && it.port == leader).is_empty(), "expected the watch to stay");
    // The follower may not have the client's last write yet, and would deliver it to a new watch.
    adapter.open("watch", json!({"key": key, "scope": "key"})).await?;
    proxy.request_of("Watch/Watch", &[home]).await?;

    // This leader answers requests for its status, but no write.
    proxy.inject(move |it| if it.port == leader && it.is_write() { Verdict::Break } else { Verdict::Pass });
    ports_of_puts(&adapter, 1).await?;
    proxy.ensure_injected()?;
    let failures = proxy.injected();
    proxy.take_requests();
    eventually("a busy client looks for the leader again", async || {
        ports_of_puts(&adapter, 20).await?;
        Ok(!proxy.requests(|it| it.is("Admin/Status")).is_empty())
    })
    .await?;
    ports_of_puts(&adapter, 200).await?;
    ensure!(proxy.injected() == failures, "expected the client not to return to a leader that has failed");
    adapter.call("put", json!({"key": key, "value": "01", "guard": guard})).await?;
    adapter.finish().await
}

async fn leaders_port(scene: &Scene) -> Outcome<usize> {
    for (port, address) in scene.proxy.addresses.iter().enumerate() {
        let status = quorate::Client::connect([address]).await?.status().await?;
        if status.leader.is_some() && status.leader == status.header.member {
            return Ok(port);
        }
    }
    Err("expected a leader".to_owned().into())
}

/// A released member would ignore a fence.
pub async fn old_member(scene: &mut Scene) -> Outcome {
    let old_below = |new_port: usize| {
        move |message: &Message| {
            if !message.answers("Admin/Status") || message.port >= new_port {
                return Verdict::Pass;
            }
            let status = StatusResponse { api_level: 0, version: "0.2.0".to_owned(), ..message.decode() };
            Verdict::Replace(status.encode_to_vec().into())
        }
    };
    scene.proxy.inject(old_below(3));
    let adapter = scene.start(&[])?;
    let is_connected = first_error(&adapter, |error| names(error, "0.2.0").and(names(error, "upgrade"))).await?;

    scene.proxy.inject(old_below(2));
    if !is_connected {
        connect(&adapter, Some(LONG_CALL_MS)).await?;
    }
    let guard = adapter.open("lock", json!({"name": scene.key("lock")})).await?;
    // After the broken connection, the library looks for another member.
    let (old, mut is_first) = (old_below(2), true);
    scene.proxy.inject(
        move |message| {
            if message.is_write() && std::mem::take(&mut is_first) { Verdict::Break } else { old(message) }
        },
    );
    adapter.call("put", json!({"key": scene.key("k"), "value": "01", "guard": guard})).await?;
    let used = scene.proxy.requests(|message| message.port < 2 && !message.is("Admin/Status"));
    let methods: Vec<&str> = used.iter().map(|message| &*message.method).collect();
    ensure!(methods.is_empty(), "expected only Admin/Status at old members, but got {methods:?}");
    adapter.finish().await
}

pub async fn wrong_settings(scene: &mut Scene) -> Outcome {
    let unused = quorate_tests::address::free();
    let (closed, malformed) = (unused.to_string(), format!("{}:99999", unused.ip()));
    let folder = tempfile::tempdir()?;
    let missing = folder.path().join("missing.crt").display().to_string();
    for (variable, value, expected) in [
        ("QUORATE_ENDPOINTS", &malformed, json!({"kind": "fix_request"})),
        ("QUORATE_CA", &missing, json!({"kind": "fix_request"})),
        ("QUORATE_TLS", &"maybe".to_owned(), json!({"kind": "fix_request"})),
        ("QUORATE_ENDPOINTS", &closed, json!({"kind": "retry", "happened": "no"})),
    ] {
        let adapter = scene.start(&[(variable, value)])?;
        let what = format!("the error for {variable}={value}");
        first_error(&adapter, |error| same(&what, error, &expected).and(names(error, value))).await?;
        adapter.finish().await?;
    }
    // The variable may name another cluster than the endpoints do.
    let adapter = scene.start(&[("QUORATE_AT", "staging")])?;
    first_error(&adapter, |error| names(error, "QUORATE_AT")).await?;
    adapter.finish().await?;
    tls_modes(scene).await
}

/// The members speak only plain text, so a client that obeys `QUORATE_TLS` gets no answer.
async fn tls_modes(scene: &mut Scene) -> Outcome {
    for mode in ["required", " On ", "true", "yes", "1"] {
        let adapter = scene.start(&[("QUORATE_TLS", mode)])?;
        scene.proxy.take_requests();
        first_error(&adapter, |_| Ok(())).await?;
        let sent = scene.proxy.requests(|_| true).len();
        ensure!(sent == 0, "expected no request in plain text with QUORATE_TLS={mode}, but got {sent}");
        adapter.finish().await?;
    }
    for mode in ["optional", "OFF", "false", "no", "0"] {
        let adapter = scene.connect_with(&[("QUORATE_TLS", mode)], None).await?;
        adapter.call("get", json!({"key": scene.key("k")})).await?;
        adapter.finish().await?;
    }
    Ok(())
}

/// At 200 kB/s, the subtree needs longer than a call may take, and one change longer than a member may be silent.
pub async fn thin_link(scene: &mut Scene) -> Outcome {
    let member = scene.own_members(1, &[]).await?;
    let mut links = Vec::new();
    for _ in ALL_PORTS {
        let link = Forwarder::direct(quorate_tests::address::free().into(), member.places[0].client.parse()?).await?;
        link.slow_down();
        links.push(link);
    }
    for i in 0..28 {
        scene.put(&format!("/config/{i}"), &"v".repeat(50_000)).await?;
    }
    let endpoints: Vec<String> = links.iter().map(|link| link.address().to_string()).collect();
    let adapter = scene.connect_with(&[("QUORATE_ENDPOINTS", &endpoints.join(","))], None).await?;
    let cache = adapter.open("cache", json!({"path": "/config"})).await?;
    scene.put("/config/large", &"v".repeat(900_000)).await?;
    let revision = scene.put("/config/small", "v").await?;
    adapter.later_event(cache, json!({"event": "changed", "revision": revision.to_string()})).await?;
    let keys = adapter.call("snapshot", json!({"handle": cache})).await?["kvs"].as_array().map_or(0, Vec::len);
    ensure!(keys == 30, "expected 30 keys in the cache, but got {keys}");
    adapter.finish().await
}
