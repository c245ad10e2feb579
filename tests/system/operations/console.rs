//! What the member does for the web console: its files, its origin, and the calls that it needs. The browser tests are in
//! `tests/console`.

use quorate_tests::cluster::Cluster;
use quorate_tests::wait::until;
use quorate_tests::web::Web;
use serde_json::{Value as Json, json};

use super::web;

/// One field of each element.
fn each(list: &Json, pointer: &str) -> Json {
    list.as_array().unwrap().iter().map(|item| item.pointer(pointer).unwrap().clone()).collect()
}

/// The status of a write that a page of this origin sends to this host.
async fn write_from(web: &Web, origin: &str, host: &str) -> u16 {
    web.with_header("origin", origin).with_header("host", host).text("PUT /v1/keys/a", "1").await.0
}

#[tokio::test(flavor = "multi_thread")]
async fn only_pages_of_the_member_count_as_its_console() {
    let cluster = Cluster::start_with(1, &["--http-hosts", "*,listed.example"]).await;
    let web = web(&cluster, 0);
    for line in ["GET /", "GET /ui"] {
        let moved = web.send(line, "").await.unwrap();
        assert_eq!((moved.status, moved.headers["location"].to_str().unwrap()), (302, "ui/"));
    }
    for (path, content_type) in [("", "text/html"), ("keys?key=/a", "text/html"), ("main.js", "text/javascript")] {
        let file = web.send(&format!("GET /ui/{path}"), "").await.unwrap();
        assert!(
            file.status == 200 && file.headers["content-type"].to_str().unwrap().starts_with(content_type),
            "{path}"
        );
        assert!(file.headers["content-security-policy"].to_str().unwrap().contains("frame-ancestors 'none'"));
    }
    assert_eq!(web.text("GET /ui/../../Cargo.toml", "").await, web.text("GET /ui/a/b/c", "").await);
    assert!(web.text("GET /ui/keys/", "").await.1.contains(r#""./../main.js""#));
    // A page behind a proxy gets its modules, but no page of another origin may read them.
    let module = web.with_header("origin", "http://localhost:8080").send("GET /ui/main.js", "").await.unwrap();
    assert!(module.status == 200 && !module.headers.contains_key("access-control-allow-origin"));

    for (origin, host) in [
        // DNS rebinding: the name of the page leads to the member.
        ("http://rebound.example:2379", "rebound.example:2379"),
        ("http://localhost:8080", "localhost:2379"),
        ("http://listed.example", "127.0.0.1:2379"),
        ("null", "127.0.0.1:2379"),
    ] {
        assert_eq!(write_from(&web, origin, host).await, 403, "{origin}");
    }
    // Behind a proxy that ends TLS, the browser says whose page it is.
    let proxied = async |site| write_from(&web.with_header("sec-fetch-site", site), "https://a.example", "[::1]").await;
    assert_eq!([proxied("same-site").await, proxied("cross-site").await], [403, 403]);
    assert_eq!(web.ok("GET /v1/status", "").await["keys"], 0);
    assert_eq!(proxied("same-origin").await, 200);
    let (status, text) = web.with_header("host", "rebound.example:2379").text("GET /ui/", "").await;
    assert!(status == 421 && text.contains("--http-hosts"), "{text}");
    for host in ["127.0.0.1:2379", "[::1]:2379", "localhost:2379", "Listed.example"] {
        assert_eq!(write_from(&web, &format!("http://{host}"), host).await, 200, "{host}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_without_the_console_has_no_page_and_accepts_none() {
    let cluster = Cluster::start_with(1, &["--console", "off"]).await;
    let web = web(&cluster, 0);
    assert_eq!([web.text("GET /", "").await.0, web.text("GET /ui/", "").await.0], [404, 404]);
    assert_eq!(write_from(&web, "http://localhost:2379", "localhost:2379").await, 403);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_history_of_a_key_has_its_deletions_and_ends_at_the_compaction() {
    let cluster = Cluster::start(1).await;
    let web = web(&cluster, 0);
    // Revisions 2 to 7.
    for (line, value) in [("PUT", "one"), ("PUT", "two"), ("DELETE", ""), ("PUT", "three")] {
        web.ok(&format!("{line} /v1/keys/a"), value).await;
    }
    web.ok("PUT /v1/keys/a/b", "other").await;
    web.ok("PUT /v1/keys/ab", "other").await;
    let history = async |query: &str| web.ok(&format!("GET /v1/keys/a?history&{query}"), "").await;
    let revisions = async |query| each(&history(query).await["versions"], "/kv/mod_revision");
    let all = history("").await;
    assert_eq!(each(&all["versions"], "/kv/value"), json!(["three", "", "two", "one"]));
    assert_eq!((each(&all["versions"], "/deleted"), &all["more"]), (json!([false, true, false, false]), &json!(false)));
    let page = history("limit=1&before_revision=4&keys_only").await;
    let version = &page["versions"][0];
    assert_eq!(json!([version["kv"]["value"], version["value_bytes"], page["more"]]), json!(["", 3, true]));

    web.ok("POST /v1/kv/compact", r#"{"revision": 3}"#).await;
    assert_eq!((revisions("").await, revisions("before_revision=3").await), (json!([5, 4, 3]), json!([])));
    web.ok("POST /v1/kv/compact", r#"{"revision": 4}"#).await;
    assert_eq!(revisions("").await, json!([5]));
    web.ok("POST /v1/kv/compact", r#"{"revision": 7}"#).await;
    assert_eq!((revisions("").await, revisions("before_revision=6").await), (json!([5]), json!([5])));
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_instances_and_locks_come_in_pages_after_a_name() {
    let cluster = Cluster::start(1).await;
    let web = web(&cluster, 0);
    for id in ["a", "b", "c", "d"] {
        let instance = r#"{"address": "127.0.0.1", "port": 80, "checks": [{"ttl_ms": 3600000}]}"#;
        web.ok(&format!("PUT /v1/services/web/{id}?permanent"), instance).await;
        web.ok(&format!("PUT /v1/services/web/{id}/health?health=passing"), "").await;
        web.ok(&format!("POST /v1/locks/jobs/{id}?ttl=1h&owner={id}"), "").await;
    }
    let children = web.ok("GET /v1/keys/services/web/?after=aa&page_size=2", "").await;
    assert_eq!(each(&children["children"], "/name"), json!(["b", "c"]));

    web.ok("PUT /v1/services/web/d/maintenance", "").await;
    // An absent instance has only its record of maintenance.
    web.ok("PUT /v1/services/web/bb?ttl=1h", r#"{"address": "127.0.0.1", "port": 80}"#).await;
    web.ok("PUT /v1/services/web/bb/maintenance", "").await;
    web.ok("DELETE /v1/keys/services/web/bb", "").await;
    let instances = async |query: &str| {
        let page = web.ok(&format!("GET /v1/services/web?worst=maintenance&{query}"), "").await;
        json!([each(&page["instances"], "/id"), page["more"]])
    };
    assert_eq!(instances("limit=2").await, json!([["a", "b"], true]));
    assert_eq!(instances("limit=2&after=b").await, json!([["bb", "c"], true]));
    assert_eq!(instances("limit=2&after=bb").await, json!([["c", "d"], false]));
    assert_eq!(instances("limit=2&unhealthy_only").await, json!([["bb", "d"], false]));
    assert_eq!(web.ok("GET /v1/services/web", "").await["instances"][0]["checks"][0]["status"], "passing");

    // Data that only looks like a contender is no lock.
    web.ok("PUT /v1/keys/orders/7?ttl=1h", "").await;
    web.ok("POST /v1/election/campaign", r#"{"name": "boss", "campaign_id": "1", "ttl": "1h", "value": "ann"}"#).await;
    let locks = async |query: &str| {
        let page = web.ok(&format!("GET /v1/locks?{query}"), "").await;
        json!([each(&page["locks"], "/name"), each(&page["locks"], "/leader_value"), page["more"]])
    };
    assert_eq!(locks("limit=2").await, json!([["boss", "jobs/a"], ["ann", ""], true]));
    assert_eq!(locks("limit=2&after=jobs/b").await, json!([["jobs/c", "jobs/d"], ["", ""], false]));
    assert_eq!(locks("prefix=b").await, json!([["boss"], ["ann"], false]));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_overview_reports_all_members_and_needs_no_quorum() {
    let mut cluster = Cluster::start(3).await;
    let [first, second] = [0, 1].map(|member| web(&cluster, member));
    second.ok("PUT /v1/keys/a", "1").await;
    let overview = async || first.ok("POST /v1/admin/overview", "").await["members"].take();
    let members = until("a report of each member", || async {
        let members = overview().await;
        if each(&members, "/error") == json!(["", "", ""]) { Ok(members) } else { Err(members) }
    });
    let members = members.await;
    let counts = each(&members, "/report/writes/counts");
    let counted = counts.as_array().unwrap().iter().flat_map(|counts| counts.as_array().unwrap());
    assert!(counted.map(|count| count.as_u64().unwrap()).sum::<u64>() >= 1, "{members}");
    cluster.kill(1);
    cluster.kill(2);
    let members = overview().await;
    let silent = members.as_array().unwrap().iter().filter(|entry| entry["report"].is_null() && entry["error"] != "");
    assert_eq!(silent.count(), 2, "{members}");
}
