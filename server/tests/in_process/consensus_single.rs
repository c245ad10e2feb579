//! Consensus of a single member: writes, restarts, crashes, and refusals.

use quorate_base::error::{ConsensusError, Happened};
use quorate_consensus::Leadership;
use quorate_proto::Revision;
use quorate_state::command::Command;
use quorate_state::outcome::Done;
use quorate_tests::wait::PATIENCE;

use crate::harness::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_put_returns_its_outcome_and_can_be_read() {
    let member = TestServer::single().await;
    let done = member.put("/a", "1", soon()).await.unwrap();
    assert!(matches!(done.outcome.result, Ok(Done::Put(_))), "{done:?}");
    assert_eq!(done.outcome.revision.get(), 2);
    assert_eq!(member.get("/a").await.as_deref(), Some("1"));
    // Raft updates its metrics a moment after the answer.
    let raft = member.consensus.raft().wait(Some(PATIENCE));
    let is_put = |index: Option<u64>| index == Some(done.log_index);
    let put = raft.metrics(
        |now| is_put(now.last_applied.map(|id| id.index)) && is_put(now.local_committed.map(|id| id.index)),
        "the metrics include the put",
    );
    put.await.unwrap();
    let status = member.consensus.status();
    assert_eq!((status.applied_index, status.committed_index), (done.log_index, done.log_index));
    assert_eq!(status.members.len(), 1);
    assert!(!status.members[0].learner);
    assert!(member.consensus.leader_contact().is_some());
    assert_eq!(*member.recorder.revisions.lock(), [2], "the applied revision is published");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_writes_share_log_entries_and_each_gets_its_own_outcome() {
    let member = TestServer::single().await;
    let before = member.consensus.status().applied_index;
    let puts = (0..2000).map(|n| {
        let consensus = member.consensus.clone();
        tokio::spawn(async move {
            (n, consensus.submit(put(&format!("/k/{n}"), &n.to_string(), None), soon()).await.unwrap())
        })
    });
    let mut revisions = Vec::new();
    for done in futures::future::join_all(puts).await {
        let (n, done) = done.unwrap();
        let Ok(Done::Put(put)) = &done.outcome.result else { panic!("{done:?}") };
        assert_eq!(put.key.as_bytes(), format!("/k/{n}").as_bytes());
        revisions.push(done.outcome.revision.get());
    }
    revisions.sort_unstable();
    assert_eq!(revisions, (2..2002).collect::<Vec<_>>());
    let entries = member.consensus.status().applied_index - before;
    assert!(entries < 500, "{entries} entries for 2000 puts");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_writes_survive_restarts_and_crashes() {
    let mut cluster = TestCluster::with(Options { members: 1, ..Options::default() }).await;
    for round in 0..4 {
        let member = &cluster[cluster.leader().await];
        for n in 0..50 {
            member.put(&format!("/{round}/{n}"), "v", soon()).await.unwrap();
        }
        if round % 2 == 0 {
            cluster.kill(1).await;
        } else {
            cluster.stop_member(1).await;
        }
        let member = cluster.start_member(1).await;
        tokio::time::timeout_at(soon(), member.consensus.caught_up()).await.unwrap().unwrap();
        for round in 0..=round {
            for n in 0..50 {
                assert_eq!(member.local(&format!("/{round}/{n}")).unwrap().value, "v", "/{round}/{n}");
            }
        }
    }
    assert_eq!(cluster[1].revision(), 201);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_id_is_applied_once_even_across_a_crash_and_a_snapshot() {
    let mut cluster =
        TestCluster::with(Options { members: 1, snapshots: snapshots_every(30), ..Options::default() }).await;
    let member = &cluster[cluster.leader().await];
    let first = member.consensus.submit(put("/x", "1", Some(request(7, 1))), soon()).await.unwrap();
    assert!(!first.outcome.replayed);
    for n in 0..100 {
        member.put(&format!("/fill/{n}"), "v", soon()).await.unwrap();
    }
    until_true("a snapshot is taken", || member.consensus.snapshots().current().is_some()).await;
    cluster.kill(1).await;
    cluster.start_member(1).await;
    let member = &cluster[cluster.leader().await];
    let again = member.consensus.submit(put("/x", "1", Some(request(7, 1))), soon()).await.unwrap();
    assert!(again.outcome.replayed);
    assert_eq!(again.outcome.revision, first.outcome.revision);
    assert_eq!(member.revision(), 102);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_dropped_before_it_is_batched_is_not_proposed() {
    let member = TestServer::single().await;
    // One poll queues the write. The write is dropped before the proposer has sent it.
    let consensus = member.consensus.clone();
    {
        let mut put = Box::pin(consensus.submit(put("/gone", "1", None), soon()));
        assert!(futures::poll!(&mut put).is_pending());
    }
    let error = member.put("/late", "1", within(0)).await;
    if let Err(error) = error {
        assert!(matches!(error, ConsensusError::Deadline { .. }), "{error}");
        if error.happened() == Happened::No {
            member.put("/fence", "1", soon()).await.unwrap();
            assert_eq!(member.local("/late"), None);
        }
    }
}

/// A waiter for a revision did not notice that the member stopped. So the stop took minutes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wait_for_a_revision_ends_when_the_member_stops() {
    let member = TestServer::single().await;
    let far = Revision(member.revision() + 1_000);
    let mut waiting = std::pin::pin!(member.consensus.wait_revision(far, within(300_000)));
    assert!(futures::poll!(&mut waiting).is_pending());
    member.tasks.stop();
    let ended = tokio::time::timeout_at(soon(), waiting).await.expect("the wait ends");
    assert!(matches!(ended, Err(ConsensusError::ShuttingDown { happened: Happened::No })), "{ended:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oversized_writes_and_wrong_terms_are_refused_before_the_log() {
    let member = TestServer::single().await;
    let big = "x".repeat(18 << 20);
    let error = member.put("/big", &big, soon()).await.unwrap_err();
    assert!(matches!(error, ConsensusError::TooLarge { .. }), "{error}");
    let Leadership::Leading { term } = *member.consensus.leadership().borrow() else { panic!() };
    member.consensus.confirm_leadership(term, soon()).await.unwrap();
    assert!(member.consensus.confirm_leadership(term + 1, soon()).await.is_err());
    let error = member.consensus.submit_in_term(term + 1, put("/a", "1", None), soon()).await.unwrap_err();
    assert_eq!(error.happened(), Happened::No);
    member.consensus.submit_in_term(term, put("/a", "1", None), soon()).await.unwrap();
    assert_eq!(member.local("/big"), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn low_disk_space_refuses_puts_but_not_reads_or_compaction() {
    let member = TestServer::single().await;
    let done = member.put("/a", "1", soon()).await.unwrap();
    member.consensus.disk().pretend(Some(1000));
    let error = member.put("/b", "1", soon()).await.unwrap_err();
    assert!(matches!(error, ConsensusError::DiskSpace { member } if member.get() == 1), "{error}");
    assert!(error.to_string().contains("or its store has reached quota-bytes"), "{error}");
    assert_eq!(error.happened(), Happened::No);
    let compact = Command::Compact { revision: done.outcome.revision, only_forward: false };
    assert!(member.consensus.submit(without_request_id(compact), soon()).await.unwrap().outcome.result.is_ok());
    assert_eq!(member.get("/a").await.as_deref(), Some("1"));
    member.consensus.disk().pretend(None);
    member.put("/b", "1", soon()).await.unwrap();
}

/// The log kept 256 entries of any size. So after large writes, deletes and a compaction did not end a lack of space.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_short_disk_keeps_few_entries_if_they_are_large() {
    let (member, value, mut last) = (TestServer::single().await, "x".repeat(1 << 20), 0);
    for _ in 0..16 {
        last = member.put("/a", &value, soon()).await.unwrap().log_index;
    }
    member.consensus.disk().pretend(Some(0));
    let raft = member.consensus.raft().wait(Some(PATIENCE));
    let now = raft.metrics(|now| now.purged.is_some_and(|id| id.index + 6 >= last), "a purge of most entries");
    let purged = now.await.unwrap().purged.unwrap().index;
    assert!(purged + 4 <= last, "4 MiB must stay, but the log of {last} entries is purged up to {purged}");
}
