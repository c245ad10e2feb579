//! The clients of etcd, ZooKeeper and Consul meet each rule, and keep their sessions, locks and health.

use std::time::Duration;

use quorate::Reason;
use quorate_tests::cluster::Cluster;
use quorate_tests::web::Web;
use quorate_tests::zookeeper::{Connection, session};
use quorate_tests::{consul, foreign, turn};
use quorate_zookeeper_wire::{ANY_VERSION, Create, ErrorCode, ItemResult, Mode, Request, Response, WriteItem};

use super::Operator;
use crate::zookeeper::clients::program::ZkCli;

/// The flags of a rule whose subtree has the keys `a` and `b`, whether the refused change is a deletion, the words of the
/// refusal, and ZooKeeper's code.
const RULES: [(&str, bool, &str, ErrorCode); 7] = [
    ("set --keys 2", false, "allows 2 keys", ErrorCode::BadArguments),
    ("set --bytes 20", false, "allows 20 bytes", ErrorCode::BadArguments),
    ("set --value-bytes 3", false, "values of 3 bytes", ErrorCode::BadArguments),
    ("set --writes 5/1d", false, "5 written bytes", ErrorCode::BadArguments),
    ("set --deletes 0/1d", true, "0 deletions", ErrorCode::BadArguments),
    ("set --schema SCHEMA", false, "\"integer\"", ErrorCode::BadArguments),
    ("freeze --note incident", true, "frozen (incident)", ErrorCode::NoAuth),
];
const VALUE: &str = "long text";

pub(super) async fn start() -> (Operator, Connection, Web) {
    let mut cluster = Cluster::prepare(1, &[]);
    cluster.places[0].open_zookeeper_port();
    cluster.places[0].open_consul_port();
    let cluster = cluster.started().await;
    let (zookeeper, consul) = (session(cluster.zookeeper(0)).await.unwrap(), Web::new(cluster.consul(0)));
    (Operator::of(cluster).await, zookeeper, consul)
}

pub(super) async fn ask(connection: &mut Connection, request: Request) -> Option<ErrorCode> {
    connection.call(&request).await.unwrap().result.err()
}

pub(super) fn create(path: &str, mode: Mode) -> Request {
    Request::Create(Create::new(path, None, mode))
}

pub(super) fn delete(path: &str) -> Request {
    Request::Delete { path: path.to_owned(), version: ANY_VERSION }
}

#[tokio::test]
async fn each_rule_holds_at_each_door() {
    let (operator, mut zookeeper, consul) = start().await;
    let mut etcd = etcd_client::Client::connect(operator.cluster.endpoints(), None).await.unwrap();
    let schema = operator.file("schema.json", r#"{"additionalProperties": {"type": "integer"}}"#);
    for (number, (flags, deletes, words, code)) in RULES.into_iter().enumerate() {
        let path = format!("/r{number}");
        assert_eq!(ask(&mut zookeeper, create(&path, Mode::Persistent)).await, None);
        let key = format!("{path}/{}", if deletes { "a" } else { "new" });
        operator.client.put(format!("{path}/a"), "1").await.unwrap();
        operator.expect(0, &format!("rule {} {path}", flags.replace("SCHEMA", &schema)));
        let before = operator.client.get("/").await.unwrap().header.revision;

        let refused = if deletes {
            etcd.delete(key.clone(), None).await.err()
        } else {
            etcd.put(key.clone(), VALUE, None).await.err()
        };
        let Some(etcd_client::Error::GRpcStatus(status)) = refused else { panic!("{flags}: {refused:?}") };
        assert!(status.code() as i32 == 3 && status.message().contains(words), "{flags}: {status}");
        let (status, text) =
            consul.text(&format!("{} /v1/kv{key}", if deletes { "DELETE" } else { "PUT" }), VALUE).await;
        assert!(status == 400 && text.contains(words), "{flags}: {status} {text}");
        let request = if deletes {
            delete(&key)
        } else {
            Request::Create(Create::new(&key, Some(VALUE.into()), Mode::Persistent))
        };
        assert_eq!(ask(&mut zookeeper, request).await, Some(code), "{flags}");
        let item = if deletes {
            WriteItem::Delete { path: key, version: ANY_VERSION }
        } else {
            WriteItem::Create(Create::new(key, Some(VALUE.into()), Mode::Persistent))
        };
        let reply = zookeeper.call(&Request::Multi(vec![item])).await.unwrap();
        assert_eq!(reply.result, Ok(Response::Multi(vec![ItemResult::Failed(code)])), "{flags}");
        assert_eq!(operator.client.get("/").await.unwrap().header.revision, before, "{flags}");
    }
}

#[tokio::test]
#[ignore = "slow: needs Java and Consul"]
async fn zkcli_and_the_consul_command_meet_each_rule_and_keep_their_sessions() {
    turn::half();
    foreign::install().await;
    let (operator, ..) = start().await;
    let mut cli = ZkCli::start(&operator.cluster, "40000", &[]).await;
    cli.expect("create -e /alive", "Created /alive").await;
    let schema = operator.file("schema.json", r#"{"additionalProperties": {"type": "integer"}}"#);
    for (number, (flags, deletes, words, code)) in RULES.into_iter().enumerate() {
        let path = format!("/r{number}");
        cli.run(&format!("create {path}")).await;
        operator.client.put(format!("{path}/a"), "1").await.unwrap();
        operator.expect(0, &format!("rule {} {path}", flags.replace("SCHEMA", &schema)));
        let key = format!("{path}/{}", if deletes { "a" } else { "new" });
        let reason = if code == ErrorCode::NoAuth { "Insufficient permission" } else { "Arguments are not valid" };
        let line = if deletes { format!("delete {key}") } else { format!("create {key} \"{VALUE}\"") };
        cli.expect(&line, &format!("{reason} : {key}")).await;
        let arguments = if deletes { &["kv", "delete", &key[1..]][..] } else { &["kv", "put", &key[1..], VALUE] };
        let output = consul::command(operator.cluster.consul(0), arguments).output().await.unwrap();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && errors.contains(words), "{flags}: {errors}");
    }
    cli.expect("getEphemerals /", "[/alive]").await;
    cli.quit().await;
}

#[tokio::test]
async fn a_team_at_its_quota_or_in_a_freeze_stays_alive() {
    let (operator, mut zookeeper, consul) = start().await;
    let client = &operator.client;
    let session = consul.ok("PUT /v1/session/create", "{}").await["ID"].as_str().unwrap().to_owned();
    let lock = async |verb: &str| consul.ok(&format!("PUT /v1/kv/team/leader?{verb}={session}"), "a holder").await;
    let service = r#"{"Name": "web", "Address": "127.0.0.1", "Port": 80, "Check": {"TTL": "1h", "Status": "passing"}}"#;
    for (round, limits) in
        ["freeze --yes", "set --keys 1 --bytes 1 --writes 0/1d --deletes 0/1d --value-bytes 1"].into_iter().enumerate()
    {
        let held = client.lock("/team/lock").ttl(Duration::from_mins(1)).acquire().await.unwrap();
        let lease = client.lease(Duration::from_mins(1)).grant().await.unwrap();
        client.put("/team/leased", "1").lease(lease.id()).await.unwrap();
        assert_eq!(lock("acquire").await, true);
        assert_eq!(ask(&mut zookeeper, create("/team/node", Mode::Ephemeral)).await, None);
        assert_eq!(consul.text("PUT /v1/agent/service/register", service).await.0, 200);
        for path in ["/team", "/services"] {
            operator.expect(0, &format!("rule {limits} {path}"));
        }

        operator.expect(11, "put /team/new 1");
        operator.expect(0, "put /other/new 1");
        client.lease_keep_alive(lease.id()).await.unwrap();
        assert_eq!(consul.text("PUT /v1/agent/check/fail/service:web?note=a-longer-note", "").await.0, 200, "{limits}");
        // A key in use is no way around the rule.
        operator.expect(11, "put /team/leased forever --no-lease");
        let instance = client.prefix("/services/web/").await.unwrap().kvs.remove(0).key;
        assert_eq!(client.put(instance, "x".repeat(1_000)).await.unwrap_err().reason(), Some(Reason::Rule));
        if round == 1 {
            let release = format!("PUT /v1/kv/team/leader?release={session}");
            assert_eq!(consul.text(&release, "a longer value").await.0, 400);
        }
        held.release().await.unwrap();
        assert_eq!(lock("release").await, true);
        assert_eq!(ask(&mut zookeeper, delete("/team/node")).await, None);
        lease.revoke().await.unwrap();
        if round == 0 {
            // A freeze also lets the next holders in.
            client.lock("/team/lock").acquire().await.unwrap().release().await.unwrap();
            assert_eq!([lock("acquire").await, lock("release").await], [true, true]);
            assert_eq!(ask(&mut zookeeper, create("/team/queue", Mode::Container)).await, None);
            assert_eq!(ask(&mut zookeeper, create("/team/queue/n-", Mode::EphemeralSequential)).await, None);
        }
        for path in ["/team", "/services"] {
            operator.expect(0, &format!("rule delete {path}"));
        }
    }
}
