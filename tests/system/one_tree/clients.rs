//! The clients of all doors, and the things that they make.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate::{Client, LockGuard};
use quorate_tests::cluster::Cluster;
use quorate_tests::eureka;
use quorate_tests::web::Web;
use quorate_tests::zookeeper::{Connection, session};
use quorate_zookeeper_wire::{ANY_VERSION, Acl, Create, CreateOp, ErrorCode, Mode, Request, Response, permission};
use serde_json::{Value as Json, json};

use super::steps::{Kind, Place};

/// The value of each node that is created with an ACL, and of no other.
pub const SECRET: &str = "secret";
/// The id of the host's own check.
pub const NODE_CHECK: &str = "disk";

pub struct Clients {
    /// The name of this tree's directory, of its service and of its host.
    pub name: String,
    pub native: Client,
    pub http: Web,
    pub consul: Web,
    pub eureka: Web,
    /// A session that may read all nodes, and one without a login.
    pub owner: Connection,
    pub stranger: Connection,
    pub guards: Vec<LockGuard>,
    /// The modes of the nodes that were created.
    pub modes: BTreeSet<i32>,
    lease: Json,
    consul_session: String,
    is_passing: bool,
    failing: BTreeSet<String>,
    serial: u64,
}

impl Clients {
    pub async fn connect(cluster: &Cluster) -> Self {
        static TREES: AtomicUsize = AtomicUsize::new(0);
        let (http, consul) = (Web::new(&cluster.places[0].client), Web::new(cluster.consul(0)));
        let mut owner = session(cluster.zookeeper(0)).await.unwrap();
        owner.call(&Request::Auth { scheme: "digest".to_owned(), credentials: "ann:pw".into() }).await.unwrap();
        let created = consul.ok("PUT /v1/session/create", r#"{"LockDelay": "0s"}"#).await;
        Self {
            name: format!("tree{}", TREES.fetch_add(1, Ordering::Relaxed)),
            native: cluster.client().await,
            lease: http.ok("POST /v3/lease/grant", r#"{"TTL": 3600}"#).await["ID"].take(),
            consul_session: created["ID"].as_str().unwrap().to_owned(),
            stranger: session(cluster.zookeeper(0)).await.unwrap(),
            http,
            consul,
            eureka: eureka::client(cluster.eureka(0)),
            owner,
            guards: Vec::new(),
            modes: BTreeSet::new(),
            is_passing: false,
            failing: BTreeSet::new(),
            serial: 0,
        }
    }

    pub fn path(&self, place: Place) -> String {
        match place {
            Place::Area(area) => format!("/{}/{area}", self.name),
            Place::Thing(_, Kind::Host) => format!("/services/@hosts/{}", self.name),
            Place::Thing(_, kind) if kind.is_registered() => {
                format!("/services/{0}/{0}{kind:?}", self.name)
            }
            Place::Thing(area, kind) => format!("/{}/{area}/{kind:?}", self.name),
            Place::Service => format!("/services/{}", self.name),
        }
    }

    /// The paths at and below which this tree has its keys.
    pub fn tops(&self) -> [String; 3] {
        [format!("/{}", self.name), self.path(Place::Service), self.path(Place::Thing(0, Kind::Host))]
    }

    /// Makes a thing, or uses it if it exists.
    pub async fn make(&mut self, area: usize, kind: Kind) {
        self.serial += 1;
        let (path, value) = (self.path(Place::Thing(area, kind)), self.serial.to_string());
        let (key, lease) = (STANDARD.encode(&path), &self.lease);
        match kind {
            Kind::Plain => drop(self.native.put(path, value).await.unwrap()),
            Kind::Etcd => drop(self.http.ok("POST /v3/kv/put", json!({"key": key, "value": "/w=="}).to_string()).await),
            Kind::Leased => {
                drop(self.http.ok("POST /v3/kv/put", json!({"key": key, "lease": lease}).to_string()).await);
            }
            Kind::Lock => self.hold(self.native.lock(path)).await,
            Kind::DelayedLock => self.hold(self.native.lock(path).lock_delay(Duration::from_secs(5))).await,
            Kind::Job | Kind::RunningJob => {
                let name = format!("{path}/nightly");
                self.guards.retain(|guard| guard.check().is_ok());
                if let Some(at) = self.guards.iter().position(|guard| guard.key().starts_with(name.as_bytes())) {
                    self.guards.remove(at).release().await.unwrap();
                }
                // Consul's copy may have put another text into the record.
                let (job, slot) = (self.native.job(name.clone()), self.serial.cast_signed());
                let _ = job.once(slot, async |_, _| Ok::<_, quorate::Error>(())).await;
                if kind == Kind::RunningJob {
                    self.hold(self.native.lock(name)).await;
                }
            }
            // A campaign would wait for each key in the directory.
            Kind::Election if !self.native.prefix(format!("{path}/")).await.unwrap().kvs.is_empty() => {}
            Kind::Election => {
                drop(
                    self.http.ok("POST /v3/election/campaign", json!({"name": key, "lease": lease}).to_string()).await,
                );
            }
            Kind::Instance => {
                drop(self.http.text(&format!("PUT /v1{path}?ttl=1h"), r#"{"address": "::1", "port": 1}"#).await);
            }
            Kind::Flagged => drop(self.consul.ok(&format!("PUT /v1/kv{path}?flags={value}"), value).await),
            Kind::ConsulLock => {
                drop(self.consul.ok(&format!("PUT /v1/kv{path}?flags=7&acquire={}", self.consul_session), value).await);
            }
            Kind::ConsulInstance => self.change_health(path.rsplit('/').next().unwrap()).await,
            Kind::Host | Kind::HostedInstance | Kind::EurekaInstance => self.register(kind).await,
            Kind::Secret
            | Kind::Null
            | Kind::Container
            | Kind::Timed
            | Kind::Queue
            | Kind::Ephemeral
            | Kind::NodeLock => {
                for parent in [format!("/{}", self.name), self.path(Place::Area(area))] {
                    self.create(Create::new(parent, None, Mode::Persistent)).await;
                }
                self.make_node(&path, kind).await;
            }
        }
    }

    async fn hold(&mut self, lock: quorate::Lock) {
        self.guards.extend(lock.ttl(Duration::from_hours(1)).try_acquire().await.unwrap());
    }

    async fn make_node(&mut self, path: &str, kind: Kind) {
        let node = |end: &str, mode| Create::new(format!("{path}{end}"), Some("node".into()), mode);
        let acl = vec![Acl::new(permission::ALL, "auth", "")];
        let secret = |end, mode| Create { data: Some(SECRET.into()), acl: acl.clone(), ..node(end, mode) };
        let timed = |end, mode| Create { op: CreateOp::Ttl { ttl_ms: 3_600_000 }, ..node(end, mode) };
        let item = || node("/item-", Mode::Sequential);
        let nodes = match kind {
            Kind::Secret => vec![secret("", Mode::Persistent), secret("/inner", Mode::Persistent)],
            Kind::Null => vec![Create::new(path, None, Mode::Persistent)],
            // A container that never had a child stays. Others would go at a moment that the test cannot know.
            Kind::Container => vec![node("", Mode::Container)],
            Kind::Timed => vec![timed("", Mode::Ttl), timed("/item-", Mode::SequentialTtl)],
            Kind::Queue => vec![node("", Mode::Persistent), item(), item(), item()],
            Kind::Ephemeral => vec![secret("", Mode::Persistent), secret("/here", Mode::Ephemeral)],
            _ => vec![node("", Mode::Persistent), node("/lock-", Mode::EphemeralSequential)],
        };
        for (at, node) in nodes.into_iter().enumerate() {
            if let (Some(first), 1, Kind::Queue) = (self.create(node).await, at, kind) {
                self.delete_node(first).await;
            }
        }
    }

    /// The path of the new node. `None` if it exists.
    pub async fn create(&mut self, node: Create) -> Option<String> {
        self.modes.insert(node.mode);
        match self.owner.call(&Request::Create(node)).await.unwrap().result {
            Ok(Response::Created { path, .. }) => Some(path),
            Err(ErrorCode::NodeExists) => None,
            other => panic!("{other:?}"),
        }
    }

    pub async fn delete_node(&mut self, path: String) {
        self.owner.call(&Request::Delete { path, version: ANY_VERSION }).await.unwrap().result.unwrap();
    }

    async fn change_health(&mut self, id: &str) {
        self.is_passing = !self.is_passing;
        let service = json!({"Name": self.name, "ID": id, "Address": "::1", "Port": 2, "Check": {"TTL": "1h"}});
        self.consul.text("PUT /v1/agent/service/register", service.to_string()).await;
        let verb = if self.is_passing { "pass" } else { "fail" };
        self.consul.text(&format!("PUT /v1/agent/check/{verb}/service:{id}"), "").await;
    }

    /// Each registration of a kind has another health than the one before it.
    async fn register(&mut self, kind: Kind) {
        let id = format!("{}{kind:?}", self.name);
        let is_failing = !self.failing.remove(&id) && self.failing.insert(id.clone());
        if kind == Kind::EurekaInstance {
            let mut instance = eureka::instance(&self.name, &id);
            instance["ipAddr"] = json!("::1");
            instance["status"] = json!(if is_failing { "DOWN" } else { "UP" });
            eureka::register(&self.eureka, &instance).await;
            return;
        }
        let check = json!({"CheckID": NODE_CHECK, "Status": if is_failing { "critical" } else { "passing" }});
        let mut entry = json!({"Node": self.name, "Address": "::1", "Check": check});
        if kind == Kind::HostedInstance {
            entry["Service"] = json!({"Service": self.name, "ID": id, "Port": 3});
            entry["Check"]["CheckID"] = json!("own");
            entry["Check"]["ServiceID"] = json!(id);
        }
        self.consul.text("PUT /v1/catalog/register", entry.to_string()).await;
    }

    pub async fn end_consul_session(&self) {
        self.consul.ok(&format!("PUT /v1/session/destroy/{}", self.consul_session), "").await;
    }

    pub async fn end(mut self) {
        self.owner.call(&Request::CloseSession).await.unwrap();
        self.stranger.call(&Request::CloseSession).await.unwrap();
    }
}
