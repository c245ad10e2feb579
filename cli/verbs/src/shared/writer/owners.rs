//! The rules for keys that are in use, and the notes about keys that a tool treats specially.
//!
//! Invariants:
//! - The server says who owns a key. No tool decides that from its name or its value.
//! - A tool names each key that it leaves out: one of each kind in a note, and all in JSON.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate::{InspectedKey, OwnerKind};
use serde_json::{Value as Json, json};

use super::subtree::{ancestors, counted};
use crate::failure::Failure;
use crate::output::{note, printable};
use crate::render::with_bytes;

/// The keys that a command has left out.
#[derive(Default)]
pub struct LeftOut {
    /// Each key with its reason, by the advice for it.
    keys: BTreeMap<&'static str, Vec<(Bytes, String)>>,
}

impl LeftOut {
    /// `reason` continues a sentence that begins with the key.
    pub fn add(&mut self, key: &Bytes, reason: String, advice: &'static str) {
        self.keys.entry(advice).or_default().push((key.clone(), reason));
    }

    pub fn add_owned(&mut self, key: &InspectedKey, advice: &'static str) {
        self.add(&key.kv.key, belongs_to(key), advice);
    }

    pub fn count(&self) -> usize {
        self.keys.values().map(Vec::len).sum()
    }

    pub fn note(&self) {
        for (advice, keys) in &self.keys {
            if let Some((first, reason)) = keys.first() {
                let (count, first) = (counted(keys.len(), "key"), printable(first));
                note(&format!("left out {count}, such as {first}, which {reason}; {advice}"));
            }
        }
    }

    pub fn json(&self) -> Json {
        self.keys.values().flatten().map(|(key, reason)| reason_json(key, reason)).collect()
    }
}

/// The advice for a key for which [`is_never_copied`] holds.
pub const NEVER_COPIED: &str = "a copy of such a key could block a lock for ever";

pub fn is_never_copied(key: &InspectedKey) -> bool {
    key.owner.as_ref().is_some_and(|owner| owner.never_copied)
}

/// Whether a program relies on the key at its present path, as on a lock or an instance.
pub fn is_never_moved(key: &InspectedKey) -> bool {
    key.owner.as_ref().is_some_and(|owner| owner.never_moved)
}

/// Whether a second holder can start once the key is gone.
pub fn is_held(key: &InspectedKey) -> bool {
    key.owner.as_ref().is_some_and(|owner| owner.held)
}

/// False for the keys of locks and jobs.
pub fn is_configuration(key: &InspectedKey) -> bool {
    key.owner.as_ref().is_none_or(|owner| !owner.no_configuration)
}

pub fn is_job_record(key: &InspectedKey) -> bool {
    key.owner.as_ref().is_some_and(|owner| owner.kind == OwnerKind::JobRecord)
}

/// Whether the key is data that has a meaning without its owner. A key that Consul holds stays after its release.
pub fn outlives_owner(key: &InspectedKey) -> bool {
    let is_data = key.owner.as_ref().is_none_or(|owner| owner.kind == OwnerKind::ConsulLock);
    is_data && key.kv.lease.is_none() && !is_never_copied(key)
}

/// The owner for people, such as `the lease 2f`.
pub fn owner_text(key: &InspectedKey) -> Option<String> {
    key.owner.as_ref().map(|owner| printable(owner.description.as_bytes()))
}

pub fn belongs_to(key: &InspectedKey) -> String {
    format!("belongs to {}", owner_text(key).unwrap_or_default())
}

/// The refusal to change a key that has an owner.
pub fn in_use(key: &InspectedKey, advice: &str) -> Failure {
    let name = printable(&key.kv.key);
    Failure::Precondition(format!("{name} {}, so a running program may use it; {advice}", belongs_to(key)))
}

/// A key below an ephemeral node would keep that node in existence after its session, and so block a lock.
pub fn refuse_below_ephemeral<'a>(
    added: impl Iterator<Item = &'a [u8]>,
    present: impl Iterator<Item = &'a InspectedKey>,
) -> Result<(), Failure> {
    let nodes = present.filter(|key| key.owner.as_ref().is_some_and(|owner| owner.kind == OwnerKind::ZookeeperSession));
    let nodes: BTreeMap<&[u8], &InspectedKey> = nodes.map(|key| (&key.kv.key[..], key)).collect();
    let parent = added.flat_map(ancestors).find_map(|path| nodes.get(path));
    parent.map_or(Ok(()), |node| Err(in_use(node, "a key below it would keep it for ever. Choose another path")))
}

pub fn reason_json(key: &[u8], reason: &str) -> Json {
    with_bytes([("key", key)], json!({"reason": reason}))
}

/// Prints a note if there are keys, and returns them as JSON. `text` gets words such as `2 keys, such as /a`.
pub fn note_keys<'a>(keys: impl Iterator<Item = &'a Bytes>, text: impl FnOnce(&str) -> String) -> Json {
    let keys: Vec<String> = keys.map(|key| printable(key)).collect();
    match &keys[..] {
        [] => {}
        [only] => note(&text(only)),
        [first, ..] => note(&text(&format!("{} keys, such as {first}", keys.len()))),
    }
    keys.into()
}

/// The note for [`note_keys`] about a source without attributes.
pub fn unknown_attributes(keys: &str) -> String {
    format!(
        "the revision is too old to tell the ACL and other attributes of {keys}; a key that is created from such a key is \
         open to all ZooKeeper clients, and has no Consul flags"
    )
}
