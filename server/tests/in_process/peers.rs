//! Members that talk over loopback gRPC: forwarding, killed leaders, joins by snapshot, removals, digests, and
//! upgrades.

use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::WatchReceiver as _;
use quorate_base::error::{ConsensusError, Happened};
use quorate_proto::peer::Frame;
use quorate_proto::peer::peer_client::PeerClient;
use quorate_proto::{LeaseId, Revision};
use quorate_server::config::Start;
use quorate_state::command::{Command, Delete, Expect, Span};
use quorate_state::compaction::{Purge, purge_step};
use tokio::time::Instant;
use tonic::{Code, Request};

use crate::peer_support::proxy::TcpProxy;
use crate::peer_support::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_and_reads_go_through_any_member() {
    let root = tempfile::tempdir().unwrap();
    let peers = start_three(&root).await;
    for n in 0..30 {
        peers[n % 3].put("/a", &n.to_string()).await.unwrap();
        assert_eq!(peers[(n + 1) % 3].value("/a").await, Some(n.to_string()));
    }
    // 500 concurrent writes through a follower.
    let follower = (leader(&peers).await + 1) % 3;
    let keys: Vec<_> = (0..500).map(|n| format!("/many/{n}")).collect();
    let began = Instant::now();
    for done in futures::future::join_all(keys.iter().map(|key| peers[follower].put(key, "v"))).await {
        done.unwrap();
    }
    println!("500 puts through a follower: {:?}", began.elapsed());
    for key in keys.iter().step_by(50) {
        assert_eq!(peers[(follower + 1) % 3].value(key).await.as_deref(), Some("v"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_are_applied_once_when_the_leader_is_killed_under_load() {
    let root = tempfile::tempdir().unwrap();
    let mut peers = start_three(&root).await;
    let killed = leader(&peers).await;
    let follower = (killed + 1) % 3;
    let consensus = peers[follower].consensus().clone();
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
    let began = Instant::now();
    peers[killed].kill();
    for (n, write) in writes.into_iter().enumerate() {
        write.await.unwrap().unwrap_or_else(|error| panic!("write {n}: {error}"));
    }
    println!("all writes answered {:?} after the kill", began.elapsed());
    assert!(began.elapsed() < Duration::from_secs(8));

    peers[killed].start(Start::Single).await;
    assert!(
        peers[killed].joined_cluster().await.is_ok(),
        "the member returns to its cluster and ignores `Start::Single`"
    );
    for n in 1..=300 {
        let kv = peers[killed].get(&format!("/k/{n}")).await.expect("the restarted member has caught up");
        assert_eq!(kv.meta.version, 1, "write {n} was applied once");
    }
    leader(&peers).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_recovers_after_all_members_were_killed() {
    let root = tempfile::tempdir().unwrap();
    let mut peers = start_three(&root).await;
    for n in 0..50 {
        peers[n % 3].put(&format!("/k/{n}"), "v").await.unwrap();
    }
    for peer in &mut peers {
        peer.kill();
    }
    for peer in &mut peers {
        peer.start(Start::Single).await;
    }
    for n in 0..50 {
        assert_eq!(peers[(n + 1) % 3].value(&format!("/k/{n}")).await.as_deref(), Some("v"));
    }
    peers[0].put("/more", "1").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_transferred_on_request_and_when_the_leader_stops() {
    let root = tempfile::tempdir().unwrap();
    let mut peers = start_three(&root).await;
    let old = leader(&peers).await;
    let (to, asked) = (peers[(old + 1) % 3].id(), (old + 2) % 3);
    assert_eq!(peers[asked].consensus().transfer_leader(Some(to), soon()).await.unwrap(), to);
    assert_eq!(leader(&peers).await, (old + 1) % 3);
    let anyone = peers[asked].consensus().transfer_leader(None, soon()).await.unwrap();
    let now = leader(&peers).await;
    assert_eq!(peers[now].id(), anyone);
    assert_ne!(anyone, to);

    let began = Instant::now();
    peers[now].stop().await;
    let stopped = began.elapsed();
    peers[(now + 1) % 3].put("/a", "1").await.unwrap();
    assert!(began.elapsed() < Duration::from_secs(3), "an orderly stop took {stopped:?}");
    // A transfer to a stopped member is refused.
    drop(peers.remove(now));
    let leads = leader(&peers).await;
    let refused = peers[0].consensus().transfer_leader(Some(anyone), soon()).await.unwrap_err();
    assert!(refused.to_string().contains("does not answer; nothing was changed"), "{refused}");
    assert_eq!(leader(&peers).await, leads);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fourth_member_joins_by_snapshot_and_is_removed() {
    let root = tempfile::tempdir().unwrap();
    let mut all = peers(&root, 4);
    for peer in &mut all {
        peer.rules = frequent_snapshots();
    }
    form_cluster(&mut all[..3]).await;
    let lead = leader(&all[..3]).await;
    for n in 0..300 {
        all[n % 3].put(&format!("/k/{}", n % 100), &"x".repeat(1000)).await.unwrap();
    }
    all[lead].until_purged(50).await;

    let via = all[(lead + 1) % 3].client_listen.to_string();
    all[3].start(Start::Join(via)).await;
    let cluster = all[3].joined_cluster().await.unwrap();
    assert_eq!(cluster, all[0].joined_cluster().await.unwrap());
    assert_eq!(all[3].value("/k/7").await, Some("x".repeat(1000)));
    let deadline = soon();
    while all[lead].voters() != ["a", "b", "c", "d"] {
        assert!(Instant::now() < deadline, "the new member does not become a voter: {:?}", all[lead].voters());
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    all[3].put("/from/d", "1").await.unwrap();

    let gone = all[3].id();
    let left = all[0].consensus().remove(gone, soon()).await.unwrap();
    assert_eq!(left.len(), 3);
    let reason = all[3].failure().await;
    assert!(reason.contains("was removed from its cluster"), "{reason}");
    all[3].kill();
    let error = all[3].try_start(Start::Single).await.unwrap_err().to_string();
    assert!(error.contains("start it with --join"), "{error}");
    // A repeated removal succeeds, for callers that did not get the first answer.
    assert_eq!(all[0].consensus().remove(gone, soon()).await.unwrap().len(), 3);
    let never = quorate_proto::MemberId::new(gone.get() ^ 1).unwrap();
    let error = all[0].consensus().remove(never, soon()).await.unwrap_err().to_string();
    assert!(error.contains("there is no member"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_was_removed_while_it_was_stopped_learns_it_at_its_next_start() {
    let root = tempfile::tempdir().unwrap();
    let mut peers = start_three(&root).await;
    peers[0].put("/a", "1").await.unwrap();
    let lead = leader(&peers).await;
    let (away, other) = ((lead + 1) % 3, (lead + 2) % 3);
    let id = peers[away].id();
    // The member must know the cluster before it stops. Otherwise it could not ask the others about its removal.
    assert_eq!(peers[away].value("/a").await.as_deref(), Some("1"));
    peers[away].stop().await;
    peers[other].consensus().remove(id, soon()).await.unwrap();
    peers[other].put("/a", "2").await.unwrap();
    let term = peers[lead].consensus().status().term;

    peers[away].start(Start::Single).await;
    let reason = peers[away].failure().await;
    assert!(reason.contains("was removed from its cluster"), "{reason}");
    assert_eq!(peers[lead].consensus().status().term, term, "the removed member causes no election");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removal_that_leaves_no_reachable_quorum_is_refused() {
    let root = tempfile::tempdir().unwrap();
    let mut peers = start_three(&root).await;
    let lead = leader(&peers).await;
    let (down, other) = ((lead + 1) % 3, (lead + 2) % 3);
    let (down_id, other_id) = (peers[down].id(), peers[other].id());
    peers[down].kill();
    let deadline = soon();
    loop {
        // For a while after the kill, the leader still counts the member as reachable.
        tokio::time::sleep(Duration::from_millis(1200)).await;
        match peers[lead].consensus().remove(other_id, soon()).await {
            Err(ConsensusError::Membership { reason }) => {
                assert!(reason.contains(&format!("{down_id}")) && reason.contains("remove it first"), "{reason}");
                break;
            }
            other => assert!(Instant::now() < deadline, "{other:?}"),
        }
    }
    // The member that is down can be removed.
    peers[lead].consensus().remove(down_id, soon()).await.unwrap();
    peers[other].put("/a", "1").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_with_an_empty_disk_refuses_to_start_in_its_old_cluster() {
    let root = tempfile::tempdir().unwrap();
    let mut peers = start_three(&root).await;
    let start = initial_cluster(&peers);
    let away = (leader(&peers).await + 1) % 3;
    let old = peers[away].id();
    peers[away].stop().await;
    peers[away].dir = root.path().join("new disk");
    peers[away].start(start).await;
    let refusal = peers[away].joined_cluster().await.unwrap_err();
    assert!(refusal.contains("remove the old one from the cluster, then start this one with --join"), "{refusal}");
    assert_ne!(peers[away].id(), old);
    peers[away].kill();

    // The advice in the message works.
    let other = (away + 1) % 3;
    let via = Start::Join(peers[other].client_listen.to_string());
    peers[away].start(via.clone()).await;
    let refusal = peers[away].joined_cluster().await.unwrap_err();
    assert!(refusal.contains("remove that one first"), "{refusal}");
    peers[away].kill();
    peers[other].consensus().remove(old, soon()).await.unwrap();
    peers[away].start(via).await;
    peers[away].joined_cluster().await.unwrap();
    peers[away].put("/a", "1").await.unwrap();
    assert_eq!(peers[away].value("/a").await.as_deref(), Some("1"));
}

/// The member with the minority's digest stops, and the majority continues. Without a majority, no member accepts
/// writes (13.9).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_whose_digest_differs_from_the_majority_stops() {
    let root = tempfile::tempdir().unwrap();
    let peers = start_three(&root).await;
    peers[0].put("/a", "1").await.unwrap();
    for peer in &peers {
        peer.plant_digest(1024, 7);
        peer.compare().await;
        assert_eq!(peer.consensus().diverged(), None);
    }
    for (peer, digest) in peers.iter().zip([1, 2, 3]) {
        peer.plant_digest(2048, digest);
    }
    for peer in &peers {
        peer.compare().await;
        assert_eq!(peer.consensus().diverged(), Some(2048));
    }
    let refused = peers[leader(&peers).await].consensus();
    let soon = Instant::now() + Duration::from_millis(500);
    let error = refused.submit(put("/b", "1", None), soon).await.unwrap_err();
    assert_eq!(error.happened(), quorate_base::error::Happened::No, "{error}");

    let wrong = (leader(&peers).await + 1) % 3;
    for (i, peer) in peers.iter().enumerate() {
        peer.plant_digest(2048, if i == wrong { 9 } else { 8 });
    }
    for peer in &peers {
        peer.compare().await;
    }
    let reason = peers[wrong].failure().await;
    assert!(reason.contains("2048") && reason.contains("join again"), "{reason}");
    peers[(wrong + 1) % 3].put("/b", "1").await.unwrap();
}

/// The follower ended the stream without a reason, and the leader opened it again at once, forever.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unreadable_append_is_refused_and_the_member_continues() {
    let root = tempfile::tempdir().unwrap();
    let peers = start_three(&root).await;
    let lead = leader(&peers).await;
    let to = &peers[(lead + 1) % 3];
    let cluster = to.joined_cluster().await.unwrap();
    let mut client = PeerClient::connect(format!("http://{}", to.peer_listen)).await.unwrap();
    for body in [&b""[..], b"\xff\xff", b"\x01\x07 neither this"] {
        let mut request = Request::new(futures::stream::iter([Frame { body: Bytes::from_static(body) }]));
        let marks = [
            ("quorate-cluster-id", cluster.get()),
            ("quorate-from", peers[lead].id().get()),
            ("quorate-to", to.id().get()),
            ("quorate-membership-index", 1),
        ];
        for (name, value) in marks {
            request.metadata_mut().insert(name, format!("{value:016x}").parse().unwrap());
        }
        let mut answers = client.append(request).await.unwrap().into_inner();
        let refusal =
            tokio::time::timeout(Duration::from_secs(5), answers.message()).await.expect("the member answers");
        assert_eq!(refusal.unwrap_err().code(), Code::InvalidArgument, "{body:?}");
    }
    peers[lead].put("/a", "1").await.unwrap();
    assert_eq!(to.value("/a").await.as_deref(), Some("1"));
}

/// Scrubs all members. Returns the log index of the scrub and the hash of each member.
async fn scrub(peers: &[TestPeer]) -> (u64, Vec<u64>) {
    let asked = peers[0].consensus().submit(without_request_id(Command::Scrub), soon()).await.unwrap();
    let hashes = futures::future::join_all(peers.iter().map(|peer| peer.scrub_hash(asked.log_index))).await;
    (asked.log_index, hashes)
}

/// Three members whose history has overwrites, a delete, a lease, remembered requests, and a compaction.
async fn three_with_a_past(root: &tempfile::TempDir) -> Vec<TestPeer> {
    let peers = start_three(root).await;
    let lease = LeaseId::new(7).unwrap();
    let key = |text: &str| quorate_proto::Key::new(text.to_owned()).unwrap();
    let delete = Delete {
        span: Span::Key(key("/k/1")),
        expect: Expect::Anything,
        must_be_empty: false,
        return_previous: false,
        limit: None,
    };
    for n in 0..30 {
        peers[n % 3].put_as(&format!("/k/{}", n % 10), &n.to_string(), Some(request(3, n as u64 + 1))).await.unwrap();
    }
    for command in [
        Command::LeaseGrant { lease, ttl_ms: 60_000 },
        Command::Delete(delete),
        Command::Compact { revision: Revision(25), only_forward: false },
    ] {
        peers[0].consensus().submit(without_request_id(command), soon()).await.unwrap().outcome.result.unwrap();
    }
    for peer in &peers {
        assert!(peer.get("/k/1").await.is_none());
        peer.until_state_version(2).await;
    }
    peers
}

/// Equal contents have equal hashes, even if the members have purged different amounts of history (13.9).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scrubs_of_equal_contents_have_equal_hashes() {
    let root = tempfile::tempdir().unwrap();
    let peers = three_with_a_past(&root).await;
    while purge_step(peers[0].consensus().store().as_ref()).unwrap() == Purge::More {}
    let (_, hashes) = scrub(&peers).await;
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:x?}");
    for peer in &peers {
        peer.compare().await;
        assert_eq!(peer.consensus().diverged(), None);
    }
}

/// A value changes in one store without a command, which the running digest cannot notice. The scrub stops this member,
/// and the others continue (13.9).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scrub_detects_a_corrupted_store() {
    let root = tempfile::tempdir().unwrap();
    let mut peers = three_with_a_past(&root).await;
    let wrong = (leader(&peers).await + 1) % 3;
    let right = (wrong + 1) % 3;
    peers[wrong].corrupt("/k/5");
    assert_ne!(
        peers[wrong].value("/k/5").await,
        peers[right].value("/k/5").await,
        "no member has noticed the corruption yet"
    );
    let (log_index, hashes) = scrub(&peers).await;
    let different: Vec<_> = (0..3).filter(|n| hashes[*n] != hashes[right]).collect();
    assert_eq!(different, [wrong], "{hashes:x?}");
    for peer in &peers {
        peer.compare().await;
    }
    let reason = peers[wrong].failure().await;
    for part in ["scrub", &log_index.to_string(), &peers[wrong].id().to_string(), "join again"] {
        assert!(reason.contains(part), "{part}: {reason}");
    }
    for other in (0..3).filter(|n| *n != wrong) {
        assert_eq!(peers[other].consensus().diverged(), None);
        peers[other].put("/b", "1").await.unwrap();
    }
    // A restart does not repair the store.
    peers[wrong].stop().await;
    peers[wrong].start(Start::Single).await;
    peers[wrong].joined_cluster().await.unwrap();
    assert_eq!(peers[wrong].scrub_hash(log_index).await, hashes[wrong]);
    let failed = peers[wrong].failure();
    tokio::pin!(failed);
    let reason = loop {
        // The comparison needs answers of the other members.
        tokio::select! {
            biased;
            reason = &mut failed => break reason,
            () = peers[wrong].compare() => tokio::time::sleep(Duration::from_millis(20)).await,
        }
    };
    assert!(reason.contains("scrub"), "{reason}");
}

/// During a rolling upgrade, commands of the next version are refused until all members support it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_state_version_rises_once_all_members_support_it() {
    let root = tempfile::tempdir().unwrap();
    let mut all = peers(&root, 4);
    all[2].state_version_max = 1;
    form_cluster(&mut all[..3]).await;
    leader(&all[..3]).await;
    let first = all[0].id();
    all[1].consensus().transfer_leader(Some(first), soon()).await.unwrap();
    for n in 0..6 {
        let refused = all[n % 3].consensus().submit(without_request_id(Command::Scrub), soon()).await.unwrap_err();
        assert!(matches!(refused, ConsensusError::StateVersion { needed: 2, in_force: 1 }), "{refused:?}");
        assert_eq!(refused.happened(), Happened::No);
        assert!(refused.to_string().contains("upgrade all members first"), "{refused}");
        // All six rounds together last as long as two rounds of version requests between the members.
        tokio::time::sleep(Duration::from_millis(800)).await;
    }
    all[1].put("/a", "1").await.unwrap();

    all[2].stop().await;
    all[2].state_version_max = 2;
    all[2].start(Start::Single).await;
    for peer in &all[..3] {
        peer.until_state_version(2).await;
    }
    let (_, hashes) = scrub(&all[..3]).await;
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:x?}");

    // A member that does not support the current version cannot join.
    let via = Start::Join(all[1].client_listen.to_string());
    all[3].state_version_max = 1;
    all[3].start(via.clone()).await;
    let refusal = all[3].joined_cluster().await.unwrap_err();
    assert!(refusal.contains("knows state version 1 at most, the cluster is at 2"), "{refusal}");
    all[3].kill();
    all[3].state_version_max = 2;
    all[3].start(via).await;
    all[3].joined_cluster().await.unwrap();
    assert_eq!(all[3].value("/a").await.as_deref(), Some("1"));
}

/// openraft does not purge entries that it is still sending. So one slow member kept the leader's log until the disk
/// was full.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_is_purged_past_a_slow_member_while_disk_space_is_short() {
    let root = tempfile::tempdir().unwrap();
    let mut peers = peers(&root, 3);
    let proxy = TcpProxy::in_front_of(peers[2].peer_listen).await;
    peers[2].peer_advertised = proxy.at;
    form_cluster(&mut peers).await;
    leader(&peers).await;
    let (lead, slow) = (peers[0].id(), peers[2].id().get());
    peers[1].consensus().transfer_leader(Some(lead), soon()).await.unwrap();
    proxy.slow_down();
    // This leaves 2 MiB for the log, which is less than the minimum that is normally kept.
    peers[0].consensus().disk().pretend(Some(9 << 20));
    let deadline = Instant::now() + Duration::from_mins(1);
    loop {
        let value = "x".repeat(64 << 10);
        // On a busy machine, puts may time out. The test only needs their log entries.
        drop(futures::future::join_all((0..8).map(|_| peers[0].put("/a", &value))).await);
        let metrics = peers[0].consensus().raft().metrics().borrow_watched().clone();
        let purged = metrics.purged.map_or(0, |log_id| log_id.index);
        let sent =
            metrics.replication.and_then(|all| all.get(&slow).copied().flatten()).map_or(0, |log_id| log_id.index);
        if purged > sent {
            break;
        }
        assert!(Instant::now() < deadline, "purged up to {purged}, the slow member is at {sent}");
    }
}
