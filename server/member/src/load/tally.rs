//! Counts load by name, in bounded memory.
//!
//! Invariants:
//! - A tally has at most [`ROWS_MAX`] rows. A full one forgets the rows that are among the highest in no column. So a
//!   number can be too low, but never too high.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use bytes::Bytes;
use quorate_proto::v1::LoadRow;

const ROWS_MAX: usize = 4_096;
/// The highest rows of each column that an answer has, and that a full tally keeps.
pub const HIGHEST: usize = 100;
/// The name of a subtree has at most this many bytes behind the prefix.
const NAME_BYTES_MAX: usize = 256;
const COLUMNS: [fn(&LoadRow) -> u64; 5] =
    [|row| row.requests, |row| row.received_bytes, |row| row.sent_bytes, |row| row.watches, |row| row.connections];

#[derive(Default)]
pub struct Tally(BTreeMap<Bytes, LoadRow>);

/// Says for which subtree a key counts.
#[derive(Clone)]
pub struct Grouping {
    pub prefix: Bytes,
    pub depth: usize,
}

impl Tally {
    /// Adds the numbers of `more` to the row with this name.
    pub fn add(&mut self, name: &[u8], address: Option<IpAddr>, more: &LoadRow) {
        if !self.0.contains_key(name) {
            if self.0.len() >= ROWS_MAX {
                self.keep_highest();
            }
            let name = Bytes::copy_from_slice(name);
            self.0.insert(name.clone(), LoadRow { name, ..LoadRow::default() });
        }
        let Some(row) = self.0.get_mut(name) else { return };
        if let Some(address) = address.filter(|_| row.address.is_empty()) {
            row.address = address.to_string();
        }
        row.requests = row.requests.saturating_add(more.requests);
        row.received_bytes = row.received_bytes.saturating_add(more.received_bytes);
        row.sent_bytes = row.sent_bytes.saturating_add(more.sent_bytes);
        row.watches = row.watches.saturating_add(more.watches);
        row.connections = row.connections.saturating_add(more.connections);
    }

    pub fn merge(&mut self, rows: &[LoadRow]) {
        for row in rows {
            self.add(&row.name, row.address.parse().ok(), row);
        }
    }

    pub fn into_highest(mut self) -> Vec<LoadRow> {
        self.keep_highest();
        self.0.into_values().collect()
    }

    fn keep_highest(&mut self) {
        let mut kept = BTreeSet::new();
        for column in COLUMNS {
            let mut rows: Vec<_> = self.0.values().filter(|row| column(row) > 0).collect();
            rows.sort_by_key(|row| Reverse(column(row)));
            kept.extend(rows.iter().take(HIGHEST).map(|row| row.name.clone()));
        }
        self.0.retain(|name, _| kept.contains(name));
    }
}

impl Grouping {
    /// With the depth 2 and no prefix, `/a/b/c` counts for `/a/b/`, and `/a/b` for itself. `None`: the key lacks the prefix.
    pub fn name<'k>(&self, key: &'k [u8]) -> Option<&'k [u8]> {
        let rest = key.strip_prefix(&self.prefix[..])?;
        let mut ends = (1..rest.len()).filter(|at| rest[*at] == b'/').map(|at| at + 1);
        let length = ends.nth(self.depth - 1).unwrap_or(rest.len());
        Some(&key[..self.prefix.len() + length.min(NAME_BYTES_MAX)])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endless_names_take_bounded_memory_and_hide_no_heavy_row() {
        let (mut tally, request) = (Tally::default(), LoadRow { requests: 1, ..LoadRow::default() });
        tally.add(b"large", None, &LoadRow { sent_bytes: 9, ..LoadRow::default() });
        for n in 0..20_000 {
            tally.add(if n % 100 == 0 { "often".to_owned() } else { n.to_string() }.as_bytes(), None, &request);
            assert!(tally.0.len() <= ROWS_MAX);
        }
        let rows = tally.into_highest();
        assert!(matches!(&rows[HIGHEST - 1..], [large, often] if large.sent_bytes == 9 && often.requests == 200));
    }
}
