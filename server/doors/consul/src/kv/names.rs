//! Translates the names of clients into keys of the store. With the root `/`, the name `a/b` is the key `/a/b`.
//!
//! Invariants:
//! - A name is appended to the root as it is. `..` and `//` have no meaning, so no name leaves the root.

use bytes::Bytes;
use quorate_member::Needs;
use quorate_member::watch::Scope;
use quorate_proto::{Key, Path, Revision};
use quorate_state::command::Span;

use super::instances::{AFTER_INSTANCES, INSTANCES};
use crate::{Answered, ConsulError, DoorParts};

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
    pub(super) range: KeyRange,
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
        Ok(KeyPrefix { root: self.clone(), start, range: (first, end) })
    }

    /// The prefix `a/` for `a/b` and `a/b/`. It has all their keys.
    pub fn parent_of(&self, text: &str) -> Answered<KeyPrefix> {
        let name = text.strip_suffix('/').unwrap_or(text);
        self.prefix(name.rfind('/').map_or("", |slash| &name[..=slash]))
    }

    /// The name of a key below the root. `None` if JSON cannot show it, or if it is empty.
    pub(super) fn name<'k>(&self, key: &'k [u8]) -> Option<&'k str> {
        std::str::from_utf8(key.get(self.directory().len() + 1..)?).ok().filter(|name| !name.is_empty())
    }
}

impl KeyPrefix {
    /// The part of the range in which keys of discovery can lie.
    pub(super) fn among_instances(&self) -> Option<KeyRange> {
        let start = self.range.0.clone().max(Bytes::from_static(INSTANCES));
        let end = self.range.1.clone().min(Bytes::from_static(AFTER_INSTANCES));
        let below = self.start.as_bytes().strip_prefix(INSTANCES).unwrap_or_default();
        let is_deeper = !below.starts_with(b"@") && below.split(|byte| *byte == b'/').count() > 2;
        (start < end && !is_deeper).then_some((start, end))
    }

    /// Whether the client has sent the empty prefix.
    pub(super) fn is_root(&self) -> bool {
        self.root.name(self.start.as_bytes()).is_none()
    }

    pub(super) fn span(&self) -> Span {
        span_of(self.range.clone())
    }

    pub(super) fn contains(&self, key: &Key) -> bool {
        is_within(std::slice::from_ref(&self.range), key)
    }

    pub(super) fn reading(&self) -> Needs {
        Needs::Keys(self.span())
    }

    pub(super) fn scope(&self) -> Scope {
        Scope::Range { start: self.range.0.clone(), end: Some(self.range.1.clone()) }
    }
}

pub(super) fn span_of((start, end): KeyRange) -> Span {
    Span::Range { start, end: Some(end) }
}

pub(super) fn is_within(ranges: &[KeyRange], key: &Key) -> bool {
    ranges.iter().any(|(start, end)| (&start[..]..&end[..]).contains(&key.as_bytes()))
}
