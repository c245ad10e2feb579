//! Translates the names of clients into keys of the store. With the root `/`, the name `a/b` is the key `/a/b`.
//!
//! Invariants:
//! - A name is appended to the root as it is. `..` and `//` have no meaning, so no name leaves the root.
//! - A prefix shorter than `/services/` leaves out the instances. Otherwise a recursive delete would remove them all.

use bytes::Bytes;
use quorate_member::Needs;
use quorate_member::watch::Scope;
use quorate_proto::{Key, Path, Revision};
use quorate_state::command::Span;

use crate::{Answered, ConsulError, DoorParts};

const INSTANCES: &[u8] = b"/services/";
/// The first key after all instances: `0` follows `/`.
const AFTER_INSTANCES: &[u8] = b"/services0";

/// `start <= key < end`.
pub(super) type KeyRange = (Bytes, Bytes);

/// The setting `consul-kv-root`.
#[derive(Debug, Clone)]
pub(crate) struct KvRoot {
    path: Option<Path>,
    /// No key shows a lower `ModifyIndex`.
    pub(super) index_min: Revision,
}

/// All keys that a client means with a prefix.
#[derive(Debug, Clone)]
pub(crate) struct KeyPrefix {
    pub(super) root: KvRoot,
    /// The root and the client's prefix.
    pub(super) start: Key,
    /// One range, or two around the instances. They are in order.
    pub(super) ranges: Vec<KeyRange>,
}

impl KvRoot {
    pub fn of(door: &DoorParts) -> Self {
        Self { path: door.settings.kv_root.clone(), index_min: door.index_min }
    }

    fn directory(&self) -> &[u8] {
        self.path.as_ref().map_or(b"", Path::as_bytes)
    }

    pub fn key(&self, name: &str) -> Answered<Key> {
        Key::new([self.directory(), b"/", name.as_bytes()].concat()).map_err(|_| {
            let bytes_max = Key::BYTES_MAX.saturating_sub(self.directory().len() + 1);
            ConsulError::invalid(format!("Invalid key name: it has {} bytes; use at most {bytes_max}", name.len()))
        })
    }

    pub fn prefix(&self, text: &str) -> Answered<KeyPrefix> {
        let start = self.key(text)?;
        // No name is empty, so the key at the root's own slash belongs to no prefix.
        let first = if text.is_empty() { Key::after(start.as_bytes()).into() } else { start.to_bytes() };
        // A prefix begins with `/`, so it has an end.
        let end = Key::prefix_end(start.as_bytes()).unwrap_or_default();
        let ranges = if hides_instances(&start) {
            vec![(first, Bytes::from_static(INSTANCES)), (Bytes::from_static(AFTER_INSTANCES), end)]
        } else {
            vec![(first, end)]
        };
        Ok(KeyPrefix { root: self.clone(), start, ranges })
    }

    /// The prefix `a/` for `a/b` and `a/b/`. It has all their keys, so the instances are their own parent.
    pub fn parent_of(&self, text: &str) -> Answered<KeyPrefix> {
        if self.key(text)?.as_bytes() == INSTANCES {
            return self.prefix(text);
        }
        let name = text.strip_suffix('/').unwrap_or(text);
        self.prefix(name.rfind('/').map_or("", |slash| &name[..=slash]))
    }

    /// The name of a key below the root. `None` if JSON cannot show it, or if it is empty.
    pub(super) fn name<'k>(&self, key: &'k [u8]) -> Option<&'k str> {
        std::str::from_utf8(key.get(self.directory().len() + 1..)?).ok().filter(|name| !name.is_empty())
    }
}

fn hides_instances(start: &Key) -> bool {
    INSTANCES.starts_with(start.as_bytes()) && start.as_bytes() != INSTANCES
}

impl KeyPrefix {
    /// The longer prefix that this one leaves out.
    pub(super) fn except(&self) -> Option<&'static [u8]> {
        hides_instances(&self.start).then_some(INSTANCES)
    }

    /// Whether the client has sent the empty prefix.
    pub(super) fn is_root(&self) -> bool {
        self.root.name(self.start.as_bytes()).is_none()
    }

    pub(super) fn spans(&self) -> impl Iterator<Item = Span> {
        self.ranges.iter().cloned().map(span_of)
    }

    pub(super) fn reading(&self) -> Needs {
        Needs::All(self.spans().map(Needs::Keys).collect())
    }

    pub(super) fn scope(&self) -> Scope {
        Scope::AnyOf(self.ranges.iter().cloned().map(|(start, end)| Scope::Range { start, end: Some(end) }).collect())
    }
}

pub(super) fn span_of((start, end): KeyRange) -> Span {
    Span::Range { start, end: Some(end) }
}

pub(super) fn is_within(ranges: &[KeyRange], key: &Key) -> bool {
    ranges.iter().any(|(start, end)| (&start[..]..&end[..]).contains(&key.as_bytes()))
}
