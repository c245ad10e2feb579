//! Random writes to a few keys and services, through all APIs and at any member.
//!
//! A write may be refused, for example a copy onto an existing path. The indexes must be right then too.

use std::collections::BTreeMap;
use std::fmt;

use quorate_member::{Freshness, Needs, Weight};
use quorate_proto::etcd::etcdserverpb as pb;
use quorate_proto::{LeaseId, Revision, v1};
use quorate_state::command::Principal;
use quorate_zookeeper_wire::{ANY_VERSION, Create, Mode, Request, WriteItem};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{RngExt as _, SeedableRng as _};
use serde_json::json;

use crate::consul::TestAgent;
use crate::consul::sessions::expire;
use crate::discovery_support::{self, Registration};
use crate::harness::{TestCluster, TestServer, etcd};
use crate::zookeeper;

#[rustfmt::skip]
pub const WRITE_KINDS: &[&str] = &[
    "consul put", "consul delete", "consul txn", "consul lock", "consul destroy",
    "service register", "service report", "service maintenance", "service deregister",
    "native put", "native delete", "native copy", "native move",
    "instance register", "instance report", "instance maintenance", "instance deregister",
    "etcd put", "etcd delete", "etcd instance", "zookeeper create", "zookeeper change", "lease ends", "compact",
];

const PATHS: &[&str] = &["/a", "/a/b", "/a/b/c", "/a/b/e/f", "/a/e", "/ab", "/d", "/d/e", "/z/y"];
/// Only Consul's and etcd's APIs write these keys.
const OTHER_KEYS: &[&str] = &["/a/b/", "/d/", "/a/e/", "/d/x/"];
const SERVICES: &[&str] = &["web", "db"];
/// No lease expires by itself during a test.
const TTL_MS: u64 = 3_600_000;

/// A cluster, and the writes that it has got.
pub struct History {
    seed: u64,
    random: StdRng,
    cluster: TestCluster,
    pub agents: BTreeMap<u64, TestAgent>,
    pub watched_session: String,
    /// The member that gets the next write.
    at: u64,
    sessions: Vec<String>,
    registrations: Vec<Registration>,
    steps: Vec<String>,
}

/// The random choices of one write. Each kind uses some of them.
#[derive(Debug, Clone, Copy)]
struct Choices {
    path: &'static str,
    second_path: &'static str,
    key: &'static str,
    service: &'static str,
    id: &'static str,
    /// 0, 1 or 2.
    variant: usize,
    value: u8,
}

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let last = &self.steps[self.steps.len().saturating_sub(5)..];
        write!(f, "step {} of QUORATE_SEED={}, whose last steps are {last:#?}", self.steps.len(), self.seed)
    }
}

impl History {
    pub async fn begin(seed: u64) -> Self {
        let (cluster, mut agents) = (TestCluster::start().await, BTreeMap::new());
        cluster.keep_leader().await;
        for (id, server) in &cluster.members {
            agents.insert(*id, TestAgent::at(server));
        }
        let watched_session = agents[&1].session_with(json!({})).await;
        let (random, (sessions, registrations, steps)) = (StdRng::seed_from_u64(seed), Default::default());
        Self { seed, random, cluster, agents, watched_session, at: 1, sessions, registrations, steps }
    }

    pub fn server(&self) -> &TestServer {
        &self.cluster[self.at]
    }

    pub fn shuffled_kinds(&mut self) -> Vec<&'static str> {
        let mut kinds = WRITE_KINDS.to_vec();
        kinds.shuffle(&mut self.random);
        kinds
    }

    /// The restarted member has not seen the deletes before the restart, and the history may be compacted.
    pub async fn restart_follower_and_end_watched_session(&mut self) {
        self.agents[&1].destroys(&self.watched_session).await;
        let follower = self.cluster.others(self.cluster.leader().await)[0];
        self.agents.remove(&follower);
        self.cluster.restart(follower).await;
        self.agents.insert(follower, TestAgent::at(&self.cluster[follower]));
        self.steps.push(format!("restart of member {follower}"));
    }

    pub async fn end(self) {
        drop((self.agents, self.registrations));
        self.cluster.stop().await;
    }

    /// `revision` is the one that the test has seen last.
    pub async fn write(&mut self, kind: &'static str, revision: Revision) {
        let random = &mut self.random;
        let keys = if random.random_bool(0.3) { OTHER_KEYS } else { PATHS };
        let [path, second_path, key, service, id] =
            [PATHS, PATHS, keys, SERVICES, &["x", "y"]].map(|all| *all.choose(random).unwrap());
        let (variant, value) = (random.random_range(0..3), random.random_range(0..3));
        let choices = Choices { path, second_path, key, service, id, variant, value };
        self.at = random.random_range(1..=3);
        self.steps.push(format!("{kind} at member {} with {choices:?}", self.at));
        match kind.split_once(' ').unwrap_or((kind, "")) {
            ("consul", verb) => self.consul_keys(verb, choices).await,
            ("service", verb) => self.consul_services(verb, choices).await,
            ("native", verb) => self.native_keys(verb, choices).await,
            ("instance", verb) => self.native_instances(verb, choices).await,
            ("etcd", verb) => self.etcd(verb, choices).await,
            ("zookeeper", verb) => self.zookeeper(verb, choices).await,
            ("lease", _) => self.end_lease().await,
            _ => drop(
                self.server().kv().compact(v1::CompactRequest { id: None, revision: revision.get() }).await.unwrap(),
            ),
        }
    }

    async fn consul_keys(&mut self, verb: &str, Choices { path, key, variant, value, .. }: Choices) {
        let (agent, text) = (&self.agents[&self.at], value.to_string());
        let answer = match verb {
            "put" => agent.put(&format!("kv{key}?flags={variant}"), text).await,
            "delete" => agent.delete(&format!("kv{key}{}", if variant == 0 { "?recurse" } else { "" })).await,
            "txn" => {
                let first = json!({"Verb": (["delete", "delete-tree", "set"][variant]), "Key": &path[1..]});
                let second = json!({"Verb": "set", "Key": &key[1..], "Flags": value});
                agent.put_json("txn", &json!([{"KV": first}, {"KV": second}])).await
            }
            "lock" => {
                let body = json!({"Behavior": (["delete", "release", "release"][variant]), "LockDelay": "0s"});
                let id = agent.session_with(body).await;
                agent.acquires(&path[1..], &id).await;
                self.sessions.push(id.clone());
                agent.put(&format!("kv{key}?{}={id}", if value == 0 { "release" } else { "acquire" }), text).await
            }
            _ => agent.put(&format!("session/destroy/{}", self.sessions.pop().unwrap_or_else(|| "x".into())), "").await,
        };
        answer.is(200, "");
    }

    async fn consul_services(&self, verb: &str, Choices { service, id, variant, value, .. }: Choices) {
        let (agent, state) = (&self.agents[&self.at], ["pass", "warn", "fail"][variant]);
        let answer = match verb {
            "register" => {
                let check = json!({"TTL": "1h", "Status": (["passing", "passing", "critical"][variant])});
                let (address, tags) = (format!("10.0.0.{}", value / 2 + 1), [value.to_string()]);
                let body =
                    json!({"Name": service, "ID": id, "Address": address, "Port": 80, "Tags": tags, "Check": check});
                agent.put_json("agent/service/register", &body).await
            }
            "report" => agent.put(&format!("agent/check/{state}/service:{id}?note={value}"), "").await,
            "maintenance" => agent.put(&format!("agent/service/maintenance/{id}?enable={}", variant == 0), "").await,
            _ => agent.put(&format!("agent/service/deregister/{id}"), "").await,
        };
        assert!([200, 404, 500].contains(&answer.status), "{answer:?}");
    }

    async fn native_keys(&self, verb: &str, Choices { path, second_path, variant, value, .. }: Choices) {
        let (mut kv, key) = (self.server().kv(), path.into());
        // Copies of instances are instances too.
        let (from, to) = match (variant, value) {
            (0, 0) => ("/services/web".to_owned(), "/services/db".to_owned()),
            (0, 1) => ("/services/db/x".to_owned(), "/services/web/z".to_owned()),
            (0, _) => (path.to_owned(), second_path.to_owned()),
            _ => (path.to_owned(), format!("{second_path}/{value}")),
        };
        let _may_be_refused = match verb {
            "put" => {
                let owner = (variant == 0).then_some(v1::put_request::Owner::TtlMs(TTL_MS));
                kv.put(v1::PutRequest { key, value: vec![value].into(), owner, ..Default::default() }).await.map(drop)
            }
            "delete" => {
                let scope =
                    if variant == 0 { v1::delete_request::Scope::Subtree } else { v1::delete_request::Scope::Key };
                kv.delete(v1::DeleteRequest { key, scope: scope.into(), ..Default::default() }).await.map(drop)
            }
            "copy" => kv.copy(v1::CopyRequest { from, to, ..Default::default() }).await.map(drop),
            _ => kv.r#move(v1::MoveRequest { from, to, ..Default::default() }).await.map(drop),
        };
    }

    /// The ids are those of Consul's instances too, so each API also changes the instances of the other.
    async fn native_instances(&mut self, verb: &str, Choices { service, id, variant, value, .. }: Choices) {
        let (mut client, instance) =
            (discovery_support::client(self.server()), discovery_support::instance(service, id));
        let (service, id, note) = (service.to_owned(), id.to_owned(), value.to_string());
        let _may_be_refused = match verb {
            "register" => {
                let mut stream = Registration::open(self.server()).await;
                let instance = Some(v1::Instance { tags: vec![note], ..instance });
                let asked =
                    v1::RegisterInstance { instance, ttl_ms: TTL_MS, permanent: variant == 0, ..Default::default() };
                let registered = stream.try_register(asked).await.map(drop);
                self.registrations.push(stream);
                registered
            }
            "report" => {
                let health = [v1::Health::Passing, v1::Health::Warning, v1::Health::Critical][variant].into();
                let report = v1::ReportHealthRequest { service, id, health, note, ..Default::default() };
                client.report_health(report).await.map(drop)
            }
            "maintenance" => client
                .set_maintenance(v1::SetMaintenanceRequest { service, id, on: variant == 0, note })
                .await
                .map(drop),
            _ => client.deregister(v1::DeregisterRequest { service, id, lease_id: 0 }).await.map(drop),
        };
    }

    async fn etcd(&self, verb: &str, Choices { key, service, id, variant, value, .. }: Choices) {
        let mut kv = pb::kv_client::KvClient::new(self.server().new_channel());
        let instance = format!("/services/{service}/{id}");
        let mut delete = async |key: &str, end: &str| drop(kv.delete_range(etcd::delete(key, end)).await.unwrap());
        let put: pb::PutRequest = match (verb, variant) {
            ("put", 0) => etcd::put("/a//b", "no path"),
            ("put", _) => etcd::put(key, &value.to_string()),
            ("delete", 0) => return delete(key, &format!("{key}~")).await,
            ("delete", _) => return delete(key, "").await,
            (_, 0) if value == 0 => return delete("/services/", "/services0").await,
            (_, 0) => return delete(&instance, "").await,
            _ if value == 0 => etcd::put(&instance, "no document"),
            _ => etcd::put(&instance, &json!({"address": "10.0.0.1", "port": value}).to_string()),
        };
        kv.put(put).await.unwrap();
    }

    async fn zookeeper(&self, verb: &str, Choices { path, variant, value, .. }: Choices) {
        let port = zookeeper::open(self.server());
        let (data, version) = (Some(vec![value].into()), ANY_VERSION);
        let node = |path: &str, mode| Create::new(path, data.clone(), mode);
        let request = match (verb, variant) {
            ("create", 0) => Request::Create(node(path, Mode::Persistent)),
            ("create", 1) => Request::Create(node(&format!("{path}/node"), Mode::Ephemeral)),
            ("create", _) => Request::Create(node(&format!("{path}/n"), Mode::Sequential)),
            (_, 0) => Request::SetData { path: path.to_owned(), data, version },
            (_, 1) => Request::Delete { path: path.to_owned(), version },
            // One revision deletes the key and creates it again.
            _ => Request::Multi(vec![
                WriteItem::Delete { path: path.to_owned(), version },
                WriteItem::Create(node(path, Mode::Persistent)),
            ]),
        };
        let _may_be_refused = zookeeper::Session::new(&port).await.ask(request).await;
    }

    /// Ends the lease of a key, an instance, a check, a maintenance or a holder.
    async fn end_lease(&mut self) {
        let call = self.server().call_as(Principal::Cluster);
        let leased = call.read(Freshness::LINEARIZABLE, Needs::Nothing, Weight::Light, |view| {
            let mut leased = BTreeMap::<Vec<u8>, LeaseId>::new();
            view.leased_keys(|lease, key| {
                let is_wanted = ["/", "quorate.ttl/", "quorate.maintenance/", "quorate.held/"].map(str::as_bytes);
                leased.extend(is_wanted.iter().any(|prefix| key.starts_with(prefix)).then(|| (key.to_vec(), lease)));
                Ok(())
            })?;
            Ok(leased.into_values().collect::<Vec<_>>())
        });
        let (leased, pick) = (leased.await.unwrap(), usize::from(self.random.random::<u16>()));
        if let Some(lease) = leased.get(pick % leased.len().max(1)) {
            self.sessions.retain(|id| crate::consul::sessions::lease_of(id) != *lease);
            expire(self.server(), *lease).await;
        }
    }
}
