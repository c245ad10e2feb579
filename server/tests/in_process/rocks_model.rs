//! Compares the state machine on `RocksDB` with the model, for random histories.

use std::time::{Duration, Instant};

use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};
use quorate_consensus::store::rocks::RocksStore;
use quorate_state::testing::{check_history, histories};
use rocksdb::Cache;

const HISTORIES: u32 = 50;
/// The same window as in the test of the crate `quorate-state`.
const WINDOW: u64 = 7;
/// On a slow machine, the test ends after this time with fewer histories.
const PATIENCE: Duration = Duration::from_secs(10);

/// The seed of this run. `QUORATE_SEED` repeats an earlier one.
fn seed() -> u64 {
    std::env::var("QUORATE_SEED").map_or_else(|_| rand::random(), |asked| asked.parse().expect("a number"))
}

#[test]
fn the_state_machine_on_rocksdb_matches_the_model() {
    let seed = seed();
    println!("QUORATE_SEED={seed}");
    let seed = [seed.to_be_bytes(); 4];
    let mut runner =
        TestRunner::new_with_rng(Config::default(), TestRng::from_seed(RngAlgorithm::ChaCha, seed.as_flattened()));
    let (dir, cache) = (tempfile::tempdir().unwrap(), Cache::new_lru_cache(8 << 20));
    let begun = Instant::now();
    let mut done = 0;
    while done < HISTORIES && begun.elapsed() < PATIENCE {
        let history = histories(24).new_tree(&mut runner).unwrap().current();
        let path = dir.path().join(done.to_string());
        let store = RocksStore::open(&path, &cache).unwrap();
        store.retire();
        check_history(&history, WINDOW, store);
        done += 1;
    }
    println!("{done} histories in {:?}", begun.elapsed());
    assert!(done > 0);
}
