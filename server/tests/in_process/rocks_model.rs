//! Compares the state machine on `RocksDB` with the model, for random histories, and counts what deleted keys cost.

use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};
use quorate_consensus::store::rocks::RocksStore;
use quorate_proto::{Key, LeaseId, Revision};
use quorate_state::apply::{Entry, LogPosition, Machine, Payload};
use quorate_state::command::{Batch, Command, Delete, LeaseEnd, Owner, Put, RangeQuery, Span};
use quorate_state::compaction::{Purge, purge_step};
use quorate_state::flaw::Flaw;
use quorate_state::store::{Cursor as _, KeyRange, Read as _, Store as _};
use quorate_state::testing::{check_history, histories};
use quorate_state::view::{ListQuery, View};
use quorate_tests::chaos::rng::run_seed;
use rocksdb::Cache;
use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};

use crate::harness::without_request_id;

const HISTORIES: u32 = 50;
/// The same window as in the test of the crate `quorate-state`.
const WINDOW: u64 = 7;

#[test]
fn the_state_machine_on_rocksdb_matches_the_model() {
    let seed = run_seed();
    println!("QUORATE_SEED={seed}");
    let seed = [seed.to_be_bytes(); 4];
    let mut runner =
        TestRunner::new_with_rng(Config::default(), TestRng::from_seed(RngAlgorithm::ChaCha, seed.as_flattened()));
    let (dir, cache) = (tempfile::tempdir().unwrap(), Cache::new_lru_cache(8 << 20));
    for number in 0..HISTORIES {
        let history = histories(24).new_tree(&mut runner).unwrap().current();
        let path = dir.path().join(number.to_string());
        let store = RocksStore::open(&path, &cache).unwrap();
        store.retire();
        check_history(&history, WINDOW, store);
    }
}

/// The deleted keys of each neighbour.
const DELETED: u64 = 2_000;

/// The marks of deleted keys that `RocksDB` passes for this work.
fn passed_marks<T>(work: impl FnOnce() -> T) -> u64 {
    set_perf_stats(PerfStatsLevel::EnableCount);
    let mut context = PerfContext::default();
    context.reset();
    work();
    context.metric(PerfMetric::InternalDeleteSkippedCount)
}

/// The check of a lease's keys ran on into the next table, past 800 000 deleted keys. So renewals hung.
#[test]
fn no_read_or_write_passes_the_keys_that_neighbours_have_deleted() {
    let (dir, cache) = (tempfile::tempdir().unwrap(), Cache::new_lru_cache(8 << 20));
    let (store, mut index) = (RocksStore::open(dir.path(), &cache).unwrap(), 0);
    // Each entry gets a new machine, whose cache knows no empty range yet.
    let mut apply = |commands: Vec<Command>| {
        index += 1;
        let batch = Batch { stamp_ms: 1, commands: commands.into_iter().map(without_request_id).collect() };
        let entry = Entry { position: LogPosition { term: 1, index }, payload: Payload::Batch(batch) };
        let mut machine = Machine::open(&store).unwrap();
        passed_marks(|| assert!(machine.apply(&[entry]).unwrap()[0].outcomes.iter().all(|it| it.result.is_ok())))
    };
    let key = |name: &str| Key::new(name.to_owned()).unwrap();
    let [before, own, after] = [1, 2, 3].map(|id| LeaseId::new(id).unwrap());
    let put = |name: &str, lease| Command::Put(Put::new(key(name), "1".into(), Owner::Lease(lease)));
    let revoke = |leases| Command::LeaseRevoke { leases, cause: LeaseEnd::Asked };
    apply([before, own, after].map(|lease| Command::LeaseGrant { lease, ttl_ms: 5_000 }).into());
    for (team, lease) in [("a", before), ("z", after)] {
        apply((0..DELETED).map(|n| put(&format!("/{team}/{n}"), lease)).collect());
    }
    apply(vec![revoke(vec![before, after]), put("/m/1", own), put("/m/2", own)]);
    let past = Revision(View::new(&store).unwrap().revision().get() - 1);
    apply(vec![Command::Compact { revision: past, only_forward: false }]);
    while purge_step(&store).unwrap() == Purge::More {}

    let view = View::new(store.snapshot()).unwrap();
    assert_eq!(passed_marks(|| view.lease_keys(own, None, 9).unwrap()), 0);
    assert_eq!(passed_marks(|| view.get(&key("/m/2"), Some(past)).unwrap()), 0);
    assert_eq!(passed_marks(|| view.visit_names(b"/m/", b"/", None, |_| true).unwrap()), 0);
    for revision in [None, Some(past)] {
        let list = ListQuery { dir: "/m".into(), after: None, limit: 9, with_values: true, revision };
        assert_eq!(passed_marks(|| view.list(&list).unwrap()), 0);
        for (descending, keys_only) in [(false, false), (false, true), (true, false), (true, true)] {
            let range = RangeQuery { revision, descending, keys_only, ..RangeQuery::all(Span::below(b"/m")) };
            assert_eq!(passed_marks(|| view.range(&range).unwrap()), 0, "{range:?}");
        }
    }
    assert_eq!(apply(vec![Command::Delete(Delete::new(Span::below(b"/m"))), revoke(vec![own])]), 0);
    let seek = || passed_marks(|| store.cursor(KeyRange::prefix(b"c/m0"), true).seek(b"c/m0"));
    assert_eq!(seek(), 0);
    Flaw::put_in(Some(Flaw::CursorWithoutBounds));
    let passed = seek();
    assert!(passed >= DELETED, "the planted bug is found: {passed}");
}
