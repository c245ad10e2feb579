//! Workers that take turns at a lock and at a semaphore, and candidates of an election.
//!
//! Invariants:
//! - A contender that loses its hold, for example by a forced release, stops its work and joins the queue again.

use std::time::Duration;

use futures::future::join_all;
use quorate::{Client, Lock};
use tokio::time::{sleep, timeout};

use super::{RETRY_AFTER, varied};

/// Long enough to answer the question of a forced release, and short enough to see the holder change.
const LOCK_HELD: Duration = Duration::from_secs(12);
const PERMIT_HELD: Duration = Duration::from_secs(25);
const LEADERSHIP_HELD: Duration = Duration::from_mins(1);

pub async fn run(client: &Client) {
    let billing = (1..=3).map(|number| {
        let lock = client.lock("jobs/invoices").owner(format!("billing-{number}"));
        take_turns(lock.metadata("job", "send invoices"), LOCK_HELD)
    });
    let reports = (1..=3).map(|number| {
        take_turns(client.lock("jobs/reports").permits(2).owner(format!("reports-{number}")), PERMIT_HELD)
    });
    let candidates = (1..=3).map(|number| campaign(client, format!("scheduler-{number}")));
    tokio::join!(join_all(billing.chain(reports)), join_all(candidates));
}

async fn take_turns(lock: Lock, held: Duration) {
    loop {
        if let Ok(guard) = lock.clone().acquire().await {
            let _ = timeout(varied(held), guard.lost()).await;
            // After an error, the lock is lost already, or the release continues in the background.
            let _ = guard.release().await;
        }
        sleep(RETRY_AFTER).await;
    }
}

async fn campaign(client: &Client, name: String) {
    loop {
        if let Ok(leadership) = client.election("scheduler").campaign(name.clone()).await {
            let _ = timeout(varied(LEADERSHIP_HELD), leadership.lost()).await;
            let _ = leadership.resign().await;
        }
        sleep(RETRY_AFTER).await;
    }
}
