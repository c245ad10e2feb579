//! Who may use a new cluster: `root-password-file` and `open-access`.

use std::fs;
use std::time::Duration;

use quorate::{Client, ClientBuilder};
use quorate_state::versions::STATE_VERSION;
use quorate_tests::certificates::Authority;
use quorate_tests::cluster::Cluster;
use quorate_tests::netns::Network;
use quorate_tests::process::binary;
use quorate_tests::turn;
use quorate_tests::wait::until;
use quorate_tests::web::Web;
use tokio::task::JoinHandle;

use super::{quorate, run};

const DENIED: i32 = 10;

/// Calls a member as fast as it can, from before its start to its first refusal. Returns the answers that were no failure.
fn stranger(address: &str, call: &'static str, body: &'static str) -> JoinHandle<Vec<String>> {
    let web = Web::new(address);
    tokio::spawn(async move {
        let mut served = Vec::new();
        loop {
            match web.send(call, body).await {
                Ok(reply) if reply.status == 401 => return served,
                Ok(reply) if reply.status < 500 => served.push(format!("{call}: {:?}", reply.rest().await)),
                _ => tokio::time::sleep(Duration::from_millis(1)).await,
            }
            if served.len() == 3 {
                return served;
            }
        }
    })
}

fn strangers(cluster: &Cluster) -> Vec<JoinHandle<Vec<String>>> {
    let calls = [("POST /v1/kv/put", r#"{"key": "/a", "value": "b"}"#), ("POST /v1/kv/get", r#"{"key": "/a"}"#)];
    cluster.places.iter().flat_map(|place| calls.map(|(call, body)| stranger(&place.client, call, body))).collect()
}

fn with_password(cluster: &Cluster, member: usize) -> Vec<String> {
    let file = cluster.dir().join("root.password");
    [cluster.arguments(member), vec![format!("--root-password-file={}", file.display())]].concat()
}

async fn root(cluster: &Cluster, password: &str) -> Client {
    let builder = || ClientBuilder::default().endpoints(cluster.endpoints()).user("root", password);
    until("a login", || builder().deadline(Duration::from_secs(30)).connect()).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_stranger_is_served_at_any_moment_of_a_first_start() {
    // The last number says how many of the members, from the last one on, have the password.
    for (size, flags, knowing) in [
        (1, "", 1),
        (1, "--revision-above=5000", 1),
        (3, "", 3),
        (3, "--revision-above=5000", 3),
        (2, "", 1),
        (1, "", 0),
    ] {
        let mut cluster = Cluster::prepare(size, &flags.split_whitespace().collect::<Vec<_>>());
        fs::write(cluster.dir().join("root.password"), "\u{feff}first word\r\nsecond line\n").unwrap();
        let strangers = strangers(&cluster);
        for i in 0..size {
            let arguments = if i + knowing >= size { with_password(&cluster, i) } else { cluster.arguments(i) };
            cluster.run_with(i, &arguments);
        }
        for stranger in strangers {
            let served = stranger.await.unwrap();
            assert_eq!(served.is_empty(), knowing > 0, "{size} members with {flags}: {served:?}");
        }
        if knowing > 0 {
            let root = root(&cluster, "first word").await;
            assert_eq!(root.get("/a").await.unwrap().into_value(), None);
            root.put("/a", "1").await.unwrap();
            let revision = root.get("/a").await.unwrap().kv.unwrap().mod_revision;
            assert_eq!(revision.get() > 5_000, !flags.is_empty());
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_password_acts_only_until_the_first_start_is_over() {
    let mut cluster = Cluster::start(1).await;
    let (file, arguments) = (cluster.dir().join("root.password"), with_password(&cluster, 0));
    cluster.stop(0);
    cluster.run_with(0, &arguments);
    quorate(&cluster, "put /a 1").await.ok();
    cluster.stop(0);

    // A founder has this file if it was killed before it could enable access control.
    fs::write(cluster.places[0].data.join("unsecured"), "").unwrap();
    cluster.run(0);
    assert!(cluster.ended(0).await.contains("start it with root-password-file again"));
    fs::write(&file, "first").unwrap();
    let strangers = strangers(&cluster);
    cluster.run_with(0, &arguments);
    for stranger in strangers {
        assert_eq!(stranger.await.unwrap(), [""; 0]);
    }
    let as_root = format!("--user root --password-file {}", file.display());
    quorate(&cluster, &format!("{as_root} get /a")).await.assert(0, "1");
    cluster.stop(0);

    fs::write(&file, "second").unwrap();
    cluster.run_with(0, &arguments);
    quorate(&cluster, &format!("{as_root} get /a")).await.assert(DENIED, "password is wrong");
    root(&cluster, "first").await.auth().disable().await.unwrap();
    cluster.stop(0);
    cluster.run_with(0, &arguments);
    quorate(&cluster, "get /a").await.assert(0, "1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_open_snapshot_gets_access_control_from_the_settings() {
    let mut cluster = Cluster::start(1).await;
    let (snapshot, file) = (cluster.dir().join("open.qsnap"), cluster.dir().join("root.password"));
    for typed in ["put /a 1", "user add root --no-password", &format!("snapshot save {}", snapshot.display())] {
        quorate(&cluster, typed).await.ok();
    }
    for (number, (has_file, is_open)) in [(false, false), (true, false), (true, true)].into_iter().enumerate() {
        cluster.stop(0);
        cluster.places[0].data = cluster.dir().join(format!("{number}/data"));
        let flags = cluster.places[0].arguments().join(" ");
        run(binary(), &format!("snapshot restore {} {flags}", snapshot.display())).await.ok();
        if has_file {
            fs::write(&file, "word").unwrap();
        }
        let (strangers, mut arguments) = (strangers(&cluster), with_password(&cluster, 0));
        arguments.extend(is_open.then(|| "--open-access".to_owned()));
        cluster.run_with(0, &arguments);
        for stranger in strangers {
            assert_eq!(stranger.await.unwrap().is_empty(), !is_open);
        }
        let login = match (has_file, is_open) {
            (_, true) => continue,
            (true, _) => format!("--user root --password-file {}", file.display()),
            _ => {
                let recover = format!("recover --data-dir {}", cluster.places[0].data.display());
                format!("--token {}", run(binary(), &recover).await.ok())
            }
        };
        quorate(&cluster, &format!("{login} get /a")).await.assert(0, "1");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_follows_a_running_cluster_needs_no_password() {
    let mut cluster = Cluster::prepare(3, &["--found-with", "majority"]);
    (0..2).for_each(|member| cluster.run(member));
    quorate(&cluster, "put /a 1").await.ok();
    cluster.run_with(2, &with_password(&cluster, 2));
    cluster.wait_for_voters(3).await;
}

/// `--check` opens no port.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_founder_that_other_machines_reach_needs_a_protection_or_the_word() {
    let mut cluster = Cluster::start(1).await;
    cluster.stop(0);
    let dir = cluster.dir().to_str().unwrap();
    Authority::new("CA").write_member(&cluster.dir().join("tls"), &["localhost"]);
    for (name, text) in [("password", "word\n"), ("empty", "\n")] {
        fs::write(cluster.dir().join(name), text).unwrap();
    }
    let (no_users, no_tls) = (Some("there is no access control"), Some("without TLS, which bypasses"));
    let mut cases = Vec::new();
    for port in ["listen", "zookeeper-listen", "consul-listen", "eureka-listen", "dns-listen"] {
        let open = format!("--{port} 0.0.0.0:7 --advertise n1:7");
        cases.push((open.clone(), no_users));
        cases.push((format!("{open} --tls-dir {dir}/tls"), no_users));
        cases.push((format!("{open} --root-password-file {dir}/password"), None));
        let with_certificates = format!("{open} --tls-dir {dir}/tls --client-auth required");
        cases.push((format!("{with_certificates} --tls optional"), no_users));
        cases.push((with_certificates, no_users.filter(|_| port == "dns-listen")));
    }
    let peers = format!("--peer-listen 192.0.2.1:7 --root-password-file {dir}/password");
    cases.extend([
        (String::new(), None),
        ("--metrics-listen 0.0.0.0:7".to_owned(), None),
        (peers.clone(), no_tls),
        (format!("{peers} --tls-dir {dir}/tls --tls optional"), no_tls),
        (format!("{peers} --peer-tls-dir {dir}/tls"), None),
    ]);
    for (flags, gap) in cases {
        let check = async |more: String| run(binary(), &format!("serve --check --name n1 {flags} {more}")).await;
        let new = check(format!("--data-dir {dir}/new")).await;
        let Some(gap) = gap else {
            new.ok();
            continue;
        };
        for text in [gap, "--root-password-file", "--open-access"] {
            new.assert(2, text);
        }
        for spared in ["new --open-access", "new --join n2:7", "n1"] {
            check(format!("--data-dir {dir}/{spared}")).await.ok();
        }
    }
    for (file, cause) in [("empty", "first line is empty"), ("missing", "missing")] {
        let start = format!("serve --data-dir {dir}/new --root-password-file {dir}/{file}");
        run(binary(), &start).await.assert(2, cause);
    }
    assert!(!cluster.dir().join("new").exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: makes network namespaces, which needs root"]
async fn an_open_cluster_runs_on_without_the_word_but_gets_no_access_control_that_a_peer_port_bypasses() {
    turn::half();
    let (network, mut cluster) = (Network::new(3), Cluster::prepare(3, &["--found-with", "majority"]));
    cluster.move_into(&network);
    let without_word = |cluster: &mut Cluster, member: usize| {
        let mut arguments = cluster.arguments(member);
        arguments.retain(|flag| flag != "--open-access");
        cluster.run_with(member, &arguments);
    };
    without_word(&mut cluster, 0);
    assert!(cluster.ended(0).await.contains("would found a cluster that strangers can read"));
    (0..2).for_each(|member| cluster.run(member));
    quorate(&cluster, "put /a 1").await.ok();
    without_word(&mut cluster, 2);
    cluster.wait_for_voters(3).await;
    cluster.stop(1);
    without_word(&mut cluster, 1);
    cluster.run_all().await;

    cluster.wait_for_state_version(STATE_VERSION).await;
    let auth = cluster.client().await.auth();
    auth.user_add("root", "word").await.unwrap();
    auth.grant_role("root", "root").await.unwrap();
    let refused = quorate(&cluster, "auth enable").await;
    for text in ["n2", "n3", "--open-access"] {
        refused.assert(4, text);
    }
    assert!(!refused.err.contains("n1"), "{refused:?}");
    for member in 1..3 {
        cluster.stop(member);
        cluster.run_all().await;
    }
    quorate(&cluster, "auth enable").await.ok();
    quorate(&cluster, "get /a").await.assert(DENIED, "");
}
