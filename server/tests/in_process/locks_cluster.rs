//! Locks on three members: retries at another member, late clean-ups, leader changes, and stopping members.
//!
//! Invariants:
//! - A hold that was reported to its caller lasts until it is released or its lease ends.

use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use quorate_proto::v1;
use quorate_proto::v1::error_detail::{Happened, Kind};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use crate::harness::{Options, TestCluster, TestServer, detail, snapshots_every, until_true};
use crate::lock_support::{
    Acquired, Client, acquire, acquire_once, acquire_request, acquire_with_retries, campaign, describe, election,
    grant, next_leader, observe, release, settled_cost, start_waiting, until_waiting,
};

const PATIENCE: Duration = Duration::from_secs(20);

/// The lock `l`: acquire 1 holds it, acquire 2 waits at one member, and acquire 3 waits behind it at another.
struct Queue {
    lease: i64,
    held: v1::AcquireResponse,
    second: JoinHandle<Acquired>,
    third: JoinHandle<Acquired>,
}

impl Queue {
    async fn form(at: &TestServer, behind_at: &TestServer) -> Self {
        let lease = grant(behind_at, 60_000).await;
        let held = acquire(behind_at, "l", lease, 1).await.unwrap();
        let second = start_waiting(at, acquire_once(at, "l", lease, 2), "l", 1).await;
        let third = start_waiting(behind_at, acquire(behind_at, "l", lease, 3), "l", 2).await;
        Self { lease, held, second, third }
    }

    /// Repeats acquire 2 at another member and releases the lock. Acquire 2 must get it before acquire 3.
    async fn second_asks_again(&self, at: &TestServer) -> v1::AcquireResponse {
        let again = tokio::spawn(acquire(at, "l", self.lease, 2));
        assert!(release(at, "l", self.lease, 1, self.held.token).await);
        let second = timeout(PATIENCE, again).await.unwrap().unwrap().unwrap();
        assert!(second.token > self.held.token && !self.third.is_finished());
        second
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_at_another_member_keeps_its_position_despite_a_late_clean_up() {
    let cluster = TestCluster::start().await;
    cluster.keep_leader().await;
    let [one, two] = cluster.followers().await;
    let lease = grant(one, 60_000).await;
    let held = acquire(one, "l", lease, 1).await.unwrap();
    let client = Client::connect(one).await;
    let broken = start_waiting(one, client.acquire("l", lease, 2), "l", 1).await;
    let behind = start_waiting(one, acquire(one, "l", lease, 3), "l", 2).await;
    // The caller repeats its acquire at another member before the first one notices the broken connection. It stays ahead
    // of the third contender.
    let retried = tokio::spawn(acquire(two, "l", lease, 2));
    until_true("the retry rewrites the contender", || one.version_of(&format!("l/{lease:x}-2")) > 1).await;
    client.cut().await;
    broken.await.unwrap().unwrap_err();
    // The first member cleans up two seconds after the connection broke. It notices that another call uses the
    // contender key.
    sleep(Duration::from_millis(2_500)).await;
    assert!(!retried.is_finished());
    assert_eq!(describe(one, "l").await.waiting, 2);
    assert!(release(one, "l", lease, 1, held.token).await);
    let second = timeout(PATIENCE, retried).await.unwrap().unwrap().unwrap();
    assert!(!behind.is_finished());
    // Every member reports the hold again to a repeated call.
    assert_eq!(acquire(one, "l", lease, 2).await.unwrap().token, second.token);
    assert!(release(two, "l", lease, 2, second.token).await);
    assert!(behind.await.unwrap().unwrap().token > second.token);
    cluster.stop().await;
}

/// The tokens of all holders of `l`.
async fn tokens(server: &TestServer) -> Vec<i64> {
    describe(server, "l").await.holders.iter().map(|holder| holder.token).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hold_reported_to_a_retry_survives_the_first_members_clean_up() {
    let cluster = TestCluster::start().await;
    let [one, two] = cluster.followers().await;
    let lease = grant(one, 60_000).await;
    let held = acquire(one, "l", lease, 1).await.unwrap();
    let client = Client::connect(one).await;
    let broken = start_waiting(one, client.acquire("l", lease, 2), "l", 1).await;
    client.cut().await;
    broken.await.unwrap().unwrap_err();
    assert!(release(two, "l", lease, 1, held.token).await);
    let retried = timeout(PATIENCE, acquire(two, "l", lease, 2)).await.unwrap().unwrap();
    sleep(Duration::from_millis(2_500)).await;
    assert_eq!(tokens(one).await, [retried.token]);
    cluster.stop().await;
}

/// A repeated re-entrant acquire found its own hold and returned it without a write. The first attempt got its outcome
/// late and then deleted the hold.
#[tokio::test(flavor = "multi_thread")]
async fn a_reentrant_hold_reported_to_a_retry_survives_the_first_members_clean_up() {
    let cluster = TestCluster::start().await;
    let leader = cluster.leader().await;
    let slow = cluster.others(leader)[0];
    let (leads, member) = (&cluster[leader], &cluster[slow]);
    let lease = grant(leads, 60_000).await;
    let request = v1::AcquireRequest { reentrant: true, owner: "me".into(), ..acquire_request("l", lease, 2) };
    let client = Client::connect(member).await;
    let mut first = v1::lock_client::LockClient::new(client.channel.clone());
    first.describe(v1::DescribeLockRequest { name: "l".into(), ..Default::default() }).await.unwrap();
    // The contender key is written, but no leader can report this to the member before the client has moved to another
    // one.
    cluster.net.partition(&[slow], &cluster.others(leader)[1..]);
    cluster.net.cut(leader, slow);
    let asked = request.clone();
    let broken = tokio::spawn(async move { first.acquire(asked).await });
    let key = format!("l/{lease:x}-2");
    let put = async {
        while leads.version_of(&key) == 0 {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(PATIENCE, put).await.expect("the contender key is written");
    client.cut().await;
    broken.await.unwrap().unwrap_err();
    let held = timeout(PATIENCE, acquire_with_retries(leads, request)).await.unwrap().unwrap();
    cluster.net.heal();
    // The clean-up runs two seconds after the outcome is known.
    sleep(Duration::from_secs(4)).await;
    assert_eq!(tokens(leads).await, [held.token]);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tokens_increase_and_waits_continue_across_a_leader_change() {
    let cluster = TestCluster::start().await;
    let leader = cluster.leader().await;
    let others = cluster.others(leader);
    let (one, two) = (&cluster[others[0]], &cluster[others[1]]);
    let lease = grant(one, 60_000).await;
    let held = acquire(one, "l", lease, 1).await.unwrap();
    let waiting = start_waiting(two, acquire(two, "l", lease, 2), "l", 1).await;
    cluster.net.partition(&[leader], &others);
    cluster.leader_among(&others).await;
    assert!(release(one, "l", lease, 1, held.token).await);
    let next = timeout(PATIENCE, waiting).await.unwrap().unwrap().unwrap();
    assert!(next.token > held.token);
    assert!(release(two, "l", lease, 2, next.token).await);
    // All keys of the lock are deleted, and its tokens still increase.
    let scope = v1::delete_request::Scope::Range.into();
    one.kv().delete(v1::DeleteRequest { key: "l".into(), end: "m".into(), scope, ..Default::default() }).await.unwrap();
    assert!(acquire(one, "l", lease, 3).await.unwrap().token > next.token);
    cluster.net.heal();
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn waiters_of_a_partitioned_member_keep_their_position_at_another_member() {
    let cluster = TestCluster::start().await;
    let leader = cluster.leader().await;
    let alone = cluster.others(leader)[0];
    let rest = cluster.others(alone);
    let (member, other) = (&cluster[alone], &cluster[leader]);
    let mut queue = Queue::form(member, other).await;
    cluster.net.partition(&[alone], &rest);
    let status = timeout(PATIENCE, &mut queue.second).await.unwrap().unwrap().unwrap_err();
    let detail = detail(&status);
    assert_eq!((status.code(), detail.kind()), (Code::Unavailable, Kind::NoQuorum), "{status}");
    assert_eq!(detail.happened(), Happened::Unknown);
    let second = queue.second_asks_again(other).await;
    cluster.net.heal();
    assert!(release(member, "l", queue.lease, 2, second.token).await);
    queue.third.await.unwrap().unwrap();
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn waiters_of_a_stopping_member_keep_their_position_at_another_member() {
    let cluster = TestCluster::start().await;
    let leader = cluster.leader().await;
    let others = cluster.others(leader);
    let (stops, stays) = (&cluster[others[0]], &cluster[others[1]]);
    let mut queue = Queue::form(stops, stays).await;
    stops.drain().await;
    let status = (&mut queue.second).await.unwrap().unwrap_err();
    assert_eq!((status.code(), detail(&status).kind()), (Code::Unavailable, Kind::ShuttingDown), "{status}");
    // Otherwise the caller would not withdraw its contender key when it gives up.
    assert_eq!(detail(&status).happened(), Happened::Unknown);
    queue.second_asks_again(stays).await;
    queue.third.abort();
    cluster.stop().await;
}

/// Writes until the leader has purged all entries that exist now.
async fn until_purged(leads: &TestServer) {
    let raft = leads.consensus.raft().clone();
    let applied = raft.metrics().borrow_watched().last_applied.unwrap().index;
    while raft.metrics().borrow_watched().purged.is_none_or(|purged| purged.index <= applied) {
        leads.kv().put(v1::PutRequest { key: "/a".into(), ..Default::default() }).await.unwrap();
    }
}

/// A member installs a snapshot while calls wait at it. Each waiter must learn its outcome once and in order. After a
/// compaction, the member must also load the queues again. Returns false if the leader changed in the meantime, because
/// then the run shows nothing.
async fn a_snapshot_is_installed_while_calls_wait(compacts: bool) -> bool {
    let cluster = TestCluster::with(Options { snapshots: snapshots_every(50), ..Options::default() }).await;
    let leader = cluster.leader().await;
    let (leads, behind) = (&cluster[leader], &cluster[cluster.others(leader)[0]]);
    let queue = Queue::form(behind, leads).await;
    let (lease, other) = (queue.lease, grant(leads, 60_000).await);
    let fourth = start_waiting(behind, acquire(behind, "l", lease, 4), "l", 3).await;
    let lost = start_waiting(behind, acquire(behind, "l", other, 5), "l", 4).await;
    let led = campaign(leads, lease, 1, "one").await.unwrap().unwrap();
    let campaigns = campaign(behind, lease, 2, "two");
    until_waiting(leads, "e", 1).await;
    let mut terms = observe(behind, 0).await;
    assert_eq!(next_leader(&mut terms).await, format!("{}=one", led.term));
    let before = settled_cost(behind).await;

    let leadership = *leads.consensus.leadership().borrow();
    cluster.net.drop_entries_to(cluster.others(leader)[0]);
    let sent = cluster.net.snapshots_sent.load(Ordering::Relaxed);
    assert!(release(leads, "l", lease, 1, queue.held.token).await);
    leads.lease().revoke(v1::RevokeRequest { lease_id: other, ..Default::default() }).await.unwrap();
    let resign = v1::ResignRequest { name: "e".into(), lease_id: lease, campaign_id: 1, term: led.term };
    assert!(election(leads).resign(resign).await.unwrap().into_inner().resigned);
    if compacts {
        let revision = leads.member.revision().get();
        leads.kv().compact(v1::CompactRequest { revision, ..Default::default() }).await.unwrap();
    }
    until_purged(leads).await;
    let heard = queue.second.is_finished();
    cluster.net.heal();
    let second = timeout(PATIENCE, queue.second).await.unwrap().unwrap();
    let lost_contact = |status: &Status| detail(status).kind() == Kind::NoQuorum;
    if *leads.consensus.leadership().borrow() != leadership || second.as_ref().is_err_and(lost_contact) {
        cluster.stop().await;
        return false;
    }
    let second = second.unwrap();
    assert!(!heard && cluster.net.snapshots_sent.load(Ordering::Relaxed) > sent, "the data arrived as a snapshot");
    assert!(second.token > queue.held.token && !queue.third.is_finished() && !fourth.is_finished());
    let status = timeout(PATIENCE, lost).await.unwrap().unwrap().unwrap_err();
    assert_eq!(detail(&status).kind(), Kind::LockLost, "{status}");
    let two = timeout(PATIENCE, campaigns).await.unwrap().unwrap().unwrap();
    // There may have been another term in between. If the member cannot know this, it ends the stream with an error.
    let reported = timeout(PATIENCE, terms.message()).await.unwrap();
    match (compacts, reported) {
        (false, Ok(Some(answer))) => assert_eq!(answer.leader.unwrap().term, two.term),
        (true, Err(status)) => assert_eq!(detail(&status).kind(), Kind::Overloaded, "{status}"),
        (_, reported) => panic!("{reported:?}"),
    }
    // The three messages: acquire 2 holds the lock, the key of acquire 5 is gone, and campaign 2 leads.
    assert_eq!(settled_cost(behind).await.wakes - before.wakes, 3, "each waiter gets one message");
    assert!(release(behind, "l", lease, 2, second.token).await);
    let third = timeout(PATIENCE, queue.third).await.unwrap().unwrap().unwrap();
    assert!(release(behind, "l", lease, 3, third.token).await);
    let fourth = timeout(PATIENCE, fourth).await.unwrap().unwrap().unwrap();
    assert!(second.token < third.token && third.token < fourth.token);
    cluster.stop().await;
    true
}

#[tokio::test(flavor = "multi_thread")]
async fn waiters_keep_their_order_when_their_member_installs_a_snapshot() {
    while !a_snapshot_is_installed_while_calls_wait(false).await {}
}

/// After a compaction, the member loaded the queue again. Its observers then missed the terms in between, without
/// notice.
#[tokio::test(flavor = "multi_thread")]
async fn waiters_keep_their_order_and_no_term_is_skipped_silently_after_a_compaction() {
    while !a_snapshot_is_installed_while_calls_wait(true).await {}
}

/// The leader reports a hold before the follower has applied it. A release at this follower waited until it had.
#[tokio::test(flavor = "multi_thread")]
async fn a_lock_can_be_released_at_a_member_that_has_not_applied_it_yet() {
    let cluster = TestCluster::start().await;
    let leader = cluster.leader().await;
    let (leads, behind) = (&cluster[leader], &cluster[cluster.others(leader)[0]]);
    let lease = grant(leads, 60_000).await;
    cluster.net.drop_entries_to(cluster.others(leader)[0]);
    let held = acquire_with_retries(behind, acquire_request("l", lease, 1)).await.unwrap();
    assert!(behind.member.revision().get() < held.token);
    assert!(release(behind, "l", lease, 1, held.token).await);
    assert!(behind.member.revision().get() < held.token, "the release did not wait for the entry");
    // After a release at another member, a different acquire holds the lock. The follower's memory of the old hold must
    // not release it. An acquire waits for the revisions before its own, in which it looks for the name's other spelling.
    cluster.net.heal();
    behind.consensus.wait_revision(leads.member.revision(), tokio::time::Instant::now() + PATIENCE).await.unwrap();
    cluster.net.drop_entries_to(cluster.others(leader)[0]);
    let held = acquire_with_retries(behind, acquire_request("l", lease, 1)).await.unwrap();
    assert!(behind.member.revision().get() < held.token);
    assert!(release(leads, "l", lease, 1, held.token).await);
    let next = acquire(leads, "l", lease, 2).await.unwrap();
    let before = leads.consensus.status().applied_index;
    let (again, ()) = tokio::join!(release(behind, "l", lease, 1, held.token), async {
        // The first attempt creates a log entry. The second one waits for messages that are lost until the network
        // heals.
        let first_try = async {
            while leads.consensus.status().applied_index == before {
                sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(PATIENCE, first_try).await.unwrap();
        cluster.net.heal();
    });
    assert!(!again);
    assert_eq!(describe(leads, "l").await.holders[0].token, next.token);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_can_be_fenced_by_the_token_of_a_lock() {
    let cluster = TestCluster::start().await;
    let member = &cluster[1];
    let lease = grant(member, 60_000).await;
    let held = acquire(member, "l", lease, 1).await.unwrap();
    let behind = start_waiting(member, acquire(member, "l", lease, 2), "l", 1).await;
    let fenced = |key: bytes::Bytes, token: i64, value: &str| {
        let compare = |key, range_end, relation: v1::compare::Relation, revision| v1::Compare {
            key,
            range_end,
            relation: relation.into(),
            target: Some(v1::compare::Target::CreateRevision(revision)),
            ..Default::default()
        };
        let put = v1::PutRequest { key: "/data".into(), value: value.to_owned().into(), ..Default::default() };
        v1::TxnRequest {
            compares: vec![
                compare(key, "".into(), v1::compare::Relation::Equal, token),
                compare("l/".into(), "l0".into(), v1::compare::Relation::Greater, token - 1),
            ],
            then: vec![v1::TxnOp { op: Some(v1::txn_op::Op::Put(put)) }],
            ..Default::default()
        }
    };
    let txn = fenced(held.key.clone(), held.token, "1");
    assert!(member.kv().txn(txn.clone()).await.unwrap().into_inner().succeeded);
    // A waiter cannot pass the comparison, even if it knows the `create_revision` of its key.
    let waiter = format!("l/{lease:x}-2");
    let kv = member.kv().get(v1::GetRequest { key: waiter.clone().into(), ..Default::default() }).await.unwrap();
    let created = kv.into_inner().kv.unwrap().create_revision;
    assert!(!member.kv().txn(fenced(waiter.into(), created, "2")).await.unwrap().into_inner().succeeded);
    assert!(release(member, "l", lease, 1, held.token).await);
    let next = behind.await.unwrap().unwrap();
    assert!(!member.kv().txn(txn).await.unwrap().into_inner().succeeded, "the old token is refused");
    assert!(member.kv().txn(fenced(next.key, next.token, "3")).await.unwrap().into_inner().succeeded);
    cluster.stop().await;
}
