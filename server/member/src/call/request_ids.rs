//! Ids for writes that came without one, so that members can retry them at the next leader.
//!
//! Invariants:
//! - The client id is random and new at each start of the member. Each sequence number is used once.
//! - No call waits for a sequence number below `lowest_unacknowledged`.
//! - The ids of a run are acknowledged together. So a late copy of a run never takes effect in part.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use quorate_base::runtime::chance;
use quorate_proto::ClientId;
use quorate_state::command::RequestId;

pub struct RequestIds {
    client: ClientId,
    outstanding: Mutex<Outstanding>,
}

#[derive(Default)]
struct Outstanding {
    last: u64,
    sequences: BTreeSet<u64>,
}

/// An id in use. Dropping it acknowledges the write.
pub struct Minted<'a> {
    ids: &'a RequestIds,
    pub id: RequestId,
}

impl Default for RequestIds {
    fn default() -> Self {
        Self { client: chance::id(ClientId::new), outstanding: Mutex::default() }
    }
}

impl RequestIds {
    /// A new id. `seen_index` is the newest log index that was applied here before the write.
    pub fn mint(&self, seen_index: u64) -> Minted<'_> {
        self.mint_run(1, seen_index)
    }

    /// The first of `count` new ids in a row: see [`Minted::nth`].
    pub fn mint_run(&self, count: usize, seen_index: u64) -> Minted<'_> {
        let mut outstanding = self.outstanding.lock();
        let sequence = outstanding.last + 1;
        outstanding.last += count.max(1) as u64;
        outstanding.sequences.insert(sequence);
        let lowest_unacknowledged = outstanding.sequences.first().copied().unwrap_or(sequence);
        Minted { ids: self, id: RequestId { client: self.client, sequence, lowest_unacknowledged, seen_index } }
    }
}

impl Minted<'_> {
    /// The id of the command at this offset of the run.
    pub fn nth(&self, offset: usize) -> RequestId {
        RequestId { sequence: self.id.sequence + offset as u64, ..self.id }
    }
}

impl Drop for Minted<'_> {
    fn drop(&mut self) {
        self.ids.outstanding.lock().sequences.remove(&self.id.sequence);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_carries_the_lowest_outstanding_sequence() {
        let ids = RequestIds::default();
        let one = ids.mint(5);
        let two = ids.mint(5);
        assert_eq!((one.id.sequence, two.id.sequence, two.id.lowest_unacknowledged), (1, 2, 1));
        drop(one);
        assert_eq!(ids.mint(6).id.lowest_unacknowledged, 2);
        drop(two);
        let last = ids.mint(7);
        assert_eq!((last.id.sequence, last.id.lowest_unacknowledged, last.id.seen_index), (4, 4, 7));
    }

    #[test]
    fn the_ids_of_a_run_are_acknowledged_together() {
        let ids = RequestIds::default();
        let run = ids.mint_run(3, 5);
        assert_eq!((run.nth(0).sequence, run.nth(2).sequence, run.nth(2).lowest_unacknowledged), (1, 3, 1));
        let next = ids.mint(5);
        assert_eq!((next.id.sequence, next.id.lowest_unacknowledged), (4, 1));
        drop(run);
        assert_eq!(ids.mint(5).id.lowest_unacknowledged, 4);
    }
}
