//! The key by which the other members know that this member makes health checks. It exists while there are checks.
//!
//! Invariants:
//! - When the member dies, the key ends with its lease. When the member stops in order, it deletes the key.
//! - A member that stands aside or hears no leader has no key. It may still renew a lease, but it could not write a result.
//! - A cluster without checks has no such key and no traffic for it.

use std::time::Duration;

use bytes::Bytes;
use quorate_base::runtime::latest;
use quorate_member::new_lease_id;
use quorate_proto::{Key, LeaseId};
use quorate_services::DiscoveryError;
use quorate_services::names::checker;
use quorate_state::command::{Command, Delete, Owner, Put, Span};
use quorate_state::flaw::Flaw;
use tokio::time::sleep;

use crate::Services;

/// The other members take over the checks of a dead member after this time.
const TTL: Duration = Duration::from_secs(4);
const RENEWED_EVERY: Duration = Duration::from_secs(1);
const PATIENCE: Duration = Duration::from_secs(2);

/// Keeps the key while `wanted` is true and this member does not stand aside, until the member stops.
pub async fn run(discovery: &Services, mut wanted: latest::Receiver<bool>) {
    let key = checker(discovery.call.member().identity().member_id);
    let mut closing = discovery.call.member().until_closing();
    let mut conditions = discovery.call.consensus().conditions();
    loop {
        // The senders live longer than this future.
        let is_due = async {
            let _ = wanted.wait_for(|wanted| *wanted).await;
            let _ = conditions.wait_for(|now| !now.stands_aside).await;
        };
        tokio::select! {
            biased;
            () = &mut closing => return,
            () = is_due => {}
        }
        let is_over = tokio::select! {
            biased;
            () = &mut closing => true,
            _ = wanted.wait_for(|wanted| !*wanted) => false,
            _ = conditions.wait_for(|now| now.stands_aside && !Flaw::StalledCheckerStays.is_planted()) => false,
            never = keep(discovery, &key) => match never {},
        };
        // If this fails, the key ends with its lease.
        if let Err(error) = delete(discovery, key.clone()).await {
            tracing::debug!(%error, "the key of this member's checks was not deleted");
        }
        if is_over {
            return;
        }
    }
}

async fn keep(discovery: &Services, key: &Key) -> std::convert::Infallible {
    let (mut held, mut contact_lost) = (None, discovery.call.member().contact_lost());
    loop {
        if !Flaw::DeafCheckerStays.is_planted() && !Flaw::StalledCheckerStays.is_planted() {
            // The sender lives in the member.
            let _ = contact_lost.wait_for(|lost| !*lost).await;
        }
        let done = match held.filter(|_| !Flaw::RewritesCheckerKey.is_planted()) {
            Some(lease) => renew(discovery, lease).await.map(|alive| Some(lease).filter(|_| alive)),
            None => put(discovery, key.clone()).await.map(Some),
        };
        match done {
            Ok(Some(lease)) => held = Some(lease),
            // The lease has ended: put a new key at once.
            Ok(None) => {
                held = None;
                continue;
            }
            Err(error) => tracing::debug!(%error, "the key of this member's checks was not renewed"),
        }
        sleep(RENEWED_EVERY).await;
    }
}

async fn put(discovery: &Services, key: Key) -> Result<LeaseId, DiscoveryError> {
    let lease = new_lease_id();
    let ttl_ms = u64::try_from(TTL.as_millis()).unwrap_or(u64::MAX);
    let put = Put::new(key, Bytes::new(), Owner::Ttl { lease, ttl_ms });
    discovery.within(PATIENCE).call.write_unbounded(Command::Put(put)).await?;
    Ok(lease)
}

async fn renew(discovery: &Services, lease: LeaseId) -> Result<bool, DiscoveryError> {
    Ok(discovery.within(PATIENCE).keep_alive(Some(lease)).await? > 0)
}

async fn delete(discovery: &Services, key: Key) -> Result<(), DiscoveryError> {
    discovery.within(PATIENCE).call.write_unbounded(Command::Delete(Delete::new(Span::Key(key)))).await?;
    Ok(())
}
