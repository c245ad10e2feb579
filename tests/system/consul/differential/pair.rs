//! Runs a sequence at both servers.
//!
//! Invariants:
//! - Each run has its own base, so several runs may share the servers.
//! - A sequence ends at the first write with a difference, because the servers then have different states.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::sync::atomic::{AtomicU32, Ordering};

use parking_lot::Mutex;
use quorate_tests::web::Web;
use serde_json::Value as Json;

use super::compare::Comparison;
use super::exceptions::Exception;
use super::step::{HOSTS, Manner, Step, operations};
use super::target::{Received, Target};

/// A story shows the answers of at most this many steps.
const REPORTS_MAX: usize = 6;

pub struct Pair {
    reference: Vec<Vec<Web>>,
    members: Vec<Vec<Web>>,
    runs: AtomicU32,
    pub tally: Mutex<Tally>,
}

/// The steps that both servers have taken.
#[derive(Default)]
pub struct Tally {
    pub requests: usize,
    /// Consul's outcomes, such as `PUT kv?cas false` and `txn lock failed`.
    pub seen: BTreeSet<String>,
    /// The number of sequences that needed each exception.
    pub excused: BTreeMap<Exception, usize>,
}

/// The steps up to the first difference.
pub struct Mismatch {
    pub steps: Vec<Step>,
    reports: Vec<String>,
}

impl Pair {
    pub fn new(agents: [&str; HOSTS.len()], members: &[&str]) -> Self {
        let from =
            |host: &&str| members.iter().map(|address| Web::new(address).with_header("Quorate-Host", host)).collect();
        let (reference, members) = (agents.map(|agent| vec![Web::new(agent)]).into(), HOSTS.iter().map(from).collect());
        Self { reference, members, runs: AtomicU32::new(0), tally: Mutex::default() }
    }

    pub async fn run(&self, steps: &[Step]) -> Result<(), Mismatch> {
        self.run_falsified(steps, |_| {}).await
    }

    /// The same with a change of each answer from Quorate, to test the comparison.
    pub async fn run_falsified(&self, steps: &[Step], falsify: fn(&mut Received)) -> Result<(), Mismatch> {
        let base = format!("run{:06}", self.runs.fetch_add(1, Ordering::Relaxed));
        let mut reference = Target::new(&self.reference, &base);
        let mut quorate = Target::new(&self.members, &base);
        let (mut comparison, mut reports, mut first) = (Comparison::default(), Vec::new(), None);
        let mut left = steps.iter().enumerate();
        while let Some((at, step)) = left.next() {
            let next = if step.manner == Manner::Wait { left.next().map(|(_, next)| next) } else { None };
            let (expected, mut got) = tokio::join!(reference.take(step, next), quorate.take(step, next));
            falsify(&mut got);
            let (expected, got) = (reference.describe(step, &expected), quorate.describe(step, &got));
            self.tally.lock().count(step, &expected);
            let reasons = comparison.judge(step, &expected, &got);
            if !reasons.is_empty() {
                let reasons = reasons.join("; ");
                reports.push(format!(
                    "  at {}. {}\n    {reasons}\n    Consul:  {expected}\n    Quorate: {got}\n",
                    at + 1,
                    step.text
                ));
                first.get_or_insert(at);
                let has_written = step.verb != "GET" && [expected, got].iter().any(|answer| answer["status"] == 200);
                if has_written || reports.len() == REPORTS_MAX {
                    break;
                }
            }
        }
        tokio::join!(reference.clean_up(), quorate.clean_up());
        for exception in comparison.excused {
            *self.tally.lock().excused.entry(exception).or_default() += 1;
        }
        first.map_or(Ok(()), |at| Err(Mismatch { steps: steps[..=at].to_vec(), reports }))
    }
}

impl Mismatch {
    /// The steps as a scenario, and the answers that differ.
    pub fn story(&self) -> String {
        let mut out = String::new();
        for (number, step) in (1..).zip(&self.steps) {
            let _ = writeln!(out, "  {number:>3}. {}", step.text);
        }
        out + &self.reports.concat()
    }
}

impl Tally {
    fn count(&mut self, step: &Step, answer: &Json) {
        self.requests += 1;
        let outcome = if answer["body"].is_boolean() { &answer["body"] } else { &answer["status"] };
        let request = format!("{} {}", step.verb, step.route());
        self.seen.insert(format!("{request} {outcome}"));
        for name in ["cas", "acquire", "release", "recurse", "keys", "raw", "filter"] {
            self.seen.extend(step.param(name).map(|_| format!("{request}?{name} {outcome}")));
        }
        let verbs: Vec<&str> = operations(&step.body).into_iter().map(|(verb, _)| verb).collect();
        if answer["status"] == 200 {
            self.seen.extend(verbs.iter().map(|verb| format!("txn {verb}")));
        }
        for error in answer["body"]["Errors"].as_array().into_iter().flatten() {
            let verb = verbs.get(usize::try_from(error["OpIndex"].as_u64().unwrap()).unwrap());
            let is_delay = error["What"].as_str().unwrap().contains("lock delay");
            self.seen.extend(verb.map(|verb| format!("txn {verb} {}", if is_delay { "delayed" } else { "failed" })));
        }
    }
}
