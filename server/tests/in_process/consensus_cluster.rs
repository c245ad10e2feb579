//! Consensus of three and five members: killed leaders, partitions, leadership transfers, snapshots, and changes of
//! membership.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::ChangeMembers;
use openraft::async_runtime::watch::WatchReceiver;
use quorate_base::error::{ConsensusError, Happened};
use quorate_proto::Key;
use quorate_state::store::Store;
use quorate_state::view::View;
use quorate_tests::wait::{PATIENCE, until};
use tokio::time::{Instant, timeout};

use crate::harness::*;

/// On a busy machine, a leader may give up because no follower has answered lately, or may win the next election itself.
async fn hand_over(cluster: &TestCluster, leader: u64) {
    until("another member takes over", async || {
        let has_left = cluster[leader].consensus.hand_over(PATIENCE).await;
        if has_left && cluster.leader().await != leader { Ok(()) } else { Err(has_left) }
    })
    .await;
}

/// Two while a change of the voters is in progress, otherwise one.
fn voter_sets(member: &TestServer) -> usize {
    member.consensus.raft().metrics().borrow_watched().membership_config.membership().get_joint_config().len()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_member_accepts_writes_and_reads_what_another_acknowledged() {
    let cluster = TestCluster::start().await;
    cluster.keep_leader().await;
    let members: Vec<_> = cluster.members.values().collect();
    for n in 0..30 {
        let (writer, reader) = (&members[n % 3], &members[(n + 1) % 3]);
        let done = writer.put("/a", &n.to_string(), soon()).await.unwrap();
        assert_eq!(reader.get("/a").await, Some(n.to_string()));
        reader.consensus.wait_revision(done.outcome.revision, soon()).await.unwrap();
    }
    cluster.agree().await;
    for member in &members {
        assert!(member.consensus.leader_contact().is_some());
        let revisions = member.recorder.revisions.lock().clone();
        assert_eq!(revisions, (2..32).collect::<Vec<_>>(), "each member publishes each revision once, in order");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_leader_is_replaced_and_catches_up_after_its_restart() {
    let mut cluster = TestCluster::start().await;
    let mut written = Vec::new();
    for round in 0..3 {
        let [leader, follower, _] = cluster.roles().await;
        for n in 0..20 {
            let key = format!("/{round}/{n}");
            cluster[follower].put(&key, "v", soon()).await.unwrap();
            written.push(key);
        }
        cluster.kill(leader).await;
        let key = format!("/{round}/after");
        cluster[follower].consensus.submit(put(&key, "v", Some(request(9, round + 1))), soon()).await.unwrap();
        written.push(key);
        let back = cluster.start_member(leader).await;
        for key in &written {
            assert_eq!(back.get(key).await.as_deref(), Some("v"), "{key}");
        }
    }
    cluster.agree().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partitioned_leader_acknowledges_no_write_and_serves_no_stale_read() {
    let cluster = TestCluster::start().await;
    let [leader, rest @ ..] = cluster.roles().await;
    let old = &cluster[leader];
    old.put("/a", "old", soon()).await.unwrap();
    cluster.net.partition(&[leader], &rest);
    let lost = old.put("/lost", "1", within(700)).await.unwrap_err();
    println!("write at the partitioned leader: {lost}");
    let new = &cluster[cluster.leader_among(&rest).await];
    new.put("/a", "new", soon()).await.unwrap();
    let stale = old.consensus.read_barrier(within(1500)).await;
    assert!(stale.is_err(), "{stale:?}");
    let refused = old.put("/refused", "1", within(500)).await.unwrap_err();
    assert_eq!(refused.happened(), Happened::No, "{refused}");
    cluster.net.heal();
    assert_eq!(old.get("/a").await.as_deref(), Some("new"));
    assert_eq!(old.get("/refused").await, None);
    cluster.agree().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partitioned_follower_causes_no_election_when_it_returns() {
    let cluster = TestCluster::start().await;
    cluster.keep_leader().await;
    let [leader, lone, other] = cluster.roles().await;
    cluster[lone].consensus.raft().runtime_config().elect(true);
    cluster.net.partition(&[lone], &[leader, other]);
    let (leader, lone) = (&cluster[leader], &cluster[lone]);
    let term = leader.consensus.status().term;
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert!(matches!(lone.put("/a", "1", within(100)).await, Err(error) if error.happened() == Happened::No));
    leader.put("/b", "1", soon()).await.unwrap();
    cluster.net.heal();
    assert_eq!(lone.get("/b").await.as_deref(), Some("1"));
    assert_eq!(leader.consensus.status().term, term, "no election");
    cluster.agree().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leadership_transfer_loses_no_write() {
    let mut cluster = TestCluster::start().await;
    for _ in 0..3 {
        let [leader, follower, _] = cluster.roles().await;
        let writes = async {
            for n in 0..200 {
                cluster[follower].put(&format!("/w/{n}"), "v", soon()).await.unwrap();
            }
        };
        let before = cluster[leader].revision();
        tokio::join!(writes, async {
            until_true("the writes begin", || cluster[leader].revision() > before).await;
            hand_over(&cluster, leader).await;
        });
    }
    // A leader that stops in an orderly way transfers its leadership first.
    let [leader, follower, _] = cluster.roles().await;
    cluster.stop_member(leader).await;
    cluster[follower].put("/after", "v", soon()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_retried_across_a_leader_change_is_applied_once() {
    let mut cluster = TestCluster::start().await;
    let [leader, follower, _] = cluster.roles().await;
    // The leader's answers are lost: it applies the forwarded write, and the follower does not learn the outcome.
    cluster.net.cut(leader, follower);
    let before = cluster[leader].revision();
    let begun = cluster[follower].consensus.clone();
    let retried = tokio::spawn(async move { begun.submit(put("/once", "v", Some(request(5, 1))), soon()).await });
    until_true("the leader applies the write", || cluster[leader].revision() > before).await;
    cluster.kill(leader).await;
    cluster.net.heal();
    let done = retried.await.unwrap().unwrap();
    assert!(done.outcome.replayed, "{done:?}");
    assert_eq!(cluster[cluster.leader().await].revision(), before + 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_joins_by_snapshot_becomes_a_voter_and_another_is_removed() {
    let mut cluster = TestCluster::with(Options { snapshots: snapshots_every(50), ..Options::default() }).await;
    cluster.keep_leader().await;
    let [id, gone, _] = cluster.roles().await;
    let leader = &cluster[id];
    let remembered = leader.consensus.submit(put("/once", "v", Some(request(5, 1))), soon()).await.unwrap();
    for n in 0..300 {
        leader.put(&format!("/k/{n}"), &n.to_string(), soon()).await.unwrap();
    }
    // The newest snapshot must contain all entries. Otherwise the log after it may be purged while the snapshot is
    // sent.
    let deadline = soon();
    loop {
        let seen = leader.consensus.raft().metrics().borrow_watched().clone();
        if seen.purged.map(|id| id.index) >= Some(100) && seen.snapshot == seen.last_applied {
            break;
        }
        assert!(Instant::now() < deadline, "the log is not purged: {seen}");
        leader.consensus.raft().trigger().snapshot().await.unwrap();
        tokio::time::sleep(Duration::from_millis(10)).await;
    }

    cluster.start_member(4).await;
    let (leader, joined) = (&cluster[id], &cluster[4]);
    leader.consensus.raft().add_learner(4, node(4), true).await.unwrap();
    assert_eq!(joined.get("/k/299").await.as_deref(), Some("299"));
    assert_eq!(joined.get("/k/0").await.as_deref(), Some("0"));
    assert_eq!(
        joined.recorder.snapshots.load(Ordering::SeqCst),
        1,
        "the data arrived as a snapshot, not as log entries"
    );
    let raft = leader.consensus.raft();
    raft.change_membership(ChangeMembers::AddVoterIds(BTreeSet::from([4])), true).await.unwrap();
    raft.change_membership(ChangeMembers::RemoveVoters(BTreeSet::from([gone])), false).await.unwrap();
    let members: BTreeMap<_, _> =
        leader.consensus.status().members.iter().map(|member| (member.id.get(), member.learner)).collect();
    assert!(!members.contains_key(&gone) && !members[&4], "{members:?}");
    cluster.stop_member(gone).await;

    // The new member is a full member: after a crash it still has the data of the snapshot.
    cluster.kill(4).await;
    let back = cluster.start_member(4).await;
    assert_eq!(back.get("/k/7").await.as_deref(), Some("7"));
    // The snapshot also contained the request ids.
    let _ = back.consensus.raft().trigger().elect(true).await;
    let again = back.consensus.submit(put("/once", "v", Some(request(5, 1))), soon()).await.unwrap();
    assert!(again.outcome.replayed);
    assert_eq!(again.outcome.revision, remembered.outcome.revision);
    cluster.agree().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn puts_are_refused_while_no_majority_has_free_disk_space() {
    let cluster = TestCluster::start().await;
    cluster.keep_leader().await;
    let [leader, others @ ..] = cluster.roles().await;
    let leader = &cluster[leader];
    cluster.net.free_bytes.lock().extend([(others[0], 10), (others[1], u64::MAX)]);
    leader.put("/a", "1", soon()).await.unwrap();
    cluster.net.free_bytes.lock().insert(others[1], 10);
    let error = cluster[others[0]].put("/b", "1", soon()).await.unwrap_err();
    assert!(matches!(error, ConsensusError::DiskSpace { .. }), "{error}");
    cluster.net.free_bytes.lock().insert(others[1], u64::MAX);
    leader.put("/b", "1", soon()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_cannot_write_its_log_stops_and_the_others_continue() {
    let mut cluster = TestCluster::start().await;
    let [id, follower, _] = cluster.roles().await;
    let (leader, follower) = (&cluster[id], &cluster[follower]);
    follower.put("/a", "1", soon()).await.unwrap();
    leader.log_fails.store(true, Ordering::SeqCst);
    let request = Some(request(3, 1));
    follower.consensus.submit(put("/a", "2", request), soon()).await.unwrap();
    println!("the member stops: {}", leader.failure().await);
    let refused = leader.put("/a", "3", within(1000)).await;
    assert!(refused.is_err(), "{refused:?}");
    cluster.kill(id).await;
    let back = cluster.start_member(id).await;
    assert_eq!(back.get("/a").await.as_deref(), Some("2"));
    assert_eq!(cluster[cluster.leader().await].revision(), 3, "the write was applied once");
    cluster.agree().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn installing_a_snapshot_keeps_the_old_store_for_its_open_readers() {
    let mut cluster = TestCluster::with(Options { snapshots: snapshots_every(50), ..Options::default() }).await;
    cluster.keep_leader().await;
    let [lead, id, _] = cluster.roles().await;
    let (leader, behind) = (&cluster[lead], &cluster[id]);
    leader.put("/a", "old", soon()).await.unwrap();
    assert_eq!(behind.get("/a").await.as_deref(), Some("old"));

    let store = behind.consensus.store();
    let files = store.path().to_owned();
    let view = View::new(store.snapshot()).unwrap();
    cluster.net.partition(&[id], &cluster.others(id));
    let mut purged = None;
    let deadline = soon();
    while purged <= Some(50) {
        assert!(Instant::now() < deadline, "the log is not purged");
        leader.put("/a", "new", soon()).await.unwrap();
        purged = leader.consensus.raft().metrics().borrow_watched().purged.map(|id| id.index);
    }
    cluster.net.heal();
    leader.put("/a", "newest", soon()).await.unwrap();
    assert_eq!(behind.get("/a").await.as_deref(), Some("newest"));
    // The leader may have sent a second snapshot that it took in the meantime.
    assert!(behind.recorder.snapshots.load(Ordering::SeqCst) > 0, "the data arrived as a snapshot");

    let key = Key::new("/a").unwrap();
    assert_eq!(view.get(&key, None).unwrap().unwrap().value, "old", "an open reader still sees the old store");
    assert!(files.exists());
    drop(view);
    drop(store);
    assert!(!files.exists(), "the last reader deletes the old files");

    cluster.kill(id).await;
    assert_eq!(cluster.start_member(id).await.get("/a").await.as_deref(), Some("newest"));
    cluster.agree().await;
}

/// If the leader changed during a removal, the caller got "did not happen", although the
/// removal had begun. It stayed half done until the next change of membership.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removal_interrupted_by_a_leader_change_is_not_refused_and_the_next_leader_finishes_it() {
    let cluster = TestCluster::with(Options { members: 5, ..Options::default() }).await;
    cluster.keep_leader().await;
    let old = cluster.leader().await;
    cluster[old].put("/a", "1", soon()).await.unwrap();
    cluster.agree().await;
    let rest = cluster.others(old);
    let (gone, heir, asked) = (rest[0], cluster[rest[3]].consensus.raft(), cluster[old].consensus.clone());
    // Only one member gets the entry of the removal, so it is not committed.
    for other in &rest[..3] {
        cluster.net.drop_entries_to(*other);
    }
    let asked = tokio::spawn(async move { asked.remove(member_id(gone), soon()).await });
    let mut metrics = heir.metrics();
    let arrived = metrics.wait_for(|now| now.membership_config.voter_ids().count() == 4);
    timeout(PATIENCE, arrived).await.expect("the entry of the removal arrives").unwrap();
    cluster.net.partition(&[old], &rest);
    cluster.net.carry_entries();
    // Any other leader would drop the entry.
    heir.runtime_config().elect(true);
    let new = &cluster[cluster.leader_among(&rest).await];
    // The list has the members of the last change that was applied.
    let is_listed = || new.consensus.status().members.iter().any(|member| member.id.get() == gone);
    until_equal("the next leader finishes the removal", || (voter_sets(new), is_listed()), (1, false)).await;
    cluster.net.heal();
    // The old leader learns of the commit, unless its deadline passes first.
    match asked.await.unwrap() {
        Ok(left) => assert_eq!(left.len(), 4),
        Err(error) => assert_eq!(error.happened(), Happened::Unknown, "{error}"),
    }
    // A repeated removal succeeds. The removal of an unknown member is refused.
    new.consensus.remove(member_id(gone), soon()).await.unwrap();
    let refused = new.consensus.remove(member_id(99), soon()).await.unwrap_err();
    assert!(matches!(refused, ConsensusError::Membership { .. }), "{refused}");
}

/// Raft's refusal reached the caller, and ended a member that restarted during its bootstrap.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_of_members_waits_for_the_first_commit_of_a_new_leader() {
    let cluster = TestCluster::with(Options { members: 3, ..Options::default() }).await;
    cluster.keep_leader().await;
    let [old, heir, third] = cluster.roles().await;
    cluster[old].put("/a", "1", soon()).await.unwrap();
    cluster.agree().await;
    cluster.net.drop_entries_to(third);
    cluster.net.partition(&[old], &[heir, third]);
    cluster[heir].consensus.raft().runtime_config().elect(true);
    let asked = &cluster[third].consensus;
    until_equal("the follower knows the new leader", || asked.status().leader, Some(member_id(heir))).await;
    let early = asked.remove(member_id(old), Instant::now() + Duration::from_millis(300)).await.unwrap_err();
    assert!(!matches!(early, ConsensusError::Membership { .. }), "{early}");
    cluster.net.carry_entries();
    assert_eq!(until("the removal", || asked.remove(member_id(old), soon())).await.len(), 2);
}

/// Each attempt ended the term, and with it the replication. So the member never caught up.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transfer_to_a_member_that_is_behind_is_refused_without_an_election() {
    let cluster = TestCluster::with(Options { members: 3, ..Options::default() }).await;
    cluster.keep_leader().await;
    let id = cluster.leader().await;
    let (leader, behind) = (&cluster[id], cluster.others(id)[0]);
    cluster.net.drop_entries_to(behind);
    leader.put("/a", "1", soon()).await.unwrap();
    let term = leader.consensus.term();
    let refused = leader.consensus.transfer_leader(Some(member_id(behind)), soon()).await.unwrap_err();
    assert!(refused.to_string().contains("nothing was changed"), "{refused}");
    leader.put("/a", "2", soon()).await.unwrap();
    assert_eq!(leader.consensus.term(), term);
}

/// A leader of release 0.3.0 takes two entries for each change of voters. This one does so only for several voters.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_next_leader_ends_a_joint_configuration() {
    let cluster = TestCluster::with(Options { members: 5, ..Options::default() }).await;
    cluster.keep_leader().await;
    let old = cluster.leader().await;
    cluster[old].put("/a", "1", soon()).await.unwrap();
    cluster.agree().await;
    let rest = cluster.others(old);
    let (heir, raft) = (&cluster[rest[3]], cluster[old].consensus.raft().clone());
    for other in &rest[..3] {
        cluster.net.drop_entries_to(*other);
    }
    let removal = ChangeMembers::RemoveVoters(BTreeSet::from([rest[0], rest[1]]));
    let asked = tokio::spawn(async move { raft.change_membership(removal, false).await });
    until_equal("the joint configuration arrives", || voter_sets(heir), 2).await;
    asked.abort();
    cluster.net.partition(&[old], &rest);
    cluster.net.carry_entries();
    heir.consensus.raft().runtime_config().elect(true);
    until_equal("the change ends", || (voter_sets(heir), heir.consensus.status().members.len()), (1, 3)).await;
}

/// A leader that removed itself became silent. Writes waited for several seconds until the others noticed it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_to_be_removed_transfers_leadership_and_its_successor_removes_it() {
    let cluster = TestCluster::with(Options { members: 5, ..Options::default() }).await;
    let mut members = vec![1, 2, 3, 4, 5];
    for asked_at_the_leader in [true, false] {
        let old = cluster.leader_among(&members).await;
        members.retain(|id| *id != old);
        cluster[old].put("/a", "before", soon()).await.unwrap();
        let term = cluster[old].consensus.status().term;
        let asked = &cluster[if asked_at_the_leader { old } else { members[0] }];

        let left = asked.consensus.remove(member_id(old), soon()).await.unwrap();
        assert_eq!(left.len(), members.len());
        let new = &cluster[cluster.leader_among(&members).await];
        let changed = *new.consensus.raft().metrics().borrow_watched().membership_config.log_id();
        assert!(changed.unwrap().leader_id.term > term, "the next leader removed it: {changed:?}, term before {term}");
        new.put("/a", "after", soon()).await.unwrap();
    }
}

/// A transfer that timed out was reported as refused, although the other member could still take over.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leadership_transfer_that_times_out_has_an_unknown_outcome() {
    let cluster = TestCluster::start().await;
    // After a stall of the machine, the leader knows that the member does not answer, and refuses.
    let error = until("the transfer begins", async || {
        cluster.net.heal();
        let [leader, to, _] = cluster.roles().await;
        cluster.net.partition(&[leader], &[to]);
        match cluster[leader].consensus.transfer_leader(Some(member_id(to)), within(300)).await.unwrap_err() {
            refused @ ConsensusError::Membership { .. } => Err(refused),
            error => Ok(error),
        }
    })
    .await;
    assert!(matches!(error, ConsensusError::Deadline { .. }), "{error}");
    assert_eq!(error.happened(), Happened::Unknown, "{error}");
}

/// A stopping leader asked only one member to take over. If that member was dead, the cluster had no successor.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_transferred_to_a_reachable_member() {
    let mut cluster = TestCluster::start().await;
    for _ in 0..2 {
        let [leader, _, down] = cluster.roles().await;
        cluster.agree().await;
        cluster.kill(down).await;
        // The killed member counts as reachable until it has missed some heartbeats.
        tokio::time::sleep(Duration::from_millis(400)).await;
        hand_over(&cluster, leader).await;
        cluster.start_member(down).await;
        cluster.agree().await;
    }
    // No other member is running, so the leader must not wait.
    let leader = cluster.leader().await;
    for other in cluster.others(leader) {
        cluster.kill(other).await;
    }
    let handed = cluster[leader].consensus.hand_over(Duration::from_hours(1));
    timeout(PATIENCE, handed).await.expect("the leader gives up");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_member_gives_up_a_leadership_transfer_at_once() {
    let member = TestServer::single().await;
    let handed = member.consensus.hand_over(Duration::from_hours(1));
    assert!(!timeout(PATIENCE, handed).await.expect("the member gives up"));
}

/// A member without a quorum still reported a leader: the dead one, or itself.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_without_a_quorum_reports_no_leader() {
    for leader_stays in [false, true] {
        let mut cluster = TestCluster::start().await;
        let [leader, follower, _] = cluster.roles().await;
        let stays = if leader_stays { leader } else { follower };
        for id in cluster.others(stays) {
            cluster.kill(id).await;
        }
        until_equal("the member reports no leader", || cluster[stays].consensus.status().leader, None).await;
    }
}

/// Also prints the write rate of 64 concurrent callers, and the duration of a restart after a crash.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_of_concurrent_callers_survive_a_crash() {
    const CALLERS: usize = 64;
    const EACH: usize = 20;
    for count in [1, 3] {
        let mut cluster = TestCluster::with(Options { members: count, ..Options::default() }).await;
        let id = cluster.leader().await;
        let leader = &cluster[id];
        let before = leader.revision();
        let begun = Instant::now();
        let each = |caller: usize| {
            let leader = leader.consensus.clone();
            tokio::spawn(async move {
                for n in 0..EACH {
                    leader.submit(put(&format!("/k/{caller}/{n}"), &"v".repeat(256), None), soon()).await.unwrap();
                }
            })
        };
        futures::future::join_all((0..CALLERS).map(each)).await.into_iter().for_each(Result::unwrap);
        println!("{count} members: {} puts in {:?}", CALLERS * EACH, begun.elapsed());
        let revision = leader.revision();
        assert_eq!(revision, before + i64::try_from(CALLERS * EACH).unwrap());

        cluster.kill(id).await;
        let begun = Instant::now();
        let back = cluster.start_member(id).await;
        let opened = begun.elapsed();
        tokio::time::timeout_at(soon(), back.consensus.caught_up()).await.unwrap().unwrap();
        println!("restart: open {opened:?}, recovered {:?}", begun.elapsed());
        for caller in 0..CALLERS {
            let last = back.get(&format!("/k/{caller}/{}", EACH - 1)).await;
            assert_eq!(last.map(|value| value.len()), Some(256), "{caller}");
        }
        assert_eq!(back.revision(), revision, "each write was applied once");
        cluster.agree().await;
    }
}
