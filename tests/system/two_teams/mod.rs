//! The model of rights. Two teams act through all doors, and draw all names and ids from one small set. A team must get
//! the same results as without the other, and callers must find the same under its names. Each team also sets rules,
//! logs in with JWTs for a part of its requests, and tries to change the issuer of all JWTs and to move subtrees.
//!
//! There is one exception. An agent refuses an id that the other team holds there, so the run alone omits that request.
//!
//! `QUORATE_SEED=7` repeats one sequence, and `make trial NAME=two-teams SEEDS=1000` runs more of them.

mod issuers;
mod moves;
mod rules;
mod run;
mod site;
mod steps;

use std::collections::{BTreeMap, BTreeSet};

use self::issuers::ISSUERS;
use self::moves::{MOVES, sequence};
use self::run::{Promise, TeamRun};
use self::site::SharedSite;
use self::steps::TeamStep;
use crate::sequences::{seeds, shorten};

const SEEDS: u64 = 16;

struct Disturbance {
    steps: Vec<TeamStep>,
    /// The first difference for each broken promise.
    broken: BTreeMap<Promise, String>,
}

/// Returns the kinds of steps that have succeeded.
async fn compare(site: &SharedSite, seed: u64, steps: &[TeamStep]) -> Result<BTreeSet<&'static str>, Disturbance> {
    let together = TeamRun::of(site, seed, steps).await;
    let alone = TeamRun::of(site, seed, &together.own_steps).await;
    let mut broken = BTreeMap::new();
    for (key, wanted) in &alone.findings {
        if let Some(found) = together.findings.get(key).filter(|found| *found != wanted) {
            broken.entry(key.0).or_insert_with(|| format!("{key:?}\n  alone: {wanted}\n  together: {found}"));
        }
    }
    if broken.is_empty() { Ok(together.succeeded) } else { Err(Disturbance { steps: steps.to_vec(), broken }) }
}

#[tokio::test]
#[ignore = "slow: tries many cases"]
async fn a_team_fares_as_it_would_alone() {
    quorate_tests::turn::half();
    let (site, seeds) = (SharedSite::start(None).await, seeds(SEEDS, SEEDS));
    let (mut counts, mut succeeded) = (BTreeMap::<Vec<Promise>, usize>::new(), BTreeSet::new());
    for seed in seeds.clone() {
        let found = match compare(&site, seed, &sequence(seed)).await {
            Ok(kinds) => {
                succeeded.extend(kinds);
                continue;
            }
            Err(found) => found,
        };
        let (is_first, promises) = (counts.is_empty(), found.broken.keys().copied().collect());
        println!("QUORATE_SEED={seed} breaks {promises:?}");
        *counts.entry(promises).or_default() += 1;
        if is_first {
            let short = shorten(found, |it| &it.steps, async |steps| compare(&site, seed, steps).await.map(drop)).await;
            for line in short.steps.iter().map(|step| format!("{step:?}")).chain(short.broken.into_values()) {
                println!("{line}");
            }
        }
    }
    assert!(counts.is_empty(), "the seeds {seeds:?}, by the promises that they break: {counts:?}");
    if seeds.end - seeds.start >= SEEDS {
        let refused = [steps::MEDDLING, ISSUERS, MOVES];
        let tried = seeds.flat_map(sequence).map(|step| step.kind).filter(|kind| !refused.contains(kind));
        assert_eq!(succeeded, tried.collect(), "a kind of step that always fails tests nothing");
    }
}

#[cfg(debug_assertions)]
#[tokio::test]
#[ignore = "slow: tries many cases"]
async fn the_usual_seeds_find_a_planted_bug() {
    quorate_tests::turn::half();
    let site = SharedSite::start(Some("IgnoresCreator")).await;
    let mut missed = vec![Promise::Sessions, Promise::Renewals];
    for seed in 0..SEEDS {
        if let Err(found) = compare(&site, seed, &sequence(seed)).await {
            println!("QUORATE_SEED={seed} breaks {:?}", found.broken.keys());
            missed.retain(|promise| !found.broken.contains_key(promise));
        }
        if missed.is_empty() {
            return;
        }
    }
    panic!("no seed breaks {missed:?}");
}
