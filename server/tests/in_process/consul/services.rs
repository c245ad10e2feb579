//! Registration through `agent/…`: the bodies of real clients, checks, maintenance, conflicts and refusals.
//!
//! Invariants:
//! - Each check that connects has a listener of the test as its target.

use serde_json::json;
use tokio::net::TcpListener;

use super::*;
use crate::discovery_checks::HealthEndpoint;

pub async fn register(agent: &TestAgent, definition: Value) {
    agent.put_json("agent/service/register", &definition).await.is(200, "");
}

/// A definition without checks, with `more` fields.
pub fn service(name: &str, id: &str, more: Value) -> Value {
    let mut definition = json!({"Name": name, "ID": id, "Address": "10.0.0.7", "Port": 80});
    let Value::Object(more) = more else { panic!("{more} is no object") };
    definition.as_object_mut().unwrap().extend(more);
    definition
}

pub fn ttl(status: &str) -> Value {
    json!({"TTL": "1h", "Status": status})
}

/// The text at `pointer` in each element of a list, with spaces between them.
pub fn column(list: &Value, pointer: &str) -> String {
    let texts = list.as_array().unwrap().iter().map(|element| element.pointer(pointer).unwrap().as_str().unwrap());
    texts.collect::<Vec<_>>().join(" ")
}

/// The checks of a service, as `id=status`.
pub async fn statuses(agent: &TestAgent, name: &str) -> String {
    statuses_in(&agent.get(&format!("health/checks/{name}")).await.json())
}

fn statuses_in(checks: &Value) -> String {
    let shown = |check: &Value| format!("{}={}", check["CheckID"].as_str().unwrap(), check["Status"].as_str().unwrap());
    checks.as_array().unwrap().iter().map(shown).collect::<Vec<_>>().join(" ")
}

/// Follows the checks of a service with blocking queries.
async fn until_statuses(agent: &TestAgent, name: &str, wanted: &str) {
    let mut answer = agent.get(&format!("health/checks/{name}")).await;
    while statuses_in(&answer.json()) != wanted {
        let index = answer.index();
        answer = agent.get(&format!("health/checks/{name}?index={index}&wait=40s")).await;
        assert!(answer.index() > index, "expected {wanted}: {}", answer.text());
    }
}

/// The client, its body, and the ids and types of the checks that result. `PORT` is a port on 127.0.0.1.
#[rustfmt::skip]
const CLIENTS: &[(&str, &str, &str, &str)] = &[
    ("Spring", r#"{"ID":"Order-Service-8080","Name":"Order-Service","Tags":[],"Address":"localhost","Meta":{"secure":"false","management.port":"81"},"Port":8080,
        "Check":{"Interval":"10s","HTTP":"http://127.0.0.1:PORT/actuator/health","Header":{},"TLSSkipVerify":false,"Status":"passing"}}"#, "service:Order-Service-8080", "http"),
    ("Fabio", r#"{"ID":"fabio-h1-9998","Name":"fabio","Address":"127.0.0.1","Port":9998,"Check":null,"Checks":[
        {"CheckID":"fabio-h1-9998-ttl","TTL":"15s","DeregisterCriticalServiceAfter":"1m0s"},
        {"HTTP":"http://[127.0.0.1]:PORT/health","Interval":"1s","Timeout":"3s","TLSSkipVerify":true}]}"#, "fabio-h1-9998-ttl service:fabio-h1-9998:2", "ttl http"),
    ("Patroni", r#"{"name":"pg","id":"pg/p1","address":"127.0.0.1","port":5432,"tags":["primary","master"],"enabletagoverride":true,
        "check":{"http":"https://127.0.0.1:PORT/primary","interval":"5s","DeregisterCriticalServiceAfter":"150.0s","TLSServerName":"p1.example"}}"#, "service:pg/p1", "http"),
    ("Vault", r#"{"ID":"vault:fd00::7:8200","Name":"vault","Tags":["standby"],"Port":8200,"Address":"fd00::7","Meta":{"external-source":"vault"},"Check":null,"Checks":null}"#, "", ""),
    ("Kratos", r#"{"ID":"h1.example","Name":"shop.cart_v1","Tags":["version="],"Port":9000,"Address":"127.0.0.1","Check":null,
        "TaggedAddresses":{"grpc":{"Address":"grpc://127.0.0.1:9000?isSecure=false","Port":9000}},
        "Checks":[{"Interval":"10s","Timeout":"5s","TCP":"127.0.0.1:PORT"},{"CheckID":"service:h1.example","TTL":"20s"}]}"#, "service:h1.example service:h1.example:1", "ttl tcp"),
    ("go-micro", r#"{"ID":"go.micro.greeter-1f0c","Name":"go.micro.greeter","Tags":["e-LONG"],"Port":4000,"Address":"web_1.example.",
        "Check":{"TTL":"1m30s","DeregisterCriticalServiceAfter":"1m35s"},"Checks":null}"#, "service:go.micro.greeter-1f0c", "ttl"),
    ("Consul.NET", r#"{"ID":"Api_1 (ü)","Name":"My_Api","Port":5000,"Address":"127.0.0.1","EnableTagOverride":false,"Check":{"TLSSkipVerify":false,"GRPCUseTLS":false},
        "Checks":[{"GRPC":"127.0.0.1:PORT/shop.Cart","GRPCUseTLS":true,"Interval":"10000ms","Timeout":"300000ms","Method":"","DeregisterCriticalServiceAfter":"5000ms"}]}"#, "service:Api_1 (ü)", "grpc"),
    ("whole structures", r#"{"Kind":"","ID":"all-1","Name":"all","Port":1,"Address":"127.0.0.1","Tags":null,"Meta":null,"Weights":{"Passing":0,"Warning":0},"Namespace":"default",
        "Connect":{"Native":false,"SidecarService":null},"Proxy":{"MeshGateway":{},"Expose":{},"LocalServicePort":0},"Token":"","Later":1,
        "Check":{"CheckID":"","HTTP":"http://127.0.0.1:PORT","Method":"get","Header":null,"Body":"","TCP":"","TTL":"0s","Timeout":"","Interval":500000000,"ScriptArgs":[],"Shell":""}}"#, "service:all-1", "http"),
];

#[tokio::test(flavor = "multi_thread")]
async fn each_client_registers_in_its_own_spelling_and_finds_what_it_wrote() {
    let server = TestServer::single().await;
    let (agent, endpoint) = (TestAgent::at(&server), HealthEndpoint::start().await);
    for (client, body, ids, kinds) in CLIENTS {
        let body = body.replace("PORT", &endpoint.address.port().to_string()).replace("LONG", &"7f".repeat(900));
        let answer = agent.put("agent/service/register", body.clone()).await;
        assert_eq!((answer.status, answer.text().as_str()), (200, ""), "{client}");
        let sent: Value = serde_json::from_str(&body).unwrap();
        let sent = |name: &str| sent.get(name).or(sent.get(name.to_lowercase())).filter(|value| !value.is_null());
        let name = sent("Name").unwrap().as_str().unwrap();
        let shown = &agent.get(&format!("health/service/{}", name.to_uppercase())).await.json()[0]["Service"];
        assert_eq!(shown["Service"], name, "{client}");
        for field in ["ID", "Address", "Port", "Tags", "Meta", "TaggedAddresses", "EnableTagOverride"] {
            assert!(sent(field).is_none_or(|sent| *sent == shown[field]), "{client}: {field} in {shown}");
        }
        let checks = agent.get(&format!("health/checks/{name}")).await.json();
        assert_eq!((&*column(&checks, "/CheckID"), &*column(&checks, "/Type")), (*ids, *kinds), "{client}");
    }
    assert_eq!(agent.get("agent/services").await.json().as_object().unwrap().len(), CLIENTS.len());
    for id in ["pg/p1", "vault%3Afd00::7:8200", "Api_1%20(%C3%BC)"] {
        agent.get(&format!("agent/service/{id}")).await.is(200, "Weights");
        agent.put(&format!("agent/service/deregister/{}", id.replace('/', "%2F")), "").await.is(200, "");
        agent.get(&format!("agent/service/{id}")).await.is(404, "Unknown service ID");
        agent.put(&format!("agent/service/deregister/{id}"), "").await.is(404, "Unknown service ID");
    }

    // The defaults are the name as the id, and the address of the caller.
    register(&agent, json!({"Name": "bare", "Port": 80, "Tags": ["b", "", "a", "b", null]})).await;
    let own = agent.get("agent/self").await.json();
    assert!(own.as_object().unwrap().values().all(Value::is_object), "{own}");
    let entry = &agent.get("health/service/bare").await.json()[0];
    assert_eq!((&entry["Service"]["ID"], &entry["Service"]["Tags"]), (&json!("bare"), &json!(["b", "", "a", "b", ""])));
    assert_eq!((&entry["Node"]["Address"], &own["Member"]["Addr"]), (&json!("127.0.0.1"), &json!("127.0.0.1")));
    assert_eq!(entry["Service"]["Address"], "");
    assert_eq!((&entry["Node"]["ID"], &entry["Node"]["Node"]), (&own["Config"]["NodeID"], &own["Config"]["NodeName"]));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_named_check_has_its_status_and_outlasts_a_new_registration() {
    let server = TestServer::single().await;
    let agent = TestAgent::at(&server);
    let named = json!({"CheckID": "disk", "Name": "Disk", "Notes": "of /var", "TTL": "1h"});
    register(&agent, service("web", "w", json!({"Check": ttl("passing"), "Checks": [named, ttl("Warning")]}))).await;
    assert_eq!(statuses(&agent, "web").await, "disk=critical service:w:1=passing service:w:3=warning");
    agent.put("agent/check/warn/disk?note=90+%25", "").await.is(200, "");
    agent.put("agent/check/fail/service:w:1", "").await.is(200, "");
    let update = json!({"status": "passing", "output": "ü".repeat(5_000)});
    agent.put_json("agent/check/update/service:w:3", &update).await.is(200, "");
    let added = json!({"ID": "w:sealed", "Name": "Sealed", "ServiceID": "w", "TTL": "1h", "Status": "passing"});
    agent.put_json("agent/check/register", &added).await.is(200, "");
    agent.put_json("agent/check/register", &json!({"name": "x", "service_id": "w", "ttl": "1h"})).await.is(200, "");
    let reported = "disk=warning service:w:1=critical service:w:3=passing w:sealed=passing x=critical";
    assert_eq!(statuses(&agent, "web").await, reported);
    let checks = agent.get("agent/checks").await.json();
    let disk = ["Name", "Notes", "Output", "ServiceID", "ServiceName"].map(|field| checks["disk"][field].clone());
    assert_eq!(disk, ["Disk", "of /var", "90 %", "w", "web"]);
    assert_eq!(checks["service:w:3"]["Name"], "Service 'web' check");
    assert_eq!(checks["service:w:3"]["Output"], "ü".repeat(512));

    // Vault registers again without its check whenever its tags change.
    register(&agent, service("web", "w", json!({"Tags": ["active"], "Check": named}))).await;
    assert_eq!(statuses(&agent, "web").await, reported);
    assert_eq!(agent.get("agent/checks").await.json()["x"]["ServiceTags"], json!(["active"]));
    agent.put("agent/check/deregister/x", "").await.is(200, "");
    agent.put("agent/check/deregister/x", "").await.is(404, "Unknown check ID \"x\"");
    let replacing = service("web", "w", json!({"Checks": [ttl("passing"), named]}));
    agent.put_json("agent/service/register?replace-existing-checks=true", &replacing).await.is(200, "");
    assert_eq!(statuses(&agent, "web").await, "disk=warning service:w:1=critical");
    agent.put("agent/check/pass/w:sealed", "").await.is(404, "Unknown check ID");
    agent.put("agent/service/deregister/w", "").await.is(200, "");
    agent.put("agent/check/pass/disk", "").await.is(404, "Unknown check ID");
    assert_eq!(agent.get("agent/checks").await.json(), json!({}));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_cluster_makes_the_checks_and_ends_a_ttl_without_a_report() {
    let server = TestServer::single().await;
    let agent = TestAgent::at(&server);
    let expiry = async {
        let short = json!({"CheckID": "short", "TTL": "1s", "Status": "passing"});
        register(&agent, service("job", "j", json!({"Checks": [short, ttl("passing")]}))).await;
        until_statuses(&agent, "job", "service:j:2=passing short=critical").await;
        let failed = agent.get("health/checks/job").await.index();
        agent.put("agent/check/warn/short", "").await.is(200, "");
        until_statuses(&agent, "job", "service:j:2=passing short=critical").await;
        assert!(agent.get("health/checks/job").await.index() > failed, "the report has counted");
    };
    let http = async {
        let endpoint = HealthEndpoint::start().await;
        let check = json!({"CheckID": "h", "HTTP": format!("http://{}/", endpoint.address), "Interval": "100ms"});
        register(&agent, service("web", "w", json!({"Address": endpoint.address.ip(), "Check": check}))).await;
        for (status, wanted) in [(200, "h=passing"), (429, "h=warning"), (503, "h=critical")] {
            endpoint.respond_with(status);
            until_statuses(&agent, "web", wanted).await;
        }
        agent.get("health/state/critical").await.is(200, "HTTP 503");
        agent.put("agent/check/pass/h", "").await.is(400, "TTL");
    };
    let tcp = async {
        // Only the address of the instance has this listener, so the check passes only if it goes there.
        let listener = TcpListener::bind(quorate_tests::address::free()).await.unwrap();
        let at = listener.local_addr().unwrap();
        register(&agent, service("db", "d", json!({"Address": at.ip()}))).await;
        let check = json!({"Name": "t", "ServiceID": "d", "TCP": format!("localhost:{}", at.port()), "Interval": "1s"});
        agent.put_json("agent/check/register", &check).await.is(200, "");
        until_statuses(&agent, "db", "t=passing").await;
        drop(listener);
        until_statuses(&agent, "db", "t=critical").await;
    };
    tokio::join!(expiry, http, tcp);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn maintenance_is_a_critical_check_and_the_agent_tells_health_by_its_status() {
    let server = TestServer::single().await;
    let agent = TestAgent::at(&server);
    let definition = service("web", "a", json!({"Check": ttl("passing")}));
    register(&agent, definition.clone()).await;
    register(&agent, service("web", "b", json!({}))).await;
    let health_is = async |status: u16, word: &str| {
        for path in ["id/a", "name/web"] {
            agent.get(&format!("agent/health/service/{path}?format=text")).await.is(status, word);
        }
        let one = agent.get("agent/health/service/id/a?format=json").await;
        assert_eq!((one.status, &one.any_json()["AggregatedStatus"]), (status, &json!(word)));
        let all = agent.get("agent/health/service/name/web").await.any_json();
        assert_eq!((column(&all, "/AggregatedStatus"), &all[0]), (format!("{word} passing"), &one.any_json()));
        let passing = agent.get("health/service/web?passing").await.json();
        assert_eq!(column(&passing, "/Service/ID"), if status == 200 { "a b" } else { "b" });
    };
    for (report, status, word) in [("warn", 429, "warning"), ("fail", 503, "critical"), ("pass", 200, "passing")] {
        agent.put(&format!("agent/check/{report}/service:a"), "").await.is(200, "");
        health_is(status, word).await;
    }
    agent.get("agent/health/service/id/c").await.is(404, "Unknown service ID");
    agent.get("agent/health/service/name/none").await.is(404, "[]");

    for end in ["service/maintenance/a?enable=false", "check/deregister/_service_maintenance:a"] {
        agent.put("agent/service/maintenance/a?enable=true&reason=new+disk", "").await.is(200, "");
        register(&agent, definition.clone()).await;
        health_is(503, "maintenance").await;
        assert_eq!(statuses(&agent, "web").await, "_service_maintenance:a=critical service:a=passing");
        assert_eq!(agent.get("agent/checks").await.json()["_service_maintenance:a"]["Notes"], "new disk");
        agent.put(&format!("agent/{end}"), "").await.is(200, "");
        health_is(200, "passing").await;
    }
    agent.put("agent/service/maintenance/a?enable=1", "").await.is(200, "");
    agent.get("agent/checks").await.is(200, "no reason was provided");
    agent.put("agent/service/deregister/a", "").await.is(200, "");
    agent.put("agent/service/maintenance/a?enable=false", "").await.is(404, "Unknown service ID");
    register(&agent, definition).await;
    health_is(200, "passing").await;
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_id_moves_to_another_name_but_not_away_from_a_working_host() {
    let server = TestServer::single().await;
    let agent = TestAgent::at(&server);
    let at = |address: &str| service("web", "web-8080", json!({"Address": address, "Check": ttl("passing")}));
    let addresses = async || column(&agent.get("catalog/service/web").await.json(), "/ServiceAddress");
    register(&agent, service("web", "web-8080", json!({"Address": "10.0.0.9"}))).await;
    register(&agent, at("10.0.0.7")).await;
    let refused = agent.put_json("agent/service/register", &at("10.0.0.8")).await;
    refused.is(500, "10.0.0.7");
    refused.is(500, "10.0.0.8");
    assert_eq!(addresses().await, "10.0.0.7");
    agent.put("agent/check/fail/service:web-8080", "").await.is(200, "");
    register(&agent, at("[fd00::8]")).await;
    assert_eq!(addresses().await, "fd00::8");
    assert_eq!(statuses(&agent, "web").await, "service:web-8080=passing");

    let thief = service("db", "d", json!({"Check": {"CheckID": "service:web-8080", "TTL": "1h"}}));
    agent.put_json("agent/service/register", &thief).await.is(500, "service:web-8080");
    let left = agent.begin_wait("health/service/web", agent.get("health/service/web").await.index()).await;
    register(&agent, service("Shop", "web-8080", json!({"Address": "fd00::8"}))).await;
    assert_eq!(left.answer().await.json(), json!([]));
    assert_eq!(agent.get("catalog/services").await.json(), json!({"Shop": [], "consul": []}));
    agent.put("agent/check/warn/service:web-8080", "").await.is(200, "");
    assert_eq!(statuses(&agent, "shop").await, "service:web-8080=warning");
    server.stop().await;
}

/// Fields of a service, and a part of the refusal.
const WRONG_SERVICES: &[(&str, &str)] = &[
    (r#"{"Name":""}"#, "Missing service name"),
    (r#"{"Name":"a b"}"#, "\"a b\""),
    (r#"{"Name":"a..b"}"#, "DNS"),
    (r#"{"Port":65536}"#, "Port: "),
    (r#"{"Tags":"a"}"#, "Tags: "),
    (r#"{"Weights":{"Passing":-1}}"#, "Weights: Passing: "),
    (r#"{"Address":"0.0.0.0"}"#, "Invalid service address"),
    (r#"{"Address":"[::]"}"#, "Invalid service address"),
    (r#"{"Address":"http://web"}"#, "only an IP address or a host name"),
    (r#"{"Address":"web:80"}"#, "only an IP address or a host name"),
    (r#"{"Address":"1.2.3"}"#, "neither an IP address nor a host name"),
    (r#"{"Kind":"connect-proxy"}"#, "leave out Kind"),
    (r#"{"Connect":{"Native":true}}"#, "leave out Connect"),
    (r#"{"Connect":{"sidecar_service":{}}}"#, "leave out Connect"),
    (r#"{"Proxy":{"DestinationServiceName":"db"}}"#, "leave out Proxy"),
    (r#"{"Partition":"a"}"#, "Invalid Partition"),
    (r#"{"Checks":[{}]}"#, "needs TTL, or Interval"),
    (r#"{"Check":{"TimeToLive":"1h","DeregisterCriticalServiceAfter":"1h"}}"#, "needs TTL, or Interval"),
    (r#"{"Checks":[{"CheckID":"a","TTL":"1h"},{"CheckID":"a","TTL":"1h"}]}"#, "\"a\""),
    (r#"{"Check":{"ScriptArgs":["true"]}}"#, "ScriptArgs is set"),
];

/// Fields of a check, and a part of the refusal. `AT` is an address with a port.
const WRONG_CHECKS: &[(&str, &str)] = &[
    (r#""Notes":"a""#, "needs TTL, or Interval"),
    (r#""TCP":"AT""#, "needs TTL, or Interval"),
    (r#""TTL":"1h","Interval":"1h""#, "Interval and TTL cannot both"),
    (r#""TTL":"10""#, "TTL: \"10\" is no duration"),
    (r#""TTL":"1h","Status":"maintenance""#, "Invalid check status: 'maintenance'"),
    (r#""TTL":"1h","CheckID":"serfHealth""#, "fixed meaning"),
    (r#""TTL":"1h","ID":"_service_maintenance:w""#, "fixed meaning"),
    (r#""Interval":"1h","HTTP":"AT/health""#, "URL"),
    (r#""Interval":"1h","TCP":"nothing""#, "host:port"),
    (r#""Interval":"1h","HTTP":"http://AT","Method":"POST""#, "leave out Method"),
    (r#""Interval":"1h","HTTP":"http://AT","Header":{"a":["b"]}"#, "leave out Header"),
    (r#""Interval":"1h","HTTP":"http://AT","Body":"a""#, "leave out Body"),
    (r#""Interval":"1h","TCP":"AT","TCPUseTLS":true"#, "leave out TCPUseTLS"),
    (r#""Interval":"1h","Args":["true"]"#, "members run no programs"),
    (r#""Interval":"1h","docker_container_id":"a""#, "DockerContainerID is set"),
    (r#""Interval":"1h","UDP":"AT""#, "UDP is set"),
    (r#""Interval":"1h","H2PING":"AT""#, "H2PING is set"),
    (r#""AliasService":"db""#, "AliasService is set"),
];

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_request_is_refused_with_its_cause_and_changes_nothing() {
    let server = TestServer::single().await;
    let (agent, endpoint) = (TestAgent::at(&server), HealthEndpoint::start().await);
    register(&agent, service("web", "w", json!({"Check": ttl("passing")}))).await;
    let before = agent.get("health/state/any").await.index();
    for (fields, cause) in WRONG_SERVICES {
        let definition = service("web", "w", serde_json::from_str(fields).unwrap());
        agent.put_json("agent/service/register", &definition).await.is(400, cause);
    }
    for (fields, cause) in WRONG_CHECKS {
        let check =
            format!(r#"{{"Name":"c","ServiceID":"w",{}}}"#, fields.replace("AT", &endpoint.address.to_string()));
        let definition = service("web", "w", json!({"Check": serde_json::from_str::<Value>(&check).unwrap()}));
        agent.put_json("agent/service/register", &definition).await.is(400, cause);
        agent.put("agent/check/register", check).await.is(400, cause);
    }
    for (more, cause) in [
        (json!({"Checks": vec![ttl("passing"); 17]}), "at most 16"),
        (json!({"Tags": (0..257).map(|tag| tag.to_string()).collect::<Vec<_>>()}), "at most 256"),
    ] {
        agent.put_json("agent/service/register", &service("web", "w", more)).await.is(400, cause);
    }
    for (path, body, status, cause) in [
        ("service/register", "[]", 400, "Request decode failed"),
        ("service/deregister/", "", 400, "Missing service ID"),
        ("service/maintenance/w", "", 400, "Missing value for enable"),
        ("service/maintenance/w?enable=", "", 400, "Invalid value for enable"),
        ("service/maintenance/w?enable=yes", "", 400, "Invalid value for enable"),
        ("check/register", r#"{"TTL":"1h","ServiceID":"w"}"#, 400, "Missing check name"),
        ("check/register", r#"{"TTL":"1h","Name":"c"}"#, 400, "set ServiceID"),
        ("check/register", r#"{"TTL":"1h","Name":"c","ServiceID":"web"}"#, 404, "Unknown service ID \"web\""),
        ("check/update/service:w", "", 400, "Invalid check status: ''"),
        ("check/fail/", "", 400, "Missing check ID"),
    ] {
        agent.put(&format!("agent/{path}"), body).await.is(status, cause);
    }
    for (path, status, cause) in [
        ("health/service/", 400, "Missing service name"),
        ("health/state/", 400, "Missing check state"),
        ("catalog/node/", 400, "Missing node name"),
        ("health/service/web?passing=yes", 400, "passing"),
        ("health/service/none?index=99999&filter=Service.Colour==red", 400, "Invalid filter"),
        ("agent/service/w?hash=1", 501, "?index"),
    ] {
        agent.get(path).await.is(status, cause);
    }
    assert_eq!(agent.get("health/state/any").await.index(), before);
    server.stop().await;
}
