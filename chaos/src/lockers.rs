//! Clients of locks and permits through the crate `quorate`: each acquires one, holds it as long as it is valid, and
//! releases it.
//!
//! Invariants:
//! - A downgraded hold counts as shared from before the request.

use std::time::Duration;

use quorate::LockMode;
use quorate_checkers::history::{Hold, HoldMode};
use tokio::time::Instant;

use crate::native::NativeClient;
use crate::world::World;

/// So short that a paused client loses its lock.
pub(crate) const TTL: Duration = Duration::from_millis(1_500);

const PERMITS: u32 = 2;

/// Acquires the lock of all clients, exclusively or shared, again and again until the run is over.
pub(crate) async fn run(client: NativeClient) {
    while client.think(10).await {
        let mode = if client.rng.happens(600) { HoldMode::Exclusive } else { HoldMode::Shared };
        hold(&client, World::LOCK, mode).await;
    }
}

/// Acquires a permit again and again until the run is over.
pub(crate) async fn run_by_permits(client: NativeClient) {
    while client.think(10).await {
        hold(&client, World::PERMITS, HoldMode::Permit(PERMITS)).await;
    }
}

async fn hold(client: &NativeClient, lock: &str, mode: HoldMode) {
    let recorder = client.world.recorder.clone();
    let lock = client.world.path(lock);
    let wait = client.rng.between_ms(500, 5_000);
    let lock_mode = match mode {
        HoldMode::Exclusive => LockMode::Exclusive,
        HoldMode::Shared => LockMode::Shared,
        HoldMode::Permit(permits) => LockMode::Permit(permits),
    };
    let invoked = recorder.moment();
    let acquired = client.api.lock(lock.clone()).mode(lock_mode).ttl(TTL).wait(wait).acquire().await;
    let mut hold = Hold::attempt(lock, client.id, mode, invoked, recorder.moment());
    let mut guard = match acquired {
        Ok(guard) => guard,
        Err(error) => {
            recorder.inspect(&error);
            return recorder.hold(hold);
        }
    };
    (hold.key, hold.token) = (guard.key().into(), Some(guard.token().0));
    // Some holds last longer than a session without renewals.
    let until = Instant::now() + client.rng.between_ms(5, 2_500);
    while client.world.keep(&mut hold, until, || guard.check().is_ok()) {
        client.world.pause(Duration::from_millis(10)).await;
        if guard.mode() == LockMode::Exclusive && client.rng.happens(10) {
            hold.downgraded = Some(recorder.moment());
            if let Err(error) = guard.downgrade().await {
                recorder.inspect(&error);
                break;
            }
        }
    }
    recorder.hold(hold);
    if let Err(error) = guard.release().await {
        recorder.inspect(&error);
    }
}
