//! One member of three is ill, over real sockets. The scenario `ill` of the simulation combines illnesses and operations.

use std::collections::BTreeSet;
use std::path::Path;

use quorate_consensus::cluster::fitness::Fitness;
use quorate_proto::v1::Health;
use quorate_state::store::Store as _;
use quorate_tests::wait::until;
use quorate_tests::web::Web;

use crate::consul::TestAgent;
use crate::discovery_checks::{HealthEndpoint, check, register};
use crate::discovery_support::watch_all;
use crate::harness::{Options, TestCluster, TestServer, soon, until_equal, until_true};

fn web(server: &TestServer) -> Web {
    Web::new(&server.client_port.address().to_string())
}

async fn until_readyz(server: &TestServer, code: u16, words: &str) {
    until("the answer of /readyz", || async {
        let answer = web(server).text("GET /readyz", "").await;
        if answer.0 == code && answer.1.contains(words) { Ok(()) } else { Err(answer) }
    })
    .await;
}

/// The leader kept leading and refused all puts, while each probe said 200.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_disk_alone_is_short_gives_way_but_serves_if_all_are_short() {
    let cluster = TestCluster::with(Options::sockets(3)).await;
    cluster.keep_leader().await;
    let [short, sound, third] = cluster.roles().await.map(|number| &cluster[number]);
    // Otherwise the next leader counts a member as short until its first report, and refuses puts meanwhile.
    let knows = |one: &TestServer, other: &TestServer| one.consensus.free_bytes_of(other.id()).is_some();
    until_true("the followers to know each other's space", || knows(sound, third) && knows(third, sound)).await;
    short.consensus.disk().pretend(Some(0));
    until_readyz(short, 503, "disk-reserve-bytes").await;
    until_true("another leader", || sound.consensus.status().leader.is_some_and(|leader| leader != short.id())).await;
    for server in [short, sound, third] {
        let agent = TestAgent::at(server);
        until("Consul's list to leave the short member out", || async {
            let passing = agent.get("health/service/consul?passing").await.json();
            let ports = passing.as_array().unwrap().iter().map(|it| it["Service"]["Port"].as_u64().unwrap());
            let wanted = [sound, third].map(|fit| fit.client_port.address().port().into());
            if ports.collect::<BTreeSet<_>>() == wanted.into() { Ok(()) } else { Err(passing) }
        })
        .await;
    }
    until("a put", || short.put("/a", "1", soon())).await;
    let transfer = sound.consensus.transfer_leader(Some(short.id()), soon());
    let refusals = tokio::join!(transfer, sound.consensus.remove(third.id(), soon()));
    for refusal in [refusals.0.unwrap_err(), refusals.1.unwrap_err()] {
        assert!(refusal.to_string().contains("is short of disk space"), "{refusal}");
    }

    for server in [sound, third] {
        server.consensus.disk().pretend(Some(0));
    }
    for server in [short, sound, third] {
        until_equal("a short disk", || server.consensus.condition().fitness, Fitness::ShortDisk).await;
        until_readyz(server, 200, "ok").await;
    }
}

/// It still renewed its key as a checker, but could not write a result. So dead instances stayed listed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_others_take_over_the_health_checks_of_a_follower_that_hangs() {
    let cluster = TestCluster::with(Options::sockets(3)).await;
    cluster.keep_leader().await;
    let [leader, ill, _] = cluster.roles().await.map(|number| &cluster[number]);
    let (endpoint, key) = (HealthEndpoint::start().await, format!("quorate.checkers/{}", ill.id()));
    for n in 0..15 {
        register(leader, &format!("i{n}"), vec![check(endpoint.http())]).await;
    }
    until_true("it makes checks", || leader.local(&key).is_some()).await;
    let mut watch = watch_all(leader, 0).await;
    watch.until(|known, _| known.len() == 15 && known.values().all(|it| it.health() == Health::Passing)).await;

    let stall = ill.stall_apply().await;
    endpoint.respond_with(503);
    watch.until(|known, _| known.values().all(|it| it.health() == Health::Critical)).await;
    until_true("it makes no checks", || leader.local(&key).is_none()).await;
    drop(stall);
    until_true("it makes checks again", || leader.local(&key).is_some()).await;
}

/// Puts a value at `/a` between two others, so that no other read touches its block. A merge would, but it spares the
/// table while an older view of the store exists.
async fn put_precious(server: &TestServer) -> String {
    let value = "precious".repeat(10_000);
    for (key, value) in [("/0", "x".repeat(8_000)), ("/a", value.clone()), ("/b", "x".repeat(8_000))] {
        server.put(key, &value, soon()).await.unwrap();
    }
    value
}

/// Flips a bit in the table with this text. `unshares`: other links to a file keep its old bytes.
fn damage(directory: &Path, text: &str, unshares: bool) {
    let mut damaged = 0;
    for path in directory.read_dir().unwrap().map(|item| item.unwrap().path()) {
        let mut bytes = std::fs::read(&path).unwrap_or_default();
        let Some(at) = bytes.windows(text.len()).position(|part| part == text.as_bytes()) else { continue };
        bytes[at] ^= 1;
        let replacement = path.with_extension("new");
        if unshares {
            std::fs::write(&replacement, bytes).and_then(|()| std::fs::rename(&replacement, &path)).unwrap();
        } else {
            let file = std::fs::File::options().write(true).open(&path).unwrap();
            std::os::unix::fs::FileExt::write_all_at(&file, &bytes[at..=at], at as u64).unwrap();
        }
        damaged += 1;
    }
    assert_eq!(damaged, 1);
}

/// The checksum of the transfer was made from the damaged bytes. So the new member got them, and a vote.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flipped_bit_at_the_leader_reaches_no_new_member() {
    for is_in_store in [false, true] {
        let mut cluster = TestCluster::with(Options::sockets(3)).await;
        cluster.keep_leader().await;
        let [leader, follower, _] = cluster.roles().await;
        let (consensus, store) = (cluster[leader].consensus.clone(), cluster[leader].consensus.store());
        let (_older_view, value) = (store.snapshot(), put_precious(&cluster[leader]).await);
        let index = consensus.status().applied_index;
        consensus.raft().trigger().snapshot().await.unwrap();
        until_true("a snapshot", || consensus.raft().metrics().borrow().snapshot.is_some()).await;
        consensus.raft().trigger().purge_log(index).await.unwrap();
        cluster[leader].until_purged(0).await;
        let sent = consensus.snapshots().current().unwrap().snapshot;
        damage(sent.path(), &value[..80], !is_in_store);

        cluster.start_as(4, cluster.join_at(follower)).await.unwrap();
        until_true("a vote", || cluster[follower].voters().contains(&cluster[4].id())).await;
        assert_eq!(cluster[4].get("/a").await, Some(value));
        assert!(sent.is_refused());
        if is_in_store {
            assert!(cluster[leader].failure().await.contains("checksum mismatch"));
        }
        let failed = cluster.members.values().filter(|server| server.tasks.failed().borrow().is_some());
        assert_eq!(failed.count(), usize::from(is_in_store));
    }
}

/// The read got 503, but there was no alarm, and `/readyz` said 200.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_whose_read_meets_a_damaged_block_hands_over_and_ends() {
    let cluster = TestCluster::with(Options::sockets(3)).await;
    cluster.keep_leader().await;
    let [leader, follower, _] = cluster.roles().await.map(|number| &cluster[number]);
    let store = leader.consensus.store();
    let (_older_view, value) = (store.snapshot(), put_precious(leader).await);
    store.flush(true).unwrap();
    damage(store.path(), &value[..80], false);

    assert_eq!(web(leader).text("GET /v1/keys/a", "").await.0, 503);
    assert!(leader.failure().await.contains("this member's store is damaged"));
    assert!(leader.member.status().alarms.iter().any(|alarm| alarm.to_string().contains("checksum mismatch")));
    until_readyz(leader, 503, "damaged").await;
    assert_ne!(follower.consensus.status().leader, Some(leader.id()));
    assert_eq!(follower.get("/a").await, Some(value));
}
