//! Clients that hold leases: they grant a lease, put a key under it, renew it for a while, and let it end or revoke it.
//!
//! Invariants:
//! - The time of a renewal starts before the request leaves.
//! - A lease counts as gone only if a linearizable read does not find its key. Nothing else deletes that key.

use std::time::Duration;

use quorate::LeaseId;
use quorate_checkers::history::{ActionResult, LeaseEvent, Outcome};

use crate::caller::Caller;
use crate::world::World;

/// The outcome of a grant or a renewal.
pub(crate) enum Renewal {
    /// The time to live in ms.
    Alive(u64),
    Refused,
    Unknown,
}

/// Leases through either API.
pub(crate) trait Leases {
    /// Possible times to live. Etcd's API has whole seconds only.
    const TTLS_MS: &[u64];

    fn grant(&mut self, lease: LeaseId, ttl_ms: u64) -> impl Future<Output = Renewal> + Send;
    fn renew(&mut self, lease: LeaseId) -> impl Future<Output = Renewal> + Send;
    fn revoke(&mut self, lease: LeaseId) -> impl Future<Output = ()> + Send;
    fn put_leased(&mut self, key: &str, value: String, lease: LeaseId) -> impl Future<Output = Outcome> + Send;
    /// A linearizable read.
    fn read(&mut self, key: &str) -> impl Future<Output = Outcome> + Send;
}

/// Holds one lease after the other until the run is over.
pub(crate) async fn run<A>(mut client: Caller<A>)
where
    Caller<A>: Leases,
{
    while client.think(1).await {
        if let Some(lease) = LeaseId::new(rand::random_range(1..i64::MAX)) {
            hold(&mut client, lease).await;
        }
    }
}

async fn hold<A>(client: &mut Caller<A>, lease: LeaseId)
where
    Caller<A>: Leases,
{
    let ttl_ms = *client.rng.choose(Caller::<A>::TTLS_MS);
    let invoked = client.world.recorder.moment();
    let granted = client.grant(lease, ttl_ms).await;
    record(&client.world, lease, invoked, &granted, ttl_ms);
    if !matches!(granted, Renewal::Alive(_)) {
        return;
    }
    let key = format!("{}/{lease}", client.world.path(World::LEASED));
    if !matches!(client.put_leased(&key, format!("held {lease}"), lease).await, Outcome::Done { .. }) {
        return;
    }
    for _ in 0..client.rng.below(6) {
        // In percent of the time to live: some renewals are late, and some too late.
        let pause = *client.rng.choose(&[30, 30, 30, 60, 95, 110]);
        client.world.pause(Duration::from_millis(ttl_ms * pause / 100)).await;
        if client.world.is_over() {
            return;
        }
        let invoked = client.world.recorder.moment();
        let renewed = client.renew(lease).await;
        record(&client.world, lease, invoked, &renewed, ttl_ms);
        is_gone(client, &key, lease).await;
        if matches!(renewed, Renewal::Refused) {
            return;
        }
    }
    if client.rng.below(5) == 0 {
        // The response has no revision, so the revoke is not an operation of the history.
        client.world.recorder.lease(lease.get(), client.world.recorder.moment(), LeaseEvent::Revoked);
        client.revoke(lease).await;
    }
    for _ in 0..client.rng.below(12) {
        client.world.pause(client.rng.between_ms(50, ttl_ms / 2)).await;
        if client.world.is_over() || is_gone(client, &key, lease).await {
            return;
        }
    }
}

fn record(world: &World, lease: LeaseId, invoked: u64, renewal: &Renewal, ttl_ms: u64) {
    match renewal {
        Renewal::Alive(ttl_ms) => world.recorder.lease(lease.get(), invoked, LeaseEvent::Alive { ttl_ms: *ttl_ms }),
        Renewal::Unknown => world.recorder.lease(lease.get(), invoked, LeaseEvent::MaybeRenewed { ttl_ms }),
        Renewal::Refused => {}
    }
}

/// Looks for the key of the lease, and records what that says about the lease.
async fn is_gone<A>(client: &mut Caller<A>, key: &str, lease: LeaseId) -> bool
where
    Caller<A>: Leases,
{
    let invoked = client.world.recorder.moment();
    let Outcome::Done { response, .. } = client.read(key).await else { return false };
    let is_gone = response.results.iter().all(|result| matches!(result, ActionResult::Read(kvs) if kvs.is_empty()));
    let what = if is_gone { LeaseEvent::Gone } else { LeaseEvent::Seen };
    client.world.recorder.lease(lease.get(), invoked, what);
    is_gone
}
