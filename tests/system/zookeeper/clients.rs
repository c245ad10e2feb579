//! ZooKeeper's unmodified clients: the Java client, `zkCli`, Curator, kazoo, go-zookeeper and the C client.
//! tests/conformance/zookeeper has their programs.
//!
//! Invariants:
//! - The tests of this file use one member and no faults. `faults` has the rest.

mod dubbo;
mod faults;
mod moves;
pub mod program;

use std::path::Path;

use quorate::{Access, Grant, KeySet};
use quorate_tests::certificates::Authority;
use quorate_tests::cluster::Cluster;
use quorate_tests::wait::PATIENCE;
use quorate_tests::{foreign, turn};
use serde_json::Value as Json;
use tokio::process::Command;

use self::program::{ZkCli, built, java, python};
use crate::program::Program;
use crate::support;

/// No session of these tests may end, however busy the machine is.
const SESSION_TIMEOUT_MS: &str = "40000";

/// The section `Server` is for the member, and `Client` for the Java client.
const JAAS: &str = r#"
Server { org.apache.zookeeper.server.auth.DigestLoginModule required user_ann="secret"; };
Client { org.apache.zookeeper.server.auth.DigestLoginModule required username="ann" password="secret"; };
"#;

/// Commands of `zkCli`, each with the output that ZooKeeper 3.9.5 gives.
const TOUR: [(&str, &str); 23] = [
    ("create /z one", "Created /z"),
    ("create /z/a", "Created /z/a"),
    ("create -s /z/s- two", "Created /z/s-0000000001"),
    ("create -c /z/c", "Created /z/c"),
    ("create -e /z/c/e", "Created /z/c/e"),
    ("create /z/a", "Node already exists: /z/a"),
    ("ls /z", "[a, c, s-0000000001]"),
    ("ls -R /z", "/z\n/z/a\n/z/c\n/z/s-0000000001\n/z/c/e"),
    ("getAllChildrenNumber /z", "4"),
    ("getEphemerals /z", "[/z/c/e]"),
    ("get /z/a", "null"),
    ("set -v 5 /z no", "version No is not valid : /z"),
    ("set -v 0 /z three", ""),
    ("sync /z", "Sync is OK"),
    ("delete /z", "Node not empty: /z"),
    ("create /acl hidden digest:ann:RYbu6l5aZwqon8VWmkcGvezdzfc=:ra", "Created /acl"),
    ("get /acl", "Insufficient permission : /acl"),
    ("addauth digest ann:pw", ""),
    ("get /acl", "hidden"),
    ("setAcl /acl auth::cdrwa,world:anyone:r", ""),
    ("getAcl /acl", "'digest,'ann:RYbu6l5aZwqon8VWmkcGvezdzfc=\n: cdrwa\n'world,'anyone\n: r"),
    ("ls /zookeeper", "[config, quota]"),
    ("config", ""),
];

#[tokio::test]
#[ignore = "slow: needs Java and Python"]
async fn zkcli_and_kazoo_work_and_share_one_tree_with_the_command_line() {
    turn::half();
    foreign::install().await;
    let dir = tempfile::tempdir().unwrap();
    let jaas = write(dir.path(), "jaas.conf", JAAS);
    let cluster = Cluster::start_with_zookeeper(1, &["--zookeeper-sasl-file", &jaas]).await;

    tour(&cluster).await;
    kazoo(&cluster, "basics", &[]).await;
    kazoo(&cluster, "sasl_acl", &["ann", "secret"]).await;
    let mut cli = ZkCli::start(&cluster, SESSION_TIMEOUT_MS, &sasl_flags(&jaas)).await;
    cli.event("state:SaslAuthenticated").await;
    cli.expect("get /by-sasl", "mine").await;
    cli.quit().await;
    one_tree(&cluster).await;
}

async fn tour(cluster: &Cluster) {
    let mut cli = ZkCli::start(cluster, SESSION_TIMEOUT_MS, &[]).await;
    for (command, output) in TOUR {
        cli.expect(command, output).await;
    }
    let stat = cli.run("stat /z").await;
    let counters =
        "cversion = 3\ndataVersion = 1\naclVersion = 0\nephemeralOwner = 0x0\ndataLength = 5\nnumChildren = 3";
    assert!(stat.starts_with("cZxid = 0x") && stat.ends_with(counters), "{stat}");

    cli.expect("addWatch -m PERSISTENT_RECURSIVE /z", "").await;
    cli.expect("set /z/c/e four", "").await;
    cli.event("type:NodeDataChanged path:/z/c/e ").await;
    cli.expect("deleteall /z", "").await;
    cli.event("type:NodeDeleted path:/z/c/e ").await;
    cli.event("type:NodeDeleted path:/z ").await;
    cli.expect("ls /z", "Node does not exist: /z").await;
    cli.expect("removewatches /z -a", "").await;
    cli.event("type:PersistentWatchRemoved path:/z ").await;
    cli.quit().await;
}

async fn one_tree(cluster: &Cluster) {
    let from = (cluster.client().await.get("/one").await.unwrap().header.revision.get() + 1).to_string();
    let watch = support::quorate(cluster, &["watch", "/one/from-kazoo", "--from", &from, "--count", "1", "-o", "json"]);
    let mut watch = Program::start("watch", &mut Command::from(watch), cluster.dir());
    let mut script = python("features.py");
    let mut kazoo = Program::start("kazoo", script.args(["one_tree", cluster.zookeeper(0)]), cluster.dir());
    assert_eq!(kazoo.line("its watches").await, "watching");
    let event: Json = serde_json::from_str(&watch.line("kazoo's write").await).unwrap();
    assert_eq!((&event["kv"]["key"], &event["kv"]["value"]), (&"/one/from-kazoo".into(), &"hello".into()), "{event}");
    watch.finish().await;

    support::json(cluster, &["put", "/one/from-kazoo", "changed"]);
    assert_eq!(kazoo.line("the data watch").await, "CHANGED /one/from-kazoo changed");
    // The parent of this key becomes a znode too.
    support::json(cluster, &["put", "/one/implied/key", "new"]);
    assert_eq!(kazoo.line("the child watch").await, "CHILD /one from-kazoo implied");
    kazoo.finish().await;
}

#[tokio::test]
#[ignore = "slow: needs Java and Python"]
async fn clients_log_in_by_certificate_token_jwt_password_and_sasl() {
    foreign::install().await;
    let dir = tempfile::tempdir().unwrap();
    let (jaas, tls) = (write(dir.path(), "jaas.conf", JAAS), dir.path().join("member"));
    let flags = ["--zookeeper-sasl-file", &jaas, "--client-tls-dir", tls.to_str().unwrap(), "--tls", "optional"];
    let mut cluster = Cluster::prepare(1, &flags);
    cluster.places[0].open_zookeeper_port();
    let authority = Authority::new("CA");
    authority.write_member(&tls, &[cluster.zookeeper(0).split_once(':').unwrap().0]);
    let cluster = cluster.started().await;
    let [token, jwt] = enable_access_control(&cluster).await;

    let trust = vec![
        "-Dzookeeper.client.secure=true".to_owned(),
        "-Dzookeeper.clientCnxnSocket=org.apache.zookeeper.ClientCnxnSocketNetty".to_owned(),
        format!("-Dzookeeper.ssl.trustStore.location={}", write(dir.path(), "ca.pem", &authority.certificate())),
    ];
    let ann = authority.sign_client("ann");
    let key_store = write(dir.path(), "ann.pem", &format!("{}{}", ann.key, ann.certificate));
    let certificate = [trust.clone(), vec![format!("-Dzookeeper.ssl.keyStore.location={key_store}")]].concat();
    for (name, flags, token) in [
        ("certificate", certificate.clone(), None),
        ("token", trust.clone(), Some(&token)),
        ("jwt", trust, Some(&jwt)),
        ("sasl", sasl_flags(&jaas), None),
    ] {
        let mut cli = ZkCli::start(&cluster, SESSION_TIMEOUT_MS, &flags).await;
        if let Some(token) = token {
            cli.expect("addauth digest old:only-for-acls", "").await;
            cli.expect(&format!("addauth digest web:{token}"), "").await;
        }
        cli.expect(&format!("create -e /app/{name} 1"), &format!("Created /app/{name}")).await;
        cli.expect("ls /app", &format!("[{name}]")).await;
        cli.expect("create /other", "Insufficient permission : /other").await;
        cli.quit().await;
    }
    kazoo(&cluster, "access_control", &["ann", "secret"]).await;
    let ca = dir.path().join("ca.pem").display().to_string();
    for token in [&token, &jwt] {
        kazoo(&cluster, "tls", &[&ca, token]).await;
    }
    contenders(&cluster, &certificate, &ca, [&token, &jwt]).await;
}

/// Curator has a certificate, and the two others run with each token. Debian's C client is built without TLS.
async fn contenders(cluster: &Cluster, java_flags: &[String], ca: &str, tokens: [&str; 2]) {
    let others = tokens.map(|token| ["go", "c"].map(|name| (name, Command::new(built(name)), token)));
    for (name, mut command, token) in [("curator", java("Recipes"), "")].into_iter().chain(others.into_iter().flatten())
    {
        command
            .env("JDK_JAVA_OPTIONS", java_flags.join(" "))
            .env("CONTENDER_CA", ca)
            .env("CONTENDER_LOGIN", format!("web:{token}"));
        command.args([name, cluster.zookeeper(0), SESSION_TIMEOUT_MS]);
        let mut contender = Program::start(name, &mut command, cluster.dir());
        assert_eq!(contender.line("its start").await, "ready");
        contender.expect("lock", "locked").await;
        contender.expect("unlock", "unlocked").await;
        contender.finish().await;
    }
}

/// Adds the user `ann`, who may use only the paths of the programs. Returns an API token and a JWT with the same rights.
async fn enable_access_control(cluster: &Cluster) -> [String; 2] {
    let native = cluster.client().await;
    let auth = native.auth();
    auth.role_add("app").await.unwrap();
    for path in ["/app", "/members", "/lock", "/services"] {
        native.put(path, "").await.unwrap();
        auth.grant("app", Grant::keys(Access::ReadWrite, KeySet::subtree(path))).await.unwrap();
    }
    for (user, role) in [("root", "root"), ("ann", "app")] {
        auth.user_add(user, "secret").await.unwrap();
        auth.grant_role(user, role).await.unwrap();
    }
    let token = auth.token_create("app", None, "test").await.unwrap().token;
    let jwt = support::large_jwt(&native, "ann").await;
    auth.enable().await.unwrap();
    [token, jwt]
}

/// Runs a check of features.py, which must succeed.
async fn kazoo(cluster: &Cluster, check: &str, arguments: &[&str]) {
    let mut script = python("features.py");
    let output = foreign::output(script.args([check, cluster.zookeeper(0)]).args(arguments), PATIENCE).await;
    assert!(output.status.success(), "{check} ended with {}:\n{}", output.status, foreign::text(&output));
}

/// The Java client refuses DIGEST-MD5 in its FIPS mode, which is the default.
fn sasl_flags(jaas: &str) -> Vec<String> {
    vec![format!("-Djava.security.auth.login.config={jaas}"), "-Dzookeeper.fips-mode=false".to_owned()]
}

/// Writes a file, and returns its path.
fn write(dir: &Path, name: &str, text: &str) -> String {
    let path = dir.join(name);
    std::fs::write(&path, text).unwrap();
    path.display().to_string()
}
