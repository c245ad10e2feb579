//! Members that talk over loopback gRPC: forwarding, killed leaders, joins by snapshot, removals, digests, and
//! upgrades.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::WatchReceiver as _;
use quorate_base::error::{ConsensusError, Happened};
use quorate_proto::peer::Frame;
use quorate_proto::peer::peer_client::PeerClient;
use quorate_proto::{Key, LeaseId, Revision};
use quorate_server::config::Start;
use quorate_state::command::{Command, CopyTree, Delete, Expect, Span};
use quorate_state::compaction::{Purge, purge_step};
use quorate_state::store::{Read as _, Store as _, WriteBatch};
use quorate_state::versions::{FLOOR, STATE_VERSION};
use quorate_tests::wait::{PATIENCE, until};
use tokio::time::Instant;
use tonic::{Code, Request};

use crate::harness::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_and_reads_go_through_any_member() {
    let cluster = TestCluster::with(Options::sockets(3)).await;
    cluster.keep_leader().await;
    for n in 0..30 {
        cluster[n % 3 + 1].put("/a", &n.to_string(), soon()).await.unwrap();
        assert_eq!(cluster[(n + 1) % 3 + 1].get("/a").await, Some(n.to_string()));
    }
    // 500 concurrent writes through a follower.
    let [_, follower, other] = cluster.roles().await;
    let keys: Vec<_> = (0..500).map(|n| format!("/many/{n}")).collect();
    let began = Instant::now();
    for done in futures::future::join_all(keys.iter().map(|key| cluster[follower].put(key, "v", soon()))).await {
        done.unwrap();
    }
    println!("500 puts through a follower: {:?}", began.elapsed());
    for key in keys.iter().step_by(50) {
        assert_eq!(cluster[other].get(key).await.as_deref(), Some("v"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_are_applied_once_when_the_leader_is_killed_under_load() {
    let mut cluster = TestCluster::with(Options::sockets(3)).await;
    let [killed, follower, _] = cluster.roles().await;
    let consensus = cluster[follower].consensus.clone();
    let writes: Vec<_> = (1..=300u64)
        .map(|n| {
            let consensus = consensus.clone();
            tokio::spawn(async move {
                tokio::time::sleep(Duration::from_millis(n * 3)).await;
                consensus.submit(put(&format!("/k/{n}"), "v", Some(request(7, n))), soon()).await
            })
        })
        .collect();
    tokio::time::sleep(Duration::from_millis(200)).await;
    cluster.kill(killed).await;
    for (n, write) in writes.into_iter().enumerate() {
        write.await.unwrap().unwrap_or_else(|error| panic!("write {n}: {error}"));
    }

    cluster.start_member(killed).await;
    assert!(
        cluster[killed].joined_cluster().await.is_ok(),
        "the member returns to its cluster and ignores `Start::Single`"
    );
    for n in 1..=300 {
        let key = format!("/k/{n}");
        assert!(cluster[killed].get(&key).await.is_some(), "the restarted member has caught up");
        assert_eq!(cluster[killed].version_of(&key), 1, "write {n} was applied once");
    }
    cluster.leader().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_recovers_after_all_members_were_killed() {
    let mut cluster = TestCluster::with(Options::sockets(3)).await;
    for n in 0..50 {
        cluster[n % 3 + 1].put(&format!("/k/{n}"), "v", soon()).await.unwrap();
    }
    for n in 1..=3 {
        cluster.kill(n).await;
    }
    for n in 1..=3 {
        cluster.start_member(n).await;
    }
    for n in 0..50 {
        assert_eq!(cluster[(n + 1) % 3 + 1].get(&format!("/k/{n}")).await.as_deref(), Some("v"));
    }
    cluster[1].put("/more", "1", soon()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_transferred_on_request_and_when_the_leader_stops() {
    let mut cluster = TestCluster::with(Options::sockets(3)).await;
    let [_, next, asked] = cluster.roles().await;
    let to = cluster[next].id();
    assert_eq!(cluster[asked].consensus.transfer_leader(Some(to), soon()).await.unwrap(), to);
    assert_eq!(cluster.leader().await, next);
    let anyone = cluster[asked].consensus.transfer_leader(None, soon()).await.unwrap();
    let now = cluster.leader().await;
    assert_eq!(cluster[now].id(), anyone);
    assert_ne!(anyone, to);

    cluster.stop_member(now).await;
    let rest = cluster.others(now);
    cluster[rest[0]].put("/a", "1", soon()).await.unwrap();
    // A transfer to a stopped member is refused.
    let leads = cluster.leader().await;
    let refused = cluster[rest[0]].consensus.transfer_leader(Some(anyone), soon()).await.unwrap_err();
    assert!(refused.to_string().contains("does not answer; nothing was changed"), "{refused}");
    assert_eq!(cluster.leader().await, leads);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_has_died_since_its_last_heartbeat_is_no_successor() {
    let mut cluster = TestCluster::with(Options::sockets(3)).await;
    cluster.keep_leader().await;
    let [lead, dying, _] = cluster.roles().await;
    let dead = cluster[dying].id();
    cluster.agree().await;
    cluster.stop_member(dying).await;
    let refused = cluster[lead].consensus.transfer_leader(Some(dead), soon()).await.unwrap_err();
    assert!(refused.to_string().contains("does not answer; nothing was changed"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fourth_member_joins_by_snapshot_and_is_removed() {
    let mut cluster = TestCluster::with(Options { snapshots: frequent_snapshots(), ..Options::sockets(3) }).await;
    cluster.keep_leader().await;
    let [lead, follower, _] = cluster.roles().await;
    for n in 0..300 {
        cluster[n % 3 + 1].put(&format!("/k/{}", n % 100), &"x".repeat(1000), soon()).await.unwrap();
    }
    cluster[lead].until_purged(50).await;

    cluster.start_as(4, cluster.join_at(follower)).await.unwrap();
    assert_eq!(cluster[4].joined_cluster().await, cluster[1].joined_cluster().await);
    assert_eq!(cluster[4].get("/k/7").await, Some("x".repeat(1000)));
    cluster.until_formed().await;
    cluster[4].put("/from/d", "1", soon()).await.unwrap();

    let gone = cluster[4].id();
    let left = cluster[1].consensus.remove(gone, soon()).await.unwrap();
    assert_eq!(left.len(), 3);
    let reason = cluster[4].failure().await;
    assert!(reason.contains("was removed from its cluster"), "{reason}");
    cluster.kill(4).await;
    let error = cluster.start_as(4, Start::Single).await.err().unwrap().to_string();
    assert!(error.contains("start it with --join"), "{error}");
    // A repeated removal succeeds, for callers that did not get the first answer.
    assert_eq!(cluster[1].consensus.remove(gone, soon()).await.unwrap().len(), 3);
    let never = quorate_proto::MemberId::new(gone.get() ^ 1).unwrap();
    let error = cluster[1].consensus.remove(never, soon()).await.unwrap_err().to_string();
    assert!(error.contains("there is no member"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_was_removed_while_it_was_stopped_learns_it_at_its_next_start() {
    let mut cluster = TestCluster::with(Options::sockets(3)).await;
    cluster.keep_leader().await;
    cluster[1].put("/a", "1", soon()).await.unwrap();
    let [lead, away, other] = cluster.roles().await;
    let id = cluster[away].id();
    // The member must know the cluster before it stops. Otherwise it could not ask the others about its removal.
    assert_eq!(cluster[away].get("/a").await.as_deref(), Some("1"));
    cluster.stop_member(away).await;
    cluster[other].consensus.remove(id, soon()).await.unwrap();
    cluster[other].put("/a", "2", soon()).await.unwrap();
    let term = cluster[lead].consensus.status().term;

    cluster.start_member(away).await;
    let reason = cluster[away].failure().await;
    assert!(reason.contains("was removed from its cluster"), "{reason}");
    assert_eq!(cluster[lead].consensus.status().term, term, "the removed member causes no election");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removal_that_leaves_no_reachable_quorum_is_refused() {
    let mut cluster = TestCluster::with(Options::sockets(3)).await;
    let [lead, down, other] = cluster.roles().await;
    let (down_id, other_id) = (cluster[down].id(), cluster[other].id());
    cluster.kill(down).await;
    let deadline = soon();
    loop {
        // For a while after the kill, the leader still counts the member as reachable.
        tokio::time::sleep(Duration::from_millis(1200)).await;
        match cluster[lead].consensus.remove(other_id, soon()).await {
            Err(ConsensusError::Membership { reason }) => {
                assert!(reason.contains(&format!("{down_id}")) && reason.contains("remove it first"), "{reason}");
                break;
            }
            other => assert!(Instant::now() < deadline, "{other:?}"),
        }
    }
    // The member that is down can be removed.
    cluster[lead].consensus.remove(down_id, soon()).await.unwrap();
    cluster[other].put("/a", "1", soon()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_with_an_empty_disk_refuses_to_start_in_its_old_cluster() {
    let mut cluster = TestCluster::with(Options::sockets(3)).await;
    let start = cluster.initial_list();
    let [_, away, other] = cluster.roles().await;
    let old = cluster[away].id();
    cluster.stop_member(away).await;
    cluster.config(away).data_dir = cluster.root().join("new disk");
    cluster.start_as(away, start).await.unwrap();
    let refusal = cluster[away].joined_cluster().await.unwrap_err();
    assert!(refusal.contains("remove the old one from the cluster, then start this one with --join"), "{refusal}");
    assert_ne!(cluster[away].id(), old);
    cluster.kill(away).await;

    // The advice in the message works.
    let via = cluster.join_at(other);
    cluster.start_as(away, via.clone()).await.unwrap();
    let refusal = cluster[away].joined_cluster().await.unwrap_err();
    assert!(refusal.contains("remove that one first"), "{refusal}");
    cluster.kill(away).await;
    cluster[other].consensus.remove(old, soon()).await.unwrap();
    cluster.start_as(away, via).await.unwrap();
    cluster[away].joined_cluster().await.unwrap();
    cluster[away].put("/a", "1", soon()).await.unwrap();
    assert_eq!(cluster[away].get("/a").await.as_deref(), Some("1"));
}

/// Stores a false digest for a log index.
fn plant_digest(peer: &TestServer, log_index: u64, digest: u8) {
    assert!(digest < 0x80, "one byte of a varint");
    let mut batch = WriteBatch::default();
    batch.put([b"sdigest/".as_slice(), &log_index.to_be_bytes()].concat(), vec![1, digest]);
    peer.consensus.store().write(batch).unwrap();
}

/// The member with the minority's digest stops, and the majority continues. Without a majority, no member accepts
/// writes (13.9).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_whose_digest_differs_from_the_majority_stops() {
    let cluster = TestCluster::with(Options::sockets(3)).await;
    cluster[1].put("/a", "1", soon()).await.unwrap();
    for peer in cluster.members.values() {
        plant_digest(peer, 1024, 7);
        peer.compare().await;
        assert_eq!(peer.consensus.diverged(), None);
    }
    for (peer, digest) in cluster.members.values().zip([1, 2, 3]) {
        plant_digest(peer, 2048, digest);
    }
    for peer in cluster.members.values() {
        peer.compare().await;
        assert_eq!(peer.consensus.diverged(), Some(2048));
    }
    let error = cluster[cluster.leader().await].put("/b", "1", within(500)).await.unwrap_err();
    assert_eq!(error.happened(), quorate_base::error::Happened::No, "{error}");

    let [_, wrong, right] = cluster.roles().await;
    for (number, peer) in &cluster.members {
        plant_digest(peer, 2048, if *number == wrong { 9 } else { 8 });
    }
    for peer in cluster.members.values() {
        peer.compare().await;
    }
    let reason = cluster[wrong].failure().await;
    assert!(reason.contains("2048") && reason.contains("--join"), "{reason}");
    cluster[right].put("/b", "1", soon()).await.unwrap();
}

/// The follower ended the stream without a reason, and the leader opened it again at once, forever.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unreadable_append_is_refused_and_the_member_continues() {
    let mut cluster = TestCluster::with(Options::sockets(3)).await;
    let [lead, to, _] = cluster.roles().await;
    let mut client = PeerClient::connect(format!("http://{}", cluster.config(to).peer_listen)).await.unwrap();
    let to = &cluster[to];
    for body in [&b""[..], b"\xff\xff", b"\x01\x07 neither this"] {
        let mut request = Request::new(futures::stream::iter([Frame { body: Bytes::from_static(body), vitals: None }]));
        let marks = [
            ("quorate-cluster-id", to.joined_cluster().await.unwrap()),
            ("quorate-from", cluster[lead].id().get()),
            ("quorate-to", to.id().get()),
            ("quorate-membership-index", 1),
        ];
        for (name, value) in marks {
            request.metadata_mut().insert(name, format!("{value:016x}").parse().unwrap());
        }
        let mut answers = client.append(request).await.unwrap().into_inner();
        let refusal = tokio::time::timeout(PATIENCE, answers.message()).await.expect("the member answers");
        assert_eq!(refusal.unwrap_err().code(), Code::InvalidArgument, "{body:?}");
    }
    cluster[lead].put("/a", "1", soon()).await.unwrap();
    assert_eq!(to.get("/a").await.as_deref(), Some("1"));
}

/// Waits for the scrub at a log index, and returns its hash.
async fn scrub_hash(peer: &TestServer, log_index: u64) -> u64 {
    let scrub = async || {
        let scrubs = peer.consensus.store_digests().unwrap().scrubs;
        scrubs.into_iter().find(|scrub| scrub.log_index == log_index).ok_or(log_index)
    };
    until("the scrub ends", scrub).await.digest
}

/// Scrubs all members. Returns the log index of the scrub and the hash of each member.
async fn scrub(cluster: &TestCluster) -> (u64, BTreeMap<u64, u64>) {
    let asked = cluster[1].consensus.submit(without_request_id(Command::Scrub), soon()).await.unwrap();
    let mut hashes = BTreeMap::new();
    for (number, peer) in &cluster.members {
        hashes.insert(*number, scrub_hash(peer, asked.log_index).await);
    }
    (asked.log_index, hashes)
}

/// Changes one byte of a key's newest value in the store. Checksums do not detect this, as with faulty memory.
fn corrupt(peer: &TestServer, key: &str) {
    let revision = !peer.local(key).unwrap().meta.mod_revision.get().cast_unsigned();
    let (store, stored) = (peer.consensus.store(), [b"h", key.as_bytes(), b"\0\x01", &revision.to_be_bytes()].concat());
    let mut value = store.get(&stored).unwrap().unwrap().to_vec();
    *value.last_mut().unwrap() ^= 1;
    let mut batch = WriteBatch::default();
    batch.put(stored, value);
    store.write(batch).unwrap();
}

/// Three members whose history has overwrites, a delete, a lease, remembered requests, and a compaction.
async fn three_with_a_past() -> TestCluster {
    let cluster = TestCluster::with(Options::sockets(3)).await;
    let lease = LeaseId::new(7).unwrap();
    let key = |text: &str| Key::new(text.to_owned()).unwrap();
    let delete = Delete {
        span: Span::Key(key("/k/1")),
        expect: Expect::Anything,
        must_be_empty: false,
        return_previous: false,
        limit: None,
    };
    for n in 0..30 {
        let write = put(&format!("/k/{}", n % 10), &n.to_string(), Some(request(3, n + 1)));
        cluster[n % 3 + 1].consensus.submit(write, soon()).await.unwrap();
    }
    for command in [
        Command::LeaseGrant { lease, ttl_ms: 600_000 },
        Command::Delete(delete),
        Command::Compact { revision: Revision(25), only_forward: false },
    ] {
        cluster[1].consensus.submit(without_request_id(command), soon()).await.unwrap().outcome.result.unwrap();
    }
    for peer in cluster.members.values() {
        assert!(peer.get("/k/1").await.is_none());
    }
    cluster
}

/// Equal contents have equal hashes, even if the members have purged different amounts of history (13.9).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scrubs_of_equal_contents_have_equal_hashes() {
    let cluster = three_with_a_past().await;
    while purge_step(cluster[1].consensus.store().as_ref()).unwrap() == Purge::More {}
    let (_, hashes) = scrub(&cluster).await;
    assert!(hashes.values().all(|hash| *hash == hashes[&1]), "{hashes:x?}");
    for peer in cluster.members.values() {
        peer.compare().await;
        assert_eq!(peer.consensus.diverged(), None);
    }
}

/// A value changes in one store without a command, which the running digest cannot notice. The scrub stops this member,
/// and the others continue (13.9).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scrub_detects_a_corrupted_store() {
    let mut cluster = three_with_a_past().await;
    let [_, wrong, right] = cluster.roles().await;
    corrupt(&cluster[wrong], "/k/5");
    assert_ne!(
        cluster[wrong].get("/k/5").await,
        cluster[right].get("/k/5").await,
        "no member has noticed the corruption yet"
    );
    let (log_index, hashes) = scrub(&cluster).await;
    let different: Vec<_> = (1..=3).filter(|n| hashes[n] != hashes[&right]).collect();
    assert_eq!(different, [wrong], "{hashes:x?}");
    for peer in cluster.members.values() {
        peer.compare().await;
    }
    let reason = cluster[wrong].failure().await;
    for part in ["scrub", &log_index.to_string(), &cluster[wrong].id().to_string(), "--join"] {
        assert!(reason.contains(part), "{part}: {reason}");
    }
    for other in cluster.others(wrong) {
        assert_eq!(cluster[other].consensus.diverged(), None);
        cluster[other].put("/b", "1", soon()).await.unwrap();
    }
    // A restart does not repair the store.
    cluster.restart(wrong).await;
    cluster[wrong].joined_cluster().await.unwrap();
    assert_eq!(scrub_hash(&cluster[wrong], log_index).await, hashes[&wrong]);
    let reason = failure_by_comparison(&cluster[wrong]).await;
    assert!(reason.contains("scrub"), "{reason}");
}

/// Compares until the member fails. A comparison needs answers of the other members.
async fn failure_by_comparison(peer: &TestServer) -> String {
    let mut failed = std::pin::pin!(peer.failure());
    loop {
        tokio::select! {
            biased;
            reason = &mut failed => return reason,
            () = peer.compare() => tokio::time::sleep(Duration::from_millis(20)).await,
        }
    }
}

/// Members compared only the digests that they store every 1 024 entries, which an idle cluster never reaches.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_digest_stops_its_member_in_an_idle_cluster() {
    let mut cluster = three_with_a_past().await;
    let [_, wrong, right] = cluster.roles().await;
    corrupt(&cluster[wrong], "/k/5");
    // The restart empties the caches, so the copy has the wrong value.
    cluster.restart(wrong).await;
    let [from, to] = ["/k/5", "/copy"].map(|path| quorate_proto::Path::new(path).unwrap());
    let copy = CopyTree { from, to, keep_leases: false, remove_source: false, limit: 1 };
    let copied = cluster[right].consensus.submit(without_request_id(Command::CopyTree(copy)), soon()).await;
    copied.unwrap().outcome.result.unwrap();
    let reason = failure_by_comparison(&cluster[wrong]).await;
    assert!(reason.contains("running digest"), "{reason}");
}

/// During a rolling upgrade, commands of the next version are refused until all members support it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_state_version_rises_once_all_members_support_it() {
    let mut cluster = TestCluster::plan(Options { state_version: Some(FLOOR), ..Options::sockets(3) });
    (1..=3).for_each(|number| cluster.config(number).state_version_unasked_max = STATE_VERSION);
    cluster.config(3).state_version_max = FLOOR;
    cluster.form().await;
    let first = cluster[1].id();
    cluster[2].consensus.transfer_leader(Some(first), soon()).await.unwrap();
    let long_key = format!("/{}", "long".repeat(2_000));
    for n in 0..6 {
        let refused = cluster[n % 3 + 1].put(&long_key, "1", soon()).await.unwrap_err();
        assert!(
            matches!(refused, ConsensusError::StateVersion { needed: STATE_VERSION, in_force: FLOOR }),
            "{refused:?}"
        );
        assert_eq!(refused.happened(), Happened::No);
        assert!(refused.to_string().contains("upgrade all members first"), "{refused}");
        // All six rounds together last as long as two rounds of version requests between the members.
        tokio::time::sleep(Duration::from_millis(800)).await;
    }
    cluster[2].put("/a", "1", soon()).await.unwrap();

    cluster.config(3).state_version_max = STATE_VERSION;
    cluster.restart(3).await;
    cluster.until_state_version(STATE_VERSION).await;
    cluster[2].put(&long_key, "1", soon()).await.unwrap();

    // A member that does not support the current version cannot join.
    let via = cluster.join_at(2);
    cluster.config(4).state_version_max = FLOOR;
    cluster.start_as(4, via.clone()).await.unwrap();
    let refusal = cluster[4].joined_cluster().await.unwrap_err();
    assert!(refusal.contains(&format!("version {FLOOR} at most, the cluster is at {STATE_VERSION}")), "{refusal}");
    cluster.kill(4).await;
    cluster.config(4).state_version_max = STATE_VERSION;
    cluster.start_as(4, via).await.unwrap();
    cluster[4].joined_cluster().await.unwrap();
    assert_eq!(cluster[4].get("/a").await.as_deref(), Some("1"));
}

/// openraft does not purge entries that it is still sending. So one slow member kept the leader's log until the disk
/// was full.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_is_purged_past_a_slow_member_while_disk_space_is_short() {
    let mut cluster = TestCluster::plan(Options::sockets(3));
    let forwarder = cluster.forwarder_to(3).await;
    cluster.form().await;
    let (lead, slow) = (cluster[1].id(), cluster[3].id().get());
    cluster[2].consensus.transfer_leader(Some(lead), soon()).await.unwrap();
    forwarder.slow_down();
    // This leaves 2 MiB for the log, which is less than the minimum that is normally kept.
    cluster[1].consensus.disk().pretend(Some(9 << 20));
    let deadline = Instant::now() + PATIENCE * 2;
    loop {
        let value = "x".repeat(64 << 10);
        // On a busy machine, puts may time out. The test only needs their log entries.
        drop(futures::future::join_all((0..8).map(|_| cluster[1].put("/a", &value, within(20_000)))).await);
        let metrics = cluster[1].consensus.raft().metrics().borrow_watched().clone();
        let purged = metrics.purged.map_or(0, |log_id| log_id.index);
        let sent =
            metrics.replication.and_then(|all| all.get(&slow).copied().flatten()).map_or(0, |log_id| log_id.index);
        if purged > sent {
            break;
        }
        assert!(Instant::now() < deadline, "purged up to {purged}, the slow member is at {sent}");
    }
}
