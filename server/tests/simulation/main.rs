//! Deterministic simulation: whole clusters and their clients run in one thread, under simulated time, with faults of
//! the network, the disks and the clocks. A seed determines the run. See docs/internals/simulation.md.
//!
//! `QUORATE_SEED` replays one run and prints its trace; with `QUORATE_SCENARIO` it replays one of a scenario.
//! `make trial NAME=simulate SEEDS=1000` runs more seeds.

#![allow(missing_docs, clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "tests")]
#![allow(
    clippy::cast_possible_truncation,
    clippy::cast_possible_wrap,
    clippy::cast_precision_loss,
    clippy::cast_sign_loss,
    clippy::needless_pass_by_value,
    reason = "tests with small numbers"
)]

mod candidates;
mod clients;

mod applied;
mod channel;
mod disk;
mod election_watchers;
mod faults;
mod fleet;
mod guests;
mod history;
mod holders;
mod hosts;
mod lockers;
/// The library's own rule for when a lease counts as lost.
#[path = "../../../client/src/lease/margin.rs"]
mod margin;
mod member;
mod net;
mod readers;
mod recorder;
mod scenarios;
mod sessions;
mod trace;
mod watchers;
mod world;
mod zookeeper;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
#[cfg(debug_assertions)]
use quorate_state::flaw::Flaw;
use quorate_tests::chaos::rng::run_seed;
#[cfg(debug_assertions)]
use quorate_tests::checkers::locks::{DELAY, EXCLUSIVE};
#[cfg(debug_assertions)]
use quorate_tests::checkers::zookeeper::{EVENT_FIRST, FENCED, IN_ORDER, REPLY_FIRST};
#[cfg(debug_assertions)]
use scenarios::fleet::Episode;
#[cfg(debug_assertions)]
use scenarios::ill::{self, Illness, Operation, Role};
use scenarios::{STUCK, Scenario};
use trace::Keep;
#[cfg(debug_assertions)]
use world::Bug;
use world::{Plan, Report, run};

/// The system's allocator would take a tenth of the time of a run.
#[cfg(target_os = "linux")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// The seeds of `make check`: a cluster of three, and a secured cluster of five.
const FIRST: [u64; 2] = [1, 2];

/// The seeds that the slow tests add.
const FIXED: [u64; 3] = [3, 4, 5];

/// The number of further seeds, which follow from the commit.
const NEW: u64 = 2;

/// The number of seeds for each scenario. `make check` runs only the first.
const SCENARIO_SEEDS: u64 = 2;

fn plan(seed: u64) -> Plan {
    let members = if seed % 3 == 2 { 5 } else { 3 };
    let secured = seed.is_multiple_of(2);
    Plan { seed, members, time: Duration::from_secs(30), faults: true, secured, keep: Keep::Tail, bug: None }
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name}={text} is no number")))
}

fn complain(replay: &str, report: &Report) -> String {
    let trace = report.trace.kept().join("\n");
    let wrong = report.wrong.join("\n");
    format!("the end of the trace:\n{trace}\n\n{wrong}\n\nreplay it with {replay}")
}

fn new_seeds(count: u64) -> Vec<u64> {
    let first = run_seed();
    (first..first + count).collect()
}

/// Runs the seeds on all cores and prints the progress. Returns the complaint about each seed that failed.
fn run_all(scenario: Option<Scenario>, seeds: &[u64], keep: Keep) -> Vec<(u64, String)> {
    let wrong = Mutex::new(Vec::new());
    let (next, done, simulated_ms) = (AtomicU64::new(0), AtomicU64::new(0), AtomicU64::new(0));
    let began = Instant::now();
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let threads = number("QUORATE_THREADS").map_or(cores, |threads| threads as usize).min(seeds.len());
    let work = || {
        while let Some(seed) = seeds.get(usize::try_from(next.fetch_add(1, Ordering::Relaxed)).unwrap()) {
            let named = scenario.map(|scenario| format!(" SCENARIO={scenario:?}")).unwrap_or_default();
            let replay = format!("make trial NAME=simulate{named} SEED={seed}");
            println!("seed {seed} begins; {replay} replays it");
            let report = std::panic::catch_unwind(|| match scenario {
                Some(scenario) => scenarios::run(scenario, *seed, keep, None),
                None => run(Plan { keep, ..plan(*seed) }),
            });
            let complaint = match &report {
                Ok(report) if report.wrong.is_empty() => None,
                Ok(report) => Some(complain(&replay, report)),
                Err(_) => Some(format!("it panicked; replay it with {replay}")),
            };
            if let Ok(report) = &report {
                let ((events, _), operations) = (report.trace.digest(), report.history.operations.len());
                println!("seed {seed}: {events} events, {operations} operations, {:?}", report.simulated);
                let ms = u64::try_from(report.simulated.as_millis()).unwrap();
                simulated_ms.fetch_add(ms, Ordering::Relaxed);
            }
            if let Some(complaint) = complaint {
                println!("seed {seed} failed: {complaint}");
                wrong.lock().push((*seed, complaint));
            }
            let done = done.fetch_add(1, Ordering::Relaxed) + 1;
            if done.is_multiple_of(10) || done == seeds.len() as u64 {
                let (simulated, took) = (simulated_ms.load(Ordering::Relaxed) / 1000, began.elapsed().as_secs_f64());
                let speed = simulated as f64 / took / threads as f64;
                let failed = wrong.lock().len();
                let of = seeds.len();
                println!(
                    "{done} of {of} runs, {failed} failed; {simulated} s in {took:.1} s: {speed:.0} s per second and core"
                );
            }
        }
    };
    std::thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(work))));
    wrong.into_inner()
}

#[test]
#[ignore = "slow: simulates many runs"]
fn a_seed_always_gives_the_same_trace() {
    for seed in FIRST {
        let plan = Plan { keep: Keep::All, ..plan(seed) };
        assert_same_trace(seed, &run(plan).trace.kept(), &run(plan).trace.kept());
    }
}

fn assert_same_trace(seed: u64, one: &[String], two: &[String]) {
    for (at, (a, b)) in one.iter().zip(two).enumerate() {
        let before = &one[at.saturating_sub(20)..at];
        assert_eq!(a, b, "event {at} of seed {seed} differs, after\n{}", before.join("\n"));
    }
    assert_eq!(one.len(), two.len());
}

#[test]
fn the_first_seeds_break_no_guarantee() {
    assert_seeds_pass(&FIRST);
}

#[test]
#[ignore = "slow: simulates many runs"]
fn random_faults_break_no_guarantee() {
    if let Some(seed) = number("QUORATE_SEED") {
        let report = run(Plan { keep: Keep::Print, ..plan(seed) });
        assert!(report.wrong.is_empty(), "{}", report.wrong.join("\n"));
        return;
    }
    let seeds: Vec<u64> = match number("QUORATE_SEEDS") {
        Some(count) => new_seeds(count),
        None => FIXED.into_iter().chain(new_seeds(NEW)).collect(),
    };
    assert_seeds_pass(&seeds);
}

fn assert_seeds_pass(seeds: &[u64]) {
    let wrong = run_all(None, seeds, Keep::Tail);
    let failed: Vec<u64> = wrong.iter().map(|(seed, _)| *seed).collect();
    assert!(wrong.is_empty(), "seeds {failed:?} failed, see above; the first:\n{}", wrong[0].1);
}

/// `QUORATE_SCENARIO` selects one scenario, and `QUORATE_SEED` replays one seed. Otherwise the seeds run from
/// `QUORATE_FIRST` to `QUORATE_SEEDS`.
#[test]
fn scenarios_break_no_guarantee() {
    let named = |name: String| Scenario::named(&name).unwrap_or_else(|| panic!("there is no scenario {name}"));
    let only = std::env::var("QUORATE_SCENARIO").ok().map(named);
    let replayed = number("QUORATE_SEED").filter(|_| only.is_some());
    let (seeds, keep) = match replayed {
        Some(seed) => (vec![seed], Keep::Print),
        None => ((number("QUORATE_FIRST").unwrap_or(1)..=number("QUORATE_SEEDS").unwrap_or(1)).collect(), Keep::Tail),
    };
    assert_scenarios_pass(only, &seeds, keep);
}

#[test]
#[ignore = "slow: simulates many runs"]
fn scenarios_pass_with_further_seeds() {
    assert_scenarios_pass(None, &(2..=SCENARIO_SEEDS).collect::<Vec<_>>(), Keep::Tail);
}

/// In this seed, both followers have long election timeouts, and the leader's last heartbeat is late.
#[test]
#[ignore = "slow: simulates a minute"]
fn a_leader_that_receives_nothing_is_silent_until_the_others_have_elected() {
    assert_scenarios_pass(Some(Scenario::Grey), &[405], Keep::Tail);
}

/// Each illness at each role, with changing operations. `make trial NAME=simulate SCENARIO=ill` runs all combinations.
#[test]
#[ignore = "slow: simulates many runs"]
fn one_ill_member_harms_no_sound_one() {
    assert_scenarios_pass(
        Some(Scenario::Ill),
        &(0..scenarios::ill::CASES_OF_ONE_ROUND).collect::<Vec<_>>(),
        Keep::Tail,
    );
}

fn assert_scenarios_pass(only: Option<Scenario>, seeds: &[u64], keep: Keep) {
    let mut wrong = Vec::new();
    for scenario in Scenario::ALL.into_iter().filter(|scenario| only.is_none_or(|only| only == *scenario)) {
        wrong.extend(run_all(Some(scenario), seeds, keep).into_iter().map(|(seed, _)| (scenario, seed)));
    }
    assert!(wrong.is_empty(), "these failed, see above: {wrong:?}");
}

#[cfg(debug_assertions)]
#[derive(Debug, Clone, Copy)]
enum By {
    /// The first seconds of a seed. They find most bugs, at a part of the cost.
    Start(u64),
    Seed(u64),
    Scenario(Scenario),
    /// A scenario with another seed than the first.
    Case(Scenario, u64),
    /// A case of the scenario `ill`.
    Ill(Illness, Role, Operation),
    /// The first seed of the scenario `fleet` with this episode.
    Fleet(Episode),
}

/// The planted bugs, and a run that finds each. docs/internals/simulation.md describes them. Some bugs have two runs.
#[cfg(debug_assertions)]
const FOUND: [(Bug, By); 68] = [
    (Bug::ForgottenSync, By::Seed(2)),
    (Bug::LostEvent, By::Start(1)),
    (Bug::NoRequestId, By::Start(1)),
    (Bug::HalfMargin, By::Scenario(Scenario::Drifting)),
    (Bug::ClockSleeps, By::Scenario(Scenario::Drifting)),
    (Bug::ShortDelay, By::Scenario(Scenario::Drifting)),
    (Bug::DelayRenewedAlone, By::Scenario(Scenario::Drifting)),
    (Bug::Inside(Flaw::AnswersBeforeCommit), By::Start(1)),
    (Bug::Inside(Flaw::VoteNotSaved), By::Seed(1)),
    (Bug::Inside(Flaw::PurgesBeforeFlush), By::Start(1)),
    (Bug::Inside(Flaw::AppliesAgain), By::Start(1)),
    (Bug::Inside(Flaw::HalfSnapshot), By::Start(1)),
    (Bug::Inside(Flaw::RemovedCounts), By::Seed(2)),
    (Bug::Inside(Flaw::DiscardedIsNo), By::Scenario(Scenario::Discarded)),
    (Bug::Inside(Flaw::DiscardedIsNo), By::Scenario(Scenario::Overtaken)),
    (Bug::Inside(Flaw::UnknownIsNo), By::Scenario(Scenario::Unheard)),
    (Bug::Inside(Flaw::InvitesRepeats), By::Scenario(Scenario::Repeated)),
    (Bug::Inside(Flaw::StalledLeaderStays), By::Scenario(Scenario::Grey)),
    (Bug::Inside(Flaw::BacklogIsFit), By::Ill(Illness::SlowReads, Role::Leader, Operation::Nothing)),
    (Bug::Inside(Flaw::ShortLeaderStays), By::Ill(Illness::ShortDisk, Role::Leader, Operation::Nothing)),
    (Bug::Inside(Flaw::InstallsDamage), By::Ill(Illness::DamagedSnapshot, Role::Leader, Operation::Join)),
    (Bug::Inside(Flaw::NoBarrier), By::Start(1)),
    (Bug::Inside(Flaw::TrustsStaleLeader), By::Start(1)),
    (Bug::Inside(Flaw::JoinsRound), By::Scenario(Scenario::Joined)),
    (Bug::Inside(Flaw::CreditsOldAnswers), By::Scenario(Scenario::Credited)),
    (Bug::Inside(Flaw::JointGap), By::Start(1)),
    (Bug::Inside(Flaw::JointRepeat), By::Start(1)),
    (Bug::Inside(Flaw::WindowEdge), By::Scenario(Scenario::Edge)),
    (Bug::Inside(Flaw::TornTransaction), By::Start(1)),
    (Bug::Inside(Flaw::WrongPrevious), By::Start(1)),
    (Bug::Inside(Flaw::Immortal), By::Start(1)),
    (Bug::Inside(Flaw::KeyOutlivesLease), By::Start(1)),
    (Bug::Inside(Flaw::TwoHolders), By::Start(1)),
    (Bug::Inside(Flaw::ReusesRevision), By::Start(1)),
    (Bug::Inside(Flaw::ChecksRightsEarly), By::Scenario(Scenario::Revoked)),
    (Bug::Inside(Flaw::IgnoresCompares), By::Start(1)),
    (Bug::Inside(Flaw::MembersDiffer), By::Start(1)),
    (Bug::Inside(Flaw::CompactsTooMuch), By::Start(1)),
    (Bug::Inside(Flaw::StaleDirectory), By::Start(1)),
    (Bug::Inside(Flaw::StaleReadCache), By::Start(1)),
    (Bug::Inside(Flaw::AcksBeforeWrite), By::Seed(2)),
    (Bug::Inside(Flaw::ForgetsRequestIds), By::Start(2)),
    (Bug::Inside(Flaw::EarlyMark), By::Start(1)),
    (Bug::Inside(Flaw::ServesCompacted), By::Start(1)),
    (Bug::Inside(Flaw::RenewsEnded), By::Scenario(Scenario::Expiring)),
    (Bug::Inside(Flaw::DeposedKeepAlive), By::Scenario(Scenario::Deposed)),
    (Bug::Inside(Flaw::KeepsNote), By::Scenario(Scenario::Noted)),
    (Bug::Inside(Flaw::OutageCounts), By::Scenario(Scenario::Outage)),
    (Bug::Inside(Flaw::HastyLeader), By::Scenario(Scenario::Noted)),
    (Bug::Inside(Flaw::GrantsToDead), By::Scenario(Scenario::Evicted)),
    (Bug::Inside(Flaw::LateCleanUp), By::Scenario(Scenario::Late)),
    (Bug::Inside(Flaw::WithdrawsHolder), By::Scenario(Scenario::Woken)),
    (Bug::Inside(Flaw::ReportsUnsecured), By::Case(Scenario::Woken, 2)),
    (Bug::Inside(Flaw::ReportsUnsecured), By::Case(Scenario::Woken, 3)),
    (Bug::Inside(Flaw::RunUnordered), By::Scenario(Scenario::Pipelined)),
    (Bug::Inside(Flaw::ReplyBeforeEvent), By::Scenario(Scenario::Pipelined)),
    (Bug::Inside(Flaw::EventBeforeWatchReply), By::Scenario(Scenario::Pipelined)),
    (Bug::Inside(Flaw::ResumeWithoutClaim), By::Scenario(Scenario::Resumed)),
    (Bug::Inside(Flaw::PausesBeyondLease), By::Fleet(Episode::Outage)),
    (Bug::Inside(Flaw::ProbeDecidesAlone), By::Fleet(Episode::Outage)),
    (Bug::Inside(Flaw::StalledCheckerStays), By::Fleet(Episode::HungFollower)),
    (Bug::Inside(Flaw::DeafCheckerStays), By::Fleet(Episode::DeafFollower)),
    (Bug::Inside(Flaw::CountsOldLosses), By::Fleet(Episode::Absence)),
    (Bug::Inside(Flaw::ProlongsProtection), By::Fleet(Episode::Protection)),
    (Bug::Inside(Flaw::RecordOutlivesProtection), By::Fleet(Episode::Protection)),
    (Bug::Inside(Flaw::ReadsBeforeProtection), By::Fleet(Episode::Protection)),
    (Bug::Inside(Flaw::ResumeKeepsExpired), By::Fleet(Episode::Protection)),
    (Bug::Inside(Flaw::RewritesCheckerKey), By::Fleet(Episode::Outage)),
];

/// The start of the complaint that must find this bug. Empty: any complaint counts.
#[cfg(debug_assertions)]
fn rule_of(bug: Bug) -> &'static str {
    match bug {
        Bug::HalfMargin | Bug::ClockSleeps => EXCLUSIVE,
        Bug::ShortDelay | Bug::DelayRenewedAlone => DELAY,
        Bug::Inside(Flaw::StalledLeaderStays | Flaw::BacklogIsFit) => scenarios::grey::NO_WRITE,
        Bug::Inside(Flaw::ShortLeaderStays) => ill::STILL_LEADS,
        Bug::Inside(Flaw::InstallsDamage) => ill::TRAVELLED,
        Bug::Inside(Flaw::RunUnordered) => IN_ORDER,
        Bug::Inside(Flaw::ReplyBeforeEvent) => EVENT_FIRST,
        Bug::Inside(Flaw::EventBeforeWatchReply) => REPLY_FIRST,
        Bug::Inside(Flaw::ResumeWithoutClaim) => FENCED,
        Bug::Inside(Flaw::PausesBeyondLease | Flaw::ProbeDecidesAlone) => fleet::SOUND,
        Bug::Inside(
            Flaw::StalledCheckerStays
            | Flaw::DeafCheckerStays
            | Flaw::CountsOldLosses
            | Flaw::ProlongsProtection
            | Flaw::RecordOutlivesProtection,
        ) => fleet::DEAD,
        Bug::Inside(Flaw::ReadsBeforeProtection) => fleet::UNPROTECTED,
        Bug::Inside(Flaw::ResumeKeepsExpired) => fleet::DIFFERENT,
        Bug::Inside(Flaw::RewritesCheckerKey) => fleet::BUSY,
        _ => "",
    }
}

/// The planted bugs that stop a member before a checker sees them, each with a part of the panic's message.
#[cfg(debug_assertions)]
const PANICS: [(Bug, &str); 5] = [
    (Bug::Inside(Flaw::VoteNotSaved), "does not follow"),
    (Bug::Inside(Flaw::KeyOutlivesLease), "which does not exist"),
    (Bug::Inside(Flaw::ReusesRevision), "would change twice"),
    (Bug::Inside(Flaw::CompactsTooMuch), "has no version at its revision"),
    (Bug::Inside(Flaw::AcksBeforeWrite), "Failed to get log entries"),
];

#[cfg(debug_assertions)]
fn start_of(seed: u64) -> Plan {
    Plan { time: Duration::from_secs(3), ..plan(seed) }
}

/// The first violation in a run with this bug. If there is none, it prints how often the run reached the bug.
#[cfg(debug_assertions)]
fn finds(bug: Bug, by: By) -> Option<String> {
    let go = || match by {
        By::Start(seed) => run(Plan { bug: Some(bug), ..start_of(seed) }),
        By::Seed(seed) => run(Plan { bug: Some(bug), ..plan(seed) }),
        By::Scenario(scenario) => scenarios::run(scenario, 1, Keep::Tail, Some(bug)),
        By::Case(scenario, seed) => scenarios::run(scenario, seed, Keep::Tail, Some(bug)),
        By::Fleet(episode) => scenarios::run(Scenario::Fleet, episode.first_seed(), Keep::Tail, Some(bug)),
        By::Ill(illness, role, operation) => {
            scenarios::run(Scenario::Ill, ill::seed_of((illness, role, operation)), Keep::Tail, Some(bug))
        }
    };
    match std::panic::catch_unwind(go) {
        Ok(report) => {
            let counts = |wrong: &String| !wrong.starts_with(STUCK) && wrong.starts_with(rule_of(bug));
            let found = report.wrong.into_iter().find(counts);
            if found.is_none() {
                println!("{bug:?}: {by:?} reached it {} times and passed", report.reached);
            }
            found
        }
        Err(panic) => {
            let text = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
            let text = text.unwrap_or_default();
            let is_expected = PANICS.iter().any(|(planted, part)| *planted == bug && text.contains(part));
            if !is_expected {
                println!("{bug:?}: {by:?} ended in a panic that the table does not expect: {text}");
            }
            is_expected.then(|| format!("a panic: {text}"))
        }
    }
}

/// Each bug gets only its run in the table. `QUORATE_BUGS` searches this many seeds and all scenarios instead, which
/// gives the numbers for the table. `QUORATE_BUG` selects the bugs with this text in their names.
#[cfg(debug_assertions)]
#[test]
#[ignore = "slow: simulates many runs"]
fn every_planted_bug_is_found() {
    let seeds_max = number("QUORATE_BUGS");
    let only = std::env::var("QUORATE_BUG").ok();
    let is_wanted = |(bug, _): &(Bug, By)| only.as_ref().is_none_or(|only| format!("{bug:?}").contains(only));
    assert!(Bug::all().iter().all(|bug| FOUND.iter().any(|(found, _)| found == bug)), "a bug is missing in the table");
    assert_eq!(run(start_of(1)).wrong, [""; 0], "the run fails without a bug");
    let bugs: Vec<(Bug, By)> = FOUND.into_iter().filter(is_wanted).collect();
    let (next, missed) = (AtomicU64::new(0), Mutex::new(Vec::new()));
    let work = || {
        while let Some((bug, by)) = bugs.get(usize::try_from(next.fetch_add(1, Ordering::Relaxed)).unwrap()) {
            let runs = match seeds_max {
                Some(last) => {
                    let seeds = (1..=last).map(By::Start).chain((1..=last).map(By::Seed));
                    let scenario = Some(*by).filter(|by| !matches!(by, By::Start(_) | By::Seed(_)));
                    scenario.into_iter().chain(seeds).chain(Scenario::ALL.map(By::Scenario)).collect()
                }
                None => vec![*by],
            };
            let found = runs.into_iter().find_map(|by| Some((by, finds(*bug, by)?)));
            if let Some((by, wrong)) = found {
                println!("{bug:?}: found by {by:?}: {}", wrong.lines().next().unwrap_or_default());
            } else {
                println!("{bug:?}: not found");
                missed.lock().push(*bug);
            }
        }
    };
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(work))));
    let missed = missed.into_inner();
    assert!(
        missed.is_empty(),
        "not found: {missed:?}; `QUORATE_BUG=NAME make trial NAME=flaws SEEDS=20` searches another run"
    );
}
