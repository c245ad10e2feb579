//! Every door has rights, limits, the audit log, metrics and the dry run. A new door needs a row in [`DOORS`].

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_member::Port;
use quorate_member::access::api_tokens;
use quorate_proto::etcd::etcdserverpb as pb;
use quorate_proto::v1;
use quorate_server::config::{AuditTarget, Config, Guests, UsageLimits};
use quorate_state::accounts::{Access, AccountChange, Right};
use quorate_state::command::{Principal, Span};
use quorate_tests::wait::until;
use quorate_tests::web::Web;
use quorate_zookeeper_wire::ErrorCode;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use Action::{FindInstance, Read, ReadInTxn, Register, Report, Resolve, Write};

use crate::authentication::{change, secure};
use crate::consul::TestAgent;
use crate::eureka::TestRegistry;
use crate::harness::{TestServer, test_config};
use crate::zookeeper::{self, Session};

/// The folder of a door, one of its APIs, the method of its first action, and its actions.
const DOORS: [(&str, Api, &str, &[Action]); 9] = [
    ("grpc", Api::Native, "/quorate.v1.Kv/Get", &[Read, Write, Resolve, Report]),
    ("grpc", Api::Etcd, "/etcdserverpb.KV/Range", &[Read, Write, ReadInTxn]),
    ("grpc", Api::NativeJson, "/quorate.v1.Kv/Get", &[Read, Write, Resolve, Register, Report]),
    ("grpc", Api::EtcdJson, "/etcdserverpb.KV/Range", &[Read, Write, ReadInTxn]),
    ("dns", Api::Dns, "/dns/Query", &[Resolve]),
    ("zookeeper", Api::ZooKeeper, "/zookeeper/getData", &[Read, Write]),
    ("consul", Api::Consul, "/consul/kv/get", &[Read, Write, Resolve, Register, Report, FindInstance]),
    ("eureka", Api::Eureka, "/eureka/application", &[Resolve, FindInstance, Register, Report]),
    ("grpc", Api::Prometheus, "/prometheus/targets", &[Resolve]),
];
const DOCUMENT: &str = r#"{"address":"10.0.0.1","port":80}"#;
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
    Eureka,
    Prometheus,
}

/// A request about one service.
#[derive(Debug, Clone, Copy)]
enum Action {
    /// Reads the key of an instance.
    Read,
    ReadInTxn,
    Write,
    /// Reads the instances.
    Resolve,
    Register,
    /// Reports a health that the instance has already, so it writes nothing.
    Report,
    FindInstance,
}

/// One connection for each API, of a caller that has rights only on the service `open`.
struct Visitor {
    token: String,
    channel: Channel,
    web: Web,
    dns: TcpStream,
    dns_address: SocketAddr,
    consul: TestAgent,
    eureka: TestRegistry,
    zookeeper: Port,
    /// Its login counts for the limits, so it is opened only when it is needed.
    session: Option<Session>,
}

impl Visitor {
    async fn of(server: &TestServer) -> Self {
        let zookeeper = zookeeper::open(server);
        zookeeper::put(server, "/services/open/1", DOCUMENT).await;
        zookeeper::put(server, "/services/closed/1", DOCUMENT).await;
        let span = Span::Subtree(quorate_proto::Path::new("/services/open").unwrap());
        let right = Right::Keys { span, access: Access::ReadWrite };
        change(server, AccountChange::RoleAdd { name: ROLE.to_owned() }).await;
        change(server, AccountChange::RoleGrant { name: ROLE.to_owned(), right }).await;
        let web = Web::new(&server.client_port.address().to_string());
        let dns_address = crate::discovery_dns::serve(server);
        let dns = TcpStream::connect(dns_address).await.unwrap();
        let consul = TestAgent::at(server);
        Self {
            token: String::new(),
            channel: server.channel(),
            web,
            dns,
            dns_address,
            consul,
            eureka: TestRegistry::at(server),
            zookeeper,
            session: None,
        }
    }

    /// Takes a new token. Returns how a refusal names it.
    async fn log_in(&mut self, server: &TestServer) -> String {
        let (id, record, token) = api_tokens::create(ROLE.to_owned(), None, String::new());
        change(server, AccountChange::TokenAdd { id, token: record }).await;
        (self.token, self.session) = (token, None);
        Principal::ApiToken(id).to_string()
    }

    /// Returns whether the API has answered, and not refused.
    async fn asks(&mut self, api: Api, action: Action, service: &str) -> bool {
        let key = format!("/services/{service}/1");
        match api {
            Api::Native | Api::Etcd => match self.call(api, action, service, key).await.map_err(|status| status.code())
            {
                Ok(()) => true,
                Err(Code::PermissionDenied | Code::ResourceExhausted) => false,
                Err(other) => panic!("{api:?} {action:?}: {other}"),
            },
            Api::NativeJson | Api::EtcdJson | Api::Prometheus | Api::Consul | Api::Eureka => {
                match self.fetch(api, action, service, &key).await {
                    (200 | 204, _) => true,
                    (403 | 429, _) => false,
                    // An instance that the caller may not read is unknown to it.
                    (404, _) if matches!((api, action), (Api::Consul, Report | FindInstance)) => false,
                    other => panic!("{api:?} {action:?}: {other:?}"),
                }
            }
            Api::Dns => match self.query(&format!("{service}.service.q.example")).await {
                0 => true,
                5 => false,
                other => panic!("the DNS code {other}"),
            },
            Api::ZooKeeper => {
                if self.session.is_none() {
                    self.session = Some(Session::of(&self.zookeeper, &format!("{ROLE}:{}", self.token)).await);
                }
                let request =
                    if matches!(action, Write) { zookeeper::set(&key, DOCUMENT) } else { zookeeper::get(&key) };
                match self.session.as_mut().unwrap().ask(request).await {
                    Ok(_) => true,
                    Err(ErrorCode::NoAuth) => false,
                    Err(other) => panic!("the ZooKeeper code {other}"),
                }
            }
        }
    }

    /// A request over gRPC.
    async fn call(&self, api: Api, action: Action, service: &str, key: String) -> Result<(), Status> {
        let (key, value, service) = (Bytes::from(key), Bytes::from(DOCUMENT), service.to_owned());
        let mut native = v1::kv_client::KvClient::new(self.channel.clone());
        let mut services = v1::discovery_client::DiscoveryClient::new(self.channel.clone());
        let mut etcd = pb::kv_client::KvClient::new(self.channel.clone());
        let range = pb::RangeRequest { key: key.clone(), ..Default::default() };
        match (api, action) {
            (Api::Native, Read) => {
                native.get(self.request(v1::GetRequest { key, ..Default::default() })).await.map(drop)
            }
            (Api::Native, Write) => {
                native.put(self.request(v1::PutRequest { key, value, ..Default::default() })).await.map(drop)
            }
            (Api::Native, Resolve) => {
                services.resolve(self.request(v1::ResolveRequest { service, ..Default::default() })).await.map(drop)
            }
            (Api::Native, Report) => {
                let (id, health) = ("1".to_owned(), v1::Health::Passing.into());
                let report = v1::ReportHealthRequest { service, id, health, ..Default::default() };
                services.report_health(self.request(report)).await.map(drop)
            }
            (Api::Etcd, Read) => etcd.range(self.request(range)).await.map(drop),
            (Api::Etcd, Write) => {
                etcd.put(self.request(pb::PutRequest { key, value, ..Default::default() })).await.map(drop)
            }
            (Api::Etcd, ReadInTxn) => {
                let success = vec![pb::RequestOp { request: Some(pb::request_op::Request::RequestRange(range)) }];
                etcd.txn(self.request(pb::TxnRequest { success, ..Default::default() })).await.map(drop)
            }
            _ => panic!("{api:?} has no {action:?}"),
        }
    }

    /// A request over HTTP. Returns the status and the text of the answer.
    async fn fetch(&self, api: Api, action: Action, service: &str, key: &str) -> (u16, String) {
        let base64 = |text: &str| base64::Engine::encode(&base64::engine::general_purpose::STANDARD, text);
        let (verb, path, body) = match (api, action) {
            (Api::NativeJson, Read) => ("GET", format!("v1/keys{key}"), String::new()),
            (Api::NativeJson, Write) => ("PUT", format!("v1/keys{key}"), DOCUMENT.to_owned()),
            (Api::NativeJson, Resolve) => ("GET", format!("v1/services/{service}"), String::new()),
            (Api::NativeJson, Register) => {
                ("PUT", format!("v1/services/{service}/2?ttl=1h&address=10.0.0.2&port=80"), String::new())
            }
            (Api::NativeJson, Report) => {
                ("PUT", format!("v1/services/{service}/1/health?health=passing"), String::new())
            }
            (Api::EtcdJson, Read) => ("POST", "v3/kv/range".to_owned(), json!({"key": base64(key)}).to_string()),
            (Api::EtcdJson, Write) => {
                ("POST", "v3/kv/put".to_owned(), json!({"key": base64(key), "value": base64(DOCUMENT)}).to_string())
            }
            (Api::EtcdJson, ReadInTxn) => (
                "POST",
                "v3/kv/txn".to_owned(),
                json!({"success": [{"request_range": {"key": base64(key)}}]}).to_string(),
            ),
            (Api::Prometheus, Resolve) => ("GET", format!("v1/prometheus/targets?service={service}"), String::new()),
            (Api::Consul, Read) => ("GET", format!("kv{key}"), String::new()),
            (Api::Consul, Write) => ("PUT", format!("kv{key}"), DOCUMENT.to_owned()),
            (Api::Consul, Resolve) => ("GET", format!("health/service/{service}"), String::new()),
            (Api::Consul, Register) => {
                let instance = json!({"Name": service, "Port": 80, "Check": {"TTL": "1h", "Status": "passing"}});
                ("PUT", "agent/service/register".to_owned(), instance.to_string())
            }
            (Api::Consul, Report) => ("PUT", format!("agent/check/pass/service:{service}"), String::new()),
            (Api::Consul, FindInstance) => ("GET", format!("agent/service/{service}"), String::new()),
            (Api::Eureka, Resolve) => ("GET", format!("apps/{service}"), String::new()),
            (Api::Eureka, FindInstance) => ("GET", format!("apps/{service}/1"), String::new()),
            (Api::Eureka, Register) => {
                let instance = quorate_tests::eureka::instance(service, "3");
                ("POST", format!("apps/{service}"), json!({"instance": instance}).to_string())
            }
            (Api::Eureka, Report) => ("PUT", format!("apps/{service}/3"), String::new()),
            _ => panic!("{api:?} has no {action:?}"),
        };
        if matches!(api, Api::Consul) {
            let answer = self.consul.as_user(&self.token).send(verb, &path, body).await;
            return (answer.status, answer.text());
        }
        if matches!(api, Api::Eureka) {
            let answer =
                self.eureka.with_header("authorization", &self.token).send(&format!("{verb} {path}"), body).await;
            return (answer.status, answer.text());
        }
        self.web.with_header("authorization", &self.token).text(&format!("{verb} /{path}"), body).await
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
        let framed = [&u16::try_from(query.len()).unwrap().to_be_bytes()[..], &query].concat();
        let ask = async |dns: &mut TcpStream| dns.write_all(&framed).await.and(dns.read_u16().await);
        let mut length = ask(&mut self.dns).await;
        if length.is_err() {
            // The door closes idle connections.
            self.dns = TcpStream::connect(self.dns_address).await.unwrap();
            length = ask(&mut self.dns).await;
        }
        let mut answer = vec![0; length.unwrap().into()];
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
    for (_, api, method, actions) in DOORS {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("audit.log");
        let connection_limits = UsageLimits { requests: Some(2), ..UsageLimits::default() };
        let audit_log = AuditTarget::File(file.clone());
        let config = Config { connection_limits, audit_log, audit_reads: true, ..test_config() };
        let server = TestServer::single_with(config).await;
        let mut visitor = Visitor::of(&server).await;
        visitor.log_in(&server).await;
        secure(&server).await;

        assert!(visitor.asks(api, actions[0], "open").await, "{api:?}");
        assert!(!visitor.asks(api, actions[0], "closed").await, "{api:?} ignores a missing right");
        let (mut answered, began) = (0, Instant::now());
        while visitor.asks(api, actions[0], "open").await {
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
        audited(&file, method, "refused", "connection-limits: requests").await;
        for code in ["OK", "PermissionDenied", "ResourceExhausted"] {
            measured(&server, method, code).await;
        }
        server.stop().await;
    }
}

/// The reasons of the callers that the dry run lists.
async fn listed(server: &TestServer) -> Vec<String> {
    let (callers, _) = server.call_as(Principal::Cluster).would_refuse().await.unwrap();
    callers.into_iter().map(|caller| caller.reason).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_dry_run_lists_each_request_that_is_then_refused() {
    let server = TestServer::single().await;
    let mut visitor = Visitor::of(&server).await;
    let requests = || DOORS.iter().flat_map(|(_, api, _, actions)| actions.iter().map(|action| (*api, *action)));
    let mut missed = Vec::new();
    for (api, action) in requests() {
        // The list has one entry for each host, method and sender.
        let token = visitor.log_in(&server).await;
        let sender = if matches!(api, Api::Dns) { format!("the role {ROLE}") } else { token };
        let before = listed(&server).await;
        assert!(visitor.asks(api, action, "open").await, "{api:?} {action:?}");
        assert_eq!(listed(&server).await, before, "{api:?} {action:?} has its right");
        assert!(visitor.asks(api, action, "closed").await, "{api:?} {action:?} is refused too early");
        let is_it =
            |reason: &String| reason.contains(&format!("{sender} may not")) && reason.contains("/services/closed");
        if !listed(&server).await.iter().any(is_it) {
            missed.push((api, action));
        }
    }
    assert!(missed.is_empty(), "the dry run does not list {missed:?}");
    for service in ["closed", "other"] {
        visitor.asks(Api::Native, Read, service).await;
    }
    let reasons = listed(&server).await;
    assert!(reasons.iter().any(|reason| reason.contains("/services/other")), "the newest reason counts: {reasons:?}");

    secure(&server).await;
    for (api, action) in requests() {
        assert!(visitor.asks(api, action, "open").await, "{api:?} {action:?}");
        assert!(!visitor.asks(api, action, "closed").await, "{api:?} {action:?} ignores a missing right");
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn top_names_the_caller_and_the_subtree_at_each_door() {
    let server = TestServer::single().await;
    let (mut visitor, operator) = (Visitor::of(&server).await, server.call_as(Principal::Cluster));
    for (api, action) in DOORS.iter().flat_map(|(_, api, _, actions)| actions.iter().take(2).map(|it| (*api, *it))) {
        let token = visitor.log_in(&server).await;
        let caller = if matches!(api, Api::Dns) { "127.0.0.1" } else { &token };
        // A slow machine needs a longer window.
        for window_ms in [20, 100, 500, 2_500, 12_500] {
            let top = operator.top(v1::TopRequest { window_ms, ..Default::default() });
            let load = futures::join!(top, visitor.asks(api, action, "open")).0.unwrap();
            let row = |rows: &[v1::LoadRow], name: &str| {
                let row = rows.iter().find(|row| row.name == name).cloned().unwrap_or_default();
                [row.requests > 0, row.received_bytes > 0, row.sent_bytes > 0]
            };
            let has_counted_answer = matches!((api, action), (_, Read) | (Api::Eureka, Resolve));
            let subtree = [true, matches!(action, Write), has_counted_answer];
            if row(&load.callers, caller) == [true; 3] && row(&load.subtrees, "/services/open/") == subtree {
                break;
            }
            assert!(window_ms < 12_500, "{api:?} {action:?}: {load:?}");
        }
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_names_the_author_of_a_write_at_each_door() {
    let server = TestServer::single().await;
    let mut visitor = Visitor::of(&server).await;
    secure(&server).await;
    let requests = DOORS.iter().flat_map(|(_, api, _, actions)| actions.iter().map(|action| (*api, *action)));
    for (api, action) in requests.filter(|(_, action)| matches!(action, Write | Register)) {
        // Consul's API makes no revision for a value that the key has already.
        zookeeper::put(&server, "/services/open/1", r#"{"address":"10.0.0.9","port":80}"#).await;
        let (token, before) = (visitor.log_in(&server).await, server.revision());
        assert!(visitor.asks(api, action, "open").await, "{api:?} {action:?}");
        let request = visitor.request(v1::LogRequest { key: "/services/open".into(), ..Default::default() });
        let entries = server.kv().log(request).await.unwrap().into_inner().entries;
        let authors = entries.iter().filter(|entry| entry.revision > before).filter_map(|entry| entry.author.as_ref());
        let is_visitor = |author: &v1::Author| {
            let id = quorate_proto::ApiTokenId::new(author.token_id);
            id.is_some_and(|id| Principal::ApiToken(id).to_string() == token) && author.address == "127.0.0.1"
        };
        assert!(authors.clone().any(is_visitor), "{api:?} {action:?}: {:?}", authors.collect::<Vec<_>>());
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guest_has_the_roles_of_its_user_at_each_door() {
    let rules = ["native", "etcd", "zookeeper", "consul", "eureka"].map(|api| format!("{api}@127.0.0.1=old"));
    let server =
        TestServer::single_with(Config { guests: Guests::parse(&rules.join(",")).unwrap(), ..test_config() }).await;
    let mut visitor = Visitor::of(&server).await;
    let has_alarm = || server.member.status().alarms.iter().any(|alarm| alarm.to_string().contains("the user old"));
    assert!(has_alarm());
    change(&server, AccountChange::UserAdd { name: "old".to_owned(), password: None }).await;
    change(&server, AccountChange::UserGrantRole { name: "old".to_owned(), role: ROLE.to_owned() }).await;
    assert!(!has_alarm());
    visitor.session = Some(Session::new(&visitor.zookeeper).await);
    let requests = || DOORS.iter().flat_map(|(_, api, _, actions)| actions.iter().map(|action| (*api, *action)));
    for (api, action) in requests() {
        assert!(visitor.asks(api, action, "open").await, "{api:?} {action:?}");
    }
    assert_eq!(listed(&server).await, [""; 0]);

    secure(&server).await;
    for (api, action) in requests() {
        assert!(visitor.asks(api, action, "open").await, "{api:?} {action:?}");
        assert!(!visitor.asks(api, action, "closed").await, "{api:?} {action:?} ignores a missing right");
    }
    let (web, large) = (&visitor.web, "PUT /v1/keys/services/open/large");
    assert_eq!(web.text(large, vec![b'x'; 100_000]).await.0, 200);
    assert_eq!(web.with_header("authorization", "wrong").text(large, "").await.0, 401);
    assert_eq!(web.text("POST /v1/auth/set-password", r#"{"name":"old","password":"x"}"#).await.0, 401);
    change(&server, AccountChange::UserGrantRole { name: "old".to_owned(), role: "root".to_owned() }).await;
    assert!(has_alarm());
    server.stop().await;
}

/// Such a client gets no token while access control is disabled, so only its connection names its user.
#[tokio::test(flavor = "multi_thread")]
async fn the_dry_run_knows_the_rights_of_an_etcd_client_with_a_password() {
    let server = TestServer::single().await;
    let visitor = Visitor::of(&server).await;
    let (name, password) = ("alice".to_owned(), "secret".to_owned());
    let hash = server.call_as(Principal::Cluster).hash_password(password.clone()).await.unwrap();
    change(&server, AccountChange::UserAdd { name: name.clone(), password: Some(hash) }).await;
    change(&server, AccountChange::UserGrantRole { name: name.clone(), role: ROLE.to_owned() }).await;
    let login = pb::AuthenticateRequest { name, password };
    let refused = pb::auth_client::AuthClient::new(visitor.channel.clone()).authenticate(login).await.unwrap_err();
    assert_eq!(refused.message(), "etcdserver: authentication is not enabled");

    let mut etcd = pb::kv_client::KvClient::new(visitor.channel.clone());
    for key in ["/services/open/1", "/services/closed/1"] {
        etcd.range(pb::RangeRequest { key: key.into(), ..Default::default() }).await.unwrap();
    }
    let reasons = listed(&server).await;
    assert!(matches!(&reasons[..], [only] if only.contains("alice may not read /services/closed/1")), "{reasons:?}");
    server.stop().await;
}

/// The dry run would not see such a check. A door states its `Needs` instead.
#[test]
fn no_door_checks_a_right_by_itself() {
    let mut folders = vec![server_folder().join("doors")];
    while let Some(folder) = folders.pop() {
        for path in std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let text = std::fs::read_to_string(&path).unwrap();
                assert!(!text.contains("view.may") && !text.contains("role_may_read"), "{}", path.display());
            }
        }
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
