//! Compares the state machine on `RocksDB` with the model, for random histories.

use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};
use quorate_consensus::store::rocks::RocksStore;
use quorate_state::testing::{check_history, histories};
use quorate_tests::chaos::rng::commit_seed;
use rocksdb::Cache;

const HISTORIES: u32 = 50;
/// The same window as in the test of the crate `quorate-state`.
const WINDOW: u64 = 7;

#[test]
fn the_state_machine_on_rocksdb_matches_the_model() {
    let seed = commit_seed();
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
