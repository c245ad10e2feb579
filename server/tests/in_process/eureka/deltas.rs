//! Deltas reproduce the full list, and each encoding of a list has the same instances.

use std::io::Read as _;

use flate2::read::GzDecoder;
use quorate_services::Maintenance;
use quorate_tests::chaos::rng::run_seed;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use crate::harness::{TestCluster, soon};

fn seeded() -> StdRng {
    println!("QUORATE_SEED={}", run_seed());
    StdRng::seed_from_u64(run_seed())
}

/// Makes a random change through this door, or through another one.
async fn change(server: &TestServer, registry: &TestRegistry, random: &mut StdRng) {
    let mut pick = |choices: &[&'static str]| choices[random.random_range(0..choices.len())];
    let (app, id) = (pick(&["a", "b", "c"]), pick(&["1", "2", "h:3"]));
    let (status, value) = (pick(&["UP", "UP", "DOWN", "STARTING"]), pick(&[r#"{"address":"h","port":1}"#, "{"]));
    let (name, path) = (EurekaName::new(app, id).unwrap().native, format!("apps/{app}/{id}"));
    let maintenance = (status == "DOWN").then(Maintenance::default);
    let answer = match random.random_range(0..12) {
        0..4 => registry.try_register(app, id, json!({"status": status})).await.status,
        4 | 5 => registry.status(&format!("DELETE {path}")).await,
        6 => registry.status(&format!("PUT {path}/status?value={status}")).await,
        7 => registry.status(&format!("DELETE {path}/status")).await,
        8 => registry.status(&format!("PUT {path}/metadata?k={status}")).await,
        9 => services(server).set_maintenance(&name, maintenance).await.map_or(404, |_| 200),
        10 => services(server).deregister(&name).await.map(|_| 200).unwrap(),
        _ => server.put(&format!("/services/{app}/1"), value, soon()).await.map(|_| 200).unwrap(),
    };
    assert!([200, 204, 404, 409].contains(&answer), "{answer}");
}

/// The client is as careless as the real ones together: it skips a known version, and never fetches all again.
#[tokio::test(flavor = "multi_thread")]
async fn deltas_from_any_member_reproduce_the_full_list() {
    let (cluster, mut random) = (TestCluster::start().await, seeded());
    cluster.keep_leader().await;
    let members: Vec<_> = cluster.members.values().map(|server| (server, TestRegistry::at(server))).collect();
    for (_, registry) in &members {
        assert_eq!(registry.summary("apps/delta").await, "");
    }
    let (mut copy, mut version, mut removals) = (BTreeMap::new(), Value::Null, 0);
    for round in 0..150 {
        let [writer, first, second] = [(); 3].map(|()| &members[random.random_range(0..3)]);
        for _ in 0..random.random_range(0..4) {
            change(writer.0, &writer.1, &mut random).await;
        }
        let delta = first.1.get("apps/delta").await;
        if std::mem::replace(&mut version, delta["applications"]["versions__delta"].clone()) != version {
            for (name, mut instance) in instances(&delta) {
                if std::mem::replace(&mut instance["actionType"], "ADDED".into()) == "DELETED" {
                    removals += usize::from(copy.remove(&name).is_some());
                } else {
                    copy.insert(name, instance);
                }
            }
        }
        // On a stalled machine, the list would give up its own barrier.
        second.0.call_as(Principal::Cluster).barrier().await.unwrap();
        let full = second.1.get("apps").await;
        assert_eq!(copy, instances(&full), "round {round}");
        let counts = ["DOWN", "OUT_OF_SERVICE", "STARTING", "UP"].map(|status| {
            let count = copy.values().filter(|instance| instance["status"] == status).count();
            if count > 0 { format!("{status}_{count}_") } else { String::new() }
        });
        assert_eq!([hash(&delta), hash(&full)], [&counts.concat(); 2], "round {round}");
    }
    assert!(removals > 0);
    cluster.stop().await;
}

/// Node's client puts a known instance that is `MODIFIED` in the place of the first one of its application.
#[tokio::test(flavor = "multi_thread")]
async fn an_instance_is_added_until_it_changes() {
    let server = TestServer::single().await;
    let registry = TestRegistry::at(&server);
    for (build, action) in [("1", "ADDED"), ("1", "ADDED"), ("2", "MODIFIED")] {
        registry.register("web", "a", json!({"metadata": {"build": build}})).await;
        assert_eq!(instances(&registry.get("apps/delta").await)["WEB/a"]["actionType"], action);
    }
    server.stop().await;
}

/// Fetches a list with and without gzip.
async fn fetch_twice(registry: &TestRegistry, line: &str) -> String {
    let zipped = registry.with_header("accept-encoding", "deflate, gzip").send(line, "").await;
    assert_eq!(zipped.header("content-encoding"), "gzip");
    let mut text = String::new();
    GzDecoder::new(&zipped.body[..]).read_to_string(&mut text).unwrap();
    assert!(registry.send(line, "").await.body == text.as_bytes(), "{line} differs with gzip");
    text
}

#[tokio::test(flavor = "multi_thread")]
async fn a_list_of_many_pieces_is_whole_in_each_encoding() {
    let (server, mut random) = (TestServer::single().await, seeded());
    let registry = TestRegistry::at(&server);
    let key = |number: usize| format!("/services/s{}/{number:03}", number / 100);
    let puts = (0..500).map(|number| {
        // Noise fills the buffers of the compressor.
        let noise: String = (0..600).map(|_| random.random_range('\0'..'~')).collect();
        let (server, document) = (&server, json!({"address": "h", "port": 1, "metadata": {"1:": noise}}));
        async move { server.put(&key(number), &document.to_string(), soon()).await.unwrap() }
    });
    futures::future::join_all(puts).await;
    for (removed, count) in [(0, 499), (100, 498), (499, 497)] {
        server.put(&key(removed), "no instance", soon()).await.unwrap();
        let listed = instances(&serde_json::from_str(&fetch_twice(&registry, "GET apps").await).unwrap());
        let xml = fetch_twice(&registry.plain(), "GET apps").await;
        let xml = roxmltree::Document::parse(&xml).unwrap();
        let names = xml.descendants().filter(|node| node.has_tag_name("instanceId")).map(|id| {
            let app = id.ancestors().nth(2).unwrap().first_child().unwrap();
            format!("{}/{}", app.text().unwrap(), id.text().unwrap())
        });
        assert_eq!(listed.len(), count);
        assert!(names.eq(listed.into_keys()));
    }
    server.stop().await;
}
