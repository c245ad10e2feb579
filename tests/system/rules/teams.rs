//! What a team may do with rules and learn from them, and that an upgrade changes no verdict.

use quorate_state::versions::{FLOOR, STATE_VERSION};
use quorate_tests::cluster::Cluster;
use quorate_tests::process::{binary, released};
use quorate_tests::web::Web;
use serde_json::{Value as Json, json};

use super::Operator;

const RECURSIVE: &str = r##"{"type": ["object", "integer"], "additionalProperties": {"$ref": "#"}}"##;

#[tokio::test]
async fn an_old_violation_of_another_team_neither_stops_an_import_nor_shows_its_name() {
    let operator = Operator::of(Cluster::start(1).await).await;
    let schema = json!({
        "required": ["a", "b-missing"],
        "additionalProperties": {"additionalProperties": {"type": "integer"}},
        "if": {"properties": {"a": {"required": ["strict"]}}},
        "then": {"properties": {"b": {"properties": {"b-pool": {"maximum": 1}}}}},
    });
    for line in [
        "put /config/b/b-wrong text",
        "put /config/b/b-file.json {",
        "put /config/b/b-pool 2",
        &format!("rule set /config --keys 99 --schema {}", operator.file("schema.json", &schema.to_string())),
        "user add root --no-password",
        "token create --role root",
        "role add a",
        "role grant a read-write /config/a/",
    ] {
        operator.expect(0, line);
    }
    let token = operator.json("token create --role a --note pipeline")["token"].as_str().unwrap().to_owned();
    operator.expect(0, "auth enable");
    let import = |code, values| {
        let file = operator.file("a.yaml", values);
        let output = operator.expect(code, &format!("import file {file} --to /config/a --yes --token {token}"));
        assert!(!output.contains("b-"), "{output}");
        output
    };
    import(0, "pool: 1");
    assert!(import(11, "pool: text").contains("/config/a/pool: the value is not of type"));
    assert!(import(11, "strict: 1").contains("a key that the sender may not read"));
    operator.expect(11, &format!("put /config/a/pool text --token {token}"));

    let web = Web::new(&operator.cluster.endpoints()[0]).with_header("authorization", &format!("Bearer {token}"));
    let rule = &web.ok("GET /v1/rules", "").await["rules"][0];
    assert_eq!((&rule["usage_hidden"], &rule["limits"]["schema"]), (&json!(true), &json!(schema.to_string())));
    assert_eq!(json!([rule["keys"], rule["refusals"]]), json!([0, 0]));
    let violation = &rule["violations"][0];
    assert_eq!(json!([violation["key"], violation["author"]["token_note"]]), json!(["/config/a/pool", "pipeline"]));
    assert_eq!(web.ok("GET /v1/keys/config/a?log&events", "").await["events"][0]["path"], "/config");
}

#[tokio::test]
async fn no_value_that_consul_acquires_in_a_freeze_lasts() {
    let operator = Operator::of(Cluster::start_with_consul(1, &[]).await).await;
    let consul = Web::new(operator.cluster.consul(0));
    let session = async |behavior: &str| {
        let body = json!({"Behavior": behavior, "LockDelay": "0s"}).to_string();
        consul.ok("PUT /v1/session/create", body).await["ID"].as_str().unwrap().to_owned()
    };
    let (first, second, ephemeral) = (session("release").await, session("release").await, session("delete").await);
    let write = async |key: &str, query: &str| consul.text(&format!("PUT /v1/kv/c/{key}?{query}"), "any").await.0;
    assert_eq!(write("old", &format!("acquire={first}")).await, 200);
    assert_eq!(write("passing", &format!("acquire={ephemeral}")).await, 200);
    for (key, verb) in [("used", "acquire"), ("used", "release"), ("data", "acquire"), ("data", "release")] {
        consul.ok(&format!("PUT /v1/kv/c/{key}?{verb}={first}"), "earlier").await;
    }
    operator.expect(0, "put /c/data 1");
    operator.expect(0, "put /c/pool 1");
    operator.expect(0, "rule freeze /c --yes");

    for key in ["pool", "data"] {
        assert_eq!(write(key, &format!("acquire={first}")).await, 400);
    }
    consul.ok(&format!("PUT /v1/kv/c/old?release={first}"), "another").await;
    for (key, query) in [
        ("used", format!("acquire={first}")),
        ("used", format!("release={first}")),
        ("passing", format!("release={ephemeral}")),
        ("new", format!("acquire={first}")),
        ("new", format!("release={first}")),
        ("ended", format!("acquire={second}")),
    ] {
        assert_eq!(write(key, &query).await, 200, "{key}?{query}");
    }
    assert_eq!(write("new", "").await, 400);
    assert_eq!(operator.value("/c/ended").await.as_deref(), Some("any"));
    consul.ok(&format!("PUT /v1/session/destroy/{second}"), "").await;
    quorate_tests::wait::until("the leader has released the key", || async {
        let found = consul.ok("GET /v1/kv/c/ended", "").await;
        if found[0]["Session"].is_null() { Ok(()) } else { Err(found) }
    })
    .await;
    for (key, value) in [("old", "any"), ("used", ""), ("passing", ""), ("new", ""), ("ended", "")] {
        assert_eq!(operator.value(&format!("/c/{key}")).await.as_deref(), Some(value), "{key}");
    }

    let closed = operator.file("closed.json", r#"{"properties": {"pool": {}}, "additionalProperties": false}"#);
    for line in ["rule unfreeze /c", &format!("rule set /c --schema {closed}")] {
        operator.expect(0, line);
    }
    assert_eq!(write("other", &format!("acquire={first}")).await, 400);
    operator.expect(0, &format!("import file {} --to /c --yes", operator.file("c.yaml", "pool: 2")));
    consul.ok(&format!("PUT /v1/kv/c/pool?acquire={first}"), "3").await;
    consul.ok(&format!("PUT /v1/kv/c/pool?release={first}"), "").await;
    assert_eq!(operator.value("/c/pool").await.as_deref(), Some("3"));
}

/// Meets each limit at each member. Returns the statuses, which are the same at all members.
async fn meet_rules(operator: &Operator, round: usize) -> Vec<u16> {
    let mut statuses = Vec::new();
    for (member, endpoint) in operator.cluster.endpoints().iter().enumerate() {
        let (web, path) = (Web::new(endpoint), format!("/r{round}-{member}"));
        let key = |name: &str| format!("{path}/{name}");
        let rule = |limits: Json| ("config/set-rule", json!({"path": path, "limits": limits}));
        let put = |name, value| ("kv/put", json!({"key": key(name), "value": value}));
        let schema = r#"{"additionalProperties": {"type": "integer"}}"#;
        let mut of_member = Vec::new();
        for (call, body) in [
            rule(json!({"keys": 3, "keep": 5, "schema": schema, "warn": true})),
            put("warned", "text"),
            rule(json!({"warn": false})),
            put("secret", "1"),
            put("wrong", "text"),
            ("config/forget", json!({"path": key("secret")})),
            rule(json!({"frozen": true})),
            put("secret", "2"),
            ("kv/put", json!({"key": key("leased"), "value": "1", "ttl_ms": 3_600_000})),
            rule(json!({"frozen": false, "schema": RECURSIVE})),
        ] {
            of_member.push(web.text(&format!("POST /v1/{call}"), body.to_string()).await.0.min(400));
        }
        assert!(statuses.is_empty() || statuses == of_member, "{statuses:?}, but {of_member:?} at member {member}");
        statuses = of_member;
    }
    operator.cluster.assert_same_digests().await;
    statuses
}

#[tokio::test]
#[ignore = "slow: needs the programs of released versions"]
async fn a_released_program_judges_alike_throughout_an_upgrade() {
    let dir = tempfile::tempdir().unwrap();
    let old = released(dir.path(), FLOOR..=FLOOR).remove(0);
    let mut cluster = Cluster::prepare(3, &[]);
    cluster.places.iter_mut().for_each(|place| place.program.clone_from(&old));
    cluster.run_all().await;
    cluster.wait_for_state_version(FLOOR).await;
    let mut operator = Operator::of(cluster).await;
    let wanted = [200, 200, 200, 200, 400, 200, 200, 400, 200, 200];
    assert_eq!(meet_rules(&operator, 0).await, wanted);
    // A mixed cluster, a new one, the way back, and a new one again.
    for (round, (members, program)) in
        [(0..1, binary()), (1..3, binary()), (0..3, old), (0..3, binary())].into_iter().enumerate()
    {
        for member in members {
            operator.cluster.stop(member);
            operator.cluster.places[member].program.clone_from(&program);
            operator.cluster.run(member);
            operator.cluster.wait_for_leader().await;
        }
        assert_eq!(meet_rules(&operator, round + 1).await, wanted, "round {round}");
    }
    operator.expect(0, "upgrade finish");
    operator.cluster.wait_for_state_version(STATE_VERSION).await;
    assert_eq!(meet_rules(&operator, 9).await, wanted);
    let rules = operator.client.rules().await.unwrap();
    assert!(rules.len() == 18 && rules.iter().all(|rule| !rule.team), "{rules:?}");
}
