//! Random choices of a run, all from one seed: which fault, which key, how long.
//!
//! Invariants:
//! - Each part of a run has its own named generator. So an additional draw in one part does not change the others.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

/// Tests use small numbers as their own fixed seeds.
const USUAL_SEED: u64 = 1_000_000;

/// The seed of this run of the tests. It is always the same, unless `QUORATE_SEED` or `TEST_SEED` names another.
///
/// Many tests replay only one case if `QUORATE_SEED` is set. `TEST_SEED` changes nothing but the seed.
///
/// # Panics
/// If the variable is not a number. Another seed would look like a repeated run that passes.
pub fn run_seed() -> u64 {
    let asked = std::env::var("QUORATE_SEED").or_else(|_| std::env::var("TEST_SEED"));
    #[expect(clippy::expect_used, reason = "only tests call this function")]
    asked.map_or(USUAL_SEED, |asked| asked.parse().expect("the seed is a number"))
}

/// A seeded generator. Clones share their draws.
#[derive(Debug, Clone)]
pub struct Rng {
    seed: u64,
    source: Arc<Mutex<StdRng>>,
}

impl Rng {
    pub fn new(seed: u64) -> Self {
        Self { seed, source: Arc::new(Mutex::new(StdRng::seed_from_u64(seed))) }
    }

    /// Takes the seed from [`run_seed`]. Prints it, so that the schedule can be repeated.
    pub fn from_environment() -> Self {
        let seed = run_seed();
        println!("QUORATE_SEED={seed}");
        Self::new(seed)
    }

    pub fn seed(&self) -> u64 {
        self.seed
    }

    /// A generator for a part of the run. It depends on the seed and the name alone.
    #[must_use]
    pub fn named(&self, name: impl Hash) -> Self {
        // The default hasher without keys is the same in every process of one build.
        let mut hasher = DefaultHasher::new();
        (self.seed, name).hash(&mut hasher);
        Self::new(hasher.finish())
    }

    /// A number from 0 to `bound`, which is excluded and counts as 1 at least.
    pub fn below(&self, bound: usize) -> usize {
        self.source.lock().random_range(0..bound.max(1))
    }

    /// True with this probability.
    pub fn happens(&self, per_mille: u32) -> bool {
        self.source.lock().random_range(0..1000) < per_mille
    }

    /// A duration between these, in ms.
    pub fn between_ms(&self, low: u64, high: u64) -> Duration {
        Duration::from_millis(self.source.lock().random_range(low..=high.max(low)))
    }

    pub fn choose<'a, T>(&self, all: &'a [T]) -> &'a T {
        &all[self.below(all.len())]
    }

    pub fn shuffled<T>(&self, mut all: Vec<T>) -> Vec<T> {
        for last in (1..all.len()).rev() {
            all.swap(last, self.below(last + 1));
        }
        all
    }
}
