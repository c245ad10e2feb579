//! Parts that the requests of locks and elections have in common: names, ids, leases.
//!
//! Invariants:
//! - If the caller has no lease, its contender gets one. The lease id is computed from the name and the acquire id, so
//!   a repeated request finds the same lease.

use std::time::Duration;

use bytes::Bytes;
use quorate_base::runtime::due;
use quorate_member::locks::LockWait;
use quorate_member::{Call, new_lease_id};
use quorate_proto::{Key, LeaseId, Revision};
use quorate_state::command::Owner;
use tokio::time::Instant;
use tonic::Request;
use xxhash_rust::xxh3::Xxh3;

use crate::answers::errors::{Refusal, Result};
use crate::requests::limits::CONTENDER_TTL_MS;
use crate::requests::{deadline, validate};

/// Checks the name of a lock or election.
pub fn name(name: &Bytes) -> Result<()> {
    if name.is_empty() {
        return Err(Refusal::invalid("name is empty; a lock or election has a name of 1 byte or more"));
    }
    if name.ends_with(b"/") {
        return Err(Refusal::invalid("name ends with `/`; leave that out"));
    }
    // A longer name has no contenders, and each read would copy it several times.
    Key::new(name.clone())?;
    Ok(())
}

/// Checks the id of an acquire or a campaign.
pub fn id(field: &str, id: u64) -> Result<u64> {
    if id == 0 {
        return Err(Refusal::invalid(format!("{field} is 0; choose a random one, the same in each attempt")));
    }
    Ok(id)
}

/// The lease of a new contender: the caller's lease, or one of its own.
pub fn owner(name: &[u8], id: u64, lease_id: i64, ttl_ms: u64) -> Result<(LeaseId, Owner)> {
    match LeaseId::new(lease_id) {
        Some(_) if ttl_ms != 0 => Err(Refusal::invalid("ttl_ms is for a lease_id of 0; the lease named has its own")),
        Some(lease) => Ok((lease, Owner::Lease(lease))),
        None => {
            let ttl_ms = if ttl_ms == 0 { CONTENDER_TTL_MS } else { validate::ttl(ttl_ms)? };
            let lease = own_lease(name, id);
            Ok((lease, Owner::Ttl { lease, ttl_ms }))
        }
    }
}

/// The lease of an existing contender: the caller's lease, or its own.
pub fn lease(name: &[u8], id: u64, lease_id: i64) -> LeaseId {
    LeaseId::new(lease_id).unwrap_or_else(|| own_lease(name, id))
}

fn own_lease(name: &[u8], id: u64) -> LeaseId {
    let mut hash = Xxh3::new();
    hash.update(&id.to_be_bytes());
    hash.update(name);
    let lease = LeaseId::new(hash.digest().cast_signed() & i64::MAX);
    lease.unwrap_or_else(new_lease_id)
}

/// A token or a term. 0 means any.
pub fn token(field: &str, token: i64) -> Result<Revision> {
    if token < 0 {
        return Err(Refusal::invalid(format!("{field} is negative")));
    }
    Ok(Revision(token))
}

/// How long a call may wait for its turn.
pub fn wait<T>(call: &Call, request: &Request<T>, wait_ms: u64) -> Result<LockWait> {
    let mut wait = LockWait::new(call.member(), deadline::of_wait(request.metadata())?);
    if wait_ms > 0 {
        wait.wait_until = Instant::now().checked_add(Duration::from_millis(wait_ms));
        wait.placed_by = wait.wait_until.map(|until| until.max(due::default()));
    }
    Ok(wait)
}
