//! Remembers instances that were read from their JSON documents. Without it, resolving and watching a service take
//! twice the CPU time.
//!
//! Invariants:
//! - A key has one value at a `mod_revision`, so a remembered instance is never wrong.
//! - The cache is bounded. When it is full, it starts again empty.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message as _;
use quorate_proto::{Key, Revision, v1};
use quorate_services::instance;
use quorate_state::outcome::Meta;

const BYTES_MAX: usize = 8 << 20;
/// Larger instances are not remembered.
const INSTANCE_BYTES_MAX: usize = 64 << 10;
/// Approximate memory of an instance besides its key and its encoded fields.
const OVERHEAD_BYTES: usize = 512;

#[derive(Default)]
pub struct InstanceCache(Mutex<Entries>);

#[derive(Default)]
struct Entries {
    by_key: HashMap<Box<[u8]>, (Revision, Arc<v1::Instance>)>,
    bytes: usize,
}

impl InstanceCache {
    /// The instance at a key, as [`instance::at`] reads it.
    pub fn at(&self, key: &Key, value: &Bytes, meta: Meta) -> Option<v1::Instance> {
        let known = self.0.lock().by_key.get(key.as_bytes()).cloned();
        if let Some((_, instance)) = known.filter(|(revision, _)| *revision == meta.mod_revision) {
            return Some(v1::Instance::clone(&instance));
        }
        let instance = instance::at(key, value, meta)?;
        let bytes = bytes_of(key.as_bytes(), &instance);
        if bytes <= INSTANCE_BYTES_MAX {
            self.0.lock().insert(key, meta.mod_revision, Arc::new(instance.clone()), bytes);
        }
        Some(instance)
    }
}

impl Entries {
    fn insert(&mut self, key: &Key, revision: Revision, instance: Arc<v1::Instance>, bytes: usize) {
        // A read of a past revision must not replace the current instance.
        if self.by_key.get(key.as_bytes()).is_some_and(|(known, _)| *known >= revision) {
            return;
        }
        if self.bytes + bytes > BYTES_MAX {
            *self = Self::default();
        }
        self.bytes += bytes;
        if let Some((_, old)) = self.by_key.insert(key.as_bytes().into(), (revision, instance)) {
            self.bytes -= bytes_of(key.as_bytes(), &old);
        }
    }
}

fn bytes_of(key: &[u8], instance: &v1::Instance) -> usize {
    OVERHEAD_BYTES + key.len() + instance.encoded_len()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(id: usize) -> Key {
        Key::new(format!("/services/orders/{id}")).unwrap()
    }

    fn port(cache: &InstanceCache, key: &Key, document: &'static str, mod_revision: i64) -> u32 {
        let mod_revision = Revision(mod_revision);
        let create_revision = Revision(2);
        let meta = Meta { create_revision, mod_revision, version: 1, lease: None, created_ms: 0, modified_ms: 0 };
        cache.at(key, &Bytes::from_static(document.as_bytes()), meta).unwrap().port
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
        for id in 0..2 * BYTES_MAX / OVERHEAD_BYTES {
            port(&cache, &key(id), OLD, 5);
            port(&cache, &key(id), NEW, 6);
            let entries = cache.0.lock();
            assert!(entries.bytes <= BYTES_MAX && !entries.by_key.is_empty());
        }
        let entries = cache.0.lock();
        let counted: usize = entries.by_key.iter().map(|(key, (_, instance))| bytes_of(key, instance)).sum();
        assert_eq!(entries.bytes, counted);
    }
}
