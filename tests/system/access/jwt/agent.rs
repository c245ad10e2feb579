//! An instance that a program registers at an agent with a JWT.

use quorate_tests::agent::Agent;
use quorate_tests::wait::until;

use super::{ISSUER, Trusting, USER};

#[tokio::test(flavor = "multi_thread")]
async fn an_instance_outlasts_its_jwt_or_the_agent_refuses_it_at_once() {
    let site = Trusting::start(1, &[]).await;
    site.secured.add_user("host", &["access: READ_WRITE subtree: '/services/@hosts/h1'"]).await;
    let agent = Agent::new("h1", &site.secured.cluster.endpoints());
    let file = agent.path("token");
    std::fs::write(&file, site.secured.api_token("host", 0).await).unwrap();
    let mut agent = agent.with(&[&format!("--token-file={}", file.display())]);
    agent.start().await;
    let binding = site.add_bound_user("job").await;
    let program = agent.web().with_header("x-consul-token", &site.token("job"));
    let register = |name: &str| {
        program.text("PUT /v1/agent/service/register", format!(r#"{{"Name": "{name}", "ID": "a", "Port": 80}}"#))
    };
    let (status, text) = register(USER).await;
    assert!(status == 400 && text.contains("read-write on /services/orders/"), "{status} {text}");

    // The rights of the agent do not replace those of the caller.
    let all = quorate::Grant::keys(quorate::Access::ReadWrite, quorate::KeySet::subtree("/services"));
    site.auth().grant("host", all).await.unwrap();
    assert_eq!(register("other").await.0, 403);
    assert_eq!(register(USER).await.0, 200);

    site.auth().issuer_unbind(ISSUER, binding).await.unwrap();
    site.root.delete("/services/orders/a").await.unwrap();
    agent.start().await;
    until("the agent registers the instance again", || async {
        let found = site.root.service(USER).resolve().await.unwrap().instances;
        if found.len() == 1 { Ok(()) } else { Err(found) }
    })
    .await;
}
