//! Leases against fakes.
//!
//! Invariants:
//! - A guard never reports its lease as alive after the cluster may have ended it.

use std::time::{Duration, Instant};

use super::clock::BootInstant;
use super::keeper::shorten_to_tick;
use crate::fake::{Fake, PATIENCE, Script, until, with_growing_limit};
use crate::{Client, Error, ErrorKind, LeaseGuard, LeaseId, Lost};

const TTL: Duration = Duration::from_millis(600);

fn ms(ttl: Duration) -> u64 {
    ttl.as_millis().try_into().unwrap()
}

fn keep_alives(fake: &Fake) -> usize {
    fake.script.seen.lock().keep_alives.len()
}

#[tokio::test]
async fn a_held_lease_is_kept_alive_on_one_stream() {
    with_growing_limit(TTL, async |limit| {
        let fake = Script::default().on_keep_alive(move |_, _| Some(ms(limit))).start();
        let granted = Instant::now();
        let guard = fake.client().lease(limit).grant().await.unwrap();
        until(|| keep_alives(&fake) >= 6 || guard.check().is_err()).await;
        if guard.check().is_err() {
            return false;
        }
        assert!(granted.elapsed() >= limit * 3 / 2, "every third of its time, not more often");
        guard.remaining() > limit / 3 && fake.script.seen.lock().keep_alive_streams == 1
    })
    .await;
}

#[test]
fn a_fleet_renews_at_common_ticks_and_never_later() {
    let pause = |pause, wall| ms(shorten_to_tick(Duration::from_millis(pause), Duration::from_millis(wall)));
    assert_eq!([700, 701, 799, 800].map(|wall| wall + pause(5_000, wall)), [5_700, 5_700, 5_700, 5_800]);
    assert_eq!([0, 30, 70].map(|short| pause(short, 750)), [0, 30, 50]);
}

#[tokio::test]
async fn it_is_lost_when_the_cluster_says_so() {
    with_growing_limit(TTL, async |limit| {
        let fake = Script::default().on_keep_alive(move |nth, _| Some(if nth == 0 { ms(limit) } else { 0 })).start();
        let guard = fake.client().lease(limit).grant().await.unwrap();
        if tokio::time::timeout(PATIENCE, guard.lost()).await.unwrap() != Lost::Gone {
            return false;
        }
        match guard.check() {
            Err(error @ Error::LeaseLost { reason: Lost::Gone, .. }) => assert_eq!(error.kind(), ErrorKind::Reacquire),
            other => panic!("{other:?}"),
        }
        drop(guard);
        tokio::time::sleep(Duration::from_millis(50)).await;
        assert!(fake.script.seen.lock().revoked.is_empty(), "there is nothing left to revoke");
        true
    })
    .await;
}

#[tokio::test]
async fn it_is_lost_before_its_time_when_nothing_is_confirmed() {
    let fake = Script::default().on_keep_alive(|_, _| None).start();
    let before = BootInstant::now();
    let guard = fake.client().lease(TTL).grant().await.unwrap();
    let after = BootInstant::now();
    assert_eq!(guard.lost().await, Lost::NotConfirmed);
    // A busy machine wakes this task late. So the test compares the deadline, and not the moment of waking.
    let (deadline, sure_for) = (guard.state().until(), TTL * 9 / 10);
    assert!((before.after(sure_for)..=after.after(sure_for)).contains(&deadline), "{before:?} {deadline:?} {after:?}");
    assert_eq!(deadline.left(), Duration::ZERO, "it is not lost earlier");
}

#[tokio::test]
async fn an_unanswered_keep_alive_is_sent_again_unless_the_lease_is_lost() {
    let fake = Script::default().on_keep_alive(|_, _| None).start();
    let (client, ttl) = (fake.client(), Duration::from_mins(1));
    let guard = |id, age| LeaseGuard::new(&client, LeaseId::new(id).unwrap(), ttl, BootInstant::now().before(age));
    // Both leases are due for a keep-alive at once.
    let (lost, _alive) = (guard(1, ttl), guard(2, ttl / 3));
    until(|| keep_alives(&fake) >= 2).await;
    assert_eq!(lost.lost().await, Lost::NotConfirmed);
    assert_eq!(fake.script.seen.lock().keep_alives[..2], [2, 2]);
}

#[tokio::test]
async fn a_silent_member_is_left_for_another() {
    with_growing_limit(TTL, async |limit| {
        let silent = Script::default().on_keep_alive(|_, _| None).start();
        let alive = Script::default().on_keep_alive(move |_, _| Some(ms(limit))).start();
        for _ in 0..4 {
            let client = Client::builder().endpoints([&silent.address, &alive.address]).build().unwrap();
            let guard = client.lease(limit).grant().await.unwrap();
            tokio::time::sleep(limit * 2).await;
            if guard.check().is_err() {
                return false;
            }
        }
        true
    })
    .await;
}

#[tokio::test]
async fn many_leases_share_the_stream_and_each_has_its_own_time() {
    with_growing_limit(TTL, async |limit| {
        let fake =
            Script::default().on_keep_alive(move |_, lease| Some(if lease == 1 { 0 } else { ms(limit) })).start();
        let client = fake.client();
        let mut guards = Vec::new();
        for id in 1..=50 {
            guards.push(LeaseGuard::new(&client, LeaseId::new(id).unwrap(), limit, BootInstant::now()));
        }
        let first = guards[0].lost().await;
        tokio::time::sleep(limit * 2).await;
        let alive = guards.iter().filter(|guard| guard.check().is_ok()).count();
        (first, alive, fake.script.seen.lock().keep_alive_streams) == (Lost::Gone, 49, 1)
    })
    .await;
}

#[tokio::test]
async fn dropping_revokes_and_leaving_does_not() {
    let fake = Script::default().start();
    let client = fake.client();
    drop(client.lease(PATIENCE).grant().await.unwrap());
    until(|| fake.script.seen.lock().revoked == [7]).await;

    let guard = client.lease(PATIENCE).grant().await.unwrap();
    assert_eq!(guard.leave().get(), 7);
    let guard = client.lease(PATIENCE).grant().await.unwrap();
    assert_eq!(guard.revoke().await.unwrap(), 3);
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert_eq!(fake.script.seen.lock().revoked, [7, 7], "once for the drop, once as asked");
}

#[tokio::test]
async fn renewing_a_lease_that_is_gone_is_an_error() {
    let fake = Script::default().on_keep_alive(|_, _| Some(0)).start();
    let error = fake.client().lease_keep_alive(LeaseId::new(7).unwrap()).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Reacquire);
}
