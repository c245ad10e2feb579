//! Remembers instances that were read from their JSON documents. Without it, resolving and watching a service take
//! twice the CPU time.
//!
//! Invariants:
//! - A key has one value at a `mod_revision`, so a remembered instance is never wrong.
//! - The cache is bounded. When it is full, it starts again empty.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_proto::Key;
use quorate_services::listed::ParsedInstance;
use quorate_services::{InstanceName, ListedInstance, ServiceName};
use quorate_state::outcome::Meta;

/// Enough for the largest answer.
const BYTES_MAX: usize = 12 << 20;
/// Larger instances are not remembered.
const INSTANCE_BYTES_MAX: usize = 64 << 10;

#[derive(Default)]
pub struct InstanceCache(Mutex<Entries>);

#[derive(Default)]
struct Entries {
    /// Each with its approximate memory.
    by_key: HashMap<Box<[u8]>, (Arc<ListedInstance>, usize)>,
    bytes: usize,
}

impl InstanceCache {
    pub fn parse(&self, (service, id): (&ServiceName, &str), key: &Key, value: &[u8], meta: Meta) -> ParsedInstance {
        let known = self.0.lock().by_key.get(key.as_bytes()).map(|(known, _)| Arc::clone(known));
        let known_at = known.as_ref().map(|known| known.meta.mod_revision);
        if let Some(known) = known.filter(|_| known_at == Some(meta.mod_revision)) {
            return Ok(known);
        }
        let instance =
            ListedInstance::parse(InstanceName { service: service.clone(), id: id.to_owned() }, value, meta)?;
        let bytes = size_of::<ListedInstance>() + 2 * (key.as_bytes().len() + value.len());
        // A read of a past revision must not replace the current instance.
        if bytes <= INSTANCE_BYTES_MAX && known_at < Some(meta.mod_revision) {
            let mut entries = self.0.lock();
            if entries.bytes + bytes > BYTES_MAX {
                *entries = Entries::default();
            }
            let old = entries.by_key.insert(key.as_bytes().into(), (Arc::clone(&instance), bytes));
            entries.bytes = entries.bytes + bytes - old.map_or(0, |(_, bytes)| bytes);
        }
        Ok(instance)
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::Revision;

    use super::*;

    fn key(id: usize) -> Key {
        Key::new(format!("/services/orders/{id}")).unwrap()
    }

    fn port(cache: &InstanceCache, key: &Key, document: &'static str, mod_revision: i64) -> u16 {
        let mod_revision = Revision(mod_revision);
        let create_revision = Revision(2);
        let meta = Meta { create_revision, mod_revision, version: 1, lease: None, created_ms: 0, modified_ms: 0 };
        cache.parse((&ServiceName::new("orders").unwrap(), "a"), key, document.as_bytes(), meta).unwrap().document.port
    }

    const OLD: &str = r#"{"address":"10.0.0.1","port":80}"#;
    const NEW: &str = r#"{"address":"10.0.0.1","port":81}"#;

    #[test]
    fn an_instance_is_read_again_only_after_a_change() {
        let cache = InstanceCache::default();
        assert_eq!(port(&cache, &key(1), OLD, 5), 80);
        assert_eq!(port(&cache, &key(1), "not read again", 5), 80);
        assert_eq!(port(&cache, &key(1), NEW, 7), 81);
        assert_eq!(port(&cache, &key(1), OLD, 5), 80, "a read of the past gets the past");
        assert_eq!(port(&cache, &key(1), "not read again", 7), 81, "and does not replace the current instance");
    }

    #[test]
    fn the_cache_is_bounded_and_counts_its_bytes() {
        let cache = InstanceCache::default();
        for id in 0..2 * BYTES_MAX / size_of::<ListedInstance>() {
            port(&cache, &key(id), OLD, 5);
            port(&cache, &key(id), NEW, 6);
            let entries = cache.0.lock();
            assert!(entries.bytes <= BYTES_MAX && !entries.by_key.is_empty());
        }
        let entries = cache.0.lock();
        let counted: usize = entries.by_key.values().map(|(_, bytes)| bytes).sum();
        assert_eq!(entries.bytes, counted);
    }
}
