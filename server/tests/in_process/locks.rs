//! The promises of `quorate.v1.Lock` on a single member, over real sockets.
//!
//! Invariants:
//! - Tests wait for events instead of fixed times wherever there is an event.

use std::time::Duration;

use quorate_proto::v1;
use quorate_proto::v1::error_detail::{Happened, Kind};
use quorate_tests::wait::until;
use tokio::time::{Instant, timeout};
use tonic::Code;

use crate::harness::{TestServer, answered_in_time, detail, with_timeout};
use crate::lock_support::{
    self, Client, acquire, acquire_permit, acquire_shared, describe, grant, release, start_waiting, until_deleted,
};

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_without_contenders_takes_one_write() {
    let server = TestServer::single().await;
    let lease = grant(&server, 60_000).await;
    let before = server.owner.lock_queues().cost();
    let held = acquire(&server, "jobs", lease, 0x1c).await.unwrap();
    assert_eq!(held.key, format!("jobs/{lease:x}-1c"));
    assert_eq!((held.lease_id, held.delay_lease_id), (lease, 0));
    assert_eq!(held.token, held.header.unwrap().revision);
    assert_eq!(server.owner.lock_queues().cost(), before, "no read barrier, no read, and no followed queue");
    assert!(release(&server, "jobs", lease, 0x1c, held.token).await);
    assert!(!release(&server, "jobs", lease, 0x1c, held.token).await, "the lock was released already");
    let again = acquire(&server, "jobs", lease, 0x1d).await.unwrap();
    assert!(again.token > held.token);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn waiters_get_the_lock_in_order_of_arrival() {
    let server = TestServer::single().await;
    let lease = grant(&server, 60_000).await;
    let first = acquire(&server, "l", lease, 1).await.unwrap();
    let mut waiting = Vec::new();
    for id in 2..=6 {
        waiting.push(start_waiting(&server, acquire(&server, "l", lease, id), "l", id - 1).await);
    }
    let shown = describe(&server, "l").await;
    assert_eq!((shown.holders.len(), shown.waiters.len(), shown.waiting), (1, 5, 5));
    assert_eq!(shown.holders[0].token, first.token);
    assert!(shown.waiters.iter().all(|waiter| waiter.token == 0), "only holders have tokens");
    let mut token = first.token;
    for (id, next) in (2..).zip(waiting) {
        assert!(!next.is_finished());
        assert!(release(&server, "l", lease, id - 1, token).await);
        let held = timeout(Duration::from_secs(20), next).await.unwrap().unwrap().unwrap();
        assert!(held.token > token, "each token is larger than the previous one");
        token = held.token;
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_that_loses_its_lease_never_gets_the_lock() {
    let server = TestServer::single().await;
    let (holder, lost) = (grant(&server, 60_000).await, grant(&server, 60_000).await);
    let held = acquire(&server, "l", holder, 1).await.unwrap();
    let waiting = start_waiting(&server, acquire(&server, "l", lost, 2), "l", 1).await;
    server.lease().revoke(v1::RevokeRequest { lease_id: lost, ..Default::default() }).await.unwrap();
    let status = timeout(Duration::from_secs(20), waiting).await.unwrap().unwrap().unwrap_err();
    assert_eq!((status.code(), detail(&status).kind()), (Code::Aborted, Kind::LockLost), "{status}");
    assert!(release(&server, "l", holder, 1, held.token).await);
    assert!(describe(&server, "l").await.holders.is_empty());
    // An acquire with a lease that does not exist fails at once.
    let status = acquire(&server, "l", lost, 3).await.unwrap_err();
    assert_eq!((status.code(), detail(&status).kind()), (Code::NotFound, Kind::LeaseNotFound), "{status}");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn shared_holders_coexist_and_later_ones_wait_behind_an_exclusive_waiter() {
    let server = TestServer::single().await;
    let lease = grant(&server, 60_000).await;
    let one = acquire_shared(&server, "l", lease, 1).await.unwrap();
    let two = acquire_shared(&server, "l", lease, 2).await.unwrap();
    let exclusive = start_waiting(&server, acquire(&server, "l", lease, 3), "l", 1).await;
    let late = start_waiting(&server, acquire_shared(&server, "l", lease, 4), "l", 2).await;
    assert_eq!(describe(&server, "l").await.holders.len(), 2);
    assert!(release(&server, "l", lease, 1, one.token).await && release(&server, "l", lease, 2, two.token).await);
    let held = exclusive.await.unwrap().unwrap();
    assert!(!late.is_finished());
    assert!(release(&server, "l", lease, 3, held.token).await);
    assert!(late.await.unwrap().unwrap().token > held.token);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_has_a_fixed_number_of_permits_and_all_callers_must_agree_on_it() {
    let server = TestServer::single().await;
    let lease = grant(&server, 60_000).await;
    let one = acquire_permit(&server, "l", lease, 1, 2).await.unwrap();
    acquire_permit(&server, "l", lease, 2, 2).await.unwrap();
    let status = acquire_permit(&server, "l", lease, 3, 5).await.unwrap_err();
    assert_eq!((status.code(), detail(&status).kind()), (Code::FailedPrecondition, Kind::LockConflict), "{status}");
    let third = start_waiting(&server, acquire_permit(&server, "l", lease, 4, 2), "l", 1).await;
    assert!(release(&server, "l", lease, 1, one.token).await);
    third.await.unwrap().unwrap();
    assert_eq!(describe(&server, "l").await.waiting, 0, "the refused caller has left the queue");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_acquire_with_try_only_never_waits() {
    let server = TestServer::single().await;
    let lease = grant(&server, 60_000).await;
    let attempt = |id, mode: v1::LockMode, permits| {
        let request = v1::AcquireRequest {
            try_only: true,
            mode: mode.into(),
            permits,
            ..lock_support::acquire_request("l", lease, id)
        };
        let mut client = lock_support::lock(&server);
        async move { client.acquire(request).await.map(tonic::Response::into_inner) }
    };
    let held = attempt(1, v1::LockMode::Exclusive, 0).await.unwrap();
    for mode in [v1::LockMode::Exclusive, v1::LockMode::Shared] {
        let status = attempt(2, mode, 0).await.unwrap_err();
        let detail = detail(&status);
        assert_eq!((status.code(), detail.kind()), (Code::FailedPrecondition, Kind::LockBusy), "{status}");
        assert_eq!(detail.happened(), Happened::No);
    }
    assert_eq!(
        attempt(1, v1::LockMode::Exclusive, 0).await.unwrap().token,
        held.token,
        "a repeated call returns the same hold"
    );
    assert_eq!(describe(&server, "l").await.waiting, 0);
    assert!(release(&server, "l", lease, 1, held.token).await);
    attempt(3, v1::LockMode::Shared, 0).await.unwrap();
    attempt(4, v1::LockMode::Shared, 0).await.unwrap();
    attempt(5, v1::LockMode::Exclusive, 0).await.unwrap_err();
    attempt(6, v1::LockMode::Permit, 2).await.unwrap_err();
    assert_eq!(describe(&server, "l").await.holders.len(), 2);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_acquire_that_times_out_leaves_the_queue() {
    let server = TestServer::single().await;
    let lease = grant(&server, 60_000).await;
    acquire(&server, "l", lease, 1).await.unwrap();
    let request = v1::AcquireRequest { wait_ms: 100, ..lock_support::acquire_request("l", lease, 2) };
    let busy = detail(&lock_support::lock(&server).acquire(request).await.unwrap_err());
    assert_eq!((busy.kind(), busy.happened()), (Kind::LockBusy, Happened::No));
    let answer = answered_in_time(async || {
        let began = Instant::now();
        let request = with_timeout(lock_support::acquire_request("l", lease, 3), "800m");
        let status = lock_support::lock(&server).acquire(request).await.unwrap_err();
        let in_time = began.elapsed() < Duration::from_millis(800) && detail(&status).happened() == Happened::No;
        (status, in_time)
    });
    let status = answer.await;
    assert_eq!((status.code(), detail(&status).kind()), (Code::DeadlineExceeded, Kind::Deadline), "{status}");
    assert_eq!(describe(&server, "l").await.waiting, 0);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cancelled_acquire_leaves_the_queue_at_once_and_a_disconnected_one_after_two_seconds() {
    const GRACE: Duration = Duration::from_secs(2);
    let server = TestServer::single().await;
    let lease = grant(&server, 600_000).await;
    acquire(&server, "l", lease, 1).await.unwrap();
    // The connection stays open. Dropping the call cancels it. A member that waits for a retry is late in each attempt.
    let keeps = Client::connect(&server).await;
    until("a cancelled acquire leaves at once", async || {
        let cancelled = start_waiting(&server, keeps.acquire("l", lease, 2), "l", 1).await;
        let began = Instant::now();
        cancelled.abort();
        until_deleted(&server, &format!("l/{lease:x}-2")).await;
        if began.elapsed() < GRACE { Ok(()) } else { Err(began.elapsed()) }
    })
    .await;
    // The connection breaks during the call.
    until("a disconnected acquire leaves soon after two seconds", async || {
        let breaks = Client::connect(&server).await;
        let broken = start_waiting(&server, breaks.acquire("l", lease, 3), "l", 1).await;
        let began = Instant::now();
        breaks.cut().await;
        let status = broken.await.unwrap().unwrap_err();
        assert!(detail(&status).kind() == Kind::Unspecified, "{status}");
        until_deleted(&server, &format!("l/{lease:x}-3")).await;
        let took = began.elapsed();
        assert!(took >= GRACE, "{took:?}");
        if took < 2 * GRACE { Ok(()) } else { Err(took) }
    })
    .await;
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_release_wakes_one_of_a_thousand_waiters() {
    let server = TestServer::single().await;
    let lease = grant(&server, 600_000).await;
    let mut token = acquire(&server, "l", lease, 1).await.unwrap().token;
    let mut waiting = Vec::new();
    for id in 2..=1_001u64 {
        waiting.push(tokio::spawn(acquire(&server, "l", lease, id)));
    }
    lock_support::until_waiting(&server, "l", 1_000).await;
    assert_eq!(server.owner.lock_queues().len(), 1, "all waiters share one followed queue");
    // The list of waiters comes from the followed queue, which knows all of them by now.
    let mut waiting: std::collections::HashMap<u64, _> = (2..).zip(waiting).collect();
    let order: Vec<u64> = lock_support::waiting_ids(&server, "l").await;
    let mut held_by = 1;
    for next in order.into_iter().take(20) {
        let before = lock_support::settled_cost(&server).await;
        assert!(release(&server, "l", lease, held_by, token).await);
        token = waiting.remove(&next).unwrap().await.unwrap().unwrap().token;
        held_by = next;
        let cost = server.owner.lock_queues().cost();
        let spent = (cost.events - before.events, cost.wakes - before.wakes, cost.barriers - before.barriers);
        assert_eq!(spent, (1, 1, 1), "the release is one event, wakes one waiter, and needs one read barrier");
        assert!(cost.reads - before.reads <= 2, "one read of the released key and one of the waiter's own key");
    }
    for wait in waiting.into_values() {
        wait.abort();
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reentrant_hold_ends_with_its_last_release() {
    let server = TestServer::single().await;
    let lease = grant(&server, 60_000).await;
    let send = |id, mode: v1::LockMode| {
        let base = lock_support::acquire_request("l", lease, id);
        let request = v1::AcquireRequest { reentrant: true, owner: "me".into(), mode: mode.into(), ..base };
        let mut client = lock_support::lock(&server);
        async move { client.acquire(request).await.map(tonic::Response::into_inner) }
    };
    let first = send(1, v1::LockMode::Exclusive).await.unwrap();
    let second = send(2, v1::LockMode::Exclusive).await.unwrap();
    assert_eq!((&second.key, second.token), (&first.key, first.token), "both calls have the same token");
    assert_eq!(send(2, v1::LockMode::Exclusive).await.unwrap().token, first.token, "a repeated call changes nothing");
    let other = start_waiting(&server, acquire(&server, "l", lease, 9), "l", 1).await;
    assert!(release(&server, "l", lease, 1, first.token).await, "the hold outlives its first acquire");
    assert_eq!(describe(&server, "l").await.holders[0].token, first.token);
    assert!(!release(&server, "l", lease, 1, first.token).await);
    assert!(release(&server, "l", lease, 2, first.token).await);
    assert!(other.await.unwrap().unwrap().token > first.token);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reentrant_hold_has_at_most_a_thousand_acquires() {
    let server = TestServer::single().await;
    let lease = grant(&server, 60_000).await;
    let acquires: Vec<String> = (1..=1_000).map(|id| format!("{id:x}")).collect();
    let value = serde_json::json!({"lock": 1, "mode": "exclusive", "owner": "me", "acquires": acquires}).to_string();
    let owner = Some(v1::put_request::Owner::LeaseId(lease));
    let put = v1::PutRequest { key: format!("l/{lease:x}-1").into(), value: value.into(), owner, ..Default::default() };
    server.kv().put(put).await.unwrap();
    let send = |id| {
        let request =
            v1::AcquireRequest { reentrant: true, owner: "me".into(), ..lock_support::acquire_request("l", lease, id) };
        let mut client = lock_support::lock(&server);
        async move { client.acquire(request).await.map(tonic::Response::into_inner) }
    };
    let status = send(1_001).await.unwrap_err();
    assert_eq!((status.code(), detail(&status).kind()), (Code::FailedPrecondition, Kind::LockConflict), "{status}");
    let held = send(1_000).await.unwrap();
    assert!(release(&server, "l", lease, 7, held.token).await);
    assert_eq!(send(1_001).await.unwrap().token, held.token);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_downgrade_keeps_the_hold_and_admits_shared_waiters_and_an_upgrade_is_refused() {
    let server = TestServer::single().await;
    let lease = grant(&server, 60_000).await;
    let mine = |mode: v1::LockMode, id| {
        let base = lock_support::acquire_request("l", lease, id);
        v1::AcquireRequest { reentrant: true, owner: "me".into(), mode: mode.into(), ..base }
    };
    let mut lock = lock_support::lock(&server);
    let held = lock.acquire(mine(v1::LockMode::Exclusive, 1)).await.unwrap().into_inner();
    let reader = start_waiting(&server, acquire_shared(&server, "l", lease, 2), "l", 1).await;
    let writer = start_waiting(&server, acquire(&server, "l", lease, 3), "l", 2).await;
    let down = v1::DowngradeRequest { name: "l".into(), lease_id: lease, acquire_id: 1, token: held.token };
    lock.downgrade(down.clone()).await.unwrap();
    reader.await.unwrap().unwrap();
    lock.downgrade(down.clone()).await.unwrap();
    assert_eq!(describe(&server, "l").await.holders[0].token, held.token, "the token stays");
    let status = lock.acquire(mine(v1::LockMode::Exclusive, 4)).await.unwrap_err();
    assert_eq!((status.code(), detail(&status).kind()), (Code::FailedPrecondition, Kind::LockConflict), "{status}");
    assert!(!writer.is_finished());
    assert!(release(&server, "l", lease, 1, held.token).await && release(&server, "l", lease, 2, 0).await);
    writer.await.unwrap().unwrap();
    let status = lock.downgrade(down).await.unwrap_err();
    assert_eq!((status.code(), detail(&status).kind()), (Code::Aborted, Kind::LockLost), "{status}");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_delay_blocks_others_after_a_lost_lease_but_not_after_a_release() {
    let server = TestServer::single().await;
    let (lost, other) = (grant(&server, 60_000).await, grant(&server, 60_000).await);
    let send = |lease, id| {
        let request = v1::AcquireRequest { lock_delay_ms: 30_000, ..lock_support::acquire_request("l", lease, id) };
        let mut client = lock_support::lock(&server);
        async move { client.acquire(request).await.map(tonic::Response::into_inner) }
    };
    let held = send(lost, 1).await.unwrap();
    assert!(held.delay_lease_id != 0 && held.delay_lease_id != lost);
    let ask = v1::TimeToLiveRequest { lease_id: held.delay_lease_id, ..Default::default() };
    assert_eq!(server.lease().time_to_live(ask.clone()).await.unwrap().into_inner().granted_ttl_ms, 90_000);
    assert!(release(&server, "l", lost, 1, held.token).await);
    assert_eq!(
        server.lease().time_to_live(ask).await.unwrap().into_inner().granted_ttl_ms,
        0,
        "a release ends the lock delay"
    );
    let held = send(lost, 2).await.unwrap();
    let waiting = start_waiting(&server, acquire(&server, "l", other, 3), "l", 1).await;
    server.lease().revoke(v1::RevokeRequest { lease_id: lost, ..Default::default() }).await.unwrap();
    let shown = describe(&server, "l").await;
    assert!(shown.holders.len() == 1 && shown.holders[0].delaying, "{shown:?}");
    assert_eq!((shown.holders[0].token, shown.waiting), (held.token, 1));
    assert!(!waiting.is_finished());
    server.lease().revoke(v1::RevokeRequest { lease_id: held.delay_lease_id, ..Default::default() }).await.unwrap();
    waiting.await.unwrap().unwrap();
    server.stop().await;
}

/// A waiting caller gave up and ended its session. Its lock-delay key then held the lock, although the caller had never
/// held it.
#[tokio::test(flavor = "multi_thread")]
async fn the_lock_delay_of_a_caller_that_never_held_the_lock_has_no_effect() {
    let server = TestServer::single().await;
    let (holds, ends) = (grant(&server, 60_000).await, grant(&server, 60_000).await);
    let held = acquire(&server, "l", holds, 1).await.unwrap();
    let request = v1::AcquireRequest { lock_delay_ms: 30_000, ..lock_support::acquire_request("l", ends, 2) };
    let mut client = lock_support::lock(&server);
    let waiting = start_waiting(&server, async move { client.acquire(request).await }, "l", 1).await;
    server.lease().revoke(v1::RevokeRequest { lease_id: ends, ..Default::default() }).await.unwrap();
    let status = waiting.await.unwrap().unwrap_err();
    assert_eq!(detail(&status).kind(), Kind::LockLost, "{status}");
    assert!(release(&server, "l", holds, 1, held.token).await);
    let shown = describe(&server, "l").await;
    assert!(shown.holders.is_empty() && shown.waiting == 0, "{shown:?}");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn force_release_removes_a_holder_by_token_and_a_waiter_by_key() {
    let server = TestServer::single().await;
    let lease = grant(&server, 60_000).await;
    let mut lock = lock_support::lock(&server);
    let metadata = [("host".to_owned(), "a".to_owned())].into();
    let request = v1::AcquireRequest { owner: "me".into(), metadata, ..lock_support::acquire_request("l", lease, 1) };
    let held = lock.acquire(request).await.unwrap().into_inner();
    let placed = start_waiting(&server, acquire(&server, "l", lease, 2), "l", 1).await;
    let next = start_waiting(&server, acquire(&server, "l", lease, 3), "l", 2).await;
    let take = |which| v1::ForceReleaseRequest { name: "l".into(), which: Some(which) };
    let by_key = take(v1::force_release_request::Which::Key(format!("l/{lease:x}-2").into()));
    assert_eq!(lock.force_release(by_key).await.unwrap().into_inner().released.unwrap().token, 0);
    assert_eq!(detail(&placed.await.unwrap().unwrap_err()).kind(), Kind::LockLost);
    let by_token = take(v1::force_release_request::Which::Token(held.token));
    let taken = lock.force_release(by_token.clone()).await.unwrap().into_inner().released.unwrap();
    assert_eq!((taken.token, taken.owner.as_str(), taken.metadata["host"].as_str()), (held.token, "me", "a"));
    next.await.unwrap().unwrap();
    assert_eq!(lock.force_release(by_token).await.unwrap().into_inner().released, None);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_implicit_lease_lives_while_the_call_waits_and_ends_with_the_contender() {
    let server = TestServer::single().await;
    let holder = grant(&server, 60_000).await;
    let held = acquire(&server, "l", holder, 1).await.unwrap();
    // The member renews after a third of this time, so the lease outlasts a stall of 4 s.
    let ttl_ms = 6_000;
    let request = v1::AcquireRequest { ttl_ms, ..lock_support::acquire_request("l", 0, 2) };
    let mut client = lock_support::lock(&server);
    let waiting = async move { client.acquire(request).await.map(tonic::Response::into_inner) };
    let waiting = start_waiting(&server, waiting, "l", 1).await;
    // Longer than the lease would live without renewals, or with only one.
    tokio::time::sleep(Duration::from_millis(ttl_ms * 3 / 2)).await;
    assert!(release(&server, "l", holder, 1, held.token).await);
    let own = waiting.await.unwrap().unwrap();
    let ask = v1::TimeToLiveRequest { lease_id: own.lease_id, ..Default::default() };
    assert_eq!(server.lease().time_to_live(ask.clone()).await.unwrap().into_inner().granted_ttl_ms, ttl_ms);
    assert!(release(&server, "l", 0, 2, own.token).await);
    assert_eq!(server.lease().time_to_live(ask).await.unwrap().into_inner().granted_ttl_ms, 0);
    // A repeated call without a lease id finds its own contender.
    let first = acquire(&server, "m", 0, 7).await.unwrap();
    let again = acquire(&server, "m", 0, 7).await.unwrap();
    assert_eq!((again.key, again.token, again.lease_id), (first.key, first.token, first.lease_id));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nested_lock_names_and_invalid_requests_are_refused() {
    let server = TestServer::single().await;
    let lease = grant(&server, 60_000).await;
    acquire(&server, "a/b", lease, 1).await.unwrap();
    let status = acquire(&server, "a", lease, 2).await.unwrap_err();
    assert_eq!((status.code(), detail(&status).kind()), (Code::FailedPrecondition, Kind::LockConflict));
    assert!(status.message().contains("do not nest") && status.message().contains("a/b/"), "{status}");
    until_deleted(&server, &format!("a/{lease:x}-2")).await;
    // Acquiring a name below a held lock is allowed. It affects neither the holder nor existing waiters.
    let outer = acquire(&server, "o", lease, 3).await.unwrap();
    let waiting = start_waiting(&server, acquire(&server, "o", lease, 4), "o", 1).await;
    let inner = acquire(&server, "o/i", lease, 5).await.unwrap();
    assert_eq!(acquire(&server, "o", lease, 3).await.unwrap().token, outer.token);
    assert!(release(&server, "o", lease, 3, outer.token).await);
    let next = waiting.await.unwrap().unwrap();
    assert!(outer.token < next.token && next.token < inner.token, "its token is valid: no key below it is older");
    acquire(&server, "o", lease, 6).await.unwrap_err();
    assert!(release(&server, "o/i", lease, 5, inner.token).await);
    let last = start_waiting(&server, acquire(&server, "o", lease, 7), "o", 1).await;
    assert!(release(&server, "o", lease, 4, next.token).await);
    last.await.unwrap().unwrap();
    let base = lock_support::acquire_request("l", lease, 1);
    let wrong = [
        v1::AcquireRequest { name: "".into(), ..base.clone() },
        v1::AcquireRequest { name: "l/".into(), ..base.clone() },
        v1::AcquireRequest { name: "x".repeat(16_378).into(), ..base.clone() },
        v1::AcquireRequest { acquire_id: 0, ..base.clone() },
        v1::AcquireRequest { mode: 9, ..base.clone() },
        v1::AcquireRequest { permits: 2, ..base.clone() },
        v1::AcquireRequest { mode: 2, permits: 0, ..base.clone() },
        v1::AcquireRequest { mode: 2, permits: 1_000_001, ..base.clone() },
        v1::AcquireRequest { reentrant: true, ..base.clone() },
        v1::AcquireRequest { owner: "x".repeat(257), ..base.clone() },
        v1::AcquireRequest { ttl_ms: 5_000, ..base.clone() },
        v1::AcquireRequest { ttl_ms: 5, lease_id: 0, ..base.clone() },
        v1::AcquireRequest { lock_delay_ms: u64::MAX, ..base.clone() },
        v1::AcquireRequest { metadata: [("k".into(), "v".repeat(4_096))].into(), ..base.clone() },
    ];
    for request in wrong {
        let status = lock_support::lock(&server).acquire(request.clone()).await.unwrap_err();
        assert_eq!(status.code(), Code::InvalidArgument, "{request:?}: {status}");
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wait_that_is_shorter_than_a_write_gets_a_free_lock_and_finds_a_taken_one_busy() {
    let server = TestServer::single().await;
    let acquire = async |name: String, acquire_id| {
        let request = v1::AcquireRequest { name: name.into(), acquire_id, wait_ms: 1, ..Default::default() };
        v1::lock_client::LockClient::new(server.channel()).acquire(request).await
    };
    // Many calls at once, so that each write takes longer than the wait.
    let all = |acquire_id| futures::future::join_all((0..100).map(move |each| acquire(format!("l{each}"), acquire_id)));
    for held in all(1).await {
        held.unwrap();
    }
    for refused in all(2).await {
        assert_eq!(detail(&refused.unwrap_err()).kind(), Kind::LockBusy);
    }
    server.stop().await;
}
