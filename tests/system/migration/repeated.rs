//! A repeated import undoes no change of this cluster, and a first one names what would not work here.
//!
//! A second Quorate stands for each source.

use quorate::{Access, Grant, Key, KeySet};
use quorate_tests::cluster::Cluster;
use quorate_tests::web::Web;
use quorate_tests::zookeeper::{Connection, session};
use quorate_zookeeper_wire::{ANY_VERSION, Acl, Create, Mode, Request, Response, permission};
use serde_json::json;

use super::{assert_ends, shell};

struct Sides {
    source: Cluster,
    target: Cluster,
}

async fn start(flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::prepare(1, flags);
    cluster.places[0].open_zookeeper_port();
    cluster.places[0].open_consul_port();
    cluster.started().await
}

async fn call(session: &mut Connection, request: Request) -> Response {
    session.call(&request).await.unwrap().result.unwrap()
}

fn create(path: &str, data: &str, mode: Mode) -> Request {
    Request::Create(Create::new(path, Some(data.to_owned().into()), mode))
}

impl Sides {
    async fn start(target_flags: &[&str]) -> Self {
        let (source, target) = tokio::join!(start(&[]), start(target_flags));
        Self { source, target }
    }

    /// Imports from the port of this system, and expects the exit code and the text.
    async fn import(&self, system: &str, flags: &str, code: i32, text: &str) -> String {
        let from = match system {
            "etcd" => self.source.places[0].client.as_str(),
            "zookeeper" => self.source.zookeeper(0),
            _ => self.source.consul(0),
        };
        let line = format!("quorate import {system} --from {from} {flags}");
        let ended = shell(&self.target, self.target.dir(), &line).await;
        assert!(ended.0 == code && ended.1.contains(text), "{line}: expected {code} and `{text}`: {ended:#?}");
        ended.1
    }
}

async fn changes_of_this_cluster_need_consent(system: &str) {
    let sides = Sides::start(&[]).await;
    let (theirs, ours) = (sides.source.client().await, sides.target.client().await);
    let import = async |flags: &str, code, text: &str| sides.import(system, flags, code, text).await;
    let compact = async || ours.compact(ours.put("other", "").await.unwrap().header.revision).await.unwrap();
    import("", 4, "the source has no keys").await;
    for key in ["/a", "/b", "/c", "/d"] {
        theirs.put(key, "1").await.unwrap();
    }
    import("", 0, "").await;

    // Before the switch, only the source changes. The history of the copy may be gone by the last import.
    ours.compact(ours.get("/a").await.unwrap().header.revision).await.unwrap();
    theirs.put("/a", "2").await.unwrap();
    theirs.put("/e", "1").await.unwrap();
    theirs.delete("/d").await.unwrap();
    import("--merge", 0, "deleted: 0").await;
    import("--overwrite", 0, "deleted: 1").await;

    // A merge that passes another team's key does not make it a key of the import.
    ours.put("/team", "theirs").await.unwrap();
    import("--merge", 0, "written: 0").await;
    import("--overwrite", 4, "/team was written here").await;

    ours.put("/a", "after the switch").await.unwrap();
    ours.delete("/b").await.unwrap();
    theirs.put("/new", "1").await.unwrap();
    for flags in ["--overwrite", "--merge", "--merge --dry-run"] {
        let said = import(flags, 4, "/a was written here").await;
        assert!(said.contains("/b was deleted here") && !said.contains("/new"), "{said}");
    }
    compact().await;
    let said = import("--merge", 4, "/a was written here").await;
    assert!(said.contains("/b may have been deleted here"), "{said}");
    assert_eq!(ours.get("/a").await.unwrap().kv.unwrap().value, "after the switch");
    assert!(ours.get("/b").await.unwrap().kv.is_none() && ours.get("/team").await.unwrap().kv.is_some());

    import("--overwrite --accept-loss", 0, "- /team").await;
    import("--overwrite", 0, "written: 0").await;

    // An import of an older release has left no record.
    ours.delete(format!("quorate.imports/{system}/")).await.unwrap();
    ours.delete("/b").await.unwrap();
    for flags in ["--overwrite", "--merge"] {
        import(flags, 4, "/b was deleted here").await;
    }
    compact().await;
    import("--overwrite", 4, "/b may have been deleted here").await;
    theirs.put("/a", "3").await.unwrap();
    import("--overwrite", 4, "/a was written here").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_from_etcd_undoes_changes_only_with_consent() {
    changes_of_this_cluster_need_consent("etcd").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_from_zookeeper_undoes_changes_only_with_consent() {
    changes_of_this_cluster_need_consent("zookeeper").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_from_consul_undoes_changes_only_with_consent() {
    changes_of_this_cluster_need_consent("consul").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rights_instances_acls_and_sequence_numbers_of_this_cluster_stay_too() {
    let sides = Sides::start(&["--zookeeper-root", "/zk", "--consul-kv-root", "/consul"]).await;
    let (theirs, ours) = (sides.source.client().await, sides.target.client().await);
    let read = |key: &str| Grant::keys(Access::Read, KeySet::key(key.to_owned()));
    theirs.put("/queue", "").await.unwrap();
    theirs.auth().role_add("app").await.unwrap();
    sides.import("etcd", "", 0, "roles: 1").await;
    theirs.auth().grant("app", read("/a")).await.unwrap();
    sides.import("etcd", "--overwrite", 0, "the role app").await;
    ours.auth().grant("app", read("/b")).await.unwrap();
    sides.import("etcd", "--overwrite", 4, "the role app was changed here").await;

    sides.import("zookeeper", "", 0, "").await;
    let mut client = session(sides.target.zookeeper(0)).await.unwrap();
    for number in ["/queue/0000000000", "/queue/0000000001"] {
        let created = call(&mut client, create("/queue/", "", Mode::Sequential)).await;
        assert!(matches!(&created, Response::Created { path, .. } if path == number), "{created:?}");
        call(&mut client, Request::Delete { path: number.to_owned(), version: ANY_VERSION }).await;
        sides.import("zookeeper", "--overwrite", 0, "written: 0").await;
    }
    let acl = vec![Acl::anyone(permission::READ)];
    call(&mut client, Request::SetAcl { path: "/queue".to_owned(), acl, aversion: ANY_VERSION }).await;
    sides.import("zookeeper", "--overwrite --widen-access", 4, "the ACL of /zk/queue was set here").await;

    let (at_source, at_target) = (Web::new(sides.source.consul(0)), Web::new(sides.target.consul(0)));
    for (port, flags) in [(80, "--services"), (81, "--services --overwrite")] {
        let entry = json!({"Node": "h", "Address": "10.0.0.7", "Service": {"Service": "web", "Port": port}});
        at_source.ok("PUT /v1/catalog/register", entry.to_string()).await;
        sides.import("consul", flags, 0, "instances copied: 1").await;
    }
    at_target.ok("PUT /v1/catalog/deregister", json!({"Node": "h", "ServiceID": "web"}).to_string()).await;
    sides.import("consul", "--services --overwrite", 4, "/services/web/web was deleted here").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_last_import_names_the_programs_that_still_use_the_source() {
    let sides = Sides::start(&[]).await;
    let consul = Web::new(sides.source.consul(0));
    let id = consul.ok("PUT /v1/session/create", "{}").await["ID"].as_str().unwrap().to_owned();
    consul.ok(&format!("PUT /v1/kv/leader?acquire={id}"), "").await;
    let mut forgotten = session(sides.source.zookeeper(0)).await.unwrap();
    call(&mut forgotten, create("/holder", "", Mode::Ephemeral)).await;
    let mut etcd = etcd_client::Client::connect(sides.source.endpoints(), None).await.unwrap();
    let lease = etcd.lease_grant(3_600, None).await.unwrap().id();
    etcd.lock("/job", Some(etcd_client::LockOptions::new().with_lease(lease))).await.unwrap();

    for (system, sign) in [("zookeeper", "ephemeral node"), ("consul", "holds "), ("etcd", "holds or awaits a lock")] {
        let to = format!("--to /{system}/");
        let said = sides.import(system, &format!("{to} --merge"), 0, "! programs still use").await;
        assert!(said.contains(sign), "{said}");
        for flags in ["--overwrite", "--overwrite --accept-loss", "--merge"] {
            assert!(sides.import(system, &format!("{to} {flags}"), 4, "--accept-sessions").await.contains(sign));
        }
        sides.import(system, &format!("{to} --overwrite --accept-sessions"), 0, "").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_with_a_lease_stays_deleted_too() {
    for revokes in [false, true] {
        let sides = Sides::start(&[]).await;
        let (theirs, ours) = (sides.source.client().await, sides.target.client().await);
        theirs.put("/keep", "1").await.unwrap();
        theirs.put("/token", "valid").ttl(std::time::Duration::from_hours(1)).await.unwrap();
        sides.import("etcd", "", 0, "").await;
        let lease = ours.get("/token").await.unwrap().kv.unwrap().lease.unwrap();
        let line = if revokes {
            format!("quorate lease revoke {lease} --force")
        } else {
            "quorate delete /token --force".into()
        };
        assert_ends(&shell(&sides.target, sides.target.dir(), &line).await, 0, "");
        for flags in ["--merge", "--overwrite"] {
            sides.import("etcd", flags, 4, "/token was deleted here").await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_short_lease_of_etcd_is_the_sign_of_a_program() {
    let sides = Sides::start(&[]).await;
    let mut etcd = etcd_client::Client::connect(sides.source.endpoints(), None).await.unwrap();
    for (ttl_s, code, text) in [(3_600, 0, ""), (60, 4, "/patroni/leader has a lease of 60 s")] {
        let lease = etcd_client::PutOptions::new().with_lease(etcd.lease_grant(ttl_s, None).await.unwrap().id());
        etcd.put("/patroni/leader", "", Some(lease)).await.unwrap();
        sides.import("etcd", "--to /leases/ --overwrite", code, text).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_first_import_names_what_would_not_work_here() {
    let sides = Sides::start(&["--value-bytes-max", "8192", "--consul-kv-root", "/consul"]).await;
    let theirs = sides.source.client().await;
    for key in ["/services/dubbo", "/consul/a"] {
        theirs.put(key, "").await.unwrap();
    }
    for system in ["etcd", "zookeeper"] {
        let said = sides.import(system, "--dry-run", 0, "in /services, where this cluster keeps its instances").await;
        assert!(said.contains("in /consul, the root of another port"), "{said}");
        assert!(!sides.import(system, "--dry-run --to /apart", 0, "").await.contains("\n! "));
    }

    let mut provider = session(sides.source.zookeeper(0)).await.unwrap();
    call(&mut provider, create(&format!("/{}", "m".repeat(Key::BYTES_MAX - 3)), "", Mode::Ephemeral)).await;
    call(&mut provider, create("/large", &"x".repeat(9_000), Mode::Ephemeral)).await;
    let said = sides.import("zookeeper", "--dry-run --to /apart", 0, "cannot create 1 ephemeral node here").await;
    assert!(said.contains("/large has 9000 bytes, but this cluster allows 8192"), "{said}");

    let secure = "echo 'a long password' > password; quorate user add root < password; quorate auth enable";
    assert_ends(&shell(&sides.target, sides.target.dir(), secure).await, 0, "");
    sides.import("zookeeper", "--dry-run --user root --password-file password", 0, "Give them logins").await;
}
