//! The right that each route needs, the kinds of credentials, and lists that leave services out.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate_member::access::api_tokens;
use quorate_proto::Path;
use quorate_server::config::UsageLimits;
use quorate_state::accounts::{Access, AccountChange, Right};
use quorate_state::command::Span;

use super::*;
use crate::authentication::{change, secure};
use crate::harness::test_config;

fn basic(registry: &TestRegistry, credentials: &str) -> TestRegistry {
    registry.with_header("authorization", &format!("Basic {}", STANDARD.encode(credentials)))
}

/// Adds a role with a right on one service, and returns the credentials with a token of it.
async fn add_role(server: &TestServer, name: &str, service: &str, access: Access) -> String {
    let span = Span::Subtree(Path::new(format!("/services/{service}")).unwrap());
    change(server, AccountChange::RoleAdd { name: name.to_owned() }).await;
    change(server, AccountChange::RoleGrant { name: name.to_owned(), right: Right::Keys { span, access } }).await;
    let (id, token, text) = api_tokens::create(name.to_owned(), None, String::new());
    change(server, AccountChange::TokenAdd { id, token }).await;
    format!("token:{text}")
}

#[tokio::test(flavor = "multi_thread")]
async fn each_caller_sees_and_changes_only_its_services() {
    let server = TestServer::single().await;
    let nobody = TestRegistry::at(&server);
    nobody.register("web", "a", json!({})).await;
    nobody.register("db", "b", json!({"status": "DOWN"})).await;
    assert_eq!(basic(&nobody, "any:thing").summary("apps").await, "DOWN_1_UP_1_ DB/b WEB/a");
    let other = basic(&nobody, &add_role(&server, "other", "db", Access::ReadWrite).await);
    let reader = basic(&nobody, &add_role(&server, "reader", "web", Access::Read).await);
    add_role(&server, "writer", "web", Access::ReadWrite).await;
    let password = Some(server.call_as(Principal::Cluster).hash_password("a:b".to_owned()).await.unwrap());
    change(&server, AccountChange::UserAdd { name: "alice".to_owned(), password }).await;
    change(&server, AccountChange::UserGrantRole { name: "alice".to_owned(), role: "writer".to_owned() }).await;
    secure(&server).await;

    for path in ["apps", "apps/delta"] {
        assert_eq!([reader.summary(path).await, other.summary(path).await], ["UP_1_ WEB/a", "DOWN_1_ DB/b"]);
    }
    assert_eq!([reader.summary("vips/web").await, other.summary("vips/web").await], ["UP_1_ WEB/a", ""]);
    let [writer, wrong, no_token] =
        ["alice:a:b", "alice:a", "token:wrong"].map(|credentials| basic(&nobody, credentials));
    for (line, statuses) in [
        ("GET apps", [200, 200, 200]),
        ("GET apps/web", [403, 200, 200]),
        ("GET apps/web/a", [403, 200, 200]),
        ("GET instances/a", [404, 200, 200]),
        ("POST apps/web", [403, 403, 204]),
        ("PUT apps/web/a", [403, 403, 200]),
        ("PUT apps/web/unknown", [403, 403, 404]),
        ("PUT apps/web/a/status?value=DOWN", [403, 403, 200]),
        ("DELETE apps/web/a/status", [403, 403, 200]),
        ("PUT apps/web/a/metadata?k=v", [403, 403, 200]),
        ("DELETE apps/web/a", [403, 403, 200]),
    ] {
        for stranger in [&nobody, &wrong, &no_token] {
            let answer = stranger.send(line, "").await;
            assert!(
                answer.status == 401 && answer.header("www-authenticate").starts_with("Basic"),
                "{line}: {answer:?}"
            );
        }
        let body = line.starts_with("POST").then(|| json!({"instance": instance("web", "a")}).to_string());
        for (caller, status) in [&other, &reader, &writer].into_iter().zip(statuses) {
            assert_eq!(caller.send(line, body.clone().unwrap_or_default()).await.status, status, "{line}");
        }
    }
    assert_eq!([reader.summary("apps/delta").await, other.summary("apps/delta").await], [" -WEB/a", "DOWN_1_ DB/b"]);
    reader.with_header("origin", "http://page.invalid").send("GET apps", "").await.is(403, "http-origins");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rate_limit_refuses_only_heartbeats_that_renew_nothing() {
    let connection_limits = UsageLimits { requests: Some(2), ..UsageLimits::default() };
    let server = TestServer::single_with(Config { connection_limits, ..test_config() }).await;
    let mut registry = TestRegistry::at(&server);
    registry.web = registry.web.on_one_connection().await;
    registry.register("web", "a", json!({})).await;
    let mut answered = 0;
    while registry.status("PUT apps/web/unknown").await != 429 {
        answered += 1;
        assert!(answered < 1_000, "there is no limit");
    }
    for _ in 0..10 {
        assert_eq!(registry.status("PUT apps/web/a").await, 200);
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_alias_needs_the_right_on_its_name_also_in_stored_documents() {
    let server = TestServer::single().await;
    let nobody = TestRegistry::at(&server);
    nobody.register("aaa", "old", json!({"vipAddress": "aaa,SHOP,free:80", "secureVipAddress": "shop"})).await;
    let team = basic(&nobody, &add_role(&server, "team", "aaa", Access::ReadWrite).await);
    add_role(&server, "other", "taken:80", Access::ReadWrite).await;
    let shows = async |aliases: [&str; 2]| {
        for path in ["apps", "apps/delta"] {
            let old = &instances(&team.get(path).await)["AAA/old"];
            assert_eq!(json!([old["vipAddress"], old["secureVipAddress"]]), json!(aliases), "{path}");
        }
        assert_eq!(team.summary("svips/shop").await.contains("old"), aliases[1] == "shop");
    };
    shows(["aaa,SHOP,free:80", "shop"]).await;
    secure(&server).await;
    shows(["aaa,free:80", "aaa"]).await;
    for alias in ["aaa,shop", " Shop", "\u{17f}hop", "taken:80"] {
        for field in ["vipAddress", "secureVipAddress"] {
            team.try_register("aaa", "new", json!({field: alias})).await.is(403, "alias");
        }
    }
    let right = Right::Keys { span: Span::below(b"/services/shop"), access: Access::ReadWrite };
    change(&server, AccountChange::RoleGrant { name: "team".to_owned(), right: right.clone() }).await;
    team.register("aaa", "new", json!({"vipAddress": "shop,free:80"})).await;
    shows(["aaa,SHOP,free:80", "shop"]).await;
    change(&server, AccountChange::RoleRevoke { name: "team".to_owned(), right }).await;
    shows(["aaa,free:80", "aaa"]).await;
    server.stop().await;
}
