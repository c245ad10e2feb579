//! Every door has rights, limits, the audit log and metrics. A new door needs a row in [`DOORS`].

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use quorate_member::Port;
use quorate_proto::etcd::etcdserverpb as pb;
use quorate_proto::v1;
use quorate_server::config::{AuditTarget, Config, UsageLimits};
use quorate_state::accounts::{Access, AccountChange, Right};
use quorate_state::command::Span;
use quorate_tests::wait::until;
use quorate_tests::web::Web;
use quorate_zookeeper_wire::ErrorCode;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tonic::transport::Channel;
use tonic::{Code, Request};

use crate::authentication::{change, secure};
use crate::consul::TestAgent;
use crate::harness::TestServer;
use crate::zookeeper::{self, Session};

/// The folder of a door, one of its APIs, and the method with which that API reads.
const DOORS: [(&str, Api, &str); 8] = [
    ("grpc", Api::Native, "/quorate.v1.Kv/Get"),
    ("grpc", Api::Etcd, "/etcdserverpb.KV/Range"),
    ("grpc", Api::NativeJson, "/quorate.v1.Kv/Get"),
    ("grpc", Api::EtcdJson, "/etcdserverpb.KV/Range"),
    ("dns", Api::Dns, "/dns/Query"),
    ("zookeeper", Api::ZooKeeper, "/zookeeper/getData"),
    ("consul", Api::Consul, "/consul/kv/get"),
    ("grpc", Api::Prometheus, "/prometheus/targets"),
];
/// DNS has the rights of this role. The other APIs get a token of it.
const ROLE: &str = "dns";

#[derive(Debug, Clone, Copy)]
enum Api {
    Native,
    Etcd,
    NativeJson,
    EtcdJson,
    Dns,
    ZooKeeper,
    Consul,
    Prometheus,
}

/// One connection for each API, of a caller that may read only the service `open`.
struct Visitor {
    token: String,
    channel: Channel,
    web: Web,
    dns: TcpStream,
    consul: TestAgent,
    zookeeper: Port,
    /// Its login counts for the limits, so it is opened only when it is needed.
    session: Option<Session>,
}

impl Visitor {
    async fn of(server: &TestServer) -> Self {
        secure(server).await;
        zookeeper::put(server, "/services/open/1", r#"{"address":"10.0.0.1","port":80}"#).await;
        let span = Span::Subtree(quorate_proto::Path::new("/services/open").unwrap());
        let right = Right::Keys { span, access: Access::Read };
        change(server, AccountChange::RoleAdd { name: ROLE.to_owned() }).await;
        change(server, AccountChange::RoleGrant { name: ROLE.to_owned(), right }).await;
        let (id, record, token) = quorate_member::access::api_tokens::create(ROLE.to_owned(), None, String::new());
        change(server, AccountChange::TokenAdd { id, token: record }).await;
        let web = Web::new(&server.client_port.address().to_string()).with_header("authorization", &token);
        let dns = TcpStream::connect(crate::discovery_dns::serve(server)).await.unwrap();
        let zookeeper = zookeeper::open(server).await;
        let consul = TestAgent::at(server).await.as_user(&token);
        Self { token, channel: server.channel(), web, dns, consul, zookeeper, session: None }
    }

    /// Reads an instance of a service. Returns whether the API has answered, and not refused.
    async fn reads(&mut self, api: Api, service: &str) -> bool {
        let key = format!("/services/{service}/1");
        let grpc = |code| match code {
            Code::Ok => true,
            Code::PermissionDenied | Code::ResourceExhausted => false,
            other => panic!("{api:?}: {other}"),
        };
        let http = |(status, text): (u16, String)| match status {
            200 | 404 => true,
            403 | 429 => false,
            other => panic!("{api:?}: {other} {text}"),
        };
        match api {
            Api::Native => {
                let request = self.request(v1::GetRequest { key: key.into(), ..Default::default() });
                let answer = v1::kv_client::KvClient::new(self.channel.clone()).get(request).await;
                grpc(answer.map_or_else(|status| status.code(), |_| Code::Ok))
            }
            Api::Etcd => {
                let request = self.request(pb::RangeRequest { key: key.into(), ..Default::default() });
                let answer = pb::kv_client::KvClient::new(self.channel.clone()).range(request).await;
                grpc(answer.map_or_else(|status| status.code(), |_| Code::Ok))
            }
            Api::NativeJson => http(self.web.text(&format!("GET /v1/keys{key}"), "").await),
            Api::EtcdJson => {
                let key = base64::Engine::encode(&base64::engine::general_purpose::STANDARD, key);
                http(self.web.text("POST /v3/kv/range", json!({"key": key}).to_string()).await)
            }
            Api::Prometheus => http(self.web.text(&format!("GET /v1/prometheus/targets?service={service}"), "").await),
            Api::Consul => {
                let answer = self.consul.get(&format!("kv{key}")).await;
                http((answer.status, answer.text()))
            }
            Api::Dns => match self.query(&format!("{service}.service.q.example")).await {
                0 | 3 => true,
                5 => false,
                other => panic!("the DNS code {other}"),
            },
            Api::ZooKeeper => {
                if self.session.is_none() {
                    self.session = Some(Session::of(&self.zookeeper, &format!("{ROLE}:{}", self.token)).await);
                }
                match self.session.as_mut().unwrap().ask(zookeeper::get(&key)).await {
                    Ok(_) => true,
                    Err(ErrorCode::NoAuth) => false,
                    Err(other) => panic!("the ZooKeeper code {other}"),
                }
            }
        }
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.metadata_mut().insert("token", self.token.parse().unwrap());
        request
    }

    /// The response code for a query of type A.
    async fn query(&mut self, name: &str) -> u8 {
        let mut query = vec![0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0];
        for label in name.split('.') {
            query.push(label.len().try_into().unwrap());
            query.extend(label.bytes());
        }
        query.extend([0, 0, 1, 0, 1]);
        self.dns.write_all(&[&u16::try_from(query.len()).unwrap().to_be_bytes()[..], &query].concat()).await.unwrap();
        let mut answer = vec![0; self.dns.read_u16().await.unwrap().into()];
        self.dns.read_exact(&mut answer).await.unwrap();
        answer[3] & 0x0f
    }
}

/// Waits for a line of the audit log about this method that has this result and contains `text`.
async fn audited(file: &Path, method: &str, result: &str, text: &str) {
    until(&format!("a line about {method} with {result} and {text}"), || async {
        let log = std::fs::read_to_string(file).unwrap();
        let is_it = |line: Value| line["call"] == method && line["result"] == result && line["from"].is_string();
        let found = log.lines().filter(|line| line.contains(text)).flat_map(serde_json::from_str).any(is_it);
        if found { Ok(()) } else { Err(log) }
    })
    .await;
}

/// Waits until `/metrics` counts a request of this method with this code.
async fn measured(server: &TestServer, method: &str, code: &str) {
    let (service, name) = method[1..].split_once('/').unwrap();
    let parts = [
        "grpc_server_handled_total{".to_owned(),
        format!("\"{service}\""),
        format!("\"{name}\""),
        format!("\"{code}\""),
    ];
    until(&format!("a metric of {method} with {code}"), || async {
        let (_, page) = Web::new(&server.client_port.address().to_string()).text("GET /metrics", "").await;
        page.lines().any(|line| parts.iter().all(|part| line.contains(part))).then_some(()).ok_or("there is none")
    })
    .await;
}

fn server_folder() -> PathBuf {
    std::env::var_os("CARGO_MANIFEST_DIR").expect("run by cargo").into()
}

fn door_folders() -> BTreeSet<String> {
    let folders = std::fs::read_dir(server_folder().join("doors")).unwrap();
    folders.map(|folder| folder.unwrap().file_name().into_string().unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn each_door_refuses_limits_audits_and_measures() {
    assert_eq!(door_folders(), DOORS.iter().map(|door| door.0.to_owned()).collect(), "each door needs a row");
    for (_, api, method) in DOORS {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("audit.log");
        let connection_limits = UsageLimits { requests: Some(2), ..UsageLimits::default() };
        let audit_log = AuditTarget::File(file.clone());
        let config = Config { connection_limits, audit_log, audit_reads: true, ..Config::default() };
        let server = TestServer::single_that_counts(&config).await;
        let mut visitor = Visitor::of(&server).await;

        assert!(visitor.reads(api, "open").await, "{api:?}");
        assert!(!visitor.reads(api, "closed").await, "{api:?} ignores a missing right");
        let (mut answered, began) = (0, Instant::now());
        while visitor.reads(api, "open").await {
            answered += 1;
            assert!(answered < 1_000, "{api:?} has no limit");
            // This protocol cannot refuse a request for its rate, so its client waits. A slow machine only adds time.
            if matches!(api, Api::ZooKeeper) && answered == 4 {
                assert!(began.elapsed() >= Duration::from_millis(900), "{api:?} has no limit");
                break;
            }
        }

        audited(&file, method, "ok", "/services/open").await;
        audited(&file, method, "refused", "/services/closed").await;
        let limited = if matches!(api, Api::ZooKeeper) { "/zookeeper/session" } else { method };
        audited(&file, limited, "refused", "connection-limits: requests").await;
        for code in ["OK", "PermissionDenied", "ResourceExhausted"] {
            measured(&server, method, code).await;
        }
        server.stop().await;
    }
}

/// Cargo then refuses every import of these crates.
#[test]
fn no_door_depends_on_consensus_and_the_member_on_neither_raft_nor_the_database() {
    let manifest = |folder: &str| std::fs::read_to_string(server_folder().join(folder).join("Cargo.toml")).unwrap();
    for library in ["openraft", "rocksdb"] {
        assert!(manifest("consensus").contains(library) && !manifest("member").contains(library), "{library}");
    }
    for door in door_folders() {
        let manifest = manifest(&format!("doors/{door}"));
        let below = ["quorate-consensus", "quorate-server", "openraft", "rocksdb"];
        assert_eq!(below.iter().find(|name| manifest.contains(**name)), None, "{door}");
    }
}
