//! Runs decoders on damaged bytes and measures their memory. The targets are in files named `fuzz.rs` beside the
//! decoders. Only tests may use this crate, because it replaces the allocator.
//!
//! Invariants:
//! - Only allocations of the target's own thread are counted, because other tests run beside it.
#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::missing_panics_doc,
    clippy::new_without_default,
    reason = "for tests"
)]

use quorate_proto::{Key, LeaseId, Revision};
use quorate_state::apply::{Entry, LogPosition, Machine, Payload};
use quorate_state::codec::{decode_envelope, encode_envelope};
use quorate_state::command::{Batch, Command, Envelope, Owner, Principal, Put, RangeQuery, RequestId};
use quorate_state::store::{MemoryStore, Store as _};
use quorate_state::testing::fuzz::{MemoryLimit, fuzz_within, inputs};
use quorate_state::versions::STATE_VERSION;
use quorate_state::view::{ReadError, View};

/// Runs a decoder on damaged inputs of the corpus. `target` returns whether it accepted the input.
pub fn fuzz(name: &str, corpus: &str, target: impl Fn(&[u8]) -> bool) {
    fuzz_in(MemoryLimit::DECODER, name, corpus, target);
}

/// The same, for a target that needs more memory than a decoder.
pub fn fuzz_in(room: MemoryLimit, name: &str, corpus: &str, target: impl Fn(&[u8]) -> bool) {
    fuzz_within(room, |run| allocation_counter::measure(run).bytes_max, name, corpus, target);
}

/// The same for requests. The target applies each accepted request to a small store: see [`SmallStore`]. It must accept
/// the whole corpus.
pub fn fuzz_requests(name: &str, corpus: &str, target: impl Fn(&[u8]) -> bool) {
    for input in inputs(corpus) {
        assert!(target(&input), "{input:02x?} is refused");
    }
    // Each apply opens a machine, whose cache takes 256 KiB, and copies what it changes of the store.
    fuzz_in(MemoryLimit { base: 320 << 10, each: 512 }, name, corpus, target);
}

/// A small store to which accepted requests are applied.
pub struct SmallStore {
    store: MemoryStore,
    next: u64,
}

impl SmallStore {
    /// Holds keys of every kind, two leases, contenders, and some history.
    pub fn new() -> Self {
        let mut machine = Machine::open(MemoryStore::new()).unwrap();
        let key = |text: &str| Key::new(text.to_owned()).unwrap();
        let lease = LeaseId::new(7).unwrap();
        let put = |at: &str, owner| Command::Put(Put::new(key(at), "1".into(), owner));
        let sequential =
            |at: &str| Command::Put(Put { sequential: true, ..Put::new(key(at), "2".into(), Owner::None) });
        let commands = vec![
            Command::SetStateVersion(STATE_VERSION),
            Command::LeaseGrant { lease, ttl_ms: 5_000 },
            put("k", Owner::None),
            put("/a", Owner::None),
            put("/a/b", Owner::Lease(lease)),
            put("/a/b/c", Owner::Ttl { lease: LeaseId::new(8).unwrap(), ttl_ms: 1_000 }),
            sequential("/a/q"),
            put("l/7", Owner::Lease(lease)),
            put("l/7-1", Owner::Lease(lease)),
            put("k", Owner::None),
            Command::Compact { revision: Revision(3), only_forward: false },
        ];
        let next = 1 + commands.len() as u64;
        let entries: Vec<_> = (1..).zip(commands).map(|(index, command)| entry(index, None, command)).collect();
        let applied = machine.apply(&entries).unwrap();
        assert!(applied.iter().flat_map(|applied| &applied.outcomes).all(|outcome| outcome.result.is_ok()));
        Self { store: machine.store().clone(), next }
    }

    /// Encodes, decodes and applies a command, twice. Both runs must give the same result, and neither may fail.
    pub fn apply(&self, request: Option<RequestId>, command: &Command) {
        let entries: Vec<_> = [0, 1].iter().map(|more| entry(self.next + more, request, command.clone())).collect();
        let Payload::Batch(batch) = &entries[0].payload else { unreachable!() };
        let envelope = &batch.commands[0];
        assert_eq!(decode_envelope(&encode_envelope(envelope)).as_ref(), Ok(envelope));
        let applied = || {
            let mut machine = Machine::open(self.store.clone()).unwrap();
            (machine.apply(&entries).unwrap(), machine.digest())
        };
        assert_eq!(applied(), applied());
    }

    /// A read is answered or refused, but never fails.
    pub fn read(&self, query: &RangeQuery) {
        let view = View::new(self.store.snapshot()).unwrap();
        match view.range(query) {
            Ok(done) => assert!(query.limit.is_none_or(|limit| done.kvs.len() <= limit)),
            Err(ReadError::Future { .. } | ReadError::Compacted { .. }) => {}
            Err(ReadError::Fault(fault)) => panic!("{fault}"),
        }
    }
}

fn entry(index: u64, request: Option<RequestId>, command: Command) -> Entry {
    let envelope = Envelope::new(request, Principal::default(), command);
    let batch = Batch { stamp_ms: 1_000, commands: vec![envelope] };
    Entry { position: LogPosition { term: 1, index }, payload: Payload::Batch(batch) }
}
