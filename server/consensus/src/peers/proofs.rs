//! Lets a member prove that it has the data of the cluster. One that was down for long then accepts the newer members,
//! even if none runs that it knows.
//!
//! The proof for a member is the end of its stored session key. No API shows that part of the key, and no signature
//! reveals it. So only a store or a snapshot has it.

use std::sync::{Arc, OnceLock, Weak};

use quorate_base::opaque::Opaque;
use quorate_state::store::Store as _;
use quorate_state::view::View;
use tonic::metadata::MetadataMap;

use crate::Consensus;
use crate::handle::Parts;

const PROOF: &str = "quorate-proof";

/// It has no proofs until the store is open.
#[derive(Default)]
pub(crate) struct Proofs(OnceLock<Weak<Opaque<Parts>>>);

impl Proofs {
    pub(crate) fn open(&self, consensus: &Consensus) {
        self.0.get_or_init(|| Arc::downgrade(&consensus.parts));
    }

    pub(crate) fn add(&self, receiver: u64, metadata: &mut MetadataMap) {
        if let Some(Ok(proof)) = self.of(receiver).map(|proof| format!("{proof:016x}").parse()) {
            metadata.insert(PROOF, proof);
        }
    }

    pub(crate) fn is_in(&self, receiver: u64, metadata: &MetadataMap) -> bool {
        let shown = metadata.get(PROOF).and_then(|proof| u64::from_str_radix(proof.to_str().ok()?, 16).ok());
        shown.is_some() && shown == self.of(receiver)
    }

    fn of(&self, member: u64) -> Option<u64> {
        let store = self.0.get()?.upgrade()?.applied.store.get();
        let keys = View::new(store.snapshot()).and_then(|view| view.session_keys()).ok()?;
        let (_, key) = keys.iter().find(|(id, _)| id.get() == member)?;
        key.last_chunk().copied().map(u64::from_be_bytes)
    }
}
