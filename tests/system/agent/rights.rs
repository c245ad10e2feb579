//! With access control, an agent gives no caller more than the caller's token allows.

use quorate::{Access, Client, Grant, KeySet, NewApiToken};
use quorate_tests::agent::Agent;
use quorate_tests::cluster::Cluster;
use quorate_tests::wait::until;

use super::{REGISTER, door, expect, listed, until_listed, until_status, with_ttl};

/// Only the token of `api` or of the host allows these.
const CHANGES: [(&str, &str); 9] = [
    (REGISTER, r#"{"Name": "api", "Port": 80}"#),
    (REGISTER, r#"{"Name": "web", "ID": "api"}"#),
    ("PUT /v1/agent/check/pass/service:api", ""),
    ("PUT /v1/agent/check/fail/service:api", ""),
    ("PUT /v1/agent/check/deregister/service:api", ""),
    ("PUT /v1/agent/service/deregister/api", ""),
    ("PUT /v1/agent/check/register", r#"{"Name": "disk", "TTL": "1h"}"#),
    ("PUT /v1/agent/reload", ""),
    ("PUT /v1/agent/leave", ""),
];

async fn token(client: &Client, role: &str, access: Access, path: &str) -> NewApiToken {
    let auth = client.auth();
    auth.role_add(role).await.unwrap();
    auth.grant(role, Grant::keys(access, KeySet::subtree(path))).await.unwrap();
    auth.token_create(role, None, "").await.unwrap()
}

/// Enables access control. Returns an agent whose default token reads all services, and the tokens of `api` and `web`.
async fn secure(cluster: &Cluster) -> (Agent, [NewApiToken; 2]) {
    let (client, mut agent) = (cluster.client().await, Agent::new("h1", &cluster.endpoints()));
    for (flag, access, path) in
        [("token-file", Access::ReadWrite, "/services/@hosts/h1"), ("default-token-file", Access::Read, "/services")]
    {
        let file = agent.path(flag);
        std::fs::write(&file, token(&client, flag, access, path).await.token).unwrap();
        agent = agent.with(&[&format!("--{flag}={}", file.display())]);
    }
    let api = token(&client, "api", Access::ReadWrite, "/services/api").await;
    let web = token(&client, "web", Access::ReadWrite, "/services/web").await;
    agent.write("web.hcl", &format!(r#"service {{ name = "web" port = 80 token = "{}" }}"#, web.token));
    agent.write("other.hcl", r#"service { name = "other" port = 80 }"#);
    client.auth().user_add("root", "a long password").await.unwrap();
    client.auth().grant_role("root", "root").await.unwrap();
    client.auth().enable().await.unwrap();
    (agent, [api, web])
}

#[tokio::test]
async fn an_agent_lends_no_rights_also_in_an_outage() {
    let mut cluster = Cluster::start(1).await;
    let (mut agent, tokens) = secure(&cluster).await;
    agent.start().await;
    let reader = agent.web();
    let [api, web, wrong] =
        [&tokens[0].token, &tokens[1].token, "wrong"].map(|it| reader.with_header("x-consul-token", it));
    assert!(listed(&reader, "other").await.is_empty() && agent.process().output().contains("refuses an instance"));
    assert_eq!(listed(&reader, "web").await, ["h1/web:80 passing"]);
    expect(&reader, &format!("{REGISTER}?token={}", tokens[0].token), &with_ttl("api", "1h"), 200).await;
    expect(&reader, "PUT /v1/agent/service/deregister/other", "", 403).await;
    for (line, body) in CHANGES {
        expect(&reader, line, body, 403).await;
        expect(&wrong, line, body, 403).await;
        assert_ne!(web.text(line, body).await.0, 200, "{line} {body}");
    }
    expect(&reader, "PUT /v1/agent/maintenance?enable=true", "", 403).await;
    assert!(!expect(&web, "GET /v1/agent/services", "", 200).await.contains("api"));
    assert_eq!(listed(&api, "api").await, ["h1/api:80 passing"]);

    cluster.kill(0);
    assert_eq!(listed(&api, "api").await, ["h1/api:80 passing"]);
    for caller in [&reader, &web, &wrong] {
        for (line, body) in
            CHANGES.into_iter().chain([("GET /v1/health/service/api", ""), ("GET /v1/agent/service/api", "")])
        {
            expect(caller, line, body, 500).await;
        }
    }
    // An agent that starts in the outage knows the tokens too.
    agent.spawn();
    agent.wait_for_log("the agent is listening").await;
    let api = agent.web().with_header("x-consul-token", &tokens[0].token);
    expect(&api, "PUT /v1/agent/check/warn/service:api", "", 200).await;
    assert!(!expect(&api, "GET /v1/agent/services", "", 200).await.contains("web"));
    expect(&agent.web(), "GET /v1/agent/services", "", 500).await;
    cluster.run(0);
    agent.wait_for_log("the agent is ready").await;
    until_listed(&api, "api", &["h1/api:80 warning"]).await;

    // The results of an instance whose token has ended travel with the token of their report.
    let root = Client::builder().endpoints(cluster.endpoints()).user("root", "a long password").build().unwrap();
    let other = root.auth().token_create("api", None, "").await.unwrap().token;
    root.auth().token_revoke(tokens[0].id).await.unwrap();
    until_status(&api, "PUT /v1/agent/check/pass/service:api", 403).await;
    expect(&agent.web().with_header("x-consul-token", &other), "PUT /v1/agent/check/fail/service:api", "", 200).await;
    until_listed(&agent.web(), "api", &["h1/api:80 critical"]).await;
    assert!(!tokens.iter().any(|token| agent.process().output().contains(&token.token)));
    assert!(agent.process().stop().success());
    assert!(listed(&door(&cluster).with_header("x-consul-token", &tokens[1].token), "web").await.is_empty());
}

#[tokio::test]
async fn the_reports_of_a_revoked_token_keep_no_instance_in_the_catalog() {
    let cluster = Cluster::start(1).await;
    let (agent, tokens) = secure(&cluster).await;
    let mut agent = agent.with(&["--repair-interval=1s"]);
    agent.start().await;
    let root = Client::builder().endpoints(cluster.endpoints()).user("root", "a long password").build().unwrap();
    root.get("/logs-in").await.unwrap();
    let api = agent.web().with_header("x-consul-token", &tokens[0].token);
    expect(&api, REGISTER, &with_ttl("api", "6s"), 200).await;
    root.auth().token_revoke(tokens[0].id).await.unwrap();
    until("the TTL ends despite the reports", || async {
        api.text("PUT /v1/agent/check/pass/service:api", "").await;
        let found = listed(&agent.web(), "api").await;
        if found.is_empty() { Ok(()) } else { Err(found) }
    })
    .await;
}

#[tokio::test]
async fn an_id_ends_no_instance_of_another_team_unless_a_file_has_it() {
    let cluster = Cluster::start(1).await;
    let (mut agent, tokens) = secure(&cluster).await;
    agent.start().await;
    let [api, web] = [0, 1].map(|team| agent.web().with_header("x-consul-token", &tokens[team].token));
    let direct = door(&cluster).with_header("x-consul-token", &tokens[1].token);
    let squatter = r#"{"Node": "h1", "SkipNodeUpdate": true, "Service": {"Service": "web", "ID": "api"}}"#;
    direct.ok("PUT /v1/catalog/register", squatter).await;
    expect(&api, REGISTER, &with_ttl("api", "1h"), 200).await;
    expect(&web, REGISTER, r#"{"Name": "web", "ID": "api"}"#, 403).await;
    expect(&web, "PUT /v1/agent/service/deregister/api", "", 403).await;
    expect(&web, REGISTER, r#"{"Name": "web", "Check": {"CheckID": "service:api", "TTL": "1h"}}"#, 400).await;
    expect(&api, "PUT /v1/agent/check/warn/service:api", "", 200).await;
    assert_eq!(listed(&api, "api").await, ["h1/api:80 warning"]);

    agent
        .write("web.hcl", &format!(r#"service {{ name = "web" id = "api" port = 81 token = "{}" }}"#, tokens[1].token));
    agent.process().hang_up();
    until_listed(&web, "web", &["h1/api:81 passing"]).await;
    assert!(listed(&api, "api").await.is_empty());
}
