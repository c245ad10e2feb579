//! Each API shows the ports, the scheme and the URLs of an instance that another API has registered.

use quorate_proto::v1;

use super::*;
use crate::consul::TestAgent;
use crate::discovery_support::{self as native, register_permanently};

async fn resolved(server: &TestServer, service: &str) -> Value {
    let found = native::resolve(server, v1::ResolveRequest { service: service.into(), ..Default::default() }).await;
    json!([found.instances[0].port, found.instances[0].metadata])
}

#[tokio::test(flavor = "multi_thread")]
async fn named_ports_are_carried_or_refused() {
    let server = TestServer::single().await;
    let (registry, agent) = (TestRegistry::at(&server), TestAgent::at(&server));
    let named = |name: &str, port: u16, default: bool| json!({"Name": name, "Port": port, "Default": default});
    let register = async |port: u16, ports: &Value| {
        agent.put_json("agent/service/register", &json!({"Name": "web", "Port": port, "Ports": ports})).await
    };
    let ports = json!([named("admin", 81, false), named("http", 80, true)]);
    register(0, &ports).await.is(200, "");
    register(81, &ports).await.is(400, "leave out Port");
    for (wrong, cause) in [
        (json!([named("a", 1, false)]), "exactly one"),
        (json!([named("a", 1, true), named("b", 2, true)]), "exactly one"),
        (json!([named("a", 1, true), named("a", 2, false)]), "its own Name"),
        (json!([named("a", 0, true)]), "and a Port"),
    ] {
        register(0, &wrong).await.is(400, cause);
    }
    let flat = agent.get("catalog/service/web?filter=ServicePorts.Name==admin").await.json();
    assert_eq!(json!([flat[0]["ServicePort"], flat[0]["ServicePorts"]]), json!([80, ports]));
    let metadata = json!({"port.admin": "81", "port.http": "80"});
    assert_eq!(resolved(&server, "web").await, json!([80, metadata]));
    assert_eq!(registry.get("apps/web/web").await["instance"]["metadata"], metadata);
    let stored = agent.get("kv/services/web/web?raw").await.json();
    assert_eq!(stored["consul_endpoints"], json!({"ports": ports, "socket_path": ""}));
    register(82, &Value::Null).await.is(200, "");
    assert_eq!(resolved(&server, "web").await, json!([82, {}]));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tls_and_urls_are_carried() {
    let server = TestServer::single().await;
    let (registry, agent) = (TestRegistry::at(&server), TestAgent::at(&server));
    registry.register("pay", "a", json!({"securePort": {"$": 443, "@enabled": true}, "metadata": {}})).await;
    assert_eq!(resolved(&server, "pay").await, json!([443, {"secure": "true"}]));
    assert_eq!(agent.get("health/service/pay").await.json()[0]["Service"]["Meta"]["secure"], "true");
    assert_eq!(registry.get("apps/pay/a").await["instance"]["metadata"], json!({}));

    let urls = async |id: &str| {
        let shown = registry.get(&format!("apps/api/{id}")).await["instance"].take();
        json!([shown["homePageUrl"], shown["healthCheckUrl"], shown["secureHealthCheckUrl"]])
    };
    register_permanently(&server, native::instance("api", "a")).await;
    assert_eq!(urls("a").await, json!(["http://10.0.0.1:80/", "http://10.0.0.1:80/actuator/health", null]));
    let meta = json!({"secure": "True", "management.port": "81", "management.context-path": "/"});
    let secure = json!({"Name": "api", "ID": "b", "Address": "::1", "Port": 80, "Meta": meta});
    agent.put_json("agent/service/register", &secure).await.is(200, "");
    assert_eq!(urls("b").await, json!(["https://[::1]:80/", "https://[::1]:81/health", "https://[::1]:81/health"]));
    let url = format!("http://{}/v1/status/leader", agent.address());
    let checked = json!({"Name": "api", "ID": "c", "Port": 80, "Check": {"HTTP": url, "Interval": "1h"}});
    agent.put_json("agent/service/register", &checked).await.is(200, "");
    assert_eq!(urls("c").await[1], url);
    server.stop().await;
}
