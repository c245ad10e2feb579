//! No import copies a protected source into an open cluster, or widens the rights of its accounts, without a flag.
//!
//! A second Quorate stands for each source. The tests of each import have the same refusal with the real program.

use quorate::{Access, Grant, KeySet};
use quorate_proto::v1;
use quorate_tests::cluster::Cluster;
use quorate_tests::web::Web;
use quorate_zookeeper_wire::permission::{ALL, READ, WRITE};

use super::{assert_ends, shell};

const SECRET: &str = "Zq7secret7qZ";
const AS_ROOT: &str = "--user root --password-file password";
const FROM_ROOT: &str = "--from-user root --from-password-file password";

async fn start(flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::prepare(1, flags);
    cluster.places[0].open_zookeeper_port();
    cluster.places[0].open_consul_port();
    cluster.started().await
}

/// Enables access control. The files `password` and `token` in the cluster's folder then give the role `root`.
async fn secure(cluster: &Cluster) {
    let line = "set -e; umask 077; echo 'a long password' > password; quorate user add root < password; \
                quorate token create --role root > token; quorate auth enable";
    assert_ends(&shell(cluster, cluster.dir(), line).await, 0, "");
}

/// Whether a caller without credentials finds the secret at this key.
async fn leaks(cluster: &Cluster, key: &str) -> bool {
    Web::new(&cluster.places[0].client).text(&format!("GET /v1/keys{key}"), "").await.1.contains(SECRET)
}

#[tokio::test(flavor = "multi_thread")]
async fn each_import_needs_access_control_or_the_flag() {
    let raised = ["--revision-above", "0"];
    let (source, open, secured) = tokio::join!(start(&[]), start(&raised), start(&raised));
    let (dir, client) = (source.dir(), &source.places[0].client);
    for key in ["/k/password", "/moved/password"] {
        source.client().await.put(key, SECRET).await.unwrap();
    }
    assert_ends(&shell(&source, dir, "quorate rule close /moved").await, 0, "");
    tokio::join!(secure(&source), secure(&secured));
    std::fs::write(dir.join("kv.json"), r#"[{"key": "k/password", "value": "WnE3c2VjcmV0N3Fa"}]"#).unwrap();
    std::fs::create_dir(dir.join("quorate")).unwrap();
    let entry = format!("[clusters.main]\nendpoints = \"{client}\"\ntoken-file = \"../token\"\n");
    std::fs::write(dir.join("quorate/config.toml"), entry).unwrap();
    let before = "export XDG_CONFIG_HOME=$PWD CONSUL_HTTP_TOKEN_FILE=token; quorate import";
    for (import, key) in [
        (format!("etcd --from {client} {FROM_ROOT} --to /etcd"), "/etcd/k/password"),
        (format!("zookeeper --from {} {FROM_ROOT} --to /zk", source.zookeeper(0)), "/zk/k/password"),
        (format!("consul --from {} --to /consul", source.consul(0)), "/consul/k/password"),
        ("consul --file kv.json --to /export".to_owned(), "/export/k/password"),
        ("quorate /moved --from-at main".to_owned(), "/moved/password"),
    ] {
        let run = async |cluster: &Cluster, flags: &str, code, text: &str| {
            let ended = shell(cluster, dir, &format!("{before} {import} {flags}")).await;
            assert_ends(&ended, code, text);
            assert!(!ended.1.contains(SECRET), "{import}: {ended:?}");
            leaks(cluster, key).await
        };
        for flags in ["--dry-run", "", "-o json"] {
            assert!(!run(&open, flags, 4, "--accept-open").await, "{import}");
        }
        // A subtree moves only once.
        let flags = if import.starts_with("quorate") { format!("{AS_ROOT} --dry-run") } else { AS_ROOT.to_owned() };
        assert!(!run(&secured, &flags, 0, "").await, "{import}");
        assert!(run(&open, "--accept-open", 0, "").await, "the control: {import}");
    }
    assert_ends(&shell(&secured, dir, &format!("quorate {AS_ROOT} get /etcd/k/password")).await, 0, SECRET);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_acl_counts_if_it_denies_reading() {
    let (source, open) = tokio::join!(start(&[]), start(&[]));
    let (dir, client) = (source.dir(), source.client().await);
    std::fs::write(dir.join("password"), "pw").unwrap();
    let entry =
        |permissions, scheme: &str, id: &str| v1::AccessEntry { permissions, scheme: scheme.into(), id: id.into() };
    for (path, others, code) in [("/kafka", READ, 0), ("/hidden", WRITE, 4)] {
        let access = vec![entry(ALL, "ip", "127.0.0.0/8"), entry(others, "world", "anyone")];
        let node = v1::Node { path: path.to_owned(), data: Some(SECRET.into()), access, ..Default::default() };
        client.import_nodes("/", vec![node]).await.unwrap();
        for login in ["", FROM_ROOT] {
            let line = format!("quorate import zookeeper --merge --from {}{path} {login}", source.zookeeper(0));
            assert_ends(&shell(&open, dir, &line).await, code, path);
            assert_eq!(leaks(&open, path).await, code == 0, "{line}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_account_of_this_cluster_gains_rights_from_etcd_only_with_the_flag() {
    let (source, target) = tokio::join!(Cluster::start(1), Cluster::start(1));
    let (theirs, dir) = (source.client().await, target.dir());
    theirs.auth().role_add("app").await.unwrap();
    theirs.put("/app", "").await.unwrap();
    let prepare =
        format!("quorate put /team/password {SECRET}; quorate role add app; quorate token create --role app > app");
    assert_ends(&shell(&target, dir, &prepare).await, 0, "");
    secure(&target).await;
    let import = format!("quorate {AS_ROOT} import etcd --merge --from {}", source.places[0].client);
    let read = "QUORATE_TOKEN=$(cat app) quorate get /team/password";
    assert_ends(&shell(&target, dir, &import).await, 0, "roles: 1");

    theirs.auth().grant("app", Grant::keys(Access::Read, KeySet::key("/team/password"))).await.unwrap();
    for flag in ["--dry-run", ""] {
        assert_ends(&shell(&target, dir, &format!("{import} {flag}")).await, 4, "gain rights from etcd: the role app;");
    }
    assert_ends(&shell(&target, dir, read).await, 10, "");
    assert_ends(&shell(&target, dir, &format!("{import} --widen-access; {read}")).await, 0, SECRET);
    assert_ends(&shell(&target, dir, &import).await, 0, "");
}
