//! The leases that a restored or forced cluster has from the one before it.
//!
//! The recovery may have lost a lock that was granted to such a lease. Many clients learn of a loss only from a refused
//! renewal. So these leases run out, and keep their keys until then, because their holders count on that time.
//!
//! Invariants:
//! - A lease that exists for one key of discovery goes on. It cannot hold a lock, and sound instances must stay listed.
//! - A session without a TTL runs out too. Otherwise it would keep its keys for ever.

use std::collections::{BTreeMap, BTreeSet};

use quorate_proto::LeaseId;
use quorate_services::names::is_discovery_key;
use quorate_state::holds::SESSIONS_PREFIX;
use quorate_state::outcome::Fault;
use quorate_state::store::Read;
use quorate_state::view::{LeaseRecord, View};

use crate::holds::WITHOUT_TTL_MS;

/// The time left for a session without a TTL: the shortest TTL of Consul's API. Its lock delay follows.
const SESSION_GRACE_MS: u64 = 10_000;

/// Finds the leases that must not be renewed, and shortens the sessions without a TTL among them.
pub(super) fn running_out<R: Read>(
    view: &View<R>,
    leases: &mut [(LeaseId, LeaseRecord)],
) -> Result<BTreeSet<LeaseId>, Fault> {
    let below = view.leases_inherited_below()?;
    let inherited = leases.iter_mut().filter(|(_, record)| record.granted_revision < below);
    let mut inherited: BTreeMap<_, _> = inherited.map(|(lease, record)| (*lease, record)).collect();
    if inherited.is_empty() {
        return Ok(BTreeSet::new());
    }
    view.leased_keys(|lease, key| {
        let Some(record) = inherited.get_mut(&lease) else { return Ok(()) };
        if record.ttl_ms == WITHOUT_TTL_MS && key.starts_with(SESSIONS_PREFIX.as_bytes()) {
            record.remaining_ms = Some(record.remaining_ms.unwrap_or(u64::MAX).min(SESSION_GRACE_MS));
        } else if record.own_key && is_discovery_key(key) {
            inherited.remove(&lease);
        }
        Ok(())
    })?;
    Ok(inherited.into_keys().collect())
}
