//! One member with all doors, an agent, and the tokens of both teams. All sequences use them, one after the other.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate::rules::Limits;
use quorate::{Access, Client, Grant, KeySet};
use quorate_tests::address::{at, loopback};
use quorate_tests::agent::Agent;
use quorate_tests::cluster::Cluster;
use quorate_tests::eureka;
use quorate_tests::wait::{PATIENCE, until};
use quorate_tests::web::Web;
use quorate_tests::zookeeper::session;
use quorate_zookeeper_wire::{ANY_VERSION, Create, Mode, Request};
use serde_json::{Value as Json, json};
use tokio::net::UdpSocket;
use tokio::time::timeout;

use super::issuers;
use super::rules::shared_schema;
use super::steps::{AGENT_HOST, HOSTS, IDS, SERVICES, TeamDoor};

pub struct SharedSite {
    pub root: String,
    /// Of each team: without and with the right to read all services. The second is a JWT.
    pub tokens: [[String; 2]; 2],
    client: Web,
    consul: Web,
    eureka: Web,
    at_agent: Web,
    dns: String,
    agent: Agent,
    cluster: Cluster,
}

async fn token(client: &Client, role: &str, services: &[&str], reads_all: bool) -> String {
    let auth = client.auth();
    auth.role_add(role).await.unwrap();
    for path in services.iter().flat_map(|it| ["services", "locks", "config"].map(|top| format!("/{top}/{it}"))) {
        auth.grant(role, Grant::keys(Access::ReadWrite, KeySet::subtree(path))).await.unwrap();
    }
    if reads_all {
        auth.grant(role, Grant::keys(Access::Read, KeySet::subtree("/services"))).await.unwrap();
    }
    auth.token_create(role, None, "").await.unwrap().token
}

impl SharedSite {
    /// `flaw` names a bug to plant in the member.
    pub async fn start(flaw: Option<&'static str>) -> Self {
        let dns = at(loopback(), 8600);
        let mut cluster = Cluster::prepare(1, &["--dns-listen", &dns]);
        let place = &mut cluster.places[0];
        place.flaw = flaw;
        place.open_zookeeper_port();
        place.open_consul_port();
        place.open_eureka_port();
        let cluster = cluster.started().await;
        let (client, mut tokens) = (cluster.client().await, <[[String; 2]; 2]>::default());
        for (team, kind) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
            tokens[team][kind] = token(&client, &format!("team{team}-{kind}"), &SERVICES[team], kind == 1).await;
        }
        for role in ["team0-0", "team1-0"] {
            client.auth().grant(role, Grant::Rules).await.unwrap();
        }
        client.set_rule("/config", Limits { schema: Some(shared_schema()), ..Limits::default() }).await.unwrap();
        [tokens[0][1], tokens[1][1]] = issuers::tokens(&client, ["team0-1", "team1-1"]).await;
        token(&client, "dns", &[], true).await;
        let agent = Agent::new(AGENT_HOST, &cluster.endpoints());
        let file = agent.path("token");
        std::fs::write(&file, token(&client, "host", &[&format!("@hosts/{AGENT_HOST}")], false).await).unwrap();
        agent.write("disk.hcl", r#"check { name = "disk" ttl = "24h" status = "passing" }"#);
        client.auth().user_add("root", "a long password").await.unwrap();
        client.auth().grant_role("root", "root").await.unwrap();
        let root = client.auth().token_create("root", None, "").await.unwrap().token;
        client.auth().enable().await.unwrap();
        let mut site = Self {
            root,
            tokens,
            client: Web::new(&cluster.places[0].client),
            consul: Web::new(cluster.consul(0)),
            eureka: eureka::client(cluster.places[0].eureka.as_deref().unwrap()),
            at_agent: agent.web(),
            dns,
            agent: agent.with(&[&format!("--token-file={}", file.display())]),
            cluster,
        };
        site.agent.start().await;
        for host in HOSTS {
            site.set_disk(host, "passing").await;
        }
        site
    }

    pub async fn send(&self, token: &str, door: TeamDoor, line: &str, body: &str) -> (u16, Json) {
        let web = match door {
            TeamDoor::Client => &self.client,
            TeamDoor::Host(AGENT_HOST) => &self.at_agent,
            TeamDoor::Host(host) => &self.consul.with_header("quorate-host", host),
            TeamDoor::Consul => &self.consul,
            TeamDoor::Eureka => &self.eureka,
            TeamDoor::ZooKeeper => return (self.write_node(token, line, body).await, Json::Null),
        };
        let (status, text) =
            web.with_header("authorization", &format!("Bearer {token}")).text(line, body.to_owned()).await;
        (status, serde_json::from_str(&text).unwrap_or(Json::String(text)))
    }

    pub async fn as_root(&self, door: TeamDoor, line: &str, body: &str) -> Json {
        let (status, answer) = self.send(&self.root, door, line, body).await;
        assert_eq!(status, 200, "{line}: {answer}");
        answer
    }

    async fn write_node(&self, token: &str, path: &str, data: &str) -> u16 {
        let mut connection = session(self.cluster.zookeeper(0)).await.unwrap();
        let login = Request::Auth { scheme: "digest".to_owned(), credentials: format!("team:{token}").into() };
        connection.call(&login).await.unwrap();
        for node in [path.rsplit_once('/').unwrap().0, path] {
            connection.call(&Request::Create(Create::new(node, Some("{}".into()), Mode::Persistent))).await.unwrap();
        }
        let set = Request::SetData { path: path.to_owned(), data: Some(data.to_owned().into()), version: ANY_VERSION };
        let is_written = connection.call(&set).await.unwrap().result.is_ok();
        connection.call(&Request::CloseSession).await.unwrap();
        if is_written { 200 } else { 400 }
    }

    /// The addresses of a service in DNS, in order.
    pub async fn addresses(&self, service: &str) -> Vec<Vec<u8>> {
        let head = [0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, u8::try_from(service.len()).unwrap()];
        let query = [&head, service.as_bytes(), b"\x07service\x07quorate\0\0\x01\0\x01"].concat();
        let (socket, mut answer) = (UdpSocket::bind("127.0.0.1:0").await.unwrap(), [0; 512]);
        socket.send_to(&query, &self.dns).await.unwrap();
        timeout(PATIENCE, socket.recv(&mut answer)).await.unwrap().unwrap();
        assert!(matches!(answer[3] & 0xf, 0 | 3), "DNS has refused the query");
        // Each address follows its length.
        let mut found: Vec<_> =
            answer.windows(6).filter(|it| it.starts_with(&[0, 4, 127])).map(|it| it[2..].to_vec()).collect();
        found.sort();
        found
    }

    async fn set_disk(&self, host: &str, status: &str) {
        let entry = json!({"Node": host, "Address": "127.9.9.9", "Check": {"CheckID": "disk", "Status": status}});
        self.as_root(TeamDoor::Consul, "PUT /v1/catalog/register", &entry.to_string()).await;
    }

    /// Waits until the leader has ended the sessions that must end. It has once it ends a session that fails after them.
    pub async fn settle(&self) {
        self.set_disk("last", "passing").await;
        let created =
            self.as_root(TeamDoor::Consul, "PUT /v1/session/create", r#"{"Node":"last","NodeChecks":["disk"]}"#).await;
        self.set_disk("last", "critical").await;
        let line = format!("GET /v1/session/info/{}", created["ID"].as_str().unwrap());
        until("the end of a session", || async {
            let found = self.as_root(TeamDoor::Consul, &line, "").await;
            if found[0].is_null() { Ok(()) } else { Err(found) }
        })
        .await;
    }

    /// Removes the rules, the configuration, the instances and the locks of both teams.
    pub async fn clear(&self, host: &'static str) {
        let listed = self.as_root(TeamDoor::Client, "GET /v1/rules", "").await;
        for rule in listed["rules"].as_array().unwrap().iter().filter(|rule| rule["team"] == true) {
            let body = json!({"path": rule["path"], "team": true}).to_string();
            self.as_root(TeamDoor::Client, "POST /v1/config/delete-rule", &body).await;
        }
        for [token, _] in self.tokens.iter().filter(|_| host == AGENT_HOST) {
            for id in IDS {
                self.send(token, TeamDoor::Host(host), &format!("PUT /v1/agent/service/deregister/{id}"), "").await;
            }
        }
        let deletes = ["/services/", "/locks/", "/config/", "quorate.ttl/", "quorate.maintenance/"].map(|prefix| {
            let [key, end] = ["a", "~"].map(|bound| STANDARD.encode(format!("{prefix}{bound}")));
            json!({"request_delete_range": {"key": key, "range_end": end}})
        });
        self.as_root(TeamDoor::Client, "POST /v3/kv/txn", &json!({"success": deletes}).to_string()).await;
    }
}
