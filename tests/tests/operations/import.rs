//! `quorate import etcd`, from Debian's etcd, and the way back.

use etcd_client::{Client, GetOptions, LeaseGrantOptions, PutOptions, Txn, TxnOp};
use quorate_tests::cluster::Cluster;
use quorate_tests::etcd::Etcd;
use quorate_tests::foreign;
use quorate_tests::process::Process;
use quorate_tests::wait::until;
use serde_json::{Value as Json, json};

use crate::{etcdctl, quorate, until_accounts_work, web};

/// All keys with their values and leases.
async fn content(client: &mut Client) -> Vec<(Vec<u8>, Vec<u8>, i64)> {
    let all = client.get("", Some(GetOptions::new().with_all_keys())).await.unwrap();
    all.kvs().iter().map(|kv| (kv.key().to_vec(), kv.value().to_vec(), kv.lease())).collect()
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
    foreign::install().await;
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
    until_accounts_work(&cluster).await;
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
    import(&login).await.assert(4, "this cluster has 2503 keys; --overwrite");
    assert_eq!(figures(import(&format!("{login} --overwrite")).await.ok()), json!([2_404, 3, 100, 2, []]));
    assert!(content(&mut ours).await == expected);
    assert_eq!(web(&cluster, 0).ok("GET /v1/locks/job", "").await["holders"][0]["key"], "job/a");
    for verb in ["role get app", "user get ann"] {
        assert_eq!(etcdctl(here, verb).await.ok(), etcdctl(from, &format!("--user root:pw {verb}")).await.ok());
    }
    quorate(&cluster, &format!("import etcd --from {here} --overwrite")).await.assert(2, "this cluster itself");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_mirror_of_etcdctl_leads_back_to_etcd() {
    foreign::install().await;
    let (cluster, etcd) = (Cluster::start(1).await, Etcd::start().await);
    web(&cluster, 0).ok("PUT /v1/keys/before", "1").await;
    let arguments = ["--endpoints", &cluster.places[0].client, "make-mirror", etcd.endpoint()].map(str::to_owned);
    let _mirror = Process::start_program("etcdctl".as_ref(), &arguments, &cluster.dir().join("mirror.log"));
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
