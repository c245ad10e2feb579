//! Holds that were granted a moment ago. This member's store may not have them yet, because a follower applies a write
//! later than the leader acknowledges it. A release right after the acquire uses them and does not wait for the store.
//! That saves a fifth of the time of both.
//!
//! Invariants:
//! - A remembered hold may be outdated: a write that is based on it compares the revision of the key.
//! - Memory is bounded, however far the store is behind.

use std::collections::HashMap;

use parking_lot::Mutex;
use quorate_proto::{Key, Revision};
use quorate_state::command::{Owner, Put};
use quorate_state::outcome::{KeyValue, Meta};

/// A release of any other hold waits for the store.
const HOLDS_MAX: usize = 512;
const VALUE_BYTES_MAX: usize = 2048;

#[derive(Default)]
pub struct RecentHolds(Mutex<HashMap<Key, KeyValue>>);

impl RecentHolds {
    /// Remembers the hold that `put` created at revision `created`. The store has applied everything up to `applied`.
    pub fn add(&self, put: &Put, created: Revision, applied: Revision) {
        let value = put.value.as_ref().filter(|value| created > applied && value.len() <= VALUE_BYTES_MAX);
        let Some(value) = value else { return };
        let lease = match put.owner {
            Owner::Lease(lease) | Owner::Ttl { lease, .. } => Some(lease),
            Owner::None | Owner::Keep => None,
        };
        // Only the store knows the times, and a release does not need them.
        let meta =
            Meta { create_revision: created, mod_revision: created, version: 1, lease, created_ms: 0, modified_ms: 0 };
        let mut holds = self.0.lock();
        holds.retain(|_, kv| kv.meta.mod_revision > applied);
        if holds.len() < HOLDS_MAX {
            holds.insert(put.key.clone(), KeyValue { key: put.key.clone(), value: value.clone(), meta });
        }
    }

    /// Forgets the hold, and returns it if the store has not applied it yet.
    pub fn take(&self, key: &Key, applied: Revision) -> Option<KeyValue> {
        self.0.lock().remove(key).filter(|kv| kv.meta.mod_revision > applied)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(name: &str) -> Key {
        Key::new(name.to_owned()).unwrap()
    }

    fn put(name: &str, value: usize) -> Put {
        Put::new(key(name), vec![0; value].into(), Owner::None)
    }

    #[test]
    fn what_the_store_does_not_have_yet_is_given_out_once() {
        let holds = RecentHolds::default();
        holds.add(&put("a", 3), Revision(7), Revision(6));
        holds.add(&put("b", 3), Revision(6), Revision(6));
        holds.add(&put("c", 3), Revision(8), Revision(6));
        let found = holds.take(&key("a"), Revision(6)).unwrap();
        assert_eq!(
            (found.value.len(), found.meta.mod_revision, found.meta.create_revision),
            (3, Revision(7), Revision(7))
        );
        assert_eq!(holds.take(&key("a"), Revision(6)), None);
        assert_eq!(holds.take(&key("b"), Revision(6)), None, "the store had it");
        assert_eq!(holds.take(&key("c"), Revision(8)), None, "the store has it by now");
    }

    #[test]
    fn a_store_that_lags_far_behind_costs_little() {
        let holds = RecentHolds::default();
        for at in 0..=HOLDS_MAX {
            holds.add(&put(&format!("long{at}"), VALUE_BYTES_MAX + 1), Revision(10), Revision(9));
            holds.add(&put(&format!("short{at}"), 0), Revision(10), Revision(9));
        }
        assert_eq!(holds.0.lock().len(), HOLDS_MAX);
        assert_eq!(holds.take(&key("long0"), Revision(9)), None);
        holds.add(&put("another", 0), Revision(11), Revision(10));
        assert_eq!(holds.0.lock().len(), 1, "what the store has is forgotten");
    }
}
