//! The parts that the differential tests share: their seeds, and the shortening of a sequence that shows a difference.

use std::ops::Range;
use std::time::{Duration, Instant};

use quorate_chaos::rng::run_seed;

/// The time limit for each phase of shortening a sequence.
pub const SHORTENING_MAX: Duration = Duration::from_secs(10);

/// The seeds to run: `QUORATE_SEED`, or `count` of them. `QUORATE_SEEDS` stands in for `usual`, and scales the count.
pub fn seeds(count: u64, usual: u64) -> Range<u64> {
    let asked = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().expect("a number"));
    match (asked("QUORATE_SEED"), asked("QUORATE_SEEDS")) {
        (Some(seed), _) => seed..seed + 1,
        (None, Some(many)) => {
            let first = run_seed();
            first..first + many * count / usual
        }
        (None, None) => 0..count,
    }
}

/// Leaves out ever smaller pieces of the steps of a mismatch, for as long as `run` still finds one.
pub async fn shorten<S: Clone, M>(
    mut best: M,
    steps: fn(&M) -> &Vec<S>,
    run: impl AsyncFn(&[S]) -> Result<(), M>,
) -> M {
    let deadline = Instant::now() + SHORTENING_MAX;
    let mut piece = steps(&best).len();
    while piece > 1 {
        piece = piece.div_ceil(2);
        let mut from = 0;
        while from + piece < steps(&best).len() && Instant::now() < deadline {
            let fewer = [&steps(&best)[..from], &steps(&best)[from + piece..]].concat();
            match run(&fewer).await {
                Err(shorter) => best = shorter,
                Ok(()) => from += piece,
            }
        }
    }
    best
}
