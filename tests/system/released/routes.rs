//! The HTTP routes of the client port, of the ports for Consul and Eureka, and of the agent.

use std::collections::BTreeSet;

use quorate_tests::agent::Agent;
use quorate_tests::cluster::Cluster;
use quorate_tests::foreign::root;
use quorate_tests::web::Web;

use super::keeps_all_lines;

/// The paths of the client port that belong to no API.
const PAGES: [&str; 8] = ["/", "/ui/", "/livez", "/readyz", "/health", "/version", "/metrics", "/v1/openapi.json"];

/// Each route gets a request without a body, and keeps the status of its answer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn http_routes_stay() {
    let cluster = Cluster::start_with_consul(1, &[]).await;
    let (client, consul) = (Web::new(&cluster.places[0].client), Web::new(cluster.consul(0)));
    let mut lines = BTreeSet::new();
    let mut routes: BTreeSet<_> = PAGES.iter().map(|page| ("client", format!("GET {page}"))).collect();
    for (path, operations) in client.ok("GET /v1/openapi.json", "").await["paths"].as_object().unwrap() {
        for (verb, operation) in operations.as_object().unwrap() {
            let route = format!("{} {path}", verb.to_uppercase());
            let parameters = operation["parameters"].as_array().into_iter().flatten();
            let query = parameters.filter(|parameter| parameter["in"] == "query");
            lines.extend(query.map(|parameter| format!("client {route}?{}", parameter["name"].as_str().unwrap())));
            routes.insert(("client", route));
        }
    }
    for row in table("server/doors/grpc/src/http/etcd.rs", "(\"") {
        routes.insert(("client", format!("POST /v3/{}", row[0])));
    }
    routes.insert(("client", "POST /v3beta/kv/range".to_owned()));
    routes.extend(consul_routes().map(|route| ("consul", route)));
    for (port, route) in routes {
        let web = if port == "consul" { &consul } else { &client };
        // Without a name, this request would wait for the campaign before it.
        let body = if route == "POST /v3/lock/lock" { r#"{"name": "YQ=="}"# } else { "" };
        lines.insert(line(port, web, &route, body).await);
        if route == "POST /v1/discovery/configure-hosts" {
            // The later campaign has no name, so it needs all keys below `/`.
            client.ok("DELETE /v1/keys/services/@hosts", "").await;
        }
    }
    lines.extend(routes_of_hosts().await);
    // A route that was not implemented may begin to work.
    keeps_all_lines("routes.txt", &lines, |line| line.ends_with(": 501"));
}

/// The routes of Eureka's port, of the agent, and of the door that the client port has for agents.
async fn routes_of_hosts() -> Vec<String> {
    let cluster = Cluster::start_with_eureka(1, &[]).await;
    let mut agent = Agent::new("h1", &cluster.endpoints());
    agent.start().await;
    let (eureka, door) = (Web::new(cluster.eureka(0)), Web::new(&format!("{}/consul", cluster.places[0].client)));
    let mut lines = Vec::new();
    for row in table("server/doors/eureka/src/routes.rs", "(\"") {
        let [verb, segments @ .., _name] = &row[..] else { panic!("{row:?} is no route") };
        for prefix in ["/eureka", "/eureka/v2"] {
            let route = format!("{verb} {prefix}/{}", segments.join("/").replace('*', "{name}"));
            lines.push(line("eureka", &eureka, &route, "").await);
        }
    }
    for route in consul_routes() {
        lines.push(line("client /consul", &door, &route, "").await);
        lines.push(line("agent", &agent.web(), &route, "").await);
    }
    for route in ["PUT /v1/agent/reload", "PUT /v1/agent/leave"] {
        lines.push(line("agent", &agent.web(), route, "").await);
    }
    lines
}

/// The line of the list for a route, with the status of its answer.
async fn line(port: &str, web: &Web, route: &str, body: &'static str) -> String {
    let request: Vec<&str> = route.split('/').map(|part| if part.starts_with('{') { "1" } else { part }).collect();
    format!("{port} {route}: {}", web.send(&request.join("/"), body).await.expect(route).status)
}

/// In the order of the alphabet, so that the order of the table changes no status.
fn consul_routes() -> impl Iterator<Item = String> {
    let route =
        |row: Vec<String>| format!("{} /v1/{}{}", row[0], row[1], if row[1].ends_with('/') { "{name}" } else { "" });
    table("server/wires/consul/src/routes.rs", "route!(").into_iter().map(route).collect::<BTreeSet<_>>().into_iter()
}

/// The strings of each row of a table in a source file. These APIs cannot list their routes.
fn table(file: &str, row_start: &str) -> Vec<Vec<String>> {
    let source = std::fs::read_to_string(root().join(file)).unwrap();
    let rows = source.lines().filter(|line| line.trim_start().starts_with(row_start));
    rows.map(|row| row.split('"').skip(1).step_by(2).map(str::to_owned).collect()).collect()
}

/// Version 0.2.0 dropped empty segments. Its users must still find their keys.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_refusal_of_an_empty_segment_names_the_key_that_was_stored() {
    let cluster = Cluster::start(1).await;
    let web = Web::new(&cluster.places[0].client);
    for (request, key, path) in [
        ("GET /v1/keys/url/http://x", "/url/http:/x", "/v1/keys/url/http:/x"),
        ("PUT /v1/keys/a%20b/", "/a b", "/v1/keys/a%20b"),
        ("DELETE /v1/keys//c", "/c", "/v1/keys/c"),
        ("GET /v1/keys/d//?watch", "/d", "/v1/keys/d/"),
    ] {
        cluster
            .client()
            .await
            .put(format!("{key}{}", if path.ends_with('/') { "/child" } else { "" }), "")
            .await
            .unwrap();
        let (status, text) = web.text(request, "").await;
        assert!(status == 400 && text.contains(&format!("the key {key}, which is at {path};")), "{request}: {text}");
        web.ok(&format!("GET {path}"), "").await;
    }
    web.ok("PUT /v1/keys/url/http:%2F/x", "whole").await;
    assert_eq!(cluster.client().await.get("/url/http://x").await.unwrap().into_value().unwrap(), "whole");
}
