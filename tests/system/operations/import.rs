//! `quorate import etcd`, from Debian's etcd, and the way back.

use etcd_client::{Client, GetOptions, LeaseGrantOptions, PutOptions, Txn, TxnOp};
use quorate_tests::address::{at, loopback};
use quorate_tests::chaos::Forwarder;
use quorate_tests::cluster::Cluster;
use quorate_tests::etcd::Etcd;
use quorate_tests::process::{Process, binary};
use quorate_tests::wait::{PATIENCE, until};
use serde_json::{Value as Json, json};

use super::{etcdctl, quorate, run, web};

/// All keys with their values and leases, except for the records of imports.
async fn content(client: &mut Client) -> Vec<(Vec<u8>, Vec<u8>, i64)> {
    let all = client.get("", Some(GetOptions::new().with_all_keys())).await.unwrap();
    let copied = all.kvs().iter().filter(|kv| !kv.key().starts_with(b"quorate.imports/"));
    copied.map(|kv| (kv.key().to_vec(), kv.value().to_vec(), kv.lease())).collect()
}

/// Writes 2 503 keys: more than two pages.
async fn fill(etcd: &mut Client) {
    for hundred in 0..25 {
        let puts: Vec<_> =
            (0..100).map(|n| TxnOp::put(format!("/k/{hundred:02}/{n:02}"), n.to_string(), None)).collect();
        etcd.txn(Txn::new().and_then(puts)).await.unwrap();
    }
    etcd.put(&b"\0\xff"[..], vec![7; 1_400_000], None).await.unwrap();
    // The holder of the lock has the larger key.
    for lease in [0xb, 0xa] {
        etcd.lease_grant(3_600, Some(LeaseGrantOptions::new().with_id(lease))).await.unwrap();
        etcd.put(format!("job/{lease:x}"), "", Some(PutOptions::new().with_lease(lease))).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_copies_everything_and_a_repetition_only_the_differences() {
    let (cluster, etcd) = (Cluster::start(1).await, Etcd::start().await);
    let (from, here) = (etcd.endpoint(), cluster.places[0].client.as_str());
    let mut theirs = Client::connect([from], None).await.unwrap();
    let mut ours = Client::connect([here], None).await.unwrap();
    fill(&mut theirs).await;
    let accounts = "role add app; role grant-permission app readwrite --prefix /k/; role grant-permission app read x; \
                    user add ann:pw; user grant-role ann app; user add root:pw; role add root; user grant-role root root";
    for verb in accounts.split(';') {
        etcdctl(from, verb).await.ok();
    }
    let import =
        async |flags: &str| quorate(&cluster, &format!("import etcd --from {from} --output json {flags}")).await;
    let figures = |text: String| {
        let all: Json = serde_json::from_str(&text).unwrap();
        json!(["keys", "written", "deleted", "leases", "users_without_password"].map(|name| &all[name]))
    };
    assert_eq!(figures(import("").await.ok()), json!([2_503, 2_503, 0, 2, ["ann", "root"]]));
    assert!(content(&mut ours).await == content(&mut theirs).await);
    assert_eq!(web(&cluster, 0).ok("GET /v1/locks/job", "").await["holders"][0]["key"], "job/b");
    web(&cluster, 0).ok("POST /v1/auth/set-password", r#"{"name": "ann", "password": "new"}"#).await;

    for verb in ["put /k/00/00 new", "put zz 1", "del --prefix /k/10/", "del job/b", "role revoke-permission app x"] {
        etcdctl(from, verb).await.ok();
    }
    // The holder has unlocked, and waits again with the same key.
    theirs.put("job/b", "", Some(PutOptions::new().with_lease(0xb))).await.unwrap();
    let expected = content(&mut theirs).await;
    etcdctl(from, "auth enable").await.ok();
    import("--overwrite").await.assert(10, "needs a user with the role root");
    let password = cluster.dir().join("password");
    std::fs::write(&password, "pw\n").unwrap();
    let login = format!("--from-user root --from-password-file {}", password.display());
    import(&format!("{login} --overwrite")).await.assert(4, "etcd has access control, but this cluster has no");
    let login = format!("{login} --accept-open --accept-sessions");
    import(&login).await.assert(4, "--overwrite replaces them by those of etcd, and would delete 100 keys");
    assert_eq!(figures(import(&format!("{login} --overwrite")).await.ok()), json!([2_404, 3, 100, 2, []]));
    assert!(content(&mut ours).await == expected);
    assert_eq!(web(&cluster, 0).ok("GET /v1/locks/job", "").await["holders"][0]["key"], "job/a");
    for verb in ["role get app", "user get ann"] {
        assert_eq!(etcdctl(here, verb).await.ok(), etcdctl(from, &format!("--user root:pw {verb}")).await.ok());
    }

    import(&format!("{login} --to /e")).await.assert(2, "end the path in --to with /");
    import(&format!("{login} --to /e/ --dry-run")).await.assert(0, "the role app");
    assert!(content(&mut ours).await == expected && !etcdctl(here, "role get app").await.ok().contains("/e/"));
    assert_eq!(figures(import(&format!("{login} --to /e/")).await.ok()), json!([2_404, 2_404, 0, 2, []]));
    assert_eq!(content(&mut ours).await.len(), 2 * 2_404);
    assert_eq!(etcdctl(here, "get /e/zz --print-value-only").await.ok().trim(), "1");
    let role = etcdctl(here, "role get app").await.ok();
    assert!(role.contains("[/e//k/, /e//k0)") && role.contains("[/k/, /k0)"), "{role}");
    quorate(&cluster, &format!("import etcd --from {here} --overwrite")).await.assert(2, "this cluster itself");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_checks_sizes_and_rights_before_its_first_write_and_logs_in_again() {
    let (cluster, etcd) = (Cluster::start_with(1, &["--value-bytes-max", "4096"]).await, Etcd::start().await);
    let (from, here) = (etcd.endpoint().to_owned(), cluster.places[0].client.clone());
    let mut ours = Client::connect([&here], None).await.unwrap();
    let mut theirs = Client::connect([&from], None).await.unwrap();
    fill(&mut theirs).await;
    theirs.delete(&b"\0\xff"[..], None).await.unwrap();
    theirs.put("/z/large", vec![7; 5_000], None).await.unwrap();
    let mut refused = async |flags: &str, code, text: &str| {
        let ran = quorate(&cluster, &format!("import etcd --from {from} {flags}")).await;
        ran.assert(code, text);
        assert!(!ran.err.contains("--overwrite"), "{ran:?}");
        assert_eq!((content(&mut ours).await.len(), ours.leases().await.unwrap().leases().len()), (0, 0));
        ran.err
    };
    assert!(refused("", 1, "/z/large, has 5008 bytes").await.contains("value-bytes-max"));
    theirs.delete("/z/large", None).await.unwrap();

    let accounts =
        "role add all; user add ann:pw; user grant-role ann all; user add root:pw; user grant-role root root";
    for verb in accounts.split(';') {
        etcdctl(&from, verb).await.ok();
    }
    let all_keys = etcd_client::Permission::read("").with_all_keys();
    theirs.role_grant_permission("all", all_keys).await.unwrap();
    etcdctl(&from, "auth enable").await.ok();
    let password = cluster.dir().join("password");
    std::fs::write(&password, "pw").unwrap();
    let login = |user: &str| format!("--accept-open --from-user {user} --from-password-file {}", password.display());
    refused(&login("ann"), 10, "the role root in --from-user").await;

    // The import logs in at etcd before it connects to Quorate. At that moment, a new password ends its token.
    let mut relay = Forwarder::direct((loopback(), 0).into(), here.parse().unwrap()).await.unwrap();
    relay.stall();
    let arguments = format!("--endpoints {} --timeout 1m import etcd --from {from} {}", relay.address(), login("root"));
    let change_password = async {
        tokio::time::timeout(PATIENCE, relay.called()).await.expect("the import connects to Quorate");
        let as_root = etcd_client::ConnectOptions::new().with_user("root", "pw");
        Client::connect([&from], Some(as_root)).await.unwrap().user_change_password("root", "pw").await.unwrap();
        relay.heal().await.unwrap();
    };
    tokio::join!(run(binary(), &arguments), change_password).0.assert(0, "2502 keys");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_reads_an_etcd_with_a_self_signed_certificate_or_names_the_way() {
    let cluster = Cluster::start(1).await;
    let dir = cluster.dir().display();
    let start = |name: &str, arguments: String| {
        let arguments: Vec<_> = arguments.split_whitespace().map(str::to_owned).collect();
        let log = cluster.dir().join(format!("{name}.log"));
        Process::start_program(&quorate_tests::foreign::program("etcd"), &arguments, &log)
    };
    let serve = async |name: &str, host, tls: &str| {
        let (client, peer) = (at(host, 2379), at(host, 2380));
        let flags = format!(
            "--name e --data-dir {dir}/{name} {tls} --listen-client-urls https://{client} --advertise-client-urls \
             https://{client} --listen-peer-urls http://{peer} --initial-advertise-peer-urls http://{peer} \
             --initial-cluster e=http://{peer}"
        );
        let etcd = start(name, flags);
        etcdctl(
            &format!("https://{client}"),
            &format!("--insecure-transport=false --insecure-skip-tls-verify put /{name} 1"),
        )
        .await
        .ok();
        (etcd, client)
    };
    let import = async |flags: String| quorate(&cluster, &format!("import etcd --overwrite --from {flags}")).await;

    let host = loopback();
    let key = format!("-newkey rsa:2048 -nodes -keyout {dir}/own.key -out {dir}/own.crt");
    run("openssl", &format!("req -x509 {key} -subj /CN=etcd -addext subjectAltName=IP:{host}")).await.ok();
    let (_own, from) = serve("own", host, &format!("--cert-file {dir}/own.crt --key-file {dir}/own.key")).await;
    for from in [from.clone(), format!("https://{from}")] {
        let ran = import(from).await;
        assert!(ran.code == 1 && ran.err.contains("--from-ca") && !ran.err.contains("--overwrite"), "{ran:?}");
    }
    import(format!("{from} --from-ca {dir}/own.crt")).await.assert(0, "1 keys");

    // `--auto-tls` makes a P-521 key, which the TLS library does not support.
    let (_automatic, from) = serve("automatic", loopback(), "--auto-tls").await;
    let (certificate, proxy) = (format!("{dir}/automatic/fixtures/client/cert.pem"), at(loopback(), 23790));
    import(format!("{from} --from-ca {certificate}")).await.assert(1, "etcd grpc-proxy start");
    let flags = format!("grpc-proxy start --endpoints https://{from} --cacert {certificate} --listen-addr {proxy}");
    let _proxy = start("proxy", flags);
    etcdctl(&proxy, "get /automatic").await.ok();
    import(proxy).await.assert(0, "written: 1, deleted: 1");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_mirror_of_etcdctl_leads_back_to_etcd() {
    let (cluster, etcd) = (Cluster::start(1).await, Etcd::start().await);
    web(&cluster, 0).ok("PUT /v1/keys/before", "1").await;
    let arguments = ["--endpoints", &cluster.places[0].client, "make-mirror", etcd.endpoint()].map(str::to_owned);
    let _mirror = Process::start_program(
        &quorate_tests::foreign::program("etcdctl"),
        &arguments,
        &cluster.dir().join("mirror.log"),
    );
    let arrives = async |keys: &str| {
        until("the mirror", || async {
            let found = etcdctl(etcd.endpoint(), "get --prefix --keys-only /").await.ok();
            if found.split_whitespace().eq(keys.split(' ')) { Ok(()) } else { Err(found) }
        })
        .await;
    };
    arrives("/before").await;
    web(&cluster, 0).ok("PUT /v1/keys/later", "2").await;
    arrives("/before /later").await;
}
