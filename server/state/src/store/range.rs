//! The stored keys that a cursor may see.
//!
//! A store keeps a mark for each deleted key until it merges its tables. Without bounds, a cursor that looks for the next
//! key passes all these marks, also a million of a neighbour.

use std::collections::BTreeMap;
use std::ops::Bound::{self, Excluded, Included, Unbounded};

use quorate_proto::Key;

/// `start <= key < end`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyRange {
    pub start: Vec<u8>,
    pub end: Vec<u8>,
}

type MapEntry<'m, V> = (&'m Vec<u8>, &'m V);

impl KeyRange {
    /// An end before the start gives an empty range.
    pub fn new(start: Vec<u8>, end: Vec<u8>) -> Self {
        Self { end: if end < start { start.clone() } else { end }, start }
    }

    /// The keys that begin with `prefix`. The empty prefix gives the whole store, because no table has the byte `FF`.
    pub fn prefix(prefix: &[u8]) -> Self {
        Self::new(prefix.to_vec(), Key::prefix_end(prefix).map_or_else(|| vec![u8::MAX], Vec::from))
    }

    pub fn table(table: u8) -> Self {
        Self::prefix(&[table])
    }

    /// The first entry of a map that is in this range, and not before `from`.
    pub(super) fn first_in<'m, V>(&self, map: &'m BTreeMap<Vec<u8>, V>, from: Bound<&[u8]>) -> Option<MapEntry<'m, V>> {
        let from = match from {
            Included(key) | Excluded(key) if key >= &self.start[..] => from,
            _ => Included(&self.start[..]),
        };
        map.range::<[u8], _>((from, Unbounded)).next().filter(|(key, _)| **key < self.end)
    }

    /// The last entry of a map that is in this range, and not after `until`.
    pub(super) fn last_in<'m, V>(&self, map: &'m BTreeMap<Vec<u8>, V>, until: Bound<&[u8]>) -> Option<MapEntry<'m, V>> {
        let until = match until {
            Included(key) | Excluded(key) if key < &self.end[..] => until,
            _ => Excluded(&self.end[..]),
        };
        map.range::<[u8], _>((Unbounded, until)).next_back().filter(|(key, _)| **key >= self.start)
    }
}
