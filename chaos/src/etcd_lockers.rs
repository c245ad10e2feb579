//! Clients of a lock through the crate `etcd-client`, which keeps no lease alive and checks no hold by itself.
//!
//! Invariants:
//! - A client relies on its hold for less time than the lease lives, counted from before the last renewal left.
//! - The fencing token is the create revision of the contender key, which the client reads once it has the lock.

use std::time::Duration;

use etcd_client::LockOptions;
use futures::FutureExt as _;
use quorate::LeaseId;
use quorate_checkers::history::{ActionResult, Hold, HoldMode, Outcome};
use tokio::time::{Instant, timeout};

use crate::etcd::{EtcdClient, EtcdFailure, PATIENCE, revision};
use crate::holders::{Leases as _, Renewal};
use crate::world::World;

/// Long enough that one renewal covers a wait and a hold.
const TTL_MS: u64 = 3_000;

/// Acquires the lock again and again until the run is over.
pub(crate) async fn run(mut client: EtcdClient) {
    while client.think(10).await {
        let Some(lease) = LeaseId::new(rand::random_range(1..i64::MAX)) else { continue };
        if matches!(client.grant(lease, TTL_MS).await, Renewal::Alive(_)) {
            hold(&mut client, lease).await;
            // Without this, a client that gave up would stay in the queue until its lease ends.
            client.revoke(lease).await;
        }
    }
}

async fn hold(client: &mut EtcdClient, lease: LeaseId) {
    let Some(mut api) = client.connected().await else { return };
    let recorder = client.world.recorder.clone();
    let lock = client.world.path(World::LOCK);
    let wait = client.rng.between_ms(500, 4_000);
    let invoked = recorder.moment();
    let locking = api.lock(lock.as_str(), Some(LockOptions::new().with_lease(lease.get())));
    let locked = timeout(wait, locking.boxed()).await;
    let mut hold = Hold::attempt(lock.as_str(), client.id, HoldMode::Exclusive, invoked, recorder.moment());
    match locked {
        Ok(Ok(answer)) => {
            hold.key = answer.key().into();
            hold.revision = revision(answer.header()).ok();
            let renewed = recorder.moment();
            if let Renewal::Alive(ttl_ms) = client.renew(lease).await {
                // A tenth less, because the clocks of two machines differ.
                let valid_until = renewed + ttl_ms * 900;
                hold.token = token(client, answer.key()).await;
                let until = Instant::now() + client.rng.between_ms(5, 2_500);
                while hold.token.is_some() && client.world.keep(&mut hold, until, || recorder.moment() < valid_until) {
                    client.world.pause(Duration::from_millis(10)).await;
                }
            }
            recorder.hold(hold);
            if !matches!(timeout(PATIENCE, api.unlock(answer.key()).boxed()).await, Ok(Ok(_))) {
                client.move_on();
            }
        }
        Ok(Err(error)) => {
            // Notes a response that no member may send.
            EtcdFailure::from(error).outcome(&recorder);
            client.move_on();
            recorder.hold(hold);
        }
        Err(_) => recorder.hold(hold),
    }
}

/// The create revision of the contender key, if it exists.
async fn token(client: &mut EtcdClient, key: &[u8]) -> Option<i64> {
    let Outcome::Done { response, .. } = client.get(std::str::from_utf8(key).ok()?).await else { return None };
    match response.results.first() {
        Some(ActionResult::Read(found)) => found.first().map(|kv| kv.create_revision),
        _ => None,
    }
}
