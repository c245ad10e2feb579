//! Grey failures: a disk or a link is slow or wrong, and its member lives on. The tests print the pauses of writes, but
//! put no bound on them.

use std::time::Instant;

use quorate::{Client, ClientBuilder, MemberId};
use quorate_tests::address::free;
use quorate_tests::chaos::Forwarder;
use quorate_tests::cluster::{Cluster, DEFAULT_ELECTIONS, Place};
use quorate_tests::copy::copy_dir;
use quorate_tests::eureka;
use quorate_tests::netns::Network;
use quorate_tests::tmpfs::Tmpfs;
use quorate_tests::wait::{PATIENCE, until};
use quorate_tests::web::Web;

async fn client_of(cluster: &Cluster, i: usize) -> Client {
    let builder = ClientBuilder::default().endpoints([cluster.places[i].client.clone()]);
    builder.deadline(PATIENCE).connect().await.unwrap()
}

async fn id_of(cluster: &Cluster, i: usize) -> u64 {
    cluster.status(i).await.unwrap().member.unwrap().id
}

/// The leader, and its followers.
async fn roles(cluster: &Cluster) -> [usize; 3] {
    let leader = cluster.wait_for_leader().await;
    [0, 1, 2].map(|i| (leader + i) % 3)
}

async fn until_alarm(cluster: &Cluster, i: usize, words: &str) {
    until(words, || async {
        let alarms = cluster.status(i).await?.alarms.join("\n");
        if alarms.contains(words) { Ok(()) } else { Err(alarms) }
    })
    .await;
}

async fn until_readyz(cluster: &Cluster, i: usize, code: u16, words: &str) {
    until("the answer of /readyz", || async {
        let answer = Web::new(&cluster.places[i].client).text("GET /readyz", "").await;
        if answer.0 == code && answer.1.contains(words) { Ok(()) } else { Err(answer) }
    })
    .await;
}

/// A stalled member lacks a new instance. With 404 or an empty list, Eureka's clients would stay there and believe it.
async fn assert_eureka_clients_move_on(cluster: &Cluster, stalled: usize, sound: usize) {
    let [stalled, sound] = [stalled, sound].map(|i| eureka::client(cluster.eureka(i)));
    until("a registration", || async {
        let status = eureka::register(&sound, &eureka::instance("web", "web-1")).await;
        if status == 204 { Ok(()) } else { Err(status) }
    })
    .await;
    let lines = ["PUT /eureka/apps/WEB/web-1", "GET /eureka/apps/WEB", "GET /eureka/apps", "GET /eureka/apps/delta"];
    let answers = futures::future::join_all(lines.map(|line| stalled.text(line, ""))).await;
    assert!(answers.iter().all(|(status, _)| *status == 503), "{answers:?}");
}

/// The leader's heartbeats need no disk. So it kept leading, and nothing was written again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: mounts file systems, which needs root"]
async fn a_leader_whose_disk_hangs_gives_way_and_recovers() {
    let disks = [2_048; 3].map(Tmpfs::freezable);
    let mut cluster = Cluster::prepare(3, &DEFAULT_ELECTIONS);
    cluster.places.iter_mut().zip(&disks).for_each(|(place, disk)| place.data = disk.data());
    cluster.places.iter_mut().for_each(Place::open_eureka_port);
    let cluster = cluster.started().await;
    let [leader, follower, _] = roles(&cluster).await;
    // This client begins at the leader, and must find its way to another member.
    let endpoints = [leader, follower].map(|i| cluster.places[i].client.clone());
    let client = ClientBuilder::default().endpoints(endpoints).deadline(PATIENCE).connect().await.unwrap();
    let (id, frozen) = (id_of(&cluster, leader).await, disks[leader].freeze());
    let mut pauses = Vec::new();
    for _ in 0..60 {
        let began = Instant::now();
        client.put("/a", vec![7; 100_000]).await.unwrap();
        pauses.push(began.elapsed());
    }
    println!("the longest pause: {:?}", pauses.iter().max());
    until_alarm(&cluster, leader, "check its disk").await;
    until_readyz(&cluster, leader, 503, "check its disk").await;
    until("another leader", || async {
        let now = cluster.status(follower).await?.leader_id;
        if [0, id].contains(&now) { Err(now.to_string()) } else { Ok(()) }
    })
    .await;
    assert_eureka_clients_move_on(&cluster, leader, follower).await;
    drop(frozen);
    until_readyz(&cluster, leader, 200, "ok").await;
    cluster.assert_same_digests().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: makes network namespaces, which needs root"]
async fn a_leader_whose_link_drops_large_packets_gives_way() {
    let network = Network::new(3);
    let mut cluster = Cluster::prepare(3, &DEFAULT_ELECTIONS);
    cluster.move_into(&network);
    let cluster = cluster.started().await;
    let [leader, follower, _] = roles(&cluster).await;
    let (at_leader, at_follower) = (client_of(&cluster, leader).await, client_of(&cluster, follower).await);
    network.set_mtu(leader, 1_000);
    // A status with its alarms can exceed the MTU too, so the test must not depend on small answers.
    let (status, metrics) = Web::new(&cluster.places[leader].client).text("GET /metrics", "").await;
    assert!(status == 200 && metrics.len() > 1_500, "{status}: {metrics}");
    let began = Instant::now();
    let large = tokio::spawn(async move { at_leader.put("/large", vec![7; 3_000]).await.map(drop) });
    at_follower.put("/a", vec![7; 3_000]).await.unwrap();
    println!("the pause: {:?}", began.elapsed());
    until_alarm(&cluster, leader, "MTU").await;
    until_readyz(&cluster, leader, 503, "MTU").await;
    network.set_mtu(leader, 1_500);
    large.await.unwrap().unwrap();
    cluster.assert_same_digests().await;
}

/// Its answers to heartbeats made it look sound. The transfer caused elections without end, and the removal an outage.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: mounts a file system, which needs root"]
async fn no_change_of_members_relies_on_one_whose_disk_hangs() {
    let disk = Tmpfs::freezable(2_048);
    let mut cluster = Cluster::prepare(3, &DEFAULT_ELECTIONS);
    cluster.places[2].data = disk.data();
    let cluster = cluster.started().await;
    let [sound, stalled] = [id_of(&cluster, 1).await, id_of(&cluster, 2).await].map(|id| MemberId::new(id).unwrap());
    let (client, _frozen) = (client_of(&cluster, 0).await, disk.freeze());
    client.put("/a", "1").await.unwrap();
    until_alarm(&cluster, 2, "check its disk").await;
    let refusals = tokio::join!(client.transfer_leader(stalled), client.member_remove(sound));
    for refusal in [refusals.0.unwrap_err(), refusals.1.unwrap_err()] {
        assert!(refusal.to_string().contains(&format!("member {stalled} (")), "{refusal}");
    }
    client.put("/a", "2").await.unwrap();
}

/// One lost write held up all renewals and writes of its follower, without an alarm.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: makes network namespaces, which needs root"]
async fn a_leader_that_gets_no_large_packets_serves_small_calls_and_gives_way() {
    let network = Network::new(3);
    let mut cluster = Cluster::prepare(3, &["--election-min-ms", "1000", "--election-max-ms", "1200"]);
    cluster.move_into(&network);
    let cluster = cluster.started().await;
    let [leader, follower, third] = roles(&cluster).await;
    network.drop_large_to(leader);
    let (client, mut writes) = (client_of(&cluster, follower).await, tokio::task::JoinSet::new());
    writes.spawn(client.put("/large", vec![7; 3_000]).into_future());
    until_alarm(&cluster, follower, "larger writes do not reach it").await;
    client.put("/small", "1").await.unwrap();
    assert_eq!(cluster.wait_for_leader().await, leader, "one witness is not enough");
    writes.spawn(client_of(&cluster, third).await.put("/large", vec![7; 3_000]).into_future());
    for written in writes.join_all().await {
        written.unwrap();
    }
    until_alarm(&cluster, leader, "MTU").await;
}

/// Each append had 2 s from the time when it was queued. So the same entries were sent again and again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: makes network namespaces, which needs root"]
async fn a_thin_link_carries_each_entry_once() {
    let network = Network::new(3);
    let mut cluster = Cluster::prepare(3, &[]);
    cluster.move_into(&network);
    let mut cluster = cluster.started().await;
    let [leader, follower, _] = roles(&cluster).await;
    let (client, web) = (client_of(&cluster, leader).await, Web::new(&cluster.places[leader].client));
    let series = format!("quorate_peer_sent_bytes_total{{To=\"{:016x}\"}}", id_of(&cluster, follower).await);
    cluster.stop(follower);
    for _ in 0..10 {
        client.put("/a", vec![7; 1_000_000]).await.unwrap();
    }
    network.throttle(leader, 20);
    let before = web.metric(&series).await.unwrap();
    cluster.run(follower);
    cluster.assert_same_digests().await;
    network.throttle(leader, 4);
    client.put("/a", vec![8; 1_400_000]).await.unwrap();
    cluster.assert_same_digests().await;
    let sent = web.metric(&series).await.unwrap() - before;
    assert!((11.4e6..1.5 * 11.4e6).contains(&sent), "{sent} bytes");
    assert_eq!(cluster.wait_for_leader().await, leader);
}

/// Such a member hung without a word, and still voted.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_with_an_older_copy_of_its_disk_ends_and_says_why() {
    let mut cluster = Cluster::start(3).await;
    let [leader, follower, third] = roles(&cluster).await;
    let (newest, older) = (cluster.places[follower].data.clone(), cluster.dir().join("older"));
    cluster.stop(follower);
    copy_dir(&newest, &older).unwrap();
    cluster.run_all().await;
    // Without the third member, the leader must hear that the follower has this write.
    cluster.stop(third);
    client_of(&cluster, leader).await.put("/a", "1").await.unwrap();
    cluster.run_all().await;
    cluster.stop(follower);
    cluster.places[follower].data = older;
    for starts in 1..=2 {
        cluster.run(follower);
        let output = cluster.ended(follower).await;
        assert!(output.lines().last().unwrap().contains("an older copy"), "start {starts}: {output}");
        if starts == 1 {
            // The next start has no leader that could tell it.
            cluster.kill(leader);
        }
    }
    cluster.places[follower].data = newest;
    cluster.run_all().await;
    cluster.assert_same_digests().await;
}

/// Without TLS, the changed byte was stored and served.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_changed_byte_is_not_stored_and_a_closed_way_to_the_leader_is_an_alarm() {
    let (mut cluster, mut links) = (Cluster::prepare(3, &[]), Vec::new());
    for place in &mut cluster.places {
        let link = Forwarder::direct(free().into(), place.peer.parse().unwrap()).await.unwrap();
        place.peer_listen = Some(std::mem::replace(&mut place.peer, link.address().to_string()));
        links.push(link);
    }
    let mut cluster = cluster.started().await;
    let [leader, follower, third] = roles(&cluster).await;
    // The forwarded write is damaged, and then the append to each follower.
    for link in &links {
        link.damage("precious");
    }
    client_of(&cluster, follower).await.put("/a", "precious").await.unwrap();
    for (i, link) in links.iter().enumerate() {
        let found = client_of(&cluster, i).await.get("/a").await.unwrap().kv.unwrap();
        assert_eq!((&found.value[..], link.will_damage()), (&b"precious"[..], false));
    }
    // With a second witness, the leader would give way.
    cluster.stop(third);
    links[leader].refuse().await;
    links[leader].reset().await;
    until_alarm(&cluster, follower, "cannot connect to it").await;
}
