//! Ids for writes that came without one, so that members can retry them at the next leader.
//!
//! Invariants:
//! - The client id is random and new at each start of the member. Each sequence number is used once.
//! - No call waits for a sequence number below `lowest_unacknowledged`.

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
        let mut outstanding = self.outstanding.lock();
        outstanding.last += 1;
        let sequence = outstanding.last;
        outstanding.sequences.insert(sequence);
        let lowest_unacknowledged = outstanding.sequences.first().copied().unwrap_or(sequence);
        Minted { ids: self, id: RequestId { client: self.client, sequence, lowest_unacknowledged, seen_index } }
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
}
