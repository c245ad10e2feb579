//! Joins under access control and with TLS, and what a member tells callers without credentials.

use std::path::Path;

use quorate_state::versions::STATE_VERSION;
use quorate_tests::certificates::{Authority, wanted};
use quorate_tests::cluster::Cluster;
use quorate_tests::etcd::Etcd;
use quorate_tests::process::binary;
use quorate_tests::wait::until;
use rcgen::ExtendedKeyUsagePurpose;
use serde_json::Value as Json;

use super::secured::until_logged;
use super::{quorate, run};

/// Enables access control. Gives the flags with which `root` logs in.
async fn secure(cluster: &Cluster) -> String {
    cluster.wait_for_state_version(STATE_VERSION).await;
    let password = cluster.dir().join("password");
    std::fs::write(&password, "correct horse 17").unwrap();
    let client = cluster.client().await;
    client.auth().user_add("root", "correct horse 17").await.unwrap();
    client.auth().grant_role("root", "root").await.unwrap();
    client.auth().enable().await.unwrap();
    format!("--user root --password-file {}", password.display())
}

/// Starts a member with more flags, separated by spaces.
fn start(cluster: &mut Cluster, member: usize, flags: &str) {
    let flags = flags.split_whitespace().map(str::to_owned).collect();
    cluster.run_with(member, &[cluster.places[member].arguments(), flags].concat());
}

async fn until_it_votes(cluster: &Cluster, member: usize) {
    until("the vote of a member", || async {
        let own = cluster.status(member).await?.member;
        if own.as_ref().is_some_and(|own| !own.learner) { Ok(()) } else { Err(format!("{own:?}")) }
    })
    .await;
}

/// The line about a member's claim with this result.
async fn audit_line(file: &Path, name: &str, result: &str) -> Json {
    until("a line in the audit log", || async {
        let text = std::fs::read_to_string(file).unwrap();
        let mut lines = text.lines().filter_map(|line| serde_json::from_str::<Json>(line).ok());
        let is_about = |line: &Json| line["detail"].as_str().is_some_and(|it| it.contains(&format!("member {name} (")));
        lines.find(|line| is_about(line) && line["result"] == result).ok_or_else(|| text.clone())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn under_access_control_a_join_needs_a_certificate_or_an_announced_address() {
    let mut cluster = Cluster::prepare(3, &[]);
    let (certificates, audit) = (cluster.dir().join("tls"), cluster.dir().join("audit"));
    let hosts: Vec<_> = cluster.places.iter().map(|place| place.peer.split_once(':').unwrap().0).collect();
    Authority::new("CA").write_member(&certificates, &hosts);
    let tls = format!("--tls-dir {} --tls optional", certificates.display());
    let join = format!("--join {}", cluster.places[0].client);
    start(&mut cluster, 0, &format!("{tls} --audit-log {}", audit.display()));
    let root = secure(&cluster).await;
    let alarms = cluster.status(0).await.unwrap().alarms;
    assert!(alarms.concat().contains("can bypass access control"), "{alarms:?}");

    let add = format!("member add {}", cluster.places[1].peer);
    start(&mut cluster, 1, &join);
    let refusal = cluster.ended(1).await;
    assert!(refusal.contains(&format!("first run `quorate {add}`")), "{refusal}");
    assert!(audit_line(&audit, "n2", "refused").await["from"].is_string());
    quorate(&cluster, &add).await.assert(10, "");
    quorate(&cluster, &format!("{root} {add}")).await.assert(0, "awaited");

    // The announcement is only for its address.
    start(&mut cluster, 2, &join);
    assert!(cluster.ended(2).await.contains("a new member needs a member's certificate"));
    start(&mut cluster, 1, &join);
    until_it_votes(&cluster, 1).await;
    assert_eq!(audit_line(&audit, "n2", "ok").await["certificate"], Json::Null);

    start(&mut cluster, 2, &format!("{tls} {join}"));
    until_it_votes(&cluster, 2).await;
    assert_eq!(audit_line(&audit, "n3", "ok").await["certificate"], "CN=member");

    // Without a certificate, a known id proves nothing.
    cluster.stop(1);
    cluster.places[1].peer = quorate_tests::address::free().to_string();
    start(&mut cluster, 1, "");
    let moved = until("the refusal of the move", || async {
        let text = std::fs::read_to_string(&audit).unwrap();
        text.lines().find(|line| line.contains("move the member n2")).map(str::to_owned).ok_or(())
    })
    .await;
    assert!(moved.contains("a member needs its certificate (tls-dir) to move"), "{moved}");
}

#[tokio::test(flavor = "multi_thread")]
async fn under_access_control_a_listed_name_is_claimed_only_from_its_address() {
    let mut cluster = Cluster::prepare(2, &[]);
    // A restored cluster has access control before its listed members have come.
    start(&mut cluster, 0, "");
    let (root, file) = (secure(&cluster).await, cluster.dir().join("snapshot").display().to_string());
    quorate(&cluster, &format!("{root} snapshot save {file}")).await.ok();
    cluster.stop(0);
    std::fs::remove_dir_all(&cluster.places[0].data).unwrap();
    run(binary(), &format!("snapshot restore {file} {}", cluster.places[0].arguments().join(" "))).await.ok();
    cluster.run(0);
    cluster.wait_for_leader().await;

    let listed = std::mem::replace(&mut cluster.places[1].peer, quorate_tests::address::free().to_string());
    let join = format!("--join {}", cluster.places[0].client);
    start(&mut cluster, 1, &join);
    assert!(cluster.ended(1).await.contains("a new member needs a member's certificate"));
    cluster.places[1].peer = listed;
    cluster.run_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_joins_although_its_client_port_has_a_certificate_for_servers_only() {
    // Whether the ports have one CA, whether clients need a certificate, and whether `--join` names the peer port.
    for (is_one_ca, client_auth, by_peer_port) in
        [(true, "required", false), (false, "optional", false), (false, "required", true)]
    {
        let mut cluster = Cluster::prepare(2, &[]);
        let [clients, peers] = ["clients", "peers"].map(|name| cluster.dir().join(name));
        let hosts: Vec<_> = cluster.places.iter().map(|place| place.peer.split_once(':').unwrap().0).collect();
        let (authority, other, mut server) = (Authority::new("CA"), Authority::new("other"), wanted("server", &hosts));
        server.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        authority.sign(&server).write(&clients, &authority.certificate());
        if is_one_ca { &authority } else { &other }.write_member(&peers, &hosts);
        let (clients, peers) = (clients.display(), peers.display());
        let flags = format!("--client-tls-dir {clients} --peer-tls-dir {peers} --client-auth {client_auth}");
        let first = &cluster.places[0];
        let join = format!("{flags} --join {}", if by_peer_port { &first.peer } else { &first.client });
        start(&mut cluster, 0, &flags);
        start(&mut cluster, 1, &join);

        let user = authority.sign_client("alice");
        let [certificate, key] = ["alice.crt", "alice.key"].map(|name| cluster.dir().join(name));
        std::fs::write(&certificate, user.certificate).unwrap();
        std::fs::write(&key, user.key).unwrap();
        let (endpoint, certificate, key) = (&cluster.places[1].client, certificate.display(), key.display());
        let put = format!("--endpoints {endpoint} --ca {clients}/ca.crt --cert {certificate} --key {key} put /a 1");
        until("a write at the new member", || async {
            let ran = run(binary(), &put).await;
            if ran.code == 0 { Ok(()) } else { Err(ran) }
        })
        .await;
    }
}

/// The peer port opens before the databases, and refuses greetings until then.
#[tokio::test(flavor = "multi_thread")]
async fn a_join_at_a_peer_port_waits_for_its_start_and_needs_tls() {
    for has_tls in [true, false] {
        let mut cluster = Cluster::prepare(3, &[]);
        let certificates = cluster.dir().join("tls");
        let hosts: Vec<_> = cluster.places.iter().map(|place| place.peer.split_once(':').unwrap().0).collect();
        Authority::new("CA").write_member(&certificates, &hosts);
        let tls = if has_tls { format!("--tls-dir {}", certificates.display()) } else { String::new() };
        for (member, role) in [(1, ""), (2, "--observer")] {
            let flags = format!("{tls} {role} --join {}", cluster.places[0].peer);
            start(&mut cluster, member, &flags);
            until_logged(cluster.process(member), "waiting to be added to the cluster").await;
        }
        start(&mut cluster, 0, &tls);
        for member in [1, 2] {
            if has_tls {
                until_logged(cluster.process(member), "added to the cluster as a learner").await;
            } else {
                assert!(cluster.ended(member).await.contains("name its client port in --join"));
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_operators_see_the_digest() {
    let cluster = Cluster::start(1).await;
    let root = secure(&cluster).await;
    let status = cluster.status(0).await.unwrap();
    assert_eq!((status.digest, status.digest_index), (0, 0));
    for (flags, length) in [("", None), (root.as_str(), Some(16))] {
        let shown: Json =
            serde_json::from_str(&quorate(&cluster, &format!("{flags} status -o json")).await.ok()).unwrap();
        assert_eq!(shown["members"][0]["digest"].as_str().map(str::len), length, "{shown}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_join_at_etcd_is_refused_with_the_cause() {
    let (mut cluster, etcd) = (Cluster::prepare(2, &[]), Etcd::start().await);
    for (member, role) in [(0, ""), (1, "--observer")] {
        start(&mut cluster, member, &format!("{role} --join {}", etcd.endpoint().trim_start_matches("http://")));
        let refusal = cluster.ended(member).await;
        assert!(refusal.contains("it is no member of Quorate"), "{refusal}");
    }
}

/// A restored copy took that request for a join. It then listed the member, which ended the whole old cluster as replaced.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_a_new_address_does_not_join_another_cluster_at_the_address_of_its_own() {
    let mut cluster = Cluster::start(3).await;
    (0..3).for_each(|member| cluster.kill(member));
    cluster.places[0].data = cluster.dir().join("stranger");
    start(&mut cluster, 0, "");
    let stranger = [cluster.places[0].client.clone()];
    until("the other cluster", || async { quorate::Client::connect(stranger.clone()).await?.put("/a", "").await })
        .await;

    cluster.places[2].peer = cluster.places[2].peer.replace(":2380", ":2381");
    start(&mut cluster, 2, "");
    until("an answer to the new address", || {
        let output = cluster.process(2).output();
        std::future::ready(if output.contains("know the new address") { Ok(()) } else { Err(output) })
    })
    .await;
    let members = quorate::Client::connect(stranger).await.unwrap().members().await.unwrap().members;
    assert_eq!(members.len(), 1, "{members:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_leads_at_once_records_its_new_peer_address() {
    let mut cluster = Cluster::start(3).await;
    crate::support::make_leader(&cluster, 2).await;
    (0..3).for_each(|member| cluster.kill(member));
    // Alone, it cannot win, because it asks for a vote at the old address.
    start(&mut cluster, 0, "--election-min-ms 250 --election-max-ms 500");
    super::secured::until_logged(cluster.process(0), "no quorum").await;
    let moved = cluster.places[2].peer.replace(":2380", ":2381");
    cluster.places[2].peer.clone_from(&moved);
    start(&mut cluster, 2, "--election-min-ms 250 --election-max-ms 500");
    let client = cluster.client().await;
    until("the new address", || async {
        let members = client.members().await.map_err(|error| error.to_string())?.members;
        if members.iter().any(|member| member.peer_address == moved) { Ok(()) } else { Err(format!("{members:?}")) }
    })
    .await;
}
