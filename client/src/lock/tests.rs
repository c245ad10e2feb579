//! Locks against fakes: all attempts share one id, waits have no deadline, nothing is left behind, and a loss is
//! noticed.
//!
//! Invariants:
//! - Every test states what the member does and what the caller must see.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorate_proto::v1;
use quorate_proto::v1::error_detail::{Happened as WireHappened, Kind as WireKind};

use crate::fake::{Locks, OWN_LEASE, PATIENCE, Script, Turn, WatchPipe, refusal, until};
use crate::{Client, Error, ErrorKind, LockGuard, Lost, Reason};

/// Long enough that no pause of a busy machine ends the lease of a test.
const TTL_MS: u64 = 2000;
const TTL: Duration = Duration::from_millis(TTL_MS);

fn busy() -> tonic::Status {
    refusal(WireKind::LockBusy, WireHappened::No, 0)
}

fn lost_by(guard: &LockGuard) -> Lost {
    match guard.check() {
        Err(error @ Error::HoldLost { reason, .. }) => {
            assert_eq!((error.kind(), error.reason()), (ErrorKind::Reacquire, Some(Reason::LockLost)));
            reason
        }
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_lock_is_held_with_its_own_session_which_ends_with_it() {
    let locks = Locks::default();
    let fake = Script::default().with_locks(&locks).start();
    let guard = fake.client().lock("jobs").owner("me").metadata("host", "7").ttl(TTL).acquire().await.unwrap();
    assert_eq!((guard.token().0, guard.key(), guard.name()), (10, &b"lock/key"[..], &b"jobs"[..]));
    guard.check().unwrap();
    let asked = locks.seen.lock().acquires[0].clone();
    assert_eq!((asked.wait_ms, asked.try_only, asked.owner.as_str()), (0, false, "me"));
    assert_ne!(asked.acquire_id, 0);
    assert_eq!((asked.lease_id, asked.ttl_ms), (0, TTL_MS), "the member makes the session with the claim");

    guard.release().await.unwrap();
    assert_eq!(fake.script.seen.lock().revoked, [OWN_LEASE], "the end of the session is the release");
    assert!(locks.seen.lock().releases.is_empty());
}

#[tokio::test]
async fn a_wait_outlasts_every_deadline_and_keeps_its_id_over_members() {
    let locks = Locks::on_attempt(|nth| match nth {
        0 => Turn::Refuse(refusal(WireKind::NoQuorum, WireHappened::Unknown, 0)),
        1 => Turn::Refuse(tonic::Status::unavailable("the connection broke")),
        2 => Turn::Hang,
        _ => Turn::Grant(12),
    });
    let (one, two) = (Script::default().with_locks(&locks).start(), Script::default().with_locks(&locks).start());
    let endpoints = [&one.address, &two.address];
    let client = Client::builder().endpoints(endpoints).deadline(Duration::from_millis(200)).build().unwrap();
    let waiting = tokio::spawn(async move { client.lock("jobs").acquire().await });
    until(|| locks.seen.lock().acquires.len() == 3).await;
    tokio::time::sleep(Duration::from_millis(600)).await;
    assert!(!waiting.is_finished(), "it waits three times as long as a call may take");
    let ids: Vec<_> = locks.seen.lock().acquires.iter().map(|each| (each.lease_id, each.acquire_id)).collect();
    assert!(ids.iter().all(|each| *each == ids[0]), "{ids:?}");
    waiting.abort();
    until(|| locks.seen.lock().cancelled == 1).await;
}

#[tokio::test]
async fn a_wait_goes_on_with_a_token_that_another_call_has_read_long_before() {
    let expired = || refusal(WireKind::Unauthenticated, WireHappened::No, 0);
    let locks = Locks::on_attempt(move |nth| match nth {
        0 => Turn::Refuse(expired()),
        1 => Turn::RefuseAfter(Duration::from_secs(2), expired()),
        _ => Turn::Grant(12),
    });
    let (fake, seen) = (Script::default().with_locks(&locks).start(), locks.seen.clone());
    let token = move || Ok(if seen.lock().acquires.len() < 2 { "old" } else { "new" }.to_owned());
    let client = Client::builder().endpoints([&fake.address]).token_with(token).build().unwrap();
    let other_call = async {
        until(|| locks.seen.lock().acquires.len() >= 2).await;
        client.state().endpoints.pick().error(&expired())
    };
    let (guard, _) = tokio::join!(client.lock("jobs").acquire(), other_call);
    assert_eq!(guard.unwrap().token().0, 12);
}

#[tokio::test]
async fn a_dropped_wait_leaves_nothing_behind() {
    let locks = Locks::on_attempt(|_| Turn::Hang);
    let fake = Script::default().with_locks(&locks).start();
    let client = fake.client();
    tokio::select! {
        _ = client.lock("jobs").acquire() => panic!("the wait ends by itself"),
        () = until(|| locks.seen.lock().acquires.len() == 1) => {}
    }
    until(|| locks.seen.lock().cancelled == 1 && locks.seen.lock().releases.len() == 1).await;
    // Now with a session that continues.
    let session = client.lease(PATIENCE).grant().await.unwrap();
    tokio::select! {
        _ = client.lock("jobs").session(&session).acquire() => panic!("the wait ends by itself"),
        () = until(|| locks.seen.lock().acquires.len() == 2) => {}
    }
    until(|| locks.seen.lock().cancelled == 2 && locks.seen.lock().releases.len() == 2).await;
    let seen = locks.seen.lock();
    for (asked, released) in seen.acquires.iter().zip(&seen.releases) {
        assert_eq!((released.lease_id, released.acquire_id), (asked.lease_id, asked.acquire_id));
        assert_eq!(released.token, 0, "whatever it has come to");
    }
    session.check().unwrap();
}

/// The client tried to release the lock only for the time of one call. When the cluster was reachable again, the
/// session continued, and with it a lock that no client held.
#[tokio::test]
async fn what_was_dropped_while_the_cluster_was_away_is_given_up_when_it_is_back() {
    let locks = Locks::default();
    let fake = Script::default().with_locks(&locks).start();
    let client = Client::builder().endpoints([&fake.address]).deadline(Duration::from_millis(50)).build().unwrap();
    let session = client.lease(PATIENCE).deadline(PATIENCE).grant().await.unwrap();
    let guard = client.lock("jobs").session(&session).acquire().await.unwrap();
    locks.cut_off.store(true, Ordering::Release);
    drop(guard);
    // This is many times longer than a call may take.
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert!(locks.seen.lock().releases.is_empty());
    locks.cut_off.store(false, Ordering::Release);
    until(|| locks.seen.lock().releases.len() == 1).await;
    session.check().unwrap();
}

#[tokio::test]
async fn a_refusal_leaves_nothing_to_give_up() {
    let locks = Locks::on_attempt(|_| Turn::Refuse(refusal(WireKind::LockConflict, WireHappened::No, 0)));
    let fake = Script::default().with_locks(&locks).start();
    let client = fake.client();
    let session = client.lease(PATIENCE).grant().await.unwrap();
    let error = client.lock("jobs").session(&session).permits(3).acquire().await.unwrap_err();
    assert_eq!((error.kind(), error.reason()), (ErrorKind::FixRequest, Some(Reason::LockConflict)));
    tokio::time::sleep(Duration::from_millis(50)).await;
    let seen = locks.seen.lock();
    assert_eq!((seen.acquires[0].mode(), seen.acquires[0].permits), (v1::LockMode::Permit, 3));
    assert!(seen.releases.is_empty());
}

#[tokio::test]
async fn what_is_busy_is_none_when_only_tried() {
    let locks = Locks::on_attempt(|_| Turn::Refuse(busy()));
    let fake = Script::default().with_locks(&locks).start();
    let client = fake.client();
    assert!(client.lock("jobs").try_acquire().await.unwrap().is_none());
    assert!(client.lock("jobs").wait(Duration::from_secs(3)).try_acquire().await.unwrap().is_none());
    let error = client.lock("jobs").wait(Duration::from_secs(3)).acquire().await.unwrap_err();
    assert_eq!((error.kind(), error.reason()), (ErrorKind::Retry, Some(Reason::LockBusy)));
    let asked: Vec<_> = locks.seen.lock().acquires.iter().map(|each| (each.try_only, each.wait_ms > 2000)).collect();
    assert_eq!(asked, [(true, false), (false, true), (false, true)]);
}

#[tokio::test]
async fn a_limit_holds_even_when_the_member_is_silent() {
    let locks = Locks::on_attempt(|_| Turn::Hang);
    let fake = Script::default().with_locks(&locks).start();
    let client = Client::builder().endpoints([&fake.address]).deadline(Duration::from_hours(1)).build().unwrap();
    let acquire = client.lock("jobs").wait(Duration::from_millis(100)).acquire();
    let error = tokio::time::timeout(PATIENCE, acquire).await.expect("the limit ends the wait").unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Retry);
    until(|| locks.seen.lock().releases.len() == 1).await;
}

#[tokio::test]
async fn a_lock_whose_session_died_while_waiting_is_not_reported_as_held() {
    // The cluster has ended the lease, but the granting member does not know it yet.
    let script = || Script::default().on_keep_alive(|_, _| Some(0));
    let locks = Locks::on_attempt(|nth| match nth {
        // The wait is so long that the session must be renewed before use.
        0 => Turn::Refuse(refusal(WireKind::NoQuorum, WireHappened::Unknown, TTL_MS / 2)),
        _ => Turn::Grant(12),
    });
    let fake = script().with_locks(&locks).start();
    let own = fake.client().lock("jobs").ttl(TTL).acquire().await.unwrap_err();
    until(|| locks.seen.lock().releases.len() == 1).await;

    let fake = script().with_locks(&Locks::on_attempt(|_| Turn::Hang)).start();
    let client = fake.client();
    let session = client.lease(TTL).grant().await.unwrap();
    let shared = tokio::time::timeout(PATIENCE, client.lock("jobs").session(&session).acquire()).await;
    for error in [own, shared.unwrap().unwrap_err()] {
        assert!(matches!(error, Error::LeaseLost { reason: Lost::Gone, .. }), "{error:?}");
        assert_eq!(error.kind(), ErrorKind::Reacquire);
    }
}

#[tokio::test]
async fn it_is_lost_before_its_time_when_nothing_is_confirmed() {
    // The moment at which the member last heard of the session. Its time to live runs from then.
    let heard = Arc::new(Mutex::new(Instant::now()));
    let (asked, renewed) = (heard.clone(), heard.clone());
    let locks = Locks::on_attempt(move |_| {
        *asked.lock() = Instant::now();
        Turn::Grant(12)
    });
    let once = move |nth, _| {
        let first = nth == 0;
        first.then(|| {
            *renewed.lock() = Instant::now();
            TTL_MS
        })
    };
    let fake = Script::default().on_keep_alive(once).with_locks(&locks).start();
    let guard = fake.client().lock("jobs").ttl(TTL).acquire().await.unwrap();
    loop {
        let now = Instant::now();
        if guard.check().is_err() {
            break;
        }
        assert!(now < *heard.lock() + TTL, "another may have it by now");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert_eq!(guard.lost().await, Lost::NotConfirmed);
    assert_eq!(lost_by(&guard), Lost::NotConfirmed);
    assert_eq!(guard.release().await.unwrap_err().kind(), ErrorKind::Reacquire);
}

/// A watch without events.
async fn stands(_: usize, _: v1::WatchCreate, pipe: WatchPipe) {
    pipe.created(15).await;
    std::future::pending::<()>().await;
}

fn deletion(lease_ended: bool) -> v1::WatchResponse {
    let kv = v1::KeyValue { key: "lock/key".into(), mod_revision: 20, ..Default::default() };
    let event = v1::Event { kind: v1::event::Kind::Delete.into(), kv: Some(kv), previous: None, lease_ended };
    v1::WatchResponse { events: vec![event], ..Default::default() }
}

#[tokio::test]
async fn it_is_lost_when_its_key_is_deleted_also_after_the_watch_broke() {
    for lease_ended in [false, true] {
        let fake = Script::default()
            .on_watch(move |nth, create, pipe| async move {
                assert_eq!((create.key.as_ref(), create.start_revision, create.no_puts), (&b"lock/key"[..], 11, true));
                pipe.created(15).await;
                if nth > 0 {
                    pipe.send(deletion(lease_ended)).await;
                    std::future::pending::<()>().await;
                }
            })
            .start();
        let guard = fake.client().lock("jobs").acquire().await.unwrap();
        let reason = tokio::time::timeout(PATIENCE, guard.lost()).await.unwrap();
        assert_eq!(reason, if lease_ended { Lost::Gone } else { Lost::Taken });
        assert_eq!(lost_by(&guard), reason);
    }
}

#[tokio::test]
async fn when_history_is_compacted_the_key_itself_decides() {
    // The fake's store does not contain the key.
    let fake = Script::default()
        .on_watch(|_, _, pipe| async move {
            pipe.end(v1::watch_end::Reason::Compacted, 100).await;
            std::future::pending::<()>().await;
        })
        .start();
    let guard = fake.client().lock("jobs").acquire().await.unwrap();
    assert_eq!(tokio::time::timeout(PATIENCE, guard.lost()).await.unwrap(), Lost::Taken);
}

#[tokio::test]
async fn many_holds_share_one_watch_stream() {
    let fake = Script::default().on_watch(stands).start();
    let client = fake.client();
    let session = client.lease(PATIENCE).grant().await.unwrap();
    let mut guards = Vec::new();
    for nth in 0..20 {
        guards.push(client.lock(format!("jobs{nth}")).session(&session).acquire().await.unwrap());
    }
    until(|| !fake.script.seen.lock().watches.is_empty()).await;
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert_eq!(fake.script.seen.lock().watches.len(), 1, "streams");
}

#[tokio::test]
async fn a_delay_lease_is_kept_alive_and_outlives_a_loss() {
    let locks = Locks::on_attempt(|_| Turn::GrantDelayed(12, 8));
    let delays = Arc::new(Mutex::new(0));
    let counted = delays.clone();
    let fake = Script::default()
        .on_keep_alive(move |_, lease| {
            if lease == 8 {
                *counted.lock() += 1;
                return Some(TTL_MS);
            }
            if *counted.lock() >= 3 { Some(0) } else { Some(TTL_MS) }
        })
        .on_watch(stands)
        .with_locks(&locks)
        .start();
    let client = fake.client();
    let guard = client.lock("jobs").ttl(TTL).lock_delay(Duration::from_secs(1)).acquire().await.unwrap();
    assert_eq!(tokio::time::timeout(PATIENCE, guard.lost()).await.unwrap(), Lost::Gone);
    assert!(*delays.lock() >= 3);
    drop(guard);
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert!(!fake.script.seen.lock().revoked.contains(&8), "that would undo the delay");
}

#[tokio::test]
async fn a_joined_guard_keeps_the_delay_of_its_hold() {
    let locks = Locks::on_attempt(|_| Turn::GrantDelayed(12, 8));
    let fake = Script::default().on_watch(stands).with_locks(&locks).start();
    let client = fake.client();
    let session = client.lease(PATIENCE * 10).grant().await.unwrap();
    let lock = || client.lock("jobs").session(&session).owner("me");
    let first = lock().lock_delay(PATIENCE).acquire().await.unwrap();
    let joined = lock().reentrant().acquire().await.unwrap();
    first.release().await.unwrap();
    session.leave();
    assert_eq!(lost_by(&joined), Lost::Released);
    drop(joined);
    // Closing waits for the clean-up of both guards.
    client.close().await;
    assert_eq!(locks.seen.lock().releases.len(), 1, "a release after the loss would end the delay");
    assert!(fake.script.seen.lock().revoked.is_empty(), "so would a revocation of its lease");
}

#[tokio::test]
async fn work_is_cancelled_when_its_lock_is_lost() {
    let fake = Script::default().on_keep_alive(|nth, _| Some(if nth == 0 { TTL_MS } else { 0 })).start();
    let client = fake.client();
    // A task of its own proves that the future is `Send`.
    let working = tokio::spawn(async move {
        client
            .lock("jobs")
            .ttl(TTL)
            .with(async |guard| {
                guard.check().unwrap();
                std::future::pending::<()>().await;
            })
            .await
    });
    let error = tokio::time::timeout(PATIENCE, working).await.unwrap().unwrap().unwrap_err();
    assert!(matches!(error, Error::HoldLost { .. }), "{error:?}");

    let fake = Script::default().start();
    let token = fake.client().with_lock("jobs", async |guard| guard.token().0).await.unwrap();
    assert_eq!(token, 10);
    assert_eq!(fake.script.seen.lock().revoked, [OWN_LEASE]);
}

#[tokio::test]
async fn what_cannot_be_joined_again_is_refused_here() {
    let fake = Script::default().start();
    let error = fake.client().lock("jobs").reentrant().acquire().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::FixRequest);
}

#[tokio::test]
async fn a_nested_lock_fails_but_another_task_may_wait() {
    let fake = Script::default().start();
    let client = fake.client();
    let exclusive = client.lock("a").ttl(PATIENCE).with(async |_| {
        assert_eq!(client.lock("a").shared().acquire().await.unwrap_err().kind(), ErrorKind::FixRequest);
        assert_eq!(client.election("a").campaign("").await.unwrap_err().kind(), ErrorKind::FixRequest);
        drop(client.lock("b").acquire().await.unwrap());
        drop(tokio::spawn(client.lock("a").acquire()).await.unwrap().unwrap());
    });
    Box::pin(exclusive).await.unwrap();
    let shared = || client.lock("a").ttl(PATIENCE).shared();
    drop(shared().with(async |_| shared().acquire().await).await.unwrap().unwrap());
}

#[tokio::test]
async fn no_mode_waits_for_its_own_scope() {
    let fake = Script::default().start();
    let client = fake.client();
    let session = client.lease(PATIENCE).grant().await.unwrap();
    let lock = || client.lock("a").session(&session);
    let of = |owner: &str| lock().owner(owner).reentrant();
    for (outer, middle, inner, is_granted) in [
        (lock().shared(), lock().shared(), lock(), false),
        (lock().permits(2), lock().permits(2), lock().permits(2), false),
        (of("me"), of("me"), of("other"), false),
        (of("me"), of("me"), of("me"), true),
    ] {
        let nested = outer.with(async |_| middle.with(async |_| inner.acquire().await.is_ok()).await);
        assert_eq!(Box::pin(nested).await.unwrap().unwrap(), is_granted);
    }
}

#[tokio::test]
async fn the_default_owner_names_the_process() {
    let locks = Locks::default();
    let fake = Script::default().with_locks(&locks).start();
    drop(fake.client().lock("a").acquire().await.unwrap());
    let owner = locks.seen.lock().acquires[0].owner.clone();
    assert!(owner.strip_suffix(&format!(":{}", std::process::id())).is_some_and(|host| !host.is_empty()), "{owner}");
}

/// Another guard of a reentrant lock may keep the key, so the cluster would accept the write.
#[tokio::test]
async fn the_fence_of_an_ended_guard_writes_nothing() {
    let fake = Script::default().start();
    let client = fake.client();
    let session = client.lease(PATIENCE).grant().await.unwrap();
    let guard = client.lock("a").session(&session).acquire().await.unwrap();
    let fence = crate::Fence::from(&guard);
    guard.release().await.unwrap();
    let error = client.put("/a", "1").fence(fence).await.unwrap_err();
    assert!(matches!(error, Error::HoldLost { reason: Lost::Released, .. }), "{error}");
}

#[tokio::test]
async fn the_longest_durations_mean_no_limit() {
    let (fake, max) = (Script::default().start(), Duration::MAX);
    let builder = Client::builder().endpoints([&fake.address]).deadline(max).connect_timeout(max).probe(max, max);
    let client = builder.shutdown_wait(max).connect().await.unwrap();
    client.put("/a", "1").deadline(max).await.unwrap();
    client.status_of(&fake.address).await.unwrap();
    assert!(client.lock("a").try_acquire().await.unwrap().is_some());
    client.close().await;
}

#[tokio::test]
async fn the_source_of_a_missed_deadline_is_the_last_refusal() {
    let locks = Locks::on_attempt(|_| Turn::Refuse(refusal(WireKind::NoQuorum, WireHappened::No, 3_600_000)));
    let fake = Script::default().with_locks(&locks).start();
    let error = fake.client().lock("a").wait(PATIENCE).acquire().await.unwrap_err();
    assert_eq!(std::error::Error::source(&error).unwrap().to_string(), "NoQuorum");
}
