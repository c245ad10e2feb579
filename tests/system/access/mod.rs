//! Access control as a whole: every RPC of both APIs with every kind of credentials, and the published advisories of
//! etcd and Consul about authentication and rights.
//!
//! Invariants:
//! - The RPCs come from the descriptors of the services. One that `table.rs` does not have fails the tests.

mod audit;
mod consul;
mod etcd;
mod guards;
mod jwt;
mod memory;
mod secured;
mod table;
mod things;
mod unfinished;
mod wire;

use std::collections::{BTreeMap, BTreeSet};

use quorate_tests::jwt::{AUDIENCE, Algorithm, Signer, claims};
use quorate_tests::wait::until;
use tonic::{Code, Status};

use secured::Secured;
use table::{Needs, Rpc, SERVICES};
use things::Things;
use wire::{number, text};

/// Members call each other on another port, with their certificates.
const BETWEEN_MEMBERS: &str = "quorate.peer.v1";

/// So short that the test can wait for the end, and long enough to create the token.
const EXPIRY_MS: u64 = 1_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Who {
    /// Without credentials.
    Nobody,
    WrongToken,
    ExpiredToken,
    ExpiredJwt,
    /// A role that may read and write other keys.
    OtherRole,
    /// A role that may only read the keys.
    Reader,
    /// A role with exactly the right that the call needs.
    RightRole,
    /// A JWT whose user has all roles but `root`.
    Jwt,
    Root,
}

impl Who {
    /// Those whose calls may change something come last.
    const ALL: [Self; 9] = [
        Self::Nobody,
        Self::WrongToken,
        Self::ExpiredToken,
        Self::ExpiredJwt,
        Self::OtherRole,
        Self::Reader,
        Self::RightRole,
        Self::Jwt,
        Self::Root,
    ];
}

#[test]
fn the_table_has_every_rpc_of_both_apis() {
    let services = wire::services();
    let served = services.services().filter(|service| service.package_name() != BETWEEN_MEMBERS);
    let served: BTreeSet<String> = served
        .flat_map(|service| {
            let name = service.full_name().to_owned();
            service.methods().map(|method| format!("{name}/{}", method.name())).collect::<Vec<_>>()
        })
        .collect();
    let known =
        SERVICES.iter().flat_map(|(service, rpcs)| rpcs.iter().map(move |rpc| format!("{service}/{}", rpc.name)));
    let known: BTreeSet<String> = known.collect();
    let missing: Vec<&String> = served.symmetric_difference(&known).collect();
    assert!(missing.is_empty(), "say in tests/system/access/table.rs what these need, or remove them: {missing:?}");
}

/// The status and a part of the text with which a call is refused; `None`: it is allowed.
fn refusal(service: &str, needs: Needs, who: Who) -> Option<(Code, &'static str)> {
    let is_etcd = !service.starts_with("quorate.");
    let (code, text) = match (who, needs) {
        (_, Needs::Nothing)
        | (Who::RightRole | Who::Root, _)
        | (Who::Reader, Needs::Read | Needs::Login)
        | (Who::OtherRole, Needs::Login) => return None,
        (Who::Jwt, _) if needs != Needs::Root => return None,
        // These are refused before their service runs.
        (Who::WrongToken | Who::ExpiredToken | Who::ExpiredJwt, _) if is_etcd => {
            return Some((Code::Unauthenticated, "etcdserver: invalid auth token"));
        }
        (Who::WrongToken | Who::ExpiredToken | Who::ExpiredJwt, _) => return Some((Code::Unauthenticated, "")),
        (Who::Nobody, _) if is_etcd => (Code::InvalidArgument, "etcdserver: user name is empty"),
        (Who::Nobody, _) => (Code::Unauthenticated, "log in"),
        (Who::OtherRole | Who::Reader | Who::Jwt, _) if is_etcd => {
            (Code::PermissionDenied, "etcdserver: permission denied")
        }
        (Who::OtherRole | Who::Reader | Who::Jwt, _) => (Code::PermissionDenied, "may not"),
    };
    // These services of etcd are clients of their own member, and lose the code of its errors.
    let loses_code = service.starts_with("v3");
    Some((if loses_code { Code::Unknown } else { code }, text))
}

struct Matrix {
    secured: Secured,
    /// An API token of each role.
    tokens: BTreeMap<&'static str, String>,
    expired: String,
    jwt: String,
    expired_jwt: String,
    things: Things,
    made: u32,
    /// What a refused call must not change.
    content: String,
}

/// A valid and an expired JWT of a user with these roles.
async fn jwts(secured: &Secured, roles: &[&str]) -> [String; 2] {
    let (signer, url) = (Signer::new(Algorithm::EdDsa, "k1"), "https://pods.example");
    secured.ask("quorate.v1.Auth/UserAdd", "name: 'pod' no_password: true").await;
    for role in roles {
        secured.ask("quorate.v1.Auth/GrantRole", &format!("user: 'pod' role: '{role}'")).await;
    }
    let issuer = format!("name: 'pods' source: FILE url: '{url}' audience: '{AUDIENCE}' keys: '{}'", signer.jwk());
    secured.ask("quorate.v1.Auth/IssuerAdd", &issuer).await;
    secured.ask("quorate.v1.Auth/IssuerBind", "issuer: 'pods' claims { name: 'sub' value: 'pod' } user: 'pod'").await;
    [3_600, -1].map(|ttl_s| signer.sign(&claims(url, "pod", ttl_s)))
}

impl Matrix {
    async fn start() -> Self {
        let secured = Secured::start(&[]).await;
        let keys =
            |access: &str| ["/orders", "/services/orders"].map(|path| format!("access: {access} subtree: '{path}'"));
        let roles = [
            ("other", vec!["access: READ_WRITE subtree: '/other'".to_owned()]),
            ("reader", keys("READ").into()),
            ("writer", keys("READ_WRITE").into()),
            ("cluster", vec!["cluster: true".to_owned()]),
            ("snapshot", vec!["snapshot: true".to_owned()]),
        ];
        let mut tokens = BTreeMap::from([("root", secured.api_token("root", 0).await)]);
        for (role, rights) in roles {
            let rights: Vec<&str> = rights.iter().map(String::as_str).collect();
            secured.add_role(role, &rights).await;
            tokens.insert(role, secured.api_token(role, 0).await);
        }
        let expired = secured.api_token("writer", EXPIRY_MS).await;
        until("a token to expire", || async {
            match secured.wire.call("quorate.v1.Kv/Get", "key: '/orders/a'", Some(&expired)).await {
                Ok(_) => Err("it is still valid"),
                Err(_) => Ok(()),
            }
        })
        .await;
        let [jwt, expired_jwt] = jwts(&secured, &["reader", "writer", "cluster", "snapshot"]).await;
        let (things, content) = (Things::default(), String::new());
        let mut matrix = Self { secured, tokens, expired, jwt, expired_jwt, things, made: 0, content };
        matrix.make_things().await;
        matrix
    }

    async fn make_things(&mut self) {
        self.made += 1;
        self.things = Things::make(&self.secured, self.made).await;
        self.content = self.content().await;
    }

    /// Everything that calls can change: revisions, counts, accounts and members.
    async fn content(&self) -> String {
        let status = self.secured.ask("quorate.v1.Admin/Status", "").await;
        let store = ["header.revision", "compact_revision", "keys", "leases"].map(|name| number(&status, name));
        let accounts = self.secured.ask("quorate.v1.Auth/Status", "").await.to_text_format();
        let members = self.secured.ask("quorate.v1.Cluster/MemberList", "").await.to_text_format();
        format!("{store:?} {accounts} {members}")
    }

    fn token(&self, who: Who, needs: Needs) -> Option<&str> {
        let role = match who {
            Who::Nobody => return None,
            Who::WrongToken => return Some("not-a-token"),
            Who::ExpiredToken => return Some(&self.expired),
            Who::Jwt => return Some(&self.jwt),
            Who::ExpiredJwt => return Some(&self.expired_jwt),
            // Not an API token, but the session of a user.
            Who::Root => return Some(&self.secured.root),
            Who::OtherRole => "other",
            Who::Reader => "reader",
            Who::RightRole => match needs {
                Needs::Nothing | Needs::Login => "other",
                Needs::Read => "reader",
                Needs::Write => "writer",
                Needs::Cluster => "cluster",
                Needs::Snapshot => "snapshot",
                Needs::Root => "root",
            },
        };
        Some(&self.tokens[role])
    }

    /// Makes a call. Returns what is wrong with its result.
    async fn judge(&mut self, service: &str, rpc: &Rpc, who: Who) -> Option<String> {
        let request = self.things.fill_in(rpc.request);
        let method = format!("{service}/{}", rpc.name);
        let answer = self.secured.wire.call(&method, &request, self.token(who, rpc.needs)).await;
        let status = answer.err().unwrap_or_else(|| Status::ok(""));
        let expected = refusal(service, rpc.needs, who);
        let (code, text) = expected.unwrap_or((rpc.ends, ""));
        let mut wrong = Vec::new();
        if status.code() != code || !status.message().contains(text) {
            wrong.push(format!("ended with {:?} {:?}, not {code:?} {text:?}", status.code(), status.message()));
        }
        if expected.is_some() {
            let content = self.content().await;
            if content != self.content {
                wrong.push(format!("changed {} to {content}", self.content));
            }
        }
        if !wrong.is_empty() || expected.is_none() && !matches!(rpc.needs, Needs::Nothing | Needs::Read) {
            self.make_things().await;
        }
        (!wrong.is_empty()).then(|| format!("{method} for {who:?}: {}", wrong.join("; it ")))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_rpc_wants_its_right_and_no_other() {
    let mut matrix = Matrix::start().await;
    let mut wrong = Vec::new();
    for (service, rpcs) in SERVICES {
        for rpc in rpcs {
            for who in Who::ALL {
                wrong.extend(matrix.judge(service, rpc, who).await);
            }
        }
    }
    assert!(wrong.is_empty(), "{} calls:\n{}", wrong.len(), wrong.join("\n"));
}

/// A caller with the right is not listed, and one without it is listed once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_dry_run_lists_every_rpc_whose_right_is_missing() {
    /// While access control is disabled, these name no sender or do nothing.
    const SWITCHES: [&str; 4] = ["Enable", "AuthEnable", "AuthDisable", "Authenticate"];
    let mut matrix = Matrix::start().await;
    // This list is not refused. But it reads each lock, so the dry run names one that it would leave out.
    let mut expected = vec!["/quorate.v1.Lock/List".to_owned()];
    for (service, rpcs) in SERVICES {
        for rpc in rpcs.iter().filter(|rpc| !SWITCHES.contains(&rpc.name)) {
            matrix.secured.ask("quorate.v1.Auth/Disable", "").await;
            let (method, request) = (format!("{service}/{}", rpc.name), matrix.things.fill_in(rpc.request));
            // The item of the batch is listed as `Kv/Put`. It needs another caller to get a row of its own.
            let (lacking, listed_as) = match rpc.name {
                "Execute" => (Who::Reader, "quorate.v1.Kv/Put"),
                _ => (Who::OtherRole, method.as_str()),
            };
            for who in [lacking, Who::RightRole] {
                let answer = matrix.secured.wire.call(&method, &request, matrix.token(who, rpc.needs)).await;
                // The second call may find that the first one has used up its things.
                if who == lacking {
                    assert_eq!(
                        answer.as_ref().map_or_else(Status::code, |_| Code::Ok),
                        rpc.ends,
                        "{method}: {answer:?}"
                    );
                }
            }
            expected.extend(refusal(service, rpc.needs, lacking).map(|_| format!("/{listed_as}")));
            if !matches!(rpc.needs, Needs::Nothing | Needs::Read) {
                matrix.make_things().await;
            }
        }
    }
    matrix.secured.ask("quorate.v1.Auth/Disable", "").await;
    let answer = matrix.secured.ask("quorate.v1.Auth/WouldRefuse", "").await;
    let callers = answer.get_field_by_name("callers").unwrap();
    let callers = callers.as_list().unwrap().iter().map(|caller| caller.as_message().unwrap());
    // The harness asks for the members without credentials.
    let mut listed: Vec<String> = callers
        .filter(|caller| text(caller, "reason") != "no credentials")
        .map(|caller| text(caller, "call"))
        .collect();
    listed.sort();
    expected.sort();
    assert_eq!(listed, expected);
}

/// Load balancers and tools that look around have no credentials.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_and_reflection_need_no_credentials() {
    let secured = Secured::start(&[]).await;
    // A request for the list of services: field 7 of `ServerReflectionRequest`.
    let list = vec![0x3a, 0];
    for (path, request) in [
        ("/grpc.health.v1.Health/Check", Vec::new()),
        ("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", list.clone()),
        ("/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", list),
    ] {
        for token in [None, Some("not-a-token")] {
            let answer = secured.wire.send(path, wire::one(request.clone()), token).await;
            assert!(answer.as_ref().is_ok_and(Option::is_some), "{path}: {answer:?}");
        }
    }
}
