//! A real API server moves its events and its config maps to a second cluster, and keeps its other objects.

use quorate::Client;
use quorate_tests::cluster::Cluster;
use quorate_tests::kubernetes::{ApiServer, STORE_FLAGS};
use quorate_tests::wait::until;
use quorate_tests::web::{Reply, Web};
use quorate_tests::{foreign, turn};
use serde_json::{Value as Json, json};

use crate::split::TwoClusters;

const RESOURCES: [&str; 3] = ["events", "configmaps", "secrets"];

/// The objects of one namespace.
struct Objects(Web);

impl Objects {
    fn path(resource: &str) -> String {
        format!("/api/v1/namespaces/shop/{resource}")
    }

    async fn try_create(&self, resource: &str, name: &str) -> (u16, Json) {
        let mut object = json!({"metadata": {"name": name}});
        match resource {
            "events" => object["involvedObject"] = json!({"kind": "Pod", "namespace": "shop", "name": "web"}),
            _ => object["data"] = json!({"pool": "MjA="}),
        }
        self.0.json(&format!("POST {}", Self::path(resource)), object.to_string()).await
    }

    async fn create(&self, resource: &str, name: &str) -> Json {
        let (status, object) = self.try_create(resource, name).await;
        assert_eq!(status, 201, "{resource}: {object}");
        object
    }

    /// The server answers 429 until its cache of the resource is filled.
    async fn list(&self, resource: &str) -> Json {
        until(resource, async || match self.0.json(&format!("GET {}", Self::path(resource)), "").await {
            (200, list) => Ok(list),
            refusal => Err(refusal),
        })
        .await
    }

    async fn names(&self, resource: &str) -> Vec<String> {
        let list = self.list(resource).await;
        list["items"].as_array().unwrap().iter().map(|it| it["metadata"]["name"].as_str().unwrap().to_owned()).collect()
    }

    async fn watch(&self, resource: &str, after: &Json) -> Reply {
        let request = format!("GET {}?watch=1&resourceVersion={}", Self::path(resource), version(after));
        until(&request, async || match self.0.send(&request, "").await? {
            reply if reply.status == 200 => Ok(reply),
            reply => Err(format!("status {}", reply.status)),
        })
        .await
    }
}

fn version(object: &Json) -> u64 {
    object["metadata"]["resourceVersion"].as_str().unwrap().parse().unwrap()
}

/// The first block in this language of the guide's section.
fn guide(language: &str) -> String {
    let page = std::fs::read_to_string(foreign::root().join("docs/operate/split.md")).unwrap();
    let section = page.split_once("\n## Kubernetes\n").unwrap().1;
    section.split_once(&format!("```{language}\n")).unwrap().1.split_once("\n```").unwrap().0.to_owned()
}

/// Runs commands that must succeed, and returns the output of the last one.
fn run(both: &TwoClusters, commands: &str) -> String {
    let mut last = String::new();
    for line in commands.lines() {
        let (code, said) = both.run(line.strip_prefix("quorate ").unwrap());
        assert_eq!(code, 0, "{line}: {said}");
        last = said;
    }
    last
}

/// The guide's flag with the address of the cluster, for events and config maps.
fn overrides(shard: &Cluster) -> String {
    let (flag, servers) = (guide("text"), shard.endpoints().join(";"));
    format!("{}#{servers},/configmaps#{servers}", flag.split_once('#').unwrap().0)
}

async fn stores(client: &Client, resource: &str, name: &str) -> bool {
    client.get(format!("/registry/{resource}/shop/{name}")).await.is_ok_and(|found| found.kv.is_some())
}

#[tokio::test]
#[ignore = "slow: runs the API server of Kubernetes"]
async fn an_api_server_moves_two_resources_and_keeps_the_others() {
    turn::half();
    let both = TwoClusters::beside(Cluster::start_with(1, &STORE_FLAGS).await, 1, &STORE_FLAGS).await;
    let mut server = ApiServer::start(&both.main, &[("shop", "shop")]).await;
    let objects = Objects(server.api.with_header("content-type", "application/json"));
    let (status, namespace) = objects.0.json("POST /api/v1/namespaces", r#"{"metadata":{"name":"shop"}}"#).await;
    assert_eq!(status, 201, "{namespace}");
    let mut old = Vec::new();
    for resource in RESOURCES {
        old.push(objects.create(resource, "old").await);
    }

    let said = run(&both, &guide("bash"));
    assert!(said.contains("with 0 keys") && !said.contains("left out: 0 keys"), "{said}");
    run(&both, &guide("bash").replace("events", "configmaps").replace(" --skip-leased", ""));
    for resource in ["events", "configmaps"] {
        let (status, refusal) = objects.try_create(resource, "lost").await;
        assert!(status >= 400 && refusal.to_string().contains("the subtree is closed"), "{status} {refusal}");
    }
    let last_at_main = objects.create("secrets", "meanwhile").await;

    server.restart_with(&overrides(&both.shard)).await;
    let (main, shard) = (both.main.client().await, both.shard.client().await);
    for resource in RESOURCES {
        let mut watch = objects.watch(resource, &objects.list(resource).await).await;
        let new = objects.create(resource, "new").await;
        assert_eq!(watch.line().await.unwrap(), json!({"type": "ADDED", "object": new}));
        assert!(version(&new) > version(&last_at_main), "{new}");
        let places = (stores(&main, resource, "new").await, stores(&shard, resource, "new").await);
        assert_eq!(places, (resource == "secrets", resource != "secrets"), "{resource}");
    }
    assert_eq!(objects.names("events").await, ["new"]);
    assert_eq!(objects.names("configmaps").await, ["new", "old"]);
    assert_eq!(objects.names("secrets").await, ["meanwhile", "new", "old"]);
    check_moved_object(&objects, &old[1]).await;

    // A watcher from before the move must list again. Otherwise it would keep the events that stayed behind.
    for (resource, seen) in RESOURCES.into_iter().zip(&old).take(2) {
        let first = objects.watch(resource, seen).await.line().await.unwrap();
        assert_eq!((&first["type"], &first["object"]["code"]), (&json!("ERROR"), &json!(410)), "{resource}: {first}");
    }
    run(&both, "quorate at --status");
}

/// The object differs only in its version, so an update needs a new read.
async fn check_moved_object(objects: &Objects, old: &Json) {
    let path = format!("{}/old", Objects::path("configmaps"));
    let moved = objects.0.ok(&format!("GET {path}"), "").await;
    assert!(version(&moved) > version(old), "{moved}");
    let mut expected = old.clone();
    expected["metadata"]["resourceVersion"] = moved["metadata"]["resourceVersion"].clone();
    assert_eq!(moved, expected);
    for (mut object, status) in [(old.clone(), 409), (moved, 200)] {
        object["data"]["pool"] = "40".into();
        let answer = objects.0.json(&format!("PUT {path}"), object.to_string()).await;
        assert_eq!(answer.0, status, "{}", answer.1);
    }
}
