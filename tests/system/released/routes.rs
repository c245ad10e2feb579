//! The HTTP routes of the client port and of the Consul port.

use std::collections::BTreeSet;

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
    for [path, _] in table("server/doors/grpc/src/http/etcd.rs", "(\"") {
        routes.insert(("client", format!("POST /v3/{path}")));
    }
    routes.insert(("client", "POST /v3beta/kv/range".to_owned()));
    for [verb, path] in table("server/doors/consul/src/routes.rs", "route!(") {
        routes.insert(("consul", format!("{verb} /v1/{path}{}", if path.ends_with('/') { "{name}" } else { "" })));
    }
    for (port, route) in routes {
        let request: Vec<&str> = route.split('/').map(|part| if part.starts_with('{') { "1" } else { part }).collect();
        let web = if port == "consul" { &consul } else { &client };
        // Without a name, this request would wait for the campaign before it.
        let body = if route == "POST /v3/lock/lock" { r#"{"name": "YQ=="}"# } else { "" };
        let status = web.send(&request.join("/"), body).await.expect(&route).status;
        lines.insert(format!("{port} {route}: {status}"));
        if route == "POST /v1/discovery/configure-hosts" {
            // The later campaign has no name, so it needs all keys below `/`.
            client.ok("DELETE /v1/keys/services/@hosts", "").await;
        }
    }
    // A route that was not implemented may begin to work.
    keeps_all_lines("routes.txt", &lines, |line| line.ends_with(": 501"));
}

/// The first two strings of each row of a table in a source file. These APIs cannot list their routes.
fn table(file: &str, row_start: &str) -> Vec<[String; 2]> {
    let source = std::fs::read_to_string(root().join(file)).unwrap();
    let rows = source.lines().filter(|line| line.trim_start().starts_with(row_start));
    rows.map(|row| [1, 3].map(|part| row.split('"').nth(part).unwrap().to_owned())).collect()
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
