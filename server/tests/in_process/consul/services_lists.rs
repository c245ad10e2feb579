//! The lists of `catalog/…` and `health/…`: their JSON, filters and waits, and instances of other APIs.

use quorate_proto::v1::{self, Health};
use serde_json::json;

use super::services::{column, register, service, statuses, ttl};
use super::*;
use crate::discovery_dns::{dig, serve};
use crate::discovery_support::{Registration, client, health, instance, registration_of, resolve};
use crate::harness::TestCluster;

fn filtered(path: &str, filter: &str) -> String {
    let encoded: Vec<String> = filter.bytes().map(|byte| format!("%{byte:02x}")).collect();
    format!("{path}?filter={}", encoded.concat())
}

pub fn keys(object: &Value) -> String {
    object.as_object().unwrap().keys().cloned().collect::<Vec<_>>().join(" ")
}

/// Three instances of `web` on two nodes, and one of `db`.
async fn register_shop(agent: &TestAgent) {
    let (agent, other) = (&agent.on_host("10.0.0.7"), &agent.on_host("Host.example"));
    let weights = json!({"Passing": 5, "Warning": 0});
    let first = json!({"Tags": ["V2", "Ü"], "Meta": {"env": "prod"}, "Weights": weights, "Check": ttl("passing")});
    register(agent, service("web", "a", first)).await;
    register(agent, service("web", "b", json!({"Tags": ["v2"], "Port": 81, "Check": ttl("warning")}))).await;
    register(other, service("web", "c", json!({"Address": "Host.example", "Check": ttl("critical")}))).await;
    register(other, service("db", "d", json!({"Address": "Host.example", "Meta": {"a.b": "c"}}))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_lists_have_the_fields_that_clients_read() {
    let server = TestServer::single().await;
    let agent = TestAgent::at(&server);
    for (path, empty) in
        [("catalog/services", r#"{"consul":[]}"#), ("catalog/service/a", "[]"), ("catalog/node/a", "null")]
    {
        let answer = agent.get(path).await;
        assert!(answer.text() == empty && answer.index() > 0, "{answer:?}");
    }
    // consul-template reads the node of its agent.
    let own = agent.get("agent/self").await.json()["Config"].clone();
    let found = agent.get(&format!("catalog/node/{}", own["NodeName"].as_str().unwrap())).await.json();
    assert_eq!((&found["Node"]["ID"], &found["Services"]), (&own["NodeID"], &json!({})));
    register_shop(&agent).await;
    let entry = agent.get("health/service/web").await.json()[0].clone();
    let (id, at) = (entry["Node"]["ID"].as_str().unwrap(), &entry["Service"]["CreateIndex"]);
    assert_eq!(id.split('-').map(str::len).collect::<Vec<_>>(), [8, 4, 4, 4, 12]);
    let node = json!({"ID": id, "Node": "10.0.0.7", "Address": "10.0.0.7", "Datacenter": "dc1", "TaggedAddresses": {},
        "Meta": {}, "CreateIndex": 1, "ModifyIndex": 1});
    let shown = json!({"ID": "a", "Service": "web", "Tags": ["V2", "Ü"], "Address": "10.0.0.7", "Port": 80,
        "Meta": {"env": "prod"}, "Weights": {"Passing": 5, "Warning": 0}, "EnableTagOverride": false,
        "CreateIndex": at, "ModifyIndex": at});
    let check = json!({"Node": "10.0.0.7", "CheckID": "service:a", "Name": "Service 'web' check", "Status": "passing",
        "Notes": "", "Output": "", "ServiceID": "a", "ServiceName": "web", "ServiceTags": ["V2", "Ü"], "Type": "ttl",
        "Definition": {}, "CreateIndex": at, "ModifyIndex": at});
    assert_eq!((&entry["Node"], &entry["Service"], &entry["Checks"][1]), (&node, &shown, &check));
    assert_eq!(column(&entry["Checks"], "/CheckID"), "serfHealth service:a");
    let flat = json!({"ID": id, "Node": "10.0.0.7", "Address": "10.0.0.7", "Datacenter": "dc1", "TaggedAddresses": {},
        "NodeMeta": {}, "ServiceKind": "", "ServiceID": "a", "ServiceName": "web", "ServiceTags": ["V2", "Ü"],
        "ServiceAddress": "10.0.0.7", "ServicePort": 80, "ServiceMeta": {"env": "prod"},
        "ServiceWeights": {"Passing": 5, "Warning": 0}, "ServiceEnableTagOverride": false,
        "CreateIndex": at, "ModifyIndex": at});
    assert_eq!(agent.get("catalog/service/web").await.json()[0], flat);
    assert_eq!(agent.get("catalog/services").await.json(), json!({"consul": [], "db": [], "web": ["V2", "v2", "Ü"]}));
    assert_eq!(agent.get("catalog/nodes").await.json()[0], node);
    for name in ["10.0.0.7", id] {
        let found = agent.get(&format!("catalog/node/{name}")).await.json();
        assert_eq!((&found["Node"], &found["Services"]["a"], &*keys(&found["Services"])), (&node, &shown, "a b"));
    }
    assert_eq!(agent.get("catalog/node-services/10.0.0.7").await.json()["Services"][0], shown);
    assert_eq!(agent.get("catalog/datacenters").await.json(), json!(["dc1"]));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn parameters_and_filters_select_from_each_list() {
    let server = TestServer::single().await;
    let agent = TestAgent::at(&server);
    register_shop(&agent).await;
    let (web, id, check) = ("health/service/web", "/Service/ID", "/CheckID");
    for (path, pointer, wanted) in [
        (format!("{web}?near=_agent&passing=false&stale="), id, "a b c"),
        (format!("{web}?passing=1"), id, "a"),
        (format!("{web}?tag=v2"), id, "a b"),
        (format!("{web}?tag=V2&tag=%C3%BC"), id, "a"),
        (format!("{web}?tag=v"), id, ""),
        (format!("{web}?node-meta=rack:1"), id, ""),
        ("health/service/no%20such".to_owned(), id, ""),
        (filtered(web, " "), id, "a b c"),
        (filtered(web, "Service.Meta.env != prod"), id, "b c"),
        (filtered(web, r#"Service.Kind == "" and v2 in Service.Tags"#), id, "b"),
        (filtered(web, "Checks.Status == critical or Service.Weights.Passing == 5"), id, "a c"),
        (filtered(web, r#"Node.Node matches "^Host""#) + "&passing", id, ""),
        ("catalog/service/WEB?tag=v2".to_owned(), "/ServiceID", "a b"),
        (filtered("catalog/service/web", "ServicePort == 81"), "/ServiceID", "b"),
        ("catalog/nodes".to_owned(), "/Node", "10.0.0.7 Host.example m1"),
        (filtered("catalog/nodes", "Address contains example"), "/Node", "Host.example"),
        ("health/state/any".to_owned(), check, "serfHealth service:a service:b serfHealth service:c serfHealth"),
        ("health/state/passing".to_owned(), check, "serfHealth service:a serfHealth serfHealth"),
        ("health/state/unknown".to_owned(), check, ""),
        (filtered("health/state/any", "V2 in ServiceTags"), check, "service:a"),
        ("health/node/host.EXAMPLE".to_owned(), check, "serfHealth service:c"),
        ("health/node/none".to_owned(), check, ""),
        (filtered("health/checks/web", "Status != passing"), check, "service:b service:c"),
    ] {
        assert_eq!(column(&agent.get(&path).await.json(), pointer), wanted, "{path}");
    }
    for (path, pointer, wanted) in [
        (filtered("catalog/services", r#"ServiceMeta["a.b"] == c"#), "", "db"),
        ("catalog/services?node-meta=rack:1".to_owned(), "", ""),
        (filtered("catalog/node/Host.example", "Service == db"), "/Services", "d"),
        (filtered("agent/services", "V2 not in Tags"), "", "b"),
        (filtered("agent/checks", "ServiceID == b"), "", "service:b"),
    ] {
        assert_eq!(keys(agent.on_host("10.0.0.7").get(&path).await.json().pointer(pointer).unwrap()), wanted, "{path}");
    }
    let tags = agent.get(&filtered("catalog/services", "ServiceID == b")).await.json();
    assert_eq!(tags, json!({"web": ["v2"]}));

    // Another thread writes a long list.
    let many = (0..150).map(|id| register(&agent, service("many", &format!("m{id}"), json!({"Port": 1 + id % 2}))));
    futures::future::join_all(many).await;
    let found = agent.get(&filtered("health/service/many", "Service.Port == 2")).await;
    assert_eq!(found.json().as_array().unwrap().len(), 75);
    assert_eq!(found.index(), agent.get("catalog/services").await.index());
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_query_at_any_member_waits_for_a_change_of_its_service() {
    let cluster = TestCluster::start().await;
    let [one, other] = cluster.followers().await;
    let (writer, reader) = (TestAgent::at(one), TestAgent::at(other));
    let definition = service("web", "w", json!({"Check": ttl("passing")}));
    register(&writer, definition.clone()).await;
    register(&writer, service("web2", "x", json!({"Check": ttl("passing")}))).await;
    let paths = ["health/service/web?passing", "health/checks/WEB", "catalog/service/web?stale"];
    let mut index = reader.get(paths[0]).await.index();
    for (step, change) in
        ["check/warn/service:w", "service/maintenance/w?enable=true", "service/deregister/w"].iter().enumerate()
    {
        let mut waiting = Vec::new();
        for path in paths {
            waiting.push(reader.begin_wait(path, index).await);
        }
        if step == 0 {
            writer.put("agent/check/pass/service:w", "").await.is(200, "");
            register(&writer, definition.clone()).await;
        }
        let all = reader.begin_wait("health/state/any", reader.get("health/state/any").await.index()).await;
        assert!(writer.put("kv/web", step.to_string()).await.is_true());
        writer.put(&format!("agent/check/pass/service:x?note={step}"), "").await.is(200, "");
        all.answer().await.is(200, &format!(r#""Output":"{step}""#));
        assert_eq!(reader.get(paths[0]).await.index(), index, "other changes leave the index");

        // An answer to any earlier write would have a lower index.
        writer.put(&format!("agent/{change}"), "").await.is(200, "");
        let changed = writer.get(paths[0]).await.index();
        assert!(changed > index);
        for (path, query) in paths.iter().zip(waiting) {
            let answer = query.answer().await;
            assert_eq!((answer.index(), answer.json()), (changed, writer.get(path).await.json()), "{path}");
        }
        index = changed;
    }
    let (first, names) = (reader.begin_wait(paths[0], index).await, reader.begin_wait("catalog/services", index).await);
    register(&writer, definition).await;
    assert_eq!(column(&first.answer().await.json(), "/Service/ID"), "w");
    assert_eq!(keys(&names.answer().await.json()), "consul web web2");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_instance_of_this_door_is_in_the_native_api_and_in_dns() {
    let server = TestServer::single().await;
    let (agent, dns) = (TestAgent::at(&server), serve(&server));
    let more = json!({"Tags": ["v2"], "Meta": {"zone": "eu-1"}, "Weights": {"Passing": 7}, "Check": ttl("passing")});
    register(&agent, service("Web", "pg/p1", more)).await;
    let found = resolve(&server, v1::ResolveRequest { service: "web".into(), ..Default::default() }).await;
    let [native] = &found.instances[..] else { panic!("{found:?}") };
    assert_eq!((&*native.address, native.weight, &*native.zone), ("10.0.0.7", 700, "eu-1"));
    assert!(native.id.starts_with("pg-p1-") && native.checks[0].id == "service:pg/p1", "{native:?}");
    let records = async || dig(dns, "v2.web.service.q.example SRV").await.answers();
    assert_eq!(records().await, ["1 7 80 0a000007.addr.q.example."]);
    agent.put("agent/check/fail/service:pg/p1?note=full", "").await.is(200, "");
    assert_eq!(health(&server, "web", &native.id).await, (Health::Critical, "full".to_owned()));
    assert_eq!(records().await, [""; 0]);

    // A native report answers the TTL checks, and its own health is one more check.
    let (service, id) = ("web".to_owned(), native.id.clone());
    let report = v1::ReportHealthRequest { service, id, health: Health::Warning.into(), ..Default::default() };
    client(&server).report_health(report).await.unwrap();
    assert_eq!(statuses(&agent, "web").await, format!("quorate:web:{}=warning service:pg/p1=passing", native.id));
    assert_eq!(agent.get("health/service/web?passing").await.json(), json!([]));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_instance_of_another_api_is_listed_but_the_agent_does_not_own_it() {
    let server = TestServer::single().await;
    let agent = TestAgent::at(&server);
    let mut stream = Registration::open(&server).await;
    let native = v1::Instance { zone: "eu-1".into(), tags: vec!["urlprefix-/".into()], ..instance("web", "a") };
    stream.register(v1::RegisterInstance { ttl_ms: 3_600_000, ..registration_of(native) }).await;
    // Programs may also write documents as keys, and not all of them can be read.
    for (key, document) in [("db/a", r#"{"address":"10.0.0.1:5432","health":"warning"}"#), ("db/broken", "{")] {
        assert!(agent.put(&format!("kv/services/{key}"), document).await.is_true());
    }
    assert_eq!(agent.get("catalog/services").await.json(), json!({"consul": [], "db": [], "web": ["urlprefix-/"]}));
    let entry = &agent.get("health/service/web?passing").await.json()[0];
    assert_eq!((&entry["Service"]["ID"], &entry["Service"]["Meta"]), (&json!("a"), &json!({"zone": "eu-1"})));
    assert_eq!(entry["Checks"][1]["ServiceTags"], json!(["urlprefix-/"]));
    assert_eq!(statuses(&agent, "web").await, "quorate:web:a=passing");
    assert_eq!(statuses(&agent, "db").await, "quorate:db:a=warning");
    assert_eq!(keys(&agent.get("catalog/node/10.0.0.1").await.json()["Services"]), "a web:a");

    assert_eq!(agent.get("agent/services").await.json(), json!({}));
    agent.get("agent/health/service/name/web").await.is(404, "[]");
    for path in ["service/deregister/a", "service/maintenance/a?enable=true", "check/fail/quorate:web:a"] {
        agent.put(&format!("agent/{path}"), "").await.is(404, "Unknown");
    }
    agent.put_json("agent/service/register", &service("web", "a", json!({}))).await.is(500, "lease");

    let (service, id, note) = ("web".to_owned(), "a".to_owned(), "new disk".to_owned());
    let request = v1::SetMaintenanceRequest { service, id, note, on: true };
    client(&server).set_maintenance(request).await.unwrap();
    assert_eq!(statuses(&agent, "web").await, "_service_maintenance:a=critical quorate:web:a=critical");
    let gone = agent.begin_wait("health/service/web", agent.get("health/service/web").await.index()).await;
    stream.leave().await;
    assert_eq!(gone.answer().await.json(), json!([]));
    server.stop().await;
}
