//! Closing against fakes: which leases and locks end, and when.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::SetOnce;
use tokio::time::timeout;

use crate::fake::{Fake, Locks, OWN_LEASE, PATIENCE, Script, Turn, until};
use crate::{Client, Error, Lost};

/// Longer than any test may take.
const HOUR: Duration = Duration::from_hours(1);

fn client_of(fake: &Fake, shutdown_wait: Duration) -> Client {
    Client::builder().endpoints([&fake.address]).shutdown_wait(shutdown_wait).build().unwrap()
}

fn revoked(fake: &Fake) -> Vec<i64> {
    fake.script.seen.lock().revoked.clone()
}

#[tokio::test]
async fn close_releases_living_and_dropped_guards() {
    for is_kept in [true, false] {
        let fake = Script::default().start();
        let client = fake.client();
        let guard = is_kept.then_some(client.lock("a").ttl(HOUR).acquire().await.unwrap());
        client.close().await;
        assert_eq!(revoked(&fake), [OWN_LEASE]);
        assert!(guard.is_none_or(|guard| guard.check().is_err()));
        assert!(matches!(client.get("/a").await, Err(Error::Closed)));
        client.close().await;
    }
}

#[tokio::test]
async fn close_ends_a_lock_delay_and_a_wait() {
    let locks = Locks::on_attempt(|nth| if nth == 0 { Turn::GrantDelayed(10, 78) } else { Turn::Hang });
    let fake = Script::default().with_locks(&locks).start();
    let client = fake.client();
    let _guard = client.lock("a").ttl(HOUR).lock_delay(HOUR).acquire().await.unwrap();
    let waiting = tokio::spawn(client.lock("b").acquire());
    until(|| locks.seen.lock().acquires.len() == 2).await;
    client.close().await;
    assert_eq!((locks.seen.lock().releases.len(), revoked(&fake)), (2, vec![78, OWN_LEASE]));
    assert!(matches!(waiting.await.unwrap(), Err(Error::Closed)));
}

#[tokio::test]
async fn close_keeps_the_lock_until_cooperative_work_has_ended() {
    let fake = Script::default().start();
    let (client, begun) = (client_of(&fake, HOUR), SetOnce::new());
    let work = client.lock("a").ttl(HOUR).cooperative().with(async |guard| {
        begun.set(()).unwrap();
        assert_eq!(guard.lost().await, Lost::Closed);
        client.put("/last", "words").await.unwrap();
        assert!(guard.check().is_err() && revoked(&fake).is_empty());
    });
    let close = async {
        begun.wait().await;
        client.close().await;
        assert_eq!(revoked(&fake), [OWN_LEASE]);
    };
    tokio::join!(work, close).0.unwrap();
}

#[tokio::test]
async fn work_that_outlasts_the_wait_keeps_its_lock_and_its_shared_session() {
    let locks = Locks::default();
    let fake = Script::default().with_locks(&locks).start();
    let client = client_of(&fake, Duration::ZERO);
    let session = client.lease(HOUR).grant().await.unwrap();
    let _bare = client.lock("bare").session(&session).acquire().await.unwrap();
    let lock = client.lock("busy").session(&session).cooperative();
    lock.with(async |_| tokio::spawn(async move { client.close().await }).await).await.unwrap_err();
    let released: Vec<_> = locks.seen.lock().releases.iter().map(|release| release.name.clone()).collect();
    assert_eq!(released, ["bare"]);
    assert!(revoked(&fake).is_empty());
}

#[tokio::test]
async fn close_inside_work_does_not_wait_for_itself() {
    for is_cooperative in [true, false] {
        let fake = Script::default().start();
        let client = client_of(&fake, HOUR);
        let lock = client.lock("a").ttl(HOUR);
        let lock = if is_cooperative { lock.cooperative() } else { lock };
        let ended = timeout(PATIENCE, lock.with(async |_| client.close().await)).await.unwrap();
        assert!(matches!(ended, Err(Error::HoldLost { reason: Lost::Closed, .. })), "{ended:?}");
        timeout(PATIENCE, client.close()).await.unwrap();
        assert_eq!(revoked(&fake).is_empty(), is_cooperative);
    }
}

#[tokio::test]
async fn close_ends_during_an_outage() {
    let locks = Locks::default();
    let fake = Script::default().with_locks(&locks).start();
    let client = fake.client();
    let session = client.lease(HOUR).grant().await.unwrap();
    locks.cut_off.store(true, Ordering::Release);
    drop(client.lock("a").session(&session).acquire().await.unwrap());
    tokio::time::pause();
    timeout(PATIENCE, client.close()).await.unwrap();
}
