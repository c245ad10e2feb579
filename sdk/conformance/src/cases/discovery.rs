//! Service discovery: a registration that moves and heals, and the live set of instances.

use std::time::Duration;

use prost::Message as _;
use quorate::{Health, Instance, Op, Revision, Txn};
use quorate_proto::v1::ServicesRequest;
use quorate_proto::v1::error_detail::Kind;
use serde_json::{Value, json};

use super::outages::until_state;
use crate::check::{Outcome, ensure, eventually, same};
use crate::driver::Adapter;
use crate::proxy::{ALL_PORTS, Verdict, refusal};
use crate::scene::{LONG_TTL_MS, SHORT_TTL_MS, Scene};

const REGISTER: &str = "Discovery/Register";

/// The fields of `register`.
pub fn instance(scene: &Scene, id: &str, ttl_ms: u64) -> Value {
    json!({"service": scene.service, "instance": id, "address": "127.0.0.1", "port": 8080, "ttl_ms": ttl_ms})
}

/// Writes a permanent instance with these further fields.
pub async fn put_instance(scene: &Scene, id: &str, fields: Value) -> Outcome {
    scene.put(&scene.instance_key(id), &document(fields)).await.map(drop)
}

fn document(mut fields: Value) -> String {
    (fields["address"], fields["port"]) = ("127.0.0.1".into(), 80.into());
    fields.to_string()
}

pub async fn until_instances(adapter: &Adapter, service: u64, ids: &[&str], following: bool) -> Outcome {
    adapter.until("instances", json!({"handle": service}), json!({"ids": ids, "following": following})).await
}

async fn registered(scene: &Scene) -> Outcome<Instance> {
    let mut instances = scene.store.service(&scene.service).resolve().await?.instances;
    Ok(instances.pop().ok_or("expected a registered instance, but it is absent")?)
}

pub async fn moving_instance(scene: &mut Scene) -> Outcome {
    let adapter = scene.connect().await?;
    let proxy = &scene.proxy;
    let mut fields = instance(scene, "a", 8_000);
    (fields["tags"], fields["zone"], fields["weight"]) = (json!(["v2"]), "east".into(), 7.into());
    let registration = adapter.open("register", fields).await?;
    adapter.call("report", json!({"handle": registration, "health": "warning"})).await?;
    let is_whole = |it: &Instance| {
        (it.port, it.weight, &*it.zone, it.health) == (8080, 7, "east", Health::Warning) && it.tags == ["v2"]
    };
    let before = registered(scene).await?;
    ensure!(is_whole(&before), "expected the instance as it was registered and reported, but got {before:?}");

    // The member dies. The next one stops answering, but would see a half-close.
    let killed = proxy.request_of(REGISTER, &[]).await?.port;
    proxy.take_down(&[killed]).await?;
    let deaf = proxy.request_of(REGISTER, &[killed]).await?.port;
    proxy.inject(
        move |message| if message.answers(REGISTER) && message.port == deaf { Verdict::Lose } else { Verdict::Pass },
    );
    let last = proxy.request_of(REGISTER, &[killed, deaf]).await?;
    let has_heartbeat =
        async || Ok(proxy.requests(|message| message.is(REGISTER) && message.port == last.port).len() > 1);
    eventually("a heartbeat at the third member", has_heartbeat).await?;
    let after = registered(scene).await?;
    let has_stayed = after.create_revision == before.create_revision && is_whole(&after);
    ensure!(has_stayed, "expected a moving instance never to be absent, but {before:?} became {after:?}");

    adapter.events(registration);
    proxy.take_down(&ALL_PORTS).await?;
    adapter.later_event(registration, json!({"state": "interrupted"})).await?;
    adapter.later_event(registration, json!({"state": "lost"})).await?;
    eventually("the instance expires", async || Ok(scene.get(&scene.instance_key("a")).await?.is_none())).await?;
    proxy.heal();
    adapter.later_event(registration, json!({"state": "registered"})).await?;
    let healed = registered(scene).await?;
    ensure!(is_whole(&healed), "expected the whole instance with its last health, but got {healed:?}");

    adapter.close(registration).await?;
    ensure!(scene.get(&scene.instance_key("a")).await?.is_none(), "expected `close` to deregister the instance");
    adapter.finish().await
}

/// Two programs use the same instance id, one after the other.
pub async fn successor(scene: &mut Scene) -> Outcome {
    let adapter = scene.connect().await?;
    let (proxy, key) = (&scene.proxy, scene.instance_key("a"));
    let other = || {
        let instance = Instance::new(&scene.service, "a").address("127.0.0.2").port(9);
        scene.store.register(instance).ttl(Duration::from_mins(1))
    };
    let predecessor = other().await?;
    let waiting = adapter.send("register", instance(scene, "a", SHORT_TTL_MS));
    let has_retried =
        async || Ok(proxy.requests(|message| message.is(REGISTER)).len() > 1 || adapter.is_answered(waiting));
    eventually("a second attempt to register", has_retried).await?;
    ensure!(!adapter.is_answered(waiting), "expected request {waiting} to wait for the end of the predecessor");
    predecessor.deregister().await?;
    let registration = adapter.success(waiting).await?["handle"].take();

    // The library cannot know that the id has a new owner when it closes.
    let refuse_streams = || {
        proxy.inject(|message| match message {
            _ if message.is(REGISTER) && message.is_request => refusal(Kind::ShuttingDown, 0),
            _ => Verdict::Pass,
        });
    };
    refuse_streams();
    scene.store.lease_revoke(scene.lease_of(&key).await?).await?;
    let successor = other().await?;
    let owned = scene.stored(&key).await?;
    adapter.ask("close", json!({"handle": registration})).await?;
    let has_stayed = scene.get(&key).await?.is_some_and(|kv| kv.create_revision == owned.create_revision);
    ensure!(has_stayed, "expected `close` to leave the instance of a successor registered");
    successor.deregister().await?;

    proxy.heal();
    let registration = adapter.open("register", instance(scene, "a", LONG_TTL_MS)).await?;
    refuse_streams();
    adapter.close(registration).await?;
    ensure!(scene.get(&key).await?.is_none(), "expected `close` to deregister the instance without its stream");

    proxy.heal();
    standby(scene, &adapter).await?;
    restart(scene, &adapter).await?;
    workers(scene, &adapter).await?;
    adapter.finish().await
}

pub async fn live_set(scene: &mut Scene) -> Outcome {
    let adapter = scene.connect().await?;
    let all = adapter.open("service", json!({"service": scene.service})).await?;
    adapter.fails("pick", json!({"handle": all, "count": 1}), json!({})).await?;
    put_instance(scene, "heavy", json!({"weight": 900, "zone": "west"})).await?;
    put_instance(scene, "light", json!({"weight": 100, "zone": "east", "tags": ["v2"]})).await?;
    put_instance(scene, "sick", json!({"health": "critical", "zone": "north", "tags": ["v2"]})).await?;
    until_instances(&adapter, all, &["heavy", "light"], true).await?;
    let tagged = adapter.open("service", json!({"service": scene.service, "tags": ["v2"]})).await?;
    adapter.gives("instances", json!({"handle": tagged}), json!({"ids": ["light"], "following": true})).await?;

    // The bounds are more than seven standard deviations from the mean of 200.
    for (zone, bounds) in [("north", 100..=300), ("east", 2_000..=2_000), ("west", 0..=0)] {
        let near = adapter.open("service", json!({"service": scene.service, "prefer_zone": zone})).await?;
        let picks = adapter.call("pick", json!({"handle": near, "count": 2_000})).await?;
        let count = |id: &str| picks["ids"].as_array().into_iter().flatten().filter(|pick| *pick == id).count();
        let (light, heavy) = (count("light"), count("heavy"));
        let is_fair = bounds.contains(&light) && light + heavy == 2_000;
        ensure!(
            is_fair,
            "expected {bounds:?} of 2 000 picks from {zone} to be light, but got {light}, and {heavy} heavy"
        );
        adapter.close(near).await?;
    }

    scene.proxy.take_down(&ALL_PORTS).await?;
    until_instances(&adapter, all, &["heavy", "light"], false).await?;
    until_state(&adapter, "interrupted").await?;
    adapter.call("pick", json!({"handle": all, "count": 1})).await?;
    scene.store.delete(scene.instance_key("heavy")).await?;
    put_instance(scene, "sick", json!({"tags": ["v2"]})).await?;
    scene.proxy.heal();
    until_instances(&adapter, all, &["light", "sick"], true).await?;
    until_state(&adapter, "connected").await?;
    put_instance(scene, "light", json!({})).await?;
    until_instances(&adapter, tagged, &["sick"], true).await?;

    protection(scene, &adapter, all).await?;
    service_names(scene, &adapter).await?;
    adapter.finish().await
}

/// Most instances expire at once. They stay in the set until others replace them, but `pick` prefers a live one.
async fn protection(scene: &Scene, adapter: &Adapter, service: u64) -> Outcome {
    let lease = scene.store.lease(Duration::from_secs(2)).grant_unattended().await?.id;
    let put = |txn: Txn, id: &&str| {
        txn.then(Op::from(scene.store.put(scene.instance_key(id), document(json!({}))).lease(lease)))
    };
    scene.store.txn(["x1", "x2", "x3"].iter().fold(Txn::new(), put)).await?;
    eventually("the instances expire", async || Ok(scene.get(&scene.instance_key("x1")).await?.is_none())).await?;
    // When the library shows this later change, it has also seen the expiry.
    scene.store.delete(scene.instance_key("sick")).await?;
    until_instances(adapter, service, &["light", "x1", "x2", "x3"], true).await?;
    adapter.gives("pick", json!({"handle": service, "count": 20}), json!({"ids": vec!["light"; 20]})).await?;
    for id in ["y1", "y2", "y3"] {
        put_instance(scene, id, json!({})).await?;
    }
    until_instances(adapter, service, &["light", "y1", "y2", "y3"], true).await?;
    let resolved = scene.store.service(&scene.service).resolve().await?;
    same("the protection of the service", &resolved.protected.into(), &false.into())
}

/// Workers of one server register the same instance.
async fn standby(scene: &Scene, adapter: &Adapter) -> Outcome {
    let (key, equal) = (scene.instance_key("w"), Instance::new(&scene.service, "w").address("127.0.0.1").port(8080));
    let worker = scene.store.register(equal).ttl(Duration::from_mins(1)).await?;
    let lease = scene.lease_of(&key).await?;
    let leaving = adapter.open("register", instance(scene, "w", LONG_TTL_MS)).await?;
    let staying = adapter.open("register", instance(scene, "w", LONG_TTL_MS)).await?;
    adapter.close(leaving).await?;
    ensure!(scene.lease_of(&key).await? == lease, "expected a standby to leave the instance to its owner");
    for event in adapter.events(staying) {
        same("the state of a standby", &event, &json!({"state": "registering"}))?;
    }
    worker.deregister().await?;
    adapter.later_event(staying, json!({"state": "registered"})).await?;
    ensure!(scene.lease_of(&key).await? != lease, "expected the standby to take over with a lease of its own");
    adapter.close(staying).await
}

/// The previous run of the program was killed, and its lease runs out.
async fn restart(scene: &Scene, adapter: &Adapter) -> Outcome {
    let key = scene.instance_key("r");
    let lease = scene.store.lease(Duration::from_millis(SHORT_TTL_MS)).grant_unattended().await?.id;
    let document = json!({"address": "127.0.0.1", "port": 8080}).to_string();
    let created = scene.store.put(key.as_str(), document).lease(lease).await?.header.revision;
    let registration = adapter.open("register", instance(scene, "r", LONG_TTL_MS)).await?;
    eventually("the new run takes over", async || Ok(scene.lease_of(&key).await.ok() != Some(lease))).await?;
    never_absent(scene, &key, created).await?;
    adapter.close(registration).await?;
    ensure!(scene.get(&key).await?.is_none(), "expected `close` to deregister an instance that was taken over");
    Ok(())
}

/// The holder stops while other workers run. Then all workers stop: one after the other, and at once.
async fn workers(scene: &Scene, adapter: &Adapter) -> Outcome {
    let key = scene.instance_key("h");
    let start = async || adapter.open("register", instance(scene, "h", LONG_TTL_MS)).await;
    let (holder, next) = (start().await?, start().await?);
    let created = scene.stored(&key).await?.create_revision;
    adapter.close(holder).await?;
    never_absent(scene, &key, created).await?;
    adapter.later_event(next, json!({"state": "registered"})).await?;
    never_absent(scene, &key, created).await?;

    // These standbys get the instance, but stop before an attempt tells them so.
    for handle in [next, start().await?, start().await?] {
        never_absent(scene, &key, created).await?;
        adapter.close(handle).await?;
    }
    ensure!(scene.get(&key).await?.is_none(), "expected no instance after its workers have stopped one by one");

    let handles = [start().await?, start().await?, start().await?];
    for closing in handles.map(|handle| adapter.send("close", json!({"handle": handle}))) {
        adapter.success(closing).await?;
    }
    ensure!(scene.get(&key).await?.is_none(), "expected no instance after its workers have stopped at once");
    Ok(())
}

async fn never_absent(scene: &Scene, key: &str, created: Revision) -> Outcome {
    let now = scene.get(key).await?.map(|kv| kv.create_revision);
    ensure!(now == Some(created), "expected a handover of {key} without a gap, but {created:?} became {now:?}");
    Ok(())
}

/// The proxy makes the pages small.
async fn service_names(scene: &Scene, adapter: &Adapter) -> Outcome {
    let own: Vec<String> = (0..7).map(|i| format!("{}-{i}", scene.service)).collect();
    for name in &own {
        scene.put(&format!("/services/{name}/a"), &document(json!({}))).await?;
    }
    scene.proxy.inject(|message| {
        if message.is("Discovery/Services") && message.is_request {
            Verdict::Replace(ServicesRequest { page_size: 5, ..message.decode() }.encode_to_vec().into())
        } else {
            Verdict::Pass
        }
    });
    let mut listed: Vec<String> = serde_json::from_value(adapter.call("services", json!({})).await?["names"].take())?;
    listed.retain(|name| own.contains(name));
    ensure!(listed == own, "expected the services {own:?}, but got {listed:?}");
    scene.proxy.ensure_injected()
}
