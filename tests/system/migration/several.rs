//! Moves an etcd, a ZooKeeper and a Consul into one cluster, while the clients of the earlier ones hold locks there.

use std::collections::BTreeMap;

use quorate::KeyValue;
use quorate_tests::cluster::Cluster;
use quorate_tests::etcd::Etcd;
use quorate_tests::web::Web;
use quorate_tests::{consul, zookeeper};
use quorate_zookeeper_wire::{Acl, Create, ErrorCode, Mode, Request, Response, permission};
use serde_json::{Value as Json, json};

use super::{assert_ends, begins_as_shown, guide, shell};

const SYSTEMS: [&str; 3] = ["etcd", "zookeeper", "consul"];
/// Their addresses in the guide.
const SHOWN: [&str; 3] = ["etcd1:2379", "zk1:2181", "consul1:8500"];

/// A cluster with a client at each port.
struct Site {
    cluster: Cluster,
    native: quorate::Client,
    etcd: etcd_client::Client,
    zookeeper: zookeeper::Connection,
    consul: Web,
}

async fn call(session: &mut zookeeper::Connection, request: Request) -> Result<Response, ErrorCode> {
    session.call(&request).await.unwrap().result
}

fn create(path: &str, mode: Mode) -> Request {
    Request::Create(Create::new(path, Some("old".into()), mode))
}

impl Site {
    async fn start(flags: &[&str]) -> Self {
        let mut cluster = Cluster::prepare(1, flags);
        cluster.places[0].open_zookeeper_port();
        cluster.places[0].open_consul_port();
        let cluster = cluster.started().await;
        Self {
            native: cluster.client().await,
            etcd: etcd_client::Client::connect(cluster.endpoints(), None).await.unwrap(),
            zookeeper: zookeeper::session(cluster.zookeeper(0)).await.unwrap(),
            consul: Web::new(cluster.consul(0)),
            cluster,
        }
    }

    async fn shell(&self, line: &str) -> (i32, String) {
        shell(&self.cluster, self.cluster.dir(), line).await
    }

    /// All keys but the records of imports, and those by which members share out health checks.
    async fn keys(&self) -> BTreeMap<String, KeyValue> {
        let all = self.native.range("", "").await.unwrap().kvs.into_iter();
        all.map(|kv| (kv.key_text().into_owned(), kv))
            .filter(|(key, _)| !key.starts_with("quorate.checkers/") && !key.starts_with("quorate.imports/"))
            .collect()
    }

    /// Runs an import after its dry run, which must name exactly the changes. Returns the output.
    async fn import(&self, command: &str) -> String {
        let before = self.keys().await;
        let dry = self.shell(&format!("{command} --dry-run -o json")).await;
        assert_ends(&dry, 0, "");
        assert_eq!(self.keys().await, before, "{command}");
        let real = self.shell(command).await;
        assert_ends(&real, 0, "");
        let after = self.keys().await;
        let change = |key: &String| match (before.get(key), after.get(key)) {
            (old, new) if old == new || key.starts_with("quorate.flags/") => None,
            (None, _) => Some("added"),
            (_, None) => Some("deleted"),
            _ => Some("changed"),
        };
        let keys = before.keys().chain(after.keys());
        let changes: BTreeMap<_, _> = keys.filter_map(|key| Some((key, change(key)?))).collect();
        let changes: Json = changes.iter().map(|(key, change)| json!({"key": key, "change": change})).collect();
        let planned: Json = serde_json::Deserializer::from_str(&dry.1).into_iter().next().unwrap().unwrap();
        assert_eq!(planned["changes"], changes, "{command}");
        real.1
    }

    /// Writes a key as a program of this system.
    async fn write(&mut self, system: &str, name: &str) {
        let key = format!("/{name}-of-{system}");
        match system {
            "etcd" => drop(self.etcd.put(key, "1", None).await.unwrap()),
            "zookeeper" => drop(call(&mut self.zookeeper, create(&key, Mode::Persistent)).await.unwrap()),
            _ => drop(self.consul.ok(&format!("PUT /v1/kv{key}?flags=3"), "1").await),
        }
    }

    /// The programs of a system start here: they find their data, write more, and take a lock.
    async fn switch(&mut self, system: &str) {
        self.write(system, "new").await;
        match system {
            "etcd" => {
                assert_eq!(self.etcd.get("/registry/a", None).await.unwrap().kvs()[0].value(), b"old");
                let lease = self.etcd.lease_grant(3_600, None).await.unwrap().id();
                self.etcd.lock("/job", Some(etcd_client::LockOptions::new().with_lease(lease))).await.unwrap();
            }
            "zookeeper" => {
                let acl = vec![Acl::anyone(permission::CREATE)];
                let lock = Request::Create(Create { acl, ..Create::new("/kafka/lock", None, Mode::Persistent) });
                call(&mut self.zookeeper, lock).await.unwrap();
                call(&mut self.zookeeper, create("/kafka/lock/", Mode::EphemeralSequential)).await.unwrap();
            }
            _ => {
                assert_eq!(self.consul.ok("GET /v1/kv/vault/a", "").await[0]["Flags"], 7);
                assert_eq!(self.acquire().await, true);
                let web = json!({"Name": "web", "Address": "127.0.0.1", "Port": 80, "Check": {"TTL": "1h", "Status": "passing"}});
                assert_eq!(self.consul.text("PUT /v1/agent/service/register", web.to_string()).await.0, 200);
            }
        }
    }

    async fn acquire(&self) -> Json {
        let session = self.consul.ok("PUT /v1/session/create", "{}").await;
        self.consul.ok(&format!("PUT /v1/kv/vault/lock?acquire={}", session["ID"].as_str().unwrap()), "").await
    }

    /// Moves the systems one after the other, with a trial that writes to the copy after each import.
    async fn move_in(&mut self, order: [&str; 3], commands: &[(String, Vec<String>)]) {
        for system in order {
            let earlier = self.keys().await;
            for (command, shown) in commands.iter().filter(|(it, _)| it.contains(&format!("import {system} "))) {
                let is_last = command.contains("--overwrite");
                if is_last {
                    assert_ends(&self.shell(command).await, 4, &format!("/trial-of-{system} was written here"));
                }
                let said = self.import(&format!("{command}{}", if is_last { " --accept-loss" } else { "" })).await;
                assert!(begins_as_shown(&said, shown), "{command}: {said}");
                assert_eq!(said.contains(&format!("/trial-of-{system}\n")), is_last, "{said}");
                let now = self.keys().await;
                assert_eq!(earlier.iter().find(|(key, kv)| now.get(*key) != Some(*kv)), None, "{order:?}: {command}");
                self.write(system, "trial").await;
            }
            self.switch(system).await;
        }
    }

    async fn assert_locks_are_held(&mut self) {
        let contenders = self.etcd.get("/job/", Some(etcd_client::GetOptions::new().with_prefix())).await.unwrap();
        assert_eq!(contenders.count(), 1);
        let read = |path: &str| Request::GetData { path: path.to_owned(), watch: false };
        call(&mut self.zookeeper, read("/kafka/lock/0000000000")).await.unwrap();
        assert_eq!(call(&mut self.zookeeper, read("/kafka/lock")).await.unwrap_err(), ErrorCode::NoAuth);
        let next = call(&mut self.zookeeper, create("/kafka/lock/", Mode::EphemeralSequential)).await.unwrap();
        assert!(matches!(&next, Response::Created { path, .. } if path.ends_with('1')), "{next:?}");
        assert_eq!(self.acquire().await, false);
        assert!(self.consul.ok("GET /v1/kv/vault/lock", "").await[0]["Session"].is_string());
        assert_eq!(self.consul.ok("GET /v1/health/service/web?passing", "").await[0]["Service"]["ID"], "web");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: runs etcd, ZooKeeper and Consul"]
async fn the_guide_moves_three_systems_into_one_cluster_and_the_earlier_ones_lose_nothing() {
    let old = tokio::join!(Etcd::start(), zookeeper::Reference::start(), consul::Reference::start());
    let addresses = [old.0.endpoint(), old.1.address(), old.2.address()];
    etcd_client::Client::connect([addresses[0]], None).await.unwrap().put("/registry/a", "old", None).await.unwrap();
    call(&mut zookeeper::session(addresses[1]).await.unwrap(), create("/kafka", Mode::Persistent)).await.unwrap();
    for key in ["a", "b"] {
        Web::new(addresses[2]).ok(&format!("PUT /v1/kv/vault/{key}?flags=7"), "old").await;
    }
    let mut commands = guide("several systems");
    for (command, _) in &mut commands {
        *command = SHOWN.into_iter().zip(addresses).fold(command.clone(), |it, (shown, real)| it.replace(shown, real));
    }
    let (merging, with_roots): (Vec<_>, Vec<_>) = commands.into_iter().partition(|(it, _)| it.contains("--merge"));
    assert_eq!((with_roots.len(), merging.len()), (6, 3));

    for order in [SYSTEMS, ["consul", "zookeeper", "etcd"]] {
        let mut site = Site::start(&["--zookeeper-root", "/zk", "--consul-kv-root", "/consul"]).await;
        site.move_in(order, &with_roots).await;
        site.assert_locks_are_held().await;
    }

    let mut site = Site::start(&[]).await;
    site.move_in(SYSTEMS, &merging).await;
    // In a shared directory, the wrong flags delete plain keys of the others, but no lock.
    for (command, _) in &merging {
        assert_ends(&site.shell(&command.replace("--merge", "")).await, 4, "--merge deletes none");
        let said = site.import(&command.replace("--merge", "--overwrite --accept-loss")).await;
        assert!(said.contains("= /vault/lock stays: it belongs to the Consul session"), "{said}");
    }
    site.assert_locks_are_held().await;
}
