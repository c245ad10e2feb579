//! The lease work: one operation grants a lease, and puts a key with it.
//!
//! Invariants:
//! - No lease ends during the run, because that would disturb the measurement.

use crate::failure::Result;
use crate::keys::{Values, own_key};
use crate::load::Caller;
use crate::plan::LEASE_TTL;

pub async fn lease_put(mut caller: Caller) -> Result<Caller> {
    let (key, mut values) = (own_key("lease", caller.number), Values::new(&mut caller.random()));
    while let Some(connection) = caller.next_turn() {
        let lease = connection.grant(LEASE_TTL).await?;
        connection.put(key.clone(), values.fresh(), lease).await?;
    }
    Ok(caller)
}
