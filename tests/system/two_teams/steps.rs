//! Random requests of two teams. They depend only on the seed, so that a team can repeat its own part alone.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate_chaos::rng::Rng;
use quorate_tests::eureka;
use serde_json::{Value as Json, json};

/// Of each team. Their order alternates, so that no lookup is right by the order of keys.
pub const SERVICES: [[&str; 2]; 2] = [["aaa", "pay"], ["mail", "zzz"]];
/// Of instances, checks and locks. Each host has a check `disk` too.
pub const IDS: [&str; 2] = ["pay", "disk"];
pub const HOSTS: [&str; 2] = ["h1", "h2"];
pub const AGENT_HOST: &str = "h3";
/// Uses the last session of the observed team, for which `SESSION` and `LEASE` stand.
pub const MEDDLING: &str = "meddling";
const STEPS: usize = 40;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TeamDoor {
    /// JSON of the native API and of etcd's.
    Client,
    /// Consul's API, as a caller on this host. [`AGENT_HOST`] is a real agent.
    Host(&'static str),
    /// Consul's API, with the source address as the host.
    Consul,
    Eureka,
    /// The line is the path of a node.
    ZooKeeper,
}

#[derive(Debug, Clone)]
pub struct TeamStep {
    pub team: usize,
    /// Its token may also read the services of the other team.
    pub reads_all: bool,
    pub kind: &'static str,
    pub door: TeamDoor,
    pub line: String,
    pub body: String,
}

type DrawnRequest = (&'static str, TeamDoor, String, Json);

/// The names for one step.
struct DrawnNames<'a> {
    rng: &'a Rng,
    host: &'static str,
    service: &'static str,
    id: &'static str,
    check: &'static str,
    status: &'static str,
    address: String,
}

pub fn observed(seed: u64) -> usize {
    usize::from(seed % 2 == 1)
}

/// The host of most steps, and of all sessions. An agent gets whole sequences, because it undoes the writes of other
/// doors at a moment that the test cannot know.
pub fn main_host(seed: u64) -> &'static str {
    if seed % 5 == 4 { AGENT_HOST } else { HOSTS[0] }
}

pub fn sequence(seed: u64) -> Vec<TeamStep> {
    let (rng, home) = (&Rng::new(seed), main_host(seed));
    let step = |at: usize| {
        let team = rng.below(2);
        let names = DrawnNames {
            rng,
            host: if home != AGENT_HOST && rng.happens(200) { HOSTS[1] } else { home },
            service: SERVICES[team ^ usize::from(rng.happens(100))][rng.below(2)],
            id: IDS[rng.below(2)],
            check: IDS[rng.below(2)],
            status: if rng.happens(650) { "passing" } else { "critical" },
            address: format!("127.9.9.{}", 1 + u8::from(rng.happens(200))),
        };
        let (kind, door, line, body) = match rng.below(if home == AGENT_HOST { 11 } else { 20 }) {
            pick if pick < 2 || at < 3 => names.registration(),
            2..8 => names.by_id(),
            8 | 9 if team != observed(seed) => names.meddling(),
            8..11 => names.session(home),
            11..14 => names.catalog(),
            14 | 15 => names.eureka(),
            16 | 17 => names.plain_key(),
            _ => names.native(),
        };
        // A caller who may read a stranger's check may also choose it for a session.
        let reads_all = kind != "session" && rng.happens(500);
        TeamStep {
            team,
            reads_all,
            kind,
            door,
            line,
            body: if body.is_null() { String::new() } else { body.to_string() },
        }
    };
    (0..STEPS).map(step).collect()
}

impl DrawnNames<'_> {
    fn registration(&self) -> DrawnRequest {
        let check = json!({"CheckID": self.check, "TTL": "1h", "Status": self.status});
        let body = json!({"Name": self.service, "ID": self.id, "Address": self.address, "Port": 80, "Check": check});
        let query = self.rng.choose(&["", "?replace-existing-checks"]);
        ("register", TeamDoor::Host(self.host), format!("PUT /v1/agent/service/register{query}"), body)
    }

    fn by_id(&self) -> DrawnRequest {
        let Self { rng, id, check, status, .. } = self;
        let (kind, path, body) = match rng.below(6) {
            0 => ("deregister", format!("service/deregister/{id}"), Json::Null),
            1 => ("maintain", format!("service/maintenance/{id}?enable={}", rng.happens(500)), Json::Null),
            2 => (
                "add check",
                "check/register".into(),
                json!({"Name": check, "ServiceID": id, "TTL": "1h", "Status": status}),
            ),
            3 => ("remove check", format!("check/deregister/{check}"), Json::Null),
            _ => ("report", format!("check/update/{check}"), json!({"Status": status})),
        };
        (kind, TeamDoor::Host(self.host), format!("PUT /v1/agent/{path}"), body)
    }

    fn session(&self, host: &'static str) -> DrawnRequest {
        let mut body = json!({"Node": host, "LockDelay": "0s"});
        if self.rng.happens(500) {
            body["NodeChecks"] = json!([self.check]);
        } else {
            body["ServiceChecks"] = json!([{"ID": self.check}]);
        }
        ("session", TeamDoor::Host(host), "PUT /v1/session/create".into(), body)
    }

    fn meddling(&self) -> DrawnRequest {
        let key = format!("/locks/{}/meddled", self.service);
        let put = json!({"key": STANDARD.encode(&key), "lease": "LEASE"});
        let (door, line, body) = match self.rng.below(6) {
            0 => (TeamDoor::Consul, "PUT /v1/session/destroy/SESSION".into(), Json::Null),
            1 => (TeamDoor::Consul, format!("PUT /v1/kv{key}?acquire=SESSION"), Json::Null),
            2 => (TeamDoor::Client, "POST /v3/lease/revoke".into(), json!({"ID": "LEASE"})),
            3 => (TeamDoor::Client, "POST /v3/kv/put".into(), put),
            4 => (TeamDoor::Client, "POST /v1/kv/put".into(), json!({"key": key, "lease_id": "LEASE"})),
            _ => {
                let nested = json!({"success": [{"request_put": put}]});
                (TeamDoor::Client, "POST /v3/kv/txn".into(), json!({"success": [{"request_txn": nested}]}))
            }
        };
        (MEDDLING, door, line, body)
    }

    fn catalog(&self) -> DrawnRequest {
        let check = json!({"CheckID": self.check, "ServiceID": self.id, "Status": self.status});
        let service = json!({"Service": self.service, "ID": self.id, "Address": self.address, "Port": 80});
        let (kind, route, mut body) = match self.rng.below(5) {
            0 => ("catalog removal", "deregister", json!({"ServiceID": self.id})),
            1 => ("catalog removal", "deregister", json!({"CheckID": self.check})),
            2 => ("catalog result", "register", json!({"SkipNodeUpdate": true, "Check": check})),
            _ => ("catalog entry", "register", json!({"SkipNodeUpdate": true, "Check": check, "Service": service})),
        };
        body["Node"] = json!(self.host);
        (kind, TeamDoor::Consul, format!("PUT /v1/catalog/{route}"), body)
    }

    fn aliases(&self) -> String {
        let other = self.rng.choose(SERVICES.as_flattened());
        match self.rng.below(5) {
            0 => other.to_uppercase(),
            1 => format!("{},{other}", self.service),
            2 => format!("{other}:80"),
            _ => self.service.to_owned(),
        }
    }

    fn eureka(&self) -> DrawnRequest {
        let path = format!("/eureka/apps/{}", self.service);
        let mut instance = eureka::instance(self.service, self.id);
        (instance["vipAddress"], instance["secureVipAddress"]) = (json!(self.aliases()), json!(self.aliases()));
        let (kind, line, body) = match self.rng.below(6) {
            0 => ("eureka change", format!("DELETE {path}/{}", self.id), Json::Null),
            1 => ("eureka change", format!("PUT {path}/{}/status?value=DOWN", self.id), Json::Null),
            _ => ("eureka", format!("POST {path}"), json!({"instance": instance})),
        };
        (kind, TeamDoor::Eureka, line, body)
    }

    /// A document that looks as if a door had written it.
    fn plain_key(&self) -> DrawnRequest {
        let key = format!("/services/{}/{}", self.service, self.id);
        let mut document = json!({"address": self.address, "port": 80});
        if self.rng.happens(500) {
            let texts = json!({"vipAddress": self.aliases(), "secureVipAddress": self.aliases()});
            document["eureka"] =
                json!({"app": self.service, "id": self.id, "host_name": "host.invalid", "texts": texts});
        } else {
            document["consul"] = json!({"name": self.service, "id": self.id});
            document["checks"] = json!([{"id": self.check, "result_of": "script", "status": self.status}]);
            if self.rng.happens(700) {
                document["on_host"] = json!({"name": self.host});
            }
        }
        match self.rng.below(4) {
            0 => ("native key", TeamDoor::Client, format!("PUT /v1/keys{key}"), document),
            1 => ("consul key", TeamDoor::Consul, format!("PUT /v1/kv{key}"), document),
            2 => ("node", TeamDoor::ZooKeeper, key, document),
            _ => {
                let put = json!({"key": STANDARD.encode(key), "value": STANDARD.encode(document.to_string())});
                ("etcd key", TeamDoor::Client, "POST /v3/kv/put".into(), put)
            }
        }
    }

    fn native(&self) -> DrawnRequest {
        let Self { service, id, .. } = self;
        let instance = json!({"address": self.address, "port": 80, "host": self.host});
        let (kind, line, body) = match self.rng.below(4) {
            0 => ("native removal", format!("DELETE /v1/services/{service}/{id}"), Json::Null),
            1 => ("lock", format!("POST /v1/locks/%2Flocks/{service}/{id}?ttl=1h&try_only=true"), Json::Null),
            _ => ("native", format!("PUT /v1/services/{service}/{id}?permanent"), instance),
        };
        (kind, TeamDoor::Client, line, body)
    }
}
