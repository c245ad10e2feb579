//! Hosts through Consul's routes: whose ids a caller sees, `catalog/register`, nodes in lists, and the path of agents.

use std::net::IpAddr;

use quorate_discovery::WithServices as _;
use quorate_proto::v1;
use quorate_services::HostName;
use quorate_state::command::Principal;
use serde_json::json;

use super::services::{column, register, service, statuses, ttl};
use super::services_lists::keys;
use super::*;

impl TestAgent {
    fn with_source(&self, source: &str) -> Self {
        Self { web: self.web.with_source(source.parse().unwrap()), ..self.clone() }
    }

    async fn column(&self, path: &str, pointer: &str) -> String {
        column(&self.get(path).await.json(), pointer)
    }

    async fn until_column(&self, path: &str, pointer: &str, wanted: &str) {
        until(path, async || {
            Some(self.column(path, pointer).await).filter(|found| found != wanted).map_or(Ok(()), Err)
        })
        .await;
    }

    async fn in_catalog(&self, action: &str, body: Value) {
        assert!(self.put_json(&format!("catalog/{action}"), &body).await.is_true());
    }
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(target_os = "macos", ignore = "needs a second loopback address")]
async fn each_source_address_has_its_own_ids_unless_it_is_an_alias_or_a_proxy() {
    let server = TestServer::single().await;
    let agent = TestAgent::at(&server);
    let [one, two, three, other] =
        ["127.0.0.11", "127.0.0.12", "127.0.0.13", "127.0.0.14"].map(|it| agent.with_source(it));
    let same = json!({"Name": "web", "Port": 80, "Check": ttl("passing")});
    futures::future::join_all([&one, &two, &three].map(|host| register(host, same.clone()))).await;
    assert_eq!(agent.column("health/service/web", "/Service/Address").await.trim(), "");
    for pointer in ["/Node/Node", "/Node/Address"] {
        assert_eq!(agent.column("health/service/web", pointer).await, "127.0.0.11 127.0.0.12 127.0.0.13");
    }
    two.put("agent/check/warn/service:web", "").await.is(200, "");
    assert_eq!(agent.column("health/checks/web", "/Status").await, "passing warning passing");
    two.get("agent/health/service/name/web?format=text").await.is(429, "warning");
    one.get("agent/health/service/name/web?format=text").await.is(200, "passing");
    assert_eq!(other.get("agent/services").await.json(), json!({}));
    other.with_header("x-forwarded-for", "127.0.0.11").get("agent/service/web").await.is(404, "catalog/deregister");
    other.on_host("127.0.0.12").get("agent/health/service/id/web?format=text").await.is(429, "warning");
    other.on_host("a/b").get("agent/services").await.is(400, "no name of a host");

    for end in ["maintenance?enable=false", "check/deregister/_node_maintenance"] {
        let passing = "health/service/web?passing";
        let waiting = agent.begin_wait(passing, agent.get(passing).await.index()).await;
        one.put("agent/maintenance?enable=true&reason=new+disk", "").await.is(200, "");
        one.put("agent/maintenance?enable=true&reason=second", "").await.is(200, "");
        assert_eq!(column(&waiting.answer().await.json(), "/Node/Node"), "127.0.0.13");
        assert_eq!(
            agent.column("health/node/127.0.0.11", "/CheckID").await,
            "_node_maintenance serfHealth service:web"
        );
        assert_eq!(one.get("agent/checks").await.json()["_node_maintenance"]["Notes"], "new disk");
        assert_eq!(keys(&three.get("agent/checks").await.json()), "service:web");
        one.put(&format!("agent/{end}"), "").await.is(200, "");
        assert_eq!(agent.column(passing, "/Node/Node").await, "127.0.0.11 127.0.0.13");
    }

    let services = || server.call_as(Principal::Nobody).services();
    services().set_alias(IpAddr::from([127, 0, 0, 14]), Some(&HostName::new("127.0.0.13").unwrap())).await.unwrap();
    other.put("agent/service/deregister/web", "").await.is(200, "");
    services().set_proxies(&["127.0.0.14".to_owned()]).await.unwrap();
    other.put("agent/service/deregister/web", "").await.is(500, "web");
    other.put("agent/maintenance?enable=true", "").await.is(400, "Quorate-Host");
    two.put("agent/service/deregister/web", "").await.is(200, "");
    two.put("agent/service/deregister/web", "").await.is(404, "Unknown service ID");
    register(&other, service("web", "proxied", json!({}))).await;
    assert_eq!(agent.column("catalog/service/web", "/Node").await, "10.0.0.7 127.0.0.11");
    agent.in_catalog("deregister", json!({"Node": "10.0.0.7", "ServiceID": "proxied"})).await;
    assert_eq!(keys(&other.get("agent/services").await.json()), "web");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_catalog_takes_nodes_instances_and_results_and_all_lists_show_them() {
    let server = TestServer::single().await;
    let agent = TestAgent::at(&server);
    let id = "40e4a748-2192-161a-0510-9bf59fe950b5";
    let whole = json!({"ID": id, "Node": "Db1", "Address": "10.0.0.1", "NodeMeta": {"rack": "a:1"}, "Datacenter": "dc1",
        "TaggedAddresses": {"wan": "10.1.0.1"}, "Service": {"Service": "db", "Weights": {"Passing": 1, "Warning": 1}},
        "Check": {"Name": "disk", "Status": "passing"}, "Checks": [{"CheckID": "up", "ServiceID": "db", "Type": "http"}]});
    agent.in_catalog("register", whole.clone()).await;
    agent
        .in_catalog("register", json!({"node": "db2", "address": "10.0.0.2", "service": {"service": "db", "port": 1}}))
        .await;
    agent.in_catalog("register", json!({"Node": "empty", "Address": "10.0.0.3"})).await;
    let before = agent.get("catalog/nodes").await.index();
    agent.in_catalog("register", whole).await;
    assert_eq!(agent.get("catalog/nodes").await.index(), before);
    for (path, pointer, wanted) in [
        ("catalog/nodes", "/Node", "Db1 db2 empty m1"),
        ("catalog/nodes?node-meta=rack:a:1", "/ID", id),
        ("catalog/nodes?node-meta=rack:a:1&node-meta=other", "/ID", ""),
        ("catalog/service/db?node-meta=rack:a:1", "/TaggedAddresses/wan", "10.1.0.1"),
        ("health/service/db?filter=rack+in+Node.Meta", "/Checks/0/CheckID", "disk"),
        ("health/service/db?passing", "/Node/Address", "10.0.0.2"),
        ("health/checks/db?node-meta=rack:a:1", "/Type", "http"),
        ("health/state/any?node-meta=rack:a:1", "/Status", "passing critical"),
        (&format!("health/node/{id}"), "/CheckID", "disk up"),
        ("health/node/empty", "/CheckID", ""),
        ("health/service/consul?passing", "/Node/Node", "m1"),
    ] {
        assert_eq!(agent.column(path, pointer).await, wanted, "{path}");
    }
    assert_eq!(keys(&agent.get("catalog/services?node-meta=rack:a:1").await.json()), "db");
    let flat = agent.get("catalog/service/db").await.json();
    assert_eq!((&flat[0]["ServicePort"], &flat[0]["ServiceWeights"]), (&json!(0), &flat[1]["ServiceWeights"]));

    let checks = json!([{"Name": "disk"}, {"CheckID": "up", "ServiceID": "db", "Status": "passing"}]);
    agent.in_catalog("register", json!({"Node": "DB1", "SkipNodeUpdate": true, "Checks": checks})).await;
    assert_eq!(statuses(&agent, "db").await, "up=passing");
    for (removal, passing) in [
        (json!({"Node": "db1", "ServiceID": "unknown"}), "db2"),
        (json!({"Node": "db1", "CheckID": "disk"}), "Db1 db2"),
        (json!({"Node": "db2", "ServiceID": "db"}), "Db1"),
        (json!({"Node": "db2", "ServiceID": "db"}), "Db1"),
        (json!({"Node": "db1"}), ""),
    ] {
        agent.in_catalog("deregister", removal).await;
        assert_eq!(agent.column("health/service/db?passing", "/Node/Node").await, passing);
    }
    let waiting = agent.begin_wait("catalog/nodes", agent.get("catalog/nodes").await.index()).await;
    agent.in_catalog("deregister", json!({"Node": "empty"})).await;
    assert_eq!(column(&waiting.answer().await.json(), "/Node"), "db2 m1");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn weights_come_back_as_they_were_sent_in_each_order() {
    let server = TestServer::single().await;
    let agent = TestAgent::at(&server);
    let sent =
        |passing: u16| if passing == 0 { json!({}) } else { json!({"Weights": {"Passing": passing, "Warning": 1}}) };
    for pair in [0, 1, 9, 100].into_iter().flat_map(|first| [0, 1, 9, 100].map(|second| [first, second])) {
        let name = format!("s{}-{}", pair[0], pair[1]);
        for (id, passing) in ["a", "b"].into_iter().zip(pair) {
            register(&agent, service(&name, &format!("{name}-{id}"), sent(passing))).await;
        }
        let (listed, wanted) = (agent.get(&format!("catalog/service/{name}")).await.json(), pair.map(|it| it.max(1)));
        assert_eq!([0, 1].map(|nth| listed[nth]["ServiceWeights"]["Passing"].clone()), wanted.map(Value::from));
        let request = quorate_proto::v1::ResolveRequest { service: name, ..Default::default() };
        let native = crate::discovery_support::resolve(&server, request).await.instances;
        assert_eq!([0, 1].map(|nth| native[nth].weight), wanted.map(|it| 100 * u32::from(it)));
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_write_of_the_catalog_names_its_cause_and_changes_nothing() {
    let server = TestServer::single().await;
    let agent = TestAgent::at(&server);
    agent.in_catalog("register", json!({"Node": "h", "Address": "10.0.0.1", "Service": {"Service": "db"}})).await;
    let before = agent.get("catalog/nodes").await.index();
    for (action, field, value, status, cause) in [
        ("register", "Node", json!("a/b"), 400, "no name of a host"),
        ("register", "Address", json!(""), 400, "Must provide address"),
        ("register", "Datacenter", json!("far"), 500, "No path to datacenter"),
        ("register", "NodeMeta", json!({"a": "b".repeat(513)}), 400, "512 bytes"),
        ("register", "Service", json!({"ID": "db"}), 400, "Must provide service name"),
        ("register", "Service", json!({"Service": "a b"}), 400, "a b"),
        ("register", "Service", json!({"Service": "db", "Kind": "connect-proxy"}), 400, "leave out Kind"),
        ("register", "Check", json!({"Notes": "a"}), 400, "Missing check name"),
        ("register", "Check", json!({"CheckID": "serfHealth"}), 400, "fixed meaning"),
        ("register", "Check", json!({"Name": "a", "Status": "fine"}), 400, "Invalid check status"),
        ("register", "Check", json!({"Name": "a", "Node": "other"}), 400, "does not match"),
        ("register", "Check", json!({"Name": "a", "ServiceID": "none"}), 500, "Missing service registration"),
        ("deregister", "Node", json!(""), 400, "Must provide node"),
        ("deregister", "Partition", json!("a"), 400, "Invalid Partition"),
        ("deregister", "Service", json!({"ID": "db"}), 400, "by ServiceID"),
        ("deregister", "ServiceName", json!("db"), 400, "by ServiceID"),
    ] {
        let mut body = json!({"Node": "h", "Address": "10.0.0.2"});
        body[field] = value;
        agent.put_json(&format!("catalog/{action}"), &body).await.is(status, cause);
    }
    agent.put("agent/force-leave/h", "").await.is(500, "No node found");
    assert_eq!(agent.get("catalog/nodes").await.index(), before);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_comes_through_the_client_port_and_its_failure_shows_everywhere() {
    let server = TestServer::single().await;
    let agent = TestAgent::at(&server).on_host("h1");
    let mounted = Web::new(&server.client_port.address().to_string()).with_header("quorate-host", "h1");
    let key = HostName::new("h1").unwrap().alive_key().to_bytes();
    server
        .kv()
        .put(v1::PutRequest { key, owner: Some(v1::put_request::Owner::TtlMs(3_600_000)), ..Default::default() })
        .await
        .unwrap();
    let host = json!({"Node": "h1", "Address": "10.0.0.1", "NodeMeta": {"rack": "a"}, "Service": {"Service": "web", "Port": 80}});
    assert_eq!(mounted.ok("PUT /consul/v1/catalog/register", host.to_string()).await, true);
    register(&TestAgent::at(&server), service("web", "other", json!({}))).await;
    assert_eq!(mounted.with_header("origin", "https://a.example").text("GET /consul/v1/agent/self", "").await.0, 403);
    let own = mounted.ok("GET /consul/v1/agent/self", "").await;
    let shown = ["/Config/NodeName", "/Member/Addr", "/Meta/rack", "/Stats/consul/known_servers"];
    assert_eq!(shown.map(|pointer| own.pointer(pointer).unwrap().clone()), ["h1", "10.0.0.1", "a", "1"]);
    for body in [json!({"Name": "bound"}), json!({"Name": "free", "Checks": []})] {
        agent.put_json("session/create", &body).await.is(200, "ID");
    }
    agent.put("agent/force-leave/h1", "").await.is(200, "");
    assert_eq!(agent.column("agent/members", "/Tags/role").await, "consul node");
    assert_eq!(agent.column("agent/members?wan=1", "/Name").await, "m1.dc1");
    assert_eq!(agent.column("health/node/h1", "/Status").await, "passing");

    assert!(agent.delete("kv/services/@hosts/h1/alive").await.is_true());
    agent.until_column("session/node/h1", "/Name", "free").await;
    agent.until_column("health/service/web", "/Checks/0/Status", "passing critical").await;
    assert_eq!(agent.column("health/state/critical", "/CheckID").await, "serfHealth");
    assert_eq!(agent.get("agent/members").await.json()[1]["Status"], 4);
    agent.put("session/create", "").await.is(500, "Check 'serfHealth' is in critical state");
    agent.put("agent/force-leave/h1", "").await.is(200, "");
    assert_eq!(agent.column("catalog/nodes", "/Node").await, "127.0.0.1 m1");

    // An agent on a member's machine has that member's name.
    let (key, owner) = (HostName::new("m1").unwrap().alive_key().to_bytes(), v1::put_request::Owner::TtlMs(3_600_000));
    server.kv().put(v1::PutRequest { key, owner: Some(owner), ..Default::default() }).await.unwrap();
    let beside = Web::new(&server.client_port.address().to_string()).with_header("quorate-host", "m1");
    beside.ok("PUT /consul/v1/catalog/register", json!({"Node": "m1", "Address": "10.0.0.2"}).to_string()).await;
    assert_eq!(agent.column("agent/members", "/Name").await, "m1");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(target_os = "macos", ignore = "needs a second loopback address")]
async fn a_session_ends_with_a_check_of_its_own_host() {
    let server = TestServer::single().await;
    let agent = TestAgent::at(&server);
    let hosts = ["127.0.0.11", "127.0.0.12"].map(|source| agent.with_source(source));
    let session = json!({"ServiceChecks": [{"ID": "service:web"}]});
    for host in &hosts {
        register(host, json!({"Name": "web", "Check": ttl("passing")})).await;
        host.put_json("session/create", &session).await.is(200, "ID");
    }
    hosts[0].put("agent/check/fail/service:web", "").await.is(200, "");
    hosts[0].put_json("session/create", &session).await.is(500, "critical state");
    agent.until_column("session/list", "/Node", "127.0.0.12").await;
    assert_eq!(agent.column("session/list", "/ServiceChecks/0/ID").await, "service:web");
    server.stop().await;
}
