//! Pauses the leader about once a second for a long time, while clients of both APIs repeat their calls.
//!
//! `make trial NAME=pauses MINUTES=60`. `QUORATE_BINARY=/path/to/quorate` tests another version, and `QUORATE_SEED=7` repeats a
//! schedule.
//!
//! Invariants:
//! - The run continues after a violation and fails at the end, which shows how frequent each violation is.

use std::process::ExitCode;
use std::time::Duration;

use quorate_tests::chaos::Rng;
use quorate_tests::cluster::{Cluster, DEFAULT_ELECTIONS};
use quorate_tests::findings::{Findings, Tally};
use quorate_tests::load::clear;
use quorate_tests::{deposed, foreign, pauses, process};

/// The duration of each of the two trials of a minute. The rest is for checks.
const TRIAL: Duration = Duration::from_secs(27);

#[tokio::main]
pub async fn run() -> ExitCode {
    let minutes: u64 = std::env::args().nth(2).map_or(60, |minutes| minutes.parse().expect("minutes, a number"));
    let rng = Rng::from_environment();
    foreign::install().await;
    println!("members run {}", process::binary().display());
    // `Cluster::start` would wait for a state version that an older program does not know.
    let mut cluster = Cluster::prepare(3, &DEFAULT_ELECTIONS);
    cluster.run_all().await;
    let client = cluster.client().await;
    let mut all = Findings::default();
    for minute in 1..=minutes {
        let mut findings = pauses::trial(&mut cluster, &rng, TRIAL, &format!("/pauses/{minute}")).await;
        findings.add(deposed::trial(&mut cluster, &rng, TRIAL, "/pauses/deposed").await);
        clear(&client, "/pauses/").await;
        let sum = |of: fn(&Tally) -> usize| findings.calls.values().map(of).sum::<usize>();
        println!(
            "minute {minute}: {} pauses, {} calls answered, {} failed, {} repeated",
            findings.pauses,
            sum(|tally| tally.answered),
            sum(|tally| tally.failed),
            sum(|tally| tally.repeated)
        );
        for line in &findings.evidence {
            println!("  {line}");
        }
        all.add(findings);
    }
    println!("{} pauses in {minutes} minutes, violations: {:#?}", all.pauses, all.violations);
    if all.violations.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
