//! The shapes of answers, the rules for status and leases, and one registry for all doors.

use quorate_proto::v1;
use quorate_services::{Health, Maintenance, Reported};

use super::*;
use crate::consul::TestAgent;
use crate::discovery_dns::{self, dig};
use crate::discovery_support::{self as native, register_permanently};

#[tokio::test(flavor = "multi_thread")]
async fn an_instance_keeps_its_fields_in_both_formats() {
    let server = TestServer::single().await;
    let registry = TestRegistry::at(&server);
    assert_eq!(registry.summary("apps").await, "");
    let fields = json!({
        "securePort": {"$": 443, "@enabled": "true"}, "port": {"$": 80, "@enabled": "false"}, "countryId": 2,
        "metadata": {"zone": "z", "a_b/c": "<\"&>", "empty": ""}, "vipAddress": "a,b", "secureVipAddress": "s",
        "dataCenterInfo": {"@class": "com.netflix.appinfo.AmazonInfo", "name": "Amazon", "metadata": {"ami-id": "1"}},
        "homePageUrl": "http://h.invalid/?a&b", "lastDirtyTimestamp": "7", "overriddenStatus": "UP",
    });
    registry.register("Web", "h:web/80", fields.clone()).await;
    let shown = registry.get("v2/apps/wEb/h%3Aweb%2F80/").await;
    for (field, value) in fields.as_object().unwrap() {
        assert_eq!(&shown["instance"][field], value, "{field}");
    }
    assert_eq!(registry.get("instances/h:web%2F80").await, shown);
    assert_eq!(
        registry.get("apps/web").await,
        json!({"application": {"name": "WEB", "instance": [shown["instance"]]}})
    );
    for (path, is_listed) in [("apps/?regions=x", true), ("vips/b", true), ("svips/s", true), ("vips/s", false)] {
        assert_eq!(registry.summary(path).await, if is_listed { "UP_1_ WEB/h:web/80" } else { "" }, "{path}");
    }
    let stored = native::resolve(&server, v1::ResolveRequest { service: "web".into(), ..Default::default() }).await;
    assert_eq!((stored.instances[0].port, &*stored.instances[0].zone), (443, "z"));

    let xml = registry.plain().send("GET instances/h:web%2F80", "").await;
    xml.is(200, "<a__b_.002fc>&lt;\"&amp;&gt;</a__b_.002fc>");
    assert_eq!(xml.header("content-type"), "application/xml");
    registry.plain().send("GET apps/web", "").await.is(200, &format!("<name>WEB</name>{}</application>", xml.text()));
    registry.send("POST apps/WEB", xml.body).await.is(204, "");
    assert_eq!(server.version_of(&format!("/services/web/{}", stored.instances[0].id)), 1, "the XML says the same");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bad_request_names_its_cause_and_changes_nothing() {
    let server = TestServer::single().await;
    let registry = TestRegistry::at(&server);
    registry.register("web", "a", json!({})).await;
    register_permanently(&server, native::instance("web", "native")).await;
    let before = registry.get("apps").await;
    for (fields, status, cause) in [
        (json!({"hostName": null}), 400, "hostName"),
        (json!({"ipAddr": "no address"}), 400, "no address"),
        (json!({"dataCenterInfo": 1}), 400, "dataCenterInfo"),
        (json!({"app": "OTHER"}), 400, "OTHER"),
        (json!({"port": {"$": 65_536}}), 400, "port"),
        (json!({"leaseInfo": {"durationInSecs": 1_u64 << 31}}), 400, "durationInSecs"),
        (json!({"metadata": {"long": "x".repeat(5_000)}}), 400, "long"),
        (json!({"metadata": {"deep": {"a": 1}}}), 400, "metadata: deep"),
        (json!({"instanceId": "native"}), 409, "registered by another"),
    ] {
        registry.try_register("web", "a", fields).await.is(status, cause);
    }
    for (line, status, cause) in [
        ("POST apps/web", 400, "instance"),
        ("PUT apps/web/a/status?value=SLEEPY", 400, "OUT_OF_SERVICE"),
        ("PUT apps/web/a?lastDirtyTimestamp=x", 400, "lastDirtyTimestamp"),
        ("PUT apps/web/a/metadata?=x", 400, "no name"),
        ("DELETE apps/web/native", 409, "registered by another"),
        ("DELETE apps/web", 405, "GET, POST"),
        ("POST peerreplication/batch", 501, "peer"),
    ] {
        registry.send(line, "").await.is(status, cause);
    }
    for body in [&b"\x1f\x8b\x08\0"[..], b"<\0i\0>\0", b"{\"\xe4\":1}"] {
        registry.send("POST apps/web", body).await.is(400, "no text in UTF-8");
    }
    for line in ["PUT apps/web/native", "PUT apps/web/A", "DELETE apps/web/b", "GET apps/a%20b", "GET apps/db"] {
        let answer = registry.send(line, "").await;
        assert_eq!((answer.status, &*answer.text()), (404, ""), "{line}: Spring reads a body as an instance");
    }
    assert_eq!(registry.get("apps").await, before);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn heartbeats_write_nothing_and_the_newer_registration_wins() {
    let server = TestServer::single().await;
    let (registry, operator) = (TestRegistry::at(&server), server.call_as(Principal::Cluster));
    registry.register("web", "a", json!({"lastDirtyTimestamp": 5})).await;
    let lease = lease_of(&server, "web", "a");
    for (dirty_ms, status) in [("", 200), ("4", 200), ("5", 200), ("6", 404)] {
        assert_eq!(registry.status(&format!("PUT apps/WEB/a?status=DOWN&lastDirtyTimestamp={dirty_ms}")).await, status);
    }
    registry.register("web", "a", json!({"lastDirtyTimestamp": 4, "ipAddr": "10.0.0.4"})).await;
    assert_eq!(server.version_of("/services/web/a"), 1);

    assert_eq!(registry.status("PUT apps/WEB/a/metadata?k=v+w").await, 200);
    assert_eq!(registry.get("apps/web/a").await["instance"]["metadata"], json!({"k": "v w"}));
    registry.register("web", "a", json!({"lastDirtyTimestamp": 6, "ipAddr": "10.0.0.6"})).await;
    let shown = &registry.get("apps/web/a").await["instance"];
    assert_eq!((&shown["ipAddr"], &shown["metadata"]), (&json!("10.0.0.6"), &json!({})));
    assert_eq!(lease_of(&server, "web", "a"), lease);

    for (duration, granted_ms) in [(0, 90_000), (89, 178_000), (i32::MAX, 31_536_000_000)] {
        registry.register("web", "a", json!({"leaseInfo": {"durationInSecs": duration}})).await;
        assert_eq!(operator.time_to_live(lease_of(&server, "web", "a")).await.unwrap().0, granted_ms);
    }
    assert_eq!([registry.status("DELETE apps/WEB/a").await, registry.status("PUT apps/WEB/a").await], [200, 404]);
    server.stop().await;
}

/// Checks that all doors agree about the only instance of a service.
async fn has_status(
    server: &TestServer,
    doors: &(TestRegistry, TestAgent, std::net::SocketAddr),
    app: &str,
    status: &str,
) {
    let (registry, agent, dns) = doors;
    assert_eq!(registry.summary(&format!("vips/{app}")).await, format!("{status}_1_ {}/a", app.to_uppercase()));
    let prometheus = Web::new(&server.client_port.address().to_string());
    let targets = prometheus.ok(&format!("GET /v1/prometheus/targets?service={app}"), "").await.to_string();
    let usable = [
        native::resolve(server, v1::ResolveRequest { service: app.into(), ..Default::default() }).await.instances.len(),
        agent.get(&format!("health/service/{app}?passing")).await.json().as_array().unwrap().len(),
        dig(*dns, &format!("{app}.service.q.example A")).await.answers().len(),
        targets.matches("\"passing\"").count(),
    ];
    assert_eq!(usable, [usize::from(status == "UP"); 4], "{app} is {status}");
}

#[tokio::test(flavor = "multi_thread")]
async fn all_doors_show_the_same_health() {
    let server = TestServer::single().await;
    let doors = (TestRegistry::at(&server), TestAgent::at(&server), discovery_dns::serve(&server));
    let (registry, agent, name) = (&doors.0, &doors.1, EurekaName::new("web", "a").unwrap().native);
    for (verb, value, status) in [
        ("POST", "STARTING", "STARTING"),
        ("POST", "sleepy", "UNKNOWN"),
        ("POST", "UP", "UP"),
        ("PUT", "OUT_OF_SERVICE", "OUT_OF_SERVICE"),
        ("POST", "DOWN", "DOWN"),
        ("POST", "UP", "OUT_OF_SERVICE"),
        ("pass", "", "OUT_OF_SERVICE"),
        ("DELETE", "", "UP"),
        ("DELETE", "DOWN", "UP"),
        ("PUT", "UP", "UP"),
        ("DELETE", "DOWN", "DOWN"),
        ("PUT", "UP", "UP"),
        ("PUT", "DOWN", "DOWN"),
        ("deploy", "UP", "UP"),
        ("report", "", "DOWN"),
        ("maintain", "", "OUT_OF_SERVICE"),
        ("deploy", "UP", "OUT_OF_SERVICE"),
    ] {
        if verb == "deploy" {
            assert_eq!(registry.status("DELETE apps/web/a").await, 200);
        }
        let critical = Reported { health: Health::Critical, note: String::new() };
        match verb {
            "POST" | "deploy" => registry.register("web", "a", json!({"status": value})).await,
            "report" => _ = services(&server).report(&name, critical).await.unwrap(),
            "pass" => _ = services(&server).report(&name, Reported::default()).await.unwrap(),
            "maintain" => _ = services(&server).set_maintenance(&name, Some(Maintenance::default())).await.unwrap(),
            _ => assert_eq!(registry.status(&format!("{verb} apps/web/a/status?value={value}")).await, 200),
        }
        has_status(&server, &doors, "web", status).await;
    }

    let definition = json!({"Name": "db", "ID": "a", "Address": "10.0.0.2", "Port": 5, "Check": {"TTL": "1h"}});
    agent.put_json("agent/service/register", &definition).await.is(200, "");
    has_status(&server, &doors, "db", "DOWN").await;
    agent.put("agent/check/pass/service:a", "").await.is(200, "");
    register_permanently(&server, v1::Instance { zone: "z".to_owned(), ..native::instance("api", "a") }).await;
    for app in ["db", "api"] {
        for (verb, status) in [("PUT", "OUT_OF_SERVICE"), ("DELETE", "UP")] {
            assert_eq!(registry.status(&format!("{verb} apps/{app}/a/status?value={status}")).await, 200);
            has_status(&server, &doors, app, status).await;
        }
    }
    agent.put_json("agent/service/register", &json!({"Name": "db", "ID": "no-port"})).await.is(200, "");
    assert_eq!(registry.summary("vips/db").await, "UP_1_ DB/a");
    let shown = &registry.get("apps/API/a").await["instance"];
    assert_eq!(
        json!([shown["hostName"], shown["port"]["$"], shown["metadata"]]),
        json!(["10.0.0.1", 80, {"zone": "z"}])
    );
    server.stop().await;
}
