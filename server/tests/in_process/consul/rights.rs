//! The right that each route needs, the places of credentials, and what limits and the audit log see.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate_member::access::api_tokens;
use quorate_proto::{ApiTokenId, Path};
use quorate_server::config::{AuditTarget, UsageLimits};
use quorate_state::accounts::{Access, AccountChange, ROOT, Right};
use quorate_state::command::Span;
use serde_json::json;

use super::*;
use crate::authentication::{change, secure};
use crate::harness::test_config;

/// Each caller has all rights of those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd)]
enum Needs {
    Nothing,
    User,
    Read,
    Write,
    Host,
}

/// The request, its body, the weakest caller that may send it, and a text that only such a caller gets. `ID` is a session
/// that holds `app/lock`. The requests that remove something come last.
#[rustfmt::skip]
const ROUTES: &[(&str, &str, Needs, &str)] = &[
    ("GET status/leader", "", Needs::Nothing, "m1"),
    ("GET status/peers", "", Needs::Nothing, "m1"),
    ("GET agent/self", "", Needs::User, "dc1"),
    ("GET agent/members", "", Needs::User, "m1"),
    ("GET agent/members", "", Needs::Host, "dead"),
    ("GET catalog/services", "", Needs::Host, "consul"),
    ("GET health/service/consul", "", Needs::Host, "m1"),
    ("GET health/state/critical", "", Needs::Host, "dead"),
    ("GET agent/version", "", Needs::User, "HumanVersion"),
    ("GET agent/host", "", Needs::User, "{"),
    ("GET catalog/datacenters", "", Needs::User, "dc1"),
    ("PUT session/create", "", Needs::User, "ID"),
    ("GET kv/app/lock?raw", "", Needs::Read, "secret"),
    ("GET kv/app/?recurse", "", Needs::Read, "app/lock"),
    ("GET kv/app/?keys&separator=/", "", Needs::Read, "app/lock"),
    ("PUT txn", r#"[{"KV":{"Verb":"get","Key":"app/lock"}}]"#, Needs::Read, "app/lock"),
    ("PUT txn", r#"[{"KV":{"Verb":"check-not-exists","Key":"app/none"}}]"#, Needs::Read, "Results"),
    ("GET session/info/{ID}", "", Needs::Read, "holder"),
    ("GET session/list", "", Needs::Read, "holder"),
    ("GET session/node/n1", "", Needs::Read, "holder"),
    ("GET catalog/services", "", Needs::Read, "web"),
    ("GET catalog/service/web", "", Needs::Read, "web-1"),
    ("GET catalog/nodes", "", Needs::Read, "10.0.0.7"),
    ("GET catalog/node/10.0.0.7", "", Needs::Read, "web-1"),
    ("GET catalog/node-services/10.0.0.7", "", Needs::Read, "web-1"),
    ("GET health/service/web", "", Needs::Read, "web-1"),
    ("GET health/checks/web", "", Needs::Read, "web-1"),
    ("GET health/node/10.0.0.7", "", Needs::Read, "web-1"),
    ("GET health/state/any", "", Needs::Read, "web-1"),
    ("GET agent/services", "", Needs::Read, "web-1"),
    ("GET agent/checks", "", Needs::Read, "web-1"),
    ("GET agent/service/web-1", "", Needs::Read, "10.0.0.7"),
    ("GET agent/health/service/name/web", "", Needs::Read, "10.0.0.7"),
    ("GET agent/health/service/id/web-1", "", Needs::Read, "10.0.0.7"),
    ("PUT kv/app/new", "1", Needs::Write, "true"),
    ("PUT kv/app/new", "1", Needs::Write, "true"),
    ("PUT kv/app/new?cas=0", "1", Needs::Write, "false"),
    ("PUT kv/app/lock?acquire={ID}", "secret", Needs::Write, "true"),
    ("PUT txn", r#"[{"KV":{"Verb":"set","Key":"app/new","Flags":1}}]"#, Needs::Write, "app/new"),
    ("PUT session/renew/{ID}", "", Needs::Write, "holder"),
    ("PUT agent/service/register", r#"{"Name":"web","ID":"web-2","Port":80}"#, Needs::Write, ""),
    ("PUT agent/check/register", r#"{"Name":"more","ServiceID":"web-1","TTL":"1h"}"#, Needs::Write, ""),
    ("PUT agent/check/pass/service:web-1", "", Needs::Write, ""),
    ("PUT agent/check/warn/service:web-1", "", Needs::Write, ""),
    ("PUT agent/check/fail/service:web-1", "", Needs::Write, ""),
    ("PUT agent/check/update/service:web-1", r#"{"Status":"passing"}"#, Needs::Write, ""),
    ("PUT agent/service/maintenance/web-1?enable=true", "", Needs::Write, ""),
    ("PUT agent/maintenance?enable=true", "", Needs::Host, ""),
    ("PUT catalog/register", r#"{"Node":"h","Address":"10.0.0.8"}"#, Needs::Host, "true"),
    ("PUT catalog/register", r#"{"Node":"h","Address":"10.0.0.8","Check":{"Name":"disk"}}"#, Needs::Host, "true"),
    ("PUT catalog/register", r#"{"Node":"h","SkipNodeUpdate":true,"Service":{"Service":"web"}}"#, Needs::Write, "true"),
    ("PUT catalog/register", r#"{"Node":"h","SkipNodeUpdate":true,"Service":{"Service":"web"}}"#, Needs::Write, "true"),
    ("PUT catalog/deregister", r#"{"Node":"h","CheckID":"disk"}"#, Needs::Host, "true"),
    ("PUT catalog/deregister", r#"{"Node":"h","ServiceID":"web"}"#, Needs::Write, "true"),
    ("PUT catalog/deregister", r#"{"Node":"h"}"#, Needs::Host, "true"),
    ("PUT agent/force-leave/dead", "", Needs::Host, ""),
    ("PUT agent/check/deregister/more", "", Needs::Write, ""),
    ("PUT agent/service/deregister/web-1", "", Needs::Write, ""),
    ("PUT session/destroy/{ID}", "", Needs::Write, "true"),
    ("DELETE kv/app/new", "", Needs::Write, "true"),
    ("DELETE kv/app/missing", "", Needs::Write, "true"),
    ("DELETE kv/app/?recurse", "", Needs::Write, "true"),
];

fn rights(access: Access) -> [Right; 2] {
    ["/app", "/services/web"].map(|path| Right::Keys { span: Span::Subtree(Path::new(path).unwrap()), access })
}

async fn token_of(server: &TestServer, role: &str) -> (ApiTokenId, String) {
    let (id, token, text) = api_tokens::create(role.to_owned(), None, String::new());
    change(server, AccountChange::TokenAdd { id, token }).await;
    (id, text)
}

/// Adds a role, and returns a token of it.
async fn add_role(server: &TestServer, name: &str, rights: &[Right]) -> (ApiTokenId, String) {
    change(server, AccountChange::RoleAdd { name: name.to_owned() }).await;
    for right in rights {
        change(server, AccountChange::RoleGrant { name: name.to_owned(), right: right.clone() }).await;
    }
    token_of(server, name).await
}

fn basic(credentials: &str) -> String {
    format!("Basic {}", STANDARD.encode(credentials))
}

#[test]
fn the_table_of_rights_has_each_route() {
    let folder = std::env::var("CARGO_MANIFEST_DIR").expect("run by cargo");
    let source = std::fs::read_to_string(format!("{folder}/wires/consul/src/routes.rs")).unwrap();
    let rows = source.lines().filter_map(|line| line.trim().strip_prefix("route!("));
    let routes: BTreeSet<_> = rows.map(|row| row.split('"').skip(1).step_by(2).collect::<Vec<_>>().join(" ")).collect();
    assert!(routes.len() > 30, "{routes:?}");
    let untested = routes.iter().filter(|route| !ROUTES.iter().any(|(request, ..)| request.starts_with(*route)));
    assert_eq!(untested.collect::<Vec<_>>(), [&""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_route_needs_its_right_and_no_more() {
    let server = TestServer::single().await;
    let agent = TestAgent::at(&server).on_host("10.0.0.7");
    let session = agent.put_json("session/create", &json!({"Name": "holder", "Node": "n1"})).await.json();
    let session = session["ID"].as_str().unwrap();
    assert!(agent.put(&format!("kv/app/lock?acquire={session}"), "secret").await.is_true());
    let check = json!({"TTL": "1h", "Status": "passing"});
    let instance = json!({"Name": "web", "ID": "web-1", "Address": "10.0.0.7", "Port": 80, "Check": check});
    agent.put_json("agent/service/register", &instance).await.is(200, "");
    let dead = r#"{"address":"10.0.0.9","agent":{"failed_ms":99999999999999}}"#;
    assert!(agent.put("kv/services/@hosts/dead", dead).await.is_true());
    secure(&server).await;
    let of_host = [Right::Keys { span: Span::Subtree(Path::new("/services").unwrap()), access: Access::ReadWrite }];
    // These rights are on the neighbours of the keys, and on the cluster's records. Reading those would show sessions.
    let range = |start: &'static str, end: &'static str| Span::Range { start: start.into(), end: Some(end.into()) };
    let others = [
        (range("/app0", "/services/"), Access::ReadWrite),
        (range("/services/d", "/services/web/"), Access::ReadWrite),
        (range("q", "r"), Access::Write),
    ]
    .map(|(span, access)| Right::Keys { span, access });
    let callers = [
        (Needs::Nothing, agent.clone()),
        (Needs::User, agent.as_user(&add_role(&server, "user", &others).await.1)),
        (Needs::Read, agent.as_user(&add_role(&server, "reader", &rights(Access::Read)).await.1)),
        (Needs::Write, agent.as_user(&add_role(&server, "writer", &rights(Access::ReadWrite)).await.1)),
        (Needs::Host, agent.as_user(&add_role(&server, "host", &of_host).await.1)),
    ];
    let mut wrong = Vec::new();
    for (request, body, needs, shown) in ROUTES {
        let (verb, path) = request.split_once(' ').unwrap();
        for (has, caller) in callers.iter().filter(|(has, _)| has <= needs) {
            let answer = caller.send(verb, &path.replace("{ID}", session), *body).await;
            let is_right = match answer.status {
                status if has == needs => status == 200 && answer.text().contains(shown),
                403 => answer.text().starts_with("Permission denied"),
                _ if *has == Needs::Nothing => false,
                // A list leaves out what the caller may not read, and an agent does not know it.
                200 => verb == "GET" && !path.starts_with("kv/") && !answer.text().contains(shown),
                status => status == 404 && path.starts_with("agent/"),
            };
            wrong.extend((!is_right).then(|| format!("{request} of {has:?}: {} {}", answer.status, answer.text())));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn credentials_count_in_each_place_and_reach_no_log() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("audit.log");
    let config = Config { audit_log: AuditTarget::File(file.clone()), audit_reads: true, ..test_config() };
    let server = TestServer::single_with(config).await;
    let agent = TestAgent::at(&server);
    assert!(agent.with_header("authorization", &basic("root:wrong")).put("kv/a?token=wrong", "1").await.is_true());
    secure(&server).await;
    let (_, token) = token_of(&server, ROOT).await;
    let bearer = |token: &str| agent.with_header("authorization", &format!("Bearer {token}"));
    agent.as_user("wrong").get(&format!("kv/a?raw&token={token}")).await.is(200, "1");
    bearer("wrong").as_user(&token).get("kv/a?raw&token=").await.is(200, "1");
    bearer(&token).as_user("").get("kv/a?raw").await.is(200, "1");
    agent.as_user(&token).get(&format!("kv/a?token={token}x")).await.is(403, "ACL not found");
    agent.as_user("wrong").get("status/leader").await.is(200, "m1");
    agent.with_header("origin", "https://other.example").get(&format!("kv/a?token={token}")).await.is(403, "origin");

    // A connection remembers its login.
    let agent = agent.on_one_connection().await;
    let with_password = |credentials| agent.with_header("authorization", &basic(credentials));
    for _ in 0..3 {
        with_password("root:root").get("kv/a?raw").await.is(200, "1");
    }
    with_password("root:wrong").get("kv/a").await.is(403, "password is wrong");
    agent.get("kv/a").await.is(403, "Permission denied");
    let password =
        server.call_as(quorate_state::command::Principal::Cluster).hash_password("new".into()).await.unwrap();
    change(&server, AccountChange::UserPassword { name: ROOT.into(), password: Some(password) }).await;
    with_password("root:root").get("kv/a").await.is(403, "password is wrong");
    assert!(with_password("root:new").put("kv/last", "value").await.is_true());

    let log = until("the last line", || async {
        let log = std::fs::read_to_string(&file).unwrap();
        if log.contains("/last") { Ok(log) } else { Err(log) }
    });
    let log = log.await;
    assert!(!log.contains(&token) && !log.contains("token=") && !log.contains(&basic("root:root")[6..]), "{log}");
    let lines = || log.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let logins =
        |result: &str| lines().filter(|line| line["call"] == "/consul/login" && line["result"] == result).count();
    assert_eq!((logins("ok"), logins("refused")), (2, 2), "{log}");
    assert!(lines().any(|line| line["call"] == "/consul/kv/put" && line.to_string().contains("root")), "{log}");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_query_ends_with_its_right_and_counts_as_a_watch() {
    let user_limits = UsageLimits { watches: Some(2), ..UsageLimits::default() };
    let server = TestServer::single_with(Config { user_limits, ..test_config() }).await;
    let agent = TestAgent::at(&server);
    agent.put("kv/app/a", "1").await;
    let (index, early) = (agent.get("kv/app/a").await.index(), agent.begin_wait("kv/app/a", u64::MAX).await);
    secure(&server).await;
    early.answer().await.is(403, "Permission denied");

    let (id, token) = add_role(&server, "reader", &rights(Access::Read)).await;
    let (reader, root) = (agent.as_user(&token), agent.as_user(&token_of(&server, ROOT).await.1));
    let of_user = agent.with_header("authorization", &basic("root:root")).begin_wait("kv/app/a?raw", index).await;
    let (key, services) =
        (reader.begin_wait("kv/app/a?stale", index).await, reader.begin_wait("catalog/services", u64::MAX).await);
    let limited = reader.get(&format!("kv/app/a?index={index}")).await;
    limited.is(429, "user-limits: watches");
    assert_eq!(limited.header("retry-after"), "1");

    let [right, _] = rights(Access::Read);
    change(&server, AccountChange::RoleRevoke { name: "reader".into(), right }).await;
    key.answer().await.is(403, "Permission denied");
    change(&server, AccountChange::TokenDelete { id }).await;
    services.answer().await.is(403, "");
    // A query that keeps its right outlasts changes of accounts.
    assert!(root.put("kv/app/a", "2").await.is_true());
    of_user.answer().await.is(200, "2");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rate_limit_refuses_no_renewal_of_a_session() {
    let connection_limits = UsageLimits { requests: Some(2), ..UsageLimits::default() };
    let server = TestServer::single_with(Config { connection_limits, ..test_config() }).await;
    let agent = TestAgent::at(&server).on_one_connection().await;
    let session = agent.put("session/create", r#"{"TTL":"1h"}"#).await.json();
    until("the limit", || async { Some(agent.get("acl/list").await.status).filter(|status| *status == 429).ok_or(()) })
        .await;
    for _ in 0..10 {
        agent.put(&format!("session/renew/{}", session["ID"].as_str().unwrap()), "").await.is(200, "1h");
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_teams_share_an_id_and_a_deregistration_names_the_service() {
    let server = TestServer::single().await;
    let agent = TestAgent::at(&server).on_host("h");
    agent.put("catalog/register", r#"{"Node":"h","Address":"10.0.0.8"}"#).await.is(200, "true");
    secure(&server).await;
    let caller = async |role: &str, name: &str| {
        let span = Span::Subtree(Path::new(format!("/services/{name}")).unwrap());
        agent.as_user(&add_role(&server, role, &[Right::Keys { span, access: Access::ReadWrite }]).await.1)
    };
    let (web, api, host) = (caller("web", "web").await, caller("api", "api").await, caller("h", "@hosts/h").await);
    let entry = |name: &str| json!({"Node": "h", "SkipNodeUpdate": true, "Service": {"Service": name, "ID": "x"}});
    for _ in 0..2 {
        web.put_json("catalog/register", &entry("web")).await.is(200, "true");
        api.put_json("catalog/register", &entry("api")).await.is(200, "true");
        api.put_json("catalog/register?own-ids", &entry("api")).await.is(200, "true");
    }
    host.put("catalog/deregister", r#"{"Node":"h","ServiceID":"x","ServiceName":"API"}"#).await.is(200, "true");
    api.get("agent/service/x").await.is(404, "");
    web.get("agent/service/x").await.is(200, "web");
    server.stop().await;
}
