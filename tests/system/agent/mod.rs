//! `quorate agent` on loopback. `tests/faults/fleet.rs` has hosts in separate networks.

mod as_in_consul;
mod definitions;
mod disk;
mod files;
mod outage;
mod presence;
mod programs;
mod rights;

use quorate_tests::cluster::Cluster;
use quorate_tests::wait::until;
use quorate_tests::web::Web;
use serde_json::{Value as Json, json};

const REGISTER: &str = "PUT /v1/agent/service/register";
const WEB_FILE: &str = r#"service { name = "web" port = 80 }"#;

/// A service with a TTL check that passes.
fn with_ttl(name: &str, ttl: &str) -> String {
    json!({"Name": name, "Port": 80, "Check": {"TTL": ttl, "Status": "passing"}}).to_string()
}

/// The door for agents at the first member.
fn door(cluster: &Cluster) -> Web {
    Web::new(&format!("{}/consul", cluster.places[0].client))
}

/// Returns the body of the answer.
async fn expect(web: &Web, line: &str, body: &str, status: u16) -> String {
    let (found, text) = web.text(line, body.to_owned()).await;
    assert_eq!(found, status, "{line} {body}: {text}");
    text
}

/// The instances of a service, each as `HOST/ID:PORT STATUS`.
async fn listed(web: &Web, service: &str) -> Vec<String> {
    let shown = |entry: &Json| {
        let has = |status: &&str| entry["Checks"].as_array().unwrap().iter().any(|check| check["Status"] == *status);
        let worst = ["critical", "warning"].into_iter().find(has).unwrap_or("passing");
        format!("{}/{}:{} {worst}", entry["Node"]["Node"], entry["Service"]["ID"], entry["Service"]["Port"])
            .replace('"', "")
    };
    web.ok(&format!("GET /v1/health/service/{service}"), "").await.as_array().unwrap().iter().map(shown).collect()
}

async fn until_listed(web: &Web, service: &str, wanted: &[&str]) {
    until(&format!("{service} as {wanted:?}"), || async {
        let found = listed(web, service).await;
        if found == wanted { Ok(()) } else { Err(found) }
    })
    .await;
}

async fn until_status(web: &Web, line: &str, status: u16) {
    until(line, || async {
        let answer = web.text(line, "").await;
        if answer.0 == status { Ok(()) } else { Err(answer) }
    })
    .await;
}
