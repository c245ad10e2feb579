//! Chooses an instance: it draws two by weight, and takes the first unless the second has clearly less load. It is
//! pure.
//!
//! With equal load, the calls are distributed exactly by weight. A slow or busy instance is avoided as soon as the
//! other one is better by half.
//!
//! Invariants:
//! - The result is `None` only if there is no instance.
//! - A light instance relieves a heavy one only in the ratio of their weights. So a canary stays a canary.

use std::time::Duration;

use rand::seq::IndexedRandom as _;
use rand::{Rng, RngExt as _};

/// The first instance is skipped if its load is this many times that of the second.
const CLEARLY: f64 = 1.5;

/// The load of an instance, for the comparison of two.
#[derive(Debug, Clone, Copy)]
pub(super) struct Cost {
    pub(super) in_flight: u32,
    pub(super) latency: Option<Duration>,
    pub(super) weight: u32,
}

/// Returns the index of the chosen instance.
pub(super) fn choose(chance: &mut impl Rng, costs: &[Cost]) -> Option<usize> {
    let weight = |at: &usize| u64::from(costs[*at].weight.max(1));
    let mut instances: Vec<usize> = (0..costs.len()).collect();
    let first = *instances.choose_weighted(chance, weight).ok()?;
    instances.retain(|at| *at != first);
    let Ok(&second) = instances.choose_weighted(chance, weight) else { return Some(first) };
    let may_relieve = chance.random_range(0..weight(&first)) < weight(&second);
    Some(if may_relieve && is_clearly_less(costs[second], costs[first]) { second } else { first })
}

fn is_clearly_less(one: Cost, than: Cost) -> bool {
    // An instance with half the weight is as busy with half the calls.
    let mean = f64::midpoint(f64::from(one.weight), f64::from(than.weight));
    let busy = |cost: Cost| 1.0 + f64::from(cost.in_flight) * mean / f64::from(cost.weight.max(1));
    let ratio = match (one.latency, than.latency) {
        (Some(one), Some(than)) => one.as_secs_f64().max(1e-6) / than.as_secs_f64().max(1e-6),
        // Without two measurements, latency cannot be compared.
        _ => 1.0,
    };
    busy(one) * ratio * CLEARLY < busy(than)
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;
    use rand::rngs::StdRng;

    use super::*;

    const ROUNDS: usize = 30_000;

    /// The share of the choices for each instance.
    fn shares(costs: &[Cost]) -> Vec<f64> {
        let mut chance = StdRng::seed_from_u64(7);
        let mut counts = vec![0u32; costs.len()];
        for _ in 0..ROUNDS {
            counts[choose(&mut chance, costs).unwrap()] += 1;
        }
        counts.into_iter().map(|count| f64::from(count) / 30_000.0).collect()
    }

    fn idle(weight: u32) -> Cost {
        Cost { in_flight: 0, latency: Some(Duration::from_millis(1)), weight }
    }

    fn assert_close(shares: &[f64], expected: &[f64]) {
        for (share, expected) in shares.iter().zip(expected) {
            assert!((share - expected).abs() < 0.02, "{shares:?}");
        }
    }

    #[test]
    fn with_equal_load_the_weights_decide() {
        assert_close(&shares(&[100, 200, 100].map(idle)), &[0.25, 0.5, 0.25]);
    }

    #[test]
    fn a_slow_one_is_left_alone_while_another_is_there() {
        let costs = [1, 50].map(|ms| Cost { latency: Some(Duration::from_millis(ms)), ..idle(100) });
        assert_close(&shares(&costs), &[1.0, 0.0]);
    }

    #[test]
    fn a_fast_and_idle_canary_gets_at_most_twice_its_share() {
        let busy = Cost { in_flight: 50, latency: Some(Duration::from_millis(50)), weight: 99 };
        assert!((0.015..0.025).contains(&shares(&[busy, idle(1)])[1]));
    }

    #[test]
    fn calls_under_way_count_in_relation_to_the_weight() {
        let costs = [(10, 100), (20, 200)].map(|(in_flight, weight)| Cost { in_flight, ..idle(weight) });
        assert_close(&shares(&costs), &[0.333, 0.667]);
        let costs = [(20, 100), (20, 200)].map(|(in_flight, weight)| Cost { in_flight, ..idle(weight) });
        assert_close(&shares(&costs), &[0.0, 1.0]);
    }

    #[test]
    fn what_was_never_measured_is_compared_by_calls_alone() {
        let costs = [None, Some(Duration::from_secs(1))].map(|latency| Cost { latency, ..idle(100) });
        assert_close(&shares(&costs), &[0.5, 0.5]);
    }

    #[test]
    fn the_last_one_is_chosen_and_of_none_none() {
        assert_close(&shares(&[idle(100)]), &[1.0]);
        assert_eq!(choose(&mut StdRng::seed_from_u64(1), &[]), None);
    }
}
