//! Runs a sequence at both servers, and searches for the shortest sequence on which they differ.
//!
//! Invariants:
//! - A sequence ends at its first difference, because after that the servers have different states.
//! - Each run has its own base and sessions, so several runs may share the servers.
//! - The shortened sequence was run as it is printed, and showed a difference.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use quorate_zookeeper_wire::{ItemResult, Request, Response};

use super::compare::Comparison;
use super::exceptions::Exception;
use super::step::{Outcome, Seen, Step, shown};
use super::target::Target;
use crate::sequences::{SHORTENING_MAX, shorten};

pub struct Pair {
    reference: String,
    members: Vec<String>,
    runs: AtomicU32,
    pub tally: Mutex<Tally>,
}

/// The steps whose outcomes were equal.
#[derive(Default)]
pub struct Tally {
    pub requests: usize,
    /// The operations, modes, errors and events in these outcomes, by name.
    pub seen: BTreeSet<String>,
    /// The number of sequences that needed each exception.
    pub excused: BTreeMap<Exception, usize>,
}

/// The first difference of a sequence. It is in the outcomes of the last step.
pub struct Mismatch {
    steps: Vec<Step>,
    report: String,
}

impl Pair {
    pub fn new(reference: &str, members: Vec<String>) -> Self {
        Self { reference: reference.to_owned(), members, runs: AtomicU32::new(0), tally: Mutex::default() }
    }

    pub async fn run(&self, steps: &[Step]) -> Result<(), Mismatch> {
        self.run_falsified(steps, |_| {}).await
    }

    /// The same with a change of each frame from Quorate, to test the comparison.
    pub async fn run_falsified(&self, steps: &[Step], falsify: fn(&mut Vec<Seen>)) -> Result<(), Mismatch> {
        let base = format!("/base{:06}", self.runs.fetch_add(1, Ordering::Relaxed));
        let mut reference = Target::new(std::slice::from_ref(&self.reference), &base);
        let (mut quorate, mut comparison) = (Target::new(&self.members, &base), Comparison::new(&base));
        for (at, step) in steps.iter().enumerate() {
            let (expected, mut got) = tokio::join!(reference.take(step), quorate.take(step));
            got.iter_mut().for_each(falsify);
            match comparison.judge(step, expected.clone(), got.clone()) {
                Ok(flow) if flow.is_break() => break,
                Ok(_) => self.tally.lock().count(step, &expected),
                Err(reason) => {
                    let both = frames("ZooKeeper", &expected) + &frames("Quorate", &got);
                    let report = format!("  {reason}\n{}", both.replace(&base, "~"));
                    return Err(Mismatch { steps: steps[..=at].to_vec(), report });
                }
            }
        }
        for exception in comparison.excused {
            *self.tally.lock().excused.entry(exception).or_default() += 1;
        }
        Ok(())
    }

    /// Leaves out steps, then requests and items, for as long as a difference remains.
    pub async fn shrink(&self, found: Mismatch) -> Mismatch {
        let mut best = shorten(found, |found| &found.steps, async |steps: &[Step]| self.run(steps).await).await;
        let deadline = Instant::now() + SHORTENING_MAX;
        let (mut at, mut variant) = (0, 0);
        while at < best.steps.len() && Instant::now() < deadline {
            let Some(simpler) = best.steps[at].simpler().into_iter().nth(variant) else {
                (at, variant) = (at + 1, 0);
                continue;
            };
            let mut steps = best.steps.clone();
            steps[at] = simpler;
            match self.run(&steps).await {
                Err(shorter) => best = shorter,
                Ok(()) => variant += 1,
            }
        }
        best
    }
}

impl Mismatch {
    /// The sequence, and both outcomes of its last step. `~` is the base.
    pub fn story(&self) -> String {
        let mut out = String::new();
        for (number, step) in (1..).zip(&self.steps) {
            let _ = writeln!(out, "  {number:>3}. {step}");
        }
        out + &self.report
    }
}

fn frames(server: &str, outcome: &Outcome) -> String {
    let mut out = String::new();
    for (session, frames) in outcome.iter().enumerate().filter(|(_, frames)| !matches!(frames[..], [] | [Seen::Synced]))
    {
        let _ = writeln!(out, "  {server}, session {session}:");
        for (number, frame) in (1..).zip(frames) {
            let _ = writeln!(out, "    {number:>3}. {}", shown(frame));
        }
    }
    out
}

impl Tally {
    fn count(&mut self, step: &Step, outcome: &Outcome) {
        for (request, reply) in step.answered(outcome) {
            let op = request.op().map_or("unknown", |op| op.name());
            self.seen.insert(reply.result.as_ref().map_or_else(|code| format!("{op}: {code}"), |_| op.to_owned()));
            match (request, &reply.result) {
                (Request::Create(create), Ok(_)) => drop(self.seen.insert(format!("mode {}", create.mode))),
                (_, Ok(Response::Multi(results))) => {
                    self.seen.extend(results.iter().filter_map(|result| match result {
                        ItemResult::Failed(code) => Some(format!("{op}: {code}")),
                        _ => None,
                    }));
                }
                _ => {}
            }
        }
        for seen in outcome.iter().flatten() {
            self.requests += usize::from(matches!(seen, Seen::Reply(_)));
            self.seen.extend(match seen {
                Seen::Event(event) if event.zxid == -1 => Some(format!("missed event: {}", event.kind)),
                Seen::Event(event) => Some(format!("event: {}", event.kind)),
                Seen::Reply(reply) => reply.result.as_ref().err().map(ToString::to_string),
                Seen::Connected { is_resumed: true, .. } => Some("resumed".to_owned()),
                _ => None,
            });
        }
    }
}
