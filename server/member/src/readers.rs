//! The programs that read configuration at this member, and the candidates that wait for them. All of it is in memory.
//!
//! Invariants:
//! - A reader that goes while it has a candidate stays listed until that rollout has ended. So no crash is missed.
//! - A reader that this member sends away leaves no trace, because it is expected at another member.

use std::collections::BTreeMap;
use std::sync::{Arc, Once};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_base::runtime::latest;
use quorate_proto::v1;
use quorate_proto::v1::reader::Presence;
use quorate_state::rules::{Rollout, covers, overlap};
use tokio::time::Instant;

pub(crate) mod program;

/// Further readers that have gone are not listed. Their rollout then misses them.
const GONE_MAX: usize = 10_000;

pub(crate) struct Readers {
    table: Mutex<ReaderTable>,
    pub offers: latest::Sender<Arc<Offers>>,
    /// Starts the task that fills `offers`, with the first reader.
    pub following: Once,
}

#[derive(Default)]
struct ReaderTable {
    last_id: u64,
    present: BTreeMap<u64, v1::Reader>,
    /// By candidate and session.
    gone: BTreeMap<(u64, u64), v1::Reader>,
}

/// The rollouts at one revision of the rules.
#[derive(Default)]
pub(crate) struct Offers {
    pub revision: u64,
    pub all: Vec<Offered>,
}

#[derive(Clone)]
pub(crate) struct Offered {
    pub rollout: Arc<Rollout>,
    /// The lease of the rollout lasts at least until then.
    pub valid_until: Instant,
    /// The rollout has ended with success. Its readers keep the candidate until their watch has brought the same values.
    pub is_written: bool,
}

impl Default for Readers {
    fn default() -> Self {
        Self { table: Mutex::default(), offers: latest::Sender::new(Arc::default()), following: Once::new() }
    }
}

impl Readers {
    pub fn add(&self, reader: v1::Reader) -> u64 {
        let mut table = self.table.lock();
        let id = table.last_id + 1;
        table.last_id = id;
        table.present.insert(id, reader);
        id
    }

    pub fn update(&self, id: u64, state: v1::ReadRequest) {
        if let Some(reader) = self.table.lock().present.get_mut(&id) {
            reader.state = Some(state);
        }
    }

    /// `gone` has the candidate that the reader was sent, and how it went.
    pub fn remove(&self, id: u64, gone: Option<(u64, Presence)>) {
        let mut table = self.table.lock();
        if let (Some(mut reader), Some((candidate, presence))) = (table.present.remove(&id), gone)
            && table.gone.len() < GONE_MAX
        {
            reader.set_presence(presence);
            let state = reader.state.get_or_insert_default();
            if state.candidate_id != candidate {
                (state.candidate_id, state.candidate_fault) = (candidate, String::new());
            }
            table.gone.insert((candidate, state.session), reader);
        }
    }

    pub fn publish(&self, offers: Offers) {
        let is_running = |id: u64| offers.all.iter().any(|it| it.rollout.id == id && !it.is_written);
        self.table.lock().gone.retain(|(candidate, _), _| is_running(*candidate));
        self.offers.send_replace(Arc::new(offers));
    }

    /// The readers at, below and above a path.
    pub fn of(&self, path: &[u8]) -> Vec<v1::Reader> {
        let table = self.table.lock();
        let is_near = |reader: &&v1::Reader| reader.state.as_ref().is_some_and(|it| overlap(it.path.as_bytes(), path));
        table.present.values().chain(table.gone.values()).filter(is_near).cloned().collect()
    }
}

impl Offers {
    /// The candidate of a reader that was last sent `held`. Of several, it gets the oldest.
    pub fn for_reader(&self, state: &v1::ReadRequest, held: u64) -> Option<&Offered> {
        let is_chosen = |it: &&Offered| {
            let Rollout { id, began_at, offer, .. } = &*it.rollout;
            let is_awaited = *id == held && state.revision.max(state.refused_revision) <= began_at.get();
            offer.readers.contains(&state.name)
                && (!it.is_written || is_awaited)
                && it.valid_until > Instant::now()
                && it.changes(&state.path).next().is_some()
        };
        self.all.iter().filter(|_| !state.passive).filter(is_chosen).min_by_key(|it| it.rollout.id)
    }
}

impl Offered {
    /// The edits at and below a path.
    pub fn changes<'a>(&'a self, path: &'a str) -> impl Iterator<Item = v1::Event> + 'a {
        self.rollout.offer.edits.iter().filter(|edit| covers(path.as_bytes(), edit.key.as_bytes())).map(|edit| {
            let kind = if edit.value.is_some() { v1::event::Kind::Put } else { v1::event::Kind::Delete };
            let value: Bytes = edit.value.clone().unwrap_or_default();
            let kv = v1::KeyValue { key: edit.key.to_bytes(), value, ..Default::default() };
            v1::Event { kind: kind.into(), kv: Some(kv), ..Default::default() }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trace_keeps_only_the_fault_of_its_own_candidate() {
        for (sent, fault) in [(7, "too small"), (8, "")] {
            let (readers, candidate_fault) = (Readers::default(), "too small".to_owned());
            let id = readers.add(v1::Reader::default());
            readers.update(
                id,
                v1::ReadRequest { path: "/c".into(), candidate_id: 7, candidate_fault, ..Default::default() },
            );
            readers.remove(id, Some((sent, Presence::Left)));
            let trace = readers.of(b"/c").remove(0).state.unwrap();
            assert_eq!((trace.candidate_id, trace.candidate_fault.as_str()), (sent, fault));
        }
    }
}
