//! The breaker and the retry budget, by the table that the libraries of all languages share.

use std::collections::HashMap;

use serde_json::Value;

use super::*;
use crate::discovery::balance::budget::RetryBudget;
use crate::fake::shared_table;

fn run(case: &Value, chance: f64) {
    let (policy, mut now) = (&BalancePolicy::default(), Instant::now());
    let (mut breaker, budget, mut calls) = (Breaker::new(now), RetryBudget::new(policy, now), HashMap::new());
    let begin =
        |breaker: &mut Breaker, now| if breaker.allows(now) { breaker.begin(now, policy) } else { Role::Anyway };
    let end = |breaker: &mut Breaker, now, role, outcome: &Value| match outcome.as_str().unwrap() {
        "succeeded" => breaker.succeeded(now, role, policy),
        "failed" => breaker.failed(Failure::Failed, now, role, policy, chance),
        "refused" => breaker.failed(Failure::Refused, now, role, policy, chance),
        "dropped" => breaker.dropped(now, role),
        other => panic!("unknown outcome {other}"),
    };
    for (nth, step) in case["steps"].as_array().unwrap().iter().enumerate() {
        let (times, place) = (0..step["times"].as_u64().unwrap_or(1), format!("{}, step {nth}", case["name"]));
        match step["do"].as_str().unwrap() {
            "wait" => now += Duration::from_millis(step["ms"].as_u64().unwrap()),
            "begin" => _ = calls.insert(&step["call"], begin(&mut breaker, now)),
            "end" => end(&mut breaker, now, calls[&step["call"]], &step["outcome"]),
            "calls" => {
                for outcome in times.flat_map(|_| step["outcomes"].as_array().unwrap()) {
                    let role = begin(&mut breaker, now);
                    end(&mut breaker, now, role, outcome);
                }
            }
            "admits" => assert_eq!(step["expect"], breaker.allows(now), "{place}"),
            "earn" => times.for_each(|_| budget.deposit()),
            "retries" => assert_eq!(step["granted"], times.filter(|_| budget.withdraw(now)).count(), "{place}"),
            other => panic!("unknown step {other}"),
        }
    }
}

#[test]
fn the_shared_table_holds_for_any_jitter() {
    for case in shared_table("breaker.json") {
        run(&case, 0.0);
        run(&case, 1.0);
    }
}

#[test]
fn the_state_follows_the_policy_and_the_jitter() {
    let policy = BalancePolicy { failures_in_a_row: 1, open_min: Duration::from_secs(1), ..BalancePolicy::default() };
    for (chance, ms) in [(0.0, 750), (1.0, 1250)] {
        let now = Instant::now();
        let mut breaker = Breaker::new(now);
        assert_eq!(breaker.state(now), BreakerState::Closed);
        breaker.failed(Failure::Failed, now, Role::Ordinary, &policy, chance);
        assert_eq!(breaker.state(now + Duration::from_millis(ms - 1)), BreakerState::Open);
        assert_eq!(breaker.state(now + Duration::from_millis(ms)), BreakerState::HalfOpen);
    }
}

#[test]
fn a_probe_that_says_nothing_is_followed_by_another() {
    let (policy, now) = (BalancePolicy::default(), Instant::now());
    let mut breaker = Breaker::new(now);
    breaker.failed(Failure::Refused, now, Role::Ordinary, &policy, 0.0);
    for nth in 0..2 {
        let began = now + policy.open_min + policy.open_max * nth;
        assert!(breaker.allows(began));
        assert_eq!(breaker.begin(began, &policy), Role::Probe);
        assert!(!breaker.allows(began + policy.open_max - Duration::from_millis(1)));
    }
}
