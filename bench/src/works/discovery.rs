//! The works of service discovery: register and deregister an instance, and find the instances of a service.
//!
//! etcd has no service discovery. Its users register an instance with a lease and a key, and find instances by a range
//! read. The etcd client does the same with Quorate. Quorate's own client uses Quorate's discovery API.
//!
//! Invariants:
//! - Both systems have the same documents under the same keys. Each document has [`VALUE_BYTES`] bytes.

use bytes::Bytes;
use tokio::time::sleep;

use crate::failure::{Result, wrong};
use crate::load::Caller;
use crate::plan::{INSTANCES, POLL_INTERVAL, VALUE_BYTES};

/// The service that all callers resolve.
const RESOLVED: &str = "bench-asked";

/// The key of an instance.
pub fn key(service: &str, id: &str) -> Bytes {
    Bytes::from(format!("/services/{service}/{id}"))
}

/// The range of the keys of all instances.
pub fn keys(service: &str) -> (Bytes, Bytes) {
    (key(service, ""), Bytes::from(format!("/services/{service}0")))
}

/// The document of an instance. Works with watches use the weight as a counter.
pub fn document(weight: u64) -> Bytes {
    let text = |rest: &str| {
        format!(
            r#"{{"address":"127.0.0.1","port":8080,"weight":{weight},"health":"passing","metadata":{{"rest":"{rest}"}}}}"#
        )
    };
    let rest = VALUE_BYTES.saturating_sub(text("").len());
    Bytes::from(text(&"x".repeat(rest)))
}

/// Each caller registers its own instance, and deregisters it.
pub async fn register(mut caller: Caller) -> Result<Caller> {
    let (service, id) = (format!("bench-{}", caller.number % 8), format!("caller-{}", caller.number));
    while let Some(connection) = caller.next_turn() {
        connection.register_and_deregister(&service, &id).await?;
    }
    Ok(caller)
}

/// Finds all instances of one service.
pub async fn resolve(mut caller: Caller) -> Result<Caller> {
    if caller.number == 0 {
        for nth in 0..INSTANCES {
            caller.connection().put(key(RESOLVED, &format!("i{nth}")), document(nth as u64 + 1), 0).await?;
        }
    }
    // The other callers wait for these instances.
    while caller.connection().resolve(RESOLVED).await? < INSTANCES {
        sleep(POLL_INTERVAL).await;
    }
    while let Some(connection) = caller.next_turn() {
        let found = connection.resolve(RESOLVED).await?;
        if found != INSTANCES {
            return wrong(format!("found {found} of {INSTANCES} instances"));
        }
    }
    Ok(caller)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documents_have_the_length_of_all_values() {
        for weight in [1, 65_535] {
            assert_eq!(document(weight).len(), VALUE_BYTES);
        }
    }
}
