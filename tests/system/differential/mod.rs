//! Quorate's etcd API and Debian's etcd receive the same random requests. Every field of their responses must be equal.
//!
//! `QUORATE_SEED=7` repeats the sequence of one seed, and `QUORATE_SEEDS=1000` runs more of them (`make trial NAME=differential`).
//! A step is one request. A target is a server that executes steps. A pair compares two targets. The exceptions list
//! the intended differences.
//!
//! Invariants:
//! - The comparison itself is tested: two etcds are equal, and falsified responses are detected.

mod answer;
mod auth;
mod exceptions;
mod generate;
mod pair;
mod scenarios;
mod show;
mod step;
mod tamper;
mod target;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Instant;

use exceptions::{EXCEPTIONS, OF_ETCD_ITSELF};
use pair::Pair;
use quorate_server::Ephemeral;
use quorate_tests::cluster::Cluster;
use quorate_tests::etcd::Etcd;
use quorate_tests::turn;
use scenarios::SCENARIOS;
use tamper::{TAMPERINGS, Tampering};
use target::Target;

use crate::sequences::seeds;

/// The default number of sequences.
const SEEDS: u64 = 240;

/// A run ends after this many mismatches.
const MISMATCHES_MAX: usize = 3;

/// The number of pairs that run at the same time. They mostly wait for etcd's watches.
const WORKERS: usize = 3;

async fn target(name: &'static str, etcd: &Etcd) -> Target {
    let mut target = Target::connect(name, &[etcd.endpoint().to_owned()]).await;
    target.loses_compacted_tombstones = true;
    target
}

/// Runs the seeds from `next` until there are enough mismatches. Prints the shortest sequence of each.
async fn run(pair: &mut Pair, next: &AtomicU64, end: u64) -> Vec<String> {
    let mut stories = Vec::new();
    while stories.len() < MISMATCHES_MAX {
        let seed = next.fetch_add(1, Ordering::Relaxed);
        if seed >= end {
            break;
        }
        if let Err(found) = pair.generate(seed, false).await {
            let whole = found.story();
            let shrunk = pair.shrink(found, 0).await.story();
            stories.push(format!("QUORATE_SEED={seed} repeats this sequence:\n{whole}shortened:\n{shrunk}"));
        }
    }
    stories
}

fn assert_none(stories: &[String]) {
    assert!(stories.is_empty(), "{} mismatches\n{}", stories.len(), stories.join("\n"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: compares many sequences"]
async fn two_etcds_have_equal_responses() {
    let (one, other) = tokio::join!(Etcd::start(), Etcd::start());
    let mut pair = Pair::new(target("etcd", &one).await, target("other", &other).await, OF_ETCD_ITSELF);
    let began = Instant::now();
    let seeds = seeds(40, SEEDS);
    assert_none(&run(&mut pair, &AtomicU64::new(seeds.start), seeds.end).await);
    println!(
        "{} sequences, {} steps, {:?}, etcd {}",
        seeds.end - seeds.start,
        pair.steps_taken,
        began.elapsed(),
        one.version()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: compares many sequences"]
async fn quorate_answers_as_etcd_does() {
    turn::half();
    let seeds = seeds(SEEDS, SEEDS);
    let next = AtomicU64::new(seeds.start);
    let began = Instant::now();
    let work = (0..WORKERS).map(|_| async {
        let mut servers = servers().await;
        let stories = run(&mut servers.pair, &next, seeds.end).await;
        (stories, servers.pair.steps_taken, servers.pair.excused)
    });
    let (mut all, mut steps, mut excused) = (Vec::new(), 0, BTreeMap::<_, usize>::new());
    for (stories, taken, used) in futures::future::join_all(work).await {
        all.extend(stories);
        steps += taken;
        for (name, times) in used {
            *excused.entry(name).or_default() += times;
        }
    }
    println!("{} sequences, {steps} steps, {:?}", seeds.end - seeds.start, began.elapsed());
    for (name, times) in &excused {
        println!("excused {times} times: {name}");
    }
    assert_none(&all);
}

/// Debian's etcd, and a Quorate member in this process. Both end with this value.
struct Servers {
    etcd: Etcd,
    _quorate: Ephemeral,
    pair: Pair,
}

async fn servers() -> Servers {
    let etcd = Etcd::start().await;
    let quorate = quorate_server::ephemeral().await.expect("start a member");
    let right = Target::connect("quorate", &[quorate.endpoint()]).await;
    let pair = Pair::new(target("etcd", &etcd).await, right, EXCEPTIONS);
    Servers { etcd, _quorate: quorate, pair }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn empty_servers_have_equal_responses() {
    for seed in seeds(4, SEEDS) {
        if let Err(found) = servers().await.pair.generate(seed, true).await {
            panic!("seed {seed} on fresh servers:\n{}", found.story());
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: tries many cases"]
async fn a_cluster_answers_as_etcd_does_through_any_member() {
    turn::half();
    let etcd = Etcd::start().await;
    let cluster = Cluster::start(3).await;
    let right = Target::connect("cluster", &cluster.endpoints()).await;
    let mut pair = Pair::new(target("etcd", &etcd).await, right, EXCEPTIONS);
    let seeds = seeds(40, SEEDS);
    let began = Instant::now();
    assert_none(&run(&mut pair, &AtomicU64::new(seeds.start), seeds.end).await);
    println!("{} sequences, {} steps, {:?}", seeds.end - seeds.start, pair.steps_taken, began.elapsed());
    cluster.assert_same_digests().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fixed_sequences_have_equal_responses() {
    let mut servers = servers().await;
    let mut wrong = Vec::new();
    for scenario in SCENARIOS {
        if let Err(found) = servers.pair.replay(&(scenario.steps)()).await {
            wrong.push(format!("{}:\n{}", scenario.name, found.story()));
        }
    }
    assert_none(&wrong);
}

/// The sequence of each exception must still show its difference. Otherwise the exception must go.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_exception_still_exists() {
    let mut servers = servers().await;
    let version = servers.etcd.version().to_owned();
    for exception in EXCEPTIONS {
        servers.pair.excused.clear();
        if let Err(found) = servers.pair.replay(&(exception.witness)()).await {
            panic!("{}:\n{}", exception.name, found.story());
        }
        let used = servers.pair.excused.contains_key(exception.name);
        println!("{}: {}; etcd: {}", exception.name, exception.reason, exception.etcd);
        let expected = exception.etcd == "all" || version == "3.4.23";
        assert!(used || !expected, "etcd {version} and Quorate no longer differ in this: {}", exception.name);
    }
}

/// If this test fails, the comparison does not detect the named kind of difference.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: compares many sequences"]
async fn falsified_responses_are_detected_and_shortened() {
    turn::half();
    let next = AtomicUsize::new(0);
    let work = (0..WORKERS).map(|_| async {
        let (one, other) = tokio::join!(Etcd::start(), Etcd::start());
        let mut pair = Pair::new(target("etcd", &one).await, target("falsified", &other).await, OF_ETCD_ITSELF);
        while let Some(tampering) = TAMPERINGS.get(next.fetch_add(1, Ordering::Relaxed)) {
            notice(&mut pair, tampering).await;
        }
    });
    futures::future::join_all(work).await;
}

async fn notice(pair: &mut Pair, tampering: &Tampering) {
    pair.tamper = Some(tampering.change);
    let mut found = None;
    for seed in 0..400 {
        if let Err(mismatch) = pair.generate(seed, false).await {
            found = Some((seed, mismatch));
            break;
        }
    }
    let (seed, mismatch) = found.unwrap_or_else(|| panic!("not detected: {}", tampering.name));
    let before = mismatch.steps.len();
    let shrunk = pair.shrink(mismatch, tampering.steps_max).await;
    println!("{}: seed {seed}, {before} steps, shortened to\n{}", tampering.name, shrunk.story());
    assert!(shrunk.steps.len() <= tampering.steps_max, "{}: {} steps left", tampering.name, shrunk.steps.len());
}
