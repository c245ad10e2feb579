//! Keeps the counter of a node above the numbers of its children, so that a queue keeps its order and takes new items.
//!
//! Invariants:
//! - The counter only rises here.
//! - Commands on nodes count as `ZooKeeper` does, whatever the names are.

use std::collections::BTreeMap;

use quorate_proto::{Key, Revision};

use crate::codec::keys;
use crate::draft::Draft;
use crate::outcome::Fault;
use crate::store::{Read, visit_prefix};
use crate::{history, tree};

/// The number after that of a name such as `item-0000000007`. The ten digits must begin with 0: a time in seconds is no
/// sequence number, and would bring the counter close to its end.
pub fn after(name: &[u8]) -> Option<u64> {
    let digits = name.last_chunk::<10>().filter(|digits| digits[0] == b'0' && digits.iter().all(u8::is_ascii_digit))?;
    Some(digits.iter().fold(0, |number, digit| number * 10 + u64::from(digit - b'0')) + 1)
}

impl<S: Read> Draft<'_, S> {
    pub(crate) fn raise_sequence(&mut self, path: &Key, least: u64) -> Result<(), Fault> {
        if least > 0 && least > tree::directory(&self.store, path.as_bytes())?.map_or(0, |record| record.created) {
            self.set_created(path, least, Revision::ZERO)?;
        }
        Ok(())
    }

    /// Raises each counter that is not above its children. It reads all names once.
    pub(crate) fn heal_sequences(&mut self) -> Result<(), Fault> {
        let (table, mut wanted) = ([keys::table::CHILD], BTreeMap::new());
        visit_prefix(&self.store, &table, &table, |stored, _| {
            if let Some(next) = after(stored) {
                let least = wanted.entry(keys::split_child(stored)?.0).or_insert(next);
                *least = next.max(*least);
            }
            Ok(true)
        })?;
        wanted.into_iter().try_for_each(|(path, least)| self.raise_sequence(&history::key_of(path.into())?, least))
    }
}
